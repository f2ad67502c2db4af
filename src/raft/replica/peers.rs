//! Unreplicated data about peers: their gossiped traits and their round-trip times.
//!
//! Invariant: round-trip times have hysteresis, so that load changes neither the voters nor the
//! election timeouts.
//!
//! A node keeps two figures for each peer. The *round trip* is the shortest of the last 10 s, and
//! Raft's timeouts follow it (`src/cluster/recovery/retiming.rs`). The *distance* is the shortest
//! round trip that the link has ever had, so load does not change it. Two nodes are in the
//! same *region* if their distance is at most 25 ms. Distances decide where votes and observers go:
//!
//! - Each node gossips the distance within which it reaches half of the fleet. A node whose figure
//!   is more than 25 ms above the best is the last to get a vote, and hands over if it leads. Next,
//!   votes stay in the leader's region. Only then are they spread over zones and hosts
//!   (`src/cluster/voters/plan`).
//! - An observer prefers to follow a voter in its region. In a region without one, the observer
//!   with the lowest id follows a voter, and relays the log to the others (`src/raft/observers`).

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_net::transport::RoundTrips;

pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The round-trip time is the minimum of this many samples.
const WINDOW_LEN: usize = 20;
/// Number of sampling rounds after which a disconnected node is forgotten.
const MISSED_MAX: u32 = 120;
/// A longer round trip is more likely due to load than to distance.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(300);
/// Nodes with a longer round trip are in different regions.
pub const REGION_RTT_MAX: Duration = Duration::from_millis(25);

/// Properties that a node advertises by gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTraits {
    pub is_durable: bool,
    pub may_vote: bool,
    /// Whether the node's game cannot serve yet.
    pub is_starting: bool,
    /// The boot id of the node's machine.
    pub boot: Option<u64>,
    /// The same as `boot`, but `None` if the operator has named the node's host.
    pub machine: Option<u64>,
    /// A hash that the containers of one deploy share, if their platform names it.
    pub deployment: Option<u64>,
    /// The node's median round-trip time to the fleet.
    pub distance: Duration,
}

/// Round-trip statistics for one peer.
#[derive(Debug)]
struct PeerPath {
    samples: VecDeque<Duration>,
    round_trip: Duration,
    /// The link's minimum round-trip time, which load does not affect.
    distance: Duration,
    is_measured: bool,
    /// Consecutive sampling rounds without a link.
    missed: u32,
}

/// Keeps `known` unless `measured` differs by more than a quarter, and by more than 3 ms.
pub fn with_hysteresis(known: Duration, measured: Duration) -> Duration {
    let has_changed = known.abs_diff(measured) > (known / 4).max(Duration::from_millis(3));
    if has_changed { measured } else { known }
}

#[derive(Debug, Default)]
pub struct Peers {
    traits: Mutex<OrdMap<NodeId, NodeTraits>>,
    /// The [`NodeTraits::machine`] of nodes outside gossip.
    claimed_machines: Mutex<OrdMap<NodeId, u64>>,
    fleet_size: AtomicUsize,
    /// Whether a member has a data folder and can take a vote.
    has_data_folders: AtomicBool,
    paths: Mutex<OrdMap<NodeId, PeerPath>>,
}

impl Peers {
    /// Updates the traits from gossip. Keeps those of members, as gossip drops dead ones.
    pub fn update_traits(
        &self,
        gossiped: OrdMap<NodeId, NodeTraits>,
        is_member: impl Fn(NodeId) -> bool,
        voters: &BTreeSet<NodeId>,
    ) {
        let mut traits = self.traits.lock();
        traits.retain(|node, _| is_member(*node));
        traits.extend(gossiped);
        let has_data_folders = traits.iter().any(|(node, it)| {
            let can_vote = is_member(*node) && !it.is_starting || voters.contains(node);
            it.is_durable && it.may_vote && can_vote
        });
        self.has_data_folders.store(has_data_folders, Ordering::Relaxed);
    }

    pub fn traits(&self, node: NodeId) -> Option<NodeTraits> {
        self.traits.lock().get(&node).copied()
    }

    pub fn set_claimed_machines(&self, machines: OrdMap<NodeId, u64>) {
        *self.claimed_machines.lock() = machines;
    }

    /// Returns the [`NodeTraits::machine`] of any node, light or not.
    pub fn machine(&self, node: NodeId) -> Option<u64> {
        let gossiped = self.traits(node).and_then(|traits| traits.machine);
        gossiped.or_else(|| self.claimed_machines.lock().get(&node).copied())
    }

    /// Returns `true` if [`Self::machine`] differs between some two nodes.
    pub fn has_several_machines(&self) -> bool {
        let traits = self.traits.lock();
        let claimed = self.claimed_machines.lock();
        let mut all = traits.values().filter_map(|it| it.machine).chain(claimed.values().copied());
        all.next().is_some_and(|first| all.any(|other| other != first))
    }

