//! What a replica does with a question about one of its shards.
//!
//! It answers from its store or refuses, at once and alone: it waits for nobody and remembers nothing of the question,
//! but for the fence of a purge. A question that needs the disk is asked again later ([`crate::leaderless::cold`]).
//!
//! Contract: a question is served only in the shard epoch that this node has adopted, so all answers of a quorum belong
//! to one epoch. A replica that is being filled stores what it is sent and answers no read: what it lacks would be read
//! as absence. Answers are bounded ([`Pages`](super::context::Pages)), whatever was asked for.

use gridkv_engine::Millis;
use gridkv_engine::backend::WantedEntries;
use gridkv_engine::cold::{AwaitedValues, ColdError};
use gridkv_engine::digest::LEAVES;
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::record::Entry;
use gridkv_engine::store::{Merged, StoreError};

use crate::ids::NodeNo;
use crate::leaderless::cold::DiskWaiter;
use crate::leaderless::context::{ANSWER_ENTRIES, Context, MACHINES};
use crate::leaderless::purge::{self, Fences, PURGE};
use crate::leaderless::wire::{Ask, Item, Message, Stored, Why, pack, pack_item, send_entries};
use crate::outbox::Class;
use crate::planted::Bug;

/// So many times as much is in an answer while clients work with neither core: each answer has its price, and nobody
/// waits.
const IDLE_ANSWER: usize = 4;

/// Questions answered and refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStats {
    /// Writes stored, or known already.
    pub writes: u64,
    /// Reads answered.
    pub reads: u64,
    /// Questions refused because their shard epoch was not this node's.
    pub refused_epoch: u64,
    /// Questions refused for other reasons.
    pub refused: u64,
    /// Bytes of entries sent to replicas that are filled or repaired.
    pub sent_bytes: u64,
}

/// Answers one question. False when it is not a question.
pub(crate) fn serve(
    cx: &mut Context<'_>,
    stats: &mut ReplicaStats,
    fences: &mut Fences,
    from: NodeNo,
    message: &Message<'_>,
) -> bool {
    let ask = message.ask();
    match message {
        Message::Write(..)
        | Message::Read(..)
        | Message::Digest(_)
        | Message::List(..)
        | Message::Fetch(..)
        | Message::Stream(..)
        | Message::Fence(..)
        | Message::Purge(..) => {}
        _ => return false,
    }
    if let Err((why, epoch)) = admit(cx, from, &ask, message) {
        match why {
            Why::Stale | Why::Behind => stats.refused_epoch += 1,
            _ => stats.refused += 1,
        }
        refuse(cx, from, ask, why, epoch);
        return true;
    }
    match *message {
        Message::Read(_, hash, key, ..) => match is_at_hand(cx, hash, key, || DiskWaiter::peer(from, message)) {
            Ok(true) => answer(cx, stats, fences, from, message),
            Ok(false) => {}
            Err(_) => refuse(cx, from, ask, Why::Unreadable, ask.epoch),
        },
        Message::Fetch(..) | Message::Stream(..) if cx.store.entries().is_tiered() => {
            let Some(ticket) = cx.cold.ticket() else { return true };
            match ask_for_page(cx, message, ticket) {
                Ok(AwaitedValues { values: 0, .. }) => answer(cx, stats, fences, from, message),
                Ok(awaited) => {
                    cx.cold.keep_read(ticket, DiskWaiter::peer(from, message), awaited);
                    return true;
                }
                Err(_) => refuse(cx, from, ask, Why::Unreadable, ask.epoch),
            }
            cx.store.release(ticket);
        }
        _ => answer(cx, stats, fences, from, message),
    }
    true
}

/// Whether the value of a key can be read now. If not, the disk reads it for `waiter`.
pub(crate) fn is_at_hand(
    cx: &mut Context<'_>,
    hash: KeyHash,
    key: &[u8],
    waiter: impl FnOnce() -> DiskWaiter,
) -> Result<bool, ColdError> {
    if cx.store.is_at_hand(hash, key)? {
        return Ok(true);
    }
    match cx.cold.ticket() {
        Some(ticket) => {
            let Some(bytes) = cx.store.entries_mut().ask(hash, key, ticket) else { return Ok(true) };
            cx.cold.keep_read(ticket, waiter(), AwaitedValues { values: 1, bytes });
        }
        None => cx.cold.keep_unasked(waiter()),
    }
    Ok(false)
}

