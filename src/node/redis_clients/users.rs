//! Keeps a node from authorizing Redis clients by outdated permissions, and loads the users file
//! into the cluster.
//!
//! The users and their permissions (the ACL) are replicated, so a node that lags or is cut off
//! could still accept a revoked password. Invariants: its copy counts as stale until the node has
//! caught up. If users are defined, it also counts as stale while no leader confirms reads. A port
//! that had users never opens to everyone because its node has entered a cluster without them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::FormationId;
use quorate_base::time::beat;
use quorate_base::{codec, task};
use quorate_cluster::{Consensus, KnownUsers};
use quorate_data::command::Reply;
use quorate_data::command::users::{self, Caller, DEFAULT, User, UsersChange, UsersFile};
use quorate_data::keyspace::Users;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::node::Error;
use crate::node::calls::quorum::Quorum;
use crate::node::config::{self, ClusterConfig, Config};
use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::overview::Recorder;

/// How often the local copy is confirmed while users are defined.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long this node waits before it writes its own users into a cluster that needs no password. A
/// merge or a users file should come first, since they know better what has changed. The Redis port
/// does not open to all clients meanwhile.
const CLOSE_DELAY: Duration = Duration::from_secs(10);
/// The largest users file. It must fit one log entry.
const FILE_BYTES_MAX: u64 = 512 * 1024;

impl ClusterConfig {
    /// Reads `users_file`, if it is set.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid. The message names the file and the line.
    #[doc(hidden)]
    pub fn read_users(&self) -> Result<Option<UsersFile>, config::Error> {
        let Some(path) = &self.users_file else { return Ok(None) };
        let with_path = |why| format!("cluster.users_file {}: {why}", path.display());
        read(path).map(Some).map_err(|why| config::Error::Secret(with_path(why)))
    }

    /// Looks for a relative `users_file` beside the configuration file at `config_path`, unless the
    /// working directory has it.
    #[doc(hidden)]
    pub fn locate_users(&mut self, config_path: &Path) {
        let missing = self.users_file.as_ref().filter(|path| !path.exists());
        let beside = missing.zip(config_path.parent()).map(|(path, folder)| folder.join(path));
        if let Some(path) = beside.filter(|path| path.exists()) {
            self.users_file = Some(path);
        }
    }

    /// Like [`ClusterConfig::read_users`], for a file that is about to take effect.
    pub(in crate::node) fn load_users(&self) -> Result<Option<UsersFile>, config::Error> {
        let file = self.read_users()?;
        if let Some((path, file)) = self.users_file.as_ref().zip(file.as_ref())
            && !file.users.contains_key(&DEFAULT)
        {
            let lack = if file.users.is_empty() { "no user" } else { "no user `default`" };
            tracing::warn!(
                "cluster.users_file {} has {lack}, so a Redis port without resp.password gives all rights to clients that do not log in. Add a line such as `user default off`",
                path.display()
            );
        }
        Ok(file)
    }
}

fn read(path: &Path) -> Result<UsersFile, String> {
    let size = std::fs::metadata(path).map_err(|error| error.to_string())?.len();
    if size > FILE_BYTES_MAX {
        return Err(format!("{size} bytes exceed the limit of {FILE_BYTES_MAX}"));
    }
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    UsersFile::parse(&codec::text::decode(&bytes).map_err(|error| error.to_string())?)
}

/// This node's view of the Redis users, and its users file.
pub(crate) struct Acl {
    /// The most recently read contents of `cluster.users_file`.
    file: Mutex<Option<Arc<UsersFile>>>,
    /// Whether the node was started with the URL of a fleet.
    is_in_fleet: bool,
    config: Arc<Config>,
    consensus: Consensus,
    life: LifeWatch,
    quorum: Quorum,
    recorder: Arc<Recorder>,
}

