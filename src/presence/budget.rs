//! The time budget of a call, across its retries and its time in a queue.
//!
//! Counts only time in which this process ran. Invariants: a call never exceeds its budget, however
//! many attempts and steps it has; a process that was stopped keeps its remaining budget, so its
//! calls do not fail when it wakes.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// How often the clock is looked at; a step that took longer than twice this was a stall.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// The pause between two tries.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long a try may take at least, also where no time is left: a majority that is there answers within it.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(250);

/// Since when this process has run without a standstill, for queues: a call that waited in one has spent that time.
#[derive(Debug)]
pub struct Running {
    since: Instant,
    last_tick: Instant,
}

impl Default for Running {
    fn default() -> Self {
        let now = Instant::now();
        Self { since: now, last_tick: now }
    }
}

impl Running {
    /// How often to look while a call waits.
    pub const LOOK: Duration = TICK_INTERVAL;

    /// Looks whether the process stood still since the last look.
    pub fn look(&mut self) {
        let now = Instant::now();
        if now.saturating_duration_since(self.last_tick) > TICK_INTERVAL.saturating_mul(2) {
            self.since = now;
        }
        self.last_tick = now;
    }

    /// Gives how long a call has waited that was made at `called`. Time before a standstill does not count.
    #[must_use]
    pub fn waited(&self, called: Instant) -> Duration {
        Instant::now().saturating_duration_since(called.max(self.since))
    }

    /// Waits for what others wait behind, and looks meanwhile.
    pub(super) async fn watch<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let result = timeout(TICK_INTERVAL, &mut work).await;
            self.look();
            if let Ok(result) = result {
                return result;
            }
        }
    }
}

/// Gives how long a try may take when `waited` of `most` is spent.
#[must_use]
pub fn left(limit: Duration, waited: Duration) -> Duration {
    limit.saturating_sub(waited).max(ATTEMPT_TIMEOUT_MIN.min(limit))
}

/// The time that a call has spent, and how much it may.
#[derive(Debug)]
pub(super) struct RetryBudget {
    spent: Duration,
    limit: Duration,
    /// When it was last looked at.
    last_tick: Instant,
}

impl RetryBudget {
    pub(super) fn new(limit: Duration) -> Self {
        Self::with_spent(Duration::ZERO, limit)
    }

    /// That of a call that has waited already.
    pub(super) fn with_spent(spent: Duration, limit: Duration) -> Self {
        Self { spent, limit, last_tick: Instant::now() }
    }

    /// When a try that begins now is to be given up, if it may take `longest`.
    pub(super) fn deadline(&self, longest: Duration) -> Instant {
        Instant::now() + left(self.limit, self.spent).min(longest)
    }

    /// Waits for one try, however long it takes.
    pub(super) async fn charge<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let result = timeout(TICK_INTERVAL, &mut work).await;
            self.tick();
            if let Ok(result) = result {
                return result;
            }
        }
    }

    /// Waits for what may be given up; `None` when it did not end in time.
    pub(super) async fn timeout<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let result =
                timeout(TICK_INTERVAL.min(self.limit.saturating_sub(self.spent)), &mut work).await;
            self.tick();
            match result {
                Ok(result) => return Some(result),
                Err(_elapsed) if self.is_exhausted() => return None,
                Err(_elapsed) => {}
            }
        }
    }

    /// Waits a little before the next try; gives false when there shall be none.
    pub(super) async fn back_off(&mut self) -> bool {
        if self.is_exhausted() {
            return false;
        }
        sleep(RETRY_DELAY).await;
        self.tick();
        true
    }

    /// The time spent.
    pub(super) const fn spent(&self) -> Duration {
        self.spent
    }

    fn is_exhausted(&self) -> bool {
        self.spent >= self.limit
    }

    fn tick(&mut self) {
        let now = Instant::now();
        let passed = now.saturating_duration_since(self.last_tick);
        self.last_tick = now;
        self.spent = self.spent.saturating_add(passed.min(TICK_INTERVAL.saturating_mul(2)));
    }
}
