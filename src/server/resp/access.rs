//! Connection settings of the Redis port: TLS, host name and unix socket.
//!
//! These keys share `[resp]` with those in `config.rs`. Invariant: a host name contains no
//! separators, so it cannot corrupt a reply.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_net::transport::Tls;
use quorate_net::transport::port_tls::TlsServer;
use serde::Serialize;
use serde::de::MapAccess;

use super::{Config, Error};
use crate::node::config::{Extended, Extension};

/// The whole `[resp]` table.
pub type Table = Extended<Config, Access>;

/// The `[resp]` settings that control how clients connect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Access {
    /// The TLS files. If set, the TCP port rejects plaintext clients. Default none.
    pub tls: Option<Tls>,
    /// The host name that SENTINEL and CLUSTER report instead of this node's IP address, so that
    /// certificates verify. Default none.
    pub advertise_host: Option<String>,
    /// The path of a unix socket to serve in addition to the TCP port, without TLS. Default none.
    pub unix_socket: Option<PathBuf>,
    /// The permissions of the unix socket. Default `0o600`: owner only.
    pub unix_socket_mode: u32,
}

impl Default for Access {
    fn default() -> Self {
        Self { tls: None, advertise_host: None, unix_socket: None, unix_socket_mode: 0o600 }
    }
}

impl Extension for Access {
    const KEYS: &'static [&'static str] =
        &["tls", "advertise_host", "unix_socket", "unix_socket_mode"];

    fn read<'de, A: MapAccess<'de>>(&mut self, key: &str, table: &mut A) -> Result<(), A::Error> {
        match key {
            "tls" => self.tls = table.next_value()?,
            "advertise_host" => self.advertise_host = table.next_value()?,
            "unix_socket" => self.unix_socket = table.next_value()?,
            _ => self.unix_socket_mode = table.next_value()?,
        }
        Ok(())
    }
}

impl Access {
    /// Validates the settings without opening the port. Use this instead of [`Config::check`].
    ///
    /// # Errors
    /// Fails with [`Error::Access`], or like [`Config::check`], except that no password is needed
    /// if client certificates are required.
    pub fn check(&self, config: &Config) -> Result<(), Error> {
        match config.check() {
            Err(Error::Exposed { .. }) if self.requires_certificate() => {}
            checked => checked?,
        }
        if config.enabled { self.prepare().map(drop) } else { Ok(()) }
    }

    pub(super) fn requires_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(Tls::requires_certificate)
    }

    pub(super) fn prepare(&self) -> Result<Option<Arc<TlsServer>>, Error> {
        let invalid = |key, reason| Error::Access { key, reason };
        if let Some(host) = self.advertise_host.as_ref().filter(|host| !is_host_name(host)) {
            let reason = format!(
                "{host:?} is not 1 to 253 letters, digits, '.', '-' and '_', without a port"
            );
            return Err(invalid("advertise_host", reason));
        }
        if self.unix_socket_mode > 0o777 {
            let reason = format!("{} exceeds 0o777; write it as 0o660", self.unix_socket_mode);
            return Err(invalid("unix_socket_mode", reason));
        }
        let server = self.tls.as_ref().map(TlsServer::new).transpose();
        server.map_err(|error| invalid("tls", error.to_string()))
    }
}

pub(super) fn is_host_name(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> Result<Access, String> {
        let file = crate::node::config::File::<Table, ()>::read(text);
        let table = file.map_err(|error| error.to_string())?.resp;
        table.extension.check(&table).map_err(|error| error.to_string())?;
        Ok(table.extension)
    }

    #[test]
    fn errors_name_their_line_or_key() {
        for (text, expected) in [
            ("[resp]\nunix_socket = 'a'\nprot = 1", "line 3: unknown field `prot`"),
            ("[resp]\ncluster = true\nunix_socket = 1", "line 3: invalid type"),
            ("[resp.tls]\nkey_file = 'a'", "missing field `certificate_file`"),
            ("[resp.tls]\nkey_file = 'a'\ncertificate_file = 'b'", "resp.tls: b: "),
            ("[resp]\nunix_socket_mode = 660", "660 exceeds 0o777"),
            ("[resp]\nadvertise_host = 'a:1'", "without a port"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    proptest! {
        #[test]
        fn a_host_name_is_one_word_or_refused(host in "[a-z.]{0,3}[ :,@a\t]?[a-z]{0,3}") {
            let is_word = !host.is_empty() && !host.contains([' ', ':', ',', '@', '\t']);
            let read = read(&format!("[resp]\nadvertise_host = '{host}'"));
            prop_assert_eq!(read.ok().and_then(|it| it.advertise_host), is_word.then_some(host));
        }
    }
}
