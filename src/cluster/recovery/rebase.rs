//! Replaces the engine, either to continue as a single-node cluster or to follow another formation.
//!
//! A rebase stops the engine, applies the whole log, and starts a new log after it, so no
//! membership of the old formation is ever replayed. Only the newest engine changes the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt as _};

use super::arbiter::can_take_over;
use super::destination::Destination;
use super::shared::Recovery;
use crate::base::ids::{FormationId, NodeId, Placement};
use crate::data::keyspace::Keyspace;
use crate::raft::error::Error;
use crate::raft::replica::engine::Phase;
use crate::raft::replica::history::History;
use crate::raft::replica::machine;
use crate::raft::replica::raft::{
    LogEntry, LogId, Membership, SnapshotMeta, StoredMembership, Vote, foreign_id,
};
use crate::raft::replica::record::{Kind, Position, Record};
use crate::raft::replica::role::RoleEvent;
use crate::raft::replica::settings::AdoptedSettings;
use crate::raft::replica::witness::Seen;

const READ_BATCH_LEN: u64 = 1024;

/// The state that a new formation starts from.
pub(crate) enum Basis {
    /// This node's state and log.
    Local,
    /// Another copy, such as a journal or a backup.
    Loaded(Box<(Record, Keyspace)>),
}

impl Recovery {
    /// Continues as the only voter of `formation`. Returns `false` if this node has left `before`.
    pub(crate) async fn rebase(
        &self,
        before: FormationId,
        basis: Basis,
        formation: FormationId,
    ) -> Result<bool, Error> {
        let mut is_done = false;
        let change = async || {
            let term = self.stop_engine().await;
            self.splits.mark_left(before);
            is_done = true;
            self.start_formation(term, basis, formation).await
        };
        self.replace_engine(|now| now == before, change).await?;
        if is_done {
            self.replica.publish_settings();
            self.elect_alone().await;
        }
        Ok(is_done)
    }

    /// Continues without the only other voter, which is alive but silent. Returns `false` if that
    /// voter claimed first or a third node votes. `takeover` explains why this is safe.
    pub(crate) async fn take_over(
        &self,
        other: NodeId,
        formation: FormationId,
    ) -> Result<bool, Error> {
        let mut has_won = false;
        let change = async || {
            // From here on, the old formation cannot commit or elect.
            let term = self.stop_engine().await;
            // The other voter may be serving reads on a lease from this node. Wait until it
            // expires.
            tokio::time::sleep_until(self.replica.gate.close()).await;
            has_won = self.log_allows_takeover(other).await? && self.claim(other, formation);
            if has_won {
                self.splits.mark_left(self.replica.links.formation());
                return self.start_formation(term, Basis::Local, formation).await;
            }
            // Restart the engine on the unchanged log.
            self.replica.links.set_formation(self.replica.links.formation());
            Ok(())
        };
        self.replace_engine(|before| formation.follows(before), change).await?;
        if has_won {
            self.elect_alone().await;
        }
        Ok(has_won)
    }

    /// Writes a cluster's first entry by hand, because openraft refuses to initialize a node that
    /// has already voted in a failed bootstrap. The vote is kept, so the first election has a later
    /// term.
    pub(crate) async fn initialize_after_vote(&self, members: Membership) -> Result<(), Error> {
        let log_id = LogId::new(Vote::new(0, self.replica.node).leader_id, 0);
        let first = LogEntry { log_id, payload: openraft::EntryPayload::Membership(members) };
        let formation = self.replica.links.formation();
        let change = async || {
            self.stop_engine().await;
            self.replica.state.witness.report(|| Seen::Formation(formation));
            self.replica.log.clone().blocking_append([first]).await.map_err(|e| fatal(&e))
        };
        self.replace_engine(|now| now == formation && !self.replica.has_entries(), change).await
    }

    /// Restarts the engine on the same log, if the timing has changed.
    pub(crate) async fn restart_engine(&self) -> Result<(), Error> {
        let is_alone = self.replica.voters() == [self.replica.node].into();
        let change = async || {
            self.stop_engine().await;
            // The new engine will not remember the lease promises of the old one.
            self.replica.gate.close();
            self.replica.state.witness.report(|| Seen::Formation(self.replica.links.formation()));
            self.replica
                .log
                .prepare_restart(self.replica.state.position().0)
                .await
                .map_err(|e| fatal(&e))
        };
        self.replace_engine(
            |_| !self.replica.engines.timing().same_for_engine(&self.replica.timing()),
            change,
        )
        .await?;
        let owner = self.replica.links.transport.task_owner();
        self.replica.gate.delay_elections(self.replica.raft(), owner);
        if is_alone && self.replica.gate.is_open() {
            self.elect_alone().await;
        }
        Ok(())
    }

