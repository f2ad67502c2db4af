//! Plans with light nodes, and the steps that choose processes by their role.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate::node::Event;
use quorate::node::status::State;
use quorate_disk::log::Survival;

use super::checker::Holder;
use super::machines::{Fleet, SLOTS};
use super::plan::{Plan, Step};
use super::pods;
use super::steps::{POLL_INTERVAL, SETTLE_TIMEOUT};
use crate::harness::failure::{Outcome, ensure};
use crate::harness::rng::Rng;
use crate::sim::light::Roles;
use crate::sim::setup::odds;

/// The most replicas that `copy=auto` keeps in a large fleet: five voters and two spares.
const AUTO_REPLICAS_MAX: usize = 7;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The layout of a fleet with light nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Light {
    /// How many processes each machine runs.
    pub(super) processes: usize,
    /// The number of replicas, or `None` for `copy=auto`.
    replicas: Option<usize>,
    /// Whether the last process of each machine has `copy=never`.
    has_never: bool,
}

/// A step that depends on the roles of the processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoleStep {
    /// Requires that the fleet gives up its surplus copies, and notes the machines without one.
    AwaitLight,
    /// Makes a random light node ask for a copy.
    KeepCopy,
    /// Asks all replicas to leave at once.
    StopReplicas,
    /// Kills all replicas at once.
    KillReplicas,
    /// Cuts off the machines that had no copy.
    CutLightMachines,
    /// Starts the machines that had no copy.
    StartLightMachines,
    /// Starts all processes that have ended.
    Refill,
    /// Requires that the nodes have only ever served in one formation.
    ExpectOneFormation,
    /// Requires that all voters are running.
    ExpectLivingVoters,
    /// Requires that no running node has ever lost its session.
    ExpectSessionsKept,
}

/// What has happened to the roles, formations and sessions of a fleet.
#[derive(Debug, Default)]
pub(super) struct RoleLog {
    pub(super) counts: BTreeMap<String, u64>,
    roles: Roles,
    light_machines: Vec<usize>,
    formations: BTreeSet<String>,
    lost_sessions: Arc<AtomicU64>,
}

/// Returns the plans with their names.
pub(super) fn named() -> Vec<(&'static str, Plan)> {
    use RoleStep::{
        AwaitLight, CutLightMachines, ExpectLivingVoters, ExpectOneFormation, ExpectSessionsKept,
        KillReplicas, Refill, StartLightMachines, StopReplicas,
    };
    use Step::{AwaitVotes, Heal, Kill, Load, Role, Settle, Start, Stop, Wait};

    let fleet = |machines, processes, replicas| {
        let light = Some(Light { processes, replicas, has_never: false });
        let start =
            [Start((0..machines).collect()), Settle, AwaitVotes, Wait(5_000), Role(AwaitLight)];
        Plan { light, ..Plan::new(machines) }.then(start)
    };
    let undisturbed = || [Settle, Role(ExpectOneFormation), Role(ExpectSessionsKept)];
    let full_stop = |end: fn(Vec<usize>) -> Step| {
        fleet(5, 2, Some(3))
            .then([Load, end((0..5).collect())])
            .then([Role(StartLightMachines), Wait(15_000)])
            .then([Role(Refill)])
    };
    let mut plans = vec![
        (
            "all-replicas-leave",
            fleet(4, 2, Some(3))
                .then([Load, Role(StopReplicas), Role(ExpectLivingVoters), Wait(7_000)])
                .then(undisturbed()),
        ),
        // With four processes, each machine keeps a light node.
        ("all-replicas-die", fleet(3, 4, Some(3)).then([Load, Role(KillReplicas), Settle])),
        (
            "cut-outlasts-keep-state",
            Plan { keep_state_secs: Some(10), ..fleet(6, 1, Some(3)) }
                .then([Role(CutLightMachines), Wait(40_000)])
                .then([Heal, Settle, Role(ExpectOneFormation)]),
        ),
        ("light-machines-first-after-a-stop", full_stop(Stop)),
        ("light-machines-first-after-a-kill", full_stop(Kill)),
        ("cold-start-of-thirty", fleet(6, 5, None).then(undisturbed())),
    ];
    plans.extend(pods::named());
    plans
}

impl Light {
    /// Returns the layout with one process on each machine.
    pub(super) const fn one_process(replicas: Option<usize>) -> Self {
        Self { processes: 1, replicas, has_never: false }
    }
}

impl Plan {
    /// Adds processes until some are light, and a random change of roles once the fleet has formed.
    pub(super) fn with_light_nodes(mut self, rng: &mut Rng) -> Self {
        let formed = self.steps.iter().position(|step| *step == Step::Write).unwrap_or(0);
        let started =
            |step: &Step| if let Step::Start(machines) = step { machines.len() } else { 0 };
        let machines: usize = self.steps[..formed].iter().map(started).sum();
        let processes = if machines > 5 { 1 } else { 6_usize.div_ceil(machines.max(1)) };
        let has_never = processes > 2 && odds(rng, 40);
        self.light = Some(Light { processes, replicas: Some(3 + rng.below(2)), has_never });
        let mut steps = vec![Step::Role(RoleStep::AwaitLight), Step::Write];
        let changes = [RoleStep::KeepCopy, RoleStep::StopReplicas, RoleStep::KillReplicas];
        if let Some(change) = rng.pick(&changes).filter(|_| odds(rng, 60)) {
            let wait = Step::Wait(rng.pick(&[0, 500, 5_000]).unwrap_or(0));
            steps.extend([Step::Load, Step::Role(change), wait, Step::Write]);
            steps.extend([Step::Role(RoleStep::Refill), Step::Settle, Step::AwaitVotes]);
        }
        self.steps.splice(formed..formed, steps);
        self
    }

