//! Reads a `DUMP` payload for `RESTORE`: one value with its version and checksum.
//!
//! Invariant: a payload with a wrong checksum is not parsed.

use std::ops::RangeInclusive;

use super::crc::crc64;
use super::input::{Error, Input, Limits};
use super::templates::Templates;
use super::{Value, file, read, valkey};

const FOOTER_LEN: usize = 10;

/// The versions in which a checksum of zero means that there is none. Redis sends such payloads to
/// its replicas, as in place of `HIMPORT SET`.
const OPTIONAL_CHECKSUM: RangeInclusive<u32> = 14..=file::VERSION_MAX;

/// Decodes a `DUMP` payload.
///
/// # Errors
/// Returns [`Error::Version`] for an unsupported version, or with version 0 for a bad footer. Also
/// fails if the value is malformed, empty, or exceeds `limits`.
pub fn restore(payload: &[u8], limits: Limits) -> Result<Value, Error> {
    let (value, version) = unseal(payload)?;
    let mut input = Input::new(value, limits);
    let mut kind = input.byte()?;
    if kind == read::KEY_METADATA && !valkey::is_version(version) {
        read::skip_key_metadata(&mut input)?;
        kind = input.byte()?;
    }
    let restored = read::value(&mut input, kind, version, &Templates::default())?;
    if restored.is_empty() {
        return Err(input.damaged("a collection without elements"));
    }
    if input.offset() != value.len() as u64 {
        return Err(input.damaged("a value that ends too early"));
    }
    Ok(restored)
}

/// Verifies the footer of a payload. Returns the body and the version.
pub(super) fn unseal(payload: &[u8]) -> Result<(&[u8], u32), Error> {
    let damaged = Error::Version { found: 0, known: file::VERSION_MAX };
    let Some((value, footer)) = payload.split_last_chunk::<FOOTER_LEN>() else {
        return Err(damaged);
    };
    let [low, high, sum @ ..] = *footer;
    let checksummed = payload.get(..value.len().saturating_add(2)).unwrap_or_default();
    let version = u16::from_le_bytes([low, high]).into();
    let sum = u64::from_le_bytes(sum);
    let has_checksum = sum != 0 || !OPTIONAL_CHECKSUM.contains(&version);
    if has_checksum && crc64(0, checksummed) != sum {
        return Err(damaged);
    }
    file::check_version(version)?;
    Ok((value, version))
}
