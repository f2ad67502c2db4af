//! Transactions: several calls executed atomically, optionally guarded by watched keys.
//!
//! If any call fails to parse, none is sent.

use std::vec;

use bytes::Bytes;
use quorate_data::command::{Command, Operation, Reply, Request, Watched};

use super::argument::encode_args;
use super::call::ReplyDecoder;
use super::job::{Job, ready};
use super::{Args, Call, Db, Effect, Error, ErrorKind, Result, Value};
use crate::node::Node;

/// Consumes one reply per call and converts the replies to the typed result.
type Splitter<T> = Box<dyn FnOnce(&mut vec::IntoIter<Reply>) -> Result<T> + Send>;
/// The operations of a transaction, and the caller's words for each.
type Operations = (Vec<Operation>, Vec<Vec<Bytes>>);

/// The calls of a transaction: one [`Call`], or a tuple or a `Vec` of them. The results have the
/// same shape.
pub trait Calls {
    /// The combined results of the calls.
    type Output: Send + 'static;

    /// Appends the calls' operations. Fails if a call does not belong to `node`.
    #[doc(hidden)]
    fn join(self, node: &Node, operations: &mut Operations) -> Result<Splitter<Self::Output>>;
}

/// Keys that must stay unchanged for a transaction to take effect. Created by [`Db::watch`].
///
/// This corresponds to Redis' `WATCH`.
///
/// ```no_run
/// # async fn buy(db: quorate::Db) -> quorate::Result<bool> {
/// loop {
///     let watch = db.watch("gold").await?;
///     if db.get::<i64>("gold").await?.unwrap_or(0) < 50 {
///         return Ok(false);
///     }
///     let buy = (db.incr_by("gold", -50), db.sadd("items", "sword"));
///     if watch.transaction(buy).await?.is_some() {
///         return Ok(true);
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
#[must_use = "only its own transaction checks the keys"]
pub struct Watch {
    db: Db,
    watched: Vec<Watched>,
}

/// # Transactions
impl Db {
    /// Executes calls with no other command between them. Blocking calls do not wait.
    ///
    /// As in Redis, nothing is rolled back: if one command is refused, the others take effect, and
    /// the error has [`Effect::Applied`].
    ///
    /// ```no_run
    /// # async fn example(db: quorate::Db) -> quorate::Result<()> {
    /// let (matches, _) = db.transaction((db.incr("matches"), db.publish("news", "over"))).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn transaction<C: Calls>(&self, calls: C) -> Call<C::Output> {
        let plan = self.join(Vec::new(), calls).map(|(job, read)| {
            let read: ReplyDecoder<_> = Box::new(|reply| read(reply)?.ok_or_else(incomplete_reply));
            (job, read)
        });
        Call { node: self.node.clone(), plan }
    }

    /// Starts watching keys. Read them after this call, and not through [`Db::local`]. Costs one
    /// read.
    ///
    /// # Errors
    /// Fails if a key is too long or the cluster does not respond.
    pub async fn watch(&self, keys: impl Args) -> Result<Watch> {
        let keys = encode_args(&keys)?;
        let database = self.database;
        self.check_database()?;
        let words = encode_args(&("EXISTS", &keys))?;
        Command::check_keys(&words, self.node.key_max())?;
        ready(&self.node).await?;
        self.node.traffic().record_with(database, "watch", || keys.clone());
        let revision = self.node.watch(database, &keys).await;
        let revision = revision.map_err(|error| Error::from(error).with_effect(Effect::None))?;
        let watched = keys.into_iter().map(|key| Watched { database, key, revision }).collect();
        Ok(Watch { db: self.clone(), watched })
    }

    fn join<C: Calls>(
        &self,
        watched: Vec<Watched>,
        calls: C,
    ) -> Result<(Job, ReplyDecoder<Option<C::Output>>)> {
        let mut operations = Operations::default();
        let split = calls.join(&self.node, &mut operations)?;
        let (operations, words) = operations;
        let writes = operations.iter().any(|operation| operation.command.is_write());
        let effect = if writes { Effect::Applied } else { Effect::None };
        let read = Box::new(move |reply| {
            // Any other reply means that nothing ran: an error, or nil if a watched key changed.
            let Reply::Array(replies) = reply else {
                return Value::from_reply(reply).map(|_| None);
            };
            split(&mut replies.into_iter()).map(Some).map_err(|error| error.with_effect(effect))
        });
        let request = Request::Transaction { watched, operations };
        let consistency = self.consistency;
        Ok((Job { request, words, consistency }, read))
    }
}

impl Watch {
    /// Like [`Db::transaction`], but returns `None` and has no effect if a watched key has changed.
    pub fn transaction<C: Calls>(self, calls: C) -> Call<Option<C::Output>> {
        Call { plan: self.db.join(self.watched, calls), node: self.db.node }
    }
}

fn incomplete_reply() -> Error {
    Error::conversion("the reply of a transaction is incomplete").with_effect(Effect::Unknown)
}

impl<T: Send + 'static> Calls for Call<T> {
    type Output = T;

    fn join(self, node: &Node, operations: &mut Operations) -> Result<Splitter<T>> {
        let (job, read) = self.into_parts(node)?;
        let Request::One(operation) = job.request else {
            return Err(Error::new(ErrorKind::Invalid, "ERR transactions cannot be nested"));
        };
        operations.0.push(operation);
        operations.1.extend(job.words);
        Ok(Box::new(|replies| read(replies.next().ok_or_else(incomplete_reply)?)))
    }
}

impl<C: Calls> Calls for Vec<C> {
    type Output = Vec<C::Output>;

    fn join(self, node: &Node, operations: &mut Operations) -> Result<Splitter<Self::Output>> {
        let splitters = self.into_iter().map(|calls| calls.join(node, operations));
        let splitters = splitters.collect::<Result<Vec<_>>>()?;
        Ok(Box::new(|replies| splitters.into_iter().map(|split| split(replies)).collect()))
    }
}

macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first: Calls, $($rest: Calls),*> Calls for ($first, $($rest,)*) {
            type Output = ($first::Output, $($rest::Output,)*);

            #[expect(non_snake_case, reason = "each part is named after its type")]
            fn join(
                self,
                node: &Node,
                operations: &mut Operations,
            ) -> Result<Splitter<Self::Output>> {
                let ($first, $($rest,)*) = self;
                let $first = $first.join(node, operations)?;
                $(let $rest = $rest.join(node, operations)?;)*
                Ok(Box::new(|replies| Ok(($first(replies)?, $($rest(replies)?,)*))))
            }
        }
        tuples!($($rest)*);
    };
}

tuples!(A B C D E F G H I J K L);
