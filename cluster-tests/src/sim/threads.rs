//! Lets the blocking threads of a simulated process run only while its runtime is idle.
//!
//! Journals are written on such threads. If they ran beside the runtime, the system's scheduler
//! would decide between which two tasks a write ends, and a run would not repeat.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Builder;

#[derive(Debug, Default)]
struct Threads {
    /// The threads that were spawned and have not ended.
    count: usize,
    may_run: bool,
}

#[derive(Debug, Default)]
struct Gate {
    threads: Mutex<Threads>,
    changed: Condvar,
}

impl Gate {
    fn lock(&self) -> MutexGuard<'_, Threads> {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(&self) {
        drop(self.changed.wait_while(self.lock(), |it| !it.may_run));
    }

    fn exit(&self) {
        self.lock().count -= 1;
        self.changed.notify_all();
    }

    fn run_threads(&self) {
        let mut threads = self.lock();
        if threads.count > 0 {
            threads.may_run = true;
            self.changed.notify_all();
            let ended = self.changed.wait_while(threads, |it| it.count > 0);
            ended.unwrap_or_else(PoisonError::into_inner).may_run = false;
        }
    }
}

/// Makes the runtime of `builder` and its blocking threads take turns. Calls `on_spawn` for each
/// thread. Blocking work must not wait for a task, or the run hangs.
pub(super) fn take_turns(builder: &mut Builder, on_spawn: impl Fn() + Send + Sync + 'static) {
    let gate = Arc::new(Gate::default());
    let [spawned, started, stopped] = [(); 3].map(|()| Arc::clone(&gate));
    builder
        // An idle thread would take its next work without passing the gate.
        .thread_keep_alive(Duration::ZERO)
        // This is the only hook that runs before the spawning call returns.
        .thread_name_fn(move || {
            on_spawn();
            spawned.lock().count += 1;
            "blocking".to_owned()
        })
        .on_thread_start(move || started.enter())
        .on_thread_stop(move || stopped.exit())
        .on_thread_park(move || gate.run_threads());
}
