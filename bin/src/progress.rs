//! Shows how far a tool has come: in one line that is overwritten if a person watches, or else now and then.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// The time between two lines on a terminal, and in a log.
const PACES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));

/// Dropping it clears the line.
pub(crate) struct ProgressLine {
    began: Instant,
    shown: Instant,
    is_watched: bool,
}

impl ProgressLine {
    pub(crate) fn new() -> ProgressLine {
        ProgressLine { began: Instant::now(), shown: Instant::now(), is_watched: io::stderr().is_terminal() }
    }

    /// `text` gets the seconds so far.
    pub(crate) fn show(&mut self, text: impl FnOnce(f64) -> String) {
        let (pace, start, end) = if self.is_watched { (PACES.0, "\r\x1b[K", "") } else { (PACES.1, "", "\n") };
        if self.shown.elapsed() >= pace {
            self.shown = Instant::now();
            _ = write!(io::stderr(), "{start}{}{end}", text(self.began.elapsed().as_secs_f64()));
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.is_watched {
            _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// A number of bytes, for people.
pub(crate) fn size(bytes: u64) -> String {
    let unit = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")].into_iter().find(|(one, _)| bytes as f64 >= *one);
    unit.map_or(format!("{bytes} B"), |(one, unit)| format!("{:.1} {unit}", bytes as f64 / one))
}
