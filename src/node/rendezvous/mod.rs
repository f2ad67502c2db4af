//! Lets one user's processes on a machine form a cluster without configuration. With a URL, they
//! also join other machines.
//!
//! The processes find each other through a shared folder. A process bootstraps only while it holds
//! the `turn` lock exclusively and sees no live member. A joining process holds that lock shared
//! until it has joined or given up.
//!
//! ```text
//! <folder of the user>/<name of the cluster>/
//!   secret               the cluster's secret, generated once
//!   turn                 the startup lock: exclusive to bootstrap, shared to join
//!   door                 the entry lock, to register or leave; the last node holds both to save
//!   state                the last process's saved state (not in fleets), or a downgrade marker
//!   state.damaged/       from feature level 3 on, keeps release 0.2.0 from starting; see
//!                        `downgrade_guard.rs`
//!   <node id>.<n>.*      a voter's journal, in case all processes are killed
//!   <node id>.0.*        a node's log position, its holders, and whether its journal is complete
//!   <node id>.lock       locked while the process is alive; see `disk/locks`
//!   <node id>.member     a member's address; valid only while its lock is held
//! ```
//!
//! A folder is used instead of a well-known port, because another program can take a port, and a
//! port is open to all users of the machine. The price is that processes with different temporary
//! folders, such as containers or systemd units with `PrivateTmp=yes`, form separate clusters
//! unless `QUORATE_RENDEZVOUS` names the same folder for them.

mod address;
mod cluster_dir;
mod copies;
mod doctor;
mod downgrade_guard;
mod error;
mod fleet;
mod journal;
mod journal_files;
mod journal_mark;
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

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_base::ids::Label;
use quorate_base::variables;
use quorate_disk::locks;

#[cfg(feature = "admin")]
pub(crate) use self::address::own_ip;
use self::cluster_dir::ClusterDir;
pub use self::doctor::{Finding, Verdict, examine};
#[cfg(feature = "admin")]
pub(crate) use self::doctor::{OWN_ADDRESS, examine_with, guest_transport};
pub use self::error::Error;
#[doc(hidden)]
pub use self::fleet::{assemble_in_fleet, assemble_with_store};
#[doc(hidden)]
pub use self::startup::Starter;
use crate::node::config::Url;
use crate::node::{Config, Node, StartError};

const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The default of [`Options::keep_state`]. Covers a deployment that restarts all processes.
const DEFAULT_KEEP_STATE: Duration = Duration::from_secs(600);

/// The environment variable that sets the rendezvous folder, which has one subfolder per cluster.
pub const FOLDER_VARIABLE: &str = "QUORATE_RENDEZVOUS";

/// Joins this user's cluster `name` on this machine, or bootstraps it if it has no live member.
/// Returns once the node is ready. The processes meet in [`default_folder`].
///
/// If `QUORATE_URL` is set, the node joins that fleet instead, as with [`connect`].
///
/// Unless `config` overrides them, the secret and the lock files live in that folder. The locks let
/// survivors, even one of two, detect a death immediately and continue. The last process to leave
/// saves the state, and the next loads it if it starts within ten minutes; see
/// [`Options::keep_state`].
///
/// # Errors
/// Fails if the folder is unusable or belongs to another user, `config` sets seeds or a data
/// folder, a saved state or journal is unreadable, or the node cannot start or join within 30 s.
///
/// # Cancel safety
/// This function is not cancel safe: a node that has started keeps running.
pub async fn start(name: &str, config: Config) -> Result<Node, Error> {
    Options::default().start(name, config).await
}

/// Starts a node in the fleet named by a [`Url`], and returns once it is ready. Meanwhile, the node
/// logs what it is waiting for.
///
/// ```no_run
/// # async fn example(url: &str) -> Result<(), quorate::rendezvous::Error> {
/// let node = quorate::rendezvous::connect(url, quorate::Config::default()).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Fails if the URL or this machine's folder is unusable, no port is free, or the node stops early.
///
/// # Cancel safety
/// See [`start`].
pub async fn connect(url: &str, config: Config) -> Result<Node, Error> {
    let url = url.parse().map_err(StartError::Config)?;
    let name = config.cluster.id.clone();
    Options::default().url(url).start(name.as_str(), config).await
}

