//! Starts a node: opens its socket and its storage, starts the network, gossip, Raft and pub/sub
//! layers, builds the node's parts on them, and routes each incoming stream to its layer.
//!
//! The caller provides the clock, randomness and socket, so a simulation can replace them.
//! Invariant: the node fails if its accept, lifecycle, event or notification task exits.
//!
//! Public functions that start or stop a node return a boxed future. An `async fn`, with everything
//! it calls, would be compiled again in each dependent crate.
//!
//! ```text
//!                 ┌── Gossip ──► membership ──┐ view
//!   transport ────┼── Publish ─► pubsub ◄─────┤ link, attach        lifecycle: join ► session ► attach ► ready
//!   (accept loop) └── others ──► consensus ───┘ sessions
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::ids::{NodeId, Placement};
use quorate_base::time::Clock;
use quorate_base::{task, variables};
use quorate_cluster::test_hook::TestHook;
use quorate_cluster::{Backup, CopyMode, Store};
use quorate_data::command::Level;
use quorate_data::command::users::UsersFile;
use quorate_data::keyspace::Limits;
use quorate_disk::locks::{self, Host, Place};
use quorate_disk::log::{self, Disk, RealDisk};
use quorate_net::gossip::{Facts, Membership, Own};
use quorate_net::pubsub::PubSub;
use quorate_net::transport::{Class, Identity, Inbound, Incoming, Socket, Transport};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng, TryRng};
use tokio::time::Instant;

use super::drain::Drain;
use super::shutdown::Shutdown;
use super::stall::Stalls;
use super::store::StoreSetup;
use super::{features, lifecycle};
use crate::node::calls::bind::Patterns;
use crate::node::calls::reads::LocalCopy;
use crate::node::config::Url;
use crate::node::events::EventBus;
use crate::node::fleet::{
    BootstrapMode, Fleet, FleetSetup, FormerState, Machine, deployment_fact, fnv1a, initial_facts,
};
use crate::node::game_rooms::deferred::DeferredCounts;
use crate::node::game_rooms::rooms::RoomIndex;
use crate::node::handles::Handles;
use crate::node::health::HealthWatch;
use crate::node::hosting::{GameServer, Readiness, Start, StartStage};
use crate::node::monitoring::meter::LatencyHistogram;
use crate::node::overview::{Overview, Recorder};
use crate::node::ownership::local_claims::LocalClaims;
use crate::node::ownership::vacant_claims::VacancyReader;
use crate::node::peers::tunnels::ByteStreams;
use crate::node::peers::{gossip, messages};
use crate::node::redis_clients::cache::Caching;
use crate::node::redis_clients::client_queries::ClientQueries;
use crate::node::redis_clients::dumps::{Dumps, dump_path};
use crate::node::redis_clients::idle_time::IdleTimeService;
use crate::node::redis_clients::notify::Notifier;
use crate::node::redis_clients::port_auth::PortAuth;
use crate::node::redis_clients::ports::Ports;
use crate::node::redis_clients::redis_endpoints::RedisEndpoints;
use crate::node::redis_clients::users::Acl;
use crate::node::traffic::Traffic;
use crate::node::{Config, Inner, Node, StartError, overview};

/// A node's external dependencies, which a simulation can replace.
#[derive(Debug)]
pub struct Parts {
    /// The UDP socket of the cluster port.
    pub socket: Socket,
    /// The wall clock.
    pub clock: Clock,
    /// The seed for all of the node's randomness.
    pub rng_seed: [u8; 32],
    /// The location of the lock that proves to this host's processes that the node is alive.
    pub locks: Place,
    /// Storage for the log, snapshots and identity, or `None` to keep them in memory.
    pub disk: Option<Arc<dyn Disk>>,
    /// A test hook that observes consensus. `None` in production.
    pub witness: Option<Arc<dyn TestHook>>,
}

/// What a node gets from the folders of its machine.
pub(crate) struct Footing {
    pub(crate) copy: CopyMode,
    /// Set for a node that has peers and keeps journals.
    pub(crate) machine: Option<Arc<dyn Machine>>,
    /// The state of a cluster that has only this machine, from which the node continues.
    pub(crate) state: Option<Backup>,
    pub(crate) former: Option<FormerState>,
}

impl Footing {
    pub(crate) const fn new(copy: CopyMode) -> Self {
        Self { copy, machine: None, state: None, former: None }
    }
}

