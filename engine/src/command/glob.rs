//! Patterns of `KEYS`, `SCAN … MATCH`, `CONFIG GET`, `COMMAND LIST` and ACL rules: Redis's, byte by byte.
//!
//! `*` any bytes, `?` one byte, `[a-c]` one byte of a set (`[^…]` one byte outside it), `\x` the byte x itself.
//! Malformed patterns match as in Redis: a set without a closing bracket ends with the pattern, and a final `\` is
//! literal. Unlike in Redis, `**` matches the empty text, as `*` does.
//!
//! ```text
//!   user:  *  :cart:  *  [0-9]?  *  .json         the stars cut a pattern into parts
//!   begins    is searched, then this one   ends
//! ```
//!
//! Each piece except `*` takes exactly one byte. So the first and the last part have fixed places, and for each part
//! between them the leftmost place is the best one. Nothing is ever tried twice: plain bytes are searched in linear
//! time, and a part with `?` or sets by shift-and (Baeza-Yates and Gonnet, 1992), which costs one step for each byte
//! of the text and 64 pieces of the part. [`check`] bounds that factor.

use std::ops::Range;

/// Longest pattern that [`check`] accepts: the longest key, with each byte escaped.
pub const MAX_PATTERN_LEN: usize = 128 << 10;
/// Most pieces that [`check`] accepts in a part between two stars, if it has a `?` or a set.
pub const MAX_SEARCHED_PIECES: usize = 1024;

/// Whether all of `text` matches. For many texts, make a [`GlobPattern`] once.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    GlobPattern::new(pattern).matches(text)
}

/// Checks that a client's pattern takes little memory, and time in proportion to the texts.
///
/// # Errors
/// The text of the reply.
pub fn check(pattern: &[u8]) -> Result<(), &'static str> {
    if pattern.len() > MAX_PATTERN_LEN {
        return Err("ERR the pattern is too long: it may have 131072 bytes");
    }
    let mut searched = spans(pattern).skip(1).filter(|span| !span.is_last);
    if searched.any(|span| !span.is_plain && span.pieces > MAX_SEARCHED_PIECES) {
        return Err("ERR the pattern is too complex: a part between two `*` that has `?` or `[` may match 1024 bytes");
    }
    Ok(())
}

/// A pattern that is ready for matching.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GlobPattern {
    /// One more than it has runs of stars. Only the first and the last may be empty.
    parts: Vec<GlobPart>,
    /// The bytes of all plain parts.
    plain: Vec<u8>,
    /// For the pieces of the other parts, 64 at a time: by byte, a bit for each piece that takes it.
    takers: Vec<[u64; 256]>,
    /// The length of the shortest match.
    least: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct GlobPart {
    is_plain: bool,
    /// Its place in `plain`, or its bits in `takers`.
    pieces: Range<usize>,
}

impl GlobPattern {
    /// Reads a pattern. That takes up to 32 bytes of memory for each of its bytes, and 2 KiB if it has `?` or sets.
    pub fn new(pattern: &[u8]) -> GlobPattern {
        let mut made = GlobPattern { parts: Vec::new(), plain: Vec::new(), takers: Vec::new(), least: 0 };
        let (mut bits, mut negated) = (0, Vec::new());
        for span in spans(pattern) {
            let first = if span.is_plain { made.plain.len() } else { bits };
            made.parts.push(GlobPart { is_plain: span.is_plain, pieces: first..first + span.pieces });
            made.least += span.pieces;
            let mut rest = span.text;
            while !rest.is_empty() {
                if span.is_plain {
                    take_piece(&mut rest, |byte, _| made.plain.push(byte));
                    continue;
                }
                if bits % 64 == 0 {
                    made.takers.push([0; 256]);
                    negated.push(0);
                }
                let (takers, bit) = (&mut made.takers[bits / 64], 1 << (bits % 64));
                let name = |low: u8, high: u8| takers[low.into()..=high.into()].iter_mut().for_each(|of| *of |= bit);
                if take_piece(&mut rest, name) == GlobPiece::Others {
                    negated[bits / 64] |= bit;
                }
                bits += 1;
            }
        }
        for (takers, negated) in made.takers.iter_mut().zip(negated) {
            takers.iter_mut().for_each(|of| *of ^= negated);
        }
        made
    }

