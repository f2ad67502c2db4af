//! What a node notes in its history, and in which words.
//!
//! Owns the step from what the node sees to a line for people. Invariant: nodes that see the same thing call it by the same name, by
//! which their histories are made one.

use super::history::Kind;
use crate::consensus::SessionPeers;
use crate::ids::{FormationId, NodeId, SessionId};
use crate::keyspace::FAILURES_MAX;
use crate::node::lifecycle::Phase;
use crate::node::{Event, Node};

fn end_of(session: SessionId) -> String {
    format!("end {session}")
}

/// The name of a claim, short enough for a line.
fn shown(name: &[u8]) -> String {
    String::from_utf8_lossy(name).chars().take(100).collect()
}

impl Node {
    fn name_of(&self, node: NodeId) -> String {
        let view = self.0.membership.view();
        let known = view.get(&node).map(|member| member.facts.name.clone());
        known.filter(|name| !name.is_empty()).unwrap_or_else(|| node.to_string())
    }

    /// Notes what the application is told.
    pub(in crate::node) fn note_event(&self, event: &Event) {
        let own = || self.name_of(self.0.id);
        let halted = format!("halted {}", self.0.id);
        let trouble = |text: String| {
            self.0.history.note(Kind::Trouble, format!("trouble {} {text}", self.0.id), text);
        };
        match event {
            Event::LeaderChanged { leader: Some(leader) } => {
                let text = format!("{} leads", self.name_of(*leader));
                self.0.history.note(Kind::Leader, format!("leader {leader}"), text);
            }
            Event::LeaderChanged { leader: None } => {
                let text = "no leader: the voters elect one".to_owned();
                self.0.history.note(Kind::Leader, "leader none".to_owned(), text);
            }
            // A leader that has just been elected waits for its first answers.
            Event::Halted if self.0.history.has_just(&format!("leader {}", self.0.id)) => {}
            Event::Halted => {
                let text = format!("{} hears of no leader: it refuses writes", own());
                self.0.history.note(Kind::Trouble, halted, text);
            }
            Event::Resumed if !self.0.history.has(&halted) => {}
            Event::Resumed => trouble(format!("{} hears of a leader again", own())),
            Event::SessionLost { .. } => {
                trouble(format!("{} was silent for too long and lost its session", own()));
            }
            Event::SessionRenewed { restored, lost, .. } => {
                let lost = lost.len();
                trouble(format!(
                    "{} is back: {restored} bound entries are restored, {lost} are not",
                    own()
                ));
            }
            Event::BoundTaken { .. } | Event::NotificationsLost { .. } | Event::Missed { .. } => {}
        }
    }

    /// Notes trouble that all nodes see, and that they call `about`.
    pub(in crate::node) fn note_trouble(&self, about: &str, text: String) {
        self.0.history.note(Kind::Trouble, about.to_owned(), text);
    }

    /// Notes that so many claims with a saved state came from the node with the id `former`.
    pub(in crate::node) fn note_moved(&self, former: u64, count: usize, first: &[u8]) {
        let (former, own) = (NodeId::from_random(former), self.0.id);
        if former == own {
            return;
        }
        let more = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
        let (from, to) = (self.name_of(former), self.name_of(own));
        let text = format!("{}{more} moved from {from} to {to}", shown(first));
        self.0.history.note(Kind::Moved, format!("moved {own} {text}"), text);
    }

    /// Notes that the saved state of a claim was dropped.
    pub(in crate::node) fn note_given_up(&self, name: &[u8]) {
        let name = shown(name);
        let text = format!(
            "the saved state of {name} is given up: {FAILURES_MAX} owners in a row ended soon after they got it"
        );
        tracing::warn!("{text}");
        self.note_trouble(&format!("given up {name}"), text);
    }

    /// Notes that a process of this host has ended without leaving.
    pub(in crate::node) fn note_death(&self, node: NodeId) {
        let sessions = self.0.consensus.sessions().borrow().clone();
        let Some((session, peer)) = sessions.iter().find(|(_, peer)| peer.node == node) else {
            return;
        };
        let text = format!("{} died: its process ended without leaving", peer.placement.name);
        self.0.history.note(Kind::Died, end_of(*session), text);
    }

    /// Notes who came and went between two looks at the sessions. What this node catches up with at its start is old.
    pub(in crate::node) fn note_sessions(&self, before: &SessionPeers, now: &SessionPeers) {
        if self.phase() != Phase::Ready {
            return;
        }
        for (session, peer) in before.iter().filter(|(session, _)| !now.contains_key(session)) {
            let about = end_of(*session);
            if self.0.history.has(&about) {
                continue;
            }
            let name = &peer.placement.name;
            if self.0.consensus.has_left(peer.node) {
                self.0.history.note(Kind::Left, about, format!("{name} left"));
            } else {
                let text = format!("{name} is gone: its session has ended");
                self.0.history.note(Kind::Gone, about, text);
            }
        }
        for (session, peer) in now.iter().filter(|(session, _)| !before.contains_key(session)) {
            let text = format!("{} joined", peer.placement.name);
            self.0.history.note(Kind::Joined, format!("begin {session}"), text);
        }
    }

    /// Notes that the cluster goes on in another formation than before.
    pub(in crate::node) fn note_formation(&self, formation: FormationId) {
        let why = self.0.consensus.status().origin.unwrap_or_else(|| "by another node".to_owned());
        let text = format!("the cluster was formed anew, epoch {}: {why}", formation.epoch);
        self.0.history.note(Kind::Formed, format!("formation {formation}"), text);
    }
}
