//! Plans in which processes drain for a long time, and the check that this costs no fault tolerance.
//!
//! While processes drain, the voters must survive the kill of all of them, provided that another
//! process stays. Within that limit, they must survive as many failures as before. The check finds
//! the best possible voters by trying every set, so it shares nothing with the planner.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_disk::log::Survival;
use tokio::sync::mpsc;

use super::machines::{Fleet, SLOTS, TICK};
use super::plan::Step::{AwaitVotes, Drain, Heal, Settle, Start, Wait};
use super::plan::{Plan, Step};
use super::random::shuffle;
use super::steps::POLL_INTERVAL;
use crate::harness::failure::{Outcome, ensure};
use crate::harness::rng::Rng;
use crate::sim::setup::{odds, weighted};

/// How long PM2 waits before it kills a process, unless it is told otherwise.
const PM2_KILL_MS: u64 = 1_600;
/// How long the votes may take to spread over the machines of a new fleet.
const SPREAD_MS: u64 = 25_000;
/// How soon the fleet must serve after a failure that it survives.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(6);

type Processes = BTreeSet<usize>;

/// A step of a plan with drains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DrainStep {
    /// Drains these processes too, and watches the votes for this many milliseconds.
    Begin(Vec<usize>, u64),
    /// Cancels all drains. The fleet must get its best voters back.
    Cancel,
    /// Kills the draining processes. The others must go on.
    Kill,
    /// Lets the draining processes leave.
    Leave,
    /// Cuts a machine off and kills its processes. The others must go on, if any choice of voters
    /// would let them.
    PowerOff(usize),
}

/// How many machines, and how many processes, a set of voters can lose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Tolerance {
    machines: usize,
    processes: usize,
}

impl Tolerance {
    fn of(voters: &Processes) -> Self {
        let has_majority = |left: &Processes| left.len() * 2 > voters.len();
        let mut left = voters.clone();
        let mut machines = 0;
        loop {
            let votes_on = |machine| left.iter().filter(|it| *it / SLOTS == machine).count();
            let largest = left.iter().map(|it| it / SLOTS).max_by_key(|it| votes_on(*it));
            left.retain(|it| Some(it / SLOTS) != largest);
            if !has_majority(&left) {
                return Self { machines, processes: voters.len().saturating_sub(1) / 2 };
            }
            machines += 1;
        }
    }
}

/// Returns the plans with their names.
pub(super) fn named() -> Vec<(&'static str, Plan)> {
    let begin = |processes: &[usize]| Drain(DrainStep::Begin(processes.to_vec(), 20_000));
    let three = || fleet(3, Vec::new());
    let crowded = || fleet(3, vec![0, 1, 2]);
    vec![
        ("machine-fails-during-a-drain", power_off(three().then([begin(&[0])]), 1)),
        ("whole-machine-drains", power_off(crowded().then([begin(&[0, 1])]), 1)),
        ("drains-are-cancelled", power_off(three().then([begin(&[0, 10]), cancel()]), 2)),
        ("most-drain-and-are-killed", kill(three().then([begin(&[0, 10])]))),
        ("pm2-restarts-two-machines", restart_in_turn(fleet(2, Vec::new()))),
        ("pm2-restarts-three-machines", restart_in_turn(three())),
    ]
}

/// Returns the random plan with this number.
pub(super) fn generate(number: u64) -> Plan {
    let rng = &mut Rng::new(Some(number));
    let count = weighted(rng, &[(1, 1), (2, 2), (6, 3), (2, 4), (2, 5)]).unwrap_or(3);
    let crowding = rng.pick(&[0, 40, 100]).unwrap_or(0);
    let two_process = (0..count).filter(|it| count == 1 || *it < 3 && odds(rng, crowding));
    let mut plan = fleet(count, two_process.collect());
    if odds(rng, 15) {
        return restart_in_turn(plan);
    }
    let mut staying: Vec<_> = plan.processes().collect();
    for _ in 0..=rng.below(2) {
        shuffle(rng, &mut staying);
        let Some(&first) = staying.first() else { break };
        let is_whole_machine = odds(rng, 50);
        let is_chosen =
            |it: &usize| *it == first || is_whole_machine && it / SLOTS == first / SLOTS;
        let chosen;
        (chosen, staying) = staying.into_iter().partition(is_chosen);
        let millis = rng.pick(&[3_000, 15_000, 90_000]).unwrap_or(0);
        plan = plan.then([Drain(DrainStep::Begin(chosen, millis))]);
    }
    match rng.below(6) {
        0 if !staying.is_empty() => kill(plan),
        1 => start_all(plan.then([Drain(DrainStep::Leave)])),
        2 => power_off(plan.then([cancel()]), rng.below(count)),
        _ => power_off(plan, rng.below(count)),
    }
}

/// Returns a fleet whose URL lists addresses, so that nothing proves the end of a machine.
fn fleet(machines: usize, two_process: Vec<usize>) -> Plan {
    let plan = Plan { two_process, is_unattended: true, ..Plan::new(machines) };
    plan.form(machines).then([Wait(SPREAD_MS)])
}

const fn cancel() -> Step {
    Drain(DrainStep::Cancel)
}

fn kill(plan: Plan) -> Plan {
    start_all(plan.then([Drain(DrainStep::Kill)]))
}

