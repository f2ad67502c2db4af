//! Randomized tests of recovery: the state machines of several nodes run together under seeded
//! faults, without a Raft engine, a network or a runtime.
//!
//! `world` has the processes and an idealized Raft, `driver` performs the state machines' actions
//! late or loses their messages, and this file chooses the faults. The object store and data
//! folders are left to the simulator.

mod driver;
mod world;

use std::time::Duration;

use quorate_base::tier;
use rand::RngExt;

use self::world::{HOSTS, World};
use super::change::{Change, Start};
use super::{Action, Event};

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
    require_healing(&mut world);
}

/// Kills voters on a host with journals and observers, and starts new processes there. Then stalls
/// one founder after another, or a process that may become one.
fn play_stalled_founders(seed: u64) {
    let mut world = World::new(seed);
    world.keeps_journals = true;
    for _ in 0..*world.pick(&[2, 3, 4, 4, 4, 5, 5, 5]) {
        world.start(0, false);
    }
    world.run_until(Duration::from_secs(20), World::is_one_cluster);
    world.run_until(Duration::from_secs(1), |_| false);
    let spared = usize::from(world.rng.random_bool(0.2));
    world.voters().into_iter().skip(spared).for_each(|voter| world.kill(voter));
    if world.rng.random_bool(0.4) {
        // The survivors have just found the majority dead.
        world.run_until(Duration::from_millis(200), |_| false);
        world.stall(&world.living(), Duration::from_secs(8));
    }
    for _ in 0..world.rng.random_range(1..=2) {
        world.start(0, false);
    }
    let mut stalled = Vec::new();
    for _ in 0..world.rng.random_range(0..=3) {
        let founder = |world: &World| {
            let mut others = world.living().into_iter().filter(|it| !stalled.contains(it));
            others.find(|it| world.processes[*it].machine.is_founding())
        };
        let patience = Duration::from_millis(*world.pick(&[300, 6_000, 6_000]));
        world.run_until(patience, |world| founder(world).is_some());
        let living = world.living();
        let victim = founder(&world).unwrap_or_else(|| *world.pick(&living));
        let pause = Duration::from_millis(world.rng.random_range(0..10_000));
        world.stall(&[victim], pause);
        stalled.push(victim);
        match world.rng.random_range(0..6) {
            0 | 1 => world.heal(),
            2 if living.len() > 1 => world.kill(stalled[0]),
            _ => {}
        }
    }
    world.run_until(Duration::from_secs(12), World::is_one_cluster);
    require_healing(&mut world);
}

fn require_healing(world: &mut World) {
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

#[test]
fn an_epoch_has_one_founder_however_long_the_founders_stall() {
    let schedules = if tier::is_quick() { 60 } else { 1_000 };
    // In schedule 627, a process is cut off from a founder on its host for a long time.
    (0..schedules).chain([627]).for_each(play_stalled_founders);
}

#[test]
fn a_founder_promises_nothing_to_a_survivor() {
    let mut world = World::new(0);
    (0..2).for_each(|_| world.start(0, false));
    assert!(world.run_until(HEALING_TIME, |it| it.voters().len() == 2));
    world.kill(1);
    assert!(world.run_until(HEALING_TIME, |it| it.processes[0].machine.is_founding()));
    let facts = world.facts(0);
    let to = world.processes[1].id.0;
    let next = facts.formation().next(1);
    let asked = Event::YieldAsked { to, placement: None, next, has_quorum: false };
    let actions = world.processes[0].machine.handle(world.now, &facts, asked);
    assert!(matches!(actions[..], [Action::Refuse(_)]), "{actions:?}");
}

#[test]
fn a_node_that_has_become_a_member_drops_its_earlier_founding() {
    let mut world = World::new(0);
    world.start(0, false);
    assert!(world.run_until(HEALING_TIME, World::is_one_cluster));
    let facts = world.facts(0);
    for is_from_outside in [false, true] {
        let start = Start { before: facts.formation(), is_from_outside, ..Start::default() };
        let change = Change::Found(Box::new(start));
        assert_eq!(world.processes[0].machine.allows(&facts, &change), !is_from_outside);
    }
}
