//! Deploys on a hosting platform: kills without notice, wrong DNS, and containers without a network.
//!
//! No plan here has an operator. Each machine is a container with one process.

use std::time::Duration;

use quorate_disk::object_store::Fault;

use self::DeployStep::{AwaitAside, Dns, Healthy, List, NeverPrepare, Signal, Suspend, Visit};
use super::clients::Work;
use super::machines::{Fleet, SLOTS};
use super::plan::Step::{Cut, Deploy, Heal, Kill, Load, Remove, Settle, Start, Stop, Store, Wait};
use super::plan::{Plan, Step};
use super::steps::POLL_INTERVAL;
use super::store::StoreStep::{
    AwaitsReport, Break, LosesAtMost, LosesNothing, Mend, ServesWithin, Unlist, Waits,
};
use super::surroundings::DnsFault;
use crate::harness::failure::{Outcome, ensure};
use crate::harness::rng::Rng;
use crate::sim::setup::odds;

const DNS_FAULTS: [DnsFault; 3] = [DnsFault::Stale, DnsFault::Empty, DnsFault::Failing];
const ROUNDS: usize = 3;

/// What a platform does. Times are in seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DeployStep {
    /// Makes the lookups of these machines go wrong, or right again.
    Dns(Vec<usize>, Option<DnsFault>),
    /// Lists a container, even if its process has not started.
    List(usize),
    /// Asks a container to leave, without waiting for that.
    Signal(usize),
    /// Suspends a container, or lets it run again. Its clocks go on.
    Suspend(usize, bool),
    /// Requires that this container is ready within the time. Clients write meanwhile.
    Healthy(usize, u64),
    /// Waits until this container has stopped serving.
    AwaitAside(usize),
    /// Makes the program in this container take all its time to prepare for a hand-over.
    NeverPrepare(usize),
    /// Sends players to these containers for this long.
    Visit(Vec<usize>, u64),
}

fn containers(machines: usize) -> Plan {
    Plan { uses_dns: true, is_unattended: true, ..Plan::new(machines) }
}

/// Returns `count` old containers and as many new ones, just after those have become healthy.
fn overlap(plan: Plan, count: usize) -> Plan {
    let mut plan = plan.form(count).then([Wait(3_000), Start((count..2 * count).collect())]);
    plan.steps.extend((count..2 * count).map(|it| Deploy(Healthy(it, 30))));
    plan
}

fn pair() -> Plan {
    let mut plan = overlap(containers(3), 1);
    plan.steps.push(Store(LosesNothing));
    plan
}

/// Kills `machines` during writes, and requires service within `seconds` of their removal.
fn kill(mut plan: Plan, machines: impl IntoIterator<Item = usize>, seconds: u64) -> Plan {
    plan.steps.push(Load);
    plan.then(machines.into_iter().map(Remove).chain([Store(ServesWithin(seconds))]))
}

/// Returns one container that has only a secret and a store.
fn stored(has_no_network: bool) -> Plan {
    let plan = Plan { has_store: true, finds_hosts: true, has_no_network, ..Plan::new(4) };
    Plan { is_unattended: true, ..plan }.form(1).then([Wait(3_000), Store(LosesNothing)])
}

fn hand_over(plan: Plan, new: usize) -> Plan {
    plan.then([Start(vec![new]), Deploy(Healthy(new, 30))])
}

/// Returns the plans with their names.
pub(super) fn named() -> Vec<(&'static str, Plan)> {
    let three = |size| overlap(Plan { deployment_size: size, ..containers(6) }, 3);
    let cut_with = |fault| {
        let steps = [Deploy(Dns(vec![0, 1], fault)), Cut(vec![1]), Store(Waits(40)), Heal];
        pair().then(steps).then([Deploy(Dns(vec![0, 1], None))])
    };
    let stale = [Deploy(Dns(vec![1], Some(DnsFault::Stale))), Remove(0), Store(Waits(20))];
    let lingers = [Store(Unlist(vec![0])), Cut(vec![0]), Store(ServesWithin(10)), Step::Write];
    let loading = [Deploy(List(1)), Deploy(Signal(0)), Wait(20_000), Start(vec![1])];
    let rebooted =
        [Stop(vec![2]), Step::RebootEmpty(2), Cut(vec![2]), Start(vec![2]), Wait(30_000)];
    let with_store = overlap(Plan { has_store: true, ..containers(2) }, 1);
    let mut plans = vec![
        ("deploy-kills-the-old", kill(pair(), [0], 10)),
        ("deploy-kills-the-new", kill(pair(), [1], 15)),
        ("deploy-kills-three", kill(three(Some(3)).then([Store(LosesNothing)]), 0..3, 10)),
        (
            "deploy-kills-a-majority",
            kill(three(None), 0..3, 15).then([Store(AwaitsReport("removed without notice"))]),
        ),
        ("deploy-with-a-store", kill(with_store.then([Store(LosesNothing)]), [0], 8)),
        ("deploy-is-only-cut", cut_with(None)),
        ("deploy-with-empty-dns", cut_with(Some(DnsFault::Empty))),
        ("deploy-with-failing-dns", cut_with(Some(DnsFault::Failing))),
        ("deploy-with-stale-dns", pair().then(stale).then([Deploy(Dns(vec![1], None))])),
        ("deploy-drops-a-running-container", pair().then(lingers).then([Heal, Settle])),
        (
            "deploy-without-a-health-check",
            containers(2).form(1).then([Store(LosesNothing)]).then(loading).then([
                Deploy(Healthy(1, 30)),
                Stop(vec![0]),
                Remove(0),
            ]),
        ),
        ("rebooted-machine-waits", Plan::new(3).form(3).then(rebooted).then([Heal])),
    ];
    plans.extend(with_misleading_dns());
    plans.extend(through_the_store());
    plans
}

