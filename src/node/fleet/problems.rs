//! Detects the problems that only this node can see, and explains each with its likely cause:
//! addresses that do not answer, blocked links, a split brain, or too little CPU time. They go into
//! the log, and into the verdict of `health`.
//!
//! Logging is rate-limited. Invariant: a persistent problem is reported with its address within 15
//! s.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_base::time::{beat, timeouts};
use tokio::time::Instant;

use super::bootstrap::has_seed;
use super::seeds::{Contact, DialOutcome, Origin, SeedTable};
use super::{Fleet, capacity, dns};

/// How long a failure must persist before it is reported.
const GRACE_PERIOD: Duration = Duration::from_secs(7);
/// How long a one-off incident stays in the status.
const INCIDENT_RETENTION: Duration = Duration::from_secs(3600);
/// Number of polls that must find this node starved of CPU before that is reported.
const LATE_POLLS: u32 = 4;
/// How long a starting node waits to learn whether its seeds refuse it.
const REFUSAL_WAIT: Duration = timeouts::RESPONSE_TIMEOUT;
const PROBLEMS_MAX: usize = 32;
const SPLIT_PREFIX: &str = "a split";
const WAIT_PREFIX: &str = "a wait";
/// For this long after its start, a node may wait for its peers or for a lease without a warning.
const USUAL_WAIT: Duration = GRACE_PERIOD.saturating_mul(2);

/// The node's problems. `active` maps each subject to its message and the time it was last logged.
#[derive(Debug, Default)]
pub(super) struct Problems {
    active: Mutex<OrdMap<String, (String, Instant)>>,
    last_incident: Mutex<Option<(String, Instant)>>,
    save_error: Mutex<Option<String>>,
    /// The reason why this node cannot bootstrap, or why its cluster is still provisional.
    pub(super) bootstrap: Mutex<Option<String>>,
}

/// An address that the seeds list now, and how it answers.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct ListedSeed {
    pub(in crate::node) address: SocketAddr,
    /// Whether the DNS name of a service lists it, so that it comes and goes with its machine.
    pub(in crate::node) is_automatic: bool,
    /// Whether this node itself, or a light node that serves, is there.
    pub(in crate::node) is_served: bool,
    /// The replica that answers there.
    pub(in crate::node) node: Option<NodeId>,
    pub(in crate::node) has_answered: bool,
    /// For how long it has answered in the same way.
    pub(in crate::node) unchanged_for: Duration,
}

impl Fleet {
    /// Returns the listed addresses of this node's IP version, except those of another fleet.
    pub(in crate::node) fn listed_seeds(&self) -> Vec<ListedSeed> {
        let hosting = self.hosting();
        let has_one_name = hosting.finds_hosts || self.config.node.seeds.len() == 1;
        let listed = |(address, contact): (&SocketAddr, &Contact)| {
            let Origin::Seed(seed) = &contact.origin else { return None };
            let is_foreign = matches!(contact.outcome, DialOutcome::OtherStore(_))
                || address.is_ipv4() != self.address().is_ipv4();
            (!is_foreign).then(|| ListedSeed {
                address: *address,
                is_automatic: has_one_name && dns::is_name(seed),
                is_served: matches!(contact.outcome, DialOutcome::ThisNode | DialOutcome::Light),
                node: if let DialOutcome::Node(id) = contact.outcome { Some(id) } else { None },
                has_answered: contact.has_answered,
                unchanged_for: contact.since.elapsed(),
            })
        };
        let table = self.contacts.lock();
        table
            .contacts
            .iter()
            .filter(|_| !hosting.names_no_other_machine)
            .filter_map(listed)
            .collect()
    }

    /// Returns those of [`Self::problems`] that describe a split.
    pub(in crate::node) fn splits(&self) -> Vec<String> {
        let active = self.problems.active.lock();
        let splits = active.iter().filter(|(subject, _)| subject.starts_with(SPLIT_PREFIX));
        splits.map(|(_, (text, _))| text.clone()).collect()
    }

    pub(in crate::node) fn problems(&self) -> Vec<String> {
        let Problems { active, last_incident, .. } = &self.problems;
        let mut all: Vec<_> = active.lock().values().map(|(text, _)| text.clone()).collect();
        all.extend(
            last_incident
                .lock()
                .clone()
                .filter(|(_, at)| at.elapsed() < INCIDENT_RETENTION)
                .map(|(text, _)| text),
        );
        all.extend(self.consensus.store_warning());
        all.extend(self.unsaved());
        all
    }

    /// See [`Node::unsaved`](crate::node::Node::unsaved).
    pub(in crate::node) fn unsaved(&self) -> Option<String> {
        self.problems.save_error.lock().clone()
    }

