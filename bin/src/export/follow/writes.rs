//! Decides which commands one transaction sends to the target for some changes. Pure.
//!
//! - A collection may come whole as it was later, before the edits that led there. Those are skipped by their version.
//! - An edit needs the value that it continues. If the target has let that expire, or no commands do the same as
//!   the edit, the key becomes *due*: its edits are skipped until it comes whole.
//! - A collection that comes in pieces, or is due, goes to a draft until it is whole.
//! - A key gets its expiry last: an earlier one may have passed, and would delete it.
//!
//! Keys do not depend on each other, so the commands are ordered by database and key.

use std::collections::BTreeMap;

use gridkv::FeedState;
use gridkv_engine::collection::{CollectionEdit, CollectionKind};

use super::change::{FedChange, FedEdits, FedValue};
use super::commands::{KeyCommands, draft_of};
use super::ledger::ExportLedger;
use super::list::TargetList;
use super::stream::StreamOutline;
use crate::server::{CommandWord, DatabaseKey, ServerCommand};

/// A longer change of a collection makes its key due, because a due key is written in several transactions.
const LONGEST_CHANGE: usize = 32 << 20;
/// Most versions that one transaction removes from the ledger, beyond the number that it may have added.
const MOST_FORGOTTEN: usize = 10_000;

/// A value that the target has, and that will not expire unnoticed before the transaction.
#[derive(Clone, Copy)]
pub(super) struct TargetValue {
    /// `None` for a string.
    pub(super) kind: Option<CollectionKind>,
    pub(super) list_len: usize,
    pub(super) expires: bool,
}

/// How writes are made for one target.
pub(super) struct WriteTerms {
    /// See [`TargetList`].
    pub(super) mark: String,
    /// The latest expiry that a hash field can have; `None` leaves them out.
    pub(super) latest_field_expiry: Option<u64>,
    /// The target closes the connection at a longer argument.
    pub(super) longest_word: usize,
}

struct WrittenKey<'a> {
    out: KeyCommands,
    /// `None` unless it is a collection.
    kind: Option<CollectionKind>,
    is_string: bool,
    /// As in its last [`FedEdits`].
    is_whole: Option<bool>,
    list: TargetList<'a>,
    had_expiry: bool,
    expires_at: Option<u64>,
}

impl WrittenKey<'_> {
    fn new(key: &DatabaseKey, found: Option<TargetValue>) -> Self {
        WrittenKey {
            out: KeyCommands::new(key),
            kind: found.and_then(|it| it.kind),
            is_string: found.is_some_and(|it| it.kind.is_none()),
            list: TargetList::of_length(found.map_or(0, |it| it.list_len)),
            had_expiry: found.is_some_and(|it| it.expires),
            is_whole: None,
            expires_at: None,
        }
    }
}

/// The keys that the changes continue, which must be looked up on the target.
pub(super) fn continued<'a>(changes: &'a [FedChange<'_>]) -> Vec<&'a DatabaseKey> {
    let mut keys = BTreeMap::new();
    for change in changes {
        match change {
            FedChange::Key(key, FedValue::Edits(it)) if !it.is_new => _ = keys.entry(key).or_insert(true),
            FedChange::Key(key, FedValue::Patch { .. }) => _ = keys.entry(key).or_insert(true),
            FedChange::Key(key, _) => _ = keys.insert(key, false),
            FedChange::Slots { .. } => {}
        }
    }
    keys.into_iter().filter_map(|(key, is_continued)| is_continued.then_some(key)).collect()
}

pub(super) struct TargetWrites<'a> {
    ledger: &'a mut ExportLedger,
    terms: &'a WriteTerms,
    keys: BTreeMap<DatabaseKey, WrittenKey<'a>>,
}

impl<'a> TargetWrites<'a> {
    pub(super) fn new(
        ledger: &'a mut ExportLedger,
        terms: &'a WriteTerms,
        found: &[(&DatabaseKey, TargetValue)],
    ) -> Self {
        let mut keys =
            BTreeMap::from_iter(found.iter().map(|&(key, it)| (key.clone(), WrittenKey::new(key, Some(it)))));
        keys.iter_mut().for_each(|(key, written)| written.out.draft = ledger.draft_of(key));
        TargetWrites { ledger, terms, keys }
    }

