//! Listeners and a publisher inside programs that embed a node, so that no client and no port is
//! measured.
//!
//! The publisher stays within the window of the slowest listener. Each process reports its slowest
//! listener on a second channel. Commands arrive as `FANOUT COMMAND`:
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
use super::{Measurement, Pace};
use crate::harness::client::{Arrival, Client, encode};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::reply::Reply;

/// The measurement fails after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Measures the programs at `plan.servers`; the first one publishes.
pub(super) async fn measure(plan: Plan) -> Outcome<Measurement> {
    let Plan { servers, listeners, channel, pace, time, .. } = plan;
    let (count, mut clients) = (servers.len(), Vec::new());
    for (index, server) in servers.into_iter().enumerate() {
        let mut client = Client::connect(server).await?;
        let (per_process, every) = (listeners / count, pace.ack_every);
        send_command(&mut client, &format!("listen {channel} {per_process} {every} {index}"))
            .await?;
        clients.push(client);
    }
    let publish = format!("publish {channel} {count} {pace} {}", time.as_millis());
    let [published, micros] = send_command(&mut clients[0], &publish).await?[..] else {
        return Err(Failure::new("the publisher reports no count"));
    };
    for client in &mut clients {
        let received = send_command(client, "quiet").await?;
        let is_complete = received == vec![published; listeners / count];
        ensure(is_complete, || {
            format!("{published} were published, and listeners got {received:?}")
        })?;
    }
    Ok(Measurement { published, listeners, elapsed: Duration::from_micros(micros) })
}

/// Sends a `FANOUT` command and returns the numbers in its reply.
async fn send_command(client: &mut Client, line: &str) -> Outcome<Vec<u64>> {
    client.send(&encode(&[b"FANOUT", line.as_bytes()])).await?;
    let arrival = client.next(STALL_TIMEOUT * 3).await?;
    let Arrival::Reply(Reply::Bulk(text)) = &arrival else {
        return Err(Failure::new(format!("'{line}' gave {arrival:?}")));
    };
    Ok(String::from_utf8_lossy(text).split(' ').filter_map(|word| word.parse().ok()).collect())
}

/// Handles `FANOUT` commands in the embedding process.
pub(crate) struct Program {
    node: Node,
    group: Option<ListenerGroup>,
}

/// The listeners of one measurement.
struct ListenerGroup {
    counts: Arc<Counts>,
    tasks: JoinSet<Outcome>,
}

/// The progress of this process's listeners.
struct Counts {
    received: Vec<AtomicU64>,
    ack_every: u64,
    /// The progress last reported, in units of `ack_every` messages.
    last_ack: AtomicU64,
}

impl Program {
    pub(crate) fn new(node: &Node) -> Self {
        Self { node: node.clone(), group: None }
    }

    pub(crate) async fn execute(&mut self, line: &str) -> Outcome<String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let number = |text: &str| {
            text.parse::<u64>().map_err(|_| Failure::new(format!("{text} is no number")))
        };
        match words[..] {
            ["listen", channel, count, every, index] => {
                self.listen(channel, number(count)?, number(every)?, number(index)?).await?;
                Ok(String::new())
            }
            ["publish", channel, processes, window, step, awaits_reply, every, time] => {
                let pace = Pace {
                    window: number(window)?,
                    step: number(step)?,
                    awaits_reply: awaits_reply == "true",
                    ack_every: number(every)?,
                };
                let time = Duration::from_millis(number(time)?);
                let processes = usize::try_from(number(processes)?).unwrap_or(usize::MAX);
                let (published, elapsed) = self.publish(channel, processes, pace, time).await?;
                Ok(format!("{published} {}", elapsed.as_micros()))
            }
            ["quiet"] => self.stop_listeners().await,
            _ => Err(Failure::new(format!("'{line}' is nothing that it could do"))),
        }
    }

    async fn listen(&mut self, channel: &str, count: u64, ack_every: u64, process: u64) -> Outcome {
        let received = (0..count).map(|_| AtomicU64::new(0)).collect();
        let counts = Arc::new(Counts { received, ack_every, last_ack: AtomicU64::new(0) });
        let mut tasks = JoinSet::new();
        for (index, _) in (0..count).enumerate() {
            let subscriber = subscribe(&self.node, channel).await?;
            let (node, counts) = (self.node.clone(), Arc::clone(&counts));
            let acks = ack_channel(channel);
            tasks.spawn(async move {
                count_messages(&subscriber, &counts, index, |slowest| {
                    let ack = [process.to_be_bytes(), slowest.to_be_bytes()].concat();
                    send_ack(&node, &acks, Bytes::from(ack))
                })
                .await
            });
        }
        self.group = Some(ListenerGroup { counts, tasks });
        Ok(())
    }

    /// Stops the listeners and returns how many messages each received.
    async fn stop_listeners(&mut self) -> Outcome<String> {
        let Some(ListenerGroup { counts, mut tasks }) = self.group.take() else {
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
        let acks = subscribe(&self.node, &ack_channel(channel)).await?;
        let mut tracker = AckTracker { acks, progress: vec![0; processes] };
        let Pace { window, step, awaits_reply, ack_every } = pace;
        let name = Bytes::copy_from_slice(channel.as_bytes());
        let (start, mut sent) = (Instant::now(), 0_u64);
        while start.elapsed() < time || !sent.is_multiple_of(ack_every) {
            tracker.wait_for((sent + step).saturating_sub(window)).await?;
            let draft = |number| Draft {
                kind: Kind::Channel,
                channel: name.clone(),
                payload: Bytes::copy_from_slice(&payload(number)),
            };
            let drafts: Vec<Draft> = (sent..sent + step).map(draft).collect();
            for count in self.node.pubsub().publish_all(&drafts, awaits_reply) {
                let count = count.map_err(|error| Failure::new(error.to_string()))?;
                if awaits_reply {
                    count.await;
                }
            }
            sent += step;
        }
        tracker.wait_for(sent).await?;
        Ok((sent, start.elapsed()))
    }
}

