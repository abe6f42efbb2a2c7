//! Scripts that follow each other in a pipeline are passed on as a batch.
//!
//! A script may use any key, so other commands wait for it. Further scripts need not: the backplane runs them in order.

use gridkv_engine::command::{self, AtomicRole, Spec};

use super::{Backplane, CommandOutcome, Session};
use crate::resp::{ArgumentSpan, ParsedInput};

/// Most scripts in a batch, and most bytes of requests behind its first one.
const MOST_SCRIPTS: usize = 32;
const MOST_BYTES: usize = 16 << 10;

fn is_script(spec: Option<&Spec>) -> bool {
    spec.is_some_and(|spec| spec.atomic_role() == AtomicRole::Script)
}

impl Session {
    /// If the last command was a script, passes on the scripts at the start of `input`, too. Returns their bytes.
    #[inline(never)]
    pub(super) fn batch_scripts(
        &mut self,
        input: &[u8],
        spans: &mut Vec<ArgumentSpan>,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> usize {
        // A monitor sees the commands of each script before the next one.
        let is_script_last = is_script(self.client.last.and_then(command::by_id));
        if !self.plain || !is_script_last || back.is_short_of_memory() || back.is_monitored() {
            return 0;
        }
        let (input, mut at) = (&input[..input.len().min(MOST_BYTES)], 0);
        while self.replies.open() < self.window.min(back.limits().max_pending).min(MOST_SCRIPTS)
            && let Ok(ParsedInput::Command { consumed }) = self.decoder.parse(&input[at..], &back.limits().wire, spans)
            && is_script(command::lookup(spans[0].of(&input[at..])))
            && self.dispatch(spans, &input[at..], back, out) == CommandOutcome::Done
        {
            at += consumed;
        }
        self.decoder.reset();
        at
    }
}
