//! Blocking reads of Redis streams (`XREAD` with `BLOCK`).
//!
//! Invariant: nothing enters the Raft log, so a wait costs the cluster no more than a read. Waiting
//! in the log, as a blocking pop does, would cost an entry for each reader and message. The price
//! is that a reader misses a stream entry that is removed before it reads again.

use quorate_cluster::{Consensus, StreamWait};
use quorate_data::command::{self, Command, Operation, Reply, Request, StreamCommand};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::queries::{Query, Source, hold_or_ask};
use super::reads::{CopyReader, Found};
use super::requests::Interrupt;
use crate::node::{Error, Node};

/// The first read of an `XREAD`. Also returns the command with each `$` replaced by an ID.
///
/// It never blocks: repeating a blocked `$` at another gateway would skip entries.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct ReadStreams {
    operation: Operation,
    wants_misses: bool,
}

impl ReadStreams {
    async fn read(&self, node: &Node, deadline: Instant) -> Result<(Operation, Found), Error> {
        let at = node.quorum().confirm(deadline).await?;
        let mut operation = self.operation.clone();
        node.consensus().fix_last_ids(&mut operation);
        let reader = node.0.copy.reader(self.wants_misses);
        let found = reader.read_confirmed(at, &[Request::One(operation.clone())], deadline).await?;
        Ok((operation, found))
    }
}

impl Query for ReadStreams {
    type Answer = (Operation, Found);

    async fn run(&self, node: &Node, deadline: Instant) -> Result<Self::Answer, Error> {
        let (operation, found) = self.read(node, deadline).await?;
        Ok((operation, found.fit_into_answer()))
    }
}

/// Blocks until an `XREAD` without `$` has a reply.
#[derive(Serialize, Deserialize)]
pub(in crate::node) struct AwaitEntries {
    operation: Operation,
    wants_misses: bool,
}

impl AwaitEntries {
    /// Returns `None` if there are no new entries.
    async fn try_read(&self, node: &Node) -> Option<Found> {
        let reader = node.0.copy.reader(self.wants_misses);
        let requests = [Request::One(self.operation.clone())];
        // The state that a node sees only advances, so the first confirmation still holds.
        let found = reader.read_after_write(&requests).await;
        let is_wrong_type = found.replies == [Reply::Error(command::Error::WrongType)];
        let is_empty = found.replies == [Reply::NilArray]
            || is_wrong_type && !reader.has_stream_entries(&requests[0]).await;
        (!is_empty).then_some(found)
    }

    async fn next_entries(&self, node: &Node, wait: &StreamWait) -> Result<Found, Error> {
        loop {
            if !node.consensus().is_light() {
                // A change of role ends this wait too.
                wait.grown().await;
            }
            let found = match hold_or_ask(node.consensus(), node.quorum(), self, None).await? {
                Source::Copy(_copy) => self.try_read(node).await,
                Source::Gateway(found) => Some(found),
            };
            if let Some(found) = found {
                return Ok(found);
            }
        }
    }
}

impl Query for AwaitEntries {
    type Answer = Found;

    async fn run(&self, node: &Node, _deadline: Instant) -> Result<Found, Error> {
        let wait = watch_streams(node.consensus(), &self.operation);
        loop {
            if let Some(found) = self.try_read(node).await {
                return Ok(found.fit_into_answer());
            }
            wait.grown().await;
        }
    }
}

/// Executes `XREAD`, waiting until a stream has new entries or `interrupt` resolves.
pub(in crate::node) async fn wait_for_entries(
    node: &Node,
    operation: Operation,
    interrupt: impl Future<Output = Interrupt> + Send,
) -> Result<Reply, Error> {
    // Register before the first read, so that no later entry is missed.
    let wait = watch_streams(node.consensus(), &operation);
    let wants_misses = node.notify_flags().has_misses();
    let first = ReadStreams { operation, wants_misses };
    let deadline = node.consensus().deadline();
    let (operation, found) =
        match hold_or_ask(node.consensus(), node.quorum(), &first, Some(deadline)).await? {
            Source::Copy(_copy) => first.read(node, deadline).await?,
            Source::Gateway(answer) => answer,
        };
    match found.announce_misses(&node.0.notifier).pop() {
        Some(Reply::NilArray) => {}
        reply => return reply.ok_or(Error::Stopped),
    }
    let query = AwaitEntries { operation, wants_misses };
    tokio::select! {
        biased;
        found = query.next_entries(node, &wait) => {
            found?.announce_misses(&node.0.notifier).pop().ok_or(Error::Stopped)
        }
        cause = interrupt => Ok(match cause {
            Interrupt::Timeout => Reply::NilArray,
            Interrupt::Error => {
                command::Error::text("UNBLOCKED client unblocked via CLIENT UNBLOCK").into()
            }
        }),
    }
}

fn watch_streams(consensus: &Consensus, operation: &Operation) -> StreamWait {
    let streams = if let Command::Stream(StreamCommand::Read { streams, .. }) = &operation.command {
        &streams[..]
    } else {
        &[]
    };
    let keys = streams.iter().map(|(key, _)| key.clone());
    consensus.wait_for_streams(operation.database, keys)
}

impl CopyReader<'_> {
    /// Returns `true` if any requested stream has new entries. Ignores keys of the wrong type.
    async fn has_stream_entries(&self, request: &Request) -> bool {
        let Request::One(Operation {
            database,
            command: Command::Stream(StreamCommand::Read { streams, .. }),
            ..
        }) = request
        else {
            return false;
        };
        let reads = streams.iter().map(|stream| {
            let read =
                StreamCommand::Read { streams: vec![stream.clone()], count: 1, timeout: None };
            Request::One(Operation::new(*database, Command::Stream(read)))
        });
        let replies = self.read_after_write(&reads.collect::<Vec<_>>()).await.replies;
        replies.iter().any(|reply| matches!(reply, Reply::Keyed(_)))
    }
}
