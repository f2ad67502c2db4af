//! The consensus messages between nodes: calls, answers, and the frames of forwarded batches and
//! snapshots.
//!
//! Invariant: variants are never reordered, because the wire format encodes their index. One that
//! is no longer used keeps its place, and holds [`Retired`].
//!
//! Entries and several calls hold openraft's own types, so each new version of openraft must keep
//! their bytes. Vote requests and the replies to heartbeats have types of their own here, with the
//! bytes that 0.8.0 reads. These lack the engine's hints about a conflict, so a leader finds
//! the end of a follower's log by a binary search.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, TransferLeaderResponse,
    VoteResponse,
};
use quorate_base::ids::{FormationId, NodeId, Placement, SessionId};
use quorate_base::time::Timestamp;
use quorate_data::command::Level;
use quorate_data::command::entry::{SessionRole, Ticket};
use quorate_disk::object_store;
use serde::{Deserialize, Serialize};

use super::budget::Demand;
use super::history::History;
use super::raft::{LogId, SnapshotMeta, Types, Vote};
use super::session_ends::{SessionEnd, SessionEndQuery};
use super::settings::AdoptedSettings;
pub use crate::session::batch::ForwardedBatch;

/// Marker frame before a follower's reply: nothing there waits for other nodes' writes, so it may
/// get them later. Sent only from level 6 on, because older leaders cannot read it.
pub const MAY_LAG: Bytes = Bytes::new();

/// Marker frame: the follower may commit the next request's entries as soon as it has them.
pub const COMMIT_NEXT: Bytes = Bytes::new();

/// The payload of a message that no node sends. It has no values, so such a message cannot be
/// decoded, and is declined like any unknown one.
#[derive(Debug, Serialize, Deserialize)]
pub enum Retired {}

/// An RPC request between nodes.
#[derive(Debug, Serialize, Deserialize)]
pub enum Call {
    Vote(VoteRequest),
    PreVote(VoteRequest),
    /// A heartbeat. Entries use a separate stream.
    Append(AppendEntriesRequest<Types>),
    /// Asks a voter to take over as leader.
    TransferLeader(TransferLeaderRequest<Types>),
    /// Requests a read index. A voter's `vote` counts as confirming the leader.
    ReadIndex {
        node: NodeId,
        vote: Option<Vote>,
    },
    Renew {
        session: SessionId,
    },
    Open {
        nonce: u64,
        node: NodeId,
        placement: Placement,
    },
    /// Asks the leader to replace a stopping node as a voter. `is_end` also ends its session.
    Leave {
        node: NodeId,
        session: Option<SessionId>,
        is_end: bool,
    },
    Promise(Retired),
    /// Cancels a bootstrap and releases its promise.
    Withdraw {
        formation: FormationId,
    },
    /// Asks the leader to advance its term, because the caller was removed with a later vote.
    AdvanceTerm {
        node: NodeId,
        vote: Vote,
    },
    /// Reports that a session's process is proven dead. A durable node may restart with its data.
    Dead {
        session: SessionId,
        is_durable: bool,
    },
    /// Asks where the peer's log ends, after the loss of the leader or the majority.
    Survey,
    /// Requests a promise to stop voting in this formation and to follow `next`.
    Yield {
        to: NodeId,
        next: FormationId,
    },
    /// Announces that the cluster continues as `formation` on `node`.
    Reformed {
        formation: FormationId,
        node: NodeId,
        placement: Placement,
    },
    /// Requests the peer's last vote.
    GivenVote,
    Clock,
    /// Asks whether `node` may make a long entry visible, which it always may. Only 0.8.0 sends
    /// this, and waits for the answer.
    Ready {
        node: NodeId,
        index: u64,
    },
    KillScript,
    Lease(Retired),
    /// Requests the peer's feature levels and configuration. Only a leader sets `support`.
    Describe {
        support: Option<Support>,
    },
    /// Asks the leader to raise the feature level now.
    Raise {
        level: Level,
    },
    /// Requests a promise to take part in this bootstrap and in no other. The peer also adopts the
    /// initiator's settings.
    Bootstrap {
        initiator: NodeId,
        formation: FormationId,
        settings: Box<AdoptedSettings>,
    },
    /// Requests a report, with proofs of death for `about`. The peer first dials `call_back`.
    Probe {
        about: Vec<(NodeId, Placement)>,
        call_back: Option<SocketAddr>,
    },
    /// Asks for an index at which the caller is not a member, so that it can join with an empty
    /// log.
    Return {
        node: NodeId,
    },
    ResumeFromJournal(Retired),
    /// Reports that the leader of `vote` has lost or regained its quorum.
    Quorum {
        vote: Vote,
        is_lost: bool,
    },
    /// Waits until the peer has applied `index`.
    Applied {
        index: u64,
    },
    /// Requests a promise to let the caller, `founder`, continue `from` as `next`. Answered like
    /// `Probe`.
    Resume {
        founder: (NodeId, Placement),
        from: FormationId,
        next: FormationId,
    },
    Recover(Retired),
    /// Asks which role the caller should take. Works across formations.
    Lookup(Lookup),
    Light(LightCall),
    /// Forwards the operator's `recover` to the node with the newest copy.
    RecoverWithReport {
        is_dry_run: bool,
    },
    /// Asks what ended sessions owned; see `session_ends.rs`.
    SessionEnds(SessionEndQuery),
    Permit(Retired),
    /// Asks for a promise not to take the store's head. Only with a store; see
    /// `cluster/store/outage.rs`.
    OutagePromise {
        tenure: FormationId,
        waived: Option<Ticket>,
    },
    /// Waits until all that is committed would survive the loss of a machine; see
    /// `cluster/store/upload_on_demand.rs`.
    Secure {
        may_forward: bool,
    },
    /// Asks the leader for the rest of its permit, and the store's state. Only with a store; see
    /// `cluster/store/member.rs`.
    PermitWithState(Box<PermitRequest>),
    /// Asks a gateway for the store's state.
    StoreState,
}

