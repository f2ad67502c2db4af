//! A client that subscribes on one node, publishes on another and waits for the message.
//!
//! PUBLISH is sent as soon as the confirmation of SUBSCRIBE has been read, and never before.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::run_state::{RunState, busy_channel};
use super::tally::{Kind, RoundLog, RoundSetup, Tally, Verdict};
use crate::harness::client::{Client, encode};
use crate::harness::endpoint::{Endpoint, pick_other};
use crate::harness::pushes::{self, PubSubEvent, next_event};
use crate::harness::reply::Reply;
use crate::harness::rng::Rng;

const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a loss notice after PUBLISH. Detecting a dead peer takes about two seconds.
const LOSS_TIMEOUT: Duration = Duration::from_secs(10);
/// SUBSCRIBE may have to wait until a dead publisher is detected.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// Messages published in advance to get a channel pruned: a minimum and a random extra.
const PRIMERS: (usize, usize) = (6, 8);

#[derive(Debug, Clone)]
pub(super) struct WorkerOptions {
    /// Whether to use busy and primed channels as well as fresh ones.
    pub(super) is_mixed: bool,
    /// Whether nodes come and go.
    pub(super) is_fleet: bool,
}

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) id: usize,
    pub(super) options: WorkerOptions,
    pub(super) endpoints: watch::Receiver<Vec<Endpoint>>,
    pub(super) state: Arc<RunState>,
    pub(super) rng: Rng,
    /// Open connections by the ids of their nodes.
    pub(super) subscribers: BTreeMap<String, Client>,
    pub(super) publishers: BTreeMap<String, Client>,
    pub(super) tally: Tally,
}

/// The two connections of a round.
struct ConnPair {
    subscriber: Client,
    publisher: Client,
    /// Replies to PUBLISH that have not been read.
    in_flight: usize,
}

impl Worker {
    /// Does rounds until none is left.
    pub(super) async fn run(mut self) -> Tally {
        while let Some(number) = self.state.next_round() {
            self.round(number).await;
        }
        self.tally
    }

    async fn round(&mut self, number: u64) {
        let endpoints = self.endpoints.borrow().clone();
        let Some(to) = self.rng.pick(&endpoints.iter().collect::<Vec<_>>()).cloned() else {
            return sleep(Duration::from_millis(20)).await;
        };
        let Some(from) = pick_other(&endpoints, Some(to.slot), &mut self.rng) else { return };
        let kind = match self.rng.below(4) {
            0 if self.options.is_mixed => Kind::Primed,
            1 | 2 if self.options.is_mixed => Kind::Busy,
            _ => Kind::Fresh,
        };
        let reserved = (kind == Kind::Busy).then(|| self.state.reserve(to.slot, &mut self.rng));
        let (kind, reserved) = match reserved {
            Some(None) => (Kind::Fresh, None),
            other => (kind, other.flatten()),
        };
        let channel = reserved.map_or_else(|| format!("round:{}:{number}", self.id), busy_channel);
        let setup = RoundSetup {
            kind,
            number,
            channel,
            subscriber: to.slot,
            publisher: from.slot,
            publisher_id: from.id.clone(),
        };
        let (log, pair) = self.play(&setup, &to, &from).await;
        let verdict = self.tally.add(&setup, &log);
        // Reuse the connections only after a successful round.
        if let (Verdict::Arrived, Some(pair)) = (verdict, pair) {
            self.subscribers.insert(to.id, pair.subscriber);
            self.publishers.insert(from.id, pair.publisher);
        }
        if let Some(channel) = reserved {
            self.state.release((to.slot, channel));
        }
    }

    /// Runs one round. Returns its log, and the connections if they are still usable.
    async fn play(
        &mut self,
        setup: &RoundSetup,
        to: &Endpoint,
        from: &Endpoint,
    ) -> (RoundLog, Option<ConnPair>) {
        let mut log = RoundLog::default();
        let open = async |clients: &mut BTreeMap<String, Client>, endpoint: &Endpoint| {
            let cached = clients.remove(&endpoint.id);
            match cached {
                Some(client) => Ok(client),
                None => pushes::open(endpoint).await,
            }
        };
        let subscriber = open(&mut self.subscribers, to).await;
        let publisher = open(&mut self.publishers, from).await;
        let (subscriber, publisher) = match (subscriber, publisher) {
            (Ok(subscriber), Ok(publisher)) => (subscriber, publisher),
            (Err(failure), _) | (_, Err(failure)) => {
                log.conn_error = Some(failure.to_string());
                return (log, None);
            }
        };
        let mut pair = ConnPair { subscriber, publisher, in_flight: 0 };
        let channel = setup.channel.as_bytes();
        let primers = PRIMERS.0 + self.rng.below(PRIMERS.1);
        let payload = format!("round {} of {}", setup.number, self.id);
        let result = async {
            pair.drain_stale().await?;
            if setup.kind == Kind::Primed {
                let batch = encode(&[b"PUBLISH", channel, b"primer"]).repeat(primers);
                pair.publisher.send(&batch).await.map_err(|failure| failure.to_string())?;
                pair.in_flight = primers;
            }
            pair.subscribe(channel, &mut log).await?;
            pair.publish(channel, payload.as_bytes(), self.options.is_fleet, setup, &mut log).await
        };
        let result: Result<(), String> = result.await;
        log.conn_error = result.err();
        if log.conn_error.is_some() {
            return (log, None);
        }
        // From here on, only a duplicate delivery can change the verdict.
        let is_usable = pair.unsubscribe(channel, payload.as_bytes(), &mut log).await.is_ok();
        (log, is_usable.then_some(pair))
    }
}

