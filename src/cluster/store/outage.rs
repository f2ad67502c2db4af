//! Lets a cluster keep serving while the object store is down and its lease there cannot be
//! renewed.
//!
//! The lease ensures that only one side of a partition serves. While the other nodes are silent, a
//! voter may take an expired lease if it has a *ticket*, and the replicated state lists all
//! tickets. So a leader that cannot renew stays safe if every holder of a ticket promises not to
//! take the lease for a while. This file collects these *outage promises*, gives them, and
//! maintains the list. Most holders also waive their tickets when they promise, after which their
//! silence no longer matters.
//!
//! Invariant: a process never gives this promise while its own attempt to take the lease may still
//! succeed.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::{beat, timeouts};
use quorate_data::command::entry::Ticket;
use quorate_disk::object_store::Error;
use quorate_raft::replica::wire::{Answer, Call};
use tokio::time::Instant;

use super::leadership::Leadership;
use super::shared::FleetStore;
use super::{LAPSE_TIME, PERMIT_LOW, PERMIT_TIME};

/// This process's ticket and promises.
#[derive(Debug, Default)]
pub(super) struct OutagePromises {
    /// Drawn at the first use.
    ticket: Option<Ticket>,
    last_promise: Option<Instant>,
    is_acquiring: bool,
}

impl FleetStore {
    pub(crate) fn ticket(&self) -> Ticket {
        let node = self.replica.node;
        let draw = || Ticket { node, process: self.replica.random_u64(), serial: 0 };
        *self.outage_promises.lock().ticket.get_or_insert_with(draw)
    }

    /// Promises `tenure` not to take the head for [`LAPSE_TIME`], and never to take it with the
    /// ticket `waived`. Returns this process's ticket from now on, or `None` if it refuses, as it
    /// does for any tenure but its own.
    pub(crate) fn give_outage_promise(
        &self,
        tenure: FormationId,
        waived: Option<Ticket>,
    ) -> Option<Ticket> {
        self.ticket();
        let mut outage_promises = self.outage_promises.lock();
        let is_member = self.permit().attachment().is_some_and(|it| it.tenure == tenure);
        if outage_promises.is_acquiring || !is_member || self.permit().is_revoked() {
            return None;
        }
        outage_promises.last_promise = Some(Instant::now());
        let ticket = outage_promises.ticket.as_mut()?;
        ticket.serial += u64::from(waived == Some(*ticket));
        Some(*ticket)
    }

    pub(crate) fn has_outage_promise(&self) -> bool {
        self.outage_promises.lock().last_promise.is_some_and(|at| at.elapsed() < LAPSE_TIME)
    }

    /// Gives no promise until [`Self::end_acquisition`]. Returns `false` if a promise still holds,
    /// or if `ticket`, with which the acquisition was decided, has been waived.
    pub(crate) fn begin_acquisition(&self, ticket: Ticket) -> bool {
        let mut outage_promises = self.outage_promises.lock();
        let is_free = outage_promises.ticket == Some(ticket)
            && outage_promises.last_promise.is_none_or(|at| at.elapsed() >= LAPSE_TIME);
        outage_promises.is_acquiring |= is_free;
        is_free
    }

    /// Call this once the acquisition cannot land any more, and the permit is revoked if it has.
    pub(crate) fn end_acquisition(&self) {
        self.outage_promises.lock().is_acquiring = false;
    }

    /// Returns for how long the store has refused this node's key, if it must stop for that.
    ///
    /// A cluster plays on through an outage, which ends by itself. A refusal of its key ends only
    /// with a deploy. If the new container cannot reach the old one, it could neither tell that one
    /// to stop nor get its writes, so all that was played meanwhile would be lost. A holder
    /// therefore stops if the store keeps refusing its key, it is the only container (off the known
    /// platforms, the only process), its URL names no other machine, and it has neither a data
    /// folder nor a platform's private network. The price is that an expired key stops such a game.
    pub(super) fn locked_out_for(&self) -> Option<Duration> {
        let is_refused_now = self.is_key_refused();
        let since = {
            let notes = self.notes.lock();
            notes.key_refused_at.filter(|_| {
                (is_refused_now || notes.is_key_refused_again) && !notes.state.ignores_refused_key
            })?
        };
        // Off a platform, several processes are replaced on their machine, where they meet.
        let is_one_container = self.service().is_on_platform() && self.is_one_machine();
        let has_only_copy = (self.is_alone() || is_one_container) && !self.replica.log.is_durable();
        (self.options().may_be_unreachable && has_only_copy).then(|| since.elapsed())
    }

