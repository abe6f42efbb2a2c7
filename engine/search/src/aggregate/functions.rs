//! The functions of expressions. Each takes time in proportion to its arguments, and none can pause.
//!
//! An absent argument gives null. For an argument of the wrong type, each function does what it does in Redis: some
//! give NaN, some null, and some an error.

use std::borrow::Cow;

use super::dates::{self, DatePart};
use super::limits::{MAX_VALUE_BYTES, check_size};
use super::value::{PropertyScalar, PropertyValue, parse_number};
use crate::SearchError;
use crate::error::shown;

/// The radius that Redis uses for the Earth.
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
const MAX_FORMAT_ARGUMENTS: usize = 256;

type CallArguments<'a> = [Cow<'a, PropertyValue>];

#[derive(Clone, Copy, Debug)]
enum FunctionBody {
    Numeric(fn(f64) -> f64),
    Date(DatePart),
    /// `None` is null.
    General(fn(&CallArguments) -> Result<Option<PropertyValue>, SearchError>),
}

/// A function, checked against the number of its arguments.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpressionFunction(FunctionBody);

impl ExpressionFunction {
    /// `name` is in lower case.
    pub(super) fn named(name: &str, arguments: usize) -> Result<ExpressionFunction, SearchError> {
        use FunctionBody::{Date, General, Numeric};
        let (body, takes) = match name {
            "abs" => (Numeric(f64::abs), 1..=1),
            "ceil" => (Numeric(f64::ceil), 1..=1),
            "floor" => (Numeric(f64::floor), 1..=1),
            "exp" => (Numeric(f64::exp), 1..=1),
            "log" => (Numeric(f64::ln), 1..=1),
            "log2" => (Numeric(f64::log2), 1..=1),
            "sqrt" => (Numeric(f64::sqrt), 1..=1),
            "exists" => (General(|given| Ok(Some(PropertyValue::truth(!given[0].is_absent())))), 1..=1),
            "upper" => (General(|given| recase(&given[0], str::to_uppercase)), 1..=1),
            "lower" => (General(|given| recase(&given[0], str::to_lowercase)), 1..=1),
            "strlen" => (General(strlen), 1..=1),
            "startswith" => (General(startswith), 2..=2),
            "contains" => (General(contains), 2..=2),
            "substr" => (General(substr), 3..=3),
            "format" => (General(format), 1..=MAX_FORMAT_ARGUMENTS),
            "split" => (General(split), 1..=3),
            "timefmt" => (General(timefmt), 1..=2),
            "parsetime" => (General(parsetime), 1..=2),
            "geodistance" => (General(geodistance), 2..=4),
            "matched_terms" => {
                return Err(SearchError::unsupported("matched_terms()", "a row does not keep the terms of the query"));
            }
            _ => {
                let unknown = || SearchError::new(format!("ERR Unknown function name '{}'", shown(name.as_bytes())));
                (Date(dates::part_named(name).ok_or_else(unknown)?), 1..=1)
            }
        };
        if !takes.contains(&arguments) {
            return Err(SearchError::new(format!("ERR Function '{name}' cannot take {arguments} arguments")));
        }
        Ok(ExpressionFunction(body))
    }

    pub(super) fn call(self, given: &CallArguments) -> Result<PropertyValue, SearchError> {
        let result = match self.0 {
            FunctionBody::Numeric(_) if given[0].is_absent() => None,
            FunctionBody::Numeric(body) => Some(PropertyValue::number(given[0].as_number().map_or(f64::NAN, body))),
            FunctionBody::Date(part) => {
                given[0].as_number().and_then(|seconds| dates::part_of(seconds, part)).map(PropertyValue::number)
            }
            FunctionBody::General(body) => body(given)?,
        };
        Ok(result.unwrap_or(PropertyValue::NULL))
    }
}

fn wrong_type(function: &str, expected: &str) -> SearchError {
    SearchError::new(format!("ERR Invalid type for an argument of function '{function}': it takes {expected}"))
}

/// `None` if the value is absent.
fn text_of<'a>(value: &'a PropertyValue, function: &str) -> Result<Option<&'a [u8]>, SearchError> {
    match value {
        PropertyValue::One(PropertyScalar::Text(text)) => Ok(Some(text)),
        _ if value.is_absent() => Ok(None),
        _ => Err(wrong_type(function, "a string")),
    }
}

