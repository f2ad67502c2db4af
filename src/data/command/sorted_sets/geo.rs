//! Grammar, table rows and parsers of the GEO commands.
//!
//! A geo index is a sorted set, and GEOADD becomes ZADD here. The other effects are in
//! `keyspace/sorted_sets/geo.rs`. Invariant: a parsed point is valid, and no length is negative.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::geohash::Point;
use super::score::parse_score;
use super::sorted_set::{Condition, SortedSetCommand};
use crate::command::Command;
use crate::command::arguments::Arguments;
use crate::command::reply::Error;
use crate::command::table::{Rows, Spec};

/// A unit of length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unit {
    /// `M`.
    Meters,
    /// `KM`.
    Kilometers,
    /// `FT`.
    Feet,
    /// `MI`.
    Miles,
}

impl Unit {
    /// Returns the unit's length in meters, as in Redis, whose mile is 4 mm short.
    #[must_use]
    pub const fn meters(self) -> f64 {
        match self {
            Self::Meters => 1.0,
            Self::Kilometers => 1000.0,
            Self::Feet => 0.3048,
            Self::Miles => 1609.34,
        }
    }
}

/// The center of the search area.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Center {
    /// At a position.
    Point(Point),
    /// At a member of the same key.
    Member(Bytes),
}

/// The area around the center, in the unit of the search.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Shape {
    /// A circle with this radius.
    Circle(f64),
    /// A box with this width and this height.
    Box(f64, f64),
}

/// The parameters of a geo search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Search {
    /// The key.
    pub key: Bytes,
    /// The center of the search area.
    pub center: Center,
    /// The shape and size of the area.
    pub shape: Shape,
    /// The unit of the shape and of the distances.
    pub unit: Unit,
    /// `Some(true)` sorts farthest first, `Some(false)` nearest first; `None` does not sort.
    pub is_descending: Option<bool>,
    /// The maximum number of results.
    pub count: Option<u64>,
    /// Whether to stop after the first `count` matches (`ANY`).
    pub is_any: bool,
}

/// The extra fields to return with each member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details {
    /// `WITHDIST`.
    pub distance: bool,
    /// `WITHHASH`.
    pub score: bool,
    /// `WITHCOORD`.
    pub position: bool,
}

/// A command on a sorted set whose scores are positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GeoCommand {
    /// Returns the positions of members.
    ///
    /// ```text
    /// GEOPOS key [member …]    GEOHASH key [member …]
    /// ```
    ///
    /// Reply: per member, its longitude and latitude, its geohash, or nil. Cost: O(members).
    /// Source: <https://redis.io/commands/geopos>, Redis 7.2.
    Positions {
        /// The key.
        key: Bytes,
        /// The members.
        members: Vec<Bytes>,
        /// Whether to return geohashes.
        as_geohash: bool,
    },
    /// Returns the distance between two members.
    ///
    /// ```text
    /// GEODIST key member member [M | KM | FT | MI]
    /// ```
    ///
    /// Reply: text with four decimals, or nil. Cost: O(1). Source:
    /// <https://redis.io/commands/geodist>, Redis 7.2.
    Distance {
        /// The key.
        key: Bytes,
        /// The members.
        members: [Bytes; 2],
        /// The unit of the reply.
        unit: Unit,
    },
    /// Returns the members in an area.
    ///
    /// ```text
    /// GEOSEARCH key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius unit | BYBOX width height unit> options
    /// GEORADIUS[_RO] key longitude latitude radius unit options
    /// GEORADIUSBYMEMBER[_RO] key member radius unit options
    /// options: [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]
    /// ```
    ///
    /// Reply: the members, each in an array with its details if there are any. Cost: O(members of
    /// the cells around the area). Source: <https://redis.io/commands/geosearch>, Redis 7.2.
    ///
    /// Members at equal distances stay in the order in which the search found them.
    Search {
        /// The search parameters.
        search: Search,
        /// The extra fields to return with each member.
        details: Details,
    },
    /// Stores the members in an area at another key.
    ///
    /// ```text
    /// GEOSEARCHSTORE destination key … [STOREDIST]
    /// GEORADIUS[BYMEMBER] key … <STORE destination | STOREDIST destination>
    /// ```
    ///
    /// Reply: the number of members stored. Cost: as for a search. Source:
    /// <https://redis.io/commands/geosearchstore>, Redis 7.2.
    ///
    /// The scores from `STOREDIST` can differ from those of Redis in their last bits.
    Store {
        /// The search parameters.
        search: Search,
        /// The destination key.
        destination: Bytes,
        /// Whether to store distances instead of positions as the scores.
        as_distance: bool,
        /// Whether to emit the keyspace event of `GEORADIUS`.
        is_radius: bool,
    },
}

