//! The status of a node and its cluster, as data for `/status`, `/readyz` and `/metrics`.
//!
//! Monitoring reads this JSON, so fields are added but never renamed. Invariants: ids are 13
//! hexadecimal digits, as in logs; a [`State`] other than `Ready` has a reason.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use quorate_base::ids::{Label, NodeId};
#[doc(inline)]
pub use quorate_cluster::StoreStatus;
use serde::{Deserialize, Serialize, Serializer};

#[doc(inline)]
pub use crate::node::monitoring::meter::CLASSES;

/// A snapshot of a node's state and its view of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// This node.
    pub node: NodeStatus,
    /// The node's cluster.
    pub cluster: ClusterStatus,
    /// This node's Raft state.
    pub raft: RaftStatus,
    /// Log replication to observers, with this node as the source or the receiver.
    pub follow: FollowStatus,
    /// The voters, sorted by id.
    #[serde(serialize_with = "texts")]
    pub voters: Vec<NodeId>,
    /// All known members, including this node, sorted by id.
    pub members: Vec<MemberStatus>,
    /// The pub/sub peer streams of each other node, sorted by id.
    pub lanes: Vec<PeerStreamStatus>,
    /// This node's subscribers, with their queues and losses.
    pub subscribers: SubscribersStatus,
    /// The number of open sessions in the replicated state.
    pub sessions: u64,
    /// The number of keys, fields, members and counter shares bound to sessions.
    pub bound: u64,
    /// The number of clients in the cluster that are blocked on a list.
    pub waiting: u64,
    /// The voter manager's last decision, or `None` if this node is not the leader.
    pub manager: Option<ManagerStatus>,
    /// The requests that this node has answered.
    pub requests: RequestsStatus,
    /// The messages that this node has published and delivered.
    pub messages: MessagesStatus,
    /// Key counts over all databases, by `TYPE` name.
    pub keys: BTreeMap<&'static str, u64>,
    /// The verdict on the cluster.
    pub health: HealthStatus,
    /// The warnings and critical notices of `health` as plain texts, without those that other nodes
    /// report about themselves.
    pub problems: Vec<String>,
    /// The estimated size of the state in bytes, computed identically on all nodes.
    pub state_bytes: u64,
    /// The limit of `state_bytes`, or `None` until the cluster has agreed on one.
    pub state_max_bytes: Option<u64>,
    /// Whether a write at the limit would find a key to evict.
    pub state_is_evictable: bool,
    /// The number of evictions that this node has applied since it started.
    pub evicted_keys: u64,
    /// How many members of each kind this node knows.
    pub counts: Counts,
    /// The fleet's store, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreStatus>,
}

/// A node's verdict on its cluster, which the status page and the operator's commands show.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HealthStatus {
    /// The severity of the first notice.
    pub severity: Severity,
    /// What an operator should know, the worst first. A healthy cluster has one notice, which says
    /// so.
    pub notices: Vec<Notice>,
}

/// How urgent a [`Notice`] is, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Severity {
    /// There is nothing to report.
    #[default]
    Ok,
    /// It is worth knowing, but may be intended or brief. It does not count as a problem.
    Note,
    /// The cluster serves, but needs attention.
    Warning,
    /// Calls fail, or data is at risk.
    Critical,
}

/// One finding of a [`HealthStatus`]. The wording can change between releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Notice {
    /// How urgent it is.
    pub severity: Severity,
    /// What it is about: `service`, `margin`, `process`, `state`, `node` or `summary`.
    pub subject: &'static str,
    /// A headline.
    pub title: String,
    /// What is known about it, in sentences.
    pub cause: String,
    /// What to do with this cluster's settings. It may be empty.
    pub remedy: String,
}

/// What has become of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ProcessState {
    /// It has not caught up with the cluster yet.
    Starting,
    /// It is a member, and answers.
    Running,
    /// Its node runs, but the program's event loop is blocked.
    Stalled,
    /// It is shutting down cleanly.
    Leaving,
    /// It has shut down cleanly.
    Left,
    /// It does not answer, and has not been removed yet.
    Silent,
    /// It has crashed or was killed, as its lock file proves.
    Died,
    /// It stopped answering, and was removed.
    Gone,
}

impl ProcessState {
    pub(crate) const fn is_up(self) -> bool {
        matches!(self, Self::Starting | Self::Running | Self::Stalled | Self::Leaving)
    }

    pub(crate) const fn has_crashed(self) -> bool {
        matches!(self, Self::Died | Self::Gone)
    }
}

