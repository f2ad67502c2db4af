//! The loop that makes a node join an existing cluster, and decides when it may instead start a
//! new, empty one (*bootstrap*). Starting one too early would split the deployment in two.
//!
//! The *seeds* are the configured addresses at which the node looks. `cluster` decides everything
//! about existing state. Invariant: a node bootstraps only if no reachable node knows of a state,
//! every seed has answered, and unknown members have had time to dial in.
//!
//! # When a node bootstraps
//!
//! Besides the seeds, a node dials the other processes of its machine, the holders of its copy, and
//! the nodes that dial it (`seeds.rs`). It begins an empty cluster only when all of this holds:
//!
//! 1. It has run for 2 s, so that members could dial it, and has seen no member for 5 s.
//! 2. A node has answered at each seed's address for 2 s, and each name has been resolved.
//! 3. Every node in reach has promised to take part in this cluster and in no other. A node that
//!    brings a state along asks first (`former_state.rs`). Otherwise the one with the lowest id
//!    does, and the others after 15 s.
//!
//! A node without seeds, on a port that the system chooses, bootstraps at once, because no other
//! node can know its address.
//!
//! # Seeds that do not answer
//!
//! A machine without state cannot tell a new fleet from one that is stopped or behind a partition.
//! A refused packet shows only that no node runs there now, and its disk may have the state. So the
//! wait has no limit, and the price is that a first start needs every listed machine. The second
//! condition is waived in three cases:
//!
//! - The fleet has a store, which shows whether a fleet exists. One seed must still answer or be
//!   this machine, and the node waits five minutes for an address of a DNS name that neither
//!   answers nor refuses packets.
//! - The operator has set `bootstrap_wait`, and that time has passed.
//! - The operator runs `quorate recover`.
//!
//! The new cluster is then *provisional*: it yields if it meets the fleet's real state. That ends
//! when all seeds are members, or when most of them have been for ten minutes.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorate_base::ids::{FormationId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_base::time::{beat, timeouts};
use quorate_cluster::{Backup, Candidate, DiscoveryState, DnsView, Expect, SeedView};
use quorate_net::gossip::{Member, State, View};
use tokio::time::Instant;

use super::facts::{self, FORMER_INDEX, START_INDEX, STORED_INDEX};
use super::seeds::{Contact, DialOutcome, Origin, SeedTable};
use super::{Fleet, dns, former_state, merge, seeds};
use crate::node::lifetime::life::LifeEvent;
use crate::node::{Config, Node};

/// Interval between steps without any event. Consensus forgets a member that no step repeats.
const REFRESH_INTERVAL: Duration = timeouts::UPKEEP_INTERVAL;
/// The most intervals between two steps in a large fleet.
const PACE_MAX: u32 = 5;
/// How long to wait for a busy seed. A node that has left replies "busy" until its process exits.
const BUSY_SEED_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(3);
/// How long a node waits for a higher-ranked node to bootstrap.
const DEFER_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(3);
/// How long a node with an empty store waits for a silent address that DNS lists.
const STORE_WAIT: Duration = Duration::from_secs(300);
/// How many seeds a message names.
const NAMED_MAX: usize = 5;
/// How long a healthy process with a journal may need to see the store's lease lapse.
const JOURNAL_WAIT: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(3);
/// How many machines get that time, one after another.
const JOURNALS_MAX: usize = 64;
/// A provisional cluster becomes established once most seeds have been members for this long.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(600);

/// How a node enters its first cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum BootstrapMode {
    /// Bootstrap immediately, since no other node can know this address.
    Alone,
    /// Bootstrap unless an existing cluster is found.
    Any,
    /// Like `Any`, but wait for the expected number of nodes.
    Counted(Expect),
    Join,
}

/// Returns `true` if nodes that started earlier may know this node's address.
fn has_known_address(config: &Config) -> bool {
    config.can_be_joined() && (config.node.listen.port() != 0 || config.node.advertise.is_some())
}

