//! Keeps a node that returns after a split from restoring a value of its session that was deleted
//! on the winning side.
//!
//! The node still has the value, and would normally restore it in its new session. But the winner
//! remembers what the node's old session owned at its end. Invariant: that list judges only the
//! values that the winner is known to have had.

use std::collections::VecDeque;

use quorate_base::ids::{FormationId, SessionId};
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_data::keyspace::{Excerpt, TakenWhat};

use super::lost_bindings::BoundItem;

const FORMATIONS_MAX: usize = 4;

/// What a session owned when its node left for another branch.
#[derive(Debug)]
struct Owned {
    formation: FormationId,
    session: SessionId,
    /// The values by their fingerprints.
    values: OrdMap<u64, TakenWhat>,
}

#[derive(Debug, Default)]
pub(crate) struct Inheritance {
    left: VecDeque<Owned>,
    /// The part of `left` for the formation to which the node is returning.
    returning: Option<Owned>,
}

impl Inheritance {
    pub(super) fn branch_off(&mut self, formation: FormationId, excerpt: &Excerpt) {
        let Some((session, _)) = excerpt.session.as_ref().filter(|_| excerpt.bound_len() > 0)
        else {
            return;
        };
        let mut values = OrdMap::new();
        for (owner, all) in excerpt.bound() {
            values.extend(all.into_iter().map(|it| (it.fingerprint(owner.client), it.what)));
        }
        self.left.push_front(Owned { formation, session: *session, values });
        self.left.truncate(FORMATIONS_MAX);
    }

    pub(super) fn return_to(&mut self, formation: FormationId) {
        let at = self.left.iter().position(|it| it.formation == formation);
        self.returning = at.and_then(|at| self.left.remove(at));
    }

    /// Returns the session whose end must be looked up before the next restore.
    pub(super) fn session(&self) -> Option<SessionId> {
        self.returning.as_ref().map(|it| it.session)
    }

    /// Removes the `items` that the winner has had, and that are missing from its list in `proofs`.
    pub(super) fn drop_deleted(
        &mut self,
        items: &mut Vec<BoundItem>,
        proofs: &OrdMap<SessionId, OrdSet<u64>>,
    ) {
        let Some(owned) = self.returning.take() else { return };
        let Some(at_end) = proofs.get(&owned.session) else { return };
        items.retain(|(client, item)| {
            let fingerprint = item.fingerprint(*client);
            at_end.contains(&fingerprint) || owned.values.get(&fingerprint) != Some(&item.what)
        });
    }
}
