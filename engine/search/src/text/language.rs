//! The languages, and their Snowball stems.

use std::borrow::Cow;

use frostem::{Algorithm, Stemmer};

use crate::SearchError;
use crate::error::shown;

/// A longer word is no word of a language, and is its own stem.
const MOST_STEMMED_BYTES: usize = 96;

/// The language in which words are stemmed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct StemLanguage(Algorithm);

impl StemLanguage {
    pub(crate) const ENGLISH: StemLanguage = StemLanguage(Algorithm::English);

    pub(crate) fn parse(name: &[u8]) -> Result<StemLanguage, SearchError> {
        let is_named = |language: &str| name.eq_ignore_ascii_case(language.as_bytes());
        if let Some(language) = ["chinese", "malay", "tagalog"].into_iter().find(|language| is_named(language)) {
            return Err(SearchError::unsupported(&format!("LANGUAGE {language}"), "GridKV has no rules for its words"));
        }
        let found = Algorithm::all().iter().find(|algorithm| is_named(algorithm.name()));
        found
            .map(|found| StemLanguage(*found))
            .ok_or_else(|| SearchError::new(format!("ERR No such language `{}`", shown(name))))
    }

    pub(crate) fn name(self) -> &'static str {
        self.0.name()
    }

    /// The stem of a word in lower case. It is never empty, unless the word is.
    pub(crate) fn stem(self, word: &[u8]) -> Cow<'_, [u8]> {
        let text = if word.len() <= MOST_STEMMED_BYTES { str::from_utf8(word).ok() } else { None };
        match text.map(|text| Stemmer::new(self.0).stem(text)) {
            Some(stem) if !stem.is_empty() && stem.as_bytes() != word => Cow::Owned(stem.into_owned().into_bytes()),
            _ => Cow::Borrowed(word),
        }
    }
}