fn ack_channel(channel: &str) -> String {
    format!("{channel}:acks")
}

async fn subscribe(node: &Node, channel: &str) -> Outcome<Subscriber> {
    let subscriber = node.subscriber();
    let subscription = subscriber.subscribe(Kind::Channel, channel.as_bytes());
    let subscription = subscription.map_err(|error| Failure::new(error.to_string()))?;
    subscription.in_effect().await;
    Ok(subscriber)
}

fn send_ack(node: &Node, acks: &str, ack: Bytes) -> Outcome {
    let result = node.pubsub().publish(Kind::Channel, acks.as_bytes(), ack, false);
    result.map(drop).map_err(|error| Failure::new(error.to_string()))
}

async fn receive(subscriber: &Subscriber) -> Outcome<Bytes> {
    match subscriber.receive().await {
        Ok(Delivery::Message(message)) => Ok(message.payload),
        Ok(Delivery::Lost(lost)) => Err(Failure::new(format!("told of a loss: {lost:?}"))),
        Err(error) => Err(Failure::new(error.to_string())),
    }
}

/// Counts messages and checks their order. Calls `report` whenever the slowest listener has
/// advanced by `ack_every`.
async fn count_messages(
    subscriber: &Subscriber,
    counts: &Counts,
    index: usize,
    report: impl Fn(u64) -> Outcome,
) -> Outcome {
    let Some(received) = counts.received.get(index) else { return Ok(()) };
    let mut expected = 0;
    loop {
        let payload = receive(subscriber).await?;
        if number(&payload) != Some(expected) {
            return Err(Failure::new(format!("another message came when {expected} was due")));
        }
        expected += 1;
        // SeqCst: if two listeners finish together, at least one must see both stores.
        received.store(expected, Ordering::SeqCst);
        if expected.is_multiple_of(counts.ack_every) {
            let all = counts.received.iter().map(|count| count.load(Ordering::SeqCst));
            let slowest = all.min().unwrap_or_default() / counts.ack_every;
            // Several listeners may see the same progress. Only the first reports it.
            if counts.last_ack.fetch_max(slowest, Ordering::AcqRel) < slowest {
                report(slowest * counts.ack_every)?;
            }
        }
    }
}

/// The progress that each process has reported to the publisher.
struct AckTracker {
    acks: Subscriber,
    progress: Vec<u64>,
}

impl AckTracker {
    async fn wait_for(&mut self, required: u64) -> Outcome {
        while self.progress.iter().min().copied().unwrap_or_default() < required {
            let ack = timeout(STALL_TIMEOUT, receive(&self.acks)).await;
            let timed_out = |_| {
                Failure::new(format!("at {:?}, and nothing for {STALL_TIMEOUT:?}", self.progress))
            };
            let ack = ack.map_err(timed_out)??;
            let parts = (number(&ack), ack.get(8..).and_then(number));
            let (Some(index), Some(slowest)) = parts else { return Err(Failure::new("no ack")) };
            let index = usize::try_from(index).unwrap_or(usize::MAX);
            if let Some(progress) = self.progress.get_mut(index) {
                *progress = slowest.max(*progress);
            }
        }
        Ok(())
    }
}
