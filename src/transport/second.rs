//! A second listening port: that of a seed whose process has ended.
//!
//! Nothing is dialled from it, and the hello names the node's own address. Invariant: it closes
//! with the transport.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{Credentials, Error, Inbound, Parts, Transport, accept, close, endpoint, tls};

/// The second port, if there is one.
#[derive(Debug)]
pub(super) struct Second {
    inbox: mpsc::WeakSender<Inbound>,
    open: Mutex<Option<(quinn::Endpoint, SocketAddr)>>,
}

impl Second {
    pub(super) fn new(inbox: &mpsc::Sender<Inbound>) -> Self {
        Self { inbox: inbox.downgrade(), open: Mutex::default() }
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.open.lock().as_ref().map(|(_, address)| *address)
    }

    pub(super) fn close(&self, reason: &str) {
        if let Some((endpoint, _)) = self.open.lock().take() {
            endpoint.close(close::GOODBYE, close::shortened(reason));
        }
    }
}

impl Transport {
    /// Takes connections on the socket in `parts` too, which others reach at `address`.
    pub(crate) fn listen_also(
        &self,
        credentials: &Credentials,
        parts: Parts,
        address: SocketAddr,
    ) -> Result<(), Error> {
        let shared = &self.0.0;
        let inbox =
            shared.second.inbox.upgrade().ok_or_else(|| Error::closed("this node stops"))?;
        let tls = tls::configure(credentials, &shared.identity, &parts.rng_seed)?;
        let (endpoint, ..) = endpoint::build(&shared.config, tls, parts, Some(address))?;
        shared.second.close("another port");
        *shared.second.open.lock() = Some((endpoint.clone(), address));
        tokio::spawn(accept::run(Arc::clone(shared), endpoint, inbox));
        Ok(())
    }
}
