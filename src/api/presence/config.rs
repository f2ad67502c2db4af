//! The settings of a presence over a node.
//!
//! The game process passes them in, so they are not in the configuration file.

use std::time::Duration;

use quorate_net::pubsub::QueueLimits;
use serde::{Deserialize, Serialize};

use crate::node::calls::bind::Bind;

/// Settings of a [`ClusterPresence`](super::ClusterPresence).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// How long to retry a rejected or idempotent call while there is no leader or majority, or the
    /// node is not ready. Default 10 s. Time in a queue counts; time in which the process was
    /// suspended does not. If higher, callers learn of an outage later; if lower, an election or a
    /// slow start fails calls.
    #[serde(with = "quorate_base::time::duration_text")]
    pub patience: Duration,
    /// Key patterns whose writes are bound to this process, in addition to the node's `[[bind]]`.
    /// Default none. `to` is ignored, because there is no connection. Each write is matched against
    /// every pattern.
    pub bind: Vec<Bind>,
    /// The queue limit of each subscription; `soft` is ignored. Beyond it the oldest messages are
    /// dropped and the loss is reported. Default 32 MiB. Higher values tolerate larger bursts but
    /// use more memory.
    pub subscription: QueueLimits,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            patience: Duration::from_secs(10),
            bind: Vec::new(),
            subscription: QueueLimits::default(),
        }
    }
}