impl GeoCommand {
    /// Returns the key that the command writes, if any.
    #[must_use]
    pub const fn written(&self) -> Option<&Bytes> {
        if let Self::Store { destination, .. } = self { Some(destination) } else { None }
    }
}

impl From<GeoCommand> for Command {
    fn from(command: GeoCommand) -> Self {
        Self::SortedSet(SortedSetCommand::Geo(Box::new(command)))
    }
}

const ROWS: Rows = Rows("geo");

const WRITE: &str = "write denyoom";
const MAY_STORE: &str = "write denyoom movablekeys";

pub(in crate::command) const SPECS: &[Spec] = &[
    ROWS.row("geoadd", -5, WRITE, "Gives members of a sorted set positions.", add),
    ROWS.row("geopos", -2, "readonly", "Gives the positions of members.", positions),
    ROWS.row("geohash", -2, "readonly", "Gives the geohashes of members.", positions),
    ROWS.row("geodist", -4, "readonly", "Gives the distance between two members.", distance),
    ROWS.row("geosearch", -7, "readonly", "Gives the members in an area.", search),
    ROWS.keyed("geosearchstore", -8, WRITE, (1, 2, 1), "Keeps the members in an area.", search),
    ROWS.row("georadius", -6, MAY_STORE, "Gives or keeps the members near a position.", search),
    ROWS.row("georadius_ro", -6, "readonly", "Gives the members near a position.", search),
    ROWS.row("georadiusbymember", -5, MAY_STORE, "Gives or keeps the members near one.", search),
    ROWS.row("georadiusbymember_ro", -5, "readonly", "Gives the members near one.", search),
];

/// Returns the keys of a `GEORADIUS[BYMEMBER]` request whose options start at index `fixed`.
pub(in crate::command) fn keys_of_radius(words: &[Bytes], fixed: usize) -> Vec<Bytes> {
    let mut keys: Vec<Bytes> = words.get(1).into_iter().cloned().collect();
    let mut options = words.iter().skip(fixed);
    while let Some(word) = options.next() {
        if word.eq_ignore_ascii_case(b"store") || word.eq_ignore_ascii_case(b"storedist") {
            keys.extend(options.next().cloned());
        }
    }
    keys
}

fn number(arguments: &mut Arguments<'_>, error: Error) -> Result<f64, Error> {
    parse_score(&arguments.take()?).ok_or(error)
}

fn point(arguments: &mut Arguments<'_>) -> Result<Point, Error> {
    let longitude = number(arguments, Error::NotFloat)?;
    let latitude = number(arguments, Error::NotFloat)?;
    Some(Point { longitude, latitude }).filter(|point| point.is_valid()).ok_or_else(|| {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        Error::Text(text.into())
    })
}

fn unit(arguments: &mut Arguments<'_>) -> Result<Unit, Error> {
    let units =
        [("m", Unit::Meters), ("km", Unit::Kilometers), ("ft", Unit::Feet), ("mi", Unit::Miles)];
    let unknown = Error::text("ERR unsupported unit provided. please use M, KM, FT, MI");
    arguments.one_of(units).ok_or(unknown)
}

