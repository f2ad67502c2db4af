//! SUBSCRIBE, PUBLISH, PUBSUB, QUORATE.REQUEST and related commands.
//!
//! Their counts cover the whole cluster. `drive.rs` writes the messages between replies. Invariant:
//! a message that arrived before an unsubscribe is written before its confirmation.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::super::connection::Connection;
use super::super::slots::Share;
use super::{MANY, Row, Run, SUBSCRIBER, help, word};
use crate::pubsub::Kind;

pub(super) const ROWS: &[Row] = &[
    Row::later("subscribe", SUBSCRIBER | MANY, |connection, words| {
        Box::pin(subscribe(connection, Kind::Channel, words))
    }),
    Row::later("psubscribe", SUBSCRIBER | MANY, |connection, words| {
        Box::pin(subscribe(connection, Kind::Pattern, words))
    }),
    Row::later("ssubscribe", SUBSCRIBER | MANY, |connection, words| {
        Box::pin(ssubscribe(connection, words))
    }),
    Row::later("unsubscribe", SUBSCRIBER | MANY, |connection, words| {
        Box::pin(unsubscribe(connection, Kind::Channel, words))
    }),
    Row::later("punsubscribe", SUBSCRIBER | MANY, |connection, words| {
        Box::pin(unsubscribe(connection, Kind::Pattern, words))
    }),
    Row::later("sunsubscribe", SUBSCRIBER | MANY, |connection, words| {
        Box::pin(unsubscribe(connection, Kind::Sharded, words))
    }),
    Row { name: "publish", rights: 0, run: Run::Publish(Kind::Channel) },
    Row { name: "spublish", rights: 0, run: Run::Publish(Kind::Sharded) },
    Row { name: "quorate.request", rights: 0, run: Run::Request },
    Row::later("pubsub|channels", 0, |connection, words| {
        channels(connection, Kind::Channel, words)
    }),
    Row::later("pubsub|shardchannels", 0, |connection, words| {
        channels(connection, Kind::Sharded, words)
    }),
    Row::later("pubsub|numsub", MANY, |connection, words| counts(connection, Kind::Channel, words)),
    Row::later("pubsub|shardnumsub", MANY, |connection, words| {
        counts(connection, Kind::Sharded, words)
    }),
    Row::later("pubsub|numpat", 0, |connection, _| Box::pin(patterns(connection))),
    Row::now("pubsub|help", 0, pubsub_help),
];

/// For how many channels the other nodes are asked at once.
const COUNTED: usize = 4_096;

/// The words of the confirmations.
const fn names(kind: Kind) -> (&'static str, &'static str) {
    match kind {
        Kind::Channel => ("subscribe", "unsubscribe"),
        Kind::Pattern => ("psubscribe", "punsubscribe"),
        Kind::Sharded => ("ssubscribe", "sunsubscribe"),
    }
}

/// Writes one confirmation.
fn confirm(connection: &mut Connection, what: &str, kind: Kind, name: Option<&[u8]>) {
    let count = connection.listening.shown(kind);
    let mut reply = connection.reply();
    reply.push(3);
    reply.bulk(what.as_bytes());
    match name {
        Some(name) => reply.bulk(name),
        None => reply.nil(),
    }
    reply.integer(i64::try_from(count).unwrap_or(i64::MAX));
}

async fn subscribe(connection: &mut Connection, kind: Kind, words: &[Bytes]) {
    let named = words.get(1..).unwrap_or_default();
    let shared = &connection.shared;
    let policy = connection.listening.choices.policy;
    let subscriber = connection.listening.open(&*shared.backend, shared.config.queue_limits());
    // All of them first, so that what has to be told to other nodes takes one round trip.
    let mut begun = Vec::with_capacity(named.len());
    for name in named {
        begun.push(subscriber.subscribe_with(kind, name, policy));
        connection.turn.spend(1).await;
    }
    for (name, begun) in named.iter().zip(begun) {
        match begun {
            Ok(subscription) => {
                let is_new = subscription.in_effect().await;
                *connection.listening.count(kind) += usize::from(is_new);
                confirm(connection, names(kind).0, kind, Some(name));
            }
            Err(error) => connection.error(&format!("ERR {error}")),
        }
        connection.turn.spend(1).await;
    }
}

/// Redis refuses it inside a transaction, and not the others.
async fn ssubscribe(connection: &mut Connection, words: &[Bytes]) {
    if connection.is_in_exec {
        return connection.error("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client");
    }
    subscribe(connection, Kind::Sharded, words).await;
}

