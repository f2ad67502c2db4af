//! Colyseus support: process-bound keys, and remote calls that fail fast if the target is gone.
//!
//! Colyseus publishes `[method, requestId, arguments]` to `p:<process>` or `$<room>`. It listens to
//! `ipc:<requestId>` for `[0, result]` or `[1, error]`, and gives up after two seconds. This file
//! tracks the pending calls and answers with an error instead of that timeout. Invariant: the error
//! is given only when every peer has reported no subscriber for the target, never for a slow or
//! stalled process. Source: `@colyseus/core` 0.16 to 0.18, `IPC.ts`.
//!
//! A call fails at once if every peer has answered and no process subscribes to its target.
//! Otherwise its receiver is asked ten times a second whether it still listens. All peers are asked
//! only once it no longer does: at once if it has left the cluster, and otherwise at most twice a
//! second. A silent peer or a broken link does not count as an answer.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_net::pubsub::{Error, Kind, PubSub};
use serde::de::{Deserialize, Deserializer, IgnoredAny, SeqAccess, Visitor};
use tokio::time::{Instant, MissedTickBehavior};

use crate::node::calls::bind::{Bind, BindTo};

/// The error that Colyseus itself raises for an unanswered call, so that its usual handling
/// applies.
const IPC_TIMEOUT_REPLY: &[u8] = br#"[1,"ipc_timeout"]"#;

/// Interval for checking that the targets of pending calls still have subscribers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum interval between queries to all peers, unless a receiver has left the cluster.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of tracked calls. Older ones fall back to the caller's own timeout.
const PENDING_MAX: usize = 4096;

const TARGETS_PER_POLL: usize = 512;

/// How long a call is tracked. Colyseus times out after two seconds unless configured otherwise.
const PENDING_TTL: Duration = Duration::from_secs(60);

/// Keys whose entries are valid only while the Colyseus process that wrote them is alive.
const BOUND_KEYS: [&str; 4] =
    ["roomcaches", "roomcount", "colyseus:nodes", "colyseus:user-rooms:*"];

/// Returns the [`Config::bind`](super::Config::bind) patterns for a Colyseus process: its room
/// listings, its load, its address (0.16) and its clients' rooms (0.18).
#[must_use]
pub fn bind() -> Vec<Bind> {
    bind_with_prefix("")
}

/// Like [`bind`], for a game whose keys begin with `key_prefix`, which is not a pattern.
#[doc(hidden)]
#[must_use]
pub fn bind_with_prefix(key_prefix: &str) -> Vec<Bind> {
    let mut literal = String::new();
    for character in key_prefix.chars() {
        if "*?[]\\".contains(character) {
            literal.push('\\');
        }
        literal.push(character);
    }
    BOUND_KEYS.map(|key| Bind { key: format!("{literal}{key}"), to: BindTo::Node }).into()
}

/// Tracks the pending remote calls of one process. Clones are cheap and share state.
#[derive(Clone)]
#[doc(hidden)]
pub struct Calls {
    pubsub: PubSub,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    pending: VecDeque<Call>,
    is_watching: bool,
    surveyed_at: Option<Instant>,
}

#[derive(Debug)]
struct Call {
    target: Bytes,
    reply: Bytes,
    since: Instant,
    /// The peer that received the call, or an unresponsive one that may have. Only this peer is
    /// polled, since the call cannot fail while it is still subscribed or unresponsive.
    receiver: Option<NodeId>,
}

/// The targets of pending calls, by [`Call::receiver`].
type Targets = OrdMap<Option<NodeId>, OrdSet<Bytes>>;

impl fmt::Debug for Calls {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Calls").field("open", &self.state.lock().pending.len()).finish()
    }
}

impl Calls {
    /// Creates a tracker that publishes through `pubsub`.
    #[must_use]
    pub fn new(pubsub: PubSub) -> Self {
        Self { pubsub, state: Arc::default() }
    }

