//! Restarts the machines of a fleet, and checks from the clients' side that the newest state wins.
//!
//! `named`, `orders` and `random` make a `plan`, and `steps` performs it on the `machines`.
//! `light`, `pods`, `deploys`, `drains`, `disks`, `power` and `settings` add their own plans and
//! steps. The `clients` report to the `checker`, which accepts only the `excuses`. The simulator's
//! invariants are checked after each step, and have no excuses. Invariant: nothing here knows how
//! nodes decide to bootstrap, wait or yield.

mod checker;
mod clients;
mod deploys;
mod disks;
mod drains;
mod excuses;
mod light;
mod machines;
mod named;
mod orders;
mod overload;
mod plan;
mod pods;
mod power;
mod random;
mod settings;
mod steps;
mod store;
mod store_plans;
mod surroundings;

use std::ops::Range;

use self::machines::Fleet;
use self::plan::Plan;
pub(super) use self::store::reported_time;
use super::run::{Report, digest, on_seeded_thread};
use super::setup::odds;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::rng::Rng;

const POD_PERCENT: usize = 6;
const FULL_DISK_PERCENT: usize = 15;

/// Returns the names of the named plans with light nodes, or of the others.
pub(super) fn named_plans(is_light: bool) -> Vec<String> {
    let plans = if is_light { light::named() } else { named::all() };
    plans.into_iter().map(|(name, _)| name.to_owned()).collect()
}

/// Returns the names of the orders in `range`.
pub(super) fn order_plans(range: Range<u64>) -> Vec<String> {
    let end = range.end.min(order_count());
    (range.start..end).map(|number| format!("order-{number}")).collect()
}

/// Returns the number of orders.
pub(super) fn order_count() -> u64 {
    orders::all().len() as u64
}

/// Returns the names of the random plans in `range`.
pub(super) fn random_plans(range: Range<u64>) -> Vec<String> {
    range.map(|number| format!("seed-{number}")).collect()
}

/// Returns the names of the random overloads in `range`.
pub(super) fn overload_plans(range: Range<u64>) -> Vec<String> {
    range.map(|number| format!("overload-{number}")).collect()
}

/// Returns the names of the random deploys in `range`.
pub(super) fn deploy_plans(range: Range<u64>) -> Vec<String> {
    range.map(|number| format!("deploys-{number}")).collect()
}

/// Returns the names of the random drains in `range`.
pub(super) fn drain_plans(range: Range<u64>) -> Vec<String> {
    range.map(|number| format!("drains-{number}")).collect()
}

/// Returns the names of the random plans with a store in `range`, or of the named ones.
pub(super) fn store_plans(range: Option<Range<u64>>) -> Vec<String> {
    match range {
        Some(range) => range.map(|number| format!("store-{number}")).collect(),
        None => store_plans::named().into_iter().map(|(name, _)| name.to_owned()).collect(),
    }
}

/// Returns the plan called `name`, and its number if it has one.
fn find(name: &str) -> Option<(Plan, Option<u64>)> {
    let number = |prefix| name.strip_prefix(prefix)?.parse::<u64>().ok();
    if let Some(number) = number("seed-") {
        return Some((random::generate(number), Some(number)));
    }
    if let Some(number) = number("store-") {
        return Some((store_plans::generate(number), Some(number)));
    }
    if let Some(number) = number("deploys-") {
        return Some((deploys::generate(number), Some(number)));
    }
    if let Some(number) = number("drains-") {
        return Some((drains::generate(number), Some(number)));
    }
    if let Some(number) = number("overload-") {
        return Some((overload::generate(number), Some(number)));
    }
    if let Some(number) = number("order-") {
        return Some((orders::all().get(usize::try_from(number).ok()?)?.plan(), Some(number)));
    }
    let mut plans = named::all().into_iter().chain(light::named()).chain(store_plans::named());
    plans.find(|(it, _)| *it == name).map(|(_, plan)| (plan, None))
}

/// Runs the plan called `name` up to its first finding. A third of the random plans get light
/// nodes, and any plan does if `is_light`. Some get full disks, or are replaced by a fleet of pods.
pub(super) fn run(name: &str, is_light: bool, is_verbose: bool) -> Outcome<Report> {
    let (mut plan, number) =
        find(name).ok_or_else(|| Failure::new(format!("no plan is called {name}")))?;
    let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    let (path, rng_seed) = (root.path().to_owned(), digest(name.as_bytes()));
    let rng = &mut Rng::new(Some(!rng_seed));
    if plan.light.is_none() && (odds(rng, 33) && name.starts_with("seed-") || is_light) {
        plan = plan.with_light_nodes(rng);
    }
    if name.starts_with("seed-") {
        if odds(rng, POD_PERCENT) {
            plan = pods::generate(rng);
        } else if odds(rng, FULL_DISK_PERCENT) && plan.durable.is_empty() {
            plan = plan.with_full_disks(rng);
        }
    }
    let (report, ()) = on_seeded_thread(rng_seed, move || {
        (Fleet::new(plan, &path, rng_seed, is_verbose).run(), ())
    })?;
    Ok(Report { seed: number.unwrap_or(0), ..report })
}