    pub(super) fn never_has_copy(&self, process: usize) -> bool {
        self.light.is_some_and(|it| it.has_never && process % SLOTS + 1 == it.processes)
    }

    /// Returns the value of the URL option `copy` for a process.
    pub(super) fn copy_option(&self, process: usize) -> String {
        match self.light {
            _ if self.never_has_copy(process) => "never".to_owned(),
            Some(Light { replicas: Some(count), .. }) => count.to_string(),
            None if self.is_full_mesh => "always".to_owned(),
            _ => "auto".to_owned(),
        }
    }
}

impl Fleet {
    fn replicas(&self) -> Vec<usize> {
        self.running().filter(|it| self.hosts[it].has_copy()).collect()
    }

    pub(super) fn perform_role_step(&mut self, step: RoleStep) -> Outcome {
        let (replicas, light_machines) = (self.replicas(), self.role_log.light_machines.clone());
        match step {
            RoleStep::AwaitLight => self.await_light(),
            RoleStep::KeepCopy => {
                let light: Vec<_> = self.running().filter(|it| !replicas.contains(it)).collect();
                if let Some(process) = self.rng.pick(&light) {
                    self.hosts[&process].spawn(|node| async move { _ = node.keep_copy() });
                }
                Ok(())
            }
            RoleStep::StopReplicas => self.stop(&replicas),
            RoleStep::KillReplicas => {
                replicas.into_iter().try_for_each(|it| self.kill(it, Survival::Everything))
            }
            RoleStep::CutLightMachines => self.perform(&Step::Cut(light_machines)),
            RoleStep::StartLightMachines => self.perform(&Step::Start(light_machines)),
            RoleStep::Refill => {
                let present = self.present.borrow().iter().copied().collect();
                self.perform(&Step::Start(present))
            }
            RoleStep::ExpectLivingVoters => {
                let all: Vec<_> = self.hosts.values().filter_map(|host| host.status()).collect();
                let leader = all.iter().find(|it| it.raft.leader == Some(it.node.id));
                let mut voters = leader.into_iter().flat_map(|it| &it.voters);
                let gone = voters.find(|id| all.iter().all(|it| it.node.id != **id));
                ensure(gone.is_none(), || format!("{gone:?} has left and still votes"))
            }
            RoleStep::ExpectOneFormation => {
                let formations = &self.role_log.formations;
                ensure(formations.len() == 1, || format!("nodes have served in {formations:?}"))
            }
            RoleStep::ExpectSessionsKept => {
                let lost = self.role_log.lost_sessions.load(Ordering::Relaxed);
                ensure(lost == 0, || format!("living nodes have lost {lost} sessions"))
            }
        }
    }

    /// Returns `true` if a process has a data folder or votes, whatever number `copy` asks for.
    fn needs_copy(&self, process: usize) -> bool {
        self.plan.has_disk(process) || self.votes(process)
    }

    pub(super) fn votes(&self, process: usize) -> bool {
        self.hosts[&process].status().is_some_and(|it| it.voters.contains(&it.node.id))
    }

    fn await_light(&mut self) -> Outcome {
        let wanted = self.plan.light.and_then(|it| it.replicas).unwrap_or(AUTO_REPLICAS_MAX);
        let is_done = |fleet: &Self| {
            let replicas = fleet.replicas();
            replicas.len() <= wanted || replicas.iter().all(|it| fleet.needs_copy(*it))
        };
        let is_done = self.wait_until(SETTLE_TIMEOUT, POLL_INTERVAL, is_done)?;
        let replicas = self.replicas();
        ensure(is_done, || format!("more than {wanted} replicas: {}", self.describe()))?;
        let is_light = |machine: &usize| replicas.iter().all(|it| it / SLOTS != *machine);
        self.role_log.light_machines =
            self.present.borrow().iter().copied().filter(is_light).collect();
        Ok(())
    }

    /// Counts the sessions that a new process loses before it leaves.
    pub(super) fn count_lost_sessions(&self, process: usize) {
        let host = &self.hosts[&process];
        let (lost, leaving) = (Arc::clone(&self.role_log.lost_sessions), host.leaving_flag());
        host.spawn(|node| async move {
            let mut events = node.events();
            while let Some(event) = events.next().await {
                if matches!(event, Event::SessionLost { .. }) && !leaving.load(Ordering::Relaxed) {
                    lost.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
    }

    /// Samples the roles and formations. Called on every tick.
    pub(super) fn track_roles(&mut self) {
        let is_due = self.now.as_millis().is_multiple_of(SAMPLE_INTERVAL.as_millis());
        if self.plan.light.is_none() || !is_due {
            return;
        }
        for host in self.hosts.values() {
            let Some(status) = host.status() else { continue };
            if let Some(change) = self.role_log.roles.observe(&status, host.has_copy()) {
                *self.role_log.counts.entry(change.to_owned()).or_default() += 1;
                if !host.has_copy() {
                    self.checker.lock().destroy(Holder::Process(host.number));
                }
            }
            if status.node.state == State::Ready {
                self.role_log.formations.extend(status.cluster.formation);
            }
        }
    }
}