impl ConnPair {
    /// Discards input left over from earlier rounds.
    async fn drain_stale(&mut self) -> Result<(), String> {
        loop {
            let event = next_event(&mut self.subscriber, Duration::ZERO).await;
            match event.map_err(|failure| failure.to_string())? {
                PubSubEvent::Nothing => return Ok(()),
                PubSubEvent::Closed => return Err("the subscriber was cut off before".into()),
                PubSubEvent::Message { .. }
                | PubSubEvent::Confirmed { .. }
                | PubSubEvent::Lost(_)
                | PubSubEvent::Reply(_) => {}
            }
        }
    }

    async fn subscribe(&mut self, channel: &[u8], log: &mut RoundLog) -> Result<(), String> {
        let start = Instant::now();
        let line = encode(&[b"SUBSCRIBE", channel]);
        self.subscriber.send(&line).await.map_err(|failure| failure.to_string())?;
        loop {
            let remaining = CONFIRM_TIMEOUT.saturating_sub(start.elapsed());
            let event = next_event(&mut self.subscriber, remaining).await;
            match event.map_err(|failure| failure.to_string())? {
                PubSubEvent::Confirmed { kind, channel: name }
                    if kind == "subscribe" && name == channel =>
                {
                    log.confirmed = Some(start.elapsed());
                    return Ok(());
                }
                PubSubEvent::Lost(loss) => log.losses.push(loss),
                PubSubEvent::Reply(reply) => return Err(format!("SUBSCRIBE gave {reply}")),
                PubSubEvent::Closed => return Err("the subscriber was cut off".into()),
                // Leaving `confirmed` unset classifies the round as stuck.
                PubSubEvent::Nothing => return Ok(()),
                PubSubEvent::Message { .. } | PubSubEvent::Confirmed { .. } => {}
            }
        }
    }

    /// Publishes and waits for the message and for the reply.
    async fn publish(
        &mut self,
        channel: &[u8],
        payload: &[u8],
        is_fleet: bool,
        setup: &RoundSetup,
        log: &mut RoundLog,
    ) -> Result<(), String> {
        if log.confirmed.is_none() {
            return Ok(());
        }
        let start = Instant::now();
        let line = encode(&[b"PUBLISH", channel, payload]);
        self.publisher.send(&line).await.map_err(|failure| failure.to_string())?;
        self.in_flight += 1;
        while log.arrived.is_none() || self.in_flight > 0 {
            let has_loss = log.has_loss_from(&setup.publisher_id);
            let max_wait = if is_fleet && !has_loss { LOSS_TIMEOUT } else { MESSAGE_TIMEOUT };
            let remaining = max_wait.saturating_sub(start.elapsed());
            if remaining.is_zero() {
                break;
            }
            tokio::select! {
                event = next_event(&mut self.subscriber, remaining) => {
                    match event.map_err(|failure| failure.to_string())? {
                        PubSubEvent::Message { payload: received, .. } if received == payload => {
                            log.arrived.get_or_insert(start.elapsed());
                            log.deliveries += 1;
                        }
                        PubSubEvent::Lost(loss) => log.losses.push(loss),
                        PubSubEvent::Closed => return Err("the subscriber was cut off".into()),
                        PubSubEvent::Reply(_) | PubSubEvent::Message { .. } | PubSubEvent::Confirmed { .. } | PubSubEvent::Nothing => {}
                    }
                }
                answer = next_event(&mut self.publisher, remaining), if self.in_flight > 0 => {
                    match answer.map_err(|failure| failure.to_string())? {
                        PubSubEvent::Reply(Reply::Integer(_)) => self.in_flight -= 1,
                        PubSubEvent::Reply(reply) => return Err(format!("PUBLISH gave {reply}")),
                        PubSubEvent::Closed => return Err("the publisher was cut off".into()),
                        PubSubEvent::Message { .. } | PubSubEvent::Confirmed { .. } | PubSubEvent::Lost(_) | PubSubEvent::Nothing => {}
                    }
                }
            }
            log.is_published = self.in_flight == 0;
        }
        Ok(())
    }

    /// Unsubscribes, and counts duplicate deliveries until that is confirmed.
    async fn unsubscribe(
        &mut self,
        channel: &[u8],
        payload: &[u8],
        log: &mut RoundLog,
    ) -> Result<(), String> {
        let start = Instant::now();
        let line = encode(&[b"UNSUBSCRIBE", channel]);
        self.subscriber.send(&line).await.map_err(|failure| failure.to_string())?;
        loop {
            let remaining = MESSAGE_TIMEOUT.saturating_sub(start.elapsed());
            let event = next_event(&mut self.subscriber, remaining).await;
            match event.map_err(|failure| failure.to_string())? {
                PubSubEvent::Confirmed { kind, .. } if kind == "unsubscribe" => return Ok(()),
                PubSubEvent::Message { payload: received, .. } if received == payload => {
                    // A first delivery this late still counts as a miss.
                    log.deliveries += usize::from(log.arrived.is_some());
                }
                PubSubEvent::Lost(loss) => log.losses.push(loss),
                PubSubEvent::Closed => return Err("the subscriber was cut off".into()),
                PubSubEvent::Nothing => return Err("UNSUBSCRIBE was not confirmed".into()),
                PubSubEvent::Reply(_)
                | PubSubEvent::Message { .. }
                | PubSubEvent::Confirmed { .. } => {}
            }
        }
    }
}
