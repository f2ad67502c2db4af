//! The methods through which the node uses the cluster as a cache: evicting keys at the memory
//! limit, and tracking the keys that Redis clients have cached.
//!
//! `requests/eviction.rs` and `session/tracking.rs` do the work, and `node/redis_clients/cache.rs` has the tasks.
//! Invariant: only the functions that are `async` wait for other nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_data::command::eviction::{EvictionPolicy, UsedKey};
use quorate_data::keyspace::Keyspace;
use quorate_raft::session::tracking::Trackers;

use super::Consensus;

impl Consensus {
    pub fn trackers(&self) -> &Arc<Trackers> {
        &self.shared.replica.state.trackers
    }

    pub fn eviction_policy(&self) -> EvictionPolicy {
        self.shared.replica.state.with(Keyspace::eviction_policy)
    }

    /// Returns `true` if the configured policy evicts keys. Does not lock the state.
    pub fn is_eviction_enabled(&self) -> bool {
        self.shared.requests.is_eviction_enabled()
    }

    /// Returns `true` if a write at the memory limit would find a key to evict.
    pub fn is_evictable(&self) -> bool {
        self.figures().map_or_else(|| self.with_state(Keyspace::is_evictable), |it| it.is_evictable)
    }

    /// Returns the number of keys evicted by entries that this process has applied.
    pub fn evicted_keys(&self) -> u64 {
        self.shared.replica.state.evicted.load(Ordering::Relaxed)
    }

    /// Takes the keys that were read at this node since the last call.
    pub fn take_unreported(&self) -> Vec<UsedKey> {
        self.shared.replica.state.with(Keyspace::take_unreported)
    }

    /// On the leader, evicts some keys if the state is over its limit. Returns `true` if it did.
    pub async fn evict_beyond_limit(&self) -> bool {
        self.shared.requests.evict_beyond_limit().await
    }
}
