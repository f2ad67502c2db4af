//! Starts a process that joins other machines by a URL or by seeds, and coordinates it with its own machine:
//! which process listens on the URL's port, who its local peers are, and what data earlier
//! processes have left.
//!
//! `node/fleet` bootstraps or joins the cluster. Invariant: while any process of the deployment
//! runs on a machine, one of them answers at the URL's port, or does so within two seconds.
//!
//! The machine's shared folder is named `<cluster>.<tag of the secret>`. In addition to the files
//! that `mod.rs` lists, it holds `<node id>.address`.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::time::timeouts;
use quorate_cluster::{CopyMode, Instance, StoreOptions};
use quorate_disk::object_store::{Bucket, Location};
use quorate_net::transport::{Credentials, Secret, Socket};

use super::copies::StoredCopies;
use super::former::Found;
use super::journal::Journal;
use super::registration::Registration;
use super::secrets::FleetFolder;
use super::{Error, KEEP_FOR_EVER, Root, address};
use crate::node::config::{DnsTrust, NodeConfig, Platform, Url};
use crate::node::fleet::fnv1a;
use crate::node::{Config, Footing, Hosting, Machine, Node, Parts, StartError, copy_variable};

/// Stands for the secret's tag in the folder's name if the nodes have certificates.
const CERTIFICATES_TAG: &str = "certificates";

/// Returns the tags of the secrets in `config`, the current one first.
pub(super) fn tags(config: &Config) -> Result<Vec<String>, Error> {
    Ok(match config.credentials([0; 32]).map_err(StartError::Config)? {
        Credentials::Secret { current, previous } => {
            [current].iter().chain(&previous).map(Secret::tag).collect()
        }
        Credentials::Pem { .. } => vec![CERTIFICATES_TAG.to_owned()],
    })
}

/// Starts a node that has seeds or a secret instead of a URL, without waiting until it is ready.
pub(super) async fn start_with_seeds(
    folder: FleetFolder,
    mut config: Config,
    keep_state: Duration,
    mut former: Found,
) -> Result<Node, Error> {
    let dir = folder.seat.dir.clone();
    let mut socket = None;
    // A node on a port that nobody knows would begin an empty cluster at once.
    if config.node.listen.port() == 0 && (folder.seat.was_in_use || dir.has_records(keep_state)) {
        let (bound, address) = address::bind(config.node.listen)?;
        (socket, config.node.listen) = (Some(Socket::Real(bound)), address);
    }
    // Its lock is where nodes with data folders have theirs.
    let locks = crate::node::lock_location(&config);
    let copies = StoredCopies::new(dir, locks, keep_state);
    let footing = Footing {
        machine: Some(Arc::new(FleetMachine::new(copies))),
        former: former.state.take(),
        ..Footing::new(copy_variable()?.unwrap_or(CopyMode::Always))
    };
    let node = Node::start_on_system(config, socket, footing).await?;
    folder.keep_for(&node);
    Ok(node)
}

/// Starts a node of the fleet of `url`, without waiting until it is ready.
pub(super) async fn start(
    folder: FleetFolder,
    url: &Url,
    mut config: Config,
    keep_state: Duration,
    mut former: Found,
    cancel: impl Future<Output = Error>,
) -> Result<Node, Error> {
    let store = url.store_or_variable().map_err(StartError::Config)?;
    let dir = folder.seat.dir.clone();
    config.node.lock_dir.get_or_insert_with(|| dir.meeting_path().to_owned());
    let (url, detected) = tokio::select! {
        biased;
        found = address::find(url, store.as_ref()) => found,
        error = cancel => return Err(error),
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
    let machine =
        FleetMachine::of_url(StoredCopies::new(dir, locks, keep_state), url, (store, None));
    let copy = url.copy.or(copy_variable()?).unwrap_or(CopyMode::Auto);
    let footing =
        Footing { machine: Some(machine), former: former.state.take(), ..Footing::new(copy) };
    let node = Node::start_on_system(config, Some(Socket::Real(socket)), footing).await?;
    folder.keep_for(&node);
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
pub(crate) fn assemble_in_fleet<'a>(
    folder: &'a Path,
    url: &'a Url,
    config: Config,
    parts: Parts,
) -> BoxFuture<'a, Result<Node, Error>> {
    assemble_with_store(folder, url, config, parts, None)
}

/// Like `assemble_in_fleet`, and `bucket` stands for any store that the URL or the state names.
///
/// # Errors
/// See `assemble_in_fleet`.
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
        url.apply(&mut config);
        config.check().map_err(StartError::Config)?;
        let keep_state = url.keep_state.unwrap_or(KEEP_FOR_EVER);
        let root = Root::at(folder);
        let folder =
            FleetFolder::open(&root, &config.cluster.id, &tags(&config)?, keep_state).await?;
        let dir = folder.seat.dir.clone();
        config.node.lock_dir.get_or_insert_with(|| dir.meeting_path().to_owned());
        let copies = StoredCopies::new(dir, parts.locks.clone(), keep_state);
        let machine = FleetMachine::of_url(copies, url, (url.store.as_deref().cloned(), bucket));
        let copy = url.copy.unwrap_or(CopyMode::Auto);
        let footing = Footing { machine: Some(machine), ..Footing::new(copy) };
        Ok(Box::pin(Node::from_parts(config, parts, footing)).await?)
    })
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

#[derive(Debug)]
struct FleetMachine {
    copies: StoredCopies,
    hosting: Hosting,
    journal: OnceLock<Arc<Journal>>,
    store: (Option<Location>, Option<Bucket>),
    store_options: StoreOptions,
}

impl FleetMachine {
    fn new(copies: StoredCopies) -> Self {
        Self {
            copies,
            hosting: Hosting::default(),
            journal: OnceLock::new(),
            store: (None, None),
            store_options: StoreOptions::default(),
        }
    }

    fn of_url(
        copies: StoredCopies,
        url: &Url,
        store: (Option<Location>, Option<Bucket>),
    ) -> Arc<Self> {
        let platform = Platform::detect();
        let deployment = platform.deployment.as_deref().map(fnv1a);
        let dns_trust = url.dns_trust_on(&platform);
        let hosting = Hosting {
            bootstrap_wait: url.bootstrap_wait,
            finds_hosts: url.finds_hosts,
            names_no_other_machine: url.names_no_other_machine(),
            trusts_dns: dns_trust != DnsTrust::Never,
            trusts_dns_alone: dns_trust == DnsTrust::Always,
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
        Arc::new(Self { hosting, store, store_options, ..Self::new(copies) })
    }
}

impl Machine for FleetMachine {
    fn attach(&self, node: &Node) {
        if let Err(error) = self.copies.dir.show_alive(&self.copies.locks, node) {
            return node.fail(&error.to_string());
        }
        if let Err(error) = self.copies.dir.write_address(node.id(), node.address()) {
            tracing::warn!(%error, "the other processes of this machine find this one only through the seeds");
        }
        if !self.copies.keep_state.is_zero() {
            self.journal.get_or_init(|| Journal::new(self.copies.clone(), node));
        }
    }

    fn neighbours(&self) -> Vec<SocketAddr> {
        let processes = self.copies.dir.fleet_processes(&self.copies.locks).unwrap_or_default();
        processes.into_values().map(|process| process.address).collect()
    }

    fn folder(&self) -> &Path {
        self.copies.dir.path()
    }

    fn keeps_journals(&self) -> bool {
        !self.copies.keep_state.is_zero()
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

    fn keep_copy<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(journal) = self.journal.get() else { return false };
            node.consensus().is_durable() || journal.keep_copy(node).await
        })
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
