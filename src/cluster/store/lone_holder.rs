//! Lets a restarted single-node cluster take the object store's lease at once, instead of waiting
//! for it to expire.
//!
//! That is safe if the old holder has provably ended. So the only replica of a cluster takes kernel
//! locks, and names them in a *mark* in the lease object, the head. If the locks are free, that
//! process has ended, but it might have passed its right to serve (its *permit*) on. So it gives no
//! other node a permit or a vote while the head may have its mark. A failing store must not block a
//! deploy for long, so a mark counts only for [`MARK_TIME`], which both sides read from the same
//! kernel's clock.
//!
//! There are two locks, both only on Linux; see `src/disk/locks/kernel.rs`:
//!
//! | lock | proves the holder's end to |
//! |---|---|
//! | a socket with an abstract name | a process in the same network namespace, with the same host name and address, such as a restarted container of a pod |
//! | the file `.holder`, if the store is a folder | a process that opens the same file on a local file system, as on a volume that two containers share |
//!
//! A lock counts only under the boot id that the mark names. A restarted machine proves nothing,
//! because a copy of it may still run. A process that is merely paused still holds its locks.
//!
//! When a second replica arrives, the holder first renews the head without the mark. If the store
//! fails, it gives votes again once the mark has expired, and a successor then waits for the lease
//! as usual.
//!
//! A node that takes the lease usually waits 2 s for other nodes to call, because one of them may
//! have a newer copy than the store. So for the first [`SOLE_COPY_TIME`] of a mark, the holder also
//! gives no node a copy of the state. A successor that finds the socket free within that time, as
//! after a prompt restart in a pod, skips that wait too. An early acquisition loses the same writes
//! as any other, and reports that.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::task::spawn_blocking;
use quorate_disk::locks::{KernelLocks, LockMark};
use quorate_disk::object_store::Location;
use tokio::time::Instant;

use super::LAPSE_TIME;
use super::head::{Chain, Head, Hold};
use super::shared::FleetStore;

/// Long enough for a renewal's interval, a platform's pause before a restart, and a slow start.
pub(crate) const MARK_TIME: Duration = Duration::from_secs(30);
/// Long enough for an upload's interval and a prompt restart.
const SOLE_COPY_TIME: Duration = Duration::from_secs(5);

/// What decides whether this process may mark the head.
#[derive(Debug)]
pub(crate) struct LoneHolder {
    /// When another process may last have got this tenure's permit. `None` if none ever has.
    shared_at: Option<Instant>,
    /// The mark of the writes that the store has not confirmed. A failing store must not extend it.
    unconfirmed: Option<LockMark>,
    /// The last holder whose end was not proven at the first look.
    seen_alive: Option<NodeId>,
    /// The last holder that this process has replaced in its place, within [`SOLE_COPY_TIME`].
    replaced: Option<NodeId>,
}

impl Default for LoneHolder {
    fn default() -> Self {
        Self {
            shared_at: Some(Instant::now()),
            unconfirmed: None,
            seen_alive: None,
            replaced: None,
        }
    }
}

fn folder_of(address: &str) -> Option<PathBuf> {
    if let Ok(Location::Folder(folder)) = address.parse() { Some(folder) } else { None }
}

impl FleetStore {
    /// Returns `true` if no other node has a copy, or is about to get a vote.
    fn is_only_replica(&self) -> bool {
        let replica = &self.replica;
        replica.membership().membership().nodes().all(|(node, _)| *node == replica.node)
            && replica.state.replicas().borrow().values().all(|it| it.node == replica.node)
    }

    /// Notes that this node has given a permit to another, or has asked a leader for one.
    pub(super) fn record_shared_permit(&self) {
        self.lone_holder.lock().shared_at = Some(Instant::now());
    }

    /// Notes that this node has begun a tenure, which voids all earlier permits.
    pub(crate) fn record_acquisition(&self) {
        *self.lone_holder.lock() = LoneHolder { shared_at: None, ..LoneHolder::default() };
    }

    /// Releases the locks of a node that has stopped, and so can never serve again.
    pub(crate) fn release_locks(&self) {
        std::mem::take(&mut *self.locks.lock());
    }

