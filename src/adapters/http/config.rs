//! The settings of the HTTP port: the `[http]` table.
//!
//! Invariant: by default it is open to this machine only.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// `[http]`: the port for the page, health, status and metrics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Whether the port is opened. Default true.
    pub enabled: bool,
    /// The TCP address. Default `127.0.0.1:7380`. Port 0 takes any free one. Only the page asks for a password: on an address
    /// that others reach, they can read the names and addresses of all nodes. From this machine it also takes POST /recover and GET /backup.
    pub listen: SocketAddr,
    /// A file that holds the password of the page for requests from other machines; spaces and line ends around it are left out.
    /// Default none: they are refused. Requests from this machine need none.
    pub password_file: Option<PathBuf>,
    /// How many connections may be open at once. Default 64. Raised: more memory. Lowered: the next one waits until
    /// one ends.
    pub connections_max: u16,
    /// How long a connection may go without a response: that bounds a slow request, a client that does not read, and an
    /// idle connection. Default 30 s. Raised: an idle client holds one of `connections_max` longer. Lowered: a client
    /// that asks rarely connects anew each time.
    #[serde(with = "crate::time::duration_text")]
    pub request_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            enabled: true,
            listen: SocketAddr::from(([127, 0, 0, 1], 7380)),
            password_file: None,
            connections_max: 64,
            request_timeout: Duration::from_secs(30),
        }
    }
}
