//! Both ends of the peer streams, which carry messages between nodes, and their frames.

pub(super) mod absent;
pub(super) mod arrivals;
pub(super) mod budget;
mod history;
pub(super) mod outbox;
pub(super) mod peer_stream;
pub(super) mod server;
pub(super) mod wire;
