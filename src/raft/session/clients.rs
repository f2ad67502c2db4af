//! This node's clients that can own bound writes, such as connections to its Redis port.
//!
//! Client numbers are never reused within a process. A client with a bound write is released after
//! it ends, for any reason. At most [`BOUND_MAX`] such clients are tracked.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_base::ordered::OrdSet;
use quorate_data::command::entry::Binding;
use tokio::sync::Notify;

/// Maximum number of unreleased clients with bound writes.
pub const BOUND_MAX: usize = 1_048_576;

#[derive(Debug, Default)]
struct Inner {
    /// The last client number assigned. 0 stands for the node itself.
    last: u64,
    /// Live clients with bound writes.
    bound: OrdSet<u64>,
    /// Ended clients whose bound writes are not yet released.
    ended: OrdSet<u64>,
}

#[derive(Debug, Default)]
struct Registry {
    inner: Mutex<Inner>,
    changed: Notify,
}

/// All clients of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Clients(Arc<Registry>);

/// A client of this node. Dropping it removes all state bound with [`Client::bind`], on all nodes.
pub struct Client {
    number: u64,
    has_bound: AtomicBool,
    registry: Arc<Registry>,
}

impl Clients {
    /// Registers a new client.
    #[must_use]
    pub fn enter(&self) -> Client {
        let mut inner = self.0.inner.lock();
        inner.last = inner.last.saturating_add(1);
        let number = inner.last;
        drop(inner);
        Client { number, has_bound: AtomicBool::new(false), registry: Arc::clone(&self.0) }
    }

    /// Returns `true` if the client is alive and has a bound write.
    #[must_use]
    pub fn is_bound(&self, number: u64) -> bool {
        self.0.inner.lock().bound.contains(&number)
    }

    /// Waits for ended clients that need releasing, and returns up to `limit` of them.
    ///
    /// # Cancel safety
    /// Cancel safe. Clients stay listed until passed to [`Clients::released`].
    pub async fn ended(&self, limit: usize) -> Vec<u64> {
        loop {
            let changed = self.0.changed.notified();
            let ended: Vec<u64> = self.0.inner.lock().ended.iter().take(limit).copied().collect();
            if !ended.is_empty() {
                return ended;
            }
            changed.await;
        }
    }

    /// Forgets clients that the replicated state has released.
    pub fn released(&self, ended: &[u64]) {
        let mut inner = self.0.inner.lock();
        for number in ended {
            inner.ended.remove(number);
        }
    }
}

impl Client {
    /// Returns the client's number, starting at 1.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Returns a binding that ties a write to this client's lifetime.
    ///
    /// Returns `None` if [`BOUND_MAX`] other clients are unreleased. The write must then be
    /// refused.
    #[must_use]
    pub fn bind(&self) -> Option<Binding> {
        if !self.has_bound.load(Ordering::Relaxed) {
            let mut inner = self.registry.inner.lock();
            if inner.bound.len().saturating_add(inner.ended.len()) >= BOUND_MAX {
                return None;
            }
            inner.bound.insert(self.number);
            self.has_bound.store(true, Ordering::Relaxed);
        }
        Some(Binding::Client(self.number))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let mut inner = self.registry.inner.lock();
        if inner.bound.remove(&self.number) {
            inner.ended.insert(self.number);
            drop(inner);
            self.registry.changed.notify_one();
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("number", &self.number).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_has_bound_a_write_is_released() {
        let clients = Clients::default();
        let quiet = clients.enter();
        let one = clients.enter();
        let two = clients.enter();
        assert_eq!((one.bind(), two.bind()), (Some(Binding::Client(2)), Some(Binding::Client(3))));
        assert_eq!(one.bind(), Some(Binding::Client(2)));
        drop(quiet);
        assert!(timeout(Duration::from_secs(1), clients.ended(9)).await.is_err());
        assert!(clients.is_bound(2));
        drop(one);
        drop(two);
        assert!(!clients.is_bound(2));
        assert_eq!(clients.ended(1).await, [2]);
        assert_eq!(clients.ended(9).await, [2, 3], "until they are released");
        clients.released(&[2, 3]);
        assert!(timeout(Duration::from_secs(1), clients.ended(9)).await.is_err());
        assert_eq!(clients.enter().number(), 4);
    }
}