/// For a function that reads all of a text.
fn bounded(text: &[u8]) -> Result<&[u8], SearchError> {
    check_size(text.len(), MAX_VALUE_BYTES, "the argument of a function").map(|()| text)
}

/// Changes the case of all that is UTF-8, and keeps other bytes.
pub(super) fn recased(text: &[u8], change: fn(&str) -> String) -> Result<Vec<u8>, SearchError> {
    // The tables of Unicode take some 20 ns for a letter.
    check_size(text.len(), if text.is_ascii() { MAX_VALUE_BYTES } else { MAX_VALUE_BYTES / 8 }, "a text to recase")?;
    let mut changed = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        changed.extend_from_slice(change(chunk.valid()).as_bytes());
        changed.extend_from_slice(chunk.invalid());
    }
    Ok(changed)
}

fn recase(value: &PropertyValue, change: fn(&str) -> String) -> Result<Option<PropertyValue>, SearchError> {
    let PropertyValue::One(PropertyScalar::Text(text)) = value else { return Ok(None) };
    Ok(Some(PropertyValue::text(recased(text, change)?)))
}

fn strlen(given: &CallArguments) -> Result<Option<PropertyValue>, SearchError> {
    Ok(text_of(&given[0], "strlen")?.map(|text| PropertyValue::number(text.len() as f64)))
}

fn startswith(given: &CallArguments) -> Result<Option<PropertyValue>, SearchError> {
    let texts = text_of(&given[0], "startswith")?.zip(text_of(&given[1], "startswith")?);
    Ok(texts.map(|(text, prefix)| PropertyValue::truth(text.starts_with(prefix))))
}

fn contains(given: &CallArguments) -> Result<Option<PropertyValue>, SearchError> {
    let Some((text, part)) = text_of(&given[0], "contains")?.zip(text_of(&given[1], "contains")?) else {
        return Ok(None);
    };
    Ok(Some(PropertyValue::number(occurrences(bounded(text)?, bounded(part)?) as f64)))
}

/// Occurrences may overlap. Knuth, Morris and Pratt's search counts those in linear time, which repeated finds do not.
fn occurrences(text: &[u8], part: &[u8]) -> usize {
    if part.is_empty() {
        return text.len() + 1;
    }
    let advance = |borders: &[u32], mut matched: usize, byte: u8| {
        while matched > 0 && part.get(matched) != Some(&byte) {
            matched = borders[matched - 1] as usize;
        }
        matched + usize::from(part[matched] == byte)
    };
    let mut borders = vec![0; part.len()];
    for end in 1..part.len() {
        borders[end] = advance(&borders, borders[end - 1] as usize, part[end]) as u32;
    }
    let (mut matched, mut count) = (0, 0);
    for &byte in text {
        matched = advance(&borders, matched, byte);
        count += usize::from(matched == part.len());
    }
    count
}

/// It counts bytes. A negative offset counts from the end, and a negative count leaves out so many bytes at the end.
/// An offset outside the text gives an empty one.
fn substr(given: &CallArguments) -> Result<Option<PropertyValue>, SearchError> {
    let Some(text) = text_of(&given[0], "substr")? else { return Ok(None) };
    if given[1].is_absent() || given[2].is_absent() {
        return Ok(None);
    }
    let (offset, count) =
        given[1].as_number().zip(given[2].as_number()).ok_or_else(|| wrong_type("substr", "numbers"))?;
    let position = |count: i64, length: usize| match usize::try_from(count) {
        Ok(count) => Some(count.min(length)),
        Err(_) => length.checked_add_signed(count as isize),
    };
    let rest = &text[position(offset as i64, text.len()).unwrap_or(text.len())..];
    Ok(Some(PropertyValue::text(bounded(&rest[..position(count as i64, rest.len()).unwrap_or(0)])?)))
}

fn format(given: &CallArguments) -> Result<Option<PropertyValue>, SearchError> {
    let Some(pattern) = text_of(&given[0], "format")? else { return Ok(None) };
    let (mut pattern, mut values, mut result) = (bounded(pattern)?.iter(), given[1..].iter(), Vec::new());
    while let Some(&byte) = pattern.next() {
        match (byte, (byte == b'%').then(|| pattern.next()).flatten()) {
            (b'%', Some(b's')) => {
                let value = values.next().ok_or_else(|| SearchError::new("ERR Not enough arguments for format"))?;
                if matches!(**value, PropertyValue::List(_)) {
                    return Err(wrong_type("format", "strings and numbers"));
                }
                let text = value.items().first().and_then(PropertyScalar::as_text).unwrap_or(Cow::Borrowed(b"(null)"));
                check_size(result.len() + text.len(), MAX_VALUE_BYTES, "the result of a function")?;
                result.extend_from_slice(&text);
            }
            (b'%', Some(b'%')) => result.push(b'%'),
            (b'%', _) => return Err(SearchError::new("ERR Unknown format specifier: format takes %s and %%")),
            _ => result.push(byte),
        }
    }
    Ok(Some(PropertyValue::text(result)))
}

