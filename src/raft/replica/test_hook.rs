//! A test hook that reports each vote, append and applied entry as it happens.
//!
//! Uses this crate's own types, so that no other module names the engine. A test hook cannot change
//! anything. Invariant: production has no test hook, and each hook then costs one branch.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use quorate_base::codec;
use quorate_base::ids::{FormationId, NodeId, SessionId};
use quorate_base::time::Timestamp;
use quorate_data::command::Entry;
use quorate_data::keyspace::{Event, Keyspace, Limits, Outcome, Restore};

use super::raft::{LogEntry, LogId, StoredMembership, Vote};

/// A log id: an entry's index and the leader that wrote it. Ordered as Raft compares logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    /// The term of the leader.
    pub term: u64,
    /// The leader.
    pub leader: NodeId,
    /// The index of the entry.
    pub index: u64,
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}@{}", self.term, self.leader, self.index)
    }
}

/// A Raft vote. Ordered as Raft compares votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// The term.
    pub term: u64,
    /// The candidate, or the leader.
    pub node: NodeId,
    /// Whether a quorum is known to have granted the vote.
    pub is_elected: bool,
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.is_elected { "leader" } else { "candidate" };
        write!(f, "{what} {} of term {}", self.node, self.term)
    }
}

/// The voter sets, two during a joint configuration. `None` if no membership is included.
pub type Voters = Option<Vec<BTreeSet<NodeId>>>;

/// An entry in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logged {
    /// The entry's log id.
    pub mark: Mark,
    /// A hash of the whole entry.
    pub digest: u64,
    /// The new voters, if the entry changes the membership.
    pub voters: Voters,
}

/// The contents of a log when it was opened.
#[derive(Clone, Debug)]
pub struct Opened {
    /// The node's id, which a disk preserves across restarts.
    pub node: NodeId,
    /// The vote.
    pub vote: Option<Ballot>,
    /// The last entry known to be committed.
    pub committed: Option<Mark>,
    /// The last entry in the stored snapshot.
    pub snapshot: Option<Mark>,
    /// The last purged entry.
    pub purged: Option<Mark>,
    /// The entries that are not purged.
    pub entries: Vec<Logged>,
}

/// An entry as it was applied.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The entry.
    pub logged: Logged,
    /// The effect on the state. `None` for blank and membership entries.
    pub deed: Option<Deed>,
}

/// An entry's effect on the state.
#[derive(Clone, Debug)]
pub struct Deed {
    /// The entry's payload.
    pub entry: Arc<Entry>,
    /// The result of applying the entry.
    pub event: Event,
    /// Whether expired keys were removed before the entry took effect.
    pub is_due: bool,
    /// A hash of all replies, those to waiting clients included.
    pub replies: u64,
    /// The replicated clock afterwards.
    pub now: Timestamp,
    /// The revision before and afterwards.
    pub revision: (u64, u64),
}

/// A session in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSession {
    /// The session's id.
    pub session: SessionId,
    /// The session's node.
    pub node: NodeId,
    /// The last serial that was applied.
    pub serial: u64,
}

/// An installed snapshot.
#[derive(Clone, Debug)]
pub struct Installed {
    /// The snapshot's last entry.
    pub last: Option<Mark>,
    /// The voters.
    pub voters: Voters,
    /// A hash of the whole state.
    pub digest: u64,
    /// The replicated clock.
    pub now: Timestamp,
    /// The revision.
    pub revision: u64,
    /// The live sessions.
    pub sessions: Vec<SnapshotSession>,
}

/// An event reported to a [`TestHook`].
#[derive(Clone, Debug)]
pub enum Seen {
    /// The process has started and opened its log.
    Opened(Box<Opened>),
    /// The node has entered this formation, or has none if it is [`FormationId::NONE`].
    Formation(FormationId),
    /// The engine has stopped and will be replaced. Uncommitted entries may now be applied, to
    /// start a new formation.
    EngineStopped,
    /// A vote is durable.
    Voted(Ballot),
    /// Entries are in the log, but not yet durable.
    Appended(Vec<Logged>),
    /// The log is durable up to here.
    Durable(Mark),
    /// All entries from this index on were removed.
    Truncated(u64),
    /// All entries up to this one were purged.
    Purged(Mark),
    /// The node knows that all entries up to this one are committed.
    Committed(Mark),
    /// The log was reset to start after this entry, with this vote.
    StartedOver(Mark, Ballot),
    /// The log and the position are forgotten; the state stays readable.
    Cleared,
    /// An entry was applied.
    Applied(Box<Applied>),
    /// A snapshot has replaced the state.
    Installed(Box<Installed>),
    /// A snapshot is built, and durable where there is a disk.
    SnapshotBuilt(Option<Mark>),
    /// The state's hash after this entry, and any inconsistencies found.
    State(Mark, u64, Vec<String>),
}

