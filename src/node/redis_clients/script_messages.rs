//! Sends the messages that a Lua script publishes, before its caller gets the reply.
//!
//! They belong to the script's log entry, and `notify.rs` delivers them. A restored backup can be
//! at feature level 2 for a moment. The messages are then attached to the reply, and the node that
//! received the script sends them. Invariant: they precede anything that the caller publishes after
//! the reply.

use quorate_cluster::{Consensus, ScriptSettings};
use quorate_data::command::Reply;
use quorate_data::command::reply::Message;
use quorate_net::pubsub::{Draft, Kind};

use crate::node::config::Config;
use crate::node::handles::Handles;

pub(in crate::node) fn draft(message: Message) -> Draft {
    let kind = if message.is_sharded { Kind::Sharded } else { Kind::Channel };
    Draft { kind, channel: message.channel, payload: message.payload }
}

/// Sets the limits that apply to scripts while this node is the leader.
pub(in crate::node) fn limit_scripts(consensus: &Consensus, config: &Config) {
    let key_max = usize::try_from(config.cluster.key_max.as_u64()).unwrap_or(usize::MAX);
    let settings = ScriptSettings { lua: config.scripts.clone(), key_max };
    consensus.set_script_settings(settings);
}

/// Publishes the messages attached to script replies, and unwraps those replies.
pub(in crate::node) async fn publish(handles: &Handles, replies: &mut [Reply]) {
    let Handles { consensus, pubsub, life, .. } = handles;
    consensus.notifications().delivered().await;
    pubsub.follow_logged(consensus.logged_message_index()).await;
    for reply in replies {
        if let Reply::Published(messages, inner) = reply {
            let drafts: Vec<_> = std::mem::take(messages).into_iter().map(draft).collect();
            *reply = std::mem::replace(&mut **inner, Reply::Nil);
            life.ready().await;
            for refused in pubsub.publish_all(&drafts, true).into_iter().filter_map(Result::err) {
                tracing::warn!(error = %refused, "a message of a script was not sent");
            }
        } else if let Reply::Array(items) = reply
            && items.iter().any(|item| matches!(item, Reply::Published(..)))
        {
            // The replies of a transaction.
            Box::pin(publish(handles, items)).await;
        }
    }
}
