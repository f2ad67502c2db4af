//! Paces commands at a fixed rate.
//!
//! A late tick catches up, so the average rate is kept.

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

/// Interval between batches of commands.
const TICK: Duration = Duration::from_millis(10);

/// A timer that reports how many commands are due.
#[derive(Debug)]
pub struct Pace {
    ticks: Interval,
    start: Instant,
    rate: f64,
    issued: usize,
}

impl Pace {
    /// Starts pacing at `rate` commands per second.
    #[must_use]
    pub fn new(rate: f64) -> Self {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { ticks, start: Instant::now(), rate, issued: 0 }
    }

    /// Waits for the next tick and returns the number of commands due.
    ///
    /// # Cancel safety
    /// Cancel safe: the commands remain due at the next tick.
    pub async fn due(&mut self) -> usize {
        self.ticks.tick().await;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a number of commands, far below what a double holds"
        )]
        let total = (self.start.elapsed().as_secs_f64() * self.rate) as usize;
        let due = total.saturating_sub(self.issued);
        self.issued = total;
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_rate_is_kept_also_after_a_pause() {
        let mut pace = Pace::new(1_000.0);
        let mut sum = pace.due().await;
        for _ in 0..50 {
            sum += pace.due().await;
        }
        tokio::time::advance(Duration::from_millis(500)).await;
        sum += pace.due().await;
        assert!((995..=1_011).contains(&sum), "{sum}");
    }
}
