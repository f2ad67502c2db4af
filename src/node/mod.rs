//! The node: the part of quorate that runs inside one process, assembled from the lower layers.
//!
//! [`Node`] connects the network, gossip, Raft and pub/sub, and is the API for programs and for the
//! Redis and HTTP ports. Invariant: a node that cannot keep its guarantees stops and reports why.

// For contributors:
//
// A node consists of parts, which `Inner` lists and `assembly.rs` builds. A part keeps its state
// private, and holds clones of the few `Handles` and other parts that it needs. No part holds the
// `Node`. One that makes requests through it, as a claim or a query does, gets it as an argument.
// The price is a constructor and a few clones for each part.
//
// | folder | owns |
// |---|---|
// | `calls` | the way of a command: writes, reads, and queries to a gateway |
// | `lifetime` | starting, the states of a node, its tasks, draining and leaving |
// | `ownership` | claims |
// | `peers` | who is in the cluster; messages and byte streams |
// | `game_rooms` | searches for game rooms, the lock of a join, and counts of clients that stay out of the log |
// | `redis_clients` | users, the addresses of the ports, notifications, eviction, RDB files, and scripts that publish |
// | `monitoring` | building the status, measurements, and the operator's requests |
// | `traffic` | the commands of all interfaces: their counts, `MONITOR` and `SLOWLOG` |
// | `browse` | the keys by prefix, and a value in pages, for the operator |
// | `health` | the verdict on the cluster, and the state of each process, for the page, the commands and the alerts |
// | `fleet` | seeds and their DNS names, when a node bootstraps, network problems, merging keys after a split |
// | `follow` | the snapshot and changes of a followed key, from this node's copy or its gateway |
// | `hosting` | the health check, the grace period, the warning about the next deploy, and a game that goes out of service |
// | `overview` | the status page's data: reports of nodes, rooms, names of processes, recent events, and what light nodes tell their gateway |
// | `listings` | the rows of game rooms: filters, sorting, and a cache that makes searches cheap |
// | `config` | the settings of all modules as a TOML file, and the relations between them |
// | `rendezvous` | processes of one user on one machine find each other and form one cluster, without configuration; with a URL they join a fleet |
// | `rendezvous/journal` | a node's journal, and the removal of superseded copies |
//
// | where is | place |
// |---|---|
// | `QUORATE_URL` | its text: `src/node/config/url.rs`; address, port and files: `src/node/rendezvous/fleet.rs`; bootstrap: `src/node/fleet/bootstrap.rs` |
// | a hosting platform | its variables: `src/node/config/platform.rs`; its DNS: `src/node/fleet/dns_history.rs`; a hand-over through the store: `src/cluster/store/hand_over.rs` |
// | the tasks of a node, and what their failure does | `src/node/lifetime/tasks.rs`, `src/cluster/tasks.rs`, `src/base/task/owner.rs` |
// | which replies wait for the store | `src/node/calls/permanent.rs` |
// | a process that drains | `src/node/lifetime/drain.rs`; signals in Node.js: `bindings/node/lib/process/shutdown.cjs` |
// | a second secret in the URL | `src/node/rendezvous/secrets.rs` |
// | how is a key bound | patterns: `src/node/calls/bind.rs`; a connection: `src/server/resp/binding.rs`; the effect: `src/data/keyspace/bound/mod.rs` |
// | `CLIENT LIST` and `WAIT` across nodes | `src/node/redis_clients/client_queries.rs`; `src/node/overview/replica_count.rs` |
// | the search and the lock of a Colyseus join | `src/node/game_rooms/matchmaking.rs` |
// | a read of a light node | `src/node/calls/queries.rs`; how others find its ports: `src/node/redis_clients/ports.rs` |

pub(crate) mod browse;
pub(crate) mod calls;
pub mod causes;
pub mod config;
mod error;
pub mod events;
mod fleet;
pub(crate) mod follow;
pub(crate) mod game_rooms;
mod handles;
mod health;
mod hosting;
pub(crate) mod lifetime;
pub(crate) mod listings;
pub(crate) mod monitoring;
#[doc(hidden)]
pub mod overview;
mod ownership;
mod peers;
pub(crate) mod redis_clients;
pub mod rendezvous;
pub mod status;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod traffic;