    /// Whether all of `text` matches.
    pub fn matches(&self, text: &[u8]) -> bool {
        let [first, between @ .., last] = &self.parts[..] else {
            return text.len() == self.least && self.is(&self.parts[0], text);
        };
        if text.len() < self.least {
            return false;
        }
        let (begin, rest) = text.split_at(first.pieces.len());
        let (rest, end) = rest.split_at(rest.len() - last.pieces.len());
        self.is(first, begin)
            && self.is(last, end)
            && between.iter().try_fold(rest, |rest, part| Some(&rest[self.end_of(part, rest)?..])).is_some()
    }

    /// Whether a part matches a text of its length.
    fn is(&self, part: &GlobPart, text: &[u8]) -> bool {
        if part.is_plain {
            return self.plain[part.pieces.clone()] == *text;
        }
        part.pieces
            .clone()
            .zip(text)
            .all(|(bit, byte)| self.takers[bit / 64][usize::from(*byte)] >> (bit % 64) & 1 == 1)
    }

    /// Where the leftmost match of a part ends. The part is not empty.
    fn end_of(&self, part: &GlobPart, text: &[u8]) -> Option<usize> {
        if part.is_plain {
            return memchr::memmem::find(text, &self.plain[part.pieces.clone()]).map(|at| at + part.pieces.len());
        }
        let (first, last) = (part.pieces.start, part.pieces.end - 1);
        let takers = &self.takers[first / 64..=last / 64];
        let (mut few, mut many) = ([0; 2], Vec::new());
        // A bit for each piece up to which the part matches the latest bytes.
        let reached: &mut [u64] = few.get_mut(..takers.len()).unwrap_or_else(|| {
            many.resize(takers.len(), 0);
            &mut many
        });
        let ends_here = |byte: &u8| {
            let (mut carry, mut highest) = (1 << (first % 64), 0);
            for (word, takers) in reached.iter_mut().zip(takers) {
                highest = (*word << 1 | carry) & takers[usize::from(*byte)];
                carry = std::mem::replace(word, highest) >> 63;
            }
            highest >> (last % 64) & 1 == 1
        };
        text.iter().position(ends_here).map(|at| at + 1)
    }
}

/// The text of a part.
struct GlobSpan<'a> {
    text: &'a [u8],
    pieces: usize,
    /// It has no `?` and no set.
    is_plain: bool,
    is_last: bool,
}

/// Cuts a pattern at its runs of stars.
fn spans(pattern: &[u8]) -> impl Iterator<Item = GlobSpan<'_>> {
    let mut left = Some(pattern);
    std::iter::from_fn(move || {
        let from = left?;
        let (mut rest, mut pieces, mut is_plain) = (from, 0, true);
        while rest.first().is_some_and(|byte| *byte != b'*') {
            is_plain &= take_piece(&mut rest, |_, _| {}) == GlobPiece::Byte;
            pieces += 1;
        }
        let stars = rest.iter().take_while(|byte| **byte == b'*').count();
        left = (stars > 0).then(|| &rest[stars..]);
        Some(GlobSpan { text: &from[..from.len() - rest.len()], pieces, is_plain, is_last: stars == 0 })
    })
}

/// Which bytes a piece takes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GlobPiece {
    /// The one that it names.
    Byte,
    /// Those that it names.
    Named,
    /// Those that it does not name; `?` names none.
    Others,
}

