//! Resolves the configured addresses of the cluster (the *seeds*) through DNS, again and again, and
//! collects the other addresses that this node should dial.
//!
//! Names are looked up twice a second while something depends on them: an election, a vote, or a
//! shutdown. Invariant: a failed lookup never shows that a node is gone.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::ordered::OrdMap;
use quorate_base::time::{beat, timeouts};
use quorate_net::gossip::{LookupError, resolve};
use tokio::time::{Instant, timeout};

use super::seeds::{Origin, SeedTable};
use super::{Fleet, facts};

/// For how long after a node has joined the voters look out for its listing.
const LISTING_WAIT: Duration = Duration::from_secs(30);

pub(super) fn is_name(seed: &str) -> bool {
    seed.parse::<SocketAddr>().is_err()
}

fn name_count(fleet: &Fleet) -> usize {
    fleet.config.node.seeds.iter().filter(|seed| is_name(seed)).count()
}

/// Returns `true` if an address that DNS drops counts as a container that has ended. Several names
/// are cached apart, so their answers prove nothing together.
pub(super) fn trusts_dns(fleet: &Fleet) -> bool {
    fleet.hosting().trusts_dns && name_count(fleet) == 1
}

/// Returns `true` if the platform's name for the service is among the seeds that the node has chosen.
pub(super) fn has_platform_name(fleet: &Fleet) -> bool {
    fleet.hosting().finds_hosts && name_count(fleet) > 0
}

pub(super) async fn run(fleet: &Fleet) {
    let consensus = &fleet.consensus;
    let mut replicas = consensus.replicas();
    let mut joined_at = Instant::now();
    loop {
        let neighbours = look_up(fleet).await;
        // Each neighbour costs two file reads, in each process of the machine.
        let factor = u32::try_from(neighbours / 8 + 1).unwrap_or(1).min(4)
            * fleet.transport.load().slowdown();
        let interval = fleet.config.membership.resolve_interval;
        if consensus.formation_of_copy().is_none() {
            beat::next(timeouts::REVIEW_INTERVAL * factor).await;
        } else if name_count(fleet) > 0 {
            let due = Instant::now() + interval;
            loop {
                beat::next(timeouts::IDLE_INTERVAL).await;
                if replicas.has_changed().unwrap_or(false) {
                    replicas.mark_unchanged();
                    joined_at = Instant::now();
                }
                let awaits_listing = joined_at.elapsed() < LISTING_WAIT && misses_listing(fleet);
                if Instant::now() >= due
                    || awaits_listing
                    || !consensus.has_leader()
                    || fleet.life.is_leaving()
                {
                    break;
                }
            }
        } else {
            beat::next(interval).await;
        }
    }
}

/// Returns `true` if this node votes, and DNS lists it but not every replica.
fn misses_listing(fleet: &Fleet) -> bool {
    let watched = fleet.dns_history.lock().watched(fleet.address().ip());
    let replicas = fleet.consensus.replicas();
    fleet.consensus.votes()
        && !watched.is_empty()
        && replicas.borrow().values().any(|it| !watched.contains(&it.placement.address.ip()))
}

/// Looks the names up again, unless that takes long. A container may have appeared just now.
pub(in crate::node) async fn refresh(fleet: &Fleet) {
    if name_count(fleet) > 0 && fleet.consensus.formation_of_copy().is_some() {
        let _is_late = timeout(timeouts::RETRY_INTERVAL, look_up(fleet)).await.is_err();
    }
}

/// Updates the table of seeds and the listing. Returns the number of addresses that are no seeds.
async fn look_up(fleet: &Fleet) -> usize {
    let config = &fleet.config.node;
    let local = fleet.address();
    let began = Instant::now();
    let lookups = config.seeds.iter().map(|seed| resolve(seed, config.resolver.as_ref()));
    let lookups = join_all(lookups).await;
    let mut resolved = neighbours(fleet);
    let count = resolved.len();
    let mut answers = Vec::new();
    {
        let mut table = fleet.contacts.lock();
        let before = std::mem::take(&mut table.unresolved);
        (table.is_seed, table.awaited) = (false, None);
        for (seed, addresses) in config.seeds.iter().zip(lookups) {
            let addresses = addresses.and_then(|all| dialable(all, local, &mut table.is_seed));
            if is_name(seed) {
                let ips = addresses.as_ref().ok().map(|all| all.iter().map(SocketAddr::ip));
                let ips: Option<Vec<IpAddr>> = ips.map(Iterator::collect);
                table.listed.extend(ips.clone().map(|all| (seed.clone(), all)));
                answers.push(ips);
            }
            match addresses {
                Ok(all) => {
                    resolved.extend(all.into_iter().map(|it| (it, Origin::Seed(seed.clone()))));
                }
                Err(why) => {
                    let since = before.get(seed).map_or_else(Instant::now, |(_, since)| *since);
                    let is_absent = matches!(why, LookupError::Absent(_));
                    if is_absent && is_awaited(fleet, &table, seed) {
                        table.is_seed = true;
                        table.awaited = Some((seed.clone(), why));
                    } else {
                        table.unresolved.insert(seed.clone(), (why, since));
                    }
                }
            }
        }
        table.resolved = Some(resolved);
    }
    if let [answer] = &answers[..] {
        fleet.dns_history.lock().record(began, local.ip(), answer.as_deref());
    }
    if !answers.is_empty() {
        facts::forward_turnover(fleet, &fleet.membership.view());
    }
    count
}

/// Returns `true` if the missing name `seed` may exist only once this node is healthy. A store shows
/// whether a fleet exists. Without one, a platform's name gets a while to appear.
fn is_awaited(fleet: &Fleet, table: &SeedTable, seed: &str) -> bool {
    let Some(machine) = &fleet.machine else { return false };
    let finds_hosts = machine.hosting().finds_hosts;
    if machine.store().0.is_some() {
        return finds_hosts || fleet.config.node.seeds.len() == 1;
    }
    finds_hosts
        && !table.listed.contains_key(seed)
        && fleet.started.elapsed() >= timeouts::SILENCE_TIMEOUT
}

/// Returns the machine's other processes, and the nodes that a copy, the log or the store names.
fn neighbours(fleet: &Fleet) -> OrdMap<SocketAddr, Origin> {
    let consensus = &fleet.consensus;
    let mut all = Vec::from_iter(fleet.machine.iter().flat_map(|it| it.neighbours()));
    if !consensus.has_leader() {
        all.extend(consensus.holders());
        all.extend(consensus.stored_addresses());
    }
    let (replicas, light) = consensus.meeting_points();
    all.into_iter().chain(replicas).chain(light).map(|it| (it, Origin::Neighbour)).collect()
}

/// Keeps the addresses that `local` can dial. Sets `is_seed` if one belongs to this machine.
fn dialable(
    mut all: Vec<SocketAddr>,
    local: SocketAddr,
    is_seed: &mut bool,
) -> Result<Vec<SocketAddr>, LookupError> {
    *is_seed |= all.iter().any(|it| it.ip() == local.ip() || it.ip().is_loopback());
    all.retain(|it| it.is_ipv4() == local.is_ipv4());
    if all.is_empty() {
        let text = format!("it has no address of the same family as {local}");
        return Err(LookupError::Failed(text));
    }
    // Some systems give a loopback address for their own host name.
    all.retain(|it| !it.ip().is_loopback() || local.ip().is_loopback());
    Ok(all)
}
