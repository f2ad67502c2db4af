//! Tests of a subscriber's queue: each rule, and a comparison with a model that keeps every
//! message.

use std::collections::VecDeque;
use std::sync::Arc;

use bytesize::ByteSize;
use proptest::prelude::*;

use super::*;
use crate::pubsub::subscribers::backlog::QueuedMessage;
use crate::pubsub::subscribers::causal::{CausalGate, Stateless};
use crate::pubsub::subscribers::queue::{PushOutcome, Queue, Totals};

fn sized_message(channel: &'static str, size: usize) -> Message {
    let (channel, payload) = (Bytes::from_static(channel.as_bytes()), Bytes::from(vec![0; size]));
    let pattern = None;
    let position = 0;
    let is_ahead = false;
    let replaced = 0;
    Message { kind: Kind::Channel, pattern, channel, payload, position, is_ahead, replaced }
}

fn cost(message: &Message) -> u64 {
    QueuedMessage { message: message.clone(), due: None }.cost()
}

/// Returns a message that carries `number` as its position.
fn numbered(channel: &'static str, number: u64, size: usize) -> Message {
    Message { position: number, ..sized_message(channel, size) }
}

fn queue(hard: u64, soft: u64) -> Queue {
    let hard = ByteSize::b(hard);
    let soft = ByteSize::b(soft);
    let limits = QueueLimits { hard, soft, soft_time: Duration::from_secs(60) };
    let gate = CausalGate::new(Arc::new(Stateless), Duration::ZERO);
    Queue::new(limits, gate, Arc::new(Totals::default()))
}

/// Drains the queue into a summary: `c1` is message 1 on channel c, `c4+2` replaced two older
/// messages, and `slow 3` and `link ?` are loss reports.
fn drain(queue: &Queue) -> String {
    let mut summaries = Vec::new();
    loop {
        match queue.try_receive() {
            Ok(None) => return summaries.join(" "),
            Ok(Some(delivery)) => summaries.push(summarize(&delivery)),
            Err(error) => {
                summaries.push(error.to_string());
                return summaries.join(" ");
            }
        }
    }
}

fn summarize(delivery: &Delivery) -> String {
    match delivery {
        Delivery::Message(message) => {
            let channel = String::from_utf8_lossy(&message.channel);
            let replaced =
                if message.replaced > 0 { format!("+{}", message.replaced) } else { String::new() };
            format!("{channel}{}{replaced}", message.position)
        }
        Delivery::Lost(Lost { cause, count }) => {
            let cause = if *cause == Cause::Slow { "slow" } else { "link" };
            format!("{cause} {}", count.map_or("?".to_owned(), |count| count.to_string()))
        }
    }
}

#[test]
fn hard_limit_ends_the_queue_and_reports_the_loss() {
    let queue = queue(2_000, 2_000);
    assert_eq!(queue.push(Policy::Disconnect, sized_message("c", 700)), PushOutcome::Queued);
    assert_eq!(queue.push(Policy::Disconnect, sized_message("c", 700)), PushOutcome::Queued);
    queue.report_loss(Cause::Links, None);
    assert_eq!(queue.push(Policy::Disconnect, sized_message("c", 700)), PushOutcome::Overflowed);
    assert_eq!(queue.push(Policy::Disconnect, sized_message("c", 1)), PushOutcome::Ended);
    queue.report_loss(Cause::Slow, Some(1));
    assert_eq!(summarize(&queue.try_receive().unwrap().unwrap()), "link ?");
    let Err(Error::Overflow { messages: 3, bytes, limit: 2_000 }) = queue.try_receive() else {
        panic!("the overflow must be told");
    };
    assert!(bytes > 2_100, "{bytes}");
    let counters = queue.report().counters;
    assert_eq!((counters.lost_slow, counters.overflows, counters.lost_uncounted), (3, 1, 1));
}

#[tokio::test]
async fn every_sleeping_receiver_is_woken_while_messages_are_left() {
    let queue = Arc::new(queue(1_000_000, 1_000_000));
    let receivers: Vec<_> = (0..3)
        .map(|_| {
            let task_queue = Arc::clone(&queue);
            tokio::spawn(async move { summarize(&task_queue.receive().await.unwrap()) })
        })
        .collect();
    tokio::task::yield_now().await;
    for number in 1..=3 {
        queue.push(Policy::Disconnect, numbered("c", number, 1));
    }
    let mut summaries = Vec::new();
    for receiver in receivers {
        summaries.push(timeout(Duration::from_secs(5), receiver).await.unwrap().unwrap());
    }
    summaries.sort_unstable();
    assert_eq!(summaries, ["c1", "c2", "c3"]);
}

