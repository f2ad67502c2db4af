//! Access to a node from a synchronous game loop.
//!
//! Invariant: calls take effect in the order sent, and sending never blocks.

use std::sync::Arc;

use quorate_base::codec;
use quorate_base::task;
use quorate_cluster::Receipt;
use quorate_data::command::Reply;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::job::{self, Job};
use super::{Call, Db, Effect, Error, ErrorKind, Result};
use crate::node::Node;

/// Limit on the total size of calls that await a reply.
const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes charged per call in addition to its encoded size.
const CALL_OVERHEAD: usize = 512;
const BATCH_MAX: usize = 4096;

/// A handle for synchronous loops, which send calls and collect the results in a later tick.
///
/// [`Builder::start_blocking`](super::Builder::start_blocking) returns a handle that owns its node
/// and runtime; dropping it finishes the queued calls and leaves the cluster. For an existing node,
/// use [`TickHandle::new`].
///
/// Start a call with `TickHandle::send`, and poll for its result with `Pending::try_take`. Neither
/// blocks, so a tick never waits for the network.
///
/// ```no_run
/// # fn main() -> quorate::Result<()> {
/// let cluster = quorate::Node::builder().cluster("my-game").start_blocking()?;
/// let db = cluster.db();
/// let mut chat = cluster.wait(db.subscribe::<String>("chat"))?;
/// let mut visits = cluster.send(db.incr("visits"));
/// loop {
///     if let Some(visits) = visits.try_take() {
///         println!("visit {}", visits?);
///     }
///     while let Some(message) = chat.try_receive() {
///         println!("{message:?}");
///     }
///     // Simulate, and wait for the next tick.
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct TickHandle {
    node: Node,
    runtime: Handle,
    capacity: Arc<Semaphore>,
    queue: mpsc::Sender<QueuedCall>,
    /// Declared after `queue`, so that the queue is closed before this waits for the worker.
    _owner: Option<OwnedRuntime>,
}

#[derive(Debug)]
struct OwnedRuntime(Option<(Runtime, Node, JoinHandle<()>)>);

/// The result of a call in flight. Dropping it does not cancel the call. An error that is never
/// read is logged as a warning.
#[derive(Debug)]
pub struct Pending<T>(Option<oneshot::Receiver<Result<T>>>);

struct QueuedCall {
    job: Job,
    on_reply: Box<dyn FnOnce(Result<Reply>) + Send>,
    permit: OwnedSemaphorePermit,
}

impl TickHandle {
    /// Creates a handle for a node that runs on `runtime`. Dropping it does not stop the node.
    #[must_use]
    pub fn new(node: Node, runtime: Handle) -> Self {
        Self::open(node, runtime).0
    }

    pub(super) fn owning(node: Node, runtime: Runtime) -> Self {
        let (handle, worker) = Self::open(node.clone(), runtime.handle().clone());
        Self { _owner: Some(OwnedRuntime(Some((runtime, node, worker)))), ..handle }
    }

    fn open(node: Node, runtime: Handle) -> (Self, JoinHandle<()>) {
        let (queue, receiver) = mpsc::channel(QUEUE_BYTES_MAX / CALL_OVERHEAD);
        let worker = runtime.spawn(run_worker(node.clone(), receiver));
        let capacity = Arc::new(Semaphore::new(QUEUE_BYTES_MAX));
        (Self { node, runtime, capacity, queue, _owner: None }, worker)
    }

    /// Returns the underlying node.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// Returns a [`Db`] for building the calls to pass to [`TickHandle::send`].
    #[must_use]
    pub fn db(&self) -> Db {
        self.node.db()
    }

