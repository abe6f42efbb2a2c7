//! Splits a text into words. Documents and phrases go through the same rules.
//!
//! ASCII punctuation, spaces and control characters separate words, but `_` does not. A backslash makes the next byte
//! a part of the word. A text need not be UTF-8: other bytes stay as they are.

/// The longest word or tag. It bounds every comparison of terms.
pub(crate) const MOST_WORD_BYTES: usize = 64 << 10;
/// The separators that one call skips.
const MOST_SKIPPED: usize = 4096;

/// Ascending.
pub(crate) const DEFAULT_STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no", "not", "of",
    "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to", "was", "will", "with",
];

pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Moves the next word from `text` to `word`, in lower case. A call does bounded work: the word is empty behind many
/// separators, and is cut off once it is longer than [`MOST_WORD_BYTES`].
pub(crate) fn take_word(text: &mut &[u8], word: &mut Vec<u8>) {
    word.clear();
    let mut at = text.iter().take(MOST_SKIPPED).take_while(|byte| !is_word_byte(**byte) && **byte != b'\\').count();
    while at < text.len() && word.len() <= MOST_WORD_BYTES {
        if text[at] == b'\\' {
            word.extend(text.get(at + 1));
            at += 2;
        } else if is_word_byte(text[at]) {
            word.push(text[at]);
            at += 1;
        } else {
            break;
        }
    }
    *text = &text[at.min(text.len())..];
    if word.is_ascii() {
        word.make_ascii_lowercase();
    } else if word.len() <= MOST_WORD_BYTES {
        *word = lowered(word);
    }
}

/// Each character is lowered alone, so that the beginning of a word stays the beginning of the lowered word.
pub(crate) fn push_lowered(text: &[u8], out: &mut Vec<u8>) {
    if text.is_ascii() {
        return out.extend(text.iter().map(u8::to_ascii_lowercase));
    }
    for chunk in text.utf8_chunks() {
        for letter in chunk.valid().chars().flat_map(char::to_lowercase) {
            out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
        }
        out.extend_from_slice(chunk.invalid());
    }
}

pub(crate) fn lowered(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    push_lowered(text, &mut out);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_separates_words_unless_it_is_escaped() {
        let (mut text, mut word, mut words) = ("Ab-c_d..\nE\\-f ÄÖ 3.14\\".as_bytes(), Vec::new(), Vec::new());
        while !text.is_empty() {
            take_word(&mut text, &mut word);
            words.push(String::from_utf8(word.clone()).unwrap());
        }
        assert_eq!(words, ["ab", "c_d", "e-f", "äö", "3", "14"]);
        assert!(DEFAULT_STOP_WORDS.is_sorted());
    }
}
