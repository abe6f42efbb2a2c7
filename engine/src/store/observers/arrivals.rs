//! Keeps the entries that wake the readers of a stream, for the moment until those come to get them.
//!
//! ```text
//!   a reader finds nothing, and gets a mark ─▶ a request adds entries, and ends ─▶ a copy of them is kept
//!   a later request removes them ─▶ the reader comes back with its mark, and gets the copy
//! ```
//!
//! A store knows no reader, so nothing must be undone when one leaves. What one request adds and removes is never kept.
//! Beyond the limits the oldest notes go, and their readers see only what the stream has by then.
//!
//! A scratch store keeps such copies for the streams that are lent to it, and gives them back with its changes.
//!
//! Not here: waking readers (`awaited`), and their replies (`types/stream/read.rs`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::Millis;
use crate::coding::{push_field, push_varint, take_array, take_field, take_varint};
use crate::hash::{KeyHash, Keyspace, ShardId};
use crate::stream::{ConsumerGroup, EntryId, StreamView};

const KEPT_MS: Millis = 5000;
/// Most bytes of all copies and of one, and what a copy or a word takes besides its text.
const MOST_BYTES: usize = 2 << 20;
const LONGEST: usize = 1 << 20;
const PER_ARRIVAL: usize = 256;
const PER_WORD: usize = 32;
/// Most streams in each of the two generations of those that have readers.
const MOST_STREAMS: usize = 16 << 10;
/// Further groups get no copy.
const MOST_GROUPS: usize = 16;

/// The record of entries that are in none yet.
const UNSEALED: u64 = u64::MAX;

/// An entry: fields and values take turns.
pub(crate) type ArrivedEntry = (EntryId, Vec<Box<[u8]>>);

/// The first entries that one request has added.
#[derive(Clone, Debug)]
pub(crate) struct StreamArrival {
    key: Box<[u8]>,
    shard: ShardId,
    at: Millis,
    entries: Vec<ArrivedEntry>,
    /// Hashes of the names of the groups that have delivered none of them.
    groups: Vec<KeyHash>,
    is_moved: bool,
    /// The lowest ID that its readers had read, and the index of the record with its entries.
    after: EntryId,
    record: u64,
}

/// What travels with a lent stream that has readers.
#[derive(Clone, Debug)]
pub(crate) enum RemoteArrival {
    /// To the scratch store: the lowest ID that they have read.
    Awaited(EntryId),
    /// Back to the owner: a copy, and its bytes.
    Kept(StreamArrival, usize),
}

#[derive(Debug, Default)]
pub(crate) struct StreamArrivals {
    /// The streams that have readers, each with the lowest ID that those have read. The newer generation is first.
    wanted: [BTreeMap<KeyHash, EntryId>; 2],
    /// Those of them that the present request has added to.
    grown: Vec<Box<[u8]>>,
    /// By their keys, and by the marks of those who have waited for them at the latest.
    kept: BTreeMap<(KeyHash, u64), StreamArrival>,
    /// The same with their times and sizes, the oldest first.
    order: VecDeque<((KeyHash, u64), Millis, usize)>,
    /// Those that are in no record yet.
    unsealed: BTreeSet<(ShardId, (KeyHash, u64))>,
    bytes: usize,
    count: u64,
}

impl StreamArrivals {
    fn forget(&mut self, shard: ShardId) {
        self.kept.retain(|_, arrival| arrival.shard != shard);
        self.unsealed.retain(|(own, _)| *own != shard);
    }

    #[inline]
    pub(super) fn on_seal(&mut self, shard: ShardId, index: u64) {
        while !self.unsealed.is_empty()
            && let Some(&(own, name)) = self.unsealed.range((shard, (KeyHash::MIN, 0))..).next()
            && own == shard
        {
            self.unsealed.remove(&(shard, name));
            self.kept.entry(name).and_modify(|arrival| arrival.record = index);
        }
    }

    /// Forgets the entries behind a record. Their readers still wait, and a sequencer may add the same ones again.
    pub(super) fn on_roll_back(&mut self, shard: ShardId, index: u64) {
        let undone = self.kept.iter().filter(|(_, arrival)| arrival.shard == shard && arrival.record > index);
        for (name, after) in Vec::from_iter(undone.map(|(name, arrival)| (*name, arrival.after))) {
            self.kept.remove(&name);
            self.unsealed.remove(&(shard, name));
            self.expect(name.0, after);
        }
    }

    fn keep(&mut self, name: (KeyHash, u64), arrival: StreamArrival, bytes: usize, now: Millis) {
        while let Some(&(name, at, size)) = self.order.front()
            && (at + KEPT_MS < now || self.bytes + bytes > MOST_BYTES)
        {
            if let Some(old) = self.kept.remove(&name) {
                self.unsealed.remove(&(old.shard, name));
            }
            self.order.pop_front();
            self.bytes -= size;
        }
        (self.count, self.bytes) = (self.count.max(name.1), self.bytes + bytes);
        self.unsealed.extend((arrival.record == UNSEALED).then_some((arrival.shard, name)));
        self.kept.insert(name, arrival);
        self.order.push_back((name, now, bytes));
    }

