//! Checks how clients connect to the Redis port: TLS, host name and unix socket.
//!
//! Invariant: a host name contains no separators, so it cannot corrupt a reply.

use std::sync::Arc;

use quorate_net::transport::Tls;
use quorate_net::transport::port_tls::TlsServer;

use super::{Config, Error};

impl Config {
    pub(super) fn requires_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(Tls::requires_certificate)
    }

    /// Validates those settings, and loads the TLS files if there are any.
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

    fn read(text: &str) -> Result<Config, String> {
        let file = crate::node::config::File::<Config, ()>::read(text);
        let config = file.map_err(|error| error.to_string())?.resp;
        config.check().map_err(|error| error.to_string())?;
        Ok(config)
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
