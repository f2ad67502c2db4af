//! [`FormationId`], which identifies and ranks the formations of a cluster.
//!
//! A *formation* is one unbroken Raft history of a cluster, from a start or a recovery to the next
//! one, and its *epoch* is its number. Continuing without the majority begins the next formation.
//! A *lineage* is all formations that descend from one empty start or one restored backup.
//!
//! Invariants: formations of different lineages share nothing; within a branch, only the formation
//! with the highest epoch may continue; a rank never changes.
//!
//! Survivors that cannot prove that the other nodes have stopped start a *branch*, because those
//! nodes may continue too. In the data of release 0.2.0, the fields below are random numbers.
//!
//! ```text
//! lineage            12 bits set | 36 bits: founding time, in 1/8 s | 16 random bits
//! restored lineage   bit 43 set | 35 bits: restore time, inverted | 8 random bits
//! draw on a branch   12 bits set | 12 bits: depth | 8 bits: survivors | 16 bits drawn for the branch | 16 random bits
//! ```

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Error;

/// Tag bits of a `lineage` that encodes a date, or of a `draw` that encodes a branch.
const TAG: u64 = 0xfff << 52;
/// The random bits of a tagged `lineage` or `draw`.
const RANDOM_MASK: u64 = 0xffff;
/// Tags the lineage of a restored backup. The value is low enough to rank first in every release.
const RESTORED_TAG: u64 = 1 << 43;
const RESTORED_DATE_MASK: u64 = (1 << 35) - 1;

/// A chain of formations in which each holds every write that its predecessor acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Branch {
    lineage: u64,
    /// The non-random bits of `draw`, or zero for the lineage's original branch.
    bits: u64,
}

impl Branch {
    /// Parses a branch and returns its lowest possible formation in `epoch`.
    pub fn parse_at(text: &str, epoch: u64) -> Option<FormationId> {
        let (lineage, bits) = text.split_once('-')?;
        format!("{lineage}.{epoch}.{bits}").parse().ok()
    }

    /// Returns the number of branch points between the original branch and this one.
    const fn depth(self) -> u64 {
        self.bits >> 40 & 0xfff
    }
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.lineage, self.bits)
    }
}

/// Identifies one formation of a cluster.
///
/// Two clusters with the same name and secret have different ids and refuse each other's Raft
/// traffic. The id also changes when survivors re-form a cluster.
///
/// ```text
/// lineage, 16 hexadecimal digits . epoch, decimal . draw, 16 hexadecimal digits
/// ```
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct FormationId {
    /// Chosen by the node that initiated the bootstrap; never changes. Zero means no formation.
    pub lineage: u64,
    /// Starts at 1 and increases each time survivors re-form the cluster.
    pub epoch: u64,
    /// Random value that distinguishes competing formations of the same epoch.
    pub draw: u64,
}

impl FormationId {
    /// No formation.
    pub const NONE: Self = Self { lineage: 0, epoch: 0, draw: 0 };

    /// Returns the first formation of a cluster, derived from the random number `draw`.
    #[must_use]
    pub fn first(draw: u64) -> Self {
        Self { lineage: draw.max(1), epoch: 1, draw: draw.max(1) }
    }

    /// Like [`Self::first`], but encodes `now` (Unix ms) so that the older cluster ranks higher.
    #[doc(hidden)]
    pub fn founded(now: u64, draw: u64) -> Self {
        let lineage = TAG | ((now / 125) << 16 & !TAG) | draw & RANDOM_MASK;
        Self { lineage, epoch: 1, draw: untagged(draw) }
    }

    /// Returns the first formation of a restored cluster, which outranks all founded before `now`.
    #[doc(hidden)]
    pub fn restored(now: u64, draw: u64) -> Self {
        let lineage = RESTORED_TAG | (!(now / 125) & RESTORED_DATE_MASK) << 8 | draw & 0xff;
        Self { lineage, epoch: 1, draw: untagged(draw) }
    }

    #[doc(hidden)]
    pub const fn is_restored(self) -> bool {
        self.lineage / RESTORED_TAG == 1
    }

    /// Returns when the lineage began, in milliseconds since 1970, or zero if it has no date.
    #[doc(hidden)]
    pub const fn founded_at(self) -> u64 {
        if self.is_restored() {
            (!(self.lineage >> 8) & RESTORED_DATE_MASK) * 125
        } else if self.lineage & TAG == TAG {
            ((self.lineage & !TAG) >> 16) * 125
        } else {
            0
        }
    }

    /// Like [`Self::next`], but outranks any successor that survivors choose by themselves.
    #[doc(hidden)]
    pub fn recovered(self, draw: u64) -> Self {
        self.next(!(1 << 52) & !0xff | draw & 0xff)
    }

    /// Returns `true` if this may be the result of [`Self::recovered`].
    #[doc(hidden)]
    pub fn is_recovered(self) -> bool {
        self.recovered(self.draw).draw == self.draw
    }

    /// Returns the formation in which the survivors of this one continue.
    #[must_use]
    pub fn next(self, draw: u64) -> Self {
        let draw = match self.branch().bits {
            0 => untagged(draw),
            bits => bits | draw & RANDOM_MASK,
        };
        Self { lineage: self.lineage, epoch: self.epoch.saturating_add(1), draw }
    }

