//! Redis' CRC64, the checksum of `DUMP` payloads and RDB files.

use crc::{CRC_64_REDIS, Crc, Table};

static REDIS: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Continues the checksum `before` over `bytes`. The checksum of no bytes is zero.
pub(super) fn crc64(before: u64, bytes: &[u8]) -> u64 {
    // The algorithm is reflected, so the crate reverses the bits of an initial value.
    let mut digest = REDIS.digest_with_initial(before.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_matches_redis() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(crc64(0, b"1234"), b"56789"), 0xe9c6_d914_c4b8_d9ca);
    }
}
