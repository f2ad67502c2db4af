//! Detects silent peers and closes their connections, without probing every idle link.
//!
//! ```text
//! each node probes the next two nodes by id ──no answer──► probes all its peers once
//!                                                      └─► alarm to all ──► each probes the named peer itself
//! probe, alarm:   node ids, 8 bytes each | 0x80          a datagram; a probe names no node
//! ```
//!
//! Any outgoing traffic counts as a probe. The more other links there are, the less often each is
//! probed. 0.2.0 peers negotiate a short idle timeout and are left to QUIC. An alarm never closes a
//! connection; only the peer's silence on it does (`silence.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, FrameStats};
use tokio::sync::watch;
use tokio::time::Instant;

use super::close::SILENT;
use super::silence::{Sample, SilenceDetector, Verdict};
use super::{Config, DATAGRAM_MAX};
use crate::ids::NodeId;

/// The last byte of a probe or an alarm. Other datagrams end with their class.
const PROBE_TAG: u8 = 0x80;
/// Number of successors by id that each node probes frequently.
const MONITORED_PEERS: usize = 2;
/// QUIC's own keep-alive interval, as a multiple of `keep_alive`.
const KEEP_ALIVE_FACTOR: u32 = 20;

/// Returns QUIC's keep-alive interval and idle timeout, the fallback for unmonitored connections.
pub(super) fn quic_timeouts(config: &Config) -> (Duration, Duration) {
    let keep_alive = config.keep_alive.saturating_mul(KEEP_ALIVE_FACTOR);
    (keep_alive, keep_alive.saturating_add(config.idle_timeout.saturating_mul(2)))
}

/// Returns the interval between calls of [`Liveness::check`].
pub(super) fn check_interval(config: &Config) -> Duration {
    (config.idle_timeout / 15).min(config.keep_alive).max(Duration::from_millis(1))
}

/// The side that dialled a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialler {
    Local,
    Peer,
}

#[derive(Debug)]
struct ConnectionMonitor {
    connection: Connection,
    dialler: Dialler,
    silence: SilenceDetector,
}

impl ConnectionMonitor {
    fn send(&self, datagram: Bytes) {
        // A closed connection is removed by the next check.
        let _ended = self.connection.send_datagram(datagram);
    }

    fn probe(&mut self, now: Instant) {
        self.send(Bytes::from_static(&[PROBE_TAG]));
        self.silence.on_probe_sent(now);
    }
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
    let received = ack_eliciting(&stats.frame_rx) + stats.frame_rx.acks;
    Sample { received, sent: ack_eliciting(&stats.frame_tx), round_trip: stats.path.rtt }
}

#[derive(Debug, Default)]
struct State {
    /// The connections of each peer, outgoing ones first.
    peers: BTreeMap<NodeId, Vec<ConnectionMonitor>>,
    /// The last time that all peers were probed.
    last_sweep: Option<Instant>,
}

#[derive(Default)]
struct CheckOutcome {
    /// The peers to raise an alarm about.
    suspects: BTreeSet<NodeId>,
    /// Whether a peer has gone silent, which suggests that others may have too.
    any_silent: bool,
    any_closed: bool,
}

/// Monitors all connections of a transport.
#[derive(Debug)]
pub(super) struct Liveness {
    local_id: NodeId,
    config: Config,
    state: Mutex<State>,
    linked: watch::Sender<BTreeSet<NodeId>>,
}

impl Liveness {
    pub(super) fn new(local_id: NodeId, config: Config) -> Self {
        Self { local_id, config, state: Mutex::default(), linked: watch::Sender::default() }
    }

    /// Watches the set of monitored peers that are connected in both directions.
    pub(super) fn linked(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.linked.subscribe()
    }

    /// Starts monitoring an established connection.
    pub(super) fn add(&self, peer: NodeId, connection: &Connection, dialler: Dialler) {
        let (now, mut state) = (Instant::now(), self.state.lock());
        let monitors = state.peers.entry(peer).or_default();
        // A peer that reconnects may have abandoned its other connections.
        monitors.iter_mut().for_each(|other| other.probe(now));
        let silence = SilenceDetector::new(self.config.idle_timeout, sample(connection), now);
        let index = if dialler == Dialler::Local { 0 } else { monitors.len() };
        monitors
            .insert(index, ConnectionMonitor { connection: connection.clone(), dialler, silence });
        if is_linked(monitors) {
            self.linked.send_if_modified(|linked| linked.insert(peer));
        }
    }

    /// Handles a probe or an alarm. Returns `false` for any other datagram.
    pub(super) fn receive(&self, datagram: &[u8]) -> bool {
        let Some((&PROBE_TAG, ids)) = datagram.split_last() else { return false };
        let (ids, _) = ids.as_chunks::<8>();
        let ids = ids.iter().map(|id| NodeId::from_random(u64::from_be_bytes(*id)));
        self.state.lock().suspect(ids, Instant::now());
        true
    }

