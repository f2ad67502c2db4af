//! Runs the loop that keeps a node in a cluster, and decides when the seeds allow an empty one.
//!
//! `consensus` decides everything that concerns an existing state. Invariant: a node bootstraps only
//! when no node in reach knows of a state, every seed has answered or has long been silent, and
//! unknown members have had time to call.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::facts::{self, BEGAN, FOUNDS};
use super::merge;
use super::seeds::{Found, Known, Origin};
use crate::consensus::{self, Backup, Candidate, Expect, Surroundings};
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
/// How long an empty node waits for a silent address of a DNS name, unless the URL says otherwise.
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(300);
/// How long a provisional cluster must have most seeds as members, if some never answer.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(600);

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
    /// The backup that this node is to restore.
    backup: Option<Backup>,
    started: Instant,
    /// When it may found at the earliest.
    from: Instant,
    /// Since when nothing but a better founder has kept it from founding.
    able_since: Option<Instant>,
    /// Since when most seeds have been members of its provisional cluster.
    majority_since: Option<Instant>,
    /// Whether it is the only voter of its data folder's cluster, and has yet to hear its seeds. A
    /// recovery or a restore may have replaced that cluster.
    is_held: bool,
    announced: Option<FormationId>,
    /// The index that it has gossiped as [`FOUNDS`].
    remembered: u64,
    /// Whether it has ever been in a cluster.
    has_joined: bool,
}

