//! The settings of `cjson` that scripts can change, and their defaults.
//!
//! Source: lua-cjson 2.1.0 of Redis 7.2.

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// Whether a sparse array becomes an object; else it is an error.
    pub(super) sparse_converts: bool,
    pub(super) sparse_ratio: i64,
    pub(super) sparse_safe: i64,
    pub(super) write_depth_max: i64,
    pub(super) read_depth_max: i64,
    pub(super) digits: i64,
    /// The encoding of NaN and infinity.
    pub(super) writes_invalid: NonFinite,
    pub(super) reads_invalid: bool,
    pub(super) keeps_buffer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NonFinite {
    Reject,
    Allow,
    Null,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_converts: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            write_depth_max: 1000,
            read_depth_max: 1000,
            digits: 14,
            writes_invalid: NonFinite::Reject,
            reads_invalid: true,
            keeps_buffer: true,
        }
    }
}

/// Hard nesting limit, regardless of the script's settings: each level uses native stack.
const DEPTH_MAX: i64 = 128;

/// If `depth` exceeds a limit, returns the suffix to append to Redis' error text.
pub(super) fn depth_exceeded(depth: i64, configured: i64) -> Option<String> {
    if depth > configured {
        return Some(String::new());
    }
    (depth > DEPTH_MAX).then(|| format!("; quorate allows {DEPTH_MAX} levels"))
}
