//! The program's log, which goes to standard error as text or as JSON.

use std::io::{self, IsTerminal};

use quorate_base::log::{self, Format};
use quorate_base::variables::Variables;
use tracing_subscriber::EnvFilter;

use super::Failure;

/// Runs `command` with a log that `QUORATE_LOG` filters, or else `level`. Returns the exit code.
pub(crate) fn run_logged(level: &str, command: impl FnOnce() -> Result<(), Failure>) -> u8 {
    let variables = Variables::current();
    let format = match install(&variables, level) {
        Ok(format) => format,
        Err(text) => return Failure::Usage(text).report(),
    };
    let Err(failure) = command() else { return 0 };
    if format == Format::Text || !tracing::event_enabled!(tracing::Level::ERROR) {
        return failure.report();
    }
    let (text, code) = match failure {
        Failure::Usage(text) => (text, 2),
        Failure::Fatal(text) => (text, 1),
        Failure::Reported => return 1,
    };
    tracing::error!("{text}");
    code
}

fn install(variables: &Variables, level: &str) -> Result<Format, String> {
    let format = Format::read(variables)?;
    let directives = log::filter(variables.text("QUORATE_LOG").as_deref().unwrap_or(level))?;
    let filter = EnvFilter::try_new(directives).map_err(|error| format!("QUORATE_LOG: {error}"))?;
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
    match format {
        Format::Text => lines.with_ansi(io::stderr().is_terminal()).init(),
        Format::Json => lines.json().flatten_event(true).with_span_list(false).init(),
    }
    Ok(format)
}
