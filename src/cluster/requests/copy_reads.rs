//! Reads of one key that this core's own copies answer, without a request of the log: at once, or after their echo.
//!
//! A read whose copy turns out to be unfit, or whose reply is long or gets no memory, then begins as a request.
//!
//! A request may run before its echo, or long after. A pipeline must not get a new value and then an old one, so the
//! unfinished reads of a connection and a shard either all wait here, or are all requests.
//!
//! Not here: when a copy may answer ([`LogShards::judge_copy`]), and reads of several keys (`coordinate/copies.rs`).

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use futures_channel::oneshot;
use gridkv_cluster::log::{CopyVerdict, LogShards, ReadTicket};
use gridkv_engine::buffer::LONG;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;
use gridkv_net::budget::{MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::{Frame, FrameHead, FrameKind, HEAD_LEN, OF_PRIMARY, ReplyStatus};
use gridkv_net::request::{RemoteAnswer, Request};
use gridkv_net::returns;

use super::held::layout_of;
use super::memory::SHORT_NEED;
use super::replies::AskedRequest;
use super::{Origin, RequestContext, RequestLoad, encoding, level_of};
use crate::clock::lease_ms;
use crate::data::blocked::is_attempt;
use crate::data::replies::AppendedReply;
use crate::data::room::of_command;
use crate::data::run::{Runner, StoreRole};
use crate::data::terms::{PIECE, ReplyTerms};

/// Most bytes of a command. A longer one may need work ahead of its run.
const LONGEST_COMMAND: u32 = 1 << 10;
/// The capacity of each buffer that is kept while no read waits.
const KEPT_BYTES: usize = 64 << 10;
/// So many bytes of replies are made in one turn, and one more reply. They are sent while the CPU's cache has them.
const BYTES_PER_TURN: usize = 128 << 10;
/// If more reads wait when one has to become a request, all do. Searches among them would take quadratic time.
const MOST_SEARCHED: usize = 2048;

/// A read, without its payload.
#[derive(Clone, Copy)]
pub(super) struct OneKeyRead {
    kind: FrameKind,
    pub(super) head: FrameHead,
    /// Where the key begins and ends in the payload.
    key: (u32, u32),
    pub(super) origin: Origin,
    /// As [`RequestContext::since`].
    pub(super) begun: Duration,
    ticket: ReadTicket,
}

impl OneKeyRead {
    #[inline]
    pub(super) fn frame<'a>(&self, payload: &'a [u8]) -> Frame<'a> {
        Frame { kind: self.kind, head: self.head, payload, payload_at: HEAD_LEN }
    }

    pub(super) fn with_request<T>(&self, payload: &[u8], then: impl FnOnce(Request<'_>) -> T) -> T {
        encoding::with_request_of(&self.frame(payload), None, |request| {
            then(request.expect("this core has written it"))
        })
    }
}

/// Reads that have to begin as requests, in their order, with their payloads.
pub(super) type UnfitReads = Vec<(OneKeyRead, Vec<u8>)>;

/// For each shard, a Bloom filter of connections.
#[derive(Default)]
struct ReaderFilter(Vec<u32>);

/// The shard of a request, and the bit of its connection.
#[inline]
fn reader_of(store: &Store, head: &FrameHead) -> (ShardId, u32) {
    (store.keyspace().shard(KeyHash(head.hash)), 1 << (head.conn.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 59))
}

impl ReaderFilter {
    #[inline]
    fn add(&mut self, (shard, bit): (ShardId, u32)) {
        if self.0.len() <= shard.index() {
            self.0.resize(shard.index() + 1, 0);
        }
        self.0[shard.index()] |= bit;
    }

    #[inline]
    fn may_have(&self, (shard, bit): (ShardId, u32)) -> bool {
        self.0.get(shard.index()).is_some_and(|bits| bits & bit != 0)
    }

    /// Removes all that share the bit of one that was added.
    #[inline]
    fn remove(&mut self, (shard, bit): (ShardId, u32)) {
        self.0[shard.index()] &= !bit;
    }
}

/// Those of one core that await their echoes.
#[derive(Default)]
pub(super) struct CopyReads {
    /// Each with the place of its payload.
    waiting: Vec<(OneKeyRead, Range<usize>)>,
    payloads: Vec<u8>,
    /// Those with a read that waits here, and those with one that is a request.
    readers: ReaderFilter,
    requesters: ReaderFilter,
    /// A buffer for the reply of a command.
    reply: Vec<u8>,
    /// Tasks that await an echo.
    tasks: Vec<oneshot::Sender<()>>,
    /// [`LogShards::copy_news`] when all of them were last judged.
    news: u64,
}

/// Whether each string of a store is at hand, and short enough to be copied in one go.
#[inline]
pub(crate) fn has_plain_values(store: &Store) -> bool {
    !store.entries().is_tiered() && !store.has_long_strings()
}