async fn unsubscribe(connection: &mut Connection, kind: Kind, words: &[Bytes]) {
    let what = names(kind).1;
    let subscriber = connection.listening.subscriber.as_ref();
    let named = words.get(1..).unwrap_or_default();
    let all = match (named, subscriber) {
        ([], Some(subscriber)) => subscriber.subscriptions(kind),
        (named, _) => named.to_vec(),
    };
    if all.is_empty() {
        return confirm(connection, what, kind, None);
    }
    for name in all {
        if let Some(subscriber) = &connection.listening.subscriber
            && subscriber.unsubscribe(kind, &name)
        {
            let count = connection.listening.count(kind);
            *count = count.saturating_sub(1);
            push_before_confirmation(connection).await;
        }
        confirm(connection, what, kind, Some(&name));
        connection.turn.spend(1).await;
    }
}

/// Writes what came before an unsubscription. An overflow is noticed when the next message is asked for.
async fn push_before_confirmation(connection: &mut Connection) {
    let end = connection.push_all().await;
    if let Err(error) = end {
        tracing::debug!(%error, "resp: subscriber over while unsubscribing");
    }
}

/// Publishes and waits for the count: inside EXEC, where the next reply must follow.
pub(super) async fn publish(connection: &mut Connection, kind: Kind, words: &[Bytes]) {
    let [_, channel, payload, ..] = words else { return };
    match connection.shared.backend.publish(kind, channel, payload.clone()) {
        Ok(count) => {
            let count = count.await;
            connection.reply().integer(i64::try_from(count).unwrap_or(i64::MAX));
        }
        Err(error) => connection.error(&format!("ERR {error}")),
    }
}

fn channels<'a>(
    connection: &'a mut Connection,
    kind: Kind,
    words: &'a [Bytes],
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        if words.len() > 3 {
            let sub = String::from_utf8_lossy(word(words, 1)).into_owned();
            return connection.error(&format!(
                "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try PUBSUB HELP."
            ));
        }
        let mut found = connection.shared.backend.channels(kind, words.get(2).cloned()).await;
        if kind == Kind::Sharded {
            let share = Share::now(&connection.shared).await;
            found.retain(|name| share.has(name));
        }
        let size = found.iter().map(Bytes::len).fold(0, usize::saturating_add) as u64;
        let limit = connection.shared.config.output_max;
        if size > limit.as_u64() {
            let count = found.len();
            return connection.error(&format!(
                "ERR names of {count} channels take {size} bytes, which exceeds resp.output_max of {limit}"
            ));
        }
        connection.reply().array(found.len());
        for name in found {
            connection.reply().bulk(&name);
            connection.turn.spend(1).await;
        }
    })
}

fn counts<'a>(connection: &'a mut Connection, kind: Kind, words: &'a [Bytes]) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let asked = words.get(2..).unwrap_or_default();
        let mut counts = Vec::with_capacity(asked.len());
        for some in asked.chunks(COUNTED) {
            let backend = &connection.shared.backend;
            counts.extend(backend.subscriber_counts(kind, some.to_vec()).await);
        }
        // Clients of a Redis Cluster add up what all nodes reply.
        let share = Share::now(&connection.shared).await;
        connection.reply().array(asked.len().saturating_mul(2));
        for (at, name) in asked.iter().enumerate() {
            let count = counts.get(at).copied().filter(|_| share.has(name)).unwrap_or_default();
            let mut reply = connection.reply();
            reply.bulk(name);
            reply.integer(i64::try_from(count).unwrap_or(i64::MAX));
            connection.turn.spend(1).await;
        }
    })
}

async fn patterns(connection: &mut Connection) {
    let count = connection.shared.backend.pattern_count().await;
    let count = Share::now(&connection.shared).await.part(count);
    connection.reply().integer(i64::try_from(count).unwrap_or(i64::MAX));
}

fn pubsub_help(connection: &mut Connection, _: &[Bytes]) {
    help(
        connection,
        &[
            "PUBSUB <subcommand> [<arg> ...]. Subcommands are:",
            "CHANNELS [<pattern>], SHARDCHANNELS [<pattern>]",
            "    The channels with a subscriber anywhere in the cluster.",
            "NUMSUB [<channel> ...], SHARDNUMSUB [<channel> ...]",
            "    How many subscribers each has, patterns left out.",
            "NUMPAT",
            "    How many different patterns are subscribed to.",
        ],
    );
}