#[test]
fn receive_many_keeps_order_and_stops_at_the_weight_limit() {
    let queue = queue(1_000_000, 1_000_000);
    for number in 1..=5 {
        queue.push(Policy::Disconnect, numbered("c", number, 100));
    }
    queue.report_loss(Cause::Links, Some(7));
    let mut batch = Vec::new();
    let weight = 2 * cost(&numbered("c", 1, 100));
    assert_eq!(queue.try_receive_many(&mut batch, weight), Ok(3));
    assert_eq!(queue.try_receive_many(&mut batch, 1), Ok(1));
    queue.close();
    assert_eq!(queue.try_receive_many(&mut batch, u64::MAX), Ok(2));
    assert_eq!(queue.try_receive_many(&mut batch, u64::MAX), Err(Error::Closed));
    let summaries: Vec<String> = batch.iter().map(summarize).collect();
    assert_eq!(summaries, ["link 7", "c1", "c2", "c3", "c4", "c5"]);
}

#[tokio::test(start_paused = true)]
async fn soft_limit_timer_resets_when_the_backlog_shrinks() {
    let queue = queue(1_000_000, 1_000);
    queue.push(Policy::Disconnect, sized_message("c", 1_000));
    tokio::time::advance(Duration::from_secs(59)).await;
    assert_eq!(queue.push(Policy::Disconnect, sized_message("c", 1)), PushOutcome::Queued);
    assert!(queue.try_receive().unwrap().is_some());
    tokio::time::advance(Duration::from_secs(2)).await;
    assert_eq!(queue.push(Policy::Disconnect, sized_message("c", 1_000)), PushOutcome::Queued);
    tokio::time::advance(Duration::from_secs(61)).await;
    assert_eq!(queue.push(Policy::Disconnect, sized_message("c", 1)), PushOutcome::Overflowed);
    assert!(matches!(queue.try_receive(), Err(Error::Overflow { limit: 1_000, .. })));
}

#[tokio::test(start_paused = true)]
async fn soft_limit_ends_an_idle_queue_and_wakes_its_waiter() {
    let queue = Arc::new(queue(1_000_000, 1_000));
    let task_queue = Arc::clone(&queue);
    let ended = tokio::spawn(async move { task_queue.ended().await });
    tokio::task::yield_now().await;
    queue.push(Policy::Disconnect, sized_message("c", 1_000));
    let start = Instant::now();
    let end = timeout(Duration::from_secs(120), ended).await.unwrap().unwrap();
    assert!(matches!(end, Error::Overflow { messages: 1, limit: 1_000, .. }), "{end}");
    assert!(start.elapsed() >= Duration::from_secs(60));
}

#[tokio::test(start_paused = true)]
async fn closing_lets_the_backlog_be_received_first() {
    let queue = queue(1_000, 1_000);
    queue.push(Policy::Disconnect, sized_message("c", 1));
    queue.close();
    assert_eq!(queue.receive().await, Ok(Delivery::Message(sized_message("c", 1))));
    assert_eq!(queue.receive().await, Err(Error::Closed));
    assert_eq!(queue.ended().await, Error::Closed);
}

#[test]
fn drop_oldest_reports_the_loss_before_the_next_message() {
    let space = cost(&sized_message("c", 100));
    let queue = queue(3 * space, 0);
    for number in 1..=5 {
        assert_eq!(queue.push(Policy::DropOldest, numbered("c", number, 100)), PushOutcome::Queued);
    }
    assert_eq!(drain(&queue), "slow 2 c3 c4 c5");
    let large = numbered("c", 6, 1_000);
    queue.push(Policy::DropOldest, numbered("c", 7, 100));
    assert_eq!(queue.push(Policy::DropOldest, large), PushOutcome::Dropped);
    assert_eq!(drain(&queue), "slow 1 c7");
    assert_eq!(queue.report().counters.lost_slow, 3);
}

#[test]
fn latest_only_appends_and_counts_replaced_messages() {
    let queue = queue(100_000, 0);
    for (number, channel) in (1..).zip(["a", "b", "a", "c", "a", "b"]) {
        queue.push(Policy::LatestOnly, numbered(channel, number, 10));
    }
    assert_eq!(queue.report().queued, 3);
    assert_eq!(drain(&queue), "c4 a5+2 b6+1");
    queue.push(Policy::LatestOnly, numbered("a", 7, 10));
    assert_eq!(drain(&queue), "a7");
    let pattern = Some(Bytes::from_static(b"a*"));
    let by_pattern = Message { kind: Kind::Pattern, pattern, ..numbered("a", 8, 10) };
    queue.push(Policy::LatestOnly, by_pattern);
    queue.push(Policy::LatestOnly, numbered("a", 9, 10));
    assert_eq!(drain(&queue), "a8 a9");
    assert_eq!(
        queue.report(),
        QueueReport {
            counters: Counters { replaced: 3, ..Counters::default() },
            ..QueueReport::default()
        }
    );
}

