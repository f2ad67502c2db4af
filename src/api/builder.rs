//! Starts a node inside a program.
//!
//! Invariants: a setting that cannot take effect is an error; a failed start stops its node.

use std::fmt::Display;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::program::embedded;
use super::start::{Discovery, Preference, read_config_file};
use super::{Error, ErrorKind, Result, TickHandle};
use crate::node::config::Tls;
use crate::node::config::Url;
use crate::node::rendezvous::{self, Project};
use crate::node::{Config, DeploySetup, Node};
use crate::server::Ports;

/// Configures and starts a [`Node`]. Invalid options are reported by [`Builder::start`].
///
/// | given | the node joins |
/// |---|---|
/// | [`Builder::url`], or `QUORATE_URL` in the environment | that fleet |
/// | nothing | the processes of this user on this machine that name the same [cluster](Builder::cluster) |
/// | a configuration with seeds, a secret or a data folder | the cluster that it describes |
/// | [`Builder::alone`] | no other node |
///
/// A game server ends the chain with `Builder::serve`, which also handles signals, health checks
/// and deploys, or with `Builder::run` if it has no HTTP server. A program with its own tokio
/// runtime calls `Builder::start`, and a synchronous one `Builder::start_blocking`.
///
/// ```no_run
/// # async fn example() -> quorate::Result<()> {
/// let node = quorate::Node::builder()
///     .cluster("my-game")
///     .http("127.0.0.1:7380")
///     .redis("127.0.0.1:6379")
///     .start()
///     .await?;
/// # Ok(())
/// # }
/// ```
///
/// # Logging
///
/// quorate logs through `tracing`, and needs no filter. Install your subscriber before the node
/// starts. It gets the routine lines of the Raft library only if it takes the target `openraft` at
/// the level `debug`.
#[derive(Clone, Debug, Default)]
#[must_use = "no node runs before `start`"]
pub struct Builder {
    config: Config,
    ports: Ports,
    cluster: Option<String>,
    url: Option<Url>,
    is_alone: bool,
    is_one_machine: bool,
    project: Option<Project>,
    folder: Option<PathBuf>,
    keep_state: Option<Duration>,
    restore: Option<PathBuf>,
    http: Option<SocketAddr>,
    redis: Option<SocketAddr>,
    http_tls: Option<Tls>,
    redis_tls: Option<Tls>,
    redis_socket: Option<PathBuf>,
    /// Whether [`Builder::serve`] will say when the game listens.
    has_server: bool,
    first_error: Option<Error>,
}

impl Node {
    /// Returns a [`Builder`] for starting a node.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

pub(super) fn config_error(text: impl Display) -> Error {
    Error::new(ErrorKind::Config, text)
}

/// Resolves `address`, preferring IPv4, which every client of `localhost` can reach.
pub(super) fn resolve(option: &str, address: impl ToSocketAddrs) -> Result<SocketAddr> {
    let invalid =
        |why: &dyn Display| config_error(format_args!("{option}: {why}; the form is IP:PORT"));
    let addresses = address.to_socket_addrs().map_err(|error| invalid(&error))?;
    addresses.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| invalid(&"no address"))
}

