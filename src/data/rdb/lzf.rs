//! Decompresses LZF, which Redis uses for long strings.
//!
//! Invariant: the output never exceeds the length that the caller gave, whatever the input says.
//! Source: LibLZF, `lzf_d.c`.

/// Maximum expansion ratio: a 3-byte back-reference copies up to 264 bytes.
pub(super) const RATIO_MAX: u64 = 88;

/// Decompresses `input` to exactly `length` bytes, or returns `None` if it is invalid.
pub(super) fn decompress(input: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(length);
    let mut input = input.iter().copied();
    while let Some(control) = input.next() {
        let high = usize::from(control >> 5);
        let low = usize::from(control & 0x1f);
        if high == 0 {
            let end = output.len().checked_add(low)?.checked_add(1)?;
            output.extend(input.by_ref().take(low + 1));
            if output.len() != end || end > length {
                return None;
            }
            continue;
        }
        let extra = if high == 7 { usize::from(input.next()?) } else { 0 };
        let count = high + extra + 2;
        let distance = (low << 8) + usize::from(input.next()?) + 1;
        let start = output.len().checked_sub(distance)?;
        if output.len() + count > length {
            return None;
        }
        // Copy byte by byte, because the source may overlap the destination.
        for index in start..start + count {
            output.push(*output.get(index)?);
        }
    }
    (output.len() == length).then_some(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decompresses_valid_input_and_rejects_invalid() {
        // One literal, then ten bytes copied from one byte back.
        let input = [0, b'a', 0xe0, 1, 0];
        assert_eq!(decompress(&input, 11), Some(vec![b'a'; 11]));
        for (input, length) in [
            (&input[..], 10),
            (&input[..], 12),
            (&[0, b'a', 0xe0, 1, 1][..], 11),
            (&[0, b'a', 0xe0][..], 11),
            (&[5, b'a'][..], 6),
        ] {
            assert_eq!(decompress(input, length), None, "{input:?}");
        }
    }
}
