//! Failure detector for one connection, without I/O.
//!
//! ```text
//! quiet ──something is sent──► unanswered ──a third of idle_timeout───► suspect ──idle_timeout──► dead
//!   ▲                               │                                     │
//!   └───────────────────────────────┴──────── anything arrives ───────────┘
//! ```
//!
//! `monitor.rs` samples the connection and acts on the verdicts. A connection is declared dead
//! only after `idle_timeout` of silence, and only if something was sent on it.

use std::time::Duration;

use tokio::time::Instant;

/// Minimum timeout in round trips. QUIC waits three probe timeouts (RFC 9000, section 10.1).
const TIMEOUT_ROUND_TRIPS: u32 = 5;

/// A snapshot of a connection's counters.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// Frames received.
    pub(super) received: u64,
    /// Frames sent that the peer must acknowledge.
    pub(super) sent: u64,
    pub(super) acks: u64,
    pub(super) round_trip: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Wait,
    /// A response is overdue. Reported once per period of silence.
    Suspect,
    Dead,
}

#[derive(Debug)]
pub(super) struct SilenceDetector {
    idle_timeout: Duration,
    /// The factor by which all timeouts are stretched.
    pub(super) slowdown: u32,
    last_sample: Sample,
    /// Time of the last check that found newly received frames.
    pub(super) last_received: Instant,
    pub(super) last_probe: Instant,
    last_alarm: Option<Instant>,
    last_sent: Instant,
    /// Start of the current wait for a response, if any.
    waiting_since: Option<Instant>,
    pub(super) is_suspect: bool,
}

impl SilenceDetector {
    pub(super) const fn new(idle_timeout: Duration, last_sample: Sample, now: Instant) -> Self {
        Self {
            idle_timeout,
            last_sample,
            last_received: now,
            last_probe: now,
            last_alarm: None,
            slowdown: 1,
            last_sent: now,
            waiting_since: None,
            is_suspect: false,
        }
    }

    fn suspect_after(&self) -> Duration {
        self.timeout() / 3
    }

    const fn timeout(&self) -> Duration {
        self.idle_timeout.saturating_mul(self.slowdown)
    }

    pub(super) const fn is_waiting(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// Returns `true` if something has arrived since the last check.
    pub(super) const fn has_news(&self, sample: Sample) -> bool {
        sample.received != self.last_sample.received
    }

    pub(super) fn idle_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.last_sent)
    }

    /// Evaluates the counters sampled at `now`. `before` is the time of the previous check.
    pub(super) fn check(&mut self, sample: Sample, before: Instant, now: Instant) -> Verdict {
        let last = std::mem::replace(&mut self.last_sample, sample);
        if sample.sent != last.sent {
            self.last_sent = self.last_sent.max(before);
            // A sample does not say when the send happened. On a busy connection it may be a
            // retransmission of data unanswered since the last receive, so count from there. On a
            // quiet connection, count from now.
            let interval = now.saturating_duration_since(before);
            let was_busy = before.saturating_duration_since(self.last_received) <= interval;
            self.waiting_since.get_or_insert(if was_busy { self.last_received } else { now });
        }
        if sample.received != last.received {
            (self.last_received, self.waiting_since, self.is_suspect) = (now, None, false);
        }
        let Some(since) = self.waiting_since else { return Verdict::Wait };
        let waited = now.saturating_duration_since(since);
        if waited >= self.timeout().max(sample.round_trip.saturating_mul(TIMEOUT_ROUND_TRIPS)) {
            return Verdict::Dead;
        }
        let is_late = waited >= self.suspect_after().max(sample.round_trip.saturating_mul(2));
        if is_late && !std::mem::replace(&mut self.is_suspect, true) {
            return Verdict::Suspect;
        }
        Verdict::Wait
    }

    /// Returns `true` if a probe is due: once per `period`, and repeatedly while unanswered.
    pub(super) fn needs_probe(&self, period: Option<Duration>, now: Instant) -> bool {
        let retry = self.waiting_since.map(|_| self.suspect_after() / 2);
        let interval = period.into_iter().chain(retry).min();
        interval.is_some_and(|interval| self.idle_for(now) >= interval)
    }

    pub(super) fn on_probe_sent(&mut self, now: Instant) {
        (self.last_sent, self.last_probe) = (now, now);
        self.waiting_since.get_or_insert(now);
    }

    /// Marks the peer as suspect after an alarm, backdating the wait by the time its reporter has
    /// waited. Returns `false` if the peer is already suspect or was reported recently.
    pub(super) fn suspect(&mut self, now: Instant) -> bool {
        let is_recent = |at| now.saturating_duration_since(at) < self.suspect_after();
        if self.is_suspect || self.last_alarm.is_some_and(is_recent) {
            return false;
        }
        self.last_alarm = Some(now);
        let since = now.checked_sub(self.suspect_after()).unwrap_or(now).max(self.last_received);
        self.waiting_since = Some(self.waiting_since.map_or(since, |start| start.min(since)));
        self.is_suspect = true;
        true
    }

    /// Lets a wait that is under way begin earlier.
    pub(super) fn backdate(&mut self, time: Duration) {
        self.waiting_since =
            self.waiting_since.map(|since| since.checked_sub(time).unwrap_or(since));
    }

    /// Discounts a stall of this process, which must not count as the peer's silence.
    pub(super) fn discount_stall(&mut self, stall: Duration) {
        self.waiting_since = self.waiting_since.map(|since| since + stall);
    }
}