fn power_off(plan: Plan, machine: usize) -> Plan {
    start_all(plan.then([Drain(DrainStep::PowerOff(machine))]).then([Heal]))
}

fn start_all(plan: Plan) -> Plan {
    let machines = (0..plan.machines).collect();
    plan.then([Start(machines), Settle])
}

/// Restarts one machine after the other, as PM2 does with processes that still have matches.
fn restart_in_turn(plan: Plan) -> Plan {
    (0..plan.machines).fold(plan, |mut plan, machine| {
        let processes = plan.processes().filter(|it| it / SLOTS == machine).collect();
        plan.steps
            .extend([Drain(DrainStep::Begin(processes, PM2_KILL_MS)), Drain(DrainStep::Kill)]);
        plan.then([Start(vec![machine]), Settle, AwaitVotes])
    })
}

impl Fleet {
    pub(super) fn perform_drain_step(&mut self, step: &DrainStep) -> Outcome {
        let draining = Vec::from_iter(self.draining.iter().copied());
        match step {
            DrainStep::Begin(processes, millis) => {
                self.watch_drain(processes, Duration::from_millis(*millis))
            }
            DrainStep::Cancel => {
                for process in std::mem::take(&mut self.draining) {
                    self.hosts[&process].spawn(|node| async move { node.cancel_drain() });
                }
                let best = self.best_tolerance();
                let is_back = |fleet: &Self| Tolerance::of(&fleet.voters()) >= best;
                let timeout = Duration::from_millis(SPREAD_MS);
                let is_back = self.wait_until(timeout, POLL_INTERVAL, is_back)?;
                ensure(is_back, || format!("{:?} vote, but {best:?} is possible", self.voters()))
            }
            DrainStep::Kill => {
                draining.into_iter().try_for_each(|it| self.kill(it, Survival::Everything))?;
                self.require_service()
            }
            DrainStep::Leave => self.stop(&draining),
            DrainStep::PowerOff(machine) => {
                let must_survive = self.best_tolerance().machines > 0;
                self.cut(&[*machine]);
                self.reboot(*machine)?;
                if must_survive { self.require_service() } else { Ok(()) }
            }
        }
    }

    /// Drains `processes`, and checks the voters at each step for `time`.
    fn watch_drain(&mut self, processes: &[usize], time: Duration) -> Outcome {
        let before = Tolerance::of(&self.voters());
        let (done, results) = mpsc::channel::<()>(1);
        for process in processes {
            let done = done.clone();
            self.draining.insert(*process);
            self.hosts[process].spawn(|node| async move {
                node.drain().await;
                drop(done);
            });
        }
        drop(done);
        let required = before.min(self.best_tolerance());
        let end = self.now + time;
        while self.now < end {
            self.wait(5 * TICK)?;
            let voters = self.voters();
            ensure(self.moves_votes() || Tolerance::of(&voters) >= required, || {
                format!("{voters:?} vote, but {required:?} is possible")
            })?;
        }
        ensure(results.is_closed(), || format!("`drain` has not returned: {}", self.describe()))?;
        let voters = self.voters();
        ensure(self.survives_drains(&voters), || {
            format!("{voters:?} vote, so the kill of {:?} would halt the fleet", self.draining)
        })
    }

    /// Returns `true` during a change of voters, in which a status lists the old and the new ones.
    fn moves_votes(&self) -> bool {
        let mut managers = self.running().filter_map(|it| self.hosts[&it].status()?.manager);
        managers.any(|manager| manager.decision.starts_with("moving votes"))
    }

    /// Returns the running processes that vote, as the node with the longest log knows them.
    fn voters(&self) -> Processes {
        let all = self.running().filter_map(|it| self.hosts[&it].status());
        let voters = all.max_by_key(|it| it.raft.last_log).map(|it| it.voters).unwrap_or_default();
        let votes = |it: &usize| self.hosts[it].node().is_some_and(|it| voters.contains(&it.id()));
        self.running().filter(votes).collect()
    }

    /// Returns `true` if `voters` have a majority without the draining processes, or if all drain.
    fn survives_drains(&self, voters: &Processes) -> bool {
        voters.difference(&self.draining).count() * 2 > voters.len()
            || self.running().all(|it| self.draining.contains(&it))
    }

    /// Returns the best tolerance of all sets of voters that survive the drains.
    fn best_tolerance(&self) -> Tolerance {
        let running: Vec<_> = self.running().collect();
        let machines: BTreeSet<_> = running.iter().map(|it| it / SLOTS).collect();
        let size_max = if machines.len() >= 5 { 5 } else { 3 };
        let subset = |bits: usize| -> Processes {
            let chosen = running.iter().enumerate().filter(|(index, _)| bits >> index & 1 == 1);
            chosen.map(|(_, process)| *process).collect()
        };
        let sets = (1..1 << running.len()).map(subset);
        let allowed = sets.filter(|it| it.len() <= size_max && self.survives_drains(it));
        allowed.map(|voters| Tolerance::of(&voters)).max().unwrap_or_default()
    }

    fn require_service(&mut self) -> Outcome {
        let serves = self.running().next().is_none() || self.await_converged(FAILOVER_TIMEOUT)?;
        ensure(serves, || format!("the fleet has halted: {}", self.describe()))
    }
}
