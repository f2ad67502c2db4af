//! Probes one connection, and suspends, resumes or closes it.
//!
//! ```text
//! up ──silent for idle_timeout──► suspended ──silent for 20 times that──► closed
//!  ▲────────── anything arrives ──────┘
//! ```
//!
//! A connection is *suspended* when something that was sent on it has had no answer for
//! `idle_timeout`. Its streams fail and the link counts as down, but that ends no session. The
//! connection resumes with the peer's next packet, and is closed after 30 s by default.
//!
//! It is closed earlier if a new connection would recover sooner:
//!
//! - Its congestion window is full, so that no probe can be sent. This also closes a connection
//!   that is not suspended, if it has sent no probe and received no acknowledgement for twice
//!   `idle_timeout`.
//! - Only one direction works.
//! - QUIC has taken the outage for the round-trip time, and would pace its packets accordingly.
//!
//! An overloaded node may misjudge these conditions and cannot afford new handshakes, so it does
//! not close connections early.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, FrameStats};
use tokio::time::Instant;

use super::close::{SILENT, STALLED};
use super::health::Health;
use super::load::Load;
use super::silence::{Blockage, Sample, SilenceDetector, Verdict};

/// The last byte of a probe or an alarm. Other datagrams end with their class.
pub(super) const PROBE_TAG: u8 = 0x80;
/// Probe flag: the sender is overloaded.
const LOADED: u8 = 1;
/// Probe flag: the sender has suspended the connection.
const SUSPENDED: u8 = 2;
/// Probe flag: the sender still waits for an answer.
const UNANSWERED: u8 = 4;
/// Probe flag that is always set. Without it, 0.8.0 probes the sender at the full rate.
const REPORTS_LOSS: u8 = 8;
/// Interval between [`LOADED`] probes on a connection that is in use.
const LOAD_REPORT_INTERVAL: Duration = Duration::from_secs(8);
/// Number of ACKs after which past overload no longer affects the smoothed round-trip time.
const SETTLE_ACKS: u64 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialler {
    Local,
    Peer,
}

pub(super) struct Round {
    /// The time of the previous round.
    pub(super) before: Instant,
    pub(super) now: Instant,
    pub(super) load: Load,
    /// How long a connection may stay suspended.
    pub(super) linger: Duration,
    /// Interval between probes of a suspended connection.
    pub(super) retry_period: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Suspected,
    Suspended,
    Resumed,
}

#[derive(Debug)]
pub(super) struct Monitor {
    pub(super) connection: Connection,
    pub(super) dialler: Dialler,
    pub(super) health: Arc<Health>,
    pub(super) silence: SilenceDetector,
    idle_timeout: Duration,
    /// Free space of the datagram send buffer when it is empty.
    datagram_capacity: usize,
    blockage: Blockage,
    suspended_at: Option<Instant>,
    /// The end of the last suspension, or of the last stall of this process.
    pub(super) resumed_at: Option<Instant>,
    /// Start and end of the latest run of [`SUSPENDED`] probes from the peer.
    unheard: Option<(Instant, Instant)>,
    /// When the peer last said that it gets no answers.
    unanswered_at: Option<Instant>,
    /// Whether this node leaves the probes to the peer.
    pub(super) is_listening: bool,
    /// When this node last sent a [`LOADED`] probe.
    load_sent_at: Option<Instant>,
    load_received_at: Option<Instant>,
    /// The ACK count at which the round-trip time can be trusted again.
    settled_acks: u64,
}

fn sample(connection: &Connection) -> Sample {
    let ack_eliciting = |frames: &FrameStats| {
        let credit = frames.max_data + frames.max_stream_data + frames.max_streams_bidi;
        let ends = frames.reset_stream + frames.stop_sending;
        // QUIC's own loss probes may contain only these frames.
        let probes = frames.ping + frames.immediate_ack;
        frames.stream + frames.datagram + probes + credit + ends
    };
    let stats = connection.stats();
    Sample {
        received: ack_eliciting(&stats.frame_rx) + stats.frame_rx.acks,
        sent: ack_eliciting(&stats.frame_tx),
        acks: stats.frame_rx.acks,
        round_trip: stats.path.rtt,
    }
}

impl Monitor {
    pub(super) fn new(
        connection: Connection,
        health: Arc<Health>,
        dialler: Dialler,
        idle_timeout: Duration,
    ) -> Self {
        Self {
            silence: SilenceDetector::new(idle_timeout, sample(&connection), Instant::now()),
            datagram_capacity: connection.datagram_send_buffer_space(),
            connection,
            dialler,
            health,
            idle_timeout,
            blockage: Blockage::default(),
            suspended_at: None,
            resumed_at: None,
            unheard: None,
            unanswered_at: None,
            is_listening: false,
            load_sent_at: None,
            load_received_at: None,
            settled_acks: 0,
        }
    }

    pub(super) fn send(&self, datagram: Bytes) {
        // A closed connection is removed by the next check.
        let _ended = self.connection.send_datagram(datagram);
    }

    pub(super) fn probe(&mut self, now: Instant) {
        let suspended = if self.suspended_at.is_some() { SUSPENDED } else { 0 };
        self.probe_with(suspended | if self.silence.is_waiting() { UNANSWERED } else { 0 }, now);
    }

    fn probe_with(&mut self, flags: u8, now: Instant) {
        self.send(Bytes::copy_from_slice(&[flags | REPORTS_LOSS, PROBE_TAG]));
        self.silence.on_probe_sent(now);
    }

