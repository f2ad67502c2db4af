//! Collects the peers' answers to queries. The caller handles timeouts.
//!
//! Invariant: every query ends exactly once, when the last peer has answered or is lost, or when
//! the caller gives up.

use std::collections::BTreeSet;

use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::sync::oneshot;

/// The queries in flight. `A` accumulates the answers to one query.
#[derive(Debug)]
pub(crate) struct Collector<A> {
    last_id: u64,
    queries: OrdMap<u64, Query<A>>,
}

#[derive(Debug)]
struct Query<A> {
    sum: A,
    /// Whether no peer has been skipped or lost so far.
    is_complete: bool,
    remaining: BTreeSet<NodeId>,
    done: oneshot::Sender<Aggregate<A>>,
}

/// The accumulated answers to a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Aggregate<A> {
    pub(crate) sum: A,
    /// Whether every peer has answered. If not, `sum` may be too low.
    pub(crate) is_complete: bool,
}

impl<A> Default for Collector<A> {
    fn default() -> Self {
        Self { last_id: 0, queries: OrdMap::new() }
    }
}

impl<A> Collector<A> {
    /// Returns a fresh nonzero id.
    pub(crate) const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Registers query `id`. The receiver yields `initial` plus the answers once `peers` are done.
    pub(crate) fn begin(
        &mut self,
        id: u64,
        initial: Aggregate<A>,
        peers: BTreeSet<NodeId>,
    ) -> oneshot::Receiver<Aggregate<A>> {
        let (done, receiver) = oneshot::channel();
        let Aggregate { sum, is_complete } = initial;
        self.queries.insert(id, Query { sum, is_complete, remaining: peers, done });
        self.finish_if_done(id);
        receiver
    }

    /// Adds one chunk of a peer's answer. Unexpected answers are ignored.
    pub(crate) fn add_answer(
        &mut self,
        id: u64,
        peer: NodeId,
        is_last: bool,
        add: impl FnOnce(&mut A),
    ) {
        self.add_with(id, peer, |sum| {
            add(sum);
            is_last
        });
    }

    /// Like [`Self::add_answer`], but `add` returns whether the chunk was the last.
    pub(crate) fn add_with(&mut self, id: u64, peer: NodeId, add: impl FnOnce(&mut A) -> bool) {
        let Some(query) = self.queries.get_mut(&id) else { return };
        if query.remaining.contains(&peer) && add(&mut query.sum) {
            query.remaining.remove(&peer);
            self.finish_if_done(id);
        }
    }

    /// Stops waiting for `peer` and marks the affected queries as incomplete.
    pub(crate) fn remove_peer(&mut self, peer: NodeId) {
        let ids: Vec<u64> = self.queries.keys().copied().collect();
        for id in ids {
            if let Some(query) = self.queries.get_mut(&id)
                && query.remaining.remove(&peer)
            {
                query.is_complete = false;
                self.finish_if_done(id);
            }
        }
    }

    /// Cancels a pending query and returns its partial result and the peers that did not answer.
    pub(crate) fn give_up(&mut self, id: u64) -> Option<(A, BTreeSet<NodeId>)> {
        self.queries.remove(&id).map(|query| (query.sum, query.remaining))
    }

    pub(crate) fn len(&self) -> usize {
        self.queries.len()
    }

    fn finish_if_done(&mut self, id: u64) {
        if self.queries.get(&id).is_some_and(|query| query.remaining.is_empty())
            && let Some(query) = self.queries.remove(&id)
        {
            // The caller may have been cancelled.
            let _cancelled =
                query.done.send(Aggregate { sum: query.sum, is_complete: query.is_complete });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().map(|id| NodeId::from_random(*id)).collect()
    }

    fn node(id: u64) -> NodeId {
        NodeId::from_random(id)
    }

    const fn complete(sum: u64) -> Aggregate<u64> {
        Aggregate { sum, is_complete: true }
    }

    #[test]
    fn last_answer_ends_the_question() {
        let mut collector = Collector::<u64>::default();
        let id = collector.next_id();
        let mut sum = collector.begin(id, complete(1), peers(&[1, 2]));
        collector.add_answer(id, node(1), true, |sum| *sum += 10);
        collector.add_answer(id, node(1), true, |sum| *sum += 10);
        collector.add_answer(id, node(3), true, |sum| *sum += 100);
        assert!(sum.try_recv().is_err());
        collector.add_answer(id, node(2), false, |sum| *sum += 10);
        collector.add_answer(id, node(2), true, |sum| *sum += 10);
        assert_eq!(sum.try_recv(), Ok(complete(31)));
        assert_eq!(collector.len(), 0);
        let initial = Aggregate { sum: 5, is_complete: false };
        assert_eq!(collector.begin(collector.last_id, initial, peers(&[])).try_recv(), Ok(initial));
    }

    #[test]
    fn lost_peer_is_not_waited_for() {
        let mut collector = Collector::<u64>::default();
        let one = collector.next_id();
        let other = collector.next_id();
        let mut first = collector.begin(one, complete(0), peers(&[1]));
        let mut second = collector.begin(other, complete(0), peers(&[1, 2]));
        collector.remove_peer(node(1));
        assert_eq!(first.try_recv(), Ok(Aggregate { sum: 0, is_complete: false }));
        assert!(second.try_recv().is_err());
        collector.add_answer(other, node(2), false, |sum| *sum += 7);
        assert_eq!(collector.give_up(other), Some((7, peers(&[2]))));
        assert_eq!(collector.give_up(other), None);
    }
}
