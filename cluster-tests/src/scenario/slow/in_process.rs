//! Tests an embedded node whose Rust subscriber stops calling `receive`.
//!
//! Normal readers share the node with the slow subscriber, so any stall that it causes shows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::Node;
use quorate::pubsub::{Cause, Delivery, Error, Kind, Policy, Subscriber};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::load::{Load, number_of, watch_memory};
use super::{CHANNEL, SlowArgs, Trial, check_memory, check_ratio};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::process::Cluster;
use crate::harness::sequence::SequenceCheck;

const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of normal subscribers on the embedded node.
const READERS: usize = 2;

/// Measures both policies.
pub(super) async fn run(args: &SlowArgs, cluster: &Cluster) -> Outcome {
    let mut config = quorate::Config::default();
    config.pubsub.subscriber.hard = format!("{} MiB", args.hard)
        .parse()
        .map_err(|error| Failure::new(format!("--hard: {error}")))?;
    let node = cluster.join_in_process(config).await?;
    let load = Load::start(cluster, args).await?;
    let readers = Readers::start(&node, &load.counter()).await?;
    load.warm_up(args.time()).await?;
    let mut result = Ok(());
    for policy in [Policy::Disconnect, Policy::DropOldest] {
        let done = run_trials(args, &node, &load, policy).await;
        result = result.and(done);
    }
    let read = readers.finish().await;
    let ended = load.finish("inside a program").await;
    node.leave().await;
    result.and(read).and(ended)
}

async fn run_trials(args: &SlowArgs, node: &Node, load: &Load, policy: Policy) -> Outcome {
    let name = match policy {
        Policy::Disconnect => "inside a program, policy disconnect",
        Policy::DropOldest | Policy::LatestOnly => "inside a program, policy oldest",
    };
    let memory = watch_memory(std::process::id())?;
    let (mut trials, mut overflows, mut received, mut lost) = (Vec::new(), Vec::new(), 0, 0);
    let mut before = load.rate(args.time()).await?;
    for number in 1..=args.rounds {
        let subscriber = subscriber(node, policy).await?;
        // The number of the first message does not matter: only gaps after it do.
        let mut check = SequenceCheck::new(u64::MAX - 1);
        while check.last().is_none() {
            record_delivery(&mut check, receive(&subscriber).await?)?;
        }
        let during = load.rate(args.time()).await?;
        let sent = load.sent();
        match catch_up(&subscriber, check, sent).await? {
            CatchUp::Overflow { messages } => overflows.push(messages),
            CatchUp::Complete(check) => {
                if let Some(text) = check.violations.first() {
                    return Err(Failure::new(format!("{name}, turn {number}: {text}")));
                }
                received += check.received;
                lost += check.reported_lost;
            }
        }
        drop(subscriber);
        let after = load.rate(args.time()).await?;
        let trial = Trial { before, during, after };
        figures::note(format!("{name}, turn {number}: {trial}"));
        trials.push(trial);
        before = after;
    }
    let memory = memory.finish().await?;
    match policy {
        Policy::Disconnect => figures::figure(format!(
            "slow, {name}: {} of {} were ended, and told that {} to {} messages are lost",
            overflows.len(),
            args.rounds,
            overflows.iter().min().copied().unwrap_or_default(),
            overflows.iter().max().copied().unwrap_or_default()
        )),
        Policy::DropOldest | Policy::LatestOnly => figures::figure(format!(
            "slow, {name}: when they received again, {received} messages came and {lost} were told as lost; each gap in the \
             numbers was told exactly"
        )),
    }
    check_memory(name, memory, args.growth_max())?;
    check_ratio(name, &trials, args.ratio_min)?;
    if overflows.is_empty() && lost == 0 {
        return Err(Failure::new(format!("{name}: nothing was lost; give more --time")));
    }
    Ok(())
}

async fn subscriber(node: &Node, policy: Policy) -> Outcome<Subscriber> {
    let subscriber = node.subscriber();
    let subscription = subscriber.subscribe_with(Kind::Channel, CHANNEL, policy);
    subscription.map_err(|error| Failure::new(error.to_string()))?.in_effect().await;
    Ok(subscriber)
}

/// The result when a slow subscriber resumes receiving.
enum CatchUp {
    /// The subscriber had been closed, losing this many messages.
    Overflow { messages: u64 },
    /// The subscriber reached the last message published before it resumed.
    Complete(SequenceCheck),
}

async fn catch_up(
    subscriber: &Subscriber,
    mut check: SequenceCheck,
    sent: u64,
) -> Outcome<CatchUp> {
    while check.last() < Some(sent) {
        let received = timeout(MESSAGE_TIMEOUT, subscriber.receive()).await;
        match received.map_err(|_| Failure::new("awake, it receives nothing"))? {
            Ok(delivery) => record_delivery(&mut check, delivery)?,
            Err(Error::Overflow { messages, .. }) => return Ok(CatchUp::Overflow { messages }),
            Err(error) => return Err(Failure::new(error.to_string())),
        }
    }
    Ok(CatchUp::Complete(check))
}

async fn receive(subscriber: &Subscriber) -> Outcome<Delivery> {
    let received = timeout(MESSAGE_TIMEOUT, subscriber.receive()).await;
    let received = received.map_err(|_| Failure::new("it receives nothing"))?;
    received.map_err(|error| Failure::new(error.to_string()))
}

fn record_delivery(check: &mut SequenceCheck, delivery: Delivery) -> Outcome {
    match delivery {
        Delivery::Message(message) => check.received(number_of(&message.payload)?),
        Delivery::Lost(lost) => match (lost.cause, lost.count) {
            (Cause::Slow, Some(count)) => check.lost(count),
            other => check.violations.push(format!("{other:?}")),
        },
    }
    Ok(())
}

/// The normal subscribers on the embedded node.
struct Readers {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Outcome<SequenceCheck>>>,
}

impl Readers {
    async fn start(node: &Node, counter: &Arc<AtomicU64>) -> Outcome<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for _ in 0..READERS {
            let subscriber = subscriber(node, Policy::Disconnect).await?;
            tasks.push(tokio::spawn(read(subscriber, Arc::clone(&stop), Arc::clone(counter))));
        }
        Ok(Self { stop, tasks })
    }

    async fn finish(self) -> Outcome {
        self.stop.store(true, Ordering::Release);
        let mut count = 0;
        for task in self.tasks {
            let check = task.await.map_err(|error| Failure::new(error.to_string()))??;
            if let Some(text) = check.violations.first() {
                return Err(Failure::new(format!("a reader inside a program: {text}")));
            }
            count += check.received;
        }
        figures::note(format!("inside a program: {count} messages were received, none is missing"));
        Ok(())
    }
}

async fn read(
    subscriber: Subscriber,
    stop: Arc<AtomicBool>,
    counter: Arc<AtomicU64>,
) -> Outcome<SequenceCheck> {
    let mut check = SequenceCheck::new(u64::MAX - 1);
    while !stop.load(Ordering::Acquire) {
        record_delivery(&mut check, receive(&subscriber).await?)?;
        counter.fetch_add(1, Ordering::Relaxed);
    }
    Ok(check)
}
