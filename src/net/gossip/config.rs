//! The settings of membership: the `[membership]` table and its defaults.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Error;

/// The `[membership]` table. Values should be similar on all nodes, but need not be equal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Config {
    /// Interval between gossip rounds during changes; 25 times longer when idle. Default 200 ms. A
    /// higher value reduces traffic but spreads joins and facts proportionally slower.
    #[serde(with = "quorate_base::time::duration_text")]
    pub gossip_interval: Duration,
    /// Silence after which a node without a link is considered dead, in units of half a
    /// `gossip_interval`. Default 16, or 1.6 s; doubled above 16 nodes. A higher value detects
    /// deaths later. A lower value mistakes brief stalls for deaths.
    pub phi_threshold: f64,
    /// How long a dead node stays listed and is still dialled. Default 10 min. Below a minute, a
    /// partitioned node may be forgotten.
    #[serde(with = "quorate_base::time::duration_text")]
    pub dead_grace: Duration,
    /// Interval between resolutions of seed host names. Default 5 s, or one second while the node
    /// is in no cluster. A lower value notices DNS changes sooner but sends more queries.
    #[serde(with = "quorate_base::time::duration_text")]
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
    /// Returns how long a heartbeat keeps a node alive.
    pub(super) fn heartbeat_timeout(&self) -> Duration {
        (self.gossip_interval / 2).mul_f64(self.phi_threshold)
    }

    /// Validates the settings, individually and against each other.
    ///
    /// # Errors
    /// Returns [`Error::Config`] with the offending key and value.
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
