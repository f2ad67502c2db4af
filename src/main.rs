//! The `quorate` program: one node, or a whole cluster on this machine, from the command line.
//!
//! Runs a command and chooses the exit code: 0 after a clean end, 2 for wrong usage or
//! configuration, 1 otherwise. Invariant: standard output carries only answers and `ready` lines;
//! logs and failures go to standard error.

mod cli;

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
    let exit_code = |result: Result<(), Failure>| result.map_or_else(|it| it.report(), |()| 0);
    ExitCode::from(match arguments.command {
        Some(Command::Admin(command)) => exit_code(command.run()),
        Some(Command::CheckConfig(flags)) => exit_code(
            cli::settings::check_config(&flags.file)
                .and_then(|()| cli::answer(&format!("{}: ok\n", flags.file.display()))),
        ),
        Some(Command::Follow(flags)) if flags.url.is_none() => {
            exit_code(cli::follow::control(&flags).and_then(|text| cli::answer(&text)))
        }
        Some(Command::Follow(flags)) => run_nodes("info", || cli::follow::run(&flags)),
        // The information of several nodes would bury the output.
        Some(Command::Dev(flags)) => run_nodes("warn", || cli::dev::dev(&flags)),
        Some(Command::Serve(flags)) => run_nodes("info", || cli::serve::serve(&flags)),
        None => run_nodes("info", || cli::serve::serve(&arguments.serve)),
    })
}

/// Runs a command that starts nodes, with a log at `level`. Returns the exit code.
fn run_nodes(level: &str, command: impl FnOnce() -> Result<(), Failure>) -> u8 {
    cli::log::run_logged(level, || {
        enable_background_purge();
        command()
    })
}
