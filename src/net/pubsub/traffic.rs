//! Counters of published and delivered messages.
//!
//! The counters are updated under the hub's lock and never decrease.

/// Message counters of this node since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Reliable messages published on this node.
    pub published: u64,
    /// Unreliable messages published on this node.
    pub unreliable: u64,
    /// Deliveries to local subscriptions, from any publisher.
    pub delivered: u64,
}
