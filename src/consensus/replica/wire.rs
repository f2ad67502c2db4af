//! The consensus messages between nodes: calls, answers, and the frames of forwarded batches and
//! snapshots.
//!
//! Invariant: a variant never changes its position, because the wire format uses the position.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::raft::{LogId, SnapshotMeta, Types, Vote};
use super::settings::AdoptedSettings;
use crate::command::{Level, Request};
use crate::ids::{FormationId, NodeId, Placement, SessionId};
use crate::time::Timestamp;

/// The first version of the protocol that has [`COMMIT_NEXT`].
pub(crate) const DELEGATION_SINCE: u16 = 3;

/// A frame among a leader's AppendEntries: the entries of the next one are committed as soon as the follower has them.
pub(crate) const COMMIT_NEXT: Bytes = Bytes::new();

/// What one node asks of another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Raft's RequestVote.
    Vote(VoteRequest<Types>),
    /// Would you grant this vote?
    PreVote(VoteRequest<Types>),
    /// A heartbeat; entries go by a stream of their own.
    Append(AppendEntriesRequest<Types>),
    /// Take over as leader.
    TransferLeader(TransferLeaderRequest<Types>),
    /// How far must I have applied to answer reads? A voter tells its vote, which is as good as an acknowledgement.
    ReadIndex { node: NodeId, vote: Option<Vote> },
    /// My session lives.
    Renew { session: SessionId },
    /// Open a session for me.
    Open { nonce: u64, node: NodeId, placement: Placement },
    /// I am about to stop, and this is my session: give my vote to others first; end the session at the end.
    Leave { node: NodeId, session: Option<SessionId>, is_end: bool },
    /// Promise to take part in my bootstrap and in no other.
    Promise { initiator: NodeId, formation: FormationId },
    /// That incarnation will not be formed.
    Withdraw { formation: FormationId },
    /// I voted for a later term than yours before I was removed; lead in one beyond it.
    AdvanceTerm { node: NodeId, vote: Vote },
    /// The process of this session is proven dead; a durable one may come back with its data.
    Dead { session: SessionId, is_durable: bool },
    /// The majority is gone, or the leader: what do you have?
    Survey,
    /// Promise not to go on in this incarnation, but to follow the next.
    Yield { to: NodeId, next: FormationId },
    /// The cluster goes on under this incarnation, here.
    Reformed { formation: FormationId, node: NodeId, placement: Placement },
    /// What is the last vote that you gave?
    GivenVote,
    /// What does your wall clock say?
    Clock,
    /// My work on this entry is done, which took long: have you shown yours?
    Ready { node: NodeId, index: u64 },
    /// End the script that you run.
    KillScript,
    /// As `ReadIndex`. Release 0.2.0 asks for a lease with it, and gets none.
    Lease { node: NodeId, vote: Option<Vote> },
    /// What do you support, and how are you configured? A leader tells what it knows of the next feature level.
    Describe { support: Option<Support> },
    /// Raise the feature level now.
    Raise { level: Level },
    /// As `Promise`, and follow my settings.
    Bootstrap { initiator: NodeId, formation: FormationId, settings: Box<AdoptedSettings> },
    /// How is your cluster, and which of these nodes can you prove dead? With `call_back`, dial me there first.
    Probe { about: Vec<(NodeId, Placement)>, call_back: Option<SocketAddr> },
    /// I have left this incarnation once, and have forgotten my votes. From which index on am I no
    /// member of it?
    Return { node: NodeId },
    /// Continue with a journal of your machine. Only release 0.3.0 sends it.
    ResumeLegacy { next: FormationId, beyond: (u64, u64) },
    /// Whether I, who lead under this vote, have lost my quorum.
    Quorum { vote: Vote, is_lost: bool },
    /// Answer when you have applied this entry. From level 3 on.
    Applied { index: u64 },
    /// Promise to let this node continue `from` as `next`, and answer as to a probe.
    Resume { founder: (NodeId, Placement), from: FormationId, next: FormationId },
    /// You have the newest copy: carry out the operator's `recover`.
    Recover,
}

