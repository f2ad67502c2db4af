//! Decides what a leader sends to a follower at once, and what it delays to send in a batch.
//!
//! Each message wakes a process, which costs more than the entries in it. Data that a client of the
//! follower may be waiting for is never delayed. `append_stream.rs` has the timer.
//!
//! ```text
//! commit index only                    delayed: the next entries carry it too
//! burst, follower not in the majority  delayed, and merged into one request
//! awaited by the follower's clients    sent at once, with the commit delegated if possible
//! ```
//!
//! The leader saves messages in two ways.
//!
//! A *spare* follower gets its entries in groups. A follower is spare if the other voters had
//! formed a majority before its last acknowledgement arrived. Entries that come less than a delay
//! apart are held for up to that time, and then sent to it as one message. If another follower
//! stalls, the spare one takes its place in the majority with that message. The price is that a
//! spare follower is behind, and lacks those writes if both other voters of three die.
//!
//! The delay is `SHORT_DELAY`, or `LONG_DELAY` in a steady burst if the follower reports that it *may
//! lag*. It may not if its callers listen to the writes of other nodes, if it relays the log, or if
//! it would continue alone after the loss of the majority. Its own writes and linearizable reads
//! never wait for either delay.
//!
//! A follower may commit an entry as soon as it arrives, which is called *delegating* the commit.
//! With up to three voters, an entry is on a majority once the leader and one follower have it. A
//! leader without a disk says so together with the entry, and the follower then serves its clients,
//! observers and light nodes without another round trip. From then on, reads at all nodes must wait
//! for this entry, so `Outbox::should_delegate` weighs the gain against that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use quorate_base::codec;
use quorate_base::ids::{NodeId, SessionId};
use quorate_data::command::Action;
use tokio::sync::watch;
use tokio::time::Instant;

use super::links::Links;
use super::raft::{LogEntry, LogId, Types};
use super::state::State;
use super::wire::COMMIT_NEXT;

type Request = AppendEntriesRequest<Types>;

/// Maximum times for which a request is delayed to batch it with later ones.
const SHORT_DELAY: Duration = Duration::from_millis(1);
const LONG_DELAY: Duration = Duration::from_millis(10);
/// After so many requests, each within the long delay of the last, another will probably follow.
const STEADY_BURST_LEN: u32 = 4;
/// With more blocked clients than this, each follower is assumed to have one.
const WAITS_CHECKED_MAX: usize = 16;
const BATCH_BYTES_MAX: usize = 64 * 1024;

struct UnsentRequest {
    request: Request,
    bytes: usize,
    /// Whether to send the request as soon as the stream has capacity.
    is_due: bool,
}

/// Batches the AppendEntries requests for one follower.
pub struct Outbox {
    links: Arc<Links>,
    state: Arc<State>,
    follower: NodeId,
    delayed: Option<UnsentRequest>,
    /// Changes when the follower is about to wait for the commit of this index.
    flushes: watch::Receiver<u64>,
    /// The last index that a client of the follower, or of its observers, may be waiting for.
    awaited_index: u64,
    /// The commit index that the follower knows.
    sent_commit: u64,
    /// The last entry whose commit was delegated to the follower.
    delegated: Option<LogId>,
    /// Whether the follower's last acknowledgement came after a majority already had the entry.
    is_spare: bool,
    /// Whether the follower has reported that it may lag, with its last acknowledgement.
    pub may_lag: bool,
    /// When the engine last supplied entries.
    last_entries: Option<Instant>,
    /// How many requests with entries have each come within the long delay of the one before.
    burst_len: u32,
}

/// Returns the follower's last log id after it accepts `request`.
fn end_of(request: &Request) -> Option<LogId> {
    request.entries.last().map(RaftEntry::log_id).or(request.prev_log_id)
}

fn session_of(entry: &LogEntry) -> Option<SessionId> {
    let EntryPayload::Normal(proposal) = &entry.payload else { return None };
    let Action::Batch { session, .. } = &proposal.0.action else { return None };
    Some(*session)
}

