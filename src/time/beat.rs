//! Aligns the periodic work of a thread to common instants.
//!
//! Waking a thread costs more than a check that finds nothing, so checks run together. Invariant:
//! each beat of a period is also a beat of every period that divides it.

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep_until};

thread_local! {
    static FIRST: Instant = Instant::now();
}

/// The last beat of `period` up to `now`.
fn last(first: Instant, now: Instant, period: Duration) -> Instant {
    // A simulated clock may be behind the first beat. It then has beats of its own.
    let past = now.saturating_duration_since(first).as_nanos().checked_rem(period.as_nanos());
    now - Duration::from_nanos_u128(past.unwrap_or(0))
}

/// Waits for the next beat of `period`: for that long at most.
pub(crate) fn next(period: Duration) -> Sleep {
    sleep_until(last(FIRST.with(|first| *first), Instant::now(), period) + period)
}

/// Ticks at once, and then at each beat of `period`.
pub(crate) fn every(period: Duration) -> Interval {
    let mut ticks = interval_at(last(FIRST.with(|first| *first), Instant::now(), period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beats_fall_together_whenever_they_are_asked_for() {
        let (first, millis) = (Instant::now(), Duration::from_millis);
        for (now, period) in [(200, 50), (249, 50), (217, 100), (399, 200)] {
            assert_eq!(last(first, first + millis(now), millis(period)), first + millis(200));
        }
        assert_eq!(last(first + millis(7), first, millis(50)), first);
    }
}
