//! Reads and writes integers of any width in the bits of a string, with overflow handling.
//!
//! Invariant: bits past the end of the string are never written, and read as 0.

use crate::command::Reply;
use crate::command::bits::{BitField, FieldStep, Overflow};

/// Maximum bytes that a field spans: 64 bits at an unaligned offset.
const WINDOW_BYTES: usize = 9;

pub(crate) type FieldWrite = (BitField, i128);

/// Returns the minimum string length that holds `field`.
pub(crate) fn length_for(field: BitField) -> u64 {
    field.offset.saturating_add(u64::from(field.width)).div_ceil(8)
}

/// Returns the bytes around `field` as one integer, and the field's shift within it.
fn window(text: &[u8], field: BitField) -> (u128, u32) {
    let first = usize::try_from(field.offset / 8).unwrap_or(usize::MAX);
    let bytes = text.get(first..).unwrap_or_default().iter().copied().chain(std::iter::repeat(0));
    let window = bytes.take(WINDOW_BYTES).fold(0, |window, byte| (window << 8) | u128::from(byte));
    let before = u32::try_from(field.offset % 8).unwrap_or(0);
    (window, 72 - before - u32::from(field.width))
}

const fn mask(field: BitField) -> u128 {
    (1 << field.width) - 1
}

/// Sign- or zero-extends the low `field.width` bits of `bits`.
const fn extend_bits(bits: u128, field: BitField) -> i128 {
    let unused = 128 - field.width as u32;
    if field.is_signed {
        (bits << unused).cast_signed() >> unused
    } else {
        (bits & mask(field)).cast_signed()
    }
}

pub(crate) fn read(text: &[u8], field: BitField) -> i128 {
    let (window, shift) = window(text, field);
    extend_bits(window >> shift, field)
}

/// Writes a number, truncated to the field's width.
pub(crate) fn write(text: &mut [u8], (field, number): FieldWrite) {
    let (window, shift) = window(text, field);
    let bits = (number.cast_unsigned() & mask(field)) << shift;
    let window = (window & !(mask(field) << shift)) | bits;
    let first = usize::try_from(field.offset / 8).unwrap_or(usize::MAX);
    let bytes = window.to_be_bytes();
    let bytes = bytes.iter().skip(bytes.len() - WINDOW_BYTES);
    let target = text.get_mut(first..).unwrap_or_default().iter_mut();
    target.zip(bytes).for_each(|(slot, byte)| *slot = *byte);
}

/// Returns the reply to one BITFIELD step, and the write to make if the value changes.
pub(crate) fn evaluate(text: &[u8], step: &FieldStep) -> (Reply, Option<FieldWrite>) {
    let (field, target, overflow, is_sum) = match *step {
        FieldStep::Get(field) => return (Reply::integer(read(text, field)), None),
        // For an unsigned field, a negative value is reinterpreted as a large one.
        FieldStep::Set(field, value, overflow) => {
            let value =
                if field.is_signed { value.into() } else { i128::from(value.cast_unsigned()) };
            (field, value, overflow, false)
        }
        FieldStep::Add(field, amount, overflow) => {
            (field, read(text, field) + i128::from(amount), overflow, true)
        }
    };
    let old = read(text, field);
    let Some(new) = apply_overflow(target, field, overflow) else {
        return (Reply::Nil, None);
    };
    (Reply::integer(if is_sum { new } else { old }), (new != old).then_some((field, new)))
}

/// Fits `target` into `field` according to `overflow`. Returns `None` if the step fails.
fn apply_overflow(target: i128, field: BitField, overflow: Overflow) -> Option<i128> {
    let max = (if field.is_signed { mask(field) >> 1 } else { mask(field) }).cast_signed();
    let min = if field.is_signed { -max - 1 } else { 0 };
    match overflow {
        _ if (min..=max).contains(&target) => Some(target),
        Overflow::Wrap => Some(extend_bits(target.cast_unsigned(), field)),
        Overflow::Saturate => Some(target.clamp(min, max)),
        Overflow::Fail => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn write_round_trips_and_leaves_other_bits_unchanged(
            mut text in prop::collection::vec(any::<u8>(), 10..20), offset in 0..80_u64, width in 1..=64_u8,
            is_signed: bool, value: i64,
        ) {
            let field = BitField { is_signed, width, offset };
            let before = text.clone();
            let new = apply_overflow(value.into(), field, Overflow::Wrap).unwrap();
            write(&mut text, (field, new));
            let end = offset + u64::from(width);
            for pos in 0..text.len() as u64 * 8 {
                let bit = BitField { is_signed: false, width: 1, offset: pos };
                if pos < offset || pos >= end {
                    prop_assert_eq!(read(&text, bit), read(&before, bit));
                }
            }
            if length_for(field) <= text.len() as u64 {
                prop_assert_eq!(read(&text, field), new);
            }
        }
    }
}
