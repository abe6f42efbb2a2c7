//! `GET`s that this core's own copies answer, without a request of the log: at once, or after their echo.
//!
//! A `GET` whose copy turns out to be unfit, or whose value is long or gets no memory, then begins as a request.
//!
//! Not here: when a copy may answer ([`LogShards::judge_copy`]), and reads of several keys (`coordinate/copies.rs`).

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use futures_channel::oneshot;
use gridkv_cluster::log::{CopyVerdict, LogShards, ReadTicket};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::Store;
use gridkv_net::budget::{MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::{FrameHead, FrameKind, OF_PRIMARY, ReplyStatus};
use gridkv_net::request::{RemoteAnswer, Request};
use gridkv_net::returns;

use super::held::layout_of;
use super::memory::SHORT_NEED;
use super::replies::AskedRequest;
use super::{Origin, RequestContext, RequestLoad, level_of};

/// The capacity for keys that is kept while no read waits.
const KEPT_KEYS: usize = 64 << 10;
/// So many bytes of values are answered in one turn, and one more value. They are sent while the CPU's cache has them.
const BYTES_PER_TURN: usize = 128 << 10;

/// A `GET`, without its key.
#[derive(Clone, Copy)]
pub(super) struct CopyGet {
    pub(super) head: FrameHead,
    pub(super) origin: Origin,
    /// As [`RequestContext::since`].
    pub(super) begun: Duration,
    ticket: ReadTicket,
}

/// Those of one core that await their echoes.
#[derive(Default)]
pub(super) struct CopyReads {
    /// Each with the place of its key.
    waiting: Vec<(CopyGet, Range<usize>)>,
    keys: Vec<u8>,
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

#[inline]
fn judge(lent: &mut RequestContext<'_>, get: &CopyGet, key: &[u8]) -> CopyVerdict {
    let layout = layout_of(lent.store, &Request::Get(key)).filter(|_| has_plain_values(lent.store));
    let (Some(log), Some(layout)) = (lent.shards.log_mut(), layout) else { return CopyVerdict::Unfit };
    log.judge_copy((lent.now, lent.store), &get.ticket, layout, (KeyHash(get.head.hash), key))
}

/// Reads, accounts and answers. Returns the length of the value; `None`, and does none of that, if a request has to.
#[inline]
fn answer(lent: &mut RequestContext<'_>, CopyGet { head, origin, begun, .. }: &CopyGet, key: &[u8]) -> Option<usize> {
    let RequestContext { now, since, store, accounts, replies, room, .. } = lent;
    let (hits, misses) = store.take_reads();
    let answered = catch_unwind(AssertUnwindSafe(|| {
        #[cfg(feature = "fault-injection")]
        crate::fault::maybe_panic(&[key]);
        let value = store.value(KeyHash(head.hash), key, now.wall).ok()?;
        let (bytes, mut reserved) = (value.unwrap_or_default(), Reservation::default());
        if bytes.len() > SHORT_NEED
            && origin.client_core(head, room.here).is_some()
            && !room.budget.grant(&mut reserved, MemoryNeed::of_value(bytes.len()), Urgency::Ahead)
        {
            return None;
        }
        let status = if value.is_some() { ReplyStatus::Value } else { ReplyStatus::Nil };
        let (asked, took) =
            (AskedRequest { origin: *origin, kind: FrameKind::Get, head, payload: key }, since.saturating_sub(*begun));
        replies.end((accounts, room.here), asked, took, RemoteAnswer { status, aux: 0, bytes }, reserved);
        Some(bytes.len())
    }))
    .unwrap_or(None);
    if answered.is_none() {
        store.take_reads();
    }
    store.count_reads(hits, misses);
    answered
}

impl CopyReads {
    #[inline]
    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.tasks.is_empty()
    }

    /// Answers a `GET`, or keeps it. Returns false if it has to begin as a request.
    #[inline]
    pub(super) fn begin(
        &mut self,
        (lent, load): (&mut RequestContext<'_>, &mut RequestLoad),
        (head, origin): (FrameHead, Origin),
        key: &[u8],
    ) -> bool {
        let is_usual = head.level != OF_PRIMARY && returns::reserved_for(&head).is_none();
        let Some(log) = lent.shards.log().filter(|_| is_usual) else { return false };
        let get = CopyGet { head, origin, begun: lent.since, ticket: log.read_ticket(lent.now, level_of(head.level)) };
        if self.is_empty() {
            self.news = log.copy_news();
        }
        match judge(lent, &get, key) {
            CopyVerdict::Ready => answer(lent, &get, key).is_some(),
            CopyVerdict::AwaitsEcho => {
                lent.store.entries().prefetch_place(KeyHash(head.hash));
                self.waiting.push((get, self.keys.len()..self.keys.len() + key.len()));
                self.keys.extend_from_slice(key);
                load.add(origin, 1, key.len());
                true
            }
            CopyVerdict::Unfit => false,
        }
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
    pub(super) fn go_on(&mut self, lent: &mut RequestContext<'_>, load: &mut RequestLoad) -> Vec<(CopyGet, Vec<u8>)> {
        self.news = lent.shards.log().map_or(0, LogShards::copy_news);
        self.tasks.drain(..).for_each(|task| _ = task.send(()));
        self.waiting.iter().for_each(|(get, _)| lent.store.entries().prefetch_entry(KeyHash(get.head.hash)));
        let (keys, mut unfit, mut kept, mut bytes) = (&mut self.keys, Vec::new(), 0, 0);
        self.waiting.retain_mut(|(get, place)| {
            let key = &keys[place.clone()];
            let verdict = if bytes > BYTES_PER_TURN { CopyVerdict::AwaitsEcho } else { judge(lent, get, key) };
            if verdict == CopyVerdict::AwaitsEcho {
                keys.copy_within(place.clone(), kept);
                *place = kept..kept + place.len();
                kept = place.end;
                return true;
            }
            load.remove(get.origin, 1, key.len());
            match (verdict == CopyVerdict::Ready).then(|| answer(lent, get, key)).flatten() {
                Some(len) => bytes += len,
                None => unfit.push((*get, key.to_vec())),
            }
            false
        });
        self.news = self.news.wrapping_sub((bytes > BYTES_PER_TURN).into());
        keys.truncate(kept);
        keys.shrink_to(KEPT_KEYS.max(2 * kept));
        unfit
    }
}
