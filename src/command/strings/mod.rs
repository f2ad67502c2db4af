//! Commands on strings, including counters and bit operations.

pub mod bits;
pub mod counter;
pub mod lcs;
pub mod string;