    /// Returns the number of nodes that gossip shows alive.
    pub(crate) fn fleet_size(&self) -> usize {
        self.fleet_size.load(Ordering::Relaxed)
    }

    pub fn set_fleet_size(&self, size: usize) {
        self.fleet_size.store(size, Ordering::Relaxed);
    }

    /// Returns `true` if `node` may get a vote. While any member has a data folder, only such
    /// nodes may, so that each acknowledged write is on disk.
    pub fn may_vote(&self, node: NodeId) -> bool {
        let needs_disk = self.has_data_folders.load(Ordering::Relaxed);
        self.traits(node).map_or(!needs_disk, |it| it.may_vote && (it.is_durable || !needs_disk))
    }

    pub fn sample(&self, links: Vec<(NodeId, RoundTrips)>) {
        let mut paths = self.paths.lock();
        paths.retain(|_, path| {
            path.missed = path.missed.saturating_add(1);
            path.missed < MISSED_MAX
        });
        for (node, RoundTrips { shortest, smoothed, is_loaded }) in links {
            let fresh = PeerPath {
                samples: VecDeque::new(),
                round_trip: Duration::ZERO,
                distance: Duration::ZERO,
                is_measured: false,
                missed: 0,
            };
            let path = paths.entry(node).or_insert(fresh);
            path.missed = 0;
            if path.samples.len() == WINDOW_LEN {
                path.samples.pop_front();
            }
            // Under load, only a steady and plausible round trip says something about the distance.
            let is_steady = shortest <= ROUND_TRIP_MAX && smoothed <= shortest * 5 / 4;
            let is_trusted = !is_loaded || is_steady;
            path.samples.push_back(if is_trusted { smoothed } else { path.round_trip });
            let measured = match path.samples.len() {
                // The handshake inflates a link's first sample.
                0 | 1 => continue,
                WINDOW_LEN => path.samples.iter().copied().min().unwrap_or(shortest),
                // On a new link under load, even the minimum may be inflated.
                _ if shortest > if is_loaded { REGION_RTT_MAX } else { ROUND_TRIP_MAX } => continue,
                _ => shortest,
            };
            path.round_trip = with_hysteresis(path.round_trip, measured);
            if !is_loaded || shortest <= path.round_trip.max(REGION_RTT_MAX) {
                path.is_measured = true;
                path.distance = with_hysteresis(path.distance, shortest);
            }
        }
    }

    /// The round trip to a node; zero while it is not known.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.paths.lock().get(&node).map_or(Duration::ZERO, |path| path.round_trip)
    }

    /// Returns the minimum round-trip time to `node`, or zero if unknown.
    pub fn distance(&self, node: NodeId) -> Duration {
        self.paths.lock().get(&node).map_or(Duration::ZERO, |path| path.distance)
    }

    /// Returns the longest round-trip time, including links too new for [`Self::round_trip`].
    pub fn farthest(&self) -> Duration {
        let paths = self.paths.lock();
        paths
            .values()
            .filter_map(|path| path.samples.iter().min())
            .max()
            .copied()
            .unwrap_or_default()
    }

    /// Returns `true` if `node` is known to be in another region.
    pub fn is_far(&self, node: NodeId) -> bool {
        self.distance(node) > REGION_RTT_MAX
    }

    /// Returns `true` if `node` is known to be in this region.
    pub fn is_close(&self, node: NodeId) -> bool {
        self.paths
            .lock()
            .get(&node)
            .is_some_and(|it| it.is_measured && it.distance <= REGION_RTT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_trip_follows_the_distance_and_not_a_burst() {
        let peers = Peers::default();
        let node = NodeId::from_random(1);
        let millis = Duration::from_millis;
        let is_loaded = std::cell::Cell::new(false);
        let sample = |count, smoothed| {
            let shortest = millis(10);
            let smoothed = millis(smoothed);
            let times = RoundTrips { shortest, smoothed, is_loaded: is_loaded.get() };
            (0..count).for_each(|_| peers.sample(vec![(node, times)]));
            peers.round_trip(node)
        };
        assert_eq!(sample(2, 300), millis(10));
        assert_eq!(sample(WINDOW_LEN, 12), millis(10));
        assert_eq!(sample(WINDOW_LEN - 1, 80), millis(10));
        assert_eq!(sample(1, 80), millis(80));
        assert!(peers.is_close(node), "a slow machine is not in another region");
        assert_eq!(sample(1, 10), millis(10));
        is_loaded.set(true);
        assert_eq!(sample(WINDOW_LEN * 3, 300), millis(10), "load is no distance");
        (0..MISSED_MAX).for_each(|_| peers.sample(Vec::new()));
        assert!(!peers.is_close(node));
    }
}
