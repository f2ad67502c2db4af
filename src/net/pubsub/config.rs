//! The settings of pub/sub on this node.

use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

/// Pub/sub limits and timeouts of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Config {
    /// Maximum size of a message's channel name plus payload. Default 16 MiB. A higher value lets a
    /// message use more memory on every node, and must fit the transport's `frame_max.publish` with
    /// some overhead. Larger messages are rejected.
    pub message_max: ByteSize,
    /// Maximum length of a channel name or pattern. Default 8 KiB, capped at 512 KiB. A higher
    /// value lets a client use more memory and CPU: a pathological pattern takes a few milliseconds
    /// per 8 KiB channel name, growing quadratically with the length. Longer names are rejected.
    pub name_max: ByteSize,
    /// Maximum number of subscriptions per subscriber, which bounds its memory. Default 65,536.
    pub subscriptions_per_subscriber_max: usize,
    /// Maximum number of subscriptions on this node, and separately of responders. Default
    /// 1,048,576. A higher value allows more memory use.
    pub subscriptions_max: usize,
    /// Default queue limits of a subscriber. A port may override them.
    pub subscriber: QueueLimits,
    /// Maximum bytes queued for one peer. Default 32 MiB. Further messages are dropped and counted
    /// in the peer stream's report. A higher value lets a slow or unreachable peer tie up more
    /// memory. Sent messages that the peer has not confirmed may take as much again.
    pub outbox_max: ByteSize,
    /// Maximum number of this node's requests in flight. Default 65,536. Further requests are
    /// rejected. A higher value uses more memory when responders are slow.
    pub requests_max: usize,
    /// Maximum total size of the requests in flight. Default 64 MiB. A lone request may exceed it.
    pub requests_bytes_max: ByteSize,
    /// Maximum number of unanswered requests per responder. Default 4,096. Further requests are
    /// rejected as busy. With a higher value, a slow responder uses more memory and adds more
    /// delay.
    pub responder_requests_max: usize,
    /// Maximum total size of a responder's unanswered requests. Default 32 MiB. A lone request may
    /// exceed it.
    pub responder_bytes_max: ByteSize,
    /// A publishing node is told to stop sending a channel (a prune) after this many of its
    /// messages found no subscriber here. Default 8; 0 disables pruning. A higher value wastes more
    /// traffic. A lower value also prunes rarely used channels, which costs one message each and a
    /// round trip on the next subscribe.
    pub prune_after: u32,
    /// Maximum number of prunes, one per channel and peer, in each direction. Default 65,536. Each
    /// takes up to about 200 bytes plus the name, and more prunes lengthen the pause on a
    /// reconnect. Channels beyond the limit are sent even if unwanted.
    pub prunes_max: usize,
    /// Maximum total size of the pruned channel names, in each direction. Default 16 MiB.
    pub prunes_bytes_max: ByteSize,
    /// Timeout for a peer to confirm that it has resumed a pruned channel (a graft), after which
    /// its stream is dropped. Default 5 s; detection may take twice that. A higher value lets a
    /// hung node block subscribers longer. A lower value drops streams and messages on a slow
    /// network.
    #[serde(with = "quorate_base::time::duration_text")]
    pub graft_timeout: Duration,
    /// How long a publish or query waits for a connected peer's count. Default 5 s. The wait also
    /// ends when the link breaks or hits `transport.idle_timeout`. With a higher value, a hung peer
    /// delays publishers longer before it is skipped. A lower value leaves busy peers out of the
    /// count.
    #[serde(with = "quorate_base::time::duration_text")]
    pub count_timeout: Duration,
    /// Maximum time a causal subscriber's message is held while this node's state catches up.
    /// Default 1 s. A higher value delays messages longer on a lagging node. A lower value delivers
    /// more messages early, marked as ahead.
    #[serde(with = "quorate_base::time::duration_text")]
    pub causal_wait_max: Duration,
    /// How long a joining node waits for a member's peer stream. Default 5 s. A higher value lets a
    /// hung member delay startup longer. A lower value fails startup on a slow network.
    #[serde(with = "quorate_base::time::duration_text")]
    pub attach_timeout: Duration,
    /// Initial delay before redialling a broken peer stream, doubled on each failure. Default 20
    /// ms. A higher value queues more messages meanwhile. A lower value dials dead peers more
    /// often.
    #[serde(with = "quorate_base::time::duration_text")]
    pub redial_min: Duration,
    /// Maximum delay between redials. Default 1 s. A higher value notices a recovered link later. A
    /// lower value dials dead peers more often.
    #[serde(with = "quorate_base::time::duration_text")]
    pub redial_max: Duration,
}

