//! Checks that the copy of the state in the object store can still be restored, so that a missing
//! or damaged object is found while the cluster can replace it.
//!
//! The leader compares the store's listing with the objects that the copy needs, and reads them
//! back a few at a time. Damage makes a new snapshot due. Invariant: the last node releases the
//! lease only with a copy that has passed a check since the last write.
//!
//! A check runs once a minute with the default `store_loss`. It reads objects back at up to 1 KB a
//! second on average, so one round takes 34 hours for a copy of 100 MB, and 23 days for one of
//! 1 GB. Each object's turn follows the wall clock, so a deploy does not restart the round. A turn
//! that passes while the cluster is down waits for the next round. Before the last node stops, it
//! reads a chain of up to 4 MiB back in full, and checks only the listing of a larger one. Nothing
//! checks the history until it is used.
//!
//! `renewal.rs` deals with a head that is itself missing, damaged or out of date.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::time::{Timestamp, beat, timeouts};
use quorate_disk::object_store::Error;
use quorate_raft::replica::wire::Stored;
use tokio::time::{Instant, sleep};

use super::head::{Chain, Run};
use super::leadership::Leadership;
use super::remote::Remote;
use super::shared::FleetStore;

/// The highest average traffic for reading the copy back.
const READ_BYTES_PER_SECOND: u64 = 1_000;
/// The traffic that costs about as much as a read request.
const REQUEST_BYTES: u64 = 8_000;
/// Up to this cost, a chain is read back whenever a check must be sure and quick.
const SMALL_CHAIN_BYTES: u64 = 4 << 20;

/// A finding about the stored copy.
#[derive(Clone, Debug)]
pub(super) struct Damage {
    pub(super) why: String,
    /// The snapshot of the chain that cannot be trusted.
    pub(super) snapshot: Run,
    /// When a head with another chain was confirmed.
    pub(super) mended_at: Option<Instant>,
}

impl Chain {
    fn read_cost(&self) -> u64 {
        self.runs().map(|it| it.bytes + it.objects * REQUEST_BYTES).sum()
    }

    pub(crate) fn is_small(&self) -> bool {
        self.read_cost() <= SMALL_CHAIN_BYTES
    }

    /// Returns the name and rough size of each object whose turn to be read is in the span of time.
    ///
    /// Turns follow the wall clock, so a new leader goes on where the last one has stopped. A round
    /// takes `interval` times a power of two, so that a growing chain seldom changes it.
    fn due_objects(
        &self,
        (from, to): (Timestamp, Timestamp),
        interval: Duration,
    ) -> Vec<(String, u64)> {
        let interval = interval.as_secs();
        let checks = self.read_cost().div_ceil(interval * READ_BYTES_PER_SECOND);
        let round = interval * checks.next_power_of_two();
        let mut due = Vec::new();
        let mut cost = 0;
        for run in self.runs() {
            for number in 0..run.objects {
                let bytes = run.bytes / run.objects;
                let turns =
                    |at: Timestamp| (at.as_millis() / 1_000 + cost / READ_BYTES_PER_SECOND) / round;
                if turns(to) > turns(from) {
                    due.push((run.name(number), bytes));
                }
                cost += bytes + REQUEST_BYTES;
            }
        }
        due
    }
}

impl Remote {
    /// Checks that all objects of `chain` are listed, or reads them all if `is_thorough`. Only a
    /// damaged or missing object gives [`Error::Invalid`].
    pub(crate) async fn audit(&self, chain: &Chain, is_thorough: bool) -> Result<(), Error> {
        let key = self.key(&chain.key)?;
        if is_thorough {
            for run in chain.runs() {
                self.read_run(&key, *run, &mut |_| Ok(())).await?;
            }
            return Ok(());
        }
        let names = chain.runs().flat_map(|run| (0..run.objects).map(|number| run.name(number)));
        let mut missing: BTreeSet<_> = names.collect();
        let (Some(first), Some(last)) = (missing.first(), missing.last()) else { return Ok(()) };
        let common = first.chars().zip(last.chars()).take_while(|(one, two)| one == two);
        let prefix: String = common.map(|it| it.0).collect();
        let mut visit = |name: &str| {
            missing.remove(name);
            !missing.is_empty()
        };
        self.list(&prefix, &mut visit).await.map_err(|it| it.failed_with(""))?;
        // A listing may lag behind the writes.
        for name in missing {
            self.fetch(&key, name, super::chain::OBJECT_BYTES).await?;
        }
        Ok(())
    }

