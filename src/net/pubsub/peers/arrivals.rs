//! Tracks each publisher's incoming stream and counts missing messages.
//!
//! Only a publisher's newest stream is accepted, and its sequence numbers only grow, so no message
//! arrives twice or out of order.

use std::collections::VecDeque;

use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;

use super::wire::{Hello, Repeat};

/// How many forgotten publishers can still resume their peer stream.
const FORGOTTEN_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct InboundStreams {
    streams: OrdMap<NodeId, InboundStream>,
    /// The last streams of forgotten publishers, oldest first. Their process may only be stopped.
    forgotten: VecDeque<(NodeId, InboundStream)>,
}

/// Identifies one stream of a publisher. Greater means newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId {
    generation: u64,
    attempt: u64,
}

impl StreamId {
    /// Returns the number that the publisher assigned to the stream.
    pub(crate) const fn attempt(self) -> u64 {
        self.attempt
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct InboundStream {
    stream: StreamId,
    peer_stream: u64,
    /// See [`Repeat::origin`].
    origin: u64,
    is_open: bool,
    /// Whether the last stream ended because the publisher stopped cleanly.
    pub(crate) is_clean: bool,
    /// The expected sequence number of the next message.
    pub(super) expected: u64,
    pub(crate) received: u64,
    /// Number of messages known to be lost.
    pub(crate) missed: u64,
}

/// A gap in a publisher's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// Number of lost messages, or `None` if unknown and possibly zero.
    pub(crate) count: Option<u64>,
}

impl Gap {
    pub(crate) const UNKNOWN: Self = Self { count: None };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SequenceError {
    #[error("a newer stream has taken its place")]
    Superseded,
    #[error("message {found} after message {expected} was due")]
    Backwards { expected: u64, found: u64 },
}

impl InboundStreams {
    /// Returns the first message to deliver from a stream that repeats messages. Where it
    /// is unknown which of them were delivered, all are skipped.
    pub(crate) fn resumption(&self, publisher: NodeId, hello: Hello, repeat: Repeat) -> u64 {
        let forgotten = || self.forgotten.iter().find(|it| it.0 == publisher).map(|it| &it.1);
        let last = self.streams.get(&publisher).or_else(forgotten).filter(|last| {
            (last.stream.generation, last.origin) == (hello.generation, repeat.origin)
        });
        last.map_or(hello.next, |last| last.expected.max(repeat.first))
    }

    /// Records which numbering the stream that has just opened continues.
    pub(crate) fn set_origin(&mut self, publisher: NodeId, origin: u64) {
        if let Some(inbound) = self.streams.get_mut(&publisher) {
            inbound.origin = origin;
        }
    }

    /// Makes a stream the publisher's current one and returns any gap before it.
    ///
    /// The gap is exact if the same peer stream reconnects. For a new peer stream or generation it
    /// is unknown, unless the previous stream ended cleanly and this one starts at message 0.
    pub(crate) fn open(
        &mut self,
        publisher: NodeId,
        hello: Hello,
    ) -> Result<(StreamId, Option<Gap>), SequenceError> {
        let Hello { generation, attempt, peer_stream, next } = hello;
        let stream = StreamId { generation, attempt };
        let received = 0;
        let missed = 0;
        let is_open = true;
        let is_clean = false;
        let fresh = InboundStream {
            stream,
            peer_stream,
            origin: peer_stream,
            is_open,
            is_clean,
            expected: next,
            received,
            missed,
        };
        let missed_start = next > 0;
        let Some(inbound) = self.streams.get_mut(&publisher) else {
            self.forgotten.retain(|(other, _)| *other != publisher);
            self.streams.insert(publisher, fresh);
            return Ok((stream, missed_start.then_some(Gap::UNKNOWN)));
        };
        if stream < inbound.stream {
            return Err(SequenceError::Superseded);
        }
        let gap = if inbound.stream.generation == generation && inbound.peer_stream == peer_stream {
            let gap = skip(inbound, next)?;
            *inbound = InboundStream { stream, is_open, is_clean, ..*inbound };
            gap
        } else {
            let gap = (missed_start || !inbound.is_clean).then_some(Gap::UNKNOWN);
            let is_same_generation = inbound.stream.generation == generation;
            let (received, missed) =
                if is_same_generation { (inbound.received, inbound.missed) } else { (0, 0) };
            *inbound = InboundStream { received, missed, ..fresh };
            gap
        };
        Ok((stream, gap))
    }

