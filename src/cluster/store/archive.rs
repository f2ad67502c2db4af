//! Keeps earlier states in the object store for point-in-time restores, loads them, and deletes the
//! objects that are no longer needed.
//!
//! The stored copy is a *chain*: a snapshot and the log entries after it. Each new snapshot begins
//! a new chain. The old one is then described by a *record*, an object
//! `history/END-SEQUENCE-SECONDS` in the format of `head.rs`. Its snapshot has that sequence
//! number, and it was the cluster's state up to the Unix time `END`, in milliseconds. It expires
//! that many seconds later, whatever a later leader's settings say.
//!
//! Invariant: a chain's record is written before the chain is replaced, if the store has room for
//! it.
//!
//! # Deleting objects
//!
//! After a head with a new snapshot is confirmed, and once an hour, the leader deletes the records
//! that have expired, and the oldest ones beyond the history's size limit (`space.rs`). It then
//! deletes each data object that the head does not name, if its sequence number is below that of
//! the head's snapshot and of every remaining record. No later head can name such an object. The
//! head names the current and the previous chain, so these two stay whatever `store_history` says.
//!
//! The bucket or folder may also have other programs' files, with any name, so a deletion needs two
//! proofs that an object is ours:
//!
//! 1. Its name is exactly `data/SEQUENCE-ID/NUMBER`, with 16 hexadecimal digits as the id.
//! 2. A deleted record or the spare head that is being replaced names it. Failing that, as after a
//!    restart or a failed upload, the object is read, and must have the layout of a sealed object:
//!    the format byte, and then a random salt. The seal itself cannot be verified, because the key
//!    of an old chain is gone with its head.
//!
//! Each deleted object costs one DELETE request, and after a restart or a failed upload some
//! also cost a GET.

use quorate_base::time::{Timestamp, timeouts};
use quorate_data::keyspace::{Keyspace, Limits};
use quorate_disk::object_store::{Condition, DataKey, Error};
use tokio::time::sleep;

use super::chain::Extent;
use super::format::{decode_head, has_layout};
use super::head::{Chain, DATA_PREFIX, Head, Run};
use super::remote::{Found, HEAD, Remote};
use super::space::FULL;

const PREFIX: &str = "history/";

/// What the name of a record says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordName {
    end: Timestamp,
    sequence: u64,
    kept_seconds: u64,
}

impl RecordName {
    fn text(self) -> String {
        format!("{PREFIX}{:015}-{}-{}", self.end.as_millis(), self.sequence, self.kept_seconds)
    }

    fn parse(name: &str) -> Option<Self> {
        let mut numbers = name.strip_prefix(PREFIX)?.split('-').map(|it| it.parse().ok());
        let end = Timestamp::from_millis(numbers.next()??);
        let record = Self { end, sequence: numbers.next()??, kept_seconds: numbers.next()?? };
        (record.text() == name).then_some(record)
    }
}

impl Remote {
    /// Writes the record of `chain`, which the next chain follows at `end`, unless no history is kept.
    pub(super) async fn archive(&self, chain: &Chain, end: Timestamp) -> Result<(), Error> {
        let kept_seconds = self.access.options.history().as_secs();
        if kept_seconds == 0 {
            return Ok(());
        }
        let name = RecordName { end, sequence: chain.snapshot.sequence, kept_seconds }.text();
        // As the spare head does, a record has the seal of the head.
        let sealed = self.seal(HEAD, &self.encode_head(Head::first(chain.clone()))?)?;
        // A failure would waste the upload of the next snapshot.
        for _ in 0..4 {
            match self.put(&name, sealed.clone(), Condition::Always).await {
                Ok(_) => return Ok(()),
                Err(error) if error.is_full() => {
                    self.report_cut(FULL);
                    return Ok(());
                }
                Err(_) => sleep(timeouts::IDLE_INTERVAL).await,
            }
        }
        self.put(&name, sealed, Condition::Always).await.map(drop)
    }

    /// Writes the record of the chain in `found`, which `next` replaces with an unrelated state.
    pub(crate) async fn archive_replaced(&self, found: &Found, next: &Chain) -> Result<(), Error> {
        let Some(Head { chain, .. }) = found.head() else { return Ok(()) };
        self.archive(chain, chain.complete_at.max(next.complete_at)).await
    }

    /// Returns the names of all records, the oldest first.
    async fn records(&self) -> Result<Vec<RecordName>, Error> {
        let mut records = Vec::new();
        let mut add = |name: &str| {
            records.extend(RecordName::parse(name));
            true
        };
        self.list(PREFIX, &mut add).await?;
        records.sort_unstable();
        Ok(records)
    }

    pub(super) async fn read_record(&self, record: RecordName) -> Result<Chain, Error> {
        let name = record.text();
        let plain = self.bucket.get(&name).await?.and_then(|it| self.unseal(HEAD, &it.0));
        let unreadable = format!("{name} is missing or damaged, or has an earlier secret");
        Ok(decode_head(&plain.ok_or(Error::Invalid(unreadable))?)?.1.chain)
    }

