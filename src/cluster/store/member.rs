//! Shares the leader's lease on the object store with the other replicas, and stores the last
//! writes when the whole cluster stops.
//!
//! A leader may serve only until its last renewal of the lease runs out. That time is its *permit*.
//! Each replica regularly asks the leader for the rest of it, so that a new leader can serve at
//! once. The same call tells the leader which store the replica is configured with, and its ticket
//! (see `outage.rs`).
//!
//! # An orderly stop
//!
//! If no node stays, the others hand their votes to the leader, which serves until their sessions
//! have ended, for up to 10 s. It then refuses calls, logs a new permit id to void all permits,
//! uploads the rest of the log, checks the stored copy (`audit.rs`), and marks the head as
//! released. If a small chain would be slow to replay, it waits up to 5 s for a new snapshot. A
//! node that joins meanwhile serves only once it has renewed or taken the head.
//!
//! A node that is asked to stop begins no acquisition. If it has already begun to write the head,
//! it first becomes the leader, for which it waits up to 5 s. If the whole cluster stops while a
//! newly configured store is getting its first snapshot, the leader finishes that upload first.
//!
//! While the store fails, the last node retries until it is killed, because it may have the last
//! copy. Only a node with a data folder gives up, after 10 s.
//!
//! If the leader is killed before the release, or has no majority for 2 s, the head stays held. The
//! next start from it then reports that writes may be lost.

use std::time::Duration;

use quorate_base::time::{beat, timeouts};
use quorate_raft::replica::wire::{
    Answer, Call, PermitReply, PermitRequest, StoreFailure, StoreState,
};
use tokio::time::{Instant, sleep, timeout};

use super::head::Chain;
use super::shared::FleetStore;
use crate::voters::leave;

/// How long the leader remembers a replica's request.
const REQUEST_TTL: Duration = timeouts::SILENCE_TIMEOUT;

impl FleetStore {
    /// Returns `true` if all replicas have lately reported a setting for which `holds` is true.
    pub(super) fn do_all_replicas(&self, holds: &dyn Fn(Option<&String>) -> bool) -> bool {
        let replicas = self.replica.state.replicas().borrow().clone();
        let notes = self.notes.lock();
        let mut nodes = replicas.values().map(|it| it.node).chain([self.replica.node]);
        nodes.all(|node| {
            let request = notes.members.get(&node).filter(|it| it.1.elapsed() < REQUEST_TTL);
            request.is_some_and(|it| holds(it.0.setting.as_ref()))
        })
    }

    /// Returns `true` if a replica has brought all writes of `chain` along from another cluster.
    pub(super) fn has_absorbed(&self, chain: &Chain) -> bool {
        let notes = self.notes.lock();
        let mut states = notes.members.values().filter_map(|it| it.0.yielded);
        states.any(|(formation, index)| {
            formation == chain.history.formation && index >= chain.position.index
        })
    }

    /// Gives a replica the rest of this leader's permit, and the store's state.
    pub(crate) fn answer_permit(&self, request: PermitRequest) -> Answer {
        if !self.replica.is_leader() {
            return Answer::NotLeader { leader: self.requests.observers.leader() };
        }
        let permit = self.permit();
        // A node can come to lead before it has asked for a permit. It may then ask for outage
        // promises.
        if let Some(id) = request.permit_id.filter(|_| request.was_granted && !permit.was_granted())
            && !permit.is_revoked()
        {
            permit.extend(id, Duration::ZERO);
        }
        let attachment = permit.attachment();
        let mut state = self.state();
        if self.address().is_none() {
            state.failure =
                Some(StoreFailure::unusable("the leader does not have this setting yet"));
        }
        let is_other = request.ticket.node != self.replica.node;
        if is_other {
            self.record_shared_permit();
        }
        let is_withheld = is_other && self.replica.keeps_permit();
        let reply = PermitReply {
            permit_id: attachment.as_ref().map(|it| it.permit_id),
            left: if is_withheld { Duration::ZERO } else { self.replica.permit_left() },
            is_listed: self.ticket_list().iter().any(|it| it.process == request.ticket.process),
            complete_at: state.complete_at,
            failure: state.failure.as_ref().map(|it| it.text.clone()),
            is_attaching: permit.is_attaching(),
        };
        let mut notes = self.notes.lock();
        notes.is_forced |= request.is_forced;
        notes.members.retain(|_, it| it.1.elapsed() < REQUEST_TTL);
        notes.members.insert(request.ticket.node, (request, Instant::now()));
        Answer::PermitWithState(Box::new((reply, state)))
    }

    async fn call_for_permit(&self, request: PermitRequest) -> Option<(PermitReply, StoreState)> {
        let links = &self.replica.links;
        let answer = if self.replica.is_leader() {
            self.answer_permit(request)
        } else {
            let leader = self.requests.observers.leader();
            let (leader, placement) = leader.filter(|(id, _)| *id != self.replica.node)?;
            let peer = links.peer(leader, &placement);
            let call = Call::PermitWithState(Box::new(request));
            links.call(&peer, &call, timeouts::RESPONSE_TIMEOUT).await.ok()?
        };
        if let Answer::PermitWithState(both) = answer { Some(*both) } else { None }
    }

