//! The counters of the Redis port, for INFO. The node counts the commands, for all its interfaces.
//!
//! Invariants: counters only grow until CONFIG RESETSTAT; their memory use is bounded.

use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_data::keyspace::KeyStats;

use crate::node::traffic::counts::{Counter, Counts};

/// Limits on the number and length of tracked error codes, since scripts can invent any code.
const CODES_MAX: usize = 128;
const CODE_BYTES_MAX: usize = 32;

/// A counter with its rate over the last full second.
#[derive(Debug, Default)]
pub(super) struct RateCounter {
    pub(super) total: Counter,
    sampled: Counter,
    pub(super) per_second: Counter,
}

impl RateCounter {
    fn sample(&self, total: u64) {
        self.per_second.replace(total.saturating_sub(self.sampled.replace(total)));
    }
}

/// Counters since startup or the last CONFIG RESETSTAT.
#[derive(Debug, Default)]
pub(super) struct Stats {
    pub(super) connections: Counter,
    /// Connections turned away because there were too many.
    pub(super) rejected: Counter,
    /// The rate of the node's commands, whose total is in its [`Counts`].
    pub(super) commands: RateCounter,
    /// RESP bytes, excluding TLS overhead.
    pub(super) input: RateCounter,
    pub(super) output: RateCounter,
    pub(super) reads: Counter,
    pub(super) writes: Counter,
    pub(super) errors: Counter,
    by_code: Mutex<OrdMap<String, u64>>,
    /// The node's counts at the last reset.
    baseline: Mutex<KeyStats>,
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

    pub(super) fn count_error(&self, text: &str) {
        self.errors.add(1);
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
    pub(super) fn sample(&self, counts: &Counts) {
        self.commands.sample(counts.total());
        self.input.sample(self.input.total.get());
        self.output.sample(self.output.total.get());
    }

    /// Returns counters whose rate of commands leaves out those that the node has run so far.
    pub(super) fn beginning_at(counts: &Counts) -> Self {
        let stats = Self::default();
        stats.commands.sampled.replace(counts.total());
        stats
    }

    /// Zeroes all counters. `tally` holds the node's counts, which become the baseline.
    pub(super) fn reset(&self, tally: KeyStats) {
        let flows = [&self.commands, &self.input, &self.output];
        let flows = flows.into_iter().flat_map(|flow| [&flow.total, &flow.sampled]);
        let others = [&self.connections, &self.rejected, &self.reads, &self.writes, &self.errors];
        for counter in flows.chain(others) {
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
            stats.count_error(text);
        }
        assert_eq!(stats.error_codes(), OrdMap::from([("ERR".to_owned(), 4)]));
        (0..1_000).for_each(|number| stats.count_error(&format!("E{number} text")));
        assert_eq!(stats.error_codes().len(), CODES_MAX);
        assert_eq!(stats.error_codes().values().sum::<u64>(), 1_004);
    }
}
