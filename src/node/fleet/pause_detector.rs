//! Detects that this process or its virtual machine was paused. The other nodes may have continued
//! without it, so it must not conclude from DNS that it is the only survivor.
//!
//! A hypervisor may stop the monotonic clock too. The correction of the wall clock then shows the
//! gap. Invariant: only a leader ends the doubt, never time or DNS.
//!
//! A gap of 3 s on either clock counts as a pause. A leader ends the doubt only from 3 s after
//! that.

use std::time::Duration;

use quorate_base::time::{Reading, beat, timeouts};

use super::{Fleet, dns};

/// The least time in which the others can lose their leader, and see this node's address dropped.
const GAP_MIN: Duration = timeouts::MEETING_TIME.saturating_add(timeouts::REVIEW_INTERVAL);

#[derive(Debug, Default)]
pub(super) struct PauseDetector {
    last: Option<Reading>,
    /// The monotonic time of the last wake-up, until the node has a leader again.
    woke_at: Option<Duration>,
}

impl PauseDetector {
    pub(super) const fn is_in_doubt(&self) -> bool {
        self.woke_at.is_some()
    }

    /// Records a reading of the clocks. Returns the time since the last, if the node stood still.
    fn record(&mut self, now: Reading, has_leader: bool) -> Option<Duration> {
        let last = self.last.replace(now)?;
        let wall =
            Duration::from_millis(now.unix.as_millis().saturating_sub(last.unix.as_millis()));
        let gap = now.steady.saturating_sub(last.steady).max(wall);
        if gap >= GAP_MIN {
            self.woke_at = Some(now.steady);
            return Some(gap);
        }
        // At first, stopped timers or queued packets can show a leader that is long gone.
        self.woke_at.take_if(|at| has_leader && now.steady.saturating_sub(*at) >= GAP_MIN);
        None
    }
}

/// Watches the clocks until the node leaves, if DNS may end its wait for other nodes.
pub(super) async fn run(fleet: &Fleet) {
    let consensus = &fleet.consensus;
    while dns::trusts_dns(fleet) && fleet.life.is_running() {
        let has_leader = consensus.has_leader();
        let gap = fleet.pauses.lock().record(consensus.read_clock(), has_leader);
        if let Some(gap) = gap {
            tracing::warn!(
                ?gap,
                "this node stood still, or its clock has jumped; until it has a leader again, it waits even for nodes that DNS has dropped"
            );
        }
        beat::next(timeouts::REVIEW_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::time::Timestamp;

    use super::*;

    /// Records the seconds of the monotonic and the wall clock, and returns whether there is doubt.
    fn doubts(detector: &mut PauseDetector, (steady, wall): (u64, u64), has_leader: bool) -> bool {
        let unix = Timestamp::from_millis(wall * 1_000);
        detector.record(Reading { unix, steady: Duration::from_secs(steady) }, has_leader);
        detector.is_in_doubt()
    }

    #[test]
    fn a_gap_on_either_clock_raises_doubt() {
        for (next, is_gap) in [((2, 52), false), ((1, 9), false), ((9, 51), true), ((1, 59), true)]
        {
            let detector = &mut PauseDetector::default();
            assert!(!doubts(detector, (0, 50), true));
            assert_eq!(doubts(detector, next, true), is_gap, "{next:?}");
        }
    }

    #[test]
    fn only_a_leader_some_time_after_the_gap_ends_the_doubt() {
        let detector = &mut PauseDetector::default();
        assert!(!doubts(detector, (0, 0), true));
        assert!((10..900).all(|now| doubts(detector, (now, now), now < 13)));
        assert!(!doubts(detector, (900, 900), true));
    }
}
