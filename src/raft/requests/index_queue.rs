//! The bounded queue of requests for a read index at the leader.
//!
//! `read_index.rs` answers them. Invariant: when the queue is full, a caller waits to enter it.

use tokio::sync::{mpsc, oneshot};

/// Maximum number of queued requests. Further callers wait.
pub(crate) const QUEUE_MAX: usize = 1024;

#[derive(Debug)]
pub struct IndexWaiter(pub(crate) oneshot::Sender<Option<u64>>);

#[derive(Debug)]
pub struct ReadIndexQueue(mpsc::Sender<IndexWaiter>);

impl ReadIndexQueue {
    pub fn new() -> (Self, mpsc::Receiver<IndexWaiter>) {
        let (queue, inbox) = mpsc::channel(QUEUE_MAX);
        (Self(queue), inbox)
    }

    /// Starts a confirmation round without a waiting read, to renew the lease.
    pub(super) fn renew(&self) {
        // A full queue causes a round anyway.
        let _full = self.0.try_send(IndexWaiter(oneshot::channel().0));
    }

    /// Returns the commit index once a majority has confirmed this leader.
    pub(crate) async fn index(&self) -> Option<u64> {
        let (done, index) = oneshot::channel();
        self.0.send(IndexWaiter(done)).await.ok()?;
        index.await.ok()?
    }
}
