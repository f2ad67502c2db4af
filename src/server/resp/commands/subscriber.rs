//! QUORATE.SUBSCRIBER: subscriber options that Redis does not have.
//!
//! `pubsub` defines their meaning. Invariant: a refused request changes nothing.

use bytes::Bytes;
use quorate_data::command::Error;
use quorate_net::pubsub::{Counters, Policy, QueueReport};

use super::super::connection::Connection;
use super::super::subscriptions::SubscriberOptions;
use super::{PortCommand, SUBSCRIBER, is, parse_on_off};

pub(super) const ROWS: &[PortCommand] =
    &[PortCommand::now("quorate.subscriber", SUBSCRIBER, subscriber)];

const POLICIES: [(&str, Policy); 3] = [
    ("disconnect", Policy::Disconnect),
    ("oldest", Policy::DropOldest),
    ("latest", Policy::LatestOnly),
];

/// ```text
/// QUORATE.SUBSCRIBER [POLICY disconnect | oldest | latest] [LOSSES on | off] [CAUSAL on | off]
/// ```
/// POLICY applies to later subscriptions; the other options apply to all later deliveries. Without
/// arguments, reports the options, queue size and losses.
///
/// When the queue is full, `disconnect` closes the connection, as Redis does, and `oldest` drops
/// the oldest messages. With `latest`, a new message replaces the queued one of its channel, even
/// if the queue is not full. CAUSAL holds a message back until this node has everything that the
/// publisher's node wrote before publishing, but for at most `pubsub.causal_wait_max`.
fn subscriber(connection: &mut Connection, words: &[Bytes]) {
    let args = words.get(1..).unwrap_or_default();
    if args.is_empty() {
        return write_status(connection);
    }
    match parse(connection.pubsub.options, args) {
        Some(options) => {
            connection.pubsub.set_options(options);
            connection.ok();
        }
        None => connection.error(&Error::Syntax.to_string()),
    }
}

fn parse(mut options: SubscriberOptions, args: &[Bytes]) -> Option<SubscriberOptions> {
    let (pairs, []) = args.as_chunks::<2>() else { return None };
    for [name, value] in pairs {
        if is(name, "policy") {
            options.policy = POLICIES.iter().find(|(word, _)| is(value, word))?.1;
        } else if is(name, "losses") {
            options.reports_losses = parse_on_off(value)?;
        } else if is(name, "causal") {
            options.is_causal = parse_on_off(value)?;
        } else {
            return None;
        }
    }
    Some(options)
}

fn write_status(connection: &mut Connection) {
    let SubscriberOptions { policy, reports_losses, is_causal } = connection.pubsub.options;
    let policy = POLICIES.iter().find(|(_, known)| *known == policy).map_or("", |(word, _)| word);
    let word = |is_on: bool| if is_on { "on" } else { "off" };
    let QueueReport { queued, queued_bytes, counters } = connection.pubsub.report();
    let Counters { lost_slow, lost_link, lost_uncounted, replaced, .. } = counters;
    let mut reply = connection.reply();
    reply.map(9);
    reply.field("policy", policy);
    reply.field("losses", word(reports_losses));
    reply.field("causal", word(is_causal));
    reply.unsigned_field("queued", queued);
    reply.unsigned_field("queued-bytes", queued_bytes);
    reply.unsigned_field("lost-slow", lost_slow);
    reply.unsigned_field("lost-link", lost_link);
    reply.unsigned_field("lost-uncounted", lost_uncounted);
    reply.unsigned_field("replaced", replaced);
}
