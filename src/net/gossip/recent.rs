//! A bounded set of addresses that expire without a timer.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_base::ordered::{OrdMap, OrdSet};
use tokio::time::Instant;

const ADDRESSES_MAX: usize = 1_024;

#[derive(Debug)]
pub(super) struct Recent {
    lifetime: Duration,
    last_seen: OrdMap<SocketAddr, Instant>,
}

impl Recent {
    pub(super) const fn new(lifetime: Duration) -> Self {
        Self { lifetime, last_seen: OrdMap::new() }
    }

    /// Adds or refreshes `address`. A full set drops another one.
    pub(super) fn insert(&mut self, address: SocketAddr) {
        if self.last_seen.len() >= ADDRESSES_MAX && !self.last_seen.contains_key(&address) {
            self.last_seen.pop_last();
        }
        self.last_seen.insert(address, Instant::now());
    }

    pub(super) fn remove(&mut self, address: SocketAddr) {
        self.last_seen.remove(&address);
    }

    pub(super) fn clear(&mut self) {
        self.last_seen.clear();
    }

    pub(super) fn addresses(&mut self) -> OrdSet<SocketAddr> {
        let now = Instant::now();
        self.last_seen.retain(|_, at| now - *at < self.lifetime);
        self.last_seen.keys().copied().collect()
    }
}
