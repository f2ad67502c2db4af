//! Answers queries about this node's subscribers, and those of its light nodes.
//!
//! Builds a long answer in steps and releases the lock between them, so that messages keep flowing.
//! A name that stays subscribed during the whole query is always included.

use bytes::Bytes;
use quorate_data::command::glob::Glob;

use crate::pubsub::Kind;
use crate::pubsub::hub::{Hub, State};
use crate::pubsub::peers::wire::{Answer, CHUNK_BYTES, Question};

/// Maximum number of names read per lock acquisition.
const NAMES_PER_LOCK: usize = 1024;

impl State {
    /// Returns the number of direct subscribers of `channel` here and on this node's light nodes.
    pub(crate) fn listeners(&self, kind: Kind, channel: &[u8]) -> u64 {
        self.downlinks.listeners(kind, channel) + self.table.listeners(kind, channel) as u64
    }
}

impl Hub {
    /// Answers a query by calling `emit(chunk, is_last)` at least once. Stops if it returns
    /// `false`.
    ///
    /// # Cancel safety
    /// Cancelling only truncates the answer.
    pub(crate) async fn answer(&self, question: &Question, emit: impl FnMut(Answer, bool) -> bool) {
        self.answer_for(question, true, emit).await;
    }

    /// Like [`Hub::answer`], but counts this node's own subscribers only if `with_own`.
    pub(crate) async fn answer_for(
        &self,
        question: &Question,
        with_own: bool,
        mut emit: impl FnMut(Answer, bool) -> bool,
    ) {
        match question {
            Question::Counts { kind, channels } => {
                let counts = {
                    let state = self.state();
                    let count = |channel: &Bytes| {
                        if with_own {
                            state.listeners(*kind, channel)
                        } else {
                            state.downlinks.listeners(*kind, channel)
                        }
                    };
                    channels.iter().map(count).collect()
                };
                emit(Answer::Counts(counts), true);
            }
            Question::Receivers { names } => {
                let mut counts = Vec::with_capacity(names.len());
                for (kind, channel) in names {
                    let mut count: u64 = self
                        .state()
                        .downlinks
                        .matching(*kind, channel)
                        .map(|(_, count)| count)
                        .sum();
                    self.state().table.matching(*kind, channel, |_| count += u64::from(with_own));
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
        let mut chunk = Vec::new();
        let mut size = 0;
        let mut end = usize::MAX;
        let mut light_end = usize::MAX;
        while end > 0 || light_end > 0 {
            let (own, light);
            (own, end) = self.state().table.names_before(kind, end, NAMES_PER_LOCK);
            (light, light_end) =
                self.state().downlinks.table.names_before(kind, light_end, NAMES_PER_LOCK);
            for name in own.into_iter().chain(light) {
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
            // Let messages and the chunks emitted so far go out first.
            tokio::task::yield_now().await;
        }
        emit(Answer::Names(chunk), true);
    }
}
