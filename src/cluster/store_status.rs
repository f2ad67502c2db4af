//! The methods through which the node and the operator's commands use the object store that keeps a
//! copy of the state.
//!
//! They configure the store, report its status and problems, take part in a hand-over of its lease,
//! examine it, and read its copy as a backup. `store` does the work.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::time::{Timestamp, timeouts};
use quorate_data::keyspace::Limits;
use quorate_disk::object_store::Error;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::store::chain::Extent;
use super::store::head::Hold;
use super::store::lone_holder::MARK_TIME;
use super::store::remote::Found;
use super::{Backup, Consensus, Remote, ServerState, Stance, StoreAccess};

/// The store as one node sees it. The counters are those of this process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StoreStatus {
    /// The store's address, without credentials.
    pub address: String,
    /// The age of the stored copy. `None` on a light node, and until the store has a copy.
    pub copy_age_ms: Option<u64>,
    /// The number of requests that have read an object.
    pub reads: u64,
    /// The number of requests that have written an object.
    pub writes: u64,
    /// The number of requests that have listed objects.
    pub lists: u64,
    /// The number of requests that have deleted an object.
    pub deletes: u64,
    /// The bytes that were sent to the store.
    pub sent_bytes: u64,
    /// The bytes that were received from it.
    pub received_bytes: u64,
}

impl Consensus {
    /// Passes on the store of this node's setting, and the means to open one that the state names.
    pub fn set_store(&self, access: StoreAccess, remote: Option<Arc<Remote>>) {
        self.shared.store.configure(access, remote);
    }

    pub fn set_restored_up_to(&self, time: Option<Timestamp>) {
        self.shared.store.notes.lock().restored_up_to = time;
    }

    /// Returns up to when the state is complete that this node has restored from a store.
    pub fn restored_up_to(&self) -> Option<Timestamp> {
        self.shared.store.notes.lock().restored_up_to
    }

    /// Waits until an acquisition that this leaving node has begun has made it serve. The node can
    /// then release the head again. Returns `false` if there is no such acquisition.
    pub(super) async fn await_acquisition(&self) -> bool {
        let shared = &self.shared;
        let is_acquiring = || {
            let is_alone = shared.replica.voters() == [shared.replica.node].into();
            let permit = shared.store.permit();
            let has_begun = shared.machine().is_acquiring();
            has_begun
                || is_alone && permit.is_attached() && !permit.was_granted() && !permit.is_revoked()
        };
        if shared.store.address().is_none() || !is_acquiring() {
            return false;
        }
        let taken = async {
            while is_acquiring() && !shared.store.permit().is_shut() {
                sleep(timeouts::FAST_POLL_INTERVAL).await;
            }
        };
        timeout(timeouts::SILENCE_TIMEOUT, taken).await.is_ok()
    }

    /// Returns `true` if the store is known to have the newest copy outside this machine.
    pub fn has_store_newest_copy(&self) -> bool {
        self.shared.store.has_newest_copy()
    }

    /// Returns the addresses at which the store says that the fleet runs.
    pub fn stored_addresses(&self) -> Vec<SocketAddr> {
        self.shared.store.notes.lock().addresses.replicas.clone()
    }

    /// Makes a hand-over through the store wait for [`Self::end_preparation`], and watches for one.
    pub fn accept_hand_overs(&self) -> watch::Receiver<Stance> {
        self.end_preparation();
        self.shared.store.stance.subscribe()
    }

    /// Restarts the time for which a hand-over waits for the program.
    pub fn prolong_preparation(&self) {
        self.shared.store.is_prepared.send_modify(|_| {});
    }

    pub fn end_preparation(&self) {
        self.shared.store.is_prepared.send_replace(Some(true));
    }

    pub fn record_visitor(&self) {
        self.shared.store.activity.lock().record_arrival(Instant::now());
    }

    pub fn record_client(&self) {
        self.shared.store.activity.lock().has_client = true;
    }

    /// Returns how long the leader may still have to withhold a vote, because its store fails.
    pub fn time_of_withheld_vote(&self) -> Duration {
        let permit = self.shared.store.permit();
        if permit.is_attached() && !permit.was_granted() { MARK_TIME } else { Duration::ZERO }
    }

