//! The state that all consensus tasks share: the engine, the replicated state, and the links to
//! other members.
//!
//! Each higher layer has a similar struct, with a field for each lower layer. Tasks must fetch the
//! engine for each use, because a new formation may replace it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, EntryPayload, Instant as _, Precondition, ServerState};
use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::task;
use quorate_base::time::Clock;
use quorate_base::time::until;
use quorate_data::command::entry::SessionRole;
use quorate_data::command::settings::Settings;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::{RwLockReadGuard, RwLockWriteGuard};

use super::copy::{CopyMode, CopyState};
use super::engine::{Engine, Engines, Raft};
use super::feed_wire::Question;
use super::lease::{Lease, LeaseStamp};
use super::links::Links;
use super::log::LogStore;
use super::raft::{LogId, Membership, StoredMembership, each_voter};
use super::restart::VoteGate;
use super::settings::{AdoptedSettings, LocalSettings, Ticker};
use super::snapshots::Snapshots;
use super::state::State;
use super::unreadable::DecodeFailure;
use super::uplink::Uplink;
use super::yield_promise::YieldPromise;
use crate::config::{Config, Timing, Voting};
use crate::error::Error;

pub struct Replica {
    pub config: Config,
    pub local: LocalSettings,
    pub node: NodeId,
    pub placement: Placement,
    pub clock: Clock,
    pub links: Arc<Links>,
    pub log: LogStore,
    pub snapshots: Snapshots,
    pub engine: Engine,
    pub engines: Engines,
    pub state: Arc<State>,
    pub copy: CopyState,
    pub uplink: Uplink,
    pub yield_promise: YieldPromise,
    pub lease: Arc<Lease>,
    pub gate: VoteGate,
    pub decode_failure: DecodeFailure,
    /// See [`Self::hold_formation`] and [`Self::lock_if_empty`].
    pub formation_lock: tokio::sync::RwLock<()>,
    pub rng: Mutex<StdRng>,
}

impl Replica {
    /// Prepares a task whose panic fails the node.
    pub fn task(&self, name: &'static str) -> task::Task {
        self.links.transport.task(name)
    }

    /// Returns the factor by which to space out polls and retries. It is 1 in a small fleet.
    pub fn pace(&self) -> u32 {
        self.links.transport.load().pace(self.links.peers.fleet_size())
    }

    /// Scales a timeout up while this process is starved of CPU.
    pub fn stretched(&self, time: Duration) -> Duration {
        time.saturating_mul(self.links.transport.load().slowdown())
    }

    /// On a light node, returns the leader that its gateway has lately reported.
    pub fn light_leader(&self) -> Option<NodeId> {
        let is_led = self.state.is_light()
            && self.uplink.leaderless_for() <= self.stretched(self.timing().session_timeout);
        is_led.then(|| self.uplink.status().leader)?
    }

    /// On a light node, returns how long the next report of a live leader is overdue.
    pub fn leader_overdue(&self) -> Duration {
        self.uplink.leaderless_for().saturating_sub(self.timing().session_timeout / 4)
    }

    /// Returns the role that this node takes when it has no copy.
    pub fn light_role(&self) -> SessionRole {
        let policy = self.local.policy;
        if policy.copy == CopyMode::Never
            || !policy.may_vote
            || self.copy.too_small.lock().is_some()
        {
            SessionRole::Never
        } else if self.copy.is_draining.load(Ordering::SeqCst) {
            SessionRole::Reserve
        } else {
            SessionRole::Light
        }
    }

    /// Returns the gateway's answer, or `None` if this node is not light or stops being so.
    pub async fn ask_gateway(
        &self,
        question: Question,
        deadline: Option<tokio::time::Instant>,
    ) -> Result<Option<Bytes>, Error> {
        let mut light = self.state.role.watch_light();
        tokio::select! {
            biased;
            _ = light.wait_for(|is_light| !is_light) => Ok(None),
            answer = self.uplink.ask(question) => answer.map(Some).ok_or(Error::Stopped),
            () = until(deadline) => Err(Error::TryAgain),
        }
    }

    pub fn raft(&self) -> Raft {
        self.engine.get()
    }

