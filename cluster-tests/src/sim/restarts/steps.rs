//! Performs the steps of a plan, and the checks at its end.
//!
//! Invariant: every wait has a bound, and ends as soon as its condition holds.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use quorate::node::Status;
use quorate::node::status::State;
use quorate_disk::log::Survival;
use tokio::sync::mpsc;

use super::checker::{Holder, Item, Voters};
use super::clients::{Client, LOAD_TIME, Work};
use super::excuses::Excuse;
use super::machines::{Fleet, SLOTS, TICK};
use super::plan::Step;
use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::note;
use crate::sim::run::Report;
use crate::sim::setup::odds;
use crate::sim::world::SUCCESSOR_TIMEOUT;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a write waits for an election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`Step::Await`] waits.
const START_TIMEOUT: Duration = Duration::from_millis(6_400);
/// How long a leave, a change of the voters, a merge or a recovery may take.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a merge may take after it has carried the keys over.
const MERGE_TIME: Duration = Duration::from_secs(3);
/// How long a whole fleet may take to become one ready cluster.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(45);

impl Fleet {
    /// Performs the plan up to its first finding.
    pub(super) fn run(mut self) -> Report {
        let mut steps = self.plan.steps.clone().into_iter().zip(1..);
        let outcome = steps
            .try_for_each(|(step, n)| {
                self.perform(&step).map_err(|it| it.during(format!("step {n}, {step}")))
            })
            .and_then(|()| self.finish().map_err(|it| it.during("the end")));
        let findings = outcome.err().map(|finding| {
            vec![format!("at {:.2?}, {finding}", self.now), format!("plan: {}", self.plan)]
        });
        let checker = self.checker.lock();
        let mut report = Report {
            findings: findings.unwrap_or_default(),
            virtual_ms: u64::try_from(self.now.as_millis()).unwrap_or(u64::MAX),
            nodes: self.hosts.len(),
            ok: checker.writes.len() as u64,
            counts: checker.excused.iter().map(|it| (format!("excused by {it:?}"), 1)).collect(),
            judged: self.invariants.checked(),
            datagrams: self.network.trace().sent,
            trace: self.network.trace().digest,
            contents: self.network.trace().contents,
            ..Report::default()
        };
        let saves = checker.writes.iter().filter(|it| matches!(it.item, Item::Claim(_))).count();
        report.counts.insert("writes of all kinds of state".to_owned(), saves as u64);
        report.counts.extend(self.role_log.counts.clone());
        report
    }

    pub(super) fn perform(&mut self, step: &Step) -> Outcome {
        if self.is_verbose {
            note(format!("{:>9.3} {step}    [{}]", self.now.as_secs_f64(), self.describe()));
        }
        match step {
            Step::Start(machines) => self.start_machines(machines)?,
            Step::Stop(machines) => {
                let stays =
                    self.running().any(|it| !machines.contains(&(it / SLOTS)) && self.may_vote(it));
                if stays && self.is_healthy() {
                    self.left_cleanly.extend(machines);
                    if !self.checker.lock().full_disks.is_empty() {
                        self.unrecorded_leaves.extend(machines);
                    }
                }
                self.stop(&self.processes(machines))?;
                self.stopped_at = self.now;
            }
            Step::Kill(machines) => {
                for process in self.processes(machines) {
                    self.kill(process, Survival::Everything)?;
                }
            }
            Step::StopProcess(machine, slot) => self.stop(&[machine * SLOTS + slot])?,
            Step::KillProcess(machine, slot) => {
                self.kill(machine * SLOTS + slot, Survival::Everything)?
            }
            Step::Reboot(machines) => machines.iter().try_for_each(|it| self.reboot(*it))?,
            Step::PowerCut(machines) => machines.iter().try_for_each(|it| self.cut_power(*it))?,
            Step::LongStop(minutes) => self.pass_time(Duration::from_mins(*minutes))?,
            Step::StartWithout(setting, machine) => self.start_without(*setting, *machine)?,
            Step::RebootEmpty(machine) => self.destroy(*machine, false)?,
            Step::Remove(machine) => self.destroy(*machine, true)?,
            Step::Cut(machines) => self.cut(machines),
            Step::Heal => self.cut(&[]),
            Step::Write => self.write()?,
            Step::Load => {
                self.spawn_clients(Work::Load, Work::Load);
                let time = self.rng.between(LOAD_TIME / 4, LOAD_TIME);
                self.wait(time)?;
            }
            Step::Wait(millis) => self.wait(Duration::from_millis(*millis))?,
            Step::Await(machines) => {
                let awaited = self.processes(machines);
                self.wait_until(START_TIMEOUT, POLL_INTERVAL, |fleet| {
                    awaited.iter().all(|it| fleet.ready(*it).is_some())
                })?;
            }
            Step::AwaitVotes => {
                let wanted = self.running().filter(|it| self.may_vote(*it)).count().min(3);
                self.wait_until(CHANGE_TIMEOUT, POLL_INTERVAL, |fleet| {
                    fleet
                        .running()
                        .all(|it| fleet.ready(it).is_some_and(|it| it.voters.len() >= wanted))
                })?;
            }
            Step::Role(step) => self.perform_role_step(*step)?,
            Step::Pod(step) => self.perform_pod_step(step)?,
            Step::Deploy(step) => self.perform_deploy_step(step)?,
            Step::Drain(step) => self.perform_drain_step(step)?,
            Step::FillDisks(machines) => self.fill_disks(machines),
            Step::Store(step) => self.perform_store_step(step)?,
            Step::FreeDisks => self.free_disks(),
            Step::Settle => self.settle()?,
            Step::Overload(overload) => self.overload(*overload)?,
        }
        Ok(())
    }

