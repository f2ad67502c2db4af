//! Runs several machines together under seeded schedules, without an engine, a network or a runtime.
//!
//! `world` has the processes and an idealized Raft, `driver` performs the machines' actions late or
//! loses their messages, and this file chooses the faults. The store and data folders are left to
//! the simulator.

mod driver;
mod world;

use std::time::Duration;

use rand::RngExt;

use self::world::{HOSTS, World};
use crate::base::tier;

/// How long a fleet may take to become one cluster after its faults have ended.
const HEALING_TIME: Duration = Duration::from_secs(90);

/// Schedules that fail with the bugs which `sim mutants` plants for this test. After a change to the
/// world, the full count finds new ones.
const CATCH_PLANTED_BUGS: [u64; 4] = [58, 62, 741, 1_284];

/// Plays one schedule. Panics if an invariant of [`World`] breaks, or if the fleet does not heal.
fn play(seed: u64) {
    let mut world = World::new(seed);
    for number in 0..world.rng.random_range(2..=6) {
        let host = world.rng.random_range(0..HOSTS);
        let is_light = number > 0 && world.rng.random_bool(0.2);
        world.start(host, is_light);
    }
    world.run_until(Duration::from_secs(20), World::is_one_cluster);
    for _ in 0..world.rng.random_range(3..=10) {
        strike(&mut world);
        // A pause often ends as a node drops its log, so that the next fault finds it moving.
        let longest = *world.pick(&[500, 3_000, 25_000]);
        let pause = Duration::from_millis(world.rng.random_range(0..longest));
        let moving = world.moving().len();
        world.run_until(pause, |world| world.moving().len() > moving);
    }
    world.heal();
    (0..HOSTS).for_each(|host| world.start(host, false));
    let has_healed = world.run_until(HEALING_TIME, World::is_one_cluster);
    world.require(has_healed, "the fleet must become one cluster");
}

fn strike(world: &mut World) {
    let host = world.rng.random_range(0..HOSTS);
    let living = world.living();
    let moving = world.moving();
    let victims = if moving.is_empty() { &living } else { &moving };
    let victim = (!victims.is_empty()).then(|| *world.pick(victims));
    match (world.rng.random_range(0..12), victim) {
        (0, Some(victim)) => world.kill(victim),
        (1, _) => {
            for voter in world.voters() {
                world.kill(voter);
                world.start(world.processes[voter].host, false);
            }
        }
        (2, _) => {
            let voters = world.voters();
            let spared = world.rng.random_range(0..=voters.len());
            let others = voters.iter().enumerate().filter(|(number, _)| *number != spared);
            others.for_each(|(_, voter)| world.kill(*voter));
        }
        (3 | 4, Some(victim)) => world.cut_off(|it| it.number == victim),
        (5 | 6, _) => world.cut_off(|it| it.host == host),
        (7 | 8, _) => world.heal(),
        (9, _) => world.start(host, true),
        _ => world.start(host, false),
    }
}

#[test]
fn machines_lose_no_write_and_heal_under_lost_and_late_events() {
    let schedules = if tier::is_quick() { 20 } else { 3_000 };
    CATCH_PLANTED_BUGS.into_iter().chain(0..schedules).for_each(play);
}
