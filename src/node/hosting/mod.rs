//! Helps a game server get through starts, health checks and deploys on a hosting platform without
//! losing matches. Rust and Node.js games share this code.
//!
//! | file | owns |
//! |---|---|
//! | `calls.rs` | the methods of `Node` for all of this |
//! | `deploys.rs` | the grace period, and the warning about the next deploy |
//! | `health.rs` | the answer of `/__ready` |
//! | `start.rs` | a node whose game is still starting |
//! | `game_server.rs` | how a Rust game gives up its rooms and players when another container takes over |
//!
//! `src/node/config/platform.rs` recognizes the platforms.

mod calls;
mod deploys;
mod game_server;
mod health;
mod start;

pub use quorate_cluster::{ServerState, Stance};

pub use self::deploys::{DeploySetup, grace_period};
pub(crate) use self::game_server::GameServer;
pub use self::health::Health;
pub(super) use self::health::Readiness;
pub use self::start::hold_start;
pub(super) use self::start::{Stage as StartStage, Start};