impl Builder {
    /// Sets the cluster name: 1 to 63 characters from `a-z`, `0-9` and `-`. Programs without one
    /// share the cluster `quorate`. A name in the URL takes precedence.
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.cluster = Some(name.into());
        self
    }

    /// Joins the fleet of a URL such as `quorate://SECRET@game.internal`, and ignores
    /// `QUORATE_URL`. `quorate::node::config::Url` describes its parts and options.
    pub fn url(mut self, url: &str) -> Self {
        self.url = self.defer_error(url.parse::<Url>().map_err(Error::from));
        self
    }

    /// Starts an empty cluster of one that keeps nothing, and ignores `QUORATE_URL`. Use it in tests.
    pub const fn alone(mut self) -> Self {
        self.is_alone = true;
        self
    }

    /// Declares that the cluster has only this machine. `QUORATE_ONE_MACHINE=true` does the same,
    /// and a URL overrides both.
    ///
    /// On a hosting platform, or with `NODE_ENV=production`, a process without a URL needs this,
    /// unless its machine already has such a cluster. It could otherwise serve a cluster of its own
    /// because a variable was forgotten.
    pub const fn one_machine(mut self) -> Self {
        self.is_one_machine = true;
        self
    }

    /// Names the project that this program belongs to. Without a URL, it refuses to start if its
    /// machine has a cluster of the same name that belongs to another project.
    ///
    /// Under `cargo run`, the default is the workspace's folder. Otherwise there is no check.
    pub fn project(mut self, name: &str) -> Self {
        self.project = Some(Project::named(name));
        self
    }

    /// Serves the status page, health checks and metrics at `address`.
    ///
    /// The processes of a machine may share an address. The first one serves it. When that one
    /// exits, another takes over within 200 ms, or within a second if it is a light node, and
    /// clients must reconnect. A process that is frozen keeps the port. If an unrelated program
    /// holds it, the node logs a warning after some seconds, and keeps trying. With port 0,
    /// [`Node::http_address`] returns the assigned port.
    ///
    /// On a shared port, `/readyz`, `/status` and `/metrics` describe only the process that serves
    /// it. To monitor every process, give each its own port, or mount
    /// [`Handler`](crate::adapters::http::Handler) in your own HTTP server. That handler is read-only and
    /// has no authentication. It shows addresses, rooms and keys, so put it behind your own login.
    pub fn http(mut self, address: impl ToSocketAddrs) -> Self {
        self.http = self.defer_error(resolve("http", address));
        self
    }

    /// Serves the Redis protocol at `address`, shared as with [`Builder::http`]. An address that
    /// other machines reach needs a password under `[resp]` in the [configuration
    /// file](Builder::config_file).
    ///
    /// For a Redis client inside this process, [`PrivateRedis`](crate::adapters::PrivateRedis) opens
    /// a port on loopback with a random password. That port is not shared, so the exit of another process
    /// never disconnects the client.
    pub fn redis(mut self, address: impl ToSocketAddrs) -> Self {
        self.redis = self.defer_error(resolve("redis", address));
        self
    }

    /// Serves the port of [`Builder::http`] with TLS.
    pub fn http_tls(mut self, tls: Tls) -> Self {
        self.http_tls = Some(tls);
        self
    }

    /// Serves the port of [`Builder::redis`] with TLS only.
    pub fn redis_tls(mut self, tls: Tls) -> Self {
        self.redis_tls = Some(tls);
        self
    }

    /// Also serves the protocol of [`Builder::redis`] on a Unix socket.
    pub fn redis_socket(mut self, path: impl Into<PathBuf>) -> Self {
        self.redis_socket = Some(path.into());
        self
    }

    /// Sets all other settings. The options of this builder take precedence.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Reads all other settings from a TOML file, in place of [`Builder::config`].
    /// `config/node.toml` in the repository explains every key.
    ///
    /// A table `[http]` or `[resp]` opens its port, unless it has `enabled = false`.
    /// `Builder::http` and `Builder::redis` then replace only the address, and the table's
    /// passwords and TLS stay. A `Config` from `Config::read` opens no port.
    pub fn config_file(mut self, path: impl AsRef<Path>) -> Self {
        let path = path.as_ref();
        let invalid = |why: &dyn Display| config_error(format_args!("{}: {why}", path.display()));
        let text = read_config_file(path).map_err(|error| invalid(&error));
        let parsed = text.and_then(|text| Ports::read(&text).map_err(|error| invalid(&error)));
        (self.config, self.ports) = self.defer_error(parsed).unwrap_or_default();
        self.config.cluster.locate_users(path);
        self
    }

    /// Sets the folder in which the processes of this machine meet and keep their journals, in
    /// place of `QUORATE_RENDEZVOUS`. It must be on a local disk.
    pub fn folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.folder = Some(folder.into());
        self
    }

    /// Lets the state on this machine expire once no process has run there for `time`. By default
    /// it stays until `quorate reset` deletes it. With zero, nothing is saved.
    pub const fn keep_state(mut self, time: Duration) -> Self {
        self.keep_state = Some(time);
        self
    }

    /// Starts the cluster from a backup or an RDB file, which replaces its stored state.
    ///
    /// Starting fails if the cluster is running. Set this once, on a single process, and start the
    /// others as usual.
    pub fn restore(mut self, path: impl Into<PathBuf>) -> Self {
        self.restore = Some(path.into());
        self
    }

    /// Starts the node and waits until it is ready.
    ///
    /// A fleet node waits until it finds its peers, and reports the reason in its log and status
    /// page. Call [`Node::leave`] before the process exits, also at SIGTERM. That stops the node
    /// and closes its ports. Dropping the node does not stop it.
    ///
    /// Use tokio's multi-threaded runtime, with any number of workers. The node and its rooms then
    /// get their own threads, as described at `Builder::run`, and the node leaves when that runtime
    /// shuts down, as when `main` fails. In such a leave, rooms get only 1 s to move, and the
    /// others are saved for a later process.
    ///
    /// On a current-thread runtime, as in `#[tokio::test]`, everything shares the caller's thread
    /// and its clock. A long script or a room that blocks then stops everything else, and the node
    /// does not leave by itself.
    ///
    /// Like `Builder::serve`, this warns if the next deploy would lose matches, and the node hands
    /// over through the store when a new container asks for that. But the program must handle
    /// SIGTERM, `Node::stopped` and the health check (`Node::health`) itself, and `Node::leave`
    /// knows no grace period.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Config`] if an option, file or port is unusable, or if the process
    /// would serve another cluster than the intended one, and
    /// [`ErrorKind::Unavailable`] if this machine's processes do not reply within 30 s or the node
    /// stops before it is ready.
    ///
    /// # Cancel safety
    /// This method is not cancel safe: a node that has started keeps running.
    // Not an `async fn`, so that the body is compiled once here instead of in each dependent crate.
    pub fn start(self) -> BoxFuture<'static, Result<Node>> {
        Box::pin(async move {
            if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
                return self.launch().await?.ready().await;
            }
            embedded::start(self).await
        })
    }

    pub(super) const fn with_server(mut self) -> Self {
        self.has_server = true;
        self
    }

    /// Starts the node on the caller's runtime.
    pub(super) fn launch(mut self) -> BoxFuture<'static, Result<Launched>> {
        Box::pin(async move {
            let mut ports = std::mem::take(&mut self.ports);
            ports = self.http.into_iter().fold(ports, Ports::http);
            ports = self.redis.into_iter().fold(ports, Ports::redis);
            self.apply_access_options(&mut ports)?;
            ports.check().map_err(config_error)?;
            self.start_node(ports).await
        })
    }

    /// Starts the node on its own runtime and blocks until it is ready. For synchronous programs.
    ///
    /// # Errors
    /// Fails like [`Builder::start`], or if the runtime cannot be created.
    ///
    /// # Panics
    /// Panics if called from an async context.
    pub fn start_blocking(self) -> Result<TickHandle> {
        let mut builder = quorate_base::task::node_runtime();
        let runtime = builder.worker_threads(1).thread_name("quorate").build();
        let runtime = runtime.map_err(|error| {
            Error::new(ErrorKind::Unavailable, format_args!("cannot start the runtime: {error}"))
        })?;
        Ok(TickHandle::owning(runtime.block_on(self.start())?, runtime))
    }

    /// Stores the first error, for `start` to return.
    fn defer_error<T>(&mut self, outcome: Result<T>) -> Option<T> {
        outcome.map_err(|error| self.first_error.get_or_insert(error)).ok()
    }

    async fn start_node(self, ports: Ports) -> Result<Launched> {
        let Self { mut config, cluster, url, is_alone, folder, keep_state, first_error, .. } = self;
        first_error.map_or(Ok(()), Err)?;
        config.node.restore = self.restore.or(config.node.restore);
        if let Some(name) = cluster {
            config.cluster.id = name.parse().map_err(rendezvous::Error::Name)?;
        }
        let has_peers = !config.node.seeds.is_empty() || config.cluster.bootstrap_expect != 1;
        if is_alone && (url.is_some() || has_peers) {
            return Err(config_error(
                "a node that is alone takes no url, seeds or bootstrap_expect",
            ));
        }
        let preference = if is_alone { Preference::Alone } else { Preference::Embedded };
        let discovery = Discovery::choose(&mut config, url, preference)?;
        let has_journals = !is_alone && config.node.data_dir.is_none();
        if matches!(discovery, Discovery::Configured)
            && !has_journals
            && (folder.is_some() || keep_state.is_some())
        {
            return Err(config_error(
                "folder and keep_state are for journals, which a node that is alone or has only a data folder does not keep",
            ));
        }
        let mut options = rendezvous::Options::default();
        options = folder.as_deref().into_iter().fold(options, rendezvous::Options::folder);
        options = keep_state.into_iter().fold(options, rendezvous::Options::keep_state);
        let project = self.project.or_else(Project::of_cargo);
        options = project.into_iter().fold(options, rendezvous::Options::project);
        if self.is_one_machine {
            options = options.one_machine();
        }
        if is_alone {
            options = options.keep_state(Duration::ZERO);
        }
        let (is_shared, has_store) = match &discovery {
            Discovery::Fleet(url) => (true, url.store_or_variable()?.is_some()),
            Discovery::Configured => (config.can_be_joined(), false),
            Discovery::Local => (false, false),
        };
        let setup = DeploySetup { is_shared, has_store, ..DeploySetup::default() };
        let is_deployed = !is_alone && Url::of_test_fleet()?.is_none();
        let is_held = self.has_server && discovery.holds_starts();
        let start = discovery.start(config, options, &ports, None);
        let node = if is_held { crate::node::hold_start(start).await } else { start.await }?;
        if self.has_server {
            node.game_server().note_listening(false);
        }
        Ok(Launched { node, ports, setup: is_deployed.then_some(setup) })
    }

    fn apply_access_options(&mut self, ports: &mut Ports) -> Result<()> {
        if ports.http.is_none() && self.http_tls.is_some() {
            return Err(config_error("http_tls needs the option http too"));
        }
        if ports.resp.is_none() && (self.redis_tls.is_some() || self.redis_socket.is_some()) {
            return Err(config_error("redis_tls and redis_socket need the option redis too"));
        }
        if let Some(http) = &mut ports.http {
            http.tls = self.http_tls.take().or(http.tls.take());
        }
        if let Some(resp) = &mut ports.resp {
            resp.tls = self.redis_tls.take().or(resp.tls.take());
            resp.unix_socket = self.redis_socket.take().or(resp.unix_socket.take());
        }
        Ok(())
    }
}