impl BootstrapMode {
    pub(in crate::node) fn from_config(config: &Config) -> Self {
        let cluster = &config.cluster;
        let nodes = cluster.bootstrap_expect.into();
        let voters = cluster.voters_target.into();
        match nodes {
            _ if cluster.join_only || !config.node.vote => Self::Join,
            2.. => Self::Counted(Expect { nodes, voters }),
            1 if !config.node.seeds.is_empty() => Self::Join,
            _ if config.node.seeds.is_empty() && !has_known_address(config) => Self::Alone,
            _ => Self::Any,
        }
    }
}

fn candidates(fleet: &Fleet, view: &View) -> Vec<Candidate> {
    let is_active =
        |it: &&Member| it.alive && it.id != fleet.id && it.facts.state != State::Leaving;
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
    let may_follow = |it: &&Member| seeds::may_follow(fleet, it.facts.address);
    view.values().filter(is_active).filter(may_follow).map(candidate).collect()
}

/// Returns `true` once every seed has replied or timed out.
pub(super) fn are_seeds_settled(table: &SeedTable, others: &[Candidate], is_fleet: bool) -> bool {
    // Give existing members time to dial a seed that has only just appeared. Skip that wait if
    // another seed has been up for a while, so that starting a large fleet is not held up.
    let answering = table.contacts.values().filter(|it| matches!(it.outcome, DialOutcome::Node(_)));
    let ages =
        answering.filter(|it| matches!(it.origin, Origin::Seed(_))).map(|it| it.since.elapsed());
    if ages.clone().any(|age| age < timeouts::MEETING_TIME)
        && ages.clone().all(|age| age < timeouts::SILENCE_TIMEOUT)
    {
        return false;
    }
    let is_settled = |Contact { outcome, since, origin, .. }: &Contact| match outcome {
        DialOutcome::ThisNode => true,
        // If a seed has another store, this node's setting may be a mistake, and its fleet there.
        DialOutcome::OtherStore(_) => !(is_fleet && matches!(origin, Origin::Seed(_))),
        // Its machine has seen a state. That shows in the probes only if a node in gossip has too.
        DialOutcome::Outside { knows_state } => {
            !(*knows_state && is_fleet) || table.is_state_gossiped
        }
        // It has a leader, so this node must join and not begin anything.
        DialOutcome::Light => false,
        DialOutcome::Busy => since.elapsed() >= BUSY_SEED_TIMEOUT,
        DialOutcome::Node(id) => others.iter().any(|other| other.node == *id),
        // The seed may belong to this fleet and refuse for a reason that an operator will fix.
        DialOutcome::Refused(_) if is_fleet => false,
        DialOutcome::NoReply | DialOutcome::Refused(_) => {
            since.elapsed() >= timeouts::SILENCE_TIMEOUT
        }
    };
    let is_listed = |all: &OrdMap<_, _>| all.keys().all(|it| table.contacts.contains_key(it));
    table.resolved.as_ref().is_some_and(is_listed)
        // On a busy node, the first dial may still be queued.
        && table.contacts.values().all(|contact| contact.last_dial.is_some())
        && table.contacts.values().all(is_settled)
        && table.unresolved.values().all(|(_, since)| since.elapsed() >= timeouts::SILENCE_TIMEOUT)
}

/// Returns `true` if a seed is this machine or replies. Otherwise the node may just be partitioned.
pub(super) fn has_seed(table: &SeedTable) -> bool {
    let mut seeds = table.contacts.values().filter(|it| matches!(it.origin, Origin::Seed(_)));
    table.is_seed
        || seeds.any(|it| matches!(it.outcome, DialOutcome::ThisNode) || it.outcome.has_answered())
}

