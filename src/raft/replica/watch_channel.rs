//! A watch channel for the engine, which uses dozens of them for each entry.
//!
//! It behaves like Tokio's. That one is made for many receivers on many threads, and locks eight
//! wait lists for each send. Here there is one list, and a receiver keeps its place on it between
//! waits. Invariant: the version changes only while the value is locked for writing.
//!
//! With Tokio's channel and the standard maps, a write takes 15 % more instructions in `bench
//! instructions`. The price of a channel of our own is concurrent code to maintain, so a seeded
//! test compares it with Tokio's.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::task::coop;

pub struct WatchChannel;

pub struct Sender<T>(Arc<Shared<T>>);

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    id: u64,
    seen: u64,
}

type Filter<T> = Box<dyn FnMut(&T) -> bool + Send>;

struct Shared<T> {
    value: RwLock<T>,
    filter: Mutex<Option<Filter<T>>>,
    signal: Signal,
}

#[derive(Default)]
struct Signal {
    version: AtomicU64,
    ends: Mutex<Ends>,
}

#[derive(Default)]
struct Ends {
    senders: usize,
    receivers: usize,
    last_id: u64,
    /// At most one waker for each receiver, by its id.
    waiting: Vec<(u64, Waker)>,
}

impl Signal {
    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    fn wake_all(&self) {
        // Wakers run and are dropped outside the lock, since either may drop an end of the channel.
        let waiting = std::mem::take(&mut self.ends.lock().waiting);
        waiting.into_iter().for_each(|(_, waker)| waker.wake());
    }

    fn poll_changed(
        &self,
        id: u64,
        seen: &mut u64,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), RecvError>> {
        let mut ends = self.ends.lock();
        // Read under the lock: a later send then finds the waker.
        let version = self.version();
        if version == *seen && ends.senders > 0 {
            match ends.waiting.iter_mut().find(|(waiter, _)| *waiter == id) {
                Some((_, waker)) if waker.will_wake(cx.waker()) => {}
                Some((_, waker)) => {
                    let _replaced = std::mem::replace(waker, cx.waker().clone());
                    drop(ends);
                }
                None => ends.waiting.push((id, cx.waker().clone())),
            }
            return Poll::Pending;
        }
        drop(ends);
        // A loop over a channel that is always ready must let other tasks run.
        ready!(coop::poll_proceed(cx)).made_progress();
        let has_changed = std::mem::replace(seen, version) != version;
        Poll::Ready(if has_changed { Ok(()) } else { Err(RecvError(())) })
    }

    fn add_receiver(&self) -> u64 {
        let mut ends = self.ends.lock();
        ends.receivers += 1;
        ends.last_id += 1;
        ends.last_id
    }

    fn remove_receiver(&self, id: u64) {
        let mut ends = self.ends.lock();
        ends.receivers -= 1;
        let place = ends.waiting.iter().position(|(waiter, _)| *waiter == id);
        let _waker = place.map(|place| ends.waiting.remove(place));
        drop(ends);
    }

    fn remove_sender(&self) {
        let mut ends = self.ends.lock();
        ends.senders -= 1;
        if ends.senders == 0 {
            drop(ends);
            self.wake_all();
        }
    }
}

impl Watch for WatchChannel {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(value),
            filter: Mutex::new(None),
            signal: Signal::default(),
        });
        (Sender::new(&shared), Receiver::new(&shared, 0))
    }
}

impl<T> Sender<T> {
    fn new(shared: &Arc<Shared<T>>) -> Self {
        shared.signal.ends.lock().senders += 1;
        Self(Arc::clone(shared))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self::new(&self.0)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.signal.remove_sender();
    }
}

impl<T: Send + Sync> WatchSender<WatchChannel, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.signal.ends.lock().receivers == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        let is_modified = modify(&mut value);
        if is_modified && self.0.filter.lock().as_mut().is_none_or(|filter| filter(&value)) {
            self.0.signal.version.fetch_add(1, Ordering::Release);
            drop(value);
            self.0.signal.wake_all();
        }
        is_modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.signal.version())
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        Self { shared: Arc::clone(shared), id: shared.signal.add_receiver(), seen }
    }

    /// From now on, only the values that pass `filter` count as a change, for all receivers. The
    /// others can still be borrowed.
    pub(super) fn filter_changes(&self, filter: Filter<T>) {
        *self.shared.filter.lock() = Some(filter);
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.signal.remove_receiver(self.id);
    }
}

impl<T: Send + Sync> WatchReceiver<WatchChannel, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|cx| self.shared.signal.poll_changed(self.id, &mut self.seen, cx))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.signal.version();
        value
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use openraft_rt_tokio::TokioWatch;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Makes random calls, and returns their results.
    fn results<W: Watch>(rng_seed: u64) -> Vec<String> {
        let mut rng = StdRng::seed_from_u64(rng_seed);
        let (sender, receiver) = W::channel(0);
        let mut senders = vec![sender];
        let mut receivers = vec![receiver];
        let mut results = Vec::new();
        for step in 1..60 {
            receivers.reverse();
            match (rng.random_range(0..12), senders.last(), receivers.last_mut()) {
                (0, Some(sender), _) => results.push(sender.send(step).is_ok().to_string()),
                (1, Some(sender), _) => results.push(sender.send_if_greater(step / 2).to_string()),
                (2, Some(sender), _) => receivers.push(sender.subscribe()),
                (3, Some(sender), _) => senders.push(sender.clone()),
                (4, ..) => drop(senders.pop()),
                (5, ..) => drop(receivers.pop()),
                (6, _, Some(_)) => receivers.extend_from_within(..1),
                (7, _, Some(receiver)) => results.push(receiver.borrow_and_update().to_string()),
                (8, _, Some(receiver)) => results.push(receiver.borrow_watched().to_string()),
                (.., Some(receiver)) => {
                    results.push(format!("{:?}", receiver.changed().now_or_never()))
                }
                _ => {}
            }
        }
        results
    }

    #[test]
    fn each_call_has_the_result_of_tokios_channel() {
        for rng_seed in 0..500 {
            assert_eq!(
                results::<WatchChannel>(rng_seed),
                results::<TokioWatch>(rng_seed),
                "{rng_seed}"
            );
        }
    }

    #[test]
    fn a_filtered_value_is_stored_but_is_no_change() {
        let (sender, mut receiver) = WatchChannel::channel(0);
        sender.subscribe().filter_changes(Box::new(|number| *number > 1));
        for (number, is_change) in [(1, false), (2, true)] {
            sender.send(number).unwrap();
            assert_eq!(receiver.changed().now_or_never().is_some(), is_change);
            assert_eq!(*receiver.borrow_watched(), number);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn each_change_and_the_end_wake_all_receivers() {
        let (sender, receiver) = WatchChannel::channel(0);
        let mut echoes = [(); 3].map(|()| {
            let (echo, echoed) = WatchChannel::channel(0);
            let mut receiver = receiver.clone();
            // Leaves a waker that the task must replace.
            assert!(receiver.changed().now_or_never().is_none());
            tokio::spawn(async move {
                while receiver.changed().await.is_ok() {
                    echo.send(*receiver.borrow_watched()).unwrap();
                }
            });
            echoed
        });
        let exchange = async {
            for number in 1..1_000 {
                sender.send(number).unwrap();
                for echoed in &mut echoes {
                    assert_eq!(echoed.wait_until_ge(&number).await.unwrap(), number);
                }
            }
            drop(sender);
            for echoed in &mut echoes {
                assert!(echoed.wait_until_ge(&1_000).await.is_err());
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), exchange).await.unwrap();
    }
}
