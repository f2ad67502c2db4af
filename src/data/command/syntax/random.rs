//! The counts of commands that draw at random: `SPOP`, `SRANDMEMBER`, `HRANDFIELD`.
//!
//! Invariant: a parsed count asks for at most [`REPEATS_MAX`] draws with repetition. The size of
//! the collection bounds draws without repetition.

use super::arguments::Arguments;
use crate::command::reply::Error;

/// The maximum number of draws for a negative count. Redis has no limit and can exhaust memory.
pub const REPEATS_MAX: u64 = 1_048_576;

/// Parses a count, where a negative value allows repeats.
///
/// # Errors
/// Fails if the count is not an integer, or is below -[`REPEATS_MAX`].
pub(in crate::command) fn signed_count(arguments: &mut Arguments<'_>) -> Result<i64, Error> {
    let count = arguments.integer()?;
    if count == i64::MIN {
        return Err(negation_overflow());
    }
    if count < 0 && count.unsigned_abs() > REPEATS_MAX {
        return Err(Error::Text(
            format!("ERR value is out of range, at most {REPEATS_MAX} draws may repeat").into(),
        ));
    }
    Ok(count)
}

/// Returns Redis' error for `i64::MIN`, which cannot be negated.
pub(in crate::command) const fn negation_overflow() -> Error {
    Error::text(
        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
    )
}

/// Reads a count that must not be negative.
pub(in crate::command) fn positive_count(arguments: &mut Arguments<'_>) -> Result<u64, Error> {
    arguments.unsigned(Error::NotPositive)
}
