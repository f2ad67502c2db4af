//! The named and the random plans of fleets with a store. None needs an operator unless it says so.

use std::time::Duration;

use quorate_disk::object_store::Fault;

use super::light::{Light, RoleStep};
use super::plan::Step::{
    Cut, Heal, Kill, KillProcess, Load, RebootEmpty, Remove, Role, Settle, Start, Stop, Store,
    Wait, Write,
};
use super::plan::{Plan, Step};
use super::random;
use super::store::StoreStep::{
    AwaitsReport, Break, Configure, DamageData, DamageHead, Erase, Flaky, KeepsServing,
    LosesAtMost, LosesNothing, Mend, Recover, Rename, Reports, RollBack, SaveImage, Secrets,
    ServesWithin, Unlist, Waits,
};
use crate::harness::rng::Rng;
use crate::sim::setup::odds;

const SLOW: Fault = Fault::Slow(Duration::from_secs(6));
const LATE: Fault = Fault::LateWrites(Duration::from_secs(14));
/// Long enough for a take.
const LAPSE: Step = Wait(13_000);
/// From this seed on, the store of every second random plan is flaky throughout.
const FLAKY_SEEDS_FROM: u64 = 100_000;

fn pods(machines: usize) -> Plan {
    Plan { has_store: true, uses_dns: true, is_unattended: true, ..Plan::new(machines) }
}

fn formed(plan: Plan, count: usize) -> Plan {
    plan.then([Start((0..count).collect()), Settle, Wait(3_000)])
}

fn three() -> Plan {
    pods(6).form(3).then([Wait(2_000)])
}

fn all_fail(fault: Fault) -> Step {
    Store(Break((0..6).collect(), fault))
}

/// Ends the first `count` machines by `end`, and starts as many new ones.
fn recreate(plan: Plan, count: usize, end: fn(Vec<usize>) -> Step) -> Plan {
    plan.then([Load, end((0..count).collect())])
        .then((0..count).map(Remove))
        .then([Start((count..2 * count).collect()), Store(ServesWithin(30))])
}

/// Replaces the first `count` machines after an orderly stop, which may lose nothing.
fn exact(plan: Plan, count: usize) -> Plan {
    recreate(plan.then([Store(LosesNothing)]), count, Stop)
}

fn light(count: usize, replicas: Option<usize>) -> Plan {
    let plan = Plan { light: Some(Light::one_process(replicas)), ..pods(2 * count) };
    formed(plan, count).then([Role(RoleStep::AwaitLight)])
}

fn restart_each(plan: Plan, change: Step) -> Plan {
    let restart = |plan: Plan, it| plan.then([Stop(vec![it]), Start(vec![it]), Settle]);
    (0..3).fold(plan.then([change]), restart).then([Wait(4_000)])
}

/// Returns the plans with their names.
pub(super) fn named() -> Vec<(&'static str, Plan)> {
    [restarts(), changes(), pairs(), outages(), mishaps(), losses(), overlaps()].concat()
}

fn restarts() -> Vec<(&'static str, Plan)> {
    let durable = || formed(Plan { durable: (0..6).collect(), ..pods(6) }, 3);
    let all = || vec![0, 1, 2];
    // The renewals of machine 0 land when its successor has come and gone.
    let delay = Store(Break(vec![0], Fault::LateWrites(Duration::from_secs(25))));
    let late = recreate(formed(pods(3), 1).then([delay, Wait(3_000)]), 1, Kill).then([
        Store(LosesNothing),
        Stop(vec![1]),
        Remove(1),
    ]);
    vec![
        ("store-recreate", exact(light(12, None), 12)),
        (
            "store-two-founders",
            Plan { uses_dns: false, ..pods(2) }
                .then([
                    Cut(vec![0]),
                    Store(Break(vec![0, 1], Fault::Slow(Duration::from_secs(1)))),
                    Start(vec![0, 1]),
                    Wait(25_000),
                ])
                .then([Heal]),
        ),
        ("store-dead-writer-is-fenced", late.then([Wait(15_000), Start(vec![2])])),
        ("store-one-container", exact(formed(pods(2), 1), 1)),
        (
            "store-kill-all",
            recreate(three().then([Store(LosesAtMost(2))]), 3, Kill)
                .then([Store(Reports("complete up to"))]),
        ),
        (
            "store-kill-with-journals",
            three().then([
                Store(LosesNothing),
                Load,
                Kill(all()),
                Start(all()),
                Store(ServesWithin(8)),
            ]),
        ),
        (
            "store-light-nodes-are-ahead",
            light(6, Some(3)).then([
                Load,
                Step::Pod(super::pods::PodStep::RemoveReplicas),
                Store(ServesWithin(30)),
            ]),
        ),
        (
            "store-old-folders-return",
            durable().then([Stop(all()), Start(vec![3]), Settle]).then([
                Stop(vec![3]),
                Remove(3),
                Start(all()),
            ]),
        ),
        (
            "store-silent-seed",
            formed(Plan { uses_dns: false, ..pods(2) }, 2).then([
                Remove(0),
                RebootEmpty(1),
                Start(vec![1]),
                Store(Waits(20)),
                Store(Recover),
            ]),
        ),
    ]
}