/// Has the disk read the values that the answer to a `Fetch` or a `Stream` holds.
fn ask_for_page(cx: &mut Context<'_>, message: &Message<'_>, ticket: u64) -> Result<AwaitedValues, ColdError> {
    match *message {
        Message::Fetch(ask, hashes) => {
            let hashes: Vec<_> =
                hashes.iter().take(ANSWER_ENTRIES).filter(|hash| cx.view.shard(*hash) == ask.shard).collect();
            cx.store.entries_mut().ask_for_entries(WantedEntries::Hashes(&hashes), cx.pages.bytes, ticket)
        }
        Message::Stream(ask, at, busy) => {
            let (wanted, bytes) = (WantedEntries::From(ask.shard, at, cx.pages.entries), stream_bytes(cx, busy));
            cx.store.entries_mut().ask_for_entries(wanted, bytes, ticket)
        }
        _ => Ok(AwaitedValues::default()),
    }
}

/// Answers a question that was admitted, and whose values are at hand.
fn answer(cx: &mut Context<'_>, stats: &mut ReplicaStats, fences: &mut Fences, from: NodeNo, message: &Message<'_>) {
    let left = cx.view.ends_at.map_or(0, |at| at.saturating_sub(cx.now.mono).clamp(1, u32::MAX.into()));
    let ask = Ask { left_ms: left as u32, ..message.ask() };
    match *message {
        Message::Write(_, stored) => {
            let lets_in = ask.op & MACHINES == PURGE && fences.lets_in(from, &ask);
            let stored = match lets_in {
                true => cx.store.fill(stored.hash, stored.entry, cx.now.wall),
                false => store(cx, stored.entry),
            };
            match stored {
                Ok(Merged::Applied | Merged::Stale) => {
                    stats.writes += 1;
                    cx.out.send(&[from], Class::Answer, &Message::Wrote(ask));
                }
                Ok(Merged::BelowFloor) => refuse(cx, from, ask, Why::BelowFloor, ask.epoch),
                Err(error) => refuse(cx, from, ask, why_not(&error), ask.epoch),
            }
        }
        Message::Read(_, hash, key, whole, deletes) => {
            stats.reads += 1;
            if deletes {
                cx.store.revoke_permits(hash);
            }
            let found = cx.store.entries_mut().raw_used(hash, key).map(|entry| {
                let value = if whole { entry.value } else { &[] };
                Stored { hash, entry: Entry { key: &[], value, ..entry } }
            });
            cx.out.send(&[from], Class::Answer, &Message::Found(ask, found, whole));
        }
        Message::Digest(_) => {
            let (digest, floor) = (cx.store.entries().digest(ask.shard), cx.store.entries().tombstone_floor(ask.shard));
            cx.out.send(&[from], Class::Answer, &Message::Digested(ask, digest, floor));
        }
        Message::List(_, at, leaves) => list(cx, from, ask, at, leaves),
        Message::Fetch(_, hashes) => {
            let mut bytes = Vec::new();
            for hash in hashes.iter().take(ANSWER_ENTRIES) {
                if cx.view.shard(hash) == ask.shard && bytes.len() < cx.pages.bytes {
                    cx.store.entries_mut().by_hash(ask.shard, hash, &mut |entry| pack(&mut bytes, hash, &entry));
                }
            }
            stats.sent_bytes += bytes.len() as u64;
            cx.out.send(&[from], Class::Bulk, &Message::Entries(ask, None, cx.busy, Message::packed(&bytes)));
        }
        Message::Stream(_, at, busy) => stream(cx, stats, from, ask, at, busy),
        Message::Fence(_, until, raise) => _ = fences.compare(cx, from, &ask, until, raise),
        Message::Purge(_, until) => _ = fences.purge(cx, from, &ask, until),
        _ => unreachable!("only questions are admitted"),
    }
}

/// Stores an entry in this node's copy of its shard: a peer's, or one that this core coordinates.
///
/// A tombstone, or what has expired, is taken below the floor, too: it brings nothing back, and a read that found it at
/// another replica has to get it onto a quorum. The next purge takes it away again. A copy that sheds refuses it until
/// it is through: what is not above that floor goes, whatever the answer was.
pub(crate) fn store(cx: &mut Context<'_>, entry: Entry<'_>) -> Result<Merged, StoreError> {
    match cx.planted.merge(cx.store, entry, cx.now.wall) {
        Ok(Merged::BelowFloor) if entry.tombstone || has_expired(&entry, cx.now.wall) => {
            cx.store.fill(cx.store.locate(entry.key), entry, cx.now.wall)
        }
        // It came before, and this clock was set back since.
        Err(StoreError::Clock(_)) if is_known(cx, &entry) => Ok(Merged::Stale),
        merged => merged,
    }
}

