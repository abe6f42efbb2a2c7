//! Reads through the read cache: each thread keeps what it has read, and answers from there until the key changes.
//!
//! ```text
//!   get ─▶ this thread's entry ─▶ stamp current, time not over? ─ yes ─▶ value: no hop, no lock, no copy
//!                 │ none                    │ no
//!                 └──────▶ hop to the owner ◀┘ ─▶ stamp, then read ─▶ (the log is safe) ─▶ keep ─▶ value
//! ```
//!
//! Invariant: a hit returns what the owner would have answered at some moment of the call. The owner takes the stamp
//! before it reads, and counts each change before the write completes ([`gridkv_engine::changes`]). A thread keeps
//! only what has come as a reply, so it shows nothing that the log does not have yet.
//!
//! A thread that sets a key which it also reads keeps the value, and saves the miss that would follow. For that the
//! owner stamps and reads the key after the write, as for a `get`, and gives the stamp only if it finds that value.
//!
//! Before all that, a thread looks at its core's [board](gridkv_engine::posts), which has the posted writes and the
//! shared copies of keys that change.
//!
//! A core that cannot count all changes gives no stamps: its cluster is leaderless, or its backend may change by
//! itself. Under the replicated log it counts them as they reach it, which serves only reads that may be old or have
//! a read lease ([`crate::data::lease`]).

mod entries;
mod poster;
mod posts;
mod thread;

use std::time::Duration;

use bytes::Bytes;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::posts::MOST_POSTED;
use gridkv_engine::store::KeyStamp;
use gridkv_net::frame::{Batch, FrameHead, Frames, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;

use crate::clock::lease_ms;
use crate::cluster::Level;
use crate::cores::lanes::UnservedMark;
use crate::data::calls::CallHints;
use crate::data::read_cache::holds;
use crate::data::replies::OwnedReply;
use crate::data::values::Values;
use crate::data::{LOCAL, buffers};
use crate::handle::hop::{GroupPart, OwnedKey, batch_for};
use crate::handle::writes::ShortWrite;
use crate::handle::{check_key, spec_of, waiting};
use crate::{Error, GridKv};
use entries::{KeyKnowledge, KeyRead};
use posts::PostTry;
pub(super) use thread::{CacheLookup, forget_stopped};
use thread::{CachedRead, LOOKS_AT_BOARD, ReadNeed, SPINS_PER_LOOK};

/// A longer value is not kept when it is written: the owner would take too long to compare it.
const LONGEST_WRITTEN: usize = 1024;

/// A thread whose core is behind sleeps so often at most, and then sends an ordinary call.
const NAPS_FOR_ROOM: usize = 4;
/// A nap lasts so long for each byte of the lane, in which a core applies about an eighth of it.
const NAP_PER_BYTE: Duration = Duration::from_nanos(1);

/// Which keys of a group must be unchanged at the end of its read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StampCheck {
    /// None, because the read leaves the cache aside.
    Uncached,
    /// Those that the cache has answered.
    Hits,
    All,
}

fn knowledge(value: Option<&[u8]>) -> KeyKnowledge<&[u8]> {
    value.map_or(KeyKnowledge::Absent, KeyKnowledge::Value)
}

