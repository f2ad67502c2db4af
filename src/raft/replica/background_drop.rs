//! Frees large values on a separate thread.
//!
//! The thread lives only while it has work, and the process does not wait for it at exit.
//! Invariant: the queue is bounded; when it is full, the caller frees the value itself.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

const QUEUE_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct BackgroundDrop(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    queue: Vec<Box<dyn Any + Send>>,
    has_worker: bool,
}

impl BackgroundDrop {
    pub(crate) fn put(&self, value: impl Send + 'static) {
        let value = Box::new(value);
        let mut inner = self.0.lock();
        if inner.queue.len() >= QUEUE_MAX {
            drop(inner);
            return drop(value);
        }
        inner.queue.push(value);
        debug_assert!(inner.queue.len() <= QUEUE_MAX, "the queue must stay bounded");
        if !inner.has_worker {
            let background = self.clone();
            let thread = std::thread::Builder::new().name("background-drop".to_owned());
            // If the spawn fails, the value stays queued and the next call retries.
            inner.has_worker = thread.spawn(move || background.drain()).is_ok();
        }
    }

    fn drain(&self) {
        loop {
            let mut inner = self.0.lock();
            let values = std::mem::take(&mut inner.queue);
            // Cleared under the lock, so that `put` never relies on a thread that is exiting.
            inner.has_worker = !values.is_empty();
            drop(inner);
            if values.is_empty() {
                return;
            }
            drop(values);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
    use std::time::Duration;

    use super::*;

    /// Blocks in `drop` until it is signalled.
    struct SlowDrop(Receiver<()>, SyncSender<()>);

    impl Drop for SlowDrop {
        fn drop(&mut self) {
            let _gone = self.0.recv_timeout(Duration::from_secs(10));
            let _gone = self.1.send(());
        }
    }

    #[test]
    fn values_are_dropped_in_the_background_in_order() {
        let background = BackgroundDrop::default();
        let (freed_tx, freed) = sync_channel(2);
        let signals = [0, 1].map(|_| {
            let (signal_tx, signal) = sync_channel(1);
            background.put(SlowDrop(signal, freed_tx.clone()));
            signal_tx
        });
        let short = Duration::from_millis(1);
        assert_eq!(freed.recv_timeout(short), Err(RecvTimeoutError::Timeout));
        for signal in signals {
            signal.send(()).unwrap();
            freed.recv_timeout(Duration::from_secs(10)).unwrap();
        }
    }
}
