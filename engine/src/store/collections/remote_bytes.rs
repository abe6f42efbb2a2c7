//! [`RemoteEntry`] as bytes, for another node or for a ledger. Whatever is read may come from another node.
//!
//! ```text
//!   entry   a journal change │ varint: its events │ each event: flags, then two names, each behind its length
//! ```
//!
//! An absent key is a `Remove`, a string a `Put`, and a collection one change: all of it, or its edits with their base.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use super::remote::{RemoteEntry, RemoteValue};
use crate::coding::{push_varint, take_varint};
use crate::collection::{Collection, CollectionChange, CollectionDraft, CollectionPages, change_head};
use crate::events::KeyEvent;
use crate::hash::Keyspace;
use crate::hlc::Version;
use crate::journal::{Changes, JournalChange};
use crate::record::Meta;

/// Most different names of events that a process keeps. The commands have fewer than a hundred.
const MOST_NAMES: usize = 512;

/// The name of an event as a string that lives for ever.
fn kept_name(name: &[u8]) -> Option<&'static str> {
    static KEPT: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let (name, mut kept) = (str::from_utf8(name).ok()?, KEPT.lock().unwrap_or_else(PoisonError::into_inner));
    if !kept.contains(name) && kept.len() < MOST_NAMES {
        kept.insert(String::leak(name.to_owned()));
    }
    Some(kept.get(name).copied().unwrap_or_default())
}

impl RemoteEntry {
    /// Appends it.
    pub fn write(&self, to: &mut Vec<u8>) {
        let (key, meta) = (&self.key[..], self.meta);
        match &self.value {
            RemoteValue::Absent => JournalChange::Remove { key }.write(to),
            RemoteValue::String(value) => JournalChange::Put { key, value, meta }.write(to),
            RemoteValue::Whole(collection) => {
                let mut pages = CollectionPages::new(collection.clone(), meta);
                pages.next_page(key, usize::MAX).expect("a stored collection has an element").write(to);
            }
            RemoteValue::Edits(kind, base, edits) => {
                CollectionChange::record(key, &[&change_head(*kind, *base), &edits[..]].concat(), meta).write(to);
            }
        }
        push_varint(to, self.events.len() as u64);
        for event in &self.events {
            to.push(u8::from(event.is_new) | u8::from(event.is_gone) << 1 | u8::from(event.expires) << 2);
            for name in event.names {
                to.push(name.len() as u8);
                to.extend_from_slice(name.as_bytes());
            }
        }
    }

    /// The [writer](KeyEvent::writer) of each of its events, which those bytes lack.
    pub fn writers(&self) -> impl ExactSizeIterator<Item = Option<(u16, u64)>> {
        self.events.iter().map(|event| event.writer)
    }

    /// The same, to set them.
    pub fn writers_mut(&mut self) -> impl Iterator<Item = &mut Option<(u16, u64)>> {
        self.events.iter_mut().map(|event| &mut event.writer)
    }

