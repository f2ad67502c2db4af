//! Keeps a node in one cluster with the nodes on other machines, which together are called a
//! *fleet*.
//!
//! This module finds those nodes through their configured addresses (the *seeds*), decides when to
//! start a new cluster, reports network problems, and merges keys after a split brain. `cluster`
//! decides which side of a split gives way. Invariant: nothing here changes the voters.

mod bootstrap;
pub(super) mod capacity;
mod closed_ports;
mod dns;
mod dns_history;
mod facts;
mod former_state;
mod join_order;
mod lookup;
mod merge;
mod merge_files;
mod merge_marker;
mod pause_detector;
mod problems;
mod readiness_gate;
mod seeds;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::timeouts;
use quorate_cluster::{Backup, Consensus, Record, StoreOptions};
use quorate_disk::object_store::{Bucket, Location};
use quorate_net::gossip::Membership;
use quorate_net::transport::{self, Socket, Transport};
use tokio::sync::watch;
use tokio::time::Instant;

pub(super) use self::bootstrap::BootstrapMode;
use self::capacity::Capacity;
pub(super) use self::dns::refresh as refresh_names;
use self::dns_history::DnsHistory;
pub(super) use self::facts::{deployment_fact, fnv1a, initial_facts, is_in_memory, start_fact};
pub(crate) use self::former_state::FormerState;
use self::join_order::JoinOrder;
use self::pause_detector::PauseDetector;
pub(super) use self::problems::ListedSeed;
use self::problems::Problems;
pub(super) use self::readiness_gate::{admit, await_vote};
use self::seeds::Contacts;
use super::{Node, StartError};
use crate::node::config::Config;
use crate::node::handles::Handles;
use crate::node::hosting::Start;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::peers::members::Members;

/// How long a node that returns to gossip stays there, whatever the seeds advise.
///
/// Two seeds may disagree until both see the node. Each return adds a member to everyone's gossip.
const REJOIN_STAY: Duration = timeouts::MEETING_TIME;

/// What the URL and the platform say about a fleet's machines.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hosting {
    /// How long an empty node waits for seeds that do not answer, if the operator has limited that.
    pub(crate) bootstrap_wait: Option<Duration>,
    /// Whether the URL leaves the choice of seeds to the node.
    pub(crate) finds_hosts: bool,
    /// Whether the URL has no hosts, or only one on loopback.
    pub(crate) names_no_other_machine: bool,
    /// Whether an address that DNS drops counts as a container that has ended.
    pub(crate) trusts_dns: bool,
    /// Whether that lets a minority continue outside a deploy too.
    pub(crate) trusts_dns_alone: bool,
    /// A hash that the containers of one deploy share.
    pub(crate) deployment: Option<u64>,
}

/// A fleet node's interface to the other processes and stored state of its machine.
pub(crate) trait Machine: fmt::Debug + Send + Sync {
    /// Called before the node's tasks start.
    fn attach(&self, node: &Node);

    /// Returns the addresses of the machine's other processes.
    fn neighbours(&self) -> Vec<SocketAddr>;

    /// Returns the folder that has the machine's journals.
    fn folder(&self) -> &Path;

    fn keeps_journals(&self) -> bool;

    fn hosting(&self) -> Hosting;

    /// Returns the store of the node's settings, and what stands for it in a simulation.
    fn store(&self) -> (Option<Location>, Option<Bucket>);

    fn store_options(&self) -> StoreOptions;

    /// Puts the node's present state on this machine's disk. Returns `true` on success.
    fn keep_copy<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, bool>;

    /// Called once the node is in sync, before it serves.
    fn admit<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, ()>;
}

/// What a node finds out about its machine before its transport starts.
pub(super) struct FleetSetup {
    pub(super) machine: Option<Arc<dyn Machine>>,
    pub(super) former: Option<FormerState>,
    pub(super) hosting: Hosting,
    /// The folder that the machine's processes share. `None` in a simulation without files.
    pub(super) folder: Option<PathBuf>,
    /// Identifies the real machine, unless the operator has named the host.
    pub(super) kernel: Option<u64>,
    pub(super) is_simulated: bool,
    pub(super) started: Instant,
}

