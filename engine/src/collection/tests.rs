//! Random edits beside a plain vector, while collections grow into deep trees and shrink to nothing.

use super::*;
use crate::hlc::Version;
use crate::record::Meta;

pub(crate) struct EditDice(pub(crate) u64);

impl EditDice {
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes()) as usize % end
    }
}

/// Name, value, and score or deadline.
type ModelElement = (Vec<u8>, Vec<u8>, i64);

fn element(kind: CollectionKind, (name, value, number): &ModelElement) -> Element<'_> {
    match kind {
        CollectionKind::Hash => Element::pair(name, value).until((*number).max(0) as u64),
        _ if kind.shape() == ElementShape::SortedFields => Element::pair(name, value),
        CollectionKind::SortedSet => Element::scored(name, *number as f64),
        _ => Element::plain(name),
    }
}

fn any_element(dice: &mut EditDice) -> ModelElement {
    let number = dice.below(3000);
    let len = if number.is_multiple_of(200) { 20_000 } else { [0, 12, 40, 254, 300][number % 5] };
    (format!("{number:len$}").into_bytes(), vec![b'v'; dice.below(40)], dice.below(60) as i64 - 30)
}

/// A range within a value of this length, and its new bytes. Half of them are as many.
fn any_splice(dice: &mut EditDice, len: usize) -> (Range<usize>, Vec<u8>) {
    let from = dice.below(len + 1);
    let removed = dice.below(len - from + 1);
    let added = if dice.below(200) == 0 { 20_000 } else { [removed, removed, 0, dice.below(300)][dice.below(4)] };
    (from..from + removed, vec![b'u' + dice.below(3) as u8; added])
}

/// One random edit, of both.
fn edit(dice: &mut EditDice, draft: &mut CollectionDraft, model: &mut Vec<ModelElement>, grows: bool) {
    let (kind, len) = (draft.view().kind(), model.len());
    let rank = [0, len, dice.below(len + 1)][dice.below(3)];
    if kind.has_splices() && rank < len && dice.below(3) > 0 {
        let (name, value, _) = &mut model[rank];
        let (range, bytes) = any_splice(dice, value.len());
        assert!(!draft.splice(name, range.start..value.len() + 1, &bytes) && !draft.splice(b"none", 0..0, &bytes));
        let is_allowed = editor::may_splice(value.len(), range.len(), bytes.len());
        value.splice(range.clone(), bytes.iter().copied());
        return if dice.below(2) == 0 && is_allowed {
            assert!(draft.splice(name, range, &bytes))
        } else {
            _ = draft.revise(name, value)
        };
    }
    if len == 0 || (dice.below(8) > 0) == grows {
        let new = any_element(dice);
        if kind == CollectionKind::List {
            draft.insert(rank, &new.0);
            return model.insert(rank, new);
        }
        let expected = match model.iter().position(|old| old.0 == new.0).map(|at| model.remove(at)) {
            Some(old) if element(kind, &old) == element(kind, &new) => PutOutcome::Same,
            Some(_) => PutOutcome::Replaced,
            None => PutOutcome::Added,
        };
        assert_eq!(draft.put(element(kind, &new)), expected);
        let score = |it: &ModelElement| if kind == CollectionKind::SortedSet { it.2 } else { 0 };
        return model.insert(model.partition_point(|old| (score(old), &old.0) < (score(&new), &new.0)), new);
    }
    let rank = rank.min(len - 1);
    if kind == CollectionKind::List || kind.is_ordered() && dice.below(2) == 0 {
        let most = if !grows && dice.below(30) == 0 { 300 } else { 3 };
        let ranks = rank..len.min(rank + dice.below(most));
        draft.cut(ranks.clone());
        model.drain(ranks);
    } else {
        let (name, ..) = model.remove(rank);
        assert!(draft.remove(&name) && !draft.remove(&name));
    }
}

/// Random edits of a collection whose contents nobody models.
pub(crate) fn edit_at_random(dice: &mut EditDice, draft: &mut CollectionEditor<'_>) {
    let most = [3, 3, 120][dice.below(3)];
    for _ in 0..dice.below(most) {
        let (kind, len) = (draft.view().kind(), draft.view().len());
        let rank = dice.below(len + 1);
        let known = draft.view().at(rank).filter(|_| kind.has_splices()).map(|it| (it.name.to_vec(), it.value.len()));
        if let Some((name, len)) = known {
            let (range, bytes) = any_splice(dice, len);
            let is_allowed = editor::may_splice(len, range.len(), bytes.len());
            assert_eq!(draft.splice(&name, range, &bytes), is_allowed);
        }
        match draft.view().at(rank).map(|it| it.name.to_vec()).filter(|_| dice.below(most) < 2) {
            Some(_) if kind.is_ordered() => draft.cut(rank..rank + 1 + dice.below(len - rank)),
            Some(name) => assert!(draft.remove(&name)),
            None => _ = draft.put(element(kind, &any_element(dice))),
        }
    }
}

