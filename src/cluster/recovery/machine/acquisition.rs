//! Prepares this node's acquisition of the lease in the object store, so that it can restart the
//! cluster, and reports whether writes may have been lost.
//!
//! `decision/store.rs` says when. The lease is in one object, the *head*. An acquisition is a
//! conditional write on the version that this node has watched, so it fails if the old holder has
//! renewed. The restarted cluster serves only after its first renewal.
//!
//! # The steps
//!
//! The node with the newest copy loads it, gathers promises from the nodes that have records, and
//! decides again. It then writes the head, on the condition that this is still the version of that
//! decision. If the reply is lost, it repeats the write until the version has changed, and has won
//! if the head then has its random number (`src/cluster/recovery/driver/lease.rs`).
//!
//! A replica that reads a head of a later tenure drops its permit, and gives no more outage
//! promises. It keeps its log until it meets the new formation, since the node that took the head
//! may have died. If it is stopped meanwhile, it waits for no election. A leader leaves its
//! formation at once, and the data that differs is saved in a file instead of being merged.

use std::time::Duration;

use quorate_base::ids::FormationId;
use quorate_base::time::timeouts;
use quorate_data::command::entry::Ticket;
use quorate_disk::object_store::Error;
use rand::Rng;

use super::decision::store::{Ruling, StoreView, decide_with_store, is_complete};
use super::decision::{Plan, Verdict, View, Wait};
use super::facts::Facts;
use super::founding::{Asker, Failure, Founding, Grounds, READ_INTERVAL};
use super::{Action, EventContext, Machine};
use crate::store::head::{Chain, Head, Hold};
use crate::store::remote::Found;

/// The epochs that an acquisition skips, so that no formation of the old tenure reaches the new
/// one.
///
/// The new formation stays on the same branch, and skips 1,000 epochs beyond the head's. So it
/// replaces the old formation, and a formation's epoch shows its tenure. For the same reason, a
/// formation that begins without an acquisition never builds on an epoch that is more than 500
/// ahead of its copy, such as one that was promised to a node that meant to take the head.
pub(super) const SKIPPED_EPOCHS: u64 = 1_000;

/// The read of the store's head that a decision rests on.
#[derive(Clone, Debug)]
pub(crate) struct StoreRead {
    pub(crate) address: String,
    /// `None` if the store has not answered.
    pub(crate) found: Option<Found>,
    pub(crate) unchanged_for: Duration,
    pub(crate) has_holder_ended: bool,
    /// The usable part of the store's copy.
    pub(crate) chain: Option<Chain>,
}

/// A write of `head` over `found`.
#[derive(Debug)]
pub(crate) struct Acquisition {
    pub(crate) address: String,
    /// The ticket with which this node has decided.
    pub(crate) ticket: Ticket,
    pub(crate) head: Head,
    pub(crate) found: Found,
}

impl StoreRead {
    /// Returns the head, unless it is retired.
    pub(crate) fn head(&self) -> Option<&Head> {
        self.found.as_ref()?.head().filter(|it| it.hold != Hold::Retired)
    }

    /// Returns the founding that takes the head, and continues as `plan` says.
    pub(crate) fn founding(self, asker: Asker, view: View, plan: Box<Plan>, draw: u64) -> Founding {
        let next = self.next_formation(plan.epoch, draw);
        let grounds = Grounds::Copies { view: Box::new(view), plan, lease: Some(Box::new(self)) };
        Founding::new(asker, grounds, next, Some("this node took the store's lease".to_owned()))
    }

    fn next_formation(&self, epoch: u64, draw: u64) -> FormationId {
        let last = self.head().map(|it| it.history.formation).unwrap_or_default();
        let epoch = epoch.max(last.epoch).saturating_add(SKIPPED_EPOCHS);
        FormationId { epoch, ..last }.recovered(draw)
    }

    /// Returns the write that takes the head for `next`, if this node can take it.
    ///
    /// All nodes in view get a ticket, so that they can go on if this one dies. The first renewal
    /// removes those tickets before the new formation serves.
    ///
    /// The new head keeps the chains. If the newest copy is on a node without a ticket, a node that
    /// has one takes the head just to give out tickets, which costs another 9 s.
    pub(super) fn acquisition(
        &self,
        view: &View,
        next: FormationId,
        nonce: u64,
    ) -> Option<Acquisition> {
        let base = self.head()?;
        let head = Head {
            sequence: base.sequence.saturating_add(1),
            nonce,
            tenure: next,
            history: base.history.for_formation(next),
            leader: None,
            hold: Hold::Held,
            acquisitions: base
                .acquisitions
                .saturating_add(u64::from(base.hold == Hold::Held || view.is_forced)),
            ticket_list: view.peers().filter_map(|it| it.report.ticket).collect(),
            is_unused: false,
            mark: None,
            ..base.clone()
        };
        let ticket = view.local.report.ticket?;
        Some(Acquisition {
            address: self.address.clone(),
            ticket,
            head,
            found: self.found.clone()?,
        })
    }
}

