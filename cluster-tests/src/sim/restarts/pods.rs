//! Fleets of pods: a large state, a supervisor with a grace period, and folders that vanish.
//!
//! A large state is a small one on slow links. The state, the links and the limit of the log all
//! have the same scale, so a copy takes as long as it would at 10 MB/s, and costs little.

use std::num::NonZeroU32;
use std::time::Duration;

use quorate_net::transport::Link;

use super::clients::Work;
use super::light::{Light, RoleStep};
use super::machines::{Fleet, SLOTS, TICK};
use super::plan::{Plan, Step};
use crate::harness::failure::{Outcome, ensure};
use crate::harness::rng::Rng;
use crate::sim::setup::{odds, weighted};

/// The bytes that stand for one megabyte. 1 GB must stay below 8 MiB: from there on, nodes measure
/// their links with a backup, whose thread waits for a task, which `threads.rs` does not allow.
pub(super) const BYTES_PER_MEGABYTE: usize = 8_000;
/// The default of `consensus.snapshot_log_bytes` at that scale. With the real one, the whole state
/// would stay in the log, and no node would get a snapshot.
pub(super) const LOG_BYTES: u64 = 64 * BYTES_PER_MEGABYTE as u64;
const MEGABYTES_PER_SECOND: u32 = 10;
/// The grace period that a small state needs.
const GRACE_MIN: Duration = Duration::from_secs(30);
/// How many times as long as one copy a hand-over may take. Copies can share a link, or follow
/// each other.
const COPIES_PER_HAND_OVER: u32 = 3;
/// Long enough to end a session.
const CUT_BEFORE_SIGNAL: Duration = Duration::from_secs(8);
/// Longer than any timeout of a link, or the record of a leave.
const CUT_AFTER_SIGNAL: Duration = Duration::from_secs(70);

/// What a supervisor does to pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PodStep {
    /// Writes this many megabytes. From then on, a copy takes as long as it would at that size.
    Grow(u32),
    /// Asks the pods to leave, kills them after this many seconds, and removes their folders.
    Retire(Vec<usize>, u64),
    /// Retires all pods but this many, and spares those that hold the least.
    ScaleDown(usize, u64),
    /// Like `ScaleDown`, but the pods that stay are cut off from before the signal until long after.
    ScaleDownDuringCut(usize, u64),
    /// Removes the pods of all replicas without a signal.
    RemoveReplicas,
    /// Removes the pods of the real machine that has the most votes.
    LoseBusiestKernel,
}

/// Returns a formed fleet of `count` pods on three real machines, with room for `spare` more.
fn fleet(count: usize, spare: usize, replicas: Option<usize>) -> Plan {
    let light = Some(Light::one_process(replicas));
    let plan = Plan { uses_dns: true, kernels: Some(3), light, ..Plan::new(count + spare) };
    let start = Step::Start((0..count).collect());
    let mut plan = plan.then([start, Step::Settle, Step::AwaitVotes, Step::Wait(5_000)]);
    plan.steps
        .extend((count > 10 || replicas.is_some()).then_some(Step::Role(RoleStep::AwaitLight)));
    plan
}

/// Starts the pods `new`, and retires `old` once they are ready.
fn swap(plan: Plan, old: Vec<usize>, new: Vec<usize>, grace: u64) -> Plan {
    plan.then([Step::Start(new), Step::Settle]).then([Step::Pod(PodStep::Retire(old, grace))])
}

