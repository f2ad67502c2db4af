//! Watches the lease in the object store while this node has no leader, so that a recovery knows
//! when it has expired.
//!
//! A node that finds no cluster also tells the holder that it is waiting, or asks it for the lease.
//! A leader that finds that another cluster has taken the lease drops its log, in order to join
//! that one. This file also starts all other tasks of the store.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::time::{beat, timeouts};
use tokio::time::{sleep, sleep_until};

use super::machine::change::{Change, Move};
use super::shared::Recovery;
use crate::store::head::Head;
use crate::store::owners::Standing;
use crate::store::remote::Found;
use crate::store::request::{ASK_INTERVAL, Asker};
use crate::store::shared::HeadRead;
use crate::store::{access, hand_over, leadership, member};

/// Runs all tasks of the store. Sleeps for ever on a node that never hears of one.
pub(crate) async fn run(shared: Arc<Recovery>) {
    let store = &shared.store;
    let _is_known = store.permit().is_store_known.subscribe().wait_for(|it| *it).await.is_ok();
    while !store.is_configured() {
        beat::next(timeouts::POLL_INTERVAL).await;
    }
    tokio::join!(
        leadership::run(store).boxed(),
        member::run(store).boxed(),
        access::check_access(store).boxed(),
        watch(&shared).boxed(),
        announce(&shared).boxed(),
        check_ahead(&shared).boxed(),
        ask(&shared).boxed(),
        hand_over::run(store).boxed(),
    );
}

/// Tells the holder of the lease that this node finds no fleet, and will take the head if it can.
async fn announce(shared: &Recovery) {
    let mut last = None;
    loop {
        beat::next(timeouts::IDLE_INTERVAL).await;
        if finds_no_fleet(shared)
            && let Err(error) = shared.store.announce(&mut last).await
        {
            tracing::debug!(%error, "cannot announce this node in the store");
        }
    }
}

/// Tests the store's conditional writes while this node waits for the lease, so that its
/// acquisition need not.
async fn check_ahead(shared: &Recovery) {
    let store = &shared.store;
    while !shared.has_leader() {
        let has_head =
            store.notes.lock().head_read.as_ref().is_some_and(|it| it.found.head().is_some());
        if let Some(Ok(remote)) = store.address().map(|it| store.remote(&it))
            && has_head
            && !store.keeps_out()
            && shared.living().iter().all(|it| it.formation.is_none())
        {
            // The acquisition repeats a test that has failed, and reports that.
            let _has_failed = remote.check(shared.replica.random_u64()).await.is_err();
            return;
        }
        beat::next(timeouts::POLL_INTERVAL).await;
    }
}

/// Returns `true` if this node is outside the cluster that holds the lease, and hears no member,
/// although every address has had time to answer. One that may not take the lease disturbs nobody.
fn finds_no_fleet(shared: &Recovery) -> bool {
    let store = &shared.store;
    if shared.has_leader() || store.permit().is_attached() && !store.has_lost_lease() {
        return false;
    }
    if store.keeps_out() {
        return false;
    }
    // Whichever holders the head records, it may record others by the time of an acquisition.
    let may_take = shared.machine().discovery.seeds.hides_no_fleet(&[]);
    may_take && shared.living().iter().all(|it| it.formation.is_none())
}

/// Asks the holder for the lease, while this node finds no fleet.
async fn ask(shared: &Recovery) {
    let mut asker = Asker::default();
    while shared.store.asks_for_lease() {
        if shared.has_leader() {
            beat::next(ASK_INTERVAL).await;
        } else {
            // In step, one node would always overwrite the request of another.
            sleep(ASK_INTERVAL - Duration::from_millis(shared.replica.random_u64() % 800)).await;
        }
        let is_draining = shared.replica.copy.is_draining.load(Ordering::SeqCst);
        let is_staying = !is_draining && !shared.voters.is_departing();
        let may_take = is_staying && shared.replica.local.policy.may_vote;
        asker.step(&shared.store, may_take && finds_no_fleet(shared)).await;
    }
}

/// Reads the head while this node has no leader, and gives way if it leads a replaced formation.
async fn watch(shared: &Recovery) {
    let store = &shared.store;
    let replica = &shared.replica;
    let mut entitlement = Entitlement::default();
    loop {
        let merging = store.notes.lock().merging;
        if merging.is_some() && !shared.merges.is_merging() {
            store.notes.lock().yielded = merging;
        }
        let mut last_read_at = None;
        if shared.has_leader() || replica.light_leader().is_some() {
            entitlement = Entitlement { was_member: true, known: None };
            store.notes.lock().is_stranger = Some(false);
            let head_read = store.notes.lock().head_read.take();
            if let Some(head) = head_read.as_ref().and_then(|it| it.found.head()) {
                give_way(shared, head).boxed().await;
            }
        } else if let Some(address) = store.address() {
            let head_read = store.look(&address).await;
            if let Some(head) = head_read.as_ref().ok().and_then(|it| it.found.head()) {
                entitlement.review(shared, &address, head).boxed().await;
            } else if head_read.is_ok() {
                store.notes.lock().is_stranger = Some(false);
            }
            last_read_at = head_read.as_ref().ok().and_then(HeadRead::last_read_at);
            let failure = match head_read {
                Ok(HeadRead { found: Found::Absent, .. }) => {
                    store.notes.lock().bootstrap_failure.clone()
                }
                result => result.as_ref().err().map(Into::into),
            };
            store.set_failure(failure);
        }
        let beat = beat::next(timeouts::IDLE_INTERVAL).deadline();
        sleep_until(last_read_at.map_or(beat, |at| at.min(beat))).await;
    }
}

/// Follows whether the store's owners let this node take the lease.
#[derive(Default)]
struct Entitlement {
    was_member: bool,
    /// This node's standing beside the head with this sequence number.
    known: Option<(u64, Standing)>,
}

impl Entitlement {
    async fn review(&mut self, shared: &Recovery, address: &str, head: &Head) {
        let store = &shared.store;
        if self.known.is_none_or(|(sequence, _)| sequence != head.sequence) {
            match store.meet_holder(address, head).await {
                Ok(standing) => self.known = Some((head.sequence, standing)),
                Err(error) => tracing::debug!(%error, "cannot read the fleet's addresses"),
            }
        }
        let Some((_, standing)) = self.known else { return };
        let is_host = store.names_hosts() && shared.machine().discovery.seeds.include_this_machine;
        let has_copy = || {
            shared.machine_records().iter().any(|it| it.has_state() && head.covers(it.formation()))
        };
        let may_take = match standing {
            Standing::Owner => true,
            Standing::Guest => self.was_member || is_host || has_copy(),
            Standing::Stranger => false,
        };
        let advice = || store.service().advice(head.owners.as_ref());
        let entitlement = may_take.then_some(()).ok_or_else(advice);
        let is_stranger = standing == Standing::Stranger && !store.permit().is_attached();
        let mut notes = store.notes.lock();
        notes.entitlement = Some(entitlement);
        notes.is_stranger = Some(is_stranger);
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
    let to = head.history.clone();
    let change =
        Change::Yield(Box::new(Move { from: ours, to, leader: None, index: 0, settings: None }));
    // The machine logs a failure.
    let _has_failed = shared.driver.change(change).await.is_err();
}
