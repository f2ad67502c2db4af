//! Libraries of Lua functions in RDB files and in the payloads of `FUNCTION DUMP`.
//!
//! A library is encoded as an opcode followed by its code. Invariant: a payload with a wrong
//! checksum is not parsed.

use bytes::Bytes;

use super::input::{Error, Input, Limits};
use super::payload::unseal;
use super::write::{put_text, seal_payload};

/// The opcode of a library.
pub(super) const LIBRARY: u8 = 245;

/// The RDB version of Redis 7.0, which introduced functions.
const VERSION: u16 = 10;

pub(crate) fn put_library(out: &mut Vec<u8>, code: &[u8]) {
    out.push(LIBRARY);
    put_text(out, code);
}

pub fn dump_libraries<'a>(codes: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    codes.into_iter().for_each(|code| put_library(&mut payload, code));
    seal_payload(&mut payload, VERSION);
    payload
}

/// Parses a `FUNCTION DUMP` payload. `limits` applies to all libraries together.
pub(crate) fn restore_libraries(payload: &[u8], limits: Limits) -> Result<Vec<Bytes>, Error> {
    let (content, _) = unseal(payload)?;
    let mut input = Input::new(content, limits);
    let mut codes = Vec::new();
    while input.offset() < content.len() as u64 {
        let kind = input.byte()?;
        if kind != LIBRARY {
            return Err(Error::Unknown { offset: input.offset(), kind });
        }
        input.charge_elements(1)?;
        codes.push(input.text()?);
    }
    Ok(codes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMITS: Limits = Limits { bytes: 100, elements: 4 };

    #[test]
    fn an_empty_payload_is_that_of_redis() {
        assert_eq!(dump_libraries([]), b"\n\x00]\x9b\\@\x0f\x7f\xa2\xda");
    }

    proptest! {
        #[test]
        fn payloads_round_trip_within_limits_and_corruption_is_detected(
            codes in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..6),
            index in any::<prop::sample::Index>(),
        ) {
            let mut payload = dump_libraries(codes.iter().map(Vec::as_slice));
            let fits = codes.len() <= 4 && codes.concat().len() <= 100;
            let expected = fits.then(|| codes.into_iter().map(Bytes::from).collect::<Vec<_>>());
            prop_assert_eq!(restore_libraries(&payload, LIMITS).ok(), expected);
            *index.get_mut(&mut payload) ^= 1;
            prop_assert!(restore_libraries(&payload, LIMITS).is_err());
        }

        #[test]
        fn any_content_with_a_right_checksum_stays_within_the_limits(
            mut payload in prop::collection::vec(prop_oneof![Just(LIBRARY), Just(0xc3_u8), 0..4_u8, any::<u8>()], 0..30),
        ) {
            seal_payload(&mut payload, VERSION);
            if let Ok(codes) = restore_libraries(&payload, LIMITS) {
                prop_assert!(codes.len() <= 4 && codes.iter().all(|code| code.len() <= 100));
            }
        }
    }
}
