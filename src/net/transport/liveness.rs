//! Detects silent peers, without probing every idle link.
//!
//! ```text
//! each node probes the next two nodes by id ──no answer──► probes all its peers once
//!                                                      └─► alarm to all ──► each probes that peer
//! probe: flags u8 | 0x80          alarm: node ids, 8 bytes each | 0x80          both are datagrams
//! ```
//!
//! Probes on every link would grow with the size of the fleet. Instead, two nodes watch each
//! replica and alert the others, which needs no leader and lets gossip rest. The price is that a
//! cut between two idle nodes is noticed late. The times below are those of the default settings.
//!
//! 1. Each node probes the next two nodes by id, once in each `keep_alive`. Any outgoing traffic
//!    counts as a probe.
//! 2. If an answer is late by a third of `idle_timeout`, the node names that peer to all others in
//!    an *alarm*. They probe the peer at once, and count the time that has already passed. So all
//!    links to a dead node end after 1.5 to 2 s.
//! 3. The node also probes all its own peers once. Half a second later, this finds a node that has
//!    died together with the two that watch it.
//! 4. All other links share as many probes as step 1 sends, and none stays idle for more than 10 s.
//!    Only a cut between two idle nodes is noticed that late.
//!
//! An alarm never suspends a connection; only the peer's silence on it does (`monitor.rs`).
//!
//! Two nodes have a connection in each direction. While a node hears its peer on the incoming one,
//! it probes eight times less often. If only one direction is cut, the peer misses its answers and
//! says so in its probes, and this node resumes its own at once. If only this node's own connection
//! fails while it is idle, that takes up to 5 s to notice.
//!
//! This applies to the *mesh*, the lasting links between replicas. The connections of light nodes
//! are opened *on demand* (`mesh.rs`) and take no part in it. They are checked less often, and
//! probed only while something that was sent has no answer.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use parking_lot::Mutex;
use quinn::{Connection, ConnectionError};
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::health::Health;
use super::load::Load;
use super::monitor::{Change, Dialler, Monitor, PROBE_TAG, Round};
use super::{Config, DATAGRAM_MAX};

/// Number of successors by id that each node probes frequently.
const MONITORED_PEERS: usize = 2;
/// A peer that is heard is probed this many times less often, which still measures its distance.
const HEARD_FACTOR: u32 = 8;
/// QUIC's own keep-alive interval, as a multiple of `keep_alive`.
const KEEP_ALIVE_FACTOR: u32 = 20;
/// How long a connection may stay suspended, as a multiple of `idle_timeout`.
const LINGER_FACTOR: u32 = 20;
/// Limits probes across all suspended connections to one per this interval, on average.
const RETRY_SPACING: Duration = Duration::from_millis(20);
/// Connections on demand are checked this many times less often.
pub(super) const ON_DEMAND_FACTOR: u32 = 5;

pub(super) const fn linger(config: &Config) -> Duration {
    config.idle_timeout.saturating_mul(LINGER_FACTOR)
}

/// Returns QUIC's keep-alive interval and idle timeout, the fallback for unmonitored connections.
///
/// The end that has dialled pings a little sooner. That restarts the other end's timer, so an idle
/// connection carries one ping in each interval instead of two.
pub(super) const fn quic_timeouts(config: &Config, dialler: Dialler) -> (Duration, Duration) {
    let interval = config.keep_alive.saturating_mul(KEEP_ALIVE_FACTOR);
    let lead = if matches!(dialler, Dialler::Local) { config.keep_alive } else { Duration::ZERO };
    (interval.saturating_sub(lead), interval.saturating_add(linger(config)))
}

/// Returns the interval between calls of [`Liveness::check`].
pub(super) fn check_interval(config: &Config) -> Duration {
    (config.idle_timeout / 15).min(config.keep_alive).max(Duration::from_millis(1))
}