    /// Reads all entries of these bytes. Their events are left out unless they are wanted. `None` if any is malformed.
    pub fn read_all(mut bytes: &[u8], keyspace: Keyspace, wants_events: bool) -> Option<Vec<RemoteEntry>> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let mut changes = Changes::new(bytes);
            let mut entry = RemoteEntry::of_change(changes.next()?.ok()?, keyspace)?;
            bytes = changes.rest();
            for _ in 0..take_varint(&mut bytes)? {
                let flags = *bytes.split_off_first()?;
                let mut name = || bytes.split_off_first().and_then(|len| bytes.split_off(..usize::from(*len)));
                let (first, second) = (name()?, name()?);
                if wants_events {
                    entry.events.push(KeyEvent {
                        key: entry.key[..].into(),
                        writer: None,
                        names: [kept_name(first)?, kept_name(second)?],
                        is_new: flags & 1 != 0,
                        is_gone: flags & 2 != 0,
                        expires: flags & 4 != 0,
                        shard: keyspace.shard(keyspace.locate(&entry.key)),
                        is_recorded: false,
                        serial: 0,
                    });
                }
            }
            entries.push(entry);
        }
        Some(entries)
    }

    fn of_change(change: JournalChange<'_>, keyspace: Keyspace) -> Option<RemoteEntry> {
        let (key, value, meta) = match (change, CollectionChange::of(&change)) {
            (_, Some(CollectionChange { key, kind, base: Version::ZERO, meta, edits })) => {
                let mut draft = CollectionDraft::new(Collection::new(kind, keyspace.seed));
                draft.apply(edits).ok().filter(|()| !draft.view().is_empty())?;
                (key, RemoteValue::Whole(draft.into_collection()), meta)
            }
            (_, Some(CollectionChange { key, kind, base, meta, edits })) => {
                (key, RemoteValue::Edits(kind, base, edits.to_vec()), meta)
            }
            (JournalChange::Put { key, value, meta }, _) => (key, RemoteValue::String(value.to_vec()), meta),
            (JournalChange::Remove { key }, _) => (key, RemoteValue::Absent, Meta::default()),
            _ => return None,
        };
        let is_sound = !meta.tombstone && !crate::ledger::is_ledger(key);
        is_sound.then(|| RemoteEntry::new(key.to_vec(), value, meta))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::collection::{CollectionKind, Element};
    use crate::store::testing::plain;
    use crate::store::{Growth, Store};

    fn add(store: &mut Store, key: &[u8], member: &[u8]) {
        store.write_collection(key, CollectionKind::Set, Growth::NONE, 1).unwrap().put(Element::plain(member));
    }

    fn sent(entries: &[RemoteEntry], keyspace: Keyspace) -> Vec<RemoteEntry> {
        let mut bytes = Vec::new();
        entries.iter().for_each(|entry| entry.write(&mut bytes));
        RemoteEntry::read_all(&bytes, keyspace, true).unwrap()
    }

    /// The changes of some work on the keys of an owner, after both ways as bytes.
    fn changes_for(owner: &mut Store) -> Vec<RemoteEntry> {
        owner.set(owner.locate(b"gone"), b"gone", b"old", 0, 1).unwrap();
        add(owner, b"edited", b"a");
        let lent = ["gone", "edited", "new", "string"].map(|key| owner.lend(key.into(), true, 1).unwrap());
        let changed = plain().run_on_lent(sent(&lent, owner.keyspace()), 1, |scratch| {
            assert!(scratch.delete(scratch.locate(b"gone"), b"gone", 1).unwrap());
            scratch.set(scratch.locate(b"string"), b"string", b"value", 99, 1).unwrap();
            [&b"edited"[..], b"new"].into_iter().for_each(|key| add(scratch, key, b"b"));
        });
        sent(&changed, owner.keyspace())
    }

    #[test]
    fn values_edits_expiries_and_events_survive_both_ways() {
        let mut owner = plain();
        let changes = changes_for(&mut owner);
        owner.note_events(Some(1 << 20));
        changes.into_iter().for_each(|entry| owner.take_over(entry, 1).unwrap());
        let mut len = |key: &[u8]| owner.collection(key, CollectionKind::Set, 1).unwrap().map(|set| set.len());
        assert_eq!([len(b"edited"), len(b"new"), len(b"gone")], [Some(2), Some(1), None]);
        let string = owner.peek(owner.locate(b"string"), b"string", 1).unwrap();
        assert_eq!((string.value, string.expires_at), (&b"value"[..], 99));
        let names: Vec<_> = owner.take_events().events.iter().map(|event| event.names).collect();
        assert!(names.contains(&["del", ""]) && names.contains(&["set", "expire"]), "{names:?}");
    }

    #[test]
    fn an_edit_behind_work_that_was_undone_comes_back_once() {
        let mut owner = plain();
        add(&mut owner, b"set", b"a");
        let lent = owner.lend(b"set".into(), true, 1).unwrap();
        let [alone, behind] = [0, 1].map(|undone| {
            let changed = plain().run_on_lent(vec![lent.clone()], 1, |scratch| {
                for _ in 0..undone {
                    scratch.begin_attempt(1);
                    scratch.attempt_on(scratch.locate(b"set"));
                    add(scratch, b"set", b"undone");
                    scratch.end_attempt(false).unwrap();
                }
                add(scratch, b"set", b"b");
            });
            let [RemoteEntry { value: RemoteValue::Edits(_, _, edits), .. }] = &changed[..] else {
                panic!("{changed:?}")
            };
            edits.clone()
        });
        assert_eq!(behind, alone);
    }

    #[test]
    fn edits_of_a_key_that_was_flushed_meanwhile_are_dropped() {
        let mut owner = plain();
        let changes = changes_for(&mut owner);
        owner.clear(1).unwrap();
        changes.into_iter().for_each(|entry| owner.take_over(entry, 1).unwrap());
        assert!(!owner.exists(owner.locate(b"edited"), b"edited", 1));
    }

    proptest! {
        #[test]
        #[cfg_attr(miri, ignore)]
        fn changed_bytes_never_panic(at: prop::sample::Index, byte: u8) {
            let (mut owner, mut bytes) = (plain(), Vec::new());
            changes_for(&mut owner).iter().for_each(|entry| entry.write(&mut bytes));
            *at.get_mut(&mut bytes) = byte;
            for entry in RemoteEntry::read_all(&bytes, owner.keyspace(), true).into_iter().flatten() {
                let _ = owner.take_over(entry, 1);
            }
            owner.invariants();
        }
    }
}
