//! This node's clients that wait for new stream entries (`XREAD` with `BLOCK`).
//!
//! Waiting is local: a client reads again when this node applies an entry for one of its streams. A
//! registered client never misses a wake-up, even while it is not polling.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_data::keyspace::Grown;
use tokio::sync::Notify;

type ReadersByKey = OrdMap<(u8, Bytes), OrdMap<u64, Arc<Notify>>>;

#[derive(Debug, Default)]
struct Inner {
    last: u64,
    /// No inner map is empty.
    waiting: ReadersByKey,
}

/// This node's blocked stream readers. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Readers(Arc<Mutex<Inner>>);

/// A registration for new entries in some streams. Removed on drop.
#[derive(Debug)]
pub struct StreamWait {
    streams: Vec<(u8, Bytes)>,
    number: u64,
    notify: Arc<Notify>,
    readers: Readers,
}

impl Readers {
    pub fn wait(&self, database: u8, keys: impl Iterator<Item = Bytes>) -> StreamWait {
        let (streams, notify): (Vec<_>, _) =
            (keys.map(|key| (database, key)).collect(), Arc::<Notify>::default());
        let mut inner = self.0.lock();
        inner.last = inner.last.saturating_add(1);
        let number = inner.last;
        for stream in &streams {
            let waiting = inner.waiting.entry(stream.clone()).or_default();
            waiting.insert(number, Arc::clone(&notify));
        }
        drop(inner);
        StreamWait { streams, number, notify, readers: self.clone() }
    }

    pub(crate) fn has_clients(&self) -> bool {
        !self.0.lock().waiting.is_empty()
    }

    pub(crate) fn wake(&self, grown: &Grown) {
        if grown.keys.is_empty() && !grown.is_any {
            return;
        }
        let inner = self.0.lock();
        if grown.is_any {
            inner.waiting.values().flat_map(OrdMap::values).for_each(|reader| reader.notify_one());
            return;
        }
        for stream in grown.keys.iter().filter(|_| !inner.waiting.is_empty()) {
            let waiting = inner.waiting.get(stream).into_iter().flat_map(OrdMap::values);
            waiting.for_each(|reader| reader.notify_one());
        }
    }
}

impl StreamWait {
    /// Waits until one of the streams may have grown since the last call.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn grown(&self) {
        self.notify.notified().await;
    }
}

impl Drop for StreamWait {
    fn drop(&mut self) {
        let mut inner = self.readers.0.lock();
        for stream in &self.streams {
            if let Some(waiting) = inner.waiting.get_mut(stream) {
                waiting.remove(&self.number);
                if waiting.is_empty() {
                    inner.waiting.remove(stream);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn grown(keys: &[&'static str]) -> Grown {
        Grown { keys: keys.iter().map(|key| (0, Bytes::from(*key))).collect(), is_any: false }
    }

    #[test]
    fn readers_are_woken_once_and_unregister_on_drop() {
        let readers = Readers::default();
        let keys =
            |keys: &[&'static str]| keys.iter().copied().map(Bytes::from).collect::<Vec<_>>();
        let first = readers.wait(0, keys(&["a", "b", "a"]).into_iter());
        let second = readers.wait(0, keys(&["b"]).into_iter());
        let other = readers.wait(1, keys(&["a"]).into_iter());
        let woken = || [&first, &second, &other].map(|wait| wait.grown().now_or_never().is_some());
        readers.wake(&grown(&["a", "c"]));
        assert_eq!(woken(), [true, false, false]);
        readers.wake(&grown(&["b"]));
        readers.wake(&grown(&["b"]));
        assert_eq!(woken(), [true, true, false]);
        assert_eq!(woken(), [false; 3]);
        readers.wake(&Grown { is_any: true, ..Grown::default() });
        assert_eq!(woken(), [true; 3]);
        drop((first, second, other));
        assert!(readers.0.lock().waiting.is_empty());
    }
}
