//! Keeps the object store from filling up with the earlier states that are kept for point-in-time
//! restores (the *history*).
//!
//! The history has a size limit. When a write finds the store full, garbage and the oldest history
//! are deleted, and the write is repeated. Any process that writes makes room, because a starting
//! node must write before it can lead. Invariant: no object is deleted that the current copy of the
//! state has, or that a later write can add to it.
//!
//! # The size of the history
//!
//! The history grows with the volume of writes, however small the state is. Its oldest records are
//! deleted before they expire if it exceeds `store_history_max`, or if it takes more of a folder's
//! volume than is free there, which is not known on Windows. The limit is 4 GiB, unless the user
//! has set it or `store_history`. Neither rule deletes the newest record. Lost history is logged,
//! and is listed as a problem for an hour, unless the cause is a limit that the user has set.
//!
//! # A full store
//!
//! A bucket counts as full if it answers 507, or with one of the codes in
//! `src/disk/object_store/s3.rs`. The writer then reads the head, deletes the first of these that
//! exists, and tries again. That needs neither the lease nor a write.
//!
//! 1. Expired records, and objects that no head or record needs.
//! 2. The oldest quarter of the records, with their objects.
//! 3. Unfinished uploads from before this process began to lead.
//! 4. The previous chain, once the current one has been read back intact.
//!
//! An upload that still does not fit removes its own objects. If it had entries, a snapshot is due,
//! because that may be smaller. The current copy needs up to four times the size of the state, plus
//! 32 MiB.
//!
//! Some services, such as `MinIO`, count their usage late, and refuse writes until they have
//! counted again. A full bucket there can cost the whole history, which only a `store_history_max`
//! well below the quota prevents.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use bytesize::ByteSize;
use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_base::time::timeouts;
use quorate_disk::object_store::{Condition, Error, Pending, Version};
use tokio::time::Instant;

use super::archive::RecordName;
use super::head::{Chain, DATA_PREFIX, Head, Run};
use super::remote::{Found, Remote};
use super::shared::FleetStore;

/// The default of `store_history_max`, unless the user has chosen how long history is kept.
const HISTORY_MAX: ByteSize = ByteSize::gib(4);
/// How often one write makes room. A listing that lags could otherwise keep it trying.
const ROUNDS_MAX: u64 = 64;
pub(super) const FULL: &str = "it was full. Give it more room, or set a lower `store_history_max`";
const SMALL_VOLUME: &str = "its volume is short of room. Enlarge it, or shorten `store_history`";

#[derive(Debug, Default)]
pub(super) struct Space {
    /// Held while a write makes room.
    lock: tokio::sync::Mutex<()>,
    /// How often that has succeeded.
    rounds: AtomicU64,
    /// The sequence number of the head with which this process last began to upload. An earlier run
    /// is of a former leader, so no head can add it any more.
    leads_since: AtomicU64,
    /// Set during a restore, whose source may be in the history.
    keeps_history: AtomicBool,
    /// The bytes of each kept record's chain.
    sizes: Mutex<OrdMap<RecordName, u64>>,
    /// Why and when history was last given up.
    cut: Mutex<Option<(String, Instant)>>,
}

impl Chain {
    fn bytes(&self) -> u64 {
        self.runs().map(|it| it.bytes).sum::<u64>() + self.inline_bytes() as u64
    }

    fn has_run(&self, run: Run) -> bool {
        self.runs().any(|it| (it.sequence, it.id) == (run.sequence, run.id))
    }
}

impl Remote {
    /// Records that the store has confirmed `head` to a leader that has uploaded nothing else yet.
    pub(super) fn begin_uploads(&self, head: &Head) {
        self.space.leads_since.store(head.sequence, Ordering::Relaxed);
    }

    /// Sets whether a write to a full store fails instead of giving up history.
    pub(crate) fn keep_history(&self, keeps: bool) {
        self.space.keeps_history.store(keeps, Ordering::Relaxed);
    }

    pub(super) fn report_cut(&self, why: &str) {
        tracing::warn!(store = self.address, "the store gives up history, because {why}");
        *self.space.cut.lock() = Some((why.to_owned(), Instant::now()));
    }

    /// Describes history that was given up in the last hour.
    pub(super) fn history_problem(&self) -> Option<String> {
        let (why, at) = self.space.cut.lock().clone()?;
        (at.elapsed() < timeouts::TOUCH_INTERVAL)
            .then(|| format!("the store {} has given up history, because {why}", self.address))
    }

    /// Returns how many of the oldest `records` exceed the history's limit, and reports them.
    pub(super) async fn count_excess(
        &self,
        head: &Head,
        records: &[RecordName],
    ) -> Result<usize, Error> {
        // The head names the newest record's chain too, so deleting that would gain nothing.
        if records.len() <= 1 {
            return Ok(0);
        }
        let sizes = self.sizes(head, records).await?;
        let mut total: u64 = sizes.iter().sum();
        let setting = self.access.options.history_max;
        let default = self.access.options.history.map_or(HISTORY_MAX, |_| ByteSize(u64::MAX));
        let max = setting.unwrap_or(default);
        // The other half is for the current chain, and for the volume's other users.
        let half = self.bucket.free_bytes().await.map_or(u64::MAX, |free| free.midpoint(total));
        let mut count = 0;
        while total > half.min(max.0) && count + 1 < sizes.len() {
            total -= sizes[count];
            count += 1;
        }
        match count {
            0 => {}
            _ if half < max.0 => self.report_cut(SMALL_VOLUME),
            _ if setting.is_some() => {
                tracing::info!(store = self.address, "shortening the history to {max}");
            }
            _ => self.report_cut(&format!(
                "that exceeded {max}. Set `store_history_max`, or shorten `store_history`"
            )),
        }
        Ok(count)
    }

