//! Decides which of the processes that start on one machine creates the cluster, and which ones
//! join it. A lock file in their shared folder keeps them from creating two.
//!
//! Invariants: the bootstrapping process holds the folder's lock exclusively until it is visible as
//! a member; a joining process holds it shared until it is a member, so no second cluster can form
//! meanwhile; a process that fails to join stops its node before it releases the lock; a saved
//! state is loaded or removed before any node serves; a start that cannot read a file removes none.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::time::timeouts;
use quorate_cluster::{ALL_LOST, CopyMode, Record, decide_alone};
use quorate_data::keyspace::Limits;
use quorate_disk::locks::{LockGuard, Place, Share};
use quorate_net::transport::Secret;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::Error;
use super::cluster_dir::{ClusterDir, Members};
use super::copies::StoredCopies;
use super::journal::Journal;
use super::registration::Registration;
use crate::node::status::State;
use crate::node::{Config, Node, StartError, copy_variable};

/// How often a joining process checks that its seeds are still alive.
const MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// If all members die, a joining node that has the state gets this long to recover on its own.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
const ABANDON_TIMEOUT: Duration = Duration::from_secs(5);

/// A function that starts a node from its configuration.
pub type Starter = dyn Fn(Config) -> BoxFuture<'static, Result<Node, StartError>> + Send + Sync;

pub(super) async fn join_or_bootstrap(
    dir: &ClusterDir,
    config: &Config,
    keep_state: Duration,
    join_timeout: Duration,
) -> Result<Node, Error> {
    let locks = dir.locks(config.node.lock_dir.as_ref());
    join_or_bootstrap_with(dir, config, (locks, &start_node), keep_state, join_timeout).await
}

