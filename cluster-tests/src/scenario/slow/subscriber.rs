//! The subscriber that reads nothing, as a client of the Redis port.
//!
//! Owns: its connection, how it is found out that it was cut off, what it reads in the end. Does not own: the load. Invariant: from its
//! first message on, by which later gaps are known, not one byte is read until it is told to wake.

use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::CHANNEL;
use super::load::number_of;
use crate::harness::client::{Client, encode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::Node;
use crate::harness::pushes::{PubSubEvent, next_event, subscribe};
use crate::harness::sequence::SequenceCheck;

/// Between two looks whether it is still connected.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long anything may take.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How much the system holds for one that does not read, so that the node notices soon.
const RECEIVE_BUFFER: u32 = 64 * 1024;
/// The counter of clients that were cut off, in INFO.
const DISCONNECTS_FIELD: &str = "client_output_buffer_limit_disconnections:";

/// A slow one that was cut off.
#[derive(Debug, Clone, Copy)]
pub(super) struct Eviction {
    /// How long after its subscription.
    pub(super) after: Duration,
    /// How many messages it read afterwards until the end of its connection.
    pub(super) drained: u64,
}

/// A slow one.
#[derive(Debug)]
pub(super) struct SlowSubscriber {
    client: Client,
    id: i64,
    since: Instant,
    check: SequenceCheck,
}

/// What a slow one was told when it read again.
#[derive(Debug)]
pub(super) struct WakeReport {
    pub(super) check: SequenceCheck,
    loss_notices: usize,
}

impl fmt::Display for WakeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SequenceCheck { received, reported_lost, violations, .. } = &self.check;
        write!(
            f,
            "received {received} and was told of {reported_lost} lost in {} pushes: ",
            self.loss_notices
        )?;
        write!(f, "together {}, {} faults", self.check.total(), violations.len())
    }
}

impl SlowSubscriber {
    /// Subscribes and falls asleep; `is_lossy` takes the policy that drops the oldest messages.
    pub(super) async fn start(node: &Node, is_lossy: bool) -> Outcome<Self> {
        let mut client = Client::connect_with_buffer(node.resp, RECEIVE_BUFFER).await?;
        let id = client.ask("CLIENT ID").await?.integer();
        let id = id.ok_or_else(|| Failure::new("CLIENT ID gives no number"))?;
        let mut lines = vec!["HELLO 3"];
        lines.extend(is_lossy.then_some("QUORATE.SUBSCRIBER POLICY oldest"));
        for line in lines {
            if let Some(text) = client.ask(line).await?.error_text() {
                return Err(Failure::new(format!("{line}: {text}")));
            }
        }
        // The number of the first message does not matter: only gaps after it do.
        let mut check = SequenceCheck::new(u64::MAX - 1);
        let mut first = Vec::new();
        subscribe(&mut client, CHANNEL, |event| first.push(event)).await?;
        for event in first {
            record_event(&mut check, event)?;
        }
        while check.last().is_none() {
            match next_event(&mut client, MESSAGE_TIMEOUT).await? {
                PubSubEvent::Nothing | PubSubEvent::Closed => {
                    return Err(Failure::new("it hears nothing"));
                }
                event @ (PubSubEvent::Message { .. }
                | PubSubEvent::Confirmed { .. }
                | PubSubEvent::Lost(_)
                | PubSubEvent::Reply(_)) => record_event(&mut check, event)?,
            }
        }
        Ok(Self { client, id, since: Instant::now(), check })
    }

