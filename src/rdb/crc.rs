//! CRC64 as Redis reckons it.
//!
//! Owns the table and the loop. Does not know what it sums. Invariant: the sum of `123456789` is `e9c6d914c4b8d9ca`, as in Redis.
//! Source: Redis 7.2, `crc64.c`; the polynomial is that of D. Jones.

/// The reversed polynomial.
const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;

static TABLE: [u64; 256] = table();

const fn table() -> [u64; 256] {
    let mut table = [0_u64; 256];
    let (mut byte, mut number) = (0, 0_u64);
    while byte < 256 {
        let mut sum = number;
        let mut bit = 0;
        while bit < 8 {
            sum = if sum & 1 == 1 { (sum >> 1) ^ POLYNOMIAL } else { sum >> 1 };
            bit += 1;
        }
        table[byte] = sum;
        byte += 1;
        number += 1;
    }
    table
}

/// Gives the checksum of `bytes`, going on from that of what came before them; begin with zero.
pub(super) fn crc64(before: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(before, |sum, byte| {
        let [low, ..] = sum.to_le_bytes();
        TABLE[usize::from(low ^ byte)] ^ (sum >> 8)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_that_of_redis() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(crc64(0, b"1234"), b"56789"), 0xe9c6_d914_c4b8_d9ca);
    }
}
