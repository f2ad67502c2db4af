//! The presence of game servers: shared state, messages, and the listing of game rooms.
//!
//! [`Presence`] gives a Rust server the methods of Colyseus' presence, for shared data and pub/sub,
//! and the matchmaking [`driver`] lists its rooms. Use them if the same code should run with
//! quorate, with Redis, or in a single process. Otherwise, start with `Db`.
//!
//! ```rust
//! use quorate::presence::{ClusterPresence, Error, Leaderboard, Presence};
//!
//! async fn play(node: quorate::Node) -> Result<(), Error> {
//!     let presence = ClusterPresence::new(node);
//!     let lobby = presence.subscribe("$lobby").await?; // from now on, from every process
//!     presence.bound().set("process:1", "here".into()).await?; // removed when this process ends
//!     presence.publish("$lobby", "r1,0".into()).await?;
//!     let news = lobby.next().await.and_then(|news| news.payload());
//!     presence.zincrby("wins", "bob".into(), 3.0).await?;
//!     let best = presence.zrevrange("wins", 0, 9).await?; // ranks cost O(log n)
//!     Ok(())
//! }
//! ```
//!
//! There are three implementations. All reply as Redis does, so switching takes one line.
//!
//! | implementation | keeps the data in |
//! |---|---|
//! | `ClusterPresence` | the cluster of a [`Node`](crate::node::Node) |
//! | `LocalPresence` | this process only |
//! | `RedisPresence`, with the Cargo feature `redis` | a Redis or a Redis Cluster |
//!
//! For a matchmaking queue, add the players to a sorted set through `ClusterPresence::bound`, and
//! take them out with `Leaderboard::bzpopmin`. The entries are then bound to the process that added
//! them, so the players of a crashed process leave the queue automatically.
//!
//! # Errors and ordering
//!
//! While the cluster has no leader, calls are retried for `Config::patience` (10 s). If
//! `Error::effect_is_none` is true, a failed call has changed nothing. Otherwise it may have taken
//! effect.
//!
//! To keep calls in order without awaiting each one, send them through a `Queue`. A slow subscriber
//! loses its oldest messages, and is told how many.

mod async_impl;
mod budget;
mod cluster;
pub mod colyseus;
mod config;
mod contract;
pub mod driver;
mod error;
mod leaderboard;
mod listeners;
mod local;
mod local_state;
mod pipeline;
mod queue;
#[cfg(feature = "redis")]
mod redis;
mod request;
mod retry;
mod subscription;
#[cfg(test)]
mod tests;
mod typed_reply;

#[doc(inline)]
pub use quorate_data::command::reply::{Message as PublishedMessage, Reply};

#[doc(hidden)]
pub use self::budget::{Running, left};
pub use self::cluster::ClusterPresence;
pub use self::config::Config;
pub use self::contract::Presence;
pub use self::error::Error;
pub use self::leaderboard::{Leaderboard, Standing};
pub use self::local::LocalPresence;
#[doc(hidden)]
pub use self::pipeline::Pipeline;
pub use self::queue::Queue;
#[cfg(feature = "redis")]
pub use self::redis::{RedisConfig, RedisPresence};
pub use self::request::Asked;
pub use self::subscription::{Delivery, Message, Subscription};