impl Outbox {
    pub fn new(links: Arc<Links>, state: Arc<State>, follower: NodeId) -> Self {
        Self {
            flushes: links.commits_wanted(follower),
            links,
            state,
            follower,
            delayed: None,
            awaited_index: 0,
            sent_commit: 0,
            delegated: None,
            is_spare: false,
            may_lag: false,
            last_entries: None,
            burst_len: 0,
        }
    }

    pub(super) const fn delay(&self) -> Duration {
        if self.lags() { LONG_DELAY } else { SHORT_DELAY }
    }

    const fn lags(&self) -> bool {
        self.may_lag && self.burst_len >= STEADY_BURST_LEN
    }

    pub(super) const fn is_holding(&self) -> bool {
        self.delayed.is_some()
    }

    pub(super) fn is_due(&self) -> bool {
        self.delayed.as_ref().is_some_and(|unsent| unsent.is_due)
    }

    /// Waits until a node needs the commit index.
    pub(super) async fn flush_requested(&mut self) {
        // Cannot fail: `self.links` owns the sender.
        let _changed = self.flushes.changed().await;
    }

    /// Queues the engine's next request, and returns the request to send now, if any.
    pub fn put(&mut self, mut request: Request) -> Option<Request> {
        let is_empty = request.entries.is_empty();
        let is_known = request.leader_commit <= self.delegated && self.delegated.is_some();
        if is_empty && is_known && request.prev_log_id == self.delegated {
            // The follower commits this entry itself, so the request carries nothing new.
            return None;
        }
        let can_delay = is_empty || self.can_delay(&request);
        let may_wait = can_delay && self.has_no_waiters();
        // Any later request supersedes a delayed one without entries.
        let earlier = self.delayed.take().filter(|unsent| !unsent.request.entries.is_empty());
        if earlier.is_none() && !may_wait {
            return Some(request);
        }
        let mut bytes = codec::size_of(&request.entries);
        if let Some(mut earlier) = earlier {
            let follows = earlier.request.vote == request.vote
                && end_of(&earlier.request) == request.prev_log_id;
            if !follows || bytes > BATCH_BYTES_MAX {
                // The two cannot be merged. Keep their order: send the earlier one first.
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

    pub fn take_delayed(&mut self) -> Option<Request> {
        self.delayed.take().map(|unsent| unsent.request)
    }

    /// Marks `request` as sent and returns its encoded frames.
    pub fn frames(&mut self, request: &Request) -> Vec<Bytes> {
        self.awaited_index = self.awaited_index.max(*self.flushes.borrow_and_update());
        self.links.record_sent_commit(request);
        self.sent_commit = self.sent_commit.max(request.leader_commit.map_or(0, |id| id.index()));
        let frame = self.links.large_frame.encode(self.links.formation(), request);
        let Some(last) = request.entries.last().map(RaftEntry::log_id) else {
            return vec![frame];
        };
        // Any entry may serve a blocked client, which the leader forgets before it sends the commit.
        let serves_any = self.may_have_blocked_clients();
        if let Some(entry) = request.entries.iter().rfind(|it| serves_any || self.is_awaited(it)) {
            self.awaited_index = self.awaited_index.max(entry.index());
        }
        if self.should_delegate(request) && last.index() > self.sent_commit && self.delegate(last) {
            (self.sent_commit, self.delegated) = (last.index(), Some(last));
            return vec![COMMIT_NEXT, frame];
        }
        vec![frame]
    }

    pub fn record_ack(&mut self, id: LogId) {
        let votes = |node| self.state.votes(node);
        if let Some(earlier) = self.links.acks.record(self.follower, id, votes) {
            // `earlier` excludes the leader, which completes the majority.
            self.is_spare = self.voters().is_some_and(|voters| earlier >= voters / 2);
        }
    }

    /// Returns the number of voters, if the follower is one and the membership is stable.
    fn voters(&self) -> Option<usize> {
        self.state.stable_voter_count(self.follower, || self.links.log().membership_index())
    }

    /// Returns `true` if the follower should commit `request` on receipt, where that is safe.
    ///
    /// That saves a commit notice with its reply, and a round trip for writers behind the follower.
    /// But all reads wait for a delegated entry. So the leader's own writes, which would get no
    /// faster, are delegated only while nobody reads on its lease. A follower in another region
    /// commits only its own. So does one that lags: it gets the commit index with the next
    /// entries, which spares it a pass through its engine.
    fn should_delegate(&self, request: &Request) -> bool {
        let leader = request.vote.leader_id.node_id;
        let is_near = !self.links.peers.is_far(self.follower);
        let saves_notice = |session| {
            self.state
                .node_of(session)
                .is_some_and(|it| it != leader || !self.links.acks.has_reads())
        };
        request.entries.iter().filter_map(session_of).any(|session| {
            self.replica_of(session) == Some(self.follower)
                || is_near && !self.lags() && saves_notice(session)
        })
    }

    /// Lets the follower commit `id` on receipt, if it and the leader are a majority. A durable
    /// leader never delegates, because it may not have flushed the entry yet.
    fn delegate(&self, id: LogId) -> bool {
        let two_are_quorum = self.voters().is_some_and(|voters| voters <= 3);
        let leader_counts =
            !self.links.log().is_durable() && self.state.votes(id.leader_id.node_id);
        two_are_quorum && leader_counts && self.links.acks.delegate(id)
    }

    /// Returns `true` if more entries are likely soon and these can commit without this follower.
    fn can_delay(&mut self, request: &Request) -> bool {
        let now = Instant::now();
        let pause = self.last_entries.replace(now).map_or(Duration::MAX, |last| now - last);
        self.burst_len = if pause <= LONG_DELAY { self.burst_len.saturating_add(1) } else { 0 };
        let is_burst = pause <= self.delay();
        // With three voters, the leader and the follower that submitted an entry are a majority.
        let leader = request.vote.leader_id.node_id;
        let is_forwarded =
            |entry| self.origin(entry).is_some_and(|node| node != leader && self.state.votes(node));
        let is_spare = || {
            self.is_spare || self.voters() == Some(3) && request.entries.iter().all(is_forwarded)
        };
        is_burst && is_spare() && !request.entries.iter().any(|entry| self.is_awaited(entry))
    }

    /// Returns the replica that has sent `entry` to the leader, and waits to apply it.
    fn origin(&self, entry: &LogEntry) -> Option<NodeId> {
        self.replica_of(session_of(entry)?)
    }

    fn replica_of(&self, session: SessionId) -> Option<NodeId> {
        self.links.source_of(session).or_else(|| self.state.node_of(session))
    }

    /// Returns `true` if a client of the follower or of its observers may be waiting for `entry`.
    /// Other voters have their own streams, and a follower that may lag has no observers.
    fn is_awaited(&self, entry: &LogEntry) -> bool {
        let may_be_observer = |node| !self.may_lag && !self.state.votes(node);
        self.origin(entry).is_none_or(|node| node == self.follower || may_be_observer(node))
    }

    /// Returns `true` if no client of the follower is waiting for entries already sent.
    fn has_no_waiters(&self) -> bool {
        self.awaited_index <= self.sent_commit
            && !self.flushes.has_changed().unwrap_or(true)
            && !self.may_have_blocked_clients()
    }

    fn may_have_blocked_clients(&self) -> bool {
        let sessions: Vec<_> =
            self.state.with(|it| it.waiting_sessions().take(WAITS_CHECKED_MAX + 1).collect());
        // A new leader does not know the gateway of a light node that only waits.
        let is_elsewhere = |session| {
            self.replica_of(session)
                .is_some_and(|node| node != self.follower && self.state.votes(node))
        };
        sessions.len() > WAITS_CHECKED_MAX || !sessions.into_iter().all(is_elsewhere)
    }
}
