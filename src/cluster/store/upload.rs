//! The leader's uploads of entries and snapshots, and the removal of old ones.
//!
//! There is no queue: entries come from the log, and a snapshot follows if the log has dropped them.
//! Invariant: uploads begin after this leader's first write of the head. Until then, an earlier
//! leader could still replace the chain and delete its objects.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::time::sleep;

use super::chain::OBJECT_BYTES;
use super::head::{Chain, Head, Run};
use super::remote::Remote;
use super::term::{Term, no_majority};
use crate::base::time::{beat, timeouts};
use crate::disk::object_store::Error;
use crate::raft::replica::record::Position;

/// A snapshot is due after this many objects of entries, which bounds the requests of a start.
const OBJECTS_MAX: u64 = 2_000;
/// The same for runs, which bounds the size of the head.
const RUNS_MAX: usize = 32;
/// The same if the entries exceed both this and the last snapshot.
const ENTRY_BYTES_MIN: u64 = 16 << 20;

/// A chain that this leader extends.
struct Tail {
    chain: Chain,
    /// This leader's run, unless a write to it has an unknown outcome.
    run: Option<Run>,
    /// Whether the log does not continue the chain.
    has_gap: bool,
}

impl Tail {
    fn new(term: &Term, chain: Chain) -> Self {
        Self { has_gap: chain.history.formation != term.formation, chain, run: None }
    }

    fn needs_snapshot(&self) -> bool {
        let runs = &self.chain.entries;
        let bytes: u64 = runs.iter().map(|it| it.bytes).sum();
        self.has_gap
            || runs.len() >= RUNS_MAX
            || runs.iter().map(|it| it.objects).sum::<u64>() >= OBJECTS_MAX
            || bytes > ENTRY_BYTES_MIN.max(self.chain.snapshot.bytes)
    }

    /// Uploads all that is committed now, as far as the log has it.
    async fn extend(&mut self, term: &Term, remote: &Remote) -> Result<(), Error> {
        let replica = &term.store.replica;
        let now = replica.clock.now();
        let index = term.confirm().await?;
        while !self.has_gap && self.chain.position.index < index {
            let slice = replica.log.read(self.chain.position.index + 1, index, OBJECT_BYTES);
            let entries = slice.map(|it| it.entries).unwrap_or_default();
            let Some(last) = entries.last() else {
                self.has_gap = true;
                break;
            };
            let run =
                self.run.take().unwrap_or_else(|| Run::new(sequence(term), replica.random_u64()));
            let run = remote.write_entries(&self.chain, run, &entries).await?;
            self.chain.entries.retain(|it| it.id != run.id);
            self.chain.entries.push(run);
            self.chain.position = Position::at(last.log_id);
            self.run = Some(run);
        }
        if !self.has_gap {
            self.chain.complete_at = now;
        }
        Ok(())
    }

    /// Extends the chain, hands it to the next renewal, and waits until the next upload is due.
    async fn step(&mut self, term: &Term, remote: &Remote) {
        let pause = sleep(timeouts::REVIEW_INTERVAL);
        let result = self.extend(term, remote).boxed().await;
        *term.upload_failure.lock() = result.err().map(|it| it.to_string());
        *term.uploaded.lock() = Some(self.chain.clone());
        term.wake_renewal.notify_one();
        tokio::select! {
            biased;
            () = term.wake_upload.notified() => {}
            () = pause => {}
        }
    }
}

fn sequence(term: &Term) -> u64 {
    term.written.borrow().as_ref().map_or(0, |it| it.sequence)
}

/// Waits for a confirmed head whose snapshot is not `except`.
async fn next_head(term: &Term, except: Option<Run>) -> Option<(Arc<Head>, Arc<Remote>)> {
    let mut written = term.written.subscribe();
    let is_new =
        |it: &Option<Arc<Head>>| it.as_ref().is_some_and(|it| Some(it.chain.snapshot) != except);
    let head = written.wait_for(is_new).await.ok()?.clone()?;
    Some((head, term.store.remote(&term.address).ok()?))
}

/// Stores the applied state as a new chain.
pub(super) async fn snapshot(term: &Term, remote: &Remote, sequence: u64) -> Result<Chain, Error> {
    let replica = &term.store.replica;
    let now = replica.clock.now();
    term.confirm().await?;
    let taken = replica.between_entries(|| replica.state.snapshot());
    let (meta, snapshot) = taken.ok_or_else(no_majority)?;
    let position = Position::at(meta.last_log_id.ok_or_else(no_majority)?);
    *term.store.permit().stored_index.lock() = Some(position.index);
    tracing::debug!(index = position.index, "storing a snapshot");
    let run = Run::new(sequence, replica.random_u64());
    let place = (replica.links.history(), position);
    let chain = remote.write_snapshot(run, &snapshot, place, now).boxed().await;
    replica.state.drop_in_background(snapshot);
    chain
}

/// Keeps the stored copy about a second behind the log.
pub(super) async fn run(term: &Term) {
    let Some((head, remote)) = next_head(term, None).await else { return };
    let mut tail = Tail::new(term, head.chain.clone());
    let mut tried_at = None;
    loop {
        // Only a renewal since the last attempt shows that a snapshot is worth its cost.
        if tail.needs_snapshot() && tried_at.replace(sequence(term)) != Some(sequence(term)) {
            let meanwhile = async {
                loop {
                    tail.step(term, &remote).await;
                }
            };
            let stored = tokio::select! {
                biased;
                stored = snapshot(term, &remote, sequence(term)) => stored,
                () = meanwhile => return,
            };
            if let Err(error) = async { replace(term, &remote, &mut tail, stored?).await }.await {
                tracing::warn!(%error, store = term.address, "cannot store a snapshot");
            }
        }
        *term.store.permit().stored_index.lock() =
            (!tail.has_gap).then_some(tail.chain.position.index);
        tail.step(term, &remote).await;
    }
}

/// Replaces `tail` by `chain` once that has caught up, so that the stored copy never goes back.
async fn replace(term: &Term, remote: &Remote, tail: &mut Tail, chain: Chain) -> Result<(), Error> {
    let mut new = Tail::new(term, chain);
    new.extend(term, remote).boxed().await?;
    if tail.chain.history.formation != term.formation
        || new.chain.position.index >= tail.chain.position.index
    {
        *tail = new;
    }
    Ok(())
}

/// After each new snapshot, writes the spare head and deletes the objects that no head needs.
pub(super) async fn prune(term: &Term) {
    let mut pruned = None;
    while let Some((head, remote)) = next_head(term, pruned).await {
        let failure = remote.delete_garbage(&head).await.err();
        *term.prune_failure.lock() =
            failure.as_ref().map(|error| format!("old objects cannot be removed: {error}"));
        match failure {
            None => pruned = Some(head.chain.snapshot),
            Some(_) => beat::next(timeouts::SILENCE_TIMEOUT).await,
        }
    }
}
