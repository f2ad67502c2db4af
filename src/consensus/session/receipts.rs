//! Tracks whether this node's clients have received the elements of their blocking pops.
//!
//! The replicated state holds the elements until it hears the outcome. The Redis port decides what
//! counts as received. Invariant: each wait that this node began is confirmed or abandoned,
//! whatever happens to its caller. If the session ends first, all elements are returned.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::command::{Command, ListCommand, Operation, Reply, Request};
use crate::ids::WaitId;

/// How many waits are settled by one request.
const REPORT_LEN_MAX: usize = 1024;

/// What became of some waits.
#[derive(Debug, Default)]
struct WaitOutcomes {
    confirmed: Vec<WaitId>,
    abandoned: Vec<WaitId>,
}

#[derive(Debug, Default)]
struct Inner {
    /// What is to be told. It grows only with pops that were answered, and is told with the next ones.
    queued: WaitOutcomes,
    /// How many requests tell of it now.
    in_flight: usize,
    /// When the last of them began.
    last_report: Option<Instant>,
}

#[derive(Debug, Default)]
struct Registry {
    inner: Mutex<Inner>,
    changed: Notify,
}

/// All receipts of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Receipts(Arc<Registry>);

/// Stands for what a client took off a list by a blocking pop. Until it is confirmed, the cluster
/// holds the elements for this client. Dropped without that, it gives them back to their list, at
/// the end where they were, and to any client that waits for them.
#[derive(Debug)]
#[must_use = "without a confirmation the elements go back to their list"]
pub struct Receipt {
    wait: WaitId,
    /// None once it is confirmed or needs not to be.
    receipts: Option<Receipts>,
}

/// A request that is under way. Dropped before it is done, it gives back what it was to tell.
#[derive(Debug)]
pub(crate) struct ReceiptReport {
    outcomes: WaitOutcomes,
    receipts: Receipts,
}

impl Receipts {
    /// Makes the receipt for a wait that has begun.
    pub(crate) fn receipt(&self, wait: WaitId) -> Receipt {
        Receipt { wait, receipts: Some(self.clone()) }
    }

    /// Notes that the client no longer waits.
    pub(crate) fn abandon(&self, wait: WaitId) {
        self.0.inner.lock().queued.abandoned.push(wait);
        self.0.changed.notify_one();
    }

    fn confirm(&self, wait: WaitId) {
        self.0.inner.lock().queued.confirmed.push(wait);
        self.0.changed.notify_one();
    }

    /// Waits until there is something to tell, and tells whether others may want it.
    ///
    /// # Cancel safety
    /// Not safe: a wait that is dropped may have taken the only sign.
    pub(crate) async fn changed(&self) -> bool {
        self.0.changed.notified().await;
        !self.0.inner.lock().queued.abandoned.is_empty()
    }

    /// How many are confirmed, and how many abandoned, of which nothing has been told yet.
    #[cfg(test)]
    pub(crate) fn queued(&self) -> (usize, usize) {
        let inner = self.0.inner.lock();
        (inner.queued.confirmed.len(), inner.queued.abandoned.len())
    }

    /// Tells whether the replicated state knows everything.
    pub(crate) fn is_settled(&self) -> bool {
        let inner = self.0.inner.lock();
        inner.in_flight == 0 && inner.queued.is_empty()
    }

    /// Takes what is to be told, unless something was told within `pause`.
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
    /// Says that the client has the elements: they are its own, and never go back.
    pub fn confirm(mut self) {
        if let Some(receipts) = self.receipts.take() {
            receipts.confirm(self.wait);
        }
    }

    /// Gives the receipt that a reply needs: none if it brought nothing that is held.
    pub(crate) fn for_reply(mut self, reply: &Reply) -> Option<Self> {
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
    /// Makes the request that tells of it.
    pub(crate) fn request(&self) -> Request {
        let WaitOutcomes { confirmed, abandoned } = &self.outcomes;
        let (confirmed, abandoned) = (confirmed.clone(), abandoned.clone());
        let command = Command::List(ListCommand::Settle { confirmed, abandoned });
        Request::One(Operation::new(0, command))
    }

    /// Notes that the request has had its effect.
    pub(crate) fn done(mut self) {
        self.outcomes = WaitOutcomes::default();
    }
}

impl Drop for ReceiptReport {
    fn drop(&mut self) {
        let mut inner = self.receipts.0.inner.lock();
        inner.in_flight = inner.in_flight.saturating_sub(1);
        // To tell it twice does no harm.
        inner.queued.confirmed.append(&mut self.outcomes.confirmed);
        inner.queued.abandoned.append(&mut self.outcomes.abandoned);
    }
}
