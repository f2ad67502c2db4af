//! Parses a Redis URL into an address and credentials.
//!
//! Invariant: the password never appears in logs or errors.

use std::{fmt, io};

use percent_encoding::percent_decode_str;
use quorate_net::transport::tls_client::TlsClient;

use super::error::Error;
use crate::node::config::{BridgeConfig, Password};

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
        let (scheme, rest) = url.trim().split_once("://").ok_or(Error::Url("it has no scheme"))?;
        let has_files = config.authorities_file.is_some() || config.certificate_file.is_some();
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" if has_files => return Err(Error::Url("certificates need TLS")),
            "redis" | "valkey" => None,
            "rediss" | "valkeys" => Some(tls(config).map_err(Error::File)?),
            _ => return Err(Error::Url("its scheme is unknown")),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let password = match &config.password_file {
            Some(path) => Some(Password::read(path).map_err(|error| {
                Error::File(io::Error::other(format!("{}: {error}", path.display())))
            })?),
            None => percent_decode(password)?.map(Password::new),
        };
        if !user.is_empty() && password.is_none() {
            return Err(Error::Url("it has a user and no password"));
        }
        let (host, port) = host_and_port(rest)?;
        Ok(Some(Self { host, port, user: percent_decode(user)?, password, tls }))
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

fn host_and_port(text: &str) -> Result<(String, u16), Error> {
    let (authority, database) = text.split_once('/').unwrap_or((text, ""));
    if !matches!(database, "" | "0") {
        return Err(Error::Url("it has a path, but all databases are moved"));
    }
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => {
            (host, port.parse().map_err(|_| Error::Url("its port is not a number up to 65535"))?)
        }
        _ => (authority, 6379),
    };
    match host.trim_matches(['[', ']']) {
        "" => Err(Error::Url("it has no host")),
        host => Ok((host.to_owned(), port)),
    }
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
        for url in ["db", "http://db", "redis://", "redis://db:x", "redis://a@db", "redis://db/1"] {
            assert!(matches!(read(url), Err(Error::Url(_))), "{url}");
        }
    }
}
