//! Lets one user's processes on a machine form a cluster without configuration, and keeps its state
//! in their shared folder. With a URL or seeds, they also join other machines.
//!
//! A process bootstraps only while it holds the `turn` lock exclusively and sees no live member. A
//! joining process holds that lock shared until it has joined or given up.
//!
//! ```text
//! <root>/<name of the cluster>/       see `root.rs`
//!   secret               the cluster's secret, generated once
//!   turn                 the startup lock: exclusive to bootstrap, shared to join
//!   door                 the entry lock, to register or leave; the last node holds both to stop
//!   choice, here, ...    show where the processes meet; see `seat.rs`
//!   project, deployed    whose cluster it is; see `project.rs` and `former.rs`
//!   <node id>.<n>.*      a voter's journal
//!   <node id>.0.*        a node's log position, its holders, and whether its journal is complete
//!   <node id>.lock       locked while the process is alive; see `disk/locks`
//!   <node id>.member     a member's address; valid only while its lock is held
//! ```
//!
//! `fleet.rs` and `server.rs` add a suffix to the folder's name.
//!
//! A folder is used instead of a well-known port, because another program can take a port, and a
//! port is open to all users of the machine. The price is that processes with different state
//! folders, such as containers or separate systemd units, form separate clusters unless
//! `QUORATE_RENDEZVOUS` names the same folder for them.

mod address;
mod announcement;
mod cluster_dir;
mod copies;
mod doctor;
mod error;
mod fleet;
mod former;
mod journal;
mod journal_files;
mod journal_mark;
#[cfg(feature = "admin")]
pub(crate) mod lookup;
mod modes;
mod project;
mod refusals;
mod registration;
mod root;
mod seat;
mod secrets;
mod server;
mod startup;
mod state_file;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::ids::Label;
use quorate_disk::locks;

#[cfg(feature = "admin")]
pub(crate) use self::address::own_ip;
pub(crate) use self::cluster_dir::ClusterDir;
pub use self::doctor::{Finding, Verdict, examine};
#[cfg(feature = "admin")]
pub(crate) use self::doctor::{OWN_ADDRESS, examine_with, guest_transport};
pub use self::error::Error;
pub(crate) use self::fleet::assemble_in_fleet;
#[doc(hidden)]
pub use self::fleet::assemble_with_store;
#[doc(hidden)]
pub use self::project::Project;
pub(crate) use self::root::Root;
#[doc(hidden)]
pub use self::startup::Starter;
use crate::node::config::Url;
use crate::node::{Config, Node, StartError};

const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The default of [`Options::keep_state`].
const KEEP_FOR_EVER: Duration = Duration::MAX;
/// How long a test's cluster keeps its state, which lets the test restart its processes.
const KEEP_FOR_TESTS: Duration = Duration::from_secs(600);

/// The environment variable that sets the rendezvous folder, which has one subfolder per cluster.
pub const FOLDER_VARIABLE: &str = "QUORATE_RENDEZVOUS";

/// Joins this user's cluster `name` on this machine, or bootstraps it if it has no live member.
/// Returns once the node is ready. The processes meet in [`default_folder`].
///
/// If `QUORATE_URL` is set, the node joins that fleet instead, as with [`connect`].
///
/// Unless `config` overrides them, the secret and the lock files live in that folder. The locks let
/// survivors, even one of two, detect a death immediately and continue. The state stays in
/// that folder until `quorate reset` deletes it; see [`Options::keep_state`].
///
/// # Errors
/// Fails if the folder is unusable or belongs to another user, `config` sets seeds or a data
/// folder, a journal is unreadable, or no member lets the node in within 30 s. It also fails if
/// this machine belongs to a fleet of that name, or in production without
/// [`Options::one_machine`].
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
    root: Option<Root>,
    keep_state: Duration,
    url: Option<Url>,
    is_local: bool,
    is_one_machine: bool,
    project: Option<Project>,
    is_test: bool,
    /// Set in the `quorate` program, with the address of its Redis port if it has one.
    server: Option<Option<SocketAddr>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            root: None,
            keep_state: KEEP_FOR_EVER,
            url: None,
            is_local: false,
            is_one_machine: false,
            project: None,
            is_test: false,
            server: None,
        }
    }
}

