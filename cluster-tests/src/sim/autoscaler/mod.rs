//! A fleet under an autoscaler: identical machines come and go behind a lagging DNS name.
//!
//! Seeds without `--fleet` use no randomness from this module.

pub(super) mod convergence;
mod machines;
mod monitor;
mod players;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::machines::{Dns, Machine};
use self::monitor::Monitor;
use self::players::Markers;
use super::fault::{Kind, Target};
use super::scenario::Step;
use super::setup::{Setup, Times, Workload, odds, weighted};
use crate::harness::rng::Rng;

/// Maximum number of processes in a fleet.
const NODES_MAX: usize = 30;

/// The parameters of a fleet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Plan {
    /// Initial number of machines.
    pub machines: usize,
    /// Number of additional machines that the autoscaler may start.
    pub more: usize,
    /// How many processes each machine has.
    pub processes: usize,
    /// Delay before DNS reflects a change, in milliseconds.
    pub lag_ms: u64,
    /// Whether `lost_majority` is `continue`.
    pub continues: bool,
    /// Number of regions, assigned to machines round-robin.
    pub regions: usize,
    /// The round trip between two regions, in milliseconds.
    pub round_trip_ms: u64,
    /// For how long the first machine is cut off from the very start, in milliseconds.
    pub first_cut_ms: u64,
}

/// The state of the fleet. Empty in runs without one.
#[derive(Debug, Default)]
pub(super) struct Fleet {
    machines: Vec<Machine>,
    dns: Dns,
    markers: Markers,
    monitor: Monitor,
}

impl Plan {
    fn random(rng: &mut Rng) -> Self {
        let processes = weighted(rng, &[(55, 1), (35, 2), (10, 3)]).unwrap_or(1);
        let sizes = [(30, 4), (40, 6), (22, 9), (6, 16), (2, NODES_MAX)];
        let max_machines = (weighted(rng, &sizes).unwrap_or(6) / processes).max(2);
        let machines = 1 + rng.below(max_machines);
        let (regions, round_trip_ms) =
            weighted(rng, &[(70, (1, 0)), (8, (2, 20)), (12, (2, 80)), (10, (3, 200))])
                .unwrap_or((1, 0));
        Self {
            machines,
            more: max_machines - machines,
            processes,
            lag_ms: rng.pick(&[0, 1_000, 1_000, 5_000, 10_000]).unwrap_or(0),
            continues: odds(rng, 50),
            regions,
            round_trip_ms,
            first_cut_ms: weighted(rng, &[(70, 0), (12, 3_000), (18, 16_000)]).unwrap_or(0),
        }
    }

    /// Returns the partition at the start of the run, if any.
    pub(super) fn first_cut(&self) -> Option<Step> {
        let length = Duration::from_millis(self.first_cut_ms).as_secs_f64();
        let (fault, target) = (Kind::Split, Target::Machine(0));
        (self.first_cut_ms > 0).then_some(Step { at: 0.0, length, fault, target })
    }
}

impl Setup {
    /// Converts the setup to a fleet with default timings. Without `plan`, the seed decides.
    #[must_use]
    pub fn into_fleet(mut self, plan: Option<Plan>) -> Self {
        let mut rng = Rng::new(Some(self.seed ^ 0x000f_1ee7));
        let random_plan = Plan::random(&mut rng);
        let mut plan = plan.unwrap_or(random_plan);
        (plan.processes, plan.regions) = (plan.processes.max(1), plan.regions.max(1));
        (self.nodes, self.spares) = (plan.machines * plan.processes, plan.more * plan.processes);
        (self.is_durable, self.is_one_machine, self.has_leader_lease) = (false, false, true);
        (self.has_jobs, self.has_rushes, self.upgrade) = (false, false, None);
        (self.has_newer_commands, self.eviction) = (false, None);
        (self.voters_target, self.clients, self.rate, self.patience) = (3, 1, 15, 3_000);
        self.times = Times {
            heartbeat: 50,
            election_min: 200,
            election_max: 400,
            session: 2_000,
            replace_after: 10_000,
        };
        let other = rng.pick(&[Workload::Set, Workload::Hash, Workload::List]);
        self.workloads = [Workload::Register].into_iter().chain(other).collect();
        self.faults = vec![Kind::ScaleUp, Kind::ScaleDown];
        if odds(&mut rng, 90) {
            let common = [Kind::Crash, Kind::Reboot, Kind::Vanish, Kind::Replace, Kind::Split];
            self.faults.extend(common.into_iter().filter(|_| odds(&mut rng, 60)));
            let rare = [Kind::Bridge, Kind::OneWay, Kind::Flapping, Kind::Pause];
            self.faults.extend(rare.into_iter().filter(|_| odds(&mut rng, 12)));
        }
        self.fault_every = rng.pick(&[1_500, 3_000, 6_000]).unwrap_or(3_000);
        self.fleet = Some(plan);
        self
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn fleets_have_one_to_thirty_nodes() {
        let draw = |seed| Setup::from_seed(seed, Duration::from_secs(60)).into_fleet(None);
        let sizes: BTreeSet<_> =
            (0..2_000).map(draw).flat_map(|it| [it.nodes, it.machines()]).collect();
        assert_eq!((sizes.first(), sizes.last()), (Some(&1), Some(&NODES_MAX)));
    }
}
