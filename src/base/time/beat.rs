//! Aligns the periodic work of a thread to common instants.
//!
//! A wakeup costs more than an idle check, so periodic timers share wakeups, called *beats*.
//! Invariant: each beat of a period is also a beat of every period that divides it.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep_until};

thread_local! {
    static ORIGIN: Cell<Instant> = Cell::new(Instant::now());
}

/// Counts this thread's beats from the start of the machine, so that its nodes share them.
///
/// They then work while the processor's caches are warm, and get each other's heartbeats while they
/// are awake anyway. Nodes on other machines keep other beats, so a large fleet causes no burst. Call
/// this only on a thread with a real clock: it would make a simulation depend on when it starts.
pub fn share_with_machine() {
    #[cfg(unix)]
    if let Ok(uptime) = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).try_into()
        && let Some(origin) = Instant::now().checked_sub(uptime)
    {
        ORIGIN.set(origin);
    }
}

/// Returns the latest beat of `period` at or before `now`.
fn last_beat(origin: Instant, now: Instant, period: Duration) -> Instant {
    // A simulated clock may be behind `origin`. Its beats are then unaligned.
    let phase = now.saturating_duration_since(origin).as_nanos().checked_rem(period.as_nanos());
    now - Duration::from_nanos_u128(phase.unwrap_or(0))
}

/// Sleeps until the next beat, which is at most `period` away.
pub fn next(period: Duration) -> Sleep {
    sleep_until(last_beat(ORIGIN.get(), Instant::now(), period) + period)
}

/// Returns an interval that ticks immediately and then on each beat of `period`.
pub fn every(period: Duration) -> Interval {
    let mut ticks = interval_at(last_beat(ORIGIN.get(), Instant::now(), period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beats_align_regardless_of_start_time() {
        let origin = Instant::now();
        let millis = Duration::from_millis;
        for (now, period) in [(200, 50), (249, 50), (217, 100), (399, 200)] {
            assert_eq!(
                last_beat(origin, origin + millis(now), millis(period)),
                origin + millis(200)
            );
        }
        assert_eq!(last_beat(origin + millis(7), origin, millis(50)), origin);
    }

    #[cfg(unix)]
    #[test]
    fn shared_beats_begin_at_the_start_of_the_machine() {
        let uptime = || rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        let before = Duration::try_from(uptime()).unwrap();
        share_with_machine();
        let age = ORIGIN.get().elapsed();
        assert!((before..=uptime().try_into().unwrap()).contains(&age), "{age:?}");
    }
}
