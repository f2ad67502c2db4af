//! `partitions`: a short run through partitions, kills and pauses, which ends with its report.
//!
//! It has five nodes: three Colyseus servers, one `quorate serve` and one Rust program. What the
//! machine cannot do is left out, and the report says so.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use super::load::LoadConfig;
use super::nemesis::Family;
use super::random_faults::Options;
use super::{Workload, run_in_namespaces};
use crate::harness::failure::Outcome;
use crate::harness::{figures, network};

/// The families take turns in this order, so that even a short run has each kind of fault.
const FAMILIES: [Family; 7] = [
    Family::IsolatedLeader,
    Family::Kill,
    Family::Pause,
    Family::Halves,
    Family::OneWay,
    Family::Bridge,
    Family::MajoritiesRing,
];
/// Operations a second. Two cores keep up with this, even in a debug build.
const RATE: u32 = 120;

/// The command line of the partition test.
#[derive(Debug, Clone, clap::Args)]
pub struct PartitionsLine {
    /// For how long faults are injected
    #[arg(long, default_value = "4", value_parser = super::parse_duration)]
    minutes: f64,
    /// The folder for report.html and the history; by default target/partitions
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// The random seed, which repeats the faults but not their timing
    #[arg(long)]
    rng_seed: Option<u64>,
    /// Plant a bug in the test's own programs, to see a run that fails
    #[arg(long, value_enum)]
    plant: Option<Plant>,
    /// Leave out the Colyseus servers, and install no npm packages
    #[arg(long)]
    no_colyseus: bool,
    /// Do not open the report in a browser
    #[arg(long)]
    no_open: bool,
}

/// A bug that the checkers must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Plant {
    /// The Rust program reads from its own copy, without asking whether that is current
    StaleReads,
    /// The Colyseus servers answer each read of a key with the result of the one before
    StaleGameReads,
    /// Each Colyseus room removes its own listing after a while
    LostListings,
}

/// Runs the test, and opens its report if there is a desktop.
///
/// # Errors
/// When the harness fails before it reaches a verdict.
pub async fn partitions(line: &PartitionsLine) -> Outcome<ExitCode> {
    let program = std::env::current_exe()?;
    let default = program.ancestors().nth(2).unwrap_or(Path::new(".")).join("partitions");
    let out = std::path::absolute(line.out.clone().unwrap_or(default))?;
    let report = out.join("report.html");
    // The report of an earlier run must not pass for that of this one.
    drop(std::fs::remove_file(&report));
    let mut workloads = Workload::ALL.to_vec();
    workloads.extend((!line.no_colyseus).then_some(Workload::Colyseus));
    let time = Duration::from_secs_f64(line.minutes * 60.0);
    let options = Options {
        rng_seed: line.rng_seed,
        out: Some(out),
        is_brief: true,
        plant: line.plant,
        ..Options::new(&FAMILIES, 5, time, LoadConfig::restless(&workloads, RATE))
    };
    let code = run_in_namespaces(&options, false, false).await?;
    if report.exists() && !network::is_inside() {
        figures::note(format!("the report: file://{}", report.display()));
        if !line.no_open && std::io::stdout().is_terminal() {
            open(&report);
        }
    }
    Ok(code)
}

fn open(page: &Path) {
    let has_display =
        ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|it| std::env::var_os(it).is_some());
    let opener =
        if cfg!(target_os = "macos") { Some("open") } else { has_display.then_some("xdg-open") };
    if let Some(opener) = opener
        && let Err(error) = Command::new(opener).arg(page).stdin(Stdio::null()).spawn()
    {
        figures::note(format!("{opener} did not open it: {error}"));
    }
}
