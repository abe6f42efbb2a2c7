//! A refresh of a shard's cached keys: its bytes, and how a copy answers it from its backlog and its store.
//!
//! ```text
//!   question   MARK │ term │ index │ each wanted read: length, request
//!   answer     MARK │ term │ index │ count, or ALL │ hashes of changed keys │ each read: expiry, length, reply
//! ```
//!
//! Numbers are `u64`, little endian. A read that is not to be cached has an empty reply. Both may come from another
//! node, and be anything.

use gridkv_engine::Millis;
use gridkv_engine::coding::take_u64;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::journal::Changes;
use gridkv_engine::store::{Store, key_of};
use gridkv_engine::together::layout::is_layout;

use crate::ids::LogPosition;
use crate::log::api::{RequestKind, RequestRun, RequestRunner};
use crate::log::feed::ShardRecords;

/// No request of a driver begins so.
const MARK: u64 = u64::MAX;
/// Any key may have changed.
const ALL: u64 = u64::MAX;
/// Most reads of a question, and most records and changes that its answer looks at.
pub(super) const MOST_WANTED: usize = 16;
const MOST_CHANGES: usize = 2048;
/// Longer values are not cached.
const LONGEST_VALUE: usize = 64 << 10;

fn put(to: &mut Vec<u8>, words: &[u64]) {
    to.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}

fn put_part(to: &mut Vec<u8>, part: &[u8]) {
    put(to, &[part.len() as u64]);
    to.extend_from_slice(part);
}

fn part<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_u64(bytes)?).ok()?;
    bytes.split_off(..len)
}

#[inline]
fn head(bytes: &mut &[u8]) -> Option<LogPosition> {
    take_u64(bytes).filter(|&mark| mark == MARK)?;
    Some(LogPosition { term: take_u64(bytes)?, index: take_u64(bytes)? })
}

pub(super) fn question<'a>(since: LogPosition, reads: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    put(&mut bytes, &[MARK, since.term, since.index]);
    reads.for_each(|read| put_part(&mut bytes, read));
    bytes
}

/// A question, as it is read.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct RefreshQuestion<'a> {
    since: LogPosition,
    reads: &'a [u8],
}

impl<'a> RefreshQuestion<'a> {
    /// `None` for any other request.
    #[inline]
    pub(in crate::log) fn read(mut request: &'a [u8]) -> Option<RefreshQuestion<'a>> {
        Some(RefreshQuestion { since: head(&mut request)?, reads: request })
    }

    pub(in crate::log) fn reads(mut self) -> impl Iterator<Item = &'a [u8]> {
        std::iter::from_fn(move || part(&mut self.reads)).take(MOST_WANTED)
    }

    /// Appends the answer. A solo core has no records, and appends nothing.
    #[cold]
    pub(in crate::log) fn answer(self, run: RequestRun<'_>, runner: &mut dyn RequestRunner, to: &mut Vec<u8>) {
        let RequestRun { store, shard, wall, history, .. } = run;
        let Some(records) = history.records() else { return };
        let (at, changed) = (records.last(), changed_since(store, records, self.since));
        put(to, &[MARK, at.term, at.index, changed.as_ref().map_or(ALL, |hashes| hashes.len() as u64)]);
        put(to, &changed.unwrap_or_default());
        for request in self.reads() {
            let (mut expires_at, mut len, mut reply) = (0, 0, Vec::new());
            runner.keys(request, &mut |key| {
                let hash = Some(store.locate(key)).filter(|&hash| store.keyspace().shard(hash) == shard);
                if let Some(entry) = hash.and_then(|hash| store.describe(hash, key, wall)) {
                    (expires_at, len) = (entry.meta.expires_at, len + entry.value_len);
                }
            });
            if len <= LONGEST_VALUE {
                let kind = RequestKind::Read;
                runner.run(RequestRun { store, shard, kind, request, wall, token: None, history }, &mut reply);
            }
            put(to, &[expires_at]);
            put_part(to, &reply);
        }
    }
}

