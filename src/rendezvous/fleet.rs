//! A fleet process on its machine: its port, its neighbours, and the state that earlier processes
//! have left.
//!
//! `node/fleet` bootstraps or joins the cluster. Invariant: while any process of the fleet runs on
//! a machine, one of them answers at the URL's port, or does so within two seconds.
//!
//! The folder is `<cluster>.<tag of the secret>`, beside those of clusters of one machine. It also
//! has `<node id>.address`.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;

use super::journal::Journal;
use super::journal_files::JournalName;
use super::place::MeetingPlace;
use super::replay::{End, Reader};
use super::seat::Seat;
use super::{Error, address};
use crate::consensus::Backup;
use crate::host::Place;
use crate::keyspace::Limits;
use crate::node::config::{NodeConfig, Url};
use crate::node::{Config, Machine, Node, Parts};
use crate::transport::Socket;

/// How often a process looks whether the port of the URL is free.
const LOOK: Duration = Duration::from_secs(2);

/// Starts a node of the fleet. Comes back as soon as it runs.
pub(super) async fn start(
    folder: &Path,
    url: &Url,
    mut config: Config,
    keep_state: Duration,
) -> Result<Node, Error> {
    let place = open_place(folder, url, &mut config)?;
    let found = address::find(&url.seeds).await;
    let is_given = config.node.listen != NodeConfig::default().listen;
    let first = if is_given { config.node.listen } else { found };
    let (socket, listen) = address::bind(first)?;
    let ip = url
        .advertise
        .unwrap_or_else(|| if listen.ip().is_unspecified() { found.ip() } else { listen.ip() });
    config.node.listen = listen;
    // Behind a translated address, only its operator knows the other ports.
    let has_own_ports = config.node.advertise.is_none();
    config.node.advertise.get_or_insert(SocketAddr::new(ip, listen.port()));
    let locks = place.locks(config.node.lock_dir.as_ref());
    let machine = read_machine(place, locks, url, &config, keep_state).await?;
    let node = Node::start_here(config, Some((Socket::Real(socket), machine))).await?;
    tracing::info!(fleet = %url, address = %node.address(), "seeking the fleet");
    if has_own_ports && first.port() != 0 && first != listen {
        tokio::spawn(keep_seed(node.clone(), first));
    }
    Ok(node)
}

/// Starts a node of a fleet on simulated `parts`, with `folder` as the folder of its machine.
/// Returns as soon as the node runs.
///
/// # Errors
/// When the configuration or the folder cannot be used, or the node does not start.
#[doc(hidden)]
pub fn assemble_in_fleet<'a>(
    folder: &'a Path,
    url: &'a Url,
    mut config: Config,
    parts: Parts,
) -> BoxFuture<'a, Result<Node, Error>> {
    Box::pin(async move {
        let place = open_place(folder, url, &mut config)?;
        let locks = parts.locks.clone();
        let machine = read_machine(place, locks, url, &config, super::KEEP_STATE).await?;
        Ok(Box::pin(Node::put_together(config, parts, Some(machine))).await?)
    })
}

/// Applies `url` to `config`, and opens the fleet's folder on this machine.
fn open_place(folder: &Path, url: &Url, config: &mut Config) -> Result<MeetingPlace, Error> {
    url.apply(config);
    config.check().map_err(crate::node::StartError::Config)?;
    let place = MeetingPlace::open(folder, &format!("{}.{}", config.cluster.id, url.secret.tag()))?;
    config.node.lock_dir.get_or_insert_with(|| place.path().to_owned());
    Ok(place)
}

/// Reads what earlier processes have left on this machine.
async fn read_machine(
    place: MeetingPlace,
    locks: Place,
    url: &Url,
    config: &Config,
    keep_state: Duration,
) -> Result<Arc<dyn Machine>, Error> {
    let keep_state = if config.node.data_dir.is_some() {
        Duration::ZERO
    } else {
        url.keep_state.unwrap_or(keep_state)
    };
    let files = Files {
        locks,
        place,
        keep_state,
        limits: Limits { value_max: config.cluster.value_max.as_u64() },
    };
    let stored = files.aside(Files::stored).await?;
    Ok(Arc::new(FleetMachine { files, stored, journal: OnceLock::new() }))
}

/// Takes the port of the URL too, once its process has ended.
async fn keep_seed(node: Node, first: SocketAddr) {
    let socket = loop {
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            () = node.ends() => return,
        }
        if let Ok(socket) = UdpSocket::bind(first) {
            break socket;
        }
    };
    let address = SocketAddr::new(node.address().ip(), first.port());
    match node.listen_also(Socket::Real(socket), address) {
        Ok(()) => {
            tracing::info!(%address, "answering at this address too, so that the machine stays a seed")
        }
        Err(error) => tracing::warn!(%error, %address, "this machine is no longer a seed"),
    }
}

