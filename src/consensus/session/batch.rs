//! The batches that this node sends to the leader, and the callers that wait for them.
//!
//! A caller is told that its requests had no effect only if they are in no log.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::lost_bindings::BoundItem;
use crate::command::{Reply, Request};
use crate::consensus::error::Error;
use crate::ids::SessionId;

pub(crate) type ReplySender = oneshot::Sender<Result<Vec<Reply>, Error>>;

/// Receives the reply to a blocking command.
pub(crate) type ReplyReceiver = oneshot::Receiver<Result<Vec<Reply>, Error>>;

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

    /// Removes expired shares and fails them with `TryAgain`. The batch must not be in any log.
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
                // The caller may have been cancelled.
                let _gone = done.send(Err(Error::TryAgain));
            }
        }
        (self.requests, self.shares) = (requests.into(), shares);
    }

    pub(crate) fn fail(&mut self, error: &Error) {
        for done in self.shares.iter_mut().filter_map(|share| share.done.take()) {
            // The caller may have been cancelled.
            let _gone = done.send(Err(error.clone()));
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct OutgoingBatch {
    pub(crate) session: SessionId,
    pub(crate) serial: u64,
    pub(crate) acknowledged: u64,
    pub(crate) requests: Arc<[Request]>,
}
