//! A primary under random writes, beside its replica and the store that its snapshot and log give.

use super::*;
use crate::backend::{Registry, TIERED_BACKEND};
use crate::cold::testing::HeldValues;
use crate::collection::tests::{EditDice, edit_at_random};
use crate::hlc::Hlc;
use crate::journal::Changes;
use crate::store::{ShardRole, StoreConfig};

const KEYS: [&[u8]; 3] = [b"{t}a", b"{t}b", b"{t}c"];

fn store() -> Store {
    let config = StoreConfig::default();
    let mut store = Store::new(config.clone(), Registry::default().make(TIERED_BACKEND, &config.backend()).unwrap());
    store.entries_mut().keep_cold_in(Box::<HeldValues>::default());
    store
}

fn write_at_random(dice: &mut EditDice, store: &mut Store, now: Millis) {
    let first = dice.below(3);
    let [(hash, key), other] = [first, first + 1].map(|at| (store.locate(KEYS[at % 3]), KEYS[at % 3]));
    let kind = store.kind_of(hash, key, now).unwrap_or(CollectionKind::EVERY[dice.below(CollectionKind::EVERY.len())]);
    let result = match dice.below(30) {
        0 | 1 => store.delete(hash, key, now).map(drop),
        2 => store.set(hash, key, b"a string", now + 3, now).map(drop),
        3 => store.set_expiry(hash, key, now + 5, now).map(drop),
        4 => store.rename((hash, key), other, now).map(drop),
        5 => store.edit(hash, key, 0..1, now, &mut |bytes| bytes.fill(1)).map(drop),
        6..10 => {
            let mut draft = store.draft_of(key, kind, now).ok().flatten().unwrap_or_else(|| store.new_draft(key, kind));
            edit_at_random(dice, &mut draft.editor());
            store.install(key, draft, 0, now)
        }
        10..14 => {
            store.write_collection(key, kind, Growth::NONE, now).map(|mut it| edit_at_random(dice, &mut it.editor()))
        }
        _ => store.open_collection(key, kind, Growth::NONE, now).map(|mut it| edit_at_random(dice, &mut it.editor())),
    };
    assert!(result.err().is_none_or(|error| error.to_string().starts_with("WRONGTYPE")));
}

fn assert_equal(a: &mut Store, b: &mut Store) {
    for key in KEYS {
        let hash = a.locate(key);
        assert_eq!(a.entries_mut().raw(hash, key), b.entries_mut().raw(hash, key));
        assert!(a.entries_mut().raw_collection(hash, key) == b.entries_mut().raw_collection(hash, key));
    }
}

#[test]
fn replicas_undo_and_a_snapshot_within_the_log_agree_with_the_primary() {
    let (mut dice, mut primary, mut replica) = (EditDice(0), store(), store());
    let shard = primary.entries.shard_of(primary.locate(KEYS[0]));
    primary.set_role(shard, ShardRole::Open);
    primary.entries_mut().journal().unwrap().keep_with(|_| panic!("a round is short"));
    for round in 0..100 {
        let (mut restored, snapshot_at) = (store(), dice.below(6));
        for (step, index) in (round * 6 + 1..).take(6).enumerate() {
            (0..3).for_each(|_| write_at_random(&mut dice, &mut primary, 1000 + index));
            if step == snapshot_at {
                primary
                    .entries_mut()
                    .changes(shard, KeyHash(0), usize::MAX, &mut |change| restored.restore(change).unwrap());
            }
            if dice.below(3) == 0 {
                primary.roll_back(shard, index - 1).unwrap();
            }
            replica.replay(shard, primary.recorder().untaken_changes(shard), None).unwrap();
            primary.seal_changes(shard, index);
            primary.commit(shard, index);
            assert_equal(&mut primary, &mut replica);
        }
        primary
            .entries_mut()
            .journal()
            .unwrap()
            .take(|log| Changes::new(log).for_each(|it| restored.restore(it.unwrap()).unwrap()));
        restored.restored(Hlc(0));
        assert_equal(&mut primary, &mut restored);
    }
    for mut store in [primary, replica] {
        store.invariants();
        while store.drop_shard(shard, 100).unwrap() {}
        assert_eq!(store.memory_bytes(), self::store().memory_bytes());
    }
}

