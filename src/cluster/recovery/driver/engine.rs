//! Replaces this node's Raft engine: stops it, changes the log and the state as a [`Change`] says,
//! and starts a new one.
//!
//! That is how a node restarts a cluster as its only voter, moves to another cluster, drops its
//! copy of the state, or adopts new timeouts. A restart applies the whole old log, and begins a new
//! log after it, so no old membership is ever replayed. Only the newest engine changes the state.
//!
//! Survivors need a new engine because openraft cannot change its membership without a majority.
//! The price is that each of the other survivors must load a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt as _};
use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::time::timeouts;
use quorate_data::command::Action;
use quorate_data::keyspace::Keyspace;
use quorate_raft::error::Error;
use quorate_raft::replica::engine::EngineKey;
use quorate_raft::replica::history::History;
use quorate_raft::replica::machine;
use quorate_raft::replica::raft::{
    LogEntry, LogId, Membership, SnapshotMeta, StoredMembership, Vote, foreign_id,
};
use quorate_raft::replica::record::{Kind, Position, Record};
use quorate_raft::replica::role::RoleEvent;
use quorate_raft::replica::test_hook::Seen;
use quorate_raft::replica::wire::{Answer, Call, LightCall};
use quorate_raft::requests::shared::Requests;

use super::copies::Basis;
use crate::recovery::machine::change::{Change, Move, Start};
use crate::recovery::machine::destination::Destination;
use crate::recovery::machine::fast_decision::can_take_over;
use crate::recovery::machine::observation::Observation;
use crate::recovery::shared::Recovery;
use crate::store::hand_over::Stance;

const READ_BATCH_LEN: u64 = 1024;

/// Performs `change`. Returns `false` if the node is as it was. An error is final.
pub(super) async fn replace(
    shared: &Recovery,
    key: &mut EngineKey,
    change: &Change,
    basis: Basis,
) -> Result<bool, Error> {
    let replica = &shared.replica;
    if let Change::Fail(reason) = change {
        replica.fail(reason.clone()).await;
        return Ok(true);
    }
    let is_timed = replica.engines.timing().same_for_engine(&replica.timing());
    if is_timed && matches!(change, Change::Retime) {
        return Ok(false);
    }
    let before = replica.links.formation();
    // A node that has handed the lease over has stored all its writes for the successor.
    let has_served = shared.has_leader() && shared.store.stance() != Stance::Aside;
    let stopped = key.stop(replica).await?;
    let changed = match change {
        // The snapshot may have been installed while the engine stopped.
        Change::Found(start) if start.is_from_outside && replica.is_member() => {
            shared.keep_log().await.map(|()| false)
        }
        Change::Found(start) => shared.found(stopped.term, start, basis).await,
        Change::Follow(destination) => shared.abandon(destination).await,
        Change::Yield(to) => shared.yield_to(to, has_served).await,
        Change::Initialize { members, .. } => shared.write_first_entry(members).await,
        Change::DropCopy(_) => shared.drop_copy().await,
        Change::Retime | Change::Fail(_) => shared.keep_log().await.map(|()| true),
    };
    shared.observers.followers.clear_cache(replica.state.applied_index());
    let is_done = stopped.restart(changed).await?;
    match change {
        Change::Found(start) if is_done => {
            replica.publish_settings();
            shared.elect_alone().await;
            if !start.ended.is_empty() {
                let ends = end_sessions(Arc::clone(&shared.requests), start.ended.clone());
                replica.task("sessions of removed nodes").spawn(ends);
            }
        }
        Change::Follow(_) => replica.links.host.settle(before),
        Change::Retime => {
            replica.gate.delay_elections(replica.raft(), replica.links.transport.task_owner());
            if replica.voters() == [replica.node].into() && replica.gate.is_open() {
                shared.elect_alone().await;
            }
        }
        Change::Found(_)
        | Change::Yield(_)
        | Change::Initialize { .. }
        | Change::DropCopy(_)
        | Change::Fail(_) => {}
    }
    Ok(is_done)
}