    fn wanted_after(&self, hash: KeyHash) -> Option<EntryId> {
        self.wanted.iter().filter_map(|streams| streams.get(&hash)).min().copied()
    }

    /// Has the next entries after an ID kept. Returns the reader's mark, which is not 0.
    pub(crate) fn expect(&mut self, hash: KeyHash, after: EntryId) -> u64 {
        if self.wanted[0].len() == MOST_STREAMS {
            self.wanted[1] = std::mem::take(&mut self.wanted[0]);
        }
        self.wanted[0].entry(hash).and_modify(|lowest| *lowest = after.min(*lowest)).or_insert(after);
        self.count + 1
    }

    /// What a scratch store must know of a key.
    #[inline]
    pub(crate) fn lend(&self, hash: KeyHash) -> Option<Box<RemoteArrival>> {
        self.wanted_after(hash).map(|after| Box::new(RemoteArrival::Awaited(after)))
    }

    /// Ends a loan in a scratch store. Returns its copies, by their keys.
    pub(crate) fn end_loan(&mut self) -> Vec<(Box<[u8]>, Box<RemoteArrival>)> {
        let StreamArrivals { mut kept, order, .. } = std::mem::take(self);
        let kept = order.into_iter().filter_map(|(name, _, bytes)| Some((kept.remove(&name)?, bytes)));
        kept.map(|(arrival, bytes)| (arrival.key.clone(), Box::new(RemoteArrival::Kept(arrival, bytes)))).collect()
    }

    /// Takes what has come with a lent key, in either direction.
    pub(crate) fn take_lent(&mut self, hash: KeyHash, lent: RemoteArrival) {
        match lent {
            RemoteArrival::Awaited(after) => _ = self.expect(hash, after),
            RemoteArrival::Kept(arrival, bytes) => {
                let now = arrival.at;
                self.keep((hash, self.count + 1), arrival, bytes, now);
                self.wanted.iter_mut().for_each(|streams| _ = streams.remove(&hash));
            }
        }
    }

    /// The present request may add entries to this key.
    #[inline]
    pub(crate) fn note(&mut self, keyspace: Keyspace, key: &[u8]) {
        if self.wanted.iter().any(|streams| !streams.is_empty())
            && self.wanted_after(keyspace.locate(key)).is_some()
            && self.grown.len() < MOST_STREAMS
            && self.grown.last().is_none_or(|last| **last != *key)
        {
            self.grown.push(key.into());
        }
    }

    #[inline(always)]
    pub(crate) fn next_grown(&mut self) -> Option<Box<[u8]>> {
        self.grown.pop()
    }

    /// Keeps those entries of a grown stream that its readers wait for.
    pub(crate) fn keep_from(&mut self, keyspace: Keyspace, key: Box<[u8]>, stream: StreamView, now: Millis) {
        let hash = keyspace.locate(&key);
        let Some((after, first)) = self.wanted_after(hash).and_then(|id| Some((id, id.next()?))) else { return };
        let (shard, mut bytes) = (keyspace.shard(hash), PER_ARRIVAL + key.len());
        let (schemas, mut entries) = (stream.schemas(), Vec::new());
        for entry in stream.entries_in(first..=EntryId::MAX).map_while(|rank| stream.0.at(rank)) {
            let words = schemas.fields(entry).flatten();
            let size = PER_WORD + words.clone().map(|word| PER_WORD + word.len()).sum::<usize>();
            if bytes + size > LONGEST {
                break;
            }
            bytes += size;
            entries.push((EntryId::of(entry), words.map(Box::from).collect()));
        }
        if let Some(&(first, _)) = entries.first() {
            let groups = stream.0.range(stream.groups()).take(MOST_GROUPS).map(ConsumerGroup::of);
            let groups =
                groups.filter(|(_, group)| group.last < first).map(|(name, _)| keyspace.locate(name)).collect();
            let arrival =
                StreamArrival { key, shard, at: now, entries, groups, is_moved: false, after, record: UNSEALED };
            self.keep((hash, self.count + 1), arrival, bytes, now);
            self.wanted.iter_mut().for_each(|streams| _ = streams.remove(&hash));
        }
    }

    /// The entries after an ID that have woken the reader with this mark.
    pub(crate) fn since(
        &self,
        hash: KeyHash,
        key: &[u8],
        (mark, is_group): (u64, bool),
        after: EntryId,
        now: Millis,
    ) -> Option<&[ArrivedEntry]> {
        let all = self
            .kept
            .range((hash, mark)..=(hash, u64::MAX))
            .map(|(_, it)| it)
            .filter(|it| *it.key == *key && now <= it.at + KEPT_MS && !(is_group && it.is_moved));
        let mut new = all.map(|it| &it.entries[it.entries.partition_point(|(id, _)| *id <= after)..]);
        new.find(|entries| !entries.is_empty())
    }

