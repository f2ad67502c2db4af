//! The commands of a pipeline that go to the node together, and the slots for their replies.
//!
//! Keeps the node's replies, refusals and publish counts in order. Invariant: each request to the
//! node has one slot, in the same order.

use quorate_data::command::{Error, Operation, Request};
use quorate_net::pubsub::{self, Counts, Draft};

use super::recheck::RawRequest;
use crate::server::migration::RawCommand;

#[derive(Default)]
pub(super) struct CommandBatch {
    /// Messages to publish before the requests are executed.
    pub(super) drafts: Vec<Draft>,
    pub(super) requests: Vec<Request>,
    /// The raw form of each request, for rechecking if the user changes meanwhile.
    pub(super) admitted: Vec<RawRequest>,
    /// The requests as the client sent them; only kept if the node has a bridge.
    pub(super) verbatim: Vec<RawCommand>,
    pub(super) slots: Vec<ReplySlot>,
    /// The command name for the next slot; empty if the command was rejected.
    pub(super) command: &'static str,
    pub(super) bytes: usize,
    /// Number of requests that are in `BULK_READS`.
    bulk_reads: usize,
    expected_len: usize,
}

/// Commands whose replies grow with the size of a collection. String reads are not listed, because
/// their values are shared rather than copied.
const BULK_READS: [&str; 16] = [
    "hgetall",
    "hkeys",
    "hrandfield",
    "hscan",
    "hvals",
    "keys",
    "lrange",
    "scan",
    "sdiff",
    "sinter",
    "smembers",
    "sort",
    "sort_ro",
    "srandmember",
    "sscan",
    "sunion",
];

/// Adaptive limit on the bulk reads per batch, whose replies are all in memory at once.
#[derive(Debug)]
pub(super) struct BulkReadLimit {
    max: usize,
}

impl Default for BulkReadLimit {
    fn default() -> Self {
        Self { max: Self::INITIAL }
    }
}

impl BulkReadLimit {
    const INITIAL: usize = 8;
    /// A batch whose replies exceed this size resets the limit to one.
    const LARGE_BATCH_BYTES: usize = 1024 * 1024;

    /// Adjusts the limit to the total reply size of the last batch.
    pub(super) fn adjust(&mut self, size: usize) {
        self.max = if size > Self::LARGE_BATCH_BYTES {
            1
        } else {
            self.max.saturating_mul(2).min(1 << 16)
        };
    }
}

pub(super) struct ReplySlot {
    pub(super) source: ReplySource,
    /// Whether the client wants no reply.
    pub(super) is_silent: bool,
    pub(super) command: &'static str,
}

pub(super) enum ReplySource {
    /// The node's next reply.
    Node,
    /// An invalid `RESTORE`, whose error depends on the node's next reply; see `restore.rs`.
    Restore(Error),
    /// An error reply made without asking the node.
    Error(String),
    /// `+QUEUED`.
    Queued,
    /// The receiver count of the next published message.
    Published,
}

/// The receiver counts of a batch's messages, in order.
pub(super) struct ReceiverCounts {
    runs: std::vec::IntoIter<Result<Counts, pubsub::Error>>,
    ready: std::vec::IntoIter<u64>,
}

impl ReceiverCounts {
    pub(super) fn new(runs: Vec<Result<Counts, pubsub::Error>>) -> Self {
        Self { runs: runs.into_iter(), ready: Vec::new().into_iter() }
    }

    /// Waits until the counts of the next run have arrived or timed out.
    ///
    /// Cancel safety: safe.
    pub(super) async fn ready(&mut self) {
        if let [Ok(run), ..] = self.runs.as_mut_slice() {
            run.settle().await;
        }
    }

    /// Waits for the receiver count of the next message.
    pub(super) async fn next(&mut self) -> Result<u64, pubsub::Error> {
        loop {
            if let Some(count) = self.ready.next() {
                return Ok(count);
            }
            let run = self.runs.next().unwrap_or(Err(pubsub::Error::Closed))?;
            self.ready = run.wait_all().await.into_iter();
        }
    }
}

impl CommandBatch {
    /// Takes the contents. The next batch has the same `command`, and is probably as long.
    pub(super) fn take(&mut self) -> Self {
        let (command, expected_len) = (self.command, self.slots.len());
        std::mem::replace(self, Self { command, expected_len, ..Self::default() })
    }

    /// Allocates for the expected number of requests and an ACL guard, unless there are some already.
    pub(super) fn reserve_requests(&mut self) {
        if self.requests.is_empty() {
            self.requests.reserve_exact(self.expected_len + 1);
            self.admitted.reserve_exact(self.expected_len.max(1));
        }
    }

    pub(super) fn push(&mut self, source: ReplySource, is_silent: bool) {
        if self.slots.is_empty() {
            self.slots.reserve_exact(self.expected_len);
        }
        self.slots.push(ReplySlot { source, is_silent, command: self.command });
    }

    pub(super) fn push_operation(
        &mut self,
        name: &str,
        operation: Operation,
        bytes: usize,
        is_silent: bool,
    ) {
        self.bulk_reads = self.bulk_reads.saturating_add(usize::from(BULK_READS.contains(&name)));
        self.requests.push(Request::One(operation));
        self.bytes = self.bytes.saturating_add(bytes);
        self.push(ReplySource::Node, is_silent);
    }

    /// Adds the `EXISTS` probe that replaces an invalid `RESTORE`.
    pub(super) fn push_restore(
        &mut self,
        probe: Operation,
        error: Error,
        bytes: usize,
        is_silent: bool,
    ) {
        self.requests.push(Request::One(probe));
        self.bytes = self.bytes.saturating_add(bytes);
        self.push(ReplySource::Restore(error), is_silent);
    }

    pub(super) fn push_draft(&mut self, draft: Draft, is_silent: bool) {
        let size = draft.channel.len().saturating_add(draft.payload.len());
        self.bytes = self.bytes.saturating_add(size);
        if self.drafts.is_empty() {
            self.drafts.reserve_exact(self.expected_len);
        }
        self.drafts.push(draft);
        self.push(ReplySource::Published, is_silent);
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) const fn is_full(
        &self,
        requests_max: usize,
        bytes_max: usize,
        bulk_limit: &BulkReadLimit,
    ) -> bool {
        self.slots.len() >= requests_max
            || self.bytes >= bytes_max
            || self.bulk_reads >= bulk_limit.max
    }

    pub(super) const fn has_bulk_reads(&self) -> bool {
        self.bulk_reads > 0
    }
}