    /// Reads the objects whose turn has come since `read_until`, and checks that the others are
    /// listed. A leader's first check reads none. Moves `read_until` on success.
    pub(super) async fn audit_in_turns(
        &self,
        chain: &Chain,
        read_until: &mut Option<Timestamp>,
    ) -> Result<(), Error> {
        let now = self.access.clock.now();
        let interval = self.access.options.audit_interval();
        let due = chain.due_objects((read_until.unwrap_or(now), now), interval);
        let objects: u64 = chain.runs().map(|it| it.objects).sum();
        if objects > due.len() as u64 {
            self.audit(chain, false).await?;
        }
        let key = self.key(&chain.key)?;
        for (name, bytes) in due {
            self.fetch(&key, name, bytes.try_into().unwrap_or(super::chain::OBJECT_BYTES)).await?;
        }
        // The second check makes up for the time since the former leader's last one.
        let missed = if read_until.is_none() { 2 * interval.as_secs() } else { 0 };
        *read_until = Some(Timestamp::from_millis(now.as_millis().saturating_sub(missed * 1_000)));
        Ok(())
    }
}

impl FleetStore {
    pub(super) fn report_damage(&self, why: String, snapshot: Run) {
        let store = self.address();
        tracing::error!(store, why, "the stored copy is damaged; storing the state anew");
        let mut notes = self.notes.lock();
        notes.damage = Some(Damage { why, snapshot, mended_at: None });
        notes.state.stored = Stored::Unconfirmed;
    }

    pub(super) fn is_damaged(&self, chain: &Chain) -> bool {
        self.notes.lock().damage.as_ref().is_some_and(|it| it.snapshot == chain.snapshot)
    }
}

/// Checks the leader's chain: at first, at intervals, and before the last node stops.
pub(super) async fn run(leadership: &Leadership) {
    let store = &leadership.store;
    let mut due = Instant::now();
    let mut read_until = None;
    loop {
        let is_closing = store.permit().is_shut();
        beat::next(if is_closing { timeouts::FAST_POLL_INTERVAL } else { timeouts::IDLE_INTERVAL })
            .await;
        let Some(head) = leadership.written.borrow().clone() else { continue };
        let chain = &head.chain;
        let is_last =
            leadership.has_last_write(chain) && *leadership.passed.lock() != Some(chain.snapshot);
        let is_due = is_last || !is_closing && Instant::now() >= due;
        if !is_due || store.is_damaged(chain) {
            continue;
        }
        let Ok(remote) = store.remote(&leadership.address) else { continue };
        let check = async {
            if is_last {
                remote.audit(chain, chain.is_small()).await
            } else {
                remote.audit_in_turns(chain, &mut read_until).await
            }
        };
        let closing = async {
            while is_closing || !store.permit().is_shut() {
                beat::next(timeouts::POLL_INTERVAL).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = check => result,
            // Reading a large copy must not delay the stop.
            () = closing => continue,
        };
        match result {
            Ok(()) if is_last => *leadership.passed.lock() = Some(chain.snapshot),
            Ok(()) => {}
            // A newer head may have let the pruning remove these objects.
            Err(Error::Invalid(_)) if leadership.stored_snapshot() != Some(chain.snapshot) => {
                continue;
            }
            Err(Error::Invalid(why)) => {
                store.report_damage(why, chain.snapshot);
                leadership.wake_upload.notify_one();
            }
            Err(error) => {
                let error = error.failed_with("its copy cannot be checked: ");
                *leadership.audit_failure.lock() = Some((&error).into());
                sleep(timeouts::REVIEW_INTERVAL).await;
                continue;
            }
        }
        *leadership.audit_failure.lock() = None;
        due = Instant::now() + remote.access.options.audit_interval();
        leadership.wake_renewal.notify_one();
    }
}
