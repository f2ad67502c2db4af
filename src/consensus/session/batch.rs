//! The batches that this node sends to the leader, and the callers that wait for them.
//!
//! Decides which error a caller gets on a timeout. Invariant: a caller hears that its requests had
//! no effect only if they are in no log.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::lost_bindings::BoundItem;
use crate::command::{Reply, Request};
use crate::consensus::error::Error;
use crate::ids::SessionId;

/// Where the replies of one submission go.
pub(crate) type ReplySender = oneshot::Sender<Result<Vec<Reply>, Error>>;

/// Where the reply to a wait comes out.
pub(crate) type ReplyReceiver = oneshot::Receiver<Result<Vec<Reply>, Error>>;

/// Requests of one caller, with the place where their replies go.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) requests: Vec<Request>,
    pub(crate) bytes: usize,
    pub(crate) deadline: Instant,
    pub(crate) done: ReplySender,
}

/// One caller's share of a batch.
#[derive(Debug)]
pub(crate) struct CallerShare {
    pub(crate) count: usize,
    pub(crate) deadline: Instant,
    pub(crate) done: Option<ReplySender>,
}

/// One batch under way.
#[derive(Debug)]
pub(crate) struct PendingBatch {
    pub(crate) requests: Arc<[Request]>,
    pub(crate) shares: Vec<CallerShare>,
    /// Whether it was sent on the way to the leader that is open now.
    pub(crate) is_sent: bool,
    /// Whether it may stand in the log of a leader that an earlier way went to.
    pub(crate) may_be_logged: bool,
    /// What it puts back of a lost session, if it is a batch of this node's own, which no caller
    /// waits for.
    pub(crate) restores: Vec<BoundItem>,
}

impl PendingBatch {
    /// Tells whether it may stand in a log.
    pub(crate) const fn may_have_effect(&self) -> bool {
        self.is_sent || self.may_be_logged
    }

    /// Takes the shares out whose time is up, and tells their callers that they surely had no effect.
    pub(crate) fn remove_expired(&mut self, now: Instant) {
        let mut rest = &self.requests[..];
        let (mut requests, mut shares) = (Vec::new(), Vec::new());
        for share in std::mem::take(&mut self.shares) {
            let (head, tail) = rest.split_at(share.count.min(rest.len()));
            rest = tail;
            if share.deadline > now {
                requests.extend_from_slice(head);
                shares.push(share);
            } else if let Some(done) = share.done {
                // A caller that went away needs no answer.
                let _gone = done.send(Err(Error::TryAgain));
            }
        }
        (self.requests, self.shares) = (requests.into(), shares);
    }

    /// Tells all callers why they get no reply.
    pub(crate) fn fail(&mut self, error: &Error) {
        for done in self.shares.iter_mut().filter_map(|share| share.done.take()) {
            // A caller that went away needs no answer.
            let _gone = done.send(Err(error.clone()));
        }
    }
}

/// What is to be sent for a batch.
#[derive(Clone, Debug)]
pub(crate) struct OutgoingBatch {
    pub(crate) session: SessionId,
    pub(crate) serial: u64,
    pub(crate) acknowledged: u64,
    pub(crate) requests: Arc<[Request]>,
}