/// How thoroughly to check the state after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Look {
    /// Skip the check.
    Away,
    /// Hash the state, which encodes all of it.
    Hash,
    /// Also check that a snapshot restores the same state. Costs about twice as much.
    Closely,
}

/// Observes one process. Called synchronously with locks held, so it must be fast and must not call
/// the node.
pub trait TestHook: fmt::Debug + Send + Sync {
    /// Receives an event.
    fn see(&self, seen: Seen);

    /// Returns how thoroughly to check the state after entry `index`.
    fn look(&self, index: u64) -> Look;
}

#[derive(Clone, Debug, Default)]
pub struct TestHookSlot(Arc<OnceLock<Arc<dyn TestHook>>>);

impl TestHookSlot {
    pub fn attach(&self, test_hook: Arc<dyn TestHook>) {
        // Only the first test hook is kept.
        let _late = self.0.set(test_hook);
    }

    pub fn report(&self, event: impl FnOnce() -> Seen) {
        if let Some(test_hook) = self.0.get() {
            test_hook.see(event());
        }
    }

    pub(crate) fn look(&self, index: u64) -> Look {
        self.0.get().map_or(Look::Away, |test_hook| test_hook.look(index))
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.0.get().is_some()
    }
}

pub(crate) fn mark(id: LogId) -> Mark {
    let leader = id.committed_leader_id();
    Mark { term: leader.term, leader: leader.node_id, index: id.index() }
}

pub(crate) const fn ballot(vote: &Vote) -> Ballot {
    let leader = &vote.leader_id;
    Ballot { term: leader.term, node: leader.node_id, is_elected: vote.committed }
}

pub(crate) fn logged(entry: &LogEntry) -> Logged {
    let voters = match &entry.payload {
        EntryPayload::Membership(membership) => Some(membership.get_joint_config().clone()),
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    };
    Logged { mark: mark(entry.log_id()), digest: hash(&codec::encode(entry)), voters }
}

pub(crate) fn deed(
    entry: &Arc<Entry>,
    outcome: &Outcome,
    (before, is_due): (u64, bool),
    keyspace: &Keyspace,
) -> Deed {
    let replied =
        if let Event::Replied { replies, .. } = &outcome.event { &**replies } else { &[] };
    let replies = hash(&codec::encode(&(replied, &outcome.served)));
    Deed {
        entry: Arc::clone(entry),
        event: outcome.event.clone(),
        is_due,
        replies,
        now: keyspace.now(),
        revision: (before, keyspace.revision()),
    }
}

pub(crate) fn installed(
    last: Option<LogId>,
    membership: &StoredMembership,
    keyspace: &Keyspace,
) -> Seen {
    let configs = membership.membership().get_joint_config();
    let sessions = keyspace.sessions().iter().map(|(id, session)| SnapshotSession {
        session: *id,
        node: session.node,
        serial: session.last_serial(),
    });
    Seen::Installed(Box::new(Installed {
        last: last.map(mark),
        voters: (!configs.is_empty()).then(|| configs.clone()),
        digest: keyspace.snapshot().digest(),
        now: keyspace.now(),
        revision: keyspace.revision(),
        sessions: sessions.collect(),
    }))
}

/// Returns the revision before `entry`, and whether keys expire when it is applied.
pub(crate) fn before(keyspace: &Keyspace, entry: &Entry) -> (u64, bool) {
    let is_due = keyspace.next_deadline().is_some_and(|due| due <= keyspace.now().max(entry.at));
    (keyspace.revision(), is_due)
}

/// Hashes and optionally verifies the state after entry `last`.
pub(crate) fn state(last: LogId, look: Look, limits: Limits, keyspace: &Keyspace) -> Seen {
    let snapshot = keyspace.snapshot();
    let digest = snapshot.digest();
    let mut faults = Vec::new();
    if look == Look::Closely {
        let mut restore = Restore::new(limits);
        let fed = snapshot.chunks().try_for_each(|chunk| restore.feed(&chunk));
        match fed.and_then(|()| restore.finish()) {
            Ok(copy) => {
                if copy.snapshot().digest() != digest {
                    faults.push("the state differs from what its snapshot gives".to_owned());
                }
                if copy.next_deadline() != keyspace.next_deadline() {
                    faults.push("the next deadline is not the one of its snapshot".to_owned());
                }
            }
            Err(error) => faults.push(format!("a snapshot of it is refused: {error}")),
        }
        if keyspace.waits_without_session() > 0 {
            faults.push("somebody waits whose session has ended".to_owned());
        }
    }
    Seen::State(mark(last), digest, faults)
}

/// FNV-1a.
fn hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