fn compare(view: CollectionView<'_>, model: &[ModelElement], dice: &mut EditDice) {
    view.invariants();
    let (kind, mut found) = (view.kind(), view.iter().collect::<Vec<_>>());
    let (from, to) = (dice.below(model.len() + 1), model.len());
    assert!(view.range(from..to + 5).rev().eq(found[from..].iter().rev().copied()));
    assert_eq!(view.at(from), found.get(from).copied());
    if let (CollectionKind::SortedSet | CollectionKind::Stream, Some(element)) = (kind, view.at(from)) {
        assert_eq!(view.rank_of(element), from);
    }
    if kind == CollectionKind::SortedSet {
        assert_eq!(view.count_below(-0.0, true), model.iter().filter(|it| it.2 <= 0).count());
    }
    if kind == CollectionKind::Hash {
        let mut expired = 0;
        view.expired(2, &mut |_| (expired += 1, true).1);
        assert_eq!(expired, model.iter().filter(|it| (1..=2).contains(&it.2)).count());
    }
    if !kind.is_ordered() {
        found.sort_by_key(|element| element.name);
    }
    assert!(found.into_iter().eq(model.iter().map(|it| element(kind, it))), "{kind:?}");
}

fn applied(collection: Collection, change: &[u8]) -> Collection {
    let mut draft = CollectionDraft::new(collection);
    draft.apply(&change[change::CHANGE_HEAD..]).unwrap();
    draft.into_collection()
}

#[test]
fn a_revision_notes_the_smallest_splice_or_a_put_and_a_stream_takes_neither() {
    let (kind, long) = (CollectionKind::Bloom, "x".repeat(100));
    let (before, after) = (format!("{long}ab{long}"), format!("{long}c{long}"));
    for (old, new, edit) in [
        (&before[..], &after[..], Some(CollectionEdit::Splice(b"n", 100, 2, b"c"))),
        (&long, &long[1..], Some(CollectionEdit::Splice(b"n", 99, 1, b""))),
        ("abc", "abd", Some(CollectionEdit::Put(Element::pair(b"n", b"abd")))),
        (&long, &long, None),
    ] {
        let mut draft = CollectionDraft::new(Collection::new(kind, 1));
        draft.revise(b"n", old.as_bytes());
        draft.begin(kind, Version::ZERO, true, false);
        assert_eq!(draft.revise(b"n", new.as_bytes()) == PutOutcome::Same, edit.is_none());
        let edits = &draft.change().unwrap()[change::CHANGE_HEAD..];
        assert!(CollectionEdit::all(kind, edits).eq(edit), "{new}");
        assert_eq!(CollectionEdit::all(CollectionKind::Stream, edits).count(), usize::from(old == "abc"));
    }
}

#[test]
fn no_splice_changes_the_length_of_a_long_value() {
    let (kind, mut value) = (CollectionKind::Json, vec![0; editor::LONGEST_RESIZED]);
    let mut draft = CollectionDraft::new(Collection::new(kind, 1));
    draft.revise(b"n", &value);
    assert!(!draft.splice(b"n", 0..0, b"x"));
    draft.begin(kind, Version::ZERO, true, false);
    value.push(0);
    draft.revise(b"n", &value);
    assert!(!draft.splice(b"n", 0..1, b"") && draft.splice(b"n", 0..1, b"x"));
    let edits = [CollectionEdit::Put(Element::pair(b"n", &value)), CollectionEdit::Splice(b"n", 0, 1, b"x")];
    assert!(CollectionEdit::all(kind, &draft.change().unwrap()[change::CHANGE_HEAD..]).eq(edits));
}

