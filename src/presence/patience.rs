//! The time budget of a call, across its retries and its time in a queue.
//!
//! Counts only time in which this process ran. Invariants: a call never exceeds its budget, however
//! many attempts and steps it has; a process that was stopped keeps its remaining budget, so its
//! calls do not fail when it wakes.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// How often the clock is looked at; a step that took longer than twice this was a stall.
const STEP: Duration = Duration::from_millis(250);

/// The pause between two tries.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a try may take at least, also where no time is left: a majority that is there answers within it.
const TRY_MIN: Duration = Duration::from_millis(250);

/// Since when this process has run without a standstill, for queues: a call that waited in one has spent that time.
#[derive(Debug)]
pub struct Running {
    since: Instant,
    looked: Instant,
}

impl Default for Running {
    fn default() -> Self {
        let now = Instant::now();
        Self { since: now, looked: now }
    }
}

impl Running {
    /// How often to look while a call waits.
    pub const LOOK: Duration = STEP;

    /// Looks whether the process stood still since the last look.
    pub fn look(&mut self) {
        let now = Instant::now();
        if now.saturating_duration_since(self.looked) > STEP.saturating_mul(2) {
            self.since = now;
        }
        self.looked = now;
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
            let ended = timeout(STEP, &mut work).await;
            self.look();
            if let Ok(ended) = ended {
                return ended;
            }
        }
    }
}

/// Gives how long a try may take when `waited` of `most` is spent.
#[must_use]
pub fn left(most: Duration, waited: Duration) -> Duration {
    most.saturating_sub(waited).max(TRY_MIN.min(most))
}

/// The time that a call has spent, and how much it may.
#[derive(Debug)]
pub(super) struct Patience {
    spent: Duration,
    most: Duration,
    /// When it was last looked at.
    looked: Instant,
}

impl Patience {
    pub(super) fn new(most: Duration) -> Self {
        Self::after(Duration::ZERO, most)
    }

    /// That of a call that has waited already.
    pub(super) fn after(spent: Duration, most: Duration) -> Self {
        Self { spent, most, looked: Instant::now() }
    }

    /// When a try that begins now is to be given up, if it may take `longest`.
    pub(super) fn deadline(&self, longest: Duration) -> Instant {
        Instant::now() + left(self.most, self.spent).min(longest)
    }

    /// Waits for one try, however long it takes.
    pub(super) async fn watch<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let ended = timeout(STEP, &mut work).await;
            self.look();
            if let Ok(ended) = ended {
                return ended;
            }
        }
    }

    /// Waits for what may be given up; `None` when it did not end in time.
    pub(super) async fn bound<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let ended = timeout(STEP.min(self.most.saturating_sub(self.spent)), &mut work).await;
            self.look();
            match ended {
                Ok(ended) => return Some(ended),
                Err(_elapsed) if self.is_over() => return None,
                Err(_elapsed) => {}
            }
        }
    }

    /// Waits a little before the next try; gives false when there shall be none.
    pub(super) async fn again(&mut self) -> bool {
        if self.is_over() {
            return false;
        }
        sleep(PAUSE).await;
        self.look();
        true
    }

    /// The time spent.
    pub(super) const fn spent(&self) -> Duration {
        self.spent
    }

    fn is_over(&self) -> bool {
        self.spent >= self.most
    }

    fn look(&mut self) {
        let now = Instant::now();
        let passed = now.saturating_duration_since(self.looked);
        self.looked = now;
        self.spent = self.spent.saturating_add(passed.min(STEP.saturating_mul(2)));
    }
}
