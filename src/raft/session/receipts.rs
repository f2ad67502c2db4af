//! Tracks whether this node's clients have received the elements of their blocking pops.
//!
//! The replicated state holds the elements until it hears the outcome. The Redis port decides what
//! counts as received. Invariant: each wait that this node began is confirmed or abandoned,
//! whatever happens to its caller. If the session ends first, all elements are returned.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::WaitId;
use quorate_data::command::{Command, ListCommand, Operation, Reply, Request};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum number of confirmed, and of abandoned, waits in one report.
const REPORT_LEN_MAX: usize = 1024;

#[derive(Debug, Default)]
struct WaitOutcomes {
    confirmed: Vec<WaitId>,
    abandoned: Vec<WaitId>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Unreported outcomes. Bounded in practice, because they piggyback on later pops.
    queued: WaitOutcomes,
    in_flight: usize,
    last_report: Option<Instant>,
}

#[derive(Debug, Default)]
struct Registry {
    inner: Mutex<Inner>,
    changed: Notify,
}

/// All receipts of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Receipts(Arc<Registry>);

/// A guard for the elements of a blocking pop, which the cluster holds until it is confirmed.
///
/// Dropping it unconfirmed returns the elements to their end of the list, or to a waiting client.
#[derive(Debug)]
#[must_use = "without a confirmation the elements go back to their list"]
pub struct Receipt {
    wait: WaitId,
    /// `None` once confirmed, or if no confirmation is needed.
    receipts: Option<Receipts>,
}

/// A report in flight. Dropping it before `done` requeues its outcomes.
#[derive(Debug)]
pub(crate) struct ReceiptReport {
    outcomes: WaitOutcomes,
    receipts: Receipts,
}

impl Receipts {
    pub fn receipt(&self, wait: WaitId) -> Receipt {
        Receipt { wait, receipts: Some(self.clone()) }
    }

    /// Queues `wait` as abandoned, so that its elements are returned.
    pub(crate) fn abandon(&self, wait: WaitId) {
        self.0.inner.lock().queued.abandoned.push(wait);
        self.0.changed.notify_one();
    }

    fn confirm(&self, wait: WaitId) {
        self.0.inner.lock().queued.confirmed.push(wait);
        self.0.changed.notify_one();
    }

    /// Waits for a new outcome. Returns `true` if any queued wait was abandoned.
    ///
    /// # Cancel safety
    /// Not cancel safe: the only notification may be lost.
    pub(crate) async fn changed(&self) -> bool {
        self.0.changed.notified().await;
        !self.0.inner.lock().queued.abandoned.is_empty()
    }

    /// Returns the numbers of unreported confirmed and abandoned waits.
    #[cfg(any(test, feature = "testing"))]
    pub fn queued(&self) -> (usize, usize) {
        let inner = self.0.inner.lock();
        (inner.queued.confirmed.len(), inner.queued.abandoned.len())
    }

    pub fn is_settled(&self) -> bool {
        let inner = self.0.inner.lock();
        inner.in_flight == 0 && inner.queued.is_empty()
    }

    /// Starts a report of the queued outcomes, unless one was started within `pause`.
    pub(crate) fn start_report(&self, pause: Duration) -> Option<ReceiptReport> {
        let mut inner = self.0.inner.lock();
        if inner.queued.is_empty() || inner.last_report.is_some_and(|begun| begun.elapsed() < pause)
        {
            return None;
        }
        inner.last_report = Some(Instant::now());
        let mut take = |all: fn(&mut WaitOutcomes) -> &mut Vec<WaitId>| {
            let all = all(&mut inner.queued);
            let rest = all.split_off(all.len().min(REPORT_LEN_MAX));
            std::mem::replace(all, rest)
        };
        let outcomes = WaitOutcomes {
            abandoned: take(|outcomes| &mut outcomes.abandoned),
            confirmed: take(|outcomes| &mut outcomes.confirmed),
        };
        inner.in_flight = inner.in_flight.saturating_add(1);
        Some(ReceiptReport { outcomes, receipts: self.clone() })
    }
}

impl WaitOutcomes {
    const fn is_empty(&self) -> bool {
        self.confirmed.is_empty() && self.abandoned.is_empty()
    }
}

impl Receipt {
    /// Confirms that the client has received the elements, so they never return to the list.
    pub fn confirm(mut self) {
        if let Some(receipts) = self.receipts.take() {
            receipts.confirm(self.wait);
        }
    }

    /// Returns the receipt if `reply` contains popped elements, and disarms it otherwise.
    #[doc(hidden)]
    pub fn for_reply(mut self, reply: &Reply) -> Option<Self> {
        if matches!(reply, Reply::Array(_)) {
            return Some(self);
        }
        self.receipts = None;
        None
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        if let Some(receipts) = self.receipts.take() {
            receipts.abandon(self.wait);
        }
    }
}

impl ReceiptReport {
    pub(crate) fn request(&self) -> Request {
        let WaitOutcomes { confirmed, abandoned } = &self.outcomes;
        let confirmed = confirmed.clone();
        let abandoned = abandoned.clone();
        let command = Command::List(ListCommand::Settle { confirmed, abandoned });
        Request::One(Operation::new(0, command))
    }

    /// Marks the report as applied.
    pub(crate) fn done(mut self) {
        self.outcomes = WaitOutcomes::default();
    }
}

impl Drop for ReceiptReport {
    fn drop(&mut self) {
        let mut inner = self.receipts.0.inner.lock();
        inner.in_flight = inner.in_flight.saturating_sub(1);
        // The report may have been applied, but repeating it is harmless.
        inner.queued.confirmed.append(&mut self.outcomes.confirmed);
        inner.queued.abandoned.append(&mut self.outcomes.abandoned);
    }
}
