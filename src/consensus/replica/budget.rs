//! Calculates how large a state a node can hold within its system's memory limits.
//!
//! `node/system.rs` reads the limits, and the leader knows how many nodes share a machine.
//! Invariant: the result depends on limits and never on free memory, so it changes only when a
//! member joins or leaves.

use serde::{Deserialize, Serialize};

/// The state gets a quarter of a process's memory. A snapshot's receiver holds two states, and its
/// sender may hold a log as large as the state. The rest is for buffers and the application.
const MEMORY_PER_STATE: u64 = 4;

/// A node's memory limits in bytes. A limit is `None` if the system does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Budget {
    /// The lowest per-process limit.
    pub(crate) process: Option<u64>,
    /// The lowest cgroup limit, and the maximum number of processes that share it.
    pub(crate) group: Option<(u64, u64)>,
    /// The machine's total memory.
    pub(crate) machine: Option<u64>,
    /// Memory reserved for the log.
    pub(crate) log: u64,
}

impl Budget {
    /// The largest state with `nodes` nodes on the machine, in whole MiB; `u64::MAX` if no limit is
    /// known.
    pub(crate) fn state_max(self, nodes: usize) -> u64 {
        // Round up to a power of two, so that most joins and leaves need no new log entry.
        let share = |bytes: u64, nodes: u64| bytes / nodes.max(1).next_power_of_two();
        let nodes = nodes as u64;
        let group = self.group.map(|(bytes, processes)| share(bytes, nodes.min(processes)));
        let machine = self.machine.map(|bytes| share(bytes, nodes));
        let Some(memory) = [self.process, group, machine].into_iter().flatten().min() else {
            return u64::MAX;
        };
        let state = (memory - self.log.min(memory / 2)) / MEMORY_PER_STATE;
        (state >> 20).max(1) << 20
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
}
