//! Answers queries about this node's subscribers.
//!
//! Builds a long answer in steps, so that it does not delay messages. Invariants: the lock is held
//! for a bounded number of names at a time; a name that has a subscriber throughout is in the
//! answer.

use bytes::Bytes;

use crate::command::glob::Glob;
use crate::pubsub::Kind;
use crate::pubsub::hub::Hub;
use crate::pubsub::peers::wire::{Answer, CHUNK_BYTES, Question};

/// How many names are looked at under one lock.
const NAMES_PER_LOCK: usize = 1024;

impl Hub {
    /// Answers a question in pieces that fit frames, at least one, and gives each of them with whether it is the last one to
    /// `give`, until that wants no more.
    ///
    /// # Cancel safety
    /// Safe: what was given is given, and the rest is not.
    pub(crate) async fn answer(
        &self,
        question: &Question,
        mut emit: impl FnMut(Answer, bool) -> bool,
    ) {
        match question {
            Question::Counts { kind, channels } => {
                let counts = {
                    let state = self.state();
                    let count = |channel: &Bytes| state.table.listeners(*kind, channel) as u64;
                    channels.iter().map(count).collect()
                };
                emit(Answer::Counts(counts), true);
            }
            Question::Receivers { names } => {
                let mut counts = Vec::with_capacity(names.len());
                for (kind, channel) in names {
                    let mut count = 0;
                    self.state().table.matching(*kind, channel, |_| count += 1);
                    counts.push(count);
                    tokio::task::coop::consume_budget().await;
                }
                emit(Answer::Counts(counts), true);
            }
            Question::Names { kind, pattern } => {
                self.answer_names(*kind, pattern.as_deref(), emit).await;
            }
        }
    }

    async fn answer_names(
        &self,
        kind: Kind,
        pattern: Option<&[u8]>,
        mut emit: impl FnMut(Answer, bool) -> bool,
    ) {
        let glob = pattern.map(Glob::new);
        let (mut chunk, mut size, mut end) = (Vec::new(), 0, usize::MAX);
        while end > 0 {
            let (names, from) = self.state().table.names_before(kind, end, NAMES_PER_LOCK);
            end = from;
            for name in names {
                if glob.as_ref().is_some_and(|glob| !glob.matches(&name)) {
                    continue;
                }
                if size > CHUNK_BYTES {
                    if !emit(Answer::Names(std::mem::take(&mut chunk)), false) {
                        return;
                    }
                    size = 0;
                }
                size += name.len() + size_of::<u64>();
                chunk.push(name);
            }
            // Messages, and the sending of the pieces so far, come first.
            tokio::task::yield_now().await;
        }
        emit(Answer::Names(chunk), true);
    }
}
