//! Asks each member which feature level it supports and how it is configured.
//!
//! Combines the answers, and logs no entry. Invariant: a member that does not answer counts as
//! supporting nothing above [`Level::MINIMUM`].

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_base::ids::{NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_base::time::Timestamp;
use quorate_data::command::Level;
use quorate_data::command::cluster::Capacity;
use quorate_data::command::settings::Settings;
use serde::{Deserialize, Serialize};

use crate::replica::budget::{Budget, Demand};
use crate::replica::settings::AdoptedSettings;
use crate::replica::wire::{Answer, Call, Support};
use crate::requests::shared::Requests;

/// How long a node may take to describe itself, dialling included.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const LISTED_NODES_MAX: usize = 8;

/// A node's capabilities and configuration. Sent as JSON, so later releases can add fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Description {
    release: String,
    supported: Level,
    allowed: Level,
    wait: Duration,
    since: Option<Timestamp>,
    configured: Settings,
    capacity: Capacity,
    budget: Budget,
    followed: AdoptedSettings,
    demand: Demand,
    /// Whether the node has yet to receive the state.
    is_empty: bool,
}

impl Requests {
    pub fn replicas_on_this_machine(&self) -> usize {
        let sessions = self.replica.state.replicas();
        let host = &self.replica.placement.host;
        sessions.borrow().values().filter(|it| it.placement.host == *host).count()
    }

    pub fn own_capacity(&self) -> u64 {
        self.replica.local.budget.state_max(self.replicas_on_this_machine())
    }

    pub fn demand(&self) -> Demand {
        let (used, shared) = self.replica.state.with(|it| (it.usage().used, it.shared()));
        // The agreed capacity may exceed this node's own, for example after a restore.
        let capacity = shared.map_or(0, |it| it.capacity.state_max).min(self.own_capacity());
        Demand { used, capacity }
    }

    fn description(&self) -> Description {
        let local = &self.replica.local;
        let is_empty = self.replica.state.applied_index() == 0;
        Description {
            demand: self.demand(),
            is_empty,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            supported: local.supported,
            allowed: local.allowed,
            wait: local.level_wait,
            since: *self.features.since.lock(),
            configured: local.configured,
            capacity: local.capacity,
            budget: local.budget,
            followed: *self.replica.state.settings.borrow(),
        }
    }

    /// Stores the leader's `support`, and returns this node's description.
    pub fn describe(&self, support: Option<Support>) -> Answer {
        match support {
            Some(Support::Since(since)) => self.features.set_since(&self.replica, Some(since)),
            Some(Support::Lacking) => self.features.set_since(&self.replica, None),
            None => {}
        }
        match serde_json::to_string(&self.description()) {
            Ok(json) => Answer::Described { json },
            Err(error) => Answer::Refused { reason: error.to_string() },
        }
    }

    /// Requests a node's description. Returns `None` without a valid reply.
    async fn ask_node(
        &self,
        node: NodeId,
        placement: &Placement,
        support: Option<Support>,
    ) -> Option<Description> {
        if node == self.replica.node {
            return Some(self.description());
        }
        let peer = self.replica.links.peer(node, placement);
        let call = Call::Describe { support };
        let answer = self.replica.links.call_unformed(&peer, &call, CALL_TIMEOUT).await;
        let Ok(Answer::Described { json }) = answer else { return None };
        let description: Description = serde_json::from_str(&json).ok()?;
        let is_valid = description.followed.is_valid() && description.configured.check().is_ok();
        is_valid.then_some(description)
    }

    /// Asks `members` for the cluster's settings and size. Returns the first reply from a node that
    /// has the state, or else any reply.
    pub async fn ask_settings(
        &self,
        members: impl Iterator<Item = (NodeId, &Placement)>,
    ) -> Option<(AdoptedSettings, Demand)> {
        let calls = members.map(|(node, placement)| self.ask_node(node, placement, None));
        let mut calls: FuturesUnordered<_> = calls.collect();
        let mut answer = None;
        while let Some(reply) = calls.next().await {
            let Some(description) = reply else { continue };
            answer = Some((description.followed, description.demand));
            if !description.is_empty {
                break;
            }
        }
        answer
    }

    /// All nodes that apply the log: the replicas with a session, and those in the Raft group.
    pub fn members(&self) -> BTreeMap<NodeId, Placement> {
        let membership = self.replica.membership();
        let sessions = self.replica.state.replicas().borrow().clone();
        let in_group = membership.nodes().map(|(node, placement)| (*node, placement.clone()));
        in_group
            .chain(sessions.into_values().map(|peer| (peer.node, peer.placement)))
            .chain([(self.replica.node, self.replica.placement.clone())])
            .collect()
    }
}

