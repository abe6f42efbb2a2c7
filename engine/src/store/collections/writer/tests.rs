//! Edits in a record, beside the same edits of a copy.

use std::panic::{self, AssertUnwindSafe};

use super::*;
use crate::backend::{Registry, TIERED_BACKEND};
use crate::collection::Element;
use crate::collection::tests::EditDice;
use crate::hash::ShardId;
use crate::store::{ShardRole, StoreConfig};

const KEY: &[u8] = b"k";

/// A primary with a journal, and the shard of [`KEY`].
fn primary() -> (Store, ShardId) {
    let config = StoreConfig::default();
    let mut store = Store::new(config.clone(), Registry::default().make(TIERED_BACKEND, &config.backend()).unwrap());
    let shard = store.entries.shard_of(store.locate(KEY));
    store.set_role(shard, ShardRole::Open);
    store.entries_mut().journal().unwrap().keep_with(|_| panic!("a round is short"));
    (store, shard)
}

/// A few edits, of which most change the length by little or nothing.
fn edit(dice: &mut EditDice, editor: &mut CollectionEditor<'_>, grows: bool) {
    for _ in 0..dice.below(4) {
        let (kind, len) = (editor.view().kind(), editor.view().len());
        let rank = [0, len, dice.below(len + 1)][dice.below(3)];
        let width = match dice.below(400) {
            0 => 17_000,
            1 | 2 => 300,
            _ => 20 + dice.below(3),
        };
        let (name, value) =
            (dice.below(200).to_string().into_bytes(), format!("{:width$}", dice.below(3)).into_bytes());
        let known = editor.view().at(rank).map(|it| it.name.to_vec()).filter(|_| (dice.below(5) == 0) == grows);
        match (kind, known) {
            (_, Some(_)) if kind.is_ordered() => editor.cut(rank..len.min(rank + 1 + dice.below(3))),
            (_, Some(name)) => assert!(editor.remove(&name)),
            _ if !grows && dice.below(2) == 0 => {}
            _ if kind.has_splices() => _ = editor.revise(&name[..1], &value),
            (CollectionKind::List, _) => editor.insert(rank, &value),
            (CollectionKind::Set, _) => _ = editor.put(Element::plain(if width == 300 { &value } else { &name })),
            (CollectionKind::SortedSet, _) => _ = editor.put(Element::scored(&name, dice.below(50) as f64)),
            (CollectionKind::Hash, _) if width == 22 && dice.below(9) == 0 => {
                editor.put(Element::pair(&name, &value).until(1 << 40));
            }
            _ => _ = editor.put(Element::pair(&name, &value)),
        }
    }
}

/// All that others can learn of the key: its record, its books, and what was logged since the last call.
fn traces(store: &mut Store, shard: ShardId) -> impl PartialEq + use<> {
    let (hash, mut journal) = (store.locate(KEY), Vec::new());
    store.entries_mut().journal().unwrap().take(|log| journal.extend_from_slice(log));
    store.invariants();
    let tables = store.entries.tables();
    let record = tables.record(hash, KEY).map(|record| (record.meta(), record.packed().to_vec(), record.footprint()));
    let tier = tables.tier_size();
    let books = (store.entries.digest(shard), store.entries.has_expiring(shard), store.entries.all_tree_bytes(), tier);
    (record, books, journal, store.recorder().untaken_changes(shard).to_vec())
}

#[test]
fn edits_in_a_record_leave_the_same_bytes_logs_and_undo_as_those_of_a_copy() {
    for kind in CollectionKind::ALL.into_iter().chain([CollectionKind::Bloom]) {
        let ([(mut direct, shard), (mut copying, _)], mut stayed) = ([primary(), primary()], 0);
        let mut dice = EditDice((kind as u64) << 32);
        for index in 1..=1500 {
            let (now, grows, seed) = (1000 + index, index % 500 < 250, dice.below(1 << 40) as u64);
            let mut open = direct.open_collection(KEY, kind, Growth::NONE, now).unwrap();
            edit(&mut EditDice(seed), &mut open.editor(), grows);
            let LentDraft { draft, site } = open.lent.as_ref().unwrap();
            stayed += usize::from(draft.is_changed() && matches!(site, EditSite::InRecord { is_left: false, .. }));
            drop(open);
            edit(
                &mut EditDice(seed),
                &mut copying.write_collection(KEY, kind, Growth::NONE, now).unwrap().editor(),
                grows,
            );

            let event = dice.below(60);
            for store in [&mut direct, &mut copying] {
                let hash = store.locate(KEY);
                match event {
                    0 => _ = store.set_expiry(hash, KEY, index % 2 * (1 << 40), now).unwrap(),
                    1..8 => store.roll_back(shard, index - 1).unwrap(),
                    _ if store.entries.large_len(hash, KEY) > 0 && event > 54 => {
                        _ = store.delete(hash, KEY, now).unwrap()
                    }
                    _ => {}
                }
            }
            assert!(traces(&mut direct, shard) == traces(&mut copying, shard), "{kind:?}, step {index}");
            for store in [&mut direct, &mut copying] {
                store.seal_changes(shard, index);
                store.commit(shard, index);
            }
        }
        assert!(stayed > 50, "{kind:?}: {stayed}");
    }
}

#[test]
fn edits_before_a_panic_are_stored_and_can_be_undone() {
    let (field, changed) = (Element::pair(b"field", b"old"), Element::pair(b"field", b"new"));
    for others in [0, 600] {
        let ((mut store, shard), kind) = (primary(), CollectionKind::Hash);
        let mut open = store.open_collection(KEY, kind, Growth::NONE, 1).unwrap();
        (0..others).for_each(|name: u32| _ = open.editor().put(Element::plain(&name.to_le_bytes())));
        open.editor().put(field);
        drop(open);
        store.seal_changes(shard, 1);
        store.commit(shard, 1);
        let version = store.version(store.locate(KEY), KEY, 2);

        let failing = AssertUnwindSafe(|| {
            let mut open = store.open_collection(KEY, kind, Growth::NONE, 2).unwrap();
            open.editor().put(changed);
            open.editor().insert(0, b"only a list takes this");
        });
        assert!(panic::catch_unwind(failing).is_err());
        store.invariants();
        assert!(store.version(store.locate(KEY), KEY, 2) > version);
        assert_eq!(store.collection(KEY, kind, 2).unwrap().unwrap().get(b"field"), Some(changed));
        store.roll_back(shard, 1).unwrap();
        assert_eq!(store.version(store.locate(KEY), KEY, 2), version);
        assert_eq!(store.collection(KEY, kind, 2).unwrap().unwrap().get(b"field"), Some(field));
    }
}

#[test]
fn a_tree_that_is_cut_and_filled_again_gives_up_its_place() {
    let ((mut store, _), kind) = (primary(), CollectionKind::List);
    let mut open = store.open_collection(KEY, kind, Growth::NONE, 1).unwrap();
    (0..300).for_each(|rank| open.editor().insert(rank, b"item"));
    drop(open);
    assert!(store.entries.has_large_collections());
    let mut open = store.open_collection(KEY, kind, Growth::NONE, 1).unwrap();
    open.editor().cut(0..300);
    open.editor().insert(0, b"only");
    drop(open);
    assert!(!store.entries.has_large_collections());
    let list = store.collection(KEY, kind, 1).unwrap().unwrap();
    assert!(list.is_packed() && list.iter().eq([Element::plain(b"only")]));
}
