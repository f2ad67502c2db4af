//! A RESP subscriber that stops reading.
//!
//! After one message, the baseline for detecting gaps, it reads nothing until it is woken.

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

/// Interval for checking whether the subscriber is still connected.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// A small socket buffer, so that the node sees backpressure early.
const RECEIVE_BUFFER: u32 = 64 * 1024;
/// The counter of clients that were cut off, in INFO.
const DISCONNECTS_FIELD: &str = "client_output_buffer_limit_disconnections:";

/// A slow subscriber that the node disconnected.
#[derive(Debug, Clone, Copy)]
pub(super) struct Eviction {
    /// Time from subscribing until the disconnect.
    pub(super) after: Duration,
    /// Number of buffered messages read after the disconnect.
    pub(super) drained: u64,
}

#[derive(Debug)]
pub(super) struct SlowSubscriber {
    client: Client,
    id: i64,
    since: Instant,
    check: SequenceCheck,
}

/// The messages and loss notices that a slow subscriber received after waking.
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
    /// Subscribes and stops reading. `is_lossy` selects the policy that drops the oldest messages.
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

    /// Reads up to message number `sent`, then unsubscribes.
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
            if !is_leaving && self.check.last() >= Some(sent) {
                is_leaving = true;
                self.client.send(&encode(&[b"UNSUBSCRIBE", CHANNEL])).await?;
            }
        }
    }

    /// Counts the messages that are still buffered after a disconnect.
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

/// Keeps a slow subscriber on `node` until `end`, replacing each evicted one. Returns the
/// evictions.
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

/// Returns `true` if the log line reports that a subscriber was disconnected.
pub(super) fn is_eviction_line(line: &str) -> bool {
    line.contains("subscriber is too slow")
}

/// Returns the node's own count of disconnected slow subscribers.
pub(super) async fn eviction_count(node: &Node) -> Outcome<Option<u64>> {
    let mut client = node.client().await?;
    let reply = client.ask("INFO stats").await?;
    let text = String::from_utf8_lossy(reply.bytes().unwrap_or_default()).into_owned();
    Ok(text.lines().find_map(|line| line.strip_prefix(DISCONNECTS_FIELD)?.trim().parse().ok()))
}
