//! The commands of a pipeline that go to the node together, and the slots for their replies.
//!
//! Keeps the node's replies, refusals and publish counts in order. Invariant: each request to the
//! node has one slot, in the same order.

use super::recheck::RawRequest;
use crate::bridge::RawCommand;
use crate::command::{Error, Operation, Request};
use crate::pubsub::{self, Counts, Draft};

/// What waits to be executed and answered.
#[derive(Default)]
pub(super) struct CommandBatch {
    /// What is published before the requests are executed.
    pub(super) drafts: Vec<Draft>,
    pub(super) requests: Vec<Request>,
    /// The words of each, for the case that the user changes on their way.
    pub(super) admitted: Vec<RawRequest>,
    /// The same as their client has sent them, if the node has a bridge.
    pub(super) verbatim: Vec<RawCommand>,
    pub(super) slots: Vec<ReplySlot>,
    /// The command whose slot comes next; empty for one that was rejected.
    pub(super) command: &'static str,
    /// How many bytes the requests have.
    bytes: usize,
    /// How many of the requests may have replies that are much larger than they are.
    bulk_reads: usize,
}

/// Commands whose replies are put together from the elements of collections. Values of strings are shared and cost nothing.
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

/// How many commands of a pipeline that gather elements are given to the node at once: their replies are in memory together. It
/// follows what the client asks for.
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
    /// As long as nothing is known of the client.
    const INITIAL: usize = 8;
    /// Replies of more than this together are many.
    const LARGE_BATCH_BYTES: usize = 1024 * 1024;

    /// Learns from the size of the replies to one batch.
    pub(super) fn adjust(&mut self, size: usize) {
        self.max = if size > Self::LARGE_BATCH_BYTES {
            1
        } else {
            self.max.saturating_mul(2).min(1 << 16)
        };
    }
}

/// The place of one reply.
pub(super) struct ReplySlot {
    pub(super) source: ReplySource,
    /// Whether the client wants no reply.
    pub(super) is_silent: bool,
    pub(super) command: &'static str,
}

/// Where a reply comes from.
pub(super) enum ReplySource {
    /// The next one of the node.
    Node,
    /// The same for a `RESTORE` with this mistake; see `restore.rs`.
    Restore(Error),
    /// An error that is known already.
    Error(String),
    /// `+QUEUED`.
    Queued,
    /// How many received the next one of what is published.
    Published,
}

/// What the messages of a batch came to, in their order.
pub(super) struct ReceiverCounts {
    runs: std::vec::IntoIter<Result<Counts, pubsub::Error>>,
    ready: std::vec::IntoIter<u64>,
}

impl ReceiverCounts {
    pub(super) fn new(runs: Vec<Result<Counts, pubsub::Error>>) -> Self {
        Self { runs: runs.into_iter(), ready: Vec::new().into_iter() }
    }

    /// Waits until it is known how many received the next message.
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
    pub(super) fn push(&mut self, source: ReplySource, is_silent: bool) {
        self.slots.push(ReplySlot { source, is_silent, command: self.command });
    }

    /// Adds a command for the node.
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

    /// Adds the question that stands for a `RESTORE` with a mistake.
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

    /// Adds a message to be published.
    pub(super) fn push_draft(&mut self, draft: Draft, is_silent: bool) {
        let size = draft.channel.len().saturating_add(draft.payload.len());
        self.bytes = self.bytes.saturating_add(size);
        self.drafts.push(draft);
        self.push(ReplySource::Published, is_silent);
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Tells whether it should be executed before more is added.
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

    /// Tells whether some of its replies are put together from elements.
    pub(super) const fn has_bulk_reads(&self) -> bool {
        self.bulk_reads > 0
    }
}
