//! The log writer thread. Writes all queued batches with one sync, then acknowledges them.
//!
//! Invariants: batches are written in order; none is acknowledged before its sync has returned;
//! after a failure, every caller gets the error and nothing more is written.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::disk::Disk;
use super::error::Error;
use super::wal::{Layout, Recovered, Wal, Write};

/// Maximum number of queued batches. Further submitters wait.
const QUEUE_MAX: usize = 4096;
/// Maximum number of batches per write and sync.
const DRAIN_MAX: usize = 1024;

/// Callback invoked once a batch is durable or has failed.
pub type Done = Box<dyn FnOnce(Result<(), Error>) + Send>;

struct WriteBatch<E> {
    writes: Vec<Write<E>>,
    done: Done,
    /// The slots to keep, if the log is to be reset first.
    reset: Option<&'static [u8]>,
}

enum Queue<E> {
    /// Batches go to the writer thread of a blocking disk. `None` once the log is closed.
    Thread(Arc<Mutex<Option<mpsc::Sender<WriteBatch<E>>>>>),
    /// Batches are written directly to a non-blocking disk.
    Inline(Arc<Mutex<Wal<E>>>),
}

/// A cheaply cloneable handle to a log. Dropping the last one ends the thread and frees the disk.
pub struct LogWriter<E> {
    queue: Queue<E>,
    failure: Arc<OnceLock<Error>>,
}

impl<E> Clone for LogWriter<E> {
    fn clone(&self) -> Self {
        let queue = match &self.queue {
            Queue::Thread(outbox) => Queue::Thread(Arc::clone(outbox)),
            Queue::Inline(wal) => Queue::Inline(Arc::clone(wal)),
        };
        Self { queue, failure: Arc::clone(&self.failure) }
    }
}

impl<E> fmt::Debug for LogWriter<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogWriter").field("failure", &self.failure).finish_non_exhaustive()
    }
}

impl<E: Send + Sync + 'static> LogWriter<E> {
    /// Opens the log on `disk`, or creates one with `initial_slots`, and returns its contents.
    /// `encode` serializes an entry and runs on the writer thread.
    ///
    /// # Errors
    /// Fails without changing anything if the log is unreadable, corrupt or of another version.
    pub fn open(
        disk: Arc<dyn Disk>,
        layout: Layout,
        encode: fn(&E, &mut BytesMut),
        initial_slots: BTreeMap<u8, Bytes>,
    ) -> Result<(Self, Recovered), Error> {
        let is_blocking = disk.is_blocking();
        let path = disk.place("");
        let (wal, recovered) = Wal::open(disk, layout, encode, initial_slots)?;
        let failure = Arc::new(OnceLock::new());
        if !is_blocking {
            let queue = Queue::Inline(Arc::new(Mutex::new(wal)));
            return Ok((Self { queue, failure }, recovered));
        }
        let (outbox, inbox) = mpsc::channel(QUEUE_MAX);
        let thread_failure = Arc::clone(&failure);
        let thread = std::thread::Builder::new().name("log".to_owned());
        let thread = thread.spawn(move || run(wal, inbox, &thread_failure));
        thread.map_err(Error::io(path, "start a thread for it"))?;
        let queue = Queue::Thread(Arc::new(Mutex::new(Some(outbox))));
        Ok((Self { queue, failure }, recovered))
    }

    /// Queues `writes` as one atomic batch. `done` is called once it is durable or has failed.
    ///
    /// # Cancel safety
    /// If cancelled before the batch is queued, nothing is written and `done` is dropped.
    pub async fn submit(&self, writes: Vec<Write<E>>, done: Done) {
        self.submit_with(None, writes, done).await;
    }

    /// Like [`Self::submit`], but if `reset` is set, first starts an empty log that keeps only
    /// those slots. A reset must not be submitted while other writes are queued.
    pub async fn submit_with(
        &self,
        reset: Option<&'static [u8]>,
        writes: Vec<Write<E>>,
        done: Done,
    ) {
        match &self.queue {
            Queue::Thread(outbox) => {
                let Some(outbox) = outbox.lock().clone() else { return done(Err(Error::Ended)) };
                if let Err(mpsc::error::SendError(batch)) =
                    outbox.send(WriteBatch { writes, done, reset }).await
                {
                    (batch.done)(Err(self.failure().unwrap_or(Error::Ended)));
                }
            }
            Queue::Inline(wal) => {
                reset.into_iter().for_each(|kept| wal.lock().reset(kept));
                let result = wal.lock().write(std::iter::once(&writes));
                record_failure(&self.failure, &result);
                done(result);
            }
        }
    }

    /// Writes a batch and blocks the thread until it is durable.
    ///
    /// # Errors
    /// Fails if this write or any earlier one failed.
    pub fn write(&self, writes: Vec<Write<E>>) -> Result<(), Error> {
        match &self.queue {
            Queue::Thread(outbox) => {
                let outbox = outbox.lock().clone().ok_or(Error::Ended)?;
                let (done, durable) = std::sync::mpsc::sync_channel(1);
                let done: Done = Box::new(move |result| _ = done.send(result));
                let sent = outbox.blocking_send(WriteBatch { writes, done, reset: None });
                sent.map_err(|_| self.failure().unwrap_or(Error::Ended))?;
                durable.recv().map_err(|_| Error::Ended)?
            }
            Queue::Inline(wal) => {
                let result = wal.lock().write(std::iter::once(&writes));
                record_failure(&self.failure, &result);
                result
            }
        }
    }

    /// Lets the thread write what is queued, free the disk and end. Later writes fail.
    pub fn close(&self) {
        if let Queue::Thread(outbox) = &self.queue {
            outbox.lock().take();
        }
    }

    /// Returns the error that stopped the writer, if any.
    #[must_use]
    pub fn failure(&self) -> Option<Error> {
        self.failure.get().cloned()
    }
}

fn record_failure(failure: &OnceLock<Error>, result: &Result<(), Error>) {
    if let Err(error) = result {
        failure.get_or_init(|| error.clone());
    }
}

fn run<E>(mut wal: Wal<E>, mut inbox: mpsc::Receiver<WriteBatch<E>>, failure: &OnceLock<Error>) {
    let mut writes = Vec::new();
    let mut callbacks = Vec::new();
    while let Some(first) = inbox.blocking_recv() {
        let mut next = Some(first);
        while let Some(WriteBatch { writes: batch, done, reset }) = next {
            reset.into_iter().for_each(|kept| wal.reset(kept));
            writes.push(batch);
            callbacks.push(done);
            next = (writes.len() < DRAIN_MAX).then(|| inbox.try_recv().ok()).flatten();
        }
        let result = wal.write(writes.iter());
        record_failure(failure, &result);
        for done in callbacks.drain(..) {
            done(result.clone());
        }
        writes.clear();
    }
}
