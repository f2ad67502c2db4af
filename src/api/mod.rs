//! The typed API for programs that embed a node. The root of the crate exports it.
//!
//! Calls are parsed from Redis arguments, as on the Redis port. Invariant: a rejected command is an
//! `Err`, and each error says whether the call took effect.
//!
//! ```text
//! Db ─► Args ─► Call ─► Job ─► Node ─► Reply ─► Value ─► FromValue
//! ```
//!
//! | folder | owns |
//! |---|---|
//! | `testbed` | for users' tests: machines, the faults between them, and when their fleet has settled |
//! | `presence` | shared state and messages of game servers, as one trait: in one process, over a node, against a Redis |
//! | `presence/redis` | the presence against a real Redis: reconnecting, and which calls may be retried |
//! | `presence/driver` | the listing of game rooms: the calls of a matchmaker, and ownership of rows |
//! | `commands` | one typed method for each common command; one file for each type |
//! | `program` | a node in the life of its program: signals, the exit, and a hang |
//! | `room` | rooms of Rust games: their seats, saves, placement, hand-over and recovery |
//!
//! | where is | place |
//! |---|---|
//! | a call of a presence | `src/api/presence/contract.rs`; without a leader: `src/api/presence/cluster.rs` |
//! | a Rust room | its task: `src/api/room/runner.rs`; why no message is lost: `src/api/room/relay.rs`, `src/api/room/room_seat.rs`; how it delays a leave: `src/node/lifetime/leave_delay.rs` |
//! | the listing of rooms | the calls: `src/api/presence/driver/mod.rs`; a search: `src/node/game_rooms/rooms.rs`, `src/node/listings/cache.rs`; who reads `clients`: `src/node/listings/access.rs`, `bindings/node/lib/internals/colyseus/matchmaker.cjs` |
//! | a fleet for a game's tests | in memory: `src/api/testing.rs`; the UDP relay: `src/net/transport/relay.rs`; in Node.js: `bindings/node/testing.cjs` |

mod argument;
mod builder;
mod call;
mod commands;
mod db;
mod error;
mod follower;
mod job;
pub mod presence;
mod program;
pub mod room;
mod singleton;
pub mod start;
mod subscription;
pub(crate) mod testbed;
pub mod testing;
#[cfg(test)]
mod tests;
mod tick;
mod transaction;
mod value;

pub use self::argument::{Arg, Args};
pub use self::builder::Builder;
pub use self::call::Call;
pub use self::commands::Ttl;
pub use self::db::Db;
pub use self::error::{Effect, Error, ErrorKind, Result};
pub use self::follower::{Change, Follower};
pub use self::subscription::{Message, Subscription};
pub use self::tick::{Pending, TickHandle};
pub use self::transaction::{Calls, Watch};
pub use self::value::{FromValue, Json, Value};
