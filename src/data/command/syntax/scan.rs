//! The arguments shared by `SCAN`, `SSCAN`, `HSCAN` and `ZSCAN`: cursor, filter and count.
//!
//! The scanned collection defines what a cursor means. Invariant: a parsed count is at least one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::arguments::{Arguments, parse_integer};
use crate::command::reply::Error;

/// The default page size. Source: Redis 7.2, `scanGenericCommand`.
const COUNT_DEFAULT: u64 = 10;

/// A request for one page of a scan.
///
/// ```text
/// cursor [MATCH pattern] [COUNT count]
/// ```
///
/// Source: <https://redis.io/commands/scan>, Redis 7.2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The position to resume from; 0 starts a new scan.
    pub cursor: u64,
    /// A glob filter on the visited elements, so a page may hold fewer than `count`.
    pub pattern: Option<Bytes>,
    /// The approximate number of elements to visit.
    pub count: u64,
}

impl Page {
    /// Creates a page request at `cursor` with default options.
    #[must_use]
    pub const fn new(cursor: u64) -> Self {
        Self { cursor, pattern: None, count: COUNT_DEFAULT }
    }

    /// Reads the cursor, which may have leading zeros as Redis allows.
    ///
    /// # Errors
    /// Returns `ERR invalid cursor` if the argument is not an unsigned 64-bit integer.
    pub fn cursor(arguments: &mut Arguments<'_>) -> Result<u64, Error> {
        let text = arguments.take()?;
        let number = std::str::from_utf8(&text).ok().filter(|text| !text.starts_with('+'));
        let number = number.and_then(|text| text.parse().ok());
        number.ok_or(Error::text("ERR invalid cursor"))
    }

    /// Parses the cursor and all options.
    ///
    /// # Errors
    /// `ERR invalid cursor`, [`Error::Syntax`] or [`Error::NotInteger`].
    pub fn parse(arguments: &mut Arguments<'_>) -> Result<Self, Error> {
        let cursor = Self::cursor(arguments)?;
        let mut page = Self::new(cursor);
        while !arguments.is_empty() {
            if !page.option(arguments)? {
                return Err(Error::Syntax);
            }
        }
        Ok(page)
    }

    /// Consumes a `MATCH` or `COUNT` option. Returns `false` if the next argument is neither.
    ///
    /// # Errors
    /// [`Error::Syntax`] for a missing value or a count below one, or [`Error::NotInteger`].
    pub fn option(&mut self, arguments: &mut Arguments<'_>) -> Result<bool, Error> {
        let missing = |_| Error::Syntax;
        if arguments.keyword("match") {
            self.pattern = Some(arguments.take().map_err(missing)?);
        } else if arguments.keyword("count") {
            let count = arguments.take().map_err(missing)?;
            let count = parse_integer(&count).ok_or(Error::NotInteger)?;
            self.count =
                u64::try_from(count).ok().filter(|count| *count > 0).ok_or(Error::Syntax)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}