#[derive(Debug, Default)]
struct State {
    /// The mesh connections of each peer, outgoing ones first.
    peers: OrdMap<NodeId, Vec<Monitor>>,
    on_demand: OrdMap<NodeId, Vec<Monitor>>,
    last_on_demand_check: Option<Instant>,
    /// The last time that all peers were probed.
    last_sweep: Option<Instant>,
}

#[derive(Default)]
struct CheckOutcome {
    /// The peers to raise an alarm about.
    suspects: BTreeSet<NodeId>,
    /// Whether a peer has gone silent, which suggests that others may have too.
    any_silent: bool,
    any_down: bool,
    any_resumed: bool,
}

/// Monitors all connections of a transport.
#[derive(Debug)]
pub(super) struct Liveness {
    local_id: NodeId,
    config: Config,
    state: Mutex<State>,
    linked: watch::Sender<BTreeSet<NodeId>>,
    pub(super) load: Mutex<Load>,
    /// Notified when a link is established or resumed.
    pub(super) link_up: Notify,
}

impl Liveness {
    pub(super) fn new(local_id: NodeId, config: Config) -> Self {
        Self {
            local_id,
            config,
            state: Default::default(),
            linked: Default::default(),
            load: Default::default(),
            link_up: Default::default(),
        }
    }

    /// Watches the set of monitored peers that are connected in both directions.
    pub(super) fn linked(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.linked.subscribe()
    }

    pub(super) fn add(
        &self,
        peer: NodeId,
        connection: &Connection,
        health: &Arc<Health>,
        dialler: Dialler,
    ) {
        let now = Instant::now();
        let mut state = self.state.lock();
        // A peer that reconnects may have abandoned its other connections.
        state.peers.get_mut(&peer).into_iter().flatten().for_each(|other| other.probe(now));
        let monitor =
            Monitor::new(connection.clone(), Arc::clone(health), dialler, self.config.idle_timeout);
        state.insert(peer, monitor);
        self.update_linked(&state, peer);
    }

    /// Moves the connections of `peer` into or out of the mesh, after a change of role.
    pub(super) fn regroup(&self, peer: NodeId) {
        let mut state = self.state.lock();
        let groups = [state.peers.remove(&peer), state.on_demand.remove(&peer)];
        groups.into_iter().flatten().flatten().rev().for_each(|it| state.insert(peer, it));
        self.update_linked(&state, peer);
    }

    fn update_linked(&self, state: &State, peer: NodeId) {
        let is_linked = state.peers.get(&peer).is_some_and(|monitors| is_linked(monitors));
        self.linked
            .send_if_modified(|all| if is_linked { all.insert(peer) } else { all.remove(&peer) });
    }

    pub(super) fn is_on_demand(&self, peer: NodeId) -> bool {
        let is_open = |it: &Monitor| is_up(it) && it.connection.close_reason().is_none();
        self.state.lock().on_demand.get(&peer).is_some_and(|monitors| monitors.iter().any(is_open))
    }

    /// Handles a probe or an alarm from `peer`. Returns `false` for any other datagram.
    pub(super) fn receive(&self, peer: NodeId, datagram: &[u8]) -> bool {
        let Some((&PROBE_TAG, body)) = datagram.split_last() else { return false };
        let now = Instant::now();
        let mut state = self.state.lock();
        let (ids, rest) = body.as_chunks::<8>();
        if let [flags] = rest {
            let State { peers, on_demand, .. } = &mut *state;
            let groups = peers.get_mut(&peer).into_iter().chain(on_demand.get_mut(&peer));
            groups.flatten().for_each(|it| it.receive(*flags, now));
        }
        state.suspect(ids.iter().map(|id| NodeId::from_random(u64::from_be_bytes(*id))), now);
        true
    }

