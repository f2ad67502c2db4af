//! The timer that measures this process's lag and runs the liveness check.

use std::sync::Weak;
use std::time::Duration;

use quorate_base::time::beat::Beats;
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

/// Ticks once per `interval`, and each tick stands for `weight` samples of the lag. In the mesh,
/// every second tick is skipped while it would have nothing to do.
async fn run(shared: &Weak<Shared>, interval: Duration, weight: u32) {
    let rest = if weight == 1 { interval * 2 } else { interval };
    let beats = Beats::of_thread();
    let mut last_lag = Duration::ZERO;
    let mut woke_at = Instant::now();
    let mut checked_at = woke_at;
    let mut due = woke_at;
    let mut has_skipped = false;
    loop {
        wait_until(due, beats.after(due, rest)).await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let before = std::mem::replace(&mut woke_at, Instant::now());
        let stood = woke_at.saturating_duration_since(before);
        let lag = woke_at.saturating_duration_since(due);
        shared.liveness.load.lock().record_lag(lag, woke_at);
        // Fill in the samples between two ticks with the smaller of their lags, so that one late
        // tick does not count as lasting load.
        let lasting = std::mem::replace(&mut last_lag, lag).min(lag);
        let samples = weight + u32::from(has_skipped);
        (1..samples).for_each(|_| shared.liveness.load.lock().record_lag(lasting, woke_at));
        if stood > shared.config.idle_timeout {
            // After such a long stall the peers have closed connections that still look alive here.
            let is_given_up = stood > liveness::linger(&shared.config);
            let ended =
                if is_given_up { shared.links.close_all() + shared.inbound.close_all() } else { 0 };
            tracing::warn!(?stood, ended, "this process was stalled");
        }
        // Prefer the scheduled time, so that a timeout spans a whole number of ticks.
        let now = if lag < interval / weight { due.max(checked_at) } else { woke_at };
        // A skipped tick counts as a check that has found nothing.
        let last_check = if has_skipped { checked_at + interval } else { checked_at };
        let may_rest = shared.liveness.check(last_check.min(now), now);
        checked_at = now;
        due = beats.after(woke_at, if may_rest { rest } else { interval });
        has_skipped = due > beats.after(woke_at, interval);
    }
}

/// Waits until `due`, and meanwhile keeps a timer for the beat `following`.
///
/// Tokio makes a system call for each new timer that is earlier than all those which it had when it
/// woke. Without that timer, every periodic task of the node would cause one at each beat.
async fn wait_until(due: Instant, following: Instant) {
    tokio::select! {
        biased;
        () = sleep_until(following) => {}
        () = sleep_until(due) => {}
    }
}
