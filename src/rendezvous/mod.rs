//! Lets one user's processes on one machine find each other and form one cluster, without
//! configuration. With a URL they also join other machines; see `fleet.rs`.
//!
//! The processes meet through a folder. `node` provides the node, and `host` the locks that show
//! which processes are alive. Invariants: a process bootstraps only while it holds the folder's
//! lock exclusively and sees no living member; a joining process holds the lock shared until it has
//! joined or given up.
//!
//! ```text
//! <folder of the user>/<name of the cluster>/
//!   secret               what proves that a process belongs to the cluster, made once
//!   turn                 alone: who forms a cluster; together: those who join it
//!   door                 the entry lock; alone: who becomes a member, or leaves; the last to leave has both until the state is saved
//!   state                outside of a fleet, what the last process saved for the next one; or the marker of `fence`
//!   state.damaged/       from feature level 3 on, keeps release 0.2.0 from starting; see `fence`
//!   <node id>.<n>.*      the journal of a voter, for the case that all processes are killed
//!   <node id>.0.*        how far any node has come, and who may have more
//!   <node id>.lock       held by the process as long as it lives; see `host`
//!   <node id>.member     the address of a node that is in the cluster; it counts while the lock is held
//! ```

mod address;
mod cluster_dir;
mod copies;
mod doctor;
mod error;
mod fence;
mod fleet;
mod journal;
mod journal_files;
#[cfg(feature = "admin")]
pub(crate) mod lookup;
mod registration;
mod secrets;
mod startup;
mod state_file;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::BoxFuture;

use self::cluster_dir::ClusterDir;
pub use self::doctor::{Finding, Verdict, examine};
#[cfg(feature = "admin")]
pub(crate) use self::doctor::{OWN_ADDRESS, guest_transport};
pub use self::error::Error;
#[doc(hidden)]
pub use self::fleet::assemble_in_fleet;
pub use self::startup::Starter;
use crate::host;
use crate::ids::Label;
use crate::node::config::Url;
use crate::node::{Config, Node, StartError};

/// How long a process looks for its cluster before it gives up.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// For how long a saved state may be taken over unless [`Options::keep_state`] says otherwise: the time of a deployment, in which
/// all processes are stopped and others are started.
const DEFAULT_KEEP_STATE: Duration = Duration::from_secs(600);

/// The environment variable that names the folder in which each cluster has a folder of its own.
pub const FOLDER_VARIABLE: &str = "QUORATE_RENDEZVOUS";

/// Starts a node in the cluster called `name` of this user on this machine, and forms that cluster when no living process is in
/// it. Comes back when the node is ready. The processes meet in the folder that `QUORATE_RENDEZVOUS` names, else in
/// `quorate-<user id>` in the folder for temporary files.
///
/// With `QUORATE_URL` in the environment, the node is one of that fleet instead, as with [`connect`].
///
/// `config` says the rest. Unless it says otherwise the secret comes from the folder, and so do the locks by which the
/// others know of a death at once and go on by themselves, even one of two. The last process to leave saves the state, and the next
/// one takes it over if it starts within ten minutes; see [`Options::keep_state`].
///
/// # Errors
/// When the folder cannot be used or belongs to another user, when `config` contradicts a
/// rendezvous (it names seeds or a data folder), when a saved state or a journal cannot be read,
/// when the node does not start, or when it could join no member within 30 s.
///
/// # Cancel safety
/// Not safe: a node that was started goes on.
pub async fn start(name: &str, config: Config) -> Result<Node, Error> {
    Options::default().start(name, config).await
}

/// Starts a node in the fleet that a URL names; see [`Url`]. Comes back when the node is ready. Until then the log says what it waits for.
///
/// ```no_run
/// # async fn example(url: &str) -> Result<(), quorate::rendezvous::Error> {
/// let node = quorate::rendezvous::connect(url, quorate::Config::default()).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// When the URL or the folder of this machine cannot be used, when no port is free, or when the node stops before it is ready.
///
/// # Cancel safety
/// As [`start`].
pub async fn connect(url: &str, config: Config) -> Result<Node, Error> {
    let (url, name) = (url.parse().map_err(StartError::Config)?, config.cluster.id.clone());
    Options::default().url(url).start(name.as_str(), config).await
}

/// As [`start`], in a folder of the caller's choice, in which each cluster has a folder of its own. It is made if it is not there,
/// and must be on a local disk.
///
/// # Errors
/// As [`start`].
///
/// # Cancel safety
/// As [`start`].
pub async fn start_in(folder: &Path, name: &str, config: Config) -> Result<Node, Error> {
    Options::default().folder(folder).start(name, config).await
}

/// How processes meet, where [`start`] does not fit.
///
/// ```no_run
/// # async fn example() -> Result<(), quorate::rendezvous::Error> {
/// use std::time::Duration;
///
/// use quorate::{Config, rendezvous};
///
/// let options = rendezvous::Options::default().keep_state(Duration::from_secs(60));
/// let node = options.start("my-game", Config::default()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    folder: Option<PathBuf>,
    keep_state: Duration,
    url: Option<Url>,
    is_local: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { folder: None, keep_state: DEFAULT_KEEP_STATE, url: None, is_local: false }
    }
}

