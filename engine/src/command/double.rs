//! Binary floating-point numbers, such as scores, as Valkey reads and prints them.
//!
//! The digits read back as the same number; `grisu.rs` finds them.

/// A number as text.
#[derive(Clone, Copy, Debug)]
pub struct DoubleText {
    bytes: [u8; 32],
    len: usize,
}

impl DoubleText {
    const EMPTY: DoubleText = DoubleText { bytes: [0; 32], len: 0 };

    /// Prints a number.
    #[inline]
    pub fn new(value: f64) -> DoubleText {
        let (mut text, size) = (DoubleText::EMPTY, value.abs());
        if value.is_sign_negative() && !value.is_nan() {
            text.push(&[b"-"]);
        }
        match size as i64 {
            whole if whole as f64 == size && whole <= 1 << 62 => text.push_integer(whole),
            _ if size.is_finite() => text.push_digits(size),
            _ => text.push(&[if size.is_nan() { b"nan" } else { b"inf" }]),
        }
        text
    }

    /// The text.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    #[inline]
    fn push(&mut self, parts: &[&[u8]]) {
        for part in parts {
            self.bytes[self.len..self.len + part.len()].copy_from_slice(part);
            self.len += part.len();
        }
    }

    #[inline]
    fn push_integer(&mut self, number: i64) {
        self.push(&[itoa::Buffer::new().format(number).as_bytes()]);
    }

    fn push_digits(&mut self, size: f64) {
        const ZEROS: &[u8] = b"0000000";
        let ((digits, last), mut buffer) = (super::grisu::digits(size), itoa::Buffer::new());
        let digits = buffer.format(digits).as_bytes();
        // The powers of ten of the last digit and of the first.
        let (last, first) = (i64::from(last), i64::from(last) + digits.len() as i64 - 1);
        let is_plain = last < 0 && (last > -7 || first.abs() < 4);
        match last {
            0..=7 => self.push(&[digits, &ZEROS[..last as usize]]),
            _ if is_plain && first < 0 => self.push(&[b"0.", &ZEROS[..(-first - 1) as usize], digits]),
            _ if is_plain => self.push(&[&digits[..=first as usize], b".", &digits[first as usize + 1..]]),
            _ => {
                let point: &[u8] = if digits.len() > 1 { b"." } else { b"" };
                self.push(&[&digits[..1], point, &digits[1..], if first < 0 { b"e-" } else { b"e+" }]);
                self.push_integer(first.abs());
            }
        }
    }
}

/// Parses a decimal number or infinity. Refuses NaN, and a number that is too large or too small for an `f64`.
#[inline]
pub fn parse_double(text: &[u8]) -> Option<f64> {
    if let Some(whole) = super::number::parse_i64(text) {
        return Some(whole as f64);
    }
    let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let mut mantissa = text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let is_lost = (value == 0.0 || value.is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!value.is_nan() && !is_lost).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_as_valkey_prints_them() {
        let texts = "0 -0 3 -1.5 inf -inf 0.001234567891 0.000123 1.234e-4 0.000001 1e-7 9999.1234567 10000.123456 \
                     1.00001234567e+4 4611686018427387904 9223372036854776000 1e+19 1.7976931348623157e+308 5e-324 \
                     99999999999999990000000 2.2250738585072014e-308";
        for text in texts.split(' ') {
            assert_eq!(DoubleText::new(parse_double(text.as_bytes()).unwrap()).as_bytes(), text.as_bytes(), "{text}");
        }
        for text in ["", " 1", "1 ", "nan", "1e999", "1e-999", "1x"] {
            assert_eq!(parse_double(text.as_bytes()), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn what_is_printed_reads_back(mantissa in -1.0..1.0_f64, power in -30..30) {
            let value = mantissa * 10_f64.powi(power);
            assert_eq!(parse_double(DoubleText::new(value).as_bytes()), Some(value));
        }

        #[test]
        fn any_bits_read_back(bits: u64, shift in 0..64) {
            let values = [bits, bits >> shift, bits << shift].map(f64::from_bits);
            for value in values.into_iter().filter(|it| !it.is_nan()) {
                assert_eq!(parse_double(DoubleText::new(value).as_bytes()), Some(value));
            }
        }
    }
}
