//! A typed call that has not been sent yet.
//!
//! Invariant: an error reply is never converted to a value.
//!
//! A call is a value that is parsed from Redis' words. One set of methods therefore serves awaits,
//! transactions and tick loops, under the same limits as the Redis port. The price is some
//! allocations, and numbers that are printed and parsed again.

use std::fmt;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_cluster::Receipt;
use quorate_data::command::{Command, Operation, Reply, Request, ScriptCommand};

use super::job::Job;
use super::{Effect, Error, ErrorKind, FromValue, Result, Value};
use crate::node::{Consistency, Node};

pub(super) type ReplyDecoder<T> = Box<dyn FnOnce(Reply) -> Result<T> + Send>;

/// A [`Db`](super::Db) call that resolves to a `T`. It does nothing until it is awaited, added to a
/// [transaction](super::Db::transaction), or sent through a [`TickHandle`](super::TickHandle).
///
/// While the cluster has no leader, the node retries for `consensus.request_timeout` (10 s). A
/// retried write is applied at most once.
///
/// # Cancel safety
/// A dropped write may still take effect. A dropped blocking pop puts its element back.
#[must_use = "a call does nothing until it is awaited"]
pub struct Call<T> {
    pub(super) node: Node,
    pub(super) plan: Result<(Job, ReplyDecoder<T>)>,
}

impl<T: FromValue> Call<T> {
    pub(super) fn new(
        node: Node,
        parsed: Result<(Operation, Vec<Bytes>)>,
        consistency: Consistency,
    ) -> Self {
        let plan = parsed.map(|(operation, words)| {
            let (on_error, on_success) = effects(&operation.command);
            let decode: ReplyDecoder<T> = Box::new(move |reply| {
                let effect = if matches!(reply, Reply::Error(_)) { on_error } else { on_success };
                Value::from_reply(reply)
                    .and_then(T::from_value)
                    .map_err(|error| error.with_effect(effect))
            });
            (Job { request: Request::One(operation), words: vec![words], consistency }, decode)
        });
        Self { node, plan }
    }
}

impl<T: Send + 'static> Call<T> {
    /// Splits the call so that `node` can batch it. Fails if it was created on another node.
    pub(super) fn into_parts(self, node: &Node) -> Result<(Job, ReplyDecoder<T>)> {
        if self.node.id() != node.id() {
            let text =
                format!("ERR a call of node {} was given to node {}", self.node.id(), node.id());
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        self.plan
    }

    /// Maps the call's result with `f`.
    pub fn map<U>(self, f: impl FnOnce(T) -> U + Send + 'static) -> Call<U> {
        let plan = self.plan.map(|(job, decode)| {
            let decode: ReplyDecoder<U> = Box::new(|reply| decode(reply).map(f));
            (job, decode)
        });
        Call { node: self.node, plan }
    }

    /// Runs a blocking pop, and returns the element with a receipt. Other calls return no receipt.
    ///
    /// Confirm the receipt when the work is done. If it is dropped or the process dies first, the
    /// element is put back.
    ///
    /// # Errors
    /// Fails in the same cases as awaiting the call.
    pub async fn with_receipt(self) -> Result<(T, Option<Receipt>)> {
        let (job, decode) = self.plan?;
        let (reply, receipt) = job.run(&self.node).await?;
        match decode(reply) {
            Ok(value) => Ok((value, receipt)),
            Err(error) => {
                // Consume an undecodable element: if put back, it would fail every later worker
                // too.
                receipt.into_iter().for_each(Receipt::confirm);
                Err(error)
            }
        }
    }
}

impl<T: Send + 'static> IntoFuture for Call<T> {
    type Output = Result<T>;
    type IntoFuture = BoxFuture<'static, Result<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async {
            let (value, receipt) = self.with_receipt().await?;
            receipt.into_iter().for_each(Receipt::confirm);
            Ok(value)
        })
    }
}

impl<T> fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Call").field(&self.plan.as_ref().map(|(job, _)| &job.request)).finish()
    }
}

/// Returns a command's effect after an error reply, and after a successful one.
fn effects(command: &Command) -> (Effect, Effect) {
    if let Command::Script(ScriptCommand::Run(run)) = command {
        // A script's writes before an error are not rolled back.
        let if_it_writes = |effect| if run.is_read_only { Effect::None } else { effect };
        return (if_it_writes(Effect::Unknown), if_it_writes(Effect::Applied));
    }
    (Effect::None, if command.is_write() { Effect::Applied } else { Effect::None })
}
