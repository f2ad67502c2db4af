//! Subscribers that record their confirmations, messages and loss notices in the history.
//!
//! A run has one at each node, which follows the active channels. Each connection gets a new subscriber ID.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::connection::{NodeConn, Response, words};
use super::journal::Journal;
use crate::check::history::{Line, LossCause, Nanos};
use crate::harness::client::Arrival;
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::pushes::{Loss, PubSubEvent};

/// Interval for checking whether the set of active channels has changed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// Starts the subscriber for the node in `slot`.
pub(super) fn start(
    slot: usize,
    journal: &Arc<Journal>,
    endpoints: watch::Receiver<Vec<Endpoint>>,
    active: Vec<watch::Receiver<Vec<String>>>,
    stop: &Arc<AtomicBool>,
) -> JoinHandle<()> {
    let (journal, stop) = (Arc::clone(journal), Arc::clone(stop));
    tokio::spawn(async move {
        while !stop.load(Ordering::Relaxed) {
            let endpoint =
                endpoints.borrow().iter().find(|endpoint| endpoint.slot == slot).cloned();
            if let Some(endpoint) = endpoint
                && let Ok(mut subscriber) = Subscriber::open(&endpoint, &journal).await
            {
                // An error only means that the connection has ended.
                drop(subscriber.follow(&active, &stop).await);
                subscriber.close();
            }
            sleep(RECONNECT_DELAY).await;
        }
    })
}

/// The state of one subscription. Pending states hold the time of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Subscribing(Nanos),
    Subscribed,
    Unsubscribing(Nanos),
}

/// One subscriber's connection.
pub(crate) struct Subscriber {
    /// The publisher and the number of the last message.
    pub(crate) last_heard: Option<(u32, u64)>,
    /// The causes of all loss notices.
    pub(crate) losses: Vec<LossCause>,
    node: u8,
    subscriber: u32,
    journal: Arc<Journal>,
    conn: NodeConn,
    channels: BTreeMap<String, State>,
    /// The time of the last sign of life from the connection.
    last_seen: Nanos,
}

impl Subscriber {
    /// Connects, and asks to be told of dropped messages instead of being disconnected.
    pub(crate) async fn open(endpoint: &Endpoint, journal: &Arc<Journal>) -> Outcome<Self> {
        let mut conn = NodeConn::open(endpoint).await?;
        let policy = words(&["QUORATE.SUBSCRIBER", "POLICY", "oldest"]);
        let response = conn.call(policy, Duration::from_secs(2)).await;
        ensure(matches!(response, Response::Reply(_)), || format!("{response:?}"))?;
        Ok(Self {
            last_heard: None,
            losses: Vec::new(),
            node: u8::try_from(endpoint.slot).unwrap_or(u8::MAX),
            subscriber: journal.next_client(),
            journal: Arc::clone(journal),
            conn,
            channels: BTreeMap::new(),
            last_seen: journal.now(),
        })
    }

    /// Returns whether `channel` is subscribed to, or `None` while a change awaits its confirmation.
    pub(crate) fn is_subscribed(&self, channel: &str) -> Option<bool> {
        match self.channels.get(channel) {
            None => Some(false),
            Some(State::Subscribed) => Some(true),
            Some(State::Subscribing(_) | State::Unsubscribing(_)) => None,
        }
    }

    /// Asks to subscribe to `channel` or to unsubscribe, unless that is done or a change is pending.
    pub(crate) async fn request(&mut self, channel: &str, is_wanted: bool) -> Outcome {
        if self.is_subscribed(channel) != Some(!is_wanted) {
            return Ok(());
        }
        let now = self.journal.now();
        let (word, state) = if is_wanted {
            ("SUBSCRIBE", State::Subscribing(now))
        } else {
            ("UNSUBSCRIBE", State::Unsubscribing(now))
        };
        self.channels.insert(channel.to_owned(), state);
        self.conn.send(&[word.as_bytes(), channel.as_bytes()]).await
    }

