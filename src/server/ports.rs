//! The HTTP port and the Redis port of an embedded node, shared by the processes of a machine.
//!
//! The first process to bind an address serves it. The others retry, and one takes over when that
//! process exits. A warning is logged if a program outside the cluster holds the port.
//!
//! The processes do not share a port by `SO_REUSEPORT`, which differs between systems and would
//! silently mix the clients of two clusters. The price is that a frozen process keeps the port.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::time::beat;
use tokio::time::Instant;

use super::{http, resp};
use crate::node::config::{self, File};
use crate::node::{Config, LeaveStep, Node, PortNumber};

const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often a light node tries again to bind a busy port. It also tries whenever a session ends.
const LIGHT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time for gossip to announce the member that holds a busy port, before a warning is logged.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The ports that an embedded node opens. By default there are none.
///
/// All processes on a machine may use the same address. One process serves it, and another takes
/// over within 200 ms of its exit; a light node can take up to a second. Clients must then
/// reconnect. A frozen process keeps the port. If an unrelated program holds it, the node logs a
/// warning after 5 s.
///
/// On a shared port, `/readyz`, `/status` and `/metrics` describe only the process that currently
/// serves it. To monitor every process, give each its own port. With port 0, each process gets a
/// free one.
///
/// ```
/// use quorate::internal::Ports;
/// use quorate::{Config, Node};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::start(Config::default()).await?;
/// Ports::default().http("127.0.0.1:0".parse()?).open(&node).await?;
/// println!("the page is at http://{}", node.http_address().expect("it is open"));
/// # node.leave().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ports {
    /// The HTTP port, which serves the status page, health checks and metrics.
    pub http: Option<http::Config>,
    /// The Redis port.
    pub resp: Option<resp::Config>,
}

/// An error opening a port. Requires a configuration change.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PortError {
    /// The HTTP port could not be opened.
    #[error(transparent)]
    Http(#[from] http::Error),
    /// The Redis port could not be opened.
    #[error(transparent)]
    Resp(#[from] resp::Error),
}

impl Ports {
    /// Parses the configuration file of an embedded node. An `[http]` or `[resp]` table enables its
    /// port, unless it has `enabled = false`. Logs a warning for `[bridge]`, which only the
    /// `quorate` binary supports.
    ///
    /// # Errors
    /// Fails on invalid TOML, an unknown key, or a value of the wrong type.
    pub fn read(text: &str) -> Result<(Config, Self), config::Error> {
        let (config, resp, http) =
            File::<Option<resp::Config>, Option<http::Config>>::read(text)?.split();
        if config.bridge != config::BridgeConfig::default() {
            tracing::warn!("[bridge] has no effect in an embedded node; run `quorate follow`");
        }
        Ok((config, Self { http, resp }))
    }

    /// Enables the HTTP port at `address`, keeping the other `[http]` settings.
    #[must_use]
    pub fn http(mut self, address: SocketAddr) -> Self {
        let config = self.http.get_or_insert_default();
        (config.enabled, config.listen) = (true, address);
        self
    }

    /// Opens the Redis port at `address`. Keeps other `[resp]` settings. An address reachable from
    /// other machines requires a password.
    #[must_use]
    pub fn redis(mut self, address: SocketAddr) -> Self {
        let config = self.resp.get_or_insert_default();
        (config.enabled, config.listen) = (true, address);
        self
    }

    /// Validates the password and TLS files without starting a node.
    ///
    /// # Errors
    /// Fails if a file is unusable, or if the Redis port is remotely reachable without a password.
    pub fn check(&self) -> Result<(), PortError> {
        self.http.iter().try_for_each(http::Config::check)?;
        Ok(self.resp.iter().try_for_each(resp::Config::check)?)
    }

    /// Opens the ports and serves them until `node` leaves or stops. If an address is in use, the
    /// node waits for it, and logs a warning if no cluster member holds it.
    ///
    /// # Errors
    /// Fails like [`Ports::check`], or if an address is not local or permission is denied. No port
    /// is left open on failure.
    // Not an `async fn`, so that the servers are compiled once rather than in each dependent crate.
    pub fn open<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<(), PortError>> {
        Box::pin(async move {
            let http = self.http.clone().filter(|config| config.enabled).map(Port::Http);
            let resp = self.resp.clone().filter(|config| config.enabled).map(Port::Resp);
            // Bind all ports before spawning any task, so that an error leaves none open.
            let mut bound = Vec::new();
            // The Redis port goes first, because its password also guards the HTTP port.
            for port in resp.into_iter().chain(http) {
                bound.push((port.bind(node).await?, port));
            }
            for (server, port) in bound {
                let address = server.as_ref().map_or(port.address(), Server::address);
                match port {
                    Port::Http(_) => node.ports().set_http_address(address),
                    Port::Resp(_) => node.ports().set_redis_address(address),
                }
                node.spawn("port", port.serve(node.clone(), server));
            }
            Ok(())
        })
    }
}

/// A Redis port for the clients inside this process: on loopback, with a random password, and not
/// announced to other nodes.
///
/// Such clients use the node of their own process, so the death of another process never
/// disconnects them.
#[derive(Debug)]
pub struct PrivateRedis {
    listener: std::net::TcpListener,
    address: SocketAddr,
    password: String,
}

impl PrivateRedis {
    /// Binds a free port. Connections queue until [`PrivateRedis::serve`] runs.
    ///
    /// # Errors
    /// Fails if the OS cannot provide a port or random bytes.
    pub fn bind() -> io::Result<Self> {
        let random = crate::node::random().map_err(io::Error::other)?;
        let password = random.iter().map(|byte| format!("{byte:02x}")).collect();
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        Ok(Self { address: listener.local_addr()?, listener, password })
    }

    /// Returns the address that clients connect to.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the password that clients must send.
    #[must_use]
    pub fn password(&self) -> &str {
        &self.password
    }

    /// Serves the port until `node` leaves or stops. Takes only the limits from `config`.
    ///
    /// # Errors
    /// Fails if the listener cannot be registered with the runtime.
    pub fn serve(self, node: Node, config: resp::Config) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            let listener = tokio::net::TcpListener::from_std(self.listener)?;
            let password = resp::Password::new(self.password);
            let server = resp::Server::private(listener, node.clone(), config, password)?;
            let _delay = node.delay_leave(LeaveStep::Ports);
            node.ends().await;
            server.shutdown().await;
            Ok(())
        })
    }
}