    pub fn settings(&self) -> Settings {
        self.state.settings.borrow().in_effect
    }

    pub fn timing(&self) -> Timing {
        self.state.timing()
    }

    pub fn voting(&self) -> Voting {
        Voting::from_settings(&self.settings())
    }

    pub fn ticker(&self, period: fn(&Timing) -> Duration) -> Ticker {
        Ticker::new(self.state.settings.subscribe(), self.state.round_trip.subscribe(), period)
    }

    /// Enters `formation`, adopting `settings` unless this node already has a log.
    pub fn enter(&self, formation: FormationId, settings: AdoptedSettings) {
        self.enter_from(formation, settings, 0);
    }

    /// Like [`Self::enter`]. If a snapshot is awaited, it must be at `index` or later.
    pub fn enter_from(&self, formation: FormationId, settings: AdoptedSettings, index: u64) {
        if !self.has_entries() {
            self.state.adopt_settings(settings);
        }
        if self.state.awaited_snapshot().is_some() && !self.links.is_formation(formation) {
            self.state.await_snapshot(index);
        }
        self.log.set_settings(*self.state.settings.borrow());
        self.links.set_formation(formation);
        self.publish_settings();
    }

    /// Passes the current level and settings to the transport, and the settings to the log.
    pub fn publish_settings(&self) {
        // Held to the end, so that older settings cannot overtake newer ones.
        let followed = self.state.settings.borrow();
        let is_settled = self.links.formation().is_some();
        self.log.set_settings(*followed);
        self.links.transport.set_capabilities(self.local.capabilities(
            self.state.level(),
            &followed.first,
            is_settled,
        ));
    }

    /// Returns the formation that answers this node's calls, in either role.
    pub fn serving_formation(&self) -> FormationId {
        self.with_mirror(|it| it.history.formation).unwrap_or_else(|| self.links.formation())
    }

    pub(crate) fn lease_stamp(&self) -> LeaseStamp {
        LeaseStamp { at: self.clock.elapsed(), version: self.log.lease_version() }
    }

    /// Drops the lease and starts a leadership transfer.
    ///
    /// Returns `false` if this node does not lead, or if `successor` is not going to be a voter.
    /// openraft refuses writes from a transfer until the next election, so a transfer that cannot
    /// succeed would stop them for an election timeout.
    pub async fn transfer_to(&self, successor: NodeId) -> bool {
        let raft = self.raft();
        let lease = Arc::clone(&self.lease);
        // Ask the engine itself, because its metrics may be out of date.
        let can_transfer = raft.with_raft_state(move |state| {
            let next_voters = state.membership_state.effective().get_joint_config().last();
            let can_transfer = state.server_state == ServerState::Leader
                && next_voters.is_some_and(|voters| voters.contains(&successor));
            if can_transfer {
                // Renounce first: voters ignore their lease promises in the election that follows.
                lease.renounce(Some(*state.vote_ref()));
            }
            can_transfer
        });
        can_transfer.await.unwrap_or(false)
            && raft.trigger().transfer_leader(successor).await.is_ok()
    }

    /// Changes the voters through a joint configuration, unless the membership is no longer the one
    /// at `planned_on`. Former voters become learners.
    ///
    /// openraft would skip the joint configuration where the old and the new majorities intersect.
    /// One of two voters could then lose its part in commits without seeing any entry, and take
    /// over with a state that lacks acknowledged writes; see `can_take_over`.
    pub async fn set_voters(
        &self,
        voters: BTreeSet<NodeId>,
        planned_on: Option<LogId>,
    ) -> Result<(), String> {
        // This node's record names the new voters as learners. If a power cut took that record
        // back, its machine could restart the cluster without asking them.
        self.state.sync_records().await;
        let raft = self.raft();
        let current = self.membership();
        let configs = current.get_joint_config().last().cloned().into_iter().chain([voters]);
        let nodes: BTreeMap<_, _> = current.nodes().map(|(id, at)| (*id, at.clone())).collect();
        let joint = Membership::new(configs.collect(), nodes).map_err(|error| error.to_string())?;
        let is_at = |id| [Precondition::LastMembershipLogId { last_membership_log_id: id }];
        let entered = raft.append_membership(joint, EntryPayload::Blank, is_at(planned_on)).await;
        let joint_id = entered.map_err(|error| error.to_string())?.log_id;
        // An empty change makes openraft leave the joint configuration.
        let finish = ChangeMembers::AddVoterIds(BTreeSet::new());
        let left = raft.change_membership_if(finish, true, is_at(Some(joint_id))).await;
        left.map(|_| ()).map_err(|error| error.to_string())
    }

