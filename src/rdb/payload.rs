//! What `DUMP` gives: one value with its version and its checksum.
//!
//! Owns the way back, which `RESTORE` takes. Invariant: a payload whose checksum does not fit is not looked at.

use super::crc::crc64;
use super::input::{Error, Input, Limits};
use super::{Value, file, read};

/// How long what stands behind the value is.
const FOOT: usize = 10;

/// Reads a value as `DUMP` gives it.
///
/// # Errors
/// [`Error::Version`] for what is no payload, or one that was damaged or written by a later version;
/// others when the value cannot be read, is larger than the limits, or has no elements.
pub fn restore(payload: &[u8], limits: Limits) -> Result<Value, Error> {
    let (found, known) = (0, file::VERSION_MAX);
    let Some((value, foot)) = payload.split_last_chunk::<FOOT>() else {
        return Err(Error::Version { found, known });
    };
    let [low, high, sum @ ..] = *foot;
    let summed = payload.get(..value.len().saturating_add(2)).unwrap_or_default();
    let found = u16::from_le_bytes([low, high]).into();
    if (found > known && found != read::VERSION_VALKEY)
        || crc64(0, summed) != u64::from_le_bytes(sum)
    {
        return Err(Error::Version { found, known });
    }
    let mut input = Input::new(value, limits);
    let kind = input.byte()?;
    let restored = read::value(&mut input, kind, found)?;
    if restored.is_empty() {
        return Err(input.damaged("a collection without elements"));
    }
    if input.offset() != value.len() as u64 {
        return Err(input.damaged("a value that ends too early"));
    }
    Ok(restored)
}
