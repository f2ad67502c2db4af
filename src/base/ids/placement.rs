//! The address and failure domains of a node.
//!
//! `host` and `zone` are opaque and only ever compared. An empty value means unknown.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// A node's name, address and failure domains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The human-readable name.
    pub name: String,
    /// The address of the cluster port.
    pub address: SocketAddr,
    /// The host, or empty if unknown. Nodes on the same host fail together.
    pub host: String,
    /// The zone of the host, or empty if unknown.
    pub zone: String,
}

impl Placement {
    /// Creates a placement with unknown host and zone.
    #[must_use]
    pub fn new(name: impl Into<String>, address: SocketAddr) -> Self {
        Self { name: name.into(), address, host: String::new(), zone: String::new() }
    }
}

/// For openraft's own tests, which do not care where their nodes are.
#[cfg(feature = "testing")]
impl Default for Placement {
    fn default() -> Self {
        Self::new("", SocketAddr::from(([127, 0, 0, 1], 1)))
    }
}
