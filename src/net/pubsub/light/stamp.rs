//! A *stamp* is the identity of a message. During a change of gateway or role, a message may arrive
//! on both the old and the new route (*path*), and its stamp reveals the duplicate.
//!
//! Each path keeps a publisher's order, so the highest number seen is all that a node must keep.

use bytes::{Buf, BufMut, Bytes};
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;

/// Size of an encoded [`Stamp`].
pub(crate) const STAMP_LEN: usize = 1 + 4 * 8;
/// A [`Recent`] keeps at least this many keys, and at most twice as many.
const RECENT_MAX: usize = 16_384;

/// The place of a message or a keyspace notification in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct LogPlace {
    /// Identifies the Raft history. Indices of different histories are not comparable.
    pub formation: u64,
    pub index: u64,
    /// Counts the entry's messages, and separately its notifications.
    pub ordinal: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stamp {
    Direct {
        publisher: NodeId,
        generation: u64,
        /// Counts all messages of the publisher, from 1.
        number: u64,
        /// If the publisher has just lost its gateway, the first number that it sent afterwards.
        /// Otherwise 0. Earlier messages may be lost, and later ones may come twice.
        resumed_at: u64,
    },
    Logged(LogPlace),
    Keyspace(LogPlace),
}

impl Stamp {
    pub(crate) const fn publisher(self) -> Option<NodeId> {
        if let Self::Direct { publisher, .. } = self { Some(publisher) } else { None }
    }

    /// Returns the stamp of the message at `offset` in a run that begins with this one.
    pub(crate) const fn nth(mut self, offset: usize) -> Self {
        if let Self::Direct { number, .. } = &mut self {
            *number = number.saturating_add(offset as u64);
        }
        self
    }

    pub(crate) fn encode(self, buffer: &mut Vec<u8>) {
        let (tag, words) = match self {
            Self::Direct { publisher, generation, number, resumed_at } => {
                (0, [generation, number, resumed_at, publisher.as_u64()])
            }
            Self::Logged(place) => (1, [place.formation, place.index, place.ordinal, 0]),
            Self::Keyspace(place) => (2, [place.formation, place.index, place.ordinal, 0]),
        };
        buffer.put_u8(tag);
        words.into_iter().for_each(|word| buffer.put_u64(word));
    }

    pub(crate) fn decode(frame: &mut Bytes) -> Option<Self> {
        let tag = frame.try_get_u8().ok()?;
        let mut word = || frame.try_get_u64().ok();
        match (tag, [word()?, word()?, word()?], NodeId::from_random(word()?)) {
            (0, [generation, number, resumed_at], publisher) => {
                Some(Self::Direct { publisher, generation, number, resumed_at })
            }
            (1 | 2, [formation, index, ordinal], _) => {
                let place = LogPlace { formation, index, ordinal };
                Some(if tag == 1 { Self::Logged(place) } else { Self::Keyspace(place) })
            }
            _ => None,
        }
    }
}

/// A bounded map that forgets the keys which have not been used for longest.
#[derive(Debug, Default)]
struct Recent<K, V> {
    newer: OrdMap<K, V>,
    older: OrdMap<K, V>,
}

impl<K: Ord, V: Default> Recent<K, V> {
    fn entry(&mut self, key: K) -> &mut V {
        if self.newer.len() >= RECENT_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.entry(key).or_insert_with_key(|key| self.older.remove(key).unwrap_or_default())
    }
}

/// The result of checking a message's stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) is_new: bool,
    /// Whether messages of its publisher may be missing.
    pub(super) has_gap: bool,
}

/// The newest stamps that this node has seen, each with the value of `switches` at that time.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// How often this node has changed its path.
    pub(super) switches: u64,
    direct: Recent<(NodeId, u64), (u64, u64)>,
    logged: (LogPlace, u64),
    keyspace: (LogPlace, u64),
    flows: Recent<u64, u64>,
}

impl Seen {
    pub(super) fn check(&mut self, stamp: Stamp) -> Verdict {
        let (place, (last, switches)) = match stamp {
            Stamp::Direct { publisher, generation, number, resumed_at } => {
                let (last, switches) = self.direct.entry((publisher, generation));
                if number <= *last {
                    // A duplicate is expected only after the publisher or this node has changed its
                    // path. Otherwise a later message has overtaken this one, and dropping it is a
                    // loss.
                    let has_gap = resumed_at == 0 && *switches == self.switches;
                    return Verdict { is_new: false, has_gap };
                }
                let has_gap = *last + 1 < resumed_at;
                (*last, *switches) = (number, self.switches);
                return Verdict { is_new: true, has_gap };
            }
            Stamp::Logged(place) => (place, &mut self.logged),
            Stamp::Keyspace(place) => (place, &mut self.keyspace),
        };
        let is_new = *switches == self.switches
            || place.formation != last.formation
            || (place.index, place.ordinal) > (last.index, last.ordinal);
        if is_new {
            (*last, *switches) = (place, self.switches);
        }
        Verdict { is_new, has_gap: false }
    }

    /// Records an unreliable message. Returns `true` if it is the newest of its publisher and
    /// channel, which `flow` identifies.
    pub(crate) fn check_flow(&mut self, flow: u64, number: u64) -> bool {
        let last = self.flows.entry(flow);
        std::mem::replace(last, number.max(*last)) < number
    }
}