    /// Checks all connections. `before` is the time of the previous check.
    pub(super) fn check(&self, before: Instant, now: Instant) {
        let interval = check_interval(&self.config);
        let stall = now.saturating_duration_since(before).saturating_sub(interval * 2);
        // Allow for timer jitter, which would otherwise postpone a probe by a whole check.
        let fast_period = self.config.keep_alive.saturating_sub(interval / 2);
        let (mut state, mut outcome) = (self.state.lock(), CheckOutcome::default());
        let successors =
            state.peers.range(self.local_id..).chain(state.peers.range(..self.local_id));
        let probed: Vec<NodeId> = successors.map(|(peer, _)| *peer).take(MONITORED_PEERS).collect();
        // All other links together get about as many probes as the successors.
        let slow_period = fast_period.saturating_mul(
            u32::try_from(state.peers.len() / MONITORED_PEERS).unwrap_or(KEEP_ALIVE_FACTOR),
        );
        state.peers.retain(|peer, monitors| {
            let is_probed = probed.contains(peer);
            let mut period = Some(if is_probed { fast_period } else { slow_period });
            monitors.retain_mut(|monitor| {
                monitor.silence.discount_stall(stall);
                if let Some(reason) = monitor.connection.close_reason() {
                    // Other nodes may have missed the close, or the restart at the peer's address.
                    if is_probed && reason != ConnectionError::LocallyClosed {
                        outcome.suspects.insert(*peer);
                    }
                    outcome.any_closed = true;
                    return false;
                }
                outcome.check(*peer, monitor, period.take(), (before, now))
            });
            !monitors.is_empty()
        });
        if !outcome.suspects.is_empty() {
            state.suspect(outcome.suspects.iter().copied(), now);
            state.alarm(&outcome.suspects);
        }
        let is_due = |at: Instant| now.saturating_duration_since(at) >= self.config.idle_timeout;
        if outcome.any_silent && state.last_sweep.is_none_or(is_due) {
            // Probe all peers: the nodes that monitor other failed peers may have failed too.
            state.last_sweep = Some(now);
            state
                .peers
                .values_mut()
                .filter_map(|monitors| monitors.first_mut())
                .for_each(|it| it.probe(now));
        }
        if outcome.any_closed {
            let linked = state.peers.iter().filter(|(_, monitors)| is_linked(monitors));
            self.linked.send_replace(linked.map(|(peer, _)| *peer).collect());
        }
    }
}

fn is_linked(monitors: &[ConnectionMonitor]) -> bool {
    [Dialler::Local, Dialler::Peer].iter().all(|side| monitors.iter().any(|it| it.dialler == *side))
}

impl CheckOutcome {
    /// Checks one connection and probes it once per `period`. Returns `false` if it is dead.
    fn check(
        &mut self,
        peer: NodeId,
        monitor: &mut ConnectionMonitor,
        period: Option<Duration>,
        (before, now): (Instant, Instant),
    ) -> bool {
        match monitor.silence.check(sample(&monitor.connection), before, now) {
            Verdict::Wait => {}
            Verdict::Suspect => {
                self.suspects.insert(peer);
                self.any_silent = true;
            }
            Verdict::Dead => {
                tracing::debug!(%peer, "closing the connection of a silent peer");
                monitor.connection.close(SILENT, b"");
                self.any_closed = true;
                return false;
            }
        }
        if monitor.silence.needs_probe(period, now) {
            monitor.probe(now);
        }
        true
    }
}

impl State {
    fn suspect(&mut self, peers: impl Iterator<Item = NodeId>, now: Instant) {
        for peer in peers {
            for monitor in self.peers.get_mut(&peer).into_iter().flatten() {
                monitor.silence.suspect(now);
                monitor.probe(now);
            }
        }
    }

    /// Sends the ids of `suspects` to all other peers.
    fn alarm(&self, suspects: &BTreeSet<NodeId>) {
        let ids: Vec<NodeId> = suspects.iter().copied().collect();
        for chunk in ids.chunks(DATAGRAM_MAX / 8) {
            let mut alarm = BytesMut::new();
            chunk.iter().for_each(|id| alarm.put_u64(id.as_u64()));
            alarm.put_u8(PROBE_TAG);
            let alarm = alarm.freeze();
            let others = self.peers.iter().filter(|(peer, _)| !suspects.contains(peer));
            others
                .filter_map(|(_, monitors)| monitors.first())
                .for_each(|it| it.send(alarm.clone()));
        }
    }
}
