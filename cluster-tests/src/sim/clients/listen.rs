//! Records the messages and session events that a simulated process receives.
//!
//! Each delivery is in the history before the next one is received.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::Node;
use quorate::node::Event;
use quorate::pubsub::{Cause, Delivery, Kind, Subscriber};
use tokio::time::{Instant, timeout_at};

use super::super::setup::{Workload, odds};
use super::context::ClientCtx;
use crate::check::history::{Line, LossCause, ProcessEvent};
use crate::harness::rng::Rng;

/// Listens until the process ends.
pub(super) async fn run(
    node: Node,
    ctx: ClientCtx,
    machine: u8,
    leaving: Arc<AtomicBool>,
    mut rng: Rng,
) {
    node.ready().await;
    while !leaving.load(Ordering::Relaxed) {
        let mut listener = Listener {
            subscriber: node.subscriber(),
            number: ctx.next_client(),
            node: machine,
            ctx: ctx.clone(),
        };
        let channels = [0, 1].map(|_| ctx.pick_key(Workload::PubSub, &mut rng));
        let channels: std::collections::BTreeSet<_> = channels.into();
        for channel in &channels {
            if listener.subscribe(channel).await.is_none() {
                return;
            }
        }
        // Half of the subscriptions last for the rest of the run.
        let lifetime_ms =
            if odds(&mut rng, 50) { 3_600_000 } else { 500 + rng.below(6_000) as u64 };
        let until = Instant::now() + Duration::from_millis(lifetime_ms);
        if listener.listen(until).await.is_none() {
            return;
        }
        for channel in &channels {
            listener.unsubscribe(channel);
        }
    }
}

struct Listener {
    subscriber: Subscriber,
    number: u32,
    node: u8,
    ctx: ClientCtx,
}

impl Listener {
    async fn subscribe(&mut self, channel: &str) -> Option<()> {
        let invoked = self.ctx.stamp();
        let subscription = self.subscriber.subscribe(Kind::Channel, channel.as_bytes()).ok()?;
        subscription.in_effect().await;
        self.ctx.record(Line::Subscribed {
            invoked,
            at: self.ctx.stamp(),
            node: self.node,
            subscriber: self.number,
            channel: channel.to_owned(),
        });
        Some(())
    }

    /// Records deliveries until `until`. Returns `None` if the subscriber is closed.
    async fn listen(&mut self, until: Instant) -> Option<()> {
        loop {
            match timeout_at(until, self.subscriber.receive()).await {
                Ok(Ok(delivery)) => self.record(delivery),
                Ok(Err(_)) => return None,
                Err(_) => return Some(()),
            }
        }
    }

    fn unsubscribe(&mut self, channel: &str) {
        let invoked = self.ctx.stamp();
        let _was_subscribed = self.subscriber.unsubscribe(Kind::Channel, channel.as_bytes());
        while let Ok(Some(delivery)) = self.subscriber.try_receive() {
            self.record(delivery);
        }
        self.ctx.record(Line::Unsubscribed {
            invoked,
            at: self.ctx.stamp(),
            node: self.node,
            subscriber: self.number,
            channel: channel.to_owned(),
        });
    }

    fn record(&self, delivery: Delivery) {
        let (at, node, subscriber) = (self.ctx.stamp(), self.node, self.number);
        match delivery {
            Delivery::Message(message) => {
                let text = String::from_utf8_lossy(&message.payload).into_owned();
                let channel = String::from_utf8_lossy(&message.channel).into_owned();
                let mut words = text.split(' ').map(|word| word.parse::<u64>().ok());
                let (publisher, number) = (words.next().flatten(), words.next().flatten());
                let publisher = publisher.and_then(|number| u32::try_from(number).ok());
                if let (Some(publisher), Some(number)) = (publisher, number) {
                    self.ctx.record(Line::Heard {
                        at,
                        node,
                        subscriber,
                        channel,
                        publisher,
                        number,
                    });
                } else {
                    self.ctx.report(format!("a message on {channel} that nobody sent: {text}"));
                }
            }
            Delivery::Lost(lost) => {
                let cause = match lost.cause {
                    Cause::Slow => LossCause::Slow,
                    Cause::Link { publisher } => {
                        self.ctx.machine(publisher).map_or(LossCause::Links, LossCause::Link)
                    }
                    Cause::Links => LossCause::Links,
                    Cause::Keyspace => LossCause::Keyspace,
                };
                let count = lost.count;
                self.ctx.record(Line::Lost { at, node, subscriber, cause, count });
            }
        }
    }
}

/// Records when the node's session is lost or renewed.
pub(super) async fn record_events(node: Node, ctx: ClientCtx, machine: u8) {
    let mut events = node.events();
    while let Some(event) = events.next().await {
        let what = match event {
            Event::SessionLost { .. } => ProcessEvent::SessionEnded,
            Event::SessionRenewed { .. } => ProcessEvent::SessionRenewed,
            Event::LeaderChanged { .. }
            | Event::Halted
            | Event::Resumed
            | Event::BoundTaken { .. }
            | Event::NotificationsLost { .. }
            | Event::Missed { .. } => continue,
        };
        ctx.record(Line::Process { at: ctx.stamp(), node: machine, what });
    }
}
