//! The short path of GET and SET, which needs no table of arguments and no plan.
//!
//! These commands are read ahead: the places of their keys in the table are prefetched while the next commands are
//! parsed, so that cache misses overlap.
//!
//! Not here: when a command may take this path (`advance`), and GETs that run together (`reads`).

use gridkv_engine::buffer::LONG;
use gridkv_engine::command::CommandId;
use gridkv_engine::database::{Database, KeyMark};
use gridkv_engine::hash::KeyHash;

use super::claims::Touch;
use super::replies::Loudness;
use super::user::rules_of;
use super::{CommandOutcome, CoreFacts, KeyedRequests, MemoryVerdict, OwnData, ReplyMemory, Session};
use crate::budget::FREE_BYTES;
use crate::request::Request;
use crate::resp::{ArgumentSpan, Short};

/// A GET or SET that was parsed, and waits while its key is prefetched.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ahead {
    pub(super) hash: KeyHash,
    /// Offset of its command in the input.
    pub(super) start: usize,
    pub(super) key: ArgumentSpan,
    /// Whether the key is in `inner_keys` instead of the command.
    pub(super) made: bool,
    /// `None` for a GET.
    pub(super) value: Option<ArgumentSpan>,
}

impl Ahead {
    /// Locates the key of the command at `start`.
    #[inline(always)]
    pub(super) fn new(
        input: &[u8],
        start: usize,
        (key, value): (ArgumentSpan, Option<ArgumentSpan>),
        database: Database,
        inner_keys: &mut Vec<u8>,
        back: &impl CoreFacts,
    ) -> Ahead {
        let name = key.of(&input[start..]);
        let mark = back.rules().mark(database, name);
        let (made, key) = (mark.is_some(), mark.map_or(key, |mark| add_inner(mark, name, inner_keys)));
        let hash = back.placement().keyspace().locate(if made { key.of(inner_keys) } else { name });
        Ahead { hash, start, key, made, value }
    }
}

/// Appends an inner key that differs from its key to a buffer. Returns its position.
#[inline(never)]
fn add_inner(mark: KeyMark, key: &[u8], inner_keys: &mut Vec<u8>) -> ArgumentSpan {
    let at = inner_keys.len();
    mark.write_before(key, inner_keys);
    ArgumentSpan { at: at as u32, len: (inner_keys.len() - at) as u32 }
}

/// Most commands that are parsed before the first of them runs.
pub(super) const AHEAD: usize = 32;
/// Capacity that is kept for the inner keys of such commands.
const KEPT_INNER_KEYS: usize = 4 << 10;

impl Session {
    /// Parses GETs and SETs while they come in their usual form and there is room for them. Returns the offset of
    /// the next command.
    #[inline(never)]
    pub(super) fn read_ahead(
        &mut self,
        ahead: &mut Vec<Ahead>,
        (input, mut at): (&[u8], usize),
        most: usize,
        back: &impl CoreFacts,
    ) -> usize {
        let database = self.client.database;
        let limits = &back.limits().wire;
        while ahead.len() < most
            && let Some(Short { key, value, consumed }) = self.input.decoder.short(&input[at..], limits)
            && self.may_run_short(key.of(&input[at..]), value.is_some())
        {
            ahead.push(Ahead::new(input, at, (key, value), database, &mut self.input.inner_keys, back));
            at += consumed;
        }
        at
    }

    /// Key and value of a GET or SET that the fast parser did not take, such as one that came in pieces.
    pub(super) fn hot(&self, spans: &[ArgumentSpan], bytes: &[u8]) -> Option<(ArgumentSpan, Option<ArgumentSpan>)> {
        let (key, value) = match *spans {
            [name, key] if self.plain && name.len == 3 && is(name.of(bytes), b"get") => (key, None),
            [name, key, value] if self.plain && name.len == 3 && is(name.of(bytes), b"set") => (key, Some(value)),
            _ => return None,
        };
        self.may_run_short(key.of(bytes), value.is_some()).then_some((key, value))
    }

    /// Whether such a SET runs here, and has to wait for its long copies. It does so like any other command.
    #[cold]
    pub(super) fn must_prepare(
        &self,
        (key, value): (ArgumentSpan, Option<ArgumentSpan>),
        bytes: &[u8],
        back: &mut (impl CoreFacts + OwnData + ReplyMemory),
    ) -> bool {
        let key = back.rules().inner(self.client.database, key.of(bytes)).into_owned();
        let owner = back.placement().owner_of(back.placement().keyspace().locate(&key));
        value.is_some_and(|value| back.runs(owner) && back.awaits_copies(&Request::Set(&key, value.of(bytes), 0)))
    }

