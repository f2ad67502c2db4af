//! Reports a connection's commands to MONITOR before they run, and to SLOWLOG if they took long.
//!
//! Invariant: administrative commands are not shown, as in Redis.

use std::time::Duration;

use bytes::Bytes;

use super::admit::Route;
use super::drive::Driver;
use crate::command::table;

impl Driver {
    /// Notes how long the node took for the first command and those that came with it, if that was long.
    pub(super) fn note_time(&mut self, took: Duration, more: usize) {
        let first = std::mem::take(&mut self.first);
        let shared = &self.connection.shared;
        if shared.slow_log.is_slow(took) {
            shared.slow_log.note(shared.clock.now(), took, &first, more, &self.connection.card);
        }
    }

    /// Shows a command to those who watch.
    pub(super) fn show(&self, route: Route, words: &[Bytes]) {
        let connection = &self.connection;
        let shared = &connection.shared;
        let is_shown = shared.monitors.is_any()
            && table::find(route.name().as_bytes()).is_some_and(|spec| !spec.has("admin"));
        if is_shown {
            let client = connection.card.address.to_string();
            shared.monitors.show(shared.clock.now(), connection.database, &client, words);
        }
    }
}
