//! The lines of JSON that wait for the game's logger, which `lib/log.cjs` calls.
//!
//! Invariants: a node never waits for JavaScript; the queue is bounded, and counts what it drops;
//! lines that JavaScript does not take go to standard error.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Once;
use std::thread::{self, ThreadId};
use std::time::Duration;

use napi::Result;
use napi::bindgen_prelude::Function;
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Notify;

use crate::classes::or_throw;
use crate::port::{self, Wake};
use crate::runtime::runtime;

/// Beyond this size, the oldest lines are dropped.
const BYTES_MAX: usize = 1 << 20;
/// If JavaScript takes no line for this long, it may hang until its process is killed.
const PATIENCE: Duration = Duration::from_secs(5);

static QUEUE: Mutex<Option<Queue>> = Mutex::new(None);
static FILLED: Notify = Notify::const_new();

struct Queue {
    /// The JavaScript thread that has the logger.
    reader: ThreadId,
    wake: Wake,
    /// Whether the reader has been woken, and has not yet found the queue empty.
    is_woken: bool,
    has_read: bool,
    lines: VecDeque<String>,
    bytes: usize,
    dropped: u64,
}

impl Queue {
    fn push(&mut self, line: String) {
        while self.bytes + line.len() > BYTES_MAX && self.pop_line().is_some() {
            self.dropped += 1;
        }
        self.bytes += line.len();
        self.lines.push_back(line);
        FILLED.notify_one();
        if !std::mem::replace(&mut self.is_woken, true) {
            // Fails only when the JavaScript thread has ended.
            let _closed = self.wake.call((), ThreadsafeFunctionCallMode::NonBlocking);
        }
    }

    fn pop_line(&mut self) -> Option<String> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }

    /// Returns the oldest line, or one that stands for the dropped lines before it.
    fn pop(&mut self) -> Option<String> {
        let count = std::mem::take(&mut self.dropped);
        if count == 0 {
            return self.pop_line();
        }
        let message = "lines of the log are lost, because the logger has not kept up";
        let line = json!({ "level": "WARN", "message": message, "count": count, "target": module_path!() });
        Some(format!("{line}\n"))
    }

    fn drain(&mut self) -> String {
        std::iter::from_fn(|| self.pop()).collect()
    }
}

pub(super) fn is_open() -> bool {
    QUEUE.lock().is_some()
}

/// Queues `line`. Returns `false` if there is no logger.
pub(super) fn offer(line: &[u8]) -> bool {
    QUEUE.lock().as_mut().map(|it| it.push(String::from_utf8_lossy(line).into_owned())).is_some()
}

fn write_out(lines: Option<String>) {
    // If standard error is closed too, nothing is left to tell.
    let _closed = io::stderr().write_all(lines.unwrap_or_default().as_bytes());
}

async fn watch_reader() {
    loop {
        FILLED.notified().await;
        while QUEUE.lock().as_mut().is_some_and(|it| {
            it.has_read = false;
            !it.lines.is_empty()
        }) {
            tokio::time::sleep(PATIENCE).await;
            let unread = QUEUE.lock().as_mut().filter(|it| !it.has_read).map(Queue::drain);
            write_out(unread);
        }
    }
}

/// Queues the log for this thread from now on. Calls `wake` when `take_log_line` has lines.
///
/// # Errors
/// Fails if this thread is exiting, or the runtime cannot be started.
#[napi]
pub fn open_log(wake: Function<'_, (), ()>) -> Result<()> {
    static WATCH: Once = Once::new();
    let runtime = or_throw(runtime())?;
    WATCH.call_once(|| drop(runtime.spawn(watch_reader())));
    let queue = Queue {
        reader: thread::current().id(),
        wake: port::waker(&wake)?,
        is_woken: false,
        has_read: false,
        lines: VecDeque::new(),
        bytes: 0,
        dropped: 0,
    };
    let former = QUEUE.lock().replace(queue);
    write_out(former.map(|mut it| it.drain()));
    Ok(())
}

/// Returns the next line for this thread's logger, or null.
#[napi]
#[must_use]
pub fn take_log_line() -> Option<String> {
    let mut queue = QUEUE.lock();
    let queue = queue.as_mut().filter(|it| it.reader == thread::current().id())?;
    let line = queue.pop();
    queue.has_read = true;
    queue.is_woken = line.is_some();
    line
}

/// Sends the waiting lines and all later ones to standard error, if this thread has the logger or
/// the process `is_ending`.
#[napi]
pub fn close_log(is_ending: bool) {
    let closed = QUEUE.lock().take_if(|it| is_ending || it.reader == thread::current().id());
    write_out(closed.map(|mut it| it.drain()));
}
