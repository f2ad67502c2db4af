//! The subscribers on this node: their subscriptions, their queues, and delivery to them.

pub(super) mod announce;
pub(super) mod backlog;
pub(super) mod causal;
pub(super) mod deliver;
pub(super) mod losses;
pub(super) mod patterns;
pub(super) mod queue;
pub(super) mod subscriber;
pub(super) mod table;
