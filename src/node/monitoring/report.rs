//! The calls that report on a node and its cluster: its status, size and settings, and recent
//! events.
//!
//! The status is put together here from what Raft, gossip, pub/sub and the node's parts report.
//! `status.rs` defines its types.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::Timestamp;
use quorate_data::command::Level;
use quorate_data::command::settings::{Setting, Settings};
use quorate_data::keyspace::Usage;
use quorate_net::pubsub;

use crate::node::Node;
use crate::node::health::{self, Assessment};
use crate::node::lifetime::life::Life;
use crate::node::overview::{self, Happening, NodeAnswer, owners};
use crate::node::peers::members;
use crate::node::status::{
    ClusterStatus, Counts, FollowStatus, ManagerStatus, MessagesStatus, NodeStatus,
    PeerStreamStatus, RaftStatus, State, Status, SubscribersStatus,
};

fn follow_status(raft: &quorate_cluster::Status) -> FollowStatus {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    FollowStatus {
        source: raft.follows,
        lag_entries: raft.lag.entries,
        lag_ms: millis(raft.lag.time),
        delay_median_ms: millis(raft.lag.delay_median),
        delay_p99_ms: millis(raft.lag.delay_p99),
        snapshot_chunks: raft.chunks,
        feeds: u64::try_from(raft.feeds).unwrap_or(u64::MAX),
    }
}

fn peer_stream_status(report: &pubsub::PeerStreamReport) -> PeerStreamStatus {
    let unreliable = report.unreliable;
    PeerStreamStatus {
        peer: report.peer,
        up: report.is_up,
        queued_bytes: report.queued_bytes,
        dropped: report.dropped,
        sent: report.sent,
        sent_bytes: report.sent_bytes,
        withheld: report.withheld,
        prunes_held: report.prunes_held,
        prunes_made: report.prunes_made,
        grafts: report.grafts,
        reconnects: report.reconnects,
        received: report.received,
        missed: report.missed,
        unreliable_sent: unreliable.sent,
        unreliable_unsent: unreliable.unsent,
        unreliable_received: unreliable.received,
        unreliable_missing: unreliable.missing,
        unreliable_stale: unreliable.stale,
    }
}

fn subscribers_status(report: &pubsub::SubscribersReport) -> SubscribersStatus {
    let pubsub::QueueReport { queued, queued_bytes, counters } = report.queues;
    SubscribersStatus {
        count: report.subscribers,
        subscriptions: report.subscriptions,
        queued,
        queued_bytes,
        lost_slow: counters.lost_slow,
        lost_link: counters.lost_link,
        lost_uncounted: counters.lost_uncounted,
        replaced: counters.replaced,
        cut: counters.overflows,
    }
}

const fn messages_status(traffic: pubsub::Traffic) -> MessagesStatus {
    let pubsub::Traffic { published, unreliable, delivered } = traffic;
    MessagesStatus { published, unreliable, delivered }
}

