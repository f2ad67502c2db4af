//! Deterministic simulation: complete nodes on simulated machines, in one thread, from one seed.
//!
//! The same seed produces the same datagrams at the same times, in any process. [`run`] executes
//! one seed: [`setup`] derives its parameters, [`world`] steps the machines, [`nemesis`] picks
//! faults, [`chaos`] applies them, and [`settle`] checks the recovery.
//!
//! The nodes run the real transport, and not a model of it. That takes a seventh of the simulator's
//! time, and finds the faults that depend on single datagrams.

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
mod job;
pub mod levels;
pub mod light;
mod local_rendezvous;
pub mod mutants;
pub mod nemesis;
mod node_log;
mod platform;
mod processor;
mod restarts;
pub mod run;
pub mod scenario;
pub mod seeds;
pub mod settle;
pub mod setup;
mod threads;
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

/// Runs one seed in this process; used internally by `sim`.
#[derive(Debug, Args)]
pub struct SeedArgs {
    /// The seed
    #[arg(long, required_unless_present_any = ["scenario", "plan"])]
    seed: Option<u64>,
    /// How many virtual seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Simulate a fleet under an autoscaler
    #[arg(long, conflicts_with = "scenario")]
    fleet: bool,
    /// Add light nodes, even if the seed does not draw them
    #[arg(long, conflicts_with = "scenario")]
    light: bool,
    /// Run this scenario file instead of a seed
    #[arg(long, value_name = "FILE", conflicts_with = "seed")]
    scenario: Option<PathBuf>,
    /// A plan instead: `seed-N`, `order-N`, `overload-N`, `deploys-N`, `drains-N`, `platform-N`, `starts-N`,
    /// `late-analysis-N` or a name
    #[arg(long, conflicts_with_all = ["seed", "scenario", "fleet"])]
    plan: Option<String>,
}

/// Replays a seed and prints its events.
#[derive(Debug, Args)]
pub struct ReplayArgs {
    #[command(flatten)]
    what: SeedArgs,
    /// Also print node logs that match this filter, such as `info` or `quorate=debug`
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Write the history to this file, as JSON lines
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
        let setup = if self.fleet { setup.into_fleet(None) } else { setup };
        Ok((setup.with_light_nodes(self.light), Vec::new()))
    }
}

fn run_plan(name: &str, is_light: bool, is_verbose: bool) -> Outcome<run::Report> {
    match platform::seed_of(name) {
        Some(seed) => platform::run(seed, is_verbose),
        None => restarts::run(name, is_light, is_verbose),
    }
}

/// Runs one seed and prints its report as JSON.
///
/// # Errors
/// Fails if the scenario cannot be read or the run panics.
pub fn seed(args: &SeedArgs) -> Outcome<ExitCode> {
    let report = if let Some(plan) = &args.plan {
        run_plan(plan, args.light, false)?
    } else {
        let (setup, steps) = args.setup()?;
        run::run(setup, steps, false)?.0
    };
    note(serde_json::to_string(&report).map_err(std::io::Error::other)?);
    Ok(ExitCode::SUCCESS)
}

/// Runs one seed and prints its events.
///
/// # Errors
/// Fails if the run cannot complete or the history cannot be written.
pub fn replay(args: &ReplayArgs) -> Outcome<ExitCode> {
    args.log.as_deref().map_or(Ok(()), node_log::enable)?;
    if let Some(plan) = &args.what.plan {
        let report = run_plan(plan, args.what.light, true)?;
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
