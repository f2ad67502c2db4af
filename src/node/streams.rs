//! Blocking stream reads (`XREAD` with `BLOCK`).
//!
//! Invariant: nothing enters the log, so a wait costs the cluster no more than a read.

use std::pin::pin;

use super::requests::Interrupt;
use super::{Error, Node};
use crate::command::{self, Command, Operation, Reply, Request, StreamCommand};

impl Node {
    /// Executes `XREAD`, waiting until a stream has new entries or `interrupt` resolves.
    pub(super) async fn wait_for_entries(
        &self,
        mut operation: Operation,
        interrupt: impl Future<Output = Interrupt> + Send,
    ) -> Result<Reply, Error> {
        let streams =
            if let Command::Stream(StreamCommand::Read { streams, .. }) = &operation.command {
                &streams[..]
            } else {
                &[]
            };
        let keys = streams.iter().map(|(key, _)| key.clone());
        // Register before the first read, so that no later entry is missed.
        let wait = self.consensus().wait_for_streams(operation.database, keys);
        let deadline = self.consensus().deadline();
        let at = self.confirm(deadline).await?;
        self.consensus().fix_last_ids(&mut operation);
        let requests = [Request::One(operation)];
        let mut replies = self.read_confirmed(at, &requests, deadline).await?;
        let mut interrupt = pin!(interrupt);
        loop {
            match replies.pop() {
                Some(Reply::NilArray) => {}
                reply => return reply.ok_or(Error::Stopped),
            }
            tokio::select! {
                biased;
                () = wait.grown() => {}
                cause = &mut interrupt => return Ok(match cause {
                    Interrupt::Timeout => Reply::NilArray,
                    Interrupt::Error => command::Error::text(
                        "UNBLOCKED client unblocked via CLIENT UNBLOCK",
                    )
                    .into(),
                }),
            }
            // The local state only advances, so the first confirmation still holds.
            replies = self.read_after_write(&requests).await;
            let is_wrong_type = replies == [Reply::Error(command::Error::WrongType)];
            if is_wrong_type && !self.has_stream_entries(&requests[0]).await {
                replies = vec![Reply::NilArray];
            }
        }
    }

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
        let replies = self.read_after_write(&reads.collect::<Vec<_>>()).await;
        replies.iter().any(|reply| matches!(reply, Reply::Keyed(_)))
    }
}