impl Node {
    /// Does the work of [`Node::start`] that belongs to this layer.
    pub(crate) fn start_with_config(
        mut config: Config,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let mut copy = copy_variable()?;
            if let Some(url) = Url::of_test_fleet()?.filter(|_| config.has_peers()) {
                url.apply(&mut config);
                copy = url.copy.or(copy);
            }
            Self::start_on_system(config, None, Footing::new(copy.unwrap_or(CopyMode::Always)))
                .await
        })
    }

    /// Starts a node on the real system. Without a `socket`, it binds one.
    pub(crate) async fn start_on_system(
        config: Config,
        socket: Option<Socket>,
        footing: Footing,
    ) -> Result<Self, StartError> {
        config.check()?;
        let open = || config.node.data_dir.as_deref().map(RealDisk::open).transpose();
        let disk = retry_while_held(log::Error::is_in_use, open).await?;
        let disk = disk.map(|disk| -> Arc<dyn Disk> { Arc::new(disk) });
        let socket = socket.map_or_else(|| Socket::bind(config.node.listen), Ok)?;
        let rng_seed = random()?;
        let locks = lock_location(&config);
        let clock = Clock::system();
        let parts = Parts { socket, clock, rng_seed, locks, disk, witness: None };
        Box::pin(Self::from_parts(config, parts, footing)).await
    }

    /// Starts a node on the given parts.
    ///
    /// # Errors
    /// See [`Node::start`].
    #[doc(hidden)]
    pub fn assemble(config: Config, parts: Parts) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::assemble_with_copy(config, parts, CopyMode::Always)
    }

    /// Like [`Node::assemble`], for a node that may be light.
    ///
    /// # Errors
    /// See [`Node::start`].
    #[doc(hidden)]
    pub fn assemble_with_copy(
        config: Config,
        parts: Parts,
        copy: CopyMode,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::from_parts(config, parts, Footing::new(copy)))
    }

    /// Like [`Node::assemble`], for a node that continues from `state`.
    #[doc(hidden)]
    pub fn assemble_from(
        config: Config,
        parts: Parts,
        state: Option<Backup>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::from_parts(
            config,
            parts,
            Footing { state, ..Footing::new(CopyMode::Always) },
        ))
    }

    pub(crate) async fn from_parts(
        mut config: Config,
        Parts { socket, clock, rng_seed, locks, disk, witness }: Parts,
        Footing { copy, machine, state, former }: Footing,
    ) -> Result<Self, StartError> {
        let mut rng = StdRng::from_seed(rng_seed);
        let wall = clock.clone();
        let mut next_seed = || draw_seed(&mut rng);
        let new_id = NodeId::from_random(u64::from_le_bytes(first_eight(next_seed())));
        let store = open_store(disk, new_id).await?;
        check_restore(&config, &store)?;
        let credentials = config.credentials(next_seed())?;
        let setup = StoreSetup::new(&config, &credentials, machine.as_deref(), &clock)?;
        setup.refuse_preview().await?;
        let backup = read_backup(&config, &setup).await?.or(state);
        // A data folder with a log has been in use since, so that state is another cluster's.
        let former = former.filter(|_| store.log.last_id().is_none());
        let generation = store.begin(clock.now().as_millis()).await?;
        let id = store.node();
        let is_durable = store.is_durable();
        let name = config.node.name.as_ref().map_or_else(|| id.to_string(), ToString::to_string);
        let users = config.cluster.load_users()?;
        let identity = identity(&config, id, &name);
        let is_simulated = matches!(socket, Socket::Simulated(_));
        let offer =
            features::local_offer(&config, is_simulated, check_copy(&config, is_durable, copy)?);
        let stage = StartStage::of_this_task();
        let (mut fleet, mut others) =
            init_fleet(&mut config, &locks, (machine, stage), (is_durable, is_simulated));
        others.extend(former.as_ref().and_then(|it| it.fact(&config)));
        fleet.former = former;
        fleet.hosting.bootstrap_wait =
            fleet.hosting.bootstrap_wait.or(Url::bootstrap_wait_variable()?);
        let parts = quorate_net::transport::Parts { socket, rng_seed: next_seed() };
        let (transport, incoming) =
            Transport::start(config.transport.clone(), credentials, identity, parts).await?;
        transport.set_capabilities(offer.capabilities(Level::V0_2, &offer.configured, false));
        transport.set_store(setup.address());
        let (placement, facts) = describe_node(&config, &name, &transport, others);
        let membership = start_gossip(&config, &transport, generation, facts).await?;
        let parts = quorate_cluster::Parts {
            config: config.consensus.clone(),
            store,
            placement,
            transport: transport.clone(),
            submission_max: submission_max(&config),
            clock,
            rng_seed: next_seed(),
            host: retry_while_held(is_lock_held, || lock_node(&config, &locks, id, is_durable))
                .await?,
            witness,
        };
        let consensus = setup.start_consensus(parts, offer).await?;
        let positions = Arc::new(messages::LogPositions::new(&consensus));
        let pubsub = PubSub::start(config.pubsub.clone(), transport.clone(), generation, positions);
        let handles = Handles::new(config, transport, membership, consensus, pubsub);
        let node = Self(Arc::new(Inner::new(handles, fleet, stage, users, wall)));
        spawn_tasks(&node, incoming, backup);
        Ok(node)
    }
}

