//! What travels between nodes beside the log: links, gossip, messages and byte streams.

#[cfg_attr(not(clippy), doc(hidden))]
pub mod gossip;
pub mod pubsub;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod transport;
pub mod tunnel;
