//! Lets `ureq` speak HTTPS through the TLS client of `transport`.
//!
//! `ureq` may change these traits in a minor release, so Cargo.toml pins its minor version.

use std::fmt;
use std::io::{Read, Write};
use std::sync::Arc;

use quorate_net::transport::tls_blocking::BlockingTls;
use quorate_net::transport::tls_client::TlsClient;
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

const BUFFER_BYTES: usize = 128 * 1024;

#[derive(Debug)]
pub(super) struct Https(pub(super) TlsClient);

impl<T: Transport> Connector<T> for Https {
    type Out = Encrypted<T>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        tcp: Option<T>,
    ) -> Result<Option<Self::Out>, Error> {
        let Some(tcp) = tcp else { return Ok(None) };
        let mut tcp = TransportAdapter::new(tcp, Arc::clone(&details.current_time));
        tcp.set_timeout(details.timeout);
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let tls = self.0.connect_blocking(host, tcp)?;
        Ok(Some(Encrypted { tls, plaintext: LazyBuffers::new(BUFFER_BYTES, BUFFER_BYTES) }))
    }
}

pub(super) struct Encrypted<T: Transport> {
    tls: BlockingTls<TransportAdapter<T>>,
    plaintext: LazyBuffers,
}

impl<T: Transport> fmt::Debug for Encrypted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Encrypted")
    }
}

impl<T: Transport> Transport for Encrypted<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.plaintext
    }

    fn transmit_output(&mut self, count: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.tls.sock.set_timeout(timeout);
        self.tls.write_all(self.plaintext.output().get(..count).unwrap_or_default())?;
        Ok(self.tls.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.tls.sock.set_timeout(timeout);
        let count = self.tls.read(self.plaintext.input_append_buf())?;
        self.plaintext.input_appended(count);
        Ok(count != 0)
    }

    /// Returns `false`, because no connection is used twice.
    fn is_open(&mut self) -> bool {
        false
    }

    fn is_tls(&self) -> bool {
        true
    }
}