impl Inner {
    /// Builds the parts. Each gets only parts that were built before it, so they form no cycle.
    fn new(
        handles: Handles,
        fleet: FleetSetup,
        stage: StartStage,
        users: Option<UsersFile>,
        clock: Clock,
    ) -> Self {
        let started = clock.now();
        let recorder = Arc::new(Recorder::new(&handles, clock.clone()));
        let readiness = Arc::new(Readiness::default());
        let events = Arc::new(EventBus::new(&handles, &recorder, &readiness));
        let notifier = Arc::new(Notifier::new(&handles, &events));
        let counts = Arc::new(DeferredCounts::new(&handles, &notifier));
        let copy = LocalCopy::new(&handles, &counts);
        let acl = Arc::new(Acl::new(&handles, &recorder, users, fleet.machine.is_some()));
        let streams = Arc::new(ByteStreams::new(&handles));
        let ports = Arc::new(Ports::new(&handles));
        let start = Arc::new(Start::new(&handles, stage));
        let stalls = Arc::new(Stalls::new(&handles, &counts, &events, &recorder));
        let game_server = Arc::new(GameServer::new(&handles, &start, &stalls));
        let dump_path = dump_path(&handles.config, fleet.folder.as_deref(), handles.id);
        Self {
            patterns: Patterns::new(&handles.config.bind),
            is_trial: variables::text(crate::node::calls::trial::VARIABLE).is_some(),
            caching: Caching::new(&handles, &counts),
            idle_times: Arc::new(IdleTimeService::new(&handles, &copy, &streams)),
            dumps: Dumps::new(dump_path, clock.clone()),
            traffic: Arc::new(Traffic::new(clock)),
            redis_service: OnceLock::new(),
            local_claims: LocalClaims::new(&handles, &events, &recorder),
            vacancies: VacancyReader::new(&handles, started),
            rooms: Arc::new(RoomIndex::new(&handles, &copy, &counts)),
            catch_up_lock: Arc::default(),
            room_paths: OnceLock::new(),
            port_auth: PortAuth::new(&acl),
            redis_endpoints: RedisEndpoints::new(&handles, &ports),
            client_queries: Arc::new(ClientQueries::new(&handles, &streams, &ports)),
            latencies: LatencyHistogram::default(),
            overview: Arc::new(Overview::new(&handles, &recorder)),
            health: HealthWatch::default(),
            fleet: Fleet::new(&handles, &start, fleet),
            drain: Arc::new(Drain::new(&handles)),
            shutdown: Shutdown::new(&handles, &game_server),
            handles,
            started,
            copy,
            acl,
            notifier,
            streams,
            counts,
            ports,
            events,
            recorder,
            readiness,
            start,
            game_server,
            stalls,
        }
    }
}

/// Reads `QUORATE_COPY`, which applies unless the URL has the option `copy`.
pub(crate) fn copy_variable() -> Result<Option<CopyMode>, StartError> {
    let Some(text) = variables::text("QUORATE_COPY") else {
        return Ok(None);
    };
    let mode = text.trim().parse().map(Some);
    Ok(mode.map_err(|expected| {
        crate::node::config::Error::Url(format!("QUORATE_COPY must be {expected}"))
    })?)
}

/// Refuses `copy=never` on a node that cannot do without a copy.
fn check_copy(config: &Config, is_durable: bool, copy: CopyMode) -> Result<CopyMode, StartError> {
    let other = match () {
        () if is_durable => "node.data_dir",
        () if config.node.restore.is_some() => "a state to restore",
        () if BootstrapMode::from_config(config) == BootstrapMode::Alone => {
            "a start without a cluster to join"
        }
        () => return Ok(copy),
    };
    if copy == CopyMode::Never {
        return Err(crate::node::config::Error::Both { one: "copy=never", other }.into());
    }
    Ok(copy)
}

