//! Keeps dialling the addresses at which the node is configured to find its cluster (the *seeds*),
//! and records how each has answered. So the node discovers every cluster that one of them belongs
//! to, also after a partition.
//!
//! The machine's other processes, and nodes that dial this one, are dialled too. Invariant: an
//! address is redialled until gossip shows its node alive.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_base::time::{beat, timeouts};
use quorate_cluster::Directions;
use quorate_net::gossip::{LookupError, View};
use quorate_net::transport::{DialError, DialErrorKind, Error, LinkInfo, Peer};
use tokio::time::Instant;

use super::{Fleet, closed_ports, dns};
use crate::node::monitoring::operator;

/// Delay before redialling an address that refused the connection or belongs to this node.
const REDIAL_DELAY: Duration = Duration::from_secs(5);

const REFERRALS_MAX: usize = 4;
/// Each contact adds this to the delay before a node outside gossip is asked again.
const OUTSIDE_REDIAL_STEP: Duration = Duration::from_millis(10);
const BUSY_REDIAL_DELAY: Duration = timeouts::RETRY_INTERVAL.saturating_mul(3);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DialOutcome {
    NoReply,
    /// A node is present but accepts no connection now. It may be in a cluster.
    Busy,
    ThisNode,
    Node(NodeId),
    /// A light node with a leader.
    Light,
    /// A node that takes no part in gossip and has no leader.
    Outside {
        knows_state: bool,
    },
    Refused(String),
    /// A node with another store, and so of another fleet. Holds the explanation.
    OtherStore(String),
}

impl DialOutcome {
    /// Returns `true` if another node of this fleet is at the address.
    pub(super) const fn has_answered(&self) -> bool {
        matches!(self, Self::Node(_) | Self::Light | Self::Outside { .. })
    }
}

/// Why an address is dialled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The given seed resolves to the address.
    Seed(String),
    /// A process of this machine, or one that may have a newer copy than this machine.
    Neighbour,
    /// An inbound peer advertises the address. Holds the peer's name and source address.
    Caller(String, SocketAddr),
}

#[derive(Clone, Debug)]
pub(super) struct Contact {
    pub(super) origin: Origin,
    pub(super) outcome: DialOutcome,
    /// When `outcome` last changed.
    pub(super) since: Instant,
    pub(super) has_answered: bool,
    /// When the node started answering dials without being alive in gossip.
    pub(super) no_gossip_since: Option<Instant>,
    pub(super) last_dial: Option<Instant>,
    /// Whether a seed without a reply refuses packets. `None` if that is not known yet.
    pub(super) refuses: Option<bool>,
}

/// The results of resolving and dialling the seeds.
#[derive(Debug, Default)]
pub(super) struct SeedTable {
    pub(super) contacts: OrdMap<SocketAddr, Contact>,
    /// Seeds without a usable address, with the error and the time of the first failure.
    pub(super) unresolved: OrdMap<String, (LookupError, Instant)>,
    /// A name that has never existed, and that this node does not wait for.
    pub(super) awaited: Option<(String, LookupError)>,
    /// The last answer for each DNS name. A failed lookup does not show that a node is gone.
    pub(super) listed: OrdMap<String, Vec<IpAddr>>,
    /// Whether the seeds name this machine.
    pub(super) is_seed: bool,
    /// Whether a node in gossip has a record of an earlier state.
    pub(super) is_state_gossiped: bool,
    /// The replicas of each light node that is not in this node's cluster.
    pub(super) referrals: OrdMap<SocketAddr, Vec<SocketAddr>>,
    /// The addresses of seeds and neighbours. `None` before the first lookup.
    pub(super) resolved: Option<OrdMap<SocketAddr, Origin>>,
}

impl SeedTable {
    /// Returns each resolved seed address, with its seed and last dial outcome.
    pub(super) fn seeds(&self) -> impl Iterator<Item = (SocketAddr, &str, &DialOutcome)> {
        self.contacts.iter().filter_map(|(address, contact)| {
            let Origin::Seed(seed) = &contact.origin else { return None };
            Some((*address, seed.as_str(), &contact.outcome))
        })
    }

    /// Returns the addresses at which a node of this fleet may run but does not answer, each with its seed.
    pub(super) fn silent(&self) -> impl Iterator<Item = (SocketAddr, &str)> {
        let silent = self.seeds().filter(|(.., outcome)| {
            !matches!(outcome, DialOutcome::ThisNode | DialOutcome::OtherStore(_))
                && !outcome.has_answered()
        });
        silent.map(|(address, seed, _)| (address, seed))
    }

    /// Returns whether a machine at `address` refuses packets, because no node runs there.
    pub(super) fn refuses(&self, address: SocketAddr) -> Option<bool> {
        self.contacts.get(&address).filter(|it| it.outcome == DialOutcome::NoReply)?.refuses
    }
}

