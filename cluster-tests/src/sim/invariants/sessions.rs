//! Sessions: a serial is applied once, a retry gets the same replies, and a closed session has no
//! effect.
//!
//! Source: Raft dissertation, section 6.3; our checklist, A4 and D3. Each applied entry is compared
//! with a small model, built only from entries and snapshots.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate::ids::{NodeId, SessionId};
use quorate_cluster::test_hook::{Deed, Installed, Mark, Seen};
use quorate_data::command::{Action, Reply};
use quorate_data::keyspace::Event;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// Number of serials per session whose replies are kept.
const REPLIES_MAX: usize = 64;

#[derive(Debug)]
struct Session {
    node: NodeId,
    /// `None` if the session was restored from a snapshot.
    nonce: Option<u64>,
    last: u64,
    replies: VecDeque<(u64, Arc<[Reply]>)>,
}

/// The sessions that one process is expected to have.
#[derive(Debug, Default)]
struct Model(BTreeMap<SessionId, Session>);

/// The model of each node.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeMap<NodeId, Model>);

impl Model {
    fn from_snapshot(installed: &Installed) -> Self {
        let session = |saved: &quorate_cluster::test_hook::SnapshotSession| {
            let (node, last) = (saved.node, saved.serial);
            (saved.session, Session { node, nonce: None, last, replies: VecDeque::new() })
        };
        Self(installed.sessions.iter().map(session).collect())
    }

    /// Applies an entry to the model. Returns an error message if the node's result differs.
    fn apply(&mut self, mark: Mark, deed: &Deed) -> Option<String> {
        match &deed.entry.action {
            Action::Open { nonce, node, .. } => self.open(mark, *node, *nonce, &deed.event),
            // This batch of no session opens that of a light node, or changes a role.
            Action::Batch { session: SessionId(0), serial: 0, .. } => match &deed.event {
                Event::Opened { node, nonce, .. } => self.open(mark, *node, *nonce, &deed.event),
                Event::Nothing => None,
                other => Some(format!("a change of a session was {other:?}")),
            },
            Action::Batch { session, serial, .. } => self.batch(*session, *serial, deed),
            Action::Expire { session } => {
                let node = self.0.remove(session).map(|ended| ended.node);
                let expected =
                    node.map_or(Event::Nothing, |node| Event::Expired { session: *session, node });
                (deed.event != expected)
                    .then(|| format!("ending {session} was {:?}, not {expected:?}", deed.event))
            }
            Action::Tick | Action::SetUnixTime { .. } | Action::Agree(_) | Action::Evict(_) => {
                (deed.event != Event::Nothing).then(|| format!("a tick was {:?}", deed.event))
            }
        }
    }

    fn open(&mut self, mark: Mark, node: NodeId, nonce: u64, event: &Event) -> Option<String> {
        let Event::Opened { session, node: reported, replaced, .. } = event else {
            return Some(format!("opening a session was {event:?}"));
        };
        let existing = self.0.iter().find(|(_, open)| open.node == node);
        let existing = existing.map(|(id, open)| (*id, open.nonce));
        let fresh = SessionId(mark.index);
        let is_right = match existing {
            None => *session == fresh && replaced.is_none(),
            Some((id, Some(known))) if known == nonce => *session == id && replaced.is_none(),
            Some((id, Some(_))) => *session == fresh && *replaced == Some(id),
            Some((id, None)) if *session == id => replaced.is_none(),
            Some((id, None)) => *session == fresh && *replaced == Some(id),
        };
        if let Some(replaced) = replaced {
            self.0.remove(replaced);
        }
        let opened = Session { node, nonce: Some(nonce), last: 0, replies: VecDeque::new() };
        self.0.entry(*session).or_insert(opened).nonce = Some(nonce);
        (!is_right || *reported != node)
            .then(|| format!("node {node} opened {session} for {replaced:?}, and had {existing:?}"))
    }