    fn start_machines(&mut self, machines: &[usize]) -> Outcome {
        self.is_founding = self.now.is_zero()
            && !self.plan.has_store
            && self.seeds().any(|it| !machines.contains(&it));
        self.processes(machines).into_iter().try_for_each(|it| self.start(it))?;
        self.is_founding = false;
        self.tick()
    }

    pub(super) fn wait(&mut self, time: Duration) -> Outcome {
        let end = self.now + time;
        while self.now < end {
            self.tick()?;
        }
        Ok(())
    }

    /// Returns `true` as soon as `is_done` does, or `false` after `timeout`.
    pub(super) fn wait_until(
        &mut self,
        timeout: Duration,
        interval: Duration,
        is_done: impl Fn(&Self) -> bool,
    ) -> Outcome<bool> {
        let end = self.now + timeout;
        while !is_done(self) {
            if self.now >= end {
                return Ok(false);
            }
            self.wait(interval)?;
        }
        Ok(true)
    }

    fn may_vote(&self, process: usize) -> bool {
        self.plan.worker != Some(process / SLOTS)
            && !self.plan.never_has_copy(process)
            && (self.plan.has_disk(process) || !self.running().any(|it| self.plan.has_disk(it)))
    }

    /// Returns the status of a process if it is ready. Otherwise checks that it gives a reason.
    pub(super) fn ready(&self, process: usize) -> Option<Status> {
        let status = self.hosts[&process].status()?;
        let is_ready = status.node.state == State::Ready;
        if !is_ready && status.node.reason.as_ref().is_none_or(String::is_empty) {
            self.checker.lock().report(format!("n{process} waits, and gives no reason"));
        }
        is_ready.then_some(status)
    }

    /// Returns `true` if all running nodes are ready in one cluster, whose leader is among them.
    fn is_converged(&self) -> bool {
        let all: Option<Vec<_>> = self.running().map(|it| self.ready(it)).collect();
        let all = all.unwrap_or_default();
        let views: BTreeSet<_> =
            all.iter().map(|it| (&it.cluster.formation, it.raft.leader)).collect();
        views.len() == 1 && all.iter().any(|it| it.raft.leader == Some(it.node.id))
    }

    /// Returns `true` if nothing is cut or down, and all nodes are one cluster.
    pub(super) fn is_healthy(&self) -> bool {
        let present: Vec<_> = self.present.borrow().iter().copied().collect();
        self.cut_off.is_empty()
            && self.running().eq(self.processes(&present))
            && self.is_converged()
    }

    pub(super) fn describe(&self) -> String {
        let nodes = self.hosts.values().filter_map(|host| {
            let Status { node, cluster, voters, .. } = host.status()?;
            let detail = node.reason.or(cluster.formation).unwrap_or_default();
            let (number, light) = (host.number, if host.has_copy() { "" } else { " (light)" });
            Some(format!("n{number}{light} {:?}, {} voters: {detail}", node.state, voters.len()))
        });
        nodes.collect::<Vec<_>>().join(" | ")
    }