/// Whether all members support a higher feature level.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Support {
    Lacking,
    /// They do since this time of the cluster's clock; zero in a new cluster, which does not wait.
    Since(Timestamp),
}

/// What the other answers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Vote(VoteResponse<Types>),
    Append(AppendEntriesResponse<Types>),
    TransferLeader(TransferLeaderResponse<Types>),
    ReadIndex {
        index: u64,
        at: Timestamp,
    },
    /// The session that was asked for; the entry that opens it may not be applied where it was asked.
    Opened {
        session: SessionId,
    },
    /// Done; also where nothing else is to be said.
    Done,
    /// Ask the leader, if it is known.
    NotLeader {
        leader: Option<(NodeId, Placement)>,
    },
    /// Not a session that is open.
    NoSession,
    /// Not now, or not ever; the reason is for people.
    Refused {
        reason: String,
    },
    /// What a survivor has, and whether it has promised.
    Surveyed {
        last: Option<LogId>,
        is_led: bool,
        is_promised: bool,
    },
    GivenVote {
        /// None once the node has promised to follow another incarnation.
        vote: Option<Vote>,
        /// For so long the node surely votes for no other candidate, unless the one that it voted
        /// for calls for it.
        holds_for: Duration,
    },
    Clock {
        unix: Timestamp,
    },
    /// A read index with a lease. Only release 0.2.0 sends it, to those who ask for one.
    Leased {
        index: u64,
        at: Timestamp,
        holds_for: Duration,
    },
    /// See `requests/features/members.rs`.
    Described {
        json: String,
    },
    /// See `survival/probe.rs`.
    Probed {
        json: String,
    },
    /// No journal here has more.
    NothingMore,
    Recovered {
        before: FormationId,
        formation: FormationId,
        last: u64,
        voters: usize,
    },
}

/// A batch on its way to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ForwardedBatch {
    pub(crate) session: SessionId,
    pub(crate) serial: u64,
    pub(crate) acknowledged: u64,
    pub(crate) requests: Arc<[Request]>,
}

/// Why the leader takes no more batches from a stream: from this serial on they are surely in no log.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BatchRejection {
    pub(crate) refused_from: Option<u64>,
}

/// The first frame of a snapshot's stream; its chunks follow, then the stream ends.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
}

/// The receiver's vote once a snapshot is installed or refused.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotDone {
    pub(crate) vote: Vote,
}

/// How strongly a follower asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Urgency {
    /// As one of its fair share.
    Ordinary,
    /// Every voter has its fair share already.
    Crowded,
    /// All others have refused.
    Last,
}

/// The first frame of a follower: what it has. Nothing else follows from its side.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FollowRequest {
    pub(crate) node: NodeId,
    /// The last entry that it has applied.
    pub(crate) applied: Option<LogId>,
    /// The snapshot of which it has a beginning. Without `applied`, it takes no entries, and no snapshot before this one.
    pub(crate) resume: Option<ResumePoint>,
    pub(crate) urgency: Urgency,
}

/// The beginning of a snapshot. Equal states give equal chunks, so any source that has this snapshot can go on with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResumePoint {
    /// The last entry in it.
    pub(crate) last: LogId,
    /// How many chunks have come.
    pub(crate) chunks: u64,
}

/// What a source sends to a follower.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RelayFrame {
    /// Committed entries.
    Entries(AppendEntriesRequest<Types>),
    /// Nothing new, or this beside it; renews no lease.
    Status(SourceStatus),
    /// A snapshot begins, with the chunk of this number.
    Snapshot { vote: Vote, meta: SnapshotMeta, from: u64 },
    /// Its next chunk.
    Chunk(Bytes),
    /// That was the last one.
    SnapshotEnd,
    /// Not from here; ask these.
    Refused { reason: String, others: Vec<(NodeId, Placement)> },
}

/// How a source is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SourceStatus {
    /// What it has committed and applied.
    pub(crate) committed: u64,
    /// The newest vote that it knows of.
    pub(crate) vote: Vote,
    /// How long ago it, or the voter at the beginning of its chain, has heard of a leader.
    pub(crate) age_ms: u64,
    /// How many nodes stand between it and a voter, itself included; zero for a voter.
    pub(crate) depth: u8,
}
