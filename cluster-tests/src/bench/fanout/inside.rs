//! Listeners and a publisher inside programs that embed a node, so that no client and no port is measured.
//!
//! Invariant: as with clients, the publisher is never more than the window ahead of the slowest listener. Each process reports
//! its slowest on a second channel. The orders come as `FANOUT ORDER`:
//!
//! ```text
//! listen CHANNEL COUNT EVERY PLACE               nothing; reports each EVERY messages how far the slowest here is
//! publish CHANNEL PROCESSES PACE MILLISECONDS    COUNT MICROSECONDS
//! quiet                                          what each listener has got; ends the listeners
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate::pubsub::{Delivery, Draft, Kind, Subscriber};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::dialect::{number, payload};
use super::drive::Plan;
use super::{Pace, Shown};
use crate::harness::client::{Arrival, Client, encode};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::reply::Reply;

/// How long anything may stand still before the measurement has failed.
const PATIENCE: Duration = Duration::from_secs(20);

/// Measures the programs at `plan.servers`; the first one publishes.
pub(super) async fn measure(plan: Plan) -> Outcome<Shown> {
    let Plan { servers, listeners, channel, pace, time, .. } = plan;
    let (count, mut clients) = (servers.len(), Vec::new());
    for (place, server) in servers.into_iter().enumerate() {
        let mut client = Client::connect(server).await?;
        let (each, every) = (listeners / count, pace.told_every);
        order(&mut client, &format!("listen {channel} {each} {every} {place}")).await?;
        clients.push(client);
    }
    let publish = format!("publish {channel} {count} {pace} {}", time.as_millis());
    let [published, micros] = order(&mut clients[0], &publish).await?[..] else {
        return Err(Failure::new("the publisher reports no count"));
    };
    for client in &mut clients {
        let got = order(client, "quiet").await?;
        let is_all = got == vec![published; listeners / count];
        ensure(is_all, || format!("{published} were published, and listeners got {got:?}"))?;
    }
    Ok(Shown { published, listeners, elapsed: Duration::from_micros(micros) })
}

/// Gives an order, and returns the numbers of the answer.
async fn order(client: &mut Client, line: &str) -> Outcome<Vec<u64>> {
    client.send(&encode(&[b"FANOUT", line.as_bytes()])).await?;
    let arrival = client.next(PATIENCE * 3).await?;
    let Arrival::Reply(Reply::Bulk(text)) = &arrival else {
        return Err(Failure::new(format!("'{line}' gave {arrival:?}")));
    };
    Ok(String::from_utf8_lossy(text).split(' ').filter_map(|word| word.parse().ok()).collect())
}

/// The part that runs inside each program.
pub(crate) struct Program {
    node: Node,
    group: Option<Group>,
}

/// The listeners of one measurement.
struct Group {
    counts: Arc<Counts>,
    tasks: JoinSet<Outcome>,
}

/// How far they are.
struct Counts {
    received: Vec<AtomicU64>,
    told_every: u64,
    /// How many times it was told.
    told: AtomicU64,
}

impl Program {
    pub(crate) fn new(node: &Node) -> Self {
        Self { node: node.clone(), group: None }
    }

