//! Collections in logs, snapshots, cold files and backups, and what the layout says about them.

use super::*;
use crate::collection::tests::{EditDice, edit_at_random};
use crate::collection::{Collection, CollectionKind, CollectionPages, Element};
use crate::journal::{Changes, JournalChange};
use crate::store::Growth;

const KEYS: usize = 400;

fn fill(node: &mut Node, key: &[u8], kind: CollectionKind, numbers: Range<usize>) {
    let mut writer = node.core(key).0.store.write_collection(key, kind, Growth::of(&[key]), NOW).unwrap();
    numbers.for_each(|number| _ = writer.put(Element::plain(format!("{number:100}").as_bytes())));
}

fn collections(node: &mut Node) -> Vec<(Vec<u8>, Collection, Meta)> {
    let keys = node.held().into_keys();
    let frozen = |key: Vec<u8>| {
        let (core, hash) = node.core(&key);
        core.store.entries_mut().raw_collection(hash, &key).map(|(view, meta)| (key.clone(), view.freeze(), meta))
    };
    keys.filter_map(frozen).collect()
}

fn assert_has(node: &mut Node, expected: &[(Vec<u8>, Collection, Meta)]) {
    let found = collections(node);
    assert_eq!(found.len(), expected.len());
    assert!(found.iter().zip(expected).all(|(a, b)| (&a.0, a.1.view(), a.2) == (&b.0, b.1.view(), b.2)));
}

fn back_up(node: &Node, name: &str) -> PathBuf {
    let cuts = || Some(node.cores.iter().map(|core| core.log.borrow().cut()).collect());
    node.cores[0].log.borrow().place().back_up(name, NOW, cuts).unwrap().path
}

#[test]
fn the_layout_has_collections_from_the_first_one_on() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    node.set(b"string", b"value");
    fill(&mut node, b"set", CollectionKind::Set, 0..0);
    node.keep();
    node.cores[0].begin_snapshot();
    node.cores[0].finish_snapshot();
    assert_eq!(facts_in(&dir.0), "");
    fill(&mut node, b"set", CollectionKind::Set, 0..1);
    node.keep();
    assert_eq!(facts_in(&dir.0), "collections");
    node.cores[0].log.borrow().announce_notes();
    node.keep();
    assert_eq!(facts_in(&back_up(&node, "notes")), "notes collections");
}

#[test]
fn collections_that_change_during_snapshots_survive_starts_backups_and_salvage() {
    for dir in [Scratch::new(), Scratch::tiered(1200 << 10)] {
        let (mut node, mut dice) = (Node::open(&dir, 1).unwrap(), EditDice(0));
        let key = |number: usize| {
            (format!("k{number}").into_bytes(), CollectionKind::EVERY[number % CollectionKind::EVERY.len()])
        };
        for (number, (key, kind)) in (0..KEYS).map(key).enumerate() {
            fill(&mut node, &key, kind, 0..if number == 1 { 2500 } else { 40 });
        }
        assert_eq!(node.cores[0].store.entries().cold_bytes() > 0, dir.1 > 0);
        node.keep();
        node.cores[0].begin_snapshot();
        while let Some(step) = node.cores[0].step() {
            if step != SnapshotStep::Wait {
                let (key, kind) = key(2 + dice.below(KEYS));
                fill(&mut node, &key, kind, 40..41);
                fill(&mut node, b"k1", CollectionKind::List, 0..1);
            }
            node.keep();
        }
        for (key, kind) in (0..10).map(key) {
            edit_at_random(
                &mut dice,
                &mut node.cores[0].store.write_collection(&key, kind, Growth::NONE, NOW).unwrap().editor(),
            );
        }
        node.keep();
        let place = node.cores[0].log.borrow().place().clone();
        let snapshot = place.names().unwrap().into_iter().find(|name| name.kind == FileKind::Snapshot).unwrap();
        let mut frames = read::LogFrames::open(&place, &snapshot).unwrap();
        while let Some((_, records)) = frames.next().unwrap() {
            let pages = Changes::new(records).flatten().filter(|it| crate::store::key_of(it) == Some(b"k1"));
            assert!(pages.count() == 0 || records.len() < 70_000, "the long list fills several slices");
        }
        let (backup, expected) = (back_up(&node, "all"), collections(&mut node));
        drop((node, place));

        let (restored, salvaged) = (Scratch::tiered(dir.1), Scratch::tiered(dir.1));
        restore(&backup, &restored.0, None).unwrap();
        assert_eq!(salvage(&dir.0, &salvaged.0, false).unwrap().lost_bytes, 0);
        for (dir, cores) in [(&dir, 1), (&restored, 3), (&salvaged, 2)] {
            assert_eq!(read_entries(&dir.0).unwrap().len(), expected.len() as u64);
            assert_eq!(facts_in(&dir.0), "collections");
            let mut node = Node::open(dir, cores).unwrap();
            assert!(!node.cores[0].store.set_leaderless(true));
            assert_has(&mut node, &expected);
        }
    }
}