    /// Checks all connections. `before` is the time of the previous check.
    pub(super) fn check(&self, before: Instant, now: Instant) {
        let load = *self.load.lock();
        let mut state = self.state.lock();
        let was_stalled = now.saturating_duration_since(before) > self.config.idle_timeout;
        if was_stalled {
            let State { peers, on_demand, .. } = &mut *state;
            let groups = peers.values_mut().chain(on_demand.values_mut());
            groups.flatten().for_each(|it| it.resumed_at = Some(now));
        }
        self.check_on_demand(&mut state, load, now);
        let suspended = state.peers.values().filter(|monitors| !monitors.iter().any(is_up)).count();
        let spacing = RETRY_SPACING.saturating_mul(u32::try_from(suspended).unwrap_or(u32::MAX));
        let retry_period = spacing.max(self.config.keep_alive / 2).saturating_mul(load.slowdown());
        let round = Round { before, now, load, linger: linger(&self.config), retry_period };
        let was_cut_off = state
            .peers
            .values()
            .flatten()
            .all(|it| it.silence.is_suspect || it.dialler == Dialler::Peer);
        let outcome = self.check_peers(&mut state, &round);
        let is_heard = |it: &Monitor| it.dialler == Dialler::Local && !it.silence.is_waiting();
        if was_stalled || was_cut_off && state.peers.values().flatten().any(is_heard) {
            self.load.lock().record_outage(now);
        }
        state.suspect(outcome.suspects.iter().copied(), now);
        // An overloaded node raises no alarms: they may be false, and cost every node a probe.
        if load.slowdown() == 1 {
            state.alarm(&outcome.suspects);
            let is_due =
                |at: Instant| now.saturating_duration_since(at) >= self.config.idle_timeout;
            if outcome.any_silent && state.last_sweep.is_none_or(is_due) {
                // Probe all peers: the nodes that monitor other failed peers may have failed too.
                state.last_sweep = Some(now);
                let firsts = state.peers.values_mut().filter_map(|monitors| monitors.first_mut());
                firsts.filter(|it| !it.silence.is_waiting()).for_each(|it| it.probe(now));
            }
        }
        if outcome.any_down || outcome.any_resumed {
            let linked = state.peers.iter().filter(|(_, monitors)| is_linked(monitors));
            self.linked.send_replace(linked.map(|(peer, _)| *peer).collect());
        }
        if outcome.any_resumed {
            self.link_up.notify_waiters();
        }
    }

    /// Checks the connections on demand, if that is due.
    fn check_on_demand(&self, state: &mut State, load: Load, now: Instant) {
        let tick = check_interval(&self.config);
        let interval = tick * ON_DEMAND_FACTOR;
        let elapsed = now.saturating_duration_since(*state.last_on_demand_check.get_or_insert(now));
        if elapsed + tick / 2 < interval {
            return;
        }
        state.last_on_demand_check = Some(now);
        // The checks are too far apart to guess when something was sent, so the wait for its answer
        // is counted from now.
        let retry_period = self.config.keep_alive.saturating_mul(load.slowdown());
        let round = Round { before: now, now, load, linger: linger(&self.config), retry_period };
        let mut any_resumed = false;
        state.on_demand.retain(|_, monitors| {
            monitors.retain(|it| it.connection.close_reason().is_none());
            for monitor in &mut *monitors {
                monitor.silence.discount_stall(elapsed.saturating_sub(interval + tick));
                any_resumed |= monitor.check(&round, None) == Some(Change::Resumed);
            }
            !monitors.is_empty()
        });
        if any_resumed {
            self.link_up.notify_waiters();
        }
    }

