//! Both ends of the peer streams, which carry messages between nodes, and their frames.
//!
//! # A broken stream
//!
//! A QUIC stream breaks after 1.5 s of silence by default, and its connection often does not
//! outlast a stopped process either (`transport/monitor.rs`). So messages are recovered above the
//! transport:
//!
//! 1. The publisher keeps each sent message until the receiver confirms it, which the receiver does
//!    about every 32 KiB (`history.rs`).
//! 2. A new stream begins with the unconfirmed messages, and the receiver skips those that it has
//!    delivered. If it does not know the peer stream, as after a restart, it skips all of them and
//!    reports a loss (`arrivals.rs`).
//! 3. When a replica's session ends, the others go on queueing the messages of all channels for it,
//!    unless it has left or is proven dead (`absent.rs`). No count, query or request waits for it.
//!    On its return it gets these messages, but still reports a loss of unknown size, because it
//!    may have missed whole publishers or changes of gateway.
//!
//! Requests, queries and unreliable messages are never repeated. The price of this recovery is the
//! confirmations, and up to twice `outbox_max` of memory for a silent peer:
//!
//! | what is kept | bound |
//! |---|---|
//! | queued messages for one peer | `outbox_max`; newer ones are dropped |
//! | unconfirmed messages for one peer | `outbox_max`; older ones are dropped |
//! | messages for peers without a session | 8 peers, each for 60 s |
//! | a receiver's position in the streams of publishers without a session | 64 publishers |
//!
//! # What subscribers are told
//!
//! - Messages are numbered on each peer stream. So the receiving node knows how many were lost to a
//!   full queue.
//! - If a peer stream ends uncleanly and does not come back, subscribers are told of a loss of
//!   unknown size.
//! - A planned leave ends its peer streams cleanly, and causes no report.
//! - If a node has published before it was linked to a peer, that peer stream starts at number 1
//!   instead of 0. A subscriber behind a partition thus learns that messages are missing.
//! - After a node's own session has ended, its subscribers are told that messages of unknown nodes
//!   may be missing.

pub(super) mod absent;
pub(super) mod arrivals;
pub(super) mod budget;
mod history;
pub(super) mod outbox;
pub(super) mod peer_stream;
pub(super) mod server;
pub(super) mod wire;
