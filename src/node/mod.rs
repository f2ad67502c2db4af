//! The assembled node: the API for programs and for the Redis and HTTP ports.
//!
//! Invariant: a node that cannot keep its guarantees stops and reports why.

// For contributors:
//
// | folder | owns |
// |---|---|
// | `fleet` | seeds and their DNS names, when a node bootstraps, network problems, merging keys after a split |
// | `follow` | the snapshot and changes of a followed key, from this node's copy or its gateway |
// | `hosting` | the health check, the grace period, the warning about the next deploy, and a game that steps aside |
// | `overview` | the status page's data: reports of nodes, rooms, names of processes, recent events, and what light nodes tell their gateway |
// | `deferred` | counts of clients that stay out of the log until somebody reads them |
// | `config` | the settings of all modules as a TOML file, and the relations between them |
// | `rendezvous` | processes of one user on one machine find each other and form one cluster, without configuration; with a URL they join a fleet |
// | `rendezvous/journal` | a node's journal, and the removal of superseded copies |
//
// | where is | place |
// |---|---|
// | `QUORATE_URL` | its text: `src/node/config/url.rs`; address, port and files: `src/node/rendezvous/fleet.rs`; bootstrap: `src/node/fleet/bootstrap.rs` |
// | a hosting platform | its variables: `src/node/config/platform.rs`; its DNS: `src/node/fleet/listing.rs`; a hand-over through the store: `src/cluster/store/hand_over.rs` |
// | the tasks of a node, and what their failure does | `src/node/tasks.rs`, `src/cluster/tasks.rs`, `src/base/task/owner.rs` |
// | a process that drains | `src/node/drain.rs`; signals in Node.js: `bindings/node/lib/process/shutdown.cjs` |
// | a second secret in the URL | `src/node/rendezvous/secrets.rs` |
// | how is a key bound | patterns: `src/node/bind.rs`; a connection: `src/server/resp/binding.rs`; the effect: `src/data/keyspace/bound/mod.rs` |
// | `CLIENT LIST` and `WAIT` across nodes | `src/node/client_queries.rs`; `src/node/overview/replica_count.rs` |
// | the search and the lock of a Colyseus join | `src/node/seek.rs` |
// | a read of a light node | `src/node/queries.rs`; how others find its ports: `src/node/ports.rs` |

mod assembly;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod bind;
mod bound;
mod cache;
pub mod causes;
mod claimed_facts;
mod claims;
mod client_queries;
pub mod config;
mod deferred;
mod drain;
pub(crate) mod dumps;
mod durability;
mod error;
pub mod events;
mod features;
mod fleet;
pub(crate) mod follow;
mod functions;
mod gossip;
mod hosting;
mod idle_time;
mod kill;
mod leave_delay;
mod leave_hook;
mod life;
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
mod peer_links;
mod port_locks;
mod ports;
pub(crate) mod queries;
mod reads;
mod redis_endpoints;
mod removals;
pub mod rendezvous;
mod report;
mod requests;
mod rooms;
mod roster;
mod script_messages;
mod script_pubsub;
pub(crate) mod seek;
mod stall;
pub mod status;
pub(crate) mod store;
mod streams;
pub(crate) mod system;
mod tasks;
#[cfg(test)]
mod tests;
mod tunnels;
mod users;
mod vacant;

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};

#[doc(hidden)]
pub use self::assembly::Parts;
pub(crate) use self::assembly::{copy_variable, random};
use self::bind::Patterns;
#[doc(hidden)]
pub use self::bound::Bound;
pub use self::claims::{Claim, ClaimError, ClaimOwner};
pub(crate) use self::client_queries::ClientQueryHandler;
pub use self::config::Config;
pub use self::error::{Error, StartError};
pub use self::events::{Event, Events};
use self::fleet::Fleet;
pub(crate) use self::fleet::{Hosting, Machine};
pub use self::hosting::Health;
#[doc(hidden)]
pub use self::hosting::{DeploySetup, ServerState, Stance, grace_period, hold_start};
pub(crate) use self::leave_delay::{LeaveDelay, LeaveStep};
pub(crate) use self::leave_hook::LeaveHook;
use self::life::Life;
use self::meter::Meter;
use self::overview::History;
pub(crate) use self::ports::PortNumber;
#[doc(hidden)]
pub use self::redis_endpoints::{RedisEndpoint, RedisEndpoint as Door};
#[doc(hidden)]
pub use self::requests::{Consistency, Interrupt};
pub use self::status::Status;
pub use self::vacant::Vacant;
use crate::base::ids::NodeId;
use crate::base::time::Timestamp;
use crate::cluster::Consensus;
#[doc(inline)]
pub use crate::cluster::{DurableError, Recovered, Refusal};
use crate::data::command::users::UsersFile;
use crate::data::keyspace::Flags;
#[doc(inline)]
pub use crate::data::keyspace::Usage;
use crate::net::gossip::Membership;
use crate::net::pubsub::PubSub;
use crate::net::transport::Transport;
use crate::net::tunnel::Tunnels;

