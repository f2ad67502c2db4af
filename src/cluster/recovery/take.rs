//! Watches the store's head, and takes it to begin a formation.
//!
//! `decision/store.rs` says when. A take is a conditional write on the version that was watched, so
//! it fails if the old side has renewed. The new formation serves only after its first renewal.
//! Invariant: every function here keeps the usual behaviour if the node knows of no store.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::sleep;

use super::decision::store::{Ruling, StoreView, decide_with_store, is_complete};
use super::decision::{Plan, Verdict, View, Wait};
use super::rebase::Basis;
use super::reform::finish_reform;
use super::resume;
use super::shared::Recovery;
use crate::base::ids::FormationId;
use crate::base::time::{beat, timeouts};
use crate::cluster::store::head::{Chain, Head, Hold, Run};
use crate::cluster::store::remote::{Found, Remote};
use crate::cluster::store::shared::Sight;
use crate::cluster::store::{LAPSE_TIME, member, term};
use crate::data::command::entry::{Attachment, Ticket};
use crate::data::keyspace::Keyspace;
use crate::disk::object_store::Error;
use crate::raft::replica::record::Record;

/// The epochs that a take skips, so that no formation of the old tenure reaches the new one.
pub(super) const SKIPPED_EPOCHS: u64 = 1_000;
const ORIGIN: &str = "this node took the store's lease";

/// Runs all tasks of the store. Sleeps for ever on a node that never hears of one.
pub(crate) async fn run(shared: Arc<Recovery>) {
    let store = &shared.store;
    let _is_known = store.permit().is_store_known.subscribe().wait_for(|it| *it).await.is_ok();
    while !store.is_configured() {
        beat::next(timeouts::POLL_INTERVAL).await;
    }
    tokio::join!(term::run(store).boxed(), member::run(store).boxed(), watch(&shared).boxed());
}

/// Reads the head while this node has no leader, and gives way if it leads a replaced formation.
async fn watch(shared: &Recovery) {
    let store = &shared.store;
    let replica = &shared.replica;
    loop {
        let merging = store.notes.lock().merging;
        if merging.is_some() && !shared.splits.is_merging() {
            store.notes.lock().yielded = merging;
        }
        if shared.has_leader() || replica.light_leader().is_some() {
            let sight = store.notes.lock().sight.take();
            if let Some(head) = sight.as_ref().and_then(|it| it.found.head()) {
                give_way(shared, head).boxed().await;
            }
        } else if let Some(address) = store.address() {
            let failure = match store.look(&address).await {
                Ok(Sight { found: Found::Absent, .. }) => {
                    store.notes.lock().bootstrap_failure.clone()
                }
                result => result.err().map(|it| it.to_string()),
            };
            store.set_failure(failure);
        }
        beat::next(timeouts::IDLE_INTERVAL).await;
    }
}

/// Leaves a formation that `head` has replaced. Its leader would otherwise keep all its nodes from
/// taking the head, even after the other side has ended.
async fn give_way(shared: &Recovery, head: &Head) {
    let replica = &shared.replica;
    let ours = replica.links.history();
    if !replica.is_leader() || !head.deposes(&ours, shared.store.permit().is_attached()) {
        return;
    }
    tracing::warn!(before = %ours.formation, next = %head.history.formation, "other nodes have taken the store's lease; giving way to them");
    let settings = *replica.state.settings.borrow();
    match shared.yield_to(ours.formation, &head.history, Vec::new(), (0, settings)).await {
        Ok(_) => shared.reset_recovery(None),
        Err(error) => tracing::error!(%error, "could not leave the replaced cluster"),
    }
}

fn failed(error: impl ToString) -> Error {
    Error::Failed(error.to_string())
}

/// One decision about the store, with the read of the head that it rests on.
pub(super) struct Attempt<'a> {
    shared: &'a Arc<Recovery>,
    address: String,
    sight: Option<Sight>,
    /// The usable part of the store's copy, and its state once that is loaded.
    chain: Option<Chain>,
    loaded: Option<Box<Keyspace>>,
}

