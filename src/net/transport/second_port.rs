//! A second listening port, taken over from a seed whose process has exited.
//!
//! The port only accepts connections, advertises the node's main address, and closes with the
//! transport.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{Credentials, Error, Inbound, Parts, Transport, accept, close, endpoint, tls};

#[derive(Debug)]
pub(super) struct SecondPort {
    inbox: mpsc::WeakSender<Inbound>,
    listener: Mutex<Option<(endpoint::Port, SocketAddr)>>,
}

impl SecondPort {
    pub(super) fn new(inbox: &mpsc::Sender<Inbound>) -> Self {
        Self { inbox: inbox.downgrade(), listener: Mutex::default() }
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.listener.lock().as_ref().map(|(_, address)| *address)
    }

    /// Closes the connections, and returns the port, which still has to notify their peers.
    pub(super) fn close(&self, reason: &str) -> Option<endpoint::Port> {
        let (port, _) = self.listener.lock().take()?;
        port.endpoint.close(close::GOODBYE, close::truncate(reason));
        Some(port)
    }
}

impl Transport {
    /// Also accepts connections on the socket in `parts`, which peers reach at `address`.
    pub fn listen_also(
        &self,
        credentials: &Credentials,
        parts: Parts,
        address: SocketAddr,
    ) -> Result<(), Error> {
        let shared = &self.0.0;
        let inbox =
            shared.second_port.inbox.upgrade().ok_or_else(|| Error::closed("this node stops"))?;
        let tls = tls::configure(credentials, &shared.identity, &parts.rng_seed)?;
        let (port, ..) = endpoint::build(&shared.config, tls, parts, Some(address))?;
        let endpoint = port.endpoint.clone();
        shared.second_port.close("another port");
        *shared.second_port.listener.lock() = Some((port, address));
        shared.owner.task("second port").spawn(accept::run(Arc::clone(shared), endpoint, inbox));
        Ok(())
    }
}