fn split(given: &CallArguments) -> Result<Option<PropertyValue>, SearchError> {
    let Some(text) = text_of(&given[0], "split")? else { return Ok(None) };
    let byte_set = |index: usize, default: &'static [u8]| {
        let listed = given.get(index).map(|value| text_of(value, "split")).transpose()?.flatten();
        let mut set = [false; 256];
        bounded(listed.unwrap_or(default))?.iter().for_each(|&byte| set[usize::from(byte)] = true);
        Ok::<_, SearchError>(set)
    };
    let (separates, is_stripped) = (byte_set(1, b",")?, byte_set(2, b" ")?);
    let (mut items, mut bytes) = (Vec::new(), 0);
    for part in bounded(text)?.split(|&byte| separates[usize::from(byte)]) {
        let is_kept = |byte: &u8| !is_stripped[usize::from(*byte)];
        if let Some((first, last)) = part.iter().position(is_kept).zip(part.iter().rposition(is_kept)) {
            let item = PropertyScalar::Text(part[first..=last].to_vec());
            bytes += item.memory_bytes();
            check_size(bytes, MAX_VALUE_BYTES, "the result of a function")?;
            items.push(item);
        }
    }
    Ok(Some(PropertyValue::List(items)))
}

/// The second argument of a function on times.
fn time_format<'a>(given: &'a CallArguments, function: &str) -> Result<Option<&'a [u8]>, SearchError> {
    let format = given.get(1).map_or(Ok(Some(dates::DEFAULT_FORMAT)), |value| text_of(value, function))?;
    check_size(format.map_or(0, <[u8]>::len), dates::MAX_FORMAT_BYTES, "the format of a time")?;
    Ok(format)
}

fn timefmt(given: &CallArguments) -> Result<Option<PropertyValue>, SearchError> {
    let known = given[0].as_number().zip(time_format(given, "timefmt")?);
    Ok(known.and_then(|(seconds, format)| dates::format_time(seconds, format)).map(PropertyValue::text))
}

fn parsetime(given: &CallArguments) -> Result<Option<PropertyValue>, SearchError> {
    let Some((text, format)) = text_of(&given[0], "parsetime")?.zip(time_format(given, "parsetime")?) else {
        return Ok(None);
    };
    Ok(dates::parse_time(bounded(text)?, format).map(PropertyValue::number))
}

/// Metres, rounded to centimetres. Each of the two points is a text `lon,lat`, or two numbers.
fn geodistance(given: &CallArguments) -> Result<Option<PropertyValue>, SearchError> {
    if given.iter().any(|value| value.is_absent()) {
        return Ok(None);
    }
    let mut values = given.iter();
    let mut point = || {
        let first = values.next()?;
        let (longitude, latitude) = match (&**first, first.as_number()) {
            (_, Some(longitude)) => (longitude, values.next()?.as_number()?),
            (PropertyValue::One(PropertyScalar::Text(text)), None) => {
                let gap = text.iter().take(128).position(|byte| b", ".contains(byte))?;
                (parse_number(&text[..gap])?, parse_number(&text[gap + 1..])?)
            }
            _ => return None,
        };
        (longitude.abs() <= 180.0 && latitude.abs() <= 90.0).then(|| (longitude.to_radians(), latitude.to_radians()))
    };
    let points = point().zip(point()).filter(|_| values.next().is_none());
    let metres = points.map_or(f64::NAN, |((x, y), (other_x, other_y))| {
        let (across, along) = (((other_x - x) / 2.0).sin(), ((other_y - y) / 2.0).sin());
        2.0 * EARTH_RADIUS_M * (along * along + y.cos() * other_y.cos() * across * across).sqrt().min(1.0).asin()
    });
    Ok(Some(PropertyValue::number((metres * 100.0).round() / 100.0)))
}
