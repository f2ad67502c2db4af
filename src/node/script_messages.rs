//! The messages that scripts publish.
//!
//! From level 3 on they belong to their log entry, and `notify.rs` delivers them. Below that level,
//! the node that received the script sends them. Invariant: they precede anything that the caller
//! publishes after the reply.

use super::Node;
use crate::cluster::ScriptSettings;
use crate::data::command::reply::Message;
use crate::data::command::{Level, Reply};
use crate::net::pubsub::{Draft, Kind};

pub(super) fn draft(message: Message) -> Draft {
    let kind = if message.is_sharded { Kind::Sharded } else { Kind::Channel };
    Draft { kind, channel: message.channel, payload: message.payload }
}

impl Node {
    pub(crate) fn logs_messages(&self) -> bool {
        self.consensus().level() >= Level::V0_3
    }

    /// Sets the limits that apply to scripts while this node is the leader.
    pub(super) fn limit_scripts(&self) {
        let config = self.config();
        let key_max = usize::try_from(config.cluster.key_max.as_u64()).unwrap_or(usize::MAX);
        let settings = ScriptSettings { lua: config.scripts.clone(), key_max };
        self.consensus().set_script_settings(settings);
    }

    /// Kills the running Lua script, discarding its effects. Returns `true` if there was one.
    pub async fn kill_script(&self) -> bool {
        self.consensus().kill_script().await
    }

    /// Publishes the messages attached to script replies, and unwraps those replies.
    pub(super) async fn publish_script_messages(&self, replies: &mut [Reply]) {
        self.consensus().notifications().delivered().await;
        self.pubsub().follow_logged(self.consensus().logged_message_index()).await;
        for reply in replies {
            if let Reply::Published(messages, inner) = reply {
                let drafts: Vec<_> = std::mem::take(messages).into_iter().map(draft).collect();
                *reply = std::mem::replace(&mut **inner, Reply::Nil);
                self.ready().await;
                for refused in self.publish_all(&drafts).into_iter().filter_map(Result::err) {
                    tracing::warn!(error = %refused, "a message of a script was not sent");
                }
            } else if let Reply::Array(items) = reply
                && items.iter().any(|item| matches!(item, Reply::Published(..)))
            {
                // The replies of a transaction.
                Box::pin(self.publish_script_messages(items)).await;
            }
        }
    }
}
