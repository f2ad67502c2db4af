//! Replaces this node's engine. The new one starts on the node's state as a cluster of one, or
//! empty, to follow another incarnation.
//!
//! The old engine is stopped, the whole log is applied, and a new log begins after it, so no
//! membership of the old incarnation is ever replayed. Does not decide when. Invariant: only the
//! newer engine changes the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt as _};

use super::arbiter::can_take_over;
use super::shared::Survival;
use crate::consensus::error::Error;
use crate::consensus::replica::engine::Phase;
use crate::consensus::replica::history::History;
use crate::consensus::replica::machine;
use crate::consensus::replica::raft::{
    LogEntry, LogId, Membership, SnapshotMeta, StoredMembership, Vote, foreign_id,
};
use crate::consensus::replica::record::{Kind, Position, Record};
use crate::consensus::replica::settings::AdoptedSettings;
use crate::consensus::replica::witness::Seen;
use crate::ids::{FormationId, NodeId, Placement};
use crate::keyspace::Keyspace;

/// How many entries are applied in one go.
const READ_BATCH_LEN: u64 = 1024;

/// From what a node goes on.
pub(crate) enum Basis {
    /// From its own state and log.
    Local,
    /// From another copy.
    Loaded(Box<(Record, Keyspace)>),
}

impl Survival {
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

    /// Goes on so without the other one of two voters, which lives and does not answer. Tells
    /// whether it does: not if the other was faster, or a third node votes too. See `takeover` for
    /// why this is sound.
    pub(crate) async fn take_over(
        &self,
        other: NodeId,
        formation: FormationId,
    ) -> Result<bool, Error> {
        let mut has_won = false;
        let change = async || {
            // From here on nothing can be decided in the old incarnation.
            let term = self.stop_engine().await;
            // The other may lead, and answer reads on a lease that this node has just promised.
            tokio::time::sleep_until(self.replica.gate.close()).await;
            has_won = self.log_allows_takeover(other).await? && self.claim(other, formation);
            if has_won {
                self.splits.mark_left(self.replica.links.formation());
                return self.start_formation(term, Basis::Local, formation).await;
            }
            // The engine starts again on what it had.
            self.replica.links.set_formation(self.replica.links.formation());
            Ok(())
        };
        self.replace_engine(|before| formation.follows(before), change).await?;
        if has_won {
            self.elect_alone().await;
        }
        Ok(has_won)
    }

    /// Writes the first entry of a cluster on a node that has voted in a bootstrap that failed. openraft initializes only a node without
    /// a vote. The vote stays, so the first election is in a later term.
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

