//! Lets a cluster grow to many nodes by giving only a few of them a copy of the state.
//!
//! The others are *light nodes*. One replica, a light node's *gateway*, passes its writes to the
//! leader, runs its reads, and sends it the results on an ordered stream, the *feed*. This module
//! has both ends of that stream, the changes between the two roles, and the call by which a new
//! node learns its role.
//!
//! docs/internals/light-nodes.md has the design, and `voters/copies.rs` chooses the replicas.

pub(super) mod attach;
pub(super) mod gateway;
pub(super) mod leader;
pub(super) mod lookup;
pub(super) mod roles;
pub(super) mod route;
pub(super) mod shared;
