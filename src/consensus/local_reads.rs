//! Answers reads from this node's state.
//!
//! Yields to other tasks while it builds a large reply. `keyspace` computes the reply, and
//! `requests/reads.rs` makes the read linearizable. Invariant: all replies of one call show the
//! same instant.

use std::ops::ControlFlow;

use bytes::Bytes;
use tokio::time::Instant;

use crate::command::{Operation, Reply, Request};
use crate::consensus::error::Error;
use crate::consensus::{Consensus, StreamWait};
use crate::keyspace::{Answer, ELEMENTS_MAX, KeyStats, Notification, Seen, too_many_elements};
use crate::time::Timestamp;

impl Consensus {
    /// Answers requests that do not write from this node's state as it is, all from one instant. Linearizable only behind
    /// [`Consensus::confirm_read`] or a write of the same caller, and only if nothing is overdue; see [`Consensus::look`].
    #[must_use]
    pub fn read(&self, at: Timestamp, requests: &[Request]) -> Vec<Reply> {
        let answers = self.look(at, requests, &mut Seen::default());
        answers.into_iter().map(Answer::reply).collect()
    }

    /// The same, with a notification of each key that a read looks for and does not find.
    #[must_use]
    pub fn read_with_misses(
        &self,
        at: Timestamp,
        requests: &[Request],
    ) -> (Vec<Reply>, Vec<Notification>) {
        let mut seen = Seen { misses: Some(Vec::new()), is_overdue: false };
        let answers = self.look(at, requests, &mut seen);
        (answers.into_iter().map(Answer::reply).collect(), seen.misses.unwrap_or_default())
    }

    /// Looks at this node's state for the answers, which are still to be [completed](Consensus::complete), and notes what it comes
    /// across. If a key was hidden that an entry under way may still keep, [`Consensus::pass`] and look again.
    #[must_use]
    pub fn look(&self, at: Timestamp, requests: &[Request], seen: &mut Seen) -> Vec<Answer> {
        self.shared.replica.state.read(at, requests, seen)
    }

    /// The hits and misses of this node's callers, and the keys that have expired here.
    pub(crate) fn key_stats(&self) -> KeyStats {
        *self.shared.replica.state.tally.lock()
    }

    /// Puts answers together that may have many elements, and lets other tasks run meanwhile.
    pub async fn complete(answers: Vec<Answer>) -> Vec<Reply> {
        complete(answers, ELEMENTS_MAX).await
    }

    /// Waits until an entry is applied here that is appended from now on: whatever was under way is decided then, and the
    /// replicated clock is at least what it was for a read that the same leader confirmed before.
    ///
    /// # Errors
    /// As for a write.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn pass(&self, deadline: Instant) -> Result<(), Error> {
        let no_op = Request::Transaction { watched: Vec::new(), operations: Vec::new() };
        self.submit_by(vec![no_op], deadline).await.map(drop)
    }

    /// Tells whether one of these keys is there though its time has passed at `at`.
    #[must_use]
    pub fn has_overdue(&self, at: Timestamp, database: u8, keys: &[Bytes]) -> bool {
        self.shared.replica.state.with(|keyspace| keyspace.has_overdue(at, database, keys))
    }

    /// Begins to wait until streams of a database have new entries in this node's state.
    pub fn wait_for_streams(&self, database: u8, keys: impl Iterator<Item = Bytes>) -> StreamWait {
        self.shared.replica.state.readers.wait(database, keys)
    }

    /// Puts the last ID of each stream in the place of `$` in a read.
    pub fn fix_last_ids(&self, operation: &mut Operation) {
        self.shared.replica.state.with(|keyspace| keyspace.fix_last_ids(operation));
    }

    /// Unix time by the wall clock of this machine or, where that is far from what most voters have, by theirs. Absolute deadlines
    /// follow it.
    pub async fn unix_time(&self) -> Timestamp {
        // A client that asks a leader sees a clock that was just set, and so do the deadlines that it makes of the reply.
        self.shared.requests.sync_unix_time().await;
        self.shared.replica.state.time.unix()
    }
}

#[cfg(test)]
impl Consensus {
    /// How many clients of the cluster wait, and how many have not confirmed what they took.
    pub(crate) fn wait_counts(&self) -> (usize, usize) {
        self.shared.replica.state.with(|keyspace| (keyspace.waiting(), keyspace.unconfirmed()))
    }
}

/// Completes answers one after the other. Those behind which the replies have more than so many elements are errors instead.
async fn complete(answers: Vec<Answer>, elements_max: usize) -> Vec<Reply> {
    let (mut replies, mut elements) = (Vec::with_capacity(answers.len()), 0_usize);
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
    use super::*;
    use crate::command::{Command, Operation};
    use crate::keyspace::{Keyspace, Limits};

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
