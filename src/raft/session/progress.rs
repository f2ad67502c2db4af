//! Lets callers read or await this node's position in the log.
//!
//! The written index is set before a write's reply is sent, so the caller always sees it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use super::interest::Interest;

/// This node's applied and written log indexes. Both restart when it joins another formation.
#[derive(Clone, Debug)]
pub struct Progress {
    applied: watch::Receiver<u64>,
    written: WriteIndex,
    interest: Interest,
}

impl Progress {
    pub const fn new(
        applied: watch::Receiver<u64>,
        written: WriteIndex,
        interest: Interest,
    ) -> Self {
        Self { applied, written, interest }
    }

    /// The index of the last entry that is applied here; its effects are readable.
    #[must_use]
    pub fn applied(&self) -> u64 {
        *self.applied.borrow()
    }

    /// Returns the index of the last write by a caller of this node, or 0.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.written.0.load(Ordering::Acquire)
    }

    /// Waits until [`Progress::applied`] reaches `index`. Never returns if consensus stops first.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn reached(&self, index: u64) {
        self.wait_for(|applied| *applied >= index).await;
    }

    /// Waits until [`Progress::applied`] is no longer `index`. Otherwise like [`Progress::reached`].
    pub async fn moved_from(&self, index: u64) {
        self.wait_for(|applied| *applied != index).await;
    }

    async fn wait_for(&self, is_reached: impl Fn(&u64) -> bool) {
        if !is_reached(&self.applied()) {
            self.interest.note();
        }
        let mut applied = self.applied.clone();
        if applied.wait_for(is_reached).await.is_err() {
            std::future::pending().await
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct WriteIndex(Arc<AtomicU64>);

impl WriteIndex {
    /// Sets the index. It decreases only when the log is reset.
    pub(crate) fn set(&self, index: u64) {
        self.0.store(index, Ordering::Release);
    }
}
