//! The inputs of the recovery's state machine, which does no I/O itself: this node's present
//! condition, and what gossip, DNS and the seed addresses show about the other nodes.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_raft::replica::history::History;
use serde::{Deserialize, Serialize};

use crate::store::request::Waiting;

/// The node at the time of an event.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Facts {
    pub(crate) history: History,
    pub(crate) voters: BTreeSet<NodeId>,
    /// Whether the node has any log entries or applied state.
    pub(crate) has_entries: bool,
    /// Whether it has applied state of its formation.
    pub(crate) is_member: bool,
    /// Whether it is a replica by its session in that state.
    pub(crate) is_current: bool,
    /// Whether it hears a leader that has a quorum.
    pub(crate) is_led: bool,
    pub(crate) is_light: bool,
    /// Whether it is light, and its gateway has lately reported a leader.
    pub(crate) is_led_by_gateway: bool,
    /// Whether it gossips and follows the log.
    pub(crate) is_following: bool,
    pub(crate) awaits_snapshot: bool,
    pub(crate) is_durable: bool,
    /// Whether it is handing over in order to leave.
    pub(crate) is_departing: bool,
    /// Whether it is ending its session in order to leave.
    pub(crate) is_retired: bool,
    /// Whether the feature level is so high that every manual recovery marks its formation.
    pub(crate) marks_recoveries: bool,
    /// The node and the formation in whose favour this node has stopped voting.
    pub(crate) promised: Option<(NodeId, FormationId)>,
    pub(crate) election_max: Duration,
    /// The factor by which a large fleet spaces out its polls.
    pub(crate) pace: u32,
    /// The factor by which a process that is starved of CPU stretches its timeouts.
    pub(crate) slowdown: u32,
    pub(crate) unix_millis: u64,
    pub(crate) store: StoreFacts,
}

/// The node's relation to the fleet's store.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreFacts {
    /// The store that the node uses, if any.
    pub(crate) address: Option<String>,
    /// Whether the node's own setting names a store.
    pub(crate) is_configured: bool,
    /// Whether the node's state names one.
    pub(crate) is_attached: bool,
    pub(crate) has_outage_promise: bool,
    pub(crate) waiting: Waiting,
    /// Why the store cannot be used.
    pub(crate) failure: Option<String>,
}

impl Facts {
    pub(crate) const fn formation(&self) -> FormationId {
        self.history.formation
    }

    pub(crate) const fn has_leader(&self) -> bool {
        self.is_member && self.is_led
    }
}

/// Another node that gossip reports as alive.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The node's id.
    pub node: NodeId,
    /// The node's address and location.
    pub placement: Placement,
    /// The node's formation, if any.
    pub formation: Option<FormationId>,
    /// Whether the node is waiting to bootstrap a cluster. Other nodes join later.
    pub is_forming: bool,
}

/// When another node came, compared with this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seniority {
    /// It was a member when this node came.
    Older,
    /// Both were starting when they met.
    Equal,
    /// It came when this node was ready.
    Newer,
}

/// How this node has met another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    pub node: NodeId,
    pub seniority: Seniority,
    /// Whether both have a named deployment, and the names differ.
    pub is_other_deployment: bool,
}

/// What the DNS name among the seeds shows. Without `listed`, nothing follows from it.
#[derive(Clone, Debug, Default)]
pub struct DnsView {
    /// The addresses that are listed together with this node's, and that one.
    pub listed: Vec<IpAddr>,
    /// The addresses that are no longer listed, each with the time since its listing began.
    pub dropped: Vec<(IpAddr, Duration)>,
    /// Those of them whose listing a cache may have hidden, or that were never listed.
    pub unseen: Vec<IpAddr>,
    /// The seeds at which a node may run that this one cannot ask.
    pub silent: Vec<SocketAddr>,
    /// The silent nodes that have lately joined this one, or that it has lately joined.
    pub arrivals: Vec<Arrival>,
    /// Whether the URL lets a minority continue outside a deploy too.
    pub is_trusted_alone: bool,
    /// Whether this node has stood still, and has had no leader since.
    pub was_suspended: bool,
}

impl DnsView {
    /// How old an answer from a cache may be.
    pub const CACHE_TIME_MAX: Duration = Duration::from_secs(30);
}

/// Where among the seeds a fleet may be serving out of reach.
#[derive(Clone, Debug, Default)]
pub struct SeedView {
    /// Whether each address has answered without naming a leader, or has long been silent.
    pub is_settled: bool,
    /// Whether the user has named the seeds. Otherwise they are whatever the platform lists.
    pub are_from_url: bool,
    /// Whether the platform's name is among them, and trusted.
    pub has_platform_name: bool,
    /// Whether another machine's journal has been known for longer than an acquisition needs.
    pub have_journals_had_time: bool,
    pub silent: Vec<SocketAddr>,
    pub has_failed_lookup: bool,
    pub include_this_machine: bool,
}

impl SeedView {
    /// Returns `true` if the platform lists no silent container at `address`.
    pub(crate) fn rules_out(&self, address: SocketAddr) -> bool {
        self.has_platform_name
            && !self.has_failed_lookup
            && self.silent.iter().all(|it| it.ip() != address.ip())
    }

    /// Returns `true` if no fleet serves at a seed, given the `holders` that the store records.
    ///
    /// A fleet of one machine learns of a successor through the store, so no address counts for it.
    pub(crate) fn hides_no_fleet(&self, holders: &[(NodeId, Placement)]) -> bool {
        let machines: Vec<_> = holders.iter().map(|(_, it)| it.address.ip()).collect();
        let is_one_machine = machines.windows(2).all(|pair| pair[0] == pair[1]);
        let counts = |seed: &SocketAddr| self.are_from_url || machines.contains(&seed.ip());
        let is_clear = !self.has_failed_lookup && !self.silent.iter().any(counts);
        self.is_settled && (is_clear || is_one_machine && !self.are_from_url)
    }
}

/// Discovery results from the seeds and from gossip.
#[derive(Clone, Debug, Default)]
pub struct DiscoveryState {
    /// Whether each seed has answered, or has long been silent.
    pub is_settled: bool,
    pub silent_seeds: Vec<SocketAddr>,
    pub seeds: SeedView,
    pub dns: DnsView,
    /// Nodes without a cluster whose machines have a record of one, with the gossiped index.
    pub stored: OrdMap<NodeId, u64>,
    /// Whether any node, this one included, has gossiped a record of a cluster.
    pub has_seen_record: bool,
    /// Whether the processes of this machine keep journals.
    pub keeps_journals: bool,
    pub may_bootstrap: bool,
    /// Whether the node would begin an empty cluster if all seeds had answered.
    pub awaits_seeds: bool,
}