    /// See [`Node::not_refused`](crate::node::Node::not_refused).
    pub(in crate::node) async fn not_refused(&self) {
        let started = Instant::now();
        let mut has_warned = false;
        while !self.config.node.seeds.is_empty() && self.life.is_before_ready() {
            match admission(&self.contacts.lock()) {
                Admission::Granted => return,
                Admission::Open if started.elapsed() >= REFUSAL_WAIT => return,
                Admission::Refused(reason) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::error!(
                        "this node is not ready, because its seeds refuse it: {reason}"
                    );
                }
                Admission::Open | Admission::Refused(_) => {}
            }
            let interval =
                if has_warned { timeouts::REVIEW_INTERVAL } else { timeouts::FAST_POLL_INTERVAL };
            tokio::time::sleep(interval).await;
        }
    }

    pub(in crate::node) fn set_unsaved(&self, reason: Option<String>) {
        *self.problems.save_error.lock() = reason;
    }

    /// Lists a one-off incident among the problems for [`INCIDENT_RETENTION`].
    pub(in crate::node) fn report_incident(&self, text: String) {
        *self.problems.last_incident.lock() = Some((text, Instant::now()));
    }
}

/// What the seeds have said to this node.
enum Admission {
    /// A seed has accepted it, or it is the only seed.
    Granted,
    /// Each seed that has answered has refused it.
    Refused(String),
    Open,
}

fn admission(table: &SeedTable) -> Admission {
    let outcomes = || table.seeds().map(|(.., outcome)| outcome);
    let is_only_seed = outcomes().count() > 0 && outcomes().all(|it| *it == DialOutcome::ThisNode);
    if is_only_seed || outcomes().any(DialOutcome::has_answered) {
        return Admission::Granted;
    }
    let refusal = |outcome: &DialOutcome| {
        let (DialOutcome::Refused(reason) | DialOutcome::OtherStore(reason)) = outcome else {
            return None;
        };
        Some(Admission::Refused(reason.clone()))
    };
    outcomes().find_map(refusal).unwrap_or(Admission::Open)
}

fn contact_problem(
    address: SocketAddr,
    contact: &Contact,
    local: SocketAddr,
    is_member: bool,
) -> Option<String> {
    let persists = contact.since.elapsed() >= GRACE_PERIOD;
    match (&contact.outcome, &contact.origin) {
        (DialOutcome::Node(_), Origin::Seed(_) | Origin::Neighbour)
            if contact.no_gossip_since?.elapsed() >= GRACE_PERIOD =>
        {
            Some(format!(
                "the node at {address} answers, but does not reach this node at {local}: the advertised address is wrong, or a firewall drops UDP to it"
            ))
        }
        (DialOutcome::OtherStore(reason), Origin::Seed(_)) if !is_member => Some(format!(
            "seed {address} refuses this node: {reason}. If that seed has the wrong store, stop it, or run `quorate recover` here"
        )),
        (DialOutcome::Refused(reason) | DialOutcome::OtherStore(reason), Origin::Seed(_)) => {
            Some(format!("seed {address} refuses this node: {reason}"))
        }
        (DialOutcome::Busy, Origin::Seed(_)) if persists => Some(format!(
            "seed {address} takes no connection: it has too many handshakes under way, or its node has left"
        )),
        // A seed that has left stays in DNS for a while.
        (DialOutcome::NoReply, Origin::Seed(seed))
            if persists && !(is_member && contact.has_answered) =>
        {
            let name =
                if *seed == address.to_string() { String::new() } else { format!(" ({seed})") };
            Some(format!(
                "seed {address}{name} does not answer: no node runs there, or a firewall drops UDP"
            ))
        }
        (DialOutcome::NoReply | DialOutcome::ThisNode, Origin::Caller(name, from)) if persists => {
            Some(format!(
                "node {name} calls from {from}, but its advertised address {address} does not answer: that address is wrong, or a firewall drops UDP to it"
            ))
        }
        _ => None,
    }
}

fn seed_problems(fleet: &Fleet) -> Vec<(String, String)> {
    let table = fleet.contacts.lock();
    let is_member = fleet.consensus.formation().is_some();
    let contacts = table.contacts.iter().filter_map(|(address, contact)| {
        Some((
            format!("address {address}"),
            contact_problem(*address, contact, fleet.address(), is_member)?,
        ))
    });
    let names = table.unresolved.iter().filter(|(_, (_, since))| since.elapsed() >= GRACE_PERIOD);
    let names = names.map(|(seed, (why, _))| {
        (format!("name {seed}"), format!("seed {seed} cannot be resolved: {why}"))
    });
    let is_overdue = fleet.started.elapsed() >= timeouts::WARNING_INTERVAL;
    let awaited = table.awaited.iter().filter(|_| is_overdue).map(|(seed, why)| {
        (format!("name {seed}"), format!("seed {seed} cannot be resolved: {why}"))
    });
    let mut all: Vec<_> = contacts.chain(names).chain(awaited).collect();
    if !is_member && !all.is_empty() && fleet.config.cluster.is_fleet() && !has_seed(&table) {
        let local = fleet.address().ip();
        let text = format!(
            "this node founds no cluster, because no seed answers and none is its own address {local}"
        );
        all.push(("about founding".to_owned(), text));
    }
    all
}