    pub fn random_u64(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    pub fn is_leader(&self) -> bool {
        self.raft().server_metrics().borrow_watched().state == ServerState::Leader
    }

    /// Returns `true` once an entry of the current term is applied, and thus every earlier commit.
    pub fn has_applied_term(&self) -> bool {
        let vote = self.raft().server_metrics().borrow_watched().vote;
        let applied = self.state.last_applied();
        applied.is_some_and(|last| *last.committed_leader_id() == vote.leader_id)
    }

    /// The newest membership that this node knows of, committed or not.
    pub fn membership(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.raft().server_metrics().borrow_watched().membership_config)
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        each_voter(&self.membership()).collect()
    }

    /// Returns the other nodes that keep their vote after the current change of voters, if any.
    pub fn successors(&self) -> BTreeSet<NodeId> {
        let membership = self.membership();
        let next_voters = membership.get_joint_config().last().into_iter().flatten();
        next_voters.copied().filter(|id| *id != self.node).collect()
    }

    pub fn is_voter(&self, node: NodeId) -> bool {
        each_voter(&self.membership()).any(|id| id == node)
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        let membership = self.membership();
        let mut voters = each_voter(&membership);
        voters.next() == Some(self.node) && voters.all(|id| id == self.node)
    }

    pub fn votes(&self) -> bool {
        self.is_voter(self.node)
    }

    /// Returns `true` if this node has applied state of a formation, as a voter or an observer.
    pub fn is_member(&self) -> bool {
        self.links.formation().is_some() && self.state.last_applied().is_some()
    }

    /// Returns `true` if this node has any log entries or applied state.
    pub fn has_entries(&self) -> bool {
        self.log.size().0 > 0 || self.state.applied_index() > 0
    }

    /// Keeps an empty node in `formation` while a stream or a bootstrap writes to its engine.
    /// Returns `None` if the node has already left.
    ///
    /// A node without entries can change its formation without restarting its engine. Without the
    /// guard, a vote or snapshot of the old formation could end up in the new one.
    pub async fn hold_formation(&self, formation: FormationId) -> Option<RwLockReadGuard<'_, ()>> {
        let guard = self.formation_lock.read().await;
        self.links.is_formation(formation).then_some(guard)
    }

    /// Locks the formation so that it can change without an engine restart.
    ///
    /// Returns `None` if the node has entries or the lock is taken, as by [`Self::hold_formation`]:
    /// even with an empty log, a snapshot or vote may be in progress.
    pub fn lock_if_empty(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        self.formation_lock.try_write().ok().filter(|_| !self.has_entries())
    }

    /// On the leader, returns `true` if `node` has replied within `age`.
    pub fn is_alive(&self, node: NodeId, age: Duration) -> bool {
        node == self.node || self.last_ack_age(node).is_some_and(|ago| ago <= age)
    }

    /// On the leader, returns the time since `node` last replied.
    pub fn last_ack_age(&self, node: NodeId) -> Option<Duration> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let acked_at = metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?;
        Some(acked_at.elapsed())
    }

    /// On the leader, returns the time since a majority last replied.
    pub(crate) fn quorum_age(&self) -> Option<Duration> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        Some(metrics.last_quorum_acked.as_ref()?.elapsed())
    }

    pub fn snapshot_index(&self) -> u64 {
        self.raft().metrics().borrow_watched().snapshot.map_or(0, |id| id.index())
    }

    /// Returns the engine's fatal error if it has stopped.
    pub fn check_running(&self) -> Result<(), String> {
        self.raft().metrics().borrow_watched().running_state.clone().map_err(|e| e.to_string())
    }
}
