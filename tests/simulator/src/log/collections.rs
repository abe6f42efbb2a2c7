//! The collections of simulated clients: edits that follow from the number of a run, and a hash of all elements.

use gridkv_engine::Millis;
use gridkv_engine::collection::{CollectionDraft, CollectionKind, CollectionView, Element};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::{Growth, Store, StoreError};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::random::Random;
use crate::values::bytes_of;

/// Different names. A sorted set with most of them is a tree.
const NAMES: u64 = 180;

/// A hash of the elements, and of their order where replicas agree on it.
pub(super) fn hash_of(view: CollectionView<'_>, seed: u64) -> u64 {
    let factor = if matches!(view.kind(), CollectionKind::Hash | CollectionKind::Set) { 1 } else { 31 };
    view.iter().fold(view.kind() as u64, |sum, it| {
        let own = xxh3_64_with_seed(it.value, xxh3_64_with_seed(it.name, seed ^ it.score().to_bits()));
        sum.wrapping_mul(factor).wrapping_add(own)
    })
}

/// Edits the collection of a key, in place or as a draft. Any other value is replaced by one.
pub(super) fn edit(store: &mut Store, (hash, key): (KeyHash, &[u8]), run: u64, now: Millis) -> Result<(), StoreError> {
    let r = &mut Random::new(run, 0);
    let mut draft = match store.kind_of(hash, key, now) {
        Some(kind) if r.chance(850) => {
            return store.write_collection(key, kind, Growth::NONE, now).map(|mut writer| edit_draft(r, &mut writer));
        }
        Some(kind) => store.draft_of(key, kind, now)?.expect("it has a kind"),
        None => store.new_draft(key, *r.pick(&CollectionKind::ALL)),
    };
    edit_draft(r, &mut draft);
    store.install(key, draft, 0, now)
}

fn edit_draft(r: &mut Random, draft: &mut CollectionDraft) {
    let (kind, edits) = (draft.view().kind(), if r.chance(100) { r.within(10, 80) } else { r.within(1, 3) });
    for _ in 0..edits {
        let (name, len) = (bytes_of(r.below(NAMES), 4), draft.view().len() as u64);
        let (rank, longest) = (r.below(len + 1), if r.chance(20) { 900 } else { 0 });
        let removes = r.chance(if len > NAMES { 500 } else { 300 / edits });
        match kind {
            CollectionKind::Hash | CollectionKind::Set if removes => _ = draft.remove(&name),
            _ if removes => draft.cut(rank as usize..len.min(rank + r.pick(&[1, 1, 1, 3, NAMES])) as usize),
            CollectionKind::List => draft.insert(rank as usize, &name),
            CollectionKind::Set => _ = draft.put(Element::plain(&name)),
            CollectionKind::SortedSet => _ = draft.put(Element::scored(&name, r.below(20) as f64)),
            _ => _ = draft.put(Element::pair(&name, &bytes_of(r.below(1000), longest))),
        }
    }
}
