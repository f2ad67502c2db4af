//! Decides when a node without a cluster may bootstrap one, and runs the loop that keeps a node in
//! a cluster.
//!
//! `consensus` gathers the promises. Invariant: a node bootstraps only when every seed has answered
//! or has long been silent, no known node is in a cluster, and unknown members have had time to
//! call.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::Instant;

use super::facts::{self, BEGAN, FOUNDS};
use super::merge;
use super::seeds::{Found, Known, Origin};
use crate::consensus::{Backup, Candidate, Expect};
use crate::ids::{FormationId, Placement};
use crate::membership::{Member, State, View};
use crate::node::lifecycle::Phase;
use crate::node::{Config, Node};
use crate::time::beat;

/// How often a node looks for its cluster.
const STEP: Duration = Duration::from_millis(100);
/// How long a new node waits for members that call on its address. Their dials are at most 1.2 s apart.
const CALLERS_WAIT: Duration = Duration::from_secs(2);
/// For how long a seed must have been silent, and a cluster gone, before a node founds one.
const SILENCE: Duration = Duration::from_secs(5);
/// How long a node waits for a busy seed. A node that has left, and whose process goes on, gives the same answer for ever.
const BUSY_MAX: Duration = Duration::from_secs(15);
/// How long a node waits for a better founder that does not act.
const TURN_MAX: Duration = Duration::from_secs(15);

/// How a node comes into its first cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum BootstrapMode {
    /// It founds one at once: no other node can know its address.
    Alone,
    /// It founds one unless it finds one.
    Any,
    /// The same, together with so many nodes.
    Counted(Expect),
    Join,
}

/// Tells whether nodes that ran before this one can know its address.
fn can_be_called(config: &Config) -> bool {
    config.can_be_joined() && (config.node.listen.port() != 0 || config.node.advertise.is_some())
}

impl BootstrapMode {
    pub(in crate::node) fn of(config: &Config) -> Self {
        let cluster = &config.cluster;
        let (nodes, voters) = (cluster.bootstrap_expect.into(), cluster.voters_target.into());
        match nodes {
            _ if cluster.join_only || !config.node.vote => Self::Join,
            2.. => Self::Counted(Expect { nodes, voters }),
            1 if !config.node.seeds.is_empty() => Self::Join,
            _ if config.node.seeds.is_empty() && !can_be_called(config) => Self::Alone,
            _ => Self::Any,
        }
    }
}

/// The other nodes that gossip believes to be alive.
fn candidates(node: &Node, view: &View) -> Vec<Candidate> {
    let is_there =
        |it: &&Member| it.alive && it.id != node.0.id && it.facts.state != State::Leaving;
    let candidate = |member: &Member| Candidate {
        node: member.id,
        placement: Placement {
            name: member.facts.name.clone(),
            address: member.facts.address,
            host: member.facts.host.clone(),
            zone: member.facts.zone.clone(),
        },
        formation: member.facts.formation,
        is_forming: matches!(member.facts.state, State::Forming { .. }),
    };
    view.values().filter(is_there).map(candidate).collect()
}

/// Tells whether the seeds can have nothing more to say.
pub(super) fn are_settled(known: &Known, others: &[Candidate], is_fleet: bool) -> bool {
    // Members may call on a seed that has just started. In a large start, one that has run for long will do.
    let answering = known.contacts.values().filter(|it| matches!(it.found, Found::Node(_)));
    let ages =
        answering.filter(|it| matches!(it.origin, Origin::Seed(_))).map(|it| it.since.elapsed());
    if ages.clone().any(|age| age < CALLERS_WAIT) && ages.clone().all(|age| age < SILENCE) {
        return false;
    }
    let is_settled = |found: &Found, since: Instant| match found {
        Found::Itself => true,
        Found::Busy => since.elapsed() >= BUSY_MAX,
        Found::Node(id) => others.iter().any(|other| other.node == *id),
        // It may be of this fleet, and refuse for a reason that an operator will mend.
        Found::Refusal(_) if is_fleet => false,
        Found::Nothing | Found::Refusal(_) => since.elapsed() >= SILENCE,
    };
    let is_listed = |all: &std::collections::BTreeMap<_, _>| {
        all.keys().all(|it| known.contacts.contains_key(it))
    };
    known.listed.as_ref().is_some_and(is_listed)
        && known.contacts.values().all(|contact| is_settled(&contact.found, contact.since))
        && known.unresolved.values().all(|(_, since)| since.elapsed() >= SILENCE)
}