    /// Runs the commands that were read ahead. If one cannot run now, returns its offset; reading continues from
    /// there later.
    #[inline]
    pub(super) fn run_ahead(
        &mut self,
        ahead: &mut Vec<Ahead>,
        input: &[u8],
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let inner_keys = std::mem::take(&mut self.input.inner_keys);
        let key_of = |hot: &Ahead| hot.key.of(if hot.made { &inner_keys } else { &input[hot.start..] });
        let may_copy = back.has_hot_copies() && !self.is_waiting();
        let copied = if may_copy { self.read_hot((ahead, input), key_of, back, out) } else { 0 };
        let done = match &ahead[..] {
            _ if copied > 0 => copied,
            [only] => {
                // The lines of the record then come together, not one after the other.
                back.prefetch_entry(only.hash);
                0
            }
            all => self.read_together(all, key_of, back, out),
        };
        for (at, hot) in ahead.iter().enumerate().skip(done) {
            let (bytes, key) = (&input[hot.start..], key_of(hot));
            let step = if at > 0 && !self.may_go_on(bytes.len(), back, out) {
                CommandOutcome::Later
            } else if let Some(value) = hot.value {
                self.set(hot.hash, key, value.of(bytes), back, out)
            } else {
                self.get(hot.hash, key, back, out)
            };
            if step == CommandOutcome::Later {
                // The decoder's state belongs to a later command, and is useless now.
                self.input.decoder.reset();
                self.stalled = true;
                return Some(hot.start);
            }
        }
        ahead.clear();
        if inner_keys.capacity() <= KEPT_INNER_KEYS {
            self.input.inner_keys = inner_keys;
            self.input.inner_keys.clear();
        }
        None
    }

    #[inline(always)]
    pub(super) fn get(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let owner = back.placement().owner_of(hash);
        let protocol = self.client.protocol;
        if key.len() > back.limits().max_key {
            self.asked = Some(CommandId::GET);
            self.refuse(&rules_of(back).key_too_long(key), back, out);
        } else if self.claims.forbid(hash, Touch::Read) {
            if self.hold(hash, (Request::Get(key), Touch::Read), back) == CommandOutcome::Later {
                return CommandOutcome::Later;
            }
        } else if back.runs(owner) && !back.waits(hash, &Request::Get(key)) || self.may_read_copy((hash, key), back) {
            let is_ahead = self.is_ahead(out);
            let verdict = self.replies.write(out, |out| back.get(hash, key, protocol, out, is_ahead));
            if !matches!(verdict, MemoryVerdict::Granted) {
                self.asked = Some(CommandId::GET);
                if self.follow(verdict, back, out) == Some(CommandOutcome::Later) {
                    return CommandOutcome::Later;
                }
            }
        } else if back.has_room(owner) {
            if back.runs(owner) {
                self.asked = Some(CommandId::GET);
                let need = back.need_of(owner, hash, &Request::Get(key));
                if let Some(step) = self.lacks(need, back, out) {
                    return step;
                }
            }
            let slot = self.replies.wait(protocol, Loudness::Heard);
            self.claim(slot, [hash], Touch::Read, back);
            back.send_get(owner, hash, slot, key);
        } else {
            return CommandOutcome::Later;
        }
        self.client.last = Some(CommandId::GET);
        self.client.commands += 1;
        CommandOutcome::Done
    }

    #[inline(always)]
    pub(super) fn set(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let owner = back.placement().owner_of(hash);
        if key.len() > back.limits().max_key {
            self.asked = Some(CommandId::SET);
            self.refuse(&rules_of(back).key_too_long(key), back, out);
        } else if self.claims.forbid(hash, Touch::OrderedWrite) {
            if self.hold(hash, (Request::Set(key, value, 0), Touch::OrderedWrite), back) == CommandOutcome::Later {
                return CommandOutcome::Later;
            }
        } else if back.runs(owner) && !back.waits(hash, &Request::Set(key, value, 0)) {
            self.replies.write(out, |out| back.set(hash, key, value, out));
        } else if back.has_room(owner) {
            if value.len() > FREE_BYTES {
                self.asked = Some(CommandId::SET);
                let need = back.need_of(owner, hash, &Request::Set(key, value, 0));
                if let Some(step) = self.lacks_for_copy(need, back, out) {
                    return step;
                } else if value.len() >= LONG
                    && back.has_patience(&mut self.input.prepares_since)
                    && back.awaits_buffer(owner, hash, key.len() + value.len())
                {
                    return CommandOutcome::Later;
                }
            }
            let slot = self.replies.wait(self.client.protocol, Loudness::Heard);
            self.claim(slot, [hash], Touch::OrderedWrite, back);
            back.send(owner, hash, slot, 0, Request::Set(key, value, 0));
        } else {
            return CommandOutcome::Later;
        }
        self.client.last = Some(CommandId::SET);
        self.client.commands += 1;
        CommandOutcome::Done
    }
}

/// Whether a name of three letters is `name` (lower case), in any case.
#[inline]
fn is(bytes: &[u8], name: &[u8; 3]) -> bool {
    bytes[0] | 0x20 == name[0] && bytes[1] | 0x20 == name[1] && bytes[2] | 0x20 == name[2]
}
