//! Detects CPU overload by measuring how late this process's timers fire.
//!
//! An overloaded node reads replies late and would blame its peers, so it stretches its timeouts
//! and does less periodic work. Based on Lifeguard (Dadgar, Phillips and Currey, 2018).
//!
//! The *slowdown* is 1, plus 1 for each 25 ms of average lag, up to 8. A node whose slowdown is
//! above 1 is *overloaded*, and reports a problem if that lasts for about four seconds. The price
//! of stretching its timeouts is that such a node also notices real deaths later.
//!
//! A single stall does not count as load, nor as the silence of the peers, so the process keeps its
//! connections. If the others have ended its session meanwhile, it opens a new one and restores its
//! bound state.
//!
//! # Bounds on extra work
//!
//! Delays cause retries, and retries cause more delays. Each kind of work that could grow in this
//! way has a bound:
//!
//! | work | bound |
//! |---|---|
//! | dials (`dial.rs`) | There is one for each peer, with a backoff of up to 1 s. Pub/sub has 16 at a time, or one on an overloaded node, and votes and the log do not wait for those. Peers with a suspended link are dialled two at a time. A handshake that completes late is still used. |
//! | alarms (`liveness.rs`) | An overloaded node raises none. A repeated alarm causes no second probe. |
//! | probes, gossip, and the search for a source of the log or for the newest copy | Their intervals and timeouts are multiplied by the slowdown. |
//! | the polls, retries and gossip of a fleet of over 16 nodes | They are spaced out by one interval for each 16 nodes, and one more for each 6 ms of lag, up to 16 intervals. Lag also spaces out the dials of pub/sub. |
//! | elections and changes of voters | An overloaded node waits longer before either. A late acknowledgement of a heartbeat counts for the next heartbeat, but never for a commit or a read. |
//! | ending sessions (`raft/requests/sessions.rs`) | The leader counts no time in which it had no quorum. It multiplies the timeout by its slowdown, up to four, and by four for 8 s after it was stalled or heard no peer. In a fleet of over 16 nodes, the 8 s after a long halt do not count either. |
//! | restarts of the Raft engine for new election times | An overloaded node says so in its probes. Both ends then take only the link's shortest round trip as its distance. |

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
