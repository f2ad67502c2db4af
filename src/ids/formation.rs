//! The id of a cluster's incarnation, which the API calls a `FormationId`.
//!
//! Defines its three numbers, its text form, and the rank of two incarnations. Invariants:
//! incarnations of different lineages share nothing; within a branch, only the incarnation with the
//! highest epoch may continue; a rank never changes.
//!
//! Survivors that continue without a full proof begin a *branch*, because the other nodes may
//! continue too. Release 0.2.0 treats the numbers as random.
//!
//! ```text
//! lineage            12 bits set | 36 bits: when it was founded, in eighths of a second | 16 random bits
//! of a restore       bit 43 set | 35 bits: that date, inverted | 8 random bits
//! draw on a branch   12 bits set | 12 bits: depth | 8 bits: survivors | 16 bits drawn for the branch | 16 random bits
//! ```

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Error;

/// Marks a lineage that has a date, and a draw that has a branch.
const TAG: u64 = 0xfff << 52;
/// The bits of either that are random.
const RANDOM_MASK: u64 = 0xffff;
/// Marks the lineage of a restored backup. It is so low that it ranks first in every release.
const RESTORED_TAG: u64 = 1 << 43;
/// The bits of its date.
const RESTORED_DATE_MASK: u64 = (1 << 35) - 1;

/// The incarnations that share one history, in which each has all that the one before had
/// acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Branch {
    lineage: u64,
    /// Zero for the branch that the lineage began with.
    bits: u64,
}

impl Branch {
    /// Parses a branch, and returns the lowest incarnation that it can have in `epoch`.
    pub(crate) fn parse_at(text: &str, epoch: u64) -> Option<FormationId> {
        let (lineage, bits) = text.split_once('-')?;
        format!("{lineage}.{epoch}.{bits}").parse().ok()
    }

    /// How many times survivors have branched off on the way to it.
    const fn depth(self) -> u64 {
        self.bits >> 40 & 0xfff
    }
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.lineage, self.bits)
    }
}

/// Names one incarnation of a cluster. Two clusters that share a name and a secret differ in it,
/// and refuse each other's Raft traffic; so do the cluster before and after it was formed anew.
///
/// ```text
/// lineage, 16 hexadecimal digits . epoch, decimal . draw, 16 hexadecimal digits
/// ```
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct FormationId {
    /// What the initiator of the bootstrap drew; never changes. Zero: no incarnation.
    pub lineage: u64,
    /// How many times the cluster was formed: 1, and one more each time survivors form it anew.
    pub epoch: u64,
    /// What was drawn for this epoch, so that two survivors who both form the next one differ.
    pub draw: u64,
}

impl FormationId {
    /// No incarnation.
    pub const NONE: Self = Self { lineage: 0, epoch: 0, draw: 0 };

    /// Gives the first incarnation of a cluster, of a random number.
    #[must_use]
    pub fn first(draw: u64) -> Self {
        Self { lineage: draw.max(1), epoch: 1, draw: draw.max(1) }
    }

    /// The same with its date, by which the older of two clusters is known. `now` is in milliseconds since 1970.
    pub(crate) fn founded(now: u64, draw: u64) -> Self {
        let lineage = TAG | ((now / 125) << 16 & !TAG) | draw & RANDOM_MASK;
        Self { lineage, epoch: 1, draw: untagged(draw) }
    }

    /// Returns the first incarnation of a cluster that begins with a backup. It outranks all that
    /// began before `now`.
    pub(crate) fn restored(now: u64, draw: u64) -> Self {
        let lineage = RESTORED_TAG | (!(now / 125) & RESTORED_DATE_MASK) << 8 | draw & 0xff;
        Self { lineage, epoch: 1, draw: untagged(draw) }
    }

    pub(crate) const fn is_restored(self) -> bool {
        self.lineage / RESTORED_TAG == 1
    }

    /// Returns when the lineage began, in milliseconds since 1970, or zero if it has no date.
    pub(crate) const fn founded_at(self) -> u64 {
        if self.is_restored() {
            (!(self.lineage >> 8) & RESTORED_DATE_MASK) * 125
        } else if self.lineage & TAG == TAG {
            ((self.lineage & !TAG) >> 16) * 125
        } else {
            0
        }
    }

    /// Like [`Self::next`], but outranks any successor that survivors choose by themselves.
    pub(crate) fn recovered(self, draw: u64) -> Self {
        self.next(!(1 << 52) & !0xff | draw & 0xff)
    }

    /// Gives the incarnation in which survivors of this one go on.
    #[must_use]
    pub fn next(self, draw: u64) -> Self {
        let draw = match self.branch().bits {
            0 => untagged(draw),
            bits => bits | draw & RANDOM_MASK,
        };
        Self { lineage: self.lineage, epoch: self.epoch.saturating_add(1), draw }
    }

    /// Gives the incarnation in which so many survivors go on while others may do so too.
    pub(crate) fn branch_off(self, survivors: usize, draw: u64) -> Self {
        let depth = self.branch().depth().saturating_add(1).min(0xfff);
        let survivors = u64::from(u8::try_from(survivors).unwrap_or(u8::MAX));
        let draw = TAG | depth << 40 | survivors << 32 | draw & 0xffff_ffff;
        Self { draw, ..self.next(0) }
    }

    pub(crate) const fn branch(self) -> Branch {
        let has_branch = self.epoch > 1 && self.draw & TAG == TAG;
        Branch {
            lineage: self.lineage,
            bits: if has_branch { self.draw & !RANDOM_MASK } else { 0 },
        }
    }

    /// Tells whether this one has all that `other` had acknowledged, which has ended.
    #[must_use]
    pub fn succeeds(self, other: Self) -> bool {
        self.follows(other) && self.branch() == other.branch()
    }

    /// Tells whether `other` yields to this one when both serve. The older lineage ranks higher. Within a lineage the side that kept its
    /// majority does, then the one that had more survivors, then the later epoch.
    #[must_use]
    pub fn outranks(self, other: Self) -> bool {
        self.rank() > other.rank()
    }

    pub(crate) const fn rank(self) -> (Reverse<u64>, Reverse<u64>, u64, u64, u64) {
        let branch = self.branch();
        (Reverse(self.lineage), Reverse(branch.depth()), branch.bits, self.epoch, self.draw)
    }

    /// Tells whether this names an incarnation at all.
    #[must_use]
    pub fn is_some(self) -> bool {
        self != Self::NONE
    }

    /// Tells whether the cluster went on as this one after it was `other`.
    #[must_use]
    pub const fn follows(self, other: Self) -> bool {
        self.lineage == other.lineage && self.epoch > other.epoch
    }
}

/// A draw that names no branch.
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
        let (old, young) = (FormationId::founded(1_000, u64::MAX), FormationId::founded(2_000, 1));
        let (small, large) = (old.branch_off(1, u64::MAX), old.branch_off(4, 0));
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
