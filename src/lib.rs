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
//! | serve the page from your own server, or Redis to a client in your process | [`adapters`] |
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

#[cfg(feature = "admin")]
mod admin;
mod api;
pub mod node;
mod server;

pub use quorate_base::{ids, time};
pub use quorate_net::{pubsub, tunnel};

/// Connects a node to the HTTP server and the Redis clients inside your own process.
///
/// For ports that other programs use, see [`Builder::http`] and [`Builder::redis`].
pub mod adapters {
    pub use crate::server::PrivateRedis;

    /// The status page, the health checks and the metrics, for your own HTTP server.
    pub mod http {
        pub use crate::server::http::{Answer, Handler};
    }

    /// The settings of a [`PrivateRedis`].
    pub mod resp {
        pub use crate::server::resp::{Config, Error};
    }
}

/// What the `quorate` program, the addon and the tests need of this crate. It is no part of the API.
#[doc(hidden)]
pub mod internal {
    pub use crate::api::start;
    pub use crate::server::{PortError, Ports, http, migration, resp};

    #[cfg(feature = "admin")]
    pub mod admin {
        pub use crate::admin::*;
    }
}

#[doc(inline)]
pub use quorate_cluster::Receipt;
#[doc(inline)]
pub use quorate_data::command::StreamId;

pub use self::api::{
    Arg, Args, Builder, Call, Calls, Change, Db, Effect, Error, ErrorKind, Follower, FromValue,
    Json, Message, Pending, Result, Subscription, TickHandle, Ttl, Value, Watch, presence, room,
    testing,
};
#[doc(inline)]
pub use self::node::{Config, Node, rendezvous};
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
