//! A node's view of the other nodes, and what it sends to them outside the log.
//!
//! `members.rs` says who is there, from `gossip.rs` and the sessions, and `peer_links.rs` passes that
//! on to pub/sub. `messages.rs` has the calls for messages, and `tunnels.rs` the byte streams.

pub(super) mod claimed_facts;
pub(super) mod gossip;
pub(super) mod members;
pub(super) mod messages;
pub(super) mod peer_links;
pub(super) mod tunnels;