    fn batch(&mut self, session: SessionId, serial: u64, deed: &Deed) -> Option<String> {
        let event = &deed.event;
        let is_untouched = deed.is_due || deed.revision.0 == deed.revision.1;
        let expect_no_effect = |reason: &str| {
            (!is_untouched).then(|| format!("{session}/{serial} had an effect, though {reason}"))
        };
        let Some(open) = self.0.get_mut(&session) else {
            return match event {
                Event::NoSession { .. } => expect_no_effect("the session is not open"),
                _ => Some(format!("{session}/{serial} was {event:?}; the session is not open")),
            };
        };
        let next = open.last.saturating_add(1);
        if serial > next {
            return match event {
                Event::Gap { .. } => expect_no_effect("one before it is missing"),
                _ => Some(format!("{session}/{serial} was {event:?}, and {next} was next")),
            };
        }
        if serial == next {
            open.last = serial;
            let Event::Replied { replies, .. } = event else {
                return Some(format!("{session}/{serial} was {event:?}, and is new"));
            };
            if replies.iter().any(is_state_mismatch) {
                return Some(format!("{session}/{serial} has a script that ran on another state"));
            }
            open.replies.push_back((serial, Arc::clone(replies)));
            if open.replies.len() > REPLIES_MAX {
                open.replies.pop_front();
            }
            return None;
        }
        let first = open.replies.iter().find(|(known, _)| *known == serial);
        match event {
            Event::Replied { replies, .. } if first.is_some_and(|(_, first)| first != replies) => {
                Some(format!("{session}/{serial} came again and got other replies"))
            }
            Event::Replied { .. } | Event::Stale { .. } => {
                expect_no_effect("it was applied before")
            }
            _ => Some(format!("{session}/{serial} came again and was {event:?}")),
        }
    }
}

/// Returns `true` if a script was rejected because it had run against a different state.
fn is_state_mismatch(reply: &Reply) -> bool {
    match reply {
        Reply::Error(error) => error.to_string().contains("the script ran on another state"),
        Reply::Array(items) => items.iter().any(is_state_mismatch),
        _ => false,
    }
}

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        match &obs.event {
            Seen::Opened(_) => _ = self.0.insert(node, Model::default()),
            event if facts.is_demotion(node, event) => _ = self.0.remove(&node),
            Seen::Installed(installed) => _ = self.0.insert(node, Model::from_snapshot(installed)),
            Seen::Applied(applied) => {
                let Some(deed) = &applied.deed else { return };
                let mark = applied.logged.mark;
                let error = self.0.entry(node).or_default().apply(mark, deed);
                errors.extend(error.map(|error| format!("at {mark} {error}")));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, batch};
    use super::*;

    #[test]
    fn detects_serial_applied_twice() {
        let mut sim = FakeCluster::with_a_session();
        assert_eq!(sim.apply(1, batch(2, 0, 1, (2, 2))), [""; 0]);
        assert_eq!(sim.apply(1, batch(3, 0, 1, (2, 3))), ["sessions"]);
    }

    #[test]
    fn detects_different_replies_to_a_retry() {
        let mut sim = FakeCluster::with_a_session();
        let mut again = batch(2, 0, 1, (2, 2));
        let (session, serial) = (SessionId(0), 1);
        let replies = [Reply::Integer(1)].into();
        again.deed.as_mut().unwrap().event = Event::Replied { session, serial, replies };
        assert_eq!(sim.apply(1, again), ["sessions"]);
    }

    #[test]
    fn detects_batch_without_session() {
        let mut sim = FakeCluster::with_a_session();
        assert_eq!(sim.apply(1, batch(2, 7, 1, (2, 3))), ["sessions"]);
    }

    #[test]
    fn detects_skipped_serial() {
        let mut sim = FakeCluster::with_a_session();
        assert_eq!(sim.apply(1, batch(2, 0, 3, (2, 3))), ["sessions"]);
    }
}
