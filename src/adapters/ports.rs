//! The HTTP port and the Redis port of an embedded node, shared by the processes of a machine.
//!
//! Owns which process listens. The first one to bind an address serves it; the others keep trying, and one of them takes over when that
//! process leaves or dies. Does not know either protocol. Invariant: a port that stays with a program outside the cluster is logged.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{http, resp};
use crate::node::config::{self, Extended, File};
use crate::node::{Config, Node};
use crate::time::beat;

/// How often a process tries to bind a port that is in use.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a port may be in use without a member that announces it. Gossip needs a few rounds.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The ports that an embedded node opens. By default there are none.
///
/// All processes of a machine may name the same address. One of them serves it, and another takes over within 200 ms when that one
/// leaves or dies. With port 0, each process gets a port of its own.
///
/// ```
/// use quorate::adapters::Ports;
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
    /// The port of the page, the health checks and the metrics.
    pub http: Option<http::Config>,
    /// The Redis port.
    pub resp: Option<resp::Config>,
    /// TLS for the HTTP port.
    pub http_access: http::Access,
    /// TLS, a host name and a unix socket for the Redis port.
    pub resp_access: resp::Access,
}

/// Why a port cannot be opened. Change the configuration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PortError {
    /// The HTTP port.
    #[error(transparent)]
    Http(#[from] http::Error),
    /// The Redis port.
    #[error(transparent)]
    Resp(#[from] resp::Error),
}

impl Ports {
    /// Reads the configuration file of an embedded node. A table `[http]` or `[resp]` opens its port, unless it has `enabled = false`.
    /// Logs a warning for `[bridge]`, which only the program acts on.
    ///
    /// # Errors
    /// When the text is no TOML, names an unknown key, or gives a key a value of another kind.
    pub fn read(text: &str) -> Result<(Config, Self), config::Error> {
        let (config, resp, http) =
            File::<Option<resp::Table>, Option<http::Table>>::read(text)?.split();
        if config.bridge != config::BridgeConfig::default() {
            tracing::warn!("[bridge] has no effect in an embedded node; run `quorate follow`");
        }
        let (http, http_access) = http.map(|it| (Some(it.base), it.extension)).unwrap_or_default();
        let (resp, resp_access) = resp.map(|it| (Some(it.base), it.extension)).unwrap_or_default();
        Ok((config, Self { http, resp, http_access, resp_access }))
    }

    /// Opens the page, the health checks and the metrics at `address`. The other keys of `[http]` stay.
    #[must_use]
    pub fn http(mut self, address: SocketAddr) -> Self {
        let config = self.http.get_or_insert_default();
        (config.enabled, config.listen) = (true, address);
        self
    }

    /// Opens the Redis port at `address`. The other keys of `[resp]` stay. An address that other machines reach needs a password.
    #[must_use]
    pub fn redis(mut self, address: SocketAddr) -> Self {
        let config = self.resp.get_or_insert_default();
        (config.enabled, config.listen) = (true, address);
        self
    }

    /// Checks the passwords and the TLS files, so that a mistake shows before a node is started.
    ///
    /// # Errors
    /// When one of those files cannot be used, or other machines would reach the Redis port without a password.
    pub fn check(&self) -> Result<(), PortError> {
        self.http.iter().try_for_each(http::Config::check)?;
        self.http.iter().try_for_each(|config| self.http_access.check(config))?;
        Ok(self.resp.iter().try_for_each(|config| self.resp_access.check(config))?)
    }

    /// Opens the ports of `node`. They close when it leaves or stops. An address that is in use is no error: the node waits for it, and
    /// logs a warning if no member of its cluster has it.
    ///
    /// # Errors
    /// As [`Ports::check`], and when an address is not of this machine or not allowed to this user. No port is open then.
    // A plain function, so that the servers are compiled here once and not again in each program.
    pub fn open<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<(), PortError>> {
        Box::pin(async move {
            let http = self.http.clone().filter(|config| config.enabled);
            let http =
                http.map(|base| Port::Http(Extended { base, extension: self.http_access.clone() }));
            let resp = self.resp.clone().filter(|config| config.enabled);
            let resp =
                resp.map(|base| Port::Resp(Extended { base, extension: self.resp_access.clone() }));
            let mut bound = Vec::new();
            for port in http.into_iter().chain(resp) {
                bound.push((port.bind(node).await?, port));
            }
            for (server, port) in bound {
                let address = server.as_ref().map_or(port.address(), Server::address);
                match port {
                    Port::Http(_) => node.set_http_address(address),
                    Port::Resp(_) => node.set_redis_address(address),
                }
                tokio::spawn(port.serve(node.clone(), server));
            }
            Ok(())
        })
    }
}

/// A Redis port for the clients inside this process: on loopback, with a random password, and not announced to other nodes.
///
/// Such clients use the node of their own process, so the death of another process never disconnects them.
#[derive(Debug)]
pub struct PrivateRedis {
    listener: std::net::TcpListener,
    address: SocketAddr,
    password: String,
}

impl PrivateRedis {
    /// Binds a free port. Clients can connect at once; they are answered from [`PrivateRedis::serve`] on.
    ///
    /// # Errors
    /// When the system gives no port or no random bytes.
    pub fn bind() -> io::Result<Self> {
        let random = crate::node::random().map_err(io::Error::other)?;
        let password = random.iter().map(|byte| format!("{byte:02x}")).collect();
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        Ok(Self { address: listener.local_addr()?, listener, password })
    }

    /// Gives the address for the clients.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Gives the password for the clients.
    #[must_use]
    pub fn password(&self) -> &str {
        &self.password
    }

    /// Serves the port until `node` leaves or stops. Takes only the limits from `config`.
    ///
    /// # Errors
    /// When the runtime cannot watch the port.
    pub fn serve(self, node: Node, config: resp::Config) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            let listener = tokio::net::TcpListener::from_std(self.listener)?;
            let password = resp::Password::new(self.password);
            let server = resp::Server::private(listener, node.clone(), config, password)?;
            node.ends().await;
            server.shutdown().await;
            Ok(())
        })
    }
}

