//! Starts, disturbs and stops the node processes of a test.
//!
//! Each node has a *slot*, a number from 1 that keeps its address and folder across restarts. The
//! endpoint list holds exactly the nodes that became ready and have not been killed or asked to
//! leave.

mod start;
mod stop;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use tokio::sync::watch;

use super::{Node, NodeOptions, ProcessLog, View, binary, fetch_view, keygen, wait_for};
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::network::Network;

/// How long a cluster may take to form, on a machine that is busy with other things.
pub const FORM_DEADLINE: Duration = Duration::from_secs(30);

/// The settings that all nodes share.
#[derive(Debug, Default)]
pub struct Settings {
    /// The test network, or `None` for loopback.
    pub network: Option<Network>,
    /// Whether the nodes keep their state on disk.
    pub durable: bool,
    /// The configuration file, without `[resp]` if there is a network. `{slot}` and `{folder}` are
    /// substituted.
    pub config: String,
    /// How the nodes find each other.
    pub discovery: Discovery,
    /// Whether each node has a rendezvous folder of its own, as on separate machines.
    pub are_apart: bool,
    /// How long a start or a leave may take, if not the default.
    pub patience: Option<Duration>,
}

/// How nodes find each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Discovery {
    /// By the addresses of the running nodes, and a secret file.
    #[default]
    Seeds,
    /// By a folder that the processes of one machine share.
    Rendezvous,
    /// By a `QUORATE_URL` that names three running nodes, as a DNS name would.
    Url,
}

/// A set of node processes, addressed by slot.
#[derive(Debug)]
pub struct Cluster {
    /// The settings of the nodes that start from now on.
    pub settings: Settings,
    /// The path of the `quorate` program.
    pub program: PathBuf,
    nodes: BTreeMap<usize, Node>,
    folder: TempDir,
    addresses: BTreeMap<usize, SocketAddr>,
    starts: BTreeMap<usize, usize>,
    options: BTreeMap<usize, NodeOptions>,
    endpoints: watch::Sender<Vec<Endpoint>>,
    events: ProcessLog,
}

impl Cluster {
    /// Prepares a cluster without nodes.
    ///
    /// # Errors
    /// When building the program or creating the folder fails.
    pub fn new(settings: Settings) -> Outcome<Self> {
        let program = binary()?;
        let mut folder = tempfile::tempdir()?;
        folder.disable_cleanup(std::env::var_os("QUORATE_TEST_KEEP").is_some());
        let secret_file = folder.path().join("secret");
        std::fs::write(&secret_file, keygen(&program)?)?;
        #[cfg(unix)]
        std::fs::set_permissions(secret_file, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        Ok(Self {
            settings,
            program,
            nodes: BTreeMap::new(),
            folder,
            addresses: BTreeMap::new(),
            starts: BTreeMap::new(),
            options: BTreeMap::new(),
            endpoints: watch::Sender::default(),
            events: ProcessLog::default(),
        })
    }

    /// Returns the node in `slot`.
    ///
    /// # Errors
    /// When no node runs there.
    pub fn node(&self, slot: usize) -> Outcome<&Node> {
        self.nodes.get(&slot).ok_or_else(|| not_running(slot))
    }

    /// Returns the node in `slot`, to control its process directly.
    ///
    /// # Errors
    /// When no node runs there.
    pub fn node_mut(&mut self, slot: usize) -> Outcome<&mut Node> {
        self.nodes.get_mut(&slot).ok_or_else(|| not_running(slot))
    }

    /// Returns the running nodes, in the order of their slots.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        self.nodes.values()
    }

    /// Returns the slots of the running nodes.
    #[must_use]
    pub fn slots(&self) -> Vec<usize> {
        self.nodes.keys().copied().collect()
    }

    /// Returns `count` slots after all that have had a node.
    #[must_use]
    pub fn new_slots(&self, count: usize) -> Vec<usize> {
        let last = self.starts.keys().next_back().copied().unwrap_or(0);
        (last + 1..=last + count).collect()
    }