    /// Returns the bytes of each record's chain. A process reads a record only once.
    async fn sizes(&self, head: &Head, records: &[RecordName]) -> Result<Vec<u64>, Error> {
        self.space.sizes.lock().retain(|it, _| records.binary_search(it).is_ok());
        let mut sizes = Vec::new();
        for record in records {
            let known = self.space.sizes.lock().get(record).copied();
            let size = match known {
                Some(size) => size,
                None => match self.read_record(*record).await {
                    // It may have an earlier secret. The last whole chain is the best estimate.
                    Err(Error::Invalid(_)) => head.previous.as_ref().unwrap_or(&head.chain).bytes(),
                    chain => chain?.bytes(),
                },
            };
            self.space.sizes.lock().insert(*record, size);
            sizes.push(size);
        }
        Ok(sizes)
    }

    /// Writes a small object, and makes room for it if need be.
    pub(super) async fn put(
        &self,
        name: &str,
        bytes: Bytes,
        when: Condition,
    ) -> Result<Version, Error> {
        self.with_room(&|_| self.bucket.put(name, bytes.clone(), when.clone())).await
    }

    /// Checks that the store honours conditions, and makes room for that if need be.
    pub(super) async fn check_with_room(&self, random: u64) -> Result<(), Error> {
        let id = |attempt| u128::from(random.wrapping_add(attempt));
        self.with_room(&|attempt| self.bucket.check_conditions(id(attempt)).boxed()).await
    }

    /// Repeats `write`, with the number of the attempt, while the store is full and can be relieved.
    pub(super) async fn with_room<'a, T>(
        &self,
        write: &(dyn Fn(u64) -> Pending<'a, T> + Sync),
    ) -> Result<T, Error> {
        let mut is_in_doubt = false;
        let mut attempt = 0;
        loop {
            let rounds = self.space.rounds.load(Ordering::Relaxed);
            let error = match write(attempt).await {
                Ok(value) => return Ok(value),
                Err(error) if is_in_doubt => error.in_doubt(),
                Err(error) => error,
            };
            if !error.is_full() || attempt == ROUNDS_MAX || !self.make_room(rounds).boxed().await {
                return Err(error);
            }
            is_in_doubt = error.is_in_doubt();
            attempt += 1;
        }
    }

    /// Returns `true` if this call has deleted something, or another one has since `rounds`.
    async fn make_room(&self, rounds: u64) -> bool {
        let _guard = self.space.lock.lock().await;
        if self.space.rounds.load(Ordering::Relaxed) != rounds {
            return true;
        }
        let has_deleted = self.delete_least_needed().await.unwrap_or_else(|error| {
            tracing::warn!(%error, store = self.address, "cannot make room in the full store");
            false
        });
        self.space.rounds.fetch_add(has_deleted.into(), Ordering::Relaxed);
        has_deleted
    }

    /// Deletes the first of these that exists: garbage, the oldest quarter of the history, the
    /// unfinished uploads of former leaders, and the previous chain.
    async fn delete_least_needed(&self) -> Result<bool, Error> {
        let leads_since = self.space.leads_since.load(Ordering::Relaxed);
        let Found::Head(head, _) = self.read().await? else { return Ok(false) };
        let (mut dropped, mut kept) = self.expired_and_kept().await?;
        while !self.delete_records(&head, &dropped, &kept, None).await? {
            if self.space.keeps_history.load(Ordering::Relaxed) {
                return Ok(false);
            }
            if kept.is_empty() {
                // The store may have gone back to a former leader's head.
                let floor = if head.sequence >= leads_since { leads_since } else { 0 };
                return self.delete_beside_chain(&head, floor).await;
            }
            dropped = kept.drain(..kept.len().div_ceil(4)).collect();
            self.report_cut(FULL);
        }
        Ok(true)
    }

    /// Deletes the runs before `floor` that `head` does not name, or else its previous chain.
    async fn delete_beside_chain(&self, head: &Head, floor: u64) -> Result<bool, Error> {
        let mut unfinished = Vec::new();
        let mut previous = Vec::new();
        let mut visit = |name: &str| {
            match Run::ending_with(name).filter(|run| !head.chain.has_run(*run)) {
                Some(run) if head.previous.as_ref().is_some_and(|it| it.has_run(run)) => {
                    previous.push(name.to_owned());
                }
                Some(run) if run.sequence < floor => unfinished.push(name.to_owned()),
                _ => {}
            }
            true
        };
        self.list(DATA_PREFIX, &mut visit).await?;
        let has_deleted = self.delete_objects(&unfinished, &[]).await?;
        if has_deleted || previous.is_empty() {
            return Ok(has_deleted);
        }
        // Beside a damaged chain, the previous one is the best copy.
        self.audit(&head.chain, true).await?;
        self.report_cut(FULL);
        self.delete_objects(&previous, std::slice::from_ref(head)).await
    }

    /// Deletes the objects of this process's `run` from `first` on, which no head will name.
    pub(super) async fn discard(&self, run: Run, first: u64) {
        for number in first..run.objects {
            if let Err(error) = self.bucket.delete(&run.name(number)).await {
                tracing::warn!(%error, store = self.address, "cannot remove an unfinished upload");
                return;
            }
        }
    }
}

impl FleetStore {
    pub(crate) fn history_problem(&self) -> Option<String> {
        self.opened()?.history_problem()
    }
}
