//! The kinds and targets of simulated faults.
//!
//! Scenario files and reports refer to them by their kebab-case names.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The targets are cut off from all other nodes.
    Isolate,
    /// The cluster is split into two halves.
    Halves,
    /// A third of the nodes is cut off from the rest.
    MinorityThird,
    /// Each node reaches only its neighbours in a ring, up to a quarter of the ring each way.
    MajoritiesRing,
    /// Two halves, with one node that reaches both.
    Bridge,
    /// Datagrams go one way only.
    OneWay,
    /// The targets are repeatedly cut off and reconnected.
    Flapping,
    /// Datagrams are lost.
    Loss,
    /// Datagrams are delayed.
    Delay,
    /// Datagrams are duplicated.
    Duplication,
    /// Datagrams are reordered.
    Reordering,
    /// Datagrams are corrupted.
    Corruption,
    /// Datagrams above a size limit are dropped.
    LongOnesVanish,
    /// The process is stopped and continued.
    Pause,
    /// The process is killed; its unsynced writes survive.
    Kill,
    /// The machine loses its power.
    PowerCut,
    /// The machine comes back without its data.
    Wipe,
    /// The machine comes back under another address.
    Move,
    /// Syncs fail.
    SyncError,
    /// The disk fails after some more writes.
    DiskError,
    /// The disk is full.
    DiskFull,
    /// A bit on the disk of a stopped machine flips.
    BitFlip,
    /// The wall clock is off.
    Skew,
    /// The wall clock jumps back and forth.
    Strobe,
    /// The monotonic clock is fast or slow.
    Rate,
    /// The node leaves gracefully, and a new process starts on its machine.
    Leave,
    /// Every node leaves and comes back, one after the other.
    Rolling,
    /// A node joins on a spare machine and later leaves.
    Join,
    /// The machine is paused together with its clocks, and datagrams to it are lost.
    Freeze,
    /// The node is killed, and starts with its disk on another machine. Its lock stays behind.
    Relocate,
    /// In a fleet: new machines start, as many as there are targets.
    ScaleUp,
    /// In a fleet: a machine's processes leave gracefully, and the machine is removed.
    ScaleDown,
    /// In a fleet: the process is killed, and another starts at its port.
    Crash,
    /// In a fleet: the machine loses all its processes, and boots again.
    Reboot,
    /// In a fleet: the machine loses all its processes, and never returns.
    Vanish,
    /// In a fleet: like `Vanish`, but a new machine starts in its place.
    Replace,
    /// In a fleet: the targets' machines are cut off from the others.
    Split,
}

impl Kind {
    /// Kinds that a seed enables with 50% probability each. The rest depend on the
    /// [`Setup`](super::setup::Setup).
    pub const ALL: [Self; 28] = [
        Self::Isolate,
        Self::Halves,
        Self::MinorityThird,
        Self::MajoritiesRing,
        Self::Bridge,
        Self::OneWay,
        Self::Flapping,
        Self::Loss,
        Self::Delay,
        Self::Duplication,
        Self::Reordering,
        Self::Corruption,
        Self::LongOnesVanish,
        Self::Pause,
        Self::Kill,
        Self::PowerCut,
        Self::Wipe,
        Self::Move,
        Self::SyncError,
        Self::DiskError,
        Self::DiskFull,
        Self::BitFlip,
        Self::Skew,
        Self::Strobe,
        Self::Rate,
        Self::Leave,
        Self::Rolling,
        Self::Join,
    ];

    /// Returns `true` if the fault applies only to nodes with a disk.
    #[must_use]
    pub const fn needs_disk(self) -> bool {
        matches!(
            self,
            Self::PowerCut
                | Self::Wipe
                | Self::SyncError
                | Self::DiskError
                | Self::DiskFull
                | Self::BitFlip
                | Self::Relocate
        )
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = serde_json::to_value(self).ok();
        f.write_str(name.as_ref().and_then(|name| name.as_str()).unwrap_or("?"))
    }
}

/// The nodes that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// The leader, or any node if there is none.
    Leader,
    /// A voter other than the leader.
    Follower,
    /// A node that does not vote, or any if there is none.
    Observer,
    /// Any node.
    One,
    /// The machine with this number.
    Machine(usize),
    /// The largest minority of the live nodes.
    Minority,
    /// The smallest majority of the live nodes.
    Majority,
    /// All live nodes.
    All,
    /// All voters. Used only by scenarios.
    Voters,
}

impl Target {
    /// The targets of random faults, with their weights.
    pub const WEIGHTS: [(usize, Self); 7] = [
        (35, Self::Leader),
        (15, Self::Follower),
        (5, Self::Observer),
        (20, Self::One),
        (10, Self::Minority),
        (8, Self::Majority),
        (7, Self::All),
    ];
}
