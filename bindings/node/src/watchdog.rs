//! Detects a hung JavaScript thread. The node has its own thread, and would otherwise keep a hung
//! process's rooms listed.
//!
//! An event-loop turn or a call counts as activity. Without any, the thread is *blocked* after
//! `cluster.session_timeout`, which is only reported. It is *hung* after `hangTimeoutMs`, which
//! `Node::stall_program` handles.
//!
//! A hung program loses its bound state and its claims, and its node opens a new session. Without a
//! session, the node could neither serve nor report the trouble. The price is a regular wake-up for
//! the checks, and the error `UNKNOWN` for writes that are under way. An endless loop that keeps
//! making calls counts as running.
//!
//! Invariants: no ordered call is in flight when a stall begins, and the first call after it waits
//! until bound state is restored. Waiting for a processor is not a hang: on a busy machine, each
//! process would otherwise pass its rooms to others that are just as slow.

use std::fs::File;
use std::io::{Read, Seek};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate::Node;
use quorate::time::beat;
use quorate_data::command::settings::Setting;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::port::Port;

/// Checks per `cluster.session_timeout`. Counting checks instead of time means that a pause of the
/// whole process is not a stall.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// After this many times a limit without activity, even a starved thread has reached it.
const STARVED_FACTOR: u32 = 15;

/// A check that comes this much too late shows that the whole process was stopped.
const STOPPED_MIN: Duration = Duration::from_secs(1);

/// How long a process may need after a stall to rejoin its cluster, and to claim its rooms again.
const WAKING_TIME: Duration = Duration::from_secs(10);

/// The longest that another thread can put off a stall, in case that thread fails too.
const DEFERRAL_MAX: Duration = Duration::from_secs(20);

/// The unit of processor time in `/proc`.
const CLOCK_TICK_MS: u64 = 10;

/// What Linux reports about a thread.
#[derive(Clone, Copy)]
struct Usage {
    /// Whether it runs, or waits for a processor or the disk.
    is_runnable: bool,
    processor_time: Duration,
}

/// What the checks have found, for the life sign.
#[derive(Default)]
struct Findings {
    next_check: Option<Instant>,
    is_blocked: bool,
    is_hung: bool,
    /// When the process last came back from being stopped or hung.
    woke_at: Option<Instant>,
}

impl Findings {
    fn is_check_overdue(&self) -> bool {
        self.next_check.is_some_and(|due| due.elapsed() > STOPPED_MIN)
    }
}

/// State shared between JavaScript and a node's watchdog.
#[derive(Default)]
pub(crate) struct Liveness {
    hang_timeout: Duration,
    findings: Mutex<Findings>,
    has_run: AtomicBool,
    defers_stall: AtomicBool,
    woke: Notify,
    is_stalled: watch::Sender<bool>,
    /// Each call in flight holds a clone.
    calls: Arc<()>,
    /// The `stat` file of the JavaScript thread, on Linux, until the node has ended.
    stat: Mutex<Option<File>>,
}

impl Liveness {
    pub(crate) fn of_this_thread(hang_timeout: Duration) -> Self {
        let stat = Mutex::new(File::open("/proc/thread-self/stat").ok());
        Self { hang_timeout, stat, ..Self::default() }
    }

    /// Closes the file, which would otherwise stay open until JavaScript collects the node's object.
    pub(crate) fn close(&self) {
        self.stat.lock().take();
    }

    pub(crate) const fn hang_timeout(&self) -> Duration {
        self.hang_timeout
    }

