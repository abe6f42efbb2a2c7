//! Prints and truncates numbers as Redis's Lua does. Every Lua number is a double.

use gridkv_engine::command::number::DoubleText;
use mlua::Value;

/// The digits of `tostring`.
const LUA_DIGITS: u32 = 14;

/// The number in a value. A string is not converted.
pub(crate) fn of(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(integer) => Some(integer as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// A number that does not fit becomes the smallest integer, as in Redis on x86-64.
pub(crate) fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// What `tostring` prints.
pub(crate) fn text(number: f64) -> Vec<u8> {
    let mut text = Vec::new();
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
    let scientific = format!("{size:.*e}", digits as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    if (-4..digits as i32).contains(&exponent) {
        let fixed = format!("{size:.*}", (digits as i32 - 1 - exponent) as usize);
        out.extend_from_slice(without_trailing_zeros(&fixed).as_bytes());
    } else {
        out.extend_from_slice(format!("{}e{exponent:+03}", without_trailing_zeros(mantissa)).as_bytes());
    }
}

fn without_trailing_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}
