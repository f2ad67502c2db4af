//! Decides which of the processes that start on one machine creates the cluster, and which ones
//! join it. A lock file in their shared folder keeps them from creating two.
//!
//! Invariants: the bootstrapping process holds the folder's lock exclusively until it is visible as
//! a member; a joining process holds it shared until it is a member, so no second cluster can form
//! meanwhile; a process that fails to join stops its node before it releases the lock; the newest
//! journal is loaded before any node serves; a start that cannot read a file removes none.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::time::timeouts;
use quorate_cluster::{Backup, CopyMode};
use quorate_data::keyspace::Limits;
use quorate_disk::locks::{LockGuard, Place, Share};
use quorate_net::transport::Secret;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::Error;
use super::cluster_dir::{ClusterDir, Members, Scope};
use super::copies::{Newest, StoredCopies};
use super::journal::Journal;
use super::registration::Registration;
use crate::node::status::State;
use crate::node::{Config, Footing, Node, StartError, copy_variable};

/// How often a joining process checks that its seeds are still alive.
const MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// If all members die, a joining node that has the state gets this long to recover on its own.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
const ABANDON_TIMEOUT: Duration = Duration::from_secs(5);

/// A function that starts a node from its configuration, and the state that it begins with.
pub type Starter =
    dyn Fn(Config, Option<Backup>) -> BoxFuture<'static, Result<Node, StartError>> + Send + Sync;

pub(super) async fn join_or_bootstrap(
    dir: &ClusterDir,
    config: &Config,
    keep_state: Duration,
    join_timeout: Duration,
) -> Result<Node, Error> {
    let locks = dir.locks(config.node.lock_dir.as_ref());
    join_or_bootstrap_with(dir, config, (locks, &start_node), keep_state, join_timeout).await
}

fn start_node(
    config: Config,
    state: Option<Backup>,
) -> BoxFuture<'static, Result<Node, StartError>> {
    Box::pin(async {
        let footing = Footing { state, ..Footing::new(copy_variable()?.unwrap_or(CopyMode::Auto)) };
        Node::start_on_system(config, None, footing).await
    })
}

/// Like [`join_or_bootstrap`], but `starter` creates the nodes, which hold their locks in `locks`.
pub(super) async fn join_or_bootstrap_with(
    dir: &ClusterDir,
    config: &Config,
    (locks, starter): (Place, &Starter),
    keep_state: Duration,
    join_timeout: Duration,
) -> Result<Node, Error> {
    let mut startup = Startup {
        dir,
        config,
        keep_state,
        locks,
        starter,
        needs_secret: !config.can_be_joined() && dir.scope() == Scope::Machine,
        started: Instant::now(),
        join_timeout,
    };
    let mut told_at = Instant::now();
    loop {
        if let Some(node) = startup.attempt().await? {
            return Ok(node);
        }
        // A large state takes any time to load, and the lock shows that its process is alive.
        if dir.startup_lock(Share::Together)?.is_none() {
            startup.started = Instant::now();
            if told_at.elapsed() >= timeouts::SILENCE_TIMEOUT * 2 {
                told_at = Instant::now();
                let folder = dir.path().display();
                tracing::warn!(
                    "waiting for another process, which is loading or saving the state in {folder}. If it hangs, end it"
                );
            }
        } else if startup.has_timed_out() {
            return Err(startup.timeout_error()?);
        }
        sleep(timeouts::FAST_POLL_INTERVAL).await;
    }
}

struct Startup<'a> {
    dir: &'a ClusterDir,
    config: &'a Config,
    /// The maximum age of a journal. With zero, none is loaded or saved.
    keep_state: Duration,
    locks: Place,
    starter: &'a Starter,
    /// Whether the secret comes from the folder rather than the configuration.
    needs_secret: bool,
    started: Instant,
    join_timeout: Duration,
}

