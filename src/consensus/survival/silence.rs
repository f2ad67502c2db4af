//! Measures how long no leader was heard.
//!
//! Also sets how often the majority and the locks are checked. Invariant: time in which this
//! process was stalled does not count.

use std::time::Duration;

use tokio::time::Instant;

/// How often the locks are looked at.
pub(crate) const LOOK: Duration = Duration::from_millis(25);
/// More than this between two looks is time in which this process itself stood still.
const STEP_MAX: Duration = LOOK.saturating_mul(4);

/// For how long no leader with a quorum was heard, while this process ran.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    looked: Option<Instant>,
    pub(super) lasted: Duration,
}

impl Silence {
    /// Looks again. `is_led` becomes false after `noticed`, which counts from the beginning.
    pub(crate) fn look(&mut self, is_led: bool, noticed: Duration) -> Duration {
        let now = Instant::now();
        let before = self.looked.replace(now);
        if is_led {
            *self = Self::default();
            return Duration::ZERO;
        }
        self.lasted = match before {
            None => noticed,
            Some(before) => self.lasted.saturating_add(now.duration_since(before).min(STEP_MAX)),
        };
        self.lasted
    }

    /// Begins anew.
    pub(crate) fn restart(&mut self) {
        *self = Self { looked: Some(Instant::now()), lasted: Duration::ZERO };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_in_which_this_process_stood_still_is_no_silence_of_others() {
        let mut silence = Silence::default();
        let noticed = Duration::from_millis(400);
        assert_eq!(silence.look(true, noticed), Duration::ZERO);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(silence.look(false, noticed), noticed);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(silence.look(false, noticed), noticed + STEP_MAX);
        for _ in 0..40 {
            tokio::time::advance(LOOK).await;
            silence.look(false, noticed);
        }
        assert_eq!(silence.look(false, noticed), noticed + STEP_MAX + LOOK * 40);
        assert_eq!(silence.look(true, noticed), Duration::ZERO);
        assert_eq!(silence.look(false, noticed), noticed);
        silence.restart();
        assert_eq!(silence.look(false, noticed), Duration::ZERO);
    }
}