/// What the leader publishes about the store; see `cluster/store/state.rs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreState {
    pub failure: Option<StoreFailure>,
    pub stored: Stored,
    /// Every write that was acknowledged before this time is stored.
    pub complete_at: Option<Timestamp>,
    /// Whether an operator has let the fleet serve although its key is refused.
    pub ignores_refused_key: bool,
}

/// How far a start from the store would have the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stored {
    /// The leader has no confirmed head with an intact copy.
    #[default]
    Unconfirmed,
    /// Up to this index of this formation.
    UpTo(FormationId, u64),
    /// Counts as `Unconfirmed`. Only 0.8.0 sends it, if its last leader was of an older release.
    Untold,
}

impl Stored {
    /// Returns `true` if the store has this formation's log up to this index.
    pub fn has(self, (formation, index): (FormationId, u64)) -> bool {
        matches!(self, Self::UpTo(stored, end) if stored == formation && end >= index)
    }
}

/// Why the store cannot be used in full.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreFailure {
    pub kind: FailureKind,
    pub text: String,
}

impl StoreFailure {
    pub fn new(kind: FailureKind, text: impl Display) -> Self {
        Self { kind, text: text.to_string() }
    }

    pub fn unusable(text: impl Display) -> Self {
        Self::new(FailureKind::Unusable, text)
    }
}

impl From<&object_store::Error> for StoreFailure {
    fn from(error: &object_store::Error) -> Self {
        let is_refused = error.is_access_refused();
        Self::new(if is_refused { FailureKind::KeyRefused } else { FailureKind::Unusable }, error)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// A request has failed, or the store cannot be used with these settings.
    Unusable,
    /// The store does not accept the credentials.
    KeyRefused,
    /// The stored copy has later writes than the leader's log.
    NewerCopy,
    /// The first snapshot is on its way.
    NoSnapshot,
    /// Old objects cannot be removed, which hinders no upload.
    NotPruned,
}

/// The reply to [`Call::Secure`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// The commit is enough: every majority has two machines.
    Committed,
    /// The node that answers knows of no store.
    NoStore,
    Stored,
    /// The store fails or is slow, for this reason.
    NotStored(String),
    /// The caller should ask again.
    NoLeader,
}

/// A candidate's request for a vote. The engine's own type has other bytes than 0.8.0 reads.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VoteRequest {
    pub vote: Vote,
    pub last_log_id: Option<LogId>,
    /// Whether a leader has asked for this election.
    pub leadership_transfer: bool,
}

