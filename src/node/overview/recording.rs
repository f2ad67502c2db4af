//! Turns what this node observes into lines for the status page's list of recent events: joins,
//! exits, leader changes and problems.
//!
//! Invariant: nodes that see the same event give it the same `about`, the key for merging their
//! lists. A node without a copy of the state records only what the replicas cannot see.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId, SessionId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::{Clock, timeouts};
use quorate_cluster::{Consensus, SessionPeer, SessionPeers};
use quorate_data::keyspace::FAILURES_MAX;
use quorate_net::gossip::{Membership, State, View};
use tokio::time::Instant;

use super::history::{History, Identity, Kind};
use super::moves::Move;
use super::process;
use crate::node::Event;
use crate::node::fleet::is_in_memory;
use crate::node::handles::Handles;

fn session_end_key(session: SessionId) -> String {
    format!("end {session}")
}

fn truncated_name(name: &[u8]) -> String {
    String::from_utf8_lossy(name).chars().take(100).collect()
}

pub(super) fn event_text(kind: Kind, name: &str) -> String {
    match kind {
        Kind::Died => format!("{name} died"),
        Kind::Left => format!("{name} left cleanly"),
        Kind::Gone => format!("{name} stopped answering and was removed"),
        Kind::Joined => format!("{name} joined"),
        Kind::Leader | Kind::Votes | Kind::Trouble | Kind::Formed | Kind::Moved => name.to_owned(),
    }
}

/// Returns the sessions in `these` that are not in `those`.
fn difference(these: &SessionPeers, those: &SessionPeers) -> SessionPeers {
    let missing = these.iter().filter(|(session, _)| !those.contains_key(session));
    missing.map(|(session, peer)| (*session, peer.clone())).collect()
}

/// Writes the events that this node observes into its [`History`].
pub(in crate::node) struct Recorder {
    history: History,
    id: NodeId,
    consensus: Consensus,
    membership: Arc<Membership>,
    /// The name of the process behind each session. A node with a data folder keeps its id, so
    /// gossip may already describe its next process when the session ends.
    names: Mutex<OrdMap<SessionId, String>>,
    ready_at: OnceLock<Instant>,
    /// Whether the last halt is among the events, so that its end belongs there too.
    has_open_halt: AtomicBool,
}

impl Recorder {
    pub(in crate::node) fn new(handles: &Handles, clock: Clock) -> Self {
        Self {
            history: History::new(clock),
            id: handles.id,
            consensus: handles.consensus.clone(),
            membership: Arc::clone(&handles.membership),
            names: Mutex::default(),
            ready_at: OnceLock::new(),
            has_open_halt: AtomicBool::new(false),
        }
    }

    pub(in crate::node) const fn history(&self) -> &History {
        &self.history
    }

    /// Records joins and exits whenever this node has a copy.
    pub(super) async fn run(&self) {
        self.ready_at.get_or_init(Instant::now);
        let mut light = self.consensus.watch_light();
        let mut sessions = self.consensus.sessions();
        let mut views = self.membership.changes();
        while light.wait_for(|is_light| !is_light).await.is_ok() {
            let mut known = sessions.borrow_and_update().clone();
            loop {
                self.remember_names(&known);
                tokio::select! {
                    biased;
                    Ok(()) = light.changed() => break,
                    Ok(()) = sessions.changed() => {}
                    Ok(()) = views.changed() => continue,
                    else => return,
                }
                let (ended, begun) = {
                    let open = sessions.borrow_and_update();
                    (difference(&known, &open), difference(&open, &known))
                };
                known.retain(|session, _| !ended.contains_key(session));
                self.record_session_changes(&known, &ended, &begun);
                known.extend(begun);
            }
        }
    }

    fn remember_names(&self, sessions: &SessionPeers) {
        let view = self.membership.view();
        let mut names = self.names.lock();
        names.retain(|session, _| sessions.contains_key(session));
        for (session, peer) in sessions {
            // A process is ready only after it has replaced the session of its predecessor.
            let member =
                view.get(&peer.node).filter(|it| it.alive && it.facts.state == State::Ready);
            if let Some(member) = member {
                names.entry(*session).or_insert_with(|| process::display_name(member));
            }
        }
    }

