//! Detects a hung JavaScript thread. The node has its own thread, and would otherwise keep a hung
//! process's rooms listed.
//!
//! An event-loop turn or a call counts as activity; `Node::stall_program` handles a stall.
//! Invariants: no ordered call is in flight when a stall begins, and the first call after it waits
//! until bound state is restored.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::Node;
use quorate::command::settings::Setting;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::port::Port;

/// Checks per `cluster.session_timeout`. Counting checks instead of time means that a pause of the
/// whole process is not a stall.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// State shared between JavaScript and a node's watchdog.
#[derive(Default)]
pub(crate) struct Liveness {
    has_run: AtomicBool,
    woke: Notify,
    is_stalled: watch::Sender<bool>,
    /// Each call in flight holds a clone.
    calls: Arc<()>,
}

impl Liveness {
    pub(crate) fn record_activity(&self) {
        self.has_run.store(true, Ordering::Relaxed);
        if *self.is_stalled.borrow() {
            self.woke.notify_one();
        }
    }

    /// Records a new call, and waits until any stall has ended.
    pub(crate) async fn admit(&self) {
        self.record_activity();
        if *self.is_stalled.borrow() {
            // Cannot fail, because `self` owns the sender.
            let _resumed =
                self.is_stalled.subscribe().wait_for(|is_stalled| !is_stalled).await.is_ok();
        }
    }

    /// Prevents a stall until the returned guard is dropped.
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