/// Returns what a recovery may conclude from DNS.
fn dns_view(fleet: &Fleet, table: &SeedTable, others: &[Candidate]) -> DnsView {
    if !dns::trusts_dns(fleet) {
        return DnsView::default();
    }
    let mut view = fleet.dns_history.lock().view(Instant::now(), fleet.address().ip());
    let seeds = fleet.config.node.seeds.iter().filter_map(|it| it.parse::<SocketAddr>().ok());
    let fixed: Vec<_> = seeds.map(|it| it.ip()).collect();
    view.dropped.retain(|(it, _)| !fixed.contains(it));
    let may_serve = |(address, _, outcome): &(SocketAddr, &str, &DialOutcome)| match outcome {
        DialOutcome::ThisNode | DialOutcome::Outside { .. } | DialOutcome::OtherStore(_) => false,
        DialOutcome::Node(id) => others.iter().all(|it| it.node != *id),
        DialOutcome::NoReply => table.refuses(*address) != Some(true),
        DialOutcome::Busy | DialOutcome::Light | DialOutcome::Refused(_) => true,
    };
    view.silent = table.seeds().filter(may_serve).map(|(address, ..)| address).collect();
    view.arrivals = fleet.join_order.lock().recent(Instant::now());
    view.is_trusted_alone = fleet.hosting().trusts_dns_alone;
    view.was_suspended = fleet.pauses.lock().is_in_doubt();
    view
}

/// Adds the machines of `keepers` to `heard`. Returns `true` if the last has had [`JOURNAL_WAIT`].
fn time_journals<'a>(
    heard: &mut Vec<(IpAddr, Instant)>,
    keepers: impl Iterator<Item = &'a Candidate>,
) -> bool {
    for address in keepers.map(|it| it.placement.address.ip()) {
        if heard.len() < JOURNALS_MAX && heard.iter().all(|(known, _)| *known != address) {
            heard.push((address, Instant::now()));
        }
    }
    heard.last().is_some_and(|(_, at)| at.elapsed() >= JOURNAL_WAIT)
}

/// Returns what an acquisition of the store's lease needs to know about the seeds.
fn seed_view(fleet: &Fleet, table: &SeedTable, others: &[Candidate], is_settled: bool) -> SeedView {
    // A service's name may list containers without a node. A machine that the URL names by itself
    // is waited for even if it refuses, because it may have a newer copy.
    let finds_hosts = fleet.hosting().finds_hosts;
    let is_of_service =
        |seed: &str| dns::is_name(seed) && (finds_hosts || fleet.config.node.seeds.len() == 1);
    let has_no_node = |address, seed| is_of_service(seed) && table.refuses(address) == Some(true);
    let silent = table.silent().filter(|(address, seed)| !has_no_node(*address, *seed));
    let is_unheard = |outcome: &DialOutcome| matches!(outcome, DialOutcome::Node(id) if others.iter().all(|it| it.node != *id));
    let unheard =
        table.seeds().filter(|(.., outcome)| is_unheard(outcome)).map(|(address, ..)| address);
    let is_dialled = |address: &SocketAddr| {
        table.contacts.get(address).is_some_and(|it| matches!(it.origin, Origin::Seed(_)))
    };
    let listed = table.resolved.iter().flatten().filter(|(_, it)| matches!(it, Origin::Seed(_)));
    let new = listed.map(|(address, _)| *address).filter(|it| !is_dialled(it));
    SeedView {
        is_settled,
        has_platform_name: dns::has_platform_name(fleet) && dns::trusts_dns(fleet),
        have_journals_had_time: false,
        are_from_url: !finds_hosts,
        silent: silent.map(|(address, _)| address).chain(unheard).chain(new).collect(),
        has_failed_lookup: !table.unresolved.is_empty(),
        include_this_machine: table.seeds().any(|(address, _, outcome)| {
            address.ip() == fleet.address().ip() || *outcome == DialOutcome::ThisNode
        }),
    }
}

