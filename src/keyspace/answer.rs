//! The reply to a read, built in pieces if it is large.
//!
//! After the state's lock is released, the work continues on data shared with the state of that
//! instant. The caller can let other tasks run between pieces. Invariant: the reply shows the
//! instant of the read, however late it is complete.

use std::ops::ControlFlow;

use super::records::access::Reader;
use super::records::deferred_drop::elements_of;
use crate::command::hyperloglog::HyperLogLogCommand;
use crate::command::{
    Command, DatabaseCommand, Error, KeyCommand, ListCommand, Reply, SortCommand, StringCommand,
};

/// How many elements a piece of work looks at: some 20 µs.
const STEP_ELEMENTS: usize = 512;

/// How many elements the replies to requests that are answered together may have: over 1 GiB of memory. A pipeline or a
/// transaction could ask for a large collection a thousand times.
pub const ELEMENTS_MAX: usize = 32 * 1024 * 1024;

/// What a read is answered instead when it comes behind so many elements.
#[must_use]
pub fn too_many_elements() -> Reply {
    let text = format!(
        "ERR the replies to requests sent together have more than {ELEMENTS_MAX} elements; send fewer at once"
    );
    Reply::Error(Error::Text(text.into()))
}

/// What a read answers.
#[derive(Debug)]
pub struct Answer(State);

#[derive(Debug)]
enum State {
    Ready(Reply),
    Lazy(LazyReply),
    /// The replies of a transaction with all their elements, and the answers that are still to come, the next one last.
    Transaction {
        replies: Vec<Reply>,
        elements: usize,
        rest: Vec<Answer>,
    },
}

/// A reply that is put together from many elements.
pub(super) struct LazyReply {
    /// One for each element that is looked at, with a reply if it belongs to the answer. An error among them is the answer.
    elements: Box<dyn Iterator<Item = Option<Reply>> + Send>,
    /// How many elements there are at least.
    len: usize,
    /// How much work each of them is.
    weight: usize,
    replies: Vec<Reply>,
    finish: fn(Vec<Reply>) -> Reply,
}

impl std::fmt::Debug for LazyReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gathering").field("replies", &self.replies.len()).finish_non_exhaustive()
    }
}

impl LazyReply {
    pub(super) fn new(
        finish: fn(Vec<Reply>) -> Reply,
        elements: impl Iterator<Item = Option<Reply>> + Send + 'static,
    ) -> Self {
        let len = elements.size_hint().0;
        Self { elements: Box::new(elements), len, weight: 1, replies: Vec::new(), finish }
    }

    /// The same where each element is more work, such as a look into several collections.
    pub(super) fn with_weight(self, weight: usize) -> Self {
        Self { weight, ..self }
    }

    /// The same where it is known how many replies there are, but not which elements have one.
    pub(super) fn with_len(self, len: usize) -> Self {
        Self { len, ..self }
    }

    /// Does all that is left.
    pub(super) fn reply(mut self) -> Reply {
        loop {
            match self.advance(usize::MAX) {
                ControlFlow::Break(reply) => return reply,
                ControlFlow::Continue(rest) => self = rest,
            }
        }
    }

    fn advance(mut self, steps: usize) -> ControlFlow<Reply, Self> {
        if self.replies.is_empty() {
            self.replies.reserve_exact(self.len);
        }
        for _ in 0..(steps / self.weight.max(1)).max(1) {
            match self.elements.next() {
                Some(Some(Reply::Error(error))) => return ControlFlow::Break(Reply::Error(error)),
                Some(element) => self.replies.extend(element),
                None => return ControlFlow::Break((self.finish)(self.replies)),
            }
        }
        ControlFlow::Continue(self)
    }
}

