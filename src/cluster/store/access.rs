//! Checks that a node could use the object store before the cluster depends on it.
//!
//! Only the leader uploads to the store, so a wrong key on another node would go unnoticed until
//! that node leads. A new node therefore tests its access before it becomes ready, and each voter
//! tests it periodically. A leader whose own key is refused passes the leadership on.
//!
//! A node that has the store's setting and may get a vote, even a light one, is ready only once it
//! has read the cluster's head and passed a test of writing. So no deploy replaces nodes that can
//! use the store by nodes that cannot. Nodes must still be able to join during an outage, so the
//! test is waived while the leader's renewals fail too. A refused key does not end by itself, as an
//! outage does. A newcomer whose key is refused is therefore admitted only if the leader's key is
//! refused as well, and the URL names hosts or all nodes run on one machine.
//!
//! With the default `store_loss`, each other voter checks once a minute that it can read the store,
//! and that it sees the same one as the leader. It repeats the test of writing once an hour.
//!
//! Invariant: a new node waits for its access only while the cluster is better off without it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::time::{beat, timeouts};
use quorate_disk::object_store::Error;
use quorate_raft::replica::copy::CopyMode;
use tokio::time::{Instant, sleep};

use super::shared::FleetStore;
use crate::voters::manager;

/// How often a voter checks that it may still write.
const WRITE_CHECK_INTERVAL: Duration = timeouts::TOUCH_INTERVAL;

impl FleetStore {
    /// Returns `true` if the store fails for the leader at least as badly as for this node. An
    /// outage ends by itself, and a refusal does not.
    fn is_leader_no_better(&self, is_refused: bool) -> bool {
        let is_led =
            self.requests.observers.has_live_leader() || self.replica.light_leader().is_some();
        // A light node does not know the age of the copy.
        let is_behind = match self.replica.state.is_light() {
            true => self.is_failing(),
            false => self.failure_kind().is_some() && self.is_copy_old(),
        };
        if !is_led || !is_behind {
            return false;
        }
        if self.replica.is_leader() {
            return !is_refused || self.state().ignores_refused_key;
        }
        // Among containers, a leader whose key is refused may belong to this very deploy.
        let may_be_deploy = !self.names_hosts() && !self.is_one_machine();
        !is_refused || self.is_key_refused() && !may_be_deploy
    }
}

/// Waits until this newcomer can use the store, or the leader is no better off.
///
/// The platform ends the old containers once this one is ready, and nothing would be stored after.
pub(crate) async fn await_access(store: &FleetStore) {
    let Some(address) = store.address().filter(|_| store.setting().is_some()) else { return };
    if store.replica.local.policy.copy == CopyMode::Never {
        return;
    }
    store.ask_gateway().await;
    if store.used_address().is_none() || store.is_alone() {
        // A node that is alone replaces no other, and serves only after a renewal.
        return;
    }
    let is_refused = AtomicBool::new(false);
    let has_access = async {
        while let Err(error) = try_access(store, &address, true).await {
            is_refused.store(error.is_access_refused(), Ordering::Relaxed);
            store.notes.lock().admission_failure = Some(error.to_string());
            sleep(timeouts::REVIEW_INTERVAL).await;
        }
    };
    let is_no_worse = async {
        // A new leader reports its predecessor's failure at first.
        let mut doubted_at = Instant::now();
        while store.used_address().is_some() && !store.voters.is_departing() {
            sleep(timeouts::REVIEW_INTERVAL).await;
            store.ask_gateway().await;
            if !store.is_leader_no_better(is_refused.load(Ordering::Relaxed)) {
                doubted_at = Instant::now();
            } else if doubted_at.elapsed() >= timeouts::CALL_TIMEOUT {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = is_no_worse => {}
        () = has_access => {}
    }
    store.notes.lock().admission_failure = None;
}

/// Checks on each other voter that it could take over: it may write, and sees the leader's store.
pub(crate) async fn check_access(store: &FleetStore) {
    let mut due = Instant::now();
    let mut last_write: Option<Instant> = None;
    let mut has_failed = false;
    loop {
        beat::next(timeouts::REVIEW_INTERVAL).await;
        let follows = store.replica.votes() && !store.replica.is_leader();
        let Some(attachment) = store.permit().attachment().filter(|_| follows) else {
            store.notes.lock().access_failure = None;
            continue;
        };
        if Instant::now() < due || !store.requests.observers.has_live_leader() {
            continue;
        }
        let writes = last_write.is_none_or(|at| at.elapsed() >= WRITE_CHECK_INTERVAL);
        let failure = try_access(store, &attachment.address, writes).await.err();
        if failure.is_none() && writes {
            last_write = Some(Instant::now());
        }
        let interval = store.options().audit_interval();
        due = Instant::now() + if failure.is_some() { timeouts::UPKEEP_INTERVAL } else { interval };
        // One failure may be that of a single request.
        let has_lasted = std::mem::replace(&mut has_failed, failure.is_some());
        store.notes.lock().access_failure = failure.filter(|_| has_lasted).map(|it| it.to_string());
    }
}

async fn try_access(store: &FleetStore, address: &str, writes: bool) -> Result<(), Error> {
    let remote = store.remote(address)?;
    let expected = store.state().complete_at;
    let found = remote.read().await?;
    let is_same = found.head().is_some_and(|head| {
        head.covers(store.replica.serving_formation()) && Some(head.chain.complete_at) >= expected
    });
    if !is_same {
        let why = "it does not show what the leader has written. All machines need the same bucket or folder";
        return Err(Error::Failed(why.to_owned()));
    }
    if writes { remote.check_again(store.replica.random_u64()).await } else { Ok(()) }
}

/// Passes the lead on while the store refuses this leader's key: back to the oldest voter if this
/// node has never had access, and else to the newest, whose deploy may have brought a valid key.
pub(super) async fn pass_lead_if_refused(store: &FleetStore) {
    let replica = &store.replica;
    loop {
        beat::next(timeouts::IDLE_INTERVAL).await;
        // The failure alone may be that of the last leader.
        let is_own = store.notes.lock().key_refused_at.is_some();
        if !is_own || !store.is_key_refused() {
            continue;
        }
        let mut nodes: Vec<_> =
            replica.state.replicas().borrow().values().map(|it| it.node).collect();
        let is_newcomer = store.notes.lock().admission_failure.is_some();
        if !is_newcomer {
            nodes.reverse();
        }
        let can_lead = |node: &NodeId| {
            replica.is_voter(*node) && replica.is_alive(*node, timeouts::RESPONSE_TIMEOUT)
        };
        let successor = nodes.into_iter().take_while(|it| *it != replica.node).find(can_lead);
        if let Some(successor) = successor.filter(|_| is_newcomer || store.is_copy_old()) {
            tracing::info!(%successor, "the store refuses this leader's key; passing the lead on");
            manager::hand_over(&store.voters, successor).await;
        }
    }
}
