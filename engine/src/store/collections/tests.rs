//! A primary under random writes, beside its replica and the store that its snapshot and log give.

use super::*;
use crate::backend::{FILE_BACKEND, Registry};
use crate::collection::tests::{EditDice, edit_at_random};
use crate::hlc::Hlc;
use crate::journal::Changes;
use crate::store::{ShardRole, StoreConfig};

const KEYS: [&[u8]; 3] = [b"{t}a", b"{t}b", b"{t}c"];

fn store() -> Store {
    let config = StoreConfig::default();
    Store::new(config.clone(), Registry::default().make(FILE_BACKEND, &config.backend()).unwrap())
}

fn write_at_random(dice: &mut EditDice, store: &mut Store, now: Millis) {
    let first = dice.below(3);
    let [(hash, key), other] = [first, first + 1].map(|at| (store.locate(KEYS[at % 3]), KEYS[at % 3]));
    let kind = store.kind_of(hash, key, now).unwrap_or(CollectionKind::ALL[dice.below(5)]);
    let result = match dice.below(30) {
        0 | 1 => store.delete(hash, key, now).map(drop),
        2 => store.set(hash, key, b"a string", now + 3, now).map(drop),
        3 => store.set_expiry(hash, key, now + 5, now).map(drop),
        4 => store.rename((hash, key), other, now).map(drop),
        5 => store.edit(hash, key, 0..1, now, &mut |bytes| bytes.fill(1)).map(drop),
        6..10 => {
            let mut draft = store.draft_of(key, kind, now).ok().flatten().unwrap_or_else(|| store.new_draft(key, kind));
            edit_at_random(dice, &mut draft);
            store.install(key, draft, 0, now)
        }
        _ => store.write_collection(key, kind, Growth::NONE, now).map(|mut writer| edit_at_random(dice, &mut writer)),
    };
    assert!(result.err().is_none_or(|error| error.to_string().starts_with("WRONGTYPE")));
}

fn assert_equal(a: &mut Store, b: &mut Store) {
    for key in KEYS {
        let hash = a.locate(key);
        assert_eq!(a.raw(hash, key), b.raw(hash, key));
        assert!(a.raw_collection(hash, key) == b.raw_collection(hash, key));
    }
}

#[test]
fn replicas_undo_and_a_snapshot_within_the_log_agree_with_the_primary() {
    let (mut dice, mut primary, mut replica) = (EditDice(0), store(), store());
    let shard = primary.shard_of(primary.locate(KEYS[0]));
    primary.set_role(shard, ShardRole::Open);
    primary.journal().unwrap().keep_with(|_| panic!("a round is short"));
    for round in 0..100 {
        let (mut restored, snapshot_at) = (store(), dice.below(6));
        for (step, index) in (round * 6 + 1..).take(6).enumerate() {
            (0..3).for_each(|_| write_at_random(&mut dice, &mut primary, 1000 + index));
            if step == snapshot_at {
                primary.changes(shard, KeyHash(0), usize::MAX, &mut |change| restored.restore(change).unwrap());
            }
            if dice.below(3) == 0 {
                primary.roll_back(shard, index - 1).unwrap();
            }
            replica.replay(shard, primary.untaken_changes(shard), None).unwrap();
            primary.seal_changes(shard, index);
            primary.commit(shard, index);
            assert_equal(&mut primary, &mut replica);
        }
        primary.journal().unwrap().take(|log| Changes::new(log).for_each(|it| restored.restore(it.unwrap()).unwrap()));
        restored.restored(Hlc(0));
        assert_equal(&mut primary, &mut restored);
    }
    for mut store in [primary, replica] {
        store.invariants();
        while store.drop_shard(shard, 100).unwrap() {}
        assert_eq!(store.memory_bytes(), self::store().memory_bytes());
    }
}
