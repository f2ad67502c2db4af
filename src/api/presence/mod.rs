//! The presence of game servers: shared state, messages, and the listing of game rooms.
//!
//! Provides [`Presence`], its subscriptions and the matchmaking [`driver`]. Each has three
//! implementations: in-process, on a [`Node`](crate::node::Node), and against a Redis server. All
//! reply as Redis does, so switching takes one line.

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
