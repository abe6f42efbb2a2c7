//! The node's log: one line per event on standard error, as text or as JSON.
//!
//! A panic of any thread is logged too, in the same format and with its place. This module does not decide what is
//! logged.

use std::io::IsTerminal;
use std::str::FromStr;

use gridkv::ConfigError;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// For people; in colour on a terminal.
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for Format {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Format, ConfigError> {
        match text.to_ascii_lowercase().as_str() {
            "text" => Ok(Format::Text),
            "json" => Ok(Format::Json),
            _ => Err(ConfigError::new("log_format", format!("{text:?} is not a log format"))
                .with_hint("write `text` or `json`")),
        }
    }
}

/// Checks a log filter: a level, or a level for each part of the program (`info,gridkv=debug`).
///
/// # Errors
/// What is wrong with the text. A single word that is not a level is refused, because the filter would take it for
/// a part's name.
pub(crate) fn check_level(text: &str) -> Result<String, ConfigError> {
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
    let parts = text.split(',').map(|part| {
        let (target, level) = part.split_at(part.rfind('=').map_or(0, |at| at + 1));
        let level = level.trim().to_ascii_lowercase();
        // The other words are those of Redis and syslog.
        let level = match level.as_str() {
            "nothing" | "none" => "off",
            "err" => "error",
            "warning" => "warn",
            "notice" => "info",
            "verbose" => "debug",
            other => other,
        };
        (!target.is_empty() || LEVELS.contains(&level)).then(|| format!("{target}{level}"))
    });
    let plain = parts.collect::<Option<Vec<String>>>().map(|parts| parts.join(","));
    if let Some(plain) = plain.filter(|plain| filter(plain).is_some()) {
        return Ok(plain);
    }
    Err(ConfigError::new("log_level", format!("{text:?} is not a log level"))
        .with_hint(format!("write one of {}, or a level per part such as `info,gridkv=debug`", LEVELS.join(", "))))
}

fn filter(text: &str) -> Option<Targets> {
    text.replace(' ', "").parse().ok()
}

/// Starts logging. Call it once, before any other thread exists.
pub(crate) fn start(level: &str, format: Format) {
    let log = tracing_subscriber::registry().with(filter(level).expect("`check_level` has accepted it"));
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    match format {
        Format::Text => log.with(lines.with_target(false).with_ansi(std::io::stderr().is_terminal())).init(),
        Format::Json => log.with(lines.json().flatten_event(true)).init(),
    }
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let payload = panic.payload();
        let text = payload.downcast_ref::<&str>().copied();
        let message = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a text");
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        tracing::error!(thread = thread.name().unwrap_or("?"), place, "panicked: {message}");
        default(panic);
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_a_word_or_a_word_for_each_part() {
        for text in ["info", "off", "warn,gridkv=debug", "gridkv_net=trace"] {
            assert_eq!(check_level(text).unwrap(), text);
        }
        assert_eq!(check_level("Warning,gridkv=VERBOSE").unwrap(), "warn,gridkv=debug");
        for text in ["", "loud", "info,loud", "gridkv=loud"] {
            assert_eq!(check_level(text).expect_err(text).setting, "log_level");
        }
    }
}