    /// Returns the tickets that the replicated state lists.
    ///
    /// Only voters get tickets. The list in the replicated state must include every ticket on the
    /// head's list that can still be used, so the two change in this order:
    ///
    /// - A ticket enters the state's list first, and only while renewals succeed. The next renewal
    ///   adds it to the head.
    /// - The ticket of a node that has lost its vote or its session leaves the head's list first.
    ///   The leader then removes it from the state's list, in the same term.
    /// - A process waives its ticket when it leaves, and with its first outage promise. The leader
    ///   removes a waived ticket without the store. So about 3 s into an outage the list is empty,
    ///   and the cluster survives every fault that it would survive without a store.
    /// - With an even number of voters, as on two machines, the voters promise without waiving.
    ///   Either machine can then take over, even if the other has lost the store first.
    /// - The ticket of a process that is proven dead is removed too, but only if the leader has a
    ///   permit *after* it has learnt of the death. Otherwise that process may have begun a tenure
    ///   before it ended.
    pub(super) fn ticket_list(&self) -> Vec<Ticket> {
        self.permit().attachment().map(|it| it.ticket_list.clone()).unwrap_or_default()
    }

    /// Remembers which holders of tickets are among `dead`.
    pub(crate) fn record_dead(&self, dead: &BTreeSet<NodeId>) {
        let holders = self.ticket_list().into_iter().map(|it| it.node);
        let mut notes = self.notes.lock();
        notes.dead = holders.filter(|it| dead.contains(it) || notes.dead.contains(it)).collect();
    }

    fn deserves_ticket(&self, node: NodeId) -> bool {
        self.replica.is_voter(node)
            && self.replica.state.roster.replicas.borrow().values().any(|it| it.node == node)
    }

    /// Returns the ticket that `node` has last shown to this leader.
    fn shown_ticket(&self, node: NodeId) -> Option<Ticket> {
        self.notes.lock().members.get(&node).map(|(request, _)| request.ticket)
    }

    /// Returns the tickets of the state's ticket list that the head should list.
    pub(super) fn kept_tickets(&self) -> Vec<Ticket> {
        let mut ticket_list = self.ticket_list();
        ticket_list.retain(|it| {
            self.deserves_ticket(it.node) && self.shown_ticket(it.node).is_none_or(|now| now == *it)
        });
        ticket_list
    }

    /// Returns the tickets that the state's ticket list should gain.
    pub(super) fn new_tickets(&self) -> Vec<Ticket> {
        let attachment = self.permit().attachment().filter(|_| !self.permit().is_shut());
        let Some(attachment) = attachment else { return Vec::new() };
        let members = self.notes.lock().members.clone();
        let staying = members.values().filter(|(request, at)| {
            request.permit_id == Some(attachment.permit_id)
                && !request.is_leaving
                && at.elapsed() < timeouts::CALL_TIMEOUT
        });
        let tickets = staying.map(|(request, _)| request.ticket);
        tickets
            .filter(|it| !attachment.ticket_list.contains(it) && self.deserves_ticket(it.node))
            .filter(|it| !self.voters.is_gone(it.node))
            .collect()
    }

    async fn ask_for_promise(&self, tenure: FormationId, ticket: Ticket) -> Option<Ticket> {
        // Where two machines have half of the votes each, the silence of one halts the fleet in any
        // case. Their voters keep their tickets, so that either machine can still take over.
        let voters = self.replica.voters();
        let is_kept = voters.len().is_multiple_of(2) && voters.contains(&ticket.node);
        let waived = (!is_kept).then_some(ticket);
        if ticket.node == self.replica.node {
            return self.give_outage_promise(tenure, waived);
        }
        let links = &self.replica.links;
        let peer = links.peer(ticket.node, &self.requests.observers.placement_of(ticket.node)?);
        let call = Call::OutagePromise { tenure, waived };
        let answer = links.call_unformed(&peer, &call, timeouts::RESPONSE_TIMEOUT).await;
        if let Ok(Answer::OutagePromised(ticket)) = answer { ticket } else { None }
    }
}

/// Returns `false` if a node that no promise binds may take the head.
fn may_use_promises(leadership: &Leadership) -> bool {
    !leadership.has_successor() && leadership.store.locked_out_for().is_none()
}

