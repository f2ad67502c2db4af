//! Command scripts: text files of requests and expected replies. See `README.md` for the format.
//!
//! The same scripts run on the bare keyspace, through every node of a cluster, and on redis-server,
//! which validates them. An unrecognized line is an error and is never skipped.

mod expect;
mod keyspace;
mod parse;
mod run;

use std::path::{Path, PathBuf};

pub use expect::{Captures, Expected, Order, Shape};
pub use keyspace::run_on_keyspace;
pub use run::{Flavour, Target, run};

use crate::harness::failure::{Failure, Outcome};

/// A parsed script file.
#[derive(Debug, Clone)]
pub struct Script {
    /// The file name without its extension.
    pub name: String,
    /// Whether the script needs no connection and runs on the bare keyspace, too.
    pub on_keyspace: bool,
    /// A required command. The script is skipped on older reference servers that lack it.
    pub needs: Option<String>,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

/// One request with its expected replies.
#[derive(Debug, Clone)]
pub struct Step {
    /// The line number in the file.
    pub line: usize,
    /// The source text, for error messages.
    pub text: String,
    /// The connection to use: 0 for `A`, 1 for `B` and so on.
    pub connection: usize,
    /// The request to send.
    pub request: Request,
    /// How the step is repeated.
    pub repeat: Repeat,
    /// Restricts the step to one kind of server.
    pub only: Option<Flavour>,
    /// Whether the step is left out on the bare keyspace because it needs a connection.
    pub needs_connection: bool,
    /// The expected replies, in order.
    pub replies: Vec<ExpectedLine>,
}

/// One expected reply of a step.
#[derive(Debug, Clone)]
pub struct ExpectedLine {
    /// Restricts the expectation to one kind of server.
    pub only: Option<Flavour>,
    /// The source text, for error messages.
    pub text: String,
    /// The parsed expectation.
    pub expected: Expected,
}

/// The action of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// A command, sent as an array of bulks.
    Command(Vec<Vec<u8>>),
    /// Bytes sent as they are.
    Raw(Vec<u8>),
    /// Sends nothing, and only checks incoming replies.
    Listen,
    /// The client hangs up.
    Close,
}

/// How a step is repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Repeat {
    /// Runs once.
    Once,
    /// Repeats until the replies match or a timeout expires.
    Until,
    /// Runs once per number in the range, substituted for `{i}`, with the same expectation.
    Each(std::ops::RangeInclusive<u64>),
    /// Follows a SCAN cursor to its end. The expectation covers all returned elements.
    Scan,
}

/// Reads every `*.txt` in `folder`, in the order of their names.
///
/// # Errors
/// When the folder is unreadable or empty, or a script is malformed.
pub fn load_all(folder: &Path) -> Outcome<Vec<Script>> {
    let listing = std::fs::read_dir(folder)
        .map_err(|error| Failure::new(format!("{}: {error}", folder.display())))?;
    let mut paths: Vec<PathBuf> = Vec::new();
    for entry in listing {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "txt") {
            paths.push(path);
        }
    }
    paths.sort();
    if paths.is_empty() {
        return Err(Failure::new(format!("{} holds no script", folder.display())));
    }
    paths.iter().map(|path| load(path)).collect()
}

/// Reads one script file.
///
/// # Errors
/// When the file is unreadable or malformed.
pub fn load(path: &Path) -> Outcome<Script> {
    let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let text = std::fs::read_to_string(path)
        .map_err(|error| Failure::new(format!("{}: {error}", path.display())))?;
    parse::script(name, &text).map_err(|failure| failure.during(path.display()))
}

/// The folder of the scripts in this repository.
#[must_use]
pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("redis/scripts")
}
