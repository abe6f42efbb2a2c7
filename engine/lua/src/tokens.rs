//! Cuts a source of Lua 5.1 into words, strings, comments and signs. It refuses nothing: the compiler does that.

use memchr::memmem;

/// All bytes of the source, in their order. White space and operators come byte by byte, except for `..` and `...`.
pub(crate) fn tokens(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let run = |is_part: fn(&u8) -> bool| rest.iter().take_while(|byte| is_part(byte)).count();
        let length = match rest {
            [] => return None,
            [b'"' | b'\'', ..] => quoted_length(rest),
            [b'-', b'-', comment @ ..] => {
                let line = || memchr::memchr2(b'\n', b'\r', comment).unwrap_or(comment.len());
                2 + long_bracket(comment).map_or_else(line, |(length, _)| length)
            }
            [b'.', b'.', b'.', ..] => 3,
            [b'.', b'.', ..] => 2,
            [b'0'..=b'9', ..] => {
                let digits = run(|byte| byte.is_ascii_digit() || *byte == b'.');
                digits + rest[digits..].iter().take_while(|byte| is_of_word(byte)).count()
            }
            [first, ..] if is_of_word(first) => run(is_of_word),
            _ => long_bracket(rest).map_or(1, |(length, _)| length),
        };
        rest.split_off(..length)
    })
}

/// The tokens that are neither white space nor comments, each with its number among all.
pub(crate) fn code_tokens(source: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    tokens(source).enumerate().filter(|(_, token)| !matches!(token, [b' ' | b'\t'..=b'\r'] | [b'-', b'-', ..]))
}

pub(crate) fn is_of_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

fn quoted_length(source: &[u8]) -> usize {
    let mut at = 1;
    while at < source.len() && source[at] != source[0] {
        at += if source[at] == b'\\' { 2 } else { 1 };
    }
    source.len().min(at + 1)
}

/// The length of the `[==[ … ]==]` at the start, and its text. One that is not closed reaches to the end, and has none.
pub(crate) fn long_bracket(source: &[u8]) -> Option<(usize, Option<&[u8]>)> {
    let level = source.strip_prefix(b"[")?.iter().take_while(|&&byte| byte == b'=').count();
    let inside = source[1 + level..].strip_prefix(b"[")?;
    let close = [b"]", &source[1..1 + level], b"]"].concat();
    Some(memmem::find(inside, &close).map_or((source.len(), None), |at| (at + 2 * close.len(), Some(&inside[..at]))))
}
