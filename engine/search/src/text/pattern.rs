//! Patterns for words and tags. Each takes time in proportion to the word, whatever the pattern is.

use memchr::memmem::Finder;

use crate::SearchError;

/// The characters of a wildcard pattern or a fuzzy word. The states of a wildcard are the bits of a `u128`.
const MOST_LETTERS: usize = 127;

/// What a word must look like. A prefix is no pattern, because it is a range of terms.
#[derive(Debug)]
pub(crate) enum WordPattern {
    Suffix(Vec<u8>),
    Infix(Box<Finder<'static>>),
    Wildcard(Box<WildcardStates>),
    /// At most so many characters are inserted, removed or replaced.
    Fuzzy(Vec<u32>, usize),
}

/// Bit `i` of a state says that `i` characters of the pattern are matched. Stars are no characters, but loops.
#[derive(Debug)]
pub(crate) struct WildcardStates {
    /// For each character of the pattern, ascending, the states that it leads into.
    letters: Vec<(u32, u128)>,
    /// The states that `?` leads into.
    any: u128,
    /// The states at which a star stands.
    loops: u128,
    last: u128,
}

/// The characters of a word. A byte that is no UTF-8 is a character of its own.
fn letters(word: &[u8]) -> impl Iterator<Item = u32> + '_ {
    word.utf8_chunks().flat_map(|chunk| {
        chunk.valid().chars().map(u32::from).chain(chunk.invalid().iter().map(|byte| 0x11_0000 + u32::from(*byte)))
    })
}

fn too_long() -> SearchError {
    SearchError::new(format!("ERR a wildcard pattern or a fuzzy word may have at most {MOST_LETTERS} characters"))
}

impl WordPattern {
    pub(crate) fn infix(part: &[u8]) -> WordPattern {
        WordPattern::Infix(Box::new(Finder::new(part).into_owned()))
    }

    pub(crate) fn fuzzy(word: &[u8], edits: usize) -> Result<WordPattern, SearchError> {
        let word: Vec<u32> = letters(word).take(MOST_LETTERS + 1).collect();
        if word.len() > MOST_LETTERS { Err(too_long()) } else { Ok(WordPattern::Fuzzy(word, edits)) }
    }

    /// `*` is any text, `?` any character, and a backslash takes the next character as it is.
    pub(crate) fn wildcard(pattern: &[u8]) -> Result<WordPattern, SearchError> {
        let mut states = WildcardStates { letters: Vec::new(), any: 0, loops: 0, last: 1 };
        let mut pattern = letters(pattern);
        while let Some(letter) = pattern.next() {
            if letter == u32::from('*') {
                states.loops |= states.last;
                continue;
            }
            states.last = states.last.checked_mul(2).ok_or_else(too_long)?;
            if letter == u32::from('?') {
                states.any |= states.last;
                continue;
            }
            let letter = if letter == u32::from('\\') { pattern.next().unwrap_or(letter) } else { letter };
            match states.letters.binary_search_by_key(&letter, |known| known.0) {
                Ok(at) => states.letters[at].1 |= states.last,
                Err(at) => states.letters.insert(at, (letter, states.last)),
            }
        }
        Ok(WordPattern::Wildcard(Box::new(states)))
    }

    pub(crate) fn matches(&self, word: &[u8]) -> bool {
        match self {
            WordPattern::Suffix(end) => word.ends_with(end),
            WordPattern::Infix(part) => part.find(word).is_some(),
            WordPattern::Wildcard(states) => states.accept(word),
            WordPattern::Fuzzy(wanted, edits) => is_within(wanted, word, *edits),
        }
    }

    /// The work of [`WordPattern::matches`], in the units of the meter.
    pub(crate) fn units(&self, word: &[u8]) -> usize {
        match self {
            WordPattern::Suffix(_) | WordPattern::Infix(_) => 1 + word.len() / 16,
            WordPattern::Wildcard(_) => 1 + word.len(),
            WordPattern::Fuzzy(wanted, _) => 4 + wanted.len() * word.len().min(MOST_LETTERS) / 8,
        }
    }
}

impl WildcardStates {
    fn accept(&self, word: &[u8]) -> bool {
        let step = |state: u128, letter: u32| {
            let own = self.letters.binary_search_by_key(&letter, |known| known.0).map_or(0, |at| self.letters[at].1);
            Some((state << 1) & (own | self.any) | state & self.loops).filter(|state| *state != 0)
        };
        letters(word).try_fold(1, step).is_some_and(|state| state & self.last != 0)
    }
}

/// Levenshtein's distance, one row at a time.
fn is_within(wanted: &[u32], word: &[u8], edits: usize) -> bool {
    if word.len() + edits < wanted.len() || word.len() > 4 * (wanted.len() + edits) {
        return false;
    }
    let mut row = [0_u8; MOST_LETTERS + 1];
    let row = &mut row[..=wanted.len()];
    row.iter_mut().zip(0..).for_each(|(cell, distance)| *cell = distance);
    for letter in letters(word) {
        let mut diagonal = row[0];
        row[0] += 1;
        for (at, own) in wanted.iter().enumerate() {
            let best = (diagonal + u8::from(*own != letter)).min(row[at].min(row[at + 1]) + 1);
            diagonal = std::mem::replace(&mut row[at + 1], best);
        }
        if row.iter().all(|distance| usize::from(*distance) > edits) {
            return false;
        }
    }
    usize::from(row[wanted.len()]) <= edits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_and_fuzzy_words_count_characters_not_bytes() {
        let wildcard =
            |pattern: &str, word: &str| WordPattern::wildcard(pattern.as_bytes()).unwrap().matches(word.as_bytes());
        assert!(wildcard("?b*c", "äbcbc") && wildcard("*", "") && wildcard("a\\*", "a*"));
        assert!(!wildcard("?b*c", "bc") && !wildcard("a\\*", "ab") && !wildcard("a", "ab"));
        let fuzzy = |word: &str, edits| WordPattern::fuzzy("bär".as_bytes(), edits).unwrap().matches(word.as_bytes());
        assert!(fuzzy("bar", 1) && fuzzy("br", 1) && fuzzy("bären", 2) && !fuzzy("bären", 1) && !fuzzy("brä", 1));
        assert!(WordPattern::wildcard(&[b'?'; 127]).unwrap().matches(&[b'a'; 127]));
        assert!(WordPattern::wildcard(&[b'?'; 128]).is_err() && WordPattern::fuzzy(&[b'a'; 128], 1).is_err());
        assert!(!WordPattern::fuzzy(&[b'a'; 127], 3).unwrap().matches(&[b'a'; 500]));
    }
}