/// Measures how long a connection has been unable to send.
///
/// After a stall, QUIC's round-trip estimate can put its next loss probe many seconds away. If the
/// congestion window fills meanwhile, nothing is sent until then, even though the peer is heard.
#[derive(Debug, Default)]
pub(super) struct Blockage {
    since: Option<Instant>,
    acks: u64,
}

impl Blockage {
    /// Returns how long datagrams have been queued without any acknowledgement arriving.
    pub(super) fn check(&mut self, has_queued: bool, acks: u64, now: Instant) -> Duration {
        let has_progressed = std::mem::replace(&mut self.acks, acks) != acks;
        self.since = (has_queued && !has_progressed).then(|| self.since.unwrap_or(now));
        self.since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(100);

    /// A simulated connection that is checked every 100 ms.
    struct Fixture {
        silence: SilenceDetector,
        sample: Sample,
        now: Instant,
    }

    impl Fixture {
        fn quiet() -> Self {
            let sample = Sample::default();
            let now = Instant::now();
            let mut fixture =
                Self { silence: SilenceDetector::new(TICK * 15, sample, now), sample, now };
            assert_eq!(fixture.run_checks(100), []);
            fixture
        }

        /// Runs up to `count` checks. Returns each verdict except `Wait` with its check's number.
        fn run_checks(&mut self, count: u32) -> Vec<(u32, Verdict)> {
            let mut verdicts = Vec::new();
            for number in 1..=count {
                self.now += TICK;
                match self.silence.check(self.sample, self.now - TICK, self.now) {
                    Verdict::Wait => {}
                    Verdict::Suspect => verdicts.push((number, Verdict::Suspect)),
                    Verdict::Dead => return [verdicts, vec![(number, Verdict::Dead)]].concat(),
                }
            }
            verdicts
        }
    }

    #[test]
    fn timeout_starts_at_first_send() {
        let mut fixture = Fixture::quiet();
        fixture.sample.sent += 1;
        assert_eq!(fixture.run_checks(50), [(6, Verdict::Suspect), (16, Verdict::Dead)]);
    }

    #[test]
    fn any_received_frame_clears_suspicion() {
        let mut fixture = Fixture::quiet();
        fixture.silence.on_probe_sent(fixture.now);
        assert_eq!(fixture.run_checks(14), [(5, Verdict::Suspect)]);
        assert!(fixture.silence.needs_probe(None, fixture.now));
        fixture.sample.received += 1;
        assert_eq!(fixture.run_checks(100), []);
        assert!(!fixture.silence.needs_probe(None, fixture.now));
    }

    #[test]
    fn reported_suspicion_counts_only_since_last_receive() {
        let mut fixture = Fixture::quiet();
        fixture.silence.suspect(fixture.now);
        assert_eq!(fixture.run_checks(50), [(10, Verdict::Dead)]);
        let mut fixture = Fixture::quiet();
        fixture.sample.received += 1;
        fixture.run_checks(1);
        fixture.silence.suspect(fixture.now);
        assert_eq!(fixture.run_checks(50), [(15, Verdict::Dead)]);
    }

    #[test]
    fn a_slow_link_and_a_stall_of_this_process_give_the_peer_more_time() {
        let mut fixture = Fixture::quiet();
        fixture.sample.round_trip = TICK * 6;
        fixture.silence.on_probe_sent(fixture.now);
        fixture.silence.discount_stall(TICK * 2);
        assert_eq!(fixture.run_checks(50), [(14, Verdict::Suspect), (32, Verdict::Dead)]);
    }

    #[test]
    fn a_blockage_lasts_until_the_queue_empties_or_an_ack_arrives() {
        let start = Instant::now();
        let mut blockage = Blockage::default();
        let checks =
            [(true, 0, 0), (true, 0, 1), (true, 0, 2), (true, 1, 0), (true, 1, 0), (true, 1, 1)];
        for (tick, (has_queued, acks, ticks)) in (0..).zip(checks) {
            assert_eq!(blockage.check(has_queued, acks, start + TICK * tick), TICK * ticks);
        }
        assert_eq!(blockage.check(false, 1, start + TICK * 6), Duration::ZERO);
    }
}
