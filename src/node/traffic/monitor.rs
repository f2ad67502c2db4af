//! MONITOR: formats this node's commands and queues them for each listener.
//!
//! Invariants: without a monitor, a command costs one atomic load; each queue is bounded, and
//! dropped lines are counted and reported.

use std::collections::VecDeque;
use std::fmt::{Display, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::time::Timestamp;
use tokio::sync::Notify;

use super::slow_log::abbreviate;

/// How many arguments of a command are shown, and how many bytes of each.
const WORDS_MAX: usize = 128;
const BYTES_MAX: usize = 1024;

/// The client and the command of a line that tells how many lines are missing.
pub(crate) const LOSS_CLIENT: &str = "quorate:0";
pub(crate) const LOSS_COMMAND: &str = "quorate.lost";

/// Maximum bytes queued per monitor.
const QUEUE_MAX: usize = 4 * 1024 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Monitors {
    count: AtomicUsize,
    feeds: Mutex<Vec<Arc<Feed>>>,
}

#[derive(Debug, Default)]
struct Feed {
    queue: Mutex<Queue>,
    notify: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    lines: VecDeque<Arc<str>>,
    bytes: usize,
    lost: u64,
}

/// One listener's feed. Unregisters on drop.
#[derive(Debug)]
pub(crate) struct Monitor {
    monitors: Arc<Monitors>,
    feed: Arc<Feed>,
}

impl Monitors {
    pub(crate) fn register(self: &Arc<Self>) -> Monitor {
        let feed = Arc::new(Feed::default());
        let mut feeds = self.feeds.lock();
        feeds.push(Arc::clone(&feed));
        self.count.store(feeds.len(), Ordering::Relaxed);
        Monitor { monitors: Arc::clone(self), feed }
    }

    pub(crate) fn has_monitors(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn broadcast(
        &self,
        at: Timestamp,
        database: u8,
        client: &dyn Display,
        words: &[Bytes],
    ) {
        let line: Arc<str> = format_line(at, database, client, words).into();
        for feed in &*self.feeds.lock() {
            feed.queue.lock().push(&line);
            feed.notify.notify_one();
        }
    }
}

impl Queue {
    fn push(&mut self, line: &Arc<str>) {
        if self.bytes.saturating_add(line.len()) > QUEUE_MAX {
            self.lost = self.lost.saturating_add(1);
            return;
        }
        self.bytes = self.bytes.saturating_add(line.len());
        self.lines.push_back(Arc::clone(line));
    }

    fn pop(&mut self) -> Option<Arc<str>> {
        if let Some(line) = self.lines.pop_front() {
            self.bytes = self.bytes.saturating_sub(line.len());
            return Some(line);
        }
        let lost = std::mem::take(&mut self.lost);
        (lost > 0)
            .then(|| format!("0.000000 [0 {LOSS_CLIENT}] \"{LOSS_COMMAND}\" \"{lost}\"").into())
    }
}

impl Monitor {
    pub(crate) fn try_next(&self) -> Option<Arc<str>> {
        self.feed.queue.lock().pop()
    }

    /// Waits for the next line.
    ///
    /// Cancel safety: safe.
    pub(crate) async fn next(&self) -> Arc<str> {
        loop {
            if let Some(line) = self.try_next() {
                return line;
            }
            self.feed.notify.notified().await;
        }
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let mut feeds = self.monitors.feeds.lock();
        feeds.retain(|feed| !Arc::ptr_eq(feed, &self.feed));
        self.monitors.count.store(feeds.len(), Ordering::Relaxed);
    }
}

/// Formats a line as Redis does, with credentials redacted.
fn format_line(at: Timestamp, database: u8, client: &dyn Display, words: &[Bytes]) -> String {
    let millis = at.as_millis();
    let mut line = format!("{}.{:03}000 [{database} {client}]", millis / 1000, millis % 1000);
    let name = words.first().map_or(&b""[..], |name| name);
    let is_secret = name.eq_ignore_ascii_case(b"auth") || name.eq_ignore_ascii_case(b"hello");
    for (index, word) in abbreviate(words, words.len(), WORDS_MAX, BYTES_MAX).iter().enumerate() {
        if is_secret && index > 0 {
            line.push_str(" \"(redacted)\"");
            continue;
        }
        line.push(' ');
        quote(word, &mut line);
    }
    line
}

/// Appends `word` in double quotes. Source: Redis 7.2, `sdscatrepr`.
pub(crate) fn quote(word: &[u8], line: &mut String) {
    line.push('"');
    for byte in word {
        match byte {
            b'\\' | b'"' => line.extend(['\\', char::from(*byte)]),
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            7 => line.push_str("\\a"),
            8 => line.push_str("\\b"),
            b' '..=b'~' => line.push(char::from(*byte)),
            _ => write!(line, "\\x{byte:02x}").expect("a string takes all that is written"),
        }
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(words: &[&'static [u8]]) -> Vec<Bytes> {
        words.iter().map(|word| Bytes::from_static(word)).collect()
    }

    #[test]
    fn lines_match_redis_and_redact_credentials() {
        let at = Timestamp::from_millis(1_339_518_083_107);
        let line = |request: &[&'static [u8]]| format_line(at, 3, &"127.0.0.1:5", &words(request));
        let prefix = "1339518083.107000 [3 127.0.0.1:5]";
        assert_eq!(
            line(&[b"SET", b"k", b"a\"\n\x01\xff"]),
            format!(r#"{prefix} "SET" "k" "a\"\n\x01\xff""#)
        );
        assert_eq!(line(&[b"auth", b"secret"]), format!(r#"{prefix} "auth" "(redacted)""#));
    }

    #[test]
    fn a_slow_monitor_loses_lines_and_is_told_how_many() {
        let monitors = Arc::new(Monitors::default());
        assert!(!monitors.has_monitors());
        let monitor = monitors.register();
        assert!(monitors.has_monitors());
        let long = vec![Bytes::from(vec![b'x'; BYTES_MAX]); WORDS_MAX];
        let count = QUEUE_MAX / BYTES_MAX / WORDS_MAX + 7;
        for _ in 0..count {
            monitors.broadcast(Timestamp::ZERO, 0, &"c", &long);
        }
        let lines: Vec<_> = std::iter::from_fn(|| monitor.try_next()).collect();
        let (last, shown) = lines.split_last().unwrap();
        assert!(last.ends_with(&format!("\"quorate.lost\" \"{}\"", count - shown.len())));
        assert!(shown.len() < count && monitor.try_next().is_none());
        drop(monitor);
        assert!(!monitors.has_monitors());
    }
}
