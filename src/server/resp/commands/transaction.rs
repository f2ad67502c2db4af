//! MULTI, EXEC, DISCARD, WATCH, UNWATCH.
//!
//! `admit.rs` queues the commands, and `resp/transaction.rs` splits the queue. All keyspace
//! commands of an EXEC run atomically, before the port's own commands. The replies are still in
//! queue order.

use std::vec::IntoIter;

use bytes::{Bytes, BytesMut};
use quorate_data::command::arguments::owned;
use quorate_data::command::{Reply, Request, Watched};
use quorate_net::pubsub::Draft;

use super::super::connection::Connection;
use super::super::transaction::{Slot, Transaction};
use super::super::{reply, restore};
use super::{MANY_ARGS, PortCommand, UNQUEUED};
use crate::node;
use crate::server::migration::RawCommand;

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::now("multi", UNQUEUED, multi),
    PortCommand::later("exec", UNQUEUED, |connection, _| Box::pin(exec(connection))),
    PortCommand::now("discard", UNQUEUED, discard),
    PortCommand::later("watch", UNQUEUED | MANY_ARGS, |connection, words| {
        Box::pin(watch(connection, words))
    }),
    PortCommand::now("unwatch", 0, unwatch),
];

const WATCHED_MAX: usize = 65_536;

fn multi(connection: &mut Connection, _: &[Bytes]) {
    if connection.transaction.is_some() {
        return connection.error("ERR MULTI calls can not be nested");
    }
    connection.transaction = Some(Transaction::default());
    connection.ok();
}

fn discard(connection: &mut Connection, _: &[Bytes]) {
    if connection.transaction.take().is_none() {
        return connection.error("ERR DISCARD without MULTI");
    }
    connection.watched.clear();
    connection.ok();
}

fn unwatch(connection: &mut Connection, _: &[Bytes]) {
    connection.watched.clear();
    connection.ok();
}

async fn watch(connection: &mut Connection, words: &[Bytes]) {
    if connection.transaction.is_some() {
        return connection.error("ERR WATCH inside MULTI is not allowed");
    }
    let keys = words.get(1..).unwrap_or_default();
    let count = connection.watched.len().saturating_add(keys.len());
    if count > WATCHED_MAX {
        return connection
            .error(&format!("ERR {count} watched keys exceed limit of {WATCHED_MAX}"));
    }
    let database = connection.database;
    let permit = connection.permit().await;
    let is_first = connection.watched.is_empty();
    if is_first && let Some((proxy, permit)) = connection.proxy.as_mut().zip(permit.as_ref()) {
        proxy.begin_watch(permit);
    }
    let revision = if let Some(redis) = connection.redis(permit.as_ref()) {
        // UNWATCH and DISCARD are not forwarded, so clear Redis' old watches first.
        let all = is_first.then(|| vec!["UNWATCH".into()]).into_iter().chain([words.to_vec()]);
        let all: Vec<_> = all.map(|words| RawCommand { database, words }).collect();
        match redis.execute(&all).await.pop() {
            Some(error) if error.starts_with(b"-") => return connection.out.add_bytes(error),
            _ => 0,
        }
    } else {
        match connection.shared.backend.watch(database, keys).await {
            Ok(revision) => revision,
            Err(error) => return connection.node_error(&error),
        }
    };
    for key in keys {
        connection.watched.push(Watched { database, key: owned(key), revision });
    }
    connection.ok();
}

/// Executes a transaction, and counts the receivers of the messages in it.
async fn execute(
    connection: &mut Connection,
    request: Request,
    commands: &[Vec<Bytes>],
    drafts: &[Draft],
) -> (Result<Reply, node::Error>, Vec<u64>) {
    let shared = std::sync::Arc::clone(&connection.shared);
    let backend = &shared.backend;
    let answer = async {
        let writes = &shared.pending_writes;
        let _pending = if request.is_write() {
            writes.begin(commands.iter().map(Vec::as_slice))
        } else {
            if let Some(write) = writes.before(commands.iter().map(Vec::as_slice)) {
                writes.wait_for(write).await;
            }
            None
        };
        connection.execute(vec![request]).await.pop().unwrap_or(Err(node::Error::Stopped))
    };
    if drafts.is_empty() {
        return (answer.await, Vec::new());
    }
    // Counted first, because a subscriber may leave as soon as it has the message.
    let (mut counts, answer) = futures_util::future::join(backend.receivers(drafts), answer).await;
    if matches!(answer, Ok(Reply::Array(_))) && counts.iter().any(|count| *count > 0) {
        // Each node answers this query only after it has delivered the messages.
        let after = backend.receivers(drafts).await;
        counts.iter_mut().zip(after).for_each(|(count, after)| *count = after.max(*count));
    }
    (answer, counts)
}