impl<'a> Attempt<'a> {
    /// Returns `None` if this node knows of no store.
    pub(super) fn new(shared: &'a Arc<Recovery>) -> Option<Self> {
        let address = shared.store.address()?;
        let sight = shared.store.notes.lock().sight.clone();
        let chain = sight.as_ref().and_then(|it| it.found.head()).map(|it| it.chain.clone());
        Some(Self { shared, address, sight, chain, loaded: None })
    }

    /// Returns the head, unless it is retired.
    pub(super) fn head(&self) -> Option<&Head> {
        self.sight.as_ref()?.found.head().filter(|it| it.hold != Hold::Retired)
    }

    fn store_view(&self) -> StoreView<'_> {
        let store = &self.shared.store;
        StoreView {
            address: &self.address,
            head: match self.sight.as_ref().map(|it| &it.found) {
                None => {
                    Err(store.failure().unwrap_or_else(|| "it has not answered yet".to_owned()))
                }
                Some(Found::Unreadable(_)) => Err(Found::UNREADABLE.to_owned()),
                Some(Found::Lost) => Err(Found::LOST.to_owned()),
                Some(found) => Ok(found.head()),
            },
            copy: self.chain.as_ref().map(Chain::record),
            unchanged_for: self.sight.as_ref().map_or(Duration::ZERO, |it| it.unchanged_for),
            is_attached: store.permit().is_attached(),
            is_pledged: store.is_pledged(),
            do_seeds_answer: self.shared.census.discovery.borrow().do_seeds_answer,
        }
    }

    pub(super) fn governs(&self, view: &View) -> bool {
        self.store_view().governs(view)
    }

    pub(super) fn decide(&self, view: &View) -> Ruling {
        decide_with_store(view, &self.store_view())
    }

    /// Decides for the census, and performs a take. Returns `None` if nothing is left to do.
    pub(super) async fn step(mut self, view: &mut View) -> Option<Verdict> {
        let shared = self.shared;
        let replica = &shared.replica;
        shared.store.record_dead(&view.dead);
        if view.local.report.leader.is_none() && self.governs(view) {
            view.is_forced = false;
            view.is_expired = false;
        }
        let plan = match self.decide(view) {
            Ruling::Usual(verdict) => return Some(verdict),
            Ruling::Take(plan) => Some(plan),
            Ruling::Share => None,
        };
        let wait = |text| shared.census.set_verdict(&Verdict::Wait(Wait::Store(text)));
        shared.census.set_verdict(&Verdict::Wait(Wait::Take));
        let is_settled = replica.is_member() || shared.census.discovery.borrow().is_settled;
        if !is_settled || shared.voters.is_departing() {
            return None;
        }
        let result = match plan {
            Some(plan) => self.take(view.clone(), &plan, &mut |_| {}).boxed().await,
            None => self.write(view, self.next_formation(0)).boxed().await.map(|_| false),
        };
        let pause = match result {
            Ok(true) => return None,
            // Random, so that competing nodes do not collide again.
            Ok(false) => Duration::from_millis(replica.random_u64() % 500),
            Err(error @ Error::Invalid(_)) => {
                wait(format!(
                    "cannot continue from the store {}: {error}. `quorate recover` continues from what is intact",
                    self.address
                ));
                timeouts::CATCH_UP_TIMEOUT
            }
            Err(error) => {
                wait(format!("cannot continue from the store {}: {error}", self.address));
                resume::READ_INTERVAL
            }
        };
        sleep(pause).await;
        None
    }

    /// Reduces the store's copy to its intact part, for `quorate recover`.
    pub(super) async fn salvage(&mut self) -> Result<(), Error> {
        let Some(head) = self.head() else { return Ok(()) };
        let remote = self.shared.store.remote(&self.address)?;
        let intact = remote.salvage(head, self.shared.replica.state.limits()).boxed().await?;
        (self.chain, self.loaded) = intact.map(|(chain, state)| (chain, Box::new(state))).unzip();
        Ok(())
    }

    pub(super) async fn load(&mut self, view: &View, plan: &Plan) -> Result<Basis, Error> {
        let shared = self.shared;
        let Some(chain) = self.chain.as_ref().filter(|it| it.record() == plan.copy) else {
            return resume::load_basis(shared, view, &plan.copy).await.map_err(failed);
        };
        let remote = shared.store.remote(&self.address)?;
        let keyspace = match self.loaded.take() {
            Some(keyspace) => *keyspace,
            None => remote.load(chain, shared.replica.state.limits(), false).boxed().await?.1,
        };
        Ok(resume::loaded_basis(view, &plan.copy, keyspace))
    }

    fn next_formation(&self, epoch: u64) -> FormationId {
        let last = self.head().map(|it| it.history.formation).unwrap_or_default();
        let epoch = epoch.max(last.epoch).saturating_add(SKIPPED_EPOCHS);
        FormationId { epoch, ..last }.recovered(self.shared.replica.random_u64())
    }

    /// Takes the head for `next`. Returns the new head if this node has won.
    ///
    /// All nodes in view get a ticket, so that they can go on if this one dies. The first renewal
    /// removes those tickets before the new formation serves.
    async fn write(&self, view: &View, next: FormationId) -> Result<Option<Head>, Error> {
        let (Some(sight), Some(base), Some(ticket)) =
            (&self.sight, self.head(), view.local.report.ticket)
        else {
            return Ok(None);
        };
        let head = Head {
            sequence: base.sequence.saturating_add(1),
            nonce: self.shared.replica.random_u64(),
            tenure: next,
            history: base.history.for_formation(next),
            leader: None,
            hold: Hold::Held,
            takes: base.takes.saturating_add(u64::from(base.hold == Hold::Held || view.is_forced)),
            roll: view.peers().filter_map(|it| it.report.ticket).collect(),
            ..base.clone()
        };
        let remote = self.shared.store.remote(&self.address)?;
        Ok(write_take(self.shared, &remote, ticket, &head, &sight.found).await?.then_some(head))
    }

    /// Loads the copy, gathers promises, takes the head and begins the formation. Returns `false`
    /// if the fleet or the head has changed meanwhile. `inspect` gets the state.
    pub(super) async fn take(
        &mut self,
        mut view: View,
        plan: &Plan,
        inspect: &mut (dyn FnMut(&Basis) + Send),
    ) -> Result<bool, Error> {
        let shared = self.shared;
        let replica = &shared.replica;
        let _guard = shared.promises.founder_lock.lock().await;
        let before = replica.links.formation();
        let next = self.next_formation(plan.epoch);
        shared.store.remote(&self.address)?.check(replica.random_u64()).await?;
        let mut basis = self.load(&view, plan).boxed().await?;
        inspect(&basis);
        // The head decides among empty nodes. In a large fleet, some always change their role.
        let empty: Vec<_> = view.others.extract_if(.., |it| it.report.records.is_empty()).collect();
        let promised = resume::gather_promises(shared, view, plan.copy.formation(), next);
        let Some(mut view) = promised.boxed().await else { return Ok(false) };
        view.others.extend(empty);
        if !matches!(self.decide(&view), Ruling::Take(again) if *again == *plan) {
            return Ok(false);
        }
        let Some(head) = self.write(&view, next).await? else { return Ok(false) };
        if let Basis::Loaded(loaded) = &mut basis {
            // A cluster's first snapshot has no attachment, and would serve without a permit.
            loaded.1.set_attachment(Some(head.attachment(&self.address, replica.random_u64())));
        }
        self.report(&view, plan);
        if !shared.rebase(before, basis, next).boxed().await.map_err(failed)? {
            return Ok(false);
        }

        finish_reform(shared, next, ORIGIN.to_owned());
        Ok(true)
    }

    /// Says up to when the state is complete.
    fn report(&self, view: &View, plan: &Plan) {
        let store = &self.address;
        let is_stored = self.chain.as_ref().is_some_and(|it| it.record() == plan.copy);
        let source = if is_stored { "the store's copy" } else { "a machine's copy" };
        let time = self.chain.as_ref().map(|it| it.complete_at.to_utc_text());
        let time = time.as_deref().unwrap_or("an unknown time");
        if self.head().is_some_and(|head| is_complete(view, head, &plan.copy)) {
            tracing::info!(
                store,
                stored_up_to = time,
                "took the store's lease, and continues from {source}, which is complete"
            );
        } else {
            self.shared.report_rollback(&format!(
                "the fleet has taken the lease of the store {store}, and continues from {source}, which is complete up to {time}; later writes may be lost"
            ));
        }
    }
}

