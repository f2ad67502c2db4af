//! One subscriber and one publisher that share a few private channels for a short while.
//!
//! In each round the subscriber changes one subscription while a burst of messages is in flight.
//! After a new subscription is confirmed, one more message follows at once, which must arrive. The
//! history of a session is checked as a whole, and so for order across its channels too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::check::history::{Call, LossCause, Outcome as Known};
use crate::harness::endpoint::{Endpoint, pick_other};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::rng::Rng;
use crate::jepsen::{
    KeyChecker, NodeConn, Subscriber, Workload, classify_response, operation, words,
};

/// How many subscriptions a session changes.
const CHANGES: usize = 100;
/// Timeout for a confirmation, a message or its loss notice. Each may have to wait until a dead
/// peer is detected.
const TIMEOUT: Duration = Duration::from_secs(10);
/// One in this many channels is hot, and the hot ones get half of the traffic.
const HOT_ONE_IN: usize = 50;

/// What the sessions of one client look like.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    /// The number of channels, or `None` for a new one in each round.
    pub(super) channels: Option<usize>,
    /// The most messages in a burst. A few on a channel without a subscriber get it pruned.
    pub(super) burst_max: usize,
    /// The least time between two changes.
    pub(super) interval: Duration,
}

/// What all clients share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) checker: KeyChecker,
    pub(super) endpoints: watch::Receiver<Vec<Endpoint>>,
    /// Whether nodes come and go, so that connections may end and losses may be told.
    pub(super) has_faults: bool,
    pub(super) is_over: AtomicBool,
    /// How many messages have followed a new subscription.
    pub(super) rounds: AtomicU64,
    /// How many loss notices have come.
    pub(super) losses: AtomicU64,
}

/// Runs one session after the other, each between two random nodes.
pub(super) async fn run_client(shared: Arc<Shared>, shape: Shape, mut rng: Rng) {
    let journal = &shared.checker.journal;
    while !shared.is_over.load(Ordering::Relaxed) {
        let key = journal.next_key(Workload::PubSub);
        let result = run_session(&shared, shape, &key, &mut rng).await;
        shared.checker.check(Workload::PubSub, key.clone()).await;
        match result {
            Ok(()) => {}
            Err(_) if shared.has_faults => sleep(Duration::from_millis(20)).await,
            Err(failure) => return journal.record_error(format!("{key}: {failure}")),
        }
    }
}

async fn run_session(shared: &Shared, shape: Shape, key: &str, rng: &mut Rng) -> Outcome {
    let endpoints = shared.endpoints.borrow().clone();
    let to = pick_other(&endpoints, None, rng).ok_or_else(|| Failure::new("no node"))?;
    // Now and then, both clients use the same node.
    let avoided = (rng.below(8) > 0).then_some(to.slot);
    let from = pick_other(&endpoints, avoided, rng).ok_or_else(|| Failure::new("no node"))?;
    let journal = &shared.checker.journal;
    let publisher =
        Publisher { shared, client: journal.next_client(), conn: NodeConn::open(&from).await? };
    let subscriber = Subscriber::open(&to, journal).await?;
    let mut session = Session { shared, shape, key, publisher, subscriber };
    let result = session.play(rng).await;
    shared.losses.fetch_add(session.subscriber.losses.len() as u64, Ordering::Relaxed);
    session.subscriber.close();
    result
}

struct Session<'a> {
    shared: &'a Shared,
    shape: Shape,
    key: &'a str,
    publisher: Publisher<'a>,
    subscriber: Subscriber,
}