    /// Frees a light node's log and copy, and leaves gossip. `release` runs while the engine is
    /// stopped. If it returns `None`, the engine restarts on the unchanged log.
    ///
    /// `release` asks the leader to confirm that nothing relies on this node's log. The engine
    /// stops first, or it could acknowledge an entry or vote after that confirmation.
    pub(crate) async fn drop_copy(
        &self,
        formation: FormationId,
        release: impl Future<Output = Option<()>>,
    ) -> Result<(), Error> {
        let replica = &self.replica;
        let change = async || {
            self.stop_engine().await;
            replica.gate.close();
            if release.await.is_none() || self.splits.is_merging() {
                replica.state.witness.report(|| Seen::Formation(formation));
                return replica
                    .log
                    .prepare_restart(replica.state.position().0)
                    .await
                    .map_err(|e| fatal(&e));
            }
            replica.state.await_snapshot(replica.cursor(formation).index);
            self.stop_following(RoleEvent::LogReleased);
            replica.snapshots.forget();
            replica.log.clear().await.map_err(|e| fatal(&e))?;
            replica.free_copy();
            *self.census.former_state.lock() = None;
            replica.links.set_formation(formation);
            if let Some(trace) = replica.light_trace() {
                replica.state.record(|recorder| recorder.record_position(trace.position));
            }
            Ok(())
        };
        self.replace_engine(|now| now == formation && replica.state.is_light(), change).await?;
        Ok(())
    }

