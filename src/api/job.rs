//! Dispatches a parsed call as a write, a read, a blocking wait or a publish.
//!
//! This code is not generic, so it is compiled once. Invariant: no request is sent twice, or before
//! the node is ready.

use std::future::pending;

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_cluster::Receipt;
use quorate_data::command::reply::Message;
use quorate_data::command::{Command, Operation, PublishCommand, Reply, Request};
use quorate_net::pubsub::Kind;
use tokio::time::{sleep, timeout};

use super::{Error, ErrorKind, Result};
use crate::node::traffic::TimedBatch;
use crate::node::{self, Consistency, Interrupt, Node};

/// One command or transaction that is ready to be sent.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) request: Request,
    /// Ignored for writes.
    /// The caller's words for each operation of the request.
    pub(super) words: Vec<Vec<Bytes>>,
    pub(super) consistency: Consistency,
}

impl Job {
    /// Reports the job's commands to the node's monitors and counters.
    pub(super) fn add_to(&self, batch: &mut TimedBatch) {
        let databases = self.request.as_slice().iter().map(|it| it.database);
        let commands = databases.zip(self.words.iter().map(Vec::as_slice));
        match self.request {
            Request::One(_) => commands.for_each(|(database, words)| batch.add(database, words)),
            Request::Transaction { .. } => batch.add_transaction(commands),
        }
    }

    pub(super) const fn is_blocking(&self) -> bool {
        matches!(&self.request, Request::One(operation) if operation.command.is_blocking())
    }

    fn is_local(&self) -> bool {
        self.consistency == Consistency::Local && !self.request.is_write()
    }

    pub(super) fn can_be_batched(&self) -> bool {
        let is_message = matches!(&self.request, Request::One(it) if message_of(it).is_some());
        !(is_message || self.is_blocking() || self.is_local())
    }

    /// Runs the job. Returns its reply, with a receipt for a blocking pop.
    pub(super) async fn run(self, node: &Node) -> Result<(Reply, Option<Receipt>)> {
        ready(node).await?;
        let mut batch = node.traffic().begin();
        self.add_to(&mut batch);
        // The wait of a blocking command does not make it slow.
        let _timed = (!self.is_blocking()).then_some(batch);
        if self.is_local() && !self.is_blocking() {
            let mut replies = node.read(&[self.request], Consistency::Local).await?;
            return Ok((replies.pop().ok_or(node::Error::Stopped)?, None));
        }
        match self.request {
            Request::One(operation) if operation.command.is_blocking() => {
                wait(node, operation).await
            }
            Request::One(ref operation) if let Some(message) = message_of(operation) => {
                publish(node, message).map(|()| (Reply::Ok, None))
            }
            request @ (Request::One(_) | Request::Transaction { .. }) => {
                Ok((execute_one(node, request).await?, None))
            }
        }
    }
}

/// Waits up to the request timeout for the node to be ready.
pub(super) async fn ready(node: &Node) -> Result<()> {
    if node.ready().now_or_never().is_some() {
        return Ok(());
    }
    let time = node.config().consensus.request_timeout;
    timeout(time, node.ready()).await.map_err(|_| {
        let text =
            format!("TRYAGAIN this node is not ready after {time:?}; the call had no effect");
        Error::new(ErrorKind::Unavailable, text)
    })
}

/// Executes requests in order, and returns one result for each.
pub(super) async fn execute(node: &Node, requests: Vec<Request>) -> Vec<Result<Reply>> {
    let writes: Vec<bool> = requests.iter().map(Request::is_write).collect();
    let replies = node.execute(requests).await.into_iter().zip(writes);
    replies.map(|(reply, is_write)| reply.map_err(|error| request_error(error, is_write))).collect()
}

async fn execute_one(node: &Node, request: Request) -> Result<Reply> {
    execute(node, vec![request]).await.pop().ok_or(node::Error::Stopped)?
}

async fn wait(node: &Node, operation: Operation) -> Result<(Reply, Option<Receipt>)> {
    let time = operation.command.timeout();
    let is_write = operation.command.is_write();
    let interrupt = async move {
        match time {
            Some(time) => sleep(time).await,
            None => pending().await,
        }
        Interrupt::Timeout
    };
    node.wait_unconfirmed(operation, interrupt)
        .await
        .map_err(|error| request_error(error, is_write))
}

fn publish(node: &Node, message: &Message) -> Result<()> {
    let payload = message.payload.clone();
    let _count = node.pubsub().publish(Kind::Channel, &message.channel, payload, false)?;
    Ok(())
}

const fn message_of(operation: &Operation) -> Option<&Message> {
    let Command::Publish(PublishCommand::Send(message)) = &operation.command else { return None };
    Some(message)
}

/// Converts `error`. A read has no effect, even if it shared a log entry whose outcome is unknown.
fn request_error(error: node::Error, is_write: bool) -> Error {
    if error == node::Error::Unknown && !is_write { node::Error::TryAgain } else { error }.into()
}