/// Like [`start`], but meets in `folder`, which is created if missing and must be on a local disk.
///
/// # Errors
/// See [`start`].
///
/// # Cancel safety
/// See [`start`].
pub async fn start_in(folder: &Path, name: &str, config: Config) -> Result<Node, Error> {
    Options::default().folder(folder).start(name, config).await
}

/// Options for customizing [`start`].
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
    /// Sets the rendezvous folder; see [`start_in`].
    #[must_use]
    pub fn folder(mut self, folder: &Path) -> Self {
        self.folder = Some(folder.to_owned());
        self
    }

    /// Sets how long the state is kept after the last process exits. Default ten minutes.
    ///
    /// The last process saves up to 1 GiB in an owner-only file, which the next process loads
    /// unless it is older than `time`. Voters also keep a journal, so the state survives `kill -9`
    /// of all processes. Bound state is not kept. With zero, nothing is saved or loaded.
    #[must_use]
    pub const fn keep_state(mut self, time: Duration) -> Self {
        self.keep_state = time;
        self
    }

    /// Joins the fleet of `url`, ignoring `QUORATE_URL`. A cluster name in the URL takes
    /// precedence.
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
    /// See [`start`].
    ///
    /// # Cancel safety
    /// See [`start`].
    pub async fn start(&self, name: &str, config: Config) -> Result<Node, Error> {
        let node = self.begin(name, config).await?;
        tokio::select! {
            biased;
            () = node.ready() => Ok(node),
            why = node.stopped() => Err(Error::Stopped(why)),
        }
    }

    /// Like [`Options::start`], but returns a fleet node before it is ready, so that its status can
    /// be read while it joins.
    ///
    /// # Errors
    /// See [`start`].
    // Not an `async fn`, so that the body is compiled once here instead of in each dependent crate.
    pub fn begin<'a>(
        &'a self,
        name: &'a str,
        mut config: Config,
    ) -> BoxFuture<'a, Result<Node, Error>> {
        Box::pin(async move {
            let name: Label = name.parse()?;
            let url = match Url::of_test_fleet().map_err(StartError::Config)?.or(self.url.clone()) {
                None if !self.is_local => Url::from_env_for(&config).map_err(StartError::Config)?,
                url => url,
            };
            if let Some(url) = url {
                config.cluster.id = name;
                return self.begin_in_fleet(&url, config, None).await;
            }
            if !self.is_local {
                Url::refuse_store_variable().map_err(StartError::Config)?;
            }
            let folder = self.folder.clone().map_or_else(default_folder, Ok)?;
            let dir = ClusterDir::open(&folder, name.as_str())?;
            let config = adapt_config(config, name, &dir)?;
            startup::join_or_bootstrap(&dir, &config, self.keep_state, JOIN_TIMEOUT).await
        })
    }

    /// Starts a fleet node, unless `cancel` resolves while it waits for DNS.
    pub(crate) async fn begin_in_fleet(
        &self,
        url: &Url,
        config: Config,
        cancel: Option<BoxFuture<'_, ()>>,
    ) -> Result<Node, Error> {
        let folder =
            self.folder.clone().filter(|_| variables::get(variables::TEST_FOLDER).is_none());
        let folder = folder.map_or_else(default_folder, Ok)?;
        fleet::start(&folder, url, config, self.keep_state, cancel).boxed().await
    }
}

/// Like [`start_in`], for simulations: `starter` creates the nodes, which hold their locks in
/// `locks`. See [`Node::assemble`].
///
/// # Errors
/// See [`start`].
#[doc(hidden)]
pub fn assemble_in<'a>(
    folder: &'a Path,
    config: Config,
    locks: locks::Place,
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

/// Returns the rendezvous folder: `QUORATE_RENDEZVOUS`, or else `quorate-<user id>` in the
/// temporary directory. A test fleet gives each of its machines a folder that overrides both.
///
/// `XDG_RUNTIME_DIR` is not used, because services have none and a user's is removed at logout.
///
/// # Errors
/// Fails if the user id cannot be determined.
pub fn default_folder() -> Result<PathBuf, Error> {
    match variables::get(variables::TEST_FOLDER).or_else(|| variables::get(FOLDER_VARIABLE)) {
        Some(folder) => Ok(folder.into()),
        None => Ok(locks::Place::default_folder()?),
    }
}

/// Adapts `config` to a rendezvous in `dir`, rejecting keys that conflict with it.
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
