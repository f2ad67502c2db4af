//! Commands on strings, including counters and bit operations.

pub(super) mod bit_field;
pub(super) mod bits;
pub(super) mod counter;
pub(super) mod lcs;
pub(super) mod string;