impl VoteRequest {
    /// Returns the request for the engine of a node whose last vote is `own_vote`.
    ///
    /// A leadership transfer bypasses the lease promise, if it names the vote that it ends. Only a
    /// request with a newer term does that, so that a stale transfer cannot break the current lease.
    pub fn for_engine(self, own_vote: Option<Vote>) -> openraft::raft::VoteRequest<Types> {
        let Self { vote, last_log_id, leadership_transfer } = self;
        let leadership_transfer_from =
            own_vote.filter(|own| leadership_transfer && vote.leader_id.term > own.leader_id.term);
        openraft::raft::VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}

impl From<openraft::raft::VoteRequest<Types>> for VoteRequest {
    fn from(request: openraft::raft::VoteRequest<Types>) -> Self {
        let leadership_transfer = request.leadership_transfer_from.is_some();
        Self { vote: request.vote, last_log_id: request.last_log_id, leadership_transfer }
    }
}

/// The reply to [`Call::Append`]. The engine's own type cannot be serialized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendResponse {
    Success,
    /// No node sends this.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    /// Returns the engine's result for a request from `prev` to `last`, or `None` if this reply
    /// cannot belong to that request.
    pub(crate) fn for_engine(
        self,
        prev: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<Types>> {
        match self {
            Self::Success => Some(Ok(last)),
            Self::PartialSuccess(id) => (prev..=last).contains(&id).then_some(Ok(id)),
            Self::Conflict => Some(Err(AppendError::Conflict { log_id: prev?, hint: None })),
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

impl From<AppendResult<Types>> for AppendResponse {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// A replica's request for its leader's permit, with its own setting and ticket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PermitRequest {
    pub ticket: Ticket,
    /// The store in the replica's own settings.
    pub setting: Option<String>,
    /// The permit id of its applied state, and whether it has had a permit for that.
    pub permit_id: Option<u64>,
    pub was_granted: bool,
    /// Whether it should get no new ticket.
    pub is_leaving: bool,
    /// Whether an operator has run `recover` there.
    pub is_forced: bool,
    /// The formation and index of the state that the node has brought along from another cluster.
    pub yielded: Option<(FormationId, u64)>,
}

/// The leader's permit, and what it knows of the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PermitReply {
    pub permit_id: Option<u64>,
    pub left: Duration,
    /// Whether the state's ticket list has a ticket of the caller.
    pub is_listed: bool,
    /// This and `failure` repeat the [`StoreState`]. They are not read, but 0.8.0 expects them.
    pub complete_at: Option<Timestamp>,
    pub failure: Option<String>,
    /// Whether the leader is storing the cluster's first snapshot.
    pub is_attaching: bool,
}

/// A call to the leader about light nodes.
#[derive(Debug, Serialize, Deserialize)]
pub enum LightCall {
    Open {
        nonce: u64,
        node: NodeId,
        placement: Placement,
        role: SessionRole,
    },
    /// Renews sessions. The flag of each says whether its next renewal may be late.
    Renew {
        gateway: NodeId,
        sessions: Vec<(SessionId, bool)>,
    },
    SetRole {
        session: SessionId,
        from: SessionRole,
        to: SessionRole,
    },
    /// Asks for a copy, because no replica is in the caller's region.
    Volunteer {
        session: SessionId,
        from: SessionRole,
    },
    /// Asks for an index at which the caller may drop its log.
    Release {
        node: NodeId,
    },
}

/// A node's description of itself when it asks for its role.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lookup {
    pub node: NodeId,
    pub placement: Placement,
    /// The last entry that the node or its machine knows of, or 0.
    pub index: u64,
    /// Whether the node's machine stores a copy of the state, or may have held the newest one.
    pub may_have_copy: bool,
    /// Whether the node can hold a copy of the state.
    pub can_follow: bool,
}

/// The next step for a node outside gossip, in ascending order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Advice {
    /// The other node is searching too.
    None,
    /// Enough nodes gossip, and they have no leader yet.
    Wait,
    /// Become a light node.
    Attach,
    /// Join gossip.
    Follow,
}

/// The answer to a [`Lookup`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Directions {
    pub advice: Advice,
    /// Whether the answering node takes part in gossip.
    pub is_following: bool,
    /// Whether the node or its machine has ever seen a state of this fleet.
    pub knows_state: bool,
    /// The node's cluster, if that has a leader.
    pub cluster: Option<(History, Level)>,
    /// The formations that the node has left most recently.
    pub left: Vec<FormationId>,
    pub gateways: Vec<(NodeId, Placement)>,
    pub demand: Demand,
}

