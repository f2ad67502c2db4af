//! The counters of the Redis port, for INFO.
//!
//! Invariants: counters only grow until CONFIG RESETSTAT; their memory use is bounded.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_data::command::table;
use quorate_data::keyspace::KeyStats;

/// Limits on the number and length of tracked error codes, since scripts can invent any code.
const CODES_MAX: usize = 128;
const CODE_BYTES_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn replace(&self, count: u64) -> u64 {
        self.0.swap(count, Ordering::Relaxed)
    }
}

/// A counter with its rate over the last full second.
#[derive(Debug, Default)]
pub(super) struct RateCounter {
    pub(super) total: Counter,
    sampled: Counter,
    pub(super) per_second: Counter,
}

#[derive(Debug, Default)]
pub(super) struct CommandStats {
    pub(super) calls: Counter,
    pub(super) nanos: Counter,
    /// Calls rejected before execution; not included in `calls`.
    pub(super) rejected: Counter,
    /// Answered with an error.
    pub(super) failed: Counter,
}

impl CommandStats {
    pub(super) fn add_time(&self, took: Duration) {
        self.nanos.add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
    }
}

/// Counters since startup or the last CONFIG RESETSTAT.
#[derive(Debug)]
pub(super) struct Stats {
    pub(super) connections: Counter,
    /// Connections turned away because there were too many.
    pub(super) rejected: Counter,
    pub(super) commands: RateCounter,
    /// RESP bytes, excluding TLS overhead.
    pub(super) input: RateCounter,
    pub(super) output: RateCounter,
    pub(super) reads: Counter,
    pub(super) writes: Counter,
    pub(super) errors: Counter,
    by_code: Mutex<OrdMap<String, u64>>,
    by_command: hashbrown::HashMap<&'static str, CommandStats>,
    /// The node's counts at the last reset.
    baseline: Mutex<KeyStats>,
}

impl Default for Stats {
    fn default() -> Self {
        Self {
            connections: Counter::default(),
            rejected: Counter::default(),
            commands: RateCounter::default(),
            input: RateCounter::default(),
            output: RateCounter::default(),
            reads: Counter::default(),
            writes: Counter::default(),
            errors: Counter::default(),
            by_code: Mutex::default(),
            by_command: table::everything()
                .map(|spec| (spec.name, CommandStats::default()))
                .collect(),
            baseline: Mutex::default(),
        }
    }
}

impl Stats {
    pub(super) fn count_read(&self, bytes: usize) {
        if bytes > 0 {
            self.reads.add(1);
            self.input.total.add(bytes as u64);
        }
    }

    pub(super) fn count_write(&self, bytes: usize) {
        if bytes > 0 {
            self.writes.add(1);
            self.output.total.add(bytes as u64);
        }
    }

    /// Updates the counters of command `name`, if it exists.
    pub(super) fn count(&self, name: &str, count: impl FnOnce(&CommandStats)) {
        if let Some(calls) = self.by_command.get(name) {
            count(calls);
        }
    }

    pub(super) fn count_error(&self, command: &str, text: &str) {
        self.errors.add(1);
        self.count(command, |it| it.failed.add(1));
        let is_plain = |code: &&str| {
            (1..=CODE_BYTES_MAX).contains(&code.len())
                && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let mut codes = self.by_code.lock();
        let code = text.split(' ').next().filter(is_plain);
        let code = code.filter(|code| codes.len() < CODES_MAX || codes.contains_key(*code));
        *codes.entry(code.unwrap_or("ERR").to_owned()).or_default() += 1;
    }

    pub(super) fn error_codes(&self) -> OrdMap<String, u64> {
        self.by_code.lock().clone()
    }

    /// The commands that were used, in the order of their names.
    pub(super) fn used_commands(&self) -> impl Iterator<Item = (&'static str, &CommandStats)> {
        let all =
            table::everything().filter_map(|it| Some((it.name, self.by_command.get(it.name)?)));
        all.filter(|(_, it)| it.calls.get() > 0 || it.rejected.get() > 0)
    }

    /// Returns the growth of the node's counters since the last reset.
    pub(super) fn since_reset(&self, now: KeyStats) -> KeyStats {
        let before = *self.baseline.lock();
        KeyStats {
            hits: now.hits.saturating_sub(before.hits),
            misses: now.misses.saturating_sub(before.misses),
            expired: now.expired.saturating_sub(before.expired),
        }
    }

    /// Updates the rates. Call once per second.
    pub(super) fn sample(&self) {
        for flow in [&self.commands, &self.input, &self.output] {
            let total = flow.total.get();
            flow.per_second.replace(total.saturating_sub(flow.sampled.replace(total)));
        }
    }

    /// Zeroes all counters. `tally` holds the node's counts, which become the baseline.
    pub(super) fn reset(&self, tally: KeyStats) {
        let flows = [&self.commands, &self.input, &self.output];
        let flows = flows.into_iter().flat_map(|flow| [&flow.total, &flow.sampled]);
        let calls = self.by_command.values();
        let calls = calls.flat_map(|it| [&it.calls, &it.nanos, &it.rejected, &it.failed]);
        let others = [&self.connections, &self.rejected, &self.reads, &self.writes, &self.errors];
        for counter in flows.chain(calls).chain(others) {
            counter.replace(0);
        }
        self.by_code.lock().clear();
        *self.baseline.lock() = tally;
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn invented_error_codes_are_bounded_and_cannot_break_a_line() {
        let stats = Stats::default();
        for text in ["a\r\nb c", "x:1", "", &"X".repeat(33)] {
            stats.count_error("eval", text);
        }
        assert_eq!(stats.error_codes(), OrdMap::from([("ERR".to_owned(), 4)]));
        (0..1_000).for_each(|number| stats.count_error("eval", &format!("E{number} text")));
        assert_eq!(stats.error_codes().len(), CODES_MAX);
        assert_eq!(stats.error_codes().values().sum::<u64>(), 1_004);
    }
}
