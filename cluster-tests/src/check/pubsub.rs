//! Checks that subscribers receive published messages once and in order, or a loss notice.
//!
//! Modelled on the watch validators of etcd's robustness tests. Delivery is at most once, but a
//! loss must be reported before the next message. Only an acknowledged publish during a confirmed
//! subscription can count as missing.

use std::collections::BTreeMap;

use super::rules::nanos;
use super::run::{Run, Workload};
use super::verdict::Verdict;
use crate::check::history::{Call, Line, LossCause, Nanos, Operation, ProcessEvent};

const NAME: &str = "pubsub";

struct Delivery<'a> {
    at: Nanos,
    channel: &'a str,
    publisher: u32,
    number: u64,
    line: &'a Line,
}

/// One subscription of one subscriber to one channel, from confirmation to end.
struct Subscription<'a> {
    requested: Nanos,
    confirmed: Nanos,
    /// After this time, the last messages may be missing.
    ending: Nanos,
    /// After this time, no message may arrive.
    ended: Nanos,
    line: &'a Line,
}

/// The events of one subscriber, in the order it saw them.
#[derive(Default)]
struct SubscriberLog<'a> {
    deliveries: Vec<Delivery<'a>>,
    lost: Vec<(Nanos, LossCause, Option<u64>)>,
    subscriptions: BTreeMap<&'a str, Vec<Subscription<'a>>>,
}

/// Publish operations by client and message number.
type PublishIndex<'a> = BTreeMap<(u32, u64), &'a Operation>;

/// The messages to one channel, by client and in the order of their numbers.
type Channel<'a> = BTreeMap<u32, Vec<(u64, &'a Operation)>>;

/// Checks all subscribers.
pub(super) fn check(run: &Run<'_>, verdict: &mut Verdict) {
    let mut published: PublishIndex<'_> = BTreeMap::new();
    let mut channels: BTreeMap<&str, Channel<'_>> = BTreeMap::new();
    for (key, (workload, operations)) in &run.keys {
        for operation in operations.iter().filter(|_| *workload == Workload::Messages) {
            let Call::Publish { number } = operation.call else { continue };
            published.insert((operation.client, number), operation);
            let by_client = channels.entry(*key).or_default();
            by_client.entry(operation.client).or_default().push((number, operation));
        }
    }
    for messages in channels.values_mut().flat_map(BTreeMap::values_mut) {
        messages.sort_by_key(|(number, _)| *number);
    }
    for (subscriber, log) in subscriber_logs(run) {
        verdict.count(NAME, log.deliveries.len());
        check_deliveries(run, subscriber, &log, &published, verdict);
        for (channel, subscriptions) in &log.subscriptions {
            let Some(publishers) = channels.get(channel) else { continue };
            for subscription in subscriptions {
                for messages in publishers.values() {
                    GapCheck {
                        run,
                        log: &log,
                        subscription,
                        channel,
                        messages,
                        published: &published,
                    }
                    .check(subscriber, verdict);
                }
            }
        }
    }
}

/// Groups the history by subscriber. A subscription ends when its node's process exits.
fn subscriber_logs<'a>(run: &Run<'a>) -> BTreeMap<u32, SubscriberLog<'a>> {
    let mut logs: BTreeMap<u32, SubscriberLog<'_>> = BTreeMap::new();
    for line in run.lines {
        match line {
            Line::Heard { at, subscriber, channel, publisher, number, .. } => {
                let (at, publisher, number) = (*at, *publisher, *number);
                let delivery = Delivery { at, channel, publisher, number, line };
                logs.entry(*subscriber).or_default().deliveries.push(delivery);
            }
            Line::Lost { at, subscriber, cause, count, .. } => {
                logs.entry(*subscriber).or_default().lost.push((*at, *cause, *count));
            }
            Line::Subscribed { invoked, at, node, subscriber, channel } => {
                let ending = exit_time(run, *node, *at);
                let (requested, confirmed, ended) = (*invoked, *at, Nanos::MAX);
                let subscription = Subscription { requested, confirmed, ending, ended, line };
                let log = logs.entry(*subscriber).or_default();
                log.subscriptions.entry(channel).or_default().push(subscription);
            }
            Line::Unsubscribed { invoked, at, subscriber, channel, .. } => {
                let log = logs.entry(*subscriber).or_default();
                let last = log
                    .subscriptions
                    .get_mut(channel.as_str())
                    .and_then(|subscriptions| subscriptions.last_mut());
                if let Some(subscription) = last {
                    subscription.ending = subscription.ending.min(*invoked);
                    subscription.ended = *at;
                }
            }
            _ => {}
        }
    }
    logs
}

/// Returns when the process that last started on `node` before `time` exits, or is asked to leave.
/// That can be before `time`, because a leaving process still confirms subscriptions.
fn exit_time(run: &Run<'_>, node: u8, time: Nanos) -> Nanos {
    let events = run.processes.iter().filter(|(_, of, _)| *of == node);
    let start =
        events.clone().rfind(|(at, _, event)| *at <= time && *event == ProcessEvent::Started);
    let started = start.map_or(0, |(at, ..)| *at);
    let is_exit = |event: ProcessEvent| {
        matches!(event, ProcessEvent::Killed | ProcessEvent::Left | ProcessEvent::Ended)
    };
    let mut later = events.filter(|(at, ..)| *at > started);
    later.find(|(.., event)| is_exit(*event)).map_or(Nanos::MAX, |(at, ..)| *at)
}