struct JoinLoop<'a> {
    /// For a merge, which makes requests.
    node: &'a Node,
    fleet: &'a Fleet,
    mode: BootstrapMode,
    backup: Option<Backup>,
    started: Instant,
    /// When this node last had a leader, or began to search.
    led_at: Instant,
    /// When it has first heard of each other machine's journal since then.
    journals_heard_at: Vec<(IpAddr, Instant)>,
    /// The earliest time at which this node may bootstrap.
    not_before: Instant,
    /// When this node became able to bootstrap, apart from deferring to a higher-ranked node.
    eligible_since: Option<Instant>,
    /// When a majority of the seeds became members of the provisional cluster.
    majority_since: Option<Instant>,
    /// Set while a durable sole voter waits for its seeds, since a recovery or restore may have
    /// replaced its cluster.
    is_election_held: bool,
    announced: Option<FormationId>,
    /// The index last gossiped as [`STORED_INDEX`].
    gossiped_index: u64,
    /// Whether this node has ever been in a cluster.
    has_joined: bool,
    /// Whether a live node has ever gossiped a record of a cluster.
    has_seen_record: bool,
}

impl JoinLoop<'_> {
    async fn step(&mut self) -> Result<(), quorate_cluster::Error> {
        let fleet = self.fleet;
        let consensus = &self.fleet.consensus;
        let view = fleet.membership.view();
        let others = candidates(fleet, &view);
        if consensus.has_leader() {
            self.led_at = Instant::now();
            self.journals_heard_at.clear();
            self.allow_election();
        }
        let is_settled = !consensus.has_leader() && self.report_peers(&view, &others).await;
        if self.backup.is_some() {
            let Some(backup) = self.backup.take_if(|_| is_settled) else { return Ok(()) };
            consensus.restore(backup, &others).await?;
        }
        let (origin, problem) = self.evaluate_seeds(&others);
        *fleet.problems.bootstrap.lock() = problem;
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
            fleet.bootstrap(&others, origin).await?;
            fleet.membership.put(START_INDEX, "0").await;
        }
        if consensus.has_leader() {
            former_state::merge_after_join(self.node);
        }
        if let Some(branch) = consensus.take_diverged() {
            merge::start(self.node, branch).await;
        }
        if let Some(text) = consensus.take_warning() {
            fleet.report_incident(text);
        }
        self.announce().await;
        Ok(())
    }

    /// Returns `true` if the last step has left something for the next.
    fn has_work(&self) -> bool {
        self.backup.is_some()
            || self.is_election_held
            || self.fleet.problems.bootstrap.lock().is_some()
    }

    fn allow_election(&mut self) {
        if std::mem::take(&mut self.is_election_held) {
            self.fleet.consensus.hold_election(false);
        }
    }

    /// Reports seeds and stored states to consensus. Returns `true` if the seeds are settled.
    async fn report_peers(&mut self, view: &View, others: &[Candidate]) -> bool {
        let fleet = self.fleet;
        let consensus = &self.fleet.consensus;
        let config = &self.fleet.config;
        facts::forward_traits(fleet, view);
        if consensus.formation_of_copy().is_none() {
            let index = consensus.remembered_index();
            if std::mem::replace(&mut self.gossiped_index, index) != index {
                fleet.membership.put(STORED_INDEX, &index.to_string()).await;
            }
        }
        let mut table = fleet.contacts.lock();
        table.is_state_gossiped = view
            .values()
            .any(|it| it.alive && facts::read::<u64>(&it.facts, STORED_INDEX) > Some(0));
        self.has_seen_record |= table.is_state_gossiped;
        let has_answers = are_seeds_settled(&table, others, config.cluster.is_fleet());
        // Leave consensus time to ask another cluster whether it has replaced this one.
        let is_rival = |it: &Candidate| {
            it.formation.is_some() && it.formation != consensus.formation_of_copy()
        };
        if has_answers && !others.iter().any(is_rival)
            || self.started.elapsed() >= timeouts::SILENCE_TIMEOUT
        {
            self.allow_election();
        }
        let is_settled = has_answers && self.started.elapsed() >= timeouts::MEETING_TIME;
        let stored = others.iter().filter(|it| it.formation.is_none()).filter_map(|it| {
            let index = facts::read(&view.get(&it.node)?.facts, STORED_INDEX)?;
            (index > 0).then_some((it.node, index))
        });
        let stored: OrdMap<_, _> = stored.collect();
        let keepers = others.iter().filter(|it| stored.contains_key(&it.node));
        let have_journals_had_time = time_journals(&mut self.journals_heard_at, keepers);
        let expects_no_call = others.is_empty()
            && consensus.remembered_index() == 0
            && consensus.has_store_newest_copy();
        // A refusing seed prevents an empty bootstrap, but not resuming from stored state.
        let may_resume = are_seeds_settled(&table, others, false)
            && (self.started.elapsed() >= timeouts::MEETING_TIME || expects_no_call)
            || self.leaves_it_to_the_store(&table);
        // This node's store may have an old copy of the fleet that runs there.
        let has_other_fleet = !self.has_joined
            && table.seeds().any(|(.., outcome)| matches!(outcome, DialOutcome::OtherStore(_)));
        let may_resume = may_resume && !has_other_fleet && fleet.transport.old_peer().is_none();
        consensus.set_surroundings(DiscoveryState {
            is_settled: may_resume
                && self.backup.is_none()
                && (has_known_address(config) || consensus.is_light()),
            silent_seeds: table.silent().map(|(address, _)| address).collect(),
            seeds: SeedView {
                have_journals_had_time,
                ..seed_view(fleet, &table, others, may_resume)
            },
            dns: dns_view(fleet, &table, others),
            stored,
            has_seen_record: self.has_seen_record,
            keeps_journals: fleet.machine.as_ref().is_some_and(|it| it.keeps_journals()),
            awaits_seeds: self.mode == BootstrapMode::Any
                && self.started.elapsed() >= timeouts::MEETING_TIME
                && !self.unanswered(&table).is_empty(),
            may_bootstrap: config.node.vote && !config.cluster.join_only,
        });
        is_settled
    }

    /// Returns a new cluster's origin (`None` if the seeds forbid one), and a problem to report.
    fn evaluate_seeds(
        &mut self,
        others: &[Candidate],
    ) -> (Option<quorate_cluster::Origin>, Option<String>) {
        let fleet = self.fleet;
        let table = self.fleet.contacts.lock();
        if fleet.consensus.formation_of_copy().is_some() {
            return (None, self.try_establish(&table, others));
        }
        // No link to such a node can show whether it serves a cluster.
        if let Some(address) = fleet.transport.old_peer() {
            let text = format!(
                "the node at {address} runs a release before quorate 0.8.0, so this one begins no cluster beside it; upgrade all nodes to 0.8.0 first"
            );
            return (None, Some(text));
        }
        if let Some(text) = self.seed_wait(&table) {
            // Until then, the seeds are not settled in any case.
            return (None, (self.started.elapsed() >= timeouts::MEETING_TIME).then_some(text));
        }
        let needs_seed = self.mode == BootstrapMode::Any && !fleet.config.node.seeds.is_empty();
        let is_certain = self.silent(&table).next().is_none() && self.missing_names(&table) == 0;
        let origin = if is_certain {
            quorate_cluster::Origin::Established
        } else {
            quorate_cluster::Origin::Provisional
        };
        ((!needs_seed || has_seed(&table)).then_some(origin), None)
    }

    /// Returns `true` once new addresses no longer delay an acquisition. A release that keeps
    /// crashing brings them without end.
    fn leaves_it_to_the_store(&self, table: &SeedTable) -> bool {
        self.has_store()
            && self.fleet.hosting().finds_hosts
            && self.led_at.elapsed() >= timeouts::CATCH_UP_TIMEOUT
            && table.resolved.is_some()
            && table.contacts.values().all(|it| it.outcome != DialOutcome::Light)
    }

    fn has_store(&self) -> bool {
        self.fleet.machine.as_ref().is_some_and(|it| it.store().0.is_some())
    }

    /// Returns the number of names that may list machines with the fleet's state.
    fn missing_names(&self, table: &SeedTable) -> usize {
        table.unresolved.len() + usize::from(table.awaited.is_some() && !self.has_store())
    }

    /// Returns the addresses at which no node answers, each with its seed. An address of this
    /// machine does not count if the user has not listed it, since the machine's folder speaks for it.
    fn silent<'a>(&self, table: &'a SeedTable) -> impl Iterator<Item = (SocketAddr, &'a str)> {
        let own = self.fleet.address().ip();
        let is_implied = self.fleet.hosting().names_no_other_machine;
        let is_own = move |address: &SocketAddr, seed| {
            address.ip() == own && (is_implied || dns::is_name(seed))
        };
        table.silent().filter(move |(address, seed)| !is_own(address, *seed))
    }

    /// Returns `true` if `bootstrap_wait` can end the wait. A node that reaches no seed may be cut off.
    fn may_time_out(&self, table: &SeedTable) -> bool {
        self.mode != BootstrapMode::Any || has_seed(table)
    }

    /// Returns the seeds that may have the fleet's state, and keep this node from beginning empty.
    fn unanswered(&self, table: &SeedTable) -> Vec<String> {
        let waited = self.started.elapsed();
        let limit = self.fleet.hosting().bootstrap_wait.filter(|_| self.may_time_out(table));
        if self.mode == BootstrapMode::Join || limit.is_some_and(|it| waited >= it) {
            return Vec::new();
        }
        // A count of nodes or a store stands for the answers of the seeds. But a machine that DNS
        // lists exists, so it may be running the fleet.
        let needs_all = self.mode == BootstrapMode::Any && !self.has_store();
        let is_awaited = |(address, seed): &(SocketAddr, &str)| {
            let may_run = table.refuses(*address) != Some(true) && waited < STORE_WAIT;
            needs_all || dns::is_name(seed) && (!self.has_store() || may_run || limit.is_some())
        };
        let describe = |(address, seed): (SocketAddr, &str)| match dns::is_name(seed) {
            true => format!("{address} ({seed})"),
            false => address.to_string(),
        };
        let names = table.unresolved.keys().filter(|_| needs_all).cloned();
        self.silent(table).filter(is_awaited).map(describe).chain(names).collect()
    }

    /// Describes the wait for the seeds, if there is one.
    fn seed_wait(&self, table: &SeedTable) -> Option<String> {
        let mut seeds = self.unanswered(table);
        seeds.truncate(NAMED_MAX);
        let remedy = match (self.mode == BootstrapMode::Any, self.may_time_out(table)) {
            (true, true) => {
                "run `quorate recover`, or set QUORATE_BOOTSTRAP_WAIT=10s for one start"
            }
            (true, false) => "run `quorate recover`",
            (false, _) => "set QUORATE_BOOTSTRAP_WAIT=10s for one start",
        };
        (!seeds.is_empty()).then(|| format!(
            "waiting for {}, which may have the fleet's state: start a node there, or mend the network. To begin an empty cluster without that, {remedy}",
            seeds.join(", ")
        ))
    }

    /// Establishes a provisional cluster once its seeds are members. Until then, returns a warning.
    fn try_establish(&mut self, table: &SeedTable, others: &[Candidate]) -> Option<String> {
        let history = Some(self.fleet.consensus.history())
            .filter(quorate_cluster::History::is_provisional)?;
        let is_member = |it: &Candidate| it.formation == Some(history.formation);
        let members = table.seeds().filter(|(address, _, outcome)| {
            **outcome == DialOutcome::ThisNode
                || **outcome == DialOutcome::Light && !table.referrals.contains_key(address)
                || others.iter().any(|it| **outcome == DialOutcome::Node(it.node) && is_member(it))
        });
        let members = members.count();
        let total = table.seeds().count() + self.missing_names(table);
        let since = self.majority_since.unwrap_or_else(Instant::now);
        self.majority_since = (members > total / 2).then_some(since);
        let can_establish = if members == total {
            table.resolved.as_ref().is_some_and(|it| it.len() <= table.contacts.len())
        } else {
            since.elapsed() >= ESTABLISHED_AFTER
        };
        if can_establish && others.iter().all(is_member) {
            self.fleet.consensus.establish();
            return None;
        }
        Some("this cluster began empty, without an answer from all seeds; it yields if one of them has the fleet's state".to_owned())
    }

    /// Returns `origin` unless a reachable node has, or recently had, a state.
    fn check_eligibility(
        &mut self,
        others: &[Candidate],
        origin: Option<quorate_cluster::Origin>,
    ) -> Option<quorate_cluster::Origin> {
        let consensus = &self.fleet.consensus;
        let now = Instant::now();
        // The last step may be long ago, and the node may have been a member until now.
        if self.announced.is_some()
            || consensus.formation_of_copy().is_some()
            || others.iter().any(|it| it.formation.is_some())
        {
            self.not_before = now + timeouts::SILENCE_TIMEOUT;
        }
        let origin = origin.filter(|_| now >= self.not_before && consensus.may_bootstrap());
        self.eligible_since = origin.map(|_| self.eligible_since.unwrap_or(now));
        origin
    }

    /// Returns `true` if this node ranks first (highest index, lowest id) or has waited too long.
    /// No wait ends the turn of a node that brings a state along.
    fn should_bootstrap(&self, view: &View, others: &[Candidate]) -> bool {
        let former = |id| Some((facts::read::<u64>(&view.get(&id)?.facts, FORMER_INDEX)?, id));
        let nodes = others.iter().map(|it| it.node).chain([self.fleet.id]);
        if let Some((_, first)) = nodes.filter_map(former).max() {
            return first == self.fleet.id;
        }
        let rank =
            |id| Some((facts::read::<u64>(&view.get(&id)?.facts, STORED_INDEX)?, Reverse(id)));
        let is_overdue = self.eligible_since.is_some_and(|since| since.elapsed() > DEFER_TIMEOUT);
        is_overdue || others.iter().all(|other| rank(other.node) < rank(self.fleet.id))
    }

    /// Gossips this node's formation when it changes.
    async fn announce(&mut self) {
        let fleet = self.fleet;
        let formation = self.fleet.consensus.formation_of_copy();
        if formation.is_some() {
            fleet.life.transition(&LifeEvent::EnteredCluster);
        }
        if std::mem::replace(&mut self.announced, formation) == formation {
            return;
        }
        fleet.membership.set_formation(formation.unwrap_or(FormationId::NONE)).await;
        if let Some(formation) = formation
            && std::mem::replace(&mut self.has_joined, true)
        {
            self.node.0.recorder.record_formation(formation);
        }
    }
}

