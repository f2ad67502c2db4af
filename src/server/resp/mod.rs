//! The Redis port, through which any Redis client can use any node.
//!
//! This module handles connections, limits, authentication and the commands that need no replicated
//! data. `src/data/resp` parses the protocol, and `src/data/command` and `src/data/keyspace` define
//! the other commands. Invariant: a client's input is bounded and answered in order, as by a
//! standalone Redis 7.2. `docs/redis/commands.md` lists the commands and their differences.
//!
//! | Topic | Files |
//! |---|---|
//! | The way of a request | `server.rs` accepts, `driver.rs` reads and replies, `admit.rs` checks, `batch.rs` groups, `recheck.rs` executes through `slots.rs`, `accounts.rs` calls the node |
//! | A client that sends without reading | `read_write.rs`, `backlog.rs` |
//! | The commands that the port answers itself | `commands` |
//! | The order of commands from different connections | `ticket_queue.rs`, `pending_writes.rs` |
//! | Users | `login.rs`, `src/data/command/users` |
//! | Sentinel mode and cluster mode | `discovery.rs`, `slots.rs` |
//! | Subscribers | `subscriptions.rs`, `commands/subscriber.rs` |
//! | Client-side caching | `tracking.rs` |
//! | Blocking commands, and pops whose client dies | `blocking.rs`, `src/data/keyspace/waits/unconfirmed.rs` |
//! | Scripts and functions | `src/data/lua` |
//! | Messages of scripts and transactions | `src/data/keyspace/messages.rs` |
//! | The memory limit, and eviction | `src/data/keyspace/cost/quota.rs`, `src/data/keyspace/eviction/mod.rs` |
//! | Keys that survive a flush | `src/data/keyspace/protected.rs` |
//! | `SAVE` and RDB files | `commands/saving.rs`, `src/data/rdb/mod.rs` |
//! | `quorate cli` and `quorate proxy` | `operator.rs` |
//! | `MONITOR`, `SLOWLOG` and the counts of commands | `instrumentation.rs`, `src/node/traffic/mod.rs` |
//! | What happens to connections when the node stops | `closing.rs` |

mod access;
mod accounts;
mod admit;
mod amend;
mod backend;
mod backlog;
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
mod operator;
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

pub use self::config::{Config, Password};
pub(crate) use self::operator::serve_operators;
pub use self::server::{Error, Server};
