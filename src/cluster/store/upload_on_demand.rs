//! Starts an upload to the object store at once for callers who wait until their writes would
//! survive the loss of a machine.
//!
//! No upload is needed if the voters are spread so that each commit is on two machines.
//! `cluster/durability.rs` has the caller's side. Invariant: only that spread, or an upload that
//! the store has confirmed, counts as proof.
//!
//! The voters are spread if no machine has a majority of them, which a replica knows without a
//! message. A light node asks its gateway once for each set of voters. Two nodes share a machine if they have the same kernel or, where that is unknown, the
//! same host name. Copies on observers do not count. An upload counts once the store has confirmed
//! a head whose chain reaches the leader's commit index in the caller's formation, and is not known
//! to be damaged.
//!
//! The leader starts such an upload as soon as the last one is confirmed. All calls that arrive
//! during an upload share the next one, so a call waits for one or two uploads. At most 20 start in
//! a second, except in a folder. For ten minutes after a bucket has answered 429 or 409, all uploads and renewals are
//! 1.05 s apart, so a call then waits about a second, and at most two.
//!
//! The entries go into the head, like those of any upload. Objects and snapshots thus follow the
//! usual rules of `upload.rs`, which bound the time of a start. These extra heads raise the
//! sequence number only once per upload interval, because a successor's notice expires by that
//! number (`successor.rs`).
//!
//! Once a wanted entry has waited for 5 s, all requests fail at once until that entry is stored.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::time::timeouts;
use quorate_raft::replica::raft::{StoredMembership, Vote};
use quorate_raft::replica::wire::{Answer, Call, Durability, FailureKind};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::head::Head;
use super::leadership::Leadership;
use super::remote::Remote;
use super::shared::FleetStore;
use super::state::Target;

/// How long a caller waits for the store.
pub(crate) const STORE_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT;
const ANSWER_TIMEOUT: Duration = STORE_TIMEOUT.saturating_add(timeouts::RESPONSE_TIMEOUT);
/// The least time between the starts of two uploads, which bounds the bucket's bill.
const UPLOAD_SPACING: Duration = Duration::from_millis(50);

/// What callers need from this leader's uploads, and how far those are.
#[derive(Debug, Default)]
pub(super) struct UploadDemand {
    /// The leadership in which they have asked. A deadline from an earlier one does not count.
    vote: Option<Vote>,
    /// The last entry that is wanted and not stored.
    newest: Option<Target>,
    /// The first such entry, and its deadline. From then on nobody waits until it is stored, so an
    /// outage delays a game only once.
    oldest: Option<(Target, Instant)>,
}

impl UploadDemand {
    /// Asks for `target`, and returns until when to wait for it.
    fn add(&mut self, target: Target) -> Instant {
        if self.newest.is_none_or(|it| it.0 != target.0 || it.1 < target.1) {
            self.newest = Some(target);
        }
        self.oldest.take_if(|(oldest, _)| oldest.0 != target.0);
        self.oldest.get_or_insert((target, Instant::now() + STORE_TIMEOUT)).1
    }

    pub(super) const fn is_pending(&self) -> bool {
        self.newest.is_some()
    }
}

impl FleetStore {
    /// Wakes the callers who wait for `head`, which the store has confirmed to this leader.
    pub(super) fn meet_demand(&self, head: &Head) {
        let mut demand = self.demand.lock();
        let stored = self.notes.lock().state.stored;
        let is_over = |target: Target| target.0 != head.history.formation || stored.has(target);
        demand.newest.take_if(|it| is_over(*it));
        demand.oldest.take_if(|it| is_over(it.0));
        self.demand_changed.send_replace(());
    }

    /// Returns `true` unless the two nodes are known to run on different machines.
    fn may_share_machine(&self, one: (NodeId, &Placement), other: (NodeId, &Placement)) -> bool {
        let peers = &self.replica.links.peers;
        if let (Some(one), Some(other)) = (peers.machine(one.0), peers.machine(other.0)) {
            return one == other;
        }
        one.1.host.is_empty() || other.1.host.is_empty() || one.1.host == other.1.host
    }

    /// Returns `true` if no machine has a majority of `nodes`.
    fn is_spread(&self, nodes: &[(NodeId, &Placement)]) -> bool {
        !nodes.is_empty()
            && nodes.iter().all(|one| {
                let neighbours = nodes.iter().filter(|it| self.may_share_machine(*one, **it));
                neighbours.count() * 2 <= nodes.len()
            })
    }

    fn is_membership_spread(&self, membership: &StoredMembership) -> bool {
        let configs = membership.get_joint_config();
        !configs.is_empty()
            && configs.iter().all(|voters| {
                let nodes = membership.nodes().filter(|(id, _)| voters.contains(*id));
                self.is_spread(&nodes.map(|(id, at)| (*id, at)).collect::<Vec<_>>())
            })
    }

    fn light_voters(&self) -> Option<Vec<BTreeSet<NodeId>>> {
        self.replica.with_mirror(|it| it.position.voters.clone())
    }

    /// Returns `true` if a commit proves that two machines have the entry.
    pub(crate) fn has_spread_votes(&self) -> bool {
        let state = &self.replica.state;
        if state.is_light() {
            // It does not know the voters' kernels, so only its gateway can tell.
            let voters = self.light_voters();
            return voters.is_some() && self.notes.lock().spread_voters == voters;
        }
        // The applied voters have all earlier entries, but newer ones may have committed the last.
        let newest = self.replica.membership();
        let applied = state.position().1;
        state.awaited_snapshot().is_none()
            && self.is_membership_spread(&applied)
            && (newest.log_id() <= applied.log_id() || self.is_membership_spread(&newest))
    }