impl Startup<'_> {
    fn members(&self) -> Result<Members, Error> {
        self.dir.members(&self.locks)
    }

    fn has_timed_out(&self) -> bool {
        self.started.elapsed() > self.join_timeout
    }

    fn timeout_error(&self) -> Result<Error, Error> {
        let folder = self.dir.path().to_owned();
        let members = self.members()?.len();
        Ok(Error::Late { folder, members, waited: self.started.elapsed() })
    }

    /// Joins a live member, or bootstraps if there is none. Returns `None` if the caller should
    /// retry.
    async fn attempt(&self) -> Result<Option<Node>, Error> {
        if let Some(_startup_lock) = self.dir.startup_lock(Share::Together)? {
            let members = self.members()?;
            if !members.is_empty() {
                return self.join(&members).await;
            }
        }
        // The holder of the entry lock may be the last member, which syncs its journal.
        if let Some(_startup_lock) = self.dir.startup_lock(Share::Alone)?
            && let Some(_entry_lock) = self.dir.entry_lock()?
            && self.members()?.is_empty()
            && !self.has_unlisted_writer()
        {
            return self.bootstrap().await.map(Some);
        }
        Ok(None)
    }

    /// Returns `true` if a process that meets in another temporary directory writes a journal here.
    fn has_unlisted_writer(&self) -> bool {
        let beside_journals = self.dir.folder().place();
        let is_alive = |node| beside_journals.is_held(node).unwrap_or(true);
        self.dir.earlier().is_some() && self.copies().nodes().into_iter().any(is_alive)
    }

    async fn bootstrap(&self) -> Result<Node, Error> {
        let secret = self.needs_secret.then(|| self.dir.secret_or_new()).transpose()?;
        let mut newest = Newest::default();
        if self.config.node.restore.is_none() {
            let limits = Limits { value_max: self.config.cluster.value_max.as_u64() };
            newest = self.copies().load_newest(limits).await?;
        }
        let is_continued = newest.state.is_some();
        let node = self.start(Vec::new(), newest.state, secret.as_ref()).await?;
        let result = tokio::select! {
            () = node.ready() => {
                let journal = self.journal(&node);
                self.replace_journals(&node, journal.as_deref(), is_continued).await;
                self.register(&node, secret, journal)
            }
            why = node.stopped() => Err(Error::Stopped(why)),
        };
        if result.is_err() {
            abandon(&node).await;
        } else if let Some(text) = newest.loss {
            tracing::error!("{text}");
            node.fleet().report_incident(text.to_owned());
        }
        result.map(|()| node)
    }

    /// Writes the first journal of a new cluster, and only then removes the earlier ones.
    async fn replace_journals(&self, node: &Node, journal: Option<&Journal>, is_continued: bool) {
        let Some(journal) = journal else { return self.dir.remove_state().await };
        journal.update(node).await;
        if !is_continued && !node.consensus().is_journal_behind() {
            // They have expired, or a backup has replaced them.
            self.dir.remove_saved_state();
            self.dir.remove_journals(|it| it.node != node.id()).await;
        }
        journal.clean_up(node).await;
    }

    async fn join(&self, members: &Members) -> Result<Option<Node>, Error> {
        if self.config.node.restore.is_some() {
            let what = "the cluster is running; stop all its processes before a restore".to_owned();
            return Err(Error::Foreign { folder: self.dir.path().to_owned(), what });
        }
        let secret = if self.needs_secret { self.dir.secret()? } else { None };
        if self.needs_secret && secret.is_none() {
            // The secret file was removed. Retry, since a member will rewrite it.
            return Ok(None);
        }
        // Use leaving members as seeds only if there are no others.
        let all_leave = members.values().all(|member| member.is_leaving);
        let usable = members.values().filter(|member| all_leave || !member.is_leaving);
        let seeds = usable.map(|member| member.address.to_string()).collect();
        let node = self.start(seeds, None, secret.as_ref()).await?;
        let joined = tokio::select! {
            () = node.ready() => self.complete_join(&node, secret).await,
            why = node.stopped() => Err(Error::Stopped(why)),
            result = self.wait_for_seed_loss(&node, members) => result.map(|()| false),
        };
        if !matches!(joined, Ok(true)) {
            abandon(&node).await;
        }
        Ok(joined?.then_some(node))
    }

    /// Registers a joined node. Returns `false` if the last member has exited meanwhile, since its
    /// journal may have acknowledged writes that this node lacks.
    async fn complete_join(&self, node: &Node, secret: Option<Secret>) -> Result<bool, Error> {
        let _entry_lock = self.entry_lock().await?;
        if self.members()?.is_empty() && self.dir.has_state(self.keep_state) {
            tracing::info!(node = %node.id(), "the last process ended while this one joined; beginning with the state that it left");
            return Ok(false);
        }
        self.register(node, secret, self.journal(node))?;
        Ok(true)
    }

    async fn entry_lock(&self) -> Result<LockGuard, Error> {
        let started = Instant::now();
        loop {
            if let Some(entry_lock) = self.dir.entry_lock()? {
                return Ok(entry_lock);
            }
            if started.elapsed() > self.join_timeout {
                return Err(self.timeout_error()?);
            }
            sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
    }

    async fn start(
        &self,
        seeds: Vec<String>,
        state: Option<Backup>,
        secret: Option<&Secret>,
    ) -> Result<Node, Error> {
        let mut config = self.config.clone();
        config.node.seeds = seeds;
        config.cluster.secret = secret.cloned().or(config.cluster.secret);
        let node = (self.starter)(config, state).await?;
        if let Err(error) = self.dir.show_alive(&self.locks, &node) {
            abandon(&node).await;
            return Err(error);
        }
        Ok(node)
    }

    /// Returns once all `seeds` have died, or with an error once the join times out.
    async fn wait_for_seed_loss(&self, node: &Node, seeds: &Members) -> Result<(), Error> {
        let mut ticks = interval(MEMBER_POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut dead_since = None;
        loop {
            ticks.tick().await;
            let has_state = node.node_status().state != State::Joining;
            // Once a member has let this node in, a large state takes any time to arrive.
            let is_fetching = node.consensus().fetched_formation().is_some();
            if !has_state && !is_fetching && self.has_timed_out() {
                return Err(self.timeout_error()?);
            }
            let members = self.members()?;
            // Newer members are in the same cluster, since no process can bootstrap during a join.
            if members.keys().any(|member| has_state || seeds.contains_key(member)) {
                dead_since = None;
                continue;
            }
            let since = *dead_since.get_or_insert_with(Instant::now);
            if !has_state || since.elapsed() > RECOVERY_TIMEOUT {
                tracing::info!(node = %node.id(), "the processes through which this node was joining have died");
                return Ok(());
            }
        }
    }

    fn copies(&self) -> StoredCopies {
        StoredCopies::new(self.dir.clone(), self.locks.clone(), self.keep_state)
    }

    fn journal(&self, node: &Node) -> Option<Arc<Journal>> {
        (!self.keep_state.is_zero()).then(|| Journal::new(self.copies(), node))
    }

    /// Lists the node for later processes, and maintains its journal while it serves.
    fn register(
        &self,
        node: &Node,
        secret: Option<Secret>,
        journal: Option<Arc<Journal>>,
    ) -> Result<(), Error> {
        Registration::register(&self.copies(), node, secret, journal.clone())?;
        journal.into_iter().for_each(|journal| journal.spawn(node.clone()));
        Ok(())
    }
}

async fn abandon(node: &Node) {
    if timeout(ABANDON_TIMEOUT, node.leave()).await.is_err() {
        tracing::warn!(node = %node.id(), "an abandoned node has not stopped within {ABANDON_TIMEOUT:?}");
    }
}
