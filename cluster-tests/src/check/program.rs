//! `jepsen check`: reads a history file and prints the verdict.
//!
//! The exit code is 0 for a pass, 1 for a violation or an unreadable file, and 2 for unknown.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use super::{Rules, check};
use crate::check::history;
use crate::harness::failure::{Failure, Outcome};

/// The command line.
#[derive(Debug, Args)]
pub struct Line {
    /// The history, as JSON Lines
    file: PathBuf,
    /// The rules, as JSON; omitted fields have their defaults
    #[arg(long, value_name = "FILE")]
    rules: Option<PathBuf>,
}

/// Checks a history file and prints the verdict.
///
/// # Errors
/// When a file cannot be read.
#[expect(clippy::print_stdout, reason = "this is what the program is for")]
pub fn run(line: &Line) -> Outcome<ExitCode> {
    let rules = match &line.rules {
        None => Rules::default(),
        Some(path) => {
            let with_path = |text: String| Failure::new(text).during(path.display());
            let text =
                std::fs::read_to_string(path).map_err(|error| with_path(error.to_string()))?;
            serde_json::from_str(&text).map_err(|error| with_path(error.to_string()))?
        }
    };
    let verdict = check(&history::read(&line.file)?, &rules);
    println!("{verdict}");
    Ok(match (verdict.is_broken(), verdict.unknown) {
        (true, _) => ExitCode::from(1),
        (false, true) => ExitCode::from(2),
        (false, false) => ExitCode::SUCCESS,
    })
}
