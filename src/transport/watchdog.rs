//! Runs the periodic liveness check, and closes all connections after this process has stalled for
//! longer than `idle_timeout`.
//!
//! The peers have dropped these connections, but locally each would look alive for as long again as
//! the stall. QUIC takes the delay of the first late acknowledgement as the round-trip time (RFC
//! 9002, section 5) and paces its sends by it, and no connection counts as idle before three probe
//! timeouts (RFC 9000, section 10.1).

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::Shared;
use crate::time::beat;

/// Timer delay above which the process counts as starved of CPU.
const STARVATION_DELAY: Duration = Duration::from_millis(10);
/// Number of ticks for which the process counts as starved after a late timer.
const STARVED_TICKS: u32 = 10;

/// Runs until the transport is dropped.
pub(super) async fn watch(shared: Weak<Shared>, interval: Duration) {
    let mut ticks = beat::every(interval);
    let (mut woke_at, mut checked_at) = (Instant::now(), Instant::now());
    let mut starved_ticks = 0_u32;
    loop {
        let due = ticks.tick().await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let before = std::mem::replace(&mut woke_at, Instant::now());
        let stood = woke_at.saturating_duration_since(before);
        if stood > shared.config.idle_timeout {
            let ended = shared.links.close_all() + shared.inbound.close_all();
            tracing::warn!(
                ?stood,
                ended,
                "this process was stalled; closing the links that its peers have given up"
            );
        }
        let is_late = stood > interval.saturating_add(STARVATION_DELAY);
        starved_ticks = if is_late { STARVED_TICKS } else { starved_ticks.saturating_sub(1) };
        shared.is_starved.store(starved_ticks > 0, Ordering::Relaxed);
        // Prefer the scheduled time, so that a timeout spans a whole number of ticks.
        let now = if woke_at.saturating_duration_since(due) < interval { due } else { woke_at };
        shared.liveness.check(std::mem::replace(&mut checked_at, now).min(now), now);
    }
}
