//! The GETs of a pipeline, together: first all of this core, then all of the others.
//!
//! Whether the next key is this core's is a toss of a coin, and each wrong guess of the CPU costs as much as a read. So
//! the commands are sorted once, without a branch, and each loop does one thing. Reads may change places like that;
//! their replies keep the order.

use gridkv_engine::command::CommandId;

use super::window::SMALL_ANSWER;
use super::{AHEAD, Ahead, CommandOutcome, CoreFacts, KeyHints, KeyedRequests, OwnData, Session};
use crate::frame::Frame;
use crate::request::ShardSharing;

/// Positions among the commands that were read ahead, ascending.
struct AheadPositions {
    at: [u8; AHEAD],
    len: usize,
}

impl AheadPositions {
    const NONE: AheadPositions = AheadPositions { at: [0; AHEAD], len: 0 };

    #[inline(always)]
    fn push_if(&mut self, is_meant: bool, at: usize) {
        self.at[self.len] = at as u8;
        self.len += usize::from(is_meant);
    }

    #[inline(always)]
    fn as_slice(&self) -> &[u8] {
        &self.at[..self.len]
    }
}

impl Session {
    /// Begins the first commands of `ahead`, if all are GETs that nothing holds up, and returns how many. Otherwise
    /// only prefetches their entries.
    #[inline]
    pub(super) fn read_together<'k>(
        &mut self,
        ahead: &[Ahead],
        key_of: impl Fn(&Ahead) -> &'k [u8],
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> usize {
        let (protocol, max_key) = (self.client.protocol, back.limits().max_key);
        let is_read = |hot: &Ahead| hot.value.is_none() && hot.key.len as usize <= max_key;
        let are_reads = ahead.iter().all(is_read);
        let is_here = |hot: &Ahead| back.placement().owner_of(hot.hash) == back.here();
        let done = if back.placement().cores() > 1 && !ahead.iter().all(is_here) {
            self.read_spread(ahead, are_reads, key_of, back, out)
        } else if are_reads
            && self.replies.open() == 0
            && (back.runs(back.here())
                || back.reads_copies() && back.shows(ahead.iter().map(|it| (it.hash, key_of(it)))))
        {
            back.get_many(ahead, |hot| (hot.hash, key_of(hot)), protocol, out, drop)
        } else {
            prefetch(ahead.iter(), back);
            0
        };
        if done > 0 {
            self.client.last = Some(CommandId::GET);
            self.client.commands += done as u64;
        }
        done
    }

    /// Takes the values of a group of GETs, if they need nothing but their places. Returns whether it has.
    #[inline]
    pub fn answer_values(&mut self, frame: &Frame<'_>, max_pending: usize, out: &mut Vec<u8>) -> bool {
        let is_usual = frame.payload.len() <= SMALL_ANSWER
            && self.barrier.slot.is_none()
            && self.window.most > 0
            && self.claims.is_empty()
            && self.held.is_empty();
        if is_usual {
            for (slot, value) in frame.values().map_while(Result::ok) {
                self.replies.answer_value(slot, value.map(|at| &frame.payload[at]), out);
            }
            self.window.most = (self.window.most + frame.head.aux as usize).min(max_pending);
        }
        is_usual
    }

    /// Begins the first commands of `ahead`, if some are GETs of a sibling's hot key, and returns how many. No earlier
    /// request is under way, and it stops at the first one for such a key that a copy does not answer.
    #[inline(never)]
    pub(super) fn read_hot<'k>(
        &mut self,
        (ahead, input): (&[Ahead], &[u8]),
        key_of: impl Fn(&Ahead) -> &'k [u8],
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> usize {
        // With a few of them, the others would lose more than these gain.
        if 4 * ahead.iter().filter(|it| back.has_hot_copy(it.hash)).count() < ahead.len() {
            return 0;
        }
        let protocol = self.client.protocol;
        let begins = |it: &&Ahead| match it.value {
            _ if !self.may_go_on(input.len() - it.start, back, out) => false,
            None if back.has_hot_copy(it.hash) => {
                let is_read = self.replies.write(out, |out| back.get_hot(it.hash, key_of(it), protocol, out));
                (self.client.last, self.client.commands) =
                    (Some(CommandId::GET), self.client.commands + u64::from(is_read));
                is_read
            }
            None => self.get(it.hash, key_of(it), back, out) == CommandOutcome::Done,
            Some(_) if back.has_hot_copy(it.hash) => false,
            Some(value) => {
                self.set(it.hash, key_of(it), value.of(&input[it.start..]), back, out) == CommandOutcome::Done
            }
        };
        ahead.iter().take_while(begins).count()
    }

    /// As [`Session::read_together`], for keys of several cores.
    #[inline(never)]
    fn read_spread<'k>(
        &mut self,
        ahead: &[Ahead],
        are_reads: bool,
        key_of: impl Fn(&Ahead) -> &'k [u8],
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> usize {
        let (mut own, mut away) = (AheadPositions::NONE, AheadPositions::NONE);
        for (at, hot) in ahead.iter().enumerate() {
            let is_here = back.placement().owner_of(hot.hash) == back.here();
            own.push_if(is_here, at);
            away.push_if(!is_here, at);
        }
        let (own, away, hot) = (own.as_slice(), away.as_slice(), |at: &u8| &ahead[usize::from(*at)]);
        let is_free = are_reads
            && back.runs(back.here())
            && back.sharing() == ShardSharing::Alone
            && self.claims.is_empty()
            && self.replies.open() + away.len() <= self.window.most.min(back.limits().max_pending)
            && away.iter().all(|at| back.has_room(back.placement().owner_of(hot(at).hash)));
        if !is_free {
            prefetch(own.iter().map(hot), back);
            return 0;
        }

        // `ends[n]`: where the first n own replies end.
        let (protocol, parking) = (self.client.protocol, self.replies.parking());
        let (mut ends, mut read) = ([parking.len(); AHEAD + 1], 0);
        if !own.is_empty() {
            let mut keys = [(ahead[0].hash, &[][..]); AHEAD];
            keys.iter_mut().zip(own).for_each(|(key, at)| *key = (hot(at).hash, key_of(hot(at))));
            back.get_many(
                &keys[..own.len()],
                |key| *key,
                protocol,
                parking,
                |end| {
                    read += 1;
                    ends[read] = end;
                },
            );
        }
        let done = own.get(read).map_or(ahead.len(), |unread| usize::from(*unread));
        let mut queued = ends[0];
        for (sent, at) in away.iter().take(done - read).enumerate() {
            let before = ends[usize::from(*at) - sent];
            let slot = self.replies.wait_behind(queued..before, protocol);
            back.send_get(back.placement().owner_of(hot(at).hash), hot(at).hash, slot, key_of(hot(at)));
            queued = before;
        }
        self.replies.end_parking(queued..ends[read], out);
        done
    }
}

/// Whether a request looks its key up as soon as it begins. The replicated log loads the keys that it needs itself.
#[inline(always)]
pub(super) fn uses_store_soon(back: &(impl CoreFacts + OwnData)) -> bool {
    back.runs(back.here()) || back.sharing() != ShardSharing::Logged
}

/// First all buckets, then all records, so that the cache misses overlap.
#[inline(always)]
fn prefetch<'a>(commands: impl Iterator<Item = &'a Ahead> + Clone, back: &(impl CoreFacts + OwnData + KeyHints)) {
    if !uses_store_soon(back) {
        return;
    }
    commands.clone().for_each(|hot| back.prefetch_place(hot.hash));
    commands.for_each(|hot| back.prefetch_entry(hot.hash));
}