/// Reports members whose link stays down. `down_since` tracks them between calls.
fn link_problems(fleet: &Fleet, down_since: &mut OrdMap<NodeId, Instant>) -> Vec<(String, String)> {
    let sessions = fleet.consensus.linked_replicas();
    let up = fleet.transport.round_trips();
    // Without a leader, dead nodes keep their sessions and would be reported.
    let has_leader = fleet.consensus.has_leader();
    let is_down =
        |id: NodeId| has_leader && id != fleet.id && up.iter().all(|(other, ..)| *other != id);
    let peers: Vec<_> = sessions.values().filter(|peer| is_down(peer.node)).collect();
    down_since.retain(|id, _| peers.iter().any(|peer| peer.node == *id));
    let persistent = peers.into_iter().filter(|it| {
        down_since.entry(it.node).or_insert_with(Instant::now).elapsed() >= GRACE_PERIOD
    });
    let describe = |peer: &quorate_cluster::SessionPeer| {
        let name = &peer.placement.name;
        let address = peer.placement.address;
        let text = format!(
            "no link to node {name} at {address}, which reaches the leader: messages between the two are lost. A firewall or a route drops UDP between them, or its advertised address cannot be reached from here"
        );
        (format!("address {address}"), text)
    };
    persistent.map(describe).collect()
}

/// Reports lasting CPU starvation. `late_polls` counts up while starved, and down otherwise.
fn load_problem(fleet: &Fleet, late_polls: &mut u32) -> Option<(String, String)> {
    let is_late = fleet.transport.load().slowdown() > 1;
    *late_polls =
        if is_late { (*late_polls + 1).min(LATE_POLLS * 2) } else { late_polls.saturating_sub(1) };
    let text = "this node lacks processor time: its timers run late, so it answers slowly and notices deaths later. Raise its CPU quota, or take work off its machine";
    (*late_polls >= LATE_POLLS).then(|| ("a lack of time".to_owned(), text.to_owned()))
}

/// Reports voters without a data folder, if this node has one.
fn disk_problem(fleet: &Fleet) -> Option<(String, String)> {
    let text = "some voters have no data folder, so acknowledged writes may not be on disk. Their votes move once the nodes with data folders have caught up";
    let is_mixed = fleet.consensus.is_durable() && fleet.consensus.has_in_memory_voter();
    is_mixed.then(|| ("data folders".to_owned(), text.to_owned()))
}

/// Reports a lasting majority in one place. The leader usually spreads the votes within seconds.
fn spread_problem(fleet: &Fleet, since: &mut Option<Instant>) -> Option<(String, String)> {
    let text = fleet.consensus.vote_concentration();
    *since = text.as_ref().map(|_| since.unwrap_or_else(Instant::now));
    let persists = since.is_some_and(|since| since.elapsed() >= GRACE_PERIOD * 2);
    text.filter(|_| persists).map(|text| ("the spread of votes".to_owned(), text))
}

/// Checks for problems and logs new ones, until the node leaves.
pub(super) async fn run(fleet: &Fleet) {
    let mut ticks = beat::every(timeouts::REVIEW_INTERVAL);
    let mut down_since = OrdMap::new();
    let mut last_wait = None;
    let mut late_polls = 0;
    let mut concentrated_since = None;
    while fleet.life.is_running() {
        ticks.tick().await;
        let splits = fleet.consensus.lasting_splits().into_iter();
        let splits = splits.map(|(other, text)| (format!("{SPLIT_PREFIX} from {other}"), text));
        let wait =
            fleet.consensus.wait_reason().or_else(|| fleet.problems.bootstrap.lock().clone());
        // Most waits at startup are brief, so report only those that span two polls.
        let has_lasted = std::mem::replace(&mut last_wait, wait.clone()).is_some();
        let wait = wait.filter(|_| has_lasted).map(|text| (format!("{WAIT_PREFIX}: {text}"), text));
        let detected = splits
            .chain(wait)
            .chain(load_problem(fleet, &mut late_polls))
            .chain(disk_problem(fleet))
            .chain(fleet.consensus.store_problem().map(|text| ("the store".to_owned(), text)))
            .chain(spread_problem(fleet, &mut concentrated_since))
            .chain(capacity::review(fleet).map(|text| ("a hand-over".to_owned(), text)))
            .chain(link_problems(fleet, &mut down_since))
            .chain(seed_problems(fleet));
        let is_starting = fleet.life.is_before_ready();
        let now = Instant::now();
        let mut active = fleet.problems.active.lock();
        let before = std::mem::take(&mut *active);
        for (subject, text) in detected.take(PROBLEMS_MAX) {
            if active.contains_key(&subject) {
                continue;
            }
            let is_split = subject.starts_with(SPLIT_PREFIX);
            let is_usual = |at| subject.starts_with(WAIT_PREFIX) && at < fleet.started + USUAL_WAIT;
            let is_recent = |at: &Instant| {
                is_usual(*at) == is_usual(now)
                    && (!(is_split || is_starting) || at.elapsed() < timeouts::WARNING_INTERVAL)
            };
            let logged_at = before.get(&subject).map(|(_, at)| *at).filter(is_recent);
            match logged_at {
                None if is_split => tracing::error!("{text}"),
                None if is_usual(now) => tracing::info!("{text}"),
                None => tracing::warn!("{text}"),
                Some(_) => {}
            }
            active.insert(subject, (text, logged_at.unwrap_or(now)));
        }
    }
}