    /// Sends a call without blocking.
    ///
    /// Calls take effect in the order sent, but a blocking call does not delay later ones. Once 64
    /// MiB of calls are pending, further calls fail with [`ErrorKind::Unavailable`].
    pub fn send<T: Send + 'static>(&self, call: Call<T>) -> Pending<T> {
        let (result_tx, result) = oneshot::channel();
        match call.into_parts(&self.node).and_then(|plan| Ok((self.reserve(&plan.0)?, plan))) {
            Ok((permit, (job, decode))) => {
                let on_reply =
                    Box::new(|reply: Result<Reply>| deliver(result_tx, reply.and_then(decode)));
                // The permit guarantees room. `Pending` reports a stopped runtime.
                let _ended = self.queue.try_send(QueuedCall { job, on_reply, permit });
            }
            Err(error) => deliver(result_tx, Err(error)),
        }
        Pending(Some(result))
    }

    /// Spawns other async work, such as a claim or a request. It is not ordered with respect to
    /// calls.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Pending<T> {
        let (result_tx, result) = oneshot::channel();
        self.runtime.spawn(async { deliver(result_tx, work.await) });
        Pending(Some(result))
    }

    /// Blocks until `work` is done. Does not wait for calls queued by [`TickHandle::send`].
    ///
    /// # Panics
    /// Panics if called from an async context.
    pub fn wait<F: IntoFuture>(&self, work: F) -> F::Output {
        self.runtime.block_on(work.into_future())
    }

    fn reserve(&self, job: &Job) -> Result<OwnedSemaphorePermit> {
        let size = codec::size_of(&job.request).saturating_add(CALL_OVERHEAD);
        let permits = u32::try_from(size).unwrap_or(u32::MAX);
        Arc::clone(&self.capacity).try_acquire_many_owned(permits).map_err(|_| {
            let waiting = QUEUE_BYTES_MAX - self.capacity.available_permits();
            let text = format!(
                "TRYAGAIN {waiting} bytes of calls wait, this one has {size}, and the limit is {QUEUE_BYTES_MAX}; it had no effect"
            );
            Error::new(ErrorKind::Unavailable, text)
        })
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        let Some((runtime, node, worker)) = self.0.take() else { return };
        let leave = move || {
            runtime.block_on(async {
                if timeout(node.config().consensus.request_timeout, worker).await.is_err() {
                    tracing::warn!("leaving the cluster while calls still wait for their replies");
                }
                node.leave().await;
            });
        };
        // Use another thread: an async caller may neither block on a runtime nor drop one.
        std::thread::scope(|scope| drop(scope.spawn(leave)));
    }
}

impl<T> Pending<T> {
    /// Returns the result once, if it is ready. Never blocks.
    pub fn try_take(&mut self) -> Option<Result<T>> {
        let result = match self.0.as_mut()?.try_recv() {
            Ok(result) => result,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Closed) => Err(task_ended_error()),
        };
        self.0 = None;
        Some(result)
    }

    /// Blocks the thread until the result is ready.
    ///
    /// # Errors
    /// Fails if the call failed, or if [`Pending::try_take`] has already returned the result.
    ///
    /// # Panics
    /// Panics if called from an async context.
    pub fn wait(mut self) -> Result<T> {
        let already_taken = || Error::new(ErrorKind::Invalid, "the result was taken already");
        let result = self.0.take().ok_or_else(|| already_taken().with_effect(Effect::Unknown))?;
        result.blocking_recv().unwrap_or_else(|_| Err(task_ended_error()))
    }
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        let Some(mut result) = self.0.take() else { return };
        result.close();
        if let Ok(Err(error)) = result.try_recv() {
            warn_unread(&error);
        }
    }
}

fn task_ended_error() -> Error {
    let text = "UNKNOWN the task of this call has ended; the call may have had its effect";
    Error::new(ErrorKind::Stopped, text).with_effect(Effect::Unknown)
}

fn deliver<T>(result_tx: oneshot::Sender<Result<T>>, result: Result<T>) {
    if let Err(Err(error)) = result_tx.send(result) {
        warn_unread(&error);
    }
}

fn warn_unread(error: &Error) {
    tracing::warn!(%error, "a call failed, and the program did not read its result");
}

/// Sends the queued calls in their order, until the handle is dropped and the queue is empty.
async fn run_worker(node: Node, mut queue: mpsc::Receiver<QueuedCall>) {
    let mut calls = Vec::new();
    while queue.recv_many(&mut calls, BATCH_MAX).await > 0 {
        if let Err(error) = job::ready(&node).await {
            calls.drain(..).for_each(|queued| (queued.on_reply)(Err(error.clone())));
        }
        let mut batch = Vec::new();
        for queued in calls.drain(..) {
            if queued.job.can_be_batched() {
                batch.push(queued);
                continue;
            }
            run_batch(&node, std::mem::take(&mut batch)).await;
            if queued.job.is_blocking() {
                task::spawn(run_one(node.clone(), queued));
            } else {
                run_one(node.clone(), queued).await;
            }
        }
        run_batch(&node, batch).await;
    }
}

async fn run_batch(node: &Node, batch: Vec<QueuedCall>) {
    if batch.is_empty() {
        return;
    }
    let mut timed = node.traffic().begin();
    batch.iter().for_each(|it| it.job.add_to(&mut timed));
    let parts = batch.into_iter().map(|it| (it.job.request, (it.on_reply, it.permit)));
    let (requests, callbacks): (Vec<_>, Vec<_>) = parts.unzip();
    for (reply, (on_reply, permit)) in job::execute(node, requests).await.into_iter().zip(callbacks)
    {
        drop(permit);
        on_reply(reply);
    }
}

async fn run_one(node: Node, QueuedCall { job, on_reply, permit }: QueuedCall) {
    let outcome = job.run(&node).await;
    drop(permit);
    on_reply(outcome.map(|(reply, receipt)| {
        receipt.into_iter().for_each(Receipt::confirm);
        reply
    }));
}
