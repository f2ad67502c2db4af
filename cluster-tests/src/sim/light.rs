//! Adds light nodes and changes of role to a simulated cluster, and counts them.
//!
//! Seeds without light nodes use no randomness from this module.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::ids::NodeId;
use quorate::node::status::{State, Status};
use quorate_cluster::CopyMode;
use serde::{Deserialize, Serialize};

use super::setup::{Setup, odds};
use super::world::World;
use crate::harness::rng::Rng;

/// The smallest fleet that gets light nodes.
const FLEET_MIN: usize = 5;
/// The smallest fleet in which `copy=auto` gives light nodes.
const AUTO_FLEET_MIN: usize = 9;

/// Which nodes of a run have a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Light {
    /// The number of replicas, or `None` for `copy=auto`.
    pub replicas: Option<u16>,
    /// The hosts below this number bootstrap the cluster, and have the disks if there are any.
    pub founders: usize,
    /// How many of the last hosts have `copy=never`. In a fleet, this holds for each machine.
    pub never: usize,
    /// The percentage of processes that ask for a copy at a random time.
    pub pin_percent: usize,
}

impl Setup {
    /// Adds light nodes if the seed draws them, or if `is_forced`.
    #[must_use]
    pub fn with_light_nodes(mut self, is_forced: bool) -> Self {
        let rng = &mut Rng::new(Some(self.seed ^ 0x0011_6470));
        let is_drawn = match self.fleet {
            Some(_) => odds(rng, 60) && self.machines() >= FLEET_MIN,
            None => odds(rng, 80) && self.upgrade.is_none() && self.nodes > 2,
        };
        if !is_drawn && !is_forced {
            return self;
        }
        let pin_percent = rng.pick(&[0, 25, 50]).unwrap_or(0);
        if let Some(plan) = &mut self.fleet {
            let added = FLEET_MIN.div_ceil(plan.processes).saturating_sub(plan.machines);
            (plan.machines, plan.more) = (plan.machines + added, plan.more.saturating_sub(added));
            (self.nodes, self.spares) =
                (plan.machines * plan.processes, plan.more * plan.processes);
            let never = usize::from(plan.processes > 1 && odds(rng, 40));
            let replicas = rng.pick(&[3, 4]).filter(|_| self.nodes < AUTO_FLEET_MIN);
            self.light = Some(Light { replicas, founders: self.machines(), never, pin_percent });
            return self;
        }
        self.upgrade = None;
        // A node with a disk always has a copy, so only a spare can change its role there.
        let replicas = self.voters_target + u16::from(odds(rng, 50) || self.is_durable);
        let (founders, never) = (usize::from(self.voters_target), rng.below(3));
        self.nodes = usize::from(replicas) + 1 + usize::from(never == 0) + never;
        self.light = Some(Light { replicas: Some(replicas), founders, never, pin_percent });
        self
    }

    /// Returns `true` if host `number` may bootstrap the cluster.
    pub(super) fn is_founder(&self, number: usize) -> bool {
        self.light.is_none_or(|light| number < light.founders)
    }

    pub(super) fn has_disk(&self, number: usize) -> bool {
        self.is_durable && self.is_founder(number)
    }