struct Member {
    name: String,
    host: String,
    has_session: bool,
    has_joined: bool,
    reply: Option<Description>,
}

/// The answers of all members, and of the nodes that are about to join.
pub(super) struct Members(OrdMap<NodeId, Member>);

impl Members {
    pub(super) async fn ask(shared: &Requests, support: Option<Support>) -> Self {
        let members = shared.members();
        let sessions = shared.replica.state.replicas().borrow().clone();
        let mut all: OrdMap<_, _> = shared.features.arriving.lock().iter().cloned().collect();
        all.extend(members.clone());
        let ask = |(node, placement): (&NodeId, &Placement)| {
            let node = *node;
            let placement = placement.clone();
            let has_session =
                node == shared.replica.node || sessions.values().any(|it| it.node == node);
            let has_joined = members.contains_key(&node);
            async move {
                let reply = shared.ask_node(node, &placement, support).await;
                (
                    node,
                    Member {
                        name: placement.name,
                        host: placement.host,
                        has_session,
                        has_joined,
                        reply,
                    },
                )
            }
        };
        let answers = join_all(all.iter().map(ask)).await.into_iter();
        // Gossip lists dead nodes for a while, so ignore non-members that did not reply.
        Self(answers.filter(|(_, it)| it.reply.is_some() || it.has_joined).collect())
    }

    fn answers(&self) -> impl Iterator<Item = &Description> {
        self.0.values().filter_map(|member| member.reply.as_ref())
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    pub(super) fn have_answered(&self) -> bool {
        self.0.values().all(|member| member.reply.is_some())
    }

    /// Returns the highest level that all responding nodes support.
    pub(super) fn supported(&self) -> Level {
        self.answers().map(|reply| reply.supported).fold(Level::NEWEST, Level::min)
    }

    /// Returns the highest level that all responding nodes support and allow.
    pub(super) fn allowed(&self) -> Level {
        self.answers().map(|reply| reply.allowed).fold(self.supported(), Level::min)
    }

    /// Returns the earliest reported time since which all members support a higher level.
    pub(super) fn since(&self) -> Option<Timestamp> {
        self.answers().filter_map(|reply| reply.since).min()
    }

    pub(super) fn wait(&self) -> Duration {
        self.answers().map(|reply| reply.wait).max().unwrap_or_default()
    }

    /// Returns the configuration if it is unanimous. Ignores silent members without a session.
    pub(super) fn configured(&self) -> Option<Settings> {
        let living = self.0.values().filter(|member| member.has_session || member.reply.is_some());
        let mut all = living.map(|member| member.reply.as_ref().map(|reply| reply.configured));
        let first = all.next()??;
        all.all(|other| other == Some(first)).then_some(first)
    }

    /// Returns the minimum capacity of the responding nodes. The memory of a node counts only once
    /// it has joined, because it may be refused.
    pub(super) fn capacity(&self) -> Option<Capacity> {
        let each = self.0.values().filter_map(|Member { host, has_joined, reply, .. }| {
            let nodes = self.0.values().filter(|it| it.has_joined && it.host == *host).count();
            let reply = reply.as_ref()?;
            let state_max = if *has_joined { reply.budget.state_max(nodes) } else { u64::MAX };
            Some(Capacity { state_max, ..reply.capacity })
        });
        each.reduce(Capacity::intersect)
    }

    /// Fails with a list of the members that block `level`, if any.
    pub(super) fn check_level(&self, level: Level) -> Result<(), String> {
        let obstacle = |Member { name, reply, .. }: &Member| match reply {
            // Every release that can still connect supports the minimum.
            None => (level > Level::MINIMUM).then(|| format!("node {name} does not answer")),
            Some(reply) if reply.supported < level => {
                Some(format!("node {name} is too old (quorate {})", reply.release))
            }
            Some(reply) if reply.allowed < level => {
                Some(format!("node {name} has cluster.feature_level_max = {}", reply.allowed))
            }
            Some(_) => None,
        };
        let mut obstacles: Vec<_> = self.0.values().filter_map(obstacle).collect();
        if obstacles.len() > LISTED_NODES_MAX {
            let more = obstacles.split_off(LISTED_NODES_MAX).len();
            obstacles.push(format!("and {more} more"));
        }
        if obstacles.is_empty() { Ok(()) } else { Err(obstacles.join(", ")) }
    }
}