    /// Returns `true` if there is a store, and a commit does not prove that two machines have the
    /// entry.
    pub(crate) fn needs_upload(&self) -> bool {
        self.address().is_some() && !self.has_spread_votes()
    }

    /// Returns `true` if this node knows of a store, and its user has not chosen a loss.
    pub(crate) fn may_delay_replies(&self) -> bool {
        *self.permit().is_store_known.borrow() && self.options().loss.is_none()
    }

    /// Returns `false` while a fleet that had no store cannot begin to use one, as during the deploy
    /// that adds the setting. Its writes are then as safe as they were before.
    pub(crate) fn is_in_use(&self) -> bool {
        self.used_address().is_some()
            || self.failure_kind() == Some(FailureKind::NoSnapshot)
            || self.replica.state.is_light() && !self.notes.lock().has_heard_gateway
    }

    /// Returns `true` if uploads have failed for longer than a caller waits.
    pub(crate) fn has_outage(&self) -> bool {
        let since = self.notes.lock().failing_since;
        since.is_some_and(|it| it.elapsed() >= STORE_TIMEOUT) && self.is_failing()
    }

    /// Makes one attempt to secure all that `formation` has committed. A node that cannot tell asks
    /// its gateway or its leader, if it `may_forward`.
    pub(crate) async fn secure(&self, formation: FormationId, may_forward: bool) -> Durability {
        let replica = &self.replica;
        let is_light = replica.state.is_light();
        if self.has_spread_votes() {
            return Durability::Committed;
        }
        if !is_light && self.address().is_none() {
            return Durability::NoStore;
        }
        if !is_light && replica.is_leader() {
            return self.await_upload(formation).await;
        }
        let peer = if is_light {
            replica.uplink.attachment().map(|it| it.gateway)
        } else {
            self.requests.observers.leader().map(|(id, at)| replica.links.peer(id, &at))
        };
        let (Some(peer), Some(leader), true) = (peer, self.requests.leader(), may_forward) else {
            return Durability::NoLeader;
        };
        let call = Call::Secure { may_forward: is_light };
        let mut gateway = replica.uplink.gateway.subscribe();
        let voters = self.light_voters();
        let answer = tokio::select! {
            biased;
            answer = replica.links.call_in(formation, &peer, &call, ANSWER_TIMEOUT).boxed() => answer,
            () = self.requests.path().interrupted(&self.requests, leader) => return Durability::NoLeader,
            _changed = gateway.changed() => return Durability::NoLeader,
        };
        match answer {
            Ok(Answer::Secured(durability)) => {
                if durability == Durability::Committed && voters == self.light_voters() {
                    self.notes.lock().spread_voters = voters;
                }
                durability
            }
            Ok(_) | Err(_) => Durability::NoLeader,
        }
    }

    async fn await_upload(&self, formation: FormationId) -> Durability {
        let deadline = Instant::now() + STORE_TIMEOUT;
        let committed = timeout_at(deadline, self.requests.index_by_majority().boxed()).await;
        let Ok(Some(index)) = committed else { return Durability::NoLeader };
        let mut changed = self.demand_changed.subscribe();
        let mut is_late = false;
        while self.replica.is_leader()
            && self.replica.links.is_formation(formation)
            && !self.permit().is_revoked()
        {
            let Some(until) = self.want((formation, index)) else { return Durability::Stored };
            if is_late {
                return self.overdue();
            }
            is_late = timeout_at(until.min(deadline), changed.changed()).await.is_err();
        }
        Durability::NoLeader
    }

    /// Asks for an upload, and returns until when to wait. Returns `None` if `target` is stored.
    fn want(&self, target: Target) -> Option<Instant> {
        let vote = self.replica.log.vote();
        let mut demand = self.demand.lock();
        if self.notes.lock().state.stored.has(target) {
            return None;
        }
        if demand.vote != vote {
            *demand = UploadDemand { vote, ..UploadDemand::default() };
        }
        if !demand.is_pending() {
            self.demand_changed.send_replace(());
        }
        Some(demand.add(target))
    }

    /// Returns the answer for a caller who waits no longer for the store.
    fn overdue(&self) -> Durability {
        let slow = || format!("an upload takes more than {} s", STORE_TIMEOUT.as_secs());
        Durability::NotStored(self.failure().unwrap_or_else(slow))
    }
}

/// Returns `true` if a caller waits, and no upload is on its way.
fn is_wanted(leadership: &Leadership) -> bool {
    let uploaded = leadership.uploaded.lock().as_ref().map(|it| it.position.index);
    let stored = leadership.written.borrow().as_ref().map(|it| it.chain.position.index);
    let newest = leadership.store.demand.lock().newest.map(|(_, index)| index);
    stored.is_some() && newest > stored && uploaded <= stored
}

/// Waits until an upload should start for a caller. The last one began at `last_start`.
pub(super) async fn due(leadership: &Leadership, remote: &Remote, last_start: Instant) {
    let mut changed = leadership.store.demand_changed.subscribe();
    while !is_wanted(leadership) {
        // Cannot fail: the store owns the sender.
        let _is_open = changed.changed().await.is_ok();
    }
    if remote.bucket.bills_requests() && last_start.elapsed() < UPLOAD_SPACING {
        sleep_until(last_start + UPLOAD_SPACING).await;
    }
}