pub(crate) fn random() -> Result<[u8; 32], StartError> {
    let mut bytes = [0; 32];
    let result = rand::rngs::SysRng.try_fill_bytes(&mut bytes);
    result.map(|()| bytes).map_err(|error| StartError::Random(error.to_string()))
}

fn draw_seed(rng: &mut StdRng) -> [u8; 32] {
    let mut bytes = [0; 32];
    rng.fill_bytes(&mut bytes);
    bytes
}

/// Prepares gossip. `fleet` dials the seeds, and passes on those that are not light nodes.
async fn start_gossip(
    config: &Config,
    transport: &Transport,
    generation: u64,
    facts: Facts,
) -> Result<Membership, StartError> {
    let cluster = config.cluster.id.clone();
    let node = transport.identity().node;
    let local = Own { cluster, node, generation, address: transport.advertised() };

    Ok(Membership::start_inactive(
        config.membership.clone(),
        local,
        gossip::wire(transport),
        Vec::new(),
        facts,
    )
    .await?
    .owned_by(transport.task_owner()))
}

/// Also sets the default of `node.host`.
fn init_fleet(
    config: &mut Config,
    locks: &Place,
    (machine, stage): (Option<Arc<dyn Machine>>, StartStage),
    (is_durable, is_simulated): (bool, bool),
) -> (FleetSetup, BTreeMap<String, String>) {
    let stored_index = (BootstrapMode::from_config(config) == BootstrapMode::Any).then_some(0);
    let boot = locks.boot_id();
    let kernel = boot.as_deref().filter(|_| config.node.host.is_none()).map(fnv1a);
    let mut facts = initial_facts(config, is_durable, boot.as_deref(), kernel, stored_index);
    let hosting = machine.as_ref().map(|it| it.hosting()).unwrap_or_default();
    facts.extend(deployment_fact(hosting));
    facts.extend(crate::node::fleet::start_fact(stage));
    if !is_simulated {
        config.node.host = config.node.host.take().or_else(machine_name);
        facts.extend(overview::process_facts());
    }
    let folder = match (&machine, locks) {
        (Some(machine), _) => Some(machine.folder().to_owned()),
        (None, Place::Folder(folder)) => Some(folder.clone()),
        (None, Place::Memory(_) | Place::Nowhere) => (!is_simulated).then(variables::temp_dir),
    };
    let started = Instant::now();
    (FleetSetup { machine, former: None, hosting, folder, kernel, is_simulated, started }, facts)
}

fn identity(config: &Config, node: NodeId, name: &str) -> Identity {
    let cluster = config.cluster.id.clone();
    let settings = config.cluster.settings();
    Identity { cluster, node, name: name.to_owned(), advertise: config.node.advertise, settings }
}

fn spawn_tasks(node: &Node, incoming: Incoming, backup: Option<Backup>) {
    node.consensus().hold_requests_for_lease(node.0.start.stage() == StartStage::Held);
    let asks_first = matches!(
        BootstrapMode::from_config(node.config()),
        BootstrapMode::Any | BootstrapMode::Join
    );
    if !asks_first || backup.is_some() || node.config().node.seeds.is_empty() {
        node.consensus().follow();
    }
    if let Some(machine) = node.fleet().machine() {
        machine.attach(node);
    }
    crate::node::calls::queries::serve(node);
    crate::node::lifetime::tasks::start(node, incoming, backup);
}

pub(crate) fn lock_location(config: &Config) -> Place {
    if let Some(folder) = &config.node.lock_dir {
        return Place::Folder(folder.clone());
    }
    match Place::default_folder() {
        Ok(folder) => Place::Folder(folder),
        Err(error) => {
            tracing::warn!(%error, "cannot hold a lock file, so other processes cannot prove this one dead if it crashes");
            Place::Nowhere
        }
    }
}

/// How long to wait for a killed predecessor process to release its locks.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

async fn retry_while_held<T, E>(
    is_held: impl Fn(&E) -> bool,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match attempt() {
            Err(error) if is_held(&error) && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            result => return result,
        }
    }
}

const fn is_lock_held(error: &locks::Error) -> bool {
    matches!(error, locks::Error::Held { .. })
}

