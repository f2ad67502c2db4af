//! Reports a connection's commands to MONITOR, SLOWLOG and the INFO counters.

use std::time::Duration;

use bytes::Bytes;
use quorate_data::command::table;

use super::batch::ReplySource;
use super::driver::Driver;
use super::server::Shared;

impl Shared {
    pub(super) fn count_error(&self, command: &str, text: &str) {
        self.stats.count_error(text);
        self.traffic.counts.update(command, |it| it.failed.add(1));
    }
}

impl Driver {
    /// Counts a command that runs or is queued. The error of a queued command is counted for EXEC,
    /// and the commands that a script calls are not counted.
    pub(super) fn count_call(&mut self, name: &'static str) {
        (self.last_command, self.batch.command, self.connection.command) = (name, name, name);
        self.connection.shared.traffic.counts.update(name, |it| it.calls.add(1));
    }

    pub(super) fn count_rejected(&mut self, words: &[Bytes]) {
        (self.batch.command, self.connection.command) = ("", "");
        if let Some(spec) = table::resolve(words).ok().or_else(|| table::find(words.first()?)) {
            self.connection.shared.traffic.counts.update(spec.name, |it| it.rejected.add(1));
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
            self.connection.shared.traffic.counts.update(command, |it| it.add_time(per_request));
        }
    }

    /// Adds the batch to SLOWLOG if it was slow. Returns the average time per request.
    pub(super) fn record_duration(&mut self, took: Duration, more: usize) -> Duration {
        let first = std::mem::take(&mut self.first_command);
        let shared = &self.connection.shared;
        if shared.traffic.slow_log.is_slow(took) {
            let handle = &self.connection.handle;
            let client = (handle.address.to_string(), handle.info().name);
            shared.traffic.slow_log.record(shared.clock.now(), took, &first, more, client);
        }
        took / u32::try_from(more).unwrap_or(u32::MAX).saturating_add(1)
    }

    pub(super) fn feed_monitors(&self, words: &[Bytes]) {
        let connection = &self.connection;
        connection.shared.traffic.show(connection.database, &connection.handle.address, words);
    }
}
