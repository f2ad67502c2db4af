//! Lets a lone write skip the writer's task: its caller puts it into the stream to the leader.
//!
//! The writer opens this *direct line* when it has nothing to send, and closes it whenever it wakes.
//! Invariant: the line is open only while no submission is queued, so no write overtakes another.
//!
//! A direct write cannot share its entry with one that the caller starts right after it, and an entry
//! costs far more than a task. So the line stays closed for a while after writes have overlapped.

use std::time::Duration;

use tokio::sync::mpsc;

use super::PendingWrites;
use crate::session::batch::{ForwardedBatch, Submission};

const OVERLAP_PAUSE: Duration = Duration::from_secs(10);

impl PendingWrites {
    /// Opens the line to `stream`, unless a submission has arrived in the writer's `queue`.
    pub(crate) fn open_direct(
        &self,
        stream: &mpsc::Sender<ForwardedBatch>,
        queue: &mpsc::Receiver<Submission>,
    ) {
        let mut inner = self.inner.lock();
        inner.overlapped_at.take_if(|at| at.elapsed() >= OVERLAP_PAUSE);
        inner.direct = (queue.is_empty() && inner.overlapped_at.is_none()).then(|| stream.clone());
    }

    pub(crate) fn close_direct(&self) {
        self.inner.lock().direct = None;
    }

    /// Sends `submission` on the direct line if it `may_skip` the writer, and nothing is in flight.
    /// Otherwise puts it into its `slot` in the writer's queue.
    pub(crate) fn send(
        &self,
        submission: Submission,
        slot: mpsc::Permit<'_, Submission>,
        may_skip: bool,
    ) {
        let mut inner = self.inner.lock();
        let is_free = inner.batches.is_empty() && !inner.is_session_lost && !inner.is_id_stale;
        if let Some(stream) = inner.direct.take().filter(|_| may_skip && is_free)
            && let Some(session) = inner.session
            && let Ok(place) = stream.try_reserve_owned()
        {
            let batch = inner.add(session, vec![submission]);
            inner.direct = Some(place.send(batch));
        } else {
            // Under the lock, so that the writer cannot open the line before it sees this.
            slot.send(submission);
        }
    }
}