/// Joins or bootstraps a cluster, and switches clusters when required, until the node leaves.
///
/// A member of a healthy cluster sleeps until gossip or consensus reports a change. Any other node
/// takes a step at each tick, because it is waiting for timeouts and retrying calls.
pub(in crate::node) async fn seek_cluster(
    node: &Node,
    mode: BootstrapMode,
    backup: Option<Backup>,
    started: Instant,
) {
    let fleet = node.fleet();
    let mut ticks = beat::every(timeouts::POLL_INTERVAL);
    let mut join_loop = JoinLoop {
        node,
        fleet,
        mode,
        backup,
        started,
        // Give gossip a moment, if this node has waited outside it.
        not_before: Instant::now() + timeouts::MEETING_TIME / 2,
        led_at: Instant::now(),
        journals_heard_at: Vec::new(),
        eligible_since: None,
        majority_since: None,
        is_election_held: fleet.machine.is_some() && fleet.consensus.hold_election(true),
        announced: None,
        gossiped_index: 0,
        has_joined: false,
        has_seen_record: false,
    };
    let mut views = fleet.membership.changes();
    while fleet.life.is_running() {
        // A step copies the list of members.
        for _ in 0..fleet.consensus.pace().min(PACE_MAX) {
            ticks.tick().await;
        }
        views.mark_unchanged();
        if let Err(error) = join_loop.step().await {
            return node.fail(&error.to_string());
        }
        let Some(formation) = join_loop.announced.filter(|_| !join_loop.has_work()) else {
            continue;
        };
        tokio::select! {
            biased;
            () = fleet.consensus.disturbed(formation) => {}
            () = fleet.life.ends() => {}
            _ = views.changed() => {}
            () = beat::next(REFRESH_INTERVAL) => {}
        }
    }
}
