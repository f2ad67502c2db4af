//! Builds the node's status from the reports of its modules.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lifecycle::Phase;
use super::status::{
    ClusterStatus, FollowStatus, ManagerStatus, MemberStatus, MessagesStatus, NodeStatus,
    PeerStreamStatus, RaftStatus, Role, State, Status, SubscribersStatus,
};
use super::{Error, Node};
use crate::command::settings::Setting;
use crate::ids::NodeId;
use crate::time::Timestamp;
use crate::{consensus, membership, pubsub};

fn follow_status(raft: &consensus::Status) -> FollowStatus {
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
    /// Returns the status of this node and its view of the cluster. Cheap, and never blocks.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = self.0.consensus.status();
        let (state, reason) = self.state(&raft);
        let name = self.0.transport.identity().name.clone();
        let expires = self.0.transport.certificate_expires();
        let usage = self.usage();
        Status {
            node: NodeStatus {
                id: self.0.id,
                name,
                address: self.address(),
                state,
                reason,
                certificate_expires_ms: expires.map(Timestamp::as_millis),
                stalled_ms: self.stalled_ms(),
            },
            cluster: self.cluster_status(&raft),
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
            follow: follow_status(&raft),
            voters: raft.voters.clone(),
            members: self.members(&raft),
            lanes: self.pubsub().peer_stream_report().iter().map(peer_stream_status).collect(),
            subscribers: subscribers_status(&self.pubsub().subscribers_report()),
            sessions: raft.sessions as u64,
            bound: raft.bound.values().map(|count| *count as u64).sum(),
            waiting: raft.waiting as u64,
            manager: raft.decision.as_ref().map(|last| ManagerStatus {
                decision: last.text.clone(),
                at_ms: last.at.as_millis(),
            }),
            requests: self.0.meter.read(),
            messages: messages_status(self.pubsub().traffic()),
            keys: self.0.consensus.kinds().into_iter().map(|(k, n)| (k, n as u64)).collect(),
            problems: self.problems(),
            state_bytes: usage.used,
            state_max_bytes: usage.limit,
            state_is_evictable: self.0.consensus.is_evictable(),
            evicted_keys: self.0.consensus.evicted_keys(),
        }
    }

    fn cluster_status(&self, raft: &consensus::Status) -> ClusterStatus {
        let (config, formation) = (&self.0.config.cluster, self.0.consensus.formation());
        let (settings, configured) = (self.settings(), config.shared());
        ClusterStatus {
            id: config.id.clone(),
            epoch: formation.map_or(0, |formation| formation.epoch),
            formation: formation.map(|f| f.to_string()),
            origin: raft.origin.clone(),
            level: self.level().number(),
            level_supported: config.supported_level().number(),
            level_outlook: self.0.consensus.level_outlook(),
            settings: Setting::all().map(|it| (it.name(), settings.show(it))).collect(),
            settings_overridden: configured
                .differences(settings)
                .map(|it| (it.name(), configured.show(it)))
                .collect(),
        }
    }

    fn state(&self, raft: &consensus::Status) -> (State, Option<String>) {
        let plain = |reason: &str| Some(reason.to_owned());
        let with_causes = |reason: &str| {
            let problems = self.problems().into_iter().take(3);
            let mut causes: Vec<_> = [reason.to_owned()].into_iter().chain(problems).collect();
            if causes.len() == 1 {
                causes.extend(self.0.transport.refusal());
            }
            Some(causes.join("; "))
        };
        let stuck = self.0.consensus.stuck_reason();
        match self.phase() {
            Phase::Joining => (State::Joining, stuck.or_else(|| with_causes("in no cluster yet"))),
            Phase::Syncing => {
                // A node cannot catch up with a halted cluster, so report the halt and its remedy.
                let halted = stuck.or_else(|| raft.halted.clone());
                (State::Syncing, halted.or_else(|| with_causes("catching up with the cluster")))
            }
            Phase::Ready if stuck.is_some() => (State::Halted, stuck),
            Phase::Leaving => (State::Leaving, plain("leaving")),
            Phase::Ready if self.0.consensus.is_between_clusters() => {
                (State::Syncing, with_causes("taking the state of the cluster that goes on"))
            }
            Phase::Ready if raft.halted.is_some() => (State::Halted, raft.halted.clone()),
            Phase::Ready if raft.leader.is_none() => (State::Halted, plain("no leader is known")),
            Phase::Ready if raft.session.is_none() => {
                (State::Syncing, plain("opening another session"))
            }
            Phase::Ready => (State::Ready, None),
        }
    }

    fn members(&self, raft: &consensus::Status) -> Vec<MemberStatus> {
        let sessions = self.0.consensus.sessions().borrow().clone();
        let has_session = |id: &NodeId| sessions.values().any(|peer| peer.node == *id);
        let role = |id: &NodeId| {
            if raft.leader.as_ref() == Some(id) {
                Some(Role::Leader)
            } else if raft.voters.contains(id) {
                Some(Role::Follower)
            } else {
                (raft.members.contains_key(id) || has_session(id)).then_some(Role::Observer)
            }
        };
        let session = |id: &NodeId| {
            sessions.iter().find(|(_, peer)| peer.node == *id).map(|(session, _)| *session)
        };
        let bound = |id: &NodeId| {
            session(id).and_then(|id| raft.bound.get(&id)).map_or(0, |count| *count as u64)
        };
        let view = self.0.membership.view();
        let gossiped = view.values().map(|member| MemberStatus {
            id: member.id,
            name: member.facts.name.clone(),
            address: member.facts.address,
            host: member.facts.host.clone(),
            zone: member.facts.zone.clone(),
            version: member.facts.version.clone(),
            alive: member.alive && member.facts.state != membership::State::Leaving,
            role: role(&member.id),
            session: session(&member.id).map(|id| id.to_string()),
            bound: bound(&member.id),
        });
        let in_session = sessions.values().map(|peer| (&peer.node, &peer.placement));
        let placements: BTreeMap<_, _> = raft.members.iter().chain(in_session).collect();
        let log_only = placements.into_iter().filter(|(id, _)| !view.contains_key(id));
        let log_only = log_only.map(|(id, placement)| MemberStatus {
            id: *id,
            name: placement.name.clone(),
            address: placement.address,
            host: placement.host.clone(),
            zone: placement.zone.clone(),
            version: String::new(),
            // A node that has just joined has a session before gossip reports it.
            alive: *id == self.0.id || has_session(id),
            role: role(id),
            session: session(id).map(|id| id.to_string()),
            bound: bound(id),
        });
        let mut members: Vec<_> = gossiped.chain(log_only).collect();
        members.sort_by_key(|member| member.id);
        members
    }

    /// Returns [`Error::ClusterDown`] if gossip shows no live majority of voters.
    pub(super) fn quorum_error(&self) -> Option<Error> {
        let voters = self.0.consensus.status().voters;
        let view = self.0.membership.view();
        let is_alive = |id: &NodeId| *id == self.0.id || view.get(id).is_some_and(|m| m.alive);
        let alive = voters.iter().filter(|id| is_alive(id)).count();
        let is_lost = !voters.is_empty() && alive <= voters.len() / 2;
        is_lost.then_some(Error::ClusterDown { alive, voters: voters.len() })
    }
}