    /// Returns a successor on a new branch, for use when other nodes may continue too.
    #[doc(hidden)]
    pub fn branch_off(self, survivors: usize, draw: u64) -> Self {
        let depth = self.branch().depth().saturating_add(1).min(0xfff);
        let survivors = u64::from(u8::try_from(survivors).unwrap_or(u8::MAX));
        let draw = TAG | depth << 40 | survivors << 32 | draw & 0xffff_ffff;
        Self { draw, ..self.next(0) }
    }

    #[doc(hidden)]
    pub const fn branch(self) -> Branch {
        let has_branch = self.epoch > 1 && self.draw & TAG == TAG;
        Branch {
            lineage: self.lineage,
            bits: if has_branch { self.draw & !RANDOM_MASK } else { 0 },
        }
    }

    /// Returns `true` if `other` has ended and `self` holds every write that it acknowledged.
    #[must_use]
    pub fn succeeds(self, other: Self) -> bool {
        self.follows(other) && self.branch() == other.branch()
    }

    /// Returns `true` if `other` must yield to `self` when both are serving.
    ///
    /// The older lineage ranks higher. Within a lineage, the side that kept its majority wins, then
    /// the side with more survivors, then the later epoch.
    #[must_use]
    pub fn outranks(self, other: Self) -> bool {
        self.rank() > other.rank()
    }

    #[doc(hidden)]
    pub const fn rank(self) -> (Reverse<u64>, Reverse<u64>, u64, u64, u64) {
        let branch = self.branch();
        (Reverse(self.lineage), Reverse(branch.depth()), branch.bits, self.epoch, self.draw)
    }

    /// Returns `true` unless this is [`Self::NONE`].
    #[must_use]
    pub fn is_some(self) -> bool {
        self != Self::NONE
    }

    /// Returns `true` if `self` is a later epoch of the same lineage as `other`.
    #[must_use]
    pub const fn follows(self, other: Self) -> bool {
        self.lineage == other.lineage && self.epoch > other.epoch
    }
}

/// Adjusts `draw` so that it is non-zero and does not encode a branch.
fn untagged(draw: u64) -> u64 {
    if draw & TAG == TAG { draw >> 1 } else { draw.max(1) }
}

impl fmt::Display for FormationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.{}.{:016x}", self.lineage, self.epoch, self.draw)
    }
}

impl FromStr for FormationId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse_hex = |part: &str| {
            let is_valid = part.len() == 16 && part.bytes().all(|b| b.is_ascii_hexdigit());
            is_valid.then(|| u64::from_str_radix(part, 16).ok()).flatten()
        };
        let parse = || {
            let (lineage, rest) = text.split_once('.')?;
            let (epoch, draw) = rest.split_once('.')?;
            let is_decimal = epoch.bytes().all(|b| b.is_ascii_digit());
            let epoch = is_decimal.then(|| epoch.parse().ok()).flatten()?;
            let parsed = Self { lineage: parse_hex(lineage)?, epoch, draw: parse_hex(draw)? };
            (parsed.lineage > 0 && epoch > 0).then_some(parsed)
        };
        parse().ok_or_else(|| Error::Formation(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formation_round_trips_through_text() {
        for formation in [FormationId::first(0), FormationId::first(7).next(u64::MAX)] {
            assert_eq!(formation.to_string().parse(), Ok(formation));
        }
        let zeros = "0".repeat(16);
        for wrong in ["", "1.1.1", &FormationId::NONE.to_string(), &format!("{zeros}.x.{zeros}")] {
            assert!(wrong.parse::<FormationId>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_older_cluster_and_the_side_with_the_majority_rank_higher() {
        let old = FormationId::founded(1_000, u64::MAX);
        let young = FormationId::founded(2_000, 1);
        let small = old.branch_off(1, u64::MAX);
        let large = old.branch_off(4, 0);
        let order = [
            FormationId::first(7),
            FormationId::restored(4_000, u64::MAX),
            FormationId::restored(3_000, 0),
            old.recovered(0),
            old.next(u64::MAX),
            old,
            large,
            small.next(3),
            small,
            small.branch_off(200, 5),
            young.next(1),
            young,
        ];
        for (at, higher) in order.iter().enumerate() {
            for lower in &order[at + 1..] {
                assert!(higher.outranks(*lower) && !lower.outranks(*higher), "{higher} {lower}");
            }
        }
        assert!([old, small].iter().all(|it| it.recovered(7).is_recovered()));
        assert!([old, small].iter().all(|it| !it.next(7).is_recovered()));
        assert!(small.follows(old) && !small.succeeds(old));
        assert!(small.next(3).succeeds(small) && old.next(u64::MAX).succeeds(old));
    }

    #[test]
    fn only_a_later_epoch_of_the_same_lineage_follows() {
        let first = FormationId::first(7);
        let next = first.next(8);
        assert_eq!((next.lineage, next.epoch, next.draw), (7, 2, 8));
        assert!(next.follows(first) && !first.follows(next) && !next.follows(next));
        assert!(!FormationId::first(9).next(9).follows(first));
    }
}