/// A node that runs, but may not be ready.
pub(super) struct Launched {
    pub(super) node: Node,
    ports: Ports,
    /// `None` in a test.
    setup: Option<DeploySetup>,
}

impl Launched {
    /// Returns the node once it is ready. After an error, it has left.
    pub(super) fn ready(&self) -> BoxFuture<'_, Result<Node>> {
        Box::pin(async move {
            if let Err(error) = serve(&self.node, &self.ports).await {
                self.node.leave().await;
                return Err(error);
            }
            if let Some(text) = self.setup.and_then(|it| it.with_node(&self.node).warning()) {
                warn_of_deploy(&text);
            }
            Ok(self.node.clone())
        })
    }
}

#[expect(clippy::print_stderr, reason = "a program without a log must see this too")]
fn warn_of_deploy(text: &str) {
    if tracing::enabled!(tracing::Level::WARN) {
        tracing::warn!("{text}");
    } else {
        eprintln!("quorate: {text}");
    }
}

/// Opens the ports first, so that the page can say why the node is not ready.
async fn serve(node: &Node, ports: &Ports) -> Result<()> {
    ports.open(node).await.map_err(config_error)?;
    tokio::select! {
        biased;
        () = node.ready() => Ok(()),
        why = node.stopped() => Err(rendezvous::Error::Stopped(why).into()),
    }
}
