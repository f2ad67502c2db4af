//! Works out what this node proposes to its cluster: the settings that all nodes must share, how
//! much data it can hold, and the newest version of the data formats that it supports (its *feature
//! level*).
//!
//! The proposal comes from the node's configuration, and `cluster` keeps what the nodes agree on.
//! Invariant: [`Node::config`](crate::node::Node::config) stays as it was given, and
//! [`Node::settings`](crate::node::Node::settings) has the values in effect.

use quorate_cluster::{CopyMode, FleetPolicy, LocalSettings};
use quorate_data::command::Level;
use quorate_data::command::cluster::Capacity;

use crate::node::Config;
use crate::node::config::{FRAME_MARGIN, LostMajority};
use crate::node::monitoring::system;

/// Returns the settings, capacity and feature level that this node offers its cluster.
pub(in crate::node) fn local_offer(
    config: &Config,
    is_simulated: bool,
    copy: CopyMode,
) -> LocalSettings {
    let cluster = &config.cluster;
    let frames = &config.transport.frame_max;
    let frame = frames.append.min(frames.forward).min(frames.snapshot).min(frames.follow);
    let log = config.consensus.snapshot_log_bytes.as_u64();
    // A simulation must not depend on the machine that runs it.
    let budget = if is_simulated { Default::default() } else { system::budget(log) };
    let continues = cluster.lost_majority == LostMajority::Continue;
    // Any node may be the last survivor, and it can only continue from a copy.
    let copy = if continues && copy != CopyMode::Never { CopyMode::Always } else { copy };
    LocalSettings {
        configured: cluster.shared(),
        capacity: Capacity {
            value_max: frame.as_u64().saturating_sub(FRAME_MARGIN.as_u64()),
            state_max: budget.state_max(1),
        },
        budget,
        supported: cluster.supported_level(),
        allowed: cluster.feature_level_max.map_or(Level::NEWEST, Level::new),
        level_wait: cluster.feature_level_wait,
        policy: FleetPolicy {
            copy,
            may_vote: config.node.vote,
            is_fleet: cluster.is_fleet(),
            grows_to_five: cluster.is_fleet() && cluster.voters_max == 5,
            continue_after: continues.then_some(cluster.lost_majority_after),
        },
    }
}
