//! Commands with a long value, or with very many arguments. They may wait for several turns in the input, while their
//! core prepares the memory that they will fill.

use gridkv_engine::buffer::{ArgumentNeed, LONG_TABLE};
use gridkv_engine::store::RequestName;

use super::{Backplane, CommandOutcome, CoreFacts, Session};
use crate::resp::ArgumentSpan;

impl Session {
    /// As [`Session::dispatch`], for the command with these bytes at an offset of the input that is read.
    #[cold]
    pub(super) fn dispatch_long(
        &mut self,
        spans: &mut Vec<ArgumentSpan>,
        (at, bytes): (usize, &[u8]),
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let mut outcome = CommandOutcome::Later;
        let may_wait = spans.len() >= LONG_TABLE && back.has_patience(&mut self.input.prepares_since);
        if !may_wait || !back.awaits_tables(self.need_of_tables(spans, bytes, back)) {
            back.name_request(Some(RequestName::Received(self.client.id, self.input.handled + at as u64)));
            outcome = self.dispatch(spans, bytes, back, out);
            back.name_request(None);
        }
        if outcome == CommandOutcome::Later {
            self.input.decoder.repeat(spans);
        }
        outcome
    }

    /// A command whose key gets a mark has a second table.
    fn need_of_tables(&self, spans: &[ArgumentSpan], bytes: &[u8], back: &impl CoreFacts) -> ArgumentNeed {
        let is_marked = back.rules().mark(self.client.database, spans[1].of(bytes)).is_some();
        ArgumentNeed { count: spans.len(), tables: 1 + usize::from(is_marked), bytes: bytes.len() }
    }
}