    /// Reads everything until the subscription has ended; `sent` is what was published up to now.
    pub(super) async fn wake(mut self, sent: u64) -> Outcome<WakeReport> {
        let mut loss_notices = 0;
        let mut is_leaving = false;
        loop {
            let event = next_event(&mut self.client, MESSAGE_TIMEOUT).await?;
            match event {
                PubSubEvent::Confirmed { kind, .. } if kind == "unsubscribe" => {
                    return Ok(WakeReport { check: self.check, loss_notices });
                }
                PubSubEvent::Closed => {
                    return Err(Failure::new("it was cut off in spite of its policy"));
                }
                PubSubEvent::Nothing => return Err(Failure::new("awake, it hears nothing")),
                PubSubEvent::Message { .. }
                | PubSubEvent::Confirmed { .. }
                | PubSubEvent::Lost(_)
                | PubSubEvent::Reply(_) => {
                    loss_notices += usize::from(matches!(event, PubSubEvent::Lost(_)));
                    record_event(&mut self.check, event)?;
                }
            }
            // It leaves when it has caught up with what was published while it slept.
            if !is_leaving && self.check.last() >= Some(sent) {
                is_leaving = true;
                self.client.send(&encode(&[b"UNSUBSCRIBE", CHANNEL])).await?;
            }
        }
    }

    /// Reads what is still on its way after it was cut off.
    async fn drain(mut self) -> Outcome<u64> {
        let mut count = 0;
        loop {
            match next_event(&mut self.client, MESSAGE_TIMEOUT).await? {
                PubSubEvent::Message { .. } => count += 1,
                PubSubEvent::Closed => return Ok(count),
                PubSubEvent::Nothing => {
                    return Err(Failure::new("it was cut off, and its connection is open"));
                }
                PubSubEvent::Confirmed { .. } | PubSubEvent::Lost(_) | PubSubEvent::Reply(_) => {}
            }
        }
    }
}

fn record_event(check: &mut SequenceCheck, event: PubSubEvent) -> Outcome {
    match event {
        PubSubEvent::Message { payload, .. } => check.received(number_of(&payload)?),
        PubSubEvent::Lost(loss) => match loss.count {
            Some(count) if loss.cause == "slow" => check.lost(count),
            _ => check.violations.push(loss.to_string()),
        },
        PubSubEvent::Confirmed { .. }
        | PubSubEvent::Reply(_)
        | PubSubEvent::Closed
        | PubSubEvent::Nothing => {}
    }
    Ok(())
}

/// Keeps a slow one at `node` until `end`: each that is cut off is followed by another. Gives those that were cut off.
pub(super) async fn replace_until(node: &Node, end: Instant) -> Outcome<Vec<Eviction>> {
    let mut control = node.client().await?;
    let mut evictions = Vec::new();
    let mut sleeper = SlowSubscriber::start(node, false).await?;
    while Instant::now() < end {
        sleep(POLL_INTERVAL).await;
        let reply = control.ask(&format!("CLIENT LIST ID {}", sleeper.id)).await?;
        let text = reply.bytes().map(String::from_utf8_lossy).unwrap_or_default();
        if text.contains(&format!("id={} ", sleeper.id)) {
            continue;
        }
        let after = sleeper.since.elapsed();
        let evicted = std::mem::replace(&mut sleeper, SlowSubscriber::start(node, false).await?);
        evictions.push(Eviction { after, drained: evicted.drain().await? });
    }
    Ok(evictions)
}

/// Tells whether a line of a node's log says that a subscriber was cut off.
pub(super) fn is_eviction_line(line: &str) -> bool {
    line.contains("subscriber is too slow")
}

/// Gives how many subscribers the node says it has cut off.
pub(super) async fn eviction_count(node: &Node) -> Outcome<Option<u64>> {
    let mut client = node.client().await?;
    let reply = client.ask("INFO stats").await?;
    let text = String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned();
    Ok(text.lines().find_map(|line| line.strip_prefix(DISCONNECTS_FIELD)?.trim().parse().ok()))
}

/// Tells whether policies can be chosen.
pub(super) async fn supports_policies(node: &Node) -> Outcome<bool> {
    let mut client = node.client().await?;
    Ok(client.ask("QUORATE.SUBSCRIBER POLICY oldest").await?.error_text().is_none())
}
