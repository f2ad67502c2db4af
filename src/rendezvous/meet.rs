//! Decides which process bootstraps the cluster and which ones join it.
//!
//! Invariants: the bootstrapping process holds the folder's lock exclusively until it is visible as
//! a member; a joining process holds it shared until it is a member, so no second cluster can form
//! meanwhile; a process that fails to join stops its node before it releases the lock; a saved
//! state is loaded or removed before any node serves; a start that cannot read a file removes none.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::Error;
use super::copies::Copies;
use super::journal::Journal;
use super::place::{MeetingPlace, Members};
use super::seat::Seat;
use crate::consensus::newest;
use crate::host::{Place, Share, Turn};
use crate::keyspace::{Keyspace, Limits};
use crate::node::status::State;
use crate::node::{Config, Node, StartError};
use crate::transport::Secret;

/// How often is looked whether the turn is free; no file tells of it.
const LOOK: Duration = Duration::from_millis(10);
/// How often a process that joins looks whether those live through whom it does.
const LOOK_AT_MEMBERS: Duration = Duration::from_millis(50);
/// How long a process goes on that has the state of a cluster whose other members are dead: it may be the survivor who
/// goes on by itself.
const SURVIVAL_MAX: Duration = Duration::from_secs(3);
/// How long it may take to give a node up.
const GIVE_UP_MAX: Duration = Duration::from_secs(5);

/// What starts the nodes of a meeting.
pub type Starter = dyn Fn(Config) -> BoxFuture<'static, Result<Node, StartError>> + Send + Sync;

/// Starts a node and takes it into the cluster of this place.
pub(super) async fn meet(
    place: &MeetingPlace,
    config: &Config,
    keep_state: Duration,
    patience: Duration,
) -> Result<Node, Error> {
    let locks = place.locks(config.node.lock_dir.as_ref());
    meet_on(place, config, (locks, &Node::start), keep_state, patience).await
}

/// The same with nodes that `starter` gives, and which hold their locks in `locks`.
pub(super) async fn meet_on(
    place: &MeetingPlace,
    config: &Config,
    (locks, starter): (Place, &Starter),
    keep_state: Duration,
    patience: Duration,
) -> Result<Node, Error> {
    let meeting = Meeting {
        place,
        config,
        keep_state,
        locks,
        starter,
        needs_secret: !config.can_be_joined(),
        began: Instant::now(),
        patience,
    };
    loop {
        if let Some(node) = meeting.attempt().await? {
            return Ok(node);
        }
        if meeting.is_late() {
            return Err(meeting.late()?);
        }
        sleep(LOOK).await;
    }
}

struct Meeting<'a> {
    place: &'a MeetingPlace,
    config: &'a Config,
    /// How old a saved state may be that this node loads; zero: it loads none, and saves none.
    keep_state: Duration,
    locks: Place,
    starter: &'a Starter,
    /// Whether the secret is the one of the place.
    needs_secret: bool,
    began: Instant,
    patience: Duration,
}

