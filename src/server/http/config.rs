//! The settings of the HTTP port: the `[http]` table.
//!
//! By default, the port listens on loopback only.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_net::transport::Tls;
use serde::{Deserialize, Serialize};

/// `[http]`: the port for the page, health, status and metrics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Config {
    /// Whether the port is opened. Default true.
    pub enabled: bool,
    /// The TCP address. Default `127.0.0.1:7380`; port 0 picks a free port. Without a password, any
    /// client that reaches the port can read the names and addresses of all nodes. Only local
    /// clients with a login may use `POST /recover` and `GET /backup`.
    pub listen: SocketAddr,
    /// A file with the password for everything but `/healthz` and `/readyz`; surrounding whitespace
    /// is trimmed. Default none: other machines are refused the page.
    pub password_file: Option<PathBuf>,
    /// Maximum number of open connections; further clients wait. Default 64. Higher values use more
    /// memory.
    pub connections_max: u16,
    /// How long a connection may go without a response. Bounds slow requests, slow readers and idle
    /// connections. Default 30 s. If higher, idle clients count against `connections_max` for
    /// longer; if lower, infrequent clients must reconnect.
    #[serde(with = "quorate_base::time::duration_text")]
    pub request_timeout: Duration,
    /// The files for HTTPS. Default none: plain HTTP.
    pub tls: Option<Tls>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            enabled: true,
            listen: SocketAddr::from(([127, 0, 0, 1], 7380)),
            password_file: None,
            connections_max: 64,
            request_timeout: Duration::from_secs(30),
            tls: None,
        }
    }
}