async fn exec(connection: &mut Connection) {
    try_exec(connection).await;
    while connection.transaction.is_some() {
        try_exec(connection).await;
    }
}

/// Runs EXEC once. If the user changed meanwhile, reopens the transaction without replying.
async fn try_exec(connection: &mut Connection) {
    let Some(transaction) = connection.transaction.take() else {
        return connection.error("ERR EXEC without MULTI");
    };
    let mut transaction = connection.recheck_transaction(transaction);
    let words = std::mem::take(&mut transaction.words);
    let watched = std::mem::take(&mut connection.watched);
    if transaction.is_refused() {
        return connection.error("EXECABORT Transaction discarded because of previous errors.");
    }
    let permit = connection.permit().await;
    let is_watched = !watched.is_empty();
    let bridged = connection.proxy.as_ref().zip(permit.as_ref());
    if is_watched && bridged.is_some_and(|(proxy, permit)| !proxy.is_watching(permit)) {
        return connection.reply().nil_array();
    }
    let drafts = match connection.redis(permit.as_ref()) {
        Some(_) => Vec::new(),
        None => transaction.log_messages(is_watched, &*connection.shared.backend),
    };
    let mut counts = Vec::new().into_iter();
    let (slots, request, verbatim) =
        transaction.split(watched.clone(), connection.database, &connection.binder);
    let mut replies = Vec::new().into_iter();
    let mut redis_replies = Vec::new().into_iter();
    if let Some(redis) = connection.redis(permit.as_ref()) {
        match Box::pin(redis.transact(&verbatim, is_watched)).await {
            Ok(items) => redis_replies = items.into_iter(),
            Err(reply) => return connection.out.add_bytes(reply),
        }
    } else if let Some(request) = request {
        let (answer, counted) = Box::pin(execute(connection, request, &words, &drafts)).await;
        counts = counted.into_iter();
        match answer {
            Ok(Reply::Array(items)) => replies = items.into_iter(),
            Ok(other) if connection.must_retry(&other) => {
                (connection.transaction, connection.watched) =
                    (Some(connection.requeue(words)), watched);
                return;
            }
            // A watched key has changed, or the transaction was refused whole.
            Ok(other) => {
                let size = other.size();
                connection.add_reply(other, size, 0).await;
                return;
            }
            Err(error) => return connection.node_error(&error),
        }
    }
    drop(permit);
    write_replies(connection, slots, replies, redis_replies, counts).await;
}

/// Writes EXEC's reply array, running each port command when its slot is reached.
async fn write_replies(
    connection: &mut Connection,
    slots: Vec<Slot>,
    mut replies: IntoIter<Reply>,
    mut redis_replies: IntoIter<BytesMut>,
    mut counts: IntoIter<u64>,
) {
    // Pushes are deferred until the driver has kept or suppressed the array.
    connection.reply().array(slots.len());
    connection.is_in_exec = true;
    let mut size = 0;
    for slot in slots {
        connection.budget.spend(1).await;
        match slot {
            Slot::Node | Slot::Restore(_) if let Some(reply) = redis_replies.next() => {
                connection.out.add_bytes(reply)
            }
            Slot::Node => {
                let reply = replies.next().unwrap_or(Reply::Nil);
                let reply_size = reply::size(&reply, &mut connection.budget).await;
                size = connection.add_reply(reply, reply_size, size).await;
            }
            Slot::Restore(error) => {
                let refusal = restore::refusal(&replies.next().unwrap_or(Reply::Nil), error);
                size = connection.add_reply(refusal, 0, size).await;
            }
            Slot::Count => match (replies.next(), counts.next().unwrap_or(0)) {
                (Some(Reply::Error(error)), _) => connection.error(&error.to_string()),
                (_, count) => connection.reply().unsigned(count),
            },
            Slot::Refused(error) => connection.error(&error.to_string()),
            Slot::Port(row, words) => size = connection.run(row, &words, size).await,
        }
    }
}