    pub(super) fn on_change(&mut self, change: &FedChange<'a>) {
        let bytes = |edit: &CollectionEdit<'_>| match edit {
            CollectionEdit::Put(it) | CollectionEdit::Insert(_, it) => 16 + it.name.len() + it.value.len(),
            _ => 16,
        };
        let is_long =
            |it: &FedEdits<'_>| it.edits.len() > 16 && it.edits.iter().map(bytes).sum::<usize>() > LONGEST_CHANGE;
        // The feed would repeat such an edit for ever. A due key is read as it is now, perhaps without that element.
        let is_unfit = |it: &FedEdits<'_>| it.edits.iter().any(|edit| bytes(edit) > self.terms.longest_word);
        match change {
            FedChange::Slots { slots, .. } => self.ledger.reset(slots),
            FedChange::Key(key, FedValue::Edits(edits)) if is_long(edits) || is_unfit(edits) => self.make_due(key),
            FedChange::Key(key, FedValue::String { value: bytes, .. } | FedValue::Patch { bytes, .. })
                if bytes.len() > self.terms.longest_word =>
            {
                self.make_due(key)
            }
            FedChange::Key(key, value) => self.on_value(key, value),
        }
    }

    pub(super) fn on_value(&mut self, key: &DatabaseKey, value: &FedValue<'a>) {
        match value {
            FedValue::String { value, expires_at } => {
                let written = self.replace(key);
                written.out.push("SET", &[value]);
                (written.is_string, written.expires_at) = (true, Some(*expires_at));
            }
            FedValue::Patch { offset, bytes, expires_at } => match self.keys.get_mut(key) {
                Some(written) if written.is_string && !self.ledger.due.all().contains_key(key) => {
                    written.out.push("SETRANGE", &[offset, bytes]);
                    written.expires_at = Some(*expires_at);
                }
                _ => self.make_due(key),
            },
            FedValue::Json { text, expires_at } => self.put_whole(key, "JSON.SET", &[&"$", text], *expires_at),
            FedValue::Dumped { payload, expires_at } => self.put_whole(key, "RESTORE", &[&"0", payload], *expires_at),
            FedValue::Opaque => self.make_due(key),
            FedValue::Gone { .. } => self.replace(key).out.push("UNLINK", &[]),
            FedValue::Edits(edits) => {
                if edits.is_new {
                    let needs_draft = edits.is_whole == Some(false) || self.ledger.due.all().contains_key(key);
                    let written = self.replace(key);
                    written.out.draft = needs_draft.then(|| draft_of(key));
                    written.out.push("UNLINK", &[]);
                    written.kind = Some(edits.kind);
                    if needs_draft {
                        self.ledger.drafts.insert(key, ());
                    }
                    if edits.version > self.ledger.position.horizon {
                        self.ledger.versions.insert(key, edits.version);
                    }
                } else if self.ledger.due.all().contains_key(key)
                    || self.ledger.versions.all().get(key).is_some_and(|version| edits.version <= *version)
                        && !self.ledger.drafts.all().contains_key(key)
                {
                    return;
                }
                if self.edit(key, edits).is_none() {
                    self.make_due(key);
                } else if edits.is_whole != Some(false) {
                    self.ledger.drafts.remove(key);
                }
            }
        }
    }

    /// Replaces a key by one command that wants no old value.
    fn put_whole(&mut self, key: &DatabaseKey, command: &str, words: &[&dyn CommandWord], expires_at: u64) {
        let written = self.replace(key);
        written.out.push("UNLINK", &[]);
        written.out.push(command, words);
        written.expires_at = Some(expires_at);
    }

    /// Drops all that is known of a key, and its commands so far.
    fn replace(&mut self, key: &DatabaseKey) -> &mut WrittenKey<'a> {
        self.ledger.forget(key);
        self.keys.remove(key);
        self.keys.entry(key.clone()).or_insert(WrittenKey::new(key, None))
    }

    fn make_due(&mut self, key: &DatabaseKey) {
        self.replace(key);
        self.ledger.due.insert(key, ());
    }

    fn edit(&mut self, key: &DatabaseKey, change: &FedEdits<'a>) -> Option<()> {
        let WrittenKey { out, list, expires_at, is_whole, .. } =
            self.keys.get_mut(key).filter(|it| it.kind == Some(change.kind))?;
        (*expires_at, *is_whole) = (Some(change.expires_at), change.is_whole);
        match change.kind {
            CollectionKind::List => list.apply(&change.edits, &self.terms.mark, out),
            CollectionKind::Stream if change.is_new => {
                StreamOutline::create(&change.edits, out).map(|outline| self.ledger.streams.insert(key, outline))
            }
            CollectionKind::Stream => self.ledger.streams.edit(key)?.apply(&change.edits, out),
            kind => change.edits.iter().try_for_each(|edit| edit_by_name(kind, *edit, self.terms, out)),
        }
    }

    /// Seals the streams that were left open, when no copy is under way any more.
    pub(super) fn on_end_of_copy(&mut self) {
        for (key, _) in self.ledger.streams.all().iter().filter(|(_, outline)| outline.may_need_low_id()) {
            if !self.ledger.drafts.all().contains_key(key) {
                self.keys.entry(key.clone()).or_insert_with(|| WrittenKey::new(key, None));
            }
        }
    }

    /// The commands of each key. `state` is that of the feed after the changes.
    pub(super) fn finish(mut self, state: FeedState) -> Vec<KeyCommands> {
        if state == FeedState::Current {
            // No further piece will come.
            Vec::from_iter(self.ledger.drafts.all().keys().cloned()).iter().for_each(|key| self.make_due(key));
        }
        let TargetWrites { ledger, keys, .. } = self;
        if state == FeedState::Current {
            // The feed has passed what was read before this batch was asked for.
            let passed = ledger.versions.all().keys().filter(|key| !keys.contains_key(key));
            let passed = Vec::from_iter(passed.take(MOST_FORGOTTEN + keys.len()).cloned());
            passed.iter().for_each(|key| ledger.versions.remove(key));
        }
        let finish = |(key, WrittenKey { mut out, had_expiry, expires_at, is_whole, .. })| {
            if out.draft.is_some() && (is_whole == Some(false) || expires_at.is_none()) {
                return out;
            }
            if let Some(outline) = ledger.streams.edit(&key)
                && !(state == FeedState::Copying && is_whole != Some(true) && outline.may_need_low_id())
            {
                outline.seal(&mut out);
            }
            out.publish();
            match expires_at {
                Some(at @ 1..) => out.closing.push(ServerCommand::on(&key, "PEXPIREAT", &[&at])),
                Some(0) if had_expiry => out.closing.push(ServerCommand::on(&key, "PERSIST", &[])),
                _ => {}
            }
            out
        };
        keys.into_iter().map(finish).collect()
    }
}

