//! `PUBSUB` queries made by scripts, and the commands that carry their answers to the leader.
//!
//! Subscriptions are not replicated, and the leader must not wait for other nodes while it runs a
//! script, so the caller's node collects the answers. Invariant: a request with an unanswered query
//! has no effect.
//!
//! If the leader collected the answers, all writes would wait for the slowest node. If
//! subscriptions were replicated, each `SUBSCRIBE` would be a write. The price of this exchange is
//! that such a script runs at least twice.
//!
//! ```text
//! node ── Begin(answers), request, End ──► leader: runs the request's scripts
//! node ◄── reply of Begin: open questions ── if there are any, the request was rolled back
//! node asks all nodes, and sends the request again
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Command, Reply, ScriptCommand};

/// The maximum number of questions per request.
pub const QUESTIONS_MAX: usize = 4_096;
/// The size limit in bytes for a request's questions. Its answers have the same limit.
pub const BYTES_MAX: usize = 1024 * 1024;

/// A question about the subscribers of the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Question {
    /// One channel of `PUBSUB NUMSUB` or `SHARDNUMSUB`.
    Count {
        /// Whether `channel` is a shard channel.
        is_sharded: bool,
        /// The channel name.
        channel: Bytes,
    },
    /// `PUBSUB CHANNELS` or `SHARDCHANNELS`.
    Channels {
        /// Whether to list shard channels.
        is_sharded: bool,
        /// A pattern that the channel names must match.
        pattern: Option<Bytes>,
    },
    /// `PUBSUB NUMPAT`.
    Patterns,
}

/// Brackets a request whose scripts may call `PUBSUB`. Internal; the answers are not logged.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SubscribersCommand {
    /// Supplies answers for the next request. Reply: nil, or the encoded unanswered questions.
    Begin(Vec<(Question, Reply)>),
    /// Discards the answers. Reply: nil.
    End,
}

impl From<SubscribersCommand> for Command {
    fn from(command: SubscribersCommand) -> Self {
        Self::Script(ScriptCommand::Subscribers(command))
    }
}

/// Returns `true` if `text` contains `pubsub`, ignoring case.
#[must_use]
pub fn is_mentioned(text: &[u8]) -> bool {
    let is_word = |start: usize| {
        let word = text.get(start..start.saturating_add(6));
        word.is_some_and(|word| word.eq_ignore_ascii_case(b"pubsub"))
    };
    memchr::memchr2_iter(b'b', b'B', text).filter_map(|at| at.checked_sub(2)).any(is_word)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn pubsub_is_found_at_any_offset(text in "(pub|PUB|sub|Sub|b|x){0,6}") {
            let expected = text.to_lowercase().contains("pubsub");
            prop_assert_eq!(super::is_mentioned(text.as_bytes()), expected);
        }
    }
}