impl Machine {
    fn store_view<'a>(&self, facts: &Facts, store_read: &'a StoreRead) -> StoreView<'a> {
        let silence = || "it has not answered yet".to_owned();
        StoreView {
            address: &store_read.address,
            head: match &store_read.found {
                None => Err(facts.store.failure.clone().unwrap_or_else(silence)),
                Some(Found::Unreadable { .. }) => Err(Found::UNREADABLE.to_owned()),
                Some(Found::Lost) => Err(Found::LOST.to_owned()),
                Some(found) => Ok(found.head()),
            },
            copy: store_read.chain.as_ref().map(Chain::record),
            unchanged_for: store_read.unchanged_for,
            has_holder_ended: store_read.has_holder_ended,
            is_attached: facts.store.is_attached,
            has_outage_promise: facts.store.has_outage_promise,
            seeds: self.discovery.seeds.clone(),
            waiting: facts.store.waiting.clone(),
        }
    }

    /// Returns `true` if the lease ends this node's waits; see [`StoreView::governs`].
    pub(crate) fn governs(&self, facts: &Facts, store_read: &StoreRead, view: &View) -> bool {
        self.store_view(facts, store_read).governs(view)
    }

    pub(crate) fn rule(&self, facts: &Facts, store_read: &StoreRead, view: &View) -> Ruling {
        decide_with_store(view, &self.store_view(facts, store_read))
    }

    /// Takes the head to continue with `plan`, or without one only to share tickets.
    pub(super) fn acquire(
        &mut self,
        context: &mut EventContext<'_>,
        store_read: StoreRead,
        view: View,
        plan: Option<Box<Plan>>,
    ) {
        self.slow_path.set_verdict(context.now, &Verdict::Wait(Wait::Acquire));
        let is_settled = context.facts.is_member || self.discovery.is_settled;
        if !is_settled || context.facts.is_departing {
            return;
        }
        let draw = self.rng.next_u64();
        if let Some(plan) = plan {
            return self
                .begin_founding(context, store_read.founding(Asker::SlowPath, view, plan, draw));
        }
        match store_read.acquisition(&view, store_read.next_formation(0, draw), self.rng.next_u64())
        {
            Some(acquisition) => context.actions.push(Action::ShareTickets(Box::new(acquisition))),
            None => self.after_acquisition(context, Ok(false)),
        }
    }

    /// Schedules the next round of probes after [`Self::acquire`] has ended with `result`.
    pub(super) fn after_acquisition(
        &mut self,
        context: &EventContext<'_>,
        result: Result<bool, Failure>,
    ) {
        let backoff = match result {
            Ok(true) => Duration::ZERO,
            Ok(false) => self.backoff(500),
            Err(error) => {
                let (hint, pause) = match error {
                    Failure::Store(Error::Invalid(_)) => (
                        ". `quorate recover` continues from what is intact",
                        timeouts::CATCH_UP_TIMEOUT,
                    ),
                    Failure::Store(_) | Failure::Node(_) | Failure::Refused(_) => {
                        ("", READ_INTERVAL)
                    }
                };
                let address = context.facts.store.address.as_deref().unwrap_or_default();
                let text = format!("cannot continue from the store {address}: {error}{hint}");
                self.slow_path.set_verdict(context.now, &Verdict::Wait(Wait::Store(text)));
                pause
            }
        };
        self.slow_path.rest(context.now, backoff);
    }

    /// Says up to when the state is complete.
    ///
    /// An acquisition loses exactly the acknowledged writes that are neither in the chain nor in a
    /// copy that this node can reach; docs/fleet/persistence.md has the cases. The grant of a lock
    /// can be among them. Preventing that would put the store into the path of every grant, or
    /// refuse all grants after an acquisition for as long as the longest lock can last.
    pub(super) fn report_acquisition(&mut self, store_read: &StoreRead, view: &View, plan: &Plan) {
        let store = &store_read.address;
        let is_stored = store_read.chain.as_ref().is_some_and(|it| it.record() == plan.copy);
        let source = if is_stored { "the store's copy" } else { "a machine's copy" };
        let time = store_read.chain.as_ref().map(|it| it.complete_at.to_utc_text());
        let time = time.as_deref().unwrap_or("an unknown time");
        if store_read.head().is_some_and(|head| is_complete(view, head, &plan.copy)) {
            tracing::info!(
                store,
                stored_up_to = time,
                "took the store's lease, and continues from {source}, which is complete"
            );
        } else {
            // Unlike other rollbacks, this is what a store promises after a crash, so it is no error.
            let text = format!(
                "the fleet has taken the lease of the store {store}, and continues from {source}, which is complete up to {time}; later writes may be lost"
            );
            tracing::warn!("{text}");
            self.warning = Some(text);
        }
    }
}