impl Options {
    /// Has the processes meet in `folder`, as [`start_in`] does.
    #[must_use]
    pub fn folder(mut self, folder: &Path) -> Self {
        self.folder = Some(folder.to_owned());
        self
    }

    /// Sets for how long the state outlives the last process. That one saves it when it leaves, up to 1 GiB, as a file that its user
    /// alone can read; the next process loads it if it is not older than this. Voters also keep a journal there, so that the state
    /// outlives `kill -9` of all processes. What is bound to a process ends with it. Default
    /// ten minutes. Zero: nothing is saved or loaded, and the next process starts an empty cluster. Raised: an older state
    /// comes back. Lowered: a slow restart begins empty.
    #[must_use]
    pub const fn keep_state(mut self, time: Duration) -> Self {
        self.keep_state = time;
        self
    }

    /// Makes the node one of the fleet that `url` names, whatever the environment says. A cluster in the URL goes before the name that
    /// the node is started with.
    #[must_use]
    pub fn url(mut self, url: Url) -> Self {
        self.url = Some(url);
        self
    }

    /// Ignores `QUORATE_URL`, so that a test cannot join the fleet that its environment names.
    #[must_use]
    pub const fn local(mut self) -> Self {
        self.is_local = true;
        self
    }

    /// Starts a node in the cluster called `name`, as [`start`] does.
    ///
    /// # Errors
    /// As [`start`].
    ///
    /// # Cancel safety
    /// As [`start`].
    pub async fn start(&self, name: &str, config: Config) -> Result<Node, Error> {
        let node = self.begin(name, config).await?;
        tokio::select! {
            biased;
            () = node.ready() => Ok(node),
            why = node.stopped() => Err(Error::Stopped(why)),
        }
    }

    /// The same, but a node of a fleet is given as soon as it runs, so that its status can be read while it seeks the others.
    ///
    /// # Errors
    /// As [`start`].
    // A plain function, so that the meeting is compiled here once and not again in each program.
    pub fn begin<'a>(
        &'a self,
        name: &'a str,
        mut config: Config,
    ) -> BoxFuture<'a, Result<Node, Error>> {
        Box::pin(async move {
            let name: Label = name.parse()?;
            let folder = self.folder.clone().map_or_else(default_folder, Ok)?;
            let url = match &self.url {
                None if !self.is_local => Url::from_env_for(&config),
                url => Ok(url.clone()),
            };
            if let Some(url) = url.map_err(StartError::Config)? {
                config.cluster.id = name;
                return fleet::start(&folder, &url, config, self.keep_state).await;
            }
            let dir = ClusterDir::open(&folder, name.as_str())?;
            let config = adapt_config(config, name, &dir)?;
            startup::join_or_bootstrap(&dir, &config, self.keep_state, JOIN_TIMEOUT).await
        })
    }
}

/// As [`start_in`], for a simulation: `starter` gives the nodes, which hold their locks in `locks`. See [`Node::assemble`].
///
/// # Errors
/// As [`start`].
pub fn assemble_in<'a>(
    folder: &'a Path,
    config: Config,
    locks: host::Place,
    starter: &'a Starter,
) -> BoxFuture<'a, Result<Node, Error>> {
    Box::pin(async move {
        let name = config.cluster.id.clone();
        let dir = ClusterDir::open(folder, name.as_str())?;
        let config = adapt_config(config, name, &dir)?;
        startup::join_or_bootstrap_with(
            &dir,
            &config,
            (locks, starter),
            DEFAULT_KEEP_STATE,
            JOIN_TIMEOUT,
        )
        .await
    })
}

/// The folder in which processes meet unless they are told another: the one that `QUORATE_RENDEZVOUS` names, else
/// `quorate-<user id>` in the folder for temporary files. It is not below `XDG_RUNTIME_DIR`: a service has none, and the
/// one of a user is taken away at the logout that a service outlives.
///
/// # Errors
/// When the user's id cannot be learnt.
pub fn default_folder() -> Result<PathBuf, Error> {
    match std::env::var_os(FOLDER_VARIABLE).filter(|folder| !folder.is_empty()) {
        Some(folder) => Ok(folder.into()),
        None => Ok(host::Place::default_folder()?),
    }
}

/// Makes the configuration one of a cluster that meets in `place`.
fn adapt_config(mut config: Config, name: Label, dir: &ClusterDir) -> Result<Config, Error> {
    let Config { cluster, node, .. } = &config;
    for (key, is_set) in [
        ("node.seeds", !node.seeds.is_empty()),
        ("node.data_dir", node.data_dir.is_some()),
        ("cluster.bootstrap_expect", cluster.bootstrap_expect != 1),
        ("cluster.join_only", cluster.join_only),
        ("node.vote", !node.vote),
    ] {
        if is_set {
            return Err(Error::Key { key });
        }
    }
    config.cluster.id = name;
    config.node.lock_dir.get_or_insert_with(|| dir.path().to_owned());
    Ok(config)
}
