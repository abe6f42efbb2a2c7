//! Lays canonical text out for people, as the options of `JSON.GET` ask.

use super::canonical::plain_len;
use super::meter::{JsonMeter, JsonResult, STEP_WORK};
use crate::command::failure::CommandFailure;

/// Most bytes of each option.
const LONGEST_OPTION: usize = 256;

/// What stands before a line for each level, at the end of a line, and behind a colon.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TextStyle<'a> {
    pub(super) indent: &'a [u8],
    pub(super) newline: &'a [u8],
    pub(super) space: &'a [u8],
}

impl TextStyle<'_> {
    fn longest(self) -> usize {
        self.indent.len().max(self.newline.len()).max(self.space.len())
    }

    pub(super) fn check(self) -> JsonResult<()> {
        match self.longest() {
            ..=LONGEST_OPTION => Ok(()),
            _ => Err(CommandFailure::Text("ERR INDENT, NEWLINE and SPACE have at most 256 bytes each")),
        }
    }

    /// Each child gets a line. An empty container stays as it is.
    pub(super) async fn apply(self, text: Vec<u8>, meter: &mut JsonMeter) -> JsonResult<Vec<u8>> {
        if self.longest() == 0 {
            return Ok(text);
        }
        // The newline, and the indents of the present level.
        let (mut line, mut is_in_string) = (self.newline.to_vec(), false);
        let (mut rest, mut out) = (&text[..], Vec::new());
        while !rest.is_empty() {
            let near = &rest[..rest.len().min(STEP_WORK)];
            let len = match near {
                [b'\\', _, ..] => 2,
                _ if is_in_string => plain_len(near).max(1),
                [b'[', b']', ..] | [b'{', b'}', ..] => 2,
                _ => near.iter().take_while(|byte| !b"\"[]{},:".contains(byte)).count().max(1),
            };
            let token = rest.split_off(..len).expect("it has so many");
            is_in_string ^= token == b"\"";
            let (before, behind): (&[u8], &[u8]) = match token {
                _ if is_in_string => (&[], &[]),
                b":" => (&[], self.space),
                b"," => (&[], &line),
                b"[" | b"{" => {
                    line.extend_from_slice(self.indent);
                    (&[], &line)
                }
                b"]" | b"}" => {
                    line.truncate(line.len().saturating_sub(self.indent.len()));
                    (&line, &[])
                }
                _ => (&[], &[]),
            };
            for part in [before, token, behind] {
                meter.append(&mut out, part).await?;
            }
        }
        Ok(out)
    }
}