impl Answer {
    /// Works at it for some 20 µs; gives the reply once it is complete, and else what is left to do.
    pub fn go_on(self) -> ControlFlow<Reply, Self> {
        match self.0 {
            State::Ready(reply) => ControlFlow::Break(reply),
            State::Lazy(lazy) => {
                lazy.advance(STEP_ELEMENTS).map_continue(|rest| Self(State::Lazy(rest)))
            }
            State::Transaction { mut replies, mut elements, mut rest } => {
                match rest.pop().map(Self::go_on) {
                    None => return ControlFlow::Break(Reply::Array(replies)),
                    Some(ControlFlow::Break(reply)) => {
                        elements = elements.saturating_add(elements_of(&reply));
                        replies.push(reply);
                    }
                    Some(ControlFlow::Continue(answer)) => rest.push(answer),
                }
                ControlFlow::Continue(Self(State::Transaction { replies, elements, rest }))
            }
        }
    }

    /// How many elements its reply has so far, about.
    #[must_use]
    pub fn elements(&self) -> usize {
        match &self.0 {
            State::Ready(reply) => elements_of(reply),
            State::Lazy(lazy) => lazy.replies.len(),
            State::Transaction { elements, rest, .. } => {
                elements.saturating_add(rest.last().map_or(0, Self::elements))
            }
        }
    }

    /// Does all that is left.
    #[must_use]
    pub fn reply(mut self) -> Reply {
        loop {
            match self.go_on() {
                ControlFlow::Break(reply) => return reply,
                ControlFlow::Continue(rest) => self = rest,
            }
        }
    }

    /// The answer to a transaction, from those to its operations.
    pub(super) fn transaction(answers: impl Iterator<Item = Self>) -> Self {
        let (mut replies, mut rest) = (Vec::new(), Vec::new());
        for answer in answers {
            if rest.is_empty()
                && let State::Ready(reply) = answer.0
            {
                replies.push(reply);
            } else {
                rest.push(answer);
            }
        }
        if rest.is_empty() {
            return Reply::Array(replies).into();
        }
        rest.reverse();
        Self(State::Transaction { replies, elements: 0, rest })
    }
}

impl Reader<'_> {
    /// The answer to a command that does not write.
    pub(super) fn answer(&self, command: &Command) -> Answer {
        // Each of these has as many elements as the client likes.
        let lazy = if let Command::Set(command) = command {
            self.lazy_set_reply(command)
        } else if let Command::Hash(command) = command {
            self.lazy_hash_reply(command)
        } else if let Command::SortedSet(command) = command {
            self.lazy_sorted_set_reply(command)
        } else if let Command::Stream(command) = command {
            self.lazy_stream_reply(command)
        } else if let Command::Bits(command) = command {
            self.lazy_bits_reply(command)
        } else if let Command::Key(KeyCommand::Dump { key }) = command {
            Some(Ok(self.dump(key)))
        } else if let Command::Sort(SortCommand::Give { query }) = command {
            Some(self.sorted(query, false))
        } else if let Command::String(StringCommand::Common(common)) = command {
            Some(self.common(common))
        } else if let Command::String(StringCommand::HyperLogLog(HyperLogLogCommand::Count {
            keys,
        })) = command
        {
            Some(self.count_distinct(keys))
        } else if let Command::List(ListCommand::Range { key, start, stop }) = command {
            Some(self.list_range(key, *start, *stop))
        } else if let Command::Database(DatabaseCommand::Keys { pattern }) = command {
            Some(Ok(self.keys(pattern)))
        } else if let Command::Database(DatabaseCommand::Scan { page, kind }) = command {
            Some(Ok(self.scan(page, kind.as_ref())))
        } else {
            None
        };
        match lazy {
            None => self.command(command).into(),
            Some(Err(error)) => Reply::Error(error).into(),
            // What is small is done with at once, so that a write does not find it shared.
            Some(Ok(lazy)) => match lazy.advance(STEP_ELEMENTS) {
                ControlFlow::Break(reply) => reply.into(),
                ControlFlow::Continue(rest) => Answer(State::Lazy(rest)),
            },
        }
    }
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        Self(State::Ready(reply))
    }
}