    pub(crate) async fn follow(&mut self, line: &str) -> Outcome<String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let number = |text: &str| {
            text.parse::<u64>().map_err(|_| Failure::new(format!("{text} is no number")))
        };
        match words[..] {
            ["listen", channel, count, every, place] => {
                self.listen(channel, number(count)?, number(every)?, number(place)?).await?;
                Ok(String::new())
            }
            ["publish", channel, processes, window, step, is_answered, every, time] => {
                let pace = Pace {
                    window: number(window)?,
                    step: number(step)?,
                    is_answered: is_answered == "true",
                    told_every: number(every)?,
                };
                let time = Duration::from_millis(number(time)?);
                let processes = usize::try_from(number(processes)?).unwrap_or(usize::MAX);
                let (published, elapsed) = self.publish(channel, processes, pace, time).await?;
                Ok(format!("{published} {}", elapsed.as_micros()))
            }
            ["quiet"] => self.quiet().await,
            _ => Err(Failure::new(format!("'{line}' is nothing that it could do"))),
        }
    }

    async fn listen(&mut self, channel: &str, count: u64, told_every: u64, own: u64) -> Outcome {
        let received = (0..count).map(|_| AtomicU64::new(0)).collect();
        let counts = Arc::new(Counts { received, told_every, told: AtomicU64::new(0) });
        let mut tasks = JoinSet::new();
        for (place, _) in (0..count).enumerate() {
            let subscriber = subscribe(&self.node, channel).await?;
            let (node, counts) = (self.node.clone(), Arc::clone(&counts));
            let acks = acks(channel);
            tasks.spawn(async move {
                count_messages(&subscriber, &counts, place, |least| {
                    let tell = [own.to_be_bytes(), least.to_be_bytes()].concat();
                    tell_publisher(&node, &acks, Bytes::from(tell))
                })
                .await
            });
        }
        self.group = Some(Group { counts, tasks });
        Ok(())
    }

    /// Ends the listeners and tells what each has got.
    async fn quiet(&mut self) -> Outcome<String> {
        let Some(Group { counts, mut tasks }) = self.group.take() else {
            return Err(Failure::new("nobody listens here"));
        };
        while let Some(ended) = tasks.try_join_next() {
            ended.map_err(|error| Failure::new(error.to_string()))??;
        }
        tasks.shutdown().await;
        let counts: Vec<String> =
            counts.received.iter().map(|count| count.load(Ordering::Acquire).to_string()).collect();
        Ok(counts.join(" "))
    }

    async fn publish(
        &self,
        channel: &str,
        processes: usize,
        pace: Pace,
        time: Duration,
    ) -> Outcome<(u64, Duration)> {
        let acks = subscribe(&self.node, &acks(channel)).await?;
        let mut slowest = Slowest { acks, at: vec![0; processes] };
        let Pace { window, step, is_answered, told_every } = pace;
        let name = Bytes::copy_from_slice(channel.as_bytes());
        let (begun, mut sent) = (Instant::now(), 0_u64);
        while begun.elapsed() < time || !sent.is_multiple_of(told_every) {
            slowest.until((sent + step).saturating_sub(window)).await?;
            let draft = |number| Draft {
                kind: Kind::Channel,
                channel: name.clone(),
                payload: Bytes::copy_from_slice(&payload(number)),
            };
            let drafts: Vec<Draft> = (sent..sent + step).map(draft).collect();
            for count in self.node.pubsub().publish_all(&drafts, is_answered) {
                let count = count.map_err(|error| Failure::new(error.to_string()))?;
                if is_answered {
                    count.await;
                }
            }
            sent += step;
        }
        slowest.until(sent).await?;
        Ok((sent, begun.elapsed()))
    }
}

fn acks(channel: &str) -> String {
    format!("{channel}:acks")
}

async fn subscribe(node: &Node, channel: &str) -> Outcome<Subscriber> {
    let subscriber = node.subscriber();
    let subscription = subscriber.subscribe(Kind::Channel, channel.as_bytes());
    let subscription = subscription.map_err(|error| Failure::new(error.to_string()))?;
    subscription.in_effect().await;
    Ok(subscriber)
}

fn tell_publisher(node: &Node, acks: &str, ack: Bytes) -> Outcome {
    let told = node.pubsub().publish(Kind::Channel, acks.as_bytes(), ack, false);
    told.map(drop).map_err(|error| Failure::new(error.to_string()))
}

async fn receive(subscriber: &Subscriber) -> Outcome<Bytes> {
    match subscriber.receive().await {
        Ok(Delivery::Message(message)) => Ok(message.payload),
        Ok(Delivery::Lost(lost)) => Err(Failure::new(format!("told of a loss: {lost:?}"))),
        Err(error) => Err(Failure::new(error.to_string())),
    }
}

/// Counts messages, each of which must have the next number, and calls `tell` when the slowest has come another part further.
async fn count_messages(
    subscriber: &Subscriber,
    counts: &Counts,
    place: usize,
    tell: impl Fn(u64) -> Outcome,
) -> Outcome {
    let Some(received) = counts.received.get(place) else { return Ok(()) };
    let mut due = 0;
    loop {
        let payload = receive(subscriber).await?;
        if number(&payload) != Some(due) {
            return Err(Failure::new(format!("another message came when {due} was due")));
        }
        due += 1;
        // In one order with the reads below: of two that finish together, at least one must see both.
        received.store(due, Ordering::SeqCst);
        if due.is_multiple_of(counts.told_every) {
            let each = counts.received.iter().map(|count| count.load(Ordering::SeqCst));
            let least = each.min().unwrap_or_default() / counts.told_every;
            // Two that come to the end of a part at the same time may both see it: one of them tells.
            if counts.told.fetch_max(least, Ordering::AcqRel) < least {
                tell(least * counts.told_every)?;
            }
        }
    }
}

/// What the processes have told the publisher.
struct Slowest {
    acks: Subscriber,
    at: Vec<u64>,
}

impl Slowest {
    async fn until(&mut self, enough: u64) -> Outcome {
        while self.at.iter().min().copied().unwrap_or_default() < enough {
            let ack = timeout(PATIENCE, receive(&self.acks)).await;
            let late = |_| Failure::new(format!("at {:?}, and nothing for {PATIENCE:?}", self.at));
            let ack = ack.map_err(late)??;
            let parts = (number(&ack), ack.get(8..).and_then(number));
            let (Some(place), Some(least)) = parts else { return Err(Failure::new("no ack")) };
            let place = usize::try_from(place).unwrap_or(usize::MAX);
            if let Some(at) = self.at.get_mut(place) {
                *at = least.max(*at);
            }
        }
        Ok(())
    }
}
