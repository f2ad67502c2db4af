//! A ring buffer of recent log entries for relaying to observers, so that each frame is encoded
//! once and shared by all of them.
//!
//! Bounded in bytes. Pure. Invariant: the frames are consecutive, and the last one ends at `head`.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_base::ids::NodeId;

const BATCH_FRAMES_MAX: usize = 16;
/// Maximum size of one write, unless a single frame is larger.
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;

#[derive(Clone, Debug)]
struct Frame {
    first: u64,
    last: u64,
    bytes: Bytes,
}

#[derive(Debug, Default)]
pub struct RingBuffer {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// Index after which the next frame starts. `None` before the first reset.
    head: Option<u64>,
    /// The term and leader under which the frames were encoded.
    leader: Option<(u64, NodeId)>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Lookup {
    /// Frames that start at the requested index, and the index that follows them.
    Frames {
        frames: Vec<Bytes>,
        next: u64,
    },
    UpToDate,
    /// No frame starts at the requested index. Read the log up to `until`, then retry.
    Log {
        until: u64,
    },
}

impl RingBuffer {
    /// Empties the ring. The next frame starts after `head`.
    pub fn reset(&mut self, head: Option<u64>) {
        *self = Self { head, leader: self.leader, ..Self::default() };
    }

    /// Drops all frames if the leader has changed. A follower that knows the new vote would reject
    /// them, so they must be encoded again from the log.
    pub(crate) fn set_leader(&mut self, leader: (u64, NodeId)) {
        if self.leader.replace(leader) != Some(leader) {
            self.frames.clear();
            self.bytes = 0;
        }
    }

    pub(crate) const fn head(&self) -> Option<u64> {
        self.head
    }

    /// Appends a frame that ends at `last`, and evicts the oldest frames beyond `bytes_max`.
    pub(crate) fn push(&mut self, last: u64, bytes: Bytes, bytes_max: usize) {
        let first = self.head.map_or(last, |head| head.saturating_add(1));
        debug_assert!(
            first <= last && self.frames.back().is_none_or(|it| Some(it.last) == self.head),
            "frames must be consecutive, and end at the head"
        );
        self.head = Some(last);
        self.bytes = self.bytes.saturating_add(bytes.len());
        self.frames.push_back(Frame { first, last, bytes });
        while self.bytes > bytes_max
            && let Some(oldest) = self.frames.pop_front()
        {
            self.bytes = self.bytes.saturating_sub(oldest.bytes.len());
        }
    }

    pub fn find(&self, next: u64) -> Lookup {
        let Some(head) = self.head.filter(|head| next <= *head) else {
            return Lookup::UpToDate;
        };
        let position = self.frames.partition_point(|frame| frame.last < next);
        let Some(start) = self.frames.get(position) else {
            return Lookup::Log { until: head };
        };
        if start.first > next {
            return Lookup::Log { until: start.first.saturating_sub(1) };
        }
        if start.first < next {
            return Lookup::Log { until: start.last };
        }
        let mut frames = Vec::new();
        let mut size = 0usize;
        let mut next = next;
        for frame in self.frames.range(position..).take(BATCH_FRAMES_MAX) {
            size = size.saturating_add(frame.bytes.len());
            if !frames.is_empty() && size > BATCH_BYTES_MAX {
                break;
            }
            frames.push(frame.bytes.clone());
            next = frame.last.saturating_add(1);
        }
        Lookup::Frames { frames, next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_returns_whole_frames_from_the_next_index() {
        let mut ring = RingBuffer::default();
        assert_eq!(ring.find(1), Lookup::UpToDate);
        ring.reset(Some(10));
        assert_eq!(ring.find(11), Lookup::UpToDate);
        assert_eq!(ring.find(5), Lookup::Log { until: 10 });
        let frame = |text: &'static str| Bytes::from_static(text.as_bytes());
        ring.push(13, frame("11-13"), 100);
        ring.push(20, frame("14-20"), 100);
        let both = Lookup::Frames { frames: vec![frame("11-13"), frame("14-20")], next: 21 };
        assert_eq!(ring.find(11), both);
        assert_eq!(ring.find(14), Lookup::Frames { frames: vec![frame("14-20")], next: 21 });
        assert_eq!(ring.find(12), Lookup::Log { until: 13 });
        assert_eq!(ring.find(5), Lookup::Log { until: 10 });
        assert_eq!(ring.find(21), Lookup::UpToDate);
    }

    #[test]
    fn a_leader_change_drops_all_frames() {
        let mut ring = RingBuffer::default();
        let leader = |term| (term, NodeId::from_random(1));
        ring.set_leader(leader(2));
        ring.reset(Some(0));
        ring.push(5, Bytes::from_static(b"1-5"), 100);
        ring.set_leader(leader(2));
        assert!(matches!(ring.find(1), Lookup::Frames { next: 6, .. }));
        ring.set_leader(leader(3));
        assert_eq!(ring.find(1), Lookup::Log { until: 5 });
        ring.push(6, Bytes::from_static(b"6"), 100);
        assert_eq!(ring.find(3), Lookup::Log { until: 5 });
        assert!(matches!(ring.find(6), Lookup::Frames { next: 7, .. }));
    }

    #[test]
    fn a_full_ring_evicts_the_oldest_frames() {
        let mut ring = RingBuffer::default();
        ring.reset(Some(0));
        for last in 1..=10 {
            ring.push(last, Bytes::from_static(b"0123456789"), 35);
        }
        assert_eq!(ring.find(5), Lookup::Log { until: 7 });
        assert!(matches!(ring.find(8), Lookup::Frames { next: 11, .. }));
        // A frame above the limit is not cached, so followers read it from the log.
        ring.push(11, Bytes::from(vec![0; 100]), 35);
        assert_eq!(ring.find(11), Lookup::Log { until: 11 });
        assert_eq!(ring.head(), Some(11));
    }
}
