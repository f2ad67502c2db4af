//! Observes the commands that a node is asked to run, whichever interface they come through.
//!
//! `counts.rs` counts them for `INFO` and the metrics, `monitor.rs` shows them to `MONITOR` and
//! `quorate monitor`, and `slow_log.rs` keeps the slow ones. Each interface reports a command where
//! it still has the caller's words, so the node's own housekeeping and its retries do not appear.
//!
//! The node's own game appears as the client `game:0`. Durations include replication, and `SLOWLOG`
//! shows a pipeline as its first command. `MONITOR` cuts arguments at about 1 KiB. It shows the
//! commands of a Redis client's script after that has taken effect, up to 64 KiB of them, and a
//! `quorate.lost` line counts the rest.
//!
//! Invariants: no line is formatted while nobody listens; administrative commands are not shown, as
//! in Redis.

pub(crate) mod counts;
pub(crate) mod monitor;
pub(crate) mod slow_log;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::Clock;
use quorate_data::command::table;
use tokio::time::Instant;

use self::counts::Counts;
use self::monitor::Monitors;
use self::slow_log::{CommandExcerpt, SlowLog};

/// The client of the commands that come through the Rust or Node.js API. It has the form of an
/// address, because Redis clients split it at the colon.
const GAME: &str = "game:0";

/// What a node knows about the commands that it has been asked to run.
#[derive(Debug)]
pub struct Traffic {
    clock: Clock,
    pub(crate) counts: Counts,
    pub(crate) monitors: Arc<Monitors>,
    pub(crate) slow_log: SlowLog,
}

impl Traffic {
    pub(crate) fn new(clock: Clock) -> Self {
        let monitors = Arc::default();
        Self { clock, counts: Counts::default(), monitors, slow_log: SlowLog::default() }
    }

    /// Shows a command to the monitors, if there are any.
    pub(crate) fn show(&self, database: u8, client: &dyn Display, words: &[Bytes]) {
        let is_admin = || table::row_of(words).is_some_and(|spec| spec.has("admin"));
        if self.monitors.has_monitors() && !is_admin() {
            self.monitors.broadcast(self.clock.now(), database, client, words);
        }
    }

    /// Reports a command of the game that is not timed, because it ends at once or may block.
    pub fn record(&self, database: u8, words: &[Bytes]) {
        self.show_untimed(database, self.count(words).1);
    }

    /// Like [`Self::record`], but builds the arguments only if somebody would see them. `name` is
    /// in lower case.
    pub fn record_with(
        &self,
        database: u8,
        name: &'static str,
        arguments: impl FnOnce() -> Vec<Bytes>,
    ) {
        self.counts.update(name, |it| it.calls.add(1));
        if self.is_watched() {
            let words = name.split('|').map(Bytes::from).chain(arguments());
            self.show_untimed(database, &Vec::from_iter(words));
        }
    }

    /// Reports a message that the game publishes.
    pub fn record_message(&self, name: &'static str, channel: &[u8], payload: &Bytes) {
        self.record_with(0, name, || vec![Bytes::copy_from_slice(channel), payload.clone()]);
    }

    /// Starts to time commands of the game that are executed together.
    pub fn begin(self: &Arc<Self>) -> TimedBatch {
        let first = CommandExcerpt::default();
        TimedBatch { traffic: Arc::clone(self), started: Instant::now(), names: Vec::new(), first }
    }

    /// Returns `true` if the arguments of even the fastest command would be shown or kept.
    pub(crate) fn is_watched(&self) -> bool {
        self.monitors.has_monitors() || self.slow_log.is_slow(Duration::ZERO)
    }

    /// Counts a command of the game. Returns its name, which is empty for an unknown one, and the
    /// words that may be shown.
    fn count<'a>(&self, words: &'a [Bytes]) -> (&'static str, &'a [Bytes]) {
        let spec = table::row_of(words);
        let name = spec.map(|it| it.name).or_else(|| counts::api_name(words.first()?));
        // The APIs refuse unknown commands and those of a connection, which can have a password.
        let is_refused =
            name.is_none() || spec.is_some_and(|it| it.parse.is_none() && it.group != "pubsub");
        let name = name.unwrap_or_default();
        self.counts.update(name, |it| it.calls.add(1));
        (name, if is_refused { &words[..words.len().min(1)] } else { words })
    }

    fn show_untimed(&self, database: u8, words: &[Bytes]) {
        self.show(database, &GAME, words);
        if self.slow_log.is_slow(Duration::ZERO) {
            self.record_slow(Duration::ZERO, &CommandExcerpt::of(words), 0);
        }
    }

    fn record_slow(&self, took: Duration, first: &CommandExcerpt, more: usize) {
        let client = (GAME.to_owned(), String::new());
        self.slow_log.record(self.clock.now(), took, first, more, client);
    }
}

/// Commands of the game that are executed together. Dropping it ends their time.
#[derive(Debug)]
#[must_use = "the commands are timed until this is dropped"]
pub struct TimedBatch {
    traffic: Arc<Traffic>,
    started: Instant,
    names: Vec<&'static str>,
    first: CommandExcerpt,
}

impl TimedBatch {
    /// Reports a command.
    pub fn add(&mut self, database: u8, words: &[Bytes]) {
        let (name, words) = self.traffic.count(words);
        if self.names.is_empty() {
            self.first = CommandExcerpt::of(words);
        }
        self.names.push(name);
        self.traffic.show(database, &GAME, words);
    }

    /// Reports the commands of a transaction, each with its database, between `MULTI` and `EXEC`.
    pub fn add_transaction<'a>(&mut self, commands: impl Iterator<Item = (u8, &'a [Bytes])>) {
        let mut commands = commands.peekable();
        let Some(&(database, _)) = commands.peek() else { return };
        let multi = [Bytes::from_static(b"multi")];
        self.traffic.count(&multi);
        self.traffic.show(database, &GAME, &multi);
        commands.for_each(|(database, words)| self.add(database, words));
        let exec = [Bytes::from_static(b"exec")];
        self.traffic.count(&exec);
        self.traffic.show(database, &GAME, &exec);
    }
}

impl Drop for TimedBatch {
    fn drop(&mut self) {
        let Some(more) = self.names.len().checked_sub(1) else { return };
        let took = self.started.elapsed();
        let each = took / u32::try_from(self.names.len()).unwrap_or(u32::MAX);
        for name in &self.names {
            self.traffic.counts.update(name, |it| it.add_time(each));
        }
        if self.traffic.slow_log.is_slow(took) {
            self.traffic.record_slow(took, &self.first, more);
        }
    }
}