#[derive(Debug, Default)]
pub(super) struct Contacts(Mutex<SeedTable>);

impl Contacts {
    pub(super) fn lock(&self) -> MutexGuard<'_, SeedTable> {
        self.0.lock()
    }
}

impl Contact {
    pub(super) fn new(origin: Origin) -> Self {
        Self {
            origin,
            outcome: DialOutcome::NoReply,
            since: Instant::now(),
            has_answered: false,
            no_gossip_since: None,
            last_dial: None,
            refuses: None,
        }
    }

    pub(super) fn record(&mut self, outcome: DialOutcome) {
        self.last_dial = Some(Instant::now());
        self.has_answered |= outcome.has_answered();
        if self.outcome != outcome {
            (self.outcome, self.since) = (outcome, Instant::now());
            (self.no_gossip_since, self.refuses) = (None, None);
        }
    }
}

/// Resolves and dials the seeds. From `stand_by_from` on, their advice may take the node out of
/// gossip.
pub(super) async fn run(fleet: &Fleet, stand_by_from: Option<Instant>) {
    tokio::select! {
        () = dns::run(fleet) => {}
        () = closed_ports::run(fleet) => {}
        () = dial_loop(fleet, stand_by_from) => {}
    }
}

async fn dial_loop(fleet: &Fleet, stand_by_from: Option<Instant>) {
    let consensus = &fleet.consensus;
    let contacts = &fleet.contacts;
    let mut ticks = beat::every(timeouts::RETRY_INTERVAL);
    let mut dials = FuturesUnordered::new();
    let mut in_flight = OrdSet::new();
    while fleet.life.is_running() {
        tokio::select! {
            _ = ticks.tick() => {
                for address in due_addresses(fleet, &fleet.membership.view()) {
                    if in_flight.insert(address) {
                        dials.push(async move { (address, dial(fleet, address).await) });
                    }
                }
            }
            Some((address, (outcome, directions))) = dials.next() => {
                in_flight.remove(&address);
                let may_stand_by = stand_by_from.is_some_and(|at| at <= Instant::now());
                if may_stand_by && directions.as_ref().is_some_and(|it| consensus.stand_by(it)) {
                    continue;
                }
                if matches!(outcome, DialOutcome::Node(_)) {
                    fleet.membership.contact(address);
                }
                let is_foreign = |it: &Directions| {
                    let theirs = it.cluster.as_ref().map(|(history, _)| history.formation);
                    outcome == DialOutcome::Light && theirs != consensus.formation_of_copy()
                };
                let gateways = directions.filter(is_foreign).map(|it| it.gateways);
                let gateways = gateways.map(|all| all.iter().take(REFERRALS_MAX).map(|it| it.1.address).collect());
                let mut table = contacts.lock();
                table.referrals.remove(&address);
                table.referrals.extend(gateways.map(|all| (address, all)));
                if let Some(contact) = table.contacts.get_mut(&address) {
                    contact.record(outcome);
                }
            }
        }
    }
}

/// Returns `true` if this node may follow the node at `address` into its fleet.
///
/// A fleet also dials a preview that has got the address of one of its former containers. So until
/// the store has named its owner, only a node of this one's own service leads the way.
pub(super) fn may_follow(fleet: &Fleet, address: SocketAddr) -> bool {
    match fleet.consensus.is_stranger() {
        Some(true) => address == fleet.address(),
        None if dns::has_platform_name(fleet) => {
            let table = fleet.contacts.lock();
            table.resolved.as_ref().is_some_and(|it| it.contains_key(&address))
                || table.seeds().any(|(.., outcome)| outcome.has_answered())
        }
        Some(false) | None => true,
    }
}

/// Dials `address`, and asks the node there for directions.
pub(super) async fn dial(fleet: &Fleet, address: SocketAddr) -> (DialOutcome, Option<Directions>) {
    if !may_follow(fleet, address) {
        return (DialOutcome::NoReply, None);
    }
    let reached = fleet.transport.reach(address).await;
    let Ok(Some(link)) = &reached else {
        return (classify(reached), None);
    };
    let directions = fleet.consensus.look_up(&Peer { id: Some(link.remote.id), address }).await;
    let outcome = match &directions {
        None => DialOutcome::Busy,
        Some(it) if it.is_following => DialOutcome::Node(link.remote.id),
        Some(it) if it.cluster.is_some() => DialOutcome::Light,
        Some(it) => DialOutcome::Outside { knows_state: it.knows_state },
    };
    (outcome, directions)
}

