//! Tests that start real nodes. They are one executable, so that the libraries are linked once.

mod backup;
mod clock;
mod dev;
mod driver;
mod formats;
mod lua;
mod memory;
mod presence;
mod scenarios;
mod serve;
mod sim;

use std::io::Write;

use cluster_tests::harness::failure::{Outcome, ensure};
use tokio::sync::RwLock;

/// A test that is sensitive to CPU load, or that causes much of it, holds this lock for writing.
/// Lighter tests hold it for reading, so they run beside each other, but not beside such a test.
static CPU_LOCK: RwLock<()> = RwLock::const_new(());

/// Reports a skipped check. Writes to stderr directly, since the test runner captures `eprintln!`.
fn left_out(text: &str) {
    drop(writeln!(std::io::stderr(), "\nleft out: {text}"));
}

/// Returns `true`, and reports `what` as skipped, unless running on Linux.
fn lacks_linux(what: &str) -> bool {
    let is_other = !cfg!(target_os = "linux");
    if is_other {
        left_out(&format!("{what}, because this system is not Linux"));
    }
    is_other
}

/// Returns `true`, and reports `what` as skipped, on Windows.
fn lacks_unix(what: &str) -> bool {
    if cfg!(windows) {
        left_out(&format!("{what}, which Windows does not have"));
    }
    cfg!(windows)
}

/// Combines all failed checks of a suite into one error.
fn all_passed(outcomes: Vec<(&str, Outcome)>) -> Outcome {
    let failed = |(name, outcome): (&str, Outcome)| Some(outcome.err()?.during(name).to_string());
    let failed: Vec<String> = outcomes.into_iter().filter_map(failed).collect();
    ensure(failed.is_empty(), || failed.join("; "))
}