    pub(super) fn copy_mode(&self, number: usize) -> CopyMode {
        let Some(light) = self.light else { return CopyMode::Always };
        let (index, count) =
            self.fleet.map_or((number, self.nodes), |it| (number % it.processes, it.processes));
        if (count - light.never..count).contains(&index) {
            return CopyMode::Never;
        }
        light.replicas.map_or(CopyMode::Auto, |count| CopyMode::Count(count.into()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Replica,
    Light { gateway: NodeId },
}

/// The role in which each node last served.
#[derive(Debug, Default)]
pub(super) struct Roles(BTreeMap<NodeId, Role>);

impl Roles {
    /// Records a node's role, and returns the name of the counter for its change, if any.
    pub(super) fn observe(&mut self, status: &Status, has_copy: bool) -> Option<&'static str> {
        if status.node.state != State::Ready {
            return None;
        }
        let role =
            if has_copy { Role::Replica } else { Role::Light { gateway: status.follow.source? } };
        match (self.0.insert(status.node.id, role), role) {
            (None | Some(Role::Replica), Role::Replica) => None,
            (None, Role::Light { .. }) => Some("light nodes"),
            (Some(Role::Light { .. }), Role::Replica) => Some("promotions"),
            (Some(Role::Replica), Role::Light { .. }) => Some("demotions"),
            (Some(before), Role::Light { .. }) => (before != role).then_some("changes of gateway"),
        }
    }
}

impl World {
    /// Decides whether and when a new process asks for a copy. Returns the time from which its
    /// clients may read locally, since a local read would ask for one too.
    pub(super) fn schedule_pin(&mut self, number: usize) -> Duration {
        (self.states[number].pin_at, self.states[number].is_pinned) = (None, false);
        let is_fixed = self.setup.has_disk(number) || self.hosts[number].copy == CopyMode::Never;
        let Some(light) = self.setup.light.filter(|_| !is_fixed) else { return Duration::ZERO };
        let end = self.setup.fault_phase();
        if self.now >= end || !odds(&mut self.rng, light.pin_percent) {
            return Duration::MAX;
        }
        let at = self.rng.between(self.now, end);
        self.states[number].pin_at = Some(at);
        at
    }

    /// Counts a node's change of role, and makes it ask for a copy when that is due.
    pub(super) fn track_role(&mut self, number: usize, status: &Status) {
        let has_copy = self.hosts[number].has_copy();
        if let Some(change) = self.roles.observe(status, has_copy) {
            let source = status.follow.source.and_then(|source| self.ctx.machine(source));
            self.log(format!("{change}: n{number}, which follows {source:?}"));
            self.count(change);
        }
        if self.states[number].pin_at.take_if(|at| *at <= self.now).is_some() {
            self.log(format!("n{number} asks for a copy"));
            self.states[number].is_pinned = true;
            self.hosts[number].spawn(|node| async move { _ = node.keep_copy() });
        }
    }

    /// Returns why the roles are not yet as the user has asked, or `None` if they are.
    pub(super) fn unsettled_roles(&self) -> Option<String> {
        let light = self.setup.light?;
        let (mut copies, mut eligible) = (0, 0);
        for host in self.hosts.iter().filter(|host| host.is_alive()) {
            let (number, is_eligible) = (host.number, host.copy != CopyMode::Never);
            if host.has_copy() && !is_eligible {
                return Some(format!("n{number} has a copy despite copy=never"));
            }
            let needs_copy = self.states[number].is_pinned
                || self.setup.has_disk(number)
                || is_eligible && self.setup.fleet.is_some_and(|plan| plan.continues);
            if needs_copy && !host.has_copy() {
                return Some(format!("n{number} needs a copy and has none"));
            }
            copies += u16::from(host.has_copy());
            eligible += u16::from(is_eligible);
        }
        let wanted = light.replicas.unwrap_or(self.setup.voters_target + 2).min(eligible);
        (copies < wanted).then(|| format!("{copies} replicas, expected {wanted}"))
    }

    /// Returns the applied index of every node with a copy.
    pub(super) fn applied_indexes(&self) -> impl Iterator<Item = u64> {
        let replicas = self.hosts.iter().filter(|host| host.has_copy());
        replicas.filter_map(|host| Some(host.status()?.raft.applied))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn about_half_of_the_seeds_get_light_nodes_and_the_others_stay_the_same() {
        let mut count = 0;
        for seed in 0..1_000 {
            let plain = Setup::from_seed(seed, Duration::from_secs(60));
            let drawn = plain.clone().with_light_nodes(false);
            assert!(drawn.light.is_some() || drawn == plain);
            assert!(plain.with_light_nodes(true).light.is_some());
            count += usize::from(drawn.light.is_some());
        }
        assert!((450..550).contains(&count), "{count}");
    }
}
