//! The listeners through which other programs use a node.
//!
//! `http` and `resp` each implement one protocol and are independent. [`Ports`] opens both for an
//! embedded node. Invariant: all client input is bounded before it reaches the node.
//!
//! | folder | owns |
//! |---|---|
//! | `migration` | migration from a running Redis and back: replica, proxy, messages, writing back |
//! | `resp` | the Redis port: connections, their order, limits and passwords |
//! | `resp/commands` | the commands that the Redis port answers without the keyspace |
//! | `http` | the status page, health, status, metrics |
//! | `http/page` | the status page: its files, its data, and who may see it |
//! | `http/data` | the page that shows the keys and their values |
//!
//! | where is | place |
//! |---|---|
//! | `SAVE`, `redis-cli --rdb` | `src/server/resp/commands/saving.rs`, `src/node/redis_clients/dumps.rs` |
//! | the ports of an embedded node | `src/server/ports.rs`; in Node.js: `bindings/node/lib/client/ports.cjs` |
//! | who may use an HTTP route | this machine: `src/server/http/guard.rs`, `src/server/http/token.rs`; others: `src/server/http/page/admission.rs` |
//! | a reply that the port completes | `src/server/resp/amend.rs`; a script in `MONITOR`: `src/data/command/script_notes.rs`; `OBJECT IDLETIME`: `src/node/redis_clients/idle_time.rs` |
//! | `quorate follow --promote` | `src/server/migration/stages.rs`; a replica's keys: `src/data/keyspace/bridge.rs` |
//! | the order of commands on different connections | `src/server/resp/ticket_queue.rs`, `src/server/resp/pending_writes.rs` |
//! | the node that a Redis client is sent to | `src/server/resp/discovery.rs`, `src/node/redis_clients/redis_endpoints.rs` |
//! | what the status page says about trouble | `src/node/health/notices.rs`; the status of a process: `src/node/health/processes.rs` |

pub mod http;
pub mod migration;
mod ports;
pub mod resp;
#[cfg(test)]
mod tests;

pub use self::ports::{PortError, Ports, PrivateRedis};