    pub(super) fn stop(&mut self, processes: &[usize]) -> Outcome {
        processes.iter().for_each(|it| self.hosts[it].leave());
        let timeout =
            CHANGE_TIMEOUT + self.plan.light.map_or(Duration::ZERO, |_| SUCCESSOR_TIMEOUT);
        let are_gone = |fleet: &Self| !fleet.running().any(|it| processes.contains(&it));
        let mut have_left = self.wait_until(timeout, TICK, are_gone)?;
        if !have_left && self.hold_last_copies(processes) {
            // They cannot know that a replica lives beyond the cut. They must leave once they do.
            let cut_off = self.cut_off.clone();
            self.cut(&[]);
            have_left = self.wait_until(timeout, TICK, are_gone)?;
            self.cut(&cut_off);
        }
        if !have_left && self.lists_absent_machine(processes) {
            // They wait for that machine, until their supervisor kills them.
            return processes.iter().try_for_each(|it| self.kill(*it, Survival::Everything));
        }
        ensure(have_left, || format!("a leave takes over {timeout:?}: {}", self.describe()))
    }

    /// Returns `true` if DNS lists a machine on which `leavers` reach no process, and that could be
    /// their successor. With a store, they need none.
    fn lists_absent_machine(&self, leavers: &[usize]) -> bool {
        let is_absent = |machine: &usize| {
            !self.running().any(|it| it / SLOTS == *machine)
                && !leavers.contains(&(machine * SLOTS))
                || leavers.iter().any(|it| self.is_cut(it / SLOTS, *machine))
        };
        self.plan.uses_dns && !self.plan.has_store && self.present.borrow().iter().any(is_absent)
    }

    /// Returns `true` if each of `leavers` that still runs is a replica, and would leave only light
    /// nodes behind on its side of a cut.
    fn hold_last_copies(&self, leavers: &[usize]) -> bool {
        let side = |process: &usize| self.cut_off.contains(&(process / SLOTS));
        let (leaving, staying): (Vec<_>, Vec<_>) =
            self.running().partition(|it| leavers.contains(it));
        let holds_last_copy = |leaver: &usize| {
            let reached: Vec<_> = staying.iter().filter(|it| side(it) == side(leaver)).collect();
            self.hosts[leaver].has_copy()
                && !reached.is_empty()
                && reached.into_iter().all(|it| !self.hosts[it].has_copy())
        };
        !self.cut_off.is_empty() && leaving.iter().all(holds_last_copy)
    }

    /// Starts a client at each ready node: a random one does `one`, and the rest do `others`.
    /// The returned channel gets a message for each that succeeds, and closes when all have ended.
    fn spawn_clients(&mut self, one: Work, others: Work) -> mpsc::Receiver<()> {
        self.collect_takes();
        let ready: Vec<_> = self.running().filter_map(|it| Some((it, self.ready(it)?))).collect();
        let chosen = self.rng.below(ready.len());
        let (done, results) = mpsc::channel(self.hosts.len());
        for (index, (process, status)) in ready.into_iter().enumerate() {
            let (machine, checker, done) = (process / SLOTS, self.checker.clone(), done.clone());
            let has_journal =
                status.voters.contains(&status.node.id) && !self.may_lack_journal(machine);
            let holder =
                if has_journal { Holder::Machine(machine) } else { Holder::Process(process) };
            checker.lock().voters.insert(process, self.voters_in(&status));
            let holder = self.hosts[&process].has_copy().then_some(holder);
            let work = if index == chosen { one } else { others };
            self.hosts[&process].spawn(|node| async move {
                let client = Client { node, process, holder, checker };
                if client.run(work).await {
                    let _is_awaited = done.try_send(()).is_ok();
                }
            });
        }
        results
    }

    fn voters_in(&self, status: &Status) -> Voters {
        let is_voter = |process: &usize| {
            let host = &self.hosts[process];
            host.has_copy() && host.node().is_some_and(|it| status.voters.contains(&it.id()))
        };
        Voters { count: status.voters.len(), running: self.running().filter(is_voter).collect() }
    }

    /// Runs clients to completion and returns how many succeeded.
    pub(super) fn run_clients(&mut self, one: Work, others: Work) -> Outcome<usize> {
        let results = self.spawn_clients(one, others);
        self.wait_until(CHANGE_TIMEOUT, TICK, |_| results.is_closed())?;
        Ok(results.len())
    }