fn changes() -> Vec<(&'static str, Plan)> {
    let without = pods(6).then([Store(Configure(false))]).form(3);
    let rotate = |plan, secrets| restart_each(plan, Store(Secrets(secrets)));
    let attaching = without
        .clone()
        .then([Stop(vec![0, 1, 2]), Store(Configure(true))])
        .then([all_fail(Fault::Slow(Duration::from_millis(800))), Start(vec![0, 1, 2])])
        .then([Store(AwaitsReport("first snapshot")), Store(LosesNothing), Stop(vec![0, 1, 2])])
        .then((0..3).map(Remove))
        .then([Store(Mend), Start(vec![3, 4, 5]), Store(ServesWithin(30))]);
    vec![
        ("store-stop-in-first-upload", attaching),
        ("store-is-added", exact(restart_each(without, Store(Configure(true))), 3)),
        (
            "store-is-removed",
            restart_each(three(), Store(Configure(false))).then([
                all_fail(Fault::Down),
                Kill(vec![0, 1, 2]),
                Start(vec![0, 1, 2]),
            ]),
        ),
        ("store-new-secret", exact(rotate(three(), vec![7, 8]).then([Store(Secrets(vec![8]))]), 3)),
    ]
}

/// Two machines with a list of addresses. Machine 0 leads, and has two processes.
fn pairs() -> Vec<(&'static str, Plan)> {
    let pair = |two_process, before: &[Step], fault: &[Step]| {
        Plan { uses_dns: false, two_process, ..pods(2) }
            .then([
                Start(vec![0]),
                Settle,
                Start(vec![1]),
                Settle,
                Wait(2_000),
                Store(LosesNothing),
            ])
            .then(before.to_vec())
            .then([&[Load], fault, &[Store(ServesWithin(15))]].concat())
            .then([Wait(3_000), Write, Heal, Store(Mend)])
    };
    let down = |machine| Store(Break(vec![machine], Fault::Down));
    vec![
        (
            "store-three-shrink-to-a-pair",
            formed(Plan { two_process: vec![1], ..pods(3) }, 1)
                .then([Start(vec![1]), Settle, Start(vec![2]), Settle])
                .then([Stop(vec![0]), Remove(0)]),
        ),
        ("store-pair-leader-dies", pair(vec![0], &[], &[Remove(0)])),
        ("store-pair-follower-dies", pair(vec![0], &[], &[Remove(1)])),
        ("store-pair-is-cut", pair(vec![0, 1], &[], &[Cut(vec![0])])),
        ("store-pair-leader-is-isolated", pair(vec![0], &[down(0), LAPSE], &[Cut(vec![0])])),
        ("store-pair-follower-is-isolated", pair(vec![0], &[], &[down(1), Cut(vec![1])])),
        (
            "store-pair-crash-in-outage",
            pair(vec![0, 1], &[down(0), down(1), LAPSE], &[KillProcess(1, 1), LAPSE]),
        ),
    ]
}

