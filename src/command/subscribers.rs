//! What a script asks by `PUBSUB`, and how the answers reach the leader.
//!
//! Subscriptions are not replicated, and the leader must not wait for other nodes while it runs a
//! script. So the caller's node asks them: see `node/script_pubsub.rs` and `keyspace/lua/script_pubsub.rs`.
//! Invariant: a request that lacks an answer has no effect.
//!
//! ```text
//! node ── Begin(answers), request, End ──► leader: runs the request's scripts
//! node ◄── reply of Begin: open questions ── it has undone the request, if there are any
//! node asks all nodes, and sends the request again
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Command, Reply, ScriptCommand};

/// The most questions of one request.
pub const QUESTIONS_MAX: usize = 4_096;
/// The most bytes of its questions, and of its answers.
pub const BYTES_MAX: usize = 1024 * 1024;

/// A question about the subscribers of the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Question {
    /// One channel of `PUBSUB NUMSUB` or `SHARDNUMSUB`.
    Count {
        /// Whether it is a shard channel.
        is_sharded: bool,
        /// Its name.
        channel: Bytes,
    },
    /// `PUBSUB CHANNELS` or `SHARDCHANNELS`.
    Channels {
        /// Whether shard channels are meant.
        is_sharded: bool,
        /// Which of them.
        pattern: Option<Bytes>,
    },
    /// `PUBSUB NUMPAT`.
    Patterns,
}

/// Stands before or behind a request whose scripts may call `PUBSUB`. Only nodes make it, and the leader does not log the answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SubscribersCommand {
    /// Gives answers to the next request. Reply: nil, or the encoded questions that are open.
    Begin(Vec<(Question, Reply)>),
    /// Takes them away again. Reply: nil.
    End,
}

impl From<SubscribersCommand> for Command {
    fn from(command: SubscribersCommand) -> Self {
        Self::Script(ScriptCommand::Subscribers(command))
    }
}

/// Tells whether a text has the word `pubsub`, whatever its case.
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