/// Where the key is in the payload of a request, if that is a short read of one key.
#[inline]
fn place_of_key(request: Request<'_>, head: &FrameHead) -> Option<(u32, u32)> {
    match request {
        Request::Get(_) => Some((0, head.len)),
        Request::Command(spec, args @ [name, key, ..], _) if spec.is_plain_read() && !spec.scans() => {
            let is_usual = head.len <= LONGEST_COMMAND && !is_attempt(head) && spec.accepts(args.len());
            // Each argument has its length before it.
            let start = (2 * size_of::<u32>() + name.len()) as u32;
            (is_usual && spec.keys(args).eq([1])).then(|| (start, start + key.len() as u32))
        }
        _ => None,
    }
}

#[inline]
fn judge(lent: &mut RequestContext<'_>, read: &OneKeyRead, payload: &[u8], is_new: bool) -> CopyVerdict {
    let key = &payload[read.key.0 as usize..read.key.1 as usize];
    let layout = layout_of(lent.store, &Request::Get(key)).filter(|_| has_plain_values(lent.store));
    let (Some(log), Some(layout)) = (lent.shards.log_mut(), layout) else { return CopyVerdict::Unfit };
    let key = (KeyHash(read.head.hash), key);
    if is_new && log.uses_leases() {
        // The time of its context may be from before it has arrived.
        log.set_lease_clock(lease_ms());
        if let Some(verdict) = log.judge_leased((lent.now, lent.store), (level_of(read.head.level), layout), key) {
            return verdict;
        }
    }
    log.judge_copy((lent.now, lent.store), &read.ticket, layout, key)
}

/// Runs a command into `reply`. Returns the status and the number of its answer, unless that has to come in parts.
#[inline(never)]
fn run_command(
    lent: &mut RequestContext<'_>,
    read: &OneKeyRead,
    payload: &[u8],
    reply: &mut Vec<u8>,
) -> Option<(ReplyStatus, i64)> {
    let RequestContext { now, store, accounts, room, .. } = lent;
    let budget = read.origin.client_core(&read.head, room.here).map(|_| room.budget);
    let (role, sender) = (StoreRole::Scratch, read.origin.sender(&read.head, room.here));
    read.with_request(payload, |request| {
        let Request::Command(spec, args, protocol) = request else { return None };
        // A request gets the memory for a long string before it copies that.
        (of_command(store, now.wall, spec, args).bytes <= PIECE).then(|| reply.clear())?;
        let (mut terms, mut answer) =
            (ReplyTerms::new(budget, protocol.is_some()), AppendedReply::new(protocol, reply));
        Runner { store, role, now: now.wall, sender, accounts: accounts.lend() }.call(
            spec,
            args,
            &mut terms,
            &mut answer,
        );
        terms.rest.is_none().then(|| spec.note_keys(args, store))?;
        Some((answer.status, answer.aux))
    })
}

/// Reads, accounts and answers. Returns the length of the reply; `None`, and does none of that, if a request has to.
#[inline]
fn answer(lent: &mut RequestContext<'_>, read: &OneKeyRead, payload: &[u8], reply: &mut Vec<u8>) -> Option<usize> {
    let (&OneKeyRead { kind, ref head, origin, begun, .. }, (hits, misses)) = (read, lent.store.take_reads());
    let answered = catch_unwind(AssertUnwindSafe(|| {
        let ((status, aux), bytes) = if kind == FrameKind::Get {
            #[cfg(feature = "fault-injection")]
            crate::fault::maybe_panic(&[payload]);
            let value = lent.store.value(KeyHash(head.hash), payload, lent.now.wall).ok()?;
            ((if value.is_some() { ReplyStatus::Value } else { ReplyStatus::Nil }, 0), value.unwrap_or_default())
        } else {
            (run_command(lent, read, payload, reply).filter(|_| reply.len() < LONG)?, &reply[..])
        };
        let (here, mut reserved) = (lent.room.here, Reservation::default());
        if bytes.len() > SHORT_NEED
            && origin.client_core(head, here).is_some()
            && !lent.room.budget.grant(&mut reserved, MemoryNeed::of_value(bytes.len()), Urgency::Ahead)
        {
            return None;
        }
        let (asked, took) = (AskedRequest { origin, kind, head, payload }, lent.since.saturating_sub(begun));
        lent.replies.end((&mut lent.accounts, here), asked, took, RemoteAnswer { status, aux, bytes }, reserved);
        Some(bytes.len())
    }))
    .unwrap_or(None);
    if answered.is_none() {
        lent.store.take_reads();
    }
    lent.store.count_reads(hits, misses);
    if reply.capacity() > KEPT_BYTES {
        *reply = Vec::new();
    }
    answered
}

