//! Asks the holder of the lease for it, where no packet passes between containers.
//!
//! The request is the object `head.asking`, and its counter shows that the asker is alive.
//! `hand_over.rs` has the holder's side. Invariant: a request allows nothing. The asker still takes
//! only a head that is released or has lapsed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::hand_over::Stance;
use super::head::{Head, Hold};
use super::options::Instance;
use super::shared::FleetStore;
use crate::base::codec;
use crate::base::ids::{FormationId, NodeId};
use crate::base::time::timeouts;

const NAME: &str = "head.asking";
/// The time between two writes of a request.
pub(crate) const ASK_INTERVAL: Duration = timeouts::UPKEEP_INTERVAL;
/// A node whose counter stands still for this long has stopped asking.
const STALL_TIME: Duration = timeouts::SILENCE_TIMEOUT;
/// A holder that is going to hand over has done so by then.
const ANSWER_TIME: Duration = Duration::from_secs(40);
const ASKERS_MAX: usize = 8;
/// The lease goes back if a player arrives at a node that has stood by for this long, and none has
/// arrived at the holder for as long.
pub(super) const RETURN_AFTER: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) node: NodeId,
    pub(super) counter: u64,
    /// The tenure whose holder is asked.
    pub(super) tenure: FormationId,
    pub(super) host: String,
    pub(super) instance: Instance,
    /// Whether the asker has handed the lease over, and players still arrive there.
    pub(super) is_return: bool,
}

/// How a node without a leader waits for the lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Waiting {
    #[default]
    Passive,
    /// It asks for the lease. If `is_overdue`, the holder has probably refused.
    Asks { is_overdue: bool },
    /// It has handed the lease over, and takes it only if no other node does.
    StandsBy { is_other_asking: bool },
    /// It has seen another service hold the lease, whose next deploy or restart will need it.
    KeepsOut,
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
        let found = remote.read_note::<Request>(NAME).await.ok()?;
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
    pub(crate) fn waiting(&self) -> Waiting {
        let (waiting, is_of_other_service) = {
            let notes = self.notes.lock();
            (notes.waiting, notes.other_service.has_held())
        };
        if is_of_other_service && !self.permit().is_attached() {
            return Waiting::KeepsOut;
        }
        // A new node asks as soon as it knows that it reaches no fleet.
        let will_ask = self.asks_for_lease() && !self.permit().is_attached();
        if waiting == Waiting::Passive && will_ask {
            Waiting::Asks { is_overdue: false }
        } else {
            waiting
        }
    }
}

/// The requests of this node.
#[derive(Debug, Default)]
pub(crate) struct Asker {
    counter: u64,
    /// The epoch of the tenure that this node asks, and since when.
    began: Option<(u64, Instant)>,
    others: Reader,
}

impl Asker {
    /// Asks once, if this node should. `is_alone` says that it has found no fleet to join.
    pub(crate) async fn step(&mut self, store: &FleetStore, is_alone: bool) {
        let head = store.notes.lock().sight.as_ref().and_then(|it| it.found.head().cloned());
        let instance = store.options().instance.filter(|_| is_alone);
        let is_return = store.stance() == Stance::Aside;
        let is_wanted = !is_return || store.visits.lock().have_outlasted(RETURN_AFTER);
        let is_released = head.as_ref().is_some_and(|it| it.hold == Hold::Released);
        let asked_for = head
            .as_ref()
            .filter(|_| is_wanted && instance.is_some())
            .and_then(|it| self.asked_for(store, it));
        let waiting = match (instance, head, asked_for) {
            (Some(instance), Some(head), Some(time)) => {
                self.write(store, &head, instance, is_return).await;
                Waiting::Asks { is_overdue: time >= ANSWER_TIME }
            }
            _ if is_return => {
                if is_released {
                    self.others.read(store).await;
                } else {
                    self.others = Reader::default();
                }
                Waiting::StandsBy { is_other_asking: self.others.askers().next().is_some() }
            }
            _ => Waiting::Passive,
        };
        store.notes.lock().waiting = waiting;
    }

    /// Returns for how long this node has asked the tenure of `head`, or `None` if there is no need.
    /// A request that is granted is repeated while this node loads the state, or the holder would
    /// resume.
    fn asked_for(&mut self, store: &FleetStore, head: &Head) -> Option<Duration> {
        let epoch = head.tenure.epoch;
        self.began.take_if(|(asked, _)| *asked != epoch);
        let asked_for = self.began.map(|(_, at)| at.elapsed());
        // Until the next step, this node dials the holder's addresses, and may find its fleet.
        let knows_holder =
            !store.shares_addresses() || store.notes.lock().addresses.tenure == head.tenure;
        if head.hold == Hold::Held && knows_holder {
            self.began.get_or_insert_with(|| (epoch, Instant::now()));
        }
        asked_for
    }

    async fn write(
        &mut self,
        store: &FleetStore,
        head: &Head,
        instance: Instance,
        is_return: bool,
    ) {
        let replica = &store.replica;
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
            is_return,
        };
        let Some(Ok(remote)) = store.address().map(|it| store.remote(&it)) else { return };
        if let Err(error) = remote.write_note(NAME, &codec::encode(&request)).await {
            tracing::debug!(%error, "cannot ask for the store's lease");
        }
    }
}
