//! Checks the interest table's invariant under random interleavings. Three nodes are joined by
//! streams that deliver, break and reopen in any order.
//!
//! Uses no time or tasks, so every run is the same.

mod model;
mod world;

use proptest::prelude::*;
use proptest::test_runner::{Config as Cases, RngAlgorithm, TestRng, TestRunner};

use self::model::{Coverage, Status};
use self::world::World;
use crate::pubsub::interest::*;

const NODES: usize = 3;
const SUBSCRIBERS: usize = 2;
/// The channels that the model publishes to.
const NAMES: [(Kind, &[u8]); 4] = [
    (Kind::Channel, b"a0"),
    (Kind::Channel, b"a1"),
    (Kind::Channel, b"b0"),
    (Kind::Sharded, b"a0"),
];
/// The channels and patterns that the model subscribes to.
const SUBSCRIPTIONS: [(Kind, &[u8]); 6] = [
    (Kind::Channel, b"a0"),
    (Kind::Channel, b"a1"),
    (Kind::Channel, b"b0"),
    (Kind::Sharded, b"a0"),
    (Kind::Pattern, b"a*"),
    (Kind::Pattern, b"*0"),
];

/// One step of the model. A pair of node indices means publisher, then listener.
#[derive(Clone, Copy, Debug)]
enum Step {
    Subscribe(usize, usize, usize),
    Unsubscribe(usize, usize, usize),
    Drop(usize, usize),
    GiveUp(usize),
    Publish(usize, usize),
    /// A message for which no outbox has space.
    Overflow(usize, usize),
    Flush(usize, usize),
    Deliver(usize, usize, usize),
    Answer(usize, usize, usize),
    /// `Flush`, `Deliver` and `Answer` in sequence.
    Exchange(usize, usize),
    /// The stream loses its tail in both directions, unnoticed by either node.
    Cut(usize, usize, usize),
    PublisherNotices(usize, usize),
    ListenerNotices(usize, usize),
    Open(usize, usize),
    /// The listener has waited too long for an acknowledgement.
    GraftTimeout(usize, usize),
    Unlink(usize, usize),
    Link(usize, usize),
    /// A planned leave.
    Stop(usize),
    Restart(usize),
}

/// Picks from `0..count`, but `usual` half of the time: rare states need many related steps.
fn biased(usual: usize, count: usize) -> impl Strategy<Value = usize> + Clone {
    prop_oneof![Just(usual), 0..count]
}

fn pair() -> impl Strategy<Value = (usize, usize)> {
    (biased(0, NODES), biased(1, NODES))
        .prop_map(|(from, to)| if from == to { (from, (to + 1) % NODES) } else { (from, to) })
}

fn step(with_faults: bool) -> BoxedStrategy<Step> {
    let subscription = (biased(1, NODES), 0..SUBSCRIBERS, biased(0, SUBSCRIPTIONS.len()));
    let message = (biased(0, NODES), biased(0, NAMES.len()));
    let usual = prop_oneof![
        8 => subscription.clone().prop_map(|(node, slot, name)| Step::Subscribe(node, slot, name)),
        8 => subscription.prop_map(|(node, slot, name)| Step::Unsubscribe(node, slot, name)),
        2 => (0..NODES, 0..SUBSCRIBERS).prop_map(|(node, slot)| Step::Drop(node, slot)),
        1 => (0..NODES).prop_map(Step::GiveUp),
        24 => message.clone().prop_map(|(node, name)| Step::Publish(node, name)),
        6 => pair().prop_map(|(from, to)| Step::Flush(from, to)),
        8 => (pair(), 1..4_usize).prop_map(|((from, to), n)| Step::Deliver(from, to, n)),
        8 => (pair(), 1..4_usize).prop_map(|((from, to), n)| Step::Answer(from, to, n)),
        24 => pair().prop_map(|(from, to)| Step::Exchange(from, to)),
        6 => pair().prop_map(|(from, to)| Step::Open(from, to)),
    ];
    let faults = prop_oneof![
        1 => message.prop_map(|(node, name)| Step::Overflow(node, name)),
        4 => (pair(), 0..4_usize).prop_map(|((from, to), n)| Step::Cut(from, to, n)),
        4 => pair().prop_map(|(from, to)| Step::PublisherNotices(from, to)),
        4 => pair().prop_map(|(from, to)| Step::ListenerNotices(from, to)),
        2 => pair().prop_map(|(from, to)| Step::GraftTimeout(from, to)),
        1 => pair().prop_map(|(from, to)| Step::Unlink(from, to)),
        1 => pair().prop_map(|(from, to)| Step::Link(from, to)),
        1 => (0..NODES).prop_map(Step::Stop),
        1 => (0..NODES).prop_map(Step::Restart),
    ];
    if with_faults { prop_oneof![4 => usual, 1 => faults].boxed() } else { usual.boxed() }
}

