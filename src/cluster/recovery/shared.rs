//! The state that this node's tasks for bootstrap and recovery share. Also gathers the facts about
//! the node that the recovery's state machine gets with each event.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_base::ids::{FormationId, NodeId};
use quorate_data::command::Level;
use quorate_raft::observers::shared::Observers;
use quorate_raft::replica::history::History;
use quorate_raft::replica::record::Record;
use quorate_raft::replica::role::RoleEvent;
use quorate_raft::replica::shared::Replica;
use quorate_raft::requests::shared::Requests;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::bootstrap_promise::BootstrapPromise;
use super::driver::Handle;
use super::driver::cell::MachineCell;
use super::machine::Machine;
use super::machine::acquisition::StoreRead;
use super::machine::facts::{Candidate, Facts, StoreFacts};
use super::machine::observation::Observation;
use super::merges::Merges;
use crate::store::shared::FleetStore;
use crate::voters::shared::Voters;

pub(crate) struct Recovery {
    pub(crate) replica: Arc<Replica>,
    pub(crate) observers: Arc<Observers>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) voters: Arc<Voters>,
    pub(crate) store: Arc<FleetStore>,
    pub(super) machine: MachineCell,
    pub(crate) driver: Handle,
    pub(crate) bootstrap_promise: BootstrapPromise,
    pub(crate) merges: Merges,
    /// Nodes that are proven dead by their locks but still have a session.
    pub(crate) dead: watch::Sender<BTreeSet<NodeId>>,
    /// Wakes the node's search for a cluster, which sleeps while [`Self::is_at_rest`].
    pub(crate) disturbed: Notify,
    /// Whether the only voter must not elect itself yet.
    pub(crate) holds_election: AtomicBool,
}

impl Recovery {
    pub(crate) fn new(voters: Arc<Voters>, driver: Handle) -> Self {
        let replica = Arc::clone(&voters.replica);
        let placement = replica.placement.clone();
        let machine =
            Machine::new(replica.node, placement, replica.local.policy, replica.random_u64());
        Self {
            replica,
            observers: Arc::clone(&voters.observers),
            requests: Arc::clone(&voters.requests),
            store: Arc::new(FleetStore::new(Arc::clone(&voters))),
            voters,
            machine: MachineCell::new(machine),
            driver,
            bootstrap_promise: BootstrapPromise::default(),
            merges: Merges::default(),
            dead: watch::Sender::default(),
            disturbed: Notify::new(),
            holds_election: AtomicBool::new(false),
        }
    }

    /// Locks the machine for reading. Take no other lock meanwhile, because their holders may wait
    /// for this one.
    pub(crate) fn machine(&self) -> impl Deref<Target = Machine> {
        self.machine.read()
    }

    /// Tells the machine of `observation`. Each later event and each later reader finds it there.
    pub(crate) fn observe(&self, observation: Observation<'_>) {
        self.machine.observe(observation);
    }

    /// Calls `use_it` with the machine and the current facts.
    pub(crate) fn with_machine<R>(&self, use_it: impl FnOnce(&Machine, &Facts) -> R) -> R {
        let facts = self.facts();
        use_it(&self.machine(), &facts)
    }

    pub(crate) fn facts(&self) -> Facts {
        let replica = &self.replica;
        Facts {
            history: replica.links.history(),
            voters: replica.voters(),
            has_entries: replica.has_entries(),
            is_member: replica.is_member(),
            is_current: self.is_current(),
            is_led: self.observers.has_live_leader(),
            is_light: replica.state.is_light(),
            is_led_by_gateway: replica.light_leader().is_some(),
            is_following: replica.state.is_following(),
            awaits_snapshot: replica.state.awaited_snapshot().is_some(),
            is_durable: replica.log.is_durable(),
            is_departing: self.voters.is_departing(),
            is_retired: replica.state.pending.is_retired(),
            marks_recoveries: replica.state.level() >= Level::V0_4,
            promised: replica.yield_promise.current(&replica.links.host),
            election_max: replica.timing().election_max,
            pace: replica.pace(),
            slowdown: replica.links.transport.load().slowdown(),
            unix_millis: replica.clock.now().as_millis(),
            store: StoreFacts {
                address: self.store.address(),
                is_configured: self.store.setting().is_some(),
                is_attached: self.store.permit().is_attached(),
                has_outage_promise: self.store.has_outage_promise(),
                waiting: self.store.waiting(),
                failure: self.store.failure(),
            },
        }
    }