    /// Returns the Redis ports of the running nodes.
    #[must_use]
    pub fn resp(&self) -> Vec<SocketAddr> {
        self.nodes().map(|node| node.resp).collect()
    }

    /// Returns a watch on the open endpoints.
    #[must_use]
    pub fn endpoints(&self) -> watch::Receiver<Vec<Endpoint>> {
        self.endpoints.subscribe()
    }

    /// Returns the endpoints that are open now.
    #[must_use]
    pub fn open(&self) -> Vec<Endpoint> {
        self.endpoints.borrow().clone()
    }

    /// Returns the endpoint of the node in `slot`.
    ///
    /// # Errors
    /// When it is not open.
    pub fn endpoint(&self, slot: usize) -> Outcome<Endpoint> {
        self.open().into_iter().find(|it| it.slot == slot).ok_or_else(|| not_running(slot))
    }

    /// Returns the test network, if any.
    #[must_use]
    pub const fn network(&self) -> Option<&Network> {
        self.settings.network.as_ref()
    }

    /// Returns where the node in `slot` keeps its state.
    #[must_use]
    pub fn data_folder(&self, slot: usize) -> PathBuf {
        let custom = self.options.get(&slot).and_then(|options| options.data_folder.clone());
        custom.unwrap_or_else(|| self.folder().join(format!("n{slot}.data")))
    }

    /// Returns where the node in `slot` meets the other processes of its machine.
    #[must_use]
    pub fn rendezvous_folder(&self, slot: usize) -> PathBuf {
        let machine = if self.settings.are_apart { slot } else { 0 };
        self.folder().join(format!("machine-{machine}"))
    }

    /// Returns the folder of all logs, configuration files and data.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns `true` if the nodes keep their state on disk.
    #[must_use]
    pub const fn is_durable(&self) -> bool {
        self.settings.durable
    }

    /// Returns the options that the node in `slot` gets at its next start. Its name, addresses and
    /// seeds are filled in then.
    pub fn options_mut(&mut self, slot: usize) -> &mut NodeOptions {
        self.options.entry(slot).or_default()
    }

    /// Returns a handle to the log of process events.
    #[must_use]
    pub fn process_log(&self) -> ProcessLog {
        self.events.clone()
    }

    /// Returns the process id of the node in `slot`, if it runs.
    #[must_use]
    pub fn pid(&self, slot: usize) -> Option<u32> {
        self.nodes.get(&slot).map(|node| node.process.pid())
    }

    /// Preserves logs and data after the cluster is dropped, and returns their folder.
    pub fn keep(&mut self) -> &Path {
        self.folder.disable_cleanup(true);
        self.folder.path()
    }

    /// Fetches the status of all open endpoints.
    pub async fn view(&self) -> View {
        fetch_view(&self.open()).await
    }

    /// Returns the slot of the leader with the highest term.
    ///
    /// # Errors
    /// When no node leads within [`FORM_DEADLINE`].
    pub async fn leader(&self) -> Outcome<usize> {
        wait_for("a leader", FORM_DEADLINE, || async {
            let view = self.view().await;
            view.leader().map(|leader| leader.slot).ok_or_else(|| Failure::new("nobody leads"))
        })
        .await
    }

    /// Waits until `voters` nodes vote, all of them alive, and every node knows that and serves.
    ///
    /// # Errors
    /// When that takes longer than `timeout`.
    pub async fn settle(&mut self, voters: usize, timeout: Duration) -> Outcome {
        let label = format!("{voters} live voters, and everybody ready");
        let settled = wait_for(&label, timeout, || async {
            let endpoints = self.open();
            let view = fetch_view(&endpoints).await;
            let is_settled = view.voters(&endpoints) == Some((voters, voters))
                && view.ready() == endpoints.len()
                && view.statuses.iter().all(|node| node.voters.len() == voters);
            ensure(is_settled, || format!("{view:?}"))
        })
        .await;
        self.ensure_running()?;
        settled
    }
}

fn not_running(slot: usize) -> Failure {
    Failure::new(format!("n{slot} does not run"))
}
