//! The messages that a peer has not confirmed yet. They are sent again if their stream breaks.
//!
//! Invariant: the numbers ascend. Beyond the limit the oldest are dropped, and the peer sees a gap.

use std::collections::VecDeque;

use bytes::Bytes;

use super::wire::{self, Control};

/// Memory overhead of a kept message.
const OVERHEAD: u64 = size_of::<(u64, Bytes)>() as u64;
/// Number of slots that may stay allocated after a burst.
const IDLE_SLOTS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct History {
    messages: VecDeque<(u64, Bytes)>,
    bytes: u64,
    /// How many of the last messages are yet to be sent on the current stream.
    unsent: usize,
}

impl History {
    pub(super) fn push(&mut self, number: u64, frame: Bytes, limit: u64) {
        self.bytes += OVERHEAD + frame.len() as u64;
        self.messages.push_back((number, frame));
        while self.bytes > limit {
            self.pop();
        }
    }

    fn pop(&mut self) {
        if let Some((_, frame)) = self.messages.pop_front() {
            self.bytes -= OVERHEAD + frame.len() as u64;
        }
        self.unsent = self.unsent.min(self.messages.len());
    }

    /// Drops the messages before `next`.
    pub(super) fn confirm(&mut self, next: u64) {
        while self.messages.front().is_some_and(|(number, _)| *number < next) {
            self.pop();
        }
        let slots = IDLE_SLOTS_MAX.max(self.messages.len() * 2);
        if self.messages.capacity() > slots * 4 {
            self.messages.shrink_to(slots);
        }
    }

    /// Marks all messages as unsent, and returns the number of the first.
    pub(super) fn rewind(&mut self) -> Option<u64> {
        self.unsent = self.messages.len();
        self.messages.front().map(|(number, _)| *number)
    }

    /// Takes about `bytes_max` of the unsent messages, with a `Run` frame before each sequence.
    pub(super) fn take(&mut self, bytes_max: usize) -> Vec<Bytes> {
        let mut frames = Vec::new();
        let mut size = 0;
        let mut expected = None;
        for (number, frame) in self.messages.range(self.messages.len() - self.unsent..) {
            if size >= bytes_max {
                break;
            }
            if expected.replace(number + 1) != Some(*number) {
                frames.push(wire::control(&Control::Run { first: *number }));
            }
            size += frame.len();
            frames.push(frame.clone());
            self.unsent -= 1;
        }
        frames
    }
}