/// The numbers of members, as seen by this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Counts {
    /// All known members, alive or not.
    pub members: usize,
    /// The members that are believed to be alive.
    pub alive: usize,
    /// The members with a session and a copy.
    pub replicas: usize,
    /// The replicas that are believed to be alive.
    pub replicas_alive: usize,
    /// The members with a session and no copy.
    pub light: usize,
    /// The light nodes attached to this gateway.
    pub served: usize,
}

/// Counters for the requests answered since the node started, excluding blocking commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RequestsStatus {
    /// The total number of requests.
    pub count: u64,
    /// The number of requests that failed or had an unknown outcome.
    pub failed: u64,
    /// The total duration of all requests, in microseconds.
    pub micros: u64,
    /// Counts per duration bucket of [`CLASSES`], plus one for slower requests.
    pub classes: Vec<u64>,
}

/// Message counters since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MessagesStatus {
    /// Reliable messages published on this node.
    pub published: u64,
    /// Unreliable messages published on this node.
    pub unreliable: u64,
    /// Messages delivered to this node's subscriptions.
    pub delivered: u64,
}

/// The voter manager's last decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ManagerStatus {
    /// The chosen step and its reason.
    pub decision: String,
    /// The time of the decision, in Unix milliseconds by the leader's clock.
    pub at_ms: u64,
}

/// The identity and state of the local node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's id.
    #[serde(serialize_with = "text")]
    pub id: NodeId,
    /// The node's human-readable name.
    pub name: String,
    /// The node's advertised address.
    pub address: SocketAddr,
    /// The node's lifecycle state.
    pub state: State,
    /// The reason why the node is not ready, if it is not.
    pub reason: Option<String>,
    /// The certificate's expiry in Unix milliseconds, or `None` if it is derived from a secret.
    pub certificate_expires_ms: Option<u64>,
    /// How long the embedding program has been stalled, or `None` if it is running.
    pub stalled_ms: Option<u64>,
    /// Whether the node has a copy of the state. Otherwise it is a light node.
    pub copy: bool,
    /// The replica through which a light node sends its calls.
    #[serde(serialize_with = "maybe_text")]
    pub gateway: Option<NodeId>,
}

/// A node's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Bootstrapping or searching for a cluster.
    Joining,
    /// In a cluster, and not yet up to date.
    Syncing,
    /// Up to date, in contact with a leader, and serving.
    Ready,
    /// There is no leader: no writes, no linearizable reads.
    Halted,
    /// Leaving the cluster.
    Leaving,
}

/// The cluster that the node is in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The cluster's name.
    pub id: Label,
    /// Increases whenever survivors re-form the cluster. Zero until this node joins.
    pub epoch: u64,
    /// The id of the cluster's current formation, or `None` until this node joins.
    pub formation: Option<String>,
    /// The reason for the last re-formation, if this process performed it.
    pub origin: Option<String>,
    /// The cluster's feature level, as applied on this node.
    pub level: u16,
    /// The highest feature level that this node supports.
    pub level_supported: u16,
    /// When the level will rise, or why it cannot. `None` if this node is not the leader.
    pub level_outlook: Option<String>,
    /// The shared settings in effect, by their keys in `[cluster]`.
    pub settings: BTreeMap<&'static str, String>,
    /// The values in this node's configuration that are not in effect.
    pub settings_overridden: BTreeMap<&'static str, String>,
}

/// A node's Raft state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RaftStatus {
    /// This node's role.
    pub role: Role,
    /// The leader, if there is one.
    #[serde(serialize_with = "maybe_text")]
    pub leader: Option<NodeId>,
    /// The Raft term.
    pub term: u64,
    /// The index of the last entry that this node has applied.
    pub applied: u64,
    /// The index of the last entry in this node's log.
    pub last_log: u64,
    /// The term of the last log entry.
    pub last_log_term: u64,
    /// The number of log entries not yet applied.
    pub lag: u64,
    /// The number of log entries in memory.
    pub log_entries: u64,
    /// The total size of the log entries in memory.
    pub log_bytes: u64,
}

/// The state of replication to observers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FollowStatus {
    /// The node that this observer follows. `None` for a voter, or while searching for a source.
    #[serde(serialize_with = "maybe_text")]
    pub source: Option<NodeId>,
    /// The number of entries that the source has reported committed and this node has not applied.
    pub lag_entries: u64,
    /// Milliseconds since this node learned of the oldest unapplied entry.
    pub lag_ms: u64,
    /// The median delay from an entry's timestamp to its application here, over the last 1024
    /// frames. Includes the clock skew between the leader and this node.
    pub delay_median_ms: u64,
    /// The 99th percentile of the same delay.
    pub delay_p99_ms: u64,
    /// The number of snapshot chunks received, about 1 MiB each.
    pub snapshot_chunks: u64,
    /// The number of observers that follow this node.
    pub feeds: u64,
}

