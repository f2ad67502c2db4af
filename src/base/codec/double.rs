//! Doubles as text, as Redis prints them.
//!
//! Decides where the decimal point goes and when to use an exponent. Invariant: the text of a
//! score parses back to the same double, including `-0`.

/// Integers below this bound are printed without an exponent. Source: Redis 7.2, `double2ll`.
const PLAIN_INTEGER_MAX: f64 = 4_611_686_018_427_387_904.0;

/// Prints a number as Redis 7.2 does (`d2string`): the fewest digits that read back as the same
/// double, with an exponent where that is much shorter.
#[must_use]
pub fn text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < PLAIN_INTEGER_MAX {
        // Formatting an integer is many times faster than formatting a float.
        #[expect(clippy::cast_possible_truncation, reason = "it is whole, and below 2^62")]
        let whole = number as i64;
        return if whole == 0 && number.is_sign_negative() {
            "-0".into()
        } else {
            whole.to_string()
        };
    }
    if !number.is_finite() {
        return number.to_string();
    }
    let text = format!("{:e}", number.abs());
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let digits = digits.replace('.', "");
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let sign = if number < 0.0 { "-" } else { "" };
    format!("{sign}{}", format_digits(&digits, exponent))
}

/// Formats a longitude or latitude as Redis 7.2 does: 17 decimals without trailing zeros. Loses
/// precision near zero.
#[must_use]
pub fn coordinate(degrees: f64) -> String {
    format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats `d.ddd` × 10^`exponent` in plain or scientific notation, as `emit_digits` in Redis 7.2.
fn format_digits(digits: &str, exponent: i32) -> String {
    let size = exponent.unsigned_abs() as usize;
    let (first, rest) = digits.split_at(1);
    let decimals = i32::try_from(digits.len()).unwrap_or(i32::MAX) - 1 - exponent;
    if decimals <= 0 && size < digits.len() + 7 {
        return format!("{digits:0<width$}", width = size + 1);
    }
    if decimals > 0 && (decimals < 7 || size < 4) {
        if exponent < 0 {
            return format!("0.{}{digits}", "0".repeat(size - 1));
        }
        let (whole, fraction) = digits.split_at(size + 1);
        return format!("{whole}.{fraction}");
    }
    let point = if rest.is_empty() { "" } else { "." };
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{first}{point}{rest}e{sign}{size}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_are_printed_as_in_redis() {
        for (number, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (-17.0, "-17"),
            (3.1, "3.1"),
            (0.1 + 0.2, "0.30000000000000004"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (1e17, "100000000000000000"),
            (1e18, "1000000000000000000"),
            (1e19, "1e+19"),
            (1e20, "1e+20"),
            (-1.5e300, "-1.5e+300"),
            (12_345_678_901_234_567_890.0, "12345678901234567000"),
            (0.001, "0.001"),
            (0.000_123, "0.000123"),
            (0.000_001, "0.000001"),
            (0.000_000_1, "1e-7"),
            (0.000_000_12, "1.2e-7"),
            (1_234_567.891, "1234567.891"),
            (f64::MAX, "1.7976931348623157e+308"),
            (5e-324, "5e-324"),
        ] {
            assert_eq!(text(number), expected);
        }
    }
}
