//! Chooses the folder of a `quorate serve` that has no peers.
//!
//! Several such servers can run on a machine, and each has a state of its own. A server is known by
//! the address of its Redis port. If that is new, it continues the one stopped server that had its
//! port or else its working directory, as Redis would. Invariant: a folder has one process at a time.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_base::ids::Label;
use quorate_base::time::timeouts;
use quorate_disk::locks::{Folder, Share};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::Error;
use super::cluster_dir::{ClusterDir, SERVER_PREFIX, Scope};
use super::root::Root;
use super::seat::{self, Seat};

const SERVER_NOTE: &str = "server";
/// How many addresses a folder remembers.
const ADDRESSES_MAX: usize = 16;
/// How long a killed predecessor may need to release the folder.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a server is known by.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Identity {
    /// The addresses that it has had, the latest first. `None` stands for no Redis port.
    addresses: Vec<Option<SocketAddr>>,
    working_directory: String,
}

/// How well a folder fits a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    WorkingDirectory,
    Port,
    Address,
}

/// A server that starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Server<'a> {
    pub(super) root: &'a Root,
    pub(super) cluster: &'a Label,
    pub(super) address: Option<SocketAddr>,
}

impl Server<'_> {
    /// Takes this server's folder, or a new one. For a restore, only its address counts, and a
    /// state there is an error.
    pub(super) async fn take_seat(self, is_restore: bool) -> Result<Seat, Error> {
        let root = Folder::open(self.root.path())?;
        let _lock = seat::lock(&root, &format!("{}.turn", self.cluster), Share::Alone).await?;
        let found = self.find(is_restore).await?;
        if let Some(dir) = found.as_ref().filter(|it| is_restore && it.has_state(Duration::MAX)) {
            let folder = dir.path().display();
            return Err(Error::refusal(format!(
                "nothing was restored, because this server already has a state. To keep that, start without the backup. To replace it, first run `quorate reset {folder}`. To only read the file, add --keep-state 0s"
            )));
        }
        let name = found.map_or_else(|| self.new_name(), |it| it.name().to_owned());
        let mut seat = Seat::take(self.root, &name).await?;
        seat.admit_others();
        let mut identity = identity_of(&seat.dir);
        identity.addresses.retain(|it| *it != self.address);
        identity.addresses.insert(0, self.address);
        identity.addresses.truncate(ADDRESSES_MAX);
        identity.working_directory = working_directory();
        seat.dir.set_note(SERVER_NOTE, serde_json::to_string(&identity).ok().as_deref())?;
        Ok(seat)
    }

    /// Returns the folder of the stopped server that this one continues, if any.
    pub(super) async fn find(self, needs_address: bool) -> Result<Option<ClusterDir>, Error> {
        let mut dirs = self.root.cluster_dirs();
        dirs.retain(|it| it.scope() == Scope::Server && it.is_called(self.cluster));
        let best = dirs.iter().filter_map(|it| self.fit(it)).max();
        dirs.retain(|it| best.is_some() && self.fit(it) == best);
        // Several servers can lack a fixed port, so theirs says nothing about who is running.
        let fixed = self.address.filter(|it| it.port() != 0 && best == Some(Fit::Address));
        let is_certain = fixed.is_some() || !needs_address && best == Some(Fit::Address);
        if !is_certain && (needs_address || dirs.len() != 1) {
            return Ok(None);
        }
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            for dir in &dirs {
                if dir.reserve().await?.is_some() {
                    return Ok(Some(dir.clone()));
                }
            }
            let Some((address, dir)) = fixed.zip(dirs.first()) else { return Ok(None) };
            if Instant::now() >= deadline {
                return Err(Error::Address(format!(
                    "the server that has the state of the Redis port {address} is already running, at {}, with that state in {}. Stop it, or choose another address",
                    identity_of(dir).addresses.first().copied().flatten().unwrap_or(address),
                    dir.path().display()
                )));
            }
            sleep(timeouts::RETRY_INTERVAL).await;
        }
    }

    fn fit(self, dir: &ClusterDir) -> Option<Fit> {
        let identity = identity_of(dir);
        let port = self.address.map(|it| it.port()).filter(|it| *it != 0);
        if identity.addresses.contains(&self.address) {
            Some(Fit::Address)
        } else if identity.addresses.iter().flatten().any(|it| Some(it.port()) == port) {
            Some(Fit::Port)
        } else {
            // All services have the root as theirs.
            let own = working_directory();
            (own != "/" && identity.working_directory == own).then_some(Fit::WorkingDirectory)
        }
    }

    fn new_name(self) -> String {
        let dirs = self.root.cluster_dirs();
        let names = (1_u64..).map(|number| format!("{}.{SERVER_PREFIX}{number}", self.cluster));
        names.into_iter().find(|name| dirs.iter().all(|it| it.name() != name)).unwrap_or_default()
    }
}

fn identity_of(dir: &ClusterDir) -> Identity {
    dir.note(SERVER_NOTE).and_then(|it| serde_json::from_str(&it).ok()).unwrap_or_default()
}

fn working_directory() -> String {
    std::env::current_dir().unwrap_or_default().display().to_string()
}
