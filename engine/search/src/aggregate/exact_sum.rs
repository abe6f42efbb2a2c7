//! Sums of doubles without rounding, so that the order of additions does not show. Only the result is rounded.
//!
//! A sum is a number in base 2³², whose digits are stored sparsely. Each digit has 128 bits, so carries can wait until
//! the end: 2⁴² additions fit.

use rkyv::{Archive, Deserialize, Serialize};

/// No double and no square of a double has a digit further from the point.
const MAX_POSITION: i16 = 70;

/// The sum of `digit × 2^(32 × position)`, ordered by position.
#[derive(Clone, Debug, Default, Archive, Serialize, Deserialize)]
struct WideSum(Vec<(i16, i128)>);

impl WideSum {
    fn add_digit(&mut self, position: i16, digit: i128) {
        match self.0.binary_search_by_key(&position, |entry| entry.0) {
            Ok(index) => self.0[index].1 = self.0[index].1.wrapping_add(digit),
            Err(index) => {
                self.0.reserve_exact(1);
                self.0.insert(index, (position, digit));
            }
        }
    }

    /// Adds `mantissa × 2^exponent`. The mantissa has at most 53 bits.
    fn add(&mut self, mantissa: i128, exponent: i16) {
        if mantissa != 0 {
            self.add_digit(exponent.div_euclid(32), mantissa << exponent.rem_euclid(32));
        }
    }

    /// The sign, and the digits of the magnitude after all carries that are not zero, the lowest first.
    fn carried(&self) -> (f64, Vec<(i16, u32)>) {
        let (Some(lowest), Some(highest)) = (self.0.first(), self.0.last()) else { return (1.0, Vec::new()) };
        let with_sign = |sign: i128| {
            let (mut digits, mut carry, mut stored) = (Vec::new(), 0_i128, self.0.iter().peekable());
            for position in lowest.0..=highest.0 + 4 {
                let digit = stored.next_if(|entry| entry.0 == position).map_or(0, |entry| entry.1);
                carry = carry.wrapping_add(digit.wrapping_mul(sign));
                if carry as u32 != 0 {
                    digits.push((position, carry as u32));
                }
                carry >>= 32;
            }
            (carry == 0).then_some((sign as f64, digits))
        };
        with_sign(1).or_else(|| with_sign(-1)).unwrap_or_default()
    }

    /// The sum as `double × 2^exponent`, rounded to the nearest. The exponent is even.
    fn rounded(&self) -> (f64, i32) {
        let (sign, digits) = self.carried();
        let Some(&(highest, _)) = digits.last() else { return (0.0, 0) };
        // Three digits have at least 65 bits. Their last bit stands for all lower digits, which only break a tie.
        let top = digits.iter().fold(0_u128, |top, &(position, digit)| match position - (highest - 2) {
            ..0 => top | 1,
            above => top | u128::from(digit) << (32 * above),
        });
        (sign * top as f64, 32 * i32::from(highest - 2))
    }
}

/// `number × 2^exponent`, in steps whose factors are doubles.
fn scaled(mut number: f64, mut exponent: i32) -> f64 {
    while exponent != 0 {
        let step = exponent.clamp(-512, 512);
        number *= f64::from_bits(((1023 + step) as u64) << 52);
        exponent -= step;
    }
    number
}

/// What a sum, an average and a standard deviation need to know of some numbers.
#[derive(Clone, Debug, Default, Archive, Serialize, Deserialize)]
pub(super) struct ExactMoments {
    count: u64,
    sum: WideSum,
    squares: WideSum,
    /// The sum of the numbers that are not finite, or 0.
    unbounded: f64,
}

impl ExactMoments {
    /// Only [`ExactMoments::deviation`] needs the squares.
    pub(super) fn add(&mut self, number: f64, with_square: bool) {
        self.count += 1;
        if !number.is_finite() {
            self.unbounded += number;
            return;
        }
        let (biased, fraction) = ((number.to_bits() >> 52 & 0x7ff) as i16, number.to_bits() & ((1 << 52) - 1));
        let mantissa = i128::from(if biased == 0 { fraction } else { fraction | 1 << 52 });
        let exponent = biased.max(1) - 1075;
        self.sum.add(if number < 0.0 { -mantissa } else { mantissa }, exponent);
        if with_square {
            let square = mantissa * mantissa;
            self.squares.add(square & ((1 << 53) - 1), 2 * exponent);
            self.squares.add(square >> 53, 2 * exponent + 53);
        }
    }