/// Takes the first piece off `rest`, and calls `name` with the lowest and highest byte of each range that it names.
fn take_piece(rest: &mut &[u8], mut name: impl FnMut(u8, u8)) -> GlobPiece {
    let (piece, mut set) = match **rest {
        [b'[', b'^', ref set @ ..] => (GlobPiece::Others, set),
        [b'[', ref set @ ..] => (GlobPiece::Named, set),
        [b'?', ref behind @ ..] | ref behind @ [] => {
            *rest = behind;
            return GlobPiece::Others;
        }
        [b'\\', own, ref behind @ ..] | [own, ref behind @ ..] => {
            name(own, own);
            *rest = behind;
            return GlobPiece::Byte;
        }
    };
    loop {
        let (a, b, behind) = match *set {
            [b'\\', own, ref behind @ ..] => (own, own, behind),
            [b']', ref behind @ ..] | ref behind @ [] => {
                *rest = behind;
                return piece;
            }
            [a, b'-', b, ref behind @ ..] => (a, b, behind),
            [own, ref behind @ ..] => (own, own, behind),
        };
        name(a.min(b), a.max(b));
        set = behind;
    }
}

/// The prefix shared by all matches: the pattern up to its first special byte.
pub fn literal_prefix(pattern: &[u8]) -> &[u8] {
    let len = pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len());
    &pattern[..len]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn patterns_match_as_in_redis() {
        let yes: [(&str, &str); 25] = [
            ("", ""),
            ("*", ""),
            ("**", ""),
            ("*", "anything"),
            ("a*", "a"),
            ("h?llo", "hallo"),
            ("h*llo", "heeeello"),
            ("h[ae]llo", "hello"),
            ("h[^e]llo", "hallo"),
            ("h[a-b]llo", "hbllo"),
            ("h[b-a]llo", "hallo"),
            ("[a-]", "a"),
            ("[a-]", "]"),
            ("[a-]", "^"),
            ("[\\]]", "]"),
            ("[\\-a]", "-"),
            ("[ab", "b"),
            ("[^", "x"),
            ("\\*", "*"),
            ("a\\", "a\\"),
            ("**a**", "ba"),
            ("*ab*ab*", "xabyabz"),
            ("*?", "ab"),
            ("*[0-9]x", "a1x"),
            ("a*b", "ab"),
        ];
        for (pattern, text) in yes {
            assert!(matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
        }
        let no: [(&str, &str); 14] = [
            ("", "a"),
            ("a", ""),
            ("?", ""),
            ("*?", ""),
            ("h?llo", "hllo"),
            ("h[^e]llo", "hello"),
            ("[]a]", "a"),
            ("[", "["),
            ("[ab", "["),
            ("\\a", "\\a"),
            ("A", "a"),
            ("*ab", "abc"),
            ("a*b*c", "abab"),
            ("*a?", "ba"),
        ];
        for (pattern, text) in no {
            assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
        }
    }

    #[test]
    fn many_stars_stay_cheap() {
        let pattern = b"a*".repeat(500);
        let pattern = [&pattern[..], b"b"].concat();
        assert!(!matches(&pattern, &b"a".repeat(5_000)));
    }

    /// Trying each place anew would take billions of steps for each of these.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn long_patterns_on_long_texts_are_matched_in_one_pass_or_refused() {
        let text = "a".repeat(1 << 20);
        let wide_set = format!("[{}a]", "c".repeat(100_000));
        for (piece, times) in [("a", 100_000), ("\\a", 60_000), ("?", 1023), ("[^b]", 1023), (&wide_set, 1)] {
            for end in ["b*", "b"] {
                let pattern = format!("*{}{end}", piece.repeat(times));
                assert_eq!(check(pattern.as_bytes()), Ok(()));
                assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{times} {end}");
                assert!(matches(pattern.as_bytes(), format!("{}b", &text[..200_000]).as_bytes()), "{times} {end}");
            }
        }
        let many = "?".repeat(MAX_SEARCHED_PIECES + 1);
        assert_eq!(check(format!("{many}*a*{many}").as_bytes()), Ok(()), "parts with fixed places");
        assert!(check(format!("*{many}*").as_bytes()).unwrap_err().contains(&MAX_SEARCHED_PIECES.to_string()));
        assert!(check(&[b'a'; MAX_PATTERN_LEN + 1]).unwrap_err().contains(&MAX_PATTERN_LEN.to_string()));
    }

    #[test]
    fn the_prefix_ends_at_the_first_special_byte() {
        for (pattern, prefix) in
            [("", ""), ("user:*", "user:"), ("a?b", "a"), ("x[12]", "x"), ("q\\*", "q"), ("k", "k")]
        {
            assert_eq!(literal_prefix(pattern.as_bytes()), prefix.as_bytes());
        }
    }

    /// Matches one byte against the piece at `at`. Returns the start of the next piece.
    fn piece(pattern: &[u8], at: usize, byte: u8) -> Option<usize> {
        match pattern[at] {
            b'?' => Some(at + 1),
            b'[' => {
                let (found, next) = set(pattern, at + 1, byte);
                found.then_some(next)
            }
            b'\\' if at + 1 < pattern.len() => (pattern[at + 1] == byte).then_some(at + 2),
            own => (own == byte).then_some(at + 1),
        }
    }

    /// Whether the set contains the byte; `at` is after its opening bracket. Also returns the end of the set.
    fn set(pattern: &[u8], mut at: usize, byte: u8) -> (bool, usize) {
        let negated = pattern.get(at) == Some(&b'^');
        at += usize::from(negated);
        let mut found = false;
        loop {
            match pattern[at..] {
                [] => break,
                [b'\\', own, ..] => {
                    found |= own == byte;
                    at += 2;
                }
                [b']', ..] => {
                    at += 1;
                    break;
                }
                [a, b'-', b, ..] => {
                    found |= (a.min(b)..=a.max(b)).contains(&byte);
                    at += 3;
                }
                [own, ..] => {
                    found |= own == byte;
                    at += 1;
                }
            }
        }
        (found != negated, at)
    }

    /// Tries every possible length for each `*`.
    fn naive(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern.first(), text.first()) {
            (None, None) => true,
            (Some(b'*'), _) => (0..=text.len()).any(|taken| naive(&pattern[1..], &text[taken..])),
            (Some(_), Some(&byte)) => piece(pattern, 0, byte).is_some_and(|next| naive(&pattern[next..], &text[1..])),
            _ => false,
        }
    }

    fn bytes_of(alphabet: &'static [u8], up_to: usize) -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(proptest::sample::select(alphabet), 0..up_to)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 4 } else { 2000 }))]

        #[test]
        fn the_leftmost_places_find_what_trying_everything_finds(
            pattern in bytes_of(b"ab**?[]^-\\c", 12),
            text in bytes_of(b"abc]-^", 12),
        ) {
            prop_assert_eq!(matches(&pattern, &text), naive(&pattern, &text));
            if matches(&pattern, &text) {
                prop_assert!(text.starts_with(literal_prefix(&pattern)));
            }
        }

        #[test]
        fn parts_that_span_words_match_alike(
            parts in proptest::collection::vec(bytes_of(b"aaaaaaaaaaaaaaaaaaaa??????????b", 150), 2),
            gaps in proptest::collection::vec(bytes_of(b"aab", 4), 3),
            changed in 0..600usize,
        ) {
            let pattern = [b"*", &parts[0][..], b"*", &parts[1], b"*"].concat();
            let mut text = [&gaps[0][..], &parts[0], &gaps[1], &parts[1], &gaps[2]].concat();
            text.get_mut(changed).into_iter().for_each(|byte| *byte = b'c');
            prop_assert_eq!(matches(&pattern, &text), naive(&pattern, &text));
        }
    }
}