    /// Publishes a message. If it is a remote call, the local caller gets an error as soon as no
    /// subscriber is left to answer. The reply is sent to this node only.
    ///
    /// Cost: a remote call needs a subscriber count from the peers; other messages cost nothing
    /// extra. While calls are pending, each receiver is polled every 100 ms. All peers are queried
    /// only once a receiver has unsubscribed from the target.
    ///
    /// # Errors
    /// As [`PubSub::publish`].
    ///
    /// # Panics
    /// Panics if a remote call is published outside a Tokio runtime.
    pub fn publish(&self, topic: &[u8], payload: Bytes) -> Result<(), Error> {
        let reply = reply_topic(topic, &payload)
            .filter(|reply| self.pubsub.is_heard_here(Kind::Channel, reply));
        let Some(reply) = reply else {
            return self.pubsub.publish(Kind::Channel, topic, payload, false).map(drop);
        };
        let target = Bytes::copy_from_slice(topic);
        let reach = self.pubsub.publish_call(topic, payload, reply.clone())?;
        let calls = self.clone();
        let since = Instant::now();
        self.pubsub.task("remote call").spawn(async move {
            let (reach, receiver) = reach.await;
            if reach.is_nobody() {
                calls.fail(&reply);
            } else {
                let receiver = receiver.or_else(|| calls.pubsub.unresponsive_peer());
                calls.remember(Call { target, reply, since, receiver });
            }
        });
        Ok(())
    }

    /// Sends the timeout error to the local caller.
    fn fail(&self, reply: &[u8]) {
        self.pubsub.announce(reply, Bytes::from_static(IPC_TIMEOUT_REPLY));
    }

    fn remember(&self, call: Call) {
        let mut state = self.state.lock();
        if state.pending.len() >= PENDING_MAX {
            state.pending.pop_front();
        }
        state.pending.push_back(call);
        if !std::mem::replace(&mut state.is_watching, true) {
            self.pubsub.task("pending remote calls").spawn(self.clone().watch());
        }
    }

    /// Polls the targets of pending calls until none is left.
    async fn watch(self) {
        let mut ticks = tokio::time::interval_at(Instant::now() + POLL_INTERVAL, POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let Some(targets) = self.targets() else {
                return;
            };
            let receivers: Vec<NodeId> = targets.keys().flatten().copied().collect();
            let polls = targets.into_iter().map(|(peer, targets)| self.missing_at(peer, targets));
            let missing: OrdSet<Bytes> = join_all(polls).await.into_iter().flatten().collect();
            let is_due =
                self.state.lock().surveyed_at.is_none_or(|at| at.elapsed() >= SURVEY_INTERVAL);
            let has_left = receivers.iter().any(|peer| !self.pubsub.has_peer(*peer));
            if !missing.is_empty() && (is_due || has_left) {
                self.survey(missing).await;
            }
        }
    }

    /// Returns the targets for which `receiver` certainly has no subscriber.
    async fn missing_at(&self, receiver: Option<NodeId>, targets: OrdSet<Bytes>) -> Vec<Bytes> {
        let targets: Vec<Bytes> = targets.into_iter().take(TARGETS_PER_POLL).collect();
        let Some(peer) = receiver else { return targets };
        let reaches = self.pubsub.listeners_at(peer, targets.clone()).await;
        let results = targets.into_iter().zip(reaches);
        results.filter(|(_, reach)| reach.is_nobody()).map(|(target, _)| target).collect()
    }

    /// Queries all peers, since a room may have moved, and fails the calls that none can answer.
    async fn survey(&self, targets: OrdSet<Bytes>) {
        let reaches = self.pubsub.listeners(Kind::Channel, targets.iter().cloned().collect()).await;
        let lost = targets.iter().zip(reaches).filter(|(_, reach)| reach.is_nobody());
        for reply in self.take(&lost.map(|(target, _)| target.clone()).collect()) {
            self.fail(&reply);
        }
        let receiver = self.pubsub.unresponsive_peer();
        let mut state = self.state.lock();
        state.surveyed_at = Some(Instant::now());
        for call in state.pending.iter_mut().filter(|call| targets.contains(&call.target)) {
            call.receiver = receiver;
        }
    }