impl Acl {
    pub(in crate::node) fn new(
        handles: &Handles,
        recorder: &Arc<Recorder>,
        file: Option<UsersFile>,
        is_in_fleet: bool,
    ) -> Self {
        Self {
            file: Mutex::new(file.map(Arc::new)),
            is_in_fleet,
            config: Arc::clone(&handles.config),
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
            quorum: handles.quorum.clone(),
            recorder: Arc::clone(recorder),
        }
    }

    /// Returns a receiver of this node's copy of the users.
    pub(crate) fn subscribe(&self) -> watch::Receiver<KnownUsers> {
        self.consensus.users().subscribe()
    }

    pub(in crate::node) fn has_file(&self) -> bool {
        self.file.lock().is_some()
    }

    /// Returns this node's copy of a user, unless the users file is about to replace it.
    pub(in crate::node) fn known_user(&self, name: &[u8]) -> Option<Arc<User>> {
        let file = self.file.lock().clone();
        if file.is_some_and(|file| file.users.contains_key(name) && !self.was_loaded(&file)) {
            return None;
        }
        self.consensus.users().borrow().users.get(name).cloned()
    }

    /// Waits until this node's copy of the users is current.
    pub(crate) async fn await_users(&self, deadline: Instant) -> Result<(), Error> {
        if self.has_users() {
            return Ok(());
        }
        let mut users = self.subscribe();
        let current = async { users.wait_for(|known| known.is_current).await.is_ok() };
        match timeout_at(deadline, current).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(self.quorum.client_error(quorate_cluster::Error::TryAgain)),
        }
    }

    /// Returns `true` if [`Self::await_users`] would not wait.
    pub(in crate::node) fn has_users(&self) -> bool {
        self.consensus.users().borrow().is_current
    }

    /// Waits until this node has applied every acknowledged change to the users.
    pub(crate) async fn confirm_users(&self) -> Result<(), Error> {
        let deadline = self.consensus.deadline();
        self.await_users(deadline).await?;
        self.quorum.confirm(deadline).await.map(drop)
    }

    /// Waits until the other nodes have applied this node's change to the users.
    pub(crate) async fn propagate_users(&self) {
        let silent = self.consensus.wait_all_applied().await;
        if !silent.is_empty() {
            tracing::warn!(nodes = ?silent, "some nodes have not confirmed a change of the users");
        }
    }

    pub(crate) async fn reread_users(&self) -> Result<Option<UsersFile>, String> {
        let cluster = self.config.cluster.clone();
        let read = task::spawn_blocking(move || cluster.load_users()).await;
        let file = read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        *self.file.lock() = file.clone().map(Arc::new);
        Ok(file)
    }

    /// Replaces the replies with "outdated" if the caller's user has changed. The read was
    /// confirmed, so the local copy has every earlier change.
    pub(in crate::node) fn withhold_if_outdated(
        &self,
        caller: Option<&Caller>,
        mut replies: Vec<Reply>,
    ) -> Vec<Reply> {
        if caller.is_some_and(|it| self.consensus.users().borrow().users.for_caller(it).is_none()) {
            replies.fill(users::outdated());
        }
        replies
    }

    /// Loads the users file into the cluster, and keeps confirming the local copy of the users.
    pub(in crate::node) async fn keep_current(self: Arc<Self>) {
        // Once its own session is applied, the node has every change made before it started.
        let mut sessions = self.consensus.sessions();
        loop {
            sessions.mark_unchanged();
            if self.consensus.session().is_some_and(|own| sessions.borrow().contains_key(&own)) {
                break;
            }
            if sessions.changed().await.is_err() {
                return;
            }
        }
        if self.is_in_fleet {
            // Until the node is ready, it may still load a stored state that has other users.
            self.life.ready().await;
        }
        let mut changes = self.subscribe();
        let mut warning = None;
        let mut guard =
            PortGuard { confirmed_in: self.consensus.formation(), withheld_since: None };
        loop {
            guard.step(&self.consensus, &self.recorder).await;
            let formation = self.consensus.formation();
            let users = Arc::clone(changes.borrow_and_update().of_cluster());
            let file = self.file.lock().clone();
            let mut is_current = true;
            if let Some(file) = &file {
                let problem = self.submit_file(&users, file).await;
                // Only the default user matters: any other missing user simply has no permissions.
                is_current = !file.users.contains_key(&DEFAULT) || self.was_loaded(file);
                if let Some(text) = problem.as_ref().filter(|_| problem != warning) {
                    tracing::warn!("cluster.users_file is not in effect: {text}");
                }
                warning = problem;
            }
            is_current &= !users.is_customized() || self.consensus.confirm_read().await.is_ok();
            let is_withheld = changes.borrow().withheld.is_some();
            is_current &= !is_withheld;
            self.set_current(is_current);
            if is_current && users.is_customized() {
                guard.confirmed_in = formation;
            }
            if users.is_customized() || file.is_some() || is_withheld {
                beat::next(if is_current { CONFIRM_INTERVAL } else { RETRY_DELAY }).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn was_loaded(&self, file: &UsersFile) -> bool {
        self.consensus.users().borrow().of_cluster().files.contains(&file.digest)
    }

    fn set_current(&self, is_current: bool) {
        let users = self.consensus.users();
        let has_changed = users.send_if_modified(|known| {
            let is_current = is_current && known.withheld.is_none();
            std::mem::replace(&mut known.is_current, is_current) != is_current
        });
        if has_changed && !is_current {
            tracing::warn!(
                "this node cannot confirm the users, and serves no Redis client until it can"
            );
        }
    }

    /// Submits `file` unless it was loaded before. Returns a reason if it is not in effect.
    async fn submit_file(&self, users: &Users, file: &UsersFile) -> Option<String> {
        if users.files.contains(&file.digest) {
            let text =
                "the cluster has taken another file since; ACL LOAD at this node goes back to it";
            return (users.files.last() != Some(&file.digest)).then(|| text.to_owned());
        }
        if file.users.contains_key(&DEFAULT) {
            self.set_current(false);
        }
        let change = UsersChange::Configure(file.clone());
        match self.consensus.submit(vec![change.into()]).await.map(|mut replies| replies.pop()) {
            Ok(Some(Reply::Error(error))) => Some(error.to_string()),
            Ok(_) => None,
            Err(error) => Some(error.to_string()),
        }
    }
}

/// Resolves the case in which the cluster needs no password, but this node's earlier users did. The
/// node keeps those users meanwhile. Otherwise joining an empty cluster would open its Redis port
/// to everyone.
struct PortGuard {
    /// The formation (Raft history) in which this node last confirmed that its users were current.
    confirmed_in: Option<FormationId>,
    withheld_since: Option<Instant>,
}

impl PortGuard {
    /// Accepts the open access if a command in this node's own cluster has caused it. Otherwise
    /// writes this node's users into the new cluster, after `CLOSE_DELAY`.
    async fn step(&mut self, consensus: &Consensus, recorder: &Recorder) {
        let known = consensus.users().borrow().clone();
        let Some(open) = &known.withheld else {
            self.withheld_since = None;
            return;
        };
        let since = *self.withheld_since.get_or_insert_with(Instant::now);
        if consensus.is_merging() {
            return;
        }
        if !known.is_foreign && consensus.formation() == self.confirmed_in {
            return consensus.users().send_modify(KnownUsers::release);
        }
        if since.elapsed() >= CLOSE_DELAY {
            self.withheld_since = None;
            // A cluster that goes on from this node's own history may have deleted those users.
            let is_related = consensus.formation().is_some_and(|now| {
                now.is_restored() || self.confirmed_in.is_some_and(|it| it.lineage == now.lineage)
            });
            let replies = consensus.submit(known.users.requests_to_close(open, !is_related)).await;
            if replies.is_ok_and(|replies| replies.last() == Some(&Reply::Ok)) {
                let text = "this node has entered a cluster that was open to all, and has closed it as its own was; check the users with ACL LIST";
                tracing::warn!("{text}");
                recorder.record_trouble("users restored", text.to_owned());
            }
        }
    }
}