#[test]
fn a_collection_its_replica_and_its_undo_follow_the_model() {
    for kind in CollectionKind::ALL.into_iter().chain([CollectionKind::Bloom]) {
        let (mut dice, mut model) = (EditDice((kind as u64) << 32), Vec::new());
        let (mut draft, mut replica) = (CollectionDraft::new(Collection::new(kind, 1)), Collection::new(kind, 2));
        for round in 0..130 {
            let before = draft.view().freeze();
            draft.begin(kind, Version::ZERO, true, true);
            (0..dice.below(round.min(50) * 3 + 2))
                .for_each(|_| edit(&mut dice, &mut draft, &mut model, round % 110 < 55));
            compare(draft.view(), &model, &mut dice);
            replica = applied(replica, draft.change().unwrap());
            assert!(replica.view() == draft.view());
            let (inverse, frozen) = draft.invert(Version::ZERO);
            assert!(applied(frozen.unwrap_or_else(|| replica.clone()), inverse).view() == before.view());
            draft.end();
        }
    }
}

/// Each item has its number, so the ends tell what is between them.
#[test]
fn a_queue_in_either_direction_keeps_its_order_its_views_and_little_room() {
    for pushes_first in [false, true] {
        let (mut dice, mut queue) = (EditDice(1), CollectionDraft::new(Collection::new(CollectionKind::List, 1)));
        let (mut numbers, mut frozen) = (0..0, (queue.view().freeze(), 0..0));
        let item = |number: usize| format!("{number:0$}", if number % 701 == 700 { 17_000 } else { 40 }).into_bytes();
        let assert_has = |view: CollectionView<'_>, numbers: Range<usize>| {
            view.invariants();
            let mut items = Vec::from_iter(view.iter().map(|it| it.name));
            if pushes_first {
                items.reverse();
            }
            assert!(items.into_iter().eq(numbers.map(item)));
        };
        for step in 0..8000 {
            if numbers.is_empty() || dice.below(10) < if step < 4000 { 9 } else { 3 } {
                queue.insert(if pushes_first { 0 } else { numbers.len() }, &item(numbers.end));
                numbers.end += 1;
            } else {
                let count = numbers.len().min(1 + dice.below(3));
                queue.cut(if pushes_first { numbers.len() - count..numbers.len() } else { 0..count });
                numbers.start += count;
            }
            if step % 400 == 399 {
                assert_has(frozen.0.view(), frozen.1);
                assert_has(queue.view(), numbers.clone());
                let bytes: usize = numbers.clone().map(|number| item(number).len()).sum();
                assert!(queue.view().memory_bytes() < bytes * 5 / 4 + 3000, "step {step}");
                frozen = (queue.view().freeze(), numbers.clone());
            }
        }
    }
}

/// A leaf at an end that was never split would make each change copy all of it for a frozen view.
#[test]
fn a_change_at_an_end_leaves_a_frozen_view_one_leaf() {
    for (kind, at_first) in
        [(CollectionKind::List, true), (CollectionKind::List, false), (CollectionKind::Stream, false)]
    {
        let mut draft = CollectionDraft::new(Collection::new(kind, 1));
        let mut add = |number: usize| {
            let name = format!("{number:020}").into_bytes();
            if at_first {
                draft.insert(0, &name)
            } else {
                _ = draft.put(Element::plain(&name))
            }
            (number >= 3000).then(|| draft.view().freeze())
        };
        let views = Vec::from_iter((0..3002).filter_map(&mut add));
        let [before, after] = [0, 1].map(|at| views[at].view().mark());
        assert!((1..4300).contains(&before.unwrap().bytes_apart_from(after)), "{kind:?}");
        assert_eq!((views[0].view().len(), views[1].view().len()), (3001, 3002));
    }
}

fn filled(kind: CollectionKind, len: usize) -> CollectionDraft {
    let mut draft = CollectionDraft::new(Collection::new(kind, 7));
    for n in 0..len {
        draft.put(element(
            kind,
            &(format!("member:{n:09}").into_bytes(), vec![b'v'; 16], -((n * 7919 % 10_007) as i64)),
        ));
    }
    draft
}

#[test]
fn a_walk_shows_each_element_that_stays_once_while_others_come_and_go() {
    let (mut draft, mut seen, mut cursor) = (filled(CollectionKind::Set, 3000), Vec::new(), 0);
    for step in 0.. {
        cursor =
            draft.view().scan(cursor, 10, &mut |it| seen.extend(it.name.starts_with(b"m").then(|| it.name.to_vec())));
        if cursor == 0 {
            break;
        }
        for name in (0..100).map(|n| format!("guest {} {n}", step % 100)) {
            _ = draft.remove(name.as_bytes()) || draft.put(Element::plain(name.as_bytes())) == PutOutcome::Added;
        }
    }
    seen.sort();
    assert!(seen.len() == 3000 && seen.is_sorted_by(|a, b| a < b));
}

