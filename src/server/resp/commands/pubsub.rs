//! SUBSCRIBE, PUBLISH, PUBSUB, QUORATE.REQUEST and related commands.
//!
//! Counts are cluster-wide. `driver.rs` writes messages between replies. Invariant: a message that
//! arrived before an unsubscribe is written before the confirmation.

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_net::pubsub::{Kind, Subscription};

use super::super::connection::Connection;
use super::super::slots::SlotShare;
use super::super::subscriptions::Unconfirmed;
use super::{Handler, MANY_ARGS, PortCommand, SUBSCRIBER, help, word};

pub(super) const ROWS: &[PortCommand] = &[
    PortCommand::later("subscribe", SUBSCRIBER | MANY_ARGS, |connection, words| {
        Box::pin(subscribe(connection, Kind::Channel, words))
    }),
    PortCommand::later("psubscribe", SUBSCRIBER | MANY_ARGS, |connection, words| {
        Box::pin(subscribe(connection, Kind::Pattern, words))
    }),
    PortCommand::later("ssubscribe", SUBSCRIBER | MANY_ARGS, |connection, words| {
        Box::pin(ssubscribe(connection, words))
    }),
    PortCommand::later("unsubscribe", SUBSCRIBER | MANY_ARGS, |connection, words| {
        Box::pin(unsubscribe(connection, Kind::Channel, words))
    }),
    PortCommand::later("punsubscribe", SUBSCRIBER | MANY_ARGS, |connection, words| {
        Box::pin(unsubscribe(connection, Kind::Pattern, words))
    }),
    PortCommand::later("sunsubscribe", SUBSCRIBER | MANY_ARGS, |connection, words| {
        Box::pin(unsubscribe(connection, Kind::Sharded, words))
    }),
    PortCommand { name: "publish", flags: 0, run: Handler::Publish(Kind::Channel) },
    PortCommand { name: "spublish", flags: 0, run: Handler::Publish(Kind::Sharded) },
    PortCommand { name: "quorate.request", flags: 0, run: Handler::Request },
    PortCommand::later("pubsub|channels", 0, |connection, words| {
        Box::pin(channels(connection, Kind::Channel, words))
    }),
    PortCommand::later("pubsub|shardchannels", 0, |connection, words| {
        Box::pin(channels(connection, Kind::Sharded, words))
    }),
    PortCommand::later("pubsub|numsub", MANY_ARGS, |connection, words| {
        Box::pin(counts(connection, Kind::Channel, words))
    }),
    PortCommand::later("pubsub|shardnumsub", MANY_ARGS, |connection, words| {
        Box::pin(counts(connection, Kind::Sharded, words))
    }),
    PortCommand::later("pubsub|numpat", 0, |connection, _| Box::pin(patterns(connection))),
    PortCommand::now("pubsub|help", 0, pubsub_help),
];

/// Channels per NUMSUB query to the other nodes.
const NUMSUB_BATCH_LEN: usize = 4_096;

const fn command_names(kind: Kind) -> (&'static str, &'static str) {
    match kind {
        Kind::Channel => ("subscribe", "unsubscribe"),
        Kind::Pattern => ("psubscribe", "punsubscribe"),
        Kind::Sharded => ("ssubscribe", "sunsubscribe"),
    }
}

fn confirm(connection: &mut Connection, command: &str, name: Option<&[u8]>, count: usize) {
    let mut reply = connection.reply();
    reply.push(3);
    reply.bulk(command.as_bytes());
    match name {
        Some(name) => reply.bulk(name),
        None => reply.nil(),
    }
    reply.unsigned(count);
}

/// Starts the subscriptions. Outside a transaction the driver confirms them later, so that those of
/// several commands share one round trip.
async fn subscribe(connection: &mut Connection, kind: Kind, words: &[Bytes]) {
    for name in words.get(1..).unwrap_or_default() {
        let Connection { shared, pubsub, .. } = connection;
        let policy = pubsub.options.policy;
        let subscriber = pubsub.open(&*shared.backend, shared.config.queue_limits());
        let started = subscriber.subscribe_with(kind, name, policy);
        *pubsub.count_mut(kind) += usize::from(started.as_ref().is_ok_and(Subscription::is_new));
        let in_effect = async move {
            started?.in_effect().await;
            Ok(())
        };
        pubsub.unconfirmed.push_back(Unconfirmed {
            kind,
            name: name.clone(),
            count: pubsub.reported_count(kind),
            in_effect: Mutex::new(Box::pin(in_effect)),
        });
        connection.budget.spend(1).await;
    }
    if connection.is_in_exec {
        connection.confirm_subscriptions().await;
    }
}

