//! What a node keeps for Redis' clients beyond their keys: users, the addresses of the ports,
//! notifications, eviction, RDB files, and the commands and scripts that concern every node.
//!
//! The port itself is in `src/server/resp`.

pub(super) mod cache;
pub(super) mod client_queries;
pub(crate) mod dumps;
pub(crate) mod functions;
pub(crate) mod idle_time;
pub(super) mod notify;
pub(super) mod port_auth;
pub(super) mod ports;
pub(super) mod redis_endpoints;
pub(super) mod script_messages;
pub(super) mod script_pubsub;
pub(super) mod users;
