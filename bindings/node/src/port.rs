//! The one channel from a node to JavaScript: answers, messages and events, in order and in
//! batches.
//!
//! Invariants: the event loop is woken once per batch, and never kept alive; queued messages and
//! events are bounded, because their sources can wait.

use std::collections::VecDeque;
use std::time::Duration;

use napi::Status;
use napi::bindgen_prelude::Function;
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::value::Value;
use crate::watchdog::Liveness;

/// Number of pending items at which back pressure starts.
const PENDING_MAX: usize = 4096;

/// A function that other threads can call, and that does not keep the event loop alive.
pub(crate) type Wake = ThreadsafeFunction<(), (), (), Status, false, true>;

pub(crate) fn waker(wake: &Function<'_, (), ()>) -> napi::Result<Wake> {
    wake.build_threadsafe_function::<()>().weak::<true>().callee_handled::<false>().build()
}

/// The type of an item. The values must match `lib/handle.cjs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The answer to a call.
    Answer = 0,
    /// The failure of a call.
    Failure = 1,
    /// A message to a call queue.
    Message = 2,
    /// A call queue has lost messages.
    Lost = 3,
    /// A node event.
    Event = 4,
    /// A request for a responder, the end of a claim, a vacant name, or a readable stream.
    Request = 5,
    /// An incoming byte stream for a listener.
    Stream = 6,
}

/// A value addressed to the call, call queue or listener with the id `to`.
#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) kind: Kind,
    pub(crate) to: u32,
    pub(crate) value: Value,
}

impl Item {
    /// Creates the item that resolves or rejects `call`.
    pub(crate) const fn answer(call: u32, value: Value) -> Self {
        let kind = if matches!(value, Value::Error(_)) { Kind::Failure } else { Kind::Answer };
        Self { kind, to: call, value }
    }
}

#[derive(Default)]
struct PendingItems {
    items: VecDeque<Item>,
    is_woken: bool,
}

/// A channel to the event loop of one JavaScript thread.
pub(crate) struct Port {
    pending: Mutex<PendingItems>,
    wake: Wake,
    drained: Notify,
    pub(crate) liveness: Liveness,
}

impl Port {
    /// Creates a port that calls `wake` on the JavaScript thread when items are pending.
    pub(crate) fn new(wake: &Function<'_, (), ()>, hang_timeout: Duration) -> napi::Result<Self> {
        let wake = waker(wake)?;
        let pending = Mutex::default();
        let liveness = Liveness::of_this_thread(hang_timeout);
        Ok(Self { pending, wake, drained: Notify::new(), liveness })
    }

    /// Appends items and wakes the event loop.
    pub(crate) fn put(&self, items: impl IntoIterator<Item = Item>) {
        let mut pending = self.pending.lock();
        pending.items.extend(items);
        if !pending.items.is_empty() {
            self.wake(pending);
        }
    }

    /// Wakes the event loop even if nothing is pending.
    pub(crate) fn ping(&self) {
        self.wake(self.pending.lock());
    }

    fn wake(&self, mut pending: MutexGuard<'_, PendingItems>) {
        if std::mem::replace(&mut pending.is_woken, true) {
            return;
        }
        drop(pending);
        // Fails only when the JavaScript thread is exiting.
        let _closing = self.wake.call((), ThreadsafeFunctionCallMode::NonBlocking);
    }

    /// Resolves or rejects `call`.
    pub(crate) fn answer(&self, call: u32, value: Value) {
        self.put([Item::answer(call, value)]);
    }

    pub(crate) fn send(&self, kind: Kind, to: u32, value: Value) {
        self.put([Item { kind, to, value }]);
    }

    /// Waits until fewer than `PENDING_MAX` items are pending.
    pub(crate) async fn wait_for_space(&self) {
        loop {
            // Created before the check, so that a `take` in between is not missed.
            let drained = self.drained.notified();
            if self.pending.lock().items.len() < PENDING_MAX {
                return;
            }
            drained.await;
        }
    }

    /// Takes all pending items, flattened as `kind, to, value`.
    pub(crate) fn take(&self) -> Vec<Value> {
        let mut pending = self.pending.lock();
        pending.is_woken = false;
        let items = std::mem::take(&mut pending.items);
        drop(pending);
        self.drained.notify_waiters();
        self.liveness.record_activity();
        let flat = |item: Item| {
            [Value::Number(item.kind as i64), Value::Number(i64::from(item.to)), item.value]
        };
        items.into_iter().flat_map(flat).collect()
    }
}