impl Connection {
    /// Writes the confirmation of each subscription once it is in effect on all nodes.
    ///
    /// Cancel safety: safe.
    pub(in crate::server::resp) async fn confirm_subscriptions(&mut self) {
        while let Some(first) = self.pubsub.unconfirmed.front_mut() {
            let result = first.in_effect.get_mut().await;
            let command = command_names(first.kind).0;
            let name = first.name.clone();
            let count = first.count;
            self.pubsub.unconfirmed.pop_front();
            match result {
                Ok(()) => confirm(self, command, Some(&name), count),
                Err(error) => {
                    let text = format!("ERR {error}");
                    self.shared.count_error(command, &text);
                    self.reply().error(&text);
                }
            }
            self.budget.spend(1).await;
        }
        self.pubsub.unconfirmed.shrink_to_fit();
    }
}

/// Unlike the other subscribe commands, Redis rejects SSUBSCRIBE inside a transaction.
async fn ssubscribe(connection: &mut Connection, words: &[Bytes]) {
    if connection.is_in_exec {
        return connection.error("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client");
    }
    subscribe(connection, Kind::Sharded, words).await;
}

async fn unsubscribe(connection: &mut Connection, kind: Kind, words: &[Bytes]) {
    let command = command_names(kind).1;
    let subscriber = connection.pubsub.subscriber.as_ref();
    let args = words.get(1..).unwrap_or_default();
    let all = match (args, subscriber) {
        ([], Some(subscriber)) => subscriber.subscriptions(kind),
        (args, _) => args.to_vec(),
    };
    if all.is_empty() {
        return confirm(connection, command, None, connection.pubsub.reported_count(kind));
    }
    connection.pubsub.sync_with_gateway().await;
    for name in all {
        if let Some(subscriber) = &connection.pubsub.subscriber
            && subscriber.unsubscribe(kind, &name)
        {
            let count = connection.pubsub.count_mut(kind);
            *count = count.saturating_sub(1);
            push_before_confirmation(connection).await;
        }
        confirm(connection, command, Some(&name), connection.pubsub.reported_count(kind));
        connection.budget.spend(1).await;
    }
    connection.pubsub.sync_with_gateway().await;
}

/// Writes messages that arrived before the unsubscribe. An overflow resurfaces on the next receive.
async fn push_before_confirmation(connection: &mut Connection) {
    let result = connection.push_all().await;
    if let Err(error) = result {
        tracing::debug!(%error, "resp: subscriber over while unsubscribing");
    }
}

/// Publishes and awaits the receiver count. Used inside EXEC, where publishes are not batched.
pub(super) async fn publish(connection: &mut Connection, kind: Kind, words: &[Bytes]) {
    let [_, channel, payload, ..] = words else { return };
    match connection.shared.backend.publish(kind, channel, payload.clone()) {
        Ok(count) => {
            let count = count.await;
            connection.reply().unsigned(count);
        }
        Err(error) => connection.error(&format!("ERR {error}")),
    }
}

async fn channels(connection: &mut Connection, kind: Kind, words: &[Bytes]) {
    if words.len() > 3 {
        let sub = String::from_utf8_lossy(word(words, 1)).into_owned();
        return connection.error(&format!(
            "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try PUBSUB HELP."
        ));
    }
    let mut channel_names = connection.shared.backend.channels(kind, words.get(2).cloned()).await;
    if kind == Kind::Sharded {
        let share = SlotShare::current(&connection.shared).await;
        channel_names.retain(|name| share.contains(name));
    }
    let size = channel_names.iter().map(Bytes::len).fold(0, usize::saturating_add) as u64;
    let limit = connection.shared.config.output_max;
    if size > limit.as_u64() {
        let count = channel_names.len();
        return connection.error(&format!(
            "ERR names of {count} channels take {size} bytes, which exceeds resp.output_max of {limit}"
        ));
    }
    connection.reply().array(channel_names.len());
    for name in channel_names {
        connection.reply().bulk(&name);
        connection.budget.spend(1).await;
    }
}

async fn counts(connection: &mut Connection, kind: Kind, words: &[Bytes]) {
    let args = words.get(2..).unwrap_or_default();
    let mut counts = Vec::with_capacity(args.len());
    for chunk in args.chunks(NUMSUB_BATCH_LEN) {
        let backend = &connection.shared.backend;
        counts.extend(backend.subscriber_counts(kind, chunk.to_vec()).await);
    }
    // Redis Cluster clients sum the replies of all nodes.
    let share = SlotShare::current(&connection.shared).await;
    connection.reply().array(args.len().saturating_mul(2));
    for (at, name) in args.iter().enumerate() {
        let count = counts.get(at).copied().filter(|_| share.contains(name)).unwrap_or_default();
        let mut reply = connection.reply();
        reply.bulk(name);
        reply.unsigned(count);
        connection.budget.spend(1).await;
    }
}

async fn patterns(connection: &mut Connection) {
    let count = connection.shared.backend.pattern_count().await;
    let count = SlotShare::current(&connection.shared).await.part(count);
    connection.reply().unsigned(count);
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
