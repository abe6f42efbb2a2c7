//! Texts as words: how they are split and stemmed, and the patterns that a query may give for them.

mod language;
mod pattern;
mod words;

pub(crate) use language::StemLanguage;
pub(crate) use pattern::WordPattern;
pub(crate) use words::{DEFAULT_STOP_WORDS, MOST_WORD_BYTES, is_word_byte, lowered, push_lowered, take_word};