fn circle(arguments: &mut Arguments<'_>) -> Result<(Shape, Unit), Error> {
    let radius = number(arguments, Error::text("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(Error::text("ERR radius cannot be negative"));
    }
    Ok((Shape::Circle(radius), unit(arguments)?))
}

fn rectangle(arguments: &mut Arguments<'_>) -> Result<(Shape, Unit), Error> {
    let width = number(arguments, Error::text("ERR need numeric width"))?;
    let height = number(arguments, Error::text("ERR need numeric height"))?;
    if width < 0.0 || height < 0.0 {
        return Err(Error::text("ERR height or width cannot be negative"));
    }
    Ok((Shape::Box(width, height), unit(arguments)?))
}

/// ```text
/// GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member …]
/// ```
fn add(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let [only_new, only_old, count_changed] = arguments.flags(["nx", "xx", "ch"]);
    if arguments.is_empty() || !arguments.len().is_multiple_of(3) || (only_new && only_old) {
        return Err(Error::Syntax);
    }
    let mut members = Vec::with_capacity(arguments.len() / 3);
    while !arguments.is_empty() {
        members.push((point(arguments)?.score(), arguments.take()?));
    }
    let is_there = (only_new || only_old).then_some(only_old);
    let condition = Condition { is_there, is_greater: None };
    Ok(Command::SortedSet(SortedSetCommand::Add { key, members, condition, count_changed }))
}

fn positions(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let members = arguments.remaining();
    Ok(GeoCommand::Positions { key, members, as_geohash: arguments.name() == "geohash" }.into())
}

fn distance(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let key = arguments.take()?;
    let members = [arguments.take()?, arguments.take()?];
    let unit = if arguments.len() == 1 { unit(arguments)? } else { Unit::Meters };
    arguments.end()?;
    Ok(GeoCommand::Distance { key, members, unit }.into())
}

#[derive(Default)]
struct Options {
    center: Option<Center>,
    area: Option<(Shape, Unit)>,
    is_descending: Option<bool>,
    count: Option<u64>,
    is_any: bool,
    details: Details,
    destination: Option<Bytes>,
    as_distance: bool,
}

impl Options {
    /// Consumes an option common to all searches. Returns `false` if the next argument is not one.
    fn take_common(&mut self, arguments: &mut Arguments<'_>) -> Result<bool, Error> {
        if arguments.keyword("withdist") {
            self.details.distance = true;
        } else if arguments.keyword("withhash") {
            self.details.score = true;
        } else if arguments.keyword("withcoord") {
            self.details.position = true;
        } else if arguments.keyword("any") {
            self.is_any = true;
        } else if arguments.keyword("asc") {
            self.is_descending = Some(false);
        } else if arguments.keyword("desc") {
            self.is_descending = Some(true);
        } else if arguments.len() > 1 && arguments.keyword("count") {
            let count = u64::try_from(arguments.integer()?).ok().filter(|count| *count > 0);
            self.count = Some(count.ok_or(Error::text("ERR COUNT must be > 0"))?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Consumes an option specific to `GEORADIUS` and `GEORADIUSBYMEMBER`.
    fn take_radius_option(&mut self, arguments: &mut Arguments<'_>) -> Result<(), Error> {
        if arguments.name().ends_with("_ro") || arguments.len() < 2 {
            return Err(Error::Syntax);
        }
        let choices = [("storedist", true), ("store", false)];
        self.as_distance = arguments.one_of(choices).ok_or(Error::Syntax)?;
        self.destination = Some(arguments.take()?);
        Ok(())
    }

    /// Consumes a `GEOSEARCH[STORE]` option. Mixing two kinds of center or shape is an error.
    fn take_search_option(&mut self, arguments: &mut Arguments<'_>) -> Result<(), Error> {
        let remaining = arguments.len().saturating_sub(1);
        let is_point = self.center.as_ref().map(|center| matches!(center, Center::Point(_)));
        let is_circle = self.area.map(|(shape, _)| matches!(shape, Shape::Circle(_)));
        if self.destination.is_some() && arguments.keyword("storedist") {
            self.as_distance = true;
        } else if remaining > 0 && is_point != Some(true) && arguments.keyword("frommember") {
            self.center = Some(Center::Member(arguments.take()?));
        } else if remaining > 1 && is_point != Some(false) && arguments.keyword("fromlonlat") {
            self.center = Some(Center::Point(point(arguments)?));
        } else if remaining > 1 && is_circle != Some(false) && arguments.keyword("byradius") {
            self.area = Some(circle(arguments)?);
        } else if remaining > 2 && is_circle != Some(true) && arguments.keyword("bybox") {
            self.area = Some(rectangle(arguments)?);
        } else {
            return Err(Error::Syntax);
        }
        Ok(())
    }
}

fn search(arguments: &mut Arguments<'_>) -> Result<Command, Error> {
    let name = arguments.name();
    let is_radius = name.starts_with("georadius");
    let destination = if name == "geosearchstore" { Some(arguments.take()?) } else { None };
    let key = arguments.take()?;
    let mut options = Options { destination, ..Options::default() };
    if is_radius {
        options.center = Some(match name.contains("bymember") {
            true => Center::Member(arguments.take()?),
            false => Center::Point(point(arguments)?),
        });
        options.area = Some(circle(arguments)?);
    }
    while !arguments.is_empty() {
        match options.take_common(arguments)? {
            true => {}
            false if is_radius => options.take_radius_option(arguments)?,
            false => options.take_search_option(arguments)?,
        }
    }
    let Options { center, area, is_descending, count, is_any, details, destination, as_distance } =
        options;
    if destination.is_some() && details != Details::default() {
        let subject = if is_radius { "STORE option in GEORADIUS" } else { "GEOSEARCHSTORE" };
        let text = format!(
            "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        );
        return Err(Error::Text(text.into()));
    }
    let missing = |which: &str| {
        let name = name.to_ascii_uppercase();
        Error::Text(format!("ERR exactly one of {which} can be specified for {name}").into())
    };
    let center = center.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
    let (shape, unit) = area.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;
    if is_any && count.is_none() {
        return Err(Error::text("ERR the ANY argument requires COUNT argument"));
    }
    // `COUNT` without `ANY` implies `ASC`.
    let is_descending = is_descending.or((count.is_some() && !is_any).then_some(false));
    let search = Search { key, center, shape, unit, is_descending, count, is_any };
    Ok(Command::from(match destination {
        Some(destination) => GeoCommand::Store { search, destination, as_distance, is_radius },
        None => GeoCommand::Search { search, details },
    }))
}
