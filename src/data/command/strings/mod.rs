//! Commands on strings, including counters and bit operations.

pub mod bits;
pub mod conditional;
pub mod counter;
pub mod hyperloglog;
pub mod lcs;
pub mod string;
