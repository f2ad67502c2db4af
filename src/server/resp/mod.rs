//! The Redis port: any Redis client can use any node.
//!
//! Handles connections, limits, authentication and the commands that need no replicated data.
//! `resp` parses the protocol; `command` and `keyspace` define the other commands. Invariant: a
//! client's input is bounded and answered in order, as by a standalone Redis 7.2.

mod access;
mod accounts;
mod admit;
mod amend;
mod backend;
mod batch;
mod binding;
mod blocking;
mod bridged;
mod closing;
mod commands;
mod config;
mod connection;
mod denials;
mod discovery;
mod driver;
mod fd_limit;
mod handshake;
mod instrumentation;
mod keepalive;
mod login;
mod monitor;
mod output;
mod pause;
mod pending_writes;
mod pop_delivery;
mod publishing;
mod read_write;
mod recheck;
mod registry;
mod reply;
mod restore;
mod server;
mod slots;
mod slow_log;
mod socket;
mod stats;
mod subscriptions;
#[cfg(test)]
mod tests;
mod ticket_queue;
mod time_slice;
mod tracking;
mod transaction;
mod unix;
mod wait;
mod wire;

pub use self::access::{Access, Table};
pub use self::config::{Config, Password};
pub use self::server::{Error, Server};