/// The hashes of the keys that later records change. `None` if those are gone, too many, or empty the shard.
fn changed_since(store: &Store, records: &dyn ShardRecords, since: LogPosition) -> Option<Vec<u64>> {
    let (last, mut hashes) = (records.last().index, Vec::new());
    if records.term_at(since.index)? != since.term || last - since.index > MOST_CHANGES as u64 {
        return None;
    }
    for index in since.index + 1..=last {
        for change in Changes::new(records.changes(index)?) {
            let key = key_of(&change.ok()?).filter(|key| hashes.len() < MOST_CHANGES && !is_layout(key))?;
            hashes.push(store.locate(key).0);
        }
    }
    hashes.sort_unstable();
    hashes.dedup();
    Some(hashes)
}

/// An answer, as it is read.
#[derive(Debug, PartialEq)]
pub(super) struct RefreshAnswer<'a> {
    pub(super) at: LogPosition,
    /// `None` if any key may have changed.
    pub(super) changed: Option<Vec<KeyHash>>,
    /// With the expiry of their keys.
    pub(super) replies: Vec<(Millis, &'a [u8])>,
}

impl RefreshAnswer<'_> {
    pub(super) fn read(mut bytes: &[u8]) -> Option<RefreshAnswer<'_>> {
        let at = head(&mut bytes)?;
        let changed = match take_u64(&mut bytes)? {
            ALL => None,
            count => Some((0..count).map(|_| take_u64(&mut bytes).map(KeyHash)).collect::<Option<_>>()?),
        };
        let replies =
            std::iter::from_fn(|| Some((take_u64(&mut bytes)?, part(&mut bytes)?))).take(MOST_WANTED).collect();
        Some(RefreshAnswer { at, changed, replies })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_counts_and_lengths_are_read_within_their_bounds_or_refused(
            words in prop::collection::vec(prop_oneof![30 => Just(0), 4 => 0..24u64, 1 => u64::MAX - 9..], 0..80),
        ) {
            let mut bytes = MARK.to_le_bytes().to_vec();
            put(&mut bytes, &words);
            if let Some(asked) = RefreshQuestion::read(&bytes) {
                prop_assert!(asked.reads().count() <= MOST_WANTED);
                prop_assert!(bytes.starts_with(&question(asked.since, asked.reads())));
            }
            if let Some(RefreshAnswer { changed, replies, .. }) = RefreshAnswer::read(&bytes) {
                prop_assert_eq!(changed.map_or(ALL, |hashes| hashes.len() as u64), words[2]);
                prop_assert!(replies.len() <= MOST_WANTED);
            }
        }
    }

    #[test]
    fn the_bytes_between_nodes_stay_as_they_are_and_cut_ones_hide_no_change() {
        let bytes = |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).chain(*b"ab").collect::<Vec<_>>();
        let at = LogPosition { term: 3, index: 9 };
        let asked = question(at, [&b"ab"[..]].into_iter());
        assert_eq!(asked, bytes(&[u64::MAX, 3, 9, 2]));
        assert_eq!(RefreshQuestion::read(&asked).unwrap().reads().collect::<Vec<_>>(), [b"ab"]);
        assert!(RefreshQuestion::read(&asked[1..]).is_none());

        let (answer, changed) = (bytes(&[u64::MAX, 3, 9, 1, 77, 5000, 2]), Some(vec![KeyHash(77)]));
        for cut in (0..answer.len()).filter_map(|cut| RefreshAnswer::read(&answer[..cut])) {
            assert_eq!((&cut.changed, cut.replies.len()), (&changed, 0));
        }
        assert_eq!(RefreshAnswer::read(&answer), Some(RefreshAnswer { at, changed, replies: vec![(5000, b"ab")] }));
        assert_eq!(RefreshAnswer::read(&bytes(&[u64::MAX, 3, 9, u64::MAX - 1])), None);
    }
}
