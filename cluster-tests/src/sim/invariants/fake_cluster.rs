//! A fake three-node cluster that feeds handcrafted events to the invariants, for their tests.
//!
//! Each event is checked by all rules, and the call returns the names of the violated ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate::ids::{FormationId, NodeId, Placement, SessionId};
use quorate::time::Timestamp;
use quorate_cluster::test_hook::{Applied, Ballot, Deed, Logged, Mark, Opened, Seen, TestHook};
use quorate_data::command::{Action, Entry};
use quorate_data::keyspace::Event;

use super::Invariants;

pub(super) const SESSION_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn node(host: u64) -> NodeId {
    NodeId::from_random(host)
}

pub(super) fn mark(index: u64, term: u64, leader: u64) -> Mark {
    Mark { term, leader: node(leader), index }
}

pub(super) fn ballot(term: u64, candidate: u64, is_elected: bool) -> Ballot {
    Ballot { term, node: node(candidate), is_elected }
}

pub(super) fn entry(index: u64, term: u64, leader: u64) -> Logged {
    Logged { mark: mark(index, term, leader), digest: index * 31 + term, voters: None }
}

fn applied_action(index: u64, action: Action, event: Event, revision: (u64, u64)) -> Applied {
    let at = Timestamp::from_millis(1_000 + index);
    let payload = Arc::new(Entry { at, action });
    let deed = Deed { entry: payload, event, is_due: false, replies: 5, now: at, revision };
    Applied { logged: entry(index, 1, 1), deed: Some(deed) }
}

/// Returns an applied entry without effect.
pub(super) fn applied(index: u64, term: u64, leader: u64) -> Applied {
    let tick = applied_action(index, Action::Tick, Event::Nothing, (0, 0));
    Applied { logged: entry(index, term, leader), ..tick }
}

/// Returns an applied entry that opens node 1's session.
pub(super) fn open_session(index: u64) -> Applied {
    let placement = Placement::new("a", "10.0.0.1:1".parse().expect("an address"));
    let (node, session) = (node(1), SessionId(index));
    let action = Action::Open { nonce: 9, node, placement };
    let event = Event::Opened { session, node, nonce: 9, replaced: None };
    applied_action(index, action, event, (1, 1))
}

/// A batch that got replies.
pub(super) fn batch(index: u64, session: u64, serial: u64, revision: (u64, u64)) -> Applied {
    let session = SessionId(session);
    let requests: Arc<[_]> = Arc::new([]);
    let action = Action::Batch { session, serial, acknowledged: 0, requests };
    let event = Event::Replied { session, serial, replies: Arc::new([]) };
    applied_action(index, action, event, revision)
}

/// Returns an applied entry that expires node 1's session, about `after` since the last batch.
pub(super) fn expires(index: u64, session: u64, after: Duration) -> Applied {
    let (session, node) = (SessionId(session), node(1));
    let event = Event::Expired { session, node };
    let mut applied = applied_action(index, Action::Expire { session }, event, (2, 2));
    if let Some(deed) = &mut applied.deed {
        let at = deed.now.saturating_add(after);
        deed.now = at;
        deed.entry = Arc::new(Entry { at, ..Entry::clone(&deed.entry) });
    }
    applied
}

/// Three voters, numbered 1 to 3, each with one uncommitted entry.
#[derive(Debug)]
pub(super) struct FakeCluster {
    invariants: Invariants,
    witnesses: Vec<Arc<dyn TestHook>>,
    starts: u64,
}

impl FakeCluster {
    pub(super) fn new() -> Self {
        let mut sim =
            Self { invariants: Invariants::new(SESSION_TIMEOUT), witnesses: Vec::new(), starts: 1 };
        for host in 0..=3 {
            sim.witnesses.push(sim.invariants.witnesses().open(host, 1));
        }
        for host in 1..=3 {
            let entries = Vec::new();
            let (vote, committed, snapshot, purged) = (None, None, None, None);
            let node = node(host as u64);
            let opened = Opened { node, vote, committed, snapshot, purged, entries };
            sim.emit(host, Seen::Opened(Box::new(opened)));
            sim.emit(host, Seen::Formation(FormationId::first(1)));
            let voters =
                Some(vec![(1..=3).map(super::fake_cluster::node).collect::<BTreeSet<_>>()]);
            // Install the voters through a snapshot so that the log stays empty.
            let installed = quorate_cluster::test_hook::Installed {
                last: None,
                voters,
                digest: 0,
                now: Timestamp::ZERO,
                revision: 0,
                sessions: Vec::new(),
            };
            sim.emit(host, Seen::Installed(Box::new(installed)));
            sim.write(host, &[entry(0, 0, 1)]);
        }
        sim
    }

    /// Creates a cluster in which node 1 has opened session 0 and applied its serial 1.
    pub(super) fn with_a_session() -> Self {
        let mut sim = Self::new();
        for host in 1..=3 {
            let entries: Vec<_> = (0..6).map(|index| entry(index, 1, 1)).collect();
            sim.write(host, &entries);
        }
        sim.commit(1, mark(5, 1, 1));
        assert_eq!(sim.apply(1, open_session(0)), [""; 0]);
        assert_eq!(sim.apply(1, batch(1, 0, 1, (1, 2))), [""; 0]);
        sim
    }

    /// Emits an event on `host` and returns the violated invariants.
    pub(super) fn emit(&mut self, host: usize, event: Seen) -> Vec<&'static str> {
        self.witnesses[host].see(event);
        let violations = self.invariants.check_pending(Duration::ZERO);
        violations.into_iter().map(|finding| finding.invariant).collect()
    }

    pub(super) fn kill(&mut self, node: NodeId) {
        self.invariants.facts.record_exit(node);
    }

    /// Makes a node light, and drops its log.
    pub(super) fn demote(&mut self, host: usize) -> Vec<&'static str> {
        self.invariants.facts.light.insert(node(host as u64));
        self.emit(host, Seen::EngineStopped);
        self.emit(host, Seen::Cleared)
    }

    /// Restarts a host with the given recovered state.
    pub(super) fn restart(&mut self, host: usize, opened: Opened) -> Vec<&'static str> {
        self.starts += 1;
        self.witnesses[host] = self.invariants.witnesses().open(host, self.starts);
        let mut violations = self.emit(host, Seen::Opened(Box::new(opened)));
        violations.extend(self.emit(host, Seen::Formation(FormationId::first(1))));
        violations
    }

    pub(super) fn vote(&mut self, host: usize, vote: Ballot) -> Vec<&'static str> {
        self.emit(host, Seen::Voted(vote))
    }

    pub(super) fn append(&mut self, host: usize, entries: &[Logged]) -> Vec<&'static str> {
        self.emit(host, Seen::Appended(entries.to_vec()))
    }

    /// Appends and syncs.
    pub(super) fn write(&mut self, host: usize, entries: &[Logged]) -> Vec<&'static str> {
        let mut violations = self.append(host, entries);
        let last = entries.last().expect("an entry").mark;
        violations.extend(self.emit(host, Seen::Durable(last)));
        violations
    }

    pub(super) fn commit(&mut self, host: usize, upto: Mark) -> Vec<&'static str> {
        self.emit(host, Seen::Committed(upto))
    }

    pub(super) fn apply(&mut self, host: usize, applied: Applied) -> Vec<&'static str> {
        self.emit(host, Seen::Applied(Box::new(applied)))
    }
}
