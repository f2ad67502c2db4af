//! The `quorate` program: one node, or a whole cluster on this machine, from the command line.
//!
//! Sets up the logs and chooses the exit code: 0 after a clean end, 2 for wrong usage or
//! configuration, 1 otherwise. Invariant: standard output carries only answers and `ready` lines;
//! logs and failures go to standard error.

mod cli;

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use clap::Parser;

use crate::cli::Failure;
use crate::cli::arguments::{Arguments, Command};

/// glibc's allocator retains much of the transient memory of snapshots and log compaction, so a
/// long-running node would keep growing.
#[cfg(all(feature = "jemalloc", not(windows)))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Lets jemalloc return freed memory in the background. Idle threads would otherwise keep it.
fn enable_background_purge() {
    #[cfg(all(feature = "jemalloc", not(windows)))]
    if let Err(error) = tikv_jemalloc_ctl::background_thread::write(true) {
        tracing::debug!(%error, "the allocator gives memory back only while there is work");
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.command {
        Some(Command::Admin(command)) => command.run(),
        Some(Command::CheckConfig(flags)) => cli::settings::check_config(&flags.file)
            .and_then(|()| cli::answer(&format!("{}: ok\n", flags.file.display()))),
        Some(Command::Follow(flags)) if flags.url.is_none() => {
            cli::follow::control(&flags).and_then(|text| cli::answer(&text))
        }
        Some(Command::Follow(flags)) => {
            log_to_stderr(INFO_FILTER).and_then(|()| cli::follow::run(&flags))
        }
        Some(Command::Dev(flags)) => {
            log_to_stderr(WARN_FILTER).and_then(|()| cli::dev::dev(&flags))
        }
        Some(Command::Serve(flags)) => {
            log_to_stderr(INFO_FILTER).and_then(|()| cli::serve::serve(&flags))
        }
        None => log_to_stderr(INFO_FILTER).and_then(|()| cli::serve::serve(&arguments.serve)),
    };
    result.map_or_else(|failure| ExitCode::from(failure.report()), |()| ExitCode::SUCCESS)
}

/// The filter for `info`, which quiets verbose dependencies. `openraft::raft` would log every call
/// that hits a planned engine restart.
const INFO_FILTER: &str = "info,openraft=error,openraft::raft=off,chitchat=warn";

/// The default for `quorate dev`, so that the logs of several nodes do not bury its output.
const WARN_FILTER: &str = "warn,openraft=error,openraft::raft=off";

/// Sends logs to standard error, filtered by `QUORATE_LOG` or else by `default`.
fn log_to_stderr(default: &str) -> Result<(), Failure> {
    use tracing_subscriber::EnvFilter;
    let usage_error = |message: String| Failure::Usage(format!("QUORATE_LOG: {message}"));
    let filter = match std::env::var("QUORATE_LOG") {
        Ok(text) if text.is_empty() => EnvFilter::new(default),
        Ok(text) if text != "info" => {
            EnvFilter::try_new(text).map_err(|error| usage_error(error.to_string()))?
        }
        Ok(_) => EnvFilter::new(INFO_FILTER),
        Err(std::env::VarError::NotPresent) => EnvFilter::new(default),
        Err(error @ std::env::VarError::NotUnicode(_)) => {
            return Err(usage_error(error.to_string()));
        }
    };
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        .init();
    enable_background_purge();
    Ok(())
}
