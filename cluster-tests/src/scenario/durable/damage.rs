//! Corrupts files as a bad disk would, without knowing their format.
//!
//! Files are preallocated, so the end of the data is the last non-zero byte.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::harness::failure::Outcome;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    /// Flips a bit this many bytes before the end of the data, in one of the last records.
    FlipBeforeEnd(usize),
    /// Flips a bit in the middle of the data.
    FlipInside,
    /// Truncates the file this many bytes before the end of the data.
    Truncate(usize),
    /// The last 512-byte sector with content reads as zeros.
    ZeroSector,
    /// The file is empty.
    Empty,
}

/// Every kind that is tried on each file.
pub(super) const KINDS: [Damage; 8] = [
    Damage::FlipBeforeEnd(1),
    Damage::FlipBeforeEnd(10),
    Damage::FlipBeforeEnd(100),
    Damage::FlipInside,
    Damage::Truncate(1),
    Damage::Truncate(60),
    Damage::ZeroSector,
    Damage::Empty,
];

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FlipBeforeEnd(back) => write!(f, "a bit flipped {back} bytes before the end"),
            Self::FlipInside => f.write_str("a bit flipped in the middle"),
            Self::Truncate(bytes) => write!(f, "cut {bytes} bytes before the end"),
            Self::ZeroSector => f.write_str("the last sector zeroed"),
            Self::Empty => f.write_str("emptied"),
        }
    }
}

impl Damage {
    /// Damages `bytes`. Returns `true` if they changed.
    #[must_use]
    pub(super) fn apply(self, bytes: &mut Vec<u8>) -> bool {
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return false };
        let end = last + 1;
        match self {
            Self::FlipBeforeEnd(back) => end.checked_sub(back).is_some_and(|at| flip(bytes, at)),
            Self::FlipInside => flip(bytes, end / 2),
            Self::Truncate(count) => {
                let length = end.checked_sub(count);
                length.inspect(|length| bytes.truncate(*length)).is_some()
            }
            Self::ZeroSector => {
                let sector = last / 512 * 512;
                if let Some(bytes) = bytes.get_mut(sector..end) {
                    bytes.fill(0);
                }
                true
            }
            Self::Empty => {
                bytes.clear();
                true
            }
        }
    }
}

fn flip(bytes: &mut [u8], at: usize) -> bool {
    bytes.get_mut(at).map(|byte| *byte ^= 0x10).is_some()
}

/// Returns the non-empty files below `folder`, sorted by path.
///
/// # Errors
/// Fails if the folder cannot be read.
pub(super) fn files(folder: &Path) -> Outcome<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            paths.extend(files(&entry.path())?);
        } else if entry.metadata()?.len() > 0 {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn damaged(damage: Damage, bytes: &[u8]) -> (bool, Vec<u8>) {
        let mut bytes = bytes.to_vec();
        (damage.apply(&mut bytes), bytes)
    }

    #[test]
    fn trailing_zeros_do_not_count_as_data() {
        let mut long = vec![7; 600];
        long.extend([0; 400]);
        let (_, flipped) = damaged(Damage::FlipBeforeEnd(1), &long);
        assert_eq!((flipped[598], flipped[599], flipped[600]), (7, 7 ^ 0x10, 0));
        assert_eq!(damaged(Damage::FlipInside, &long).1[300], 7 ^ 0x10);
        assert_eq!(damaged(Damage::Truncate(60), &long).1.len(), 540);
        let (_, zeroed) = damaged(Damage::ZeroSector, &long);
        assert_eq!((zeroed[511], zeroed[512], zeroed.len()), (7, 0, 1000));
        assert!(damaged(Damage::Empty, &long).1.is_empty());
    }

    #[test]
    fn too_short_input_is_unchanged() {
        for kind in KINDS {
            assert_eq!(damaged(kind, &[0, 0]), (false, vec![0, 0]), "{kind}");
        }
        assert_eq!(damaged(Damage::FlipBeforeEnd(10), &[1; 5]), (false, vec![1; 5]));
        assert_eq!(damaged(Damage::Truncate(60), &[1; 5]), (false, vec![1; 5]));
    }
}