/// Hard cap on `name_max`, so that lists of names always fit in frames.
pub(super) const NAME_MAX_CAP: u64 = 512 * 1024;
/// All light nodes of a gateway together may use this many times the limits of one node.
pub(super) const GATEWAY_FACTOR: usize = 8;

impl Config {
    pub(super) fn name_limit(&self) -> u64 {
        self.name_max.as_u64().min(NAME_MAX_CAP)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            message_max: ByteSize::mib(16),
            name_max: ByteSize::kib(8),
            subscriptions_per_subscriber_max: 65_536,
            subscriptions_max: 1_048_576,
            subscriber: QueueLimits::default(),
            outbox_max: ByteSize::mib(32),
            requests_max: 65_536,
            requests_bytes_max: ByteSize::mib(64),
            responder_requests_max: 4_096,
            responder_bytes_max: ByteSize::mib(32),
            prune_after: 8,
            prunes_max: 65_536,
            prunes_bytes_max: ByteSize::mib(16),
            graft_timeout: Duration::from_secs(5),
            count_timeout: Duration::from_secs(5),
            causal_wait_max: Duration::from_secs(1),
            attach_timeout: Duration::from_secs(5),
            redial_min: Duration::from_millis(20),
            redial_max: Duration::from_secs(1),
        }
    }
}

/// How a subscription's messages are handled when the subscriber falls behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Policy {
    /// Drop nothing. At its limits the subscriber fails with
    /// [`Error::Overflow`](super::Error::Overflow), just as Redis disconnects a slow client.
    #[default]
    Disconnect,
    /// Drop the oldest messages at the hard limit and report them as
    /// [`Cause::Slow`](super::Cause::Slow). The subscriber is never disconnected.
    #[serde(rename = "oldest")]
    DropOldest,
    /// Keep only the newest queued message of each channel, at the newest one's position.
    /// [`Message::replaced`](super::Message::replaced) counts the messages it replaced. At the hard
    /// limit this behaves like [`Policy::DropOldest`].
    #[serde(rename = "latest")]
    LatestOnly,
}

/// Limits on a subscriber's queue, modelled on Redis'
/// `client-output-buffer-limit pubsub 32mb 8mb 60`.
///
/// A message counts as its channel, its payload and about 150 bytes of overhead. Every subscriber
/// may hold up to `hard`, but a payload queued for several of them is stored once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct QueueLimits {
    /// Maximum queue size. Default 32 MiB. Above it, the oldest droppable messages are dropped, or
    /// else the subscriber is disconnected; see [`Policy`]. A higher value lets a slow client use
    /// more memory. With a lower value, bursts disconnect clients that would have caught up.
    pub hard: ByteSize,
    /// The subscriber is disconnected if its undroppable messages exceed this size for longer than
    /// `soft_time`. Default 8 MiB. A value of at least `hard` disables the limit.
    pub soft: ByteSize,
    /// How long a subscriber may stay above `soft`. Default 60 s.
    #[serde(with = "quorate_base::time::duration_text")]
    pub soft_time: Duration,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self { hard: ByteSize::mib(32), soft: ByteSize::mib(8), soft_time: Duration::from_secs(60) }
    }
}