/// The files of one machine.
#[derive(Clone, Debug)]
struct Files {
    place: MeetingPlace,
    locks: Place,
    /// Zero: no state is saved or loaded.
    keep_state: Duration,
    limits: Limits,
}

impl Files {
    /// Reads on another thread.
    async fn aside<T: Send + 'static>(
        &self,
        read: fn(&Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let files = self.clone();
        tokio::task::spawn_blocking(move || read(&files))
            .await
            .map_err(|error| self.place.failed(error.into()))?
    }

    fn reader(&self) -> Reader {
        Reader { place: self.place.clone(), locks: self.locks.clone() }
    }

    fn is_dead(&self, name: JournalName) -> bool {
        matches!(self.locks.is_held(name.node), Ok(false))
    }

    fn newest_journal(&self) -> Result<Option<End>, Error> {
        let mut journals = self.place.young_journals(self.keep_state);
        journals.retain(|name| self.is_dead(*name));
        self.place.keep_branch(&mut journals, None);
        self.reader().newest(&journals, 0)
    }

    /// The index of what a new cluster would begin with. What cannot be read stops only the node that would load it.
    fn stored(&self) -> Result<u64, Error> {
        if self.keep_state.is_zero() || !self.place.members(&self.locks)?.is_empty() {
            return Ok(0);
        }
        let saved = self.place.saved(self.keep_state)?.and_then(|path| Backup::index_of(&path));
        Ok(saved.max(self.newest_journal().ok().flatten().map(|end| end.index)).unwrap_or(0))
    }

    fn load(&self) -> Result<Option<Backup>, Error> {
        if self.keep_state.is_zero() {
            return Ok(None);
        }
        let saved = self.place.saved(self.keep_state)?;
        let index = saved.as_deref().map(|path| Backup::index_of(path).unwrap_or(u64::MAX));
        if let Some(end) = self.newest_journal()?.filter(|end| Some(end.index) > index) {
            return Ok(Some(self.reader().replay(end.name, self.limits)?.without_sessions()));
        }
        let read = |path: &Path| {
            Backup::read(path, self.limits).map_err(|error| Error::unreadable(path, &error))
        };
        saved.as_deref().map(read).transpose()
    }
}

#[derive(Debug)]
struct FleetMachine {
    files: Files,
    stored: u64,
    journal: OnceLock<Arc<Journal>>,
}

impl FleetMachine {
    /// Begins the journal, and removes what earlier processes have left: the cluster has it, or has more.
    async fn take_seat(&self, node: &Node, journal: Arc<Journal>) -> Result<(), Error> {
        let Files { place, locks, keep_state, .. } = &self.files;
        journal.update(node).await;
        Seat::take(place.clone(), locks.clone(), node, None, *keep_state)?;
        place.forget_saved()?;
        place.remove_journals(|name| self.files.is_dead(name) && self.stored > 0).await;
        let node = node.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = node.ends() => {}
                never = journal.keep(&node) => match never {},
            }
        });
        Ok(())
    }
}

#[async_trait]
impl Machine for FleetMachine {
    fn attach(&self, node: &Node) {
        let Files { place, locks, keep_state, .. } = &self.files;
        if let Err(error) = place.show_address(node.id(), node.address()) {
            tracing::warn!(%error, "the other processes of this machine find this one only through the seeds");
        }
        if !keep_state.is_zero() {
            self.journal.get_or_init(|| Journal::new(place.clone(), locks.clone(), node));
        }
    }

    fn neighbours(&self) -> Vec<SocketAddr> {
        let started = self.files.place.started(&self.files.locks).unwrap_or_default();
        started.into_values().map(|process| process.address).collect()
    }

    fn stored(&self) -> u64 {
        self.stored
    }

    async fn load(&self) -> Result<Option<Backup>, String> {
        self.files.aside(Files::load).await.map_err(|error| error.to_string())
    }

    async fn admit(&self, node: &Node, began: Option<u64>) -> Option<Backup> {
        let journal = Arc::clone(self.journal.get()?);
        let lineage = node.consensus().formations().borrow().lineage;
        let is_missed = began.is_some_and(|began| self.stored > began)
            && !self.files.place.has_journal_of(lineage);
        let seated = async {
            let kept = if is_missed { self.files.aside(Files::load).await? } else { None };
            self.take_seat(node, journal).await.map(|()| kept)
        };
        seated.await.unwrap_or_else(|error| {
            tracing::warn!(%error, "this node keeps no journal: if all processes of the fleet end, the state may be lost");
            None
        })
    }
}
