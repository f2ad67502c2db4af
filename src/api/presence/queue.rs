//! Runs calls in order, for callers that do not await each call before the next.
//!
//! An embedding program, such as a Node.js process, has one such queue. Invariant: calls take
//! effect in the order of their submission, and each is answered once.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_data::command::Reply;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::budget::Running;
use super::{Asked, Error, Presence};

const BATCH_LEN_MAX: usize = 1024;

/// Keeps a batch within one log entry. A larger call is sent alone.
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// Calls submitted further apart than this are not batched, because a batch shares one deadline.
const BATCH_WINDOW: Duration = Duration::from_secs(1);

type ReplySender<T> = oneshot::Sender<Result<T, Error>>;

/// Runs when it reaches the front of the queue.
type Callback = Box<dyn FnOnce(&Arc<dyn Presence>) + Send>;

enum Job {
    Execute(Asked, ReplySender<Reply>, Instant),
    Publish(String, Bytes, ReplySender<()>),
    Run(Callback, ReplySender<()>),
}

impl Job {
    fn refuse(self, error: Error) {
        // The caller may have stopped waiting.
        match self {
            Self::Execute(_, reply_tx, _) => drop(reply_tx.send(Err(error))),
            Self::Publish(_, _, reply_tx) | Self::Run(_, reply_tx) => {
                drop(reply_tx.send(Err(error)))
            }
        }
    }
}

/// `None` until the presence has started or failed to start.
type StartResult = Option<Result<Arc<dyn Presence>, Error>>;

/// Runs presence calls in submission order, regardless of when their futures are polled. Accepts
/// calls before the presence has started. Queued calls are batched, so under load many share one
/// log entry. Clones are cheap and share the queue.
#[derive(Clone)]
pub struct Queue {
    outbox: mpsc::Sender<Job>,
    presence: watch::Receiver<StartResult>,
    capacity: usize,
}

impl Queue {
    /// Creates a queue of up to `capacity` calls for the presence that `starting` yields. Also
    /// returns the worker future, which must be spawned and ends when all clones are dropped. If
    /// `starting` fails, every call fails with its error.
    pub fn new(
        capacity: usize,
        starting: impl Future<Output = Result<Arc<dyn Presence>, Error>> + Send + 'static,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (outbox, inbox) = mpsc::channel(capacity);
        let (presence_tx, presence) = watch::channel(None);
        let work = async move {
            let started = starting.await;
            presence_tx.send_replace(Some(started.clone()));
            serve(started, inbox).await;
        };
        (Self { outbox, presence, capacity }, work)
    }

    /// Enqueues a command immediately. The future yields the reply and may be dropped.
    pub fn submit(&self, call: Asked) -> BoxFuture<'static, Result<Reply, Error>> {
        let (reply_tx, reply) = oneshot::channel();
        self.push(Job::Execute(call, reply_tx, Instant::now()));
        await_reply(reply)
    }

    /// Publishes after all earlier calls have taken effect.
    pub fn publish(&self, topic: String, payload: Bytes) -> BoxFuture<'static, Result<(), Error>> {
        let (reply_tx, published) = oneshot::channel();
        self.push(Job::Publish(topic, payload, reply_tx));
        await_reply(published)
    }

    /// Runs `callback`, which must not block, after all earlier calls are answered. An empty
    /// callback acts as a flush.
    pub fn turn(
        &self,
        callback: impl FnOnce(&Arc<dyn Presence>) + Send + 'static,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let (reply_tx, ended) = oneshot::channel();
        self.push(Job::Run(Box::new(callback), reply_tx));
        await_reply(ended)
    }

    /// Runs a blocking command like [`Presence::wait`], bypassing the queue.
    pub fn wait(&self, words: Vec<Bytes>) -> BoxFuture<'static, Result<Reply, Error>> {
        let presence = self.presence();
        async move { presence.await?.wait(words).await }.boxed()
    }

    /// Waits until the presence has started.
    pub fn presence(&self) -> BoxFuture<'static, Result<Arc<dyn Presence>, Error>> {
        let mut presence = self.presence.clone();
        async move {
            let started = presence.wait_for(Option::is_some).await.map_err(|_| Error::ShutDown)?;
            started.clone().unwrap_or(Err(Error::ShutDown))
        }
        .boxed()
    }

    fn push(&self, job: Job) {
        match self.outbox.try_send(job) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(job)) => {
                job.refuse(Error::QueueFull { waiting: self.capacity });
            }
            Err(mpsc::error::TrySendError::Closed(job)) => job.refuse(Error::ShutDown),
        }
    }
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").field("most", &self.capacity).finish_non_exhaustive()
    }
}

fn await_reply<T: Send + 'static>(
    reply: oneshot::Receiver<Result<T, Error>>,
) -> BoxFuture<'static, Result<T, Error>> {
    reply.map(|reply| reply.unwrap_or(Err(Error::ShutDown))).boxed()
}

async fn serve(started: Result<Arc<dyn Presence>, Error>, mut inbox: mpsc::Receiver<Job>) {
    let mut next_job = None;
    let mut running = Running::default();
    loop {
        let job = match next_job.take() {
            Some(job) => job,
            None => match inbox.recv().await {
                Some(job) => job,
                None => return,
            },
        };
        let presence = match &started {
            Ok(presence) => presence,
            Err(error) => {
                job.refuse(error.clone());
                continue;
            }
        };
        match job {
            Job::Execute(call, reply_tx, called) => {
                running.look();
                let first = (call, reply_tx, called);
                next_job = execute_batch(presence, &mut inbox, &mut running, first).await;
            }
            Job::Publish(topic, payload, reply_tx) => {
                // Send errors are ignored: the caller may have stopped waiting.
                let _gone = reply_tx.send(presence.publish(&topic, payload).await);
            }
            Job::Run(callback, reply_tx) => {
                callback(presence);
                let _gone = reply_tx.send(Ok(()));
            }
        }
    }
}

/// Executes `first` and the commands queued behind it. Returns any dequeued job that did not fit.
async fn execute_batch(
    presence: &Arc<dyn Presence>,
    inbox: &mut mpsc::Receiver<Job>,
    running: &mut Running,
    (first, reply_tx, called): (Asked, ReplySender<Reply>, Instant),
) -> Option<Job> {
    let mut bytes = first.size();
    let mut batch = vec![first];
    let mut senders = vec![reply_tx];
    let mut next_job = None;
    while batch.len() < BATCH_LEN_MAX {
        match inbox.try_recv() {
            Ok(Job::Execute(call, reply_tx, at))
                if bytes.saturating_add(call.size()) <= BATCH_BYTES_MAX
                    && at.saturating_duration_since(called) <= BATCH_WINDOW =>
            {
                bytes = bytes.saturating_add(call.size());
                batch.push(call);
                senders.push(reply_tx);
            }
            Ok(job) => {
                next_job = Some(job);
                break;
            }
            Err(_empty_or_closed) => break,
        }
    }
    let replies = presence.execute_after(running.waited(called), batch);
    let replies = running.watch(replies).await;
    for (reply_tx, reply) in senders.into_iter().zip(replies) {
        let _gone = reply_tx.send(reply);
    }
    next_job
}
