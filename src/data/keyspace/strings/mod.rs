//! Commands on strings, including counters and bit operations.

pub(super) mod bit_field;
pub(super) mod bits;
mod conditional;
pub(super) mod counter;
pub(super) mod hyperloglog;
pub(super) mod lcs;
mod sketch;
pub(super) mod string;