    /// Asks the leader for the rest of its permit. `is_forced` passes on an operator's `recover`.
    pub(crate) async fn ask_leader(&self, is_forced: bool) -> Option<PermitReply> {
        let yielded = self.notes.lock().yielded;
        let request = PermitRequest {
            ticket: self.ticket(),
            setting: self.setting().map(|it| it.address.clone()),
            permit_id: self.permit().attachment().map(|it| it.permit_id),
            was_granted: self.permit().was_granted(),
            is_leaving: self.voters.is_departing() || self.permit().is_revoked(),
            is_forced,
            yielded,
        };
        let start = self.replica.clock.elapsed();
        let is_leader = self.replica.is_leader();
        let (reply, state) = Box::pin(self.call_for_permit(request)).await?;
        if !is_leader {
            self.record_shared_permit();
            // A fifth less, so that clocks of different rates cannot lengthen a permit.
            let left = reply.left.min(super::PERMIT_TIME) / 5 * 4;
            if let Some(id) = reply.permit_id.filter(|_| !left.is_zero()) {
                self.permit().extend(id, start + left);
            }
            self.permit().set_attaching(reply.is_attaching);
            self.notes.lock().has_outlasted_lease &= state.failure.is_some();
            self.adopt_state(state);
        }
        let mut notes = self.notes.lock();
        let since = notes.halted_since.unwrap_or_else(Instant::now);
        notes.halted_since = (reply.permit_id.is_some() && reply.left.is_zero()).then_some(since);
        Some(reply)
    }

    /// Ends this node's part in the store, after its session has ended. Does nothing without one.
    pub(crate) async fn leave(&self) {
        if self.replica.is_leader() && self.permit().is_attaching() {
            self.await_first_snapshot().await;
        }
        let Some(attachment) = self.permit().attachment() else {
            if let Some(store) = self.address().filter(|_| self.replica.is_leader()) {
                let why = self.failure();
                tracing::error!(store, why, "stopping before the store has a copy of the state");
            }
            return;
        };
        if self.replica.is_leader() {
            self.flush(&attachment.address).await;
            if self.replica.is_leader() {
                return;
            }
            // A node has joined meanwhile, and may need this one's vote.
            leave::resign(&self.voters).await;
        }
        // If the store fails now, the leader would wait for this process's outage promise for ever.
        if self.give_outage_promise(attachment.tenure, Some(self.ticket())).is_some() {
            let removed = async {
                while self.ask_leader(false).await.is_none_or(|it| it.is_listed)
                    && self.requests.observers.has_live_leader()
                {
                    sleep(timeouts::STEP_INTERVAL).await;
                }
            };
            let _is_late = timeout(timeouts::RESPONSE_TIMEOUT, removed).await.is_err();
        }
    }

    /// Lets the last leader finish attaching a store. New nodes would otherwise begin empty.
    ///
    /// Like [`Self::flush`], it gives up only without a majority, or if it has a data folder.
    async fn await_first_snapshot(&self) {
        tracing::warn!(store = self.address(), "waiting until the store has its first snapshot");
        let started = Instant::now();
        let mut last_led = started;
        while self.replica.is_leader() {
            if self.requests.observers.has_live_leader() {
                last_led = Instant::now();
            }
            let gives_up = last_led.elapsed() > timeouts::CALL_TIMEOUT
                || self.replica.log.is_durable() && started.elapsed() > timeouts::CATCH_UP_TIMEOUT;
            if gives_up || !self.permit().is_attaching() || self.address().is_none() {
                return;
            }
            sleep(timeouts::FAST_POLL_INTERVAL).await;
            if !self.replica.is_leader() {
                // A node has joined meanwhile. It may need this one's vote, or hand the lead back.
                Box::pin(leave::resign(&self.voters)).await;
            }
        }
    }

    /// Serves the other leaving nodes to their end, and waits until the store has every write.
    ///
    /// Only a node with a data folder gives up on a failing store. Any other may have the last copy.
    async fn flush(&self, address: &str) {
        let mut last_led = Instant::now();
        let mut deadline = last_led + timeouts::CATCH_UP_TIMEOUT;
        while self.replica.is_leader() {
            if self.notes.lock().is_flushed {
                return tracing::info!(store = address, "the store has every write");
            }
            let now = Instant::now();
            if self.requests.observers.has_live_leader() && !self.permit().is_revoked() {
                last_led = now;
            }
            if now - last_led > timeouts::CALL_TIMEOUT || !self.permit().is_attached() {
                return tracing::warn!(
                    store = address,
                    "leaving without a majority or the lease; the store may lack the last writes"
                );
            }
            if !self.permit().is_shut() && (now >= deadline || !self.voters.has_other_leavers()) {
                self.permit().shut();
                deadline = now + timeouts::CATCH_UP_TIMEOUT;
            } else if now >= deadline {
                let why = self.failure();
                tracing::warn!(
                    store = address,
                    why,
                    "the store lacks the last writes of this node, which is the last one"
                );
                if self.replica.log.is_durable() {
                    return;
                }
                deadline = now + timeouts::CATCH_UP_TIMEOUT;
            }
            sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
    }
}

/// Asks the leader once a second, and sooner after a change or without a permit.
pub(crate) async fn run(store: &FleetStore) {
    let replica = &store.replica;
    let mut last = None;
    let mut due = Instant::now();
    loop {
        beat::next(timeouts::POLL_INTERVAL).await;
        store.name_in_handshakes();
        if !replica.is_member()
            || replica.state.is_light()
            || !store.requests.observers.has_live_leader()
            || store.address().is_none()
        {
            continue;
        }
        store.notes.lock().journal_address = None;
        let id = store.permit().attachment().map(|it| it.permit_id);
        let now = Some((store.requests.leader(), id, store.ticket(), replica.may_serve()));
        let is_halted = store.notes.lock().halted_since.is_some();
        if now != last || is_halted || Instant::now() >= due {
            due = Instant::now() + timeouts::REVIEW_INTERVAL;
            last = store.ask_leader(false).await.and(now);
        }
    }
}