    /// Tries to create the file that gives this node the sole right to continue its formation.
    fn claim(&self, other: NodeId, next: FormationId) -> bool {
        let claimed = self.replica.links.host.claim(self.replica.links.formation(), next, other);
        claimed.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot claim to go on alone");
            false
        })
    }

    /// Checks `can_take_over` against the newest membership in the log, committed or not.
    ///
    /// A Raft membership takes effect as soon as it is appended. The applied one could miss a third
    /// voter, with which `other` can commit without this node.
    async fn log_allows_takeover(&self, other: NodeId) -> Result<bool, Error> {
        let (applied, stored) = self.replica.state.position();
        let mut membership = stored.membership().clone();
        let mut next = applied.map_or(0, |id| id.index().saturating_add(1));
        let mut log = self.replica.log.clone();
        loop {
            let entries = log.try_get_log_entries(next..next.saturating_add(READ_BATCH_LEN)).await;
            let entries = entries.map_err(|e| fatal(&e))?;
            let Some(last) = entries.last() else {
                return Ok(can_take_over(membership.get_joint_config(), self.replica.node, other));
            };
            next = last.index().saturating_add(1);
            for entry in &entries {
                if let openraft::EntryPayload::Membership(newer) = &entry.payload {
                    membership = newer.clone();
                }
            }
        }
    }

    /// Elects a sole voter at once. If that fails, the election timeout retries.
    async fn elect_alone(&self) {
        let _lost = self.replica.raft().trigger().elect(false).await;
    }

    /// Starts the log of `formation` after `basis`, as the sole voter. The engine must be stopped.
    async fn start_formation(
        &self,
        term: u64,
        basis: Basis,
        formation: FormationId,
    ) -> Result<(), Error> {
        let replica = &self.replica;
        let state = &self.replica.state;
        debug_assert!(
            replica.between_entries(|| ()).is_none(),
            "the old engine must not apply entries beside a recovery"
        );
        let history = match basis {
            Basis::Local => {
                // Take the fork point first: other branches may not share the unapplied entries.
                let revision = state.with(Keyspace::revision);
                // Any of these entries may have been acknowledged by another node.
                self.apply_rest().await?;
                replica.links.history().continued_as(formation, revision)
            }
            // The rest of the log is dropped. Applying it would acknowledge writes that are lost.
            Basis::Loaded(loaded) => {
                let (copy, keyspace) = *loaded;
                let history = copy.history.continued_as(formation, keyspace.revision());
                if replica.links.formation().branch() != copy.formation().branch() {
                    self.keep_for_merge(&history, false);
                    state.time.reset();
                }
                if let Some(recorder) = state.recorder.get() {
                    recorder.adopt(&copy, keyspace.fork()).await;
                }
                state.forget_position();
                let last_log_id = Some(foreign_id(replica.node, copy.position.index));
                state.install(&SnapshotMeta { last_log_id, ..SnapshotMeta::default() }, keyspace);
                history
            }
        };
        let last = state.position().0;
        let last = last.ok_or_else(|| Error::Fatal("there is no state to go on from".into()))?;
        let voters: BTreeMap<NodeId, Placement> =
            BTreeMap::from([(self.replica.node, self.replica.placement.clone())]);
        let membership = StoredMembership::new(Some(last), Membership::from(voters));
        self.replica.state.advance(last, Some(membership));
        // The snapshot must be durable before the log is discarded.
        let (meta, snapshot) = self.replica.state.snapshot();
        let saved = self.replica.snapshots.save(meta, formation, Arc::new(snapshot)).await;
        saved.map_err(|e| fatal(&e))?;
        let vote = Vote::new(term.saturating_add(1), self.replica.node);
        self.replica.log.start_over(last, vote, formation).await.map_err(|e| fatal(&e))?;
        self.replica.links.set_formation(formation);
        // The entry that opened an announced session may not be part of this state.
        self.replica.state.pending.forget_announced();
        self.learn_history(&history);
        Ok(())
    }

    /// Discards the log and awaits a snapshot of `destination`. The old state stays readable
    /// meanwhile.
    pub(crate) async fn abandon(&self, destination: Destination) -> Result<(), Error> {
        let formation = destination.formation;
        let change = async || {
            self.stop_engine().await;
            self.leave_formation(destination, 0).await?;
            self.replica.links.set_formation(formation);
            Ok(())
        };
        // Several tasks may call this at once. A later call must not discard the new state.
        let is_due = |before| formation.follows(before) && !self.splits.has_left(formation);
        self.replace_engine(is_due, change).await
    }

    /// Like [`Self::abandon`], but joins another cluster, awaiting a snapshot at `index` or later.
    /// Returns `false` if this node has already left `before`. `members` are known to be in
    /// `cluster`.
    pub(crate) async fn yield_to(
        &self,
        before: FormationId,
        cluster: &History,
        members: Vec<(NodeId, Placement)>,
        (index, settings): (u64, AdoptedSettings),
    ) -> Result<bool, Error> {
        let mut is_done = false;
        let change = async || {
            let has_served = self.has_leader();
            self.stop_engine().await;
            // A lease promised to the old leader stays safe, as this node stops voting there.
            self.keep_for_merge(cluster, has_served);
            let destination = Destination { formation: cluster.formation, members };
            self.leave_formation(destination, index).await?;
            self.replica.state.time.reset();
            // The cluster that this node leaves may be new, and the other one just upgraded.
            self.requests.features.set_since(&self.replica, None);
            self.observers.upstream.forget_known();
            self.replica.enter_from(cluster.formation, settings, index);
            self.learn_history(cluster);
            is_done = true;
            Ok(())
        };
        self.replace_engine(|now| now == before, change).await?;
        Ok(is_done)
    }

    /// Describes the applied state, which stays in memory when the log is dropped.
    fn applied_record(&self) -> Option<Record> {
        let record = self.log_record()?;
        let applied = Position::at(self.replica.state.position().0?);
        let position = Position { leader: applied.leader, index: applied.index, ..record.position };
        Some(Record { kind: Kind::Memory, position, ..record })
    }

    /// Queues the state for a merge into `winner`, unless it is only an older copy. The engine must
    /// be stopped.
    fn keep_for_merge(&self, winner: &History, has_served: bool) {
        if let Some(record) =
            self.applied_record().filter(|it| has_served || !winner.replaces(&it.history))
        {
            self.splits.queue_merge(&record, self.replica.state.with(Keyspace::fork), winner);
        }
    }

    /// Clears the log and awaits a snapshot at `index` or later. The engine must be stopped.
    async fn leave_formation(&self, mut destination: Destination, index: u64) -> Result<(), Error> {
        destination.add_members(&self.living.lock());
        *self.census.destination.lock() = destination;
        if let Some(record) = self.applied_record() {
            *self.census.former_state.lock() = Some(record);
        }
        self.splits.mark_left(self.replica.links.formation());
        // The vote is about to be erased, so refuse Raft messages until the snapshot arrives.
        self.replica.state.await_snapshot(index);
        self.replica.snapshots.forget();
        self.replica.log.clear().await.map_err(|e| fatal(&e))?;
        self.replica.state.forget_position();
        self.bootstrap_promise.clear();
        Ok(())
    }

    /// Runs `change`, which must stop the engine, then starts a new engine.
    ///
    /// Does nothing unless `is_due` accepts the current formation. That is checked under the
    /// restart lock, because a concurrent restart may have changed the formation. An error leaves
    /// the node without an engine, so it is final and fails later restarts too.
    async fn replace_engine(
        &self,
        is_due: impl FnOnce(FormationId) -> bool,
        change: impl AsyncFnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut number = self.replica.engines.restart_lock.lock().await;
        if !is_due(self.replica.links.formation()) {
            return Ok(());
        }
        let phase = self.replica.engines.phase.borrow().clone();
        if let Phase::Failed(reason) = phase {
            return Err(Error::Fatal(reason));
        }
        // Set first, so that `tasks::failed` does not mistake the shutdown for a crash.
        self.replica.engines.phase.send_replace(Phase::Restarting);
        let replaced = async {
            change().await?;
            self.observers.followers.clear_cache(self.replica.state.applied_index());
            let engines = &self.replica.engines;
            engines
                .start(
                    self.replica.node,
                    &self.replica.links,
                    &self.replica.log,
                    &self.replica.snapshots,
                    &self.replica.state,
                )
                .await
        };
        match replaced.await {
            Ok(raft) => {
                *self.replica.engine.write() = raft;
                *number = number.saturating_add(1);
                self.replica.engines.phase.send_replace(Phase::Running(*number));
                self.replica.state.pending.changed.notify_one();
                Ok(())
            }
            Err(error) => {
                self.replica.engines.phase.send_replace(Phase::Failed(error.to_string()));
                Err(error)
            }
        }
    }

    /// Stops the engine, fences it off from the state, and returns its term.
    async fn stop_engine(&self) -> u64 {
        use openraft::async_runtime::watch::WatchReceiver;
        let raft = self.replica.raft();
        if let Err(error) = raft.shutdown().await {
            tracing::warn!(%error, "the engine did not stop cleanly");
        }
        // The apply task can outlive the shutdown.
        self.replica.engines.gate.lock().close();
        self.replica.state.witness.report(|| Seen::EngineStopped);
        raft.metrics().borrow_watched().current_term
    }

    /// Applies what is left of the log when the engine has stopped for good.
    pub(crate) async fn drain_log(&self) -> Result<(), Error> {
        self.replica.engines.gate.lock().close();
        self.apply_rest().await
    }

    /// Applies all of the log that is not applied yet, committed or not.
    ///
    /// A dead leader may have committed and acknowledged entries without telling this node.
    /// Stopping at the known commit index would lose those writes.
    async fn apply_rest(&self) -> Result<(), Error> {
        if self.replica.engines.gate.lock().is_poisoned() {
            return Err(Error::Fatal("a panic has left the state half changed".to_owned()));
        }
        // Light nodes and followers must not take these entries as committed in the old formation.
        self.replica.state.key_followers.close_all();
        self.replica.state.feeds.close_all();
        let mut log = self.replica.log.clone();
        let state = log.get_log_state().await.map_err(|e| fatal(&e))?;
        let end = state.last_log_id.map_or(0, |id| id.index().saturating_add(1));
        loop {
            let applied = self.replica.state.position().0;
            let from = applied.map_or(0, |id| id.index().saturating_add(1));
            let to = from.saturating_add(READ_BATCH_LEN).min(end);
            if from >= to {
                return Ok(());
            }
            let entries = log.try_get_log_entries(from..to).await.map_err(|e| fatal(&e))?;
            if entries.is_empty() {
                return Err(Error::Fatal(format!(
                    "the log has no entry {from}, and ends at {end}"
                )));
            }
            entries.iter().for_each(|entry| machine::apply_one(&self.replica.state, entry));
        }
    }
}

fn fatal(error: &dyn std::error::Error) -> Error {
    Error::Fatal(error.to_string())
}
