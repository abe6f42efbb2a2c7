//! Reads the options of a command from left to right.

use crate::SearchError;
use crate::error::shown;

/// The arguments that are not read yet.
pub(crate) struct OptionReader<'a> {
    pub(crate) rest: &'a [&'a [u8]],
}

impl<'a> OptionReader<'a> {
    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        self.rest.split_off_first().copied()
    }

    /// The next argument in capitals, without taking it. It is empty if there is none, or if it is no keyword.
    pub(crate) fn keyword(&self) -> String {
        let word = self.rest.first().filter(|word| word.len() <= 32).and_then(|word| str::from_utf8(word).ok());
        word.unwrap_or_default().to_ascii_uppercase()
    }

    /// Takes the next argument if it is this keyword.
    pub(crate) fn takes(&mut self, keyword: &str) -> bool {
        self.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes())) && self.next().is_some()
    }

    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8], SearchError> {
        self.next().ok_or_else(|| bad_option(option, "an argument is missing"))
    }

    pub(crate) fn count(&mut self, option: &str) -> Result<usize, SearchError> {
        let value = self.value(option)?;
        count_of(value).ok_or_else(|| bad_option(option, &format!("`{}` is no count", shown(value))))
    }

    /// A number from 0 to `most`.
    pub(crate) fn number(&mut self, option: &str, most: f64) -> Result<f64, SearchError> {
        let number = number_of(self.value(option)?).filter(|number| (0.0..=most).contains(number));
        number.ok_or_else(|| bad_option(option, &format!("it needs a number from 0 to {most}")))
    }

    /// A count, and so many arguments.
    pub(crate) fn list(&mut self, option: &str) -> Result<&'a [&'a [u8]], SearchError> {
        let count = self.count(option)?;
        self.rest.split_off(..count).ok_or_else(|| bad_option(option, "fewer arguments follow than its count says"))
    }
}

pub(crate) fn bad_option(option: &str, why: &str) -> SearchError {
    SearchError::new(format!("ERR Bad arguments for {option}: {why}"))
}

pub(crate) fn unknown_option(word: &[u8]) -> SearchError {
    SearchError::new(format!("ERR Unknown argument `{}`", shown(word)))
}

pub(crate) fn count_of(text: &[u8]) -> Option<usize> {
    str::from_utf8(Some(text).filter(|text| text.len() <= 20)?).ok()?.parse().ok()
}

/// A decimal number or an infinity, never NaN.
pub(crate) fn number_of(text: &[u8]) -> Option<f64> {
    let text = Some(text).filter(|text| text.len() <= 1024)?;
    str::from_utf8(text.trim_ascii()).ok()?.parse().ok().filter(|number: &f64| !number.is_nan())
}

/// Refuses a command that is too large to be read without a pause.
pub(crate) fn check_size(arguments: &[&[u8]], most_arguments: usize, most_bytes: usize) -> Result<(), SearchError> {
    if arguments.len() > most_arguments || arguments.iter().map(|word| word.len()).sum::<usize>() > most_bytes {
        let limits = format!("{most_arguments} arguments of {most_bytes} bytes together");
        return Err(SearchError::new(format!("ERR this command may have at most {limits}")));
    }
    Ok(())
}