impl Session<'_> {
    async fn play(&mut self, rng: &mut Rng) -> Outcome {
        let mut subscribed = Vec::new();
        for change in 0..CHANGES {
            if self.shared.is_over.load(Ordering::Relaxed) {
                break;
            }
            let next = Instant::now() + self.shape.interval;
            let channel = self.pick_channel(change, rng);
            let is_wanted = !subscribed.contains(&channel);
            let burst: Vec<String> = (0..rng.below(self.shape.burst_max + 1))
                .map(|_| match rng.below(2) {
                    0 => channel.clone(),
                    _ => self.pick_channel(change, rng),
                })
                .collect();
            let (published, requested) = tokio::join!(
                self.publisher.publish(&burst),
                self.subscriber.request(&channel, is_wanted)
            );
            published.and(requested)?;
            let is_confirmed = |it: &Subscriber| it.is_subscribed(&channel) == Some(is_wanted);
            self.receive_until(&format!("a confirmation of {channel}"), is_confirmed).await?;
            if is_wanted {
                self.expect_message(&channel).await?;
                self.shared.rounds.fetch_add(1, Ordering::Relaxed);
                subscribed.push(channel);
            } else {
                subscribed.retain(|other| *other != channel);
            }
            if !self.shape.interval.is_zero() {
                sleep_until(next).await;
            }
        }
        // A last message on each channel shows whether those before it are missing.
        for channel in &subscribed {
            self.expect_message(channel).await?;
        }
        Ok(())
    }

    fn pick_channel(&self, change: usize, rng: &mut Rng) -> String {
        let number = match self.shape.channels {
            // Each new channel is subscribed to, and unsubscribed from in the next change.
            None => change / 2,
            Some(count) if rng.below(2) == 0 => rng.below(count),
            Some(count) => rng.below(count.div_ceil(HOT_ONE_IN).max(2)),
        };
        format!("{}:{number}", self.key)
    }

    /// Publishes one message, and waits for it or for a notice of its loss.
    async fn expect_message(&mut self, channel: &str) -> Outcome {
        let number = self.publisher.publish(&[channel.to_owned()]).await?;
        let message = Some((self.publisher.client, number));
        let link = LossCause::Link(u8::try_from(self.publisher.conn.slot).unwrap_or(u8::MAX));
        let earlier = self.subscriber.losses.len();
        let is_settled =
            |it: &Subscriber| it.last_heard == message || it.losses[earlier..].contains(&link);
        self.receive_until(&format!("message {number} on {channel}"), is_settled).await
    }

    /// Receives until `is_done`. Silence on an open connection rejects the run, even among faults.
    async fn receive_until(
        &mut self,
        what: &str,
        is_done: impl Fn(&Subscriber) -> bool,
    ) -> Outcome {
        while !is_done(&self.subscriber) {
            if !self.subscriber.receive(TIMEOUT).await? {
                let text = format!("{what} did not come within {TIMEOUT:?}, and no loss was told");
                self.shared.checker.journal.record_error(text.clone());
                return Err(Failure::new(text));
            }
        }
        Ok(())
    }
}

struct Publisher<'a> {
    shared: &'a Shared,
    client: u32,
    conn: NodeConn,
}

impl Publisher<'_> {
    /// Publishes a message to each of `channels` in one pipeline. Returns the number of the last.
    async fn publish(&mut self, channels: &[String]) -> Outcome<u64> {
        let journal = &self.shared.checker.journal;
        let messages: Vec<_> = channels.iter().map(|it| (it, journal.values.fresh())).collect();
        let Some(&(_, last)) = messages.last() else { return Ok(0) };
        let request = |(channel, number): &(&String, u64)| {
            words(&["PUBLISH", channel, &format!("{}:{number}", self.client)])
        };
        let requests: Vec<_> = messages.iter().map(request).collect();
        let invoked = journal.now();
        let response = self.conn.pipeline(&requests, TIMEOUT).await;
        let times = (invoked, journal.now());
        let call = Call::Publish { number: last };
        let outcome = match classify_response(journal, &channels[0], &call, response).0 {
            // Only the last reply is known, so the earlier messages may have been published.
            Known::Failed(text) => Known::Unknown(text),
            outcome @ (Known::Ok(_) | Known::Unknown(_)) => outcome,
        };
        for (channel, number) in messages {
            let call = Call::Publish { number };
            let done =
                operation(self.client, self.conn.slot, channel, call, times, outcome.clone());
            journal.record_op(Workload::PubSub, done);
        }
        if Duration::from_nanos(times.1 - times.0) >= TIMEOUT {
            journal.record_error(format!("PUBLISH at n{} took {TIMEOUT:?}", self.conn.slot));
        }
        ensure(matches!(outcome, Known::Ok(_)), || format!("PUBLISH gave {outcome:?}"))?;
        Ok(last)
    }
}
