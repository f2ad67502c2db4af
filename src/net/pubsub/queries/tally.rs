//! Sums the number of subscriptions that each message of a *run* (consecutive messages to one
//! channel) has reached.
//!
//! The messages of a run share one id, and a peer answers them in order. Invariant: a peer adds to
//! each message's count at most once.

use std::ops::Range;

use quorate_base::ids::NodeId;

/// The counts of one run so far, and the answers still expected from each peer.
#[derive(Debug)]
pub(crate) struct Tally {
    pub(crate) sums: Vec<u64>,
    /// The indices of `sums` that each peer has yet to answer, sorted by peer.
    pub(crate) pending: Vec<(NodeId, Range<usize>)>,
    /// A peer that has reported a subscriber.
    pub(crate) receiver: Option<NodeId>,
}

impl Tally {
    /// Adds a peer's next answers. Returns `true` if it has answered everything.
    pub(crate) fn add(&mut self, peer: NodeId, counts: impl Iterator<Item = u64>) -> bool {
        let position = self.pending.binary_search_by_key(&peer, |(id, _)| *id);
        let Some((_, pending)) = position.ok().and_then(|at| self.pending.get_mut(at)) else {
            return true;
        };
        for (count, index) in counts.zip(&mut *pending) {
            if count > 0 {
                self.receiver = Some(peer);
            }
            if let Some(sum) = self.sums.get_mut(index) {
                *sum = sum.saturating_add(count);
            }
        }
        pending.start == pending.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_answers_in_pieces_and_only_what_it_was_sent() {
        let [one, other] = [1, 2].map(NodeId::from_random);
        let mut tally =
            Tally { sums: vec![1; 3], pending: vec![(one, 0..3), (other, 0..1)], receiver: None };
        assert!(!tally.add(one, [10, 20].into_iter()));
        assert!(tally.add(other, [100, 200].into_iter()));
        assert!(tally.add(one, [u64::MAX, 40].into_iter()));
        assert_eq!(tally.sums, [111, 21, u64::MAX]);
    }
}