fn run_cases(limits: Limits, with_faults: bool, cases: u32) -> Coverage {
    let coverage = Coverage::default();
    // Prefer short runs: in long ones, a later loss report usually masks an unreported loss.
    let any = |count| prop::collection::vec(step(with_faults), 1..count);
    let steps = prop_oneof![2 => any(25), 1 => any(160)];
    let config = Cases { cases, failure_persistence: None, ..Cases::default() };
    let outcome = TestRunner::new_with_rng(
        config,
        TestRng::deterministic_rng(RngAlgorithm::ChaCha),
    )
    .run(&steps, |steps| {
        let mut world = World::new(limits, &coverage);
        for step in steps {
            world.play(step);
            world.check_bounds();
        }
        world.settle();
        world.check_bounds();
        world.check_prunes();
        prop_assert!(
            world.obligations.is_empty(),
            "neither sent nor told: {:?}",
            world.obligations
        );
        let pending = |status: &Status| matches!(status, Status::Pending(_));
        prop_assert!(!world.statuses.values().any(pending), "waits for ever: {:?}", world.statuses);
        prop_assert!(world.is_idle());
        prop_assert!(with_faults || world.loss_reports == 0, "told of losses without any");
        Ok(())
    });
    outcome.unwrap();
    coverage
}

fn limits(prunes: usize, bytes: u64) -> Limits {
    Limits { prune_after: 2, prunes, bytes }
}

#[test]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
fn subscriber_gets_every_message_or_a_loss_report() {
    let coverage = run_cases(limits(100, 1_000), true, 2_500);
    let rare =
        [&coverage.aborted_grafts, &coverage.acknowledged, &coverage.waits, &coverage.loss_reports];
    assert!(rare.iter().all(|counter| counter.get() > 50), "{coverage:?}");
    assert!(coverage.stale.get() > 0, "{coverage:?}");
    assert!(coverage.prunes.get() > 1_000 && coverage.obligations.get() > 1_000, "{coverage:?}");
}

#[test]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
fn invariant_holds_with_tiny_tables() {
    for (prunes, bytes) in [(2, 1_000), (100, 4), (1, 2), (0, 0)] {
        let coverage = run_cases(limits(prunes, bytes), true, 300);
        assert!(prunes == 0 || coverage.evictions.get() > 5, "{coverage:?}");
    }
}

#[test]
fn no_loss_is_reported_without_faults() {
    let coverage = run_cases(limits(100, 1_000), false, 500);
    assert_eq!(coverage.loss_reports.get(), 0);
    assert!(coverage.acknowledged.get() > 100, "{coverage:?}");
}

/// Random steps rarely hit this: a second subscriber arrives after a cut has aborted the graft.
#[test]
fn subscriber_after_aborted_graft_gets_loss_report() {
    let coverage = Coverage::default();
    let mut world = World::new(limits(100, 1_000), &coverage);
    let pruned = [Step::Publish(0, 0), Step::Publish(0, 0), Step::Exchange(0, 1)];
    let cut = [Step::Subscribe(1, 0, 0), Step::Cut(0, 1, 0), Step::ListenerNotices(0, 1)];
    let withheld = [Step::Subscribe(1, 1, 0), Step::Publish(0, 0)];
    pruned.into_iter().chain(cut).chain(withheld).for_each(|step| world.play(step));
    assert_eq!(
        (coverage.prunes.get(), coverage.aborted_grafts.get(), world.obligations.len()),
        (1, 1, 2)
    );
    world.settle();
    assert!(world.obligations.is_empty() && world.is_idle(), "{:?}", world.obligations);
}