fn outages() -> Vec<(&'static str, Plan)> {
    let outage = |fault, seconds| {
        three().then([all_fail(fault), Store(KeepsServing(seconds)), Store(Reports("is behind"))])
    };
    let mended = |plan: Plan| {
        recreate(plan.then([Store(Mend), Store(KeepsServing(20)), Store(LosesAtMost(2))]), 3, Kill)
    };
    let isolate = |fault| {
        three()
            .then([Store(Break(vec![0, 1], fault)), Cut(vec![2]), Wait(2_000), Write, LAPSE])
            .then([Wait(1_000)])
    };
    let deploy = (0..3).fold(outage(Fault::Down, 8), |plan, old| plan.replace(old, old + 3));
    vec![
        ("store-down-ten-minutes", mended(outage(Fault::Down, 600))),
        ("store-is-slow", mended(outage(SLOW, 30))),
        ("store-loses-replies", mended(outage(Fault::LostReplies, 30))),
        ("store-writes-late", mended(outage(LATE, 30))),
        ("store-head-is-damaged", mended(three().then([Store(DamageHead)]))),
        ("store-outage-and-deploy", deploy.then([Store(KeepsServing(10))])),
        (
            "store-outage-then-silence",
            outage(Fault::Down, 8).then([Cut(vec![0]), Wait(5_000), Store(KeepsServing(15)), Heal]),
        ),
        (
            "store-outage-with-silence",
            three().then([
                all_fail(Fault::Down),
                Remove(2),
                Wait(9_000),
                Store(Waits(3)),
                Store(Recover),
            ]),
        ),
        (
            "store-majority-is-isolated",
            isolate(Fault::Down).then([Store(Mend), Wait(3_000), Write, Heal]),
        ),
        (
            "store-deposed-voters-stop",
            isolate(Fault::Down)
                .then([Store(Mend), Wait(3_000), Stop(vec![1]), Stop(vec![0])])
                .then([Heal, Start(vec![0, 1])]),
        ),
        (
            "store-old-write-lands-late",
            isolate(LATE).then([Wait(5_000), Store(Mend), Wait(3_000), Write, Heal]),
        ),
        (
            "store-down-at-the-start",
            pods(6).then([all_fail(Fault::Down), Start(vec![0]), Store(Waits(15)), Store(Mend)]),
        ),
        (
            "store-ignores-conditions",
            pods(6).then([
                all_fail(Fault::IgnoredConditions),
                Start(vec![0]),
                Store(Waits(15)),
                Store(Reports("conditional")),
                Store(Mend),
            ]),
        ),
    ]
}

/// Seeds, settings and objects that mislead a node.
fn mishaps() -> Vec<(&'static str, Plan)> {
    let unlisted = three()
        .then([all_fail(Fault::Down), Store(KeepsServing(8))])
        .then([Store(Unlist(vec![0, 1])), Cut(vec![2]), Wait(5_000)])
        .then([Store(Mend), Store(Break(vec![0, 1], Fault::Down)), Store(KeepsServing(60))])
        .then([Heal, Store(Mend)]);
    let lose_head = || Store(Rename("head", "aside"));
    let headless = formed(pods(2), 1)
        .then([Store(LosesNothing), Stop(vec![0]), Remove(0), lose_head()])
        .then([Start(vec![1]), Store(Waits(20)), Store(Reports("head.spare"))])
        .then([Store(Rename("aside", "head"))]);
    let unset = |end: fn(Vec<usize>) -> Step| {
        three()
            .then([Store(LosesNothing), Store(Configure(false)), end(vec![0, 1, 2])])
            .then([Start(vec![0, 1, 2]), Store(ServesWithin(30))])
    };
    // Machine 3 gets the setting first, and creates the head for an empty cluster.
    let occupied =
        Plan { uses_dns: false, ..pods(4) }.then([Store(Configure(false))]).form(3).then([
            Store(Configure(true)),
            Cut(vec![3]),
            Start(vec![3]),
            Wait(15_000),
            Store(Reports("began empty")),
            Heal,
            Wait(30_000),
            Settle,
        ]);
    let reclaimed = restart_each(occupied, Store(LosesNothing))
        .then([LAPSE, Stop(vec![0, 1, 2, 3])])
        .then((0..4).map(RebootEmpty))
        .then([Start(vec![0, 1, 2, 3]), Store(ServesWithin(30))]);
    let overtaken = Plan { uses_dns: false, ..pods(4) }
        .then([Store(Configure(false))])
        .form(3)
        .then([Stop(vec![0, 1, 2]), Store(Configure(true)), Start(vec![3])])
        .then([Store(AwaitsReport("began empty")), Start(vec![0, 1, 2]), Wait(30_000), Settle]);
    vec![
        ("store-founder-meets-journals", overtaken),
        ("store-majority-is-unlisted", unlisted),
        ("store-head-is-lost-at-rest", headless),
        (
            "store-head-is-lost-in-use",
            exact(three().then([lose_head(), Store(KeepsServing(20))]), 3),
        ),
        ("store-unset-after-kill", unset(Kill)),
        ("store-unset-after-stop", unset(Stop)),
        ("store-founder-yields", reclaimed),
    ]
}

