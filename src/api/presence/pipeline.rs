//! Lets a caller have several batches of writes in flight, which take effect in order.
//!
//! The node keeps the order of first attempts. A retry could overtake, so after a failure the
//! pipeline takes no more batches, and the node drops those that it has not sent. When all first
//! attempts have ended, the failed batches are retried together, as if they had been one.
//!
//! Invariant: a batch is not retried if a later one has succeeded.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_cluster::Sequence;
use quorate_data::command::Reply;
use tokio::sync::{OwnedRwLockReadGuard, RwLock, oneshot};
use tokio::time::Instant;

use super::Error;
use super::retry::Batch;

/// The batches of one caller that are in flight together. Begin a new one when all have ended.
#[derive(Debug, Default)]
pub struct Pipeline {
    pub(super) sequence: Sequence,
    /// Each first attempt holds a read lock.
    attempts: Arc<RwLock<()>>,
    outcomes: Arc<Mutex<Outcomes>>,
    count: u64,
}

#[derive(Debug, Default)]
struct Outcomes {
    /// The number of the last batch whose first attempt has succeeded.
    last_success: u64,
    failed: BTreeMap<u64, FailedBatch>,
}

/// A batch whose first attempt has failed.
#[derive(Debug)]
pub(super) struct FailedBatch {
    pub(super) batch: Batch,
    failed_at: Instant,
    done: oneshot::Sender<Answers>,
}

type Answers = Vec<Result<Reply, Error>>;

impl FailedBatch {
    /// Also returns a future for the answers, whoever retries the batch.
    pub(super) fn new(batch: Batch) -> (Self, impl Future<Output = Answers>) {
        let (len, (done, answers)) = (batch.len(), oneshot::channel());
        let answers = answers.map(move |it| it.unwrap_or_else(|_| vec![Err(Error::ShutDown); len]));
        (Self { batch, failed_at: Instant::now(), done }, answers)
    }

    pub(super) fn answer(self) {
        let _gone = self.done.send(self.batch.into_answers());
    }
}

/// The failed batches of a pipeline, in order.
#[derive(Debug)]
pub(super) struct Failures {
    /// Those before a batch that has succeeded. They keep their errors.
    pub(super) overtaken: Vec<FailedBatch>,
    pub(super) retried: Vec<FailedBatch>,
}

/// The first attempt of one batch.
pub(super) struct Attempt {
    number: u64,
    sequence: Sequence,
    running: Option<OwnedRwLockReadGuard<()>>,
    attempts: Arc<RwLock<()>>,
    outcomes: Arc<Mutex<Outcomes>>,
}

impl Pipeline {
    /// Adds a batch that has just been submitted.
    pub(super) fn add(&mut self) -> Attempt {
        self.count += 1;
        Attempt {
            number: self.count,
            sequence: self.sequence.clone(),
            // Only a failed batch asks for the write lock, and then no batch is submitted.
            running: Arc::clone(&self.attempts).try_read_owned().ok(),
            attempts: Arc::clone(&self.attempts),
            outcomes: Arc::clone(&self.outcomes),
        }
    }
}

impl Attempt {
    pub(super) fn succeed(self) {
        let mut outcomes = self.outcomes.lock();
        outcomes.last_success = outcomes.last_success.max(self.number);
    }

    /// Ends a batch that has no time left for a retry. Then the earlier ones have none either.
    pub(super) fn give_up(self) {
        self.sequence.break_off();
    }

    /// Waits until all first attempts have ended. One caller then gets all failed batches, and must
    /// finish them.
    pub(super) async fn fail(mut self, batch: FailedBatch) -> Failures {
        self.sequence.break_off();
        self.outcomes.lock().failed.insert(self.number, batch);
        self.running = None;
        drop(self.attempts.write().await);
        let Outcomes { last_success, failed } = &mut *self.outcomes.lock();
        failed.values_mut().for_each(|it| it.batch.budget.spend(it.failed_at.elapsed()));
        let retried = failed.split_off(last_success).into_values().collect();
        Failures { overtaken: std::mem::take(failed).into_values().collect(), retried }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::api::presence::Asked;
    use crate::api::presence::budget::RetryBudget;
    use crate::api::presence::request::ParsedRequest;

    /// Returns a failed batch that can be told by the number of its calls.
    fn batch(len: usize) -> FailedBatch {
        let call =
            ParsedRequest::new(&Asked::one(vec!["DEL".into(), "k".into()]), 0, 64, |_| false);
        let calls = std::iter::repeat_n(call.unwrap(), len);
        FailedBatch::new(Batch::new(calls, RetryBudget::new(Duration::ZERO))).0
    }

    fn lengths(batches: &[FailedBatch]) -> Vec<usize> {
        batches.iter().map(|it| it.batch.len()).collect()
    }

    #[tokio::test]
    async fn only_the_batches_after_the_last_success_are_retried() {
        let mut pipeline = Pipeline::default();
        let [first, second, third, fourth] = std::array::from_fn(|_| pipeline.add());
        let mut earliest = Box::pin(fourth.fail(batch(4)));
        assert!((&mut earliest).now_or_never().is_none(), "other attempts are under way");
        assert!(pipeline.sequence.is_broken());
        second.succeed();
        let (all, one, other) = tokio::join!(earliest, first.fail(batch(1)), third.fail(batch(3)));
        assert_eq!((lengths(&all.overtaken), lengths(&all.retried)), (vec![1], vec![3, 4]));
        assert!([one, other].iter().all(|it| it.overtaken.is_empty() && it.retried.is_empty()));
    }
}
