//! Takes apart the text of a JSON array, with pauses, and without building a tree.
//!
//! The text comes from the store, so it is well-formed. If it is not, the items are wrong, but nothing panics.

use std::borrow::Cow;

use crate::SearchMeter;

/// The bytes that are read between two looks at the meter.
const CHUNK: usize = 2048;

/// The items of an array that are not read yet.
pub(crate) struct JsonItems<'a>(&'a [u8]);

impl<'a> JsonItems<'a> {
    /// Anything but an array is its own only item.
    pub(crate) fn of(text: &'a [u8]) -> JsonItems<'a> {
        JsonItems(text.strip_prefix(b"[").and_then(|text| text.strip_suffix(b"]")).unwrap_or(text))
    }

    /// The text of the next item.
    pub(crate) async fn next(&mut self, meter: &mut SearchMeter) -> Option<&'a [u8]> {
        let (mut depth, mut is_quoted, mut is_escaped, mut end) = (0_usize, false, false, 0);
        for chunk in self.0.chunks(CHUNK) {
            let comma = chunk.iter().position(|byte| {
                match byte {
                    _ if is_escaped => is_escaped = false,
                    b'\\' => is_escaped = true,
                    b'"' => is_quoted = !is_quoted,
                    _ if is_quoted => {}
                    b'[' | b'{' => depth += 1,
                    b']' | b'}' => depth = depth.saturating_sub(1),
                    b',' => return depth == 0,
                    _ => {}
                }
                false
            });
            let read = comma.unwrap_or(chunk.len());
            end += read;
            meter.spend(2 + read / 6).await;
            if comma.is_some() {
                break;
            }
        }
        let item = self.0[..end].trim_ascii();
        self.0 = self.0.get(end + 1..).unwrap_or_default();
        Some(item).filter(|item| !item.is_empty())
    }
}

/// The content of an item that is a string.
pub(crate) async fn string_of<'a>(item: &'a [u8], meter: &mut SearchMeter) -> Option<Cow<'a, [u8]>> {
    let whole = item.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    if whole.len() <= CHUNK && !whole.contains(&b'\\') {
        return Some(Cow::Borrowed(whole));
    }
    let (mut rest, mut content) = (whole, Vec::with_capacity(whole.len()));
    while !rest.is_empty() {
        let chunk = &rest[..rest.len().min(CHUNK)];
        let plain = memchr::memchr(b'\\', chunk).unwrap_or(chunk.len());
        content.extend_from_slice(&rest[..plain]);
        rest = &rest[plain..];
        if let [b'\\', behind @ ..] = rest {
            rest = behind;
            content.extend_from_slice(take_escaped(&mut rest).encode_utf8(&mut [0; 4]).as_bytes());
        }
        meter.spend(2 + plain / 32).await;
    }
    Some(Cow::Owned(content))
}

/// The character that stands behind a backslash.
fn take_escaped(text: &mut &[u8]) -> char {
    let unit = |text: &mut &[u8]| u16::from_str_radix(str::from_utf8(text.split_off(..4)?).ok()?, 16).ok();
    match text.split_off_first() {
        Some(b'b') => '\x08',
        Some(b'f') => '\x0c',
        Some(b'n') => '\n',
        Some(b'r') => '\r',
        Some(b't') => '\t',
        Some(b'u') => {
            let first = unit(text);
            let is_pair = first.is_some_and(|first| (0xd800..0xdc00).contains(&first)) && text.starts_with(b"\\u");
            let second = if is_pair { text.split_off(..2).and_then(|_| unit(text)) } else { None };
            let letter = char::decode_utf16(first.into_iter().chain(second)).next();
            letter.and_then(Result::ok).unwrap_or(char::REPLACEMENT_CHARACTER)
        }
        other => other.map_or('\\', |byte| char::from(*byte)),
    }
}

/// What a reply shows for the matches of a path before dialect 3: the first one, a string without its quotes, a truth
/// value as 1 or 0, and `None` for `null`.
pub(crate) async fn first_as_text(matches: &[u8], meter: &mut SearchMeter) -> Option<Vec<u8>> {
    let item = JsonItems::of(matches).next(meter).await?;
    Some(match (string_of(item, meter).await, item) {
        (Some(content), _) => content.into_owned(),
        (_, b"null") => return None,
        (_, b"true") => b"1".to_vec(),
        (_, b"false") => b"0".to_vec(),
        _ => copied(item.strip_suffix(b".0").unwrap_or(item), meter).await,
    })
}

/// A copy of a text that may be long.
pub(crate) async fn copied(text: &[u8], meter: &mut SearchMeter) -> Vec<u8> {
    let mut copy = Vec::with_capacity(text.len());
    append(&mut copy, text, meter).await;
    copy
}

/// Appends a text that may be long.
pub(crate) async fn append(out: &mut Vec<u8>, text: &[u8], meter: &mut SearchMeter) {
    for chunk in text.chunks(32 * CHUNK) {
        out.extend_from_slice(chunk);
        meter.spend(1 + chunk.len() / 32).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::without_pause;

    #[test]
    fn the_first_match_is_shown_as_redis_shows_it() {
        let first = |text: &str| without_pause(first_as_text(text.as_bytes(), &mut SearchMeter::default()));
        let long = "x".repeat(CHUNK - 1);
        for (text, shown) in [
            (r#"["a,\"]\\","b"]"#, "a,\"]\\"),
            (r#"["\u00e4\ud83d\ude00\n"]"#, "ä😀\n"),
            (r#"[{"a":[1,"}"],"b":2},3]"#, r#"{"a":[1,"}"],"b":2}"#),
            ("[2.0]", "2"),
            ("[true]", "1"),
            (&format!("[\"{long}x\\t{long}\"]"), &format!("{long}x\t{long}")),
        ] {
            assert_eq!(first(text).as_deref(), Some(shown.as_bytes()));
        }
        assert_eq!((first("[null,1]"), first("[]")), (None, None));
    }
}
