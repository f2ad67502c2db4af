//! Answers read-only commands from this node's copy of the state.
//!
//! It lets other tasks run while it builds a large reply. `keyspace` computes the reply, and
//! `requests/reads.rs` makes the read linearizable. Invariant: all replies of one call show the
//! same instant.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_base::time::Timestamp;
use quorate_data::command::{Operation, Reply, Request};
use quorate_data::keyspace::follow::{Contents, FollowedKey};
use quorate_data::keyspace::{Answer, ELEMENTS_MAX, KeyStats, Seen, too_many_elements};
use quorate_raft::error::Error;
use tokio::time::Instant;

use crate::{ChangeQueue, Consensus, StreamWait};

/// The most elements that a direct read touches, which take about 20 µs.
const DIRECT_EFFORT_MAX: usize = 512;

impl Consensus {
    /// Answers read-only requests from one instant of this node's state.
    ///
    /// Linearizable only after [`Consensus::confirm_read`] or a write by the same caller, and only
    /// if no key is overdue; see [`Consensus::look`].
    #[must_use]
    pub fn read(&self, at: Timestamp, requests: &[Request]) -> Vec<Reply> {
        let answers = self.look(at, requests, &mut Seen::default());
        answers.into_iter().map(Answer::reply).collect()
    }

    /// Reads the local state, and returns answers to pass to [`Consensus::complete`].
    ///
    /// Records misses and overdue keys in `seen`. An entry in flight may still extend an overdue
    /// key, so in that case call [`Consensus::pass`] and read again.
    #[must_use]
    pub fn look(&self, at: Timestamp, requests: &[Request], seen: &mut Seen) -> Vec<Answer> {
        self.shared.replica.state.read(at, requests, seen)
    }

    /// Answers reads linearizably and without any wait, if they are small and this node has a lease.
    /// Otherwise returns `None`, as it does for an overdue key.
    #[must_use]
    pub fn try_read(&self, requests: &[Request]) -> Option<Vec<Reply>> {
        let at = self.shared.requests.try_confirm()?;
        let mut seen = Seen::default();
        let state = &self.shared.replica.state;
        let answers = state.try_read(at, requests, DIRECT_EFFORT_MAX, &mut seen)?;
        (!seen.is_overdue).then(|| answers.into_iter().map(Answer::reply).collect())
    }

    pub fn key_stats(&self) -> KeyStats {
        *self.shared.replica.state.tally.lock()
    }

    /// Turns answers into replies, yielding to other tasks while it builds large ones.
    pub async fn complete(answers: Vec<Answer>) -> Vec<Reply> {
        complete(answers, ELEMENTS_MAX).await
    }

    /// Appends an empty entry and waits until this node has applied it.
    ///
    /// Afterwards, every entry that was in flight is decided, and the replicated clock has reached
    /// the time of any read that the same leader confirmed earlier.
    ///
    /// # Errors
    /// As [`Consensus::submit`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn pass(&self, deadline: Instant) -> Result<(), Error> {
        let no_op = Request::Transaction { watched: Vec::new(), operations: Vec::new() };
        self.submit_by(vec![no_op], deadline).await.map(drop)
    }

    /// Asks the leader to send entries to this node promptly for a while, because another node
    /// waits until it has applied them.
    pub fn note_interest(&self) {
        self.shared.replica.state.interest.note();
    }

    /// Returns `true` if any of `keys` has expired by `at` but is not yet removed.
    #[must_use]
    pub fn has_overdue(&self, at: Timestamp, database: u8, keys: &[Bytes]) -> bool {
        self.shared.replica.state.with(|keyspace| keyspace.has_overdue(at, database, keys))
    }

    /// Registers a wait for new entries in the given streams of this node's state.
    pub fn wait_for_streams(&self, database: u8, keys: impl Iterator<Item = Bytes>) -> StreamWait {
        self.shared.replica.state.readers.wait(database, keys)
    }

    /// Returns the contents of `key` in this node's state, and a queue of its later changes.
    pub fn follow_key(&self, key: FollowedKey) -> (Contents, ChangeQueue) {
        let state = &self.shared.replica.state;
        state.with(|keyspace| state.key_followers.add(keyspace, key))
    }

    /// Returns `true` if `key` has a follower that reads from this node's state.
    pub fn is_followed(&self, key: &FollowedKey) -> bool {
        self.shared.replica.state.key_followers.contains(key)
    }

    /// Replaces each `$` in a stream read with the last ID of that stream.
    pub fn fix_last_ids(&self, operation: &mut Operation) {
        self.shared.replica.state.with(|keyspace| keyspace.fix_last_ids(operation));
    }

    /// Returns the Unix time used for absolute deadlines. This is the local wall clock, unless it
    /// is far from the clocks of most voters.
    pub async fn unix_time(&self) -> Timestamp {
        // On the leader, log a recent clock change first, so that deadlines which the client
        // derives from the reply use the same clock.
        self.shared.requests.sync_unix_time().await;
        self.shared.replica.state.time.unix()
    }
}