/// Acquires the node's lock. An unusable folder is an error only if `node.lock_dir` is set.
fn lock_node(
    config: &Config,
    locks: &Place,
    id: NodeId,
    is_durable: bool,
) -> Result<Host, locks::Error> {
    match locks.hold(id, is_durable) {
        Err(error @ (locks::Error::Folder { .. } | locks::Error::Unsafe { .. }))
            if config.node.lock_dir.is_none() =>
        {
            tracing::warn!(%error, "cannot hold a lock file, so other processes cannot prove this one dead if it crashes");
            Ok(Host::nowhere())
        }
        result => result,
    }
}

/// Refuses a restore into a data folder that has a log.
///
/// This must happen before consensus starts. The node could otherwise resume its old cluster and
/// become ready, which looks like a successful restore.
fn check_restore(config: &Config, store: &Store) -> Result<(), StartError> {
    if config.node.restore.is_none() || store.log.last_id().is_none() {
        return Ok(());
    }
    let what = "nothing was restored, because this node's data folder already holds a cluster. \
        To keep that state, start without the backup. To replace it, stop all nodes and move \
        their data folders aside";
    Err(quorate_cluster::Error::Fatal(what.to_owned()).into())
}

async fn read_backup(config: &Config, setup: &StoreSetup) -> Result<Option<Backup>, StartError> {
    let Some(path) = config.node.restore.clone() else {
        return Ok(None);
    };
    let limits = limits(config);
    if let Some(backup) = setup.read_backup(&path.to_string_lossy(), limits).await? {
        return Ok(Some(backup));
    }
    let read = task::spawn_blocking(move || Backup::read(&path, limits)).await;
    Ok(Some(read.map_err(|_| StartError::Consensus(quorate_cluster::Error::Stopped))??))
}

const fn limits(config: &Config) -> Limits {
    Limits { value_max: config.cluster.value_max.as_u64() }
}

async fn open_store(disk: Option<Arc<dyn Disk>>, new_id: NodeId) -> Result<Store, StartError> {
    let Some(disk) = disk else {
        return Ok(Store::in_memory(new_id));
    };
    if !disk.is_blocking() {
        return Ok(Store::open(disk, new_id)?);
    }
    let opened = task::spawn_blocking(move || Store::open(disk, new_id)).await;
    Ok(opened.map_err(|_| log::Error::Ended)??)
}

fn describe_node(
    config: &Config,
    name: &str,
    transport: &Transport,
    others: BTreeMap<String, String>,
) -> (Placement, Facts) {
    let address = transport.advertised();
    let host = config.node.host.clone().unwrap_or_default();
    let zone = config.node.zone.clone();
    let state = lifecycle::initial_state(config);
    let facts = Facts {
        host: host.clone(),
        zone: zone.clone(),
        others,
        ..Facts::new(name, address, state)
    };
    (Placement { host, zone, ..Placement::new(name, address) }, facts)
}

/// Returns the host name, if the OS exposes it in a file.
fn machine_name() -> Option<String> {
    let read = |path| std::fs::read_to_string(path).ok();
    let name = read("/proc/sys/kernel/hostname").or_else(|| read("/etc/hostname"))?;
    let name = name.trim();
    (!name.is_empty()).then(|| name.chars().filter(|c| !c.is_control()).take(63).collect())
}

fn first_eight(bytes: [u8; 32]) -> [u8; 8] {
    let [a, b, c, d, e, f, g, h, ..] = bytes;
    [a, b, c, d, e, f, g, h]
}

/// Returns the largest entry size that fits every kind of frame, with room for the envelope.
fn submission_max(config: &Config) -> usize {
    const ENVELOPE: u64 = 1024 * 1024;
    let frames = &config.transport.frame_max;
    let limit =
        frames.append.min(frames.forward).min(frames.follow).as_u64().saturating_sub(ENVELOPE / 2);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

pub(in crate::node) async fn accept(node: Node, mut incoming: Incoming) {
    while let Some(inbound) = incoming.accept().await {
        node.task("inbound stream").spawn(serve(node.clone(), inbound));
    }
}

async fn serve(node: Node, inbound: Inbound) {
    match inbound.purpose.class {
        Class::Gossip => gossip::serve(&node.0.handles.membership, inbound).await,
        Class::Tunnel => node.0.streams.serve(inbound).await,
        Class::Publish => node.pubsub().handle(inbound),
        Class::Control | Class::Append | Class::Snapshot | Class::Forward | Class::Follow => {
            node.consensus().serve(inbound).await;
        }
    }
}
