//! Light nodes: their gateways, their changes of role, and how a node learns which role to take.
//!
//! docs/internals/light-nodes.md has the design, and `voters/copies.rs` chooses the replicas.
//!
//! A light node has no copy of the state. One replica, its gateway, passes its writes to the
//! leader, runs its reads, and sends it the results on an ordered stream, the feed.

pub(super) mod attach;
pub(super) mod gateway;
pub(super) mod leader;
pub(super) mod lookup;
pub(super) mod roles;
pub(super) mod route;
pub(super) mod shared;
