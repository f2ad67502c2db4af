//! Calculates how large a state a node can hold within its system's memory limits.
//!
//! `node/monitoring/system.rs` reads the limits, and the leader knows how many nodes share a machine.
//! Invariant: the result depends on limits and never on free memory, so it changes only when a
//! member joins or leaves.

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

/// The state gets a quarter of a process's memory. A snapshot's receiver holds two states, and its
/// sender may hold a log as large as the state. The rest is for buffers and the application.
const MEMORY_PER_STATE: u64 = 4;

/// Adds an eighth, to allow for new writes and small memory differences between machines.
pub(crate) const fn with_headroom(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 8)
}

/// The state's size and limit in bytes, as reported to a joining node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    pub(crate) used: u64,
    /// The largest state that the members have memory for.
    pub(crate) capacity: u64,
}

/// A node's memory limits in bytes. A limit is `None` if the system does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// The lowest per-process limit.
    pub process: Option<u64>,
    /// Whether that limit is PM2's. It only explains errors, so other nodes are not told.
    #[serde(skip)]
    pub is_of_pm2: bool,
    /// The lowest cgroup limit, and the maximum number of processes that share it.
    pub group: Option<(u64, u64)>,
    pub machine: Option<u64>,
    /// Memory reserved for the log.
    pub log: u64,
}

impl Budget {
    /// Returns the state limit for one of `nodes` on this machine, rounded down to a MiB, or
    /// `u64::MAX` if no memory limit is known.
    pub fn state_max(self, nodes: usize) -> u64 {
        let Some((memory, _)) = self.lowest(nodes) else { return u64::MAX };
        let state = (memory - self.log.min(memory / 2)) / MEMORY_PER_STATE;
        (state >> 20).max(1) << 20
    }

    /// Returns the memory of one of `nodes` on this machine, and the limit that it comes from.
    pub fn lowest(self, nodes: usize) -> Option<(u64, &'static str)> {
        // Round up to a power of two, so that most joins and leaves need no new log entry.
        let share = |bytes: u64, nodes: u64| bytes / nodes.max(1).next_power_of_two();
        let nodes = nodes as u64;
        let group = self.group.map(|(bytes, processes)| share(bytes, nodes.min(processes)));
        let machine = self.machine.map(|bytes| share(bytes, nodes));
        let limits = [
            (self.process, if self.is_of_pm2 { "PM2's max_memory_restart" } else { "ulimit" }),
            (group, "its container or service, shared by the nodes in it"),
            (machine, "its machine, shared by the nodes on it"),
        ];
        limits.into_iter().filter_map(|(bytes, origin)| Some((bytes?, origin))).min()
    }

    /// Fails if a newcomer, as one of `nodes` on its machine, cannot hold the state.
    ///
    /// Lenient, so that a full state cannot block a rolling deploy: a node with as much memory as
    /// the members always passes, even while the number of processes on its machine is doubled.
    pub fn check(self, nodes: usize, demand: Demand) -> Result<(), String> {
        if with_headroom(self.state_max(nodes.div_ceil(2))) >= demand.used.min(demand.capacity) {
            return Ok(());
        }
        let used = ByteSize(demand.used);
        let own = ByteSize(self.state_max(nodes));
        Err(format!(
            "the cluster's state has {used}, but this process has memory for a state of {own}; give it more memory, or delete keys"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_state_gets_a_quarter_of_the_lowest_limit_minus_the_log() {
        let machine = Budget { machine: Some(8256 * MIB), log: 64 * MIB, ..Budget::default() };
        let mib = |budget: Budget, nodes| budget.state_max(nodes) / MIB;
        assert_eq!([1, 2, 3, 4, 5].map(|nodes| mib(machine, nodes)), [2048, 1016, 500, 500, 242]);
        assert_eq!(mib(Budget { process: Some(464 * MIB), ..machine }, 4), 100);
        // One container per node, then one container for all nodes.
        assert_eq!(mib(Budget { group: Some((1088 * MIB, 1)), ..machine }, 4), 256);
        assert_eq!(mib(Budget { group: Some((1088 * MIB, 9)), ..machine }, 4), 52);
        assert_eq!(mib(Budget { process: Some(64 * MIB), ..machine }, 0), 8);
        assert_eq!(mib(Budget { process: Some(0), ..machine }, 1), 1);
        assert_eq!(Budget::default().state_max(1), u64::MAX);
    }

    #[test]
    fn a_deploy_may_double_the_processes_of_a_full_machine() {
        let machine = Budget { machine: Some(8256 * MIB), log: 64 * MIB, ..Budget::default() };
        let full = Demand { used: 650 * MIB, capacity: machine.state_max(4) };
        assert_eq!([4, 8, 9].map(|nodes| machine.check(nodes, full).is_ok()), [true, true, false]);
    }
}