impl CopyReads {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.tasks.is_empty()
    }

    /// Answers a request, or keeps it. Returns false if it has to enter the log.
    #[inline]
    pub(super) fn begin(
        &mut self,
        (lent, load): (&mut RequestContext<'_>, &mut RequestLoad),
        (head, request, origin): (FrameHead, Request<'_>, Origin),
    ) -> bool {
        let ((kind, head), start) = (request.head(head), self.payloads.len());
        let is_usual = head.level != OF_PRIMARY && returns::reserved_for(&head).is_none();
        let (Some(log), Some(key), true) = (lent.shards.log(), place_of_key(request, &head), is_usual) else {
            return false;
        };
        let reader @ (shard, _) = reader_of(lent.store, &head);
        if self.requesters.may_have(reader) && !log.has_reads(shard) {
            self.requesters.remove((shard, u32::MAX));
        }
        // Under a lease it would run at once.
        if self.requesters.may_have(reader) || log.uses_leases() && self.readers.may_have(reader) {
            return false;
        }
        let ticket = log.read_ticket(lent.now, level_of(head.level));
        if self.is_empty() {
            self.news = log.copy_news();
        }
        request.write_payload(&mut self.payloads);
        let (read, payload) =
            (OneKeyRead { kind, head, key, origin, begun: lent.since, ticket }, &self.payloads[start..]);
        let verdict = judge(lent, &read, payload, true);
        if verdict == CopyVerdict::AwaitsEcho {
            lent.store.entries().prefetch_place(KeyHash(head.hash));
            self.waiting.push((read, start..self.payloads.len()));
            self.readers.add(reader);
            load.add(origin, 1, payload.len());
            return true;
        }
        // An earlier read may have had another level.
        let is_answered = verdict == CopyVerdict::Ready
            && !self.readers.may_have(reader)
            && answer(lent, &read, payload, &mut self.reply).is_some();
        self.payloads.truncate(start);
        is_answered
    }

    /// A request that may only read is about to enter the log. Returns the reads that must do so first.
    #[inline]
    pub(super) fn before_request(&mut self, store: &Store, load: &mut RequestLoad, head: &FrameHead) -> UnfitReads {
        let reader = reader_of(store, head);
        self.requesters.add(reader);
        if self.readers.may_have(reader) { self.take_passed(store, load) } else { Vec::new() }
    }

    /// Gives up those that a request might pass.
    #[inline(never)]
    fn take_passed(&mut self, store: &Store, load: &mut RequestLoad) -> UnfitReads {
        let (takes_all, mut taken) = (self.waiting.len() > MOST_SEARCHED, Vec::new());
        self.waiting.retain(|(read, place)| {
            let reader = reader_of(store, &read.head);
            let is_taken = takes_all || self.requesters.may_have(reader);
            if is_taken {
                self.readers.remove(reader);
                self.requesters.add(reader);
                load.remove(read.origin, 1, place.len());
                taken.push((*read, self.payloads[place.clone()].to_vec()));
            }
            !is_taken
        });
        self.payloads.truncate(self.waiting.last().map_or(0, |(_, place)| place.end));
        taken
    }

    /// Ends when [`LogShards::copy_news`] has changed from this.
    pub(super) fn await_news(&mut self, news: u64) -> oneshot::Receiver<()> {
        if self.is_empty() {
            self.news = news;
        }
        let (tell, told) = oneshot::channel();
        self.tasks.push(tell);
        told
    }

    /// Whether [`CopyReads::go_on`] has something to do.
    #[inline]
    pub(super) fn has_news(&self, log: &LogShards) -> bool {
        !self.is_empty() && self.news != log.copy_news()
    }

    /// Answers those whose echoes have come. Returns those that have to begin as requests.
    pub(super) fn go_on(&mut self, lent: &mut RequestContext<'_>, load: &mut RequestLoad) -> UnfitReads {
        self.news = lent.shards.log().map_or(0, LogShards::copy_news);
        self.tasks.drain(..).for_each(|task| _ = task.send(()));
        for (read, _) in &self.waiting {
            lent.store.entries().prefetch_entry(KeyHash(read.head.hash));
            self.readers.remove(reader_of(lent.store, &read.head));
        }
        let (payloads, mut unfit, mut kept, mut bytes) = (&mut self.payloads, Vec::new(), 0, 0);
        let mut passes_kept = false;
        self.waiting.retain_mut(|(read, place)| {
            let (payload, reader) = (&payloads[place.clone()], reader_of(lent.store, &read.head));
            let verdict = match () {
                () if self.requesters.may_have(reader) => CopyVerdict::Unfit,
                () if bytes > BYTES_PER_TURN => CopyVerdict::AwaitsEcho,
                () => judge(lent, read, payload, false),
            };
            if verdict == CopyVerdict::AwaitsEcho {
                self.readers.add(reader);
                payloads.copy_within(place.clone(), kept);
                *place = kept..kept + place.len();
                kept = place.end;
                return true;
            }
            load.remove(read.origin, 1, payload.len());
            match (verdict == CopyVerdict::Ready).then(|| answer(lent, read, payload, &mut self.reply)).flatten() {
                Some(len) => bytes += len,
                None => {
                    // A command may have written a piece in vain.
                    bytes += if verdict == CopyVerdict::Ready && read.kind == FrameKind::Command { PIECE } else { 0 };
                    self.requesters.add(reader);
                    passes_kept |= self.readers.may_have(reader);
                    unfit.push((*read, payload.to_vec()));
                }
            }
            false
        });
        self.news = self.news.wrapping_sub((bytes > BYTES_PER_TURN).into());
        payloads.truncate(kept);
        payloads.shrink_to(KEPT_BYTES.max(2 * kept));
        if passes_kept {
            unfit.splice(..0, self.take_passed(lent.store, load));
        }
        unfit
    }
}
