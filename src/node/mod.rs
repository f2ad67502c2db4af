//! The assembled node: the API for programs and for the Redis and HTTP ports.
//!
//! Owns the configuration, the assembly of the lower modules, the lifecycle, the status, and the
//! split of requests into log entries and local reads. Does not know the ports. Invariant: a node
//! that cannot keep its guarantees stops, and says why.

mod assembly;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod bind;
mod bound;
mod cache;
mod claims;
mod client_queries;
pub mod config;
mod drain;
pub(crate) mod dumps;
mod error;
pub mod events;
mod features;
mod fleet;
mod gossip;
mod leave_hook;
mod lifecycle;
mod local_claims;
mod memory;
mod messages;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod meter;
mod notify;
pub(crate) mod operator;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod overview;
mod ports;
mod reads;
mod redis_endpoints;
mod report;
mod requests;
mod script_messages;
mod script_pubsub;
mod stall;
pub mod status;
mod streams;
pub(crate) mod system;
#[cfg(test)]
mod tests;
mod tunnels;
mod users;

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};

#[doc(hidden)]
pub use self::assembly::Parts;
pub(crate) use self::assembly::random;
use self::bind::Patterns;
#[doc(hidden)]
pub use self::bound::Bound;
pub use self::claims::{Claim, ClaimError, ClaimOwner, Vacant};
pub(crate) use self::client_queries::ClientQueryHandler;
pub use self::config::Config;
pub use self::error::{Error, StartError};
pub use self::events::{Event, Events};
use self::fleet::Fleet;
pub(crate) use self::fleet::Machine;
pub(crate) use self::leave_hook::LeaveHook;
use self::lifecycle::Phase;
use self::meter::Meter;
use self::overview::History;
#[doc(hidden)]
pub use self::redis_endpoints::{RedisEndpoint, RedisEndpoint as Door};
#[doc(hidden)]
pub use self::requests::{Consistency, Interrupt};
pub use self::status::Status;
use crate::command::users::UsersFile;
use crate::consensus::Consensus;
use crate::ids::NodeId;
use crate::keyspace::Flags;
use crate::membership::Membership;
use crate::pubsub::PubSub;
use crate::time::Timestamp;
use crate::transport::Transport;
use crate::tunnel::Tunnels;

/// A running node. Cheap to clone; all clones are the same node. It runs until [`Node::leave`], even if all clones are dropped.
///
/// ```no_run
/// # async fn example() -> quorate::Result<()> {
/// let node = quorate::Node::builder().cluster("my-game").start().await?;
/// if let Some(room) = node.claim(b"room:7").await? {
///     node.db().bound().hset("rooms", 7, node.id()).await?;
///     room.save("the state of the match".into()).await?;
/// }
/// node.leave().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Node(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    id: NodeId,
    config: Config,
    transport: Transport,
    membership: Membership,
    consensus: Consensus,
    pubsub: PubSub,
    fleet: Fleet,
    tunnels: Tunnels,
    local_claims: local_claims::LocalClaims,
    dumps: Arc<dumps::Dumps>,
    patterns: Patterns,
    ports: ports::Addresses,
    /// What `cluster.users_file` had when it was read last.
    users_file: Mutex<Option<Arc<UsersFile>>>,
    /// The bits of [`Flags`].
    notify_bits: AtomicU16,
    /// Whether keyspace notifications are given already: what a node catches up with at its start is no news.
    is_notifying: Mutex<bool>,
    events: broadcast::Sender<Event>,
    meter: Meter,
    /// When it began, by the wall clock.
    started: Timestamp,
    /// What has happened in the cluster, as this node saw it.
    history: History,
    phase: watch::Sender<Phase>,
    failure: watch::Sender<Option<String>>,
    /// The hook, if any, that takes care of the state when this node leaves.
    leave_hook: OnceLock<Box<dyn LeaveHook>>,
    stalled_since: stall::StalledSince,
}

impl Node {
    /// Gives the node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// Gives the address at which other nodes reach this one.
    #[must_use]
    pub fn address(&self) -> std::net::SocketAddr {
        self.0.transport.advertised()
    }

    /// Gives the node's configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// Waits until the node has been in sync with its cluster once: its session is open, and messages from every other
    /// node reach it. Returns at once ever after, and when the node stops.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn ready(&self) {
        let mut phase = self.0.phase.subscribe();
        // The sender lives in the node itself.
        let _ready = phase.wait_for(|phase| *phase >= Phase::Ready).await;
    }

    /// Waits until the node cannot go on; gives why. A program should end then, or start another node.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn stopped(&self) -> String {
        let mut failure = self.0.failure.subscribe();
        match failure.wait_for(Option::is_some).await {
            Ok(failure) => failure.clone().unwrap_or_default(),
            Err(_) => "the node is gone".to_owned(),
        }
    }

    /// Waits until the node leaves or cannot go on: from then on no other node should join through
    /// it.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn ends(&self) {
        let mut phase = self.0.phase.subscribe();
        tokio::select! {
            // The sender lives in the node itself.
            _leaving = phase.wait_for(|phase| *phase == Phase::Leaving) => {}
            _why = self.stopped() => {}
        }
    }

    /// Reads the certificate files again, for every link that is made from now on. Changed files are also read by themselves.
    ///
    /// # Errors
    /// When the files cannot be used: the certificate before them stays.
    pub fn reload_certificates(&self) -> Result<(), crate::transport::Error> {
        self.0.transport.reload_certificates()
    }

    /// Which keyspace notifications this node gives its listeners now.
    #[must_use]
    pub fn notify_flags(&self) -> Flags {
        let local_flags = || Flags::from_bits(self.0.notify_bits.load(Ordering::Relaxed));
        self.consensus().notifications().cluster_flags().unwrap_or_else(local_flags)
    }

    /// Changes which keyspace notifications this node gives its listeners, until it stops or a client sets them for the cluster.
    pub fn set_notify_flags(&self, flags: Flags) {
        let is_notifying = self.0.is_notifying.lock();
        self.0.notify_bits.store(flags.bits(), Ordering::Relaxed);
        self.consensus().notifications().ignore_cluster_flags();
        if *is_notifying {
            self.consensus().notifications().set_flags(flags);
        }
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        &self.0.consensus
    }
}
