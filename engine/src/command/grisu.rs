//! The decimal digits of a double, by Grisu2 (Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with
//! Integers", 2010).
//!
//! The digits always read back as the same number, but now and then they are not the fewest, or not the nearest. Redis
//! and Valkey print them, and scripts store that text. So a library with better digits does not fit, and the powers of
//! ten are spaced and chosen as theirs are.
//!
//! Not here: where the point and the exponent go (`double.rs`).

/// The table has every eighth power of ten, from 10⁻³⁴⁸ to 10³⁴⁰.
const LEAST_POWER: i32 = -348;
const POWER_STEP: i32 = 8;
const POWERS: [WideFloat; 87] = powers_of_ten();
/// A scaled number has at most so many bits behind its point, so that ten times its fraction fits 64 bits.
const MOST_FRACTION_BITS: i32 = 60;

/// `mantissa × 2^exponent`.
#[derive(Clone, Copy, Debug)]
struct WideFloat {
    mantissa: u64,
    exponent: i32,
}

/// Walks from 1 to both ends with 124 bits, of which the roundings on the way spoil fewer than 16.
const fn powers_of_ten<const N: usize>() -> [WideFloat; N] {
    let (mut powers, mut at) = ([WideFloat { mantissa: 0, exponent: 0 }; N], 0);
    while at < N {
        let (mut left, mut mantissa, mut exponent) = (LEAST_POWER + POWER_STEP * at as i32, 1_u128 << 123, -123);
        while left != 0 {
            mantissa = if left > 0 { mantissa * 10 } else { (mantissa << 4) / 10 };
            let excess = 4 - mantissa.leading_zeros() as i32;
            (mantissa, exponent) = (mantissa >> excess, exponent + excess - if left > 0 { 0 } else { 4 });
            left -= left.signum();
        }
        powers[at] = WideFloat { mantissa: ((mantissa + (1 << 59)) >> 60) as u64, exponent: exponent + 60 };
        at += 1;
    }
    powers
}

/// The digits of a positive, finite number as an integer, and the power of ten of the last one.
pub(super) fn digits(size: f64) -> (u64, i32) {
    const HIDDEN_BIT: u64 = 1 << 52;
    let (mantissa, exponent) = match (size.to_bits() % HIDDEN_BIT, (size.to_bits() / HIDDEN_BIT) as i32) {
        (fraction, 0) => (fraction, -1074),
        (fraction, biased) => (fraction + HIDDEN_BIT, biased - 1075),
    };
    // All numbers between the middles to the two neighbours read back as this one. The unit is a quarter of a step.
    let (exact, gap_below) = (4 * mantissa, if mantissa == HIDDEN_BIT { 1 } else { 2 });
    let shift = (exact + 2).leading_zeros();
    let exponent = exponent - 2 - shift as i32 + 64;

    let at = POWERS.partition_point(|power| exponent + power.exponent < -MOST_FRACTION_BITS);
    let scaled =
        |number: u64| ((u128::from(number << shift) * u128::from(POWERS[at].mantissa) + (1 << 63)) >> 64) as u64;
    // Each product may be wrong by one.
    let (low, high) = (scaled(exact - gap_below) + 1, scaled(exact + 2) - 1);
    let (digits, last) = cut(high, high - low, high - scaled(exact), -(exponent + POWERS[at].exponent) as u32);
    (digits, last - (LEAST_POWER + POWER_STEP * at as i32))
}

/// Takes the digits of `high`, which has so many bits behind its point, until the rest is within `width`. The exact
/// number lies `above` below `high`.
fn cut(high: u64, mut width: u64, mut above: u64, fraction_bits: u32) -> (u64, i32) {
    let one = 1_u64 << fraction_bits;
    let (mut digits, mut rest, mut last, mut unit) = (high >> fraction_bits, high % one, 0, one);
    if rest <= width {
        while digits >= 10 && rest + digits % 10 * unit <= width {
            (rest, digits, unit, last) = (rest + digits % 10 * unit, digits / 10, unit * 10, last + 1);
        }
    } else {
        while rest >= width {
            (rest, width, above) = (rest * 10, width * 10, above * 10);
            (digits, rest, last) = (digits * 10 + (rest >> fraction_bits), rest % one, last - 1);
        }
    }
    // Lower the last digit while that stays within the width, and comes nearer to the exact number.
    while rest < above && width - rest >= unit && (rest + unit < above || above - rest > rest + unit - above) {
        (digits, rest) = (digits - 1, rest + unit);
    }
    (digits, last)
}
