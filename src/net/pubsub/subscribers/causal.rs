//! Delays a message until the subscriber's node has applied what the publisher had written.
//!
//! ```text
//! head of the queue: position applied here? ── yes ──► delivered
//!                        └─ no ─► waits, no longer than causal_wait_max from its arrival ──► delivered, marked
//! ```
//!
//! Each message carries a *position*: the log index of the last write that its publisher's node had
//! answered. A *causal* subscriber gets the message after its own node has applied that index.
//!
//! Only the head of a queue is checked. A message waits only for its own position, and at most
//! `causal_wait_max` from its arrival.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Reports the progress of this node's replicated state to pub/sub.
pub trait Positions: fmt::Debug + Send + Sync {
    /// Returns the log position of this node's last acknowledged write, or 0 if there is none.
    fn written(&self) -> u64;

    /// Returns the log position up to which the state is readable on this node.
    fn applied(&self) -> u64;

    /// Waits until [`Positions::applied`] reaches `position`. May never complete.
    fn reached(&self, position: u64) -> BoxFuture<'_, ()>;

    /// Waits until the log's messages up to `position` are delivered locally. May never complete.
    fn announced(&self, position: u64) -> BoxFuture<'_, ()> {
        self.reached(position)
    }

    /// Like [`Positions::announced`], and also waits for keyspace notifications. Yields `false` if
    /// this node does not deliver the log.
    fn notified(&self, position: u64) -> BoxFuture<'_, bool> {
        Box::pin(self.announced(position).map(|()| true))
    }
}

/// [`Positions`] for a process without replicated state. Never waits.
#[derive(Debug)]
pub(crate) struct Stateless;

impl Positions for Stateless {
    fn written(&self) -> u64 {
        0
    }

    fn applied(&self) -> u64 {
        u64::MAX
    }

    fn reached(&self, _: u64) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Decides whether the head of a queue must wait for the local state to catch up.
#[derive(Debug)]
pub(crate) struct CausalGate {
    positions: Arc<dyn Positions>,
    wait_max: Duration,
    is_causal: AtomicBool,
    /// The highest position whose wait timed out, and the applied position at that time.
    timed_out: Mutex<Option<(u64, u64)>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Deliver,
    /// Deliver the message although the local state is still behind it.
    DeliverAhead,
    Wait(Wait),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    position: u64,
    until: Instant,
}

impl CausalGate {
    pub(crate) fn new(positions: Arc<dyn Positions>, wait_max: Duration) -> Self {
        let is_causal = AtomicBool::new(false);
        let timed_out = Mutex::default();
        Self { positions, wait_max, is_causal, timed_out }
    }

    pub(crate) fn set_causal(&self, is_causal: bool) {
        self.is_causal.store(is_causal, Ordering::Relaxed);
    }

    pub(crate) fn is_causal(&self) -> bool {
        self.is_causal.load(Ordering::Relaxed)
    }

    /// Returns the wait deadline for a message arriving now, or `None` if it need not wait.
    pub(crate) fn due(&self, position: u64) -> Option<Instant> {
        let must_wait = position > 0 && self.is_causal() && position > self.positions.applied();
        must_wait.then(|| Instant::now() + self.wait_max)
    }

    /// Checks the head of the queue, given its deadline from [`CausalGate::due`].
    pub(crate) fn check(&self, position: u64, due: Option<Instant>) -> Verdict {
        let Some(until) = due.filter(|_| self.is_causal()) else {
            return Verdict::Deliver;
        };
        let applied = self.positions.applied();
        if applied >= position {
            return Verdict::Deliver;
        }
        let mut timed_out = self.timed_out.lock();
        // While the state is stalled, do not wait again for a position that already timed out.
        let skip_up_to =
            timed_out.filter(|(_, then)| *then == applied).map_or(0, |(position, _)| position);
        if position <= skip_up_to {
            return Verdict::DeliverAhead;
        }
        if until > Instant::now() {
            return Verdict::Wait(Wait { position, until });
        }
        *timed_out = Some((position, applied));
        Verdict::DeliverAhead
    }

    /// Waits until the position is applied or the deadline passes.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn wait(&self, wait: Wait) {
        tokio::select! {
            biased;
            () = self.positions.reached(wait.position) => {}
            () = sleep_until(wait.until) => {}
        }
    }
}
