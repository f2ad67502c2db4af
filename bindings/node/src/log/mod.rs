//! The log of all nodes of this process, which goes to standard error or to the game's logger.
//!
//! Unless `QUORATE_LOG` says otherwise, it has only warnings, errors and the line of a start, so a
//! game's own logging is not disturbed.

pub mod queue;

use std::fmt;
use std::io::{self, Write};
use std::sync::Once;

use quorate_base::log::{self, Format};
use quorate_base::variables::Variables;
use tracing::Event;
use tracing_subscriber::Registry;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{self, DefaultFields, FormatEvent};
use tracing_subscriber::fmt::{FmtContext, layer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

const DEFAULT_LEVELS: &str = "warn,quorate::start=info";

/// Starts the log, with the variables of the first node of this process.
pub(crate) fn init(variables: &Variables) {
    static FIRST: Once = Once::new();
    FIRST.call_once(|| install(variables));
}

/// An invalid variable is reported, and has no effect.
fn install(variables: &Variables) {
    let format = Format::read(variables);
    let given = targets(variables.text("QUORATE_LOG").as_deref().unwrap_or(DEFAULT_LEVELS));
    let filter = given.clone().or_else(|_| targets(DEFAULT_LEVELS)).unwrap_or_default();
    let lines = Lines(format.clone().unwrap_or_default());
    let lines = layer().with_ansi(false).event_format(lines).with_writer(|| Output);
    // Another subscriber may already be installed.
    let _first = tracing_subscriber::registry().with(lines).with(filter).try_init();
    for error in [format.err(), given.err()].into_iter().flatten() {
        tracing::warn!("{error}");
    }
}

fn targets(levels: &str) -> Result<Targets, String> {
    log::filter(levels)?.parse().map_err(|error| format!("QUORATE_LOG: {error}"))
}

/// Formats a line as JSON for a logger, and otherwise as the variable says.
struct Lines(Format);

impl FormatEvent<Registry, DefaultFields> for Lines {
    fn format_event(
        &self,
        context: &FmtContext<'_, Registry, DefaultFields>,
        writer: format::Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let text = format::format();
        if self.0 == Format::Text && !queue::is_open() {
            return text.format_event(context, writer, event);
        }
        let json = text.json().flatten_event(true).with_current_span(false).with_span_list(false);
        json.format_event(context, writer, event)
    }
}

/// Takes one whole line in each write.
struct Output;

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // A line of text was formatted just before the queue opened.
        if !line.starts_with(b"{") || !queue::offer(line) {
            io::stderr().write_all(line)?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