    fn name_of(&self, node: NodeId) -> String {
        if let Some(member) = self.membership.view().get(&node) {
            return process::display_name(member);
        }
        let sessions = self.consensus.sessions();
        let sessions = sessions.borrow();
        // The page replaces an id by the name in the node's profile.
        let peer = sessions.values().find(|peer| peer.node == node);
        peer.map_or_else(|| node.to_string(), |peer| peer.placement.name.clone())
    }

    /// Records that a process joined or ended. If it announced a leave, the end counts as graceful.
    fn record_process(&self, session: SessionId, peer: &SessionPeer, kind: Kind) {
        let is_join = kind == Kind::Joined;
        let about = if is_join { format!("begin {session}") } else { session_end_key(session) };
        let view = self.membership.view();
        let member = view.get(&peer.node);
        // Hold the lock until the event is recorded. A light node's announcement of its leave is
        // then either seen here, or finds the event and corrects it.
        let profiles = self.history.profiles.lock();
        let profile = profiles.get(&peer.node);
        let is_leaving = member.is_some_and(|it| it.facts.state == State::Leaving)
            || profile.is_some_and(|it| it.is_leaving);
        let kind = if is_leaving && !is_join { Kind::Left } else { kind };
        let name = match member {
            Some(member) if is_join || is_in_memory(&member.facts) => process::display_name(member),
            Some(_) => self.names.lock().get(&session).cloned().unwrap_or_else(|| {
                let has_name = peer.placement.name != peer.node.to_string();
                let placement = &peer.placement;
                if has_name {
                    placement.name.clone()
                } else {
                    format!("the process at {}", placement.address)
                }
            }),
            None => profile.map_or(&peer.placement.name, |it| &it.name).clone(),
        };
        let process = Identity { name, placement: peer.placement.clone(), copy: member.is_some() };
        self.history.record_for(peer.node, kind, about, process);
    }

    /// Corrects recent events from gossip, which lags the log. It supplies a new process's name,
    /// and tells observers that a leave was graceful.
    pub(in crate::node) fn revise_history(&self, view: &View) {
        self.history.revise(|node, kind| {
            let member = view.get(&node.parse().ok()?)?;
            let has_left = kind == Kind::Gone && member.facts.state == State::Leaving;
            let is_same_process = kind == Kind::Joined || is_in_memory(&member.facts);
            let name = is_same_process.then(|| process::display_name(member));
            Some((if has_left { Kind::Left } else { kind }, name))
        });
    }

    pub(in crate::node) fn record_event(&self, event: &Event) {
        let own_name = || self.name_of(self.id);
        let halted_key = format!("halted {}", self.id);
        let trouble = |text: String| {
            self.history.record(Kind::Trouble, format!("trouble {} {text}", self.id), text);
        };
        match event {
            Event::LeaderChanged { .. } | Event::Halted | Event::Resumed
                if self.consensus.is_light() => {}
            Event::LeaderChanged { leader: Some(leader) } => {
                let text = format!("{} became the leader", self.name_of(*leader));
                self.history.record(Kind::Leader, format!("leader {leader}"), text);
            }
            Event::LeaderChanged { leader: None } => {
                let text = "no leader: the voters hold an election".to_owned();
                self.history.record(Kind::Leader, "leader none".to_owned(), text);
            }
            // A newly elected leader looks halted until its first acks arrive.
            Event::Halted if self.history.contains_recent(&format!("leader {}", self.id)) => {}
            // So does a new node, until it has first renewed its session.
            Event::Halted
                if self
                    .ready_at
                    .get()
                    .is_none_or(|at| at.elapsed() < timeouts::RESPONSE_TIMEOUT) => {}
            Event::Halted => {
                self.has_open_halt.store(true, Ordering::Relaxed);
                let text = format!("{} has no leader, and refuses reads and writes", own_name());
                self.history.record(Kind::Trouble, halted_key, text);
            }
            Event::Resumed if !self.has_open_halt.swap(false, Ordering::Relaxed) => {}
            Event::Resumed => trouble(format!("{} has a leader again, and serves", own_name())),
            Event::SessionLost { .. } => {
                trouble(format!("{} stalled or was cut off, and lost its session", own_name()));
            }
            Event::SessionRenewed { restored, lost, .. } => {
                let text = format!("{} is back: {restored} bound entries restored", own_name());
                trouble(match lost.len() {
                    0 => text,
                    count => format!("{text}, and {count} replaced by other processes meanwhile"),
                });
            }
            Event::BoundTaken { .. } | Event::NotificationsLost { .. } | Event::Missed { .. } => {}
        }
    }