/// A running node. Cheap to clone; all clones are the same node. It runs until [`Node::leave`],
/// even if all clones are dropped.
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
    rooms: tokio::sync::Mutex<crate::data::listings::Caches>,
    deferred: deferred::Table,
    count_readers: deferred::Readers,
    patterns: Patterns,
    ports: ports::Addresses,
    /// The most recently read contents of `cluster.users_file`.
    users_file: Mutex<Option<Arc<UsersFile>>>,
    /// The bits of [`Flags`].
    notify_bits: AtomicU16,
    /// Held while the notification flags change, and while the node becomes ready. Otherwise a
    /// change at that moment could be lost.
    notify_lock: Mutex<()>,
    events: broadcast::Sender<Event>,
    meter: Meter,
    started: Timestamp,
    history: History,
    life: watch::Sender<Life>,
    /// Whether the program has asked for a drain. That outlasts [`Life::Draining`] in a leave.
    drains: watch::Sender<bool>,
    /// Completes when a failed node has stopped its modules.
    abrupt_stop: tokio::sync::OnceCell<()>,
    /// An optional hook that preserves the state when this node leaves.
    leave_hook: OnceLock<Box<dyn LeaveHook>>,
    leave_steps: leave_delay::LeaveSteps,
    readiness: hosting::Readiness,
    service: hosting::Service,
    start: hosting::Start,
    room_turns: Arc<tokio::sync::RwLock<()>>,
    room_paths: OnceLock<Box<dyn std::any::Any + Send + Sync>>,
    stalled_since: stall::StalledSince,
}

impl Node {
    /// Returns the node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// Returns the address at which other nodes reach this one.
    #[must_use]
    pub fn address(&self) -> std::net::SocketAddr {
        self.0.transport.advertised()
    }

    /// Returns the node's configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// Waits until the node's session is open and it receives messages from every other node.
    ///
    /// Returns immediately if the node has been ready before or is leaving.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ready(&self) {
        self.wait_for_life(|life| !life.is_before_ready()).await;
    }

    /// Waits until the node fails, and returns the reason. The program should then exit or start a
    /// new node. The other nodes treat a failed node like a process that has crashed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn stopped(&self) -> String {
        self.wait_for_life(|life| life.failure().is_some()).await;
        self.life().failure().unwrap_or_default().to_owned()
    }

    /// Returns the place for what the seats of all kinds share, whose type a higher layer defines.
    pub(crate) fn room_paths(&self) -> &OnceLock<Box<dyn std::any::Any + Send + Sync>> {
        &self.0.room_paths
    }

    /// Returns the lock by which restored rooms of all kinds take turns.
    pub(crate) fn room_turns(&self) -> &Arc<tokio::sync::RwLock<()>> {
        &self.0.room_turns
    }

    /// Waits until the node starts leaving or fails. Other nodes should then not join through it.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ends(&self) {
        self.wait_for_life(|life| !life.is_running()).await;
    }

    /// Waits until [`Node::leave`] has completed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn has_left(&self) {
        self.wait_for_life(|life| matches!(life, Life::Left { .. })).await;
    }

    /// Waits until the node has left or failed.
    pub(crate) async fn has_ended(&self) {
        self.wait_for_life(|life| matches!(life, Life::Left { .. } | Life::Failed { .. })).await;
    }

    /// Returns `true` if another node has a session.
    pub(crate) fn has_peers(&self) -> bool {
        self.consensus().sessions().borrow().values().any(|peer| peer.node != self.0.id)
    }

    async fn wait_for_life(&self, condition: fn(&Life) -> bool) {
        let mut life = self.0.life.subscribe();
        // Cannot fail: the node owns the sender.
        let _reached = life.wait_for(condition).await;
    }

    /// Runs `work`, and cancels it when the node starts leaving or fails.
    pub(crate) async fn run_until_end(&self, work: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.ends() => {}
            () = work => {}
        }
    }

    /// Reloads the certificate files for new connections. Changed files are also reloaded
    /// automatically.
    ///
    /// # Errors
    /// Fails if the files are unusable. The previous certificate stays in use.
    pub fn reload_certificates(&self) -> Result<(), crate::net::transport::Error> {
        self.0.transport.reload_certificates()
    }

    /// Returns the keyspace notifications that are enabled on this node.
    #[must_use]
    pub fn notify_flags(&self) -> Flags {
        let local_flags = || Flags::from_bits(self.0.notify_bits.load(Ordering::Relaxed));
        self.consensus().notifications().cluster_flags().unwrap_or_else(local_flags)
    }

    /// Sets this node's keyspace notifications, until it stops or a client sets them cluster-wide.
    pub fn set_notify_flags(&self, flags: Flags) {
        let _guard = self.0.notify_lock.lock();
        self.0.notify_bits.store(flags.bits(), Ordering::Relaxed);
        self.keep_copy_for_notifications();
        self.consensus().notifications().ignore_cluster_flags();
        // The entries of the initial catch-up must not trigger notifications.
        if !self.life().is_before_ready() {
            self.consensus().notifications().set_flags(flags);
        }
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        &self.0.consensus
    }
}
