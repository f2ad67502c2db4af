//! The `[bridge]` table: the Redis from which a deployment migrates, or to which it returns.
//!
//! Invariant: the URL may contain a password, so it is never logged.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The settings of a bridge to a Redis. `config/node.toml` explains them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct BridgeConfig {
    /// `redis://[[user][:password]@]host[:port]`, or `rediss://` for TLS. Default: no bridge.
    pub url: Option<String>,
    /// Whether to copy from the cluster to Redis, instead of from Redis. Default `false`.
    pub write_back: bool,
    /// A file with the password, in place of the one in the URL.
    pub password_file: Option<PathBuf>,
    /// A PEM file with the authorities that are trusted. Default: those of the system.
    pub authorities_file: Option<PathBuf>,
    /// A PEM file with the client certificate, if Redis requires one.
    pub certificate_file: Option<PathBuf>,
    /// A PEM file with the private key for `certificate_file`.
    pub key_file: Option<PathBuf>,
}

impl fmt::Debug for BridgeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BridgeConfig").field("write_back", &self.write_back).finish_non_exhaustive()
    }
}