    /// Records a problem under `about`, a key that all nodes share.
    pub(in crate::node) fn record_trouble(&self, about: &str, text: String) {
        self.history.record(Kind::Trouble, about.to_owned(), text);
    }

    /// Records that the program runs again, after it was blocked for `time`.
    pub(in crate::node) fn record_stall(&self, time: Duration) {
        let name = self.name_of(self.id);
        let text = format!("{name} stalled for {:.1} s, and runs again", time.as_secs_f64());
        self.record_trouble(&format!("stalled {}", self.id), text);
    }

    /// Records that this node took over `count` claims with a saved state from node `former`.
    pub(in crate::node) fn record_claims_moved(&self, former: u64, count: usize, first: &[u8]) {
        let former = NodeId::from_random(former);
        let local = self.id;
        if former == local {
            return;
        }
        self.history.record_move(Move {
            at_ms: self.history.now().as_millis(),
            node: former.to_string(),
            from: self.name_of(former),
            to: self.name_of(local),
            first: truncated_name(first),
            count: count as u64,
        });
    }

    pub(in crate::node) fn record_given_up(&self, name: &[u8]) {
        let name = truncated_name(name);
        let text = format!(
            "the claim {name} is given up: {FAILURES_MAX} owners in a row ended soon after they got its saved state"
        );
        tracing::warn!("{text}");
        self.record_trouble(&format!("given up {name}"), text);
    }

    /// Records that a process of this host has exited without leaving.
    pub(in crate::node) fn record_death(&self, node: NodeId) {
        let sessions = self.consensus.sessions();
        let found = (sessions.borrow().iter())
            .find_map(|(session, peer)| (peer.node == node).then(|| (*session, peer.clone())));
        if let Some((session, peer)) = found {
            self.record_process(session, &peer, Kind::Died);
        }
    }

    fn record_session_changes(
        &self,
        kept: &SessionPeers,
        ended: &SessionPeers,
        begun: &SessionPeers,
    ) {
        let nodes =
            |peers: &SessionPeers| peers.values().map(|it| it.node).collect::<BTreeSet<_>>();
        let old = nodes(ended);
        let new = nodes(begun);
        let mut staying = &old & &new;
        let others = kept.values().map(|it| it.node);
        staying.extend(others.filter(|node| old.contains(node) || new.contains(node)));
        // Skip a process that only replaced its session after a stall. It records that itself.
        // A node outside gossip is light, so it has no data folder.
        let view = self.membership.view();
        let is_same_process = |peer: &SessionPeer| {
            staying.contains(&peer.node)
                && view.get(&peer.node).is_none_or(|it| is_in_memory(&it.facts))
        };
        for (session, peer) in ended {
            if is_same_process(peer) || self.history.contains(&session_end_key(*session)) {
                continue;
            }
            // A node with a data folder keeps its id, so the announcement may be its predecessor's.
            let has_left = self.consensus.has_left(peer.node) && !self.history.has_leave(peer.node);
            let kind = if has_left { Kind::Left } else { Kind::Gone };
            self.record_process(*session, peer, kind);
        }
        for (session, peer) in begun {
            if !is_same_process(peer) {
                self.record_process(*session, peer, Kind::Joined);
            }
        }
    }

    pub(in crate::node) fn record_formation(&self, formation: FormationId) {
        if self.consensus.is_light() {
            return;
        }
        let why =
            self.consensus.status().origin.unwrap_or_else(|| "another node began it".to_owned());
        let text = format!("the cluster continues in epoch {}: {why}", formation.epoch);
        self.history.record(Kind::Formed, format!("formation {formation}"), text);
    }
}