    /// Prunes finished and expired calls. Returns the targets without a local subscriber, or `None`
    /// if no call is left.
    fn targets(&self) -> Option<Targets> {
        let mut state = self.state.lock();
        let now = Instant::now();
        let is_open = |call: &Call| {
            now.saturating_duration_since(call.since) < PENDING_TTL
                && self.pubsub.is_heard_here(Kind::Channel, &call.reply)
        };
        state.pending.retain(is_open);
        if state.pending.is_empty() {
            state.is_watching = false;
            return None;
        }
        let mut targets = Targets::new();
        for call in &state.pending {
            if !self.pubsub.is_heard_here(Kind::Channel, &call.target) {
                targets.entry(call.receiver).or_default().insert(call.target.clone());
            }
        }
        Some(targets)
    }

    /// Removes the calls to `targets` and returns their reply topics.
    fn take(&self, targets: &OrdSet<Bytes>) -> Vec<Bytes> {
        if targets.is_empty() {
            return Vec::new();
        }
        let mut state = self.state.lock();
        let pending = std::mem::take(&mut state.pending).into_iter();
        let (lost, left): (VecDeque<Call>, VecDeque<Call>) =
            pending.partition(|call| targets.contains(&call.target));
        state.pending = left;
        lost.into_iter().map(|call| call.reply).collect()
    }
}

/// Returns the reply topic, or `None` if the message is not a remote call.
fn reply_topic(topic: &[u8], payload: &[u8]) -> Option<Bytes> {
    if !(topic.starts_with(b"p:") || topic.starts_with(b"$")) || payload.first() != Some(&b'[') {
        return None;
    }
    let Request { id } = serde_json::from_slice(payload).ok()?;
    Some(Bytes::from(format!("ipc:{id}")))
}

/// `[method, requestId, arguments]`; the method is a string, or null to create a room.
struct Request {
    id: String,
}

impl<'de> Deserialize<'de> for Request {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_seq(RequestVisitor)
    }
}

struct RequestVisitor;

impl<'de> Visitor<'de> for RequestVisitor {
    type Value = Request;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a method, a request id and arguments")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Request, A::Error> {
        let missing = |count| serde::de::Error::invalid_length(count, &self);
        let _method: Option<String> = items.next_element()?.ok_or_else(|| missing(0))?;
        let id = items.next_element()?.ok_or_else(|| missing(1))?;
        let _arguments: IgnoredAny = items.next_element()?.ok_or_else(|| missing(2))?;
        Ok(Request { id })
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::pubsub::{Config, Subscriber};

    use super::*;

    fn call(topic: &str, payload: &str) -> Option<String> {
        let reply = reply_topic(topic.as_bytes(), payload.as_bytes())?;
        Some(String::from_utf8(reply.to_vec()).unwrap())
    }