    /// Whether additions can have made it. Only then may it be merged.
    pub(super) fn is_sound(&self) -> bool {
        self.sum.0.iter().chain(&self.squares.0).all(|entry| (-MAX_POSITION..=MAX_POSITION).contains(&entry.0))
    }

    pub(super) fn merge(&mut self, other: &ExactMoments) {
        self.count = self.count.saturating_add(other.count);
        self.unbounded += other.unbounded;
        for (mine, theirs) in [(&mut self.sum, &other.sum), (&mut self.squares, &other.squares)] {
            theirs.0.iter().for_each(|&(position, digit)| mine.add_digit(position, digit));
        }
    }

    pub(super) fn sum(&self) -> f64 {
        self.sum_over(1)
    }

    /// NaN for no numbers.
    pub(super) fn average(&self) -> f64 {
        self.sum_over(self.count)
    }

    fn sum_over(&self, divisor: u64) -> f64 {
        let (sum, exponent) = self.sum.rounded();
        if self.unbounded == 0.0 { scaled(sum / divisor as f64, exponent) } else { self.unbounded }
    }

    /// That of a sample: the root of (n Σx² − (Σx)²) / (n (n − 1)). The difference is exact, so nothing cancels.
    pub(super) fn deviation(&self) -> f64 {
        if self.count < 2 {
            return 0.0;
        }
        if self.unbounded != 0.0 {
            return f64::NAN;
        }
        let mut spread = WideSum::default();
        for (position, digit) in self.squares.carried().1 {
            spread.add_digit(position, i128::from(digit) * i128::from(self.count));
        }
        let (_, sum) = self.sum.carried();
        for &(position, digit) in &sum {
            for &(other_position, other) in &sum {
                spread.add_digit(position + other_position, -i128::from(digit) * i128::from(other));
            }
        }
        let ((spread, exponent), count) = (spread.rounded(), self.count as f64);
        scaled((spread / (count * (count - 1.0))).sqrt(), exponent / 2)
    }

    /// The bytes of its digits.
    pub(super) fn heap_bytes(&self) -> usize {
        (self.sum.0.len() + self.squares.0.len()) * size_of::<(i16, i128)>()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn moments(numbers: &[f64]) -> ExactMoments {
        let mut moments = ExactMoments::default();
        numbers.iter().for_each(|&number| moments.add(number, true));
        moments
    }

    #[test]
    fn nothing_is_lost_between_numbers_of_different_sizes() {
        assert_eq!(moments(&[1e300, 1e-300, -1e300]).sum(), 1e-300);
        assert_eq!(moments(&[f64::MAX, f64::MAX, -f64::MAX]).sum(), f64::MAX);
        assert_eq!(moments(&[f64::MAX, f64::MAX]).average(), f64::MAX);
        assert_eq!(moments(&[2_f64.powi(53), 1.0, 1e-200]).sum(), 2_f64.powi(53) + 2.0);
        assert_eq!(moments(&[1e15 + 1.0, 1e15 + 2.0, 1e15 + 3.0]).deviation(), 1.0);
        assert_eq!(moments(&[0.1; 7]).deviation(), 0.0);
        assert!(moments(&[f64::INFINITY, 1.0, f64::NEG_INFINITY]).sum().is_nan());
    }

    proptest! {
        #[test]
        fn a_sum_of_two_is_rounded_as_by_the_processor(a: f64, b: f64, near in -2.0..2.0_f64, c: f64) {
            prop_assert_eq!(moments(&[a, c, b, -c]).sum(), a + b);
            prop_assert_eq!(moments(&[a, a * near]).sum(), a + a * near);
            prop_assert!(moments(&[a, b, c]).is_sound());
        }
    }
}