/// Keeps the leader's permit alive while renewals do not.
///
/// The leader begins a round of promises when a renewal is late and less than 4 s of its permit are
/// left, with these exceptions:
///
/// - It does so only if it, or a running follower, has had a permit with the current permit id. So
///   a start from old disks needs the store.
/// - If the permit has already run out, the leader first tries the store for 2 s.
/// - There is no round while a node outside the cluster waits for the lease (`successor.rs`).
pub(super) async fn run(leadership: &Leadership) {
    let store = &leadership.store;
    let inherited_until = store.replica.clock.elapsed() + store.replica.permit_left();
    let mut lapsed_since = None;
    loop {
        if store.locked_out_for().is_some_and(|it| it >= timeouts::CALL_TIMEOUT) {
            // Each further write would be lost.
            store.permit().shorten(Duration::ZERO);
        }
        let left = store.replica.permit_left();
        let is_failing = store.failure_kind().is_some();
        let lapses_at =
            inherited_until.max(*leadership.renewed_until.lock()) + LAPSE_TIME - PERMIT_TIME;
        if !left.is_zero()
            && leadership.is_renewal_late()
            && store.replica.clock.elapsed() > lapses_at
        {
            store.notes.lock().has_outlasted_lease = true;
        }
        lapsed_since = left.is_zero().then(|| lapsed_since.unwrap_or_else(Instant::now));
        // After a stall, a node without a ticket may have taken the head. Only the store can tell.
        let awaits_store =
            !is_failing && lapsed_since.is_some_and(|at| at.elapsed() < timeouts::CALL_TIMEOUT);
        // A new leader inherits a short permit. Promises would cost the voters their tickets, which
        // they need if this leader dies too, so its first renewal gets a chance.
        let awaits_renewal =
            !is_failing && leadership.written.borrow().is_none() && left > timeouts::CALL_TIMEOUT;
        // Renewals may be far apart, so a low permit alone is no sign of trouble.
        let is_on_time = leadership.written.borrow().is_some()
            && !leadership.is_renewal_late()
            && left > timeouts::RESPONSE_TIMEOUT / 2;
        let needs_round = left < PERMIT_LOW
            && !is_on_time
            && may_use_promises(leadership)
            && !awaits_renewal
            && !awaits_store
            && store.permit().was_granted()
            && !store.permit().is_shut();
        if let Err(error) = step(leadership, needs_round).await {
            tracing::debug!(%error, "no pledges");
        }
        beat::next(timeouts::POLL_INTERVAL).await;
    }
}

async fn step(leadership: &Leadership, needs_round: bool) -> Result<(), Error> {
    let store = &leadership.store;
    let is_forced = std::mem::take(&mut store.notes.lock().is_forced);
    if is_forced && let Some(attachment) = store.permit().attachment() {
        leadership.edit(&|it| it.iter_mut().for_each(|it| it.ticket_list.clear())).await?;
        store.permit().grant(attachment.permit_id, Duration::ZERO);
        leadership.dismiss_successor();
        let mut notes = store.notes.lock();
        notes.rival_at = None;
        notes.state.ignores_refused_key = true;
    }
    let answers = if needs_round { round(leadership).await? } else { Vec::new() };
    let mut void = store.ticket_list();
    void.retain(|ticket| {
        let answer = answers.iter().find(|it| it.0 == *ticket).and_then(|it| it.1);
        let shown = answer.or_else(|| store.shown_ticket(ticket.node));
        let has_ended = answer.is_some_and(|it| it.process != ticket.process)
            || store.notes.lock().dead.contains(&ticket.node)
            || needs_round && store.voters.is_gone(ticket.node);
        // Only a permit that outlasts a process shows that it took nothing before it ended.
        shown.is_some_and(|it| it.supersedes(ticket)) || has_ended && store.replica.may_serve()
    });
    if void.is_empty() {
        return Ok(());
    }
    leadership
        .edit(&|it| it.iter_mut().for_each(|it| it.ticket_list.retain(|it| !void.contains(it))))
        .await
}

/// Asks all holders for a promise, and extends the permit if all give one. Returns their answers.
///
/// The permit then lasts for 7 s from before the round began. A majority first confirms the leader,
/// and the leader applies the log up to that point. So a leader without a majority lets its permit
/// run out.
async fn round(leadership: &Leadership) -> Result<Vec<(Ticket, Option<Ticket>)>, Error> {
    let store = &leadership.store;
    let start = store.replica.clock.elapsed();
    leadership.confirm().await?;
    let attachment = store.permit().attachment().filter(|_| store.permit().was_granted());
    let Some(attachment) = attachment else { return Ok(Vec::new()) };
    let mut calls = Vec::new();
    for ticket in &attachment.ticket_list {
        calls.push(store.ask_for_promise(attachment.tenure, *ticket));
    }
    let answers = join_all(calls).await;
    let answers: Vec<_> = attachment.ticket_list.iter().copied().zip(answers).collect();
    let has_outage_promise = |(asked, answer): &(Ticket, Option<Ticket>)| {
        answer.is_some_and(|it| it.process == asked.process)
    };
    if answers.iter().all(has_outage_promise) && may_use_promises(leadership) {
        store.permit().extend(attachment.permit_id, start + PERMIT_TIME);
    }
    tracing::trace!(?answers, "asked for pledges");
    Ok(answers)
}