#[test]
fn a_start_drops_a_collection_whose_last_page_is_missing() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    fill(&mut node, b"whole", CollectionKind::Set, 0..10);
    let (expected, mut page) = (collections(&mut node), Vec::new());
    CollectionPages::new(expected[0].1.clone(), expected[0].2).next_page(b"part", 300).unwrap().write(&mut page);
    let (core, hash) = node.core(b"part");
    core.store.replay(core.store.keyspace().shard(hash), &page, None).unwrap();
    assert_eq!(core.store.len(), 2);
    node.keep();
    drop(node);
    assert_has(&mut Node::open(&dir, 1).unwrap(), &expected);
}

/// If this fails for a released version, mend the code, never the file.
#[test]
fn collections_have_their_recorded_bytes() {
    use crate::cold::{ColdPlace, ColdShape};
    use crate::collection::CollectionDraft;
    use crate::hlc::{Hlc, Version};
    let (meta, mut written) =
        (Meta { version: Version { hlc: Hlc::at(NOW), node: 3 }, ..Meta::default() }, String::new());
    let bytes_of = |change: JournalChange<'_>| {
        let mut bytes = Vec::new();
        change.write(&mut bytes);
        assert_eq!(Changes::new(&bytes).next(), Some(Ok(change)));
        bytes
    };
    for kind in CollectionKind::ALL {
        let mut draft = CollectionDraft::new(Collection::new(kind, 0));
        draft.begin(kind, meta.version, true, false);
        for (name, deadline) in [(b"a", NOW), (b"b", 0), (b"c", 0)] {
            draft.put(match kind {
                CollectionKind::Hash => Element::pair(name, b"value").until(deadline),
                CollectionKind::Stream => Element::pair(name, b"value"),
                CollectionKind::SortedSet => Element::scored(name, 1.5),
                _ => Element::plain(name),
            });
        }
        match kind {
            CollectionKind::List => draft.insert(1, b"d"),
            CollectionKind::SortedSet => draft.cut(1..2),
            _ => assert!(draft.remove(b"b")),
        }
        let (len, place) = (ColdShape { len: 100, kind: Some(kind) }.to_word(), ColdPlace::new(1, 64, 8));
        for (what, bytes) in [
            ("edits", draft.change().unwrap().to_vec()),
            ("page", bytes_of(CollectionPages::new(draft.view().freeze(), meta).next_page(b"k", 1).unwrap())),
            ("cold", bytes_of(JournalChange::Cold { key: b"k", len, meta, place })),
            ("packed", draft.view().leaf().unwrap().parts().concat()),
        ] {
            let hex = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
            written += &format!("{} {what} {hex}\n", kind.name());
        }
    }
    assert!(written == include_str!("collections.txt"), "this program writes\n{written}");
}

/// The same rule holds for this file. It has the log's records of three commands: puts, splices, and a further layer.
#[test]
fn a_filter_and_its_splices_have_their_recorded_bytes_and_are_read_from_them() {
    use crate::command::testing::Console;
    let (mut console, mut written) = (Console::new(), String::new());
    let shard = console.store.keyspace().shard(console.store.locate(b"f"));
    console.store.set_role(shard, crate::store::ShardRole::Open);
    ["BF.INSERT f CAPACITY 2 ITEMS a", "BF.ADD f b", "BF.ADD f c"].iter().for_each(|line| _ = console.run(line));
    for change in Changes::new(console.store.recorder().untaken_changes(shard)) {
        let mut bytes = Vec::new();
        change.unwrap().write(&mut bytes);
        written += &(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat() + "\n");
    }
    let recorded = include_str!("filter.txt");
    assert!(written == recorded, "this program writes\n{written}");

    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    for line in recorded.lines() {
        let bytes =
            Vec::from_iter((0..line.len()).step_by(2).map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap()));
        let (core, hash) = node.core(b"f");
        core.store.replay(core.store.keyspace().shard(hash), &bytes, None).unwrap();
    }
    node.keep();
    drop(node);
    assert_eq!(facts_in(&dir.0), "collections");
    let hash = console.store.locate(b"f");
    let (filter, meta) = console.store.entries_mut().raw_collection(hash, b"f").unwrap();
    assert_has(&mut Node::open(&dir, 1).unwrap(), &[(b"f".to_vec(), filter.freeze(), meta)]);
}
