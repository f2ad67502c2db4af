//! Derives the view and each member's liveness from chitchat's state and the links, without I/O.
//!
//! ```text
//! unknown ──heartbeats rise──► alive ──no link, and no heartbeat for the timeout──► dead ──dead_grace──► forgotten
//!                                ▲──────────────── heartbeats rise ──────────────────┘
//! ```
//!
//! A link keeps a live node alive without heartbeats, so gossip can idle, but a link alone never
//! makes a node alive. The view lists one instance per node id, and only nodes that have been seen
//! alive and whose facts have arrived.
//!
//! A link counts only if there is a connection in each direction. An idle fleet sends few
//! heartbeats, so a node counts as dead as soon as its link ends (`transport/liveness.rs`). If only
//! the path between two nodes is cut, the heartbeats that other nodes relay bring it back after
//! about 2 s. Above 16 nodes they may not.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use chitchat::{ChitchatId, NodeState};
use quorate_base::ids::NodeId;
use quorate_base::ordered::{ColdSort, OrdMap};
use tokio::time::Instant;

use super::{Config, Facts, Member, SEEDLESS, View};

/// Above this many nodes the fanout is reduced, because each message lists all nodes and each new
/// partner costs two handshakes.
pub(super) const SMALL_FLEET: usize = 16;

/// One run of a node, from its start until it exits.
#[derive(Debug)]
struct Instance {
    id: NodeId,
    facts: Option<Facts>,
    version: u64,
    heartbeat: u64,
    /// Times of the last two heartbeat increases, newest first.
    beats: [Option<Instant>; 2],
    /// Time of the first mention, the last heartbeat or the loss of the link, whichever is latest.
    last_seen: Instant,
    /// Heartbeats are ignored until then, since a dead node's last ones are still being relayed.
    ignore_until: Option<Instant>,
    is_linked: bool,
    /// Whether the node runs, but has switched its gossip off.
    is_withdrawn: bool,
    status: Status,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Unknown,
    Alive,
    Dead(Instant),
}

impl Instance {
    const fn new(id: NodeId, now: Instant) -> Self {
        Self {
            id,
            facts: None,
            version: 0,
            heartbeat: 0,
            beats: [None; 2],
            last_seen: now,
            ignore_until: None,
            is_linked: false,
            is_withdrawn: false,
            status: Status::Unknown,
        }
    }

    fn is_seedless(&self) -> bool {
        !self.is_withdrawn
            && self.facts.as_ref().is_some_and(|facts| facts.others.contains_key(SEEDLESS))
    }

    /// Updates the instance from chitchat's state. Returns `true` if there are new facts.
    fn update(&mut self, state: &NodeState, now: Instant) -> bool {
        let heartbeat = u64::from(state.heartbeat());
        if heartbeat > self.heartbeat {
            // The first heartbeat seen proves nothing: the node may be long dead.
            if self.heartbeat > 0 && self.ignore_until.is_none_or(|until| now >= until) {
                let [last, _] = self.beats;
                self.beats = [Some(now), last];
            }
            (self.heartbeat, self.last_seen) = (heartbeat, now);
        }
        if state.max_version() <= self.version {
            return false;
        }
        self.version = state.max_version();
        let facts = Facts::read(state.key_values(), state.chitchat_id().gossip_advertise_addr);
        self.facts = facts.or(self.facts.take());
        true
    }

    /// Re-evaluates whether the instance is alive. Returns `true` if that changed.
    fn update_status(&mut self, is_linked: bool, timeout: Duration, now: Instant) -> bool {
        if self.is_linked && !is_linked {
            (self.beats, self.last_seen, self.ignore_until) = ([None; 2], now, Some(now + timeout));
        } else if is_linked {
            self.ignore_until = None;
        }
        self.is_linked = is_linked;
        let [last, before] = self.beats.map(|at| at.is_some_and(|at| now - at <= timeout));
        self.is_withdrawn &= !is_linked && !last;
        let was_alive = self.status == Status::Alive;
        // Staying alive takes a link or a heartbeat. Becoming alive takes both, or two heartbeats.
        let is_alive = if was_alive { is_linked || last } else { last && (is_linked || before) };
        if is_alive != was_alive {
            self.status = if is_alive { Status::Alive } else { Status::Dead(now) };
            // Forget a dead node's heartbeats, or a later, longer timeout would revive it.
            self.beats = self.beats.map(|at| at.filter(|_| is_alive));
        }
        is_alive != was_alive
    }
}

/// The addresses of the other nodes, classified for partner selection.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    pub(super) alive: Vec<SocketAddr>,
    /// Nodes that are not considered alive, but are linked or were seen recently.
    pub(super) uncertain: Vec<SocketAddr>,
    /// The alive and uncertain nodes that are linked.
    pub(super) linked: Vec<SocketAddr>,
    /// Dead nodes with the time since their death, most recent first.
    pub(super) dead: Vec<(Duration, SocketAddr)>,
    /// The most recently seen node that has no seeds and is not alive.
    pub(super) seedless: Option<SocketAddr>,
    /// Nodes that have switched their gossip off.
    pub(super) withdrawn: Vec<SocketAddr>,
    /// Number of live nodes without a link.
    pub(super) unlinked: usize,
    /// Whether some linked node is not alive according to gossip.
    pub(super) has_unknown_link: bool,
    /// Number of live nodes with a lower id than this node.
    pub(super) rank: usize,
}