    /// Records the next push. Returns `false` if none comes within `max_wait`.
    pub(crate) async fn receive(&mut self, max_wait: Duration) -> Outcome<bool> {
        match self.conn.next(max_wait).await? {
            Arrival::Reply(reply) => self.record(PubSubEvent::from_reply(reply)),
            Arrival::Nothing => return Ok(false),
            Arrival::Closed => return Err(Failure::new("a subscriber's connection ended")),
        }
        Ok(true)
    }

    /// Records the end of all subscriptions.
    pub(crate) fn close(self) {
        let at = self.journal.now();
        for (channel, state) in &self.channels {
            if !matches!(state, State::Subscribing(_)) {
                self.record_unsubscribe(channel, self.last_seen, at);
            }
        }
    }

    /// Keeps subscribed to exactly the `active` channels until `stop`.
    async fn follow(
        &mut self,
        active: &[watch::Receiver<Vec<String>>],
        stop: &AtomicBool,
    ) -> Outcome {
        while !stop.load(Ordering::Relaxed) {
            let wanted: Vec<String> =
                active.iter().flat_map(|keys| keys.borrow().clone()).collect();
            let known: Vec<String> = self.channels.keys().cloned().collect();
            for channel in wanted.iter().chain(&known) {
                self.request(channel, wanted.contains(channel)).await?;
            }
            // Drain all pending pushes before looking at the channels again.
            let mut wait = POLL_INTERVAL;
            while self.receive(wait).await? {
                wait = Duration::from_millis(1);
            }
        }
        Ok(())
    }

    fn record(&mut self, event: PubSubEvent) {
        let at = self.journal.now();
        self.last_seen = at;
        let (node, subscriber) = (self.node, self.subscriber);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match event {
            PubSubEvent::Message { channel, payload } => {
                let (channel, payload) = (text(&channel), text(&payload));
                let pair = payload.split_once(':');
                let pair = pair.and_then(|(one, two)| Some((one.parse().ok()?, two.parse().ok()?)));
                let Some((publisher, number)) = pair else {
                    let error = format!("n{node} delivers {payload} on {channel}");
                    return self.journal.record_error(error);
                };
                self.last_heard = pair;
                let key = channel.clone();
                let line = Line::Heard { at, node, subscriber, channel, publisher, number };
                self.journal.record_for_key(&key, line);
            }
            PubSubEvent::Confirmed { kind, channel } => {
                let channel = text(&channel);
                match (kind.as_str(), self.channels.remove(&channel)) {
                    ("subscribe", Some(State::Subscribing(invoked))) => {
                        self.channels.insert(channel.clone(), State::Subscribed);
                        let key = channel.clone();
                        let line = Line::Subscribed { invoked, at, node, subscriber, channel };
                        self.journal.record_for_key(&key, line);
                    }
                    ("unsubscribe", Some(State::Unsubscribing(invoked))) => {
                        self.record_unsubscribe(&channel, invoked, at);
                    }
                    (_, state) => self.journal.record_error(format!(
                        "n{node} confirms {kind} of {channel}, which is in the state {state:?}"
                    )),
                }
            }
            PubSubEvent::Lost(loss) => self.record_loss(at, &loss),
            PubSubEvent::Reply(_) | PubSubEvent::Closed | PubSubEvent::Nothing => {
                self.journal.record_error(format!("a subscriber at n{node} got {event:?}"));
            }
        }
    }

    fn record_loss(&mut self, at: Nanos, loss: &Loss) {
        let publisher = loss.publisher.as_deref().and_then(|id| self.journal.slot_of(id));
        let cause = match (loss.cause.as_str(), publisher) {
            ("slow", _) => LossCause::Slow,
            ("keyspace", _) => LossCause::Keyspace,
            (_, Some(slot)) => LossCause::Link(slot),
            (_, None) => LossCause::Links,
        };
        self.losses.push(cause);
        let (node, subscriber) = (self.node, self.subscriber);
        self.journal.record_global(Line::Lost { at, node, subscriber, cause, count: loss.count });
    }

    fn record_unsubscribe(&self, channel: &str, invoked: Nanos, at: Nanos) {
        let (node, subscriber) = (self.node, self.subscriber);
        let line =
            Line::Unsubscribed { invoked, at, node, subscriber, channel: channel.to_owned() };
        self.journal.record_for_key(channel, line);
    }
}