impl Options {
    /// Sets the rendezvous folder; see [`start_in`].
    #[must_use]
    pub fn folder(mut self, folder: &Path) -> Self {
        self.root = Some(Root::at(folder));
        self
    }

    #[cfg(feature = "admin")]
    pub(crate) fn in_root(mut self, root: Root) -> Self {
        self.root = Some(root);
        self
    }

    /// Lets the state expire once no process has run on this machine for `time`. By default it
    /// never does. With zero, nothing is saved or loaded.
    ///
    /// Voters keep a journal in an owner-only file, so the state survives a stop, `kill -9` and a
    /// reboot. Bound state is not kept.
    #[must_use]
    pub const fn keep_state(mut self, time: Duration) -> Self {
        self.keep_state = time;
        self
    }

    /// Declares that the cluster has only this machine, which a process in production must do if it
    /// has no URL. `QUORATE_ONE_MACHINE=true` does the same, and a URL overrides both.
    #[must_use]
    pub const fn one_machine(mut self) -> Self {
        self.is_one_machine = true;
        self
    }

    /// Refuses to start if the cluster of this machine belongs to another project.
    #[doc(hidden)]
    #[must_use]
    pub fn project(mut self, project: Project) -> Self {
        self.project = Some(project);
        self
    }

    /// Marks the process as a test. Its state is temporary, and it starts without a word.
    #[doc(hidden)]
    #[must_use]
    pub const fn test(mut self) -> Self {
        self.is_test = true;
        self
    }

    /// Marks the process as the `quorate` program, which has its Redis port at `address`.
    #[doc(hidden)]
    #[must_use]
    pub const fn server(mut self, address: Option<SocketAddr>) -> Self {
        self.server = Some(address);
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
            config.cluster.id = name;
            if let Some(mut url) = url {
                url.refuse_other_secret(&config).map_err(StartError::Config)?;
                url.given_name = Some(config.cluster.id.clone());
                return self.begin_in_fleet(&url, config, None).await;
            }
            if !self.is_local {
                Url::refuse_store_variable().map_err(StartError::Config)?;
            }
            self.begin_on_machine(config).await
        })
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
        let dir = ClusterDir::open(folder, config.cluster.id.as_str())?;
        let config = adapt_config(config, &dir)?;
        startup::join_or_bootstrap_with(
            &dir,
            &config,
            (locks, starter),
            KEEP_FOR_EVER,
            JOIN_TIMEOUT,
        )
        .await
    })
}

/// Returns the rendezvous folder: `QUORATE_RENDEZVOUS`, or else `quorate` in systemd's
/// `STATE_DIRECTORY`, in `XDG_STATE_HOME`, or in the system's default for a user's state, such as
/// `~/.local/state`. A node that cannot create it uses `quorate-<user id>` in the temporary
/// directory.
///
/// # Errors
/// Fails if there is neither a home folder nor a usable temporary directory.
pub fn default_folder() -> Result<PathBuf, Error> {
    Ok(Root::locate()?.path().to_owned())
}

/// Returns the rendezvous folder of tests; see [`Options::test`].
#[doc(hidden)]
pub fn test_folder() -> Result<PathBuf, Error> {
    Ok(Root::for_tests()?.path().to_owned())
}

/// Returns `true` if a process of the cluster `name`, which has only this machine, is running.
#[doc(hidden)]
pub fn is_running(name: &Label) -> bool {
    let dirs = Root::locate().map(|root| root.cluster_dirs()).unwrap_or_default();
    dirs.iter().any(|dir| dir.name() == name.as_str() && dir.has_processes())
}

/// Adapts `config` to a rendezvous in `dir`, rejecting keys that conflict with it.
fn adapt_config(mut config: Config, dir: &ClusterDir) -> Result<Config, Error> {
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
    config.node.lock_dir.get_or_insert_with(|| dir.meeting_path().to_owned());
    Ok(config)
}
