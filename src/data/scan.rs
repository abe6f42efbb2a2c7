//! One shard's part of a scan of the whole cluster: a page of its keys, or their number.
//!
//! ```text
//!   question   from │ keys │ entries │ bytes │ choice               numbers are u64
//!   page       next, 0 at the end │ keys │ entries │ inner keys     each key: u32 length, [stamp], bytes
//! ```
//!
//! A page ends at a stop, so its end can be a client's cursor. No value is read.
//! Leaderless replicas may differ: each stamps its keys, dead ones too, and [`merge`] keeps the newest.
//!
//! Not here: which shards are asked (`commands/scans/`).

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::coding::{push_field, take_field, take_numbers};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::store::Store;

use super::choice::KeyChoice;

pub(crate) const UNREADABLE: &str = "ERR a message of another node about a scan cannot be read";

/// A stamp is the version in big-endian, then 1 for a dead entry. So the greater bytes win.
const STAMP_LEN: usize = 11;
/// Most entries that the backend lists at once.
const LISTED: usize = 64;

/// What a page may take. It ends at the first stop behind any of these limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageLimits {
    /// Live keys of the database, chosen or not.
    pub(crate) keys: usize,
    /// Entries of any kind.
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
}

impl PageLimits {
    /// The highest limits that a shard accepts.
    pub(crate) const MOST: PageLimits = PageLimits { keys: 2048, entries: 2048, bytes: 128 << 10 };
    /// Asks only for the number of keys that the database has in the shard.
    pub(crate) const COUNT: PageLimits = PageLimits { keys: 0, entries: 0, bytes: 0 };

    /// The bytes of a question; `choice` are those of a [`KeyChoice`].
    pub(crate) fn question(self, from: KeyHash, choice: &[u8]) -> Vec<u8> {
        let numbers = [from.0, self.keys as u64, self.entries as u64, self.bytes as u64];
        [numbers.map(u64::to_le_bytes).as_flattened(), choice].concat()
    }
}

/// A shard's answer.
#[derive(Debug, Default)]
pub(crate) struct KeyPage {
    /// Where the shard goes on.
    pub(crate) next: Option<KeyHash>,
    /// What it has taken of [`PageLimits::keys`] and [`PageLimits::entries`].
    pub(crate) keys: usize,
    pub(crate) entries: usize,
    fields: Vec<u8>,
}

impl KeyPage {
    /// The inner keys that are chosen.
    pub(crate) fn chosen(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.fields[..];
        std::iter::from_fn(move || take_field(&mut rest))
    }

    pub(crate) fn read(mut bytes: &[u8]) -> Option<KeyPage> {
        let [next, keys, entries] = take_numbers(&mut bytes)?;
        let (next, fields) = ((next != 0).then_some(KeyHash(next).stop_before()), bytes.to_vec());
        while take_field(&mut bytes).is_some() {}
        // No sum over all shards overflows.
        let is_valid = bytes.is_empty() && keys.max(entries) < 1 << 48;
        is_valid.then_some(KeyPage { next, keys: keys as usize, entries: entries as usize, fields })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let numbers = [self.next.map_or(0, |next| next.0), self.keys as u64, self.entries as u64];
        [numbers.map(u64::to_le_bytes).as_flattened(), &self.fields].concat()
    }
}

/// Runs a `ShardOrder::Scan` on a copy that has all writes.
///
/// # Errors
/// The error text for the client.
pub(crate) fn run_order(store: &mut Store, shard: ShardId, question: &[u8], wall: Millis) -> Result<Vec<u8>, String> {
    Ok(page(store, shard, question, wall, false).ok_or(UNREADABLE)?.to_bytes())
}

/// The answer of one leaderless replica, for [`merge`]; `None` if the question is malformed.
pub(crate) fn stamped_page(store: &mut Store, shard: ShardId, question: &[u8], wall: Millis) -> Option<Vec<u8>> {
    Some(page(store, shard, question, wall, true)?.to_bytes())
}

