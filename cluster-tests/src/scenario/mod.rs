//! `scenario NAME`: one planned course of events on real processes, and the conditions that it must meet.
//!
//! Owns the list of scenarios. Invariant: exit code 0 means that every round was played and passed.

pub mod bound;
pub mod durable;
pub mod rendezvous;
pub mod rounds;
pub mod schedule;
pub mod slow;
pub mod traffic;
pub mod upgrade;

use std::process::ExitCode;

use self::schedule::{failover, fleet, leaves, rolling, survivor};
use crate::harness::failure::Outcome;
use crate::harness::network::Network;

/// The scenarios.
#[derive(Debug, clap::Subcommand)]
pub enum Scenario {
    /// Kills or cuts off the leader under load, and measures how long no write is answered
    Failover(failover::FailoverArgs),
    /// Lets the leader leave on purpose, and measures the same
    Leaves(leaves::LeavesArgs),
    /// Restarts each node in turn under load
    Rolling(rolling::RollingArgs),
    /// Kills one process of two and three of five; the others must go on
    Survivor(survivor::SurvivorArgs),
    /// Grows and shrinks a fleet while nodes are killed
    Fleet(fleet::FleetArgs),
    /// Upgrades a fleet of the last release, rolls it back, and changes its settings
    Upgrade(upgrade::UpgradeArgs),
    /// Kills and stops processes with bound state, which must go and come back in one step
    Bound(bound::BoundArgs),
    /// Kills durable nodes all at once, damages their files, fills their disk and cuts their power
    Durable(durable::DurableArgs),
    /// Starts, kills and restarts processes that find each other on this machine
    Rendezvous(rendezvous::RendezvousArgs),
    /// Subscribes at one node and at once publishes at another, again and again
    Rounds(rounds::RoundsArgs),
    /// Checks that a busy channel sends little to nodes without a listener
    Traffic(traffic::TrafficArgs),
    /// Checks that a subscriber which reads nothing does not hold up the others
    Slow(slow::SlowArgs),
}

impl Scenario {
    /// Names the part that needs network namespaces, if there is one.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "most scenarios run on loopback")]
    pub const fn needs_network(&self) -> Option<&'static str> {
        match self {
            Self::Failover(args) if args.isolations > 0 => Some("isolations of the leader"),
            Self::Traffic(_) => Some("bytes on the wire between each two nodes"),
            _ => None,
        }
    }

    /// Plays it.
    ///
    /// # Errors
    /// When a condition is not met, or the nodes do not start.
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
            Self::Rounds(args) => rounds::run(args).await.map(passed),
            Self::Traffic(args) => traffic::run(args, network).await.map(passed),
            Self::Slow(args) => slow::run(args).await,
        }
    }
}
