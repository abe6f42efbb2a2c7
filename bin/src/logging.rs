//! The node's log: one line per event on standard error, as text or as JSON.
//!
//! A panic of any thread is logged too, in the same format and with its place. This module does not decide what is
//! logged. It makes sure that no field ends its line or steers a terminal, whoever chose its text.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, IsTerminal};
use std::str::FromStr;
use std::sync::OnceLock;

use gridkv::ConfigError;
use gridkv::config::LogFilter;
use gridkv_net::line::{OneLine, OneLineWriter, json_line};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};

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

/// Writes the message and the fields of an event as text, on one line.
struct OneLineFields;

impl<'w> FormatFields<'w> for OneLineFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> fmt::Result {
        DefaultFields::new().format_fields(Writer::new(&mut OneLineWriter(writer)), fields)
    }
}

/// Standard error, for JSON: each write is one event. JSON itself escapes only the control characters of ASCII.
struct JsonLines;

impl io::Write for JsonLines {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = json_line(String::from_utf8_lossy(event).trim_end_matches('\n')) + "\n";
        io::stderr().write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Replaces the filter, once logging has started.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// For `CONFIG SET loglevel`.
pub(crate) const CHANGEABLE: LogFilter = LogFilter {
    check: |level| {
        check_level(level).map(drop).map_err(|error| format!("{}; {}", error.problem, error.hint.unwrap_or_default()))
    },
    set: |level| {
        if let (Some(handle), Ok(level)) = (FILTER.get(), check_level(level)) {
            handle.reload(own_filter(&level)).expect("the log lasts as long as the process");
        }
    },
};

/// The node reports failures of TLS itself, and at a limited rate.
fn own_filter(level: &str) -> Targets {
    filter(level).expect("`check_level` has accepted it").with_target("rustls", LevelFilter::OFF)
}

/// Starts logging. Call it once, before any other thread exists.
pub(crate) fn start(level: &str, format: Format) {
    let (filter, handle) = reload::Layer::new(own_filter(level));
    FILTER.get_or_init(|| handle);
    let log = tracing_subscriber::registry().with(filter);
    // A line that cannot be written, as after the terminal has closed, is dropped: reporting that would panic.
    let lines = tracing_subscriber::fmt::layer().log_internal_errors(false);
    match format {
        Format::Text => {
            let lines = lines.with_target(false).with_ansi(io::stderr().is_terminal());
            log.with(lines.fmt_fields(OneLineFields).with_writer(io::stderr)).init();
        }
        Format::Json => log.with(lines.json().flatten_event(true).with_writer(|| JsonLines)).init(),
    }
    // The usual hook is not called: it prints the message as it is, and that may quote a request.
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let payload = panic.payload();
        let text = payload.downcast_ref::<&str>().copied();
        let message = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a text");
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let trace = Some(Backtrace::capture()).filter(|trace| trace.status() == BacktraceStatus::Captured);
        let backtrace = trace.map(|trace| trace.to_string());
        if tracing::enabled!(tracing::Level::ERROR) {
            tracing::error!(thread = thread.name().unwrap_or("?"), place, backtrace, "panicked: {message}");
        } else {
            let line = format!("panicked at {place}: {}\n{}", OneLine(message), backtrace.unwrap_or_default());
            let _ = io::Write::write_all(&mut io::stderr(), line.as_bytes());
        }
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
