//! The bounded queue of requests for a read index at the leader.
//!
//! `read_index.rs` answers them. Invariant: when the queue is full, a caller waits to enter it.

use tokio::sync::{mpsc, oneshot};

/// How many questions wait at most; who asks more waits to ask.
pub(crate) const QUEUE_MAX: usize = 1024;

/// Who waits for an index.
#[derive(Debug)]
pub(crate) struct IndexWaiter(pub(crate) oneshot::Sender<Option<u64>>);

/// Where those who wait stand.
#[derive(Debug)]
pub(crate) struct IndexQueue(mpsc::Sender<IndexWaiter>);

impl IndexQueue {
    pub(crate) fn new() -> (Self, mpsc::Receiver<IndexWaiter>) {
        let (queue, inbox) = mpsc::channel(QUEUE_MAX);
        (Self(queue), inbox)
    }

    /// Starts a query of the voters though no read waits.
    pub(super) fn renew(&self) {
        // Where many wait, they are asked anyway.
        let _full = self.0.try_send(IndexWaiter(oneshot::channel().0));
    }

    /// The committed index, once a majority of the voters has told its votes.
    pub(crate) async fn index(&self) -> Option<u64> {
        let (done, index) = oneshot::channel();
        self.0.send(IndexWaiter(done)).await.ok()?;
        index.await.ok()?
    }
}
