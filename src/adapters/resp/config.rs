//! The settings of the Redis port: the `[resp]` table.
//!
//! Invariant: by default it is open to this machine only.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

pub use crate::node::config::Password;
use crate::pubsub::QueueLimits;

/// `[resp]`: the port for Redis clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Whether the port is opened. Default true.
    pub enabled: bool,
    /// The TCP address. Default `127.0.0.1:6379`. Port 0 takes any free one. An address that other machines reach is
    /// refused without a password.
    pub listen: SocketAddr,
    /// The password of the user `default`. Default none: any client that reaches the address is that user. Better
    /// kept in a file: see `password_file`.
    pub password: Option<Password>,
    /// A file that holds the password; spaces and line ends around it are left out. Default none. Beats `password`.
    pub password_file: Option<PathBuf>,
    /// How many clients may be connected at once. Default 10,000. Where the process may not open as many files, fewer are let
    /// in, and a warning names both numbers. Raised: more memory and file descriptors. Lowered: the next one is told
    /// `ERR max number of clients reached`.
    pub clients_max: usize,
    /// The longest argument. Default 16 MiB, as `cluster.value_max`. Raised: a client can claim more memory, and a value
    /// above `cluster.value_max` is refused all the same. Lowered: longer ones end the connection with both numbers.
    pub bulk_max: ByteSize,
    /// How many arguments a request may have. Default 1,048,576. Raised: a client can claim more memory. Lowered: larger
    /// requests end the connection with both numbers.
    pub arguments_max: usize,
    /// The largest request, all its arguments together, each with 32 bytes of bookkeeping. Default 64 MiB. Raised: a
    /// client can claim more memory. Lowered: larger ones end the connection with both numbers.
    pub request_max: ByteSize,
    /// How many commands of a pipeline are given to the node at once. Default 1,024. Raised: more throughput of very
    /// long pipelines, and larger log entries. Lowered: a pipeline takes more steps.
    pub pipeline_requests_max: usize,
    /// How many bytes of a pipeline are given to the node at once; a single larger command goes alone. Default 1 MiB.
    /// Raised, lowered: as `pipeline_requests_max`.
    pub pipeline_bytes_max: ByteSize,
    /// How many commands may be queued behind MULTI. Default 65,536. Raised: a client can claim more memory, and hold up
    /// all others longer. Lowered: more commands make EXEC fail, with both numbers.
    pub transaction_requests_max: usize,
    /// How many bytes the commands queued behind MULTI may have. Default 16 MiB. Raised: as above, and
    /// `transport.frame_max.append` must hold it. Lowered: more make EXEC fail, with both numbers.
    pub transaction_bytes_max: ByteSize,
    /// How large a reply may be; EXEC's counts as one. A client that reads slowly is not read from until it catches up. Default
    /// 256 MiB. Raised: one client can claim more memory. Lowered: larger replies are an error with both numbers, and within
    /// EXEC those that fit stay.
    pub output_max: ByteSize,
    /// How many bytes of messages may wait for a subscribed client, beside about 128 KiB that are on their way to its socket.
    /// Above it the client is cut off, or by its choice messages are dropped: see `QUORATE.SUBSCRIBER`. Default 32 MiB, as
    /// in Redis. Raised: a slow subscriber holds more memory. Lowered: a burst cuts off subscribers that would have caught
    /// up.
    pub output_pubsub_hard_max: ByteSize,
    /// How many bytes of messages may wait for a subscribed client for `output_pubsub_soft_time`. Default 8 MiB, as in
    /// Redis. Raised: a subscriber that stays behind holds more memory. Lowered: it is cut off at a smaller backlog.
    pub output_pubsub_soft_max: ByteSize,
    /// See `output_pubsub_soft_max`. Default 60 s, as in Redis. Raised: a subscriber may stay behind longer. Lowered: it
    /// has less time to catch up.
    #[serde(with = "crate::time::duration_text")]
    pub output_pubsub_soft_time: Duration,
    /// How long a client may be silent; subscribed and blocked ones are left alone. Default 0 s: for ever, as in Redis.
    /// Raised: a client that vanished without a word holds its place longer. Lowered: quiet clients must connect anew.
    #[serde(with = "crate::time::duration_text")]
    pub timeout_idle: Duration,
    /// After how long without a word from a client the kernel asks whether its machine is still there; one that does not
    /// answer for as long again is dropped, also when it is subscribed or blocked. Default 300 s, as in Redis; 0 s is never.
    /// Counted in whole seconds, at most 32,767. Raised: a client whose machine vanished holds its place, and what is bound to
    /// it, longer. Lowered: more idle packets.
    #[serde(with = "crate::time::duration_text")]
    pub tcp_keepalive: Duration,
    /// How long a client may leave waiting replies unread. Default 60 s. Raised: a client that hangs holds its replies
    /// longer. Lowered: slow networks end connections.
    #[serde(with = "crate::time::duration_text")]
    pub timeout_write: Duration,
    /// The address under which clients find this listener when they ask another node for one (SENTINEL, CLUSTER). Port 0 stands for
    /// the port of `listen`. Other nodes must reach it, too, or they do not name it. Default none: `listen` or, where that is every address, the one that other nodes use.
    pub advertise: Option<SocketAddr>,
    /// The one name of a master that SENTINEL knows. Default none: any name is that of the same master.
    pub master_name: Option<String>,
    /// Whether the nodes look like a Redis Cluster, whose clients use all of them. Default false: each looks like a single
    /// Redis. Set it alike on all nodes.
    pub cluster: bool,
}

impl Config {
    /// How far a subscribed client may fall behind.
    pub(super) const fn queue_limits(&self) -> QueueLimits {
        QueueLimits {
            hard: self.output_pubsub_hard_max,
            soft: self.output_pubsub_soft_max,
            soft_time: self.output_pubsub_soft_time,
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            enabled: true,
            listen: SocketAddr::from(([127, 0, 0, 1], 6379)),
            password: None,
            password_file: None,
            clients_max: 10_000,
            bulk_max: ByteSize::mib(16),
            arguments_max: 1_048_576,
            request_max: ByteSize::mib(64),
            pipeline_requests_max: 1_024,
            pipeline_bytes_max: ByteSize::mib(1),
            transaction_requests_max: 65_536,
            transaction_bytes_max: ByteSize::mib(16),
            output_max: ByteSize::mib(256),
            output_pubsub_hard_max: ByteSize::mib(32),
            output_pubsub_soft_max: ByteSize::mib(8),
            output_pubsub_soft_time: Duration::from_secs(60),
            timeout_idle: Duration::ZERO,
            tcp_keepalive: Duration::from_secs(300),
            timeout_write: Duration::from_secs(60),
            advertise: None,
            master_name: None,
            cluster: false,
        }
    }
}