#[expect(clippy::large_enum_variant, reason = "a node has two of them at most")]
enum Port {
    Http(http::Config),
    Resp(resp::Config),
}

enum Server {
    Http(http::Server),
    Resp(resp::Server),
}

impl Server {
    const fn address(&self) -> SocketAddr {
        match self {
            Self::Http(server) => server.address(),
            Self::Resp(server) => server.address(),
        }
    }
}

impl Port {
    const fn address(&self) -> SocketAddr {
        match self {
            Self::Http(config) => config.listen,
            Self::Resp(config) => config.listen,
        }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Http(_) => "HTTP",
            Self::Resp(_) => "Redis",
        }
    }

    /// Returns `None` if the address is in use.
    async fn bind(&self, node: &Node) -> Result<Option<Server>, PortError> {
        let bound: Result<Server, PortError> = match self {
            Self::Http(config) => {
                http::Server::bind(node, config).await.map(Server::Http).map_err(Into::into)
            }
            Self::Resp(config) => {
                let bound = resp::Server::bind(node.clone(), config.clone()).await;
                bound.map(Server::Resp).map_err(Into::into)
            }
        };
        match bound {
            Err(
                PortError::Http(http::Error::Bind { source, .. })
                | PortError::Resp(resp::Error::Bind { source, .. }),
            ) if source.kind() == io::ErrorKind::AddrInUse => Ok(None),
            bound => bound.map(Some),
        }
    }

    /// Serves the port, as soon as it is free, until the node ends.
    async fn serve(self, node: Node, server: Option<Server>) {
        let server = match server {
            Some(server) => server,
            None => tokio::select! {
                biased;
                () = node.ends() => return,
                server = self.wait_until_free(&node) => server,
            },
        };
        tracing::info!(address = %server.address(), "this process serves the {} port", self.name());
        match server {
            Server::Http(server) => {
                node.ports().announce_http_port(Some(server.address())).await;
                node.ends().await;
                drop(server);
                node.ports().announce_http_port(None).await;
            }
            Server::Resp(server) => {
                let _delay = node.delay_leave(LeaveStep::Ports);
                node.ends().await;
                server.shutdown().await;
            }
        }
    }

    async fn wait_until_free(&self, node: &Node) -> Server {
        let name = self.name();
        let address = self.address();
        let mut checked_at = Instant::now();
        let mut was_missing = false;
        let mut is_logged = false;
        let mut sessions = node.consensus().sessions();
        loop {
            if node.consensus().is_light() {
                tokio::select! {
                    biased;
                    Ok(()) = sessions.changed() => beat::next(BIND_RETRY_INTERVAL).await,
                    () = beat::next(LIGHT_RETRY_INTERVAL) => {}
                }
            } else {
                beat::next(BIND_RETRY_INTERVAL).await;
            }
            let problem = match self.bind(node).await {
                Ok(Some(server)) => return server,
                Ok(None) => {
                    if checked_at.elapsed() < ANNOUNCE_TIMEOUT / 2 {
                        continue;
                    }
                    let is_missing = self.is_announced(node).await == Some(false);
                    (checked_at, is_logged) = (Instant::now(), is_logged && is_missing);
                    // Check twice, since a process may have taken the port a moment ago.
                    if !(std::mem::replace(&mut was_missing, is_missing) && is_missing) {
                        continue;
                    }
                    format!(
                        "the {name} port {address} is in use, and no process of this cluster says that it has it: clients of that port \
                         reach another program. Choose another port"
                    )
                }
                Err(error) => error.to_string(),
            };
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!("{problem}; this node keeps trying");
            }
        }
    }

    /// Returns whether a live node on this machine announces the port, or `None` if unknown.
    async fn is_announced(&self, node: &Node) -> Option<bool> {
        let port = match self {
            Self::Http(config) => PortNumber::Http(config.listen.port()),
            Self::Resp(config) => {
                let advertised = config.advertise.filter(|address| address.port() != 0);
                PortNumber::Redis(advertised.unwrap_or(config.listen).port())
            }
        };
        node.is_announced_locally(port, Instant::now() + LIGHT_RETRY_INTERVAL).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::transport::Secret;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpStream;
    use tokio::time::{sleep, timeout};

    use super::*;

    const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    async fn start(folder: &tempfile::TempDir, seed: Option<&Node>) -> Node {
        let mut config = Config::default();
        config.cluster.secret = Some(Secret::generate([7; 32]));
        config.node.lock_dir = Some(folder.path().to_owned());
        config.node.seeds.extend(seed.map(|seed| seed.address().to_string()));
        let node = Node::start(config).await.unwrap();
        timeout(Duration::from_secs(60), node.ready()).await.unwrap();
        node
    }

    async fn wait_until(condition: impl AsyncFn() -> bool) {
        let wait = async {
            while !condition().await {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(60), wait).await.unwrap();
    }

    /// Returns the id of the node that serves the HTTP port.
    async fn served_by(address: SocketAddr) -> Option<String> {
        let mut stream = TcpStream::connect(address).await.ok()?;
        stream.write_all(b"GET /status HTTP/1.0\r\n\r\n").await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        let status: serde_json::Value =
            serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        Some(status["node"]["id"].as_str()?.to_owned())
    }

    /// Sends inline commands on one connection and returns the last reply.
    async fn reply(address: SocketAddr, commands: &[&str]) -> Option<String> {
        let mut stream = BufReader::new(TcpStream::connect(address).await.ok()?);
        let mut line = String::new();
        for command in commands {
            line.clear();
            stream.write_all(format!("{command}\r\n").as_bytes()).await.ok()?;
            stream.read_line(&mut line).await.ok()?;
        }
        Some(line.trim_end().to_owned())
    }

    #[tokio::test]
    async fn a_leave_ends_only_after_the_redis_port_has_answered_its_writes() {
        let folder = tempfile::tempdir().unwrap();
        let leaving = start(&folder, None).await;
        let staying = start(&folder, Some(&leaving)).await;
        Ports::default().redis(ANY_PORT).open(&leaving).await.unwrap();
        let stream = TcpStream::connect(leaving.redis_address().unwrap()).await.unwrap();
        let mut stream = BufReader::new(stream);
        let (answered, mut answers) = tokio::sync::watch::channel(0);
        let write = async {
            let mut line = String::new();
            while stream.write_all(b"INCR n\r\n").await.is_ok()
                && stream.read_line(&mut line).await.is_ok_and(|count| count > 0)
            {
                assert!(std::mem::take(&mut line).starts_with(':'));
                answered.send_modify(|count| *count += 1);
            }
        };
        let leave = async {
            answers.wait_for(|count| *count > 10).await.unwrap();
            leaving.leave().await;
        };
        timeout(Duration::from_secs(60), async { tokio::join!(write, leave) }).await.unwrap();
        let get = quorate_data::command::Command::parse(&["GET".into(), "n".into()]).unwrap();
        let count = answered.borrow().to_string();
        assert_eq!(
            staying.command(get).await,
            Ok(quorate_data::command::Reply::Bulk(count.into()))
        );
        staying.leave().await;
    }

    #[tokio::test]
    async fn second_node_waits_for_the_ports_and_takes_them_over() {
        let folder = tempfile::tempdir().unwrap();
        let first = start(&folder, None).await;
        Ports::default().http(ANY_PORT).redis(ANY_PORT).open(&first).await.unwrap();
        let http = first.http_address().unwrap();
        let redis = first.redis_address().unwrap();
        let second = start(&folder, Some(&first)).await;
        let ports = Ports::default().http(http).redis(redis);
        ports.open(&second).await.unwrap();
        assert_eq!((second.http_address(), second.redis_address()), (Some(http), Some(redis)));
        assert_eq!(served_by(http).await, Some(first.id().to_string()));
        assert_eq!(reply(redis, &["INCR visits"]).await.unwrap(), ":1");
        for port in [Port::Http(ports.http.unwrap()), Port::Resp(ports.resp.unwrap())] {
            wait_until(async || port.is_announced(&second).await == Some(true)).await;
        }

        first.leave().await;
        wait_until(async || served_by(http).await == Some(second.id().to_string())).await;
        wait_until(async || reply(redis, &["EXISTS visits"]).await.is_some_and(|it| it == ":1"))
            .await;
        second.leave().await;
        wait_until(async || [http, redis].iter().all(|it| std::net::TcpListener::bind(it).is_ok()))
            .await;
    }

    #[tokio::test]
    async fn port_held_by_another_program_is_not_announced() {
        let folder = tempfile::tempdir().unwrap();
        let node = start(&folder, None).await;
        let other = std::net::TcpListener::bind(ANY_PORT).unwrap();
        let ports = Ports::default().redis(other.local_addr().unwrap());
        ports.open(&node).await.unwrap();
        assert_eq!(Port::Resp(ports.resp.unwrap()).is_announced(&node).await, Some(false));
        node.leave().await;
    }

    #[tokio::test]
    async fn private_port_asks_for_its_password_and_is_not_announced() {
        let folder = tempfile::tempdir().unwrap();
        let private = PrivateRedis::bind().unwrap();
        let address = private.address();
        let login = format!("AUTH {}", private.password());
        let early = tokio::spawn(async move { reply(address, &[&login, "INCR visits"]).await });
        let node = start(&folder, None).await;
        let serving = tokio::spawn(private.serve(node.clone(), resp::Config::default()));
        assert_eq!(early.await.unwrap().unwrap(), ":1");
        assert!(reply(address, &["INCR visits"]).await.unwrap().starts_with("-NOAUTH"));
        assert_eq!(node.all_redis_endpoints().await, []);
        node.leave().await;
        serving.await.unwrap().unwrap();
    }

    #[test]
    fn config_table_enables_its_port_and_errors_name_the_cause() {
        assert_eq!(Ports::read("").unwrap().1, Ports::default());
        let (_, ports) = Ports::read("[http]\nlisten = \"127.0.0.1:0\"").unwrap();
        assert_eq!(ports, Ports::default().http(ANY_PORT));
        let unknown = Ports::read("[resp]\nprot = 1").unwrap_err().to_string();
        assert!(unknown.starts_with("line 2: unknown field `prot`"), "{unknown}");
        for (text, expected) in [
            ("[resp]\nlisten = \"0.0.0.0:0\"", "there is no password"),
            ("[http]\npassword_file = \"no/such/file\"", "http.password_file no/such/file"),
        ] {
            let error = Ports::read(text).unwrap().1.check().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
