//! Writes the nodes' logs to standard error.
//!
//! Only warnings and errors, unless `QUORATE_LOG` says otherwise, so a game's own logging is not
//! disturbed.

use std::io;
use std::sync::Once;

use quorate_base::variables::Variables;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

const DEFAULT_FILTER: &str = "warn,quorate::start=info,openraft=error,openraft::raft=off";
/// The filter for `QUORATE_LOG=info`, which quiets dependencies that are noisy at that level.
const INFO_FILTER: &str = "info,openraft=error,openraft::raft=off,chitchat=warn";

/// Starts logging to stderr, with the filter of the first node of this process.
pub(crate) fn init(variables: &Variables) {
    static FIRST: Once = Once::new();
    FIRST.call_once(|| install(variables.text("QUORATE_LOG")));
}

/// An invalid filter is reported and replaced by the default.
fn install(level: Option<String>) {
    let level = level.unwrap_or_else(|| DEFAULT_FILTER.to_owned());
    let level = if level == "info" { INFO_FILTER.to_owned() } else { level };
    let (filter, parse_error) = match level.parse::<Targets>() {
        Ok(filter) => (filter, None),
        Err(error) => (DEFAULT_FILTER.parse().unwrap_or_default(), Some(error)),
    };
    let lines = tracing_subscriber::fmt::layer().with_writer(io::stderr).with_ansi(false);
    // Another subscriber may already be installed.
    let _first = tracing_subscriber::registry().with(lines).with(filter).try_init();
    if let Some(error) = parse_error {
        tracing::warn!(%error, level, "QUORATE_LOG is no level, such as `info` or `warn,quorate_cluster=debug`");
    }
}
