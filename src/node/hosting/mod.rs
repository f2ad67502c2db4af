//! What a game's process needs of its node on a hosting platform, in Rust and in Node.js.
//!
//! | file | owns |
//! |---|---|
//! | `deploys.rs` | the grace period, and the warning about the next deploy |
//! | `health.rs` | the answer of `/__ready` |
//! | `start.rs` | a node whose game is still starting |
//! | `calls.rs` | the methods of `Node` for all of this |
//! | `game_server.rs` | how Rust rooms and seats follow that hand-over, and a leave with a deadline |
//!
//! `src/node/config/platform.rs` recognizes the platforms.

mod calls;
mod deploys;
mod game_server;
mod health;
mod start;

pub use self::deploys::{DeploySetup, grace_period};
pub(crate) use self::game_server::GameServer;
pub use self::health::Health;
pub(super) use self::health::Readiness;
pub use self::start::hold_start;
pub(super) use self::start::{Stage as StartStage, Start};
pub use crate::cluster::{ServerState, Stance};
