//! Starts a process that joins other machines by a URL, and coordinates it with its own machine:
//! which process listens on the URL's port, who its local peers are, and what data earlier
//! processes have left.
//!
//! `node/fleet` bootstraps or joins the cluster. Invariant: while any process of the deployment
//! runs on a machine, one of them answers at the URL's port, or does so within two seconds.
//!
//! The machine's shared folder is named `<cluster>.<tag of the secret>`. In addition to the files
//! that `mod.rs` lists, it holds `<node id>.address` and `waited`.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use quorate_base::time::timeouts;
use quorate_cluster::{CopyMode, Instance, StoreOptions};
use quorate_disk::locks::Place;
use quorate_disk::object_store::{Bucket, Location};
use quorate_net::transport::Socket;

use super::cluster_dir::ClusterDir;
use super::copies::StoredCopies;
use super::journal::Journal;
use super::registration::Registration;
use super::secrets::FleetFolder;
use super::{Error, address};
use crate::node::config::{NodeConfig, Platform, Url};
use crate::node::fleet::fnv1a;
use crate::node::{Config, Hosting, Machine, Node, Parts, copy_variable};

/// How often a joining process saves the time that it has waited.
const WAIT_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a fleet node, without waiting until it is ready.
pub(super) async fn start(
    folder: &Path,
    url: &Url,
    mut config: Config,
    keep_state: Duration,
    cancel: Option<BoxFuture<'_, ()>>,
) -> Result<Node, Error> {
    let store = url.store_or_variable().map_err(crate::node::StartError::Config)?;
    let folder = open_folder(folder, url, &mut config, keep_state).await?;
    let dir = folder.dir.clone();
    let (url, detected) = tokio::select! {
        biased;
        found = address::find(url, store.as_ref()) => found,
        Some(()) = OptionFuture::from(cancel) => {
            return Err(Error::Stopped("it was shut down while it waited for DNS".to_owned()));
        }
    };
    let url = &url;
    url.apply(&mut config);
    let is_configured = config.node.listen != NodeConfig::default().listen;
    let first = if is_configured { config.node.listen } else { detected };
    let (socket, listen) = match address::bind_for_check(url)? {
        Some((socket, [listen, advertise])) => {
            config.node.advertise = Some(advertise);
            (socket, listen)
        }
        None => address::bind(first)?,
    };
    let ip = url
        .advertise
        .unwrap_or_else(|| if listen.ip().is_unspecified() { detected.ip() } else { listen.ip() });
    config.node.listen = listen;
    // Behind NAT, only the operator knows how other ports are mapped.
    let has_direct_ports = config.node.advertise.is_none();
    config.node.advertise.get_or_insert(SocketAddr::new(ip, listen.port()));
    let locks = dir.locks(config.node.lock_dir.as_ref());
    let machine = FleetMachine::new(dir, locks, url, keep_state, (store, None));
    let copy = url.copy.or(copy_variable()?).unwrap_or(CopyMode::Auto);
    let node = Node::start_on_system(config, Some((Socket::Real(socket), machine)), copy).await?;
    folder.attach(&node);
    tracing::info!(fleet = %url, address = %node.address(), "seeking the fleet");
    if has_direct_ports && first.port() != 0 && first != listen {
        node.spawn("seed port", take_over_seed_port(node.clone(), first));
    }
    Ok(node)
}

/// Starts a node of a fleet on simulated `parts`, with `folder` as the folder of its machine.
/// Returns as soon as the node runs.
///
/// # Errors
/// Fails if the configuration or the folder is unusable, or the node cannot start.
#[doc(hidden)]
pub fn assemble_in_fleet<'a>(
    folder: &'a Path,
    url: &'a Url,
    config: Config,
    parts: Parts,
) -> BoxFuture<'a, Result<Node, Error>> {
    assemble_with_store(folder, url, config, parts, None)
}

/// Like [`assemble_in_fleet`], and `bucket` stands for any store that the URL or the state names.
///
/// # Errors
/// See [`assemble_in_fleet`].
#[doc(hidden)]
pub fn assemble_with_store<'a>(
    folder: &'a Path,
    url: &'a Url,
    mut config: Config,
    parts: Parts,
    bucket: Option<Bucket>,
) -> BoxFuture<'a, Result<Node, Error>> {
    Box::pin(async move {
        let url = &url.clone().at(|| config.node.listen.ip());
        let dir = open_folder(folder, url, &mut config, super::DEFAULT_KEEP_STATE).await?.dir;
        let locks = parts.locks.clone();
        let store = (url.store.as_deref().cloned(), bucket);
        let machine = FleetMachine::new(dir, locks, url, super::DEFAULT_KEEP_STATE, store);
        Ok(Box::pin(Node::from_parts(
            config,
            parts,
            Some(machine),
            url.copy.unwrap_or(CopyMode::Auto),
        ))
        .await?)
    })
}

