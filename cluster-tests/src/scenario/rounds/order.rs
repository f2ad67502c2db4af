//! Checks message order across two channels while one of the subscriptions is toggled.
//!
//! A subscriber must receive every number sent after it read its subscription's confirmation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::run_state::RunState;
use super::sequence::{Sequence, channel_of};
use crate::harness::client::{Client, encode};
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::pushes::{self, PubSubEvent, next_event};
use crate::harness::rng::Rng;

/// How long one pair of nodes is tested.
const RUN_TIME: Duration = Duration::from_secs(3);
const BATCH_INTERVAL: Duration = Duration::from_millis(5);
/// Typical time between subscribing to and unsubscribing from the second channel.
const TOGGLE_INTERVAL: Duration = Duration::from_millis(60);
/// Timeout for the last message, or for the notice that it was lost.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct OrderStats {
    pub(super) runs: u64,
    pub(super) received: u64,
    pub(super) reported_missing: u64,
    pub(super) violations: Vec<String>,
}

impl OrderStats {
    pub(super) fn merge(&mut self, other: Self) {
        self.runs += other.runs;
        self.received += other.received;
        self.reported_missing += other.reported_missing;
        self.violations.extend(other.violations);
    }
}

/// A publisher and a subscriber.
#[derive(Debug)]
pub(super) struct OrderPair {
    pub(super) id: usize,
    pub(super) endpoints: watch::Receiver<Vec<Endpoint>>,
    pub(super) state: Arc<RunState>,
    pub(super) rng: Rng,
}

/// State shared by the publisher and the subscriber.
#[derive(Debug, Default)]
struct Shared {
    /// The last number that may have been sent.
    sent: AtomicU64,
    /// Set if the publisher finished and every PUBLISH was acknowledged.
    all_acked: AtomicBool,
    is_over: AtomicBool,
}

impl OrderPair {
    /// Tests random pairs of nodes until stopped. Both clients may use the same node.
    pub(super) async fn run(mut self) -> OrderStats {
        let mut stats = OrderStats::default();
        while !self.state.is_over() {
            let endpoints = self.endpoints.borrow().clone();
            let picked: Vec<&Endpoint> = endpoints.iter().collect();
            let (to, from) = (self.rng.pick(&picked), self.rng.pick(&picked));
            let (Some(to), Some(from)) = (to, from) else {
                sleep(BATCH_INTERVAL).await;
                continue;
            };
            stats.runs += 1;
            let names = [0, 1]
                .map(|channel| format!("order:{}:{}:{channel}", self.id, stats.runs).into_bytes());
            let shared = Arc::new(Shared::default());
            let listening = listen(to, from, &names, &shared, self.rng.fork());
            let publishing = publish(from, &names, &shared, self.rng.fork());
            let (sequence, published) = tokio::join!(listening, publishing);
            // If the publisher was disconnected, its last messages may be lost, but not reordered.
            let route = format!("published at n{}, heard at n{}", from.slot, to.slot);
            let note = published.err().map_or_else(String::new, |failure| format!(" ({failure})"));
            stats.received += sequence.received;
            stats.reported_missing += sequence.reported_missing;
            let broken = sequence.violations.iter().take(3);
            stats.violations.extend(broken.map(|text| format!("{route}{note}: {text}")));
        }
        stats
    }
}

/// Publishes numbers in batches for [`RUN_TIME`].
async fn publish(from: &Endpoint, names: &[Vec<u8>; 2], shared: &Shared, mut rng: Rng) -> Outcome {
    let published = publish_numbers(from, names, shared, &mut rng).await;
    shared.all_acked.store(published.is_ok(), Ordering::Release);
    shared.is_over.store(true, Ordering::Release);
    published
}

