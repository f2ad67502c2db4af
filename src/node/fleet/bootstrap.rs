//! Runs the loop that keeps a node in a cluster, and decides when the seeds allow an empty one.
//!
//! `consensus` decides everything that concerns an existing state. Invariant: a node bootstraps only
//! when no node in reach knows of a state, every seed has answered or has long been silent, and
//! unknown members have had time to call.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::facts::{self, START_INDEX, STORED_INDEX};
use super::merge;
use super::seeds::{DialOutcome, Origin, SeedTable};
use crate::consensus::{self, Backup, Candidate, DiscoveryState, Expect};
use crate::ids::{FormationId, Placement};
use crate::membership::{Member, State, View};
use crate::node::lifecycle::Phase;
use crate::node::{Config, Node};
use crate::time::beat;

/// How often a node looks for its cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a new node waits for members that call on its address. Their dials are at most 1.2 s apart.
const INBOUND_WAIT: Duration = Duration::from_secs(2);
/// For how long a seed must have been silent, and a cluster gone, before a node founds one.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node waits for a busy seed. A node that has left, and whose process goes on, gives the same answer for ever.
const BUSY_SEED_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a node waits for a better founder that does not act.
const DEFER_TIMEOUT: Duration = Duration::from_secs(15);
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
fn has_known_address(config: &Config) -> bool {
    config.can_be_joined() && (config.node.listen.port() != 0 || config.node.advertise.is_some())
}

impl BootstrapMode {
    pub(in crate::node) fn from_config(config: &Config) -> Self {
        let cluster = &config.cluster;
        let (nodes, voters) = (cluster.bootstrap_expect.into(), cluster.voters_target.into());
        match nodes {
            _ if cluster.join_only || !config.node.vote => Self::Join,
            2.. => Self::Counted(Expect { nodes, voters }),
            1 if !config.node.seeds.is_empty() => Self::Join,
            _ if config.node.seeds.is_empty() && !has_known_address(config) => Self::Alone,
            _ => Self::Any,
        }
    }
}

/// The other nodes that gossip believes to be alive.
fn candidates(node: &Node, view: &View) -> Vec<Candidate> {
    let is_active =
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
    view.values().filter(is_active).map(candidate).collect()
}

/// Tells whether the seeds can have nothing more to say.
pub(super) fn are_seeds_settled(table: &SeedTable, others: &[Candidate], is_fleet: bool) -> bool {
    // Members may call on a seed that has just started. In a large start, one that has run for long will do.
    let answering = table.contacts.values().filter(|it| matches!(it.outcome, DialOutcome::Node(_)));
    let ages =
        answering.filter(|it| matches!(it.origin, Origin::Seed(_))).map(|it| it.since.elapsed());
    if ages.clone().any(|age| age < INBOUND_WAIT) && ages.clone().all(|age| age < SEED_TIMEOUT) {
        return false;
    }
    let is_settled = |outcome: &DialOutcome, since: Instant| match outcome {
        DialOutcome::ThisNode => true,
        DialOutcome::Busy => since.elapsed() >= BUSY_SEED_TIMEOUT,
        DialOutcome::Node(id) => others.iter().any(|other| other.node == *id),
        // It may be of this fleet, and refuse for a reason that an operator will mend.
        DialOutcome::Refused(_) if is_fleet => false,
        DialOutcome::NoReply | DialOutcome::Refused(_) => since.elapsed() >= SEED_TIMEOUT,
    };
    let is_listed = |all: &std::collections::BTreeMap<_, _>| {
        all.keys().all(|it| table.contacts.contains_key(it))
    };
    table.resolved.as_ref().is_some_and(is_listed)
        && table.contacts.values().all(|contact| is_settled(&contact.outcome, contact.since))
        && table.unresolved.values().all(|(_, since)| since.elapsed() >= SEED_TIMEOUT)
}

/// Tells whether a seed is this machine or answers. A node that reaches none may only be cut off from its fleet.
pub(super) fn has_seed(table: &SeedTable) -> bool {
    let mut seeds = table.contacts.values().filter(|it| matches!(it.origin, Origin::Seed(_)));
    table.is_seed
        || seeds.any(|it| matches!(it.outcome, DialOutcome::ThisNode | DialOutcome::Node(_)))
}

/// What a node remembers while it seeks.
struct JoinLoop<'a> {
    node: &'a Node,
    mode: BootstrapMode,
    /// The backup that this node is to restore.
    backup: Option<Backup>,
    started: Instant,
    /// When it may found at the earliest.
    not_before: Instant,
    /// Since when nothing but a better founder has kept it from founding.
    eligible_since: Option<Instant>,
    /// Since when most seeds have been members of its provisional cluster.
    majority_since: Option<Instant>,
    /// Whether it is the only voter of its data folder's cluster, and has yet to hear its seeds. A
    /// recovery or a restore may have replaced that cluster.
    is_election_held: bool,
    announced: Option<FormationId>,
    /// The index that it has gossiped as [`FOUNDS`].
    gossiped_index: u64,
    /// Whether it has ever been in a cluster.
    has_joined: bool,
}