/// Ends the sessions of `nodes`, so that their rooms are restored at once. If this node does not come
/// to lead soon, they time out as usual.
async fn end_sessions(requests: Arc<Requests>, nodes: Vec<NodeId>) {
    let replica = &requests.replica;
    let ends = async {
        while !replica.is_leader() {
            tokio::time::sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
        let sessions = replica.state.sessions().borrow().clone();
        for (session, _) in sessions.into_iter().filter(|(_, it)| nodes.contains(&it.node)) {
            requests.propose(Action::Expire { session }).await;
        }
    };
    let _is_late = tokio::time::timeout(timeouts::RESPONSE_TIMEOUT, ends).await.is_err();
}

// The engine is stopped during each of these, so the old formation cannot commit or elect here.
impl Recovery {
    /// Begins a formation. In a takeover, returns `false` if the other voter has claimed first or a
    /// third node votes.
    async fn found(&self, term: u64, start: &Start, mut basis: Basis) -> Result<bool, Error> {
        if let Some(other) = start.rival.or(start.removed) {
            // The other voter may be serving reads on a lease from this node. Wait until it
            // expires.
            tokio::time::sleep_until(self.replica.gate.close()).await;
            let is_allowed = self.log_allows_takeover(other).await?;
            if !(is_allowed && (start.rival.is_none() || self.claim(other, start.next))) {
                // The engine restarts on the unchanged log.
                self.replica.links.set_formation(start.before);
                return Ok(false);
            }
        }
        if let Some(attachment) = &start.attachment {
            basis.attach(attachment);
        }
        self.remember_bound(start.before, start.next);
        if start.removed.is_some() {
            // The other voter has applied nothing but this log, so its journal has nothing to merge.
            self.apply_rest().await?;
        }
        self.observe(Observation::Left(start.before));
        self.start_formation(term, basis, start.next).await?;
        Ok(true)
    }

    /// Remembers this node's bound values, if `before` may go on beside `next`.
    fn remember_bound(&self, before: FormationId, next: FormationId) {
        let state = &self.replica.state;
        if before.branch() != next.branch() && !state.is_light() && self.replica.is_member() {
            state.pending.branch_off(before, &state.with(|it| it.excerpt(self.replica.node)));
        }
    }

    async fn abandon(&self, destination: &Destination) -> Result<bool, Error> {
        self.remember_bound(self.replica.links.formation(), destination.formation);
        self.leave_formation(destination.clone(), 0).await?;
        self.replica.links.set_formation(destination.formation);
        self.observers.upstream.forget_known();
        self.observers.upstream.add_known(destination.members.clone());
        Ok(true)
    }

    async fn yield_to(&self, request: &Move, has_served: bool) -> Result<bool, Error> {
        let Move { from, to, leader, index, settings } = request;
        let replica = &self.replica;
        let settings = settings.unwrap_or_else(|| *replica.state.settings.borrow());
        // A lease promised to the old leader stays safe, as this node stops voting there.
        self.keep_for_merge(to, has_served);
        let members = Vec::from_iter(leader.clone());
        self.leave_formation(Destination { formation: to.formation, members }, *index).await?;
        replica.state.time.reset();
        if !replica.state.is_light() {
            replica.state.pending.return_to(to.formation);
        }
        // The cluster that this node leaves may be new, and the other one just upgraded.
        self.requests.features.set_since(replica, None);
        self.observers.upstream.forget_known();
        replica.enter_from(to.formation, settings, *index);
        self.learn_history(to);
        self.observers.upstream.add_known(leader.clone());
        if leader.is_some() && from.diverged_at(to).is_some() {
            let former =
                self.machine().former_state().map(|it| (it.formation(), it.position.index));
            self.store.notes.lock().merging = former;
        }
        Ok(true)
    }

    async fn write_first_entry(&self, members: &Membership) -> Result<bool, Error> {
        let replica = &self.replica;
        let log_id = LogId::new(Vote::new(0, replica.node).leader_id, 0);
        let payload = openraft::EntryPayload::Membership(members.clone());
        replica.state.test_hook.report(|| Seen::Formation(replica.links.formation()));
        let appended = replica.log.clone().blocking_append([LogEntry { log_id, payload }]).await;
        appended.map(|()| true).map_err(|e| fatal(&e))
    }

    /// Prepares a new engine on the unchanged log.
    async fn keep_log(&self) -> Result<(), Error> {
        let replica = &self.replica;
        // The new engine will not remember the lease promises of the old one.
        replica.gate.close();
        replica.state.test_hook.report(|| Seen::Formation(replica.links.formation()));
        replica.log.prepare_restart(replica.state.last_applied()).await.map_err(|e| fatal(&e))
    }

    /// Frees a light node's log and copy, and leaves gossip.
    ///
    /// The leader must confirm that nothing relies on this node's log. A voter that forgot its log
    /// could help elect a leader that lacks committed entries. A running engine could acknowledge
    /// an entry or vote after that confirmation.
    async fn drop_copy(&self) -> Result<bool, Error> {
        let replica = &self.replica;
        let formation = replica.links.formation();
        replica.gate.close();
        if self.ask_release().await.is_none() || self.merges.is_merging() {
            return self.keep_log().await.map(|()| false);
        }
        replica.state.await_snapshot(replica.cursor(formation).index);
        self.stop_following(RoleEvent::LogReleased);
        replica.snapshots.forget();
        replica.log.clear().await.map_err(|e| fatal(&e))?;
        replica.free_copy();
        self.observe(Observation::CopyFreed);
        replica.links.set_formation(formation);
        if let Some(trace) = replica.light_trace() {
            replica.state.record(|recorder| recorder.record_position(trace.position));
        }
        Ok(true)
    }

    async fn ask_release(&self) -> Option<()> {
        let call = Call::Light(LightCall::Release { node: self.replica.node });
        let answer = self.requests.call_leader(&call, timeouts::RESPONSE_TIMEOUT).await?;
        let Answer::ReadIndex { index, .. } = answer else { return None };
        // A later copy serves and accepts Raft messages only once it has reached this index.
        self.replica.with_mirror(|mirror| mirror.index = mirror.index.max(index))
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
                let (copy, keyspace, recovery_edits) = *loaded;
                self.store.notes.lock().recovery_edits = recovery_edits.map(|it| (formation, it));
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
        let last = state.last_applied();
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

    /// Describes the applied state, which stays in memory when the log is dropped.
    fn applied_record(&self) -> Option<Record> {
        let record = self.log_record()?;
        let applied = Position::at(self.replica.state.last_applied()?);
        let position = Position { leader: applied.leader, index: applied.index, ..record.position };
        Some(Record { kind: Kind::Memory, position, ..record })
    }

    /// Queues the state for a merge into `winner`, unless it is only an older copy. The engine must
    /// be stopped.
    fn keep_for_merge(&self, winner: &History, has_served: bool) {
        if let Some(record) =
            self.applied_record().filter(|it| has_served || !winner.replaces(&it.history))
        {
            self.merges.queue_merge(&record, self.replica.state.with(Keyspace::fork), winner);
        }
    }

    /// Clears the log and awaits a snapshot at `index` or later. The engine must be stopped.
    async fn leave_formation(&self, destination: Destination, index: u64) -> Result<(), Error> {
        let before = self.replica.links.formation();
        let state = self.applied_record().map(Box::new);
        self.observe(Observation::Leaving { before, state, to: destination });
        // The vote is about to be erased, so refuse Raft messages until the snapshot arrives.
        self.replica.state.await_snapshot(index);
        self.replica.snapshots.forget();
        self.replica.log.clear().await.map_err(|e| fatal(&e))?;
        self.replica.state.forget_position();
        self.bootstrap_promise.clear();
        Ok(())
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
            let applied = self.replica.state.last_applied();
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