fn has_expired(entry: &Entry<'_>, now: Millis) -> bool {
    entry.expires_at != 0 && entry.expires_at <= now
}

/// Whether something as new is held for that key.
fn is_known(cx: &mut Context<'_>, entry: &Entry<'_>) -> bool {
    let hash = cx.store.locate(entry.key);
    cx.store.entries_mut().newest(hash, entry.key) >= entry.version
}

/// Whether this node may answer now; if not, why, and its own epoch of the shard.
fn admit(cx: &Context<'_>, from: NodeNo, ask: &Ask, message: &Message<'_>) -> Result<(), (Why, u64)> {
    if !cx.view.owned.contains(&ask.shard.0) {
        return Err((Why::NotHere, 0));
    }
    let placement = cx.view.map.placement(ask.shard);
    let epoch = placement.epoch;
    if !cx.planted.has(Bug::AnyEpoch) {
        if ask.epoch < epoch {
            return Err((Why::Stale, epoch));
        }
        if ask.epoch > epoch {
            return Err((Why::Behind, epoch));
        }
    }
    if !placement.names(cx.view.me) {
        return Err((Why::NotHere, epoch));
    }
    let stores = matches!(message, Message::Write(..));
    if !stores && placement.is_filling(cx.view.me) && !cx.planted.has(Bug::FillingVotes) {
        return Err((Why::Filling, epoch));
    }
    // The table finds a place by the hash: one of another shard, or of another key, must not get as far as that.
    let fits = match message {
        Message::Write(_, stored) => {
            cx.view.shard(stored.hash) == ask.shard && cx.store.locate(stored.entry.key) == stored.hash
        }
        Message::Read(_, hash, ..) => cx.view.shard(*hash) == ask.shard,
        Message::Fence(..) | Message::Purge(..) => purge::is_orderer(from, placement),
        _ => true,
    };
    if fits { Ok(()) } else { Err((Why::Broken, epoch)) }
}

fn refuse(cx: &mut Context<'_>, from: NodeNo, ask: Ask, why: Why, epoch: u64) {
    if why == Why::Behind {
        cx.out.want_map(ask.epoch);
    }
    cx.out.send(&[from], Class::Answer, &Message::Refused(Ask { epoch, ..ask }, why));
}

pub(crate) fn why_not(error: &StoreError) -> Why {
    match error {
        StoreError::OutOfMemory => Why::Full,
        StoreError::DiskFull => Why::DiskFull,
        StoreError::Clock(_) => Why::Ahead,
        _ => Why::Broken,
    }
}

/// The leaf of a hash in the digest of its shard.
pub(crate) fn leaf_of(keyspace: Keyspace, hash: KeyHash) -> usize {
    (hash.0 << keyspace.shards.bits() >> 60) as usize % LEAVES
}

fn list(cx: &mut Context<'_>, from: NodeNo, ask: Ask, at: KeyHash, leaves: u16) {
    let mut bytes = Vec::new();
    let keyspace = cx.view.keyspace();
    let next = cx.store.entries_mut().versions(ask.shard, at, cx.pages.entries, &mut |hash, version| {
        if leaves >> leaf_of(keyspace, hash) & 1 == 1 {
            pack_item(&mut bytes, Item { hash, version });
        }
    });
    cx.out.send(&[from], Class::Bulk, &Message::Listed(ask, next, cx.busy, Message::items(&bytes)));
}

/// Bytes of entries in one answer to a `Stream`, whose asker may be `busy` with clients.
fn stream_bytes(cx: &Context<'_>, busy: bool) -> usize {
    if busy || cx.busy { cx.pages.bytes } else { IDLE_ANSWER * cx.pages.bytes }
}

/// Sends entries from a place on, in one pass over the table: each is copied from its record into the message.
fn stream(cx: &mut Context<'_>, stats: &mut ReplicaStats, from: NodeNo, ask: Ask, at: KeyHash, busy: bool) {
    let most = stream_bytes(cx, busy);
    let Context { store, pages, out, .. } = cx;
    let mut looked = 0;
    stats.sent_bytes += send_entries(out, from, ask, cx.busy, |packing| {
        // The entry that crosses the bound is still in, whatever its size, and no more: the answer fits into a frame.
        store.entries_mut().stream(ask.shard, at, &mut |hash, entry| {
            looked += 1;
            packing.add(hash, &entry);
            packing.bytes() < most && looked < pages.entries
        })
    });
}

#[cfg(test)]
mod tests;
