//! The timer that measures this process's lag and runs the liveness check.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Weak;
use std::time::Duration;

use quorate_base::time::beat;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, sleep_until};

use super::{Shared, liveness};

/// Runs until the transport is dropped. A light node, which keeps no probed links, wakes less
/// often.
pub(super) async fn watch(shared: Weak<Shared>, interval: Duration, mut in_mesh: Receiver<bool>) {
    loop {
        let weight = if *in_mesh.borrow_and_update() { 1 } else { liveness::ON_DEMAND_FACTOR };
        tokio::select! {
            biased;
            () = run(&shared, interval * weight, weight) => return,
            changed = in_mesh.changed() => if changed.is_err() { return },
        }
    }
}

/// Ticks once per `interval`. Each tick stands for `weight` samples of the lag.
async fn run(shared: &Weak<Shared>, interval: Duration, weight: u32) {
    let mut last_lag = Duration::ZERO;
    let mut ticks = beat::every(interval);
    let mut woke_at = Instant::now();
    let mut checked_at = Instant::now();
    loop {
        let due = tokio::select! {
            biased;
            never = keep_timer(interval) => match never {},
            due = ticks.tick() => due,
        };
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let before = std::mem::replace(&mut woke_at, Instant::now());
        let stood = woke_at.saturating_duration_since(before);
        // Cap the lag, because the first tick's deadline is already in the past.
        let lag = woke_at.saturating_duration_since(due).min(stood);
        shared.liveness.load.lock().record_lag(lag, woke_at);
        // Fill in the samples between two ticks with the smaller of their lags, so that one late
        // tick does not count as lasting load.
        let lasting = std::mem::replace(&mut last_lag, lag).min(lag);
        (1..weight).for_each(|_| shared.liveness.load.lock().record_lag(lasting, woke_at));
        if stood > shared.config.idle_timeout {
            // After such a long stall the peers have closed connections that still look alive here.
            let is_given_up = stood > liveness::linger(&shared.config);
            let ended =
                if is_given_up { shared.links.close_all() + shared.inbound.close_all() } else { 0 };
            tracing::warn!(?stood, ended, "this process was stalled");
        }
        // Prefer the scheduled time, so that a timeout spans a whole number of ticks.
        let now = if lag < interval / weight { due.max(checked_at) } else { woke_at };
        shared.liveness.check(std::mem::replace(&mut checked_at, now).min(now), now);
    }
}

/// Keeps a timer for the beat after the next one.
///
/// Tokio makes a system call for each new timer that is earlier than all those which it had when it
/// woke. Without this timer, every periodic task of the node would cause one at each beat.
async fn keep_timer(interval: Duration) -> Infallible {
    sleep_until(beat::next(interval).deadline() + interval).await;
    pending().await
}