    pub(super) fn receive(&mut self, flags: u8, now: Instant) {
        if flags & LOADED != 0 {
            self.load_received_at = Some(now);
        }
        if flags & (SUSPENDED | UNANSWERED) != 0 {
            self.unanswered_at = Some(now);
            // A probe of this node would have been lost too, so the peer's wait counts.
            if std::mem::take(&mut self.is_listening) && !self.silence.is_waiting() {
                self.probe(now);
                self.silence.backdate(self.idle_timeout / 6);
            }
        }
        if flags & SUSPENDED != 0 {
            let run = self.unheard.filter(|(_, last)| now - *last < self.idle_timeout);
            self.unheard = Some((run.map_or(now, |(first, _)| first), now));
        }
    }

    /// Returns `true` if the peer has sent something on a healthy connection of its own within
    /// `period`.
    pub(super) fn hears_peer(&self, now: Instant, period: Duration) -> bool {
        let is_recent = |at: Instant, limit| now.saturating_duration_since(at) < limit;
        self.dialler == Dialler::Peer
            && self.suspended_at.is_none()
            && self.unanswered_at.is_none_or(|at| !is_recent(at, self.idle_timeout))
            && (is_recent(self.silence.last_received, period)
                || self.silence.has_news(sample(&self.connection)))
    }

    /// Checks the connection. While it is up, probes it once per `period`.
    pub(super) fn check(&mut self, round: &Round, period: Option<Duration>) -> Option<Change> {
        let sample = sample(&self.connection);
        let now = round.now;
        self.silence.slowdown = round.load.slowdown();
        let verdict = self.silence.check(sample, round.before, now);
        let change = match (self.suspended_at, verdict) {
            (Some(_), _) if !self.silence.is_waiting() => {
                (self.suspended_at, self.resumed_at) = (None, Some(now));
                self.health.resume();
                Some(Change::Resumed)
            }
            (None, Verdict::Dead) => {
                self.suspended_at = Some(now);
                self.health.suspend();
                Some(Change::Suspended)
            }
            (None, Verdict::Suspect) => Some(Change::Suspected),
            (Some(_), _) | (None, Verdict::Wait) => None,
        };
        self.close_if_hopeless(round, sample);
        self.track_load(round, sample.acks);
        let is_due = match self.suspended_at {
            // One probe and its acknowledgement resume both ends.
            Some(_) => {
                let idle = self.silence.idle_for(now);
                self.dialler == Dialler::Local && idle >= round.retry_period
                    || idle >= self.idle_timeout / 6
                        && self.health.is_awaited.load(Ordering::Relaxed)
            }
            None => self.silence.needs_probe(period, now),
        };
        if is_due {
            self.probe(now);
        }
        change
    }

    fn close_if_hopeless(&mut self, round: &Round, sample: Sample) {
        let age = |at: Instant| round.now.saturating_duration_since(at);
        if self.suspended_at.is_some_and(|at| age(at) > round.linger) {
            return self.connection.close(SILENT, b"");
        }
        // An overloaded node may misjudge the conditions below, and cannot afford new handshakes.
        if round.load.slowdown() > 1 {
            self.unheard = None;
            self.blockage = Blockage::default();
            return;
        }
        // A full congestion window blocks our probes, and QUIC's loss probes back off unboundedly.
        let has_queued = self.connection.datagram_send_buffer_space() < self.datagram_capacity;
        let blocked_for = self.blockage.check(has_queued, sample.acks, round.now);
        let is_blocked = blocked_for > self.idle_timeout.saturating_mul(2)
            || has_queued && self.suspended_at.is_some() && self.silence.last_probe < round.before;
        // The peer's probes arrive, but nothing gets back to it.
        let is_one_way = self.unheard.is_some_and(|(first, last)| last - first > self.idle_timeout);
        // The outage has inflated QUIC's round-trip estimate, which throttles its pacing.
        let is_sluggish = sample.round_trip > self.idle_timeout
            && self.resumed_at.is_some_and(|at| age(at) < self.idle_timeout);
        if is_blocked || is_one_way || is_sluggish {
            tracing::debug!(is_blocked, is_one_way, is_sluggish, "giving up a connection");
            self.connection.close(if is_sluggish { STALLED } else { SILENT }, b"");
        }
    }

    /// Reports this node's load to the peer, and marks a round-trip time that load has inflated.
    fn track_load(&mut self, round: &Round, acks: u64) {
        let is_within = |at: Option<Instant>, limit| at.is_some_and(|at| round.now - at < limit);
        let is_loaded = round.load.distorts_round_trips();
        if is_loaded
            || is_within(self.load_received_at, LOAD_REPORT_INTERVAL * 2)
            || is_within(self.resumed_at, self.idle_timeout)
        {
            self.settled_acks = acks + SETTLE_ACKS;
        }
        self.health.is_loaded.store(acks < self.settled_acks, Ordering::Relaxed);
        // Only the dialler measures the round-trip time, so tell it while it is sending.
        if is_loaded
            && self.dialler == Dialler::Peer
            && !self.health.is_on_demand()
            && self.silence.last_received == round.now
            && !is_within(self.load_sent_at, LOAD_REPORT_INTERVAL)
        {
            self.load_sent_at = Some(round.now);
            self.probe_with(LOADED, round.now);
        }
    }
}