    /// Returns the last read of the store's head, or `None` if this node knows of no store.
    pub(crate) fn store_read(&self) -> Option<StoreRead> {
        let address = self.store.address()?;
        let head_read = self.store.notes.lock().head_read.clone();
        Some(StoreRead {
            address,
            unchanged_for: head_read.as_ref().map(|it| it.unchanged_for).unwrap_or_default(),
            has_holder_ended: head_read.as_ref().is_some_and(|it| it.has_holder_ended),
            chain: head_read.as_ref().and_then(|it| it.found.head()).map(|it| it.chain.clone()),
            found: head_read.map(|it| it.found),
        })
    }

    /// Returns the other nodes that gossip believes to be alive.
    pub(crate) fn living(&self) -> Arc<[Candidate]> {
        Arc::clone(&self.machine().living)
    }

    /// Returns the records that other processes have on this machine.
    pub(crate) fn machine_records(&self) -> Vec<Record> {
        let mut records =
            self.replica.state.recorder.get().map_or_else(Vec::new, |it| it.records());
        records.retain(Record::has_position);
        records
    }

    pub(crate) fn new_formation(&self) -> FormationId {
        FormationId::founded(self.replica.clock.now().as_millis(), self.replica.random_u64())
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.replica.is_member() && self.observers.has_live_leader()
    }

    /// Returns `true` if this node is a replica by its session in this formation's state.
    pub(crate) fn is_current(&self) -> bool {
        let session = self.replica.state.pending.session();
        let role = session.and_then(|session| self.replica.state.roster.role(session));
        self.replica.is_member()
            && !self.replica.state.is_light()
            && role.is_some_and(|it| it.has_copy())
    }

    /// Returns `true` if this node is in an established cluster with a leader, knows of no other
    /// cluster, and has nothing to merge or report. Nothing then needs to be decided.
    pub(crate) fn is_at_rest(&self) -> bool {
        let history = self.replica.links.history();
        self.has_leader()
            && !self.merges.is_merging()
            && !history.is_provisional()
            && self.machine().is_at_rest(history.formation)
    }

    /// Returns why this replica, and so its light nodes, should get no clients.
    pub(crate) fn halt_reason(&self) -> Option<String> {
        let formation = self.replica.links.formation();
        let of_store = self.store.halt_reason();
        let machine = self.machine();
        // Its nodes yield one by one. Clients would see the state on some, and none on the rest.
        let yielding = "this cluster began empty, and is joining the one with the fleet's state";
        let reason = machine.halt_reason(Instant::now()).or(of_store);
        reason
            .or_else(|| machine.outranked_reason())
            .or_else(|| machine.is_yielding(formation).then(|| yielding.to_owned()))
    }

    /// Records the ancestry of the formation that this node has entered.
    pub(crate) fn learn_history(&self, history: &History) {
        self.replica.links.set_history(history);
        self.observe(Observation::HistoryLearned(history));
        self.replica.state.record(|recorder| self.replica.state.record_position(recorder));
    }

    /// Ends the tasks of a replica, and forgets what they have learned from gossip.
    ///
    /// A new node that stands by must not be part of a founding. If it is, this returns `false`.
    pub(crate) fn stop_following(&self, reason: RoleEvent) -> bool {
        // Under the machine's lock, so that no round of probes ends in between. The role waits for
        // no lock.
        let change_role = |machine: &Machine| {
            let is_free = reason != RoleEvent::StandsBy || machine.is_unbound();
            if is_free {
                self.replica.state.role.apply(reason);
            }
            is_free
        };
        if !self.machine.observe_if(Observation::StoppedFollowing, change_role) {
            return false;
        }
        self.observers.upstream.clear_source();
        self.observers.upstream.forget_known();
        true
    }
}