/// One port, by its settings.
#[expect(clippy::large_enum_variant, reason = "a node has two of them at most")]
enum Port {
    Http(http::Table),
    Resp(resp::Table),
}

/// One port while this process listens on it.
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
            Self::Http(table) => table.base.listen,
            Self::Resp(table) => table.base.listen,
        }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Http(_) => "HTTP",
            Self::Resp(_) => "Redis",
        }
    }

    /// Gives none while the address is in use.
    async fn bind(&self, node: &Node) -> Result<Option<Server>, PortError> {
        let bound: Result<Server, PortError> = match self {
            Self::Http(Extended { base, extension }) => {
                let bound =
                    http::Server::bind_with_access(node.clone(), None, base, extension.clone());
                bound.await.map(Server::Http).map_err(Into::into)
            }
            Self::Resp(Extended { base, extension }) => {
                let (config, access) = (base.clone(), extension.clone());
                let bound = resp::Server::bind_with_access(node.clone(), None, config, access);
                bound.await.map(Server::Resp).map_err(Into::into)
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
                node.announce_http_port(Some(server.address())).await;
                node.ends().await;
                drop(server);
                node.announce_http_port(None).await;
            }
            Server::Resp(server) => {
                node.ends().await;
                server.shutdown().await;
            }
        }
    }

    async fn wait_until_free(&self, node: &Node) -> Server {
        let (name, address) = (self.name(), self.address());
        let (mut announced_at, mut is_logged) = (Instant::now(), false);
        loop {
            beat::next(BIND_RETRY_INTERVAL).await;
            let problem = match self.bind(node).await {
                Ok(Some(server)) => return server,
                Ok(None) if self.is_announced(node) => {
                    (announced_at, is_logged) = (Instant::now(), false);
                    continue;
                }
                Ok(None) if announced_at.elapsed() < ANNOUNCE_TIMEOUT => continue,
                Ok(None) => format!(
                    "the {name} port {address} is in use, and no process of this cluster says that it has it: clients of that port \
                     reach another program. Choose another port"
                ),
                Err(error) => error.to_string(),
            };
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!("{problem}; this node keeps trying");
            }
        }
    }

    /// Tells whether a living member on this machine announces the port.
    fn is_announced(&self, node: &Node) -> bool {
        match self {
            Self::Http(config) => {
                node.is_announced_locally(|facts| facts.http, config.listen.port())
            }
            Self::Resp(config) => {
                let advertised = config.advertise.filter(|address| address.port() != 0);
                let port = advertised.unwrap_or(config.listen).port();
                node.is_announced_locally(|facts| facts.resp, port)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpStream;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::transport::Secret;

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

    fn table<B, E: Default>(base: Option<B>) -> Extended<B, E> {
        Extended { base: base.unwrap(), extension: E::default() }
    }

    async fn wait_until(condition: impl AsyncFn() -> bool) {
        let wait = async {
            while !condition().await {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(60), wait).await.unwrap();
    }

    /// Gives the id of the node that serves the HTTP port.
    async fn served_by(address: SocketAddr) -> Option<String> {
        let mut stream = TcpStream::connect(address).await.ok()?;
        stream.write_all(b"GET /status HTTP/1.0\r\n\r\n").await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        let status: serde_json::Value =
            serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        Some(status["node"]["id"].as_str()?.to_owned())
    }

    /// Sends inline commands on one connection, and gives the reply to the last one.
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
    async fn second_node_waits_for_the_ports_and_takes_them_over() {
        let folder = tempfile::tempdir().unwrap();
        let first = start(&folder, None).await;
        Ports::default().http(ANY_PORT).redis(ANY_PORT).open(&first).await.unwrap();
        let (http, redis) = (first.http_address().unwrap(), first.redis_address().unwrap());
        let second = start(&folder, Some(&first)).await;
        let ports = Ports::default().http(http).redis(redis);
        ports.open(&second).await.unwrap();
        assert_eq!((second.http_address(), second.redis_address()), (Some(http), Some(redis)));
        assert_eq!(served_by(http).await, Some(first.id().to_string()));
        assert_eq!(reply(redis, &["INCR visits"]).await.unwrap(), ":1");
        for port in [Port::Http(table(ports.http)), Port::Resp(table(ports.resp))] {
            wait_until(async || port.is_announced(&second)).await;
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
        assert!(!Port::Resp(table(ports.resp)).is_announced(&node));
        node.leave().await;
    }

    #[tokio::test]
    async fn private_port_asks_for_its_password_and_is_not_announced() {
        let folder = tempfile::tempdir().unwrap();
        let private = PrivateRedis::bind().unwrap();
        let (address, login) = (private.address(), format!("AUTH {}", private.password()));
        let early = tokio::spawn(async move { reply(address, &[&login, "INCR visits"]).await });
        let node = start(&folder, None).await;
        let serving = tokio::spawn(private.serve(node.clone(), resp::Config::default()));
        assert_eq!(early.await.unwrap().unwrap(), ":1");
        assert!(reply(address, &["INCR visits"]).await.unwrap().starts_with("-NOAUTH"));
        assert_eq!(node.all_doors().await, []);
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