#[test]
fn the_names_of_a_long_cut_are_unseen_and_go_away_in_steps() {
    let (mut draft, mut dice) = (filled(CollectionKind::SortedSet, 3000), EditDice(5));
    let cut: Vec<_> = draft.view().range(100..2900).map(|it| (it.name.to_vec(), it.score())).collect();
    draft.cut(1000..2900);
    draft.cut(100..1000);
    let (frozen, mut scanned) = (draft.view().freeze(), 0);
    assert_eq!(frozen.view().scan(0, usize::MAX, &mut |_| scanned += 1), 0);
    assert!(scanned == 200 && cut.iter().all(|(name, _)| frozen.view().get(name).is_none()));
    for (name, score) in cut.iter().step_by(20) {
        assert!(dice.below(2) == 0 || !draft.remove(name));
        assert_eq!(draft.put(Element::scored(name, score + dice.below(2) as f64)), PutOutcome::Added);
    }
    let (mut set, mut steps) = (draft.into_collection(), 0);
    while set.has_stale_names() {
        set.view().invariants();
        set.remove_stale_names(500);
        steps += 1;
    }
    set.view().invariants();
    assert_eq!((set.view().len(), frozen.view().len(), steps), (340, 200, 6));
    assert!(set.view().memory_bytes() < frozen.view().memory_bytes() / 2);
}

#[test]
fn only_the_last_page_has_the_true_version() {
    let (whole, meta) = (filled(CollectionKind::List, 5000), Meta { version: Version::MAX, ..Meta::default() });
    let (mut copy, mut version) = (filled(CollectionKind::List, 0), Version::ZERO);
    CollectionPages::new(whole.view().freeze(), meta).show_all(b"k", &mut |page| {
        let page = CollectionChange::of(&page).unwrap();
        assert_eq!(page.base, std::mem::replace(&mut version, page.meta.version));
        copy.apply(page.edits).unwrap();
        assert_eq!(version == meta.version, copy.view() == whole.view());
    });
    assert_eq!(version, meta.version);
}

#[test]
fn elements_take_little_more_than_their_bytes_and_are_freed_in_slices() {
    for (kind, most) in CollectionKind::ALL.into_iter().zip([44, 18, 25, 66]) {
        let (collection, mut dropped) = (filled(kind, 20_000).into_collection(), DroppedNodes::default());
        let bytes = collection.view().memory_bytes();
        assert!(bytes <= most * 20_000, "{kind:?}: {bytes}");
        dropped.add(collection);
        assert!(dropped.free(10) && !dropped.free(usize::MAX));
    }
}

/// A restart and a full sync build a collection from its pages, and it must fit where it has fitted before.
#[test]
fn a_collection_is_no_larger_when_it_is_built_from_its_pages() {
    for (kind, len) in CollectionKind::ALL.into_iter().flat_map(|kind| [8, 60, 200, 1030, 5000].map(|len| (kind, len)))
    {
        let (mut dice, mut grown) = (EditDice(0), CollectionDraft::new(Collection::new(kind, 1)));
        for _ in 0..(400_000 / len).clamp(500, 3000) {
            let new = (format!("{:len$}", dice.below(1 << 26)).into_bytes(), Vec::new(), -(dice.below(1000) as i64));
            grown.put(element(kind, &new));
        }
        let mut rebuilt = CollectionDraft::new(Collection::new(kind, 1));
        CollectionPages::new(grown.view().freeze(), Meta::default()).show_all(b"k", &mut |page| {
            rebuilt.apply(CollectionChange::of(&page).unwrap().edits).unwrap();
        });
        let [before, after] = [&grown, &rebuilt].map(|draft| draft.view().memory_bytes());
        assert!(grown.view() == rebuilt.view());
        assert!(after <= before + before / 200, "{kind:?} with elements of {len} bytes: {before}, then {after}");
    }
}

#[test]
fn a_long_element_is_not_copied_when_others_come_beside_it() {
    let long = vec![b'5'; 100_000];
    for kind in CollectionKind::ALL {
        let mut draft = CollectionDraft::new(Collection::new(kind, 1));
        draft.put(Element::plain(&long));
        let place = |view: CollectionView<'_>| view.iter().find(|it| it.name == long).unwrap().name.as_ptr();
        // The view keeps the first address from being used again.
        let frozen = draft.view().freeze();
        (0..1000).for_each(|number| _ = draft.put(Element::plain(number.to_string().as_bytes())));
        assert_eq!(place(draft.view()), place(frozen.view()), "{kind:?}");
    }
}