impl JoinLoop<'_> {
    async fn step(&mut self) -> Result<(), consensus::Error> {
        let (node, consensus) = (self.node, &self.node.0.consensus);
        let view = node.0.membership.view();
        let others = candidates(node, &view);
        if consensus.has_leader() {
            self.allow_election();
        }
        let is_settled = !consensus.has_leader() && self.report_peers(&view, &others).await;
        if self.backup.is_some() {
            let Some(backup) = self.backup.take_if(|_| is_settled) else { return Ok(()) };
            consensus.restore(backup, &others).await?;
        }
        let (origin, problem) = self.evaluate_seeds(&others);
        *node.0.fleet.problems.bootstrap.lock() = problem;
        let origin = self.check_eligibility(&others, origin.filter(|_| is_settled));
        let expect = if let BootstrapMode::Counted(expect) = self.mode {
            origin.and(Some(expect))
        } else {
            None
        };
        consensus.step_towards_cluster(&others, expect).await;
        if let Some(origin) = origin
            .filter(|_| self.mode == BootstrapMode::Any && self.should_bootstrap(&view, &others))
        {
            consensus.bootstrap(&others, origin).await?;
            node.0.membership.put(START_INDEX, "0").await;
        }
        if let Some(branch) = consensus.take_diverged() {
            merge::start(node, branch).await;
        }
        if let Some(text) = consensus.take_warning() {
            node.report_incident(text);
        }
        self.announce().await;
        Ok(())
    }

    fn allow_election(&mut self) {
        if std::mem::take(&mut self.is_election_held) {
            self.node.0.consensus.hold_election(false);
        }
    }

    /// Passes what a node without a leader sees to consensus. Returns whether the seeds are settled.
    async fn report_peers(&mut self, view: &View, others: &[Candidate]) -> bool {
        let (node, consensus, config) = (self.node, &self.node.0.consensus, &self.node.0.config);
        facts::forward_traits(node, view);
        if consensus.formation().is_none() {
            let index = consensus.remembered_index();
            if std::mem::replace(&mut self.gossiped_index, index) != index {
                node.0.membership.put(STORED_INDEX, &index.to_string()).await;
            }
        }
        let table = node.0.fleet.contacts.lock();
        let has_answers = are_seeds_settled(&table, others, config.cluster.bootstrap_expect == 0);
        // The census needs a moment to ask another cluster whether it has replaced this one.
        let is_rival =
            |it: &Candidate| it.formation.is_some() && it.formation != consensus.formation();
        if has_answers && !others.iter().any(is_rival) || self.started.elapsed() >= SEED_TIMEOUT {
            self.allow_election();
        }
        let is_settled = has_answers && self.started.elapsed() >= INBOUND_WAIT;
        let stored = others.iter().filter(|it| it.formation.is_none()).filter_map(|it| {
            let index = facts::read(&view.get(&it.node)?.facts, STORED_INDEX)?;
            (index > 0).then_some((it.node, index))
        });
        // A seed that refuses keeps only an empty cluster from beginning.
        let may_resume =
            are_seeds_settled(&table, others, false) && self.started.elapsed() >= INBOUND_WAIT;
        let machine = node.0.fleet.machine.as_ref();
        consensus.set_surroundings(DiscoveryState {
            is_settled: may_resume && self.backup.is_none() && has_known_address(config),
            silent_seeds: table.silent().map(|(address, _)| address).collect(),
            stored: stored.collect(),
            waited: machine.filter(|_| !self.has_joined).map_or(Duration::ZERO, |it| it.waited()),
            keep_state: machine.map_or(Duration::ZERO, |it| it.keep_state()),
            may_bootstrap: config.node.vote && !config.cluster.join_only,
        });
        is_settled
    }

    /// Returns the origin of a cluster that began now, unless the seeds allow none. Also returns the
    /// problem that silent seeds cause.
    fn evaluate_seeds(
        &mut self,
        others: &[Candidate],
    ) -> (Option<consensus::Origin>, Option<String>) {
        let (node, table) = (self.node, self.node.0.fleet.contacts.lock());
        if node.0.consensus.formation().is_some() {
            return (None, self.try_establish(&table, others));
        }
        let wait =
            node.0.fleet.machine.as_ref().map(|it| it.bootstrap_wait().unwrap_or(BOOTSTRAP_WAIT));
        // A name lists the machines that exist, so a silent one probably runs the fleet.
        let is_from_dns = |(address, seed): &(SocketAddr, &str)| {
            seed.parse::<SocketAddr>().is_err() && address.ip() != node.address().ip()
        };
        if let Some(wait) =
            wait.filter(|it| self.started.elapsed() < *it && self.mode != BootstrapMode::Join)
            && let Some((address, seed)) = table.silent().find(is_from_dns)
        {
            let text = format!(
                "waiting for {address}, which {seed} lists and which may run the fleet: start a node there, or mend the network. An empty cluster begins after {wait:?} (bootstrap_wait in the URL)"
            );
            return (None, Some(text));
        }
        let needs_seed = self.mode == BootstrapMode::Any && !node.0.config.node.seeds.is_empty();
        let is_certain = table.silent().next().is_none() && table.unresolved.is_empty();
        let origin = if is_certain {
            consensus::Origin::Established
        } else {
            consensus::Origin::Provisional
        };
        ((!needs_seed || has_seed(&table)).then_some(origin), None)
    }

    /// Establishes a provisional cluster once its seeds are members. Until then, describes it.
    fn try_establish(&mut self, table: &SeedTable, others: &[Candidate]) -> Option<String> {
        let history =
            Some(self.node.0.consensus.history()).filter(consensus::History::is_provisional)?;
        let is_member = |it: &Candidate| it.formation == Some(history.formation);
        let members = table.seeds().filter(|(.., outcome)| {
            **outcome == DialOutcome::ThisNode
                || others.iter().any(|it| **outcome == DialOutcome::Node(it.node) && is_member(it))
        });
        let (members, total) = (members.count(), table.seeds().count() + table.unresolved.len());
        let since = self.majority_since.unwrap_or_else(Instant::now);
        self.majority_since = (members > total / 2).then_some(since);
        let can_establish = if members == total {
            table.resolved.as_ref().is_some_and(|it| it.len() <= table.contacts.len())
        } else {
            since.elapsed() >= ESTABLISHED_AFTER
        };
        if can_establish && others.iter().all(is_member) {
            self.node.0.consensus.establish();
            return None;
        }
        Some("this cluster began empty, without an answer from all seeds; it yields if one of them has the fleet's state".to_owned())
    }

    /// Returns `origin` if no node in reach has a state, or has lately had one.
    fn check_eligibility(
        &mut self,
        others: &[Candidate],
        origin: Option<consensus::Origin>,
    ) -> Option<consensus::Origin> {
        let (consensus, now) = (&self.node.0.consensus, Instant::now());
        if consensus.formation().is_some() || others.iter().any(|it| it.formation.is_some()) {
            self.not_before = now + SEED_TIMEOUT;
        }
        let origin = origin.filter(|_| now >= self.not_before && consensus.may_bootstrap());
        self.eligible_since = origin.map(|_| self.eligible_since.unwrap_or(now));
        origin
    }

    /// Returns whether this node has the highest index of all founders. The lowest id breaks a tie.
    fn should_bootstrap(&self, view: &View, others: &[Candidate]) -> bool {
        let rank =
            |id| Some((facts::read::<u64>(&view.get(&id)?.facts, STORED_INDEX)?, Reverse(id)));
        let is_overdue = self.eligible_since.is_some_and(|since| since.elapsed() > DEFER_TIMEOUT);
        is_overdue || others.iter().all(|other| rank(other.node) < rank(self.node.0.id))
    }

    /// Tells the others which incarnation this node is in.
    async fn announce(&mut self) {
        let (node, formation) = (self.node, self.node.0.consensus.formation());
        if formation.is_some() {
            node.advance_to(Phase::Syncing);
        }
        if std::mem::replace(&mut self.announced, formation) == formation {
            return;
        }
        node.0.membership.set_formation(formation.unwrap_or(FormationId::NONE)).await;
        if let Some(formation) = formation
            && std::mem::replace(&mut self.has_joined, true)
        {
            node.record_formation(formation);
        }
    }
}

/// Joins or founds a cluster, and goes to another one when that is due. Runs until the node leaves.
pub(in crate::node) async fn seek_cluster(
    node: &Node,
    mode: BootstrapMode,
    backup: Option<Backup>,
) {
    let (mut ticks, started) = (beat::every(POLL_INTERVAL), Instant::now());
    let mut join_loop = JoinLoop {
        node,
        mode,
        backup,
        started,
        not_before: started,
        eligible_since: None,
        majority_since: None,
        is_election_held: node.0.fleet.machine.is_some() && node.0.consensus.hold_election(true),
        announced: None,
        gossiped_index: 0,
        has_joined: false,
    };
    while node.phase() < Phase::Leaving {
        ticks.tick().await;
        if let Err(error) = join_loop.step().await {
            return node.fail(&error.to_string());
        }
    }
}