async fn publish_numbers(
    from: &Endpoint,
    names: &[Vec<u8>; 2],
    shared: &Shared,
    rng: &mut Rng,
) -> Outcome {
    let mut client = pushes::open(from).await?;
    let end = Instant::now() + RUN_TIME;
    while Instant::now() < end {
        let batch_size = 1 + rng.below(8);
        let first = shared.sent.fetch_add(batch_size as u64, Ordering::AcqRel) + 1;
        let mut batch = Vec::new();
        for number in first..first + batch_size as u64 {
            let Some(name) = names.get(channel_of(number)) else { continue };
            batch.extend(encode(&[b"PUBLISH", name, number.to_string().as_bytes()]));
        }
        client.send(&batch).await?;
        for _ in 0..batch_size {
            let event = next_event(&mut client, DRAIN_TIMEOUT).await?;
            if !matches!(&event, PubSubEvent::Reply(reply) if reply.integer().is_some()) {
                return Err(Failure::new(format!("PUBLISH gave {event:?}")));
            }
        }
        sleep(rng.between(Duration::ZERO, BATCH_INTERVAL * 2)).await;
    }
    Ok(())
}

/// Subscribes to both channels, toggles the second, and checks the received sequence.
async fn listen(
    to: &Endpoint,
    from: &Endpoint,
    names: &[Vec<u8>; 2],
    shared: &Shared,
    rng: Rng,
) -> Sequence {
    let mut sequence = Sequence::default();
    let Ok(client) = pushes::open(to).await else { return sequence };
    let mut listener =
        OrderListener { client, names, shared, publisher: &from.id, rng, wants_second: true };
    // After a disconnect, only the messages received so far are checked.
    if let Ok(true) = listener.listen(&mut sequence).await {
        sequence.finish(shared.sent.load(Ordering::Acquire));
    }
    sequence
}

struct OrderListener<'a> {
    client: Client,
    names: &'a [Vec<u8>; 2],
    shared: &'a Shared,
    publisher: &'a str,
    rng: Rng,
    /// Whether the second channel is subscribed to, or is about to be.
    wants_second: bool,
}

impl OrderListener<'_> {
    /// Listens until the publisher stops. Returns `true` if all sent messages had to arrive.
    async fn listen(&mut self, sequence: &mut Sequence) -> Outcome<bool> {
        let [first, second] = self.names;
        self.client.send(&encode(&[b"SUBSCRIBE", first, second])).await?;
        let mut next_toggle = Instant::now() + TOGGLE_INTERVAL;
        let mut deadline = None;
        let mut is_pending = true;
        loop {
            if self.shared.is_over.load(Ordering::Acquire) {
                if !self.shared.all_acked.load(Ordering::Acquire) {
                    return Ok(false);
                }
                let until = *deadline.get_or_insert_with(|| Instant::now() + DRAIN_TIMEOUT);
                let last = self.shared.sent.load(Ordering::Acquire);
                if sequence.is_caught_up(last) || Instant::now() > until {
                    return Ok(true);
                }
            } else if !is_pending && Instant::now() > next_toggle {
                next_toggle =
                    Instant::now() + self.rng.between(TOGGLE_INTERVAL / 4, TOGGLE_INTERVAL * 2);
                is_pending = true;
                self.wants_second = !self.wants_second;
                let word: &[u8] = if self.wants_second { b"SUBSCRIBE" } else { b"UNSUBSCRIBE" };
                if !self.wants_second {
                    sequence.on_unsubscribe(1);
                }
                self.client.send(&encode(&[word, second])).await?;
            }
            match next_event(&mut self.client, BATCH_INTERVAL).await? {
                PubSubEvent::Message { channel, payload } => {
                    let number = String::from_utf8_lossy(&payload).parse();
                    let number = number.map_err(|_| Failure::new("no number"))?;
                    sequence.on_message(usize::from(channel == *second), number);
                }
                PubSubEvent::Confirmed { kind, channel } => {
                    let index = usize::from(channel == *second);
                    if kind == "subscribe" {
                        sequence.on_subscribed(index, self.shared.sent.load(Ordering::Acquire));
                    }
                    is_pending &= index == 0;
                }
                PubSubEvent::Lost(loss) => {
                    // A loss on another publisher's link does not excuse a gap.
                    if loss.publisher.as_deref() == Some(self.publisher) {
                        sequence.on_loss_notice();
                    }
                }
                PubSubEvent::Reply(reply) => return Err(Failure::new(reply.to_string())),
                PubSubEvent::Closed => return Err(Failure::new("closed")),
                PubSubEvent::Nothing => {}
            }
        }
    }
}
