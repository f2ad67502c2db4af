//! Finds the members of a sorted set that lie in a circle or a box on the earth.
//!
//! Checks the members of the cell around the center and of its neighbours. Invariant: the cells,
//! their order and the order of each calculation match Redis, because they affect the result.
//! Source: Redis 7.2, `geohash_helper.c`.

use std::ops::{Bound, Range};

use bytes::Bytes;
use quorate_base::ordered::OrdMap;

use super::members::{RankIter, SortedSet};
use super::trigonometry::{asin, cos, sin};
use crate::command::geo::{Search, Shape};
use crate::command::geohash::{Cell, DEPTH_MAX, Point};

/// In meters.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// Half the width of the Mercator projection, in meters.
const HALF_EQUATOR: f64 = 20_037_726.37;
/// One degree, in radians.
const DEGREE: f64 = std::f64::consts::PI / 180.0;

/// The (east, north) offsets of the cells to search, in search order.
const NEIGHBOURS: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// Returns the distance in meters, by the haversine formula.
pub(super) fn distance(from: Point, to: Point) -> f64 {
    let across = sin((to.longitude * DEGREE - from.longitude * DEGREE) / 2.0);
    if across == 0.0 {
        return along_meridian(from, to);
    }
    let from = from.latitude * DEGREE;
    let to = to.latitude * DEGREE;
    let along = sin((to - from) / 2.0);
    2.0 * EARTH_RADIUS * asin((along * along + cos(from) * cos(to) * across * across).sqrt())
}

fn along_meridian(from: Point, to: Point) -> f64 {
    EARTH_RADIUS * (to.latitude * DEGREE - from.latitude * DEGREE).abs()
}

#[derive(Clone, Copy)]
pub(super) struct Area {
    pub(super) center: Point,
    pub(super) shape: Shape,
    /// Meters per unit of the shape.
    pub(super) unit: f64,
}

impl Area {
    /// Returns the distance from the center in meters, if `point` is inside the area.
    fn distance_inside(self, point: Point) -> Option<f64> {
        let Self { center, shape, unit } = self;
        match shape {
            Shape::Circle(radius) => {
                Some(distance(center, point)).filter(|it| *it <= radius * unit)
            }
            Shape::Box(width, height) => {
                let beside = Point { longitude: center.longitude, ..point };
                let is_inside = along_meridian(point, center) <= height * unit / 2.0
                    && distance(point, beside) <= width * unit / 2.0;
                is_inside.then(|| distance(center, point))
            }
        }
    }

    /// Returns the south-west and north-east corners of the bounding box.
    fn corners(self) -> (Point, Point) {
        let (east, north) = match self.shape {
            Shape::Circle(radius) => (radius, radius),
            Shape::Box(width, height) => (width / 2.0, height / 2.0),
        };
        let Point { longitude, latitude } = self.center;
        let north = self.unit * north / EARTH_RADIUS / DEGREE;
        // The box spans the most longitude at the edge nearer to a pole.
        let edge = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = self.unit * east / EARTH_RADIUS / cos(edge * DEGREE) / DEGREE;
        (
            Point { longitude: longitude - east, latitude: latitude - north },
            Point { longitude: longitude + east, latitude: latitude + north },
        )
    }

    /// Returns the grid depth at which a cell is about as large as the area.
    fn depth(self) -> u32 {
        let extent = match self.shape {
            Shape::Circle(radius) => radius,
            Shape::Box(width, height) => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
        };
        let mut extent = extent * self.unit;
        let mut doublings = 0_u32;
        while extent < HALF_EQUATOR && doublings < 2 * DEPTH_MAX {
            (extent, doublings) = (extent * 2.0, doublings + 1);
        }
        // Cells are narrower near the poles.
        let latitude = self.center.latitude.abs();
        let coarser = 1 + u32::from(latitude > 66.0) + u32::from(latitude > 80.0);
        doublings.saturating_sub(coarser).clamp(1, DEPTH_MAX)
    }

    /// Returns the distinct cells that cover the area.
    fn cells(self) -> Vec<Cell> {
        let (low, high) = self.corners();
        let mut depth = self.depth();
        let beside =
            |east, north| Cell::containing(self.center, depth).offset_by(east, north).corners();
        let is_too_small = beside(0, 1).1.latitude < high.latitude
            || beside(0, -1).0.latitude > low.latitude
            || beside(1, 0).1.longitude < high.longitude
            || beside(-1, 0).0.longitude > low.longitude;
        depth -= u32::from(is_too_small && depth > 1);
        let middle = Cell::containing(self.center, depth);
        let (start, end) = middle.corners();
        let mut cells = Vec::new();
        for (east, north) in NEIGHBOURS {
            let is_outside = (north < 0 && start.latitude < low.latitude)
                || (north > 0 && end.latitude > high.latitude)
                || (east < 0 && start.longitude < low.longitude)
                || (east > 0 && end.longitude > high.longitude);
            let cell = middle.offset_by(east, north);
            if (depth == 1 || !is_outside) && !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }

    /// Returns the rank range of the members in each covering cell.
    pub(super) fn candidates(self, set: &SortedSet) -> Vec<Range<usize>> {
        let ranks = |(first, end): (f64, f64)| {
            set.ranks_by_score(Bound::Included(first), Bound::Excluded(end))
        };
        self.cells().into_iter().map(Cell::scores).map(ranks).collect()
    }
}

pub(super) struct GeoMatch {
    pub(super) member: Bytes,
    pub(super) score: f64,
    /// In the unit of the search.
    pub(super) distance: f64,
}

/// Runs a search incrementally. Yields `None` for a step that only checks a candidate.
pub(super) fn run(
    set: SortedSet,
    area: Area,
    search: &Search,
) -> impl Iterator<Item = Option<GeoMatch>> + Send + use<> {
    let Search { is_descending, count, is_any, .. } = *search;
    let limit = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
    let cells = area.candidates(&set).into_iter();
    let mut candidates = cells.flat_map(move |ranks| RankIter::new(set.clone(), ranks, false));
    // Ordered by distance, then by discovery.
    let mut best = OrdMap::<(u64, usize), GeoMatch>::new();
    let mut count = 0_usize;
    std::iter::from_fn(move || {
        let next = if is_any && count >= limit { None } else { candidates.next() };
        let Some((member, score)) = next else {
            return best.pop_first().map(|(_, hit)| Some(hit));
        };
        let Some(meters) = area.distance_inside(Point::from_score(score)) else {
            return Some(None);
        };
        let hit = GeoMatch { member, score, distance: meters / area.unit };
        count += 1;
        let Some(is_descending) = is_descending else { return Some(Some(hit)) };
        // Non-negative doubles sort like their bit patterns.
        let order = if is_descending { !meters.to_bits() } else { meters.to_bits() };
        best.insert((order, count), hit);
        if best.len() > limit {
            best.pop_last();
        }
        Some(None)
    })
}
