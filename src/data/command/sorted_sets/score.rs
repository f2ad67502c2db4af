//! Parses the scores of sorted sets.
//!
//! `codec/double.rs` prints them. Decimal sums (`INCRBYFLOAT`) are in `syntax/number.rs`.
//! Invariant: a parsed score is never NaN.

use serde::{Deserialize, Deserializer, Serialize, de};

/// A score that is never NaN, and so can implement `Eq`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Score(f64);

impl Eq for Score {}

impl<'de> Deserialize<'de> for Score {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(f64::deserialize(deserializer)?).ok_or_else(|| de::Error::custom("NaN score"))
    }
}

impl Score {
    /// Creates a score, or returns `None` for NaN.
    #[must_use]
    pub const fn new(score: f64) -> Option<Self> {
        if score.is_nan() { None } else { Some(Self(score)) }
    }

    /// Returns the score as an `f64`.
    #[must_use]
    pub const fn get(self) -> f64 {
        self.0
    }
}

/// Parses a decimal score with an optional sign, point and exponent, or `inf`. Returns `None` for
/// other text, NaN, overflow and underflow. Unlike Redis, rejects hexadecimal floats.
#[must_use]
pub fn parse_score(text: &[u8]) -> Option<f64> {
    let score = parse_f64(text)?;
    let digits = text.split(|byte| matches!(byte, b'e' | b'E')).next().unwrap_or_default();
    let is_out_of_range = if score == 0.0 {
        digits.iter().any(|byte| matches!(byte, b'1'..=b'9'))
    } else {
        score.is_infinite() && digits.iter().any(u8::is_ascii_digit)
    };
    (!is_out_of_range).then_some(score)
}

/// Parses a score range bound. As in Redis, overflow yields infinity and an empty string is 0.
pub(in crate::command) fn parse_bound(text: &[u8]) -> Option<f64> {
    if text.is_empty() { Some(0.0) } else { parse_f64(text.trim_ascii_start()) }
}

/// Parses a `SORT` weight like a score, but skips leading spaces and reads an empty string as 0.
#[must_use]
pub fn parse_weight(text: &[u8]) -> Option<f64> {
    if text.is_empty() { Some(0.0) } else { parse_score(text.trim_ascii_start()) }
}

fn parse_f64(text: &[u8]) -> Option<f64> {
    let score: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (!score.is_nan()).then_some(score)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_base::codec::double;

    use super::*;

    #[test]
    fn scores_are_read_as_in_redis() {
        for (text, score) in [
            ("+inf", f64::INFINITY),
            ("-Infinity", f64::NEG_INFINITY),
            ("1e3", 1000.0),
            ("0e9", 0.0),
        ] {
            assert_eq!(parse_score(text.as_bytes()), Some(score), "{text}");
        }
        for text in ["", " 1", "1 ", "nan", "-nan", "abc", "1e400", "1e-400", "(1", "\u{ff}"] {
            assert_eq!(parse_score(text.as_bytes()), None, "{text}");
        }
        for (text, end) in [("", Some(0.0)), (" 2", Some(2.0)), ("1e400", Some(f64::INFINITY))] {
            assert_eq!(parse_bound(text.as_bytes()), end, "{text}");
        }
        assert_eq!(parse_bound(b"nan"), None);
    }

    proptest! {
        #[test]
        fn scores_round_trip_through_text(bits: u64) {
            let score = f64::from_bits(bits);
            if !score.is_nan() {
                let decoded = parse_score(double::text(score).as_bytes()).map(f64::to_bits);
                prop_assert_eq!(decoded, Some(bits));
            }
        }
    }
}
