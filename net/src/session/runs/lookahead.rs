//! Whether the next commands of an ordered pipeline need a run. Those whose keys are all at hand on this core do not:
//! nothing else runs here until they are done.

use gridkv_engine::command::{self, CommandId, Flags, Route, blocking};
use gridkv_engine::hash::KeyHash;

use super::RUN_BYTES;
use super::drafting::{has_runs, stays_in_run};
use super::limits::MOST_ARGUMENTS;
use crate::request::Request;
use crate::resp::{ArgumentSpan, Decoder, ParsedInput, Short};
use crate::session::{Backplane, CoreFacts, MemoryVerdict, OwnCopies, OwnData, ReplyMemory, SequencedRuns, Session};

/// How the first bytes of an input go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::session) enum InputSpan {
    /// So many bytes have plain commands that run in place.
    InPlace(usize),
    /// The first command goes by itself.
    Alone,
    /// So many bytes have their replies.
    Done(usize),
    /// They are in a run, or wait for room for one.
    Waits,
}

/// What a command means for those around it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommandReach {
    AtHand,
    Elsewhere,
    NotPlain,
}

impl Session {
    /// Decides on an input that has more than one command, and begins a run if it needs one.
    #[inline(never)]
    pub(in crate::session) fn begin_span(
        &mut self,
        input: &[u8],
        (spans, is_fast): (&mut Vec<ArgumentSpan>, bool),
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> InputSpan {
        if self.runs.goes_alone || !self.login.is_authenticated || self.only_listens() || !has_runs(back) {
            return InputSpan::Alone;
        }
        match self.lookahead(input, spans, back) {
            Some(0) => return InputSpan::Alone,
            Some(len) => return InputSpan::InPlace(len),
            None => {}
        }
        if is_fast
            && self.plain
            && back.has_hot_copies()
            && let Some(len) = self.read_with_copies(input, back, out)
        {
            return InputSpan::Done(len);
        } else if !self.open_run(back) {
            return InputSpan::Waits;
        }
        match self.fill_run((input, 0), (spans, is_fast), back, out) {
            0 if self.is_sequenced() => InputSpan::Waits,
            0 => InputSpan::Alone,
            len => InputSpan::Done(len),
        }
    }

    /// The bytes of the first plain commands; `None` if they need a run.
    fn lookahead(
        &mut self,
        input: &[u8],
        spans: &mut Vec<ArgumentSpan>,
        back: &mut (impl CoreFacts + OwnData + SequencedRuns + ReplyMemory),
    ) -> Option<usize> {
        // The keys of what is queued are not in the input.
        self.transaction.multi.as_ref().is_none_or(|multi| multi.queue.is_empty()).then_some(())?;
        let (input, mut at, mut decoder) = (&input[..input.len().min(2 * RUN_BYTES)], 0, Decoder::new());
        while at < input.len().min(RUN_BYTES) {
            let (rest, wire) = (&input[at..], back.limits().wire);
            let (len, command) = match decoder.short(rest, &wire) {
                Some(Short { key, value, consumed }) => {
                    (consumed, self.reach_of_key(key.of(rest), value.is_some(), back))
                }
                None => match decoder.parse(rest, &wire, spans) {
                    Ok(ParsedInput::Command { consumed }) => (consumed, self.reach_of_command(spans, rest, back)),
                    Ok(ParsedInput::Line { consumed }) if command::lookup(spans[0].of(decoder.line())).is_some() => {
                        (consumed, self.reach_of_command(spans, decoder.line(), back))
                    }
                    Ok(ParsedInput::Nothing { consumed }) => (consumed, CommandReach::AtHand),
                    _ => break,
                },
            };
            match command {
                _ if len > RUN_BYTES => break,
                CommandReach::AtHand => at += len,
                CommandReach::Elsewhere => return None,
                CommandReach::NotPlain => break,
            }
        }
        Some(at)
    }

    fn reach_of_command(
        &self,
        spans: &[ArgumentSpan],
        bytes: &[u8],
        back: &mut (impl CoreFacts + OwnData + SequencedRuns + ReplyMemory),
    ) -> CommandReach {
        if spans.len() > MOST_ARGUMENTS {
            return CommandReach::NotPlain;
        }
        let mut args = back.kept_tables().lend(spans.len());
        args.extend(spans.iter().map(|span| span.of(bytes)));
        // It gets its error at once.
        let Ok(spec) = command::resolve(&args) else { return CommandReach::AtHand };
        match spec.route {
            Route::Session if stays_in_run(spec) => CommandReach::AtHand,
            Route::Key | Route::Shard | Route::Split(_) if !(spec.awaits_keys() && blocking::may_wait(spec, &args)) => {
                let writes = spec.flags.contains(Flags::WRITE);
                let mut keys = spec.keys(&args).map(|at| self.reach_of_key(args[at], writes, back));
                keys.find(|key| *key != CommandReach::AtHand).unwrap_or(CommandReach::AtHand)
            }
            _ => CommandReach::NotPlain,
        }
    }

    #[inline]
    fn reach_of_key(
        &self,
        key: &[u8],
        writes: bool,
        back: &mut (impl CoreFacts + OwnData + SequencedRuns),
    ) -> CommandReach {
        let key = back.rules().inner(self.client.database, key);
        let hash = back.placement().keyspace().locate(&key);
        if is_at_hand((hash, &key), writes, back) { CommandReach::AtHand } else { CommandReach::Elsewhere }
    }

    /// Answers an input of GETs from this core's keys and its copies of hot ones, if all can be. Returns its bytes.
    ///
    /// A copy that is current when it is read has been so since this call began. So all show one moment.
    fn read_with_copies(
        &mut self,
        input: &[u8],
        back: &mut (impl CoreFacts + OwnData + OwnCopies + SequencedRuns),
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let (mut keys, mut at) = (Vec::new(), 0);
        while at < input.len().min(RUN_BYTES) {
            let Short { key, value, consumed } = self.input.decoder.short(&input[at..], &back.limits().wire)?;
            let name = key.of(&input[at..]);
            let key = back.rules().inner(self.client.database, name);
            let hash = back.placement().keyspace().locate(&key);
            let is_allowed = value.is_none() && self.may_run_short(name, false) && key.len() <= back.limits().max_key;
            (is_allowed && (back.has_hot_copy(hash) || is_at_hand((hash, &key), false, back))).then_some(())?;
            keys.push((hash, key));
            at += consumed;
        }
        let (start, protocol) = (out.len(), self.client.protocol);
        for (hash, key) in &keys {
            let is_read = match back.has_hot_copy(*hash) {
                true => back.get_hot(*hash, key, protocol, out),
                false => back.get(*hash, key, protocol, out, true) == MemoryVerdict::Granted,
            };
            if !is_read || out.len() - start > back.limits().output_high_water {
                out.truncate(start);
                return None;
            }
        }
        (self.client.last, self.client.commands) = (Some(CommandId::GET), self.client.commands + keys.len() as u64);
        Some(at)
    }
}

#[inline]
fn is_at_hand(
    (hash, key): (KeyHash, &[u8]),
    writes: bool,
    back: &mut (impl CoreFacts + OwnData + SequencedRuns),
) -> bool {
    back.runs(back.placement().owner_of(hash))
        && !(back.may_hold()
            && (back.waits(hash, &Request::Get(key)) || writes && back.waits(hash, &Request::Set(key, b"", 0))))
}
