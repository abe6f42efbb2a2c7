//! Sizes, times and counts as people write them. What could mean two things is refused with the reason.

use std::time::Duration;

use gridkv_net::text::{bare, is_blank};

/// Units of size. As in Redis, those with a `b` count in 1024s and single letters in 1000s; `ki` is Kubernetes's.
const UNITS: [(&str, u32); 4] = [("k", 1), ("m", 2), ("g", 3), ("t", 4)];

/// The digits of a whole number, which may have a `+` and `_` between digits.
pub(super) fn digits(text: &str) -> Option<String> {
    let groups = text.strip_prefix('+').unwrap_or(text).split('_');
    let is_number = groups.clone().all(|group| !group.is_empty() && group.bytes().all(|byte| byte.is_ascii_digit()));
    is_number.then(|| groups.collect())
}

fn factor(unit: &str) -> Option<u64> {
    if ["", "b", "byte", "bytes"].contains(&unit) {
        return Some(1);
    }
    UNITS.iter().find_map(|&(letter, power)| match unit.strip_prefix(letter)? {
        "" => Some(1000u64.pow(power)),
        "b" | "i" | "ib" => Some(1 << (10 * power)),
        _ => None,
    })
}

/// Parses a number of bytes: `4gb`, `1.5 GB`, `4Gi`, `100k`, `1048576`. Case does not matter. As in Redis, `kb` is 1024
/// bytes and `k` is 1000; `ki` and `kib` are 1024. Parts of a byte are dropped.
///
/// # Errors
/// What is wrong with the text.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let text = bare(text);
    let wrong = |why: &str| format!("{text:?} is not a size; {why}");
    let (number, unit) = text.split_at(text.find(|c: char| !"0123456789._+".contains(c)).unwrap_or(text.len()));
    let usual = || match () {
        () if unit.starts_with(',') => wrong("a comma is ambiguous: write `1.5gb` or `1500mb`"),
        () if unit.ends_with('%') => wrong("write the amount itself, not a share"),
        () => wrong("write a number of bytes, or one with k, kb, ki, m, mb, mi, g, gb, gi, t, tb or ti"),
    };
    let factor = factor(&unit.trim_matches(is_blank).to_ascii_lowercase()).ok_or_else(usual)?;
    let (whole, fraction) = match number.split_once('.') {
        Some(_) if factor == 1 => return Err(wrong("a number with a point needs a unit, as in `1.5gb`")),
        Some(("", fraction)) => ("0", fraction),
        Some(parts) => parts,
        None => (number, "0"),
    };
    let (whole, fraction) = digits(whole).zip(digits(fraction)).ok_or_else(usual)?;
    let part = fraction.bytes().rev().fold(0, |part, digit| (part + u64::from(digit - b'0') * factor) / 10);
    match whole.parse::<u64>().ok().and_then(|whole| whole.checked_mul(factor)?.checked_add(part)) {
        // 0 often means "no limit".
        Some(0) if fraction.bytes().any(|digit| digit != b'0') => Err(wrong("it is less than a byte")),
        Some(bytes) => Ok(bytes),
        None => Err(format!("{text:?} is too large")),
    }
}

/// Writes a number of bytes in the largest unit that divides it, so that [`parse_size`] returns the same number.
pub fn format_size(bytes: u64) -> String {
    match UNITS.iter().rev().find(|(_, power)| bytes > 0 && bytes.is_multiple_of(1 << (10 * power))) {
        Some((letter, power)) => format!("{}{letter}b", bytes >> (10 * power)),
        None => bytes.to_string(),
    }
}

/// Parses a time: `50us`, `1.5h`, `1h 30m`, `0`. Case does not matter, so `M` is a minute.
pub(super) fn parse_time(text: &str) -> Result<Duration, String> {
    let text = bare(text);
    let words: Vec<&str> = text.split(is_blank).filter(|word| !word.is_empty()).collect();
    let plain = words.join(" ").to_lowercase().replace('μ', "µ");
    // The library would read `1 5s` as 15 seconds.
    let is_split = words.windows(2).any(|pair| {
        pair[0].ends_with(|c: char| c.is_ascii_digit()) && pair[1].starts_with(|c: char| c.is_ascii_digit())
    });
    let why = match humantime::parse_duration(&plain) {
        _ if is_split => "it has a blank between digits",
        // A longer time cannot be added to the time of day: its nanoseconds do not fit into 64 bits.
        Ok(time) if u64::try_from(time.as_nanos()).is_ok() => return Ok(time),
        Ok(_) => "it is too long",
        Err(_) if text.starts_with('-') => "it is negative",
        Err(_) if text.contains(',') => "a comma is ambiguous",
        Err(_) if text.parse::<f64>().is_ok_and(f64::is_finite) => "it has no unit",
        Err(_) => "each number needs one of the units ns, us, ms, s, m, h, d",
    };
    Err(format!("{text:?} is not a time: {why}"))
}

/// Whether a time has the unit `M`, which some programs read as months.
pub(super) fn has_capital_m(time: &str) -> bool {
    time.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_redis_and_kubernetes_read_them() {
        for (text, bytes) in [
            ("0", 0),
            ("1_048_576", 1 << 20),
            ("17b", 17),
            ("100k", 100_000),
            ("1kb", 1024),
            ("512M", 512_000_000),
            ("512Mi", 512 << 20),
            ("4GB", 4 << 30),
            ("4\u{a0}GiB", 4 << 30),
            ("\"4 gb\"\r", 4 << 30),
            ("1.5gb", 3 << 29),
            (".25Gi", 1 << 28),
            ("0.1kb", 102),
            ("2.001g", 2_001_000_000),
            ("1tb", 1 << 40),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
            assert_eq!(parse_size(&format_size(bytes)), Ok(bytes), "{text} written and read again");
        }
        for (text, why) in [
            ("1,5gb", "comma"),
            ("1.000", "needs a unit"),
            ("50%", "share"),
            ("0.0001k", "less than a byte"),
            ("99999999999999999999", "too large"),
            ("99999999999tb", "too large"),
        ] {
            assert!(parse_size(text).unwrap_err().contains(why), "{text}");
        }
        for text in ["", "lots", "gb", "-1", "4gbs", "4gb5", "1.2.3gb", ".gb", "1 000", "_1"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
        assert_eq!([format_size(4 << 30), format_size(1500), format_size(0)], ["4gb", "1500", "0"]);
    }

    #[test]
    fn times_have_a_unit_in_any_letter_case() {
        for (text, micros) in [
            ("0", 0),
            ("50 µs", 50),
            ("50μs", 50),
            ("10MS", 10_000),
            ("1.5S", 1_500_000),
            ("30M", 1_800_000_000),
            ("1H\u{a0}30Min", 5_400_000_000),
        ] {
            assert_eq!(parse_time(text), Ok(Duration::from_micros(micros)), "{text}");
        }
        for (text, why) in [
            ("50", "no unit"),
            ("-1s", "negative"),
            ("1,5s", "comma"),
            ("1 5s", "blank"),
            ("99999999999s", "too long"),
            ("us", "units"),
            ("", "units"),
        ] {
            assert!(parse_time(text).unwrap_err().contains(why), "{text}");
        }
        assert!(has_capital_m("1H30M") && !has_capital_m("30MS") && !has_capital_m("30Min"));
    }
}
