//! Parsers for the arguments that several commands share.

pub mod arguments;
pub mod number;
pub mod random;
pub mod scan;
