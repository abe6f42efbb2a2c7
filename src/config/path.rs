//! Paths that no shell has prepared: with `~`, quotes or the CR of a file of variables.

use std::path::{Path, PathBuf};

use gridkv_net::text::bare;

use crate::error::ConfigError;

/// The path that `text` means as the value of a setting. A file that has exactly this name comes first: it may hold a
/// node's data.
///
/// # Errors
/// The text is empty, or only a shell knows what it means.
#[doc(hidden)]
pub fn parse_path(setting: &'static str, text: &str) -> Result<PathBuf, ConfigError> {
    if is_taken_literally(text) {
        return Ok(text.into());
    }
    let wrong = |problem| ConfigError::new(setting, problem).with_hint("write the whole path");
    expand(bare(text), std::env::home_dir()).map_err(wrong)
}

/// Whether `text` would mean another path, but a file has exactly this name.
pub(super) fn is_taken_literally(text: &str) -> bool {
    let is_plain = expand(bare(text), None).is_ok_and(|path| path.as_os_str() == text);
    !is_plain && Path::new(text).symlink_metadata().is_ok()
}

fn expand(text: &str, home: Option<PathBuf>) -> Result<PathBuf, String> {
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    match first {
        _ if text.is_empty() => Err("the value is empty".to_owned()),
        "~" | "$HOME" | "${HOME}" => match home.filter(|home| home.is_absolute()) {
            Some(home) => Ok(home.join(rest.trim_start_matches('/'))),
            None => Err(format!("{text:?} begins with the home directory, and this user has none")),
        },
        _ if first.starts_with('~') => Err(format!("{text:?} names another user's home, which only a shell finds")),
        _ if first.starts_with('$') || text.contains("${") => {
            Err(format!("{text:?} contains a variable, which only a shell replaces"))
        }
        _ => Ok(text.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_home_directory_is_filled_in_and_other_words_of_the_shell_are_refused() {
        let expand = |text| expand(text, Some("/home/ann".into()));
        for (text, path) in [("~/d", "/home/ann/d"), ("~", "/home/ann"), ("$HOME//d", "/home/ann/d"), ("a/~", "a/~")] {
            assert_eq!(expand(text), Ok(path.into()));
        }
        assert!(["~bob/d", "$DATA/d", "/srv/${NAME}"].into_iter().all(|text| expand(text).is_err()));
        assert!(super::expand("~/d", None).is_err());
    }
}
