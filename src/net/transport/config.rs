//! The settings and limits of the transport: the `[transport]` table and its defaults.
//!
//! Settings that must be equal on all nodes are in [`Identity::settings`](super::Identity).

use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use super::{Class, Error};

/// The keys of the `[transport]` table. All are per node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Config {
    /// Interval between probes of the two peers that a node monitors. Other idle links wait up to
    /// 20 times as long. Default 500 ms; must be below `idle_timeout`. A higher value reduces idle
    /// traffic but detects failures later.
    #[serde(with = "quorate_base::time::duration_text")]
    pub keep_alive: Duration,
    /// Time without a response after which a connection's streams fail. The connection itself
    /// closes after 20 times this timeout. Default 1.5 s. A higher value detects dead peers later.
    /// A lower value interrupts the traffic of peers that are only paused.
    #[serde(with = "quorate_base::time::duration_text")]
    pub idle_timeout: Duration,
    /// Timeout for a connection's handshake and hello, and for a stream's header. Default 3 s. A
    /// higher value keeps half-open attempts in memory longer. A lower value locks out slow peers.
    #[serde(with = "quorate_base::time::duration_text")]
    pub handshake_timeout: Duration,
    /// Maximum number of concurrent incoming handshakes. Default 256. A higher value lets a flood
    /// use more memory and CPU. With a lower value, a large fleet starting at once needs more
    /// retries. A joining node dials a sixteenth of this number of peers at a time. Peers that
    /// this node dials itself are counted separately, against the same limits.
    pub handshakes_max: usize,
    /// Maximum number of concurrent handshakes from one IP address. Default 64. A higher value lets
    /// one host take more of `handshakes_max`. With a lower value, many processes starting at once
    /// on one host need more retries.
    pub handshakes_per_ip_max: usize,
    /// Maximum number of incoming connections per node, above which the oldest is closed. Default
    /// 2: the current connection and the one it replaced. A higher value only costs memory. With 1,
    /// a peer that redials loses the data in flight on its previous connection.
    pub connections_per_node_max: usize,
    /// Maximum number of connected nodes. Default 4096. Further nodes are refused with an error
    /// that states the limit. A higher value allows more memory use.
    pub nodes_max: usize,
    /// Maximum number of streams a peer may have open per connection. Default 64. A higher value
    /// lets a peer use more memory. Below about 16, a peer would wait forever for a free stream.
    pub streams_max: u32,
    /// Receive window of one stream. Default 256 KiB. A higher value improves long-distance
    /// throughput but delays small messages behind large ones. When many peers send at full rate,
    /// latency stays low only if their windows together roughly fit in `socket_buffer`.
    pub stream_window: ByteSize,
    /// Receive window shared by a connection's streams. Default 16 MiB = `streams_max` × 256 KiB. A
    /// higher value lets a peer use more memory. With a lower one, unread streams can block others.
    pub connection_window: ByteSize,
    /// Maximum unacknowledged data per connection. Default 8 MiB. A higher value uses more memory
    /// per peer. A lower value reduces long-distance throughput.
    pub send_window: ByteSize,
    /// Size of a connection's send and receive buffers for datagrams, which drop the oldest when
    /// full. Default 256 KiB, at least 16 KiB. A higher value absorbs larger bursts but delivers
    /// staler data over a slow link.
    pub datagram_buffer: ByteSize,
    /// Requested size of the socket's kernel send and receive buffers. Default 1 MiB. A higher
    /// value loses fewer packets in a burst but adds delay under sustained load. A warning is
    /// logged once if the kernel clamps the size.
    pub socket_buffer: ByteSize,
    /// Maximum number of calls in flight per peer and class. Default 4096. Further calls wait. A
    /// higher value allows more memory use.
    pub calls_max: usize,
    /// Maximum total size of the requests in flight per peer and class. Default 32 MiB. Further
    /// calls wait. A higher value lets a slow peer tie up more memory.
    pub outbox_max: ByteSize,
    /// Frame size limits by class. An oversized frame ends its stream before any allocation.
    pub frame_max: FrameMax,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            keep_alive: Duration::from_millis(500),
            idle_timeout: Duration::from_millis(1_500),
            handshake_timeout: Duration::from_secs(3),
            handshakes_max: 256,
            handshakes_per_ip_max: 64,
            connections_per_node_max: 2,
            nodes_max: 4_096,
            streams_max: 64,
            stream_window: ByteSize::kib(256),
            connection_window: ByteSize::mib(16),
            send_window: ByteSize::mib(8),
            datagram_buffer: ByteSize::kib(256),
            socket_buffer: ByteSize::mib(1),
            calls_max: 4_096,
            outbox_max: ByteSize::mib(32),
            frame_max: FrameMax::default(),
        }
    }
}

