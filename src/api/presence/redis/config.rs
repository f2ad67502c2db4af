//! The address and timeouts of a Redis, and the `redis` crate's clients for them.
//!
//! Invariants: a bad setting is reported when the presence is opened; a password is never shown.

use std::fmt;
use std::time::Duration;

use quorate_net::pubsub::QueueLimits;
use quorate_net::transport::provider;
use redis::cluster::{ClusterClient, ClusterClientBuilder};
use redis::{
    Client, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisError, TlsCertificates,
};
use serde::{Deserialize, Serialize};

use super::super::Error;

/// Connection settings of a [`RedisPresence`](super::RedisPresence).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RedisConfig {
    /// Server URLs: `redis://[user[:password]@]host[:port][/database]`, or `rediss://…` for TLS.
    /// Default `redis://127.0.0.1:6379`. Several are allowed only as seed nodes with `is_cluster`.
    pub servers: Vec<String>,
    /// Whether this is a Redis Cluster, where a call's keys must share a slot. Default false.
    pub is_cluster: bool,
    /// The user, if it is not in the address. Default none. Older servers know only passwords.
    pub username: Option<String>,
    /// The password, if it is not in the address. Default none.
    pub password: Option<String>,
    /// The database, if it is not in the address. Default 0, the only one in a Redis Cluster.
    pub database: Option<u16>,
    /// The CA certificate in PEM format. Requires `rediss://`. Defaults to the system's trust
    /// store.
    pub root_certificate: Option<String>,
    /// How long to retry a rejected or idempotent call while the server is unreachable. Default 10
    /// s. Time in which the process was suspended does not count. If higher, callers learn of an
    /// outage later; if lower, a server restart fails calls.
    #[serde(with = "quorate_base::time::duration_text")]
    pub patience: Duration,
    /// Timeout for one connection attempt. Default 5 s. If higher, a dead server is detected later;
    /// if lower, slow networks fail.
    #[serde(with = "quorate_base::time::duration_text")]
    pub connect_timeout: Duration,
    /// Timeout after which a command's outcome counts as unknown. Also the idle time before the
    /// subscriber connection is pinged, and that ping's timeout. Default 10 s. If higher, a hung
    /// server is detected later; if lower, slow commands fail.
    #[serde(with = "quorate_base::time::duration_text")]
    pub reply_timeout: Duration,
    /// How far a subscription may fall behind; see
    /// [`Config::subscription`](super::super::Config::subscription).
    pub subscription: QueueLimits,
}

impl Default for RedisConfig {
    fn default() -> Self {
        Self {
            servers: vec!["redis://127.0.0.1:6379".to_owned()],
            is_cluster: false,
            username: None,
            password: None,
            database: None,
            root_certificate: None,
            patience: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(5),
            reply_timeout: Duration::from_secs(10),
            subscription: QueueLimits::default(),
        }
    }
}

impl fmt::Debug for RedisConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // URLs may contain passwords, so omit both.
        f.debug_struct("RedisConfig")
            .field("servers", &self.servers.len())
            .field("is_cluster", &self.is_cluster)
            .field("database", &self.database)
            .field("patience", &self.patience)
            .finish_non_exhaustive()
    }
}

impl RedisConfig {
    /// Returns the default settings for the server at `address`.
    #[must_use]
    pub fn at(address: impl Into<String>) -> Self {
        Self { servers: vec![address.into()], ..Self::default() }
    }

    /// Validates the settings and returns a standalone client for each server.
    pub(super) fn clients(&self) -> Result<Vec<Client>, Error> {
        if self.servers.is_empty() || (self.servers.len() > 1 && !self.is_cluster) {
            let count = self.servers.len();
            let text = format!("servers: {count} addresses, where one is needed, or is_cluster");
            return Err(Error::Setting { text });
        }
        if self.is_cluster && self.database.is_some_and(|database| database > 0) {
            let text = "database: a Redis Cluster has only database 0".to_owned();
            return Err(Error::Setting { text });
        }
        self.servers.iter().map(|address| self.client(address)).collect()
    }

    pub(super) fn cluster(&self) -> Result<Option<ClusterClient>, Error> {
        if !self.is_cluster {
            return Ok(None);
        }
        let infos = self.servers.iter().map(|address| self.info(address));
        let infos = infos.collect::<Result<Vec<_>, _>>()?;
        let builder = ClusterClientBuilder::new(infos)
            .connection_timeout(self.connect_timeout)
            .response_timeout(self.reply_timeout);
        let builder = match self.certificates() {
            Some(certificates) => builder.certs(certificates),
            None => builder,
        };
        builder.build().map(Some).map_err(|error| invalid_setting("servers", &error))
    }

    fn client(&self, address: &str) -> Result<Client, Error> {
        let info = self.info(address)?;
        let client = match self.certificates() {
            Some(certificates) => Client::build_with_tls(info, certificates),
            None => Client::open(info),
        };
        client.map_err(|error| invalid_setting("root_certificate", &error))
    }

    fn info(&self, address: &str) -> Result<ConnectionInfo, Error> {
        let info =
            address.into_connection_info().map_err(|error| invalid_setting("servers", &error))?;
        let mut settings = info.redis_settings().clone();
        if let Some(username) = &self.username {
            settings = settings.set_username(username);
        }
        if let Some(password) = &self.password {
            settings = settings.set_password(password);
        }
        if let Some(database) = self.database {
            settings = settings.set_db(i64::from(database));
        }
        if matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
            provider::install();
        }
        Ok(info.set_redis_settings(settings))
    }

    fn certificates(&self) -> Option<TlsCertificates> {
        let root_cert = self.root_certificate.clone()?.into_bytes();
        Some(TlsCertificates { client_tls: None, root_cert: Some(root_cert) })
    }
}

fn invalid_setting(key: &str, error: &RedisError) -> Error {
    Error::Setting { text: format!("{key}: {error}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_url_installs_a_crypto_provider() {
        assert!(RedisConfig::at("rediss://127.0.0.1:1").clients().is_ok());
        assert!(provider::is_installed());
    }
}
