//! An embedded cluster for game servers: shared state and messages inside the game processes, with
//! no server to run.
//!
//! ```
//! #[tokio::main]
//! async fn main() -> quorate::Result<()> {
//!     // Without `alone`, it joins the fleet of QUORATE_URL, or else the processes of this machine.
//!     let node = quorate::Node::builder().cluster("my-game").alone().start().await?;
//!     let db = node.db();
//!     db.bound().hset("players", "ann", "lobby").await?; // removed when this process ends
//!     assert_eq!(db.incr("visits").await?, 1);
//!
//!     let mut news = db.subscribe::<String>("news").await?;
//!     db.publish("news", "hi").await?;
//!     assert_eq!(news.next().await.expect("the node runs")?.payload, "hi");
//!
//!     node.leave().await;
//!     Ok(())
//! }
//! ```
//!
//! | to | see |
//! |---|---|
//! | run a game on a host, through its deploys | [`Builder::serve`], [`Builder::run`] |
//! | start a node, with its page and its Redis port | [`Builder`] |
//! | read and write the shared state | [`Db`], [`Json`], [`Watch`] |
//! | know whether a failed call had an effect | [`Error`] |
//! | see who comes and goes | [`Db::follow`] |
//! | send and receive messages | [`Db::publish`], [`Subscription`], [`Node::request`] |
//! | run game rooms that outlive deploys and crashes | [`room`] |
//! | run a task on one process of the fleet | [`Node::singleton`] |
//! | give a name one owner, and reach it | [`Node::claim`], [`Node::connect`] |
//! | use a node from a loop that is not async | [`TickHandle`] |
//! | test a game under cuts and crashes | [`testing`] |
//! | list rooms as Colyseus does | [`presence`] |
//!
//! In the repository, `docs/embed/rust.md` is the guide, `config/node.toml` explains each key of
//! [`Config`], and `examples/four-in-a-row` is a whole game.
//!
//! # Cargo features
//!
//! All features are optional, and none changes what is replicated. The default ones build the
//! `quorate` program, so a crate that embeds a node should set `default-features = false`.
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `redis` | yes | `RedisPresence` and `RedisDriver`, which use a real Redis |
//! | `cli` | yes | what the `quorate` program needs |
//! | `admin` | with `cli` | `status`, `backup` and the other commands that the program shares with the npm package |
//! | `jemalloc` | yes | the allocator of the `quorate` program. The library always uses that of your program. |
//!
//! # Hidden items
//!
//! Some public items are hidden from this reference. The untyped API (`Node::command`,
//! `Node::execute` and the module `command`) still works, but returns a refused command as
//! `Ok(Reply::Error(..))`, and not as an `Err`. Prefer `Db`.
//!
//! The module `adapters` is hidden too. Two of its types are meant for programs:
//!
//! - `adapters::http::Handler` serves the status page, the health checks and the metrics from your
//!   own HTTP server; see `Builder::http`.
//! - `adapters::PrivateRedis` opens a Redis port for the clients inside your process; see
//!   `Builder::redis`.

#[cfg(feature = "admin")]
#[doc(hidden)]
pub mod admin;
mod api;
pub mod node;
mod server;

// The API docs show only what a game needs.
pub use quorate_base::{codec, ids, time, variables};
pub use quorate_data::{command, keyspace, lua as scripts, rdb, resp};
pub use quorate_disk::{locks as host, log as storage, object_store as bucket};
pub use quorate_net::{gossip as membership, pubsub, transport, tunnel};

pub use self::api::presence;
#[doc(inline)]
pub use self::node::rendezvous;
pub use self::server::migration as bridge;

/// The listeners through which other programs use a node.
#[doc(hidden)]
pub mod adapters {
    pub use crate::server::{PortError, Ports, PrivateRedis, Tls, http, resp};
}

/// Raft consensus: one order of writes, linearizable reads on every node, and the choice of voters.
#[doc(hidden)]
pub mod consensus {
    pub use quorate_cluster::*;
}

pub use self::api::room;
#[doc(hidden)]
pub use self::api::start;
pub use self::api::testing;
pub use self::api::{
    Arg, Args, Builder, Call, Calls, Change, Db, Effect, Error, ErrorKind, Follower, FromValue,
    Json, Message, Pending, Result, Subscription, TickHandle, Ttl, Value, Watch,
};
#[doc(inline)]
pub use self::command::StreamId;
#[doc(inline)]
pub use self::consensus::Receipt;
#[doc(inline)]
pub use self::node::{Config, Node};
#[doc(inline)]
pub use self::server::http::Routes;

/// Runs the manual's examples as doctests.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../docs/embed/rust.md")]
    struct Rust;
    #[doc = include_str!("../docs/embed/pubsub.md")]
    struct Pubsub;
    #[doc = include_str!("../docs/embed/bound-state.md")]
    struct BoundState;
    #[doc = include_str!("../docs/rooms/rust.md")]
    struct RustRooms;
    #[doc = include_str!("../docs/testing/your-game.md")]
    struct TestingYourGame;
}