fn start_node(config: Config) -> BoxFuture<'static, Result<Node, StartError>> {
    Box::pin(async {
        Node::start_on_system(config, None, copy_variable()?.unwrap_or(CopyMode::Auto)).await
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
    let startup = Startup {
        dir,
        config,
        keep_state,
        locks,
        starter,
        needs_secret: !config.can_be_joined(),
        started: Instant::now(),
        join_timeout,
    };
    loop {
        if let Some(node) = startup.attempt().await? {
            return Ok(node);
        }
        if startup.has_timed_out() {
            return Err(startup.timeout_error()?);
        }
        sleep(timeouts::FAST_POLL_INTERVAL).await;
    }
}

struct Startup<'a> {
    dir: &'a ClusterDir,
    config: &'a Config,
    /// The maximum age of a saved state. With zero, none is loaded or saved.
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
        // The holder of the entry lock may be the last member, which saves the state.
        if let Some(_startup_lock) = self.dir.startup_lock(Share::Alone)?
            && let Some(_entry_lock) = self.dir.entry_lock()?
            && self.members()?.is_empty()
        {
            return self.bootstrap().await.map(Some);
        }
        Ok(None)
    }

    async fn bootstrap(&self) -> Result<Node, Error> {
        let secret = self.needs_secret.then(|| self.dir.secret_or_new()).transpose()?;
        if let Some(backup) = &self.config.node.restore {
            return self.bootstrap_from(Some(backup.clone()), secret).await;
        }
        let loss = self.recover_from_journals().await?;
        let node = self.bootstrap_from_saved(secret).await?;
        if let Some(text) = loss {
            tracing::error!("{text}");
            node.fleet().report_incident(text.to_owned());
        }
        Ok(node)
    }

    async fn bootstrap_from_saved(&self, secret: Option<Secret>) -> Result<Node, Error> {
        let Some(saved) = self.dir.saved_state(self.keep_state)? else {
            self.dir.remove_journals(|_| true).await;
            self.dir.remove_downgrade_guard()?;
            return self.bootstrap_from(None, secret).await;
        };
        match self.bootstrap_from(Some(saved.clone()), secret).await {
            Err(Error::Node(StartError::Restore(error))) => Err(Error::unreadable(&saved, &error)),
            result => result,
        }
    }

    /// Converts the newest journal of killed processes into a saved state, unless one exists.
    /// Returns a text for the operator if acknowledged writes may be missing.
    async fn recover_from_journals(&self) -> Result<Option<&'static str>, Error> {
        if self.dir.saved_state(self.keep_state)?.is_some() {
            return Ok(None);
        }
        let copies = self.copies();
        let limits = Limits { value_max: self.config.cluster.value_max.as_u64() };
        // No member is left, so each journal is final even if its process still holds its lock.
        let copies = copies.assume_all_dead();
        let records = copies.scan().await;
        let refusal = |what| Error::Foreign { folder: self.dir.path().to_owned(), what };
        let Some(copy) = decide_alone(records.clone()).map_err(refusal)? else {
            return Ok(records.iter().any(Record::has_position).then_some(ALL_LOST));
        };
        let state = copies.load(&copy, limits).await?;
        let saved = self.dir.save(state.level(), state.to_chunks()).await;
        let size = saved.map_err(|error| self.dir.io_error(error))?;
        tracing::info!(%size, "the last process did not save the state; beginning with its journal");
        Ok(copy.possible_loss(&records.iter().collect::<Vec<_>>()))
    }

    /// Bootstraps a cluster from the file `saved`, or an empty one.
    async fn bootstrap_from(
        &self,
        saved: Option<PathBuf>,
        secret: Option<Secret>,
    ) -> Result<Node, Error> {
        let node = self.start(Vec::new(), saved, secret.as_ref()).await?;
        let result = tokio::select! {
            () = node.ready() => {
                // Remove the journals only now, so that they survive a failure to load the saved
                // state.
                self.dir.remove_journals(|_| true).await;
                let journal = self.journal(&node);
                if let Some(journal) = &journal {
                    // Write the journal before `register` removes the saved state.
                    journal.update(&node).await;
                }
                self.register(&node, secret, journal)
            }
            why = node.stopped() => Err(Error::Stopped(why)),
        };
        if result.is_err() {
            abandon(&node).await;
        }
        result.map(|()| node)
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
    /// saved state or journal may have acknowledged writes that this node lacks.
    async fn complete_join(&self, node: &Node, secret: Option<Secret>) -> Result<bool, Error> {
        let _entry_lock = self.entry_lock().await?;
        if self.members()?.is_empty()
            && (self.dir.saved_state(self.keep_state)?.is_some()
                || !self.dir.usable_journals(self.keep_state).is_empty())
        {
            tracing::info!(node = %node.id(), "the last process ended while this one joined; beginning with the state that it left");
            return Ok(false);
        }
        self.register(node, secret, self.journal(node))?;
        Ok(true)
    }

    async fn entry_lock(&self) -> Result<LockGuard, Error> {
        loop {
            if let Some(entry_lock) = self.dir.entry_lock()? {
                return Ok(entry_lock);
            }
            if self.has_timed_out() {
                return Err(self.timeout_error()?);
            }
            sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
    }

    async fn start(
        &self,
        seeds: Vec<String>,
        saved: Option<PathBuf>,
        secret: Option<&Secret>,
    ) -> Result<Node, Error> {
        let mut config = self.config.clone();
        config.node.seeds = seeds;
        config.node.restore = saved;
        config.cluster.secret = secret.cloned().or(config.cluster.secret);
        Ok((self.starter)(config).await?)
    }

    /// Returns once all `seeds` have died, or with an error once the join times out.
    async fn wait_for_seed_loss(&self, node: &Node, seeds: &Members) -> Result<(), Error> {
        let mut ticks = interval(MEMBER_POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut dead_since = None;
        loop {
            ticks.tick().await;
            if self.has_timed_out() {
                return Err(self.timeout_error()?);
            }
            let members = self.members()?;
            let has_state = node.node_status().state != State::Joining;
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
        self.dir.remove_saved_state()?;
        let Some(journal) = journal else { return Ok(()) };
        journal.spawn(node.clone());
        // Write the marker in place of the saved state. As with the journal, failure is not fatal.
        if let Err(error) = self.dir.prevent_downgrade(node.level()) {
            tracing::warn!(%error, "cannot keep quorate 0.2.0 from starting here without the state");
        }
        Ok(())
    }
}

async fn abandon(node: &Node) {
    if timeout(ABANDON_TIMEOUT, node.leave()).await.is_err() {
        tracing::warn!(node = %node.id(), "an abandoned node has not stopped within {ABANDON_TIMEOUT:?}");
    }
}
