//! Generates random restart plans for fleets of one to five machines.
//!
//! Every plan ends with the network healed and each machine either running or removed.

use super::plan::{Plan, Step};
use super::settings::Setting;
use crate::harness::rng::Rng;
use crate::sim::setup::{odds, weighted};

/// Returns the plan of `rng_seed`.
pub(super) fn generate(rng_seed: u64) -> Plan {
    let rng = &mut Rng::new(Some(rng_seed));
    let count = weighted(rng, &[(14, 1), (36, 2), (38, 3), (8, 4), (4, 5)]).unwrap_or(3);
    let mut present: Vec<_> = (0..count).collect();
    let mut plan = Plan::new(count);
    plan.uses_dns = odds(rng, 40);
    plan.worker = (count > 1 && odds(rng, 15)).then_some(count - 1);
    plan.two_process = (0..count).filter(|_| odds(rng, 40 / count)).collect();
    if odds(rng, 15) {
        plan.durable = (0..count).filter(|it| plan.worker != Some(*it)).collect();
    }
    plan = match rng.below(4) {
        0 => plan.form(count),
        1 => plan.then([Step::Start(present.clone()), Step::Settle]),
        _ => plan.then([Step::Start(present.clone()), Step::Settle, Step::AwaitVotes]),
    };
    if odds(rng, 15) {
        plan = deploy(plan, rng, &mut present);
        if odds(rng, 50) {
            return plan;
        }
    } else if odds(rng, 20) {
        plan = restart(plan, rng, &present, None);
    }
    let lost = rng.pick(&present).filter(|_| odds(rng, 25));
    restart(plan, rng, &present, lost)
}

/// Puts `items` into a random order.
pub(super) fn shuffle<T>(rng: &mut Rng, items: &mut [T]) {
    for last in (1..items.len()).rev() {
        items.swap(last, rng.below(last + 1));
    }
}

/// Replaces all servers by new machines. The first of them may reach the old ones late.
fn deploy(mut plan: Plan, rng: &mut Rng, present: &mut [usize]) -> Plan {
    let worker = plan.worker;
    for old in present.iter_mut().filter(|it| worker != Some(**it)) {
        let new = plan.machines;
        plan.machines += 1;
        if plan.durable.contains(old) {
            plan.durable.push(new);
        }
        if *old == 0 && odds(rng, 40) {
            plan = plan.then([Step::Cut(vec![new])]).start(&[new]).then([Step::Heal]);
        }
        plan = plan.replace(std::mem::replace(old, new), new);
    }
    plan
}

/// Ends some machines and starts them again, perhaps during a cut. `lost` loses its folders.
fn restart(mut plan: Plan, rng: &mut Rng, present: &[usize], lost: Option<usize>) -> Plan {
    let mut up = present.to_vec();
    let mut is_cut = up.len() > 1 && odds(rng, 45);
    if is_cut {
        shuffle(rng, &mut up);
        let cut_off = up[..=rng.below(up.len() / 2)].to_vec();
        plan =
            plan.then([Step::Cut(cut_off), Step::Wait(rng.pick(&[0, 1_000, 4_000]).unwrap_or(0))]);
    }
    if let Some(machine) = rng.pick(&plan.two_process).filter(|it| up.contains(it)) {
        let end = if odds(rng, 50) { Step::StopProcess } else { Step::KillProcess };
        plan = plan.then([end(machine, rng.below(2))]).start(&[machine]);
    }
    shuffle(rng, &mut up);
    if odds(rng, 50) {
        up.truncate(1 + rng.below(up.len()));
    }
    let mut down = Vec::new();
    while !up.is_empty() || !down.is_empty() {
        if is_cut && !down.is_empty() && odds(rng, 25) {
            (plan, is_cut) = (plan.then([Step::Heal]), false);
        }
        if up.is_empty() || !down.is_empty() && odds(rng, 20) {
            let group = take_group(rng, &mut down);
            let minutes = rng.pick(&[11, 600, 50_000]).filter(|_| odds(rng, 30));
            plan.steps.extend(minutes.map(Step::LongStop));
            if let Some(machine) = rng.pick(&group).filter(|_| odds(rng, 20)) {
                let settings = [Setting::Url, Setting::OldSecret, Setting::DataFolder];
                let count = if plan.durable.contains(&machine) { 3 } else { 2 };
                plan.steps.push(Step::StartWithout(settings[rng.below(count)], machine));
            }
            if odds(rng, 15) {
                let max_ms = rng.pick(&[300, 2_500, 5_500]).unwrap_or(0);
                let wait = Step::Wait(rng.below(max_ms) as u64);
                plan = plan.then([Step::Start(group.clone()), wait, Step::Kill(group.clone())]);
            }
            plan = plan.start(&group);
            continue;
        }
        let mut group = take_group(rng, &mut up);
        plan.steps.extend(odds(rng, 30).then_some(Step::Load));
        let pause = Step::Wait(rng.below(2_000) as u64);
        plan.steps.extend(match rng.below(8) {
            0 | 1 => vec![Step::Stop(group.clone())],
            2 | 3 => vec![Step::Kill(group.clone())],
            4 => vec![Step::Reboot(group.clone())],
            5 => vec![Step::Stop(group.clone()), Step::PowerCut(group.clone())],
            _ => vec![pause, Step::PowerCut(group.clone())],
        });
        if let Some(lost) = lost.filter(|it| group.contains(it)) {
            let has_other_server = present.iter().any(|it| *it != lost && plan.worker != Some(*it));
            if has_other_server && odds(rng, 30) {
                plan.steps.push(Step::Remove(lost));
                group.retain(|it| *it != lost);
            } else {
                plan.steps.push(Step::RebootEmpty(lost));
            }
        }
        plan.steps.push(Step::Write);
        down.extend(group);
    }
    if is_cut { plan.then([Step::Heal]) } else { plan }
}

/// Removes and returns a random non-empty subset of `machines`, which must not be empty.
fn take_group(rng: &mut Rng, machines: &mut Vec<usize>) -> Vec<usize> {
    shuffle(rng, machines);
    let keep = if odds(rng, 50) { machines.len() - 1 } else { rng.below(machines.len() - 1) };
    machines.split_off(keep)
}
