//! Records joins, exits, leader changes and problems in the node's history.
//!
//! Invariant: nodes that see the same event give it the same `about`, the key for merging
//! histories.

use super::history::Kind;
use super::moves::Move;
use super::process;
use crate::consensus::{SessionPeer, SessionPeers};
use crate::ids::{FormationId, NodeId, SessionId};
use crate::keyspace::FAILURES_MAX;
use crate::membership::{State, View};
use crate::node::fleet::is_in_memory;
use crate::node::lifecycle::Phase;
use crate::node::{Event, Node};

fn session_end_key(session: SessionId) -> String {
    format!("end {session}")
}

fn truncated_name(name: &[u8]) -> String {
    String::from_utf8_lossy(name).chars().take(100).collect()
}

fn event_text(kind: Kind, name: &str) -> String {
    match kind {
        Kind::Died => format!("{name} died"),
        Kind::Left => format!("{name} left cleanly"),
        Kind::Gone => format!("{name} stopped answering and was removed"),
        Kind::Joined => format!("{name} joined"),
        Kind::Leader | Kind::Votes | Kind::Trouble | Kind::Formed | Kind::Moved => name.to_owned(),
    }
}

impl Node {
    fn name_of(&self, node: NodeId) -> String {
        self.0.membership.view().get(&node).map_or_else(|| node.to_string(), process::display_name)
    }

    /// Records that a process joined or ended. If it announced a leave, the end counts as graceful.
    fn record_process(&self, peer: &SessionPeer, kind: Kind, about: String) {
        let view = self.0.membership.view();
        let member = view.get(&peer.node);
        let is_leaving = member.is_some_and(|it| it.facts.state == State::Leaving);
        let kind = if is_leaving && kind != Kind::Joined { Kind::Left } else { kind };
        let name = member.map_or_else(|| peer.placement.name.clone(), process::display_name);
        self.0.history.record_for(peer.node, kind, about, event_text(kind, &name));
    }

    /// Corrects recent events from gossip, which lags the log. It supplies a new process's name,
    /// and tells observers that a leave was graceful.
    pub(in crate::node) fn revise_history(&self, view: &View) {
        self.0.history.revise(|node, event| {
            let Some(member) = node.parse().ok().and_then(|id| view.get(&id)) else { return false };
            if event.kind == Kind::Gone && member.facts.state == State::Leaving {
                event.kind = Kind::Left;
            }
            let before = std::mem::replace(
                &mut event.text,
                event_text(event.kind, &process::display_name(member)),
            );
            before != event.text
        });
    }

    pub(in crate::node) fn record_event(&self, event: &Event) {
        let own_name = || self.name_of(self.0.id);
        let halted_key = format!("halted {}", self.0.id);
        let trouble = |text: String| {
            self.0.history.record(Kind::Trouble, format!("trouble {} {text}", self.0.id), text);
        };
        match event {
            Event::LeaderChanged { leader: Some(leader) } => {
                let text = format!("{} became the leader", self.name_of(*leader));
                self.0.history.record(Kind::Leader, format!("leader {leader}"), text);
            }
            Event::LeaderChanged { leader: None } => {
                let text = "no leader: the voters hold an election".to_owned();
                self.0.history.record(Kind::Leader, "leader none".to_owned(), text);
            }
            // A newly elected leader looks halted until its first acks arrive.
            Event::Halted if self.0.history.contains_recent(&format!("leader {}", self.0.id)) => {}
            Event::Halted => {
                let text = format!("{} cannot reach a leader and refuses writes", own_name());
                self.0.history.record(Kind::Trouble, halted_key, text);
            }
            Event::Resumed if !self.0.history.contains(&halted_key) => {}
            Event::Resumed => trouble(format!("{} accepts writes again", own_name())),
            Event::SessionLost { .. } => {
                trouble(format!("{} stalled or was cut off, and lost its session", own_name()));
            }
            Event::SessionRenewed { restored, lost, .. } => {
                let lost = lost.len();
                trouble(format!(
                    "{} is back: {restored} bound entries restored, {lost} lost",
                    own_name()
                ));
            }
            Event::BoundTaken { .. } | Event::NotificationsLost { .. } | Event::Missed { .. } => {}
        }
    }

    /// Records a problem under `about`, a key that all nodes share.
    pub(in crate::node) fn record_trouble(&self, about: &str, text: String) {
        self.0.history.record(Kind::Trouble, about.to_owned(), text);
    }

    /// Records that this node took over `count` claims with a saved state from node `former`.
    pub(in crate::node) fn record_claims_moved(&self, former: u64, count: usize, first: &[u8]) {
        let (former, local) = (NodeId::from_random(former), self.0.id);
        if former == local {
            return;
        }
        self.0.history.record_move(Move {
            at_ms: self.0.history.now().as_millis(),
            node: former.to_string(),
            from: self.name_of(former),
            to: self.name_of(local),
            first: truncated_name(first),
            count: count as u64,
        });
    }

    pub(in crate::node) fn record_discarded_state(&self, name: &[u8]) {
        let name = truncated_name(name);
        let text = format!(
            "the saved state of {name} is given up: {FAILURES_MAX} owners in a row ended soon after they got it"
        );
        tracing::warn!("{text}");
        self.record_trouble(&format!("given up {name}"), text);
    }

    /// Records that a process of this host has exited without leaving.
    pub(in crate::node) fn record_death(&self, node: NodeId) {
        let sessions = self.0.consensus.sessions().borrow().clone();
        let Some((session, peer)) = sessions.iter().find(|(_, peer)| peer.node == node) else {
            return;
        };
        self.record_process(peer, Kind::Died, session_end_key(*session));
    }

    /// Records the joins and leaves between two session sets, except during the initial catch-up.
    pub(in crate::node) fn record_session_changes(
        &self,
        before: &SessionPeers,
        after: &SessionPeers,
    ) {
        if self.phase() != Phase::Ready {
            return;
        }
        // Skip a process that only replaced its session after a stall. It records that itself.
        let view = self.0.membership.view();
        let is_same_process = |peer: &SessionPeer| {
            [before, after].iter().all(|all| all.values().any(|it| it.node == peer.node))
                && view.get(&peer.node).is_some_and(|it| is_in_memory(&it.facts))
        };
        for (session, peer) in before.iter().filter(|(session, _)| !after.contains_key(session)) {
            let about = session_end_key(*session);
            if is_same_process(peer) || self.0.history.contains(&about) {
                continue;
            }
            let kind = if self.0.consensus.has_left(peer.node) { Kind::Left } else { Kind::Gone };
            self.record_process(peer, kind, about);
        }
        for (session, peer) in after.iter().filter(|(session, _)| !before.contains_key(session)) {
            if !is_same_process(peer) {
                self.record_process(peer, Kind::Joined, format!("begin {session}"));
            }
        }
    }

    pub(in crate::node) fn record_formation(&self, formation: FormationId) {
        let why =
            self.0.consensus.status().origin.unwrap_or_else(|| "another node began it".to_owned());
        let text = format!("the cluster continues in epoch {}: {why}", formation.epoch);
        self.0.history.record(Kind::Formed, format!("formation {formation}"), text);
    }
}