use std::fmt;
use std::sync::{Arc, OnceLock};

use quorate_base::ids::NodeId;
use quorate_base::time::{Clock, Timestamp};
use quorate_cluster::Consensus;
#[doc(inline)]
pub use quorate_cluster::{DurableError, Recovered, Refusal};
#[doc(inline)]
pub use quorate_data::keyspace::Usage;

#[doc(hidden)]
pub use self::calls::bind;
use self::calls::bind::Patterns;
#[doc(hidden)]
pub use self::calls::bound::Bound;
use self::calls::quorum::Quorum;
use self::calls::reads::LocalCopy;
#[doc(hidden)]
pub use self::calls::requests::{Consistency, Interrupt};
pub use self::config::Config;
pub use self::error::{Error, StartError};
use self::events::EventBus;
pub use self::events::{Event, Events};
use self::fleet::Fleet;
pub(crate) use self::fleet::{Hosting, Machine};
use self::game_rooms::deferred::DeferredCounts;
use self::game_rooms::rooms::RoomIndex;
use self::handles::Handles;
use self::health::HealthWatch;
pub use self::hosting::Health;
#[doc(hidden)]
pub use self::hosting::{DeploySetup, ServerState, Stance, grace_period, hold_start};
use self::hosting::{GameServer, Readiness, Start};
#[doc(hidden)]
pub use self::lifetime::assembly::Parts;
pub(crate) use self::lifetime::assembly::{Footing, copy_variable, lock_location, random};
use self::lifetime::drain::Drain;
pub(crate) use self::lifetime::leave_delay::{LeaveDelay, LeaveStep};
pub(crate) use self::lifetime::leave_hook::LeaveHook;
use self::lifetime::life_watch::LifeWatch;
use self::lifetime::shutdown::Shutdown;
use self::lifetime::stall::Stalls;
#[doc(hidden)]
pub use self::monitoring::meter;
use self::monitoring::meter::LatencyHistogram;
use self::overview::{Overview, Recorder, ReplicaCounter};
pub use self::ownership::claims::{Claim, ClaimError, ClaimOwner};
use self::ownership::local_claims::LocalClaims;
use self::ownership::vacant_claims::VacancyReader;
pub use self::ownership::vacant_claims::Vacant;
use self::peers::members::Members;
use self::peers::tunnels::ByteStreams;
use self::redis_clients::cache::Caching;
use self::redis_clients::client_queries::ClientQueries;
pub(crate) use self::redis_clients::client_queries::ClientQueryHandler;
use self::redis_clients::dumps::Dumps;
use self::redis_clients::idle_time::IdleTimeService;
use self::redis_clients::notify::Notifier;
use self::redis_clients::port_auth::PortAuth;
pub(crate) use self::redis_clients::ports::PortNumber;
use self::redis_clients::ports::Ports;
#[doc(hidden)]
pub use self::redis_clients::redis_endpoints::RedisEndpoint;
use self::redis_clients::redis_endpoints::RedisEndpoints;
use self::redis_clients::users::Acl;
pub use self::status::Status;
use self::traffic::Traffic;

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

/// The parts of a node. Each keeps its state private, and none holds the node.
struct Inner {
    handles: Handles,
    started: Timestamp,

    // Requests.
    copy: LocalCopy,
    patterns: Patterns,
    is_trial: bool,
    acl: Arc<Acl>,
    notifier: Arc<Notifier>,
    caching: Caching,
    idle_times: Arc<IdleTimeService>,
    dumps: Arc<Dumps>,
    streams: Arc<ByteStreams>,

    // Claims and rooms.
    local_claims: LocalClaims,
    vacancies: VacancyReader,
    rooms: Arc<RoomIndex>,
    counts: Arc<DeferredCounts>,
    catch_up_lock: Arc<tokio::sync::RwLock<()>>,
    room_paths: OnceLock<Box<dyn std::any::Any + Send + Sync>>,