/// All known node instances, including this node's.
#[derive(Debug)]
pub(super) struct Roster {
    local: ChitchatId,
    id: NodeId,
    /// How long a heartbeat keeps a node alive.
    timeout: Duration,
    /// The factor by which `timeout` is stretched.
    pub(super) slowdown: u32,
    dead_grace: Duration,
    instances: OrdMap<ChitchatId, Instance>,
}

impl Roster {
    pub(super) fn new(config: &Config, local: ChitchatId, id: NodeId) -> Self {
        let timeout = config.heartbeat_timeout();
        let dead_grace = config.dead_grace;
        Self { local, id, timeout, slowdown: 1, dead_grace, instances: OrdMap::new() }
    }

    /// Removes a node that has switched its gossip off from the view, until it is heard again.
    pub(super) fn withdraw(&mut self, id: NodeId, now: Instant) {
        for instance in self.instances.values_mut().filter(|it| it.id == id) {
            (instance.status, instance.beats) = (Status::Unknown, [None; 2]);
            (instance.is_withdrawn, instance.is_linked) = (true, false);
            instance.ignore_until = Some(now + self.timeout * 2);
        }
    }

    /// Applies chitchat's node states and the links. Returns `true` if the view may have changed.
    pub(super) fn update(
        &mut self,
        states: &BTreeMap<ChitchatId, NodeState>,
        linked: &BTreeSet<NodeId>,
        now: Instant,
    ) -> bool {
        let mut has_changed = false;
        for (name, state) in states {
            if let Some(instance) = self.instances.get_mut(name) {
                has_changed |= instance.update(state, now);
            } else if let Ok(id) = name.node_id.parse() {
                let instance = self.instances.entry(name.clone()).or_insert(Instance::new(id, now));
                has_changed |= instance.update(state, now);
            }
        }
        // A link identifies only a node id, so credit it to the newest instance, which sorts last.
        let mut newer = None;
        // Heartbeats take longer to spread in a large fleet.
        let timeout = self.timeout * self.slowdown * if states.len() > SMALL_FLEET { 2 } else { 1 };
        for (name, instance) in Vec::from_iter(&mut self.instances).into_iter().rev() {
            let is_newest = newer.replace(instance.id) != Some(instance.id);
            if *name == self.local {
                instance.status = Status::Alive;
            } else {
                has_changed |= instance.update_status(
                    is_newest && linked.contains(&instance.id),
                    timeout,
                    now,
                );
            }
        }
        let count = self.instances.len();
        let dead_grace = self.dead_grace;
        self.instances.retain(|name, instance| match instance.status {
            Status::Alive => true,
            Status::Dead(since) if now - since < dead_grace => true,
            Status::Dead(_) | Status::Unknown => {
                instance.status = Status::Unknown;
                states.contains_key(name)
                    || instance.is_seedless() && now - instance.last_seen < dead_grace
            }
        });
        has_changed || self.instances.len() != count
    }

    pub(super) fn view(&self) -> View {
        let member = |instance: &Instance| {
            let facts =
                instance.facts.as_ref().filter(|_| instance.status != Status::Unknown)?.clone();
            Some((
                instance.id,
                Member { id: instance.id, facts, alive: instance.status == Status::Alive },
            ))
        };
        // The newest instance of an id comes last and overwrites the older ones.
        self.instances.values().filter_map(member).collect()
    }

    pub(super) fn candidates(&self, linked: &BTreeSet<NodeId>, now: Instant) -> Candidates {
        let mut peers = Candidates::default();
        let mut linked_alive = 0;
        for (name, instance) in self.instances.iter().filter(|(name, _)| **name != self.local) {
            let address = name.gossip_advertise_addr;
            if instance.status == Status::Alive {
                peers.alive.push(address);
                peers.rank += usize::from(instance.id < self.id);
                linked_alive += usize::from(instance.is_linked);
            } else if instance.is_withdrawn {
                peers.withdrawn.push(address);
            } else if instance.is_linked || now - instance.last_seen <= self.timeout * 2 {
                peers.uncertain.push(address);
            }
            peers.linked.extend(instance.is_linked.then_some(address));
            if let Status::Dead(since) = instance.status {
                peers.dead.push((now - since, address));
            }
        }
        let is_dead_seedless = |(name, instance): &(&ChitchatId, &Instance)| {
            let address = name.gossip_advertise_addr;
            instance.status != Status::Alive
                && instance.is_seedless()
                && address != self.local.gossip_advertise_addr
                && !peers.alive.contains(&address)
        };
        let latest = self
            .instances
            .iter()
            .filter(is_dead_seedless)
            .max_by_key(|(_, instance)| instance.last_seen);
        peers.seedless = latest.map(|(name, _)| name.gossip_advertise_addr);
        peers.unlinked = peers.alive.len() - linked_alive;
        peers.has_unknown_link = linked.len() > linked_alive;
        // Keep one entry per address, and none for an address that a live node has taken over.
        if !peers.dead.is_empty() {
            let mut seen: BTreeSet<_> = peers.alive.iter().copied().collect();
            seen.insert(self.local.gossip_advertise_addr);
            peers.dead.cold_sort();
            peers.dead.retain(|(_, address)| seen.insert(*address));
        }
        peers
    }
}
