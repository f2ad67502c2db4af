//! Jepsen-style tests: runs real processes under faults and checks their clients' history.
//!
//! A fault that was never injected does not count as passed. Checks that this machine cannot run
//! are reported.
//!
//! ```text
//! random_faults ── nemesis      plan ── a scenario's steps
//!  └────────────┬────────────────┘
//!              run ── load ── client_pool ── connection ── a Redis port, or an embedded node
//!               │      │        └─ journal ─ history file; the lines of keys not checked yet
//!               │      ├─ subscribers ─┘
//!               │      └─ janitor ─ judges keys that have seen enough, and deletes them
//!               ├─ monitor ─ leaders, processes, a line every five seconds
//!               ├─ finals ── last reads and messages at every node
//!               └─ conclusion ─ the verdict and the report
//! ```

mod all;
mod audit;
mod calls;
mod client_pool;
mod conclusion;
mod connection;
mod finals;
mod janitor;
mod journal;
mod load;
mod monitor;
pub mod nemesis;
mod partitions;
mod plan;
mod players;
mod random_faults;
mod results;
mod run;
mod samples;
mod subscribers;
mod timings;
mod verdict;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

pub(crate) use self::client_pool::classify_response;
pub(crate) use self::connection::{NodeConn, words};
pub(crate) use self::janitor::KeyChecker;
pub(crate) use self::journal::operation;
use self::load::LoadConfig;
pub(crate) use self::load::Style;
use self::nemesis::Family;
pub use self::partitions::{PartitionsLine, partitions};
pub(crate) use self::plan::Plan;
use self::random_faults::Options;
pub(crate) use self::run::{Run, SETTLE_DEADLINE};
pub(crate) use self::subscribers::Subscriber;
use self::verdict::RunStatus;
pub use self::workload::Workload;
use crate::harness::failure::{Outcome, ensure};
use crate::harness::network::{self, EnterResult};
use crate::harness::process::until_signal;

/// The command line.
#[derive(Debug, Clone, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags of a command line")]
pub struct Line {
    /// Which family of faults; `none` for none
    #[arg(long, default_value = "none")]
    family: Family,
    /// How many nodes there are: 3 or 5
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Duration of the run
    #[arg(long, default_value = "10", value_parser = parse_duration)]
    minutes: f64,
    /// Target rate of successful operations per second
    #[arg(long, default_value_t = 1000)]
    rate: u32,
    /// The workloads to run
    #[arg(long, value_delimiter = ',', default_values_t = Workload::ALL)]
    workloads: Vec<Workload>,
    /// The random seed
    #[arg(long)]
    rng_seed: Option<u64>,
    /// Directory for the history; by default it is kept only if the run fails
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Require only one kind of the family's faults to occur, instead of every kind
    #[arg(long)]
    brief: bool,
    /// Exit with 0 if this machine cannot do what the family needs
    #[arg(long)]
    allow_missing: bool,
    /// Run the nodes without disks
    #[arg(long, alias = "no-disk")]
    in_memory: bool,
    /// Keep the whole log, and check at the end that no request changed a counter twice; not for
    /// families that fill a disk
    #[arg(long, conflicts_with = "all")]
    audit_logs: bool,
    /// Add three nodes without disks, which are light or change their roles
    #[arg(long, conflicts_with = "audit_logs")]
    light: bool,
    /// Run only `quorate serve` processes, and no embedded node
    #[arg(long)]
    no_embedded: bool,
    /// Run without network namespaces, and without the faults that need them
    #[arg(long)]
    no_network: bool,
    /// Run every family with three and with five nodes, each in a process of its own
    #[arg(long, conflicts_with_all = ["family", "nodes", "no_network"])]
    all: bool,
    /// How many runs of --all execute at a time
    #[arg(long, default_value_t = 1, requires = "all")]
    parallel: usize,
    /// Also run `partitions`, and write the figures of all runs to this Markdown file
    #[arg(long, value_name = "FILE", requires = "all")]
    results: Option<PathBuf>,
}

/// The command line of a long run.
#[derive(Debug, Clone, clap::Args)]
pub struct SoakLine {
    /// Duration of the run
    #[arg(long, default_value = "1", value_parser = parse_duration)]
    hours: f64,
    /// How many nodes there are: 3 or 5
    #[arg(long, default_value_t = 5)]
    nodes: usize,
    /// Which family of faults
    #[arg(long, default_value = "mixed")]
    family: Family,
    /// Target rate of successful operations per second
    #[arg(long, default_value_t = 1000)]
    rate: u32,
    /// The random seed
    #[arg(long)]
    rng_seed: Option<u64>,
    /// Directory for the history
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Runs one fault family or all of them, and prints progress and results.
///
/// # Errors
/// When the harness fails before it reaches a verdict.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    check_nodes(line.nodes)?;
    if line.all {
        return all::run(line).await;
    }
    let time = Duration::from_secs_f64(line.minutes * 60.0);
    let load = LoadConfig::restless(&line.workloads, line.rate);
    let options = Options {
        rng_seed: line.rng_seed,
        is_durable: !line.in_memory,
        has_embedded: !line.no_embedded,
        out: line.out.clone(),
        has_light_nodes: line.light,
        is_brief: line.brief,
        audits_logs: line.audit_logs,
        ..Options::new(&[line.family], line.nodes, time, load)
    };
    run_in_namespaces(&options, line.no_network, line.allow_missing).await
}

/// Runs for hours, and fails also if memory or disk grow.
///
/// # Errors
/// As [`run`].
pub async fn soak(line: &SoakLine) -> Outcome<ExitCode> {
    check_nodes(line.nodes)?;
    let time = Duration::from_secs_f64(line.hours * 3600.0);
    let load = LoadConfig::restless(&Workload::ALL, line.rate);
    let options = Options {
        rng_seed: line.rng_seed,
        out: line.out.clone(),
        is_soak: true,
        ..Options::new(&[line.family], line.nodes, time, load)
    };
    run_in_namespaces(&options, false, false).await
}

#[expect(clippy::print_stdout, reason = "a tool for a terminal")]
async fn run_in_namespaces(
    options: &Options,
    no_network: bool,
    allow_missing: bool,
) -> Outcome<ExitCode> {
    let (network, missing) = if no_network {
        (None, Some("--no-network was given".to_owned()))
    } else {
        match network::enter()? {
            EnterResult::Inside(network) => (Some(network), None),
            EnterResult::Exited(code) => return Ok(code),
            EnterResult::Unsupported(reason) => (None, Some(reason)),
        }
    };
    let running = Box::pin(random_faults::run(options, network, missing.as_deref()));
    let Ok(report) = until_signal(async { Ok(running.await) }).await else {
        return Ok(RunStatus::Rejected.code());
    };
    let report = report?;
    for text in &report.lines {
        println!("{text}");
    }
    let is_allowed = report.end == RunStatus::Skipped && allow_missing;
    Ok(if is_allowed { ExitCode::SUCCESS } else { report.end.code() })
}

fn check_nodes(nodes: usize) -> Outcome {
    ensure(matches!(nodes, 3 | 5), || format!("{nodes} nodes: there can be 3 or 5"))
}

/// Parses a number of minutes or hours.
fn parse_duration(text: &str) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number| (0.0..=100_000.0).contains(number));
    number.ok_or_else(|| "it must be a number from 0 to 100000".to_owned())
}