    #[test]
    fn calls_are_distinguished_from_other_messages() {
        let id = Some("ipc:aB3".to_owned());
        assert_eq!(call("p:x", r#"["healthcheck","aB3",null]"#), id);
        assert_eq!(call("p:x", r#"[null,"aB3",["game",{"a":[1]},null]]"#), id);
        assert_eq!(call("$room", r#" ["_reserveSeat","aB3",[]]"#), None, "never written so");
        assert_eq!(call("$room", r#"["_reserveSeat","aB3",[]]"#), id);
        for (topic, payload) in [
            ("$lobby", r#""room,0""#),
            ("ipc:aB3", r#"["a","aB3",null]"#),
            ("$room", r#"["a","aB3"]"#),
            ("$room", r#"["a","aB3",1,2]"#),
            ("$room", r#"["a",5,null]"#),
            ("$room", r#"[5,"aB3",null]"#),
            ("$room", r#"["a","aB3",null"#),
            ("$room", ""),
        ] {
            assert_eq!(call(topic, payload), None, "{topic} {payload}");
        }
    }

    fn subscribe(pubsub: &PubSub, channel: &str) -> Subscriber {
        let subscriber = pubsub.subscriber();
        assert!(subscriber.subscribe(Kind::Channel, channel.as_bytes()).unwrap().is_new());
        subscriber
    }

    async fn next(subscriber: &Subscriber) -> Bytes {
        let delivery = tokio::time::timeout(Duration::from_secs(5), subscriber.receive()).await;
        delivery.expect("in time").unwrap().message().unwrap().payload
    }

    #[tokio::test(start_paused = true)]
    async fn call_without_subscriber_fails_at_once() {
        let pubsub = PubSub::local(Config::default());
        let calls = Calls::new(pubsub.clone());
        let caller = subscribe(&pubsub, "ipc:1");
        let started = Instant::now();
        calls.publish(b"$gone", Bytes::from_static(br#"["m","1",[]]"#)).unwrap();
        assert_eq!(next(&caller).await, IPC_TIMEOUT_REPLY);
        assert!(started.elapsed() < Duration::from_millis(10));
        assert_eq!(calls.state.lock().pending.len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn pending_call_fails_when_its_target_unsubscribes() {
        let pubsub = PubSub::local(Config::default());
        let calls = Calls::new(pubsub.clone());
        let room = subscribe(&pubsub, "$room");
        let caller = subscribe(&pubsub, "ipc:1");
        let other = subscribe(&pubsub, "ipc:2");
        for id in ["1", "2"] {
            let payload = format!(r#"["m","{id}",[]]"#);
            calls.publish(b"$room", Bytes::from(payload)).unwrap();
        }
        next(&room).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(caller.try_receive(), Ok(None), "slow is not gone");
        assert_eq!(calls.state.lock().pending.len(), 2);
        // The second caller stops waiting, as if it had been answered.
        drop(other);
        drop(room);
        assert_eq!(next(&caller).await, IPC_TIMEOUT_REPLY);
        drop(caller);
        tokio::time::sleep(POLL_INTERVAL * 2).await;
        let state = calls.state.lock();
        assert!(state.pending.is_empty() && !state.is_watching, "{state:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn pending_calls_are_bounded() {
        let pubsub = PubSub::local(Config::default());
        let calls = Calls::new(pubsub.clone());
        let _room = subscribe(&pubsub, "$room");
        let _caller = subscribe(&pubsub, "ipc:1");
        for _ in 0..PENDING_MAX + 10 {
            calls.publish(b"$room", Bytes::from_static(br#"["m","1",[]]"#)).unwrap();
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(calls.state.lock().pending.len(), PENDING_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_call_polls_only_its_receiver() {
        use quorate_net::pubsub::fixtures::{address, id, nodes};

        for dies in [false, true] {
            let network = quorate_net::transport::MemoryNetwork::new(3);
            let nodes = nodes(&network, 3).await;
            let calls = Calls::new(nodes[0].clone());
            let caller = subscribe(&nodes[0], "ipc:1");
            let room = subscribe(&nodes[1], "$room");
            calls.publish(b"$room", Bytes::from_static(br#"["m","1",[]]"#)).unwrap();
            tokio::time::sleep(Duration::from_secs(2)).await;
            if dies {
                network.isolate(address(2));
            }
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert_eq!(calls.state.lock().surveyed_at, None);
            assert_eq!(caller.try_receive(), Ok(None));
            drop(room);
            if dies {
                nodes[0].unlink(id(2));
                // Subscribers are told that messages of that peer may be lost.
                assert!(caller.receive().await.unwrap().message().is_none());
            }
            assert_eq!(next(&caller).await, IPC_TIMEOUT_REPLY);
        }
    }
}