#[test]
fn dropping_a_message_counts_those_it_replaced_as_lost() {
    let space = cost(&sized_message("a", 100));
    let queue = queue(2 * space, 0);
    for (number, channel) in (1..).zip(["a", "a", "b", "c"]) {
        queue.push(Policy::LatestOnly, numbered(channel, number, 100));
    }
    assert_eq!(drain(&queue), "slow 2 b3 c4");
}

#[test]
fn droppable_messages_make_room_for_undroppable_ones() {
    let space = cost(&sized_message("a", 100));
    let queue = queue(3 * space, 3 * space);
    queue.push(Policy::DropOldest, numbered("a", 1, 100));
    queue.push(Policy::Disconnect, numbered("b", 2, 100));
    queue.push(Policy::LatestOnly, numbered("c", 3, 100));
    queue.push(Policy::Disconnect, numbered("b", 4, 100));
    assert_eq!(queue.push(Policy::Disconnect, numbered("b", 5, 100)), PushOutcome::Queued);
    assert_eq!(queue.push(Policy::DropOldest, numbered("a", 6, 100)), PushOutcome::Dropped);
    assert_eq!(queue.push(Policy::LatestOnly, numbered("c", 7, 100)), PushOutcome::Dropped);
    let first = queue.try_receive().unwrap().unwrap();
    assert_eq!(summarize(&first), "slow 4");
    assert_eq!(queue.push(Policy::Disconnect, numbered("b", 8, 100)), PushOutcome::Overflowed);
}

#[test]
fn link_losses_are_reported_per_publisher() {
    let queue = queue(1_000, 0);
    queue.push(Policy::Disconnect, numbered("a", 1, 1));
    let link = |number| Cause::Link { publisher: id(number) };
    queue.report_loss(link(1), Some(3));
    queue.report_loss(link(1), Some(4));
    queue.report_loss(link(1), None);
    queue.report_loss(link(2), Some(0));
    assert_eq!(drain(&queue), "link 7 link ? a1");
    let counters = queue.report().counters;
    assert_eq!((counters.lost_link, counters.lost_uncounted), (7, 1));
}

#[test]
fn many_replacements_leave_few_empty_slots() {
    let queue = queue(1_000_000, 0);
    queue.push(Policy::DropOldest, numbered("first", 0, 1));
    for (number, channel) in (0..10_000).zip(["a", "b", "c"].into_iter().cycle()) {
        queue.push(Policy::LatestOnly, numbered(channel, number, 1));
        assert!(queue.slot_count() <= 100, "{} places", queue.slot_count());
    }
    assert_eq!(drain(&queue), "first0 b9997+3332 c9998+3332 a9999+3333");
}

