//! Sine, cosine and arc sine that are the same on every machine.
//!
//! Distances are stored and decide which members are stored, so all replicas must compute the same
//! bits. The functions of a C library differ between versions, and between processors with the same
//! version. These functions use only additions, multiplications, divisions and square roots, which
//! IEEE 754 defines to the last bit. Most results are the double nearest to the true value, and the
//! others are its neighbour.
//!
//! `grid.rs` is the caller. Angles are in radians, and at most a few turns. Old entries must replay
//! as they ran, so even the order of the operations here must not change.

use std::f64::consts::{FRAC_2_PI, FRAC_PI_2, PI};

/// π/2 minus its nearest double.
const QUARTER_REST: f64 = 6.123_233_995_736_766e-17;

/// Adding and then subtracting this constant, 1.5 × 2⁵², rounds a double to an integer: the sum has
/// no bits for a fraction.
const ROUNDING: f64 = 6_755_399_441_055_744.0;

/// The coefficients of the sine's series from the third power on, without their signs.
const OF_SINE: [f64; 8] = [
    1.0 / 6.0,
    1.0 / 120.0,
    1.0 / 5_040.0,
    1.0 / 362_880.0,
    1.0 / 39_916_800.0,
    1.0 / 6_227_020_800.0,
    1.0 / 1_307_674_368_000.0,
    1.0 / 355_687_428_096_000.0,
];

/// The coefficients of the cosine's series from the fourth power on.
const OF_COSINE: [f64; 7] = [
    1.0 / 24.0,
    1.0 / 720.0,
    1.0 / 40_320.0,
    1.0 / 3_628_800.0,
    1.0 / 479_001_600.0,
    1.0 / 87_178_291_200.0,
    1.0 / 20_922_789_888_000.0,
];

/// Evaluates `a - bz + cz² - …` for the `factors` `a`, `b`, `c`, …, by Horner's rule.
fn series<const N: usize>(z: f64, factors: &[f64; N]) -> f64 {
    factors.iter().rev().fold(0.0, |sum, factor| factor - z * sum)
}

/// Converts degrees to radians.
pub(super) fn of_degrees(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

/// Converts radians to degrees.
pub(super) fn to_degrees(angle: f64) -> f64 {
    angle / (PI / 180.0)
}

/// The sine of an angle.
pub(super) fn sine(angle: f64) -> f64 {
    sine_ahead(angle, 0)
}

/// The cosine of an angle.
pub(super) fn cosine(angle: f64) -> f64 {
    sine_ahead(angle, 1)
}

/// The sine of `angle` plus `quarters` quarter turns.
fn sine_ahead(angle: f64, quarters: i64) -> f64 {
    // Reduce by whole quarter turns to at most π/4, kept as the sum of two doubles.
    let whole = (angle * FRAC_2_PI + ROUNDING) - ROUNDING;
    let left = angle - whole * FRAC_PI_2;
    let missed = whole * QUARTER_REST;
    let x = left - missed;
    let rest = (left - x) - missed;
    let square = x * x;
    let quarters = (whole as i64).wrapping_add(quarters);
    // After an odd number of quarter turns, the sine is the cosine of the remainder. Each branch
    // adds its small terms first, so that rounding loses least.
    let size = if quarters & 1 == 0 {
        x + (rest - x * square * series(square, &OF_SINE))
    } else {
        let near = 1.0 - 0.5 * square;
        let lost = (1.0 - near) - 0.5 * square;
        near + (lost + (square * square * series(square, &OF_COSINE) - x * rest))
    };
    // Half a turn changes the sign.
    if quarters & 2 == 0 { size } else { -size }
}

/// The angle in 0 to π/2 that has this sine, which must be in 0 to 1.
pub(super) fn arc_sine(sine: f64) -> f64 {
    if sine > 0.75 {
        // Near π/2 the sine hardly grows, so half the complementary angle is more accurate.
        return FRAC_PI_2 - (2.0 * arc_sine(((1.0 - sine) * 0.5).sqrt()) - QUARTER_REST);
    }
    let square = sine * sine;
    // The first terms of the arc sine's series: x + x³/6 + 3x⁵/40 + 5x⁷/112.
    let more = sine * square * (1.0 / 6.0 + square * (0.075 + square * (5.0 / 112.0)));
    let mut angle = sine + more;
    if sine > 0.01 {
        // The short series is off by at most 4e-3. Each Newton step squares that error.
        let cosine = (1.0 - square).sqrt();
        for _ in 0..3 {
            let square = angle * angle;
            angle += ((sine - angle) + angle * square * series(square, &OF_SINE)) / cosine;
        }
    }
    angle
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from tables, not from the C library.
    #[test]
    fn angles_are_those_of_tables() {
        let near = |value: f64, expected: f64| {
            assert!((value - expected).abs() <= expected.abs() * 4e-16, "{value} {expected}");
        };
        near(sine(PI / 6.0), 0.5);
        near(sine(-2.5), -0.598_472_144_103_956_5);
        near(sine(1e-9), 1e-9);
        near(cosine(1.0), 0.540_302_305_868_139_7);
        near(cosine(3.0), -0.989_992_496_600_445_5);
        near(arc_sine(0.5), PI / 6.0);
        near(arc_sine(0.009), 0.009_000_121_504_428_887);
        near(arc_sine(0.8), 0.927_295_218_001_612_2);
        near(arc_sine(1.0), FRAC_PI_2);
        near(cosine(0.0), 1.0);
        assert!(sine(0.0) == 0.0 && arc_sine(0.0) == 0.0);
    }

    #[test]
    fn sines_and_their_angles_belong_together() {
        for step in 0..=10_000 {
            let angle = f64::from(step) / 10_000.0 * FRAC_PI_2;
            let back = arc_sine(sine(angle).min(1.0));
            // Near π/2 the sine has fewer significant digits than the angle.
            assert!((back - angle).abs() <= 4e-16 / cosine(angle).max(1e-8), "{angle} {back}");
            let (sine, cosine) = (sine(angle), cosine(angle));
            assert!((sine * sine + cosine * cosine - 1.0).abs() < 5e-16, "{angle}");
        }
    }
}
