//! Background clients that continuously subscribe, unsubscribe and publish.
//!
//! A channel reservation is released only once UNSUBSCRIBE is confirmed or the connection is gone.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::run_state::{RunState, busy_channel};
use super::sequence::OrderCheck;
use crate::harness::client::{Client, encode};
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::pace::Pace;
use crate::harness::pushes::{self, PubSubEvent, next_event};
use crate::harness::rng::Rng;

const RECONNECT_DELAY: Duration = Duration::from_millis(10);
/// Number of subscriptions across all listeners.
const SUBSCRIPTIONS_MAX: usize = 2_000;
/// A publisher skips ticks while more requests than this are in flight.
const IN_FLIGHT_MAX: usize = 2_000;
/// Appended to the publisher name and number in each payload.
const PADDING: &str = "................................................................";

#[derive(Debug, Default)]
pub(super) struct ChurnStats {
    pub(super) subscribed: u64,
    pub(super) unsubscribed: u64,
    pub(super) published: u64,
    pub(super) received: u64,
    pub(super) losses: u64,
    pub(super) violations: Vec<String>,
}

impl ChurnStats {
    pub(super) fn merge(&mut self, other: Self) {
        self.subscribed += other.subscribed;
        self.unsubscribed += other.unsubscribed;
        self.published += other.published;
        self.received += other.received;
        self.losses += other.losses;
        self.violations.extend(other.violations);
    }
}

#[derive(Debug)]
pub(super) struct ChurnClient {
    pub(super) id: usize,
    pub(super) endpoints: watch::Receiver<Vec<Endpoint>>,
    pub(super) state: Arc<RunState>,
    pub(super) rng: Rng,
    /// Commands per second.
    pub(super) rate: f64,
    /// Number of clients with the same role.
    pub(super) client_count: usize,
}

impl ChurnClient {
    /// Connects to a node chosen by client ID, which spreads the clients evenly.
    async fn connect(&mut self) -> Outcome<(Endpoint, Client)> {
        let endpoints = self.endpoints.borrow().clone();
        let index = self.id.checked_rem(endpoints.len()).unwrap_or_default();
        let endpoint = endpoints.get(index).cloned();
        let opened = match endpoint {
            Some(endpoint) => pushes::open(&endpoint).await.map(|client| (endpoint, client)),
            None => Err(Failure::new("no endpoint")),
        };
        if opened.is_err() {
            sleep(RECONNECT_DELAY).await;
        }
        opened
    }

    /// Subscribes and unsubscribes until the end.
    pub(super) async fn listen(mut self) -> ChurnStats {
        let mut stats = ChurnStats::default();
        while !self.state.is_over() {
            let Ok((endpoint, client)) = self.connect().await else { continue };
            let mut listener = Listener {
                client,
                slot: endpoint.slot,
                subscribed: VecDeque::new(),
                unsubscribing: VecDeque::new(),
                order_check: OrderCheck::default(),
            };
            // An error only means that the connection ended; reconnect.
            let _result = self.listen_at(&mut listener, &mut stats).await;
            for channel in listener.subscribed.into_iter().chain(listener.unsubscribing) {
                self.state.release((endpoint.slot, channel));
            }
            stats.received += listener.order_check.received;
            let slot = endpoint.slot;
            let broken = listener.order_check.violations.iter().take(3);
            stats.violations.extend(broken.map(|text| format!("a listener at n{slot}: {text}")));
        }
        stats
    }

    async fn listen_at(&mut self, listener: &mut Listener, stats: &mut ChurnStats) -> Outcome {
        let mut pace = Pace::new(self.rate);
        let subscribed_max = SUBSCRIPTIONS_MAX / self.client_count.max(1);
        while !self.state.is_over() {
            tokio::select! {
                due = pace.due() => {
                    let mut batch = Vec::new();
                    for _ in 0..due {
                        let Some(channel) = self.state.reserve(listener.slot, &mut self.rng) else { continue };
                        listener.subscribed.push_back(channel);
                        batch.extend(encode(&[b"SUBSCRIBE", busy_channel(channel).as_bytes()]));
                    }
                    while listener.subscribed.len() > subscribed_max {
                        let Some(channel) = listener.subscribed.pop_front() else { break };
                        listener.unsubscribing.push_back(channel);
                        batch.extend(encode(&[b"UNSUBSCRIBE", busy_channel(channel).as_bytes()]));
                    }
                    listener.client.send(&batch).await?;
                }
                event = next_event(&mut listener.client, Duration::from_secs(1)) => match event? {
                    PubSubEvent::Message { payload, .. } => {
                        let unpadded = payload.strip_suffix(PADDING.as_bytes());
                        listener.order_check.on_message(unpadded.unwrap_or_default());
                    }
                    PubSubEvent::Confirmed { kind, .. } if kind == "subscribe" => stats.subscribed += 1,
                    PubSubEvent::Confirmed { .. } => {
                        stats.unsubscribed += 1;
                        if let Some(channel) = listener.unsubscribing.pop_front() {
                            self.state.release((listener.slot, channel));
                        }
                    }
                    PubSubEvent::Lost(_) => stats.losses += 1,
                    PubSubEvent::Reply(reply) => return Err(Failure::new(reply.to_string())),
                    PubSubEvent::Closed => return Err(Failure::new("closed")),
                    PubSubEvent::Nothing => {}
                }
            }
        }
        Ok(())
    }

    /// Publishes until the end.
    pub(super) async fn publish(mut self) -> ChurnStats {
        let mut stats = ChurnStats::default();
        let mut connections = 0_usize;
        while !self.state.is_over() {
            let Ok((_, mut client)) = self.connect().await else { continue };
            connections += 1;
            let name = format!("p{}.{connections}", self.id);
            // An error only means that the connection ended; reconnect.
            let _result = self.publish_at(&mut client, &name, &mut stats).await;
        }
        stats
    }

    async fn publish_at(
        &mut self,
        client: &mut Client,
        name: &str,
        stats: &mut ChurnStats,
    ) -> Outcome {
        let mut pace = Pace::new(self.rate);
        let (mut in_flight, mut number) = (0_usize, 0_u64);
        while !self.state.is_over() {
            tokio::select! {
                due = pace.due() => {
                    if in_flight > IN_FLIGHT_MAX {
                        continue;
                    }
                    let mut batch = Vec::new();
                    for _ in 0..due {
                        number += 1;
                        let channel = busy_channel(self.state.pick_channel(&mut self.rng));
                        let payload = format!("{name}:{number}{PADDING}");
                        batch.extend(encode(&[b"PUBLISH", channel.as_bytes(), payload.as_bytes()]));
                    }
                    in_flight += due;
                    client.send(&batch).await?;
                }
                event = next_event(client, Duration::from_secs(1)) => match event? {
                    PubSubEvent::Reply(reply) if reply.integer().is_some() => {
                        in_flight = in_flight.saturating_sub(1);
                        stats.published += 1;
                    }
                    PubSubEvent::Reply(reply) => return Err(Failure::new(reply.to_string())),
                    PubSubEvent::Closed => return Err(Failure::new("closed")),
                    PubSubEvent::Message { .. } | PubSubEvent::Confirmed { .. } | PubSubEvent::Lost(_) | PubSubEvent::Nothing => {}
                }
            }
        }
        Ok(())
    }
}

struct Listener {
    client: Client,
    slot: usize,
    /// Oldest first.
    subscribed: VecDeque<usize>,
    /// Channels whose UNSUBSCRIBE is unconfirmed, in request order.
    unsubscribing: VecDeque<usize>,
    order_check: OrderCheck,
}
