//! The settings of the Redis port: the `[resp]` table.
//!
//! By default, the port listens on loopback only.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_net::pubsub::QueueLimits;
use quorate_net::transport::Tls;
use serde::{Deserialize, Serialize};

pub use crate::node::config::Password;

/// `[resp]`: the port for Redis clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Config {
    /// Whether the port is opened. Default true.
    pub enabled: bool,
    /// The TCP address. Default `127.0.0.1:6379`; port 0 picks a free port. An address reachable
    /// from other machines requires a password or client certificates.
    pub listen: SocketAddr,
    /// The password of the `default` user. Default none: every client is logged in as that user.
    /// Prefer `password_file`.
    pub password: Option<Password>,
    /// A file with the password, trimmed of whitespace. Overrides `password`. Default none.
    pub password_file: Option<PathBuf>,
    /// Maximum number of connected clients; further clients get
    /// `ERR max number of clients reached`. Default 10,000. Reduced, with a warning, to fit the
    /// open-file limit. Higher values use more memory and file descriptors.
    pub clients_max: usize,
    /// Maximum size of an argument; a larger one closes the connection with an error. Default 16
    /// MiB, like `cluster.value_max`, which applies regardless. Higher values let a client use more
    /// memory.
    pub bulk_max: ByteSize,
    /// Maximum number of arguments per request; more close the connection with an error. Default
    /// 1,048,576. Higher values let a client use more memory.
    pub arguments_max: usize,
    /// Maximum size of a request, counting 32 bytes of overhead per argument; a larger one closes
    /// the connection with an error. Default 64 MiB. Higher values let a client use more memory.
    pub request_max: ByteSize,
    /// Maximum number of pipelined commands per batch. Default 1,024. Higher values speed up very
    /// long pipelines but produce larger log entries.
    pub pipeline_requests_max: usize,
    /// Maximum bytes of pipelined commands per batch; a larger command is still accepted. Default 1
    /// MiB. See `pipeline_requests_max` for the trade-off.
    pub pipeline_bytes_max: ByteSize,
    /// Maximum number of commands in a transaction; more make EXEC fail. Default 65,536. Higher
    /// values let a client use more memory and delay other clients for longer.
    pub transaction_requests_max: usize,
    /// Maximum total size of a transaction; more makes EXEC fail. Default 16 MiB. Must fit in
    /// `transport.frame_max.append`. See `transaction_requests_max` for the trade-off.
    pub transaction_bytes_max: ByteSize,
    /// Maximum size of a reply; a larger one becomes an error. EXEC's array counts as one reply,
    /// and keeps the elements that fit. Default 256 MiB. Higher values let a client use more
    /// memory.
    pub output_max: ByteSize,
    /// Maximum size of the requests that wait while their client reads no replies, counting 64
    /// bytes of overhead per argument. Later commands get an error, and the connection closes.
    /// Default 256 MiB. A client can use twice this much memory, because replies wait too.
    pub backlog_max: ByteSize,
    /// Maximum bytes of messages queued for a subscriber, plus about 128 KiB in flight to its
    /// socket. Beyond that the client is disconnected, or loses messages if it chose so with
    /// `QUORATE.SUBSCRIBER`. Default 32 MiB, as in Redis. Higher values tolerate larger bursts but
    /// use more memory.
    pub output_pubsub_hard_max: ByteSize,
    /// Soft limit on a subscriber's backlog, enforced once it is exceeded for
    /// `output_pubsub_soft_time`. Default 8 MiB, as in Redis. Higher values let a lagging
    /// subscriber hold more memory.
    pub output_pubsub_soft_max: ByteSize,
    /// How long a subscriber may stay above `output_pubsub_soft_max`. Default 60 s, as in Redis.
    #[serde(with = "quorate_base::time::duration_text")]
    pub output_pubsub_soft_time: Duration,
    /// Idle timeout for clients that are neither subscribed nor blocked. Default 0 s (disabled), as
    /// in Redis. If higher, vanished clients hold their slots for longer; if lower, quiet clients
    /// must reconnect.
    #[serde(with = "quorate_base::time::duration_text")]
    pub timeout_idle: Duration,
    /// Idle time before TCP keep-alive probes start. A client that does not answer for as long
    /// again is dropped, even if subscribed or blocked. Default 300 s, as in Redis; 0 s disables
    /// probes. Rounded up to seconds, at most 32,767. If higher, a vanished client keeps its slot
    /// and bound data for longer; if lower, more probes are sent.
    #[serde(with = "quorate_base::time::duration_text")]
    pub tcp_keepalive: Duration,
    /// How long a client may leave pending replies unread once it has sent its pipeline. Default 60
    /// s. If higher, a hung client holds memory for longer; if lower, slow networks cause
    /// disconnects.
    #[serde(with = "quorate_base::time::duration_text")]
    pub timeout_write: Duration,
    /// The address that SENTINEL and CLUSTER report for this listener. Port 0 means the port of
    /// `listen`. Other nodes report the address only if they can reach it. Defaults to `listen`, or
    /// to the node's cluster IP if `listen` is a wildcard.
    pub advertise: Option<SocketAddr>,
    /// The only master name that SENTINEL accepts. Default none: any name is accepted.
    pub master_name: Option<String>,
    /// Whether the nodes present themselves as a Redis Cluster, so that clients use all of them.
    /// Default false: each node appears standalone. Use the same value on all nodes.
    pub cluster: bool,
    /// The TLS files. If set, the TCP port rejects plaintext clients. Default none.
    pub tls: Option<Tls>,
    /// The host name that SENTINEL and CLUSTER report instead of this node's IP address, so that
    /// certificates verify. Default none.
    pub advertise_host: Option<String>,
    /// The path of a unix socket to serve in addition to the TCP port, without TLS. Default none.
    pub unix_socket: Option<PathBuf>,
    /// The permissions of the unix socket. Default `0o600`: owner only.
    pub unix_socket_mode: u32,
}

impl Config {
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
            backlog_max: ByteSize::mib(256),
            output_pubsub_hard_max: ByteSize::mib(32),
            output_pubsub_soft_max: ByteSize::mib(8),
            output_pubsub_soft_time: Duration::from_secs(60),
            timeout_idle: Duration::ZERO,
            tcp_keepalive: Duration::from_secs(300),
            timeout_write: Duration::from_secs(60),
            advertise: None,
            master_name: None,
            cluster: false,
            tls: None,
            advertise_host: None,
            unix_socket: None,
            unix_socket_mode: 0o600,
        }
    }
}