/// What a node knows about the other machines: its seeds, their DNS names, and network problems.
pub(super) struct Fleet {
    machine: Option<Arc<dyn Machine>>,
    hosting: Hosting,
    /// The state that this machine brings along, until the node is in a cluster.
    former: Mutex<Option<FormerState>>,
    /// The folder for merge conflicts. `None` in a simulation that has no files or threads.
    folder: Option<PathBuf>,
    capacity: watch::Sender<Capacity>,
    is_simulated: bool,
    started: Instant,
    contacts: Contacts,
    dns_history: Mutex<DnsHistory>,
    join_order: Mutex<JoinOrder>,
    pauses: Mutex<PauseDetector>,
    problems: Problems,
    id: NodeId,
    config: Arc<Config>,
    transport: Transport,
    membership: Arc<Membership>,
    consensus: Consensus,
    life: LifeWatch,
    members: Members,
    start: Arc<Start>,
}

impl Fleet {
    pub(super) fn new(handles: &Handles, start: &Arc<Start>, setup: FleetSetup) -> Self {
        Self {
            machine: setup.machine,
            hosting: setup.hosting,
            former: Mutex::new(setup.former),
            folder: setup.folder,
            capacity: watch::Sender::new(Capacity { machine: setup.kernel, copy_rate: None }),
            is_simulated: setup.is_simulated,
            started: setup.started,
            contacts: Contacts::default(),
            dns_history: Mutex::default(),
            join_order: Mutex::new(JoinOrder::new(setup.started)),
            pauses: Mutex::default(),
            problems: Problems::default(),
            id: handles.id,
            config: Arc::clone(&handles.config),
            transport: handles.transport.clone(),
            membership: Arc::clone(&handles.membership),
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
            members: handles.members.clone(),
            start: Arc::clone(start),
        }
    }

    pub(super) fn machine(&self) -> Option<&dyn Machine> {
        self.machine.as_deref()
    }

    const fn hosting(&self) -> Hosting {
        self.hosting
    }

    /// Returns the address at which other nodes reach this one.
    fn address(&self) -> SocketAddr {
        self.transport.advertised()
    }

    /// Starts merging a stored copy from a diverged history. Returns `false` if it is unreadable.
    pub(super) async fn merge_copy(&self, copy: &Record) -> bool {
        let view = self.membership.view();
        let consensus = &self.consensus;
        let Ok(_copy) = consensus.require_copy().await else { return false };
        let history = consensus.history();
        let members = view.values().filter(|it| it.facts.formation == Some(history.formation));
        let start_index =
            members.filter_map(|member| facts::read(&member.facts, facts::START_INDEX)).max();
        // Copies of releases up to 0.3.0 have no ancestry, so indexes must show a continuation.
        let is_continued = copy.formation().lineage != history.formation.lineage
            && copy.history.diverged_at(&history).is_none()
            && copy.position.index <= start_index.unwrap_or_else(|| consensus.applied_index());
        if !is_continued && let Err(error) = consensus.queue_merge(copy).await {
            tracing::error!(%error, "cannot merge a state that this machine has kept");
            self.report_incident(error.to_string());
            return false;
        }
        true
    }

    /// Also accepts connections on `socket`, which other nodes reach at `address`.
    pub(super) fn listen_also(
        &self,
        socket: Socket,
        address: SocketAddr,
    ) -> Result<(), StartError> {
        let rng_seed = crate::node::lifetime::assembly::random()?;
        let credentials = self.config.credentials(rng_seed)?;
        let parts = transport::Parts { socket, rng_seed };
        Ok(self.transport.listen_also(&credentials, parts, address)?)
    }
}

/// Keeps the node in a cluster and reports problems, until the node leaves.
pub(super) async fn run(node: &Node, mode: BootstrapMode, mut backup: Option<Backup>) {
    let fleet = node.fleet();
    let mut following = node.consensus().watch_following();
    let started = Instant::now();
    let mut stay = Duration::ZERO;
    let search = async {
        loop {
            let is_following = *following.borrow_and_update();
            let backup = backup.take();
            let may_stand_by =
                backup.is_none() && matches!(mode, BootstrapMode::Any | BootstrapMode::Join);
            let work = async {
                if is_following {
                    tokio::join!(
                        bootstrap::seek_cluster(node, mode, backup, started),
                        seeds::run(fleet, may_stand_by.then(|| Instant::now() + stay)),
                        facts::run(fleet)
                    );
                } else {
                    lookup::run(fleet).await;
                }
            };
            tokio::select! {
                biased;
                _ = following.changed() => {}
                () = Box::pin(work) => return,
            }
            if is_following {
                stay = REJOIN_STAY;
                fleet.membership.set_formation(FormationId::NONE).await;
            }
        }
    };
    tokio::join!(search, problems::run(fleet), pause_detector::run(fleet));
}
