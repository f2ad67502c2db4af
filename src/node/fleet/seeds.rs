//! Dials the seeds while the node runs, so that it meets every cluster behind one of them.
//!
//! Records each address's answer. The machine's other processes, and nodes that dial this one,
//! count as seeds. Invariant: an address that gossip does not show alive is dialled repeatedly.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::ids::NodeId;
use crate::membership::{View, resolve};
use crate::node::lifecycle::Phase;
use crate::node::{Node, operator};
use crate::time::beat;
use crate::transport::{BUSY, Error, Reached};

/// How often is looked who is to be dialled.
const LOOK: Duration = Duration::from_millis(200);
/// How often names are resolved while the node is in no cluster.
const RESOLVE_ALONE: Duration = Duration::from_secs(1);
/// After how long an address is dialled again that has refused, or is this node's own.
const AGAIN: Duration = Duration::from_secs(5);

/// After how long a busy node is dialled again.
const AGAIN_BUSY: Duration = Duration::from_millis(600);

/// What a dial has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    /// A node that has no time for this one yet. It may be in a cluster.
    Busy,
    Itself,
    Node(NodeId),
    Refusal(String),
}

/// Why an address is dialled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It stands behind this seed.
    Seed(String),
    /// A process of this machine, or one that may have a newer copy than this machine.
    Neighbour,
    /// A node of this name advertises it, and its packets come from there.
    Caller(String, SocketAddr),
}

/// One address.
#[derive(Clone, Debug)]
pub(super) struct Contact {
    pub(super) origin: Origin,
    pub(super) found: Found,
    /// Since when that is so.
    pub(super) since: Instant,
    pub(super) has_answered: bool,
    /// Since when it has answered dials while gossip has not shown its node.
    pub(super) unheard_since: Option<Instant>,
    dialled: Option<Instant>,
}

/// All that the seeds have given.
#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) contacts: BTreeMap<SocketAddr, Contact>,
    /// The seeds without a usable address, with the reason and since when.
    pub(super) unresolved: BTreeMap<String, (String, Instant)>,
    /// Whether the seeds name this machine.
    pub(super) is_seed: bool,
    /// The seeds and the neighbours. None until they have been looked up once.
    pub(super) listed: Option<BTreeMap<SocketAddr, Origin>>,
}

impl Known {
    /// Returns each address behind a seed, with the seed and the last result of dialling it.
    pub(super) fn seeds(&self) -> impl Iterator<Item = (SocketAddr, &str, &Found)> {
        self.contacts.iter().filter_map(|(address, contact)| {
            let Origin::Seed(seed) = &contact.origin else { return None };
            Some((*address, seed.as_str(), &contact.found))
        })
    }

    /// Returns the addresses at which no node of this fleet answers, each with its seed.
    pub(super) fn silent(&self) -> impl Iterator<Item = (SocketAddr, &str)> {
        let silent =
            self.seeds().filter(|(.., found)| !matches!(found, Found::Itself | Found::Node(_)));
        silent.map(|(address, seed, _)| (address, seed))
    }
}

#[derive(Debug, Default)]
pub(super) struct Contacts(Mutex<Known>);

impl Contacts {
    pub(super) fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }
}

impl Contact {
    fn note(&mut self, found: Found) {
        self.has_answered |= matches!(found, Found::Node(_));
        if self.found != found {
            (self.found, self.since, self.unheard_since) = (found, Instant::now(), None);
        }
    }
}

/// Runs until the node leaves.
pub(super) async fn run(node: &Node) {
    tokio::select! {
        () = look_up(node) => {}
        () = dial(node) => {}
    }
}

async fn look_up(node: &Node) {
    let (config, fleet, own) = (&node.0.config, &node.0.fleet, node.address());
    loop {
        let seeds = &config.node.seeds;
        let found =
            join_all(seeds.iter().map(|it| resolve(it, config.node.resolver.as_ref()))).await;
        let neighbours = fleet.machine.iter().flat_map(|machine| machine.neighbours());
        let holders =
            if node.0.consensus.is_led() { Vec::new() } else { node.0.consensus.holders() };
        let mut listed: BTreeMap<_, _> =
            neighbours.chain(holders).map(|it| (it, Origin::Neighbour)).collect();
        {
            let mut known = fleet.contacts.lock();
            let before = std::mem::take(&mut known.unresolved);
            known.is_seed = false;
            for (seed, addresses) in seeds.iter().zip(found) {
                let addresses = addresses.and_then(|all| usable(all, own, &mut known.is_seed));
                match addresses {
                    Ok(all) => {
                        listed.extend(all.into_iter().map(|it| (it, Origin::Seed(seed.clone()))))
                    }
                    Err(why) => {
                        let since = before.get(seed).map_or_else(Instant::now, |(_, since)| *since);
                        known.unresolved.insert(seed.clone(), (why, since));
                    }
                }
            }
            known.listed = Some(listed);
        }
        let is_alone = node.0.consensus.formation().is_none();
        beat::next(if is_alone { RESOLVE_ALONE } else { config.membership.resolve_interval }).await;
    }
}