    /// Notes that the store has confirmed `head`, so that no earlier write can land any more.
    pub(super) fn record_mark(&self, head: &Head) {
        self.lone_holder.lock().unconfirmed = None;
        if head.mark.is_none() {
            self.permit().keep_until(Duration::ZERO, Duration::ZERO);
        }
    }

    /// Returns `true` if no other node has a vote, a permit that may still be valid, or a copy that
    /// is newer than `chain`.
    pub(super) fn may_mark(&self, chain: &Chain) -> bool {
        let served_at = self.requests.observers.followers.served_at();
        let shared_at = self.lone_holder.lock().shared_at.max(served_at);
        let chain_age = self.replica.clock.now().since(chain.complete_at);
        self.is_only_replica()
            && shared_at.is_none_or(|at| at.elapsed() >= LAPSE_TIME.max(chain_age))
    }

    /// The host name and the address tell apart machines that were restored from one snapshot.
    fn place(&self) -> String {
        let placement = &self.replica.placement;
        format!("{} {}", placement.host, placement.address.ip())
    }

    /// Returns the mark for the next held head, and keeps the permit on this node if there is one.
    pub(super) async fn mark_for_head(&self, address: &str, chain: &Chain) -> Option<LockMark> {
        if !self.may_mark(chain) {
            return None;
        }
        let unconfirmed = self.lone_holder.lock().unconfirmed.clone();
        if unconfirmed.is_some() {
            return unconfirmed;
        }
        let replica = &self.replica;
        let node = replica.node;
        let mark = if replica.links.host.is_real() {
            let locks = Arc::clone(&self.locks);
            let folder = folder_of(address);
            let place = self.place();
            spawn_blocking(move || locks.lock().hold(node, &place, folder.as_deref()))
                .await
                .ok()??
        } else {
            replica.links.host.simulated_mark(node, replica.clock.now())?
        };
        // In this order, a node that joins meanwhile either is seen here, or finds the permit kept.
        let now = replica.clock.elapsed();
        self.permit().keep_until(now + MARK_TIME, now + SOLE_COPY_TIME);
        let mark = self.may_mark(chain).then_some(mark);
        self.lone_holder.lock().unconfirmed.clone_from(&mark);
        mark
    }

    /// Returns `true` if the writer of `head` has ended, and no other node can serve on its permit.
    ///
    /// A process that has run beside that holder does not take its place early. The holder may be
    /// restarted with its journal, which has more than the store.
    pub(super) async fn has_holder_ended(&self, address: &str, head: &Head) -> bool {
        let replica = &self.replica;
        let is_current = |mark: &LockMark| {
            head.hold == Hold::Held
                && head.leader.is_some_and(|(_, writer)| writer == mark.node)
                && mark.node != replica.node
                && self.lone_holder.lock().seen_alive != Some(mark.node)
        };
        let Some(mark) = head.mark.clone().filter(is_current) else { return false };
        let holder = mark.node;
        // Only the lock in the network namespace shows that this process is in the holder's place.
        let (age_in_place, age) = if replica.links.host.is_real() {
            let folder = folder_of(address);
            let place = self.place();
            let probe = move || {
                let age = |folder| KernelLocks::age_at_end(&mark, &place, folder);
                (age(None), age(folder.as_deref()))
            };
            spawn_blocking(probe).await.unwrap_or_default()
        } else {
            let age = replica.links.host.simulated_age_at_end(&mark, replica.clock.now());
            (age, age)
        };
        let mut lone_holder = self.lone_holder.lock();
        if age.is_none() {
            lone_holder.seen_alive = Some(holder);
        } else if age_in_place.is_some_and(|age| age < SOLE_COPY_TIME) {
            lone_holder.replaced = Some(holder);
        }
        age.is_some_and(|age| age < MARK_TIME)
    }

    /// Returns `true` if no other machine can have a newer copy than the head that was last read.
    pub(crate) fn has_newest_copy(&self) -> bool {
        let replaced = self.lone_holder.lock().replaced;
        let notes = self.notes.lock();
        let head_read = notes.head_read.as_ref().filter(|it| it.has_holder_ended);
        let mark = head_read.and_then(|it| it.found.head()?.mark.as_ref());
        mark.is_some_and(|it| Some(it.node) == replaced)
    }
}
