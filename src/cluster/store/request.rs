//! Asks the holder of the object store's lease to hand it over, on platforms whose containers
//! cannot reach each other.
//!
//! The request is the object `head.asking`, and its counter shows that the asker is alive.
//! `hand_over.rs` has the holder's side. Invariant: a request allows nothing. The asker still takes
//! only a lease that is released or has expired.
//!
//! The holder stops serving for as long as a granted request is repeated. So an asker that has
//! failed to load the stored copy stops counting until it has loaded one.

use std::time::Duration;

use quorate_base::codec;
use quorate_base::ids::NodeId;
use quorate_base::time::timeouts;
use quorate_disk::object_store::Error;
use tokio::time::Instant;

use super::activity::QUIET_TIME;
use super::chain::Extent;
use super::hand_over::PREPARE_TIMEOUT;
use super::hand_over_policy::{LeaseDemand, Request};
use super::head::{Head, Hold};
use super::options::Instance;
use super::shared::FleetStore;

const NAME: &str = "head.asking";
/// The longest time between two writes of a request.
pub(crate) const ASK_INTERVAL: Duration = timeouts::UPKEEP_INTERVAL;
/// A node whose counter stands still for this long has stopped asking.
const STALL_TIME: Duration = timeouts::SILENCE_TIMEOUT;
const ASKERS_MAX: usize = 8;

/// How a node without a leader waits for the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Waiting {
    #[default]
    Passive,
    /// It asks for the lease.
    Asks,
    /// It has no use for the lease, and takes it only if no other node does.
    StandsBy { is_other_asking: bool },
    /// It does not take the lease, for this reason.
    KeepsOut(String),
}

fn encode(request: &Request) -> Vec<u8> {
    [codec::encode(request), codec::encode(&request.demand)].concat()
}

fn decode(plain: &[u8]) -> Option<Request> {
    let (request, left) = codec::decode_prefix::<Request>(plain).ok()?;
    let (demand, _) = codec::decode_prefix(&plain[plain.len() - left..]).ok()?;
    Some(Request { demand, ..request })
}

/// Follows the requests of other nodes, which overwrite each other.
#[derive(Debug, Default)]
pub(super) struct Reader {
    has_read: bool,
    last: Option<Request>,
    /// The nodes whose counters have moved lately, with the time of that, the latest first.
    moved: Vec<(NodeId, Instant)>,
}

impl Reader {
    /// Reads the request. Returns it if it is of another node, and has changed since the last read.
    pub(super) async fn read(&mut self, store: &FleetStore) -> Option<Request> {
        let remote = store.remote(&store.address()?).ok()?;
        let found = remote.read_plain(NAME).await.ok()?.and_then(|it| decode(&it));
        let had_read = std::mem::replace(&mut self.has_read, true);
        let has_changed = std::mem::replace(&mut self.last, found.clone()) != found;
        let request =
            found.filter(|it| had_read && has_changed && it.node != store.replica.node)?;
        self.moved.retain(|(node, _)| *node != request.node);
        self.moved.insert(0, (request.node, Instant::now()));
        self.moved.truncate(ASKERS_MAX);
        Some(request)
    }

    /// Returns the nodes that are still asking.
    pub(super) fn askers(&self) -> impl Iterator<Item = NodeId> {
        self.moved.iter().filter(|(_, at)| at.elapsed() < STALL_TIME).map(|(node, _)| *node)
    }
}

impl FleetStore {
    pub(crate) fn keeps_out(&self) -> bool {
        matches!(self.waiting(), Waiting::KeepsOut(_))
    }

    pub(crate) fn waiting(&self) -> Waiting {
        let waiting = self.notes.lock().waiting.clone();
        let is_attached = self.permit().is_attached();
        if is_attached && !self.has_lost_lease() {
            return waiting;
        }
        let entitlement = self.notes.lock().entitlement.clone();
        if !is_attached
            && let Err(why) =
                entitlement.unwrap_or_else(|| Err("its owner is not known yet".to_owned()))
        {
            return Waiting::KeepsOut(why);
        }
        if waiting != Waiting::Passive || !self.asks_for_lease() {
            return waiting;
        }
        // It asks as soon as it knows that it reaches no fleet.
        let demand = self.activity.lock().demand(Instant::now(), false);
        demand.map_or(Waiting::StandsBy { is_other_asking: false }, |_| Waiting::Asks)
    }
}

/// The requests of this node.
#[derive(Debug, Default)]
pub(crate) struct Asker {
    counter: u64,
    /// The epoch of the tenure that this node asks.
    began: Option<u64>,
    /// When it last had a reason to ask.
    wanted_at: Option<Instant>,
    /// The epochs of its own last tenure and of the one after that.
    succession: Option<(u64, u64)>,
    unused_since: Option<Instant>,
    others: Reader,
    is_failing: bool,
}

