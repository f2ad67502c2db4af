//! The batches that this node sends to the leader, and the callers that wait for them.
//!
//! A caller is told that its requests had no effect only if they are in no log.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_base::ids::SessionId;
use quorate_data::command::users::Caller;
use quorate_data::command::{ClusterCommand, Command, Operation, Reply, Request};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::lost_bindings::BoundItem;
use crate::error::Error;

pub(crate) type ReplySender = oneshot::Sender<Result<Vec<Reply>, Error>>;

/// Receives the reply to a blocking command.
pub(crate) type ReplyReceiver = oneshot::Receiver<Result<Vec<Reply>, Error>>;

/// Ties together submissions that a caller has in flight at once, and retries in order. When one
/// fails with its session, the later ones must not move on to the next session and overtake it.
#[derive(Clone, Debug, Default)]
pub struct Sequence(Arc<AtomicBool>);

impl Sequence {
    /// Makes the submissions that are in no log fail, as if their deadlines had passed.
    pub fn break_off(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    pub fn is_broken(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

#[derive(Debug)]
pub struct Submission {
    /// Grows with each submission of a caller. 0 for the node's own removal of withdrawn values.
    pub(crate) number: u64,
    pub(crate) requests: Vec<Request>,
    pub(crate) bytes: usize,
    pub(crate) deadline: Instant,
    pub(crate) sequence: Option<Sequence>,
    pub(crate) done: ReplySender,
}

impl Submission {
    /// Returns `true` if the requests must no longer be sent.
    pub(crate) fn is_void(&self, now: Instant) -> bool {
        self.deadline <= now || self.sequence.as_ref().is_some_and(Sequence::is_broken)
    }
}

/// One caller's share of a batch.
#[derive(Debug)]
pub(crate) struct CallerShare {
    /// The number of its submission.
    pub(crate) number: u64,
    pub(crate) count: usize,
    pub(crate) deadline: Instant,
    sequence: Option<Sequence>,
    pub(crate) done: Option<ReplySender>,
    /// The ACL user, if the caller's guard can be merged with those of its neighbours.
    pub(super) caller: Option<Caller>,
    /// Whether the guard was merged into an earlier one. `count` then excludes it.
    is_merged: bool,
}

impl CallerShare {
    /// Like [`Submission::is_void`].
    pub(super) fn is_void(&self, now: Instant) -> bool {
        self.deadline <= now || self.sequence.as_ref().is_some_and(Sequence::is_broken)
    }

    /// Sends the caller one reply for each of its requests. Returns `false` if it is gone.
    pub(crate) fn reply(&mut self, replies: &[Reply]) -> bool {
        let all = self.is_merged.then_some(Reply::Ok).into_iter().chain(replies.iter().cloned());
        self.done.take().is_some_and(|done| done.send(Ok(all.collect())).is_ok())
    }
}

/// Concatenates the requests of several callers. Neighbours with the same ACL user share one guard,
/// which halves the requests of clients that do not pipeline.
pub(crate) fn combine(submissions: Vec<Submission>) -> (Arc<[Request]>, Vec<CallerShare>) {
    let total: usize = submissions.iter().map(|it| it.requests.len()).sum();
    let mut all = Vec::new();
    let mut shares = Vec::<CallerShare>::with_capacity(submissions.len());
    let mut guard_at = 0;
    for Submission { number, requests, deadline, sequence, done, .. } in submissions {
        let caller = sole_caller(&requests).cloned();
        let start = all.len();
        let is_merged = caller.is_some() && shares.last().is_some_and(|last| last.caller == caller);
        if shares.is_empty() {
            all = requests;
            all.reserve_exact(total - all.len());
        } else {
            all.extend(requests.into_iter().skip(is_merged.into()));
        }
        match &caller {
            Some(caller) if is_merged => all[guard_at] = caller.guard(all.len() - guard_at - 1),
            Some(_) | None => guard_at = start,
        }
        shares.push(CallerShare {
            number,
            count: all.len() - start,
            deadline,
            sequence,
            done: Some(done),
            caller,
            is_merged,
        });
    }
    (all.into(), shares)
}

/// Returns the ACL user if one guard covers all of `requests`, and they cannot change the users.
fn sole_caller(requests: &[Request]) -> Option<&Caller> {
    let [Request::One(first), rest @ ..] = requests else { return None };
    let Command::Cluster(ClusterCommand::Guard { caller, count }) = &first.command else {
        return None;
    };
    let is_plain = |operation: &Operation| !matches!(operation.command, Command::Cluster(_));
    let are_plain = rest.iter().flat_map(Request::as_slice).all(is_plain);
    (are_plain && *count == rest.len() as u64).then_some(caller)
}

/// A batch that this node has not applied yet.
#[derive(Debug)]
pub(crate) struct PendingBatch {
    pub(crate) requests: Arc<[Request]>,
    pub(crate) shares: Vec<CallerShare>,
    /// Whether the batch was sent on the current leader stream.
    pub(crate) is_sent: bool,
    /// Whether an earlier send may have put the batch into a leader's log.
    pub(crate) may_be_logged: bool,
    /// The bound state that this batch restores. Empty for a batch from callers.
    pub(crate) restores: Vec<BoundItem>,
}

impl PendingBatch {
    pub(crate) const fn may_have_effect(&self) -> bool {
        self.is_sent || self.may_be_logged
    }

    /// Lists the callers' shares, each with its positions in `requests`.
    pub(super) fn parts(&self) -> impl Iterator<Item = (&CallerShare, Range<usize>)> {
        let mut end = 0;
        let all = self.shares.iter().map(move |share| {
            end += share.count;
            (share, end - share.count..end)
        });
        all.filter(|(share, _)| share.number > 0)
    }

    /// Returns `true` if the node has made this batch from what its session owned.
    pub(super) fn removes_withdrawn(&self) -> bool {
        self.shares.iter().any(|share| share.number == 0)
    }

    /// Removes void shares and fails them with `TryAgain`. The batch must not be in any log.
    pub(crate) fn remove_expired(&mut self, now: Instant) {
        debug_assert!(
            !self.may_have_effect(),
            "a batch that may be in a log must not fail as having no effect"
        );
        let mut rest = &self.requests[..];
        let mut requests = Vec::new();
        let mut shares = Vec::new();
        for mut share in std::mem::take(&mut self.shares) {
            let (head, tail) = rest.split_at(share.count.min(rest.len()));
            rest = tail;
            if !share.is_void(now) {
                // Each caller gets its own guard back, because a shared one may be removed.
                let has_guard = share.caller.is_some() && !share.is_merged;
                let start = requests.len();
                let own = head.iter().skip(has_guard.into());
                requests.extend(share.caller.as_ref().map(|caller| caller.guard(own.len())));
                requests.extend(own.cloned());
                (share.count, share.is_merged) = (requests.len() - start, false);
                shares.push(share);
            } else if let Some(done) = share.done {
                // The caller may have been cancelled.
                let _gone = done.send(Err(Error::TryAgain));
            }
        }
        (self.requests, self.shares) = (requests.into(), shares);
    }

    pub(crate) fn fail(&mut self, error: &Error) {
        self.shares.iter().filter_map(|it| it.sequence.as_ref()).for_each(Sequence::break_off);
        for done in self.shares.iter_mut().filter_map(|share| share.done.take()) {
            // The caller may have been cancelled.
            let _gone = done.send(Err(error.clone()));
        }
    }
}

/// A batch of writes sent to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForwardedBatch {
    pub session: SessionId,
    pub serial: u64,
    pub acknowledged: u64,
    pub requests: Arc<[Request]>,
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_data::command::users::{User, UsersChange};

    use super::*;

    #[test]
    fn neighbours_share_a_guard_unless_the_user_may_differ() {
        let [a, b] = ["a", "b"].map(|name| Caller::new(&name.into(), &User::default()));
        let write = || Request::Transaction { watched: Vec::new(), operations: Vec::new() };
        let delete = Request::from(UsersChange::Delete(vec!["b".into()]));
        let by = |caller: &Caller| vec![caller.guard(1), write()];
        let parts = [
            by(&a),
            by(&a),
            by(&a),
            vec![write()],
            by(&a),
            by(&b),
            vec![b.guard(1), delete],
            by(&b),
        ];
        let now = Instant::now();
        let submit = |(seconds, requests)| {
            let (done, replies) = oneshot::channel();
            (
                Submission {
                    number: 1,
                    requests,
                    bytes: 0,
                    deadline: now + Duration::from_secs(seconds),
                    sequence: None,
                    done,
                },
                replies,
            )
        };
        let (submissions, mut receivers): (_, Vec<_>) =
            (0..).zip(parts.clone()).map(submit).unzip();
        let (requests, mut shares) = combine(submissions);
        assert_eq!(requests[..4], [a.guard(3), write(), write(), write()]);
        assert_eq!(requests[4..], parts[3..].concat());
        assert!(shares[1].reply(&[Reply::Nil]));
        assert_eq!(receivers[1].try_recv().unwrap().unwrap(), [Reply::Ok, Reply::Nil]);

        let mut batch = PendingBatch {
            requests,
            shares,
            is_sent: false,
            may_be_logged: false,
            restores: Vec::new(),
        };
        batch.remove_expired(now);
        assert_eq!(batch.requests[..], parts[1..].concat());
        assert!(batch.shares.iter().map(|it| it.count).eq(parts[1..].iter().map(Vec::len)));
    }
}
