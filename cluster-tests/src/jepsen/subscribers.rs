//! Runs one subscriber per node, which follows the active channels and records its events.
//!
//! Each connection gets a new subscriber ID.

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
use crate::harness::reply::Reply;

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
            let opened = match &endpoint {
                Some(endpoint) => NodeConn::open(endpoint).await.ok(),
                None => None,
            };
            if let Some(conn) = opened {
                let node = u8::try_from(slot).unwrap_or(u8::MAX);
                let subscriber = journal.next_client();
                let channels = BTreeMap::new();
                let listener = Subscriber {
                    node,
                    subscriber,
                    journal: &journal,
                    conn,
                    channels,
                    last_seen: journal.now(),
                };
                listener.listen(&active, &stop).await;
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

struct Subscriber<'a> {
    node: u8,
    subscriber: u32,
    journal: &'a Journal,
    conn: NodeConn,
    channels: BTreeMap<String, State>,
    /// The time of the last sign of life from the connection.
    last_seen: Nanos,
}

impl Subscriber<'_> {
    async fn listen(mut self, active: &[watch::Receiver<Vec<String>>], stop: &AtomicBool) {
        let policy = words(&["QUORATE.SUBSCRIBER", "POLICY", "oldest"]);
        if !matches!(self.conn.call(policy, Duration::from_secs(2)).await, Response::Reply(_)) {
            return;
        }
        let mut is_open = true;
        while is_open && !stop.load(Ordering::Relaxed) {
            let channels: Vec<String> =
                active.iter().flat_map(|keys| keys.borrow().clone()).collect();
            is_open = self.reconcile(&channels).await;
            // Drain all pending pushes before reconciling again.
            let mut wait = POLL_INTERVAL;
            while is_open {
                match self.conn.next(wait).await {
                    Ok(Arrival::Reply(reply)) => self.handle_push(&reply),
                    Ok(Arrival::Nothing) => break,
                    Ok(Arrival::Closed) | Err(_) => is_open = false,
                }
                wait = Duration::from_millis(1);
            }
        }
        let (invoked, at) = (self.last_seen, self.journal.now());
        let channels = std::mem::take(&mut self.channels);
        for (channel, state) in channels {
            if !matches!(state, State::Subscribing(_)) {
                self.record_unsubscribe(&channel, invoked, at);
            }
        }
    }

    async fn reconcile(&mut self, active: &[String]) -> bool {
        let now = self.journal.now();
        let mut requests = Vec::new();
        for channel in active {
            if !self.channels.contains_key(channel) {
                self.channels.insert(channel.clone(), State::Subscribing(now));
                requests.push(("SUBSCRIBE", channel.clone()));
            }
        }
        for (channel, state) in &mut self.channels {
            if *state == State::Subscribed && !active.contains(channel) {
                *state = State::Unsubscribing(now);
                requests.push(("UNSUBSCRIBE", channel.clone()));
            }
        }
        for (word, channel) in requests {
            if self.conn.send(&[word.as_bytes(), channel.as_bytes()]).await.is_err() {
                return false;
            }
        }
        true
    }

    fn handle_push(&mut self, reply: &Reply) {
        let at = self.journal.now();
        self.last_seen = at;
        let Reply::Push(items) = reply else {
            return self
                .journal
                .record_error(format!("a subscriber at n{} got {reply}", self.node));
        };
        let text = |index: usize| {
            let bytes = items.get(index).and_then(Reply::bytes).unwrap_or_default();
            String::from_utf8_lossy(bytes).into_owned()
        };
        let (node, subscriber) = (self.node, self.subscriber);
        match text(0).as_str() {
            "message" => {
                let (channel, payload) = (text(1), text(2));
                let pair = payload.split_once(':');
                let pair = pair.and_then(|(one, two)| Some((one.parse().ok()?, two.parse().ok()?)));
                let Some((publisher, number)) = pair else {
                    return self
                        .journal
                        .record_error(format!("n{node} delivers {payload} on {channel}"));
                };
                let key = channel.clone();
                let line = Line::Heard { at, node, subscriber, channel, publisher, number };
                self.journal.record_for_key(&key, line);
            }
            "subscribe" => {
                let channel = text(1);
                if let Some(state) = self.channels.get_mut(&channel)
                    && let State::Subscribing(invoked) = *state
                {
                    *state = State::Subscribed;
                    let key = channel.clone();
                    let line = Line::Subscribed { invoked, at, node, subscriber, channel };
                    self.journal.record_for_key(&key, line);
                }
            }
            "unsubscribe" => {
                let channel = text(1);
                if let Some(State::Unsubscribing(invoked)) = self.channels.remove(&channel) {
                    self.record_unsubscribe(&channel, invoked, at);
                }
            }
            "quorate.lost" => self.record_loss(at, &text(1), &text(3), items.get(2)),
            _ => self.journal.record_error(format!("a subscriber at n{node} got {reply}")),
        }
    }

    fn record_loss(&self, at: Nanos, cause: &str, publisher: &str, count: Option<&Reply>) {
        let cause = match (cause, self.journal.slot_of(publisher)) {
            ("slow", _) => LossCause::Slow,
            ("keyspace", _) => LossCause::Keyspace,
            (_, Some(slot)) => LossCause::Link(slot),
            (_, None) => LossCause::Links,
        };
        let count = count.and_then(Reply::integer).and_then(|count| u64::try_from(count).ok());
        let (node, subscriber) = (self.node, self.subscriber);
        self.journal.record_global(Line::Lost { at, node, subscriber, cause, count });
    }

    fn record_unsubscribe(&self, channel: &str, invoked: Nanos, at: Nanos) {
        let (node, subscriber) = (self.node, self.subscriber);
        let line =
            Line::Unsubscribed { invoked, at, node, subscriber, channel: channel.to_owned() };
        self.journal.record_for_key(channel, line);
    }
}
