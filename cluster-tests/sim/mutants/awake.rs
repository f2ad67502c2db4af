//! Selects the active planted bug through `QUORATE_MUTANT`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::time::Timestamp;

static AWAKE: OnceLock<Option<String>> = OnceLock::new();
static CLOCK: AtomicU64 = AtomicU64::new(0);

/// Returns `true` if the mutant `name` is active.
#[must_use]
pub fn is_awake(name: &str) -> bool {
    AWAKE.get_or_init(|| std::env::var("QUORATE_MUTANT").ok()).as_deref() == Some(name)
}

/// Stores the clock of the node that is about to read or to apply an entry.
pub fn set_local_clock(now: Timestamp) {
    CLOCK.store(now.as_millis(), Ordering::Relaxed);
}

/// Returns the time last passed to [`set_local_clock`].
#[must_use]
pub fn local_clock() -> Option<Timestamp> {
    Some(CLOCK.load(Ordering::Relaxed)).filter(|now| *now > 0).map(Timestamp::from_millis)
}
