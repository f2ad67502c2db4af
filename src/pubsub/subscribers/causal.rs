//! Delays a message until the subscriber's node has applied what the publisher had written.
//!
//! ```text
//! head of the queue: position applied here? ── yes ──► delivered
//!                        └─ no ─► waits, no longer than causal_wait_max from its arrival ──► delivered, marked
//! ```
//!
//! Decides about the head of one queue. Invariant: a message waits only for its own position, and
//! at most for the limit after its arrival.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// How far the state of this node has come, which pub/sub itself knows nothing of.
pub trait Positions: fmt::Debug + Send + Sync {
    /// The position of this node's last write that was answered; 0 if there is none.
    fn written(&self) -> u64;

    /// The position up to which this node's state is readable here.
    fn applied(&self) -> u64;

    /// Waits until [`Positions::applied`] is no less than `position`. It need not end.
    fn reached(&self, position: u64) -> BoxFuture<'_, ()>;

    /// Waits until the messages of the log up to `position` are delivered here. It need not end.
    fn announced(&self, position: u64) -> BoxFuture<'_, ()> {
        self.reached(position)
    }
}

/// For a process without replicated state: nothing is written, and nothing is waited for.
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

/// What one queue lets pass, and what it makes wait.
#[derive(Debug)]
pub(crate) struct CausalGate {
    positions: Arc<dyn Positions>,
    wait_max: Duration,
    is_causal: AtomicBool,
    /// The highest position that was waited for in vain, and what was applied then.
    timed_out: Mutex<Option<(u64, u64)>>,
}

/// What is to be done with the head of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It goes, and the state has what its publisher had written.
    Deliver,
    /// It goes, and the state has not.
    DeliverAhead,
    /// It waits.
    Wait(Wait),
}

/// What a head waits for, and how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    position: u64,
    until: Instant,
}

impl CausalGate {
    pub(crate) fn new(positions: Arc<dyn Positions>, wait_max: Duration) -> Self {
        let (is_causal, timed_out) = (AtomicBool::new(false), Mutex::default());
        Self { positions, wait_max, is_causal, timed_out }
    }

    pub(crate) fn set_causal(&self, is_causal: bool) {
        self.is_causal.store(is_causal, Ordering::Relaxed);
    }

    pub(crate) fn is_causal(&self) -> bool {
        self.is_causal.load(Ordering::Relaxed)
    }

    /// Gives until when a message that comes now may wait; none when it need not wait at all.
    pub(crate) fn due(&self, position: u64) -> Option<Instant> {
        let must_wait = position > 0 && self.is_causal() && position > self.positions.applied();
        must_wait.then(|| Instant::now() + self.wait_max)
    }

    /// Judges the head of the queue, by what [`CausalGate::due`] said of it.
    pub(crate) fn check(&self, position: u64, due: Option<Instant>) -> Verdict {
        let Some(until) = due.filter(|_| self.is_causal()) else {
            return Verdict::Deliver;
        };
        let applied = self.positions.applied();
        if applied >= position {
            return Verdict::Deliver;
        }
        let mut timed_out = self.timed_out.lock();
        // While nothing moves, who has waited for a position in vain does not wait for it again.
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

    /// Waits until the head is to be judged again.
    ///
    /// # Cancel safety
    /// Safe: nothing is kept in it.
    pub(crate) async fn wait(&self, wait: Wait) {
        tokio::select! {
            biased;
            () = self.positions.reached(wait.position) => {}
            () = sleep_until(wait.until) => {}
        }
    }
}
