//! The settings of membership: the `[membership]` table and its defaults.
//!
//! The seeds are in the node's table. Invariant: a value that would break gossip is refused at the
//! start, with its key and number.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Error;

/// The keys of the `[membership]` table. They should be alike on all nodes, but need not be equal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// How often this node gossips while something changes; otherwise it does so at 25 times this. Default 200 ms. Raised: less
    /// traffic, and joins and new facts are seen later in proportion. Lowered: the reverse.
    #[serde(with = "crate::time::duration_text")]
    pub gossip_interval: Duration,
    /// For how many halves of `gossip_interval` a node without a link may be silent before it counts as dead. Default 16, which is
    /// 1.6 s, and twice that above 16 nodes. Raised: deaths are seen later. Lowered: a node that stalls for a moment is taken for dead.
    pub phi_threshold: f64,
    /// For how long a dead node is shown, and its address dialled. Default 10 min. Lowered: below a minute, a node behind a cut
    /// may be forgotten.
    #[serde(with = "crate::time::duration_text")]
    pub dead_grace: Duration,
    /// How often the host names among the seeds are resolved anew. Default 5 s, and every second while the node is in no
    /// cluster. Raised: fewer queries. Lowered: nodes behind a changed name are found sooner.
    #[serde(with = "crate::time::duration_text")]
    pub resolve_interval: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            gossip_interval: Duration::from_millis(200),
            phi_threshold: 16.0,
            dead_grace: Duration::from_secs(600),
            resolve_interval: Duration::from_secs(5),
        }
    }
}

impl Config {
    /// For how long a heartbeat counts.
    pub(super) fn heartbeat_timeout(&self) -> Duration {
        (self.gossip_interval / 2).mul_f64(self.phi_threshold)
    }

    /// Checks the values and their relations.
    ///
    /// # Errors
    /// [`Error::Config`] names the key and the number.
    pub fn check(&self) -> Result<(), Error> {
        let invalid = |what: String| Err(Error::Config { what });
        if self.gossip_interval < Duration::from_millis(10) {
            return invalid(format!(
                "gossip_interval of {:?} is below the minimum, 10ms",
                self.gossip_interval
            ));
        }
        if !(1.0..=1_000.0).contains(&self.phi_threshold) {
            return invalid(format!("phi_threshold of {} is not 1 to 1000", self.phi_threshold));
        }
        if self.dead_grace < self.gossip_interval.saturating_mul(100) {
            return invalid(format!(
                "dead_grace of {:?} is below 100 times gossip_interval, which is {:?}",
                self.dead_grace, self.gossip_interval
            ));
        }
        if self.resolve_interval < Duration::from_secs(1) {
            return invalid(format!(
                "resolve_interval of {:?} is below the minimum, 1s",
                self.resolve_interval
            ));
        }
        Ok(())
    }
}
