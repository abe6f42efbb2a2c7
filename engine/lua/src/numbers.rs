//! Reads, prints and truncates numbers as Redis's Lua does. Every Lua number is a double.

use std::io::Write;

use gridkv_engine::command::number::{DoubleText, parse_i64};

/// The digits of `tostring`.
pub(crate) const LUA_DIGITS: u32 = 14;

/// A number that does not fit becomes the smallest integer, as in Redis on x86-64.
pub(crate) fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// The number as an integer, if it is one that fits.
pub(crate) fn integer(number: f64) -> Option<i64> {
    Some(truncate(number)).filter(|whole| *whole as f64 == number)
}

/// The longest number such as `0x1f` or `0x1.8p-3` at the start of the text, and its length.
pub(crate) fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let [b'0', b'x' | b'X', ..] = text else { return None };
    let digits = |from: usize, radix| text[from..].iter().map_while(move |&byte| char::from(byte).to_digit(radix));
    let whole = digits(2, 16).count();
    let point_end = 2 + whole + usize::from(text.get(2 + whole) == Some(&b'.'));
    let fraction = digits(point_end, 16).count();
    let (mut number, mut exponent, mut end) = (0.0, -4.0 * fraction as f64, point_end + fraction);
    for digit in digits(2, 16).chain(digits(point_end, 16)) {
        // Further digits are below the precision, and only scale the number.
        if number < 1e20 { number = number * 16.0 + f64::from(digit) } else { exponent += 4.0 }
    }
    if let [b'p' | b'P', first @ b'0'..=b'9', ..] | [b'p' | b'P', first @ (b'+' | b'-'), b'0'..=b'9', ..] = text[end..]
    {
        end += if first.is_ascii_digit() { 1 } else { 2 };
        let size = digits(end, 10).fold(0.0, |size, digit| size * 10.0 + f64::from(digit));
        exponent += if first == b'-' { -size } else { size };
        end += digits(end, 10).count();
    }
    // Two factors, because one could be infinite or zero where the product is not.
    let exponent = exponent.clamp(-2000.0, 2000.0) as i32;
    (whole + fraction > 0).then(|| (number * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2), end))
}

/// What `tostring` prints.
pub(crate) fn text(number: f64) -> Vec<u8> {
    let mut text = Vec::with_capacity(24);
    write(&mut text, number, LUA_DIGITS);
    text
}

/// Appends the argument of a command. It is printed like a score, except that zero has no sign, and NaN may have one.
pub(crate) fn write_argument(out: &mut Vec<u8>, number: f64) {
    if number.is_nan() && number.is_sign_negative() {
        out.push(b'-');
    }
    out.extend_from_slice(DoubleText::new(if number == 0.0 { 0.0 } else { number }).as_bytes());
}

/// Appends what C prints for `%.{digits}g`. `digits` is from 1 to 14.
pub(crate) fn write(out: &mut Vec<u8>, number: f64, digits: u32) {
    if number.is_sign_negative() {
        out.push(b'-');
    }
    let size = number.abs();
    let whole = size as u64;
    if whole as f64 == size && whole < 10_u64.pow(digits) {
        return out.extend_from_slice(itoa::Buffer::new().format(whole).as_bytes());
    }
    if !size.is_finite() {
        return out.extend_from_slice(if size.is_nan() { b"nan" } else { b"inf" });
    }
    // `d.ddde-x` is printed once. The point then moves to its place.
    let start = out.len();
    write!(out, "{size:.*e}", digits as usize - 1).expect("a vector takes all");
    let letter = out.iter().rposition(|&byte| byte == b'e').expect("the format has an exponent");
    let exponent = parse_i64(&out[letter + 1..]).expect("an exponent is an integer");
    out.truncate(letter);
    if digits > 1 {
        out.remove(start + 1);
    }
    while out.len() > start + 1 && out.pop_if(|digit| *digit == b'0').is_some() {}
    let is_fixed = (-4..i64::from(digits)).contains(&exponent);
    if is_fixed && exponent < 0 {
        out.splice(start..start, b"0000"[..exponent.unsigned_abs() as usize].iter().copied());
    }
    let point = start + 1 + if is_fixed { exponent.max(0) as usize } else { 0 };
    if point < out.len() {
        out.insert(point, b'.')
    } else {
        out.resize(point, b'0')
    }
    if !is_fixed {
        write!(out, "e{exponent:+03}").expect("a vector takes all");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_as_by_c() {
        for (number, digits, printed) in [
            (100.0 / 7.0, 14, "14.285714285714"),
            (-0.5, 14, "-0.5"),
            (0.000_123_45, 14, "0.00012345"),
            (0.000_012_345, 14, "1.2345e-05"),
            (0.000_099_999, 2, "0.0001"),
            (999.999, 4, "1000"),
            (999.999, 3, "1e+03"),
            (25.5, 1, "3e+01"),
            (2.6, 1, "3"),
            (1e14, 14, "1e+14"),
            (1.5e300, 14, "1.5e+300"),
        ] {
            let mut out = b"10e".to_vec();
            write(&mut out, number, digits);
            assert_eq!(String::from_utf8_lossy(&out[3..]), printed);
        }
    }
}
