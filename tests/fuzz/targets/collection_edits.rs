//! Edits of collections, as a primary or a file may send them: they are applied or refused, and leave a whole
//! collection.
//!
//! The input is a kind, a number of elements to begin with, and changes: each a length and so many bytes of edits. A
//! replica that rehearses them in slices, and a store that reads the pages of the result, have the same elements.
#![no_main]

use gridkv_engine::backend::{FILE_BACKEND, Registry};
use gridkv_engine::collection::{CollectionEdit, CollectionKind, Element};
use gridkv_engine::hash::{KeyHash, Keyspace, ShardCount};
use gridkv_engine::hlc::{Hlc, Version};
use gridkv_engine::journal::JournalChange;
use gridkv_engine::record::Meta;
use gridkv_engine::store::{ChangeRehearsal, PendingCollections, Store, StoreConfig};
use libfuzzer_sys::fuzz_target;

const KEY: &[u8] = b"k";

fn new_store() -> Store {
    let keyspace = Keyspace { seed: 7, shards: ShardCount::MIN, by_slots: true };
    let config = StoreConfig { keyspace, owned: 0..ShardCount::MIN.get(), ..StoreConfig::default() };
    let backend = Registry::default().make(FILE_BACKEND, &config.backend()).expect("it is registered");
    Store::new(config, backend)
}

fuzz_target!(|input: &[u8]| {
    let Some((&[kind, elements], mut input)) = input.split_first_chunk() else { return };
    let (kind, mut first) = (CollectionKind::ALL[usize::from(kind) % 5], Vec::new());
    (0..elements).for_each(|name| CollectionEdit::Put(Element::plain(&[name; 60])).write(kind, &mut first));
    let further = std::iter::from_fn(|| input.split_off_first().and_then(|len| input.split_off(..usize::from(*len))));

    let [mut store, mut rehearsing, mut copy] = [(); 3].map(|()| new_store());
    let hash = store.locate(KEY);
    let shard = store.keyspace().shard(hash);
    for (edits, time) in [&first[..]].into_iter().chain(further).zip(1..) {
        let base = store.version(hash, KEY, 0).map_or(0, |version| version.hlc.0);
        let (bytes, mut record) = ([&[kind as u8][..], &base.to_le_bytes(), &[0, 0], edits].concat(), Vec::new());
        let meta = Meta { version: Version { hlc: Hlc(time), node: 0 }, ..Meta::default() };
        JournalChange::Edits { key: KEY, bytes: &bytes, meta }.write(&mut record);
        let mut rehearsal = ChangeRehearsal::default();
        while !rehearsing.rehearse(&mut rehearsal, &record, 5) {}
        rehearsing.offer_rehearsal(rehearsal);
        assert_eq!(store.replay(shard, &record, None), rehearsing.replay(shard, &record, None));
    }
    let mut pending = PendingCollections::default();
    let mut restore = |page: JournalChange<'_>| copy.restore(page).expect("we wrote it");
    store.changes_in_slices((shard, KeyHash::MIN), (1, 100), &mut pending, &mut restore);
    while !pending.is_empty() {
        pending.next_page(&mut store, 1000, &mut restore);
    }
    copy.restored(Hlc::ZERO);
    store.invariants();
    let found = store.entries_mut().raw_collection(hash, KEY).inspect(|(view, _)| view.invariants());
    assert!(
        found == rehearsing.entries_mut().raw_collection(hash, KEY)
            && found == copy.entries_mut().raw_collection(hash, KEY)
    );
});