    /// Returns the word with which the life sign answers. `lib/client/life-sign.cjs` explains each.
    pub(crate) fn state(&self) -> &'static str {
        let findings = self.findings.lock();
        let has_woken = findings.woke_at.is_some_and(|at| at.elapsed() < WAKING_TIME);
        match (findings.is_blocked, *self.is_stalled.borrow()) {
            (true, true) => "hung",
            (true, false) => "blocked",
            // After a stop, this can run before the check that notices it.
            _ if has_woken || findings.is_check_overdue() => "waking",
            _ => "running",
        }
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.findings.lock().is_hung && !self.has_run.load(Ordering::Relaxed)
    }

    pub(crate) fn defer_stall(&self, defers: bool) {
        self.defers_stall.store(defers, Ordering::Relaxed);
    }

    /// Returns after how long without activity the process loses its claims.
    fn stall_timeout(&self) -> Duration {
        let defers = self.defers_stall.load(Ordering::Relaxed);
        self.hang_timeout.saturating_add(if defers { DEFERRAL_MAX } else { Duration::ZERO })
    }

    fn plan_check(&self, due: Instant) {
        let mut findings = self.findings.lock();
        if findings.is_check_overdue() {
            findings.woke_at = Some(Instant::now());
        }
        findings.next_check = Some(due);
    }

    /// Records that JavaScript runs, and returns whether it was blocked.
    fn unblock(&self) -> bool {
        let mut findings = self.findings.lock();
        if *self.is_stalled.borrow() {
            findings.woke_at = Some(Instant::now());
        }
        findings.is_hung = false;
        std::mem::take(&mut findings.is_blocked)
    }

    fn usage(&self) -> Option<Usage> {
        let stat = self.stat.lock();
        let mut file = stat.as_ref()?;
        let mut buffer = [0; 512];
        let count = file.rewind().and_then(|()| file.read(&mut buffer)).ok()?;
        let text = String::from_utf8_lossy(buffer.get(..count)?);
        // The name in parentheses may contain anything. Then come the state, ten other fields, and
        // the user and system times.
        let mut fields = text.rsplit_once(") ")?.1.split(' ');
        let is_runnable = matches!(fields.next()?, "R" | "D");
        let ticks =
            fields.skip(10).take(2).map(|it| it.parse::<u64>().ok()).sum::<Option<u64>>()?;
        Some(Usage { is_runnable, processor_time: Duration::from_millis(ticks * CLOCK_TICK_MS) })
    }

    pub(crate) fn record_activity(&self) {
        self.has_run.store(true, Ordering::Relaxed);
        if *self.is_stalled.borrow() {
            self.woke.notify_one();
        }
    }

    /// Records a new call. Returns `false` if it must wait for the end of a stall.
    pub(crate) fn try_admit(&self) -> bool {
        self.record_activity();
        !*self.is_stalled.borrow()
    }

    /// Records a new call, and waits until any stall has ended.
    pub(crate) async fn admit(&self) {
        if !self.try_admit() {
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
    let mut since = Instant::now();
    let mut missed = 0u32;
    let mut hung = Duration::ZERO;
    loop {
        let session_timeout = node.settings().duration(Setting::SessionTimeout);
        let interval = session_timeout / CHECKS_PER_TIMEOUT;
        let begun = Instant::now();
        liveness.plan_check(begun + interval);
        let before = liveness.usage();
        port.ping();
        tokio::select! {
            () = beat::next(interval) => {}
            () = liveness.woke.notified() => {}
        }
        if liveness.take_activity() {
            if liveness.unblock() {
                node.resume_program().await;
                liveness.is_stalled.send_replace(false);
            }
            (since, missed, hung) = (Instant::now(), 0, Duration::ZERO);
        } else {
            missed = missed.saturating_add(1);
            hung += time_hung(interval, begun.elapsed(), before.zip(liveness.usage()));
            let counted = hung.max(interval.saturating_mul(missed) / STARVED_FACTOR);
            if counted < interval * CHECKS_PER_TIMEOUT {
                continue;
            }
            liveness.findings.lock().is_blocked = true;
            node.report_blocked_program(since);
            liveness.findings.lock().is_hung = counted >= liveness.hang_timeout;
            if counted >= liveness.stall_timeout() || *liveness.is_stalled.borrow() {
                liveness.is_stalled.send_replace(true);
                node.stall_program(since);
            }
        }
    }
}

/// Returns how much of the time since the last check counts as a hang, given that JavaScript showed
/// no activity. Time spent waiting for a processor does not count. `usage` is the thread's state
/// before and after, if the OS reports it.
fn time_hung(interval: Duration, elapsed: Duration, usage: Option<(Usage, Usage)>) -> Duration {
    match usage {
        // With the margin, an endless loop that has most of a processor counts in full.
        Some((before, after)) if after.is_runnable => {
            interval.min(after.processor_time.saturating_sub(before.processor_time) * 5 / 4)
        }
        // The watchdog itself was late, so the machine is busy or was stalled.
        _ if elapsed > interval * 5 / 4 => Duration::ZERO,
        // The check after a late one comes early, so it may count for less than an interval.
        _ => interval.min(elapsed * 5 / 4),
    }
}
