//! `scenario NAME`: runs a scripted sequence of events on real processes and checks the outcome.
//!
//! Each scenario is a plan of the runner in `jepsen`, which supplies the cluster, the clients and
//! the checkers. Only `rooms` starts its own processes, because they are hosts of a Rust game.
//! Exit code 0 means that every round ran and passed.

pub mod bound;
pub mod durable;
pub mod failover;
pub mod fleet;
pub mod leaves;
pub mod rendezvous;
pub mod responders;
pub mod rolling;
pub mod rooms;
pub mod rounds;
pub mod slow;
pub mod survivor;
pub mod traffic;
pub mod upgrade;

use std::process::ExitCode;

use crate::harness::failure::Outcome;
use crate::harness::network::Network;

/// The scenarios.
#[derive(Debug, clap::Subcommand)]
pub enum Scenario {
    /// Kills or isolates the leader under load, and measures the write outage
    Failover(failover::FailoverArgs),
    /// Stops the leader gracefully under load, and measures the write outage
    Leaves(leaves::LeavesArgs),
    /// Restarts each node in turn under load
    Rolling(rolling::RollingArgs),
    /// Kills one of two and three of five processes; the survivors must keep serving
    Survivor(survivor::SurvivorArgs),
    /// Grows and shrinks a fleet while nodes are killed
    Fleet(fleet::FleetArgs),
    /// Upgrades a fleet of the last release, rolls it back, and changes its settings
    Upgrade(upgrade::UpgradeArgs),
    /// Kills and pauses processes whose bound state must vanish and return atomically
    Bound(bound::BoundArgs),
    /// Kills durable nodes all at once, damages their files, fills their disk and cuts their power
    Durable(durable::DurableArgs),
    /// Starts, kills and restarts processes that find each other on this machine
    Rendezvous(rendezvous::RendezvousArgs),
    /// Kills processes that hold a request, which must fail at once
    Responders(responders::RespondersArgs),
    /// Plays in rooms of a Rust game through a rolling deploy and a kill
    Rooms(rooms::RoomsArgs),
    /// Repeatedly subscribes on one node and immediately publishes on another
    Rounds(rounds::RoundsArgs),
    /// Checks that a busy channel sends little to nodes without a listener
    Traffic(traffic::TrafficArgs),
    /// Checks that a subscriber which reads nothing does not hold up the others
    Slow(slow::SlowArgs),
}

impl Scenario {
    /// Describes the part of the scenario that needs network namespaces, if any.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "most scenarios run on loopback")]
    pub const fn needs_network(&self) -> Option<&'static str> {
        match self {
            Self::Failover(args) if args.isolations > 0 => Some("isolations of the leader"),
            Self::Traffic(_) => Some("bytes on the wire between each two nodes"),
            _ => None,
        }
    }

    /// Runs the scenario.
    ///
    /// # Errors
    /// Fails if a check fails or the nodes do not start.
    pub async fn run(&self, network: Option<Network>) -> Outcome<ExitCode> {
        let passed = |()| ExitCode::SUCCESS;
        match self {
            Self::Failover(args) => failover::run(args, network).await,
            Self::Leaves(args) => leaves::run(args).await.map(passed),
            Self::Rolling(args) => rolling::run(args).await.map(passed),
            Self::Survivor(args) => Ok(survivor::run(args).await),
            Self::Fleet(args) => fleet::run(args).await.map(passed),
            Self::Upgrade(args) => upgrade::run(args).await.map(passed),
            Self::Bound(args) => bound::run(args).await,
            Self::Durable(args) => durable::run(args).await,
            Self::Rendezvous(args) => rendezvous::run(args).await,
            Self::Responders(args) => responders::run(args).await,
            Self::Rooms(args) => rooms::run(args).await.map(passed),
            Self::Rounds(args) => rounds::run(args).await.map(passed),
            Self::Traffic(args) => traffic::run(args, network).await.map(passed),
            Self::Slow(args) => slow::run(args).await,
        }
    }
}
