//! The functions of expressions on Unix seconds, all in UTC. The years reach up to 9999.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use jiff::tz::TimeZone;

pub(super) const DEFAULT_FORMAT: &[u8] = b"%FT%TZ";
pub(super) const MAX_FORMAT_BYTES: usize = 256;
const DAY_SECONDS: i64 = 86_400;

/// Gives a number from the seconds, which are not negative, and their date.
pub(super) type DatePart = fn(i64, DateTime) -> i64;

pub(super) fn part_named(name: &str) -> Option<DatePart> {
    Some(match name {
        "minute" => |seconds, _| seconds - seconds % 60,
        "hour" => |seconds, _| seconds - seconds % 3600,
        "day" => |seconds, _| seconds - seconds % DAY_SECONDS,
        "month" => |seconds, date| seconds - seconds % DAY_SECONDS - i64::from(date.day() - 1) * DAY_SECONDS,
        "dayofweek" => |_, date| date.weekday().to_sunday_zero_offset().into(),
        "dayofmonth" => |_, date| date.day().into(),
        "dayofyear" => |_, date| i64::from(date.day_of_year()) - 1,
        "monthofyear" => |_, date| i64::from(date.month()) - 1,
        "year" => |_, date| date.year().into(),
        _ => return None,
    })
}

fn timestamp(seconds: f64) -> Option<Timestamp> {
    Timestamp::from_second(seconds as i64).ok().filter(|_| seconds.is_finite())
}

/// As in Redis, a time before 1970 has no parts.
pub(super) fn part_of(seconds: f64, part: DatePart) -> Option<f64> {
    let time = timestamp(seconds).filter(|_| seconds >= 0.0)?;
    Some(part(time.as_second(), TimeZone::UTC.to_datetime(time)) as f64)
}

pub(super) fn format_time(seconds: f64, format: &[u8]) -> Option<String> {
    let time = BrokenDownTime::from(&timestamp(seconds)?.to_zoned_datetime(TimeZone::UTC));
    let config = Config::new().custom(PosixCustom::new()).lenient(true);
    time.to_string_with_config(&config, format).ok().filter(|text| !text.is_empty())
}

/// As in C, text may follow, and parts that the format lacks are those of the day 0 of January 1900.
pub(super) fn parse_time(text: &[u8], format: &[u8]) -> Option<f64> {
    let (time, _) = BrokenDownTime::parse_prefix(format, text).ok()?;
    if let Some(timestamp) = time.timestamp() {
        return Some(timestamp.as_second() as f64);
    }
    let (date, days) = match time.to_date() {
        Ok(date) => (date, 0),
        Err(_) => {
            let first = Date::new(time.year().unwrap_or(1900), time.month().unwrap_or(1), 1).ok()?;
            (first, i64::from(time.day().unwrap_or(0)) - 1)
        }
    };
    let midnight = date.duration_since(Date::constant(1970, 1, 1)).as_secs() + days * DAY_SECONDS;
    let [hour, minute, second] = match time.to_time() {
        Ok(time) => [time.hour(), time.minute(), time.second()],
        Err(_) => [time.hour(), time.minute(), time.second()].map(Option::unwrap_or_default),
    }
    .map(i64::from);
    let offset = i64::from(time.offset().map_or(0, |offset| offset.seconds()));
    Some((midnight + hour * 3600 + minute * 60 + second - offset) as f64)
}