    /// Starts the engine again on what it had, with the times in effect.
    pub(crate) async fn restart_engine(&self) -> Result<(), Error> {
        let is_alone = self.replica.voters() == [self.replica.node].into();
        let change = async || {
            self.stop_engine().await;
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
        self.replica.gate.delay_elections(self.replica.raft());
        if is_alone && self.replica.gate.is_open() {
            self.elect_alone().await;
        }
        Ok(())
    }

    fn claim(&self, other: NodeId, next: FormationId) -> bool {
        let claimed = self.replica.links.host.claim(self.replica.links.formation(), next, other);
        claimed.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot claim to go on alone");
            false
        })
    }

    /// Judges by the newest membership in the log, committed or not.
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

    /// A group of one needs no time-out to elect itself; if this is lost, the time-out does it.
    async fn elect_alone(&self) {
        let _lost = self.replica.raft().trigger().elect(false).await;
    }

    /// Begins the log of another incarnation behind all that this node has, and votes alone in it.
    /// There is no engine.
    async fn start_formation(
        &self,
        term: u64,
        basis: Basis,
        formation: FormationId,
    ) -> Result<(), Error> {
        let (replica, state) = (&self.replica, &self.replica.state);
        let history = match basis {
            Basis::Local => {
                let revision = state.with(Keyspace::revision);
                self.apply_rest().await?;
                replica.links.history().continued_as(formation, revision)
            }
            // The rest of the log is dropped, so no client may hear that it took effect.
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
        // What the log did must be durable elsewhere before the log goes.
        let (meta, snapshot) = self.replica.state.snapshot();
        let saved = self.replica.snapshots.save(meta, formation, Arc::new(snapshot)).await;
        saved.map_err(|e| fatal(&e))?;
        let vote = Vote::new(term.saturating_add(1), self.replica.node);
        self.replica.log.start_over(last, vote, formation).await.map_err(|e| fatal(&e))?;
        self.replica.links.set_formation(formation);
        self.learn_history(&history);
        Ok(())
    }

    /// Forgets what this node has and waits to be told the state of another incarnation. What it
    /// had stays readable until then.
    pub(crate) async fn abandon(&self, formation: FormationId) -> Result<(), Error> {
        let change = async || {
            self.stop_engine().await;
            self.leave_formation(0).await?;
            self.replica.links.set_formation(formation);
            Ok(())
        };
        // Several tell of it at once; what this node has got of it since stays.
        let is_due = |before| formation.follows(before) && !self.splits.has_left(formation);
        self.replace_engine(is_due, change).await
    }

    /// The same for another cluster, which has let this node in from an index on. Tells whether this node was still in `before`.
    pub(crate) async fn yield_to(
        &self,
        before: FormationId,
        cluster: &History,
        (index, settings): (u64, AdoptedSettings),
    ) -> Result<bool, Error> {
        let mut is_done = false;
        let change = async || {
            let has_served = self.has_leader();
            self.stop_engine().await;
            // This node may have promised a lease to the leader that it leaves. It votes there no more, so that holds.
            self.keep_for_merge(cluster, has_served);
            self.leave_formation(index).await?;
            self.replica.state.time.reset();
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
        let (record, applied) =
            (self.log_record()?, Position::at(self.replica.state.position().0?));
        let position = Position { leader: applied.leader, index: applied.index, ..record.position };
        Some(Record { kind: Kind::Memory, position, ..record })
    }

    /// Keeps the state for a merge into `winner`, unless it is only an older copy. There is no engine.
    fn keep_for_merge(&self, winner: &History, has_served: bool) {
        if let Some(record) =
            self.applied_record().filter(|it| has_served || !winner.replaces(&it.history))
        {
            self.splits.queue_merge(&record, self.replica.state.with(Keyspace::fork), winner);
        }
    }

    /// Empties the log, and waits for a snapshot that stands at `index` or later. There is no engine.
    async fn leave_formation(&self, index: u64) -> Result<(), Error> {
        if let Some(record) = self.applied_record() {
            *self.census.former_state.lock() = Some(record);
        }
        self.splits.mark_left(self.replica.links.formation());
        self.replica.state.await_snapshot(index);
        self.replica.snapshots.forget();
        self.replica.log.clear().await.map_err(|e| fatal(&e))?;
        self.replica.state.forget_position();
        self.bootstrap_promise.clear();
        Ok(())
    }

    /// Changes what the engine stands on while there is none, and starts the next. Does nothing if
    /// that is not due any more in the incarnation that this node is in when its turn has come.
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

    /// Stops the engine; afterwards nothing of it reaches the state. Gives its term.
    async fn stop_engine(&self) -> u64 {
        use openraft::async_runtime::watch::WatchReceiver;
        let raft = self.replica.raft();
        if let Err(error) = raft.shutdown().await {
            tracing::warn!(%error, "the engine did not stop cleanly");
        }
        self.replica.engines.gate.lock().close();
        self.replica.state.long.abandon();
        self.replica.state.witness.report(|| Seen::EngineStopped);
        raft.metrics().borrow_watched().current_term
    }

    /// Applies what is left of the log when the engine has stopped for good.
    pub(crate) async fn drain_log(&self) -> Result<(), Error> {
        self.replica.engines.gate.lock().close();
        self.replica.state.long.abandon();
        self.apply_rest().await
    }

    /// Applies all of the log that is not applied yet, committed or not.
    async fn apply_rest(&self) -> Result<(), Error> {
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