fn edit_by_name(
    kind: CollectionKind,
    edit: CollectionEdit<'_>,
    terms: &WriteTerms,
    out: &mut KeyCommands,
) -> Option<()> {
    use CollectionEdit::{Cut, Put, Remove};
    use CollectionKind::{Hash, Set, SortedSet};
    match (kind, edit) {
        (Hash, Put(field)) => {
            out.gather("HSET", &[&field.name, &field.value]);
            if let Some(latest) = terms.latest_field_expiry.filter(|_| field.deadline() != 0) {
                out.push("HPEXPIREAT", &[&field.deadline().min(latest), &"FIELDS", &"1", &field.name]);
            }
        }
        (Hash, Remove(name)) => out.gather("HDEL", &[&name]),
        (Set, Put(member)) => out.gather("SADD", &[&member.name]),
        (Set, Remove(name)) => out.gather("SREM", &[&name]),
        (SortedSet, Put(member)) => out.gather("ZADD", &[&format!("{:?}", member.score()), &member.name]),
        (SortedSet, Remove(name)) => out.gather("ZREM", &[&name]),
        (SortedSet, Cut(rank, count @ 1..)) => out.push("ZREMRANGEBYRANK", &[&rank, &(rank + count - 1)]),
        _ => return None,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use gridkv_engine::collection::Element;

    use super::*;
    use crate::server::ServerReply;

    fn key() -> DatabaseKey {
        DatabaseKey { database: 2, name: b"k".to_vec() }
    }

    fn push(item: &str, is_new: bool, version: u64, expires_at: u64) -> FedChange<'_> {
        let (kind, edits) = (CollectionKind::List, vec![CollectionEdit::Put(Element::plain(item.as_bytes()))]);
        FedChange::Key(
            key(),
            FedValue::Edits(FedEdits { kind, is_new, is_whole: Some(true), version, expires_at, edits }),
        )
    }

    fn lines(ledger: &mut ExportLedger, is_there: bool, changes: &[FedChange<'_>]) -> Vec<String> {
        let (key, terms) =
            (key(), WriteTerms { mark: String::new(), latest_field_expiry: None, longest_word: usize::MAX });
        let found =
            is_there.then_some((&key, TargetValue { kind: Some(CollectionKind::List), list_len: 1, expires: true }));
        let mut writes = TargetWrites::new(ledger, &terms, found.as_slice());
        changes.iter().for_each(|change| writes.on_change(change));
        let commands = writes
            .finish(FeedState::Current)
            .into_iter()
            .flat_map(|mut it| [it.finish(&mut std::iter::empty()), it.closing].concat());
        commands.map(|command| command.line()).collect()
    }

    #[test]
    fn edits_that_a_whole_value_has_had_are_skipped_also_by_the_next_process() {
        let (mut first, mut next) = (ExportLedger::default(), ExportLedger::default());
        assert_eq!(lines(&mut first, false, &[push("a", true, 7, 0)]), ["UNLINK k", "RPUSH k a"]);
        for pair in ServerReply::read(&mut &first.save()[0].bytes[..]).unwrap().items().unwrap()[2..].chunks(2) {
            next.load(pair[0].text().unwrap(), pair[1].text().unwrap()).unwrap();
        }
        assert_eq!(
            lines(&mut next, true, &[push("a", false, 7, 0), push("b", false, 8, 9)]),
            ["RPUSH k b", "PEXPIREAT k 9"]
        );
        lines(&mut next, false, &[]);
        assert!(next.versions.all().is_empty());
    }

    #[test]
    fn only_the_last_expiry_is_written() {
        let changes = [push("a", false, 1, 5), push("b", false, 2, 0)];
        assert_eq!(lines(&mut ExportLedger::default(), true, &changes), ["RPUSH k a b", "PERSIST k"]);
    }

    #[test]
    fn a_collection_that_the_target_has_lost_is_due_until_it_comes_whole() {
        let ledger = &mut ExportLedger::default();
        assert!(lines(ledger, false, &[push("a", false, 1, 0)]).is_empty());
        assert!(lines(ledger, true, &[push("b", false, 2, 0)]).is_empty());
        assert!(!lines(ledger, true, &[push("c", true, 3, 0)]).is_empty() && ledger.due.all().is_empty());
    }

    #[test]
    fn a_patch_needs_its_string_and_no_earlier_expiry_deletes_that() {
        let patch = || FedChange::Key(key(), FedValue::Patch { offset: 1, bytes: b"b", expires_at: 9 });
        let whole = FedChange::Key(key(), FedValue::String { value: b"a", expires_at: 5 });
        let ledger = &mut ExportLedger::default();
        assert!(lines(ledger, false, &[patch()]).is_empty() && ledger.due.all().contains_key(&key()));
        assert_eq!(lines(ledger, false, &[whole, patch()]), ["SET k a", "SETRANGE k 1 b", "PEXPIREAT k 9"]);
    }

    #[test]
    fn a_draft_replaces_its_key_only_with_its_last_piece() {
        let first = || {
            let FedChange::Key(key, FedValue::Edits(edits)) = push("a", true, 7, 9) else { unreachable!() };
            FedChange::Key(key, FedValue::Edits(FedEdits { is_whole: Some(false), ..edits }))
        };
        let ledger = &mut ExportLedger::default();
        let mut sent = |last| lines(ledger, true, &[first(), last]).join("|").replace("gridkv:export:draft:k", "d");
        assert_eq!(sent(push("b", false, 7, 9)), "UNLINK d|RPUSH d a b|UNLINK k|RENAME d k|PEXPIREAT k 9");
        assert_eq!(sent(FedChange::Slots { slots: 0..=16383, is_reset: true }), "UNLINK d|RPUSH d a");
        assert_eq!(ledger.save()[0].line(), "UNLINK gridkv:export:draft:k");
    }

    #[test]
    fn a_reset_deletes_nothing() {
        let (ledger, resets) = (&mut ExportLedger::default(), [64..=127, 0..=3]);
        assert!(lines(ledger, true, &resets.map(|slots| FedChange::Slots { slots, is_reset: true })).is_empty());
        assert_eq!(ledger.position.unswept, Some(0..=127));
    }

    #[test]
    fn commands_have_a_bounded_size() {
        let item = "x".repeat(1000);
        let lines =
            lines(&mut ExportLedger::default(), true, &Vec::from_iter((0..500).map(|_| push(&item, false, 1, 0))));
        assert!(lines.len() < 50 && lines.iter().all(|line| line.len() < 40_000));
    }
}
