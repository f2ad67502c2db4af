//! Lets callers read or await this node's position in the log.
//!
//! Has two indexes: what is applied, and what this node has written. Invariant: the index of a
//! write is set before the write is answered, so a caller with a reply finds it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// How far this node's state has come, by the indices of the log. They start anew with a node that
/// goes over to another incarnation.
#[derive(Clone, Debug)]
pub struct Progress {
    applied: watch::Receiver<u64>,
    written: WriteIndex,
}

impl Progress {
    pub(crate) const fn new(applied: watch::Receiver<u64>, written: WriteIndex) -> Self {
        Self { applied, written }
    }

    /// The index of the last entry that is applied here; its effects are readable.
    #[must_use]
    pub fn applied(&self) -> u64 {
        *self.applied.borrow()
    }

    /// The index of the last entry that wrote for a caller of this node; 0 if there is none.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.written.0.load(Ordering::Acquire)
    }

    /// Waits until [`Progress::applied`] is no less than `index`; for ever, when consensus ends before.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn reached(&self, index: u64) {
        let mut applied = self.applied.clone();
        if applied.wait_for(|applied| *applied >= index).await.is_err() {
            std::future::pending().await
        }
    }
}

/// The mark of this node's last write.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteIndex(Arc<AtomicU64>);

impl WriteIndex {
    /// Sets the mark; lower than before only when the log has started anew.
    pub(crate) fn set(&self, index: u64) {
        self.0.store(index, Ordering::Release);
    }
}