impl Meeting<'_> {
    fn members(&self) -> Result<Members, Error> {
        self.place.members(&self.locks)
    }

    fn is_late(&self) -> bool {
        self.began.elapsed() > self.patience
    }

    fn late(&self) -> Result<Error, Error> {
        let (folder, members) = (self.place.path().to_owned(), self.members()?.len());
        Ok(Error::Late { folder, members, waited: self.began.elapsed() })
    }

    /// Joins if there is a member to join, forms a cluster if there is no member and it is this
    /// process's turn; none when neither could be done.
    async fn attempt(&self) -> Result<Option<Node>, Error> {
        if let Some(_turn) = self.place.turn(Share::Together)? {
            let members = self.members()?;
            if !members.is_empty() {
                return self.join(&members).await;
            }
        }
        // The holder of the entry lock may be the last member, which saves the state.
        if let Some(_turn) = self.place.turn(Share::Alone)?
            && let Some(_entry_lock) = self.place.entry_lock()?
            && self.members()?.is_empty()
        {
            return self.form().await.map(Some);
        }
        Ok(None)
    }

    async fn form(&self) -> Result<Node, Error> {
        let secret = self.needs_secret.then(|| self.place.secret_or_new()).transpose()?;
        if let Some(backup) = &self.config.node.restore {
            return self.form_from(Some(backup.clone()), secret).await;
        }
        self.save_journals().await?;
        let Some(saved) = self.place.saved(self.keep_state)? else {
            self.place.remove_journals(|_| true).await;
            self.place.remove_fence()?;
            return self.form_from(None, secret).await;
        };
        match self.form_from(Some(saved.clone()), secret).await {
            Err(Error::Node(StartError::Restore(error))) => Err(Error::unreadable(&saved, &error)),
            formed => formed,
        }
    }

    /// Makes a saved state of the newest journal of killed processes, unless there is one.
    async fn save_journals(&self) -> Result<(), Error> {
        if self.place.saved(self.keep_state)?.is_some() {
            return Ok(());
        }
        let (copies, limits) =
            (self.copies(), Limits { value_max: self.config.cluster.value_max.as_u64() });
        // No member is left, so each journal is final even if its process still holds its lock.
        let copies = copies.into_final();
        let records = copies.scan().await;
        if let Some(copy) = newest(records.iter().filter(|it| it.is_stored())) {
            let state = copies.load(copy, limits).await?;
            let saved = self.place.save(state.level(), state.pieces()).await;
            let size = saved.map_err(|error| self.place.failed(error))?;
            tracing::info!(%size, "the last process did not save the state; beginning with its journal");
        }
        Ok(())
    }

    /// Forms a cluster that begins with the state in the file `saved`, or with none.
    async fn form_from(
        &self,
        saved: Option<PathBuf>,
        secret: Option<Secret>,
    ) -> Result<Node, Error> {
        let node = self.start(Vec::new(), saved, secret.as_ref()).await?;
        let formed = tokio::select! {
            () = node.ready() => {
                // Only now: they stay in place if the saved state cannot be loaded.
                self.place.remove_journals(|_| true).await;
                let journal = self.journal(&node);
                if let Some(journal) = &journal {
                    // It takes the place of the saved state.
                    journal.update(&node).await;
                }
                self.show(&node, secret, journal)
            }
            why = node.stopped() => Err(Error::Stopped(why)),
        };
        if formed.is_err() {
            give_up(&node).await;
        }
        formed.map(|()| node)
    }

    async fn join(&self, members: &Members) -> Result<Option<Node>, Error> {
        if self.config.node.restore.is_some() {
            let what = "the cluster is running; stop all its processes before a restore".to_owned();
            return Err(Error::Foreign { folder: self.place.path().to_owned(), what });
        }
        let secret = if self.needs_secret { self.place.secret()? } else { None };
        if self.needs_secret && secret.is_none() {
            // A member will write it again.
            return Ok(None);
        }
        // Leaving members are asked only if there are no others.
        let all_leave = members.values().all(|member| member.leaves);
        let asked = members.values().filter(|member| all_leave || !member.leaves);
        let seeds = asked.map(|member| member.address.to_string()).collect();
        let node = self.start(seeds, None, secret.as_ref()).await?;
        let joined = tokio::select! {
            () = node.ready() => self.enter(&node, secret).await,
            why = node.stopped() => Err(Error::Stopped(why)),
            nobody = self.nobody_is_left(&node, members) => nobody.map(|()| false),
        };
        if !matches!(joined, Ok(true)) {
            give_up(&node).await;
        }
        Ok(joined?.then_some(node))
    }

    /// Becomes a member of the cluster that this node has joined, unless its last process has ended since then: its saved state or
    /// its journal has all that was acknowledged, this node perhaps not. Tells whether it did.
    async fn enter(&self, node: &Node, secret: Option<Secret>) -> Result<bool, Error> {
        let _entry_lock = self.entry_lock().await?;
        if self.members()?.is_empty()
            && (self.place.saved(self.keep_state)?.is_some()
                || !self.place.young_journals(self.keep_state).is_empty())
        {
            tracing::info!(node = %node.id(), "the last process ended while this one joined; beginning with the state that it left");
            return Ok(false);
        }
        self.show(node, secret, self.journal(node))?;
        Ok(true)
    }

    async fn entry_lock(&self) -> Result<Turn, Error> {
        loop {
            if let Some(entry_lock) = self.place.entry_lock()? {
                return Ok(entry_lock);
            }
            if self.is_late() {
                return Err(self.late()?);
            }
            sleep(LOOK).await;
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

    /// Comes back when there is no hope left to join through `seeds`: they are dead, or take too long.
    async fn nobody_is_left(&self, node: &Node, seeds: &Members) -> Result<(), Error> {
        let mut looks = interval(LOOK_AT_MEMBERS);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut dead_since = None;
        loop {
            looks.tick().await;
            if self.is_late() {
                return Err(self.late()?);
            }
            let members = self.members()?;
            let has_state = node.status().node.state != State::Joining;
            // Others who came while this one joins are in the same cluster, since no process forms
            // another one meanwhile.
            if members.keys().any(|member| has_state || seeds.contains_key(member)) {
                dead_since = None;
                continue;
            }
            let since = *dead_since.get_or_insert_with(Instant::now);
            if !has_state || since.elapsed() > SURVIVAL_MAX {
                tracing::info!(node = %node.id(), "the processes through which this node was joining have died");
                return Ok(());
            }
        }
    }

    fn copies(&self) -> Copies {
        Copies::new(self.place.clone(), self.locks.clone(), self.keep_state)
    }

    fn journal(&self, node: &Node) -> Option<Arc<Journal>> {
        (!self.keep_state.is_zero()).then(|| Journal::new(self.copies(), node))
    }

    /// Shows a node that is in the cluster to those who come later, and keeps its journal, for as long as it serves.
    fn show(
        &self,
        node: &Node,
        secret: Option<Secret>,
        journal: Option<Arc<Journal>>,
    ) -> Result<(), Error> {
        Seat::take(&self.copies(), node, secret, journal.clone())?;
        self.place.forget_saved()?;
        let Some(journal) = journal else { return Ok(()) };
        journal.spawn(node.clone());
        // The marker takes the place of the saved state. Without space for it the node still serves, as it does without a journal.
        if let Err(error) = self.place.fence(node.consensus().with_state(Keyspace::level)) {
            tracing::warn!(%error, "cannot keep quorate 0.2.0 from starting here without the state");
        }
        Ok(())
    }
}

async fn give_up(node: &Node) {
    if timeout(GIVE_UP_MAX, node.leave()).await.is_err() {
        tracing::warn!(node = %node.id(), "an abandoned node has not stopped within {GIVE_UP_MAX:?}");
    }
}