    fn check_peers(&self, state: &mut State, round: &Round) -> CheckOutcome {
        let interval = check_interval(&self.config);
        let mut outcome = CheckOutcome::default();
        let stall = round.now.saturating_duration_since(round.before).saturating_sub(interval * 2);
        // Allow for timer jitter, which would otherwise postpone a probe by a whole check.
        let fast_period = self.config.keep_alive.saturating_sub(interval / 2);
        let fast_period = fast_period.saturating_mul(round.load.slowdown());
        let ring = state.peers.range(self.local_id..).chain(state.peers.range(..self.local_id));
        let mut ring = ring.filter(|(_, monitors)| monitors.iter().any(is_up)).map(|(id, _)| *id);
        let probed: Vec<NodeId> = ring.by_ref().take(MONITORED_PEERS).collect();
        // All other links together get about as many probes as the successors.
        let factor = u32::try_from(ring.count() / MONITORED_PEERS + 1).unwrap_or(KEEP_ALIVE_FACTOR);
        let slow_period = fast_period.saturating_mul(factor);
        state.peers.retain(|peer, monitors| {
            let is_probed = probed.contains(peer);
            let period = if is_probed { fast_period } else { slow_period };
            let is_heard = monitors.iter().any(|it| it.hears_peer(round.now, period));
            let mut period =
                Some(if is_heard { slow_period.max(fast_period * HEARD_FACTOR) } else { period });
            let mut is_back = false;
            monitors.retain_mut(|monitor| {
                monitor.silence.discount_stall(stall);
                if let Some(reason) = monitor.connection.close_reason() {
                    // Other nodes may have missed the close, or the restart at the peer's address.
                    if is_probed && reason != ConnectionError::LocallyClosed {
                        outcome.suspects.insert(*peer);
                    }
                    outcome.any_down = true;
                    return false;
                }
                let period = period.take_if(|_| is_up(monitor));
                let was_listening =
                    mem::replace(&mut monitor.is_listening, is_heard && period.is_some());
                let change = monitor.check(round, period);
                if was_listening && !is_heard {
                    // The peer's last packet has come up to one check before it was noticed.
                    monitor.silence.backdate(interval);
                }
                match change {
                    None => {}
                    Some(Change::Suspected) => {
                        outcome.suspects.insert(*peer);
                        outcome.any_silent = true;
                    }
                    Some(Change::Suspended) => {
                        tracing::debug!(%peer, "suspending the connection of a silent peer");
                        outcome.any_down = true;
                    }
                    Some(Change::Resumed) => is_back = true,
                }
                true
            });
            if is_back {
                outcome.any_resumed = true;
                monitors.iter_mut().filter(|it| !is_up(it)).for_each(|it| it.probe(round.now));
            }
            !monitors.is_empty()
        });
        outcome
    }
}

fn is_up(monitor: &Monitor) -> bool {
    !monitor.health.is_suspended()
}

fn is_linked(monitors: &[Monitor]) -> bool {
    let has = |side| monitors.iter().any(|it| it.dialler == side && is_up(it));
    has(Dialler::Local) && has(Dialler::Peer)
}

impl State {
    fn insert(&mut self, peer: NodeId, monitor: Monitor) {
        let group =
            if monitor.health.is_on_demand() { &mut self.on_demand } else { &mut self.peers };
        let monitors = group.entry(peer).or_default();
        monitors
            .insert(if monitor.dialler == Dialler::Local { 0 } else { monitors.len() }, monitor);
    }

    fn suspect(&mut self, peers: impl Iterator<Item = NodeId>, now: Instant) {
        for peer in peers {
            for monitor in self.peers.get_mut(&peer).into_iter().flatten() {
                if monitor.silence.suspect(now) {
                    monitor.probe(now);
                }
            }
        }
    }

    /// Sends the ids of `suspects` to all peers that are not suspect themselves.
    fn alarm(&self, suspects: &BTreeSet<NodeId>) {
        let ids: Vec<NodeId> = suspects.iter().copied().collect();
        for chunk in ids.chunks(DATAGRAM_MAX / 8) {
            let mut alarm = BytesMut::new();
            chunk.iter().for_each(|id| alarm.put_u64(id.as_u64()));
            alarm.put_u8(PROBE_TAG);
            let alarm = alarm.freeze();
            let firsts = self.peers.values().filter_map(|monitors| monitors.first());
            firsts.filter(|it| !it.silence.is_suspect).for_each(|it| it.send(alarm.clone()));
        }
    }
}
