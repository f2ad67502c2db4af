//! Prints node logs, prefixed with the virtual time and the host number.
//!
//! Enabling logs does not change the course of a run.

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::harness::failure::{Failure, Outcome};

thread_local! {
    /// The virtual time and the host that is currently running.
    static MOMENT: Cell<(Duration, usize)> = const { Cell::new((Duration::ZERO, 0)) };
}

pub(super) fn set_current_host(now: Duration, number: usize) {
    MOMENT.set((now, number));
}

#[derive(Clone, Copy, Debug)]
struct VirtualTimer;

impl FormatTime for VirtualTimer {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let (now, number) = MOMENT.get();
        write!(writer, "{:>9.3} n{number}", now.as_secs_f64())
    }
}

/// Starts printing node logs that match `filter`, such as `info` or `quorate=debug`.
///
/// # Errors
/// Fails if the filter is invalid.
pub(super) fn enable(filter: &str) -> Outcome {
    let filter = EnvFilter::try_new(filter).map_err(|error| Failure::new(error.to_string()))?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_timer(VirtualTimer);
    builder.with_ansi(false).with_writer(std::io::stdout).init();
    Ok(())
}