/// Whether a question need not wait, because the shard's ledger has nothing but the flush mark of another database.
pub(crate) fn passes_flush(store: &mut Store, shard: ShardId, mut question: &[u8]) -> bool {
    let Some(flushed) = store.flushed_database(shard) else { return false };
    let choice = take_numbers(&mut question).and_then(|[_, _, _, _]| KeyChoice::read(question));
    choice.and_then(|choice| choice.database).is_some_and(|database| database != flushed)
        && store.ledger(shard).is_some_and(|ledger| ledger.len() == 1)
}

fn page(store: &mut Store, shard: ShardId, mut question: &[u8], wall: Millis, stamps: bool) -> Option<KeyPage> {
    let [from, keys, entries, bytes] = take_numbers(&mut question)?;
    let (entries, bytes) = (PageLimits::MOST.entries.min(entries as usize), PageLimits::MOST.bytes.min(bytes as usize));
    let (keys, choice) = (keys as usize, KeyChoice::read(question)?);
    let held = store.count_in(shard, choice.database) as usize;
    if keys == 0 || held == 0 && !stamps {
        return Some(KeyPage { keys: held, ..KeyPage::default() });
    }
    let (keyspace, is_chosen) = (store.keyspace(), choice.matcher());
    let mut rest = Some(KeyHash(from).clamp(keyspace.first_hash(shard), keyspace.last_hash(shard)));
    let (mut page, mut last) = (KeyPage::default(), KeyHash::MAX);
    while let Some(from) = rest.filter(|_| page.next.is_none()) {
        rest =
            store.list_keys(shard, from, keys.max(page.entries).min(LISTED) + 1, wall, &mut |hash, entry, is_live| {
                let is_full = page.keys >= keys || page.entries >= entries || page.fields.len() >= bytes;
                if is_full && hash.stop_before() > last {
                    page.next.get_or_insert(hash.stop_before());
                    return;
                }
                last = hash;
                page.entries += 1;
                page.keys += usize::from(is_live && choice.has_database(Database::of(entry.key).0));
                if stamps && is_chosen(entry.key) {
                    let (hlc, node) = (entry.version.hlc.0.to_be_bytes(), entry.version.node.to_be_bytes());
                    let len = ((STAMP_LEN + entry.key.len()) as u32).to_le_bytes();
                    let field: [&[u8]; 5] = [&len, &hlc, &node, &[u8::from(!is_live)], entry.key];
                    field.iter().for_each(|part| page.fields.extend_from_slice(part));
                } else if !stamps && is_live && is_chosen(entry.key) {
                    push_field(&mut page.fields, entry.key);
                }
            });
    }
    if let Some(wanted) = choice.only_type {
        let (mut fields, key_at) = (Vec::new(), if stamps { STAMP_LEN } else { 0 });
        for field in page.chosen().filter(|field| store.type_of(&field[key_at..]) == wanted) {
            push_field(&mut fields, field);
        }
        page.fields = fields;
    }
    Some(page)
}

/// Merges the stamped pages of several replicas. The result ends where the shortest does, and has the highest counts.
pub(crate) fn merge(keyspace: Keyspace, answers: &[Vec<u8>]) -> Option<Vec<u8>> {
    let pages: Vec<KeyPage> = answers.iter().map(|answer| KeyPage::read(answer)).collect::<Option<_>>()?;
    let mut merged = KeyPage { next: pages.iter().filter_map(|page| page.next).min(), ..KeyPage::default() };
    let mut newest = BTreeMap::new();
    for page in &pages {
        (merged.keys, merged.entries) = (merged.keys.max(page.keys), merged.entries.max(page.entries));
        for field in page.chosen() {
            let (stamp, key) = field.split_first_chunk::<STAMP_LEN>()?;
            let known = newest.entry(key).or_insert(stamp);
            *known = stamp.max(*known);
        }
    }
    for (key, [.., dead]) in newest {
        if *dead == 0 && merged.next.is_none_or(|next| keyspace.locate(key) < next) {
            push_field(&mut merged.fields, key);
        }
    }
    Some(merged.to_bytes())
}

#[cfg(test)]
mod tests {
    use gridkv_engine::backend::Registry;
    use gridkv_engine::store::StoreConfig;