impl Node {
    /// Returns the status of this node and its view of the cluster. Never blocks. The cost grows
    /// with the number of members.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status_with(true)
    }

    /// Returns the JSON of `/status`. Its `members` are empty unless `with_members` is set.
    #[must_use]
    #[doc(hidden)]
    pub fn status_json(&self, with_members: bool) -> String {
        serde_json::to_string(&self.status_with(with_members))
            .expect("all maps in a status have string keys")
    }

    /// Without the members, the status also lacks the streams to light nodes.
    pub(crate) fn status_with(&self, with_members: bool) -> Status {
        let raft = self.consensus().status();
        let served = self.consensus().light_nodes().len();
        let (counts, light) = self.members().with_table(&raft.members, |all| {
            (members::counts(all, served), members::light_nodes(all))
        });
        let mut status = self.status_from(&raft, counts, with_members);
        status.lanes.retain(|stream| with_members || !light.contains(&stream.peer));
        status
    }

    /// Returns the parts of the status that a Redis client can ask for, without judging the health.
    pub(crate) fn brief_status(&self) -> (NodeStatus, quorate_cluster::Status, Counts) {
        let raft = self.consensus().brief_status();
        let counts = self.members().with_table(&raft.members, |all| members::counts(all, 0));
        (self.node_status_from(&raft), raft, counts)
    }

    /// Returns only the part of the status that describes this node.
    pub(crate) fn node_status(&self) -> NodeStatus {
        self.node_status_from(&self.consensus().brief_status())
    }

    pub(in crate::node) fn node_status_from(&self, raft: &quorate_cluster::Status) -> NodeStatus {
        let (state, reason) = self.state(raft);
        let expires = self.0.handles.transport.certificate_expires();
        NodeStatus {
            id: self.id(),
            name: self.0.handles.transport.identity().name.clone(),
            address: self.address(),
            state,
            reason,
            certificate_expires_ms: expires.map(Timestamp::as_millis),
            stalled_ms: self.0.stalls.stalled_ms(),
            copy: !self.consensus().is_light(),
            gateway: self.consensus().gateway().borrow().as_ref().and_then(|peer| peer.id),
        }
    }

    fn status_from(
        &self,
        raft: &quorate_cluster::Status,
        counts: Counts,
        with_members: bool,
    ) -> Status {
        let usage = self.usage();
        let node = self.node_status_from(raft);
        let Assessment { health, problems, processes, .. } = health::assess(self, &node, raft);
        let members = processes.iter().filter(|it| with_members && it.is_member);
        Status {
            node,
            cluster: self.cluster_status(raft),
            raft: RaftStatus {
                role: raft.role.into(),
                leader: raft.leader,
                term: raft.term,
                applied: raft.applied,
                last_log: raft.last_log,
                last_log_term: raft.last_log_term,
                lag: raft.last_log.saturating_sub(raft.applied),
                log_entries: raft.log.0 as u64,
                log_bytes: raft.log.1 as u64,
            },
            follow: follow_status(raft),
            voters: raft.voters.clone(),
            members: members.map(|it| it.member_status(raft)).collect(),
            lanes: self.pubsub().peer_stream_report().iter().map(peer_stream_status).collect(),
            subscribers: subscribers_status(&self.pubsub().subscribers_report()),
            sessions: raft.sessions as u64,
            bound: raft.bound.values().map(|count| *count as u64).sum(),
            waiting: raft.waiting as u64,
            manager: raft.decision.as_ref().map(|last| ManagerStatus {
                decision: last.text.clone(),
                at_ms: last.at.as_millis(),
            }),
            requests: self.0.latencies.read(),
            messages: messages_status(self.pubsub().traffic()),
            keys: self.consensus().kinds().into_iter().map(|(k, n)| (k, n as u64)).collect(),
            health,
            problems,
            state_bytes: usage.used,
            state_max_bytes: usage.limit,
            state_is_evictable: self.consensus().is_evictable(),
            evicted_keys: self.consensus().evicted_keys(),
            counts,
            store: self.consensus().store_status(),
        }
    }

    fn cluster_status(&self, raft: &quorate_cluster::Status) -> ClusterStatus {
        let config = &self.config().cluster;
        let formation = self.consensus().formation();
        let settings = self.settings();
        let configured = config.shared();
        ClusterStatus {
            id: config.id.clone(),
            epoch: formation.map_or(0, |formation| formation.epoch),
            formation: formation.map(|f| f.to_string()),
            origin: raft.origin.clone(),
            level: self.level().number(),
            level_supported: config.supported_level().number(),
            level_outlook: self.consensus().level_outlook(),
            settings: Setting::all().map(|it| (it.name(), settings.show(it))).collect(),
            settings_overridden: configured
                .differences(settings)
                .map(|it| (it.name(), configured.show(it)))
                .collect(),
        }
    }

    fn state(&self, raft: &quorate_cluster::Status) -> (State, Option<String>) {
        let plain = |reason: &str| Some(reason.to_owned());
        let with_causes = |reason: &str| {
            let problems = self.fleet().problems().into_iter().take(3);
            let mut causes: Vec<_> = [reason.to_owned()].into_iter().chain(problems).collect();
            if causes.len() == 1 {
                causes.extend(self.0.handles.transport.refusal());
            }
            Some(causes.join("; "))
        };
        let stuck = self.consensus().stuck_reason();
        match self.life().current() {
            Life::Joining(_) => {
                (State::Joining, stuck.or_else(|| with_causes("in no cluster yet")))
            }
            Life::Syncing(_) => {
                // A node cannot catch up with a halted cluster, so report the halt and its remedy.
                let halted = stuck.or_else(|| raft.halted.clone());
                (State::Syncing, halted.or_else(|| with_causes("catching up with the cluster")))
            }
            Life::Failed { reason, was_ready: false } => (State::Joining, Some(reason)),
            Life::Failed { reason, was_ready: true } => (State::Halted, Some(reason)),
            Life::HandingOver | Life::Leaving | Life::Left { .. } => {
                (State::Leaving, plain("leaving"))
            }
            Life::Ready | Life::Draining if stuck.is_some() => (State::Halted, stuck),
            Life::Ready | Life::Draining if self.consensus().is_between_clusters() => {
                (State::Syncing, with_causes("taking the state of the cluster that goes on"))
            }
            Life::Ready | Life::Draining if raft.halted.is_some() => {
                (State::Halted, raft.halted.clone())
            }
            Life::Ready | Life::Draining if raft.leader.is_none() => {
                (State::Halted, plain("no leader is known"))
            }
            // Raft remembers its leader for a while, but calls already fail.
            Life::Ready | Life::Draining
                if !self.consensus().has_leader() && self.quorum().quorum_error().is_some() =>
            {
                (State::Halted, plain("no majority of the voters answers"))
            }
            Life::Ready | Life::Draining if raft.session.is_none() => {
                (State::Syncing, plain("opening another session"))
            }
            Life::Ready | Life::Draining => (State::Ready, None),
        }
    }

    /// Returns the size and limit of the state as applied on this node. On a light node, the size
    /// may be some seconds old. Never blocks.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.consensus().usage()
    }

    /// Returns the cluster's shared settings, which may differ from [`Node::config`]. `QUORATE.SET`
    /// changes them.
    #[must_use]
    #[doc(hidden)]
    pub fn settings(&self) -> Settings {
        self.consensus().settings()
    }

    /// Returns the cluster's feature level as applied on this node. `QUORATE.UPGRADE` raises it.
    #[must_use]
    #[doc(hidden)]
    pub fn level(&self) -> Level {
        self.consensus().level()
    }

    /// Returns `true` if this node has a copy of the state, and `false` if it is a light node.
    #[must_use]
    pub fn has_copy(&self) -> bool {
        !self.consensus().is_light()
    }

    /// Makes this node keep a copy of the state from now on, as with `copy=always`. A light node
    /// fetches it in the background. Returns `false` with `copy=never` or too little memory.
    ///
    /// A light node has the same API and guarantees as a replica, but each of its reads costs a
    /// round trip. `quorate::node::config::Url` lists the features that need a copy.
    pub fn keep_copy(&self) -> bool {
        self.consensus().keep_copy()
    }

    pub(crate) fn key_max(&self) -> usize {
        self.settings().count(Setting::KeyMax)
    }

    /// Collects a report from every replica and up to 100 light nodes, within about a second.
    /// Costs one request and about 1 KiB per node.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn reports(&self) -> Vec<NodeAnswer> {
        overview::reports_of(self, None).await
    }

    /// Returns the recent cluster events known to the replicas that reply, newest first.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn history(&self) -> Vec<Happening> {
        self.0.overview.history_entries().await.into_iter().map(|entry| entry.happening).collect()
    }

    /// Counts the bound parts of a key (itself, fields or members) by owner name.
    #[must_use]
    pub(crate) fn owners_of_key(&self, database: u8, key: &[u8]) -> BTreeMap<String, usize> {
        owners::of_key(self.consensus(), self.members(), database, key)
    }

    /// Returns the owner name of each bound field or member of a key.
    #[must_use]
    #[doc(hidden)]
    pub fn owners_of_elements(&self, database: u8, key: &[u8]) -> BTreeMap<Bytes, String> {
        owners::names_of_elements(self.consensus(), database, key)
    }
}
