//! Whole nodes on simulated machines, all in one thread, from one seed.
//!
//! Owns the command line of the simulator. The parts: `setup` is what a seed decides beforehand, `world` the machines and the
//! true time, `chaos` the faults, `nemesis` the chance behind them, `clients` the load, `settle` the second phase, `run` one
//! seed, `scenario` one with a name, `seeds` many of them, `autoscaler` machines that come and go,
//! `restarts` machines with their folders.
//! Invariant: the same seed gives the same datagrams at the same times, in every process.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "each part cares for the few faults, calls and replies that are its own"
)]

pub mod autoscaler;
pub mod chaos;
pub mod clients;
pub mod fault;
pub mod host;
pub mod invariants;
pub mod levels;
mod local_rendezvous;
pub mod mutants;
pub mod nemesis;
mod node_log;
mod restarts;
pub mod run;
pub mod scenario;
pub mod seeds;
pub mod settle;
pub mod setup;
pub mod view;
pub mod world;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

pub use self::fault::{Kind, Target};
use self::scenario::{Scenario, Step};
pub use self::seeds::{SimArgs, run as run_seeds};
use self::setup::Setup;
use crate::check::history;
use crate::harness::failure::Outcome;
use crate::harness::figures::{exit_code, note};

/// One seed in this process; a part of `sim`.
#[derive(Debug, Args)]
pub struct SeedArgs {
    /// The seed
    #[arg(long, required_unless_present_any = ["scenario", "plan"])]
    seed: Option<u64>,
    /// How many virtual seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// A fleet under an autoscaler
    #[arg(long, conflicts_with = "scenario")]
    fleet: bool,
    /// The file of a scenario instead
    #[arg(long, value_name = "FILE", conflicts_with = "seed")]
    scenario: Option<PathBuf>,
    /// A plan of `sim --restarts` instead: `seed-N`, `order-N` or a name
    #[arg(long, conflicts_with_all = ["seed", "scenario", "fleet"])]
    plan: Option<String>,
}

/// Repeats a seed, and tells what happens.
#[derive(Debug, Args)]
pub struct ReplayArgs {
    #[command(flatten)]
    what: SeedArgs,
    /// What nodes log is printed too, as far as this lets it through: `info`, `quorate=debug`
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Where the history goes, as JSON lines
    #[arg(long, value_name = "FILE", conflicts_with = "plan")]
    history: Option<PathBuf>,
}

impl SeedArgs {
    fn setup(&self) -> Outcome<(Setup, Vec<Step>)> {
        if let Some(file) = &self.scenario {
            let scenario = Scenario::read(file)?;
            return Ok((scenario.setup(), scenario.steps));
        }
        let length = Duration::from_secs(self.seconds);
        let setup = Setup::from_seed(self.seed.unwrap_or_default(), length);
        Ok((if self.fleet { setup.into_fleet(None) } else { setup }, Vec::new()))
    }
}

/// Runs one seed and prints its report as JSON.
///
/// # Errors
/// When it cannot be run.
pub fn seed(args: &SeedArgs) -> Outcome<ExitCode> {
    let report = if let Some(plan) = &args.plan {
        restarts::run(plan, false)?
    } else {
        let (setup, steps) = args.setup()?;
        run::run(setup, steps, false)?.0
    };
    note(serde_json::to_string(&report).map_err(std::io::Error::other)?);
    Ok(ExitCode::SUCCESS)
}

/// Runs one seed and prints what happens.
///
/// # Errors
/// When it cannot be run, or the history cannot be written.
pub fn replay(args: &ReplayArgs) -> Outcome<ExitCode> {
    args.log.as_deref().map_or(Ok(()), node_log::enable)?;
    if let Some(plan) = &args.what.plan {
        let report = restarts::run(plan, true)?;
        report.findings.iter().for_each(note);
        note(format!("{:?}", report.counts));
        return Ok(exit_code(report.findings.len()));
    }
    let (setup, steps) = args.what.setup()?;
    note(format!("seed {}", setup.seed));
    note(serde_json::to_string_pretty(&setup).map_err(std::io::Error::other)?);
    let (report, lines) = run::run(setup, steps, true)?;
    if let Some(path) = &args.history {
        history::write(path, &lines)?;
        note(format!("history: {}", path.display()));
    }
    let summary = run::Report { events: Vec::new(), ..report.clone() };
    note(serde_json::to_string_pretty(&summary).map_err(std::io::Error::other)?);
    Ok(if report.findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