/// The store loses what it has confirmed, while the fleet still has it.
fn losses() -> Vec<(&'static str, Plan)> {
    let one = || formed(pods(3), 1).then([Load, Wait(35_000)]);
    let gone_back = |plan: Plan| {
        plan.then([Store(SaveImage), Load, Wait(35_000), Store(RollBack), Write])
            .then([Store(AwaitsReport("gone back"))])
    };
    let found_in_time = one()
        .then([
            Store(Erase("data/")),
            Wait(10_000),
            Store(AwaitsReport("has the whole state again")),
        ])
        .then([Store(LosesAtMost(6))]);
    // The second process is killed before a snapshot of its own could have been stored.
    let continued = exact(one(), 1)
        .then([Wait(100), Store(LosesAtMost(0)), Load, Wait(2_000), Kill(vec![1]), Remove(1)])
        .then([Start(vec![2]), Store(ServesWithin(30))]);
    let before_tenure = exact(one().then([Store(SaveImage)]), 1)
        .then([Load, Store(RollBack), Store(AwaitsReport("gone back"))])
        .then([Stop(vec![1]), Remove(1), Start(vec![2]), Store(ServesWithin(30))]);
    vec![
        ("store-goes-back", exact(gone_back(three()), 3)),
        ("store-goes-back-a-tenure", before_tenure),
        ("store-loses-data-before-a-stop", exact(one().then([Store(Erase("data/"))]), 1)),
        ("store-loses-data-before-a-kill", recreate(found_in_time, 1, Kill)),
        ("store-damages-data", exact(one().then([Store(DamageData)]), 1)),
        ("store-is-emptied", exact(three().then([Store(Erase(""))]), 3)),
        ("store-log-is-continued", continued),
        (
            "store-refuses-a-follower",
            three()
                .then([Store(Break(vec![2], Fault::Down)), Wait(10_000)])
                .then([Store(AwaitsReport("could not take over")), Store(Mend)]),
        ),
    ]
}

/// Two single containers that cannot find each other, and a store that fails now and then.
fn overlaps() -> Vec<(&'static str, Plan)> {
    let overlap =
        || formed(pods(2), 1).then([Store(Unlist(vec![0])), Cut(vec![1]), Start(vec![1]), LAPSE]);
    let writes = |rounds| (0..rounds).flat_map(|_| [Write, Wait(500)]);
    let flaky = |plan: Plan| plan.then([Store(Flaky), Wait(30_000)]);
    vec![
        (
            "store-successor-waits-in-an-outage",
            overlap().then([Store(Break(vec![0], Fault::Down))]).then(writes(30)).then([
                Remove(0),
                Heal,
                Store(Mend),
            ]),
        ),
        (
            "store-successor-waits-while-flaky",
            overlap().then([Store(Flaky)]).then(writes(200)).then([
                Stop(vec![0]),
                Remove(0),
                Heal,
                Store(ServesWithin(30)),
            ]),
        ),
        ("store-flaky-stop", exact(flaky(three()), 3)),
        ("store-flaky-kill", recreate(flaky(three()), 3, Kill)),
    ]
}

/// Returns a random restart plan with faults of the store, and with time for takes.
pub(super) fn generate(rng_seed: u64) -> Plan {
    let rng = &mut Rng::new(Some(!rng_seed));
    let mut plan = Plan { has_store: true, is_unattended: true, ..random::generate(rng_seed) };
    // A removed address that stays in the URL may need an operator.
    plan.uses_dns |= plan.steps.iter().any(|it| matches!(it, Remove(_)));
    if odds(rng, 20) {
        plan = plan.with_light_nodes(rng);
    }
    let mut is_broken = false;
    let steps = std::mem::take(&mut plan.steps);
    if rng_seed >= FLAKY_SEEDS_FROM && rng_seed.is_multiple_of(2) {
        plan.steps.push(Store(Flaky));
    }
    for step in steps {
        let is_failure = matches!(step, Cut(_) | Kill(_) | KillProcess(..) | Step::Reboot(_));
        // These steps have a deadline, and may need the store.
        if matches!(step, Stop(_) | Step::StopProcess(..) | Settle | Role(_)) {
            if std::mem::take(&mut is_broken) {
                plan.steps.extend([Store(Mend), LAPSE]);
            }
        } else if odds(rng, if is_failure { 35 } else { 4 }) {
            let machines = (0..plan.machines).filter(|_| odds(rng, 65)).collect();
            let fault = rng.pick(&[Fault::Down, Fault::LostReplies, SLOW, LATE]).unwrap_or(SLOW);
            let pause = Wait(rng.pick(&[0, 0, 2_500, 6_000]).unwrap_or(0));
            plan.steps.extend([Store(Break(machines, fault)), pause]);
            is_broken = true;
        }
        plan.steps.push(step);
        if is_failure && odds(rng, 50) {
            plan.steps.extend([Write, Wait(8_000 + rng.below(6_000) as u64), Write]);
        }
    }
    plan.then([Store(Mend)])
}