fn classify(reached: Result<Option<LinkInfo>, DialError>) -> DialOutcome {
    match reached {
        Ok(Some(reached)) => DialOutcome::Node(reached.remote.id),
        Ok(None) => DialOutcome::ThisNode,
        Err(DialError { kind: DialErrorKind::Busy, .. }) => DialOutcome::Busy,
        Err(DialError { error: Error::Refused { reason, .. }, kind }) => match kind {
            DialErrorKind::OtherStore => DialOutcome::OtherStore(reason),
            DialErrorKind::Busy | DialErrorKind::ThisNode | DialErrorKind::Other => {
                DialOutcome::Refused(reason)
            }
        },
        Err(_) => DialOutcome::NoReply,
    }
}

/// Updates the contacts, and returns the addresses that are due for a dial.
fn due_addresses(fleet: &Fleet, view: &View) -> Vec<SocketAddr> {
    let is_alive = |id: &NodeId| view.get(id).is_some_and(|member| member.alive);
    let consensus = &fleet.consensus;
    // The nodes that have sent gossip in the last few seconds, even while gossip is inactive here.
    let mut callers = fleet.transport.callers_among(&fleet.membership.recent_senders());
    let mut light = OrdSet::new();
    if consensus.has_leader() {
        let replicas = consensus.replicas().borrow().clone();
        light.extend(
            consensus
                .sessions()
                .borrow()
                .iter()
                .filter(|(id, _)| !replicas.contains_key(id))
                .map(|(_, it)| it.placement.address),
        );
    }
    callers.retain(|(remote, _)| !is_alive(&remote.id) && remote.name != operator::OPERATOR_NAME);
    let mut table = fleet.contacts.lock();
    let SeedTable { contacts, resolved, referrals, .. } = &mut *table;
    let callers = callers.into_iter().map(|(it, from)| (it.address, Origin::Caller(it.name, from)));
    let mut wanted: OrdMap<_, _> = callers.collect();
    referrals.retain(|address, _| contacts.contains_key(address) && !light.contains(address));
    wanted.extend(referrals.values().flatten().map(|it| (*it, Origin::Neighbour)));
    wanted.extend(resolved.iter().flatten().map(|(address, origin)| (*address, origin.clone())));
    contacts.retain(|address, _| wanted.contains_key(address));
    let mut due = Vec::new();
    let outside_delay =
        OUTSIDE_REDIAL_STEP.saturating_mul(u32::try_from(wanted.len()).unwrap_or(u32::MAX));
    for (address, origin) in wanted {
        let contact = contacts.entry(address).or_insert_with(|| Contact::new(origin.clone()));
        // An address that DNS has dropped is no seed any more, even if something else still names it.
        if matches!(origin, Origin::Seed(_)) || matches!(contact.origin, Origin::Seed(_)) {
            contact.origin = origin;
        }
        if light.contains(&address) {
            contact.record(DialOutcome::Light);
            continue;
        }
        let is_due = match &contact.outcome {
            DialOutcome::Light if consensus.has_leader() => contact
                .last_dial
                .is_none_or(|at| at.elapsed() > outside_delay.max(BUSY_REDIAL_DELAY * 2)),
            DialOutcome::Light | DialOutcome::Outside { .. } => {
                contact.last_dial.is_none_or(|at| at.elapsed() > outside_delay)
            }
            DialOutcome::Node(id) if is_alive(id) => {
                contact.no_gossip_since = None;
                false
            }
            DialOutcome::Node(_) => {
                contact.no_gossip_since.get_or_insert_with(Instant::now);
                true
            }
            DialOutcome::NoReply => true,
            DialOutcome::Busy => {
                contact.last_dial.is_none_or(|at| at.elapsed() > BUSY_REDIAL_DELAY)
            }
            DialOutcome::ThisNode | DialOutcome::Refused(_) | DialOutcome::OtherStore(_) => {
                contact.last_dial.is_none_or(|at| at.elapsed() > REDIAL_DELAY)
            }
        };
        due.extend(is_due.then_some(address));
    }
    due
}

#[cfg(test)]
mod tests {
    use super::super::bootstrap::are_seeds_settled;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_waits_longer_for_a_busy_seed_than_for_a_silent_one() {
        let address = SocketAddr::from(([10, 0, 0, 1], 7_400));
        for (kind, is_settled) in [(DialErrorKind::Busy, false), (DialErrorKind::Other, true)] {
            let error = Error::Unreachable { address, reason: String::new() };
            let origin = Origin::Seed(address.to_string());
            let contact = Contact {
                outcome: classify(Err(DialError { error, kind })),
                last_dial: Some(Instant::now()),
                ..Contact::new(origin.clone())
            };
            let contacts = [(address, contact)].into();
            let resolved = Some([(address, origin)].into());
            let table = SeedTable { contacts, resolved, ..SeedTable::default() };
            tokio::time::advance(Duration::from_secs(10)).await;
            assert_eq!(are_seeds_settled(&table, &[], true), is_settled, "{kind:?}");
            tokio::time::advance(Duration::from_secs(10)).await;
            assert!(are_seeds_settled(&table, &[], true), "{kind:?}");
        }
    }
}