    fn write(&mut self) -> Outcome {
        let is_first = self.checker.lock().writes.iter().all(|it| it.item.is_key());
        let work = if is_first || odds(&mut self.rng, 35) { Work::WriteAll } else { Work::Write };
        let is_any_ready = |fleet: &Self| fleet.running().any(|it| fleet.ready(it).is_some());
        if !is_any_ready(self) {
            return Ok(());
        }
        if self.run_clients(work, Work::Write)? == 0
            && self.wait_until(ELECTION_TIMEOUT, POLL_INTERVAL, is_any_ready)?
        {
            self.run_clients(work, Work::Write)?;
        }
        // This read shows the checker which nodes hold a copy.
        self.run_clients(Work::Read, Work::Read).map(drop)
    }

    /// Returns `true` if, within `timeout`, the fleet is one cluster and every node serves reads.
    pub(super) fn await_converged(&mut self, timeout: Duration) -> Outcome<bool> {
        let end = self.now + timeout;
        while self.now < end {
            let converged =
                self.wait_until(5 * POLL_INTERVAL, POLL_INTERVAL, Self::is_converged)?;
            if self.run_clients(Work::Read, Work::Read)? == self.running().count() && converged {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn settle(&mut self) -> Outcome {
        if let Some(excuse) = self.may_wait.filter(|_| !self.plan.is_unattended)
            && !self.await_converged(CHANGE_TIMEOUT)?
            && self.recover()?
        {
            self.checker.lock().excused.insert(excuse);
        }
        let timeout = SETTLE_TIMEOUT + self.hand_over_time();
        let converged = self.await_converged(timeout)?;
        let help = self.recovered.map(|it| format!(" and recover at n{it}")).unwrap_or_default();
        ensure(converged, || {
            format!("not one ready cluster after {timeout:?}{help}: {}", self.describe())
        })
    }

    /// Runs `recover` on a node that suggests it, preferring the one with the latest write. Returns
    /// `true` if a node accepted.
    pub(super) fn recover(&mut self) -> Outcome<bool> {
        let advises = |process: &usize| {
            let reason = self.hosts[process].status().and_then(|status| status.node.reason);
            reason.is_some_and(|reason| reason.contains("recover"))
        };
        let mut waiting: Vec<_> = self.running().filter(advises).collect();
        waiting.sort_by_key(|&process| {
            let holders = [Holder::Machine(process / SLOTS), Holder::Process(process)];
            let latest = self.checker.lock().writes.iter().rposition(|write| {
                !write.round.is_isolated && holders.iter().any(|it| write.copies.contains_key(it))
            });
            Reverse((latest, self.hosts[&process].status().map(|status| status.raft.last_log)))
        });
        for process in waiting {
            let (done, result) = mpsc::channel(1);
            self.recovered = Some(process);
            self.hosts[&process].spawn(|node| async move {
                let _is_sent = node.recover().await.is_ok() && done.try_send(()).is_ok();
            });
            if self.wait_until(CHANGE_TIMEOUT, TICK, |_| result.is_closed())? && !result.is_empty()
            {
                return Ok(true);
            }
        }
        self.recovered = None;
        Ok(false)
    }

    /// Requires one cluster, gives a merge time to show its effects, and reads all of the state.
    fn finish(&mut self) -> Outcome {
        self.perform(&Step::Settle)?;
        self.write()?;
        let end = self.now + CHANGE_TIMEOUT;
        loop {
            self.wait(3 * POLL_INTERVAL)?;
            self.settle()?;
            if self.now >= end || self.checker.lock().uncarried.is_empty() {
                break;
            }
        }
        if self.checker.lock().writes.iter().any(|it| it.round.is_isolated) {
            // Only the last read shows more than keys, so it cannot be repeated until it succeeds.
            self.wait(MERGE_TIME)?;
        }
        let served = self.run_clients(Work::FinalRead, Work::Read)?;
        ensure(served == self.running().count(), || {
            format!("the last read fails: {}", self.describe())
        })?;
        let checker = self.checker.lock();
        ensure(checker.is_rollback_reported || !checker.excused.contains(&Excuse::DiskFull), || {
            "a full disk has cost writes, and no node has reported that".to_owned()
        })
    }
}
