//! Decides what a leader sends to a follower at once, and what it delays to send in a batch.
//!
//! Each message wakes a process, which costs more than the entries in it. `append_stream.rs` sends
//! and keeps time. Invariant: nothing is delayed that a caller at the follower may be waiting for.
//!
//! ```text
//! only says what is committed                        waits for the next entries, which say it too
//! entries in quick succession, for a spare follower  wait, and go as one request: the others are a majority without it
//! entries that a client waits for at the follower    go at once; it commits its own clients' entries itself if the two are a majority
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::Instant;

use super::links::Links;
use super::raft::{LogEntry, LogId, Types};
use super::state::State;
use super::wire::COMMIT_NEXT;
use crate::codec;
use crate::command::Action;
use crate::ids::NodeId;

type Request = AppendEntriesRequest<Types>;

/// How long a request waits for company.
pub(super) const BATCH_DELAY: Duration = Duration::from_millis(1);
/// How many bytes of entries wait together at most.
const BATCH_BYTES_MAX: usize = 64 * 1024;

/// A request that is not sent yet.
struct UnsentRequest {
    request: Request,
    bytes: usize,
    /// It does not wait for company, only for its turn.
    is_due: bool,
}

/// What one follower is about to be sent.
pub(crate) struct Outbox {
    links: Arc<Links>,
    state: Arc<State>,
    follower: NodeId,
    /// Whether the follower knows [`COMMIT_NEXT`].
    can_commit: bool,
    delayed: Option<UnsentRequest>,
    /// Changes when a follower is about to wait for what is committed.
    flushes: watch::Receiver<()>,
    /// The last entry for which a client may wait at the follower, or at a node that it feeds.
    awaited_index: u64,
    /// Up to where the follower knows what is committed.
    sent_commit: u64,
    /// The last entry that the follower was told to commit itself.
    delegated: Option<LogId>,
    /// Whether a majority had the entry that the follower acknowledged last, before it did.
    is_spare: bool,
    /// When entries came last.
    last_entries: Option<Instant>,
}

/// The last entry of the follower's log once it has taken a request.
fn end_of(request: &Request) -> Option<LogId> {
    request.entries.last().map(RaftEntry::log_id).or(request.prev_log_id)
}

impl Outbox {
    pub(crate) fn new(
        links: Arc<Links>,
        state: Arc<State>,
        follower: NodeId,
        can_commit: bool,
    ) -> Self {
        Self {
            flushes: links.commits_wanted(),
            links,
            state,
            follower,
            can_commit,
            delayed: None,
            awaited_index: 0,
            sent_commit: 0,
            delegated: None,
            is_spare: false,
            last_entries: None,
        }
    }

    pub(super) const fn is_holding(&self) -> bool {
        self.delayed.is_some()
    }

    /// Tells whether what is held shall go as soon as it can.
    pub(super) fn is_due(&self) -> bool {
        self.delayed.as_ref().is_some_and(|unsent| unsent.is_due)
    }

    /// Waits until a node is about to wait for what is committed.
    pub(super) async fn flush_requested(&mut self) {
        // The sender lives as long as the links.
        let _changed = self.flushes.changed().await;
    }

    /// Takes the engine's next request. Gives what is to be sent now.
    pub(crate) fn put(&mut self, mut request: Request) -> Option<Request> {
        let is_empty = request.entries.is_empty();
        let is_known = request.leader_commit <= self.delegated && self.delegated.is_some();
        if is_empty && is_known && request.prev_log_id == self.delegated {
            return None;
        }
        let can_delay = is_empty || self.can_delay(&request);
        let may_wait = can_delay && self.has_no_waiters();
        // The later one says all that an earlier one without entries did.
        let earlier = self.delayed.take().filter(|unsent| !unsent.request.entries.is_empty());
        if earlier.is_none() && !may_wait {
            return Some(request);
        }
        let mut bytes = codec::size_of(&request.entries);
        if let Some(mut earlier) = earlier {
            let follows = earlier.request.vote == request.vote
                && end_of(&earlier.request) == request.prev_log_id;
            if !follows || bytes > BATCH_BYTES_MAX {
                self.delayed = Some(UnsentRequest { request, bytes, is_due: true });
                return Some(earlier.request);
            }
            earlier.request.entries.append(&mut request.entries);
            request = Request { leader_commit: request.leader_commit, ..earlier.request };
            bytes = bytes.saturating_add(earlier.bytes);
        }
        if !may_wait || bytes > BATCH_BYTES_MAX {
            return Some(request);
        }
        self.delayed = Some(UnsentRequest { request, bytes, is_due: false });
        None
    }