    // Ports.
    ports: Arc<Ports>,
    port_auth: PortAuth,
    redis_endpoints: RedisEndpoints,
    client_queries: Arc<ClientQueries>,

    // Monitoring.
    latencies: LatencyHistogram,
    traffic: Arc<Traffic>,
    /// How an operator's Redis connection is served, which a higher layer defines.
    redis_service: OnceLock<monitoring::operator::RedisService>,
    events: Arc<EventBus>,
    recorder: Arc<Recorder>,
    overview: Arc<Overview>,
    health: HealthWatch,
    readiness: Arc<Readiness>,

    // Starting and stopping.
    fleet: Fleet,
    start: Arc<Start>,
    game_server: Arc<GameServer>,
    stalls: Arc<Stalls>,
    drain: Arc<Drain>,
    shutdown: Shutdown,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Handles { id, config, life, .. } = &self.handles;
        f.debug_struct("Inner")
            .field("id", id)
            .field("life", &life.current())
            .field("config", config)
            .finish_non_exhaustive()
    }
}

impl Node {
    /// Returns the node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.handles.id
    }

    /// Returns the address at which other nodes reach this one.
    #[must_use]
    pub fn address(&self) -> std::net::SocketAddr {
        self.0.handles.transport.advertised()
    }

    /// Returns the node's configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.0.handles.config
    }

    /// Reloads the certificate files for new connections. Changed files are also reloaded
    /// automatically.
    ///
    /// # Errors
    /// Fails if the files are unusable. The previous certificate stays in use.
    pub fn reload_certificates(&self) -> Result<(), quorate_net::transport::Error> {
        self.0.handles.transport.reload_certificates()
    }
}

/// The parts that other modules use directly.
impl Node {
    pub(crate) fn consensus(&self) -> &Consensus {
        &self.0.handles.consensus
    }

    /// Returns the place where an interface reports the commands of its callers.
    #[doc(hidden)]
    #[must_use]
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.0.traffic
    }

    pub(crate) fn uptime(&self) -> std::time::Duration {
        Clock::system().now().since(self.0.started)
    }

    pub(crate) fn life(&self) -> &LifeWatch {
        &self.0.handles.life
    }

    pub(crate) fn members(&self) -> &Members {
        &self.0.handles.members
    }

    fn quorum(&self) -> &Quorum {
        &self.0.handles.quorum
    }

    fn fleet(&self) -> &Fleet {
        &self.0.fleet
    }

    pub(crate) fn acl(&self) -> &Acl {
        &self.0.acl
    }

    pub(crate) fn caching(&self) -> &Caching {
        &self.0.caching
    }

    pub(crate) fn counts(&self) -> &Arc<DeferredCounts> {
        &self.0.counts
    }

    pub(crate) fn ports(&self) -> &Ports {
        &self.0.ports
    }

    pub(crate) fn port_auth(&self) -> &PortAuth {
        &self.0.port_auth
    }

    pub(crate) fn redis_directory(&self) -> &RedisEndpoints {
        &self.0.redis_endpoints
    }

    pub(crate) fn client_queries(&self) -> &Arc<ClientQueries> {
        &self.0.client_queries
    }

    pub(crate) fn overview(&self) -> &Overview {
        &self.0.overview
    }

    pub(crate) fn game_server(&self) -> &Arc<GameServer> {
        &self.0.game_server
    }

    pub(crate) fn replica_counter(&self) -> ReplicaCounter {
        ReplicaCounter::new(&self.0.handles)
    }

    /// Returns the place for what the seats of all kinds share, whose type a higher layer defines.
    pub(crate) fn room_paths(&self) -> &OnceLock<Box<dyn std::any::Any + Send + Sync>> {
        &self.0.room_paths
    }

    /// Returns the lock by which restored rooms of all kinds take turns.
    pub(crate) fn catch_up_lock(&self) -> &Arc<tokio::sync::RwLock<()>> {
        &self.0.catch_up_lock
    }
}
