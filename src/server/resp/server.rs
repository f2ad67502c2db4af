//! The listener of the Redis port: opens it, accepts or refuses clients, and closes it.
//!
//! Holds the connections' tasks and shared state. Invariant: after `shutdown` has returned, none of
//! the port's tasks or sockets is left.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::time::Clock;
use quorate_base::time::beat;
use quorate_cluster::Client;
use quorate_data::command::users::PasswordHash;
use quorate_data::resp::Limits;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::backend::Backend;
use super::closing::GRACE;
use super::commands::InertSettings;
use super::config::{Config, Password};
use super::connection::Connection;
use super::denials::Denials;
use super::discovery::{self, MasterNames, ProbeCache};
use super::driver::{CloseReason, Driver};
use super::fd_limit::{self, SpareFd};
use super::handshake::Handshakes;
use super::keepalive;
use super::pause::Pause;
use super::pending_writes::PendingWrites;
use super::registry::{Registration, Registry};
use super::socket::{Address, Socket};
use super::stats::Stats;
use super::ticket_queue::{TicketHolder, TicketQueue};
use super::unix::{UnixPort, UnixStream};
use super::wire::Wire;
use crate::node::calls::bind::Patterns;
use crate::node::traffic::Traffic;
use crate::node::{ClientQueryHandler, Node};
use crate::server::migration::Bridge;

/// The Redis version reported to clients. redis-py disables client-side caching below 7.4.
pub(super) const REDIS_VERSION: &str = "7.4.0";

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

/// An error opening the Redis port. Requires a configuration change.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is in use or not local.
    #[error("cannot open the resp port at {address}: {source}")]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The port would be reachable from other machines without a password.
    #[error(
        "resp.listen of {address} can be reached by other machines and there is no password: set resp.password_file, or \
         listen on 127.0.0.1"
    )]
    Exposed {
        /// The requested address.
        address: SocketAddr,
    },
    /// The password file cannot be read.
    #[error("resp.password_file {}: {source}", path.display())]
    PasswordFile {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The password is empty.
    #[error("resp.password is empty; leave it out, and listen on 127.0.0.1, to ask for none")]
    EmptyPassword,
    /// A setting of TLS, the host name or the unix socket is invalid, or names an unusable file.
    #[error("resp.{key}: {reason}")]
    Access {
        /// The name of the setting.
        key: &'static str,
        /// A description of the problem.
        reason: String,
    },
}

/// State shared by all connections of a port.
pub(super) struct Shared {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) bridge: Option<Bridge>,
    /// Patterns of keys that are bound automatically.
    pub(super) patterns: Patterns,
    pub(super) config: Config,
    pub(super) password: Option<Password>,
    /// Whether the port serves only in-process clients.
    pub(super) is_private: bool,
    pub(super) denials: Denials,
    pub(super) address: SocketAddr,
    pub(super) clock: Clock,
    pub(super) registry: Arc<Registry>,
    pub(super) stats: Stats,
    pub(super) traffic: Arc<Traffic>,
    pub(super) inert_settings: InertSettings,
    pub(super) pause: Pause,
    pub(super) ticket_queue: Arc<TicketQueue>,
    /// Whether several threads serve the clients. Then only `PUBLISH` waits for the earlier
    /// requests of other connections (`ticket_queue.rs`), because doing so for every command would leave
    /// all threads but one idle.
    pub(super) is_parallel: bool,
    pub(super) pending_writes: Arc<PendingWrites>,
    pub(super) masters: MasterNames,
    pub(super) probes: ProbeCache,
    handshakes: Option<Handshakes>,
}

impl Shared {
    /// Returns the state of a private port, which has neither a bridge nor TLS.
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        address: SocketAddr,
        config: Config,
        password: Option<Password>,
    ) -> Self {
        let traffic = backend.traffic();
        Self {
            patterns: backend.patterns(),
            backend,
            bridge: None,
            password,
            is_private: true,
            denials: Denials::default(),
            address,
            clock: Clock::system(),
            registry: Registry::new(config.clients_max),
            stats: Stats::beginning_at(&traffic.counts),
            traffic,
            inert_settings: InertSettings::default(),
            pause: Pause::default(),
            ticket_queue: Arc::default(),
            is_parallel: tokio::runtime::Handle::current().metrics().num_workers() > 1,
            pending_writes: PendingWrites::new(),
            masters: MasterNames::default(),
            probes: ProbeCache::default(),
            handshakes: None,
            config,
        }
    }
}

