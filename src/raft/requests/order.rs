//! Proposes this node's entries in order, and runs their scripts.
//!
//! The leader runs a script once and logs its effects. The script must see every earlier entry,
//! committed or not, so it runs on a fork that is ahead of the state that readers see. Invariants:
//! entries are proposed one at a time, in timestamp order; a script's effects are logged only if
//! the fork still matches the log.
//!
//! Lua is not deterministic, and every replica would have to pay for the run. So in the entry, the
//! script's writes and its reply replace the script, and every replica repeats those writes without
//! Lua. The price is that the leader applies each entry twice while it has a fork, and that a slow
//! script delays all writes.
//!
//! ```text
//! first script   wait until all proposed entries are applied ─► fork the state
//! each entry     stamp ─► apply to the fork, and run its scripts there ─► propose
//! each script    check that the fork and the log end at the same entry
//! no script for a while, another leader, a refused entry, a stopped script ─► drop the fork
//! ```
//!
//! The first script waits until an entry of the leader's own is applied, because everything before
//! that entry is then applied too. Scripts run on another thread, unless they are known to be short
//! (`inline_scripts.rs`).
//!
//! Three checks keep a script's effects from being applied to another state than the one that it
//! saw. Before each script, the leader compares the ends of the log and the fork, because the
//! engine may have refused an entry. The engine accepts the new entry only from the leader whose
//! log the fork has followed. And the entry names the revision of the state on which the script
//! ran, and has no effect on any other.
//!
//! A script that is stopped leaves writes in the fork that must not take effect. The leader then
//! drops the fork, and runs the other scripts of the batch again on a new one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use openraft::RaftState;
use openraft::errors::ClientWriteError;
use openraft::impls::OneshotResponder;
use quorate_base::codec;
use quorate_data::command::settings::Setting;
use quorate_data::command::{Action, Command, Entry, Request};
use quorate_data::keyspace::{Keyspace, Rehearsed, ScriptLimits, may_need_protection};
use quorate_data::lua::{self, Engine};
use tokio::time::Instant;

use super::inline_scripts::have_all_run;
use super::shared::Requests;
use super::speculative::{LeaderId, LogExtent, SequencerState, Settings, SpeculativeFork};
use crate::replica::long_entry::{LONG_EFFORT, has_blocking_threads, run_blocking};
use crate::replica::raft::{Proposal, Types, Vote};
use crate::replica::wire::{Answer, Call};

/// How long to keep the fork after the last script. Meanwhile every entry is applied twice.
const FORK_IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum age of the fork. The older it is, the less memory it shares with the state.
const FORK_AGE_MAX: Duration = Duration::from_secs(2);
const KILL_TIMEOUT: Duration = Duration::from_millis(500);

type Response = openraft::raft::ClientWriteResponse<Types>;
/// Receives the result of a proposal.
pub(super) type Outcome = openraft::type_config::alias::OneshotReceiverOf<
    Types,
    Result<Response, ClientWriteError<Types>>,
>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProposeError {
    NotLeader,
    Stopped,
}

/// Returns `true` if Lua must run before `action` can be logged.
fn has_scripts(action: &Action) -> bool {
    let Action::Batch { requests, .. } = action else { return false };
    let needs_lua = |command: &Command| matches!(command, Command::Script(it) if it.needs_lua());
    requests.iter().flat_map(Request::as_slice).any(|operation| needs_lua(&operation.command))
}

impl Requests {
    /// Kills the script running on the leader. Returns `true` if there was one.
    pub async fn kill_script(&self) -> bool {
        let answer = if self.replica.is_leader() {
            Some(self.order.kill_script())
        } else {
            self.call_leader(&Call::KillScript, KILL_TIMEOUT).await
        };
        matches!(answer, Some(Answer::Done))
    }

    /// Runs any scripts in `action`, then proposes it after all earlier proposals.
    pub(super) async fn append(&self, action: Action) -> Result<Outcome, ProposeError> {
        self.append_locked(&mut *self.order.state.lock().await, action).await
    }

    /// Holds back all proposals, as a slow script does, until the guard is dropped.
    #[cfg(any(test, feature = "testing"))]
    pub async fn hold_proposals(&self) -> impl Sized {
        self.order.state.lock().await
    }

