//! Remembers which values the cluster deleted with each session that has ended, so that a node
//! which returns restores exactly those.
//!
//! A node that was cut off may have missed the end of its session, and the deletion of some of its
//! values before that. It asks for this list, and restores only what is on it. The lists are not
//! part of the state, so a node that has installed a snapshot fetches them from the leader.

use std::collections::VecDeque;
use std::ops::Bound;

use parking_lot::Mutex;
use quorate_base::ids::{NodeId, SessionId};
use quorate_base::ordered::OrdMap;
use serde::{Deserialize, Serialize};

/// How many fingerprints are remembered, at 8 bytes each.
const FINGERPRINTS_MAX: usize = 2 * 1024 * 1024;
/// What a session costs, in fingerprints.
const SESSION_COST: usize = 16;
/// How many fingerprints go into one answer, unless a single session has more.
const PAGE_LEN: usize = 16 * 1024;

/// An ended session. The node is part of it, because a recovery can reuse the session's id.
pub(crate) type SessionEndId = (SessionId, NodeId);

/// An ended session, and the fingerprints of the values that its end has removed.
pub(crate) type SessionEnd = (SessionEndId, Vec<u64>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum SessionEndQuery {
    Of(SessionEndId),
    /// The next page of all session ends. An empty page is the last.
    After(Option<SessionEndId>),
}

#[derive(Debug, Default)]
struct Inner {
    owned: OrdMap<SessionEndId, Vec<u64>>,
    /// The sessions in the order in which they are forgotten.
    order: VecDeque<SessionEndId>,
    cost: usize,
}

#[derive(Debug, Default)]
pub struct SessionEnds(Mutex<Inner>);

impl SessionEnds {
    pub(crate) fn remember(&self, (id, owned): SessionEnd) {
        let inner = &mut *self.0.lock();
        if inner.owned.contains_key(&id) {
            return;
        }
        inner.cost += owned.len() + SESSION_COST;
        inner.owned.insert(id, owned);
        inner.order.push_back(id);
        while let Some(oldest) = inner.order.pop_front_if(|_| inner.cost > FINGERPRINTS_MAX) {
            inner.cost -= inner.owned.remove(&oldest).map_or(0, |it| it.len() + SESSION_COST);
        }
    }

    pub fn answer(&self, query: SessionEndQuery) -> Vec<SessionEnd> {
        match query {
            SessionEndQuery::Of(id) => {
                Vec::from_iter(self.0.lock().owned.get(&id).map(|owned| (id, owned.clone())))
            }
            SessionEndQuery::After(id) => self.page(id),
        }
    }

    fn page(&self, after: Option<SessionEndId>) -> Vec<SessionEnd> {
        let inner = self.0.lock();
        let mut page = Vec::new();
        let mut cost = 0;
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        for (id, owned) in inner.owned.range((start, Bound::Unbounded)) {
            cost += owned.len() + SESSION_COST;
            if cost > PAGE_LEN && !page.is_empty() {
                break;
            }
            page.push((*id, owned.clone()));
        }
        page
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = Inner::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_hold_all_ends_but_the_oldest_above_the_limit() {
        let session_ends = SessionEnds::default();
        let id = |number| (SessionId(number), NodeId::from_random(1));
        for number in 1..=5 {
            session_ends.remember((id(number), vec![number; FINGERPRINTS_MAX / 4]));
        }
        let mut listed = Vec::new();
        while let [(id, _)] = &session_ends.page(listed.last().copied())[..] {
            listed.push(*id);
        }
        assert_eq!(listed, [3, 4, 5].map(id));
        assert!(session_ends.answer(SessionEndQuery::Of(id(2))).is_empty());
    }
}