/// Writes `head` over `found`, and returns whether it has landed.
///
/// A write without a reply may land at any later time. So this repeats it until the head has
/// changed, and the process gives no pledge meanwhile.
async fn write_take(
    shared: &Recovery,
    remote: &Remote,
    ticket: Ticket,
    head: &Head,
    found: &Found,
) -> Result<bool, Error> {
    let store = &shared.store;
    remote.check(shared.replica.random_u64()).await?;
    if !store.begin_take(ticket) {
        return Ok(false);
    }
    let mut is_in_doubt = false;
    let result = loop {
        match remote.write(head, found).await {
            Ok(_) => break Ok(true),
            Err(Error::OutcomeUnknown(_)) => is_in_doubt = true,
            Err(Error::ConditionFailed) if !is_in_doubt => break Ok(false),
            Err(error) if !is_in_doubt => break Err(error),
            Err(_) => {}
        }
        if let Ok(now) = store.look(&remote.address).await
            && now.found.version() != found.version()
        {
            break Ok(now.found.head().is_some_and(|it| it.nonce == head.nonce));
        }
        sleep(timeouts::IDLE_INTERVAL).await;
    };
    tracing::debug!(?result, tenure = %head.tenure, "tried to take the store's head");
    if result == Ok(true) {
        store.permit().revoke();
    }
    store.end_take();
    result
}

