//! Remembers whether anything on this node has lately waited for the writes of other nodes.
//!
//! The leader sends entries to an uninterested follower in larger groups (`replica/outbox.rs`). So a
//! missed interest can delay a caller by a few milliseconds, but changes no result.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Bridges the pauses of a consumer between two waits.
const DURATION: Duration = Duration::from_millis(200);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Interest(Arc<Mutex<Option<Instant>>>);

impl Interest {
    pub fn note(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    pub fn is_recent(&self) -> bool {
        self.0.lock().is_some_and(|at| at.elapsed() < DURATION)
    }
}
