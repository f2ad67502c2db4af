//! CRC32C, the checksum of everything that is written to disk.
//!
//! The test vectors come from RFC 3720, appendix B.4.

/// Extends the checksum `crc` with `bytes`. Pass zero to start a new checksum.
pub(super) fn crc32c(crc: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_match_the_rfc_vectors() {
        let ascending: Vec<u8> = (0..32).collect();
        for (bytes, sum) in [
            (&[0_u8; 32][..], 0x8a91_36aa),
            (&[0xff; 32], 0x62a8_ab43),
            (&ascending, 0x46dd_794e),
            (b"123456789", 0xe306_9283),
            (b"", 0),
        ] {
            assert_eq!(crc32c(0, bytes), sum);
            let (head, tail) = bytes.split_at(bytes.len() / 3);
            assert_eq!(crc32c(crc32c(0, head), tail), sum);
        }
    }
}
