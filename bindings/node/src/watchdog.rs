//! Notices that JavaScript hangs. The node has its own thread, and would otherwise keep the rooms of a hung process listed.
//!
//! Owns the signs of life: a turn of the event loop, and a call. Does not own what a stall does (`Node::stall_program`).
//! Invariants: no call is under way when a stall begins, and the first call after it waits until the bound state is restored.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::Node;
use quorate::command::settings::Setting;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::port::Port;

/// How many checks fit into `cluster.session_timeout`. Checks are counted, not time, so a pause of the whole process is no stall.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// What JavaScript and the watchdog of one node tell each other.
#[derive(Default)]
pub(crate) struct Liveness {
    has_run: AtomicBool,
    woke: Notify,
    is_stalled: watch::Sender<bool>,
    /// Each call under way holds a clone.
    calls: Arc<()>,
}

impl Liveness {
    /// Notes that JavaScript runs.
    pub(crate) fn record_activity(&self) {
        self.has_run.store(true, Ordering::Relaxed);
        if *self.is_stalled.borrow() {
            self.woke.notify_one();
        }
    }

    /// Notes that a call has come, and waits until it may begin.
    pub(crate) async fn admit(&self) {
        self.record_activity();
        if *self.is_stalled.borrow() {
            // The sender is a field of this.
            let _resumed =
                self.is_stalled.subscribe().wait_for(|is_stalled| !is_stalled).await.is_ok();
        }
    }

    /// Keeps a stall from beginning until the result is dropped.
    pub(crate) fn hold(&self) -> Arc<()> {
        Arc::clone(&self.calls)
    }

    fn take_activity(&self) -> bool {
        self.has_run.swap(false, Ordering::Relaxed) || Arc::strong_count(&self.calls) > 1
    }
}

/// Watches JavaScript until the node ends.
pub(crate) async fn run(node: Node, port: Arc<Port>) {
    tokio::select! {
        () = node.ends() => {}
        () = check(&node, &port) => {}
    }
    port.liveness.is_stalled.send_replace(false);
}

async fn check(node: &Node, port: &Port) {
    let liveness = &port.liveness;
    let (mut since, mut missed) = (Instant::now(), 0u32);
    loop {
        port.ping();
        tokio::select! {
            () = sleep(node.settings().duration(Setting::SessionTimeout) / CHECKS_PER_TIMEOUT) => {}
            () = liveness.woke.notified() => {}
        }
        if liveness.take_activity() {
            if missed >= CHECKS_PER_TIMEOUT {
                node.resume_program().await;
                liveness.is_stalled.send_replace(false);
            }
            (since, missed) = (Instant::now(), 0);
        } else {
            missed = missed.saturating_add(1);
            if missed >= CHECKS_PER_TIMEOUT {
                liveness.is_stalled.send_replace(true);
                node.stall_program(since);
            }
        }
    }
}
