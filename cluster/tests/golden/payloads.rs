//! What messages carry as plain bytes: maps, layouts, lent entries and outcomes.

use gridkv_cluster::map::{CatalogLog, CatalogRecord, HIGHEST_VERSION, Map, OLDEST_VERSION};
use gridkv_cluster::spanning::step::{ShardShare, TxnTry};
use gridkv_engine::backend::Registry;
use gridkv_engine::collection::{CollectionKind, Element};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardCount, ShardId};
use gridkv_engine::store::{Growth, RemoteEntry, Store, StoreConfig};
use gridkv_engine::together::layout::{GroupLayout, LearnedRule, RuleMove, RuleNote, RuleSet};

use crate::recorded::{assert_each_variant, assert_recorded};
use crate::samples;

#[test]
fn maps_with_and_without_a_catalog_have_their_recorded_bytes() {
    let catalog = Some(CatalogLog { base: 3, records: vec![CatalogRecord { id: 4, bytes: b"change".into() }] });
    for version in OLDEST_VERSION..=HIGHEST_VERSION {
        let upgraded = Map { version, ..samples::map() };
        let logged = Map { version, catalog: catalog.clone(), ..samples::logged() };
        assert_recorded(&format!("maps-{version}.txt"), &[upgraded, logged], |map, to| {
            *to = map.encode();
            assert_eq!(Map::decode(to).as_ref(), Ok(map));
        });
    }
}

#[test]
fn a_copy_of_the_layout_has_its_recorded_bytes() {
    let rule = LearnedRule { database: Database::new(3).unwrap(), stem: b"jobs:".into() };
    let settled = RuleSet::of_named("db:2 app:*:".parse().unwrap());
    let rules = RuleSet { learned: vec![rule.clone()], ..settled.clone() };
    let mut layout = GroupLayout {
        version: 400,
        epoch: 5,
        keyspace: Keyspace { seed: 6, shards: ShardCount::new(32).unwrap(), by_slots: true },
        settled,
        moves: vec![RuleMove { rules, position: KeyHash(7 << 60) }],
        moved_keys: 8,
        rests_until: 9,
        obstacle: "full".into(),
        notes: vec![RuleNote {
            rule,
            learned_at: 10,
            times: 11,
            per_second: 12,
            hot_key: b"hot".into(),
            barred_until: 13,
        }],
    };
    let copy = RemoteEntry::of_layout(ShardId(14), &layout, true);
    assert_eq!(copy.layout().as_ref(), Some(&layout));
    assert_recorded("layouts-8.txt", &[copy], RemoteEntry::write);

    layout.moves[0].rules.apart = layout.moves[0].rules.learned.clone();
    let copy = RemoteEntry::of_layout(ShardId(14), &layout, true);
    assert_eq!(copy.layout(), Some(layout));
    assert_recorded("layouts-9.txt", &[copy], RemoteEntry::write);
}

#[test]
fn lent_entries_and_their_changes_have_their_recorded_bytes() {
    let [mut owner, mut borrower] = [(); 2].map(|()| {
        let config = StoreConfig::default();
        let backend = Registry::default().make("memory-sharded", &config.backend()).unwrap();
        Store::new(config, backend)
    });
    let add = |store: &mut Store, key: &[u8], member: &[u8]| {
        store.write_collection(key, CollectionKind::Set, Growth::NONE, 1).unwrap().put(Element::plain(member));
    };
    owner.set(owner.locate(b"gone"), b"gone", b"old", 0, 1).unwrap();
    add(&mut owner, b"edited", b"a");
    let lent = ["gone", "edited", "new", "string"].map(|key| owner.lend(key.into(), true, 1).unwrap()).to_vec();
    let changed = borrower.run_on_lent(lent.clone(), 1, |store| {
        store.delete(store.locate(b"gone"), b"gone", 1).unwrap();
        store.set(store.locate(b"string"), b"string", b"value", 99, 1).unwrap();
        add(store, b"edited", b"b");
        add(store, b"new", b"b");
    });
    assert_recorded("lent-entries-8.txt", &[lent, changed].concat(), RemoteEntry::write);
}

#[test]
fn the_shares_of_an_outcome_and_the_special_layouts_of_a_try_keep_their_meaning() {
    use ShardShare::*;
    let outcome = [&[3, 0, 0, 0, 0, 0, 0][..], &[4, 0, 1, 3, 0, 0, 0], b"run", &[5, 0, 2, 0, 0, 0, 0]].concat();
    let shares = [(ShardId(3), Nothing), (ShardId(4), Run(b"run".into())), (ShardId(5), Clear)];
    assert_eq!(ShardShare::read_all(&outcome).unwrap(), shares);
    let staged = ShardShare::read_all(&[6, 0, 3, 8, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0]).unwrap();
    assert_eq!(staged, [(ShardId(6), Staged(7))], "version 11 adds it");
    assert_each_variant!(shares.into_iter().chain(staged), (_, Nothing), (_, Run(_)), (_, Clear), (_, Staged(_)));
    assert_eq!([TxnTry::CHANGES_LAYOUT, TxnTry::ANY_LAYOUT], [u64::MAX, u64::MAX - 1]);
}
