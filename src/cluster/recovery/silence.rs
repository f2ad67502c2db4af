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
    pub(crate) fn update(&mut self, has_leader: bool, initial: Duration) -> Duration {
        let now = Instant::now();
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

    pub(crate) fn restart(&mut self) {
        *self = Self { last_update: Some(Instant::now()), elapsed: Duration::ZERO };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_local_stall_does_not_count_as_silence() {
        let mut silence = Silence::default();
        let initial = Duration::from_millis(400);
        assert_eq!(silence.update(true, initial), Duration::ZERO);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(silence.update(false, initial), initial);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(silence.update(false, initial), initial + GAP_MAX);
        for _ in 0..40 {
            tokio::time::advance(POLL_INTERVAL).await;
            silence.update(false, initial);
        }
        assert_eq!(silence.update(false, initial), initial + GAP_MAX + POLL_INTERVAL * 40);
        assert_eq!(silence.update(true, initial), Duration::ZERO);
        assert_eq!(silence.update(false, initial), initial);
        silence.restart();
        assert_eq!(silence.update(false, initial), Duration::ZERO);
    }
}