/// Stores the first state of a new lineage, and attaches it. Fails if the head is no longer `found`.
pub(super) async fn store_first_state(
    shared: &Recovery,
    remote: &Remote,
    found: &Found,
    copy: &Record,
    keyspace: &mut Keyspace,
) -> Result<(), Error> {
    let replica = &shared.replica;
    remote.check(replica.random_u64()).await?;
    let takes = found.head().map_or(0, |it| it.takes.saturating_add(1));
    keyspace.set_attachment(Some(Attachment {
        address: remote.address.clone(),
        tenure: copy.formation(),
        permit_id: replica.random_u64(),
        takes,
        roll: Vec::new(),
    }));
    let place = (copy.history.clone(), copy.position.clone());
    let run = Run::new(remote.next_sequence(found), replica.random_u64());
    let chain =
        remote.write_snapshot(run, &keyspace.snapshot(), place, replica.clock.now()).await?;
    let ticket = shared.store.ticket();
    let head = Head { takes, roll: vec![ticket], ..Head::first(chain) };
    let has_won = write_take(shared, remote, ticket, &head, found).await?;
    has_won.then_some(()).ok_or_else(|| failed("another node has taken its lease"))
}

/// Returns the head that a restore replaces, once its lease has lapsed.
pub(super) async fn await_lapse(remote: &Remote) -> Result<Found, Error> {
    let found = remote.read().await?;
    if matches!(found, Found::Unreadable(_)) {
        return Err(failed(Found::UNREADABLE));
    }
    if found.head().is_some_and(|it| it.hold == Hold::Held) {
        sleep(LAPSE_TIME).await;
        if remote.read().await?.version() != found.version() {
            return Err(failed("a running fleet holds its lease; stop it before you restore"));
        }
    }
    Ok(found)
}