    /// Like [`Self::append`], for a caller that holds the order lock.
    pub(super) async fn append_locked(
        &self,
        order: &mut SequencerState,
        action: Action,
    ) -> Result<Outcome, ProposeError> {
        // Under the lock, so that no batch can follow the entry that closes a store.
        if !self.replica.may_serve()
            && matches!(action, Action::Batch { .. })
            && action.session_change().is_none()
        {
            return Err(ProposeError::NotLeader);
        }
        if has_scripts(&action) || self.needs_protection(order, &action) {
            let appended = self.append_scripts(order, action).boxed().await;
            self.order.script_timer.end();
            return appended;
        }
        let entry = Entry { at: self.replica.state.stamp(), action };
        let fork = self.advance_fork(order, &entry);
        let written = self.write(entry, None).await;
        // Put the fork back only now, so that cancellation cannot leave it ahead of the log.
        order.fork = fork;
        written
    }

    /// Proposes an entry only if this node still leads by `vote`. Returns `true` once it is applied.
    pub async fn propose_as(&self, vote: Vote, action: Action) -> bool {
        let mut order = self.order.state.lock().await;
        if let Some(fork) = order.fork.take() {
            self.replica.state.drop_in_background(fork);
        }
        let written = self
            .write(Entry { at: self.replica.state.stamp(), action }, Some(vote.leader_id))
            .await;
        drop(order);
        let Ok(outcome) = written else { return false };
        matches!(outcome.await, Ok(Ok(_)))
    }

    /// Returns `true` if `action` must run on the fork, for the rules of `keyspace/protected.rs`.
    fn needs_protection(&self, order: &SequencerState, action: &Action) -> bool {
        let Action::Batch { requests, .. } = action else { return false };
        let is_needed = |keyspace: &Keyspace| keyspace.needs_protection(requests);
        // Ask the fork too: a server's registration may be acknowledged before it is applied here.
        may_need_protection(requests)
            && (order.fork.as_ref().is_some_and(|fork| is_needed(&fork.keyspace))
                || self.replica.state.with(is_needed))
    }

    /// Takes the fork and applies `entry` to it. Drops the fork instead if it is idle, or if
    /// `entry` is long or opens a session.
    fn advance_fork(
        &self,
        order: &mut SequencerState,
        entry: &Entry,
    ) -> Option<Box<SpeculativeFork>> {
        let mut fork = order.fork.take()?;
        // A session's id is the index of its entry, which only the log assigns.
        let is_open = entry.action.opens().is_some();
        if !is_open
            && fork.last_used.elapsed() < FORK_IDLE_TIMEOUT
            && fork.keyspace.effort(entry) < LONG_EFFORT
        {
            fork.keyspace.apply(0, entry);
            fork.extent.last = fork.extent.last.saturating_add(1);
            return Some(fork);
        }
        self.replica.state.drop_in_background(fork);
        None
    }

    /// Runs the scripts of a batch on the fork, and proposes the batch with their effects instead.
    ///
    /// The effects are valid only after exactly the entries that the fork has seen. So the proposal
    /// names the fork's leader, and the engine rejects it after an election.
    async fn append_scripts(
        &self,
        order: &mut SequencerState,
        action: Action,
    ) -> Result<Outcome, ProposeError> {
        let Action::Batch { session, serial, acknowledged, mut requests } = action else {
            unreachable!("only batches have scripts")
        };
        let Settings { lua, key_max } = self.script_settings();
        let bytes = codec::size_of(&requests);
        let bytes_max = self.submission_max.saturating_sub(bytes);
        self.order.script_timer.begin(lua.time_max);
        loop {
            let fork = match order.fork.take() {
                Some(fork) if self.is_fork_valid(&fork).await => fork,
                _ => Box::new(self.new_fork().await?),
            };
            let engine = order.engine.take().unwrap_or_else(|| {
                let watch = Arc::clone(&self.order.script_timer) as Arc<dyn lua::Watch>;
                Box::new(Engine::new(lua::Limits::new(&lua, watch)))
            });
            let action =
                Action::Batch { session, serial, acknowledged, requests: Arc::clone(&requests) };
            let entry = Entry { at: self.replica.state.stamp(), action };
            let is_inline = has_blocking_threads()
                && order.inline.allows(&requests, bytes)
                && fork.keyspace.effort(&entry) < LONG_EFFORT;
            let effort_max = is_inline.then_some(LONG_EFFORT);
            let limits = ScriptLimits { bytes_max, key_max, effort_max };
            let at = entry.at;
            let timer = Arc::clone(&self.order.script_timer);
            let run = move || {
                let (mut fork, started) = (fork, Instant::now());
                let rehearse = || fork.keyspace.rehearse(&entry, engine, limits);
                let (engine, result) =
                    if is_inline { timer.time_inline(rehearse) } else { timer.time_pass(rehearse) };
                (fork, engine, result, started.elapsed())
            };
            let (mut fork, engine, result, took) = match is_inline {
                true => run(),
                false => run_blocking(run).await.map_err(|_| ProposeError::Stopped)?,
            };
            order.engine = Some(engine);
            match result {
                Rehearsed::Done(effects) => {
                    if is_inline || have_all_run(&effects) {
                        order.inline.record_done(&requests, took, is_inline);
                    }
                    fork.last_used = Instant::now();
                    fork.extent.last = fork.extent.last.saturating_add(1);
                    let action = Action::Batch { session, serial, acknowledged, requests: effects };
                    let written = self.write(Entry { at, action }, Some(fork.leader)).await;
                    order.fork = Some(fork);
                    return written;
                }
                Rehearsed::Again(next) => {
                    // A stopped script has left partial writes in the fork. Run the others on a new
                    // one.
                    self.replica.state.drop_in_background(fork);
                    order.inline.record_stopped(is_inline);
                    if !is_inline {
                        self.order.script_timer.forget_kill();
                        requests = next;
                    }
                }
            }
        }
    }