/// Counters for the streams to and from one peer, since the outgoing stream was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PeerStreamStatus {
    /// The other node.
    #[serde(serialize_with = "text")]
    pub peer: NodeId,
    /// Whether the outgoing stream is connected. If not, messages are queued.
    pub up: bool,
    /// Bytes queued for the peer.
    pub queued_bytes: u64,
    /// Messages dropped because the peer's queue was full.
    pub dropped: u64,
    /// Messages sent to the peer.
    pub sent: u64,
    /// Bytes sent to the peer, including framing.
    pub sent_bytes: u64,
    /// Messages not sent because the peer has no subscriber for their channel.
    pub withheld: u64,
    /// Channels that the peer has asked this node not to send.
    pub prunes_held: u64,
    /// Channels that this node has asked the peer not to send.
    pub prunes_made: u64,
    /// Requests from this node to resume pruned channels.
    pub grafts: u64,
    /// The number of times the outgoing stream was reopened.
    pub reconnects: u64,
    /// Messages received from the peer.
    pub received: u64,
    /// Messages from the peer that are known to be lost.
    pub missed: u64,
    /// Unreliable messages sent to the peer. The counters above exclude unreliable messages.
    pub unreliable_sent: u64,
    /// Unreliable messages not sent because the link was down or congested.
    pub unreliable_unsent: u64,
    /// Unreliable messages received from the peer, excluding stale ones.
    pub unreliable_received: u64,
    /// Unreliable messages from the peer that have not arrived.
    pub unreliable_missing: u64,
    /// Unreliable messages dropped because a newer one of their channel arrived first.
    pub unreliable_stale: u64,
}

/// Totals over a node's subscribers, both Redis clients and embedded ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SubscribersStatus {
    /// The number of subscribers.
    pub count: u64,
    /// The number of subscriptions.
    pub subscriptions: u64,
    /// The number of queued messages.
    pub queued: u64,
    /// Queued bytes, including overhead. A shared payload counts once per subscriber.
    pub queued_bytes: u64,
    /// Messages lost by slow subscribers since the node started.
    pub lost_slow: u64,
    /// Messages reported lost on links, counted once per subscriber.
    pub lost_link: u64,
    /// The number of reports that a link lost an unknown number of messages.
    pub lost_uncounted: u64,
    /// Messages replaced by newer ones in latest-only subscriptions.
    pub replaced: u64,
    /// Subscribers disconnected for being too slow.
    pub cut: u64,
}

/// A node's role in consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The voter that orders writes.
    Leader,
    /// A voter other than the leader.
    Follower,
    /// A node without a vote. It replicates the log, unless it is a light node.
    Observer,
}

impl From<quorate_cluster::Role> for Role {
    fn from(role: quorate_cluster::Role) -> Self {
        match role {
            quorate_cluster::Role::Leader => Self::Leader,
            quorate_cluster::Role::Follower => Self::Follower,
            quorate_cluster::Role::Observer => Self::Observer,
        }
    }
}

/// A cluster member, as seen by this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's id.
    #[serde(serialize_with = "text")]
    pub id: NodeId,
    /// The member's human-readable name.
    pub name: String,
    /// The member's advertised address.
    pub address: SocketAddr,
    /// The member's host. Nodes on one host are assumed to fail together.
    pub host: String,
    /// The host's zone, or empty if unknown.
    pub zone: String,
    /// The member's quorate version, or empty unless gossip reports it.
    pub version: String,
    /// Whether the member is believed to be alive.
    pub alive: bool,
    /// What has become of the member's process.
    pub state: ProcessState,
    /// The configured name, or else the process's name in PM2, its pod or its host.
    pub process: String,
    /// The id of the process on its host. Only its gateway knows that of a light node.
    pub pid: Option<u32>,
    /// The member's role, or `None` if it is known only from gossip. Nobody leads during a halt.
    pub role: Option<Role>,
    /// The member's open session, if any.
    pub session: Option<String>,
    /// The number of keys, fields, members and counter shares bound to the session.
    pub bound: u64,
    /// Whether the member has a copy of the state.
    pub copy: bool,
}

fn text<T: fmt::Display, S: Serializer>(id: &T, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(id)
}

fn maybe_text<S: Serializer>(id: &Option<NodeId>, out: S) -> Result<S::Ok, S::Error> {
    match id {
        Some(id) => out.collect_str(id),
        None => out.serialize_none(),
    }
}

fn texts<S: Serializer>(ids: &[NodeId], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(ids.iter().map(NodeId::to_string))
}