    pub fn hold_requests_for_lease(&self, is_held: bool) {
        self.shared.store.activity.lock().is_held = is_held;
    }

    pub fn read_cache(&self) -> BoxFuture<'_, Result<Option<Bytes>, Error>> {
        Box::pin(async move { self.shared.store.read_cache().await })
    }

    pub fn write_cache<'a>(&'a self, contents: &'a [u8]) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.shared.store.write_cache(contents).await })
    }

    pub fn record_server(&self, state: ServerState) {
        self.shared.store.activity.lock().record_server(Instant::now(), state);
    }

    /// Waits while this node cannot use a store that its leader can.
    pub async fn await_store_access(&self) {
        Box::pin(super::store::access::await_access(&self.shared.store)).await;
    }

    /// Returns whether this process is a stranger to its store, or `None` if that has not answered.
    pub fn is_stranger(&self) -> Option<bool> {
        let store = &self.shared.store;
        if store.setting().is_none() || store.permit().is_attached() {
            return Some(false);
        }
        store.notes.lock().is_stranger
    }

    pub fn store_problem(&self) -> Option<String> {
        self.shared.store.problem().or_else(|| self.shared.store.history_problem())
    }

    /// Returns the report of an acquisition that the node has yet to pick up, so that it never
    /// serves without listing it. Always `None` without a store.
    pub fn store_warning(&self) -> Option<String> {
        self.shared.store.address()?;
        self.shared.machine().warning.clone()
    }

    /// Returns `None` without a store.
    pub fn store_status(&self) -> Option<StoreStatus> {
        let store = &self.shared.store;
        let address = store.address()?;
        let counters = store.counters();
        Some(StoreStatus {
            address,
            copy_age_ms: store.copy_age().and_then(|age| age.as_millis().try_into().ok()),
            reads: counters.gets,
            writes: counters.puts,
            lists: counters.lists,
            deletes: counters.deletes,
            sent_bytes: counters.bytes_sent,
            received_bytes: counters.bytes_received,
        })
    }
}

impl Remote {
    /// Reads the stored copy as a backup, with the writes up to `time` if there is one. Also returns
    /// up to when that is complete. Changes nothing, so its fleet may be running.
    pub fn read_backup(
        &self,
        time: Option<Timestamp>,
        limits: Limits,
    ) -> BoxFuture<'_, Result<(Backup, Timestamp), Error>> {
        Box::pin(async move {
            let head = self.read_head().await?;
            let (chain, mut keyspace) = match time {
                Some(time) => self.load_at(&head, time, limits).await?,
                None => self.load(&head.chain, limits, Extent::Whole).await?,
            };
            keyspace.end_all_sessions();
            keyspace.set_attachment(None);
            Ok((Backup::new(chain.position.index, keyspace), chain.complete_at))
        })
    }

    /// Tries each kind of request, checks the copy, and describes what the store has. It loads the
    /// copy as a start would if that is quick, or if `verifies`.
    pub fn examine(&self, random: u64, verifies: bool) -> BoxFuture<'_, Result<String, Error>> {
        Box::pin(async move {
            self.bucket.check_conditions(random.into()).await?;
            self.bucket.list("check/", None).await?;
            if matches!(self.read().await?, Found::Absent) {
                return Ok("it has no state yet".to_owned());
            }
            let head = self.read_head().await?;
            let checked = if verifies || head.chain.is_small() {
                self.load(&head.chain, Limits::default(), Extent::Whole).await?;
                "all objects of the current copy are intact"
            } else {
                self.audit(&head.chain, false).await?;
                "all objects of the current copy are listed (--verify reads them)"
            };
            let hold = match head.hold {
                Hold::Held => "its lease is held",
                Hold::Released => "its fleet has stopped in order",
                Hold::Retired => "its fleet has gone on without it",
            };
            let names =
                head.owners.as_ref().map(|it| it.names.join(",")).filter(|it| !it.is_empty());
            let owners = names.map(|it| format!("it belongs to {it}; ")).unwrap_or_default();
            Ok(format!(
                "{owners}{checked}; its copy is complete up to {}, and {hold}",
                head.chain.complete_at.to_utc_text()
            ))
        })
    }
}
