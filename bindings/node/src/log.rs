//! Writes the nodes' logs to standard error.
//!
//! Only warnings and errors, unless `QUORATE_LOG` says otherwise, so a game's own logging is not
//! disturbed.

use std::io;

use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

const DEFAULT_FILTER: &str = "warn,openraft=error,openraft::raft=off";
/// What `info` means: the others tell much at that level that only their developers need.
const INFO_FILTER: &str = "info,openraft=error,openraft::raft=off,chitchat=warn";

/// Begins to write logs to standard error. A level that cannot be read is told there, and the default holds.
pub(crate) fn init() {
    let level = std::env::var("QUORATE_LOG").unwrap_or_else(|_| DEFAULT_FILTER.to_owned());
    let level = if level == "info" { INFO_FILTER.to_owned() } else { level };
    let (filter, parse_error) = match level.parse::<Targets>() {
        Ok(filter) => (filter, None),
        Err(error) => (DEFAULT_FILTER.parse().unwrap_or_default(), Some(error)),
    };
    let lines = tracing_subscriber::fmt::layer().with_writer(io::stderr).with_ansi(false);
    // Another one in this process may have been first.
    let _first = tracing_subscriber::registry().with(lines).with(filter).try_init();
    if let Some(error) = parse_error {
        tracing::warn!(%error, level, "QUORATE_LOG is no level, such as `info` or `warn,quorate::consensus=debug`");
    }
}