/// What a full sync in short pages brings.
fn synced_from(primary: &mut Store, shard: ShardId) -> Store {
    let (mut synced, mut from) = (store(), Some(KeyHash::MIN));
    while let Some(at) = from {
        let mut page = primary.committed_page(shard, (at, None), (2000, 2, 0), &mut |_, _| false).unwrap();
        from = if page.pending.is_empty() { page.next } else { page.next.and_then(KeyHash::next) };
        while !page.pending.is_empty() {
            page.pending.next_page(primary, 2000, &mut |it| it.write(&mut page.changes));
        }
        synced.replay(shard, &page.changes, None).unwrap();
    }
    synced
}

#[test]
fn pages_undo_and_rehearsals_give_the_committed_collections_also_from_disk() {
    let (mut dice, mut primary, mut replica) = (EditDice(0), store(), store());
    let (shard, mut cooled, mut slices) = (primary.entries.shard_of(primary.locate(KEYS[0])), 0, 0);
    primary.set_role(shard, ShardRole::Open);
    let mut cool = |store: &mut Store, key| {
        cooled += usize::from(store.tiers.cool(&mut store.entries, store.config.keyspace.locate(key), key))
    };
    for index in 1..200 {
        for _ in 0..3 {
            cool(&mut primary, KEYS[dice.below(3)]);
            write_at_random(&mut dice, &mut primary, 1000 + index);
            cool(&mut primary, KEYS[dice.below(3)]);
        }
        assert_equal(&mut synced_from(&mut primary, shard), &mut replica);
        if dice.below(3) == 0 {
            primary.roll_back(shard, index - 1).unwrap();
        }
        cool(&mut replica, KEYS[dice.below(3)]);
        let mut rehearsal = ChangeRehearsal::default();
        while !replica.rehearse(&mut rehearsal, primary.recorder().untaken_changes(shard), 500) {
            slices += 1;
        }
        replica.offer_rehearsal(rehearsal);
        replica.replay(shard, primary.recorder().untaken_changes(shard), None).unwrap();
        assert!(replica.collections.rehearsed.is_empty());
        primary.seal_changes(shard, index);
        primary.commit(shard, index);
        assert_equal(&mut primary, &mut replica);
    }
    assert!(cooled > 100 && slices > 100, "{cooled}, {slices}");
}

#[test]
fn a_cold_collection_keeps_its_kind_and_a_hash_with_deadlines_stays_in_memory() {
    let (mut store, key, kind) = (store(), KEYS[0], CollectionKind::Hash);
    let (hash, field) = (store.locate(key), crate::collection::Element::pair(b"field", &[7; 100]));
    store.write_collection(key, kind, Growth::NONE, 1).unwrap().put(field);
    assert!(
        store.tiers.cool(&mut store.entries, hash, key)
            && store.kind_of(hash, key, 1) == Some(kind)
            && store.entries().is_cold(hash, key)
    );
    assert!(store.frozen_collection(hash, key).is_some() && store.entries().is_cold(hash, key));
    assert!(!store.set_leaderless(true));
    assert!(
        store.value(hash, key, 1).unwrap_err() == StoreError::WrongType
            && store.tiers.cool(&mut store.entries, hash, key)
    );
    assert_eq!(store.collection(key, kind, 1).unwrap().unwrap().get(b"field"), Some(field));
    store.write_collection(key, kind, Growth::NONE, 1).unwrap().put(field.until(9));
    assert!(!store.tiers.cool(&mut store.entries, hash, key) && store.entries().cold_bytes() == 0);
    assert!(store.delete(hash, key, 1).unwrap() && store.set_leaderless(true));
    assert_eq!(store.allows_collections(), Err(StoreError::ClusterHasOnlyStrings));
}