/// The listening sockets. `unix` is dropped first, so that the next process to get the TCP port
/// finds both free.
struct Listeners {
    unix: Option<UnixPort>,
    tcp: TcpListener,
    handshakes: Option<Handshakes>,
}

impl Listeners {
    fn new(tcp: TcpListener, config: &Config) -> Result<Self, Error> {
        let handshakes = config.prepare()?.map(Handshakes::new);
        let bind = |path: &PathBuf| {
            UnixPort::bind(path, config.unix_socket_mode).map_err(|error| Error::Access {
                key: "unix_socket",
                reason: format!("{}: {error}", path.display()),
            })
        };
        let unix = config.unix_socket.as_ref().map(bind).transpose()?;
        Ok(Self { unix, tcp, handshakes })
    }

    async fn accept_unix(&self) -> io::Result<UnixStream> {
        match &self.unix {
            Some(unix) => unix.accept().await,
            None => std::future::pending().await,
        }
    }
}

/// An open port for Redis clients. It closes when this is dropped.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl Server {
    /// Opens the port at `config.listen`.
    ///
    /// # Errors
    /// Fails if the address cannot be bound, the port would be exposed without a password, or the
    /// password file is unreadable.
    pub async fn bind(node: Node, config: Config) -> Result<Self, Error> {
        Self::bind_with(node, None, config).await
    }

    /// Like [`Self::bind`], with a bridge that sends key commands to Redis while Redis is primary.
    // Not an `async fn`, so that the server is compiled once rather than in each dependent crate.
    pub fn bind_with(
        node: Node,
        bridge: Option<Bridge>,
        config: Config,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(Self::bind_backend(Arc::new(node), bridge, config))
    }

    pub(super) async fn bind_backend(
        backend: Arc<dyn Backend>,
        bridge: Option<Bridge>,
        config: Config,
    ) -> Result<Self, Error> {
        let password = required_password(&config)?;
        let hash = password.as_ref().map(|password| PasswordHash::of(password.reveal()));
        backend.add_port_credentials(hash, config.requires_certificate());
        let address = config.listen;
        let to_error = |source| Error::Bind { address, source };
        let listener = TcpListener::bind(address).await.map_err(to_error)?;
        let listeners = Listeners::new(listener, &config)?;
        Self::start(listeners, backend, bridge, (config, password), true).map_err(to_error)
    }

    /// Serves `listener` as a standalone Redis, without announcing it to other nodes.
    pub(crate) fn private(
        listener: TcpListener,
        node: Node,
        config: Config,
        password: Password,
    ) -> io::Result<Self> {
        let config = Config {
            listen: listener.local_addr()?,
            cluster: false,
            tls: None,
            advertise_host: None,
            unix_socket: None,
            ..config
        };
        let listeners = Listeners { unix: None, tcp: listener, handshakes: None };
        Self::start(listeners, Arc::new(node), None, (config, Some(password)), false)
    }

    fn start(
        mut listeners: Listeners,
        backend: Arc<dyn Backend>,
        bridge: Option<Bridge>,
        (mut config, password): (Config, Option<Password>),
        is_announced: bool,
    ) -> io::Result<Self> {
        let address = listeners.tcp.local_addr()?;
        config.clients_max = fd_limit::clients_max(config.clients_max);
        let handshakes = listeners.handshakes.take();
        let shared = Shared::new(backend, address, config, password);
        let shared = Arc::new(Shared { bridge, is_private: !is_announced, handshakes, ..shared });
        let handler: Arc<dyn ClientQueryHandler> = Arc::<Shared>::clone(&shared);
        shared.backend.register_port(Arc::downgrade(&handler));
        let (stop, stopped) = oneshot::channel();
        let task = shared.backend.task("Redis port");
        let task = task.spawn(serve(listeners, shared, is_announced, stopped));
        Ok(Self { address, stop: Some(stop), task })
    }

    /// Returns the bound address.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting clients and commands, and closes all connections.
    ///
    /// A running write first gets its reply, or the error of its deadline. Other commands, and
    /// clients that do not read, get one second.
    pub async fn shutdown(mut self) {
        drop(self.stop.take());
        if let Err(error) = (&mut self.task).await {
            tracing::warn!(%error, "resp: the listener ended badly");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Config {
    /// Returns the open-file limit needed for `clients_max` clients plus the node itself.
    #[must_use]
    pub const fn files_needed(&self) -> u64 {
        if self.enabled { fd_limit::required_fds(self.clients_max) } else { 0 }
    }

    /// Validates the settings without opening the port. A port that other machines can reach needs
    /// a password or client certificates.
    ///
    /// # Errors
    /// Fails if a setting or a file is unusable, or if the port would be exposed.
    pub fn check(&self) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        required_password(self)?;
        self.prepare().map(drop)
    }
}

fn required_password(config: &Config) -> Result<Option<Password>, Error> {
    let address = config.listen;
    let password = password(config)?;
    if password.is_none() && !address.ip().is_loopback() && !config.requires_certificate() {
        return Err(Error::Exposed { address });
    }
    Ok(password)
}

fn password(config: &Config) -> Result<Option<Password>, Error> {
    let password = match &config.password_file {
        Some(path) => {
            let to_error = |source| Error::PasswordFile { path: path.clone(), source };
            Some(Password::read(path).map_err(to_error)?)
        }
        None => config.password.clone(),
    };
    if password.as_ref().is_some_and(Password::is_empty) {
        return Err(Error::EmptyPassword);
    }
    Ok(password)
}

/// Accepts clients until `stopped` resolves, then closes all connections.
async fn serve(
    listeners: Listeners,
    shared: Arc<Shared>,
    is_announced: bool,
    mut stopped: oneshot::Receiver<()>,
) {
    let mut connections = JoinSet::new();
    let mut reserve = SpareFd::new();
    let mut sample_timer = beat::every(Duration::from_secs(1));
    // Dropping the set aborts these tasks.
    let mut watchers = JoinSet::new();
    if is_announced {
        watchers.spawn(shared.backend.task("discovery").watch(discovery::run(Arc::clone(&shared))));
    }
    if let Some(handshakes) = &shared.handshakes {
        let renewal = Arc::clone(&handshakes.server).watch("resp");
        watchers.spawn(shared.backend.task("Redis certificates").watch(renewal));
    }
    let listener = &listeners.tcp;
    loop {
        tokio::select! {
            biased;
            _ = &mut stopped => break,
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                if let Err(error) = ended {
                    tracing::error!(%error, "resp: a connection's task failed");
                }
            }
            _ = sample_timer.tick() => shared.stats.sample(&shared.traffic.counts),
            accepted = listeners.accept_unix() => match accepted {
                Ok(stream) => admit_unix(stream, &shared, &mut connections),
                Err(error) => {
                    tracing::warn!(%error, "resp: cannot accept a connection on the unix socket");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
            accepted = listener.accept() => match accepted {
                Ok((stream, address)) => {
                    reserve.restore();
                    admit(stream, address, &shared, &mut connections);
                }
                Err(error) if fd_limit::is_none_left(&error) => {
                    match reserve.accept(listener).await {
                        Some(stream) => refuse(&stream, &shared),
                        None => sleep(ACCEPT_RETRY_DELAY).await,
                    }
                    reserve.restore();
                }
                Err(error) => {
                    tracing::warn!(%error, "resp: cannot accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
    drop(listeners);
    drop(watchers);
    if is_announced {
        shared.backend.advertise_redis_endpoint(None).await;
    }
    shared.registry.close_all();
    loop {
        let all_ended = async { while connections.join_next().await.is_some() {} };
        if timeout(GRACE, all_ended).await.is_ok() || shared.registry.have_all_answered() {
            return connections.shutdown().await;
        }
    }
}

/// Rejects a client because the client limit is reached.
fn refuse(stream: &TcpStream, shared: &Shared) {
    shared.stats.rejected.add(1);
    if shared.handshakes.is_some() {
        tracing::info!("resp: no TLS handshake: the process has no file descriptor left");
        return;
    }
    // Best effort: the send buffer is empty, and the client sees the close either way.
    let _written = stream.try_write(TOO_MANY_CLIENTS);
}

fn admit(
    stream: TcpStream,
    address: SocketAddr,
    shared: &Arc<Shared>,
    connections: &mut JoinSet<()>,
) {
    let local_address = stream.local_addr().unwrap_or(shared.address);
    let Some((client, registration)) =
        register(shared, Address::Tcp(address), Address::Tcp(local_address))
    else {
        let Some(handshakes) = &shared.handshakes else { return refuse(&stream, shared) };
        shared.stats.rejected.add(1);
        if let Some(refusal) = handshakes.refuse(stream, TOO_MANY_CLIENTS) {
            connections.spawn(refusal);
        }
        return;
    };
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "resp: TCP_NODELAY refused");
    }
    if let Err(error) = keepalive::enable(&stream, shared.config.keepalive_seconds()) {
        tracing::debug!(%error, "resp: TCP keep-alive refused");
    }
    let shared = Arc::clone(shared);
    connections.spawn(async move {
        let socket = match &shared.handshakes {
            Some(handshakes) => Box::pin(handshakes.accept(stream, &registration.handle)).await,
            None => Some(Socket::Tcp(stream)),
        };
        if let Some(socket) = socket {
            serve_client(socket, shared, client, registration).await;
        }
    });
}

fn admit_unix(stream: UnixStream, shared: &Arc<Shared>, connections: &mut JoinSet<()>) {
    let path = shared.config.unix_socket.clone().unwrap_or_default();
    let address = Address::Unix(path.to_string_lossy().into());
    if let Some((client, registration)) = register(shared, address.clone(), address) {
        connections.spawn(serve_client(
            Socket::Unix(stream),
            Arc::clone(shared),
            client,
            registration,
        ));
    } else {
        shared.stats.rejected.add(1);
        let _written = socket2::SockRef::from(&stream).send(TOO_MANY_CLIENTS);
    }
}

/// Registers a client. Returns `None` if the client limit is reached.
fn register(
    shared: &Shared,
    address: Address,
    local_address: Address,
) -> Option<(Client, Registration)> {
    let client = shared.backend.client();
    let id = shared.backend.client_id_base().saturating_add(client.number());
    let registration = shared.registry.register(id, address, local_address)?;
    shared.stats.connections.add(1);
    Some((client, registration))
}

pub(super) async fn serve_client(
    socket: Socket,
    shared: Arc<Shared>,
    client: Client,
    registration: Registration,
) {
    let config = &shared.config;
    let size = |size: bytesize::ByteSize| usize::try_from(size.as_u64()).unwrap_or(usize::MAX);
    let limits = Limits {
        bulk_max: size(config.bulk_max),
        arguments_max: config.arguments_max,
        request_max: size(config.request_max),
        ..Limits::default()
    };
    let ticket_holder = TicketHolder::new(Arc::clone(&shared.ticket_queue));
    let connection = Connection::new(shared, Arc::clone(&registration.handle), client);
    let wire = Wire::new(socket, Arc::clone(&ticket_holder), limits);
    let (end, wire) = ticket_holder.drive(pin!(Driver::new(wire, connection).run())).await;
    let address = &registration.handle.address;
    if matches!(
        end,
        CloseReason::Disconnected | CloseReason::Reset | CloseReason::Quit | CloseReason::Killed
    ) {
        tracing::debug!(client = %address, %end, "resp: connection ended");
    } else {
        tracing::info!(client = %address, %end, "resp: connection ended");
    }
    // Unregister first, so that a client that sees the close finds its slot free.
    drop(registration);
    drop(wire);
}