/// Checks that each delivery was published, and came once, in order and during a subscription.
fn check_deliveries(
    run: &Run<'_>,
    subscriber: u32,
    log: &SubscriberLog<'_>,
    published: &PublishIndex<'_>,
    verdict: &mut Verdict,
) {
    let mut last: BTreeMap<(u32, &str), &Delivery<'_>> = BTreeMap::new();
    for delivery in &log.deliveries {
        let mut report = |text: &str, context: Option<Line>| {
            let lines = context.into_iter().chain([delivery.line.clone()]).collect();
            verdict.report(NAME, format!("{}/{subscriber}", delivery.channel), text, lines);
        };
        let scope = if run.rules.order_across_channels { "" } else { delivery.channel };
        if let Some(before) = last.insert((delivery.publisher, scope), delivery) {
            if before.number == delivery.number {
                report("repeated: the same message twice", Some(before.line.clone()));
            } else if before.number > delivery.number {
                report(
                    "out of order: an older message after a newer one",
                    Some(before.line.clone()),
                );
            }
        }
        let is_inside = |subscription: &Subscription<'_>| {
            subscription.requested <= delivery.at && delivery.at <= subscription.ended
        };
        let subscriptions = log.subscriptions.get(delivery.channel).map_or(&[][..], Vec::as_slice);
        if !subscriptions.iter().any(is_inside) {
            report(
                "heard while not subscribed",
                subscriptions.last().map(|subscription| subscription.line.clone()),
            );
        }
        let Some(message) = published.get(&(delivery.publisher, delivery.number)) else {
            report("invented: nobody has published it", None);
            continue;
        };
        let evidence = Some(Line::Operation((*message).clone()));
        if message.key != delivery.channel {
            report("crossed: it was published to another channel", evidence);
        } else if message.is_failed() {
            report("heard although its publication surely failed", evidence);
        } else if message.invoked > delivery.at {
            report("heard before it was published", evidence);
        }
    }
}

/// Finds unreported gaps in one publisher's messages to one subscription.
struct GapCheck<'r, 'a> {
    run: &'r Run<'a>,
    log: &'r SubscriberLog<'a>,
    subscription: &'r Subscription<'a>,
    channel: &'r str,
    messages: &'r [(u64, &'a Operation)],
    published: &'r PublishIndex<'a>,
}

impl GapCheck<'_, '_> {
    fn check(&self, subscriber: u32, verdict: &mut Verdict) {
        let subscription = self.subscription;
        let from = subscription.confirmed;
        let due_by = subscription.ending.min(self.run.end);
        let received: BTreeMap<u64, &Delivery<'_>> = self
            .log
            .deliveries
            .iter()
            .filter(|received| received.channel == self.channel)
            .filter(|received| {
                subscription.requested <= received.at && received.at <= subscription.ended
            })
            .filter(|received| {
                self.messages.first().is_some_and(|m| m.1.client == received.publisher)
            })
            .map(|received| (received.number, received))
            .collect();
        let newest = received.keys().next_back().copied();
        // During a fault, a message may still be in flight unless a later one has arrived.
        let within = nanos(self.run.rules.deliver_within_ms);
        let is_calm = self.run.is_calm(due_by.saturating_sub(within), due_by);
        let mut missing: Vec<&Operation> = Vec::new();
        let mut before: Option<&Delivery<'_>> = None;
        for (number, message) in self.messages {
            if let Some(next) = received.get(number) {
                self.check_gap(subscriber, before, &mut missing, Some(next), verdict);
                before = Some(next);
                continue;
            }
            let is_overtaken = newest.is_some_and(|newest| newest > *number);
            let is_late = is_calm && message.returned.saturating_add(within) <= due_by;
            if message.is_ok() && message.invoked > from && (is_overtaken || is_late) {
                missing.push(message);
            }
        }
        self.check_gap(subscriber, before, &mut missing, None, verdict);
    }

    /// Checks that the messages missing between two deliveries were reported as lost.
    fn check_gap(
        &self,
        subscriber: u32,
        before: Option<&Delivery<'_>>,
        missing: &mut Vec<&Operation>,
        next: Option<&Delivery<'_>>,
        verdict: &mut Verdict,
    ) {
        let missing = std::mem::take(missing);
        let Some(first) = missing.first() else { return };
        let rules = self.run.rules;
        let confirmed = self.subscription.confirmed;
        if rules.untold_while_apart && !self.run.is_calm(confirmed, first.returned) {
            return;
        }
        // A loss notice may overtake queued messages, but cannot precede their publication.
        let from = before.map_or(self.subscription.requested, |delivery| {
            let message = self.published.get(&(delivery.publisher, delivery.number));
            message.map_or(delivery.at, |message| message.invoked)
        });
        let until = next.map_or(Nanos::MAX, |delivery| delivery.at);
        let covers = |cause: &LossCause| match cause {
            LossCause::Slow | LossCause::Links => true,
            LossCause::Link(node) => missing.iter().any(|message| message.node == *node),
            LossCause::Keyspace => false,
        };
        let reported: Vec<Option<u64>> = self
            .log
            .lost
            .iter()
            .filter(|(at, cause, _)| (from..=until).contains(at) && covers(cause))
            .map(|(.., count)| *count)
            .collect();
        let counted: Option<u64> = reported.iter().copied().sum();
        if !reported.is_empty() && counted.is_none_or(|counted| counted >= missing.len() as u64) {
            return;
        }
        let text = if reported.is_empty() {
            format!("silent gap: {} messages are missing, and nothing was told", missing.len())
        } else {
            let reported = counted.unwrap_or(0);
            format!("{} messages are missing, and only {reported} were told", missing.len())
        };
        let subscribed = [self.subscription.line.clone()].into_iter();
        let neighbour =
            [before, next].into_iter().flatten().map(|neighbour| neighbour.line.clone());
        let lines = missing.iter().map(|message| Line::Operation((*message).clone()));
        let lines = subscribed.chain(neighbour).chain(lines).collect();
        verdict.report(NAME, format!("{}/{subscriber}", self.channel), text, lines);
    }
}
