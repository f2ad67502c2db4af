//! Conversion between geographic positions, grid cells and sorted set scores.
//!
//! A score interleaves 26 bits of longitude with 26 bits of latitude, so each cell of a coarser
//! grid is one range of scores. Invariant: only IEEE arithmetic is used, so every machine gets the
//! same score. Source: <https://redis.io/commands/geoadd>, Redis 7.2.

use serde::{Deserialize, Serialize};

const LONGITUDE_MAX: f64 = 180.0;
/// The largest latitude, north or south: the edge of the Web Mercator projection.
const LATITUDE_MAX: f64 = 85.051_128_78;

/// Bits per coordinate in a score.
pub(crate) const DEPTH_MAX: u32 = 26;

/// A position in degrees.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// East of Greenwich.
    pub longitude: f64,
    /// North of the equator.
    pub latitude: f64,
}

impl Point {
    /// Returns `true` if the point can be encoded as a score.
    pub(crate) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    pub(crate) fn score(self) -> f64 {
        Cell::containing(self, DEPTH_MAX).scores().0
    }

    /// Returns the center of the cell that `score` encodes. Every score yields a valid point.
    #[expect(clippy::cast_possible_truncation, reason = "the fraction of a score means nothing")]
    pub(crate) fn from_score(score: f64) -> Self {
        let bits = if score < 0.0 { (score as i64).cast_unsigned() } else { score as u64 };
        let cell = Cell { column: even_bits(bits >> 1), row: even_bits(bits), depth: DEPTH_MAX };
        let (low, high) = cell.corners();
        let middle = |low: f64, high: f64, max: f64| ((low + high) / 2.0).clamp(-max, max);
        Self {
            longitude: middle(low.longitude, high.longitude, LONGITUDE_MAX),
            latitude: middle(low.latitude, high.latitude, LATITUDE_MAX),
        }
    }

    /// Returns the standard 11-character geohash (latitudes to ±90°). The last character is `0`.
    pub(crate) fn geohash(self) -> Vec<u8> {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let row = index(self.latitude, 90.0, DEPTH_MAX);
        let bits = Cell { row, ..Cell::containing(self, DEPTH_MAX) }.bits();
        let digit = |position: u32| {
            DIGITS[usize::from((bits >> (47 - 5 * position)).to_le_bytes()[0] & 31)]
        };
        (0..10).map(digit).chain(*b"0").collect()
    }
}

/// One cell of a grid with 2^`depth` columns and as many rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cell {
    column: u32,
    row: u32,
    /// From 1 to [`DEPTH_MAX`].
    depth: u32,
}

impl Cell {
    /// Returns the cell of `point`. As in Redis, the east and north edges map to outside the grid.
    pub(crate) fn containing(point: Point, depth: u32) -> Self {
        let column = index(point.longitude, LONGITUDE_MAX, depth);
        Self { column, row: index(point.latitude, LATITUDE_MAX, depth), depth }
    }

    /// Returns the cell at the given offset. The grid wraps at its edges.
    pub(crate) const fn offset_by(self, east: i32, north: i32) -> Self {
        const fn step(index: u32, by: i32, depth: u32) -> u32 {
            if by == 0 { index } else { index.wrapping_add_signed(by) & ((1 << depth) - 1) }
        }
        let Self { column, row, depth } = self;
        Self { column: step(column, east, depth), row: step(row, north, depth), depth }
    }

    /// Returns the south-west and north-east corners.
    pub(crate) fn corners(self) -> (Point, Point) {
        let edge = |index: u32, max: f64| {
            f64::from(index) / f64::from(1_u32 << self.depth) * (2.0 * max) - max
        };
        let corner = |offset: u32| Point {
            longitude: edge(self.column.wrapping_add(offset), LONGITUDE_MAX),
            latitude: edge(self.row.wrapping_add(offset), LATITUDE_MAX),
        };
        (corner(0), corner(1))
    }

    /// Returns the cell's half-open range of scores.
    pub(crate) fn scores(self) -> (f64, f64) {
        let score = |bits: u64| (bits << (2 * (DEPTH_MAX - self.depth))) as f64;
        (score(self.bits()), score(self.bits().wrapping_add(1)))
    }

    fn bits(self) -> u64 {
        let spread = |index: u32| {
            let step = |bits: u64, (shift, mask): (u32, u64)| (bits | (bits << shift)) & mask;
            [16, 8, 4, 2, 1].into_iter().zip(MASKS.into_iter().skip(1)).fold(u64::from(index), step)
        };
        (spread(self.column) << 1) | spread(self.row)
    }
}

/// The lower half of every 64, 32, 16, 8, 4 and 2 bits.
const MASKS: [u64; 6] = [
    0x0000_0000_ffff_ffff,
    0x0000_ffff_0000_ffff,
    0x00ff_00ff_00ff_00ff,
    0x0f0f_0f0f_0f0f_0f0f,
    0x3333_3333_3333_3333,
    0x5555_5555_5555_5555,
];

/// Packs the bits at even positions into a `u32`.
fn even_bits(bits: u64) -> u32 {
    let step = |bits: u64, (shift, mask): (u32, u64)| (bits | (bits >> shift)) & mask;
    let steps = [1, 2, 4, 8, 16].into_iter().zip(MASKS.into_iter().rev().skip(1));
    u32::try_from(steps.fold(bits & MASKS[5], step)).expect("the last mask has 32 bits")
}

/// Returns which of 2^`depth` equal intervals of `-max..max` contains `degrees`.
#[expect(clippy::cast_possible_truncation, reason = "it rounds down on purpose")]
fn index(degrees: f64, max: f64, depth: u32) -> u32 {
    ((degrees + max) / (2.0 * max) * f64::from(1_u32 << depth)) as u32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn score_round_trips_and_lies_in_every_enclosing_cell(
            longitude in -180.0..180.0_f64, latitude in -85.05..85.05_f64, depth in 1..=DEPTH_MAX,
        ) {
            let point = Point { longitude, latitude };
            let decoded = Point::from_score(point.score());
            prop_assert!((decoded.longitude - longitude).abs() < 3e-6);
            prop_assert!((decoded.latitude - latitude).abs() < 2e-6);
            let (first, end) = Cell::containing(point, depth).scores();
            prop_assert!((first..end).contains(&point.score()));
        }

        #[test]
        fn any_score_is_a_valid_point(bits: u64) {
            let point = Point::from_score(f64::from_bits(bits));
            prop_assert!(point.is_valid() && point.geohash().len() == 11);
        }
    }
}