#[derive(Clone, Debug)]
enum Step {
    Push { policy: Policy, channel: &'static str, size: usize },
    Lost { publisher: u8, count: Option<u64> },
    Receive(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let policy = prop_oneof![
        1 => Just(Policy::Disconnect),
        4 => Just(Policy::DropOldest),
        4 => Just(Policy::LatestOnly),
    ];
    let channel = prop_oneof![Just("a"), Just("b"), Just("c")];
    let push = (policy, channel, 0..400_usize).prop_map(|(policy, channel, size)| Step::Push {
        policy,
        channel,
        size,
    });
    prop_oneof![
        8 => push,
        1 => (0..4_u8, prop::option::of(0..5_u64)).prop_map(|(publisher, count)| Step::Lost { publisher, count }),
        2 => (0..6_usize).prop_map(Step::Receive),
    ]
}

const HARD_LIMIT: u64 = 2_500;

/// Reference model of the queue: one list, searched linearly.
#[derive(Default)]
struct Model {
    waiting: VecDeque<(Policy, Message)>,
    lost_slow: u64,
    lost_link: u64,
    has_overflowed: bool,
}

impl Model {
    fn bytes(&self) -> u64 {
        self.waiting.iter().map(|(_, message)| cost(message)).sum()
    }

    fn push(&mut self, policy: Policy, mut message: Message) {
        let strict = self.waiting.iter().filter(|(policy, _)| *policy == Policy::Disconnect);
        let strict: u64 = strict.map(|(_, message)| cost(message)).sum();
        if policy != Policy::Disconnect && strict + cost(&message) > HARD_LIMIT {
            self.lost_slow += 1;
            return;
        }
        let is_same = |(queued_policy, waiting): &(Policy, Message)| {
            policy == Policy::LatestOnly
                && *queued_policy == policy
                && waiting.channel == message.channel
        };
        if let Some(at) = self.waiting.iter().position(is_same) {
            message.replaced = self.waiting.remove(at).unwrap().1.replaced + 1;
        }
        while self.bytes() + cost(&message) > HARD_LIMIT {
            let droppable = self
                .waiting
                .iter()
                .position(|(queued_policy, _)| *queued_policy != Policy::Disconnect);
            let Some(at) = droppable else { break };
            self.lost_slow += self.waiting.remove(at).unwrap().1.replaced + 1;
        }
        self.waiting.push_back((policy, message));
        self.has_overflowed = self.bytes() > HARD_LIMIT;
    }
}

/// Runs `steps` on the queue and the model until one overflows, then drains both.
fn run_steps(steps: Vec<Step>) -> Result<(), TestCaseError> {
    let queue = queue(HARD_LIMIT, HARD_LIMIT);
    let mut model = Model::default();
    let mut pushed = 0;
    let mut accounted = 0;
    let mut last = 0;
    for step in steps {
        match step {
            Step::Push { policy, channel, size } => {
                pushed += 1;
                let message = numbered(channel, pushed, size);
                model.push(policy, message.clone());
                let has_overflowed = queue.push(policy, message) == PushOutcome::Overflowed;
                prop_assert_eq!(has_overflowed, model.has_overflowed);
            }
            Step::Lost { publisher, count } => {
                queue.report_loss(Cause::Link { publisher: id(publisher) }, count);
                model.lost_link += count.unwrap_or(0);
            }
            Step::Receive(count) => {
                for _ in 0..count {
                    accounted += receive(&queue, &mut model, &mut last)?.unwrap_or(0);
                }
            }
        }
        if model.has_overflowed {
            break;
        }
        let report = queue.report();
        prop_assert!(report.queued_bytes <= HARD_LIMIT);
        prop_assert_eq!(report.queued_bytes, model.bytes());
        prop_assert_eq!(report.queued, model.waiting.len() as u64);
        prop_assert!(queue.slot_count() <= 2 * model.waiting.len() + 70);
    }
    while let Some(more) = receive(&queue, &mut model, &mut last)? {
        accounted += more;
    }
    prop_assert_eq!(pushed, accounted);
    Ok(())
}

/// Receives one delivery. Returns how many messages it accounts for, or `None` if empty.
fn receive(queue: &Queue, model: &mut Model, last: &mut u64) -> Result<Option<u64>, TestCaseError> {
    let delivery = match queue.try_receive() {
        Ok(Some(delivery)) => delivery,
        Ok(None) => {
            prop_assert!(model.waiting.is_empty());
            prop_assert_eq!((model.lost_slow, model.lost_link), (0, 0));
            return Ok(None);
        }
        Err(Error::Overflow { messages, .. }) if model.has_overflowed => {
            // The queue keeps returning this error, so count it only once.
            model.has_overflowed = false;
            prop_assert_eq!((model.lost_slow, model.lost_link), (0, 0));
            let waiting = model.waiting.drain(..);
            prop_assert_eq!(
                messages,
                waiting.map(|(_, message)| message.replaced + 1).sum::<u64>()
            );
            return Ok(Some(messages));
        }
        Err(_) => return Ok(None),
    };
    match delivery {
        Delivery::Lost(Lost { cause: Cause::Slow, count }) => {
            prop_assert_eq!(count, Some(model.lost_slow));
            Ok(Some(std::mem::take(&mut model.lost_slow)))
        }
        Delivery::Lost(Lost { count, .. }) => {
            model.lost_link -= count.unwrap_or(0);
            Ok(Some(0))
        }
        Delivery::Message(message) => {
            prop_assert_eq!((model.lost_slow, model.lost_link), (0, 0));
            prop_assert!(message.position > *last);
            *last = message.position;
            let expected = model.waiting.pop_front().map(|(_, message)| message);
            prop_assert_eq!(Some(&message), expected.as_ref());
            Ok(Some(1 + message.replaced))
        }
    }
}

proptest! {
    #[test]
    fn every_message_is_received_replaced_or_reported_lost(steps in prop::collection::vec(step(), 0..120)) {
        run_steps(steps)?;
    }

    #[test]
    fn gaps_match_the_reported_losses(sizes in prop::collection::vec((0..400_usize, any::<bool>()), 0..120)) {
        let queue = queue(HARD_LIMIT, 0);
        let mut next = 1;
        let mut lost = 0;
        for (number, (size, receives)) in (1..).zip(sizes) {
            queue.push(Policy::DropOldest, numbered("c", number, size));
            while receives && let Some(delivery) = queue.try_receive().unwrap() {
                match delivery {
                    Delivery::Lost(Lost { count, .. }) => lost += count.unwrap(),
                    Delivery::Message(message) => {
                        prop_assert_eq!(message.position, next + lost);
                        (next, lost) = (message.position + 1, 0);
                    }
                }
            }
        }
    }
}
