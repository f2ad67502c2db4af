//! Sine, cosine and arc sine for distances on the earth.
//!
//! Stored distances must be equal on all nodes, but C libraries differ in the last bit. These
//! functions use only operations that IEEE 754 defines exactly. They compute in double-double
//! precision and round once, which nearly always matches Redis on glibc. Changing any result
//! requires a new feature level.
//!
//! The `libm` crate would be deterministic too, but it often rounds differently from Redis. The
//! price of these functions is that searches are slower.

use std::f64::consts::FRAC_PI_2;

/// A double-double: the sum of a double and a much smaller one. Source: T. J. Dekker, "A
/// floating-point technique for extending the available precision", 1971.
#[derive(Clone, Copy)]
struct WideFloat(f64, f64);

const QUARTER_TURN: WideFloat = WideFloat(FRAC_PI_2, 6.123_233_995_736_766e-17);

impl WideFloat {
    const fn of(number: f64) -> Self {
        Self(number, 0.0)
    }

    /// Returns the exact sum.
    const fn sum(a: f64, b: f64) -> Self {
        let high = a + b;
        let b_rounded = high - a;
        Self(high, (a - (high - b_rounded)) + (b - b_rounded))
    }

    /// Returns the exact product, by splitting each factor into halves that multiply exactly.
    const fn product(a: f64, b: f64) -> Self {
        const fn halves(number: f64) -> (f64, f64) {
            let scaled = number * 134_217_729.0;
            let high = scaled - (scaled - number);
            (high, number - high)
        }
        let high = a * b;
        let (a1, a2) = halves(a);
        let (b1, b2) = halves(b);
        Self(high, a1 * b1 - high + a1 * b2 + a2 * b1 + a2 * b2)
    }

    const fn plus(self, other: Self) -> Self {
        let Self(high, low) = Self::sum(self.0, other.0);
        Self::sum(high, low + (self.1 + other.1))
    }

    const fn times(self, other: Self) -> Self {
        let Self(high, low) = Self::product(self.0, other.0);
        Self::sum(high, low + (self.0 * other.1 + self.1 * other.0))
    }

    const fn negated(self) -> Self {
        Self(-self.0, -self.1)
    }
}

/// The signed Taylor coefficients ±1/n! of sine and cosine, for n up to 21.
const TAYLOR_TERMS: [WideFloat; 22] = {
    let mut terms = [WideFloat::of(1.0); 22];
    let mut n = 1;
    let mut factorial = 1.0;
    while n < terms.len() {
        factorial *= n as f64;
        let high = 1.0 / factorial;
        let WideFloat(one, rest) = WideFloat::product(high, factorial);
        let term = WideFloat(high, (1.0 - one - rest) / factorial);
        terms[n] = if n % 4 < 2 { term } else { term.negated() };
        n += 1;
    }
    terms
};

/// Evaluates the Taylor series of sine or cosine, for an angle within ±π/4.
fn series(angle: WideFloat, is_sine: bool) -> WideFloat {
    let square = angle.times(angle);
    let first = usize::from(is_sine);
    let term = |k: usize| TAYLOR_TERMS[first + 2 * k];
    // The later terms are so small that a double is enough.
    let tail = (4..11).rev().fold(0.0, |sum, k| sum * square.0 + term(k).0);
    let sum = (0..4).rev().fold(WideFloat::of(tail), |sum, k| sum.times(square).plus(term(k)));
    if is_sine { sum.times(angle) } else { sum }
}

/// Returns `sin(angle + shift * π/2)`. Precise for angles of a few turns.
#[expect(clippy::cast_possible_truncation, reason = "it is a small whole number")]
fn shifted_sine(angle: f64, shift: i64) -> f64 {
    let quarters = (angle / FRAC_PI_2).round();
    let rest = WideFloat::of(angle).plus(QUARTER_TURN.times(WideFloat::of(-quarters)));
    let quadrant = (quarters as i64).wrapping_add(shift) & 3;
    let value = series(rest, quadrant & 1 == 0).0;
    if quadrant < 2 { value } else { -value }
}

pub(super) fn sin(angle: f64) -> f64 {
    shifted_sine(angle, 0)
}

pub(super) fn cos(angle: f64) -> f64 {
    shifted_sine(angle, 1)
}

/// Returns the arc sine of a non-negative number. Values rounded above 1 count as 1.
pub(super) fn asin(sine: f64) -> f64 {
    if sine >= 1.0 {
        return FRAC_PI_2;
    }
    if sine <= 0.5 {
        return small_asin(WideFloat::of(sine)).0;
    }
    // asin(x) = π/2 - 2 asin(√((1 - x) / 2))
    let square = (1.0 - sine) / 2.0;
    let root = square.sqrt();
    let residual = WideFloat::of(square).plus(WideFloat::product(root, -root)).0 / (2.0 * root);
    QUARTER_TURN.plus(small_asin(WideFloat(root, residual)).times(WideFloat::of(-2.0))).0
}

/// Newton's method, for a sine of at most one half. Each step doubles the digits.
fn small_asin(sine: WideFloat) -> WideFloat {
    let square = sine.0 * sine.0;
    let mut angle = WideFloat::of(sine.0 * (1.0 + square / 6.0));
    let slope = (1.0 - square).sqrt();
    for _ in 0..4 {
        let step = sine.plus(series(angle, true).negated()).0 / slope;
        angle = angle.plus(WideFloat::of(step));
        if step.abs() <= 1e-11 * angle.0 {
            break;
        }
    }
    angle
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn results_are_within_one_ulp_of_libm(
            angle in -3.2..3.2_f64, sine in 0.0..=1.0_f64, scale in prop_oneof![Just(1.0), Just(1e-5)],
        ) {
            let angle = angle * scale;
            let sine = sine * scale;
            let pairs = [(sin(angle), angle.sin()), (cos(angle), angle.cos()), (asin(sine), sine.asin())];
            for (ours, theirs) in pairs {
                prop_assert!(ours.to_bits().abs_diff(theirs.to_bits()) <= 1, "{} {}", ours, theirs);
            }
        }
    }

    #[test]
    fn results_are_the_same_on_every_machine() {
        let digest = (0..=2000).map(|step| f64::from(step) / 2000.0).fold(0_u64, |digest, x| {
            let bits = [sin(6.0 * x - 3.0), cos(6.0 * x - 3.0), asin(x)].map(f64::to_bits);
            bits.into_iter().fold(digest, |digest, bits| digest.wrapping_mul(31).wrapping_add(bits))
        });
        assert_eq!(digest, 14_496_800_049_542_694_867);
    }
}
