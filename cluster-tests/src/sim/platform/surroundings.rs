//! What a container reaches: DNS, the private network and the bucket.
//!
//! Invariant: a container never gets an older answer of DNS after a newer one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_disk::object_store::{Fault, Memory};
use quorate_net::gossip::Resolver;

use super::containers::Container;
use super::plan::{Flaw, Listing};
use super::provider::Purpose;
use super::world::World;

/// The bucket's answer to a wrong or revoked key.
const REFUSAL: Fault = Fault::Refused;
/// The manual's 10 s in which a holder learns of a new container, and time for their requests.
const NOTICE_TIME: Duration = Duration::from_secs(13);
/// How long a node may take to find that the bucket works again.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(10);

/// An address that DNS should list, and the time in which that has been so.
#[derive(Debug)]
struct Record {
    address: SocketAddr,
    is_worker: bool,
    from: Duration,
    to: Duration,
}

/// What the containers' resolvers share.
#[derive(Debug, Default)]
pub(super) struct Zone {
    now: Duration,
    /// The records by container, until DNS drops them.
    records: BTreeMap<usize, Record>,
    /// The pairs of addresses of which the second refuses packets from the first.
    refusals: BTreeSet<(SocketAddr, SocketAddr)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    pub(super) fault: Fault,
    pub(super) until: Duration,
    /// The first container that it does not affect.
    pub(super) spares_from: usize,
}

/// A container's access to the bucket.
#[derive(Debug)]
pub(super) struct Access {
    pub(super) handle: Arc<Memory>,
    /// The last times at which a running process could use the bucket, and at which none could.
    worked_at: Duration,
    failed_at: Duration,
    /// Whether another container has reached the bucket while this one could reach neither, and had
    /// not read its notice. That breaks an assumption in src/cluster/store/mod.rs.
    pub(super) has_unseen_rival: bool,
}

impl Access {
    pub(super) const fn new(handle: Arc<Memory>) -> Self {
        Self {
            handle,
            worked_at: Duration::ZERO,
            failed_at: Duration::ZERO,
            has_unseen_rival: false,
        }
    }

    pub(super) fn working_for(&self, now: Duration) -> Duration {
        now - self.failed_at
    }
}

impl World {
    pub(super) fn resolver(&self, container: &Container) -> Resolver {
        let own = container.host.address;
        let is_production = container.is_production();
        let dns = self.platform.dns;
        let [of_lookups, of_refusals] = [(); 2].map(|()| self.zone.subscribe());
        let cache = Mutex::new((Duration::ZERO, BTreeSet::from([own])));
        let lookup = move |name: &str| {
            let zone = of_lookups.borrow();
            let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
            let (expiry, answer) = &mut *cache;
            if is_production && zone.now >= *expiry {
                let has_workers = !name.contains(".process.");
                let listed = zone.records.values().filter(|it| zone.now >= it.from + dns.add_lag);
                let listed = listed.filter(|it| has_workers || !it.is_worker);
                *answer = listed.map(|it| it.address).collect();
                *expiry = zone.now + dns.cache;
            }
            Some(answer.iter().copied().collect())
        };
        Resolver::with_faults(lookup, move |to| of_refusals.borrow().refusals.contains(&(own, to)))
    }

    pub(super) fn update_dns(&self) {
        let now = self.now;
        let dns = self.platform.dns;
        let is_listed = |it: &&Container| match (it.purpose, dns.listing) {
            (Purpose::Preview | Purpose::Laptop, _) => false,
            (Purpose::Worker, _) | (_, Listing::All) => now >= it.created_at,
            (_, Listing::OnceHealthy) => it.healthy_at.is_some(),
            (_, Listing::WhileHealthy) => it.is_healthy(now),
        };
        self.zone.send_modify(|zone| {
            zone.now = now;
            for Container { host, purpose, .. } in self.containers.values().filter(is_listed) {
                let is_worker = *purpose == Purpose::Worker;
                let new = Record { address: host.address, is_worker, from: now, to: now };
                zone.records.entry(host.number).or_insert(new).to = now;
            }
            zone.records.retain(|_, it| now <= it.to + dns.drop_lag);
        });
    }

    fn is_connected(&self, container: &Container) -> bool {
        let has_network = match container.purpose {
            Purpose::Production | Purpose::Worker => self.platform.has_network,
            Purpose::Preview => self.platform.provider.connects_previews(),
            Purpose::Laptop => false,
        };
        has_network && self.now >= container.created_at.max(container.cut_until)
    }

    pub(super) fn update_network(&self) {
        let mut refusals = BTreeSet::new();
        self.network.heal();
        for from in self.containers.values() {
            for to in self.containers.values().filter(|it| it.host.number != from.host.number) {
                if !(self.is_connected(from) && self.is_connected(to)) {
                    self.network.cut(from.host.address, to.host.address);
                } else if self.platform.refuses && !to.host.is_alive() {
                    refusals.insert((from.host.address, to.host.address));
                }
            }
        }
        self.zone.send_modify(|it| it.refusals = refusals);
    }

    fn outage_of(&self, container: &Container) -> Option<Fault> {
        let applies = |it: &&Outage| self.now < it.until && container.host.number < it.spares_from;
        self.outages.iter().find(applies).map(|it| it.fault)
    }

    /// Returns `true` if a new container reaches the bucket, and `old` cannot know of it.
    fn has_unseen_rival(&self, old: &Container) -> bool {
        let is_in_reach = |it: &Container| self.is_connected(it) && !it.host.is_paused();
        // Without a private network, every change of a revoked key would break the assumption.
        let is_revoked = old.rollout.key != self.key && self.platform.provider.has_name();
        (is_revoked || self.outage_of(old).is_some())
            && self.running().any(|new| {
                new.host.number != old.host.number
                    && new.access.worked_at > new.access.failed_at
                    && new.access.failed_at + NOTICE_TIME > old.access.worked_at
                    && !(is_in_reach(old) && is_in_reach(new))
            })
    }

    pub(super) fn update_access(&mut self, number: usize) {
        let now = self.now;
        let Some(container) = self.containers.get(&number) else { return };
        let is_revoked = container.rollout.key != self.key;
        let failure = self.outage_of(container).or(is_revoked.then_some(REFUSAL));
        let has_unseen_rival = self.has_unseen_rival(container);
        let ready_at = container.game.as_ref().and_then(|it| it.ready_at);
        // A release with a wrong key is no failure of the bucket, and excuses no loss.
        if failure.is_some() && ready_at.is_some_and(|it| now < it + RETRY_TIME) {
            self.ledger.allow_loss(now, RETRY_TIME);
        }
        let fault = failure.or((container.rollout.flaw == Some(Flaw::WrongKey)).then_some(REFUSAL));
        let Some(Container { access, host, .. }) = self.containers.get_mut(&number) else { return };
        access.handle.set_fault(fault.or(Some(Fault::Slow(self.platform.request_time))));
        if fault.is_none() && host.is_alive() && !host.is_paused() {
            access.worked_at = now;
        } else {
            access.failed_at = now;
        }
        access.has_unseen_rival =
            has_unseen_rival || access.has_unseen_rival && access.working_for(now) < RETRY_TIME;
    }
}
