//! Detects CPU overload by measuring how late this process's timers fire.
//!
//! An overloaded node reads replies late and would blame its peers, so it stretches its timeouts
//! and does less periodic work. Based on Lifeguard (Dadgar, Phillips and Currey, 2018).

use std::time::Duration;

use tokio::time::Instant;

/// Each such step of average timer lag adds 1 to the slowdown factor.
const LAG_STEP: Duration = Duration::from_millis(25);
/// Caps one sample, so that a single stall does not count as load. It limits the slowdown to 8.
const SAMPLE_MAX: Duration = Duration::from_millis(190);
/// The average spans about this many samples.
const SMOOTHING: u32 = 8;
/// Timer lag above this marks the process as busy until [`BUSY_PERIOD`] has passed.
const BUSY_LAG: Duration = Duration::from_millis(10);
const BUSY_PERIOD: Duration = Duration::from_secs(1);
/// How long peers may need to come back after this node was stalled or cut off.
const RECOVERY_PERIOD: Duration = Duration::from_secs(8);
/// Up to this many nodes, background work is too little to matter.
pub(super) const SMALL_FLEET: usize = 16;
/// Like [`LAG_STEP`], for background work. It is smaller, so that polls and gossip slow down before
/// the load delays the voters.
const PACE_STEP: Duration = Duration::from_millis(6);
const PACE_MAX: u32 = 16;
const GRACE_FACTOR_MAX: u32 = 4;

/// This process's recent timer lag and outages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    lag: Duration,
    last_late: Option<Instant>,
    last_outage: Option<Instant>,
}

impl Load {
    /// Records that a timer fired `lag` after its deadline.
    pub(super) fn record_lag(&mut self, lag: Duration, now: Instant) {
        self.lag = (self.lag * (SMOOTHING - 1) + lag.min(SAMPLE_MAX)) / SMOOTHING;
        if lag > BUSY_LAG {
            self.last_late = Some(now);
        }
    }

    /// Records that a local stall or a loss of contact with all peers has just ended.
    pub(super) const fn record_outage(&mut self, now: Instant) {
        self.last_outage = Some(now);
    }

    /// Returns the factor by which to stretch timeouts and intervals. It is 1 for a healthy node.
    pub fn slowdown(&self) -> u32 {
        1 + u32::try_from(self.lag.as_micros() / LAG_STEP.as_micros()).unwrap_or(0)
    }

    /// Returns the factor by which to space out polls, retries and gossip in a fleet of `nodes`.
    ///
    /// Each node's retries go to the same few voters, and each gossip message lists all nodes.
    pub fn pace(&self, nodes: usize) -> u32 {
        if nodes <= SMALL_FLEET {
            return 1;
        }
        let by_size = u32::try_from(nodes.div_ceil(SMALL_FLEET)).unwrap_or(PACE_MAX);
        by_size.saturating_add(self.pressure()).min(PACE_MAX)
    }

    /// Returns the average lag in units of [`PACE_STEP`].
    pub fn pressure(&self) -> u32 {
        u32::try_from(self.lag.as_micros() / PACE_STEP.as_micros()).unwrap_or(0)
    }

    /// Returns the factor by which a leader extends its grace periods for silent nodes.
    pub fn grace_factor(&self) -> u32 {
        // After an outage, the other nodes first have to find this one again.
        if self.is_recovering() { GRACE_FACTOR_MAX } else { self.slowdown().min(GRACE_FACTOR_MAX) }
    }

    /// Returns `true` if a timer was late a moment ago, even if the average is fine.
    pub(super) fn is_busy(&self) -> bool {
        self.last_late.is_some_and(|at| at.elapsed() < BUSY_PERIOD)
    }

    /// Returns `true` if timers are late enough to distort round-trip times.
    pub(super) fn distorts_round_trips(&self) -> bool {
        self.lag > BUSY_LAG
    }

    /// Returns `true` shortly after a local stall or a network partition has ended.
    pub(super) fn is_recovering(&self) -> bool {
        self.last_outage.is_some_and(|at| at.elapsed() < RECOVERY_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_lag_slows_a_node_down_and_one_stall_does_not() {
        let mut load = Load::default();
        let mut slowdown_after = |count, millis| {
            (0..count).for_each(|_| load.record_lag(Duration::from_millis(millis), Instant::now()));
            load.slowdown()
        };
        assert_eq!(slowdown_after(1, 60_000), 1);
        assert_eq!(slowdown_after(50, 60), 3);
        assert_eq!(slowdown_after(50, 5_000), 8);
        assert_eq!(slowdown_after(20, 1), 1);
        assert_eq!(slowdown_after(50, 1), 1);
        assert_eq!([16, 17, 100, 1_000].map(|nodes| load.pace(nodes)), [1, 2, 7, PACE_MAX]);
    }
}