impl Config {
    /// Validates the settings, individually and against each other.
    ///
    /// # Errors
    /// Returns [`Error::Fatal`] with the offending keys and values.
    pub fn check(&self) -> Result<(), Error> {
        if self.keep_alive >= self.idle_timeout {
            return Err(Error::fatal(format!(
                "keep_alive of {:?} is not below idle_timeout of {:?}",
                self.keep_alive, self.idle_timeout
            )));
        }
        let counts = [
            ("handshakes_max", self.handshakes_max, 1),
            ("handshakes_per_ip_max", self.handshakes_per_ip_max, 1),
            ("connections_per_node_max", self.connections_per_node_max, 1),
            ("nodes_max", self.nodes_max, 1),
            ("streams_max", usize::try_from(self.streams_max).unwrap_or(usize::MAX), 16),
            ("calls_max", self.calls_max, 1),
        ];
        let sizes = [
            ("stream_window", self.stream_window, ByteSize::kib(16)),
            ("connection_window", self.connection_window, self.stream_window),
            ("send_window", self.send_window, ByteSize::kib(16)),
            ("datagram_buffer", self.datagram_buffer, ByteSize::kib(16)),
        ];
        if let Some((key, count, min)) = counts.iter().find(|(_, count, min)| count < min) {
            return Err(Error::fatal(format!("{key} of {count} is below the minimum, {min}")));
        }
        if let Some((key, size, min)) = sizes.iter().find(|(_, size, min)| size < min) {
            return Err(Error::fatal(format!("{key} of {size} is below the minimum, {min}")));
        }
        let max = ByteSize::gib(1);
        let frames = Class::ALL.map(|class| (class, self.frame_max.configured(class)));
        if let Some((class, size)) = frames.iter().find(|(_, size)| *size > max) {
            return Err(Error::fatal(format!("frame_max.{class} of {size} exceeds {max}")));
        }
        Ok(())
    }
}

/// Maximum frame size of each class, excluding the length prefix. A higher limit lets a peer use
/// more memory per stream. An oversized frame is rejected with its size and the limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FrameMax {
    /// Gossip messages. Default 128 KiB; gossip never produces a message above 64 KiB.
    pub gossip: ByteSize,
    /// Votes, read indices, bootstrap and other small calls. Default 1 MiB.
    pub control: ByteSize,
    /// Log entries for voters. Default 32 MiB; must fit the largest value plus overhead.
    pub append: ByteSize,
    /// Snapshot chunks. Default 32 MiB. A chunk is about 1 MiB unless a single element is larger.
    pub snapshot: ByteSize,
    /// Forwarded commands and replies. Default 32 MiB; must fit the largest value plus overhead.
    pub forward: ByteSize,
    /// Published messages. Default 32 MiB; must fit the largest message plus overhead.
    pub publish: ByteSize,
    /// Entries and snapshot chunks for observers. Default 32 MiB; must fit the largest value plus
    /// overhead.
    pub follow: ByteSize,
}

impl Default for FrameMax {
    fn default() -> Self {
        Self {
            gossip: ByteSize::kib(128),
            control: ByteSize::mib(1),
            append: ByteSize::mib(32),
            snapshot: ByteSize::mib(32),
            forward: ByteSize::mib(32),
            publish: ByteSize::mib(32),
            follow: ByteSize::mib(32),
        }
    }
}

impl FrameMax {
    /// Returns the limit for `class` in bytes, capped at 1 GiB to fit the length prefix.
    #[must_use]
    pub fn of(&self, class: Class) -> usize {
        let limit = self.configured(class).as_u64().min(ByteSize::gib(1).as_u64());
        usize::try_from(limit).unwrap_or(usize::MAX)
    }

    const fn configured(&self, class: Class) -> ByteSize {
        match class {
            Class::Gossip => self.gossip,
            Class::Control => self.control,
            Class::Append => self.append,
            Class::Snapshot => self.snapshot,
            Class::Forward => self.forward,
            Class::Publish => self.publish,
            Class::Follow => self.follow,
            // Tunnel frames have a fixed size well below this limit.
            Class::Tunnel => ByteSize::kib(32),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_refused(config: &Config, words: &[&str]) {
        let error = config.check().unwrap_err().to_string();
        assert!(words.iter().all(|word| error.contains(word)), "{error}");
    }

    #[test]
    fn wrong_values_are_refused_with_key_and_numbers() {
        let good = Config::default();
        good.check().unwrap();
        let keep_alive = good.idle_timeout;
        check_refused(&Config { keep_alive, ..good.clone() }, &["keep_alive", "idle_timeout"]);
        check_refused(&Config { streams_max: 1, ..good.clone() }, &["streams_max of 1", "16"]);
        let connection_window = ByteSize::kib(64);
        let config = Config { connection_window, ..good.clone() };
        check_refused(&config, &["connection_window of 64", "256"]);
        let mut config = good;
        config.frame_max.append = ByteSize::gib(2);
        check_refused(&config, &["frame_max.append of 2"]);
    }
}
