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
    Failover(failover::Line),
    /// Lets the leader leave on purpose, and measures the same
    Leaves(leaves::Line),
    /// Restarts each node in turn under load
    Rolling(rolling::Line),
    /// Kills one process of two and three of five; the others must go on
    Survivor(survivor::Line),
    /// Grows and shrinks a fleet while nodes are killed
    Fleet(fleet::Line),
    /// Upgrades a fleet of the last release, rolls it back, and changes its settings
    Upgrade(upgrade::Line),
    /// Kills and stops processes with bound state, which must go and come back in one step
    Bound(bound::Line),
    /// Kills durable nodes all at once, damages their files, fills their disk and cuts their power
    Durable(durable::Line),
    /// Starts, kills and restarts processes that find each other on this machine
    Rendezvous(rendezvous::Line),
    /// Subscribes at one node and at once publishes at another, again and again
    Rounds(rounds::Line),
    /// Checks that a busy channel sends little to nodes without a listener
    Traffic(traffic::Line),
    /// Checks that a subscriber which reads nothing does not hold up the others
    Slow(slow::Line),
}

impl Scenario {
    /// Names the part that needs network namespaces, if there is one.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "most scenarios run on loopback")]
    pub const fn needs_network(&self) -> Option<&'static str> {
        match self {
            Self::Failover(line) if line.isolations > 0 => Some("isolations of the leader"),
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
            Self::Failover(line) => failover::run(line, network).await,
            Self::Leaves(line) => leaves::run(line).await.map(passed),
            Self::Rolling(line) => rolling::run(line).await.map(passed),
            Self::Survivor(line) => Ok(survivor::run(line).await),
            Self::Fleet(line) => fleet::run(line).await.map(passed),
            Self::Upgrade(line) => upgrade::run(line).await.map(passed),
            Self::Bound(line) => bound::run(line).await,
            Self::Durable(line) => durable::run(line).await,
            Self::Rendezvous(line) => rendezvous::run(line).await,
            Self::Rounds(line) => rounds::run(line).await.map(passed),
            Self::Traffic(line) => traffic::run(line, network).await.map(passed),
            Self::Slow(line) => slow::run(line).await,
        }
    }
}
