//! The time budget of a call, across its retries and its time in a queue.
//!
//! One budget covers all attempts of a call. Time in which the process was suspended does not
//! count, so that pending calls do not all fail when it resumes.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// Interval for sampling the clock. A gap of more than twice this counts as a stall.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Minimum timeout per attempt, even with no budget left. Enough for a healthy majority to reply.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(250);

/// Tracks how long the process has run without a stall, so that queues can measure waiting time.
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
    /// Interval at which to call [`Running::look`] while calls are waiting.
    pub const LOOK: Duration = TICK_INTERVAL;

    /// Checks whether the process has stalled since the previous check.
    pub fn look(&mut self) {
        let now = Instant::now();
        if now.saturating_duration_since(self.last_tick) > TICK_INTERVAL.saturating_mul(2) {
            self.since = now;
        }
        self.last_tick = now;
    }

    /// Returns the time since `called`, or since the last stall if that is later.
    #[must_use]
    pub fn waited(&self, called: Instant) -> Duration {
        Instant::now().saturating_duration_since(called.max(self.since))
    }

    /// Awaits `work` while checking for stalls.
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

/// Returns the timeout for an attempt when `waited` out of `limit` has been spent.
#[must_use]
pub fn left(limit: Duration, waited: Duration) -> Duration {
    limit.saturating_sub(waited).max(ATTEMPT_TIMEOUT_MIN.min(limit))
}

/// The time that a call may spend, and has spent so far.
#[derive(Debug)]
pub(super) struct RetryBudget {
    spent: Duration,
    limit: Duration,
    last_tick: Instant,
}

impl RetryBudget {
    pub(super) fn new(limit: Duration) -> Self {
        Self::with_spent(Duration::ZERO, limit)
    }

    pub(super) fn with_spent(spent: Duration, limit: Duration) -> Self {
        Self { spent, limit, last_tick: Instant::now() }
    }

    /// Returns the deadline for an attempt that starts now and may take at most `longest`.
    pub(super) fn deadline(&self, longest: Duration) -> Instant {
        Instant::now() + left(self.limit, self.spent).min(longest)
    }

    /// Awaits `work` to completion, charging its time to the budget.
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

    /// Awaits `work`, or returns `None` if the budget runs out first.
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

    /// Sleeps before a retry. Returns `false` if the budget is exhausted.
    pub(super) async fn back_off(&mut self) -> bool {
        if self.is_exhausted() {
            return false;
        }
        sleep(RETRY_DELAY).await;
        self.tick();
        true
    }

    pub(super) const fn spent(&self) -> Duration {
        self.spent
    }

    /// Adds time that was measured elsewhere.
    pub(super) fn spend(&mut self, time: Duration) {
        (self.spent, self.last_tick) = (self.spent.saturating_add(time), Instant::now());
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.spent >= self.limit
    }

    fn tick(&mut self) {
        let now = Instant::now();
        let passed = now.saturating_duration_since(self.last_tick);
        self.last_tick = now;
        // Cap each gap, so that a suspended process does not use up its budget.
        self.spent = self.spent.saturating_add(passed.min(TICK_INTERVAL.saturating_mul(2)));
    }
}
