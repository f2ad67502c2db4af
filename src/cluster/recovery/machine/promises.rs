//! Keeps two nodes from restarting the same cluster. A node that wants to do so (a *founder*) needs
//! the promises of the others, and this file gives and records this node's.
//!
//! A promise appears in this node's later replies to probes. Without that, a second founder could
//! overlook the first and continue the same history again. Invariant: a node whose leader has a
//! quorum does not stop voting.

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_raft::replica::record::Record;

use super::{Action, EventContext, Machine};

const PROMISES_MAX: usize = 64;

impl Machine {
    /// Returns `true` if this node neither begins a formation, nor has let another do so.
    pub(crate) const fn is_unbound(&self) -> bool {
        self.promises.is_empty() && !self.is_founding()
    }

    /// Answers a founder that wants to continue `from` as `next`.
    pub(super) fn answer_founder(
        &mut self,
        context: &mut EventContext<'_>,
        founder: (NodeId, Placement),
        from: FormationId,
        next: FormationId,
    ) {
        // A founder promises nothing to a rival, so at most one of them can succeed.
        if self.is_founding() || !self.promise(context, founder, from, next) {
            context.actions.push(Action::Refuse("another node continues".to_owned()));
        }
    }

    /// Answers a survivor that wants to continue this node's formation as `next`.
    pub(super) fn answer_survivor(
        &mut self,
        context: &mut EventContext<'_>,
        (to, placement): (NodeId, Option<Placement>),
        next: FormationId,
        has_quorum: bool,
    ) {
        let facts = context.facts;
        let refusal = if has_quorum && facts.is_led {
            "this node has a leader".to_owned()
        } else if self.is_founding() {
            "this node continues".to_owned()
        } else if !next.follows(facts.formation()) {
            format!("{next} does not follow")
        } else if facts.is_durable && !next.succeeds(facts.formation()) {
            "this node has a data folder".to_owned()
        } else if let Err(holder) = self.stop_voting(context, to, next) {
            format!("promised to node {holder}")
        } else {
            if let Some(placement) = placement {
                self.record_promise(context, (to, placement), next);
            }
            return;
        };
        context.actions.push(Action::Refuse(refusal));
    }

    /// Allows `founder` to continue `from` as `next`. Returns `false` if this member is still bound
    /// by a promise to another node.
    pub(super) fn promise(
        &mut self,
        context: &mut EventContext<'_>,
        founder: (NodeId, Placement),
        from: FormationId,
        next: FormationId,
    ) -> bool {
        let facts = context.facts;
        // A member of the same branch stops voting, and drops its older state when `next` begins.
        let is_affected = facts.is_member && facts.formation().branch() == from.branch();
        if is_affected && !facts.has_leader() && self.stop_voting(context, founder.0, next).is_err()
        {
            return false;
        }
        self.record_promise(context, founder, next);
        true
    }

    /// Stops voting in favour of node `to`, or fails with the other node that has this promise.
    fn stop_voting(
        &mut self,
        context: &mut EventContext<'_>,
        to: NodeId,
        next: FormationId,
    ) -> Result<(), NodeId> {
        if let Some((holder, _)) = context.facts.promised.filter(|(holder, _)| *holder != to) {
            return Err(holder);
        }
        context.actions.push(Action::StopVoting { to, next });
        self.loss.has_promised = true;
        Ok(())
    }

    pub(super) fn record_promise(
        &mut self,
        context: &mut EventContext<'_>,
        to: (NodeId, Placement),
        next: FormationId,
    ) {
        let promise = Record::promise(self.node, to, next);
        // The position names the founder, so this keeps one promise per founder.
        self.promises.retain(|it| it.position != promise.position);
        self.promises.insert(0, promise);
        self.promises.truncate(PROMISES_MAX);
        context.actions.push(Action::RecordPromises(self.promises.clone()));
    }

    /// Withdraws this node's promise to itself, so that no other founder waits for it.
    pub(super) fn withdraw_own_promise(&mut self, context: &mut EventContext<'_>) {
        self.promises.retain(|it| it.position.holders.iter().all(|(to, _)| *to != self.node));
        context.actions.push(Action::RecordPromises(self.promises.clone()));
    }

    /// Forgets the promises to continue this node's own cluster, which has a leader again. Promises
    /// about unrelated clusters (other lineages) stay.
    pub(super) fn settle_promises(&mut self, context: &mut EventContext<'_>) {
        let lineage = context.facts.formation().lineage;
        let is_settled = |it: &mut Record| it.formation().lineage == lineage;
        // The locks prove a leader dead before its silence shows, so a founder may seem to have one.
        let is_free = context.facts.promised.is_none() && !self.is_founding();
        if is_free && self.promises.extract_if(.., is_settled).count() > 0 {
            context.actions.push(Action::RecordPromises(self.promises.clone()));
        }
    }
}
