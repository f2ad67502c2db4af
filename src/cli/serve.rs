//! `quorate serve`: runs one node and its listeners, from startup to a clean leave.
//!
//! If the node stops on its own, the program fails. The first signal starts a clean leave, and a
//! second signal exits immediately.

use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io};

use quorate::internal::migration::Bridge;
use quorate::internal::start::Discovery;
use quorate::internal::{Ports, http, resp};
use quorate::node::Node;
use quorate::rendezvous::Options;
use tokio::runtime::Runtime;

use super::arguments::Serve;
use super::settings::Settings;
use super::signals::{Hangups, listen_for_shutdown};
use super::{Failure, file_limit, settings};

pub(crate) fn serve(flags: &Serve) -> Result<(), Failure> {
    run(settings::load(flags)?, flags)
}

pub(crate) fn run(
    (settings, discovery): (Settings, Discovery),
    flags: &Serve,
) -> Result<(), Failure> {
    if !settings.can_be_joined() && matches!(discovery, Discovery::Configured) {
        tracing::info!("no secret is set, so no other node can join (see QUORATE_URL)");
    }
    // Each client of a bridge has a connection to Redis.
    let files_per_client = if settings.bridge.url.is_some() { 2 } else { 1 };
    file_limit::raise(settings.resp.files_needed().saturating_mul(files_per_client));
    let has_certificate_files = settings.node.certificate_file.is_some();
    runtime(Some(flags.threads.unwrap_or(1)))?.block_on(async {
        let mut signals = listen_for_shutdown()?;
        let hangups = has_certificate_files.then(Hangups::listen).transpose()?;
        let start = Box::pin(RunningNode::start(settings, discovery, flags.keep_state));
        let Some(started) = signals.interruptible(start).await else { return Ok(()) };
        let running = started?;
        let serving = async {
            tokio::select! {
                failure = running.run_until_failure() => Err(failure),
                Some(reason) = async { Some(running.bridge.as_ref()?.failed().await) } => Ok(reason),
                never = reload(&running.node, hangups) => match never {},
            }
        };
        // A node whose bridge failed is still healthy and may be a voter, so it leaves cleanly.
        let reason = signals.interruptible(serving).await.transpose()?;
        let node = running.node.clone();
        signals.interruptible(running.leave()).await.ok_or_else(second_signal_error)?;
        reason.or_else(|| node.unsaved()).map_or(Ok(()), |reason| Err(Failure::Fatal(reason)))
    })
}

async fn reload(node: &Node, hangups: Option<Hangups>) -> ! {
    let Some(mut hangups) = hangups else { std::future::pending().await };
    let reload = || {
        if let Err(error) = node.reload_certificates() {
            tracing::error!(%error, "the certificate files cannot be used; keeping the previous certificate");
        }
    };
    hangups.for_each(reload).await
}

/// Creates the runtime with `threads` workers, or one per CPU.
///
/// Never uses a current-thread runtime, although that would save cross-thread wakeups: it runs long
/// work inline, so an endless script would block every client.
pub(crate) fn runtime(threads: Option<u16>) -> Result<Runtime, Failure> {
    let mut builder = quorate_base::task::node_runtime();
    if let Some(threads) = threads {
        builder.worker_threads(threads.into());
    }
    let to_failure = |error| Failure::Fatal(format!("cannot start the runtime: {error}"));
    builder.build().map_err(to_failure)
}

pub(crate) fn second_signal_error() -> Failure {
    let text = "a second signal ended the node before it had left its cluster; if it was still handing over, the cluster may halt or lose its state";
    Failure::Fatal(text.to_owned())
}

pub(crate) struct RunningNode {
    pub(crate) node: Node,
    bridge: Option<Bridge>,
    resp: Option<resp::Server>,
    http: Option<http::Server>,
}

impl RunningNode {
    pub(crate) async fn start(
        settings: Settings,
        discovery: Discovery,
        keep_state: Option<Duration>,
    ) -> Result<Self, Failure> {
        let (config, resp, http) = settings.split();
        let options = Options::default().server(resp.enabled.then_some(resp.listen));
        let options = keep_state.into_iter().fold(options, Options::keep_state);
        let mut ports = Ports::default();
        ports.http = Some(http.clone());
        let node = discovery.start(config, options, &ports, None).await;
        let node = node.map_err(|error| Failure::of_meeting(&error))?;
        let mut running = Self { node, bridge: None, resp: None, http: None };
        if let Err(failure) = running.open_ports(resp, http).await {
            running.leave().await;
            return Err(failure);
        }
        Ok(running)
    }