/// Whether all members support a higher feature level.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Support {
    Lacking,
    /// Supported since this cluster time. Zero in a new cluster, which does not wait.
    Since(Timestamp),
}

/// The reply to a [`Call`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Vote(VoteResponse<Types>),
    Append(AppendResponse),
    TransferLeader(TransferLeaderResponse<Types>),
    ReadIndex {
        index: u64,
        at: Timestamp,
    },
    /// The session is open, although the caller may not have applied its entry yet.
    Opened {
        session: SessionId,
    },
    Done,
    /// This node does not lead. Names the leader if known.
    NotLeader {
        leader: Option<(NodeId, Placement)>,
    },
    NoSession,
    Refused {
        reason: String,
    },
    /// A survivor's last log id, whether it has a leader, and whether it has promised to yield.
    Surveyed {
        last: Option<LogId>,
        is_led: bool,
        is_promised: bool,
    },
    GivenVote {
        /// `None` once the node has promised to follow another formation.
        vote: Option<Vote>,
        /// How long the node will refuse other candidates, except in a leadership transfer.
        holds_for: Duration,
    },
    Clock {
        unix: Timestamp,
    },
    Leased(Retired),
    /// See `requests/features/members.rs`.
    Described {
        json: String,
    },
    /// See `cluster/recovery/probe.rs`.
    Probed {
        json: String,
    },
    NothingMore(Retired),
    Recovered(Retired),
    Directed(Box<Directions>),
    /// See `cluster/recovery/manual_recovery.rs`.
    RecoveryReport {
        json: String,
    },
    SessionEnds(Vec<SessionEnd>),
    Permit(Retired),
    /// The process's present ticket, or `None` if it gives no outage promise.
    OutagePromised(Option<Ticket>),
    Secured(Durability),
    PermitWithState(Box<(PermitReply, StoreState)>),
    /// The address of the store that the cluster uses, if any, and its state.
    StoreState(Box<(Option<String>, StoreState)>),
}

/// The leader's last frame on a write stream. It accepted no batch from `refused_from` on.
#[derive(Debug, Serialize, Deserialize)]
pub struct BatchRejection {
    pub refused_from: Option<u64>,
}

/// The first frame of a snapshot's stream; its chunks follow, then the stream ends.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotHeader {
    pub vote: Vote,
    pub meta: SnapshotMeta,
}

/// The receiver's vote once a snapshot is installed or refused.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotDone {
    pub vote: Vote,
}

/// How much load a follower asks a source to accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Urgency {
    /// Accept only within the source's fair share of followers.
    Ordinary,
    /// Accept beyond the fair share.
    Crowded,
    /// Last resort: all other sources have refused.
    Last,
}

/// The only frame that a follower sends to its source.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FollowRequest {
    pub node: NodeId,
    pub applied: Option<LogId>,
    /// A partly received snapshot. Without `applied`, a snapshot at least this new is required.
    pub resume: Option<ResumePoint>,
    pub urgency: Urgency,
}

/// Progress of a snapshot transfer. Encoding is deterministic, so any source with the same snapshot
/// can resume it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumePoint {
    /// The snapshot's last entry.
    pub last: LogId,
    /// Number of chunks received.
    pub chunks: u64,
}

/// A frame from a source to a follower.
#[derive(Debug, Serialize, Deserialize)]
pub enum RelayFrame {
    /// Committed entries.
    Entries(AppendEntriesRequest<Types>),
    /// The source's periodic status. Renews no lease.
    Status(SourceStatus),
    /// Starts a snapshot at chunk `from`.
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
        from: u64,
    },
    Chunk(Bytes),
    SnapshotEnd,
    /// The source refuses the follower, and suggests `others`.
    Refused {
        reason: String,
        others: Vec<(NodeId, Placement)>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceStatus {
    /// The source's applied index.
    pub committed: u64,
    /// The newest vote that the source knows of.
    pub vote: Vote,
    /// Time since the voter at the start of the relay chain heard from a leader.
    pub age_ms: u64,
    /// Number of hops to a voter. Zero for a voter.
    pub depth: u8,
}