    /// Advances to sequence number `first` and returns the gap before it, if any.
    pub(crate) fn start_run(
        &mut self,
        publisher: NodeId,
        stream: StreamId,
        first: u64,
    ) -> Result<Option<Gap>, SequenceError> {
        skip(self.current(publisher, stream)?, first)
    }

    pub(crate) fn count_message(
        &mut self,
        publisher: NodeId,
        stream: StreamId,
    ) -> Result<(), SequenceError> {
        let inbound = self.current(publisher, stream)?;
        inbound.expected = inbound.expected.saturating_add(1);
        inbound.received += 1;
        Ok(())
    }

    /// Fails unless `stream` is the publisher's current stream.
    pub(crate) fn check(
        &mut self,
        publisher: NodeId,
        stream: StreamId,
    ) -> Result<(), SequenceError> {
        self.current(publisher, stream).map(|_| ())
    }

    fn current(
        &mut self,
        publisher: NodeId,
        stream: StreamId,
    ) -> Result<&mut InboundStream, SequenceError> {
        let inbound = self.streams.get_mut(&publisher).filter(|inbound| inbound.stream == stream);
        inbound.ok_or(SequenceError::Superseded)
    }

    /// Marks a stream as ended. Its state stays until [`InboundStreams::forget`], to count losses.
    pub(crate) fn close(&mut self, publisher: NodeId, stream: StreamId, is_clean: bool) {
        if let Ok(inbound) = self.current(publisher, stream) {
            inbound.is_open = false;
            inbound.is_clean = is_clean;
        }
    }

    /// Removes a publisher whose stream has ended. Returns a gap unless the end was clean.
    pub(crate) fn forget(&mut self, publisher: NodeId) -> Option<Gap> {
        self.streams.get(&publisher).filter(|inbound| !inbound.is_open)?;
        let inbound = self.streams.remove(&publisher)?;
        self.forgotten.extend((!inbound.is_clean).then_some((publisher, inbound)));
        if self.forgotten.len() > FORGOTTEN_MAX {
            self.forgotten.pop_front();
        }
        (!inbound.is_clean).then_some(Gap::UNKNOWN)
    }

