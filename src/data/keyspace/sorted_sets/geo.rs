//! Executes the commands of `command/sorted_sets/geo.rs`.
//!
//! `geo_search.rs` finds the members. Invariant: a stored distance is never NaN, and is the same on
//! every machine.

use bytes::Bytes;

use super::geo_search::{self, Area, GeoMatch};
use super::members::SortedSet;
use crate::command::geo::{Center, Details, GeoCommand, Search};
use crate::command::geohash::Point;
use crate::command::{Error, Reply};
use crate::keyspace::What;
use crate::keyspace::answer::LazyReply;
use crate::keyspace::records::access::{Reader, Writer};

/// The cost of one distance calculation, relative to visiting a plain element.
const DISTANCE_EFFORT: usize = 8;

impl Reader<'_> {
    /// Returns a lazy reply, or `None` if `command` writes.
    pub(super) fn lazy_geo_reply(&self, command: &GeoCommand) -> Option<Result<LazyReply, Error>> {
        match command {
            GeoCommand::Positions { key, members, as_geohash } => {
                Some(self.geo_positions(key, members, *as_geohash))
            }
            GeoCommand::Distance { key, members, unit } => {
                Some(self.collection::<SortedSet>(key).map(|set| {
                    let [from, to] = members.each_ref().map(|member| point_of(set?, member));
                    let meters = from.zip(to).map(|(from, to)| geo_search::distance(from, to));
                    let reply = meters.map(|meters| distance_reply(meters / unit.meters()));
                    let finish = |mut replies: Vec<Reply>| replies.pop().unwrap_or(Reply::Nil);
                    LazyReply::new(finish, std::iter::once(reply))
                }))
            }
            GeoCommand::Search { search, details } => {
                let details = *details;
                Some(self.geo_search(search).map(|steps| {
                    let replies = steps.map(move |hit| Some(match_reply(hit?, details)));
                    LazyReply::new(Reply::Array, replies).with_weight(DISTANCE_EFFORT)
                }))
            }
            GeoCommand::Store { .. } => None,
        }
    }

    fn geo_positions(
        &self,
        key: &Bytes,
        members: &[Bytes],
        as_geohash: bool,
    ) -> Result<LazyReply, Error> {
        let set = self.collection::<SortedSet>(key)?;
        let points: Vec<_> = members.iter().map(|member| point_of(set?, member)).collect();
        let replies = points.into_iter().map(move |point| match as_geohash {
            true => Reply::bulk_or_nil(point.map(|point| point.geohash().into())),
            false => point.map_or(Reply::NilArray, point_reply),
        });
        Ok(LazyReply::new(Reply::Array, replies.map(Some)))
    }

    /// Returns the sorted set and the area to search, or `None` if the key does not exist.
    fn geo_area(&self, search: &Search) -> Result<Option<(SortedSet, Area)>, Error> {
        let Some(set) = self.collection::<SortedSet>(&search.key)? else { return Ok(None) };
        let center = match &search.center {
            Center::Point(point) => *point,
            Center::Member(member) => point_of(set, member)
                .ok_or(Error::text("ERR could not decode requested zset member"))?,
        };
        let area = Area { center, shape: search.shape, unit: search.unit.meters() };
        Ok(Some((set.clone(), area)))
    }

    fn geo_search(
        &self,
        search: &Search,
    ) -> Result<Box<dyn Iterator<Item = Option<GeoMatch>> + Send>, Error> {
        Ok(match self.geo_area(search)? {
            Some((set, area)) => Box::new(geo_search::run(set, area, search)),
            None => Box::new(std::iter::empty()),
        })
    }

    pub(crate) fn effort_of_geo(&self, command: &GeoCommand) -> usize {
        match command {
            GeoCommand::Positions { members, .. } => members.len(),
            GeoCommand::Distance { .. } => 1,
            GeoCommand::Search { search, .. } | GeoCommand::Store { search, .. } => {
                let target = self.geo_area(search).ok().flatten();
                let cells = target.map(|(set, area)| area.candidates(&set)).unwrap_or_default();
                let candidates: usize = cells.iter().map(ExactSizeIterator::len).sum();
                candidates.saturating_add(1).saturating_mul(DISTANCE_EFFORT)
            }
        }
    }
}

impl Writer<'_> {
    pub(super) fn geo(&mut self, command: &GeoCommand) -> Result<Reply, Error> {
        let GeoCommand::Store { search, destination, as_distance, is_radius } = command else {
            let lazy = self.reader().lazy_geo_reply(command);
            return Ok(lazy.expect("these are gathered, unless they write")?.reply());
        };
        let mut set = SortedSet::default();
        for GeoMatch { member, score, distance } in self.reader().geo_search(search)?.flatten() {
            set.insert(&member, if *as_distance { distance } else { score });
        }
        let what = if *is_radius { What::StoreRadius } else { What::StoreArea };
        Ok(self.store_members(destination, set.len(), set, what))
    }
}

fn point_of(set: &SortedSet, member: &[u8]) -> Option<Point> {
    set.score(member).map(Point::from_score)
}

fn point_reply(point: Point) -> Reply {
    Reply::Array(vec![Reply::Coordinate(point.longitude), Reply::Coordinate(point.latitude)])
}

/// Formats a distance with four decimals. Like Redis, scales the number before rounding.
fn distance_reply(distance: f64) -> Reply {
    let mut digits = format!("{:05.0}", (distance * 10_000.0).round_ties_even());
    digits.insert(digits.len() - 4, '.');
    Reply::Bulk(digits.into())
}

#[expect(clippy::cast_possible_truncation, reason = "a score inside a cell has at most 54 bits")]
fn match_reply(hit: GeoMatch, details: Details) -> Reply {
    let GeoMatch { member, score, distance } = hit;
    if details == Details::default() {
        return Reply::Bulk(member);
    }
    let mut parts = vec![Reply::Bulk(member)];
    parts.extend(details.distance.then(|| distance_reply(distance)));
    parts.extend(details.score.then_some(Reply::Integer(score as i64)));
    parts.extend(details.position.then(|| point_reply(Point::from_score(score))));
    Reply::Array(parts)
}