    /// Loads the state with the writes up to `time`. The returned chain says up to when it is
    /// complete, which is earlier if the store has nothing of that time.
    pub(crate) async fn load_at(
        &self,
        head: &Head,
        time: Timestamp,
        limits: Limits,
    ) -> Result<(Chain, Keyspace), Error> {
        let records = self.records().await?;
        let (earlier, later) = records.split_at(records.partition_point(|it| it.end < time));
        let chain = match later.first() {
            Some(record) => self.read_record(*record).await?,
            None => head.chain.clone(),
        };
        let (reached, keyspace) = self.load(&chain, limits, Extent::UpTo(time)).await?;
        if reached.complete_at <= time {
            return Ok((reached, keyspace));
        }
        drop(keyspace);
        // The chain's snapshot is already later, so the chain before it comes closest.
        let Some(record) = earlier.last() else {
            let start = reached.complete_at.to_utc_text();
            return Err(Error::Invalid(format!("its history begins at {start}")));
        };
        self.load(&self.read_record(*record).await?, limits, Extent::Whole).await
    }

    /// Makes the confirmed `head` the spare one, and deletes the objects that neither a head nor the
    /// history needs.
    pub(super) async fn delete_garbage(&self, head: &Head) -> Result<(), Error> {
        let spare = self.write_spare(head).await?;
        let (mut dropped, mut kept) = self.expired_and_kept().await?;
        let excess = self.count_excess(head, &kept).await?;
        dropped.extend(kept.drain(..excess));
        self.delete_records(head, &dropped, &kept, spare).await.map(drop)
    }

    /// Returns the records that have expired and the others, each with the oldest first.
    pub(super) async fn expired_and_kept(
        &self,
    ) -> Result<(Vec<RecordName>, Vec<RecordName>), Error> {
        let now = self.access.clock.now();
        let is_expired = |it: &RecordName| now.since(it.end).as_secs() >= it.kept_seconds;
        Ok(self.records().await?.into_iter().partition(is_expired))
    }

    /// Deletes the `dropped` records, and then the objects that neither `head` nor a `kept` record
    /// needs. Returns `true` if there was anything to delete.
    pub(super) async fn delete_records(
        &self,
        head: &Head,
        dropped: &[RecordName],
        kept: &[RecordName],
        spare: Option<Head>,
    ) -> Result<bool, Error> {
        let mut owners = Vec::from_iter(spare);
        let mut has_deleted = false;
        for record in dropped {
            let Some((bytes, _)) = self.bucket.get(&record.text()).await? else { continue };
            if has_layout(&bytes) {
                self.bucket.delete(&record.text()).await?;
                has_deleted = true;
            }
            let plain = self.unseal(HEAD, &bytes);
            owners.extend(plain.and_then(|it| Some(decode_head(&it).ok()?.1)));
        }
        let floor = kept.iter().map(|it| it.sequence).fold(head.chain.snapshot.sequence, u64::min);
        let mut garbage = Vec::new();
        let mut visit = |name: &str| {
            let Some(run) = Run::ending_with(name) else { return true };
            if run.sequence < floor && head.is_garbage(name) {
                garbage.push(name.to_owned());
            }
            // Names are sorted, so the rest belongs to later runs.
            run.sequence < floor || run.sequence.checked_ilog10() != floor.checked_ilog10()
        };
        self.list(DATA_PREFIX, &mut visit).await?;
        Ok(self.delete_objects(&garbage, &owners).await? || has_deleted)
    }

    /// Deletes those of `names` that a fleet has written, and returns `true` if there were any.
    ///
    /// The bucket may have other files, with any name. So an object is deleted only if one of
    /// `owners` names it, or if it is sealed, as those of a failed upload are.
    pub(super) async fn delete_objects(
        &self,
        names: &[String],
        owners: &[Head],
    ) -> Result<bool, Error> {
        let mut has_deleted = false;
        for name in names {
            if owners.iter().any(|it| it.names(name)) || self.is_sealed(name).await? {
                self.bucket.delete(name).await?;
                has_deleted = true;
            }
        }
        Ok(has_deleted)
    }

    /// Judges by the object's layout, because its key has gone with its head.
    async fn is_sealed(&self, name: &str) -> Result<bool, Error> {
        let bucket = self.bucket.with_retries(super::chain::OBJECT_BYTES);
        let is_sealed = match bucket.with_timeout(timeouts::TRANSFER_TIMEOUT).get(name).await {
            Ok(None) => return Ok(false),
            Ok(Some((bytes, _))) => DataKey::has_seal(&bytes),
            Err(error) if error.is_too_large() => false,
            Err(error) => return Err(error),
        };
        if !is_sealed {
            tracing::info!(name, store = self.address, "keeping an object of another program");
        }
        Ok(is_sealed)
    }
}
