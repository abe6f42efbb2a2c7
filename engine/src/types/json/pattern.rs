//! The regular expressions of filters. A search takes linear time, but cannot pause, so a long one is refused.

use regex_lite::{Regex, RegexBuilder};

use super::meter::{JsonMeter, JsonResult, STEP_WORK};
use crate::command::failure::CommandFailure;

const LONGEST_PATTERN: usize = 1024;
/// The bytes of a compiled expression, at least and at most; and of one of its states.
const SIZES: [usize; 2] = [512, 64 << 10];
const STATE_BYTES: usize = 32;
/// The most that the states of an expression times the bytes of a string may be.
const LONGEST_SEARCH: usize = 512 << 10;
/// The most that its states times its capturing groups may be. The first search fills 32 bytes for each such pair,
/// although no capture is asked for.
const MOST_SLOTS: usize = 16 << 10;

const TOO_LARGE: CommandFailure = CommandFailure::Text("ERR the regular expression of a JSON path is too large");
const MANY_GROUPS: CommandFailure =
    CommandFailure::Text("ERR the regular expression of a JSON path has too many capturing groups; write (?:...)");
const NO_CLASSES: CommandFailure = CommandFailure::Text(
    "ERR Unicode classes such as \\p{L} are not supported in the regular expression of a JSON path",
);
const TOO_LONG: CommandFailure = CommandFailure::Text(
    "ERR a string is too long for the regular expression of a JSON path; nothing was done: use a shorter expression",
);

/// A compiled expression.
#[derive(Clone, Debug)]
pub(super) struct StringPattern {
    regex: Regex,
    /// It has at most so many states.
    states: usize,
}

impl StringPattern {
    /// The inner error says why the text is no regular expression. With `is_whole` it must match a whole string.
    pub(super) fn compile(text: &str, is_whole: bool) -> JsonResult<Result<StringPattern, String>> {
        if text.len() > LONGEST_PATTERN {
            return Err(TOO_LARGE);
        }
        let text = if is_whole { format!("\\A(?:{text})\\z") } else { text.to_owned() };
        // The library tells the size of an expression only by refusing it.
        let mut size = SIZES[0];
        while size <= SIZES[1] {
            match RegexBuilder::new(&text).size_limit(size).nest_limit(32).crlf(true).build() {
                Ok(regex) if (regex.captures_len() - 1) * (size / STATE_BYTES) > MOST_SLOTS => return Err(MANY_GROUPS),
                Ok(regex) => return Ok(Ok(StringPattern { regex, states: size / STATE_BYTES })),
                Err(error) if error.to_string().contains("size limit") => size *= 2,
                Err(error) if error.to_string().contains("Unicode character class") => return Err(NO_CLASSES),
                Err(error) => return Ok(Err(error.to_string())),
            }
        }
        Err(TOO_LARGE)
    }

    /// Refuses a string that is too long for every expression.
    pub(super) fn check_len(len: usize) -> JsonResult<()> {
        if len > LONGEST_SEARCH / (SIZES[0] / STATE_BYTES) { Err(TOO_LONG) } else { Ok(()) }
    }

    /// About the work that it took to compile it.
    pub(super) fn compiling_work(&self) -> usize {
        (4 * STATE_BYTES + 8 * self.regex.captures_len()) * self.states
    }

    pub(super) async fn matches(&self, string: &str, meter: &mut JsonMeter) -> JsonResult<bool> {
        let work = self.states * (string.len() + 1);
        if work > LONGEST_SEARCH {
            return Err(TOO_LONG);
        }
        // A caller runs several steps at once, so a long search must count as many.
        for _ in 0..work / STEP_WORK {
            meter.tick(STEP_WORK).await?;
        }
        meter.tick(work % STEP_WORK).await?;
        Ok(self.regex.is_match(string))
    }
}
