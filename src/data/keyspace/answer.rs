//! The reply to a read, built in pieces if it is large.
//!
//! The work continues on a copy-on-write view after the state's lock is released, so the caller can
//! yield between pieces. Invariant: the reply reflects the instant of the read.

use std::ops::ControlFlow;

use super::records::access::Reader;
use super::records::deferred_drop::elements_of;
use crate::command::hyperloglog::HyperLogLogCommand;
use crate::command::{
    Command, DatabaseCommand, Error, KeyCommand, ListCommand, Reply, SortCommand, StringCommand,
};

/// Elements processed per step, which takes about 20 µs.
const STEP_ELEMENTS: usize = 512;

/// Maximum total elements in the replies to one pipeline or transaction, which is over 1 GiB of
/// replies. Without it, a client could exhaust memory by reading a large collection many times.
pub const ELEMENTS_MAX: usize = 32 * 1024 * 1024;

/// Returns the error reply for reads beyond [`ELEMENTS_MAX`].
#[must_use]
pub fn too_many_elements() -> Reply {
    let text = format!(
        "ERR the replies to requests sent together have more than {ELEMENTS_MAX} elements; send fewer at once"
    );
    Reply::Error(Error::Text(text.into()))
}

/// The reply to a read, which may still need work. See [`Answer::go_on`].
#[derive(Debug)]
pub struct Answer(State);

#[derive(Debug)]
enum State {
    Ready(Reply),
    Lazy(LazyReply),
    /// The finished replies, their element count, and the pending answers in reverse order.
    Transaction {
        replies: Vec<Reply>,
        elements: usize,
        rest: Vec<Answer>,
    },
}

/// A reply that is built incrementally from an iterator.
pub(super) struct LazyReply {
    elements: Box<dyn Elements>,
    /// The expected number of replies, for preallocation.
    len: usize,
    /// The relative cost of one element.
    weight: usize,
    replies: Vec<Reply>,
    finish: fn(Vec<Reply>) -> Reply,
}

/// Yields `None` for an element that is visited but skipped. An error becomes the whole reply.
trait Elements: Send {
    /// Appends the next `steps` elements. Breaks at the end, or with an error.
    fn append(&mut self, steps: usize, replies: &mut Vec<Reply>) -> ControlFlow<Option<Reply>>;
}

impl<I: Iterator<Item = Option<Reply>> + Send> Elements for I {
    fn append(&mut self, steps: usize, replies: &mut Vec<Reply>) -> ControlFlow<Option<Reply>> {
        for _ in 0..steps {
            match self.next() {
                Some(Some(error @ Reply::Error(_))) => return ControlFlow::Break(Some(error)),
                Some(Some(element)) => replies.push(element),
                Some(None) => {}
                None => return ControlFlow::Break(None),
            }
        }
        ControlFlow::Continue(())
    }
}

impl std::fmt::Debug for LazyReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LazyReply").field("replies", &self.replies.len()).finish_non_exhaustive()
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

    /// Sets the cost per element, e.g. the number of collections to look it up in.
    pub(super) fn with_weight(self, weight: usize) -> Self {
        Self { weight, ..self }
    }

    /// Overrides the iterator's size hint with the known number of replies.
    pub(super) fn with_len(self, len: usize) -> Self {
        Self { len, ..self }
    }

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
        match self.elements.append((steps / self.weight.max(1)).max(1), &mut self.replies) {
            ControlFlow::Break(Some(error)) => ControlFlow::Break(error),
            ControlFlow::Break(None) => ControlFlow::Break((self.finish)(self.replies)),
            ControlFlow::Continue(()) => ControlFlow::Continue(self),
        }
    }
}

impl Answer {
    /// Does about 20 µs of work. Returns `Break` with the reply, or `Continue` if work remains.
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

    /// Returns the approximate number of elements in the reply so far.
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

    /// Runs to completion and returns the reply.
    #[must_use]
    pub fn reply(mut self) -> Reply {
        loop {
            match self.go_on() {
                ControlFlow::Break(reply) => return reply,
                ControlFlow::Continue(rest) => self = rest,
            }
        }
    }

    pub(super) fn transaction(answers: impl Iterator<Item = Self>) -> Self {
        let mut replies = Vec::new();
        let mut rest = Vec::new();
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
    pub(super) fn answer(&self, command: &Command) -> Answer {
        // These commands can touch an unbounded number of elements.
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
            // Finish small replies now, so that later writes need not copy shared data.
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