    /// The stream may live on under another key. Its groups deliver there, and would not know of a copy.
    pub(crate) fn on_moved(&mut self, hash: KeyHash) {
        self.kept.range_mut((hash, 0)..=(hash, u64::MAX)).for_each(|(_, arrival)| arrival.is_moved = true);
    }

    /// A group delivers what has arrived so far. Returns the mark of the last arrival, if that is new to the group.
    pub(crate) fn deliver(&mut self, keyspace: Keyspace, key: &[u8], group: &[u8]) -> Option<u64> {
        let (hash, group) = (!self.kept.is_empty()).then(|| (keyspace.locate(key), keyspace.locate(group)))?;
        let (&(_, mark), last) = self.kept.range_mut((hash, 0)..=(hash, u64::MAX)).next_back()?;
        last.groups.swap_remove(last.groups.iter().position(|known| *known == group)?);
        Some(mark)
    }
}

/// A primary that hands its shard over passes these notes on. Numbers are varints, and a list begins with its length.
///
/// ```text
///   count [hash id:u128] [key:field mark is_moved [group] [id:u128 [word:field]]]
/// ```
impl StreamArrivals {
    /// The notes of a shard; no bytes if it has none.
    pub(crate) fn pack(&self, keyspace: Keyspace, shard: ShardId, now: Millis) -> Vec<u8> {
        let from_shard = self.wanted.iter().map(|streams| streams.range(keyspace.first_hash(shard)..));
        let wanted =
            Vec::from_iter(from_shard.flat_map(|it| it.take_while(|(hash, _)| keyspace.shard(**hash) == shard)));
        let kept = self.kept.range((keyspace.first_hash(shard), 0)..).take_while(|(_, arrival)| arrival.shard == shard);
        let (kept, mut bytes) = (Vec::from_iter(kept.filter(|(_, arrival)| now <= arrival.at + KEPT_MS)), Vec::new());
        if wanted.is_empty() && kept.is_empty() {
            return bytes;
        }
        push_varint(&mut bytes, self.count);
        push_list(&mut bytes, &wanted, |to, (hash, after)| {
            push_varint(to, hash.0);
            to.extend(after.0.to_le_bytes());
        });
        push_list(&mut bytes, &kept, |to, ((_, mark), arrival)| {
            push_field(to, &arrival.key);
            [*mark, arrival.is_moved.into()].into_iter().for_each(|number| push_varint(to, number));
            push_list(to, &arrival.groups, |to, group| push_varint(to, group.0));
            push_list(to, &arrival.entries, |to, (id, words)| {
                to.extend(id.0.to_le_bytes());
                push_list(to, words, |to, word| push_field(to, word));
            });
        });
        bytes
    }

    /// Takes the notes of another store, so that the marks of its readers hold here. `None` if they are malformed.
    pub(crate) fn unpack(&mut self, keyspace: Keyspace, shard: ShardId, mut bytes: &[u8], now: Millis) -> Option<()> {
        let from = &mut bytes;
        let take_id = |from: &mut &[u8]| take_array(from).map(u128::from_le_bytes).map(EntryId);
        let count = take_varint(from).filter(|count| *count <= u64::MAX / 4)?;
        self.count = self.count.max(count);
        self.forget(shard);
        for _ in 0..take_varint(from)? {
            self.expect(KeyHash(take_varint(from)?), take_id(from)?);
        }
        for _ in 0..take_varint(from)? {
            let (key, mark, is_moved) = (take_field(from)?, take_varint(from)?, take_varint(from)? > 0);
            let (hash, mut size) = (keyspace.locate(key), PER_ARRIVAL + key.len());
            let mut grow = |bytes: usize| {
                size += PER_WORD + bytes;
                (size <= LONGEST).then_some(())
            };
            let groups = take_list(from, MOST_GROUPS, |from| take_varint(from).map(KeyHash))?;
            let entries = take_list(from, LONGEST, |from| {
                let id = grow(0).and(take_id(from))?;
                let word = |from: &mut &[u8]| take_field(from).and_then(|word| grow(word.len()).map(|()| word.into()));
                Some((id, take_list(from, LONGEST, word)?))
            })?;
            (keyspace.shard(hash) == shard && mark <= count).then_some(())?;
            self.keep(
                (hash, mark),
                StreamArrival {
                    key: key.into(),
                    shard,
                    at: now,
                    entries,
                    groups,
                    is_moved,
                    after: EntryId::ZERO,
                    record: 0,
                },
                size,
                now,
            );
        }
        from.is_empty().then_some(())
    }
}

fn push_list<T>(to: &mut Vec<u8>, items: &[T], push: impl Fn(&mut Vec<u8>, &T)) {
    push_varint(to, items.len() as u64);
    items.iter().for_each(|item| push(to, item));
}

fn take_list<T>(from: &mut &[u8], most: usize, mut take: impl FnMut(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..take_varint(from).filter(|len| *len <= most as u64)?).map(|_| take(from)).collect()
}
