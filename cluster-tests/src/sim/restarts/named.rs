//! Plans that once lost writes or halted a fleet, and controls that never did.

use super::plan::Step::{
    AwaitVotes, Cut, Heal, Kill, Load, RebootEmpty, Remove, Settle, Start, Stop, Wait, Write,
};
use super::plan::{Overload, Plan};
use super::{deploys, disks, drains, overload};

/// Returns the plans with their names.
pub(super) fn all() -> Vec<(&'static str, Plan)> {
    let stale = || three().then([Cut(vec![2]), Wait(4_000)]);
    let pods = |machines| Plan { uses_dns: true, is_unattended: true, ..Plan::new(machines) };
    let durable = |machines, durable| Plan { durable, ..Plan::new(machines) }.form(3);
    let deploy = |plan| (0..3).fold(plan, |plan: Plan, old| plan.replace(old, old + 3));
    let roll = |plan: Plan, machine| plan.then([Stop(vec![machine])]).start(&[machine]);
    let late = pods(6).form(3).then([Cut(vec![3, 4, 5])]).start(&[3]).then([Wait(13_000)]);
    let observed = Plan::new(4).form(3).start(&[3]).then([Cut(vec![3]), Load, Kill(vec![0, 1, 2])]);
    let with_worker = Plan { worker: Some(3), ..Plan::new(4) }.form(4);
    let new_disk = durable(3, vec![0, 1, 2]).then([Kill(vec![0, 1, 2]), RebootEmpty(0)]);
    let mut plans = vec![
        ("restart-in-the-same-order", stop(three(), 3).start(&[0]).start(&[1]).start(&[2])),
        ("deploy-during-a-cut", deploy(late.then([Heal]))),
        ("restart-behind-a-cut", stale().then([Kill(vec![2])]).start(&[2]).then([Heal])),
        ("stale-survivor", stop(stale(), 2).then([Heal]).start(&[0, 1])),
        ("observer-survives", observed.then([Heal]).start(&[0, 1, 2])),
        (
            "empty-newcomer",
            Plan::new(2).form(2).then([Cut(vec![1]), RebootEmpty(1)]).start(&[1]).then([Heal]),
        ),
        ("newcomer-with-a-disk", durable(4, vec![3]).then([Cut(vec![3])]).start(&[3]).then([Heal])),
        (
            "one-disk-among-the-voters",
            durable(3, vec![0]).then([Kill(vec![0])]).then([Kill(vec![1, 2])]).start(&[0, 1, 2]),
        ),
        ("new-disk", new_disk.start(&[0]).start(&[1, 2])),
        ("worker-outlives-the-servers", stop(with_worker, 3).start(&[0, 1, 2])),
        ("bad-release", pods(2).form(1).then([Start(vec![1]), Settle, Wait(1_000), Remove(1)])),
        (
            "last-machine-loses-its-folder",
            stop(three(), 3).then([RebootEmpty(2)]).start(&[0, 1, 2]),
        ),
        (
            "survivor-meets-an-empty-cluster",
            three()
                .then([Cut(vec![1]), Wait(4_000), Write, Kill(vec![2, 0]), RebootEmpty(2)])
                .start(&[2])
                .then([Heal, Write])
                .start(&[0]),
        ),
        ("throttled-blackout", overload::plan(16, Overload::Blackout(3_000))),
        ("starvation", overload::plan(16, Overload::Starvation(12_700))),
        ("throttled-stall", overload::plan(8, Overload::Stall(10_000))),
        ("control-reverse-order", stop(three(), 3).start(&[2]).start(&[1]).start(&[0])),
        ("control-rolling-restart", (0..3).fold(three(), roll)),
        ("control-deploy", deploy(pods(6).form(3))),
        ("control-cut", stale().then([Heal])),
        ("control-kill-all", three().then([Load, Kill(vec![0, 1, 2])]).start(&[0, 1, 2])),
        ("control-newcomer", Plan::new(4).form(3).then([Cut(vec![3])]).start(&[3]).then([Heal])),
        ("control-lost-folder", Plan::new(1).form(1).then([RebootEmpty(0)]).start(&[0])),
        ("control-lost-majority", three().then([Remove(0), Remove(1), Settle, AwaitVotes])),
    ];
    plans.extend(lost_folders());
    plans.extend(disks::named());
    plans.extend(deploys::named());
    plans.extend(drains::named());
    plans
}

/// Returns the plans in which half of the voters or more lose their folders.
fn lost_folders() -> [(&'static str, Plan); 3] {
    // Machine 1 knows only that machine 0 has left.
    let unseen_return = Plan { worker: Some(1), ..Plan::new(3) }
        .form(3)
        .then([Stop(vec![0]), Stop(vec![1])])
        .start(&[0])
        .then([AwaitVotes])
        .then([Kill(vec![0, 2]), RebootEmpty(2)]);
    let worker = Plan { uses_dns: true, worker: Some(1), ..Plan::new(2) }.form(2);
    let with_disk = Plan { durable: vec![0], ..worker.clone() };
    [
        (
            "only-data-folder-is-wiped",
            with_disk.then([Stop(vec![1]), Kill(vec![0]), RebootEmpty(0)]).start(&[0]).start(&[1]),
        ),
        (
            "silent-seed-has-the-newest-state",
            unseen_return.start(&[1, 2]).then([Wait(5_000)]).start(&[0]),
        ),
        (
            "only-seed-loses-its-folder",
            worker.then([Cut(vec![1]), RebootEmpty(0)]).start(&[0]).then([Heal]),
        ),
    ]
}

fn three() -> Plan {
    Plan::new(3).form(3)
}

/// Stops the first `count` machines, one after the other.
fn stop(plan: Plan, count: usize) -> Plan {
    (0..count).fold(plan, |plan, machine| plan.then([Stop(vec![machine])]))
}