/// Tells whether a seed is this machine or answers. A node that reaches none may only be cut off from its fleet.
pub(super) fn has_seed(known: &Known) -> bool {
    let mut seeds = known.contacts.values().filter(|it| matches!(it.origin, Origin::Seed(_)));
    known.is_seed || seeds.any(|it| matches!(it.found, Found::Itself | Found::Node(_)))
}

/// What a node remembers while it seeks.
struct Seeker<'a> {
    node: &'a Node,
    way: BootstrapMode,
    /// When it may found at the earliest.
    from: Instant,
    /// Since when nothing but a better founder has kept it from founding.
    able_since: Option<Instant>,
    announced: Option<FormationId>,
    /// Whether it has ever been in a cluster, and how far it has applied that one's log.
    has_joined: bool,
    applied: u64,
}

impl Seeker<'_> {
    async fn step(&mut self) {
        let (node, consensus) = (self.node, &self.node.0.consensus);
        let view = node.0.membership.view();
        let others = candidates(node, &view);
        let may_found = self.may_found(&others);
        let expect = match self.way {
            BootstrapMode::Counted(expect) if may_found => Some(expect),
            BootstrapMode::Counted(_)
            | BootstrapMode::Alone
            | BootstrapMode::Any
            | BootstrapMode::Join => None,
        };
        consensus.step_towards_cluster(&others, expect).await;
        if may_found && self.way == BootstrapMode::Any && self.is_first(&view, &others) {
            let stored = async {
                let Some(machine) = &node.0.fleet.machine else { return Ok(None) };
                let stored = machine.load().await?;
                let index = stored.as_ref().map_or(0, Backup::index);
                node.0.membership.put(BEGAN, &index.to_string()).await;
                Ok(stored)
            };
            if let Err(error) = consensus.found(&others, stored).await {
                node.fail(&error.to_string());
            }
        }
        if let Some(brought) = consensus.take_brought() {
            merge::begin(node, brought).await;
        }
        self.announce().await;
    }

    fn may_found(&mut self, others: &[Candidate]) -> bool {
        let (node, now) = (self.node, Instant::now());
        if node.0.consensus.formation().is_some() || others.iter().any(|it| it.formation.is_some())
        {
            self.from = now + SILENCE;
        }
        let config = &node.0.config;
        let is_able = now >= self.from && {
            let known = node.0.fleet.contacts.lock();
            let needs_seed = self.way == BootstrapMode::Any && !config.node.seeds.is_empty();
            are_settled(&known, others, config.cluster.bootstrap_expect == 0)
                && (!needs_seed || has_seed(&known))
        };
        self.able_since = is_able.then(|| self.able_since.unwrap_or(now));
        is_able
    }

    /// Tells whether this node has the newest state of all that would found, or among equals the lowest id.
    fn is_first(&self, view: &View, others: &[Candidate]) -> bool {
        let rank = |id| Some((facts::read::<u64>(&view.get(&id)?.facts, FOUNDS)?, Reverse(id)));
        let is_overdue = self.able_since.is_some_and(|since| since.elapsed() > TURN_MAX);
        is_overdue || others.iter().all(|other| rank(other.node) < rank(self.node.0.id))
    }

    /// Tells the others which incarnation this node is in.
    async fn announce(&mut self) {
        let (node, formation) = (self.node, self.node.0.consensus.formation());
        if formation.is_some() {
            node.enter(Phase::Syncing);
            self.applied = node.0.consensus.applied();
        }
        if std::mem::replace(&mut self.announced, formation) == formation {
            return;
        }
        node.0.membership.set_formation(formation.unwrap_or(FormationId::NONE)).await;
        if let Some(formation) = formation {
            if std::mem::replace(&mut self.has_joined, true) {
                node.note_formation(formation);
            }
            return;
        }
        let config = &node.0.config;
        let may_found = can_be_called(config) && config.node.vote && !config.cluster.join_only;
        if may_found && node.0.consensus.is_between_clusters() {
            // Should the cluster die that it goes to, the state that it has is newer than any in a file.
            self.way = BootstrapMode::Any;
            node.0.membership.put(FOUNDS, &(self.applied | 1 << 63).to_string()).await;
        }
    }
}

/// Joins or founds a cluster, and goes to another one when that is due. Runs until the node leaves.
pub(in crate::node) async fn seek_cluster(node: &Node, way: BootstrapMode) {
    let mut steps = beat::every(STEP);
    let from = Instant::now() + CALLERS_WAIT;
    let mut seeker = Seeker {
        node,
        way,
        from,
        able_since: None,
        announced: None,
        has_joined: false,
        applied: 0,
    };
    while node.phase() < Phase::Leaving {
        steps.tick().await;
        seeker.step().await;
    }
}