fn with_misleading_dns() -> [(&'static str, Plan); 5] {
    let lossless = |plan: Plan| plan.then([Wait(3_000), Store(LosesNothing)]);
    let drop_all_but = |plan: Plan, alone: usize| {
        let others: Vec<_> = (0..3).filter(|it| *it != alone).collect();
        lossless(plan)
            .then([Cut(vec![alone]), Store(Unlist(others.clone())), Wait(45_000)])
            .then(others.into_iter().map(|it| Deploy(List(it))).chain([Heal, Settle]))
    };
    let one_by_one = containers(3).form(2).then([Start(vec![2]), Settle, Step::AwaitVotes]);
    // No client may call a suspended node, so the first wakes behind the cut before the write.
    let in_turns = lossless(containers(2).form(2))
        .then([
            Deploy(Suspend(0, true)),
            Cut(vec![0]),
            Store(Unlist(vec![0])),
            Wait(20_000),
            Deploy(Suspend(0, false)),
            Wait(2_000),
            Store(ServesWithin(5)),
        ])
        .then([
            Deploy(Suspend(1, true)),
            Store(Unlist(vec![1])),
            Deploy(List(0)),
            Wait(45_000),
            Deploy(Suspend(1, false)),
            Wait(2_000),
        ])
        .then([Deploy(List(1)), Heal, Settle]);
    let twice = |ended: [usize; 2], seconds| {
        let plan = Plan { deployment_size: Some(1), ..containers(3) }.form(1);
        let plan = plan.then([Deploy(Dns(vec![0, 1, 2], Some(DnsFault::Stale)))]);
        let expiry = [Deploy(Dns(vec![0, 1, 2], None)), Store(ServesWithin(seconds))];
        hand_over(hand_over(plan, 1), 2).then(ended.into_iter().map(Remove).chain(expiry))
    };
    [
        ("dns-drops-all-but-the-first", drop_all_but(containers(3).form(3), 0)),
        ("dns-drops-all-but-the-last", drop_all_but(one_by_one, 2)),
        ("suspended-in-turns", in_turns),
        ("two-deploys-behind-a-cache", twice([0, 1], 45)),
        ("two-broken-deploys-behind-a-cache", twice([1, 2], 10)),
    ]
}

fn through_the_store() -> [(&'static str, Plan); 8] {
    let handed = || hand_over(stored(true), 1);
    let slow = Store(Break(vec![1], Fault::Slow(Duration::from_millis(900))));
    let dies_early =
        [Start(vec![1]), slow, Deploy(AwaitAside(0)), Remove(1), Deploy(Healthy(0, 25))];
    let outage = [Store(Break(vec![1], Fault::Down)), Deploy(Healthy(0, 25))];
    let interrupted = [
        Deploy(NeverPrepare(0)),
        Start(vec![1]),
        Wait(20_000),
        Store(Break(vec![0], Fault::Down)),
        Deploy(Healthy(1, 30)),
        Wait(20_000),
        Step::Write,
        Kill(vec![0]),
    ];
    let may_lose = || Store(LosesAtMost(6));
    [
        ("meet-in-the-store", stored(false).then([Start(vec![1]), Settle]).replace(0, 2)),
        ("hand-over", hand_over(handed().then([Stop(vec![0])]), 2).then([Stop(vec![1])])),
        ("hand-over-during-an-outage", stored(true).then([may_lose()]).then(interrupted)),
        ("hand-over-to-one-that-dies", stored(true).then(dies_early)),
        (
            "hand-over-to-a-broken-release",
            hand_over(handed().then([may_lose(), Remove(1), Deploy(Healthy(0, 25))]), 2)
                .then([Stop(vec![0])]),
        ),
        (
            "hand-over-before-an-outage",
            handed().then([may_lose()]).then(outage).then([Store(Mend), Kill(vec![1])]),
        ),
        (
            "hand-over-is-undone",
            handed().then([Deploy(Visit(vec![0], 25)), Deploy(Healthy(0, 20)), Stop(vec![1])]),
        ),
        (
            "two-instances-without-a-network",
            handed()
                .then([Deploy(Visit(vec![0, 1], 60)), Deploy(Healthy(1, 0))])
                .then([Store(AwaitsReport("Run only one instance")), Stop(vec![0])]),
        ),
    ]
}

/// Returns deploys in a row, each with a fault of the containers and perhaps one of DNS.
pub(super) fn generate(rng_seed: u64) -> Plan {
    let rng = &mut Rng::new(Some(rng_seed));
    let size = rng.pick(&[1, 1, 2, 3]).unwrap_or(1);
    let mut plan = containers(size * (ROUNDS + 1));
    plan.deployment_size = odds(rng, 70).then_some(size);
    plan.has_store = odds(rng, 25);
    let is_lossless = !plan.has_store && (size == 1 || plan.deployment_size.is_some());
    plan = plan.form(size).then(is_lossless.then_some(Store(LosesNothing)));
    let mut old: Vec<_> = (0..size).collect();
    for round in 1..=ROUNDS {
        let new: Vec<_> = (round * size..(round + 1) * size).collect();
        let all = [old.clone(), new.clone()].concat();
        plan = plan.then([Start(new.clone()), Settle, Wait(1_500)]);
        for machine in &all {
            let fault = rng.pick(&DNS_FAULTS).filter(|_| odds(rng, 40));
            plan.steps.extend(fault.map(|it| Deploy(Dns(vec![*machine], Some(it)))));
        }
        if odds(rng, 40) {
            let side = all.iter().copied().filter(|_| odds(rng, 50)).collect();
            plan = plan.then([Load, Cut(side), Wait(8_000)]).then([Heal, Settle, Wait(1_500)]);
        }
        let (ended, kept) = if odds(rng, 30) { (new, old) } else { (old, new) };
        plan.steps.push(Load);
        plan.steps.push(if odds(rng, 20) { Stop(ended.clone()) } else { Kill(ended.clone()) });
        plan = plan.then([Wait(rng.pick(&[0, 1_000, 6_000]).unwrap_or(0))]);
        plan = plan.then(ended.into_iter().map(Remove).chain([Wait(5_000)]));
        plan = plan.then([Deploy(Dns(all, None)), Settle, Step::AwaitVotes, Wait(3_000)]);
        old = kept;
    }
    plan
}

impl Fleet {
    pub(super) fn perform_deploy_step(&mut self, step: &DeployStep) -> Outcome {
        match step {
            Dns(machines, fault) => self.set_dns_fault(machines, *fault),
            List(machine) => self.present.send_modify(|all| all.extend([*machine])),
            Signal(machine) => self.hosts[&(machine * SLOTS)].leave(),
            Suspend(machine, is_on) => {
                if let Some(host) = self.hosts.get_mut(&(machine * SLOTS)) {
                    host.pause(*is_on);
                }
            }
            Healthy(machine, seconds) => self.write_until_ready(*machine, *seconds)?,
            AwaitAside(machine) => {
                let is_aside = |fleet: &Self| fleet.ready(machine * SLOTS).is_none();
                let has_stopped =
                    self.wait_until(Duration::from_secs(60), POLL_INTERVAL, is_aside)?;
                ensure(has_stopped, || format!("it still serves: {}", self.describe()))?;
            }
            NeverPrepare(machine) => {
                self.hosts[&(machine * SLOTS)]
                    .spawn(|it| async move { drop(it.accept_hand_overs()) });
            }
            Visit(machines, seconds) => {
                for _ in 0..*seconds {
                    for machine in machines {
                        self.hosts[&(machine * SLOTS)].spawn(|it| async move { it.note_visitor() });
                    }
                    self.wait(Duration::from_secs(1))?;
                }
            }
        }
        Ok(())
    }

    fn write_until_ready(&mut self, machine: usize, seconds: u64) -> Outcome {
        let end = self.now + Duration::from_secs(seconds);
        while self.ready(machine * SLOTS).is_none() {
            ensure(self.now < end, || format!("it is not healthy: {}", self.describe()))?;
            self.run_clients(Work::Write, Work::Write)?;
            self.wait(POLL_INTERVAL)?;
        }
        Ok(())
    }
}