async fn open_folder(
    root: &Path,
    url: &Url,
    config: &mut Config,
    keep_state: Duration,
) -> Result<FleetFolder, Error> {
    url.apply(config);
    config.check().map_err(crate::node::StartError::Config)?;
    let age_max = url.keep_state.unwrap_or(keep_state);
    let folder = FleetFolder::open(root, &config.cluster.id, &url.secret, age_max).await?;
    config.node.lock_dir.get_or_insert_with(|| folder.dir.path().to_owned());
    Ok(folder)
}

/// Also listens on the URL's port once the process that holds it exits.
async fn take_over_seed_port(node: Node, first: SocketAddr) {
    let socket = loop {
        tokio::select! {
            () = tokio::time::sleep(timeouts::UPKEEP_INTERVAL) => {}
            () = node.ends() => return,
        }
        if let Ok(socket) = UdpSocket::bind(first) {
            break socket;
        }
    };
    let address = SocketAddr::new(node.address().ip(), first.port());
    match node.fleet().listen_also(Socket::Real(socket), address) {
        Ok(()) => {
            tracing::info!(%address, "answering at this address too, so that the machine stays a seed")
        }
        Err(error) => tracing::warn!(%error, %address, "this machine is no longer a seed"),
    }
}

/// Touches the stored copies and saves the elapsed wait until the node is ready. A restart by a
/// supervisor then neither resets the wait nor lets the copies expire.
async fn persist_wait(node: Node, copies: StoredCopies, mut waited: Duration) -> Result<(), Error> {
    loop {
        tokio::select! {
            biased;
            () = node.ends() => return Ok(()),
            () = node.ready() => return copies.dir.set_waited(None),
            () = tokio::time::sleep(WAIT_INTERVAL) => waited = waited.saturating_add(WAIT_INTERVAL),
        }
        if node.0.start.has_caught_up() {
            return copies.dir.set_waited(None);
        }
        if copies.refresh() {
            copies.dir.set_waited(Some(waited))?;
        }
    }
}

#[derive(Debug)]
struct FleetMachine {
    copies: StoredCopies,
    /// How long the processes before this one have waited.
    waited: Duration,
    hosting: Hosting,
    journal: OnceLock<Arc<Journal>>,
    store: (Option<Location>, Option<Bucket>),
    store_options: StoreOptions,
}

impl FleetMachine {
    fn new(
        dir: ClusterDir,
        locks: Place,
        url: &Url,
        keep_state: Duration,
        store: (Option<Location>, Option<Bucket>),
    ) -> Arc<Self> {
        let copies = StoredCopies::new(dir, locks, url.keep_state.unwrap_or(keep_state));
        let waited = copies.dir.waited(copies.keep_state).unwrap_or_default();
        let platform = Platform::detect();
        let deployment = platform.deployment.as_deref().map(fnv1a);
        let hosting = Hosting {
            bootstrap_wait: url.bootstrap_wait,
            finds_hosts: url.finds_hosts,
            trusts_dns: url.trusts_dns != Some(false),
            trusts_dns_alone: url.trusts_dns == Some(true),
            deployment,
        };
        let instance =
            Instance { service: platform.legacy_service.as_deref().map(fnv1a), deployment };
        let store_options = StoreOptions {
            shares_addresses: url.finds_hosts,
            names_no_hosts: url.names_no_other_machine(),
            may_be_unreachable: url.names_no_other_machine()
                && !(url.finds_hosts && platform.name.is_some()),
            service: instance.service,
            instance: (url.names_no_other_machine() && !platform.stops_first).then_some(instance),
            ..*url.store_options
        };
        Arc::new(Self { copies, waited, hosting, journal: OnceLock::new(), store, store_options })
    }
}

impl Machine for FleetMachine {
    fn attach(&self, node: &Node) {
        if let Err(error) = self.copies.dir.write_address(node.id(), node.address()) {
            tracing::warn!(%error, "the other processes of this machine find this one only through the seeds");
        }
        if !self.copies.keep_state.is_zero() {
            self.journal.get_or_init(|| Journal::new(self.copies.clone(), node));
            let task = persist_wait(node.clone(), self.copies.clone(), self.waited);
            node.task("time waited").spawn(async move {
                if let Err(error) = task.await {
                    tracing::warn!(%error, "cannot save how long this machine has waited");
                }
            });
        }
    }

    fn neighbours(&self) -> Vec<SocketAddr> {
        let processes = self.copies.dir.fleet_processes(&self.copies.locks).unwrap_or_default();
        processes.into_values().map(|process| process.address).collect()
    }

    fn keep_state(&self) -> Duration {
        self.copies.keep_state
    }

    fn waited(&self) -> Duration {
        self.waited
    }

    fn hosting(&self) -> Hosting {
        self.hosting
    }

    fn store(&self) -> (Option<Location>, Option<Bucket>) {
        self.store.clone()
    }

    fn store_options(&self) -> StoreOptions {
        self.store_options
    }

    fn admit<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(journal) = self.journal.get() else { return };
            if !node.consensus().is_durable()
                && let Err(error) =
                    Registration::register(&self.copies, node, None, Some(Arc::clone(journal)))
            {
                tracing::warn!(%error, "this node will not sync its journal when it leaves");
            }
            journal.update(node).await;
            journal.withhold_open_users(node).await;
            Arc::clone(journal).spawn(node.clone());
        })
    }
}
