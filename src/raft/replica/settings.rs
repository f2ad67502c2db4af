//! The shared settings that this node follows, and those that it is configured with.
//!
//! `keyspace/cluster.rs` has the settings from the log. Invariant: all nodes of a cluster have the
//! same initial settings, so they agree on the effect of entries that precede the first logged
//! settings.
//!
//! ```text
//! in no cluster          its own configuration
//! joining or restarting  what a member told it, or what its disk holds
//! with a session         the settings of the log
//! ```

use std::time::Duration;

use quorate_base::time::beat;
use quorate_data::command::Level;
use quorate_data::command::cluster::Capacity;
use quorate_data::command::settings::{Setting, Settings};
use quorate_net::transport::Capabilities;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Interval;

use super::budget::Budget;
use super::copy::CopyMode;
use crate::config::Timing;

/// This node's own configuration and capabilities.
#[derive(Clone, Copy, Debug)]
pub struct LocalSettings {
    pub configured: Settings,
    pub capacity: Capacity,
    /// Memory limits. The leader derives `state_max`, as it knows which nodes share a machine.
    pub budget: Budget,
    /// The highest feature level that this node can apply.
    pub supported: Level,
    /// The highest feature level that the operator allows.
    pub allowed: Level,
    /// Delay before the cluster automatically moves to a level that all members support.
    pub level_wait: Duration,
    pub policy: FleetPolicy,
}

/// This node's rules for voting and recovery in a fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FleetPolicy {
    pub may_vote: bool,
    /// Whether the node is in a fleet without an expected node count.
    pub is_fleet: bool,
    /// Whether to use five voters instead of three, given enough machines.
    pub grows_to_five: bool,
    /// How long to wait for a silent majority before continuing without it. `None` waits forever.
    pub continue_after: Option<Duration>,
    pub copy: CopyMode,
}

impl Default for FleetPolicy {
    fn default() -> Self {
        Self {
            may_vote: true,
            is_fleet: false,
            grows_to_five: false,
            continue_after: None,
            copy: CopyMode::Always,
        }
    }
}

/// A cluster's settings, as sent to a joining node and stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedSettings {
    /// The cluster's initial settings.
    pub(crate) first: Settings,
    pub in_effect: Settings,
}

impl AdoptedSettings {
    pub const fn new(settings: Settings) -> Self {
        Self { first: settings, in_effect: settings }
    }

    /// Validates the settings, which may come from a peer.
    pub fn is_valid(&self) -> bool {
        self.first.check().is_ok() && self.in_effect.check().is_ok()
    }
}

impl LocalSettings {
    /// Returns the capabilities that this node announces in its handshakes.
    pub fn capabilities(&self, level: Level, first: &Settings, is_settled: bool) -> Capabilities {
        Capabilities {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            supported: self.supported.number(),
            level: level.number(),
            settings: handshake_settings(first),
            is_settled,
            store: None,
        }
    }
}

/// Formats the settings for the handshake. At level 2, a peer refuses any other key or spelling.
pub fn handshake_settings(settings: &Settings) -> Vec<(String, String)> {
    let is_size = |setting| matches!(setting, Setting::KeyMax | Setting::ValueMax);
    let text = |it| if is_size(it) { settings.get(it).to_string() } else { settings.show(it) };
    let known = Setting::all().filter(|setting| *setting <= Setting::ValueMax);
    known.map(|setting| (setting.key().to_owned(), text(setting))).collect()
}

/// An interval whose period follows the current [`Timing`].
#[derive(Debug)]
pub struct Ticker {
    settings: watch::Receiver<AdoptedSettings>,
    round_trip: watch::Receiver<Duration>,
    period: fn(&Timing) -> Duration,
    ticks: Interval,
}

impl Ticker {
    pub(crate) fn new(
        mut settings: watch::Receiver<AdoptedSettings>,
        mut round_trip: watch::Receiver<Duration>,
        period: fn(&Timing) -> Duration,
    ) -> Self {
        let timing = Timing::from_settings(&settings.borrow_and_update().in_effect);
        let ticks = beat::every(period(&timing.for_round_trip(*round_trip.borrow_and_update())));
        Self { settings, round_trip, period, ticks }
    }

    /// Waits for the next tick. A timing change ticks at once. Cancel safe.
    pub async fn tick(&mut self) {
        tokio::select! {
            biased;
            Ok(()) = self.settings.changed() => {}
            Ok(()) = self.round_trip.changed() => {}
            _ = self.ticks.tick() => return,
        }
        *self = Self::new(self.settings.clone(), self.round_trip.clone(), self.period);
        self.ticks.tick().await;
    }
}