    /// Returns the configured settings, with the cluster's limit for keys if that differs.
    fn script_settings(&self) -> Settings {
        let mut settings = self.order.settings.lock().clone();
        let mut changed = self.replica.local.configured.differences(self.replica.settings());
        if changed.any(|setting| setting == Setting::KeyMax) {
            settings.key_max = self.replica.settings().count(Setting::KeyMax);
        }
        settings
    }

    /// Drops the fork if no script has used it recently. Call this periodically.
    pub(super) fn drop_idle_fork(&self) {
        if let Ok(mut order) = self.order.state.try_lock()
            && let Some(fork) =
                order.fork.take_if(|fork| fork.last_used.elapsed() >= FORK_IDLE_TIMEOUT)
        {
            self.replica.state.drop_in_background(fork);
        }
    }

    /// Returns `true` if the fork matches the log exactly. A leader change after this check is
    /// harmless, because `write` then rejects the entry.
    async fn is_fork_valid(&self, fork: &SpeculativeFork) -> bool {
        fork.created_at.elapsed() < FORK_AGE_MAX
            && fork.formation == self.replica.links.formation()
            && self.replica.is_leader()
            && self.replica.log.vote().is_some_and(|vote| fork.leader == vote.leader_id)
            && self.extent().await == Some(fork.extent)
    }

    /// Returns the end of the log. The engine works in order, so this covers all prior proposals.
    async fn extent(&self) -> Option<LogExtent> {
        let query = |state: &RaftState<Types>| LogExtent {
            last: state.log_ids.last().map_or(0, |id| id.index()),
            membership: *state.membership_state.effective().log_id(),
        };
        self.replica.raft().with_raft_state(query).await.ok()
    }

    /// Waits until all proposed entries are applied, then forks the state.
    async fn new_fork(&self) -> Result<SpeculativeFork, ProposeError> {
        let formation = self.replica.links.formation();
        let leader = self.apply_proposed().await?;
        // Entries after the tick are the engine's own, and do not change the keyspace.
        let extent = self.extent().await.ok_or(ProposeError::Stopped)?;
        let keyspace = self.replica.state.with(Keyspace::fork);
        let now = Instant::now();
        Ok(SpeculativeFork { keyspace, leader, extent, formation, created_at: now, last_used: now })
    }

    /// Proposes a tick as a barrier and waits until it is applied. Returns its leader id.
    pub(super) async fn apply_proposed(&self) -> Result<LeaderId, ProposeError> {
        let tick = Entry { at: self.replica.state.stamp(), action: Action::Tick };
        let outcome = self.write(tick, None).await?.await;
        let response =
            outcome.map_err(|_| ProposeError::Stopped)?.map_err(|_| ProposeError::NotLeader)?;
        Ok(*response.log_id.committed_leader_id())
    }

    /// Submits an entry to the engine, which rejects it if `leader` is set and no longer leads.
    pub(super) async fn write(
        &self,
        entry: Entry,
        leader: Option<LeaderId>,
    ) -> Result<Outcome, ProposeError> {
        debug_assert!(self.order.state.try_lock().is_err(), "proposals must hold the order lock");
        let (responder, outcome) = OneshotResponder::<Types, _>::new_pair();
        let raft = self.replica.raft();
        let mut request = raft.write(Proposal(Arc::new(entry))).responder(responder);
        if let Some(leader) = leader {
            request = request.with_leader(leader);
        }
        request.await.map_err(|_| ProposeError::Stopped)?;
        Ok(outcome)
    }
}
