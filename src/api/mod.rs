//! The typed API for programs that embed a node. The root of the crate exports it.
//!
//! Calls are parsed from Redis arguments, as on the Redis port. Invariant: a rejected command is an
//! `Err`, and each error says whether the call took effect.
//!
//! ```text
//! Db ─► Args ─► Call ─► Job ─► Node ─► Reply ─► Value ─► FromValue
//! ```

mod argument;
mod builder;
mod call;
mod commands;
mod db;
mod error;
mod follower;
mod job;
pub mod presence;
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
