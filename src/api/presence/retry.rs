//! Decides which calls of the presence are repeated after a failed attempt.
//!
//! A call is repeated if it is idempotent or has had no effect, and if that keeps the order of the
//! calls. Invariants: no write is repeated after a later one has succeeded, and no read after a
//! later write may have.

use quorate_data::command::{Reply, Request};

use super::Error;
use super::budget::RetryBudget;
use super::request::ParsedRequest;
use crate::node;

/// Calls that were made together, and share their time budget.
#[derive(Debug)]
pub(super) struct Batch {
    calls: Vec<Call>,
    pub(super) budget: RetryBudget,
}

#[derive(Debug)]
struct Call {
    parsed: ParsedRequest,
    /// The result of the last attempt.
    answer: Result<Reply, Error>,
    /// Whether the call needs another attempt.
    is_open: bool,
    /// Whether it is a write that an attempt may have applied.
    is_uncertain: bool,
}

impl Batch {
    pub(super) fn new(calls: impl Iterator<Item = ParsedRequest>, budget: RetryBudget) -> Self {
        let open = |parsed| Call {
            parsed,
            answer: Err(Error::ShutDown),
            is_open: true,
            is_uncertain: false,
        };
        Self { calls: calls.map(open).collect(), budget }
    }

    pub(super) const fn len(&self) -> usize {
        self.calls.len()
    }

    /// Returns the requests of the next attempt.
    pub(super) fn requests(&self) -> impl Iterator<Item = Request> {
        self.calls.iter().filter(|call| call.is_open).map(|call| call.parsed.request.clone())
    }

    /// Returns `true` if no further attempt is needed or allowed.
    pub(super) fn is_finished(&self) -> bool {
        self.budget.is_exhausted() || !self.calls.iter().any(|call| call.is_open)
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.calls.iter().all(|call| call.answer.is_ok())
    }

    pub(super) fn into_answers(self) -> Vec<Result<Reply, Error>> {
        self.calls.into_iter().map(|call| call.answer).collect()
    }
}

/// Takes the replies to the requests of `batches`.
pub(super) fn record<'a>(
    batches: impl IntoIterator<Item = &'a mut Batch>,
    replies: Vec<Result<Reply, node::Error>>,
) {
    let mut replies = replies.into_iter();
    let mut earlier_error: Option<Error> = None;
    for Batch { calls, budget } in batches {
        for (call, reply) in calls.iter_mut().filter(|call| call.is_open).zip(&mut replies) {
            let is_write = call.parsed.request.is_write();
            (call.answer, call.is_open) = match (reply, &earlier_error) {
                // A read that follows a failed write may have run too early.
                (Ok(_), Some(error)) if !is_write => (Err(error.clone()), true),
                (Ok(reply), _) => (Ok(call.parsed.complete(reply)), false),
                (Err(error), _) => {
                    let is_unknown = error == node::Error::Unknown;
                    let is_open = has_no_effect(&error) || is_unknown && call.parsed.is_idempotent;
                    call.is_uncertain |= is_write && is_unknown;
                    let error = if call.is_uncertain { node::Error::Unknown } else { error };
                    let error = earlier_error.insert(Error::from_node(&error, budget.spent()));
                    (Err(error.clone()), is_open)
                }
            };
        }
    }
}

/// Gives up the calls of `batches` whose repeat would come after the effect of a later write.
pub(super) fn keep_order<'a>(batches: impl DoubleEndedIterator<Item = &'a mut Batch>) {
    let (mut has_succeeded, mut is_uncertain) = (false, false);
    for call in batches.flat_map(|batch| &mut batch.calls).rev() {
        let is_write = call.parsed.request.is_write();
        // An idempotent write does not depend on what the later one has left. That one is repeated
        // too, or its caller learns that it may have had no effect.
        let is_independent = is_write && call.parsed.is_idempotent;
        call.is_open &= !has_succeeded && (is_independent || !is_uncertain);
        has_succeeded |= is_write && call.answer.is_ok();
        is_uncertain |= call.is_uncertain;
    }
}

pub(super) const fn has_no_effect(error: &node::Error) -> bool {
    matches!(error, node::Error::TryAgain | node::Error::ClusterDown { .. })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::api::presence::Asked;
    use crate::node::Error::{Stopped, TryAgain, Unknown};

    #[test]
    fn a_repeat_never_passes_a_later_write() {
        for (first, second, replies, repeated) in [
            ("GET k", "SET k 2", [Err(Unknown), Err(Unknown)], [false, true]),
            ("GET k", "INCR k", [Err(TryAgain), Err(TryAgain)], [true, true]),
            ("SET k 1", "SET k 2", [Err(Unknown), Err(Unknown)], [true, true]),
            ("SET k 1", "SET k 2", [Err(Unknown), Ok(Reply::Ok)], [false, false]),
            ("SET k 1", "INCR k", [Err(Unknown), Err(Unknown)], [true, false]),
            ("INCR k", "SET k 2", [Err(TryAgain), Err(Unknown)], [false, true]),
            ("SET k 1", "GET k", [Err(Stopped), Err(Stopped)], [false, false]),
            ("INCR k", "GET k", [Err(TryAgain), Ok(Reply::Nil)], [true, true]),
        ] {
            let mut batches = [first, second].map(|text| {
                let call = Asked::one(text.split(' ').map(|word| word.to_owned().into()).collect());
                let parsed = ParsedRequest::new(&call, 0, 64, |_| false);
                Batch::new(parsed.into_iter(), RetryBudget::new(Duration::from_secs(1)))
            });
            record(&mut batches, replies.into());
            keep_order(batches.iter_mut());
            assert_eq!(batches.map(|it| !it.is_finished()), repeated, "{first}, {second}");
        }
    }
}
