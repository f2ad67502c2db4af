//! Deadlines: relative to the replicated clock, or absolute in Unix time.
//!
//! Converts between the two. The replicated clock is monotonic and ignores wall clocks; the log
//! records its offset from Unix time. Invariant: a key keeps the kind of deadline that it was
//! given, so a correction of Unix time moves only absolute deadlines.

use quorate_base::time::{Timestamp, UnixOffset};

use crate::command::expire::Expiry;

/// The time at which a key or field expires. Sorts by kind, then by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Deadline {
    /// An instant of the replicated clock.
    Steady(Timestamp),
    /// An instant of Unix time.
    Unix(Timestamp),
}

/// An `Option<Deadline>` in 8 bytes: `time << 1`, with the low bit set for Unix time. Times
/// saturate at 63 bits, which covers every deadline that a client can set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PackedDeadline(u64);

impl PackedDeadline {
    const TIME_MAX: u64 = u64::MAX >> 1;

    pub(crate) const fn deadline(self) -> Option<Deadline> {
        let at = Timestamp::from_millis(self.0 >> 1);
        match self.0 {
            0 => None,
            bits if bits % 2 == 0 => Some(Deadline::Steady(at)),
            _ => Some(Deadline::Unix(at)),
        }
    }
}

impl From<Option<Deadline>> for PackedDeadline {
    fn from(deadline: Option<Deadline>) -> Self {
        Self(match deadline {
            None => 0,
            // Clamp to at least 1, because 0 encodes `None`.
            Some(Deadline::Steady(at)) => at.as_millis().clamp(1, Self::TIME_MAX) << 1,
            Some(Deadline::Unix(at)) => (at.as_millis().min(Self::TIME_MAX) << 1) | 1,
        })
    }
}

/// A reading of the state's clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    /// The replicated clock, or the leader's when a read was confirmed.
    pub(crate) steady: Timestamp,
    /// `None` until an entry sets it, and Unix time equals `steady` meanwhile.
    pub(crate) offset: Option<UnixOffset>,
    /// Whether keys expire. `false` in a replica of Redis.
    pub(crate) expires: bool,
}

impl Clocks {
    fn to_unix(self, steady: Timestamp) -> Timestamp {
        self.offset.unwrap_or_default().to_unix(steady)
    }

    pub(crate) fn steady_and_unix(self) -> (Timestamp, Timestamp) {
        (self.steady, self.to_unix(self.steady))
    }

    pub(crate) fn has_passed(self, deadline: Deadline) -> bool {
        self.expires
            && match deadline {
                Deadline::Steady(at) => at <= self.steady,
                Deadline::Unix(at) => at <= self.to_unix(self.steady),
            }
    }

    pub(crate) fn deadline(self, expiry: Expiry) -> Deadline {
        let at = expiry.deadline(self.steady);
        match (expiry, self.offset) {
            (Expiry::At(_), Some(_)) => Deadline::Unix(at),
            (Expiry::At(_), None) | (Expiry::After(_), _) => Deadline::Steady(at),
        }
    }

    /// Converts a deadline to Unix time at the current offset.
    pub(crate) fn instant(self, deadline: Deadline) -> Timestamp {
        match deadline {
            Deadline::Steady(at) => self.to_unix(at),
            Deadline::Unix(at) => at,
        }
    }

    /// Converts a deadline to the replicated clock at the current offset.
    pub(crate) fn due(self, deadline: Deadline) -> Timestamp {
        match deadline {
            Deadline::Steady(at) => at,
            Deadline::Unix(at) => self.offset.unwrap_or_default().to_steady(at),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    #[test]
    fn unix_time_correction_moves_only_absolute_deadlines() {
        let before =
            Clocks { steady: at(1_000), offset: Some(UnixOffset::from_millis(500)), expires: true };
        let after = before.deadline(Expiry::After(100));
        let until = before.deadline(Expiry::At(1_600));
        assert_eq!((after, until), (Deadline::Steady(at(1_100)), Deadline::Unix(at(1_600))));
        assert_eq!((before.due(after), before.due(until)), (at(1_100), at(1_100)));
        assert_eq!((before.instant(after), before.instant(until)), (at(1_600), at(1_600)));
        let corrected = Clocks { offset: Some(UnixOffset::from_millis(-300)), ..before };
        assert_eq!((corrected.due(after), corrected.due(until)), (at(1_100), at(1_900)));
        assert_eq!((corrected.instant(after), corrected.instant(until)), (at(800), at(1_600)));
        let forward = Clocks { offset: Some(UnixOffset::from_millis(600)), ..before };
        assert!(!forward.has_passed(after) && forward.has_passed(until));
    }

    #[test]
    fn packed_deadline_round_trips() {
        let max = i64::MAX.unsigned_abs();
        let times = [1, 2, 1_800_000_000_000, max - 1, max].map(at);
        let deadlines = times.into_iter().flat_map(|at| [Deadline::Steady(at), Deadline::Unix(at)]);
        for deadline in deadlines.chain([Deadline::Unix(at(0))]).map(Some).chain([None]) {
            assert_eq!(PackedDeadline::from(deadline).deadline(), deadline);
        }
        let beyond = PackedDeadline::from(Some(Deadline::Steady(at(u64::MAX)))).deadline();
        assert_eq!(beyond, Some(Deadline::Steady(at(max))));
    }

    #[test]
    fn without_an_offset_all_deadlines_are_steady() {
        let clocks = Clocks { steady: at(1_000), offset: None, expires: true };
        assert_eq!(clocks.deadline(Expiry::At(1_600)), Deadline::Steady(at(1_600)));
        assert_eq!(clocks.instant(Deadline::Steady(at(7))), at(7));
    }
}
