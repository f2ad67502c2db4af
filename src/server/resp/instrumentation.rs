//! Reports a connection's commands to MONITOR, SLOWLOG and the INFO counters.
//!
//! Invariant: administrative commands are not shown, as in Redis.

use std::time::Duration;

use bytes::Bytes;
use quorate_data::command::table;

use super::admit::Route;
use super::batch::ReplySource;
use super::driver::Driver;

impl Driver {
    /// Counts a command that runs or is queued. The error of a queued command is counted for EXEC,
    /// and the commands that a script calls are not counted.
    pub(super) fn count_call(&mut self, name: &'static str) {
        (self.last_command, self.batch.command, self.connection.command) = (name, name, name);
        let stats = &self.connection.shared.stats;
        stats.commands.total.add(1);
        stats.count(name, |it| it.calls.add(1));
    }

    pub(super) fn count_rejected(&mut self, words: &[Bytes]) {
        (self.batch.command, self.connection.command) = ("", "");
        if let Some(spec) = table::resolve(words).ok().or_else(|| table::find(words.first()?)) {
            self.connection.shared.stats.count(spec.name, |it| it.rejected.add(1));
        }
    }

    /// Attributes the next reply to `command`, with its share of the batch's execution time.
    pub(super) fn begin_reply(
        &mut self,
        command: &'static str,
        source: &ReplySource,
        per_request: Duration,
    ) {
        self.connection.command = command;
        if matches!(source, ReplySource::Node) {
            self.connection.shared.stats.count(command, |it| it.add_time(per_request));
        }
    }

    /// Adds the batch to SLOWLOG if it was slow. Returns the average time per request.
    pub(super) fn record_duration(&mut self, took: Duration, more: usize) -> Duration {
        let first = std::mem::take(&mut self.first_command);
        let shared = &self.connection.shared;
        if shared.slow_log.is_slow(took) {
            shared.slow_log.record(shared.clock.now(), took, &first, more, &self.connection.handle);
        }
        took / u32::try_from(more).unwrap_or(u32::MAX).saturating_add(1)
    }

    pub(super) fn feed_monitors(&self, route: Route, words: &[Bytes]) {
        let connection = &self.connection;
        let shared = &connection.shared;
        let is_shown = shared.monitors.has_monitors()
            && table::find(route.name().as_bytes()).is_some_and(|spec| !spec.has("admin"));
        if is_shown {
            let client = connection.handle.address.to_string();
            shared.monitors.broadcast(shared.clock.now(), connection.database, &client, words);
        }
    }
}
