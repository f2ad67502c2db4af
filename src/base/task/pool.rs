//! Runs tasks that may block their thread, and replaces each thread that is blocked.
//!
//! A tokio runtime has a fixed number of workers, so on one CPU a single endless loop stops all its
//! tasks. Invariants: the threads share one queue, so no task waits for a particular thread. A task
//! is in that queue at most once, and never while it is polled.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Once};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::time::sleep;

/// Time is counted in checks, so a process that was suspended finds no thread blocked.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A thread is replaced when this many checks have found it in the same poll.
const BLOCKED_CHECKS: u32 = 2;
const REPORTED_CHECKS: u32 = 100;
/// How many blocked threads are replaced.
const SPARES_MAX: usize = 256;

/// The bits of [`Job::state`]. A job that has ended keeps `RUNNING`, so it is never queued again.
const WOKEN: u8 = 1;
const RUNNING: u8 = 2;

pub struct Pool {
    /// How many threads it keeps that are not blocked.
    size: usize,
    /// The runtime in whose context the tasks run.
    context: Handle,
    /// The runtime that looks for blocked threads, from the first task on.
    watcher: Handle,
    start: Once,
    state: Mutex<State>,
    has_work: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Arc<Job>>,
    /// What each thread is doing, by its number.
    threads: BTreeMap<u64, Option<RunningPoll>>,
    started: u64,
    blocked: usize,
    sleeping: usize,
    /// Whether a thread has been woken and has yet to run. It wakes the next if work remains.
    is_waking: bool,
}

/// A poll that is under way.
struct RunningPoll {
    name: Arc<str>,
    checks: u32,
}

struct Job {
    name: Arc<str>,
    pool: Arc<Pool>,
    state: AtomicU8,
    work: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl Wake for Job {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) == 0 {
            let mut state = self.pool.state.lock();
            state.queue.push_back(Arc::clone(self));
            self.pool.wake_thread(state);
        }
    }
}

impl Job {
    /// Polls the task once. Returns it if it was woken meanwhile, and must be queued again.
    fn poll(self: Arc<Self>) -> Option<Arc<Self>> {
        self.state.swap(RUNNING, Ordering::AcqRel);
        let waker = Waker::from(Arc::clone(&self));
        let mut context = Context::from_waker(&waker);
        // This `block_on` never waits. It gives the task tokio's budget, which makes it yield.
        let unfinished = self.pool.context.block_on(poll_fn(|_| {
            Poll::Ready(catch_unwind(AssertUnwindSafe(|| {
                let mut work = self.work.lock().take()?;
                work.as_mut().poll(&mut context).is_pending().then_some(work)
            })))
        }));
        *self.work.lock() = Some(unfinished.ok()??);
        (self.state.fetch_and(WOKEN, Ordering::AcqRel) & WOKEN != 0).then_some(self)
    }
}

impl Pool {
    pub(super) fn new(size: usize, context: Handle, watcher: Handle) -> Arc<Self> {
        Arc::new(Self {
            size,
            context,
            watcher,
            start: Once::new(),
            state: Mutex::default(),
            has_work: Condvar::new(),
        })
    }

    /// Runs `work`. The log calls it `name` if it blocks. A task that nothing can wake is dropped.
    pub(super) fn spawn(self: &Arc<Self>, name: String, work: BoxFuture<'static, ()>) {
        self.start.call_once(|| {
            self.watcher.spawn::<BoxFuture<'static, ()>>(Box::pin(Arc::clone(self).watch()));
        });
        let work = Mutex::new(Some(work));
        Arc::new(Job { name: name.into(), pool: Arc::clone(self), state: AtomicU8::new(0), work })
            .wake();
    }

    fn wake_thread(&self, mut state: MutexGuard<'_, State>) {
        let is_needed = state.sleeping > 0 && !state.is_waking && !state.queue.is_empty();
        state.is_waking |= is_needed;
        drop(state);
        if is_needed {
            self.has_work.notify_one();
        }
    }

    fn work(&self, number: u64) {
        // A job's last reference may be dropped here, and with it values that need a runtime.
        let _context = self.context.enter();
        let mut woken = None;
        loop {
            let mut state = self.state.lock();
            state.queue.extend(woken.take());
            let last = state.threads.get_mut(&number).and_then(Option::take);
            state.blocked -= usize::from(last.is_some_and(|it| it.checks >= BLOCKED_CHECKS));
            if state.threads.len() - state.blocked > self.size {
                state.threads.remove(&number);
                return self.wake_thread(state);
            }
            let job = loop {
                if let Some(job) = state.queue.pop_front() {
                    break job;
                }
                state.sleeping += 1;
                self.has_work.wait(&mut state);
                state.sleeping -= 1;
                state.is_waking = false;
            };
            state
                .threads
                .insert(number, Some(RunningPoll { name: Arc::clone(&job.name), checks: 0 }));
            self.wake_thread(state);
            woken = job.poll();
        }
    }

    async fn watch(self: Arc<Self>) {
        loop {
            for task in self.replace_blocked_threads() {
                tracing::error!(
                    %task,
                    "the game has blocked a thread for {:?}, as in an endless loop or a deadlock; other rooms go on",
                    CHECK_INTERVAL * REPORTED_CHECKS
                );
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the names of the tasks that are to be reported now.
    fn replace_blocked_threads(self: &Arc<Self>) -> Vec<Arc<str>> {
        let state = &mut *self.state.lock();
        let mut names = Vec::new();
        for running in state.threads.values_mut().flatten() {
            running.checks = running.checks.saturating_add(1);
            state.blocked += usize::from(running.checks == BLOCKED_CHECKS);
            names.extend((running.checks == REPORTED_CHECKS).then(|| Arc::clone(&running.name)));
        }
        while state.threads.len() < self.size + state.blocked.min(SPARES_MAX) {
            let pool = Arc::clone(self);
            let number = state.started;
            let thread = std::thread::Builder::new().name("quorate-rooms".to_owned());
            // The next check tries again, and `is_stuck` shows a lasting failure.
            if thread.spawn(move || pool.work(number)).is_err() {
                break;
            }
            state.started += 1;
            state.threads.insert(number, None);
        }
        names
    }

    /// Returns `true` if tasks wait, and every thread has been blocked for seconds.
    pub fn is_stuck(&self) -> bool {
        let state = self.state.lock();
        let is_lost =
            |it: &Option<RunningPoll>| it.as_ref().is_some_and(|it| it.checks > REPORTED_CHECKS);
        !state.queue.is_empty() && state.threads.values().all(is_lost)
    }
}