impl Asker {
    /// Asks once, if this node should. `is_alone` says that it has found no fleet to join.
    pub(crate) async fn step(&mut self, store: &FleetStore, is_alone: bool) {
        let head = store.notes.lock().head_read.as_ref().and_then(|it| it.found.head().cloned());
        let instance = store.options().instance.filter(|_| is_alone);
        let waiting = match instance.zip(head) {
            Some((instance, head)) => self.ask(store, &head, instance).await,
            None => Waiting::Passive,
        };
        store.notes.lock().waiting = waiting;
    }

    async fn ask(&mut self, store: &FleetStore, head: &Head, instance: Instance) -> Waiting {
        self.began.take_if(|asked| *asked != head.tenure.epoch);
        let Some(demand) = self.demand(store, head) else {
            self.began = None;
            if head.hold == Hold::Released {
                self.others.read(store).await;
            } else {
                self.others = Reader::default();
            }
            return Waiting::StandsBy { is_other_asking: self.others.askers().next().is_some() };
        };
        if self.is_due(store, head, demand) {
            let result = self.write(store, head, instance, demand).await;
            if !std::mem::replace(&mut self.is_failing, result.is_err())
                && let Err(error) = result
            {
                tracing::warn!(%error, "cannot ask for the store's lease");
            }
        }
        Waiting::Asks
    }

    /// Returns the reason to ask. When that has passed, the holder may have begun to hand over. So
    /// the request is repeated for a while without a reason, or the holder would resume.
    fn demand(&mut self, store: &FleetStore, head: &Head) -> Option<LeaseDemand> {
        let now = Instant::now();
        let may_replace = self.may_replace_unused(store, head);
        let demand = store.activity.lock().demand(now, may_replace);
        self.wanted_at = demand.map(|_| now).or(self.wanted_at);
        let may_be_granted = head.hold == Hold::Released
            || self.wanted_at.is_some_and(|at| now - at < PREPARE_TIMEOUT + STALL_TIME);
        demand.or_else(|| (self.began.is_some() && may_be_granted).then(LeaseDemand::default))
    }

    /// Returns `true` if the holder does not listen, and it is this node's turn. The holder's
    /// predecessor goes first, because the traffic is likeliest to be there.
    fn may_replace_unused(&mut self, store: &FleetStore, head: &Head) -> bool {
        let own = store.permit().attachment().map_or(0, |it| it.tenure.epoch);
        let current = (own, head.tenure.epoch);
        self.succession.take_if(|(last, next)| *last != own || *next == own);
        let is_predecessor = *self.succession.get_or_insert(current) == current;
        self.unused_since = head.is_unused.then(|| self.unused_since.unwrap_or_else(Instant::now));
        self.unused_since.is_some_and(|since| is_predecessor || since.elapsed() >= QUIET_TIME)
    }

    /// Returns `true` if the request should be written now.
    fn is_due(&mut self, store: &FleetStore, head: &Head, demand: LeaseDemand) -> bool {
        let knows_holder =
            !store.shares_addresses() || store.notes.lock().addresses.tenure == head.tenure;
        if self.began.is_none() && head.hold == Hold::Held && knows_holder {
            self.began = Some(head.tenure.epoch);
            // Until the next step, a new node dials the holder's addresses, and may find its fleet.
            return !demand.is_new;
        }
        self.began.is_some()
    }

    /// Writes the request, unless this node could not take the lease. The holder stops serving for
    /// as long as the requests go on.
    async fn write(
        &mut self,
        store: &FleetStore,
        head: &Head,
        instance: Instance,
        demand: LeaseDemand,
    ) -> Result<(), Error> {
        let replica = &store.replica;
        let Some(address) = store.address() else { return Ok(()) };
        let remote = store.remote(&address)?;
        remote.check(replica.random_u64()).await?;
        if store.notes.lock().has_load_failed {
            Box::pin(remote.load(&head.chain, replica.state.limits(), Extent::Whole)).await?;
            store.notes.lock().has_load_failed = false;
        }
        {
            let mut notes = store.notes.lock();
            notes.rival_at = Some(head.sequence);
            let holders = head.chain.position.holders.iter();
            notes.predecessors = holders.map(|(_, placement)| placement.host.clone()).collect();
        }
        self.counter += 1;
        let host = replica.placement.host.clone();
        let request = Request {
            node: replica.node,
            counter: self.counter,
            tenure: head.tenure,
            host,
            instance,
            is_return: !demand.is_new,
            demand,
        };
        remote.write_note(NAME, &encode(&request)).await
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::ids::FormationId;

    use super::*;

    #[test]
    fn a_request_is_read_only_with_its_demand() {
        let request = Request {
            node: NodeId::from_random(1),
            counter: 2,
            tenure: FormationId::NONE,
            host: "host".to_owned(),
            instance: Instance::default(),
            is_return: false,
            demand: LeaseDemand { is_new: true, ..LeaseDemand::default() },
        };
        assert_eq!(decode(&codec::encode(&request)), None);
        assert_eq!(decode(&encode(&request)), Some(request));
    }
}