impl GridKv {
    #[inline(always)]
    fn look<T>(&self, key: &[u8], need: ReadNeed, take: impl Fn(CachedRead<'_>) -> T) -> CacheLookup<T> {
        self.look_at(key, (need, Level::Quorum), take)
    }

    #[inline(always)]
    fn look_at<T>(&self, key: &[u8], need: (ReadNeed, Level), take: impl Fn(CachedRead<'_>) -> T) -> CacheLookup<T> {
        let found = thread::with(
            &self.running,
            #[inline(always)]
            |cache| cache.look(&self.running, key, need, take),
        );
        found.unwrap_or(CacheLookup::Miss(CallHints::NONE))
    }

    fn keep(&self, (core, hash, key): OwnedKey<'_>, stamp: Option<KeyStamp>, known: KeyKnowledge<&[u8]>) {
        if let Some(stamp) = stamp {
            thread::with(&self.running, |cache| cache.keep(core, KeyRead { hash, key, stamp, known }));
        }
    }

    /// Tells the cores of the hits that this thread has noted.
    pub(super) fn report_hits(&self) {
        thread::with(&self.running, thread::ThreadCache::send_reports);
    }

    /// The value of a key, if this thread has it. No future, so that a hit pays for none.
    #[inline]
    pub(super) fn cached_value(&self, key: &[u8], level: Level) -> CacheLookup<Option<Bytes>> {
        self.look_at(
            &self.names().inner(key),
            (ReadNeed::Value, level),
            #[inline(always)]
            |read| read.value(),
        )
    }

    /// Asks for a value after a miss, at a consistency level in the encoding of a frame head.
    pub(super) async fn fetch_value(&self, key: &[u8], level: u32, hints: CallHints) -> Result<Option<Bytes>, Error> {
        let key = self.names().inner(key);
        let key = self.locate(&key);
        let (reply, stamp) = self.hop(key, level, &Request::Get(key.2), hints).await?;
        let value = reply.value()?;
        self.keep(key, stamp, knowledge(value.as_deref()));
        Ok(value)
    }

    /// Posts a write, and returns its result. Otherwise it returns the hints for the call that must do it.
    #[inline(always)]
    pub(super) async fn post(&self, key: &[u8], write: &ShortWrite<'_>) -> Result<i64, CallHints> {
        let result = self.try_to_post(key, write)?;
        waiting::give_way(1).await;
        Ok(result)
    }

    fn try_to_post(&self, key: &[u8], write: &ShortWrite<'_>) -> Result<i64, CallHints> {
        let is_short = key.len() + write.value().len() <= MOST_POSTED;
        #[cfg(feature = "fault-injection")]
        let is_short = is_short && ![key, write.value()].iter().any(|it| it.starts_with(crate::fault::PANIC));
        let mut naps = 0;
        for _ in 0..if is_short && self.handles.may_post { LOOKS_AT_BOARD } else { 0 } {
            let key = self.names().inner(key);
            match thread::with(
                &self.running,
                #[inline(always)]
                |cache| cache.post(&self.running, &key, write),
            ) {
                Some(PostTry::Done(result)) => return Ok(result),
                Some(PostTry::Again) => (0..SPINS_PER_LOOK).for_each(|_| std::hint::spin_loop()),
                // Its core is the bottleneck. If all tasks of this thread sent it calls, it would have more to do.
                Some(PostTry::Full(core, bytes)) if naps < NAPS_FOR_ROOM && waiting::may_nap(self.running.spin) => {
                    self.topology().inboxes[core.index()].signal.wake();
                    std::thread::sleep(NAP_PER_BYTE * bytes as u32);
                    naps += 1;
                }
                Some(PostTry::Waits { wants_copy }) => return Err(CallHints { stamp: false, copy: wants_copy }),
                Some(PostTry::Full(..)) | None => break,
            }
        }
        Err(CallHints::NONE)
    }

    /// The mark for a call that may write a key, or any keys of a core.
    #[inline]
    pub(super) fn mark_call(&self, core: CoreId, hash: Option<KeyHash>) -> UnservedMark {
        self.handles.may_post.then(|| thread::with(&self.running, |cache| cache.on_call(core, hash))).flatten()
    }

    /// Sets a key, and keeps the value if this thread is likely to read it.
    pub(super) async fn write_value(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let key = self.names().inner(key);
        let key @ (_, hash, bytes) = self.locate(&key);
        let stamp =
            value.len() <= LONGEST_WRITTEN && thread::with(&self.running, |cache| cache.on_write(hash)) == Some(true);
        let (reply, stamp) = self.hop(key, 0, &Request::Set(bytes, value, 0), CallHints { stamp, copy: false }).await?;
        reply.done()?;
        self.keep(key, stamp, KeyKnowledge::Value(value));
        Ok(())
    }

    pub(super) async fn read_existence(&self, key: &[u8]) -> Result<bool, Error> {
        let key = self.names().inner(key);
        match self.look(&key, ReadNeed::Existence, |read| read.exists()) {
            CacheLookup::Hit(exists) => {
                waiting::give_way(1).await;
                Ok(exists)
            }
            CacheLookup::Miss(hints) => {
                let key = self.locate(&key);
                let args: [&[u8]; 2] = [b"EXISTS", key.2];
                let (reply, stamp) = self.hop(key, 0, &Request::Command(spec_of(&args), &args, None), hints).await?;
                let exists = reply.integer()? != 0;
                self.keep(key, stamp, if exists { KeyKnowledge::Present } else { KeyKnowledge::Absent });
                Ok(exists)
            }
        }
    }

    /// The value of a key and its remaining TTL; `None` means no expiry.
    pub(super) async fn read_with_ttl(&self, key: &[u8]) -> Result<Option<(Bytes, Option<Duration>)>, Error> {
        let key = self.names().inner(key);
        let key = self.locate(&key);
        let keep = match self.look(key.2, ReadNeed::Value, |read| (read.value(), read.expires_at())) {
            CacheLookup::Hit((value, expires_at)) => {
                let left = (expires_at != 0)
                    .then(|| Duration::from_millis(expires_at.saturating_sub(self.topology().clock.now_ms())));
                waiting::give_way(1).await;
                return Ok(value.map(|value| (value, left)));
            }
            CacheLookup::Miss(hints) => hints.stamp,
        };
        let (core, hash, bytes) = key;
        check_key(bytes)?;
        let head = FrameHead { conn: LOCAL, hash: hash.0, ..FrameHead::default() };
        let pttl: [&[u8]; 2] = [b"PTTL", bytes];
        let mut requests = buffers::take();
        Request::Command(spec_of(&pttl), &pttl, None).write(head, &mut requests);
        Request::Get(bytes).write(head, &mut requests);
        let part = GroupPart { core, requests, watched: keep.then_some((hash, bytes)).into_iter().collect() };
        let (replies, stamps) = self.hop_all(vec![part], None).await?.pop().expect("each part is answered");
        let mut frames = replies.frames().map(|frame| frame.expect("batches inside a node are whole"));
        let mut next = || OwnedReply::copied(&frames.next().expect("each request is answered"));
        let (left, value) = (next().integer()?, next().value()?);
        buffers::keep(replies);
        self.keep(key, stamps.first().copied().flatten(), knowledge(value.as_deref()));
        // -1 means no expiry. A negative TTL otherwise means that the key was absent then; it may have been
        // written since.
        let left = if left == -1 { None } else { Some(Duration::from_millis(left.max(0) as u64)) };
        Ok(value.map(|value| (value, left)))
    }

    /// Reads many keys. Those of one core are read at one moment, whichever of them were cached: if a cached one has
    /// changed or expired while the others were read, all are read again.
    pub(super) async fn read_by_core(&self, keys: &[OwnedKey<'_>]) -> Result<Values, Error> {
        if let Some(values) = self.read_group(keys, StampCheck::Hits).await? {
            return Ok(values);
        }
        Ok(self.read_group(keys, StampCheck::Uncached).await?.expect("without the cache nothing is outdated"))
    }

    /// Reads many keys, if their stamps show that none has changed since its read. Then all had these values when the
    /// last one was read.
    pub(super) async fn read_unchanged(&self, keys: &[OwnedKey<'_>]) -> Result<Option<Values>, Error> {
        self.read_group(keys, StampCheck::All).await
    }

    /// `None` if a value that is checked has become outdated, or has no stamp.
    async fn read_group(&self, keys: &[OwnedKey<'_>], check: StampCheck) -> Result<Option<Values>, Error> {
        let mut values = Values::missing(keys.len());
        let (mut hits, mut stamped, mut parts) = (Vec::new(), Vec::new(), Vec::<GroupPart<'_>>::new());
        let mut part_of = vec![None; self.cores()];
        for (index, &key) in keys.iter().enumerate() {
            let (core, hash, bytes) = key;
            let take = |read: CachedRead<'_>| (read.value(), read.stamp().expect("it was asked for"));
            match if check != StampCheck::Uncached {
                self.look(key.2, ReadNeed::Stamped, take)
            } else {
                CacheLookup::Miss(CallHints::NONE)
            } {
                CacheLookup::Hit((value, stamp)) => {
                    value.into_iter().for_each(|value| values.place_whole(index, value));
                    hits.push((core, hash, stamp));
                }
                CacheLookup::Miss(CallHints { stamp: keep, .. }) => {
                    let at = *part_of[core.index()].get_or_insert_with(|| {
                        let requests = batch_for((keys.len() - index) / self.cores());
                        parts.push(GroupPart { core, requests, watched: Vec::new() });
                        parts.len() - 1
                    });
                    let head = FrameHead { conn: LOCAL, hash: hash.0, index: index as u32, ..FrameHead::default() };
                    parts[at].requests.push_key(&head, bytes);
                    if keep || check == StampCheck::All {
                        stamped.push((index, (at, parts[at].watched.len()), keep));
                        parts[at].watched.push((hash, bytes));
                    }
                }
            }
        }
        // The cache is off, or its stamps serve no such read, or all keys are new to it.
        if check == StampCheck::All && hits.is_empty() && !stamped.iter().any(|(.., keep)| *keep) {
            parts.into_iter().for_each(|part| buffers::keep(part.requests));
            return Ok(None);
        }
        let cache = self.topology().read_cache.as_ref();
        let keyspace = self.topology().owners.keyspace();
        let is_current = |&(core, hash, stamp): &(CoreId, KeyHash, KeyStamp)| {
            cache.is_some_and(|cache| {
                let lease = cache.lease(core);
                (lease.serves(Level::Quorum) || lease.ends.holds(keyspace.shard(hash), lease_ms))
                    // Another core may have run its part of a step that this one has yet to run.
                    && !(check == StampCheck::All && self.topology().bells[core.index()].is_behind())
                    && holds(stamp, cache.table(core).current(hash), &self.topology().clock)
            })
        };
        if parts.is_empty() {
            let values = hits.iter().all(is_current).then_some(values);
            waiting::give_way(keys.len()).await;
            return Ok(values);
        }
        let (replies, stamps): (Vec<_>, Vec<_>) = self.hop_all(parts, None).await?.into_iter().unzip();
        replies.into_iter().for_each(|replies| place_all(&mut values, replies));
        for (index, (part, watch), keep) in stamped {
            let (key @ (core, hash, _), stamp) = (keys[index], stamps[part].get(watch).copied().flatten());
            if keep && !values.has_failed(index) {
                self.keep(key, stamp, knowledge(values.get(index)));
            }
            if check == StampCheck::All {
                hits.extend(stamp.map(|stamp| (core, hash, stamp)));
            }
        }
        if check == StampCheck::All && hits.len() < keys.len() {
            return Ok(None);
        }
        Ok(hits.iter().all(is_current).then_some(values))
    }
}

/// Puts the replies of one core into their places.
fn place_all(values: &mut Values, replies: Batch) {
    let part = Bytes::from_owner(replies);
    let number = values.add_part(part.clone());
    for frame in Frames::new(&part) {
        let frame = frame.expect("batches inside a node are whole");
        let key = frame.head.index as usize;
        match frame.status() {
            ReplyStatus::Values => {
                for value in frame.values() {
                    let (key, place) = value.expect("batches inside a node are whole");
                    if let Some(place) = place {
                        values.place(key as usize, number, frame.payload_at + place.start, place.len());
                    }
                }
            }
            ReplyStatus::Value => values.place(key, number, frame.payload_at, frame.payload.len()),
            ReplyStatus::Nil => {}
            _ => values.fail(key, Error::from_reply(frame.payload)),
        }
    }
}
