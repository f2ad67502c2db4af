//! Frees large values on a separate thread.
//!
//! The thread lives only while it has work, and the process does not wait for it at exit.
//! Invariant: the queue is bounded; when it is full, the caller frees the value itself.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

/// How many things wait at most.
const WAITING_MAX: usize = 64;

/// Where large things go to be freed.
#[derive(Clone, Debug, Default)]
pub(crate) struct BackgroundDrop(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    waiting: Vec<Box<dyn Any + Send>>,
    /// Whether there is a thread that empties it.
    is_emptied: bool,
}

impl BackgroundDrop {
    /// Takes something to be freed soon.
    pub(crate) fn put(&self, thing: impl Send + 'static) {
        let thing = Box::new(thing);
        let mut inner = self.0.lock();
        if inner.waiting.len() >= WAITING_MAX {
            drop(inner);
            return drop(thing);
        }
        inner.waiting.push(thing);
        if !inner.is_emptied {
            let background = self.clone();
            let thread = std::thread::Builder::new().name("background-drop".to_owned());
            inner.is_emptied = thread.spawn(move || background.empty()).is_ok();
        }
    }

    fn empty(&self) {
        loop {
            let mut inner = self.0.lock();
            let things = std::mem::take(&mut inner.waiting);
            inner.is_emptied = !things.is_empty();
            drop(inner);
            if things.is_empty() {
                return;
            }
            drop(things);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
    use std::time::Duration;

    use super::*;

    /// Is freed when it has heard a word.
    struct Slow(Receiver<()>, SyncSender<()>);

    impl Drop for Slow {
        fn drop(&mut self) {
            let _gone = self.0.recv_timeout(Duration::from_secs(10));
            let _gone = self.1.send(());
        }
    }

    #[test]
    fn things_are_freed_in_the_background_one_after_the_other() {
        let background = BackgroundDrop::default();
        let (freed_tx, freed) = sync_channel(2);
        let words = [0, 1].map(|_| {
            let (word_tx, word) = sync_channel(1);
            background.put(Slow(word, freed_tx.clone()));
            word_tx
        });
        let short = Duration::from_millis(1);
        assert_eq!(freed.recv_timeout(short), Err(RecvTimeoutError::Timeout));
        for word in words {
            word.send(()).unwrap();
            freed.recv_timeout(Duration::from_secs(10)).unwrap();
        }
    }
}
