//! An embedded cluster for game servers: agreed state and messages inside the processes themselves, and the Redis protocol.
//!
//! Owns nothing but the list of rooms; ARCHITECTURE.md is their map. [`Node`] is the way in. What is re-exported here is
//! for users only: rooms import from the room that owns a name.
//!
//! ```
//! use quorate::command::{Command, Reply};
//! use quorate::pubsub::Kind;
//! use quorate::{Config, Node};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // Without seeds and secret: a cluster of one, which nobody can join.
//!     let node = Node::start(Config::default()).await?;
//!     node.ready().await;
//!
//!     let set = Command::parse(&["SET".into(), "greeting".into(), "hello".into()])?;
//!     assert_eq!(node.command(set).await?, Reply::Ok);
//!     let get = Command::parse(&["GET".into(), "greeting".into()])?;
//!     assert_eq!(node.command(get).await?, Reply::Bulk("hello".into()));
//!
//!     let listener = node.subscriber();
//!     listener.subscribe(Kind::Channel, b"news")?.in_effect().await;
//!     let receivers = node.publish(Kind::Channel, b"news", "hi".into())?.await;
//!     assert_eq!(receivers, 1);
//!     let message = listener.receive().await?.message().expect("nothing is missing");
//!     assert_eq!(message.payload, "hi");
//!
//!     node.leave().await;
//!     Ok(())
//! }
//! ```

pub mod adapters;
pub mod bridge;
#[doc(hidden)]
pub mod codec;
pub mod command;
pub mod consensus;
#[doc(hidden)]
pub mod host;
pub mod ids;
pub mod keyspace;
pub mod membership;
pub mod node;
pub mod presence;
pub mod pubsub;
#[doc(hidden)]
pub mod rdb;
pub mod rendezvous;
#[doc(hidden)]
pub mod resp;
pub mod scripts;
#[doc(hidden)]
pub mod storage;
#[cfg(test)]
mod tidy;
pub mod time;
pub mod transport;
pub mod tunnel;

pub use self::node::{Config, Node};

/// The examples of the manual, which are tested with those of the code.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../docs/one-machine.md")]
    struct OneMachine;
    #[doc = include_str!("../docs/rust.md")]
    struct Rust;
    #[doc = include_str!("../docs/presence.md")]
    struct Presence;
    #[doc = include_str!("../docs/bound-state.md")]
    struct BoundState;
    #[doc = include_str!("../docs/messages.md")]
    struct Messages;
    #[doc = include_str!("../docs/claims.md")]
    struct Claims;
}
