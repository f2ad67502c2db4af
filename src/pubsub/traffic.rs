//! Counts the messages that this node has handled, without losses.
//!
//! The counts change under the lock of the tables. Invariant: they never decrease.

/// How many messages this node has had to do with since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Published here, the unreliable ones apart.
    pub published: u64,
    /// Unreliable ones published here.
    pub unreliable: u64,
    /// Handed to subscriptions of this node, wherever they were published.
    pub delivered: u64,
}