    async fn open_ports(&mut self, resp: resp::Config, http: http::Config) -> Result<(), Failure> {
        let usage = |error: &dyn fmt::Display| Failure::Usage(error.to_string());
        self.bridge = Bridge::start(&self.node).map_err(|error| usage(&error))?;
        let node = &self.node;
        let bridge = &self.bridge;
        let is_fleet = node.config().cluster.is_fleet();
        // The Redis port goes first, because its password also guards the HTTP port.
        if resp.enabled {
            let try_next_port = is_fleet && resp.listen == resp::Config::default().listen;
            let bind = async |listen| {
                let mut config = resp.clone();
                config.listen = listen;
                resp::Server::bind_with(node.clone(), bridge.clone(), config).await
            };
            self.resp = Some(
                bind_first_free(resp.listen, try_next_port, bind)
                    .await
                    .map_err(|error| usage(&error))?,
            );
        }
        if http.enabled {
            let try_next_port = is_fleet && http.listen == http::Config::default().listen;
            let bind = async |listen| {
                let mut config = http.clone();
                config.listen = listen;
                http::Server::bind_with(node.clone(), bridge.clone(), &config).await
            };
            self.http = Some(
                bind_first_free(http.listen, try_next_port, bind)
                    .await
                    .map_err(|error| usage(&error))?,
            );
        }
        Ok(())
    }

    /// Prints the `ready` line, then waits until the node stops. The node may not be in sync yet:
    /// `/readyz` reports that, and requests wait until then. While its seeds refuse the node, the
    /// line is held back.
    async fn run_until_failure(&self) -> Failure {
        tokio::select! {
            biased;
            () = self.node.not_refused() => {}
            reason = self.node.stopped() => return Failure::Fatal(reason),
        }
        match self.announce() {
            Ok(()) => Failure::Fatal(self.node.stopped().await),
            Err(failure) => failure,
        }
    }

    /// Prints the `ready` line, which signals that the ports are open.
    pub(crate) fn announce(&self) -> Result<(), Failure> {
        let node = self.node.status().node;
        let or_dash =
            |address: Option<SocketAddr>| address.map_or("-".to_owned(), |a| a.to_string());
        let resp = or_dash(self.resp.as_ref().map(resp::Server::address));
        let http = or_dash(self.http.as_ref().map(http::Server::address));
        let id = node.id;
        let cluster = node.address;
        super::answer(&format!("ready node={id} cluster={cluster} resp={resp} http={http}\n"))
    }

    pub(crate) fn addresses(&self) -> Option<(SocketAddr, SocketAddr)> {
        Some((self.resp.as_ref()?.address(), self.http.as_ref()?.address()))
    }

    pub(crate) async fn leave(self) {
        // Keep serving clients until other nodes have taken over this node's roles.
        self.node.hand_over().await;
        if let Some(resp) = self.resp {
            resp.shutdown().await;
        }
        if let Some(bridge) = &self.bridge {
            bridge.finish().await;
        }
        self.node.leave().await;
        drop(self.http);
    }
}

/// Binds a port. With `try_next_port`, skips ports in use so that processes can share a machine.
async fn bind_first_free<T, E: std::error::Error>(
    mut address: SocketAddr,
    try_next_port: bool,
    bind: impl AsyncFn(SocketAddr) -> Result<T, E>,
) -> Result<T, E> {
    let last = address.port().saturating_add(if try_next_port { 255 } else { 0 });
    let is_in_use = |error: &E| {
        let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
        let kind = cause.map(io::Error::kind);
        // Windows denies access to a port that Hyper-V has reserved.
        kind == Some(io::ErrorKind::AddrInUse)
            || (cfg!(windows) && kind == Some(io::ErrorKind::PermissionDenied))
    };
    loop {
        match bind(address).await {
            Err(error) if address.port() < last && is_in_use(&error) => {
                address.set_port(address.port() + 1)
            }
            result => return result,
        }
    }
}