/// Returns the plans with their names.
pub(super) fn named() -> [(&'static str, Plan); 9] {
    use PodStep::{Grow, LoseBusiestKernel, RemoveReplicas, ScaleDown, ScaleDownDuringCut};
    use Step::{Pod, Settle, Wait};

    let scale_down = |count| fleet(count, 0, None).then([Pod(Grow(300)), Pod(ScaleDown(3, 120))]);
    let large = |count, spare| fleet(count, spare, Some(3)).then([Pod(Grow(300))]);
    let roll = |plan, old: usize| swap(plan, vec![old], vec![old + 6], 30);
    let rolled = (0..6).fold(Plan { is_unattended: true, ..fleet(6, 6, Some(3)) }, roll);
    [
        ("twelve-pods-scale-down", scale_down(12)),
        ("eight-pods-scale-down", scale_down(8)),
        ("silent-replica-survives", fleet(4, 0, None).then([Pod(ScaleDownDuringCut(1, 30))])),
        ("silent-light-nodes-survive", fleet(6, 0, Some(3)).then([Pod(ScaleDownDuringCut(2, 30))])),
        (
            "full-stop-after-a-lost-pod",
            fleet(4, 0, None)
                .then([Step::Remove(3), Wait(3_000)])
                .then([Step::Stop(vec![0, 1, 2])])
                .start(&[0, 1, 2]),
        ),
        ("blue-green", swap(large(5, 5), (0..5).collect(), (5..10).collect(), 120)),
        ("grace-period-ends", large(6, 0).then([Pod(ScaleDown(2, 5)), Settle])),
        (
            "recover-without-replicas",
            fleet(12, 0, Some(5)).then([Wait(5_000), Pod(RemoveReplicas), Wait(15_000), Settle]),
        ),
        ("real-machine-fails", rolled.then([Wait(10_000), Pod(LoseBusiestKernel)])),
    ]
}

/// Returns a random plan of deploys and scale-downs, with a state of up to 1 GB.
pub(super) fn generate(rng: &mut Rng) -> Plan {
    let count = 3 + rng.below(4);
    let megabytes = weighted(rng, &[(40, 10), (30, 100), (25, 300), (5, 1_000)]).unwrap_or(10);
    let grace = if odds(rng, 85) { needed_grace(copy_time(megabytes)).as_secs() } else { 5 };
    let replicas = odds(rng, 70).then_some(3);
    let mut plan = fleet(count, count, replicas).then([Step::Pod(PodStep::Grow(megabytes))]);
    plan.steps.extend(odds(rng, 50).then_some(Step::Load));
    let new = || (count..2 * count).collect();
    match rng.below(4) {
        0 => swap(plan, (0..count).collect(), new(), grace),
        1 => (0..count).fold(plan, |plan, old| swap(plan, vec![old], vec![old + count], grace)),
        2 if replicas.is_some() && count > 3 => {
            let wait = Step::Wait(rng.pick(&[0, 5_000]).unwrap_or(0));
            plan.then([wait, Step::Pod(PodStep::RemoveReplicas), Step::Settle])
        }
        _ => {
            let kept = 1 + rng.below(count - 1);
            plan.then([Step::Pod(PodStep::ScaleDown(kept, grace)), Step::Settle]).start(&new())
        }
    }
}

fn copy_time(megabytes: u32) -> Duration {
    Duration::from_secs(megabytes.into()) / MEGABYTES_PER_SECOND
}

fn needed_grace(copy_time: Duration) -> Duration {
    GRACE_MIN + copy_time * COPIES_PER_HAND_OVER
}

impl Fleet {
    /// Returns how much longer a change of the replicas may take than with a small state.
    pub(super) fn hand_over_time(&self) -> Duration {
        self.copy_time * COPIES_PER_HAND_OVER
    }

    pub(super) fn perform_pod_step(&mut self, step: &PodStep) -> Outcome {
        let mut pods: Vec<_> = self.present.borrow().iter().copied().collect();
        match step {
            PodStep::Grow(megabytes) => self.grow(*megabytes),
            PodStep::Retire(pods, grace) => self.retire(pods, &[], Duration::from_secs(*grace)),
            PodStep::ScaleDown(kept, grace) | PodStep::ScaleDownDuringCut(kept, grace) => {
                pods.sort_by_key(|pod| (self.pod_has_copy(*pod), self.votes(pod * SLOTS)));
                let (staying, surplus) = pods.split_at(pods.len().min(*kept));
                let cut_off = if matches!(step, PodStep::ScaleDown(..)) { &[] } else { staying };
                self.retire(surplus, cut_off, Duration::from_secs(*grace))
            }
            PodStep::RemoveReplicas => {
                pods.retain(|pod| self.pod_has_copy(*pod));
                // The plan needs a survivor.
                pods.truncate(self.running().count() - 1);
                pods.into_iter().try_for_each(|pod| self.destroy(pod, true))
            }
            PodStep::LoseBusiestKernel => {
                let kernel = |pod: &usize| self.plan.kernel_of(*pod);
                let voters = || pods.iter().filter(|pod| self.votes(*pod * SLOTS)).map(kernel);
                let busiest =
                    voters().max_by_key(|it| voters().filter(|other| other == it).count());
                pods.retain(|pod| Some(kernel(pod)) == busiest);
                pods.into_iter().try_for_each(|pod| self.destroy(pod, true))
            }
        }
    }

    fn pod_has_copy(&self, pod: usize) -> bool {
        self.processes(&[pod]).iter().any(|it| self.hosts[it].has_copy())
    }

    fn grow(&mut self, megabytes: u32) -> Outcome {
        self.run_clients(Work::Ballast(megabytes), Work::Read)?;
        // A read returns once its replica has all of the ballast.
        let served = self.run_clients(Work::Read, Work::Read)?;
        ensure(served == self.running().count(), || format!("no growth: {}", self.describe()))?;
        // The nodes trim their logs meanwhile.
        self.wait(Duration::from_secs(1))?;
        let bytes_per_second =
            u32::try_from(BYTES_PER_MEGABYTE).unwrap_or(0) * MEGABYTES_PER_SECOND;
        let rate = NonZeroU32::new(bytes_per_second);
        self.network.set_default(Link { delay: Duration::ZERO, rate, ..Link::default() });
        self.copy_time += copy_time(megabytes);
        Ok(())
    }

    /// Ends `pods` as a supervisor does. That excuses a loss or a wait only if the fleet was in
    /// trouble before, or if a pod had to be killed after too short a grace period. The pods `cut_off`
    /// lose their sessions before the signal, and return before the grace period begins.
    fn retire(&mut self, pods: &[usize], cut_off: &[usize], grace: Duration) -> Outcome {
        let was_healthy = self.is_healthy();
        let processes = self.processes(pods);
        let mut leader = None;
        if !cut_off.is_empty() {
            self.cut(cut_off);
            self.wait(CUT_BEFORE_SIGNAL)?;
            // The leader goes first, so the next one has not seen the sessions time out.
            leader = processes.iter().find(|process| {
                self.hosts[process].status().is_some_and(|it| it.raft.leader == Some(it.node.id))
            });
            leader.into_iter().for_each(|it| self.hosts[it].leave());
            self.wait(Duration::from_secs(1))?;
        }
        processes.iter().filter(|it| Some(*it) != leader).for_each(|it| self.hosts[it].leave());
        if !cut_off.is_empty() {
            self.wait(CUT_AFTER_SIGNAL)?;
            self.cut(&[]);
        }
        let have_left = self
            .wait_until(grace, TICK, |fleet| !fleet.running().any(|it| processes.contains(&it)))?;
        let is_long_enough = grace >= needed_grace(self.copy_time);
        ensure(have_left || !is_long_enough || !was_healthy, || {
            format!("a leave takes over {grace:?}: {}", self.describe())
        })?;
        if was_healthy && have_left {
            self.left_cleanly.extend(pods);
        }
        pods.iter().try_for_each(|pod| self.destroy(*pod, true))
    }
}
