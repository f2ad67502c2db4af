//! Measures the time without a leader.
//!
//! Time in which this process was stalled does not count.

use std::time::Duration;

use tokio::time::Instant;

/// Interval for checking the locks and the majority during a failure.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Any longer gap between two updates is a stall of this process.
const GAP_MAX: Duration = POLL_INTERVAL.saturating_mul(4);

/// The time for which this process has run without a leader that has a quorum.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    last_update: Option<Instant>,
    pub(super) elapsed: Duration,
}

impl Silence {
    /// Returns the updated duration. It starts at `initial`, the time needed to notice the loss.
    pub(crate) fn update(&mut self, now: Instant, has_leader: bool, initial: Duration) -> Duration {
        let before = self.last_update.replace(now);
        if has_leader {
            *self = Self::default();
            return Duration::ZERO;
        }
        self.elapsed = match before {
            None => initial,
            Some(before) => self.elapsed.saturating_add(now.duration_since(before).min(GAP_MAX)),
        };
        self.elapsed
    }

    pub(crate) fn restart(&mut self, now: Instant) {
        *self = Self { last_update: Some(now), elapsed: Duration::ZERO };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_stall_does_not_count_as_silence() {
        let mut silence = Silence::default();
        let mut now = Instant::now();
        let initial = Duration::from_millis(400);
        assert_eq!(silence.update(now, true, initial), Duration::ZERO);
        now += Duration::from_secs(60);
        assert_eq!(silence.update(now, false, initial), initial);
        now += Duration::from_secs(60);
        assert_eq!(silence.update(now, false, initial), initial + GAP_MAX);
        for _ in 0..40 {
            now += POLL_INTERVAL;
            silence.update(now, false, initial);
        }
        assert_eq!(silence.update(now, false, initial), initial + GAP_MAX + POLL_INTERVAL * 40);
        assert_eq!(silence.update(now, true, initial), Duration::ZERO);
        assert_eq!(silence.update(now, false, initial), initial);
        silence.restart(now);
        assert_eq!(silence.update(now, false, initial), Duration::ZERO);
    }
}
