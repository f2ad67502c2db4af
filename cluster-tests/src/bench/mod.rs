//! `bench NAME`: benchmarks, some against other servers. Each prints a [`crate::harness::table`].
//!
//! These benchmarks need an embedded node or clients faster than Python's. The others are in
//! `benches/compare/`. A wrong result fails a run, and a slow one does not.

pub mod crowd;
pub mod fanout;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::harness::failure::Outcome;
use crate::harness::figures::note;
use crate::harness::process::exec_suite;

/// The load average above which times are unreliable. `benches/compare/__main__.py` has the same limit.
const LOAD_MAX: f64 = 3.0;

/// The benchmarks.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "In Python: wide, apis, memory, packets, calls, durable, limits, streams, rdb, jobs, \
    distance, eviction, fleet, outages, hiqlite, instructions, loads, million, \
    matchmaking. `bench compare` runs several, and `bench compare --help` lists their options."
)]
pub enum Bench {
    /// Delivery to many listeners at three processes, beside redis-server and NATS
    Fanout(fanout::Line),
    /// A thousand nodes that run a game: their start, costs, deaths of replicas, and limits
    Crowd(crowd::Line),
    /// A benchmark written in Python
    #[command(external_subcommand)]
    Other(Vec<OsString>),
}

impl Bench {
    /// Runs the benchmark.
    ///
    /// # Errors
    /// When a result is wrong, or the servers do not start.
    pub async fn run(&self) -> Outcome<ExitCode> {
        if !matches!(self, Self::Other(_)) {
            warn_if_busy();
        }
        match self {
            Self::Crowd(line) => crowd::run(line).await,
            Self::Fanout(line) => fanout::run(line).await,
            Self::Other(words) => exec_suite("bench", words),
        }
    }
}

fn warn_if_busy() {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = text.split(' ').next().and_then(|word| word.parse::<f64>().ok());
    if let Some(load) = load.filter(|load| *load > LOAD_MAX) {
        note(format!("warning: the machine is busy (load {load:.1}), so times will be too high"));
    }
}