#[cfg(feature = "testing")]
impl Consensus {
    /// Returns the numbers of blocked clients and of unconfirmed pops in the cluster.
    pub fn wait_counts(&self) -> (usize, usize) {
        self.shared.replica.state.with(|keyspace| (keyspace.waiting(), keyspace.unconfirmed()))
    }
}

/// Builds the replies in order. A reply that takes the total over `elements_max` becomes an error.
async fn complete(answers: Vec<Answer>, elements_max: usize) -> Vec<Reply> {
    let mut replies = Vec::with_capacity(answers.len());
    let mut elements = 0_usize;
    for mut answer in answers {
        let reply = loop {
            let so_far = answer.elements();
            if elements.saturating_add(so_far) > elements_max {
                break too_many_elements();
            }
            match answer.go_on() {
                ControlFlow::Break(reply) => {
                    elements = elements.saturating_add(so_far);
                    break reply;
                }
                ControlFlow::Continue(rest) => answer = rest,
            }
            tokio::task::yield_now().await;
        };
        replies.push(reply);
    }
    replies
}

#[cfg(test)]
mod tests {
    use quorate_data::command::{Command, Operation};
    use quorate_data::keyspace::{Keyspace, Limits};

    use super::*;

    #[tokio::test]
    async fn replies_of_one_read_share_an_element_limit() {
        let operation = |line: &str| {
            let words: Vec<_> = line.split(' ').map(|word| word.to_owned().into()).collect();
            Operation::new(0, Command::parse(&words).unwrap())
        };
        let mut keyspace = Keyspace::new(Limits::default());
        let elements: Vec<_> = (0..3000).map(|number| number.to_string()).collect();
        let push = operation(&format!("RPUSH l {}", elements.join(" ")));
        keyspace.apply_request(Timestamp::ZERO, &Request::One(push));
        let one = Request::One(operation("LRANGE l 0 -1"));
        let operations = vec![operation("LRANGE l 0 -1"); 3];
        let three = Request::Transaction { watched: Vec::new(), operations };
        let ask = async |requests: &[&Request], elements_max| {
            let answer = |request: &&Request| {
                keyspace.answer(Timestamp::ZERO, request, &mut Seen::default())
            };
            let replies = complete(requests.iter().map(answer).collect(), elements_max).await;
            replies.iter().map(|reply| *reply != too_many_elements()).collect::<Vec<_>>()
        };
        assert_eq!(ask(&[&one, &one, &one], 10_000).await, [true; 3]);
        assert_eq!(ask(&[&one, &one, &one], 5_000).await, [true, false, false]);
        assert_eq!(ask(&[&three], 10_000).await, [true]);
        assert_eq!(ask(&[&three, &one], 5_000).await, [false, true]);
    }
}