impl Seeker<'_> {
    async fn step(&mut self) -> Result<(), consensus::Error> {
        let (node, consensus) = (self.node, &self.node.0.consensus);
        let view = node.0.membership.view();
        let others = candidates(node, &view);
        if consensus.is_led() {
            self.allow_election();
        }
        let is_settled = !consensus.is_led() && self.look_around(&view, &others).await;
        if self.backup.is_some() {
            let Some(backup) = self.backup.take_if(|_| is_settled) else { return Ok(()) };
            consensus.restore(backup, &others).await?;
        }
        let (origin, problem) = self.judge_seeds(&others);
        *node.0.fleet.problems.bootstrap.lock() = problem;
        let origin = self.may_found(&others, origin.filter(|_| is_settled));
        let expect = if let BootstrapMode::Counted(expect) = self.way {
            origin.and(Some(expect))
        } else {
            None
        };
        consensus.step_towards_cluster(&others, expect).await;
        if let Some(origin) =
            origin.filter(|_| self.way == BootstrapMode::Any && self.is_first(&view, &others))
        {
            consensus.found(&others, origin).await?;
            node.0.membership.put(BEGAN, "0").await;
        }
        if let Some(brought) = consensus.take_brought() {
            merge::begin(node, brought).await;
        }
        if let Some(text) = consensus.take_warning() {
            node.show_problem(text);
        }
        self.announce().await;
        Ok(())
    }

    fn allow_election(&mut self) {
        if std::mem::take(&mut self.is_held) {
            self.node.0.consensus.hold_election(false);
        }
    }

    /// Passes what a node without a leader sees to consensus. Returns whether the seeds are settled.
    async fn look_around(&mut self, view: &View, others: &[Candidate]) -> bool {
        let (node, consensus, config) = (self.node, &self.node.0.consensus, &self.node.0.config);
        facts::pass_traits(node, view);
        if consensus.formation().is_none() {
            let index = consensus.remembered();
            if std::mem::replace(&mut self.remembered, index) != index {
                node.0.membership.put(FOUNDS, &index.to_string()).await;
            }
        }
        let known = node.0.fleet.contacts.lock();
        let has_answers = are_settled(&known, others, config.cluster.bootstrap_expect == 0);
        // The census needs a moment to ask another cluster whether it has replaced this one.
        let is_rival =
            |it: &Candidate| it.formation.is_some() && it.formation != consensus.formation();
        if has_answers && !others.iter().any(is_rival) || self.started.elapsed() >= SILENCE {
            self.allow_election();
        }
        let is_settled = has_answers && self.started.elapsed() >= CALLERS_WAIT;
        let stored = others.iter().filter(|it| it.formation.is_none()).filter_map(|it| {
            let index = facts::read(&view.get(&it.node)?.facts, FOUNDS)?;
            (index > 0).then_some((it.node, index))
        });
        // A seed that refuses keeps only an empty cluster from beginning.
        let may_resume =
            are_settled(&known, others, false) && self.started.elapsed() >= CALLERS_WAIT;
        let machine = node.0.fleet.machine.as_ref();
        consensus.set_surroundings(Surroundings {
            is_settled: may_resume && self.backup.is_none() && can_be_called(config),
            silent_seeds: known.silent().map(|(address, _)| address).collect(),
            stored: stored.collect(),
            waited: machine.filter(|_| !self.has_joined).map_or(Duration::ZERO, |it| it.waited()),
            keep_state: machine.map_or(Duration::ZERO, |it| it.keep_state()),
            may_bootstrap: config.node.vote && !config.cluster.join_only,
        });
        is_settled
    }

    /// Returns the origin of a cluster that began now, unless the seeds allow none. Also returns the
    /// problem that silent seeds cause.
    fn judge_seeds(&mut self, others: &[Candidate]) -> (Option<consensus::Origin>, Option<String>) {
        let (node, known) = (self.node, self.node.0.fleet.contacts.lock());
        if node.0.consensus.formation().is_some() {
            return (None, self.review_origin(&known, others));
        }
        let wait =
            node.0.fleet.machine.as_ref().map(|it| it.bootstrap_wait().unwrap_or(BOOTSTRAP_WAIT));
        // A name lists the machines that exist, so a silent one probably runs the fleet.
        let is_listed = |(address, seed): &(SocketAddr, &str)| {
            seed.parse::<SocketAddr>().is_err() && address.ip() != node.address().ip()
        };
        if let Some(wait) =
            wait.filter(|it| self.started.elapsed() < *it && self.way != BootstrapMode::Join)
            && let Some((address, seed)) = known.silent().find(is_listed)
        {
            let text = format!(
                "waiting for {address}, which {seed} lists and which may run the fleet: start a node there, or mend the network. An empty cluster begins after {wait:?} (bootstrap_wait in the URL)"
            );
            return (None, Some(text));
        }
        let needs_seed = self.way == BootstrapMode::Any && !node.0.config.node.seeds.is_empty();
        let is_certain = known.silent().next().is_none() && known.unresolved.is_empty();
        let origin = if is_certain {
            consensus::Origin::Established
        } else {
            consensus::Origin::Provisional
        };
        ((!needs_seed || has_seed(&known)).then_some(origin), None)
    }

    /// Establishes a provisional cluster once its seeds are members. Until then, describes it.
    fn review_origin(&mut self, known: &Known, others: &[Candidate]) -> Option<String> {
        let history =
            Some(self.node.0.consensus.history()).filter(consensus::History::is_provisional)?;
        let is_member = |it: &Candidate| it.formation == Some(history.formation);
        let members = known.seeds().filter(|(.., found)| {
            **found == Found::Itself
                || others.iter().any(|it| **found == Found::Node(it.node) && is_member(it))
        });
        let (members, all) = (members.count(), known.seeds().count() + known.unresolved.len());
        let since = self.majority_since.unwrap_or_else(Instant::now);
        self.majority_since = (members > all / 2).then_some(since);
        let is_sure = if members == all {
            known.listed.as_ref().is_some_and(|it| it.len() <= known.contacts.len())
        } else {
            since.elapsed() >= ESTABLISHED_AFTER
        };
        if is_sure && others.iter().all(is_member) {
            self.node.0.consensus.establish();
            return None;
        }
        Some("this cluster began empty, without an answer from all seeds; it yields if one of them has the fleet's state".to_owned())
    }

    /// Returns `origin` if no node in reach has a state, or has lately had one.
    fn may_found(
        &mut self,
        others: &[Candidate],
        origin: Option<consensus::Origin>,
    ) -> Option<consensus::Origin> {
        let (consensus, now) = (&self.node.0.consensus, Instant::now());
        if consensus.formation().is_some() || others.iter().any(|it| it.formation.is_some()) {
            self.from = now + SILENCE;
        }
        let origin = origin.filter(|_| now >= self.from && consensus.may_bootstrap());
        self.able_since = origin.map(|_| self.able_since.unwrap_or(now));
        origin
    }

    /// Returns whether this node has the highest index of all founders. The lowest id breaks a tie.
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
        }
        if std::mem::replace(&mut self.announced, formation) == formation {
            return;
        }
        node.0.membership.set_formation(formation.unwrap_or(FormationId::NONE)).await;
        if let Some(formation) = formation
            && std::mem::replace(&mut self.has_joined, true)
        {
            node.note_formation(formation);
        }
    }
}

/// Joins or founds a cluster, and goes to another one when that is due. Runs until the node leaves.
pub(in crate::node) async fn seek_cluster(node: &Node, way: BootstrapMode, backup: Option<Backup>) {
    let (mut steps, started) = (beat::every(STEP), Instant::now());
    let mut seeker = Seeker {
        node,
        way,
        backup,
        started,
        from: started,
        able_since: None,
        majority_since: None,
        is_held: node.0.fleet.machine.is_some() && node.0.consensus.hold_election(true),
        announced: None,
        remembered: 0,
        has_joined: false,
    };
    while node.phase() < Phase::Leaving {
        steps.tick().await;
        if let Err(error) = seeker.step().await {
            return node.fail(&error.to_string());
        }
    }
}
