//! Encodes and decodes the Redis protocol, in both versions.
//!
//! [`Decoder`] reads requests, [`Encoder`] writes replies, and [`decode_value`] reads replies as a
//! client does. Pure, and knows no command. Invariants: no input causes a panic; a declared length
//! reserves no memory before its bytes arrive; no work is quadratic.

mod decode;
mod encode;
mod inline;
mod value;

#[cfg(test)]
mod tests;

pub use self::decode::{Decoder, Limits, ProtocolError};
pub use self::encode::{Encoder, Version};
pub use self::inline::split_words;
pub use self::value::split_reply;
pub use self::value::{Value, ValueError, decode_value};