    /// Gives what is held.
    pub(crate) fn take_delayed(&mut self) -> Option<Request> {
        self.delayed.take().map(|unsent| unsent.request)
    }

    /// Notes that a request is sent, and gives its frames.
    pub(crate) fn frames(&mut self, request: &Request) -> Vec<Bytes> {
        self.flushes.mark_unchanged();
        self.links.record_sent_commit(request);
        self.sent_commit = self.sent_commit.max(request.leader_commit.map_or(0, |id| id.index()));
        let frame = codec::encode(request);
        let Some(last) = request.entries.last().map(RaftEntry::log_id) else {
            return vec![frame];
        };
        if let Some(entry) = request.entries.iter().rfind(|entry| self.is_awaited(entry)) {
            self.awaited_index = entry.index();
        }
        // Reads elsewhere wait for a delegated entry, so only those are delegated that the follower's own clients wait for.
        let is_own = |entry| self.origin(entry) == Some(self.follower);
        let is_urgent = request.entries.iter().any(is_own);
        if is_urgent && last.index() > self.sent_commit && self.delegate(last) {
            (self.sent_commit, self.delegated) = (last.index(), Some(last));
            return vec![COMMIT_NEXT, frame];
        }
        vec![frame]
    }

    /// Notes that the follower has all up to an entry.
    pub(crate) fn record_ack(&mut self, id: LogId) {
        let votes = |node| self.state.votes(node);
        if let Some(earlier) = self.links.acks.record(self.follower, id, votes) {
            self.is_spare = self.voters().is_some_and(|voters| earlier >= voters / 2);
        }
    }

    /// How many nodes vote, if the follower is one of them and no change is under way.
    fn voters(&self) -> Option<usize> {
        self.state.stable_voter_count(self.follower, || self.links.log().membership_index())
    }

    /// Lets the follower commit an entry as soon as it has it, if the entry is on a majority then. On a disk it might not be here yet.
    fn delegate(&self, id: LogId) -> bool {
        let two_are_quorum = self.voters().is_some_and(|voters| voters <= 3);
        let leader_counts =
            !self.links.log().is_durable() && self.state.votes(id.leader_id.node_id);
        self.can_commit && two_are_quorum && leader_counts && self.links.acks.delegate(id)
    }

    /// Tells whether more entries are likely to follow these soon, and the others commit them without this follower.
    fn can_delay(&mut self, request: &Request) -> bool {
        let now = Instant::now();
        let is_burst = self.last_entries.replace(now).is_some_and(|last| now - last <= BATCH_DELAY);
        // The follower that asked for an entry is sent it at once.
        let leader = request.vote.leader_id.node_id;
        let is_forwarded = |entry| self.origin(entry).is_some_and(|node| node != leader);
        let is_spare = || {
            self.is_spare || self.voters() == Some(3) && request.entries.iter().all(is_forwarded)
        };
        is_burst && is_spare() && !request.entries.iter().any(|entry| self.is_awaited(entry))
    }

    /// The node whose clients have asked for an entry.
    fn origin(&self, entry: &LogEntry) -> Option<NodeId> {
        let EntryPayload::Normal(proposal) = &entry.payload else { return None };
        let Action::Batch { session, .. } = &proposal.0.action else { return None };
        self.state.node_of(*session)
    }

    /// Tells whether a client may wait until an entry is applied at the follower, or at a node that
    /// it feeds. A client's write is awaited where it came from, and every voter has a stream of
    /// its own.
    fn is_awaited(&self, entry: &LogEntry) -> bool {
        self.origin(entry).is_none_or(|node| node == self.follower || !self.state.votes(node))
    }

    /// Tells whether no client waits at the follower for what it was sent so far.
    fn has_no_waiters(&self) -> bool {
        self.awaited_index <= self.sent_commit
            && !self.flushes.has_changed().unwrap_or(true)
            && self.state.with(|keyspace| keyspace.waiting() == 0)
    }
}