    pub(crate) fn get(&self, publisher: NodeId) -> Option<&InboundStream> {
        self.streams.get(&publisher)
    }
}

/// Advances to message `next`, counting the skipped messages as lost.
fn skip(inbound: &mut InboundStream, next: u64) -> Result<Option<Gap>, SequenceError> {
    let expected = inbound.expected;
    let gap =
        next.checked_sub(expected).ok_or(SequenceError::Backwards { expected, found: next })?;
    inbound.missed = inbound.missed.saturating_add(gap);
    inbound.expected = next;
    Ok((gap > 0).then_some(Gap { count: Some(gap) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn hello(generation: u64, attempt: u64, peer_stream: u64, next: u64) -> Hello {
        Hello { generation, attempt, peer_stream, next }
    }

    fn publisher() -> NodeId {
        NodeId::from_random(1)
    }

    const fn missing(count: u64) -> Option<Gap> {
        Some(Gap { count: Some(count) })
    }

    #[test]
    fn missing_messages_are_counted_within_and_between_streams() {
        let mut arrivals = InboundStreams::default();
        let (first, gap) = arrivals.open(publisher(), hello(1, 1, 1, 0)).unwrap();
        assert_eq!(gap, None);
        assert_eq!(arrivals.start_run(publisher(), first, 0), Ok(None));
        arrivals.count_message(publisher(), first).unwrap();
        assert_eq!(arrivals.start_run(publisher(), first, 3), Ok(missing(2)));
        arrivals.count_message(publisher(), first).unwrap();
        assert_eq!(arrivals.get(publisher()).unwrap().missed, 2);
        arrivals.close(publisher(), first, false);
        let (second, gap) = arrivals.open(publisher(), hello(1, 2, 1, 10)).unwrap();
        assert_eq!(gap, missing(6));
        let inbound = arrivals.get(publisher()).unwrap();
        assert_eq!((inbound.missed, inbound.received), (8, 2));
        let backwards = SequenceError::Backwards { expected: 10, found: 9 };
        assert_eq!(arrivals.start_run(publisher(), second, 9), Err(backwards));
    }

    #[test]
    fn losses_are_unknown_after_another_peer_stream_or_a_restart() {
        let mut arrivals = InboundStreams::default();
        let open =
            |arrivals: &mut InboundStreams, hello| arrivals.open(publisher(), hello).unwrap();
        assert_eq!(open(&mut arrivals, hello(1, 5, 1, 100)).1, Some(Gap::UNKNOWN));
        let (stream, gap) = open(&mut arrivals, hello(1, 6, 2, 0));
        assert_eq!(gap, Some(Gap::UNKNOWN));
        arrivals.close(publisher(), stream, false);
        let (stream, gap) = open(&mut arrivals, hello(2, 1, 1, 0));
        assert_eq!(gap, Some(Gap::UNKNOWN));
        assert_eq!(arrivals.get(publisher()).unwrap().missed, 0);
        arrivals.close(publisher(), stream, true);
        let (stream, gap) = open(&mut arrivals, hello(3, 1, 1, 0));
        assert_eq!(gap, None, "the start before has said all that it had to");
        arrivals.close(publisher(), stream, true);
        assert_eq!(open(&mut arrivals, hello(4, 1, 1, 7)).1, Some(Gap::UNKNOWN));
    }

    #[test]
    fn forgetting_publisher_reports_gap_unless_closed_cleanly() {
        let mut arrivals = InboundStreams::default();
        let (stream, gap) = arrivals.open(publisher(), hello(1, 1, 1, 0)).unwrap();
        assert_eq!(gap, None);
        assert_eq!(arrivals.forget(publisher()), None, "it is heard");
        arrivals.close(publisher(), stream, false);
        assert_eq!(arrivals.forget(publisher()), Some(Gap::UNKNOWN));
        assert_eq!(arrivals.forget(publisher()), None);
        let (stream, _) = arrivals.open(publisher(), hello(1, 2, 1, 0)).unwrap();
        arrivals.close(publisher(), stream, true);
        assert_eq!(arrivals.forget(publisher()), None, "it has ended cleanly");
    }

    #[test]
    fn repeated_messages_are_taken_only_where_the_last_delivered_one_is_known() {
        let mut arrivals = InboundStreams::default();
        let again = hello(1, 2, 1, 9);
        let from = |first| Repeat { origin: 1, first };
        assert_eq!(arrivals.resumption(publisher(), again, from(0)), 9, "a restarted receiver");
        let (stream, _) = arrivals.open(publisher(), hello(1, 1, 1, 4)).unwrap();
        assert_eq!(arrivals.resumption(publisher(), again, from(0)), 4);
        assert_eq!(arrivals.resumption(publisher(), again, from(6)), 6, "two are no longer kept");
        assert_eq!(arrivals.resumption(publisher(), hello(2, 1, 1, 9), from(0)), 9);
        assert_eq!(arrivals.resumption(publisher(), hello(1, 3, 2, 9), from(0)), 4);
        arrivals.close(publisher(), stream, false);
        arrivals.forget(publisher());
        assert_eq!(arrivals.resumption(publisher(), again, from(0)), 4);
        let (stream, _) = arrivals.open(publisher(), hello(1, 2, 1, 4)).unwrap();
        arrivals.close(publisher(), stream, true);
        arrivals.forget(publisher());
        assert_eq!(arrivals.resumption(publisher(), again, from(0)), 9);
    }

    #[test]
    fn only_newest_stream_is_accepted() {
        let mut arrivals = InboundStreams::default();
        let (old, _) = arrivals.open(publisher(), hello(1, 1, 1, 0)).unwrap();
        let (new, _) = arrivals.open(publisher(), hello(1, 2, 1, 0)).unwrap();
        assert_eq!(arrivals.count_message(publisher(), old), Err(SequenceError::Superseded));
        assert_eq!(arrivals.count_message(publisher(), new), Ok(()));
        assert_eq!(arrivals.open(publisher(), hello(1, 1, 1, 0)), Err(SequenceError::Superseded));
        arrivals.close(publisher(), old, false);
        assert_eq!(arrivals.forget(publisher()), None);
        assert_eq!(arrivals.check(publisher(), new), Ok(()));
        arrivals.close(publisher(), new, false);
        assert!(arrivals.forget(publisher()).is_some());
        assert!(arrivals.get(publisher()).is_none());
    }
}