    use super::*;
    use crate::data::flush;
    use crate::recorded::assert_recorded;
    use gridkv_engine::store::ValueType;

    fn key(number: u32) -> Vec<u8> {
        format!("{{a}}{number:03}").into_bytes()
    }

    fn store(keys: impl Iterator<Item = u32>) -> Store {
        let config = StoreConfig { keep_tombstones: true, ..StoreConfig::default() };
        let mut store = Store::new(config.clone(), Registry::default().make("memory", &config.backend()).unwrap());
        for key in keys.map(key) {
            store.set(store.locate(&key), &key, b"v", 0, 1).unwrap();
        }
        store
    }

    /// All keys of the shard, sorted, with each kind of limit at seven keys.
    fn assert_walks_find(expected: &[Vec<u8>], most: usize, mut answer: impl FnMut(&[u8]) -> Vec<u8>) {
        let (choice, all) = (KeyChoice::of(Database::FIRST).to_bytes(), PageLimits::MOST);
        for limits in [PageLimits { keys: 7, ..all }, PageLimits { entries: 7, ..all }, PageLimits { bytes: 70, ..all }]
        {
            let (mut next, mut found) = (Some(KeyHash::MIN), Vec::new());
            while let Some(from) = next {
                let page = KeyPage::read(&answer(&limits.question(from, &choice))).unwrap();
                assert!(page.chosen().count() <= most, "{limits:?}");
                found.extend(page.chosen().map(<[u8]>::to_vec));
                next = page.next;
            }
            found.sort();
            assert_eq!(found, expected, "{limits:?}");
        }
    }

    #[test]
    fn pages_keep_their_limits_and_have_each_live_key_once() {
        let mut store = store(0..900);
        let shard = store.keyspace().shard(store.locate(b"{a}"));
        store.delete(store.locate(&key(0)), &key(0), 2).unwrap();
        store.set(store.locate(&key(1)), &key(1), b"v", 5, 2).unwrap();
        let expected: Vec<_> = (2..900).map(key).collect();
        assert_walks_find(&expected, 7, |question| run_order(&mut store, shard, question, 9).unwrap());
        assert!(run_order(&mut store, shard, &[1; 33], 9).is_err());
    }

    #[test]
    fn of_replicas_that_differ_the_newest_entry_counts() {
        let mut stores = [store(0..200), store((0..50).chain(150..300))];
        let keyspace = stores[0].keyspace();
        let shard = keyspace.shard(keyspace.locate(b"{a}"));
        for key in (0..50).map(key) {
            stores[1].delete(keyspace.locate(&key), &key, 2).unwrap();
        }
        stores[0].set(keyspace.locate(&key(49)), &key(49), b"again", 0, 3).unwrap();
        assert_walks_find(&(49..300).map(key).collect::<Vec<_>>(), 14, |question| {
            merge(keyspace, &stores.each_mut().map(|store| stamped_page(store, shard, question, 9).unwrap())).unwrap()
        });
    }

    #[test]
    fn scans_and_deletions_have_their_recorded_bytes() {
        let choice = KeyChoice {
            slots: vec![1..=2],
            prefix: "p".into(),
            only_type: ValueType::named(b"hash"),
            pattern: Some("*z".into()),
            ..KeyChoice::of(Database::new(3).unwrap())
        };
        let (all, mut store) = (KeyChoice::default(), store(0..1));
        let shard = store.keyspace().shard(store.locate(&key(0)));
        let question = PageLimits::MOST.question(KeyHash::MIN, &all.to_bytes());
        let samples = [
            PageLimits { keys: 4, entries: 5, bytes: 6 }.question(KeyHash(7), &choice.to_bytes()),
            run_order(&mut store, shard, &question, 1).unwrap(),
            stamped_page(&mut store, shard, &question, 1).unwrap(),
            flush::slice_order(&all, KeyHash(8)),
            flush::run_order(&mut store, shard, &flush::slice_order(&all, KeyHash::MIN), 1).unwrap(),
        ];
        assert_recorded("scans-7.txt", &samples, |bytes, to| to.extend(bytes));
    }
}