/// Keeps the addresses that a node at `own` can dial, and notes whether one is of its machine.
fn usable(
    mut all: Vec<SocketAddr>,
    own: SocketAddr,
    is_seed: &mut bool,
) -> Result<Vec<SocketAddr>, String> {
    *is_seed |= all.iter().any(|it| it.ip() == own.ip() || it.ip().is_loopback());
    all.retain(|it| it.is_ipv4() == own.is_ipv4());
    if all.is_empty() {
        return Err(format!("it has no address of the same family as {own}"));
    }
    // Some systems give a loopback address for their own host name.
    all.retain(|it| !it.ip().is_loopback() || own.ip().is_loopback());
    Ok(all)
}

async fn dial(node: &Node) {
    let (transport, contacts) = (&node.0.transport, &node.0.fleet.contacts);
    let (mut looks, mut dials) = (beat::every(LOOK), FuturesUnordered::new());
    let mut under_way = BTreeSet::new();
    while node.phase() < Phase::Leaving {
        tokio::select! {
            _ = looks.tick() => {
                for address in due(node, &node.0.membership.view()) {
                    if under_way.insert(address) {
                        dials.push(async move { (address, transport.reach(address).await) });
                    }
                }
            }
            Some((address, reached)) = dials.next() => {
                under_way.remove(&address);
                let found = found(reached);
                if matches!(found, Found::Node(_)) {
                    node.0.membership.contact(address);
                }
                if let Some(contact) = contacts.lock().contacts.get_mut(&address) {
                    contact.note(found);
                    contact.dialled = Some(Instant::now());
                }
            }
        }
    }
}

fn found(reached: Result<Option<Reached>, Error>) -> Found {
    match reached {
        Ok(Some(reached)) => Found::Node(reached.remote.id),
        Ok(None) => Found::Itself,
        Err(Error::Refused { reason, .. }) => Found::Refusal(reason),
        Err(Error::Unreachable { reason, .. }) if reason == BUSY => Found::Busy,
        Err(_) => Found::Nothing,
    }
}

/// Brings the contacts up to date. Gives those that are to be dialled.
fn due(node: &Node, view: &View) -> Vec<SocketAddr> {
    let is_alive = |id: &NodeId| view.get(id).is_some_and(|member| member.alive);
    let mut callers = node.0.transport.callers();
    callers.retain(|(remote, _)| !is_alive(&remote.id) && remote.name != operator::CALLER);
    let mut known = node.0.fleet.contacts.lock();
    let Known { contacts, listed, .. } = &mut *known;
    let callers = callers.into_iter().map(|(it, from)| (it.address, Origin::Caller(it.name, from)));
    let mut wanted: BTreeMap<_, _> = callers.collect();
    wanted.extend(listed.iter().flatten().map(|(address, origin)| (*address, origin.clone())));
    contacts.retain(|address, _| wanted.contains_key(address));
    let mut due = Vec::new();
    for (address, origin) in wanted {
        let (found, since) = (Found::Nothing, Instant::now());
        let fresh = || Contact {
            origin: origin.clone(),
            found,
            since,
            has_answered: false,
            unheard_since: None,
            dialled: None,
        };
        let contact = contacts.entry(address).or_insert_with(fresh);
        if matches!(origin, Origin::Seed(_)) {
            contact.origin = origin;
        }
        let is_due = match &contact.found {
            Found::Node(id) if is_alive(id) => {
                contact.unheard_since = None;
                false
            }
            Found::Node(_) => {
                contact.unheard_since.get_or_insert(since);
                true
            }
            Found::Nothing => true,
            Found::Busy => contact.dialled.is_none_or(|at| at.elapsed() > AGAIN_BUSY),
            Found::Itself | Found::Refusal(_) => {
                contact.dialled.is_none_or(|at| at.elapsed() > AGAIN)
            }
        };
        due.extend(is_due.then_some(address));
    }
    due
}

#[cfg(test)]
mod tests {
    use super::super::founding::are_settled;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_waits_longer_for_a_busy_seed_than_for_a_silent_one() {
        let address = SocketAddr::from(([10, 0, 0, 1], 7_400));
        for (reason, is_settled) in [(BUSY, false), ("no answer within 1500 ms", true)] {
            let origin = Origin::Seed(address.to_string());
            let contact = Contact {
                origin: origin.clone(),
                found: found(Err(Error::Unreachable { address, reason: reason.to_owned() })),
                since: Instant::now(),
                has_answered: false,
                unheard_since: None,
                dialled: None,
            };
            let (contacts, listed) =
                ([(address, contact)].into(), Some([(address, origin)].into()));
            let known = Known { contacts, listed, ..Known::default() };
            tokio::time::advance(Duration::from_secs(10)).await;
            assert_eq!(are_settled(&known, &[], true), is_settled, "{reason}");
            tokio::time::advance(Duration::from_secs(10)).await;
            assert!(are_settled(&known, &[], true), "{reason}");
        }
    }
}
