//! Parses a Redis URL into an address and credentials.
//!
//! Invariant: the password never appears in logs or errors.

use std::{fmt, io};

use percent_encoding::percent_decode_str;
use quorate_net::transport::tls_client::TlsClient;
use url::Url;

use super::error::Error;
use crate::node::config::{BridgeConfig, Password};

const MALFORMED: &str =
    "it is malformed, or its password has a '/', '?' or '#' that is not percent-encoded";

#[derive(Debug)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) user: Option<String>,
    pub(super) password: Option<Password>,
    pub(super) tls: Option<TlsClient>,
}

impl Address {
    /// Parses the configured URL and loads its files. Returns `None` if no URL is set.
    pub(super) fn read(config: &BridgeConfig) -> Result<Option<Self>, Error> {
        let Some(url) = &config.url else { return Ok(None) };
        let url = Url::parse(url.trim()).map_err(|_| Error::Url(MALFORMED))?;
        let has_files = config.authorities_file.is_some() || config.certificate_file.is_some();
        let tls = match url.scheme() {
            "redis" | "valkey" if has_files => return Err(Error::Url("certificates need TLS")),
            "redis" | "valkey" => None,
            "rediss" | "valkeys" => Some(tls(config).map_err(Error::File)?),
            _ => return Err(Error::Url("its scheme is unknown")),
        };
        if url.query().is_some() || url.fragment().is_some() {
            return Err(Error::Url(MALFORMED));
        }
        if !matches!(url.path(), "" | "/" | "/0") {
            return Err(Error::Url("it has a path, but all databases are moved"));
        }
        let host = url.host_str().ok_or(Error::Url("it has no host"))?.trim_matches(['[', ']']);
        let user = percent_decode(url.username())?;
        let password = match &config.password_file {
            Some(path) => Some(Password::read(path).map_err(|error| {
                Error::File(io::Error::other(format!("{}: {error}", path.display())))
            })?),
            None => percent_decode(url.password().unwrap_or_default())?.map(Password::new),
        };
        if user.is_some() && password.is_none() {
            return Err(Error::Url("it has a user and no password"));
        }
        let port = url.port().unwrap_or(6379);
        Ok(Some(Self { host: host.to_owned(), port, user, password, tls }))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

fn tls(config: &BridgeConfig) -> io::Result<TlsClient> {
    if config.certificate_file.is_some() != config.key_file.is_some() {
        return Err(io::Error::other("certificate_file and key_file must be set together"));
    }
    let identity = config.certificate_file.as_deref().zip(config.key_file.as_deref());
    TlsClient::new(config.authorities_file.as_deref(), identity)
}

fn percent_decode(text: &str) -> Result<Option<String>, Error> {
    let text = percent_decode_str(text).decode_utf8();
    let text = text.map_err(|_| Error::Url("its user or password is not UTF-8"))?;
    Ok((!text.is_empty()).then(|| text.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(url: &str) -> Result<Address, Error> {
        let config = BridgeConfig { url: Some(url.to_owned()), ..BridgeConfig::default() };
        Address::read(&config).map(Option::unwrap)
    }

    #[test]
    fn urls_are_read_and_passwords_not_shown() {
        let full = read("REDIS://game:top%40secret:1@db.example:7000/0").unwrap();
        assert_eq!(
            (full.to_string().as_str(), full.user.as_deref()),
            ("db.example:7000", Some("game"))
        );
        assert!(!format!("{full:?}").contains("secret"));
        assert!(full.password.unwrap().matches(b"top@secret:1"));
        let short = read("redis://:secret@[::1]").unwrap();
        assert_eq!((short.host.as_str(), short.port, short.user), ("::1", 6379, None));
        for password in ["a/b", "1/0", "1?b", "1#b"] {
            assert!(read(&format!("redis://game:{password}@db")).is_err(), "{password}");
        }
        for url in ["db", "http://db", "redis://", "redis://db:x", "redis://a@db", "redis://db/1"] {
            assert!(matches!(read(url), Err(Error::Url(_))), "{url}");
        }
    }
}
