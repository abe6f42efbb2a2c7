//! Turns the edits of a stream into commands. Pure.
//!
//! The feed gives a stream in its stored form (`engine/src/stream/mod.rs`), which refers to field names, groups and
//! consumers by number, and trims by rank. An *outline* has what is needed to read that, and no entries.
//!
//! A copy brings the header, the groups and the pending entries before the entries, and Redis wants the reverse. So a
//! stream is *open* during its copy: its last ID stays low until it is sealed. A pending entry is claimed while a
//! stand-in has its ID, which also serves for one whose entry is deleted.

use std::collections::BTreeMap;

use gridkv_engine::collection::CollectionEdit;
use serde::{Deserialize, Serialize};

use super::commands::KeyCommands;
use crate::server::CommandWord;

const HEADER: u8 = 0;
const SCHEMA: u8 = 1;
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;
const OWNED: u8 = 5;
const ENTRY: u8 = 0x10;
/// The `entries-added` of an open stream. Some servers lower a group's `entries-read` to that number.
const OPEN_COUNT: u64 = 1 << 62;

/// The time and the sequence number of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct OutlinedId(u64, u64);

impl CommandWord for OutlinedId {
    fn write(&self, to: &mut Vec<u8>) {
        format!("{}-{}", self.0, self.1).write(to);
    }
}

/// The unread rest of a name or a value.
struct StreamBytes<'a>(&'a [u8]);

impl<'a> StreamBytes<'a> {
    fn fixed(&mut self, len: usize) -> Option<u64> {
        Some(self.0.split_off(..len)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn number(&mut self) -> Option<u64> {
        match self.fixed(1)? {
            first @ ..0xC0 => Some(first),
            first @ 0xC0..0xF0 => Some((first - 0xC0) << 8 | self.fixed(1)?),
            first => self.fixed(first as usize - 0xF0),
        }
    }

    fn id(&mut self) -> Option<OutlinedId> {
        let time = match self.fixed(1)? {
            0xFF => self.number()?,
            first => first.checked_sub(ENTRY.into())? << 40 | self.fixed(5)?,
        };
        Some(OutlinedId(time, self.number()?))
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        self.0.split_off(..len as usize)
    }
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct OutlinedGroup {
    name: Vec<u8>,
    consumers: BTreeMap<u64, Vec<u8>>,
    pending: usize,
}

/// It is stored on the target.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StreamOutline {
    schemas: Vec<Vec<u8>>,
    groups: BTreeMap<u64, OutlinedGroup>,
    len: usize,
    /// The last ID on the target.
    last: OutlinedId,
    /// While it is open: its header's last ID, highest deleted ID, and count of removed entries.
    header: Option<(OutlinedId, OutlinedId, u64)>,
}

impl StreamOutline {
    /// Makes a stream, and leaves it open. `None` if the edits cannot be read.
    pub(super) fn create(edits: &[CollectionEdit<'_>], out: &mut KeyCommands) -> Option<StreamOutline> {
        let mut elements = BTreeMap::new();
        for edit in edits {
            match *edit {
                CollectionEdit::Put(element) => _ = elements.insert(element.name, element.value),
                CollectionEdit::Remove(name) => _ = elements.remove(name),
                CollectionEdit::Cut(rank, count) => {
                    let names = Vec::from_iter(elements.keys().skip(rank).take(count).copied());
                    names.into_iter().for_each(|name| _ = elements.remove(name));
                }
                _ => return None,
            }
        }
        out.push("XADD", &[&"MAXLEN", &"0", &"0-1", &"", &""]);
        out.push("XSETID", &[&"0-0", &"ENTRIESADDED", &OPEN_COUNT]);
        let mut outline = StreamOutline::default();
        elements.into_iter().try_for_each(|(name, value)| outline.put(name, value, out))?;
        Some(outline)
    }

    /// `None` if no commands do the same.
    pub(super) fn apply(&mut self, edits: &[CollectionEdit<'_>], out: &mut KeyCommands) -> Option<()> {
        // Elements of a destroyed group, whose cuts are still to come.
        let mut orphans = 0;
        for edit in edits {
            match *edit {
                CollectionEdit::Put(element) => {
                    self.put(element.name, element.value, out)?;
                    if element.name == [HEADER] {
                        self.seal(out);
                    }
                }
                CollectionEdit::Remove([GROUP, name @ ..]) => {
                    let before = self.rank_of_entries();
                    self.groups.retain(|_, group| group.name != name);
                    orphans += before.checked_sub(self.rank_of_entries() + 1)?;
                    out.push("XGROUP DESTROY", &[&name]);
                }
                CollectionEdit::Remove(name) => self.remove(name, out)?,
                CollectionEdit::Cut(_, count) if orphans > 0 => orphans = orphans.checked_sub(count)?,
                CollectionEdit::Cut(rank, count) if rank == self.rank_of_entries() => {
                    self.len = self.len.checked_sub(count)?;
                    out.push("XTRIM", &[&"MAXLEN", &self.len]);
                }
                _ => return None,
            }
        }
        Some(())
    }

    /// Whether it is open, and a further piece of its copy would need that.
    pub(super) fn may_need_low_id(&self) -> bool {
        self.header.is_some_and(|(last, deleted, _)| self.len == 0 || self.last < last.max(deleted))
    }

    pub(super) fn seal(&mut self, out: &mut KeyCommands) {
        let Some((last, deleted, removed)) = self.header.take() else { return };
        self.last = self.last.max(last);
        let added = removed.wrapping_add(self.len as u64);
        out.push("XSETID", &[&self.last, &"ENTRIESADDED", &added, &"MAXDELETEDID", &deleted]);
    }

    fn rank_of_entries(&self) -> usize {
        let groups = self.groups.values().map(|group| 1 + 2 * (group.consumers.len() + group.pending));
        1 + self.schemas.len() + groups.sum::<usize>()
    }

    fn put(&mut self, whole_name: &[u8], value: &[u8], out: &mut KeyCommands) -> Option<()> {
        let (section, name) = whole_name.split_first()?;
        let (mut name, mut value) = (StreamBytes(name), StreamBytes(value));
        match *section {
            // A header that follows entries has the true last ID, which `XSETID` may have lowered.
            HEADER => (self.header, self.last) = (Some((value.id()?, value.id()?, value.number()?)), OutlinedId(0, 0)),
            SCHEMA if name.0 == [self.schemas.len() as u8] => self.schemas.push(value.0.to_vec()),
            GROUP => {
                let (number, last, read) = (value.number()?, value.id()?, value.number()?.wrapping_sub(1) as i64);
                let command = if self.groups.contains_key(&number) { "XGROUP SETID" } else { "XGROUP CREATE" };
                self.groups.entry(number).or_default().name = name.0.to_vec();
                out.push(command, &[&name.0, &last, &"ENTRIESREAD", &read]);
            }
            CONSUMER => self.groups.get_mut(&name.number()?)?.greet(value.number()?, name.0, out),
            OWNED => match (self.groups.get_mut(&name.number()?)?, name.number()?) {
                (group, consumer) if name.0.is_empty() => group.greet(consumer, value.0, out),
                (group, _) => group.pending += 1,
            },
            PENDING => {
                let (group, id) = (self.groups.get(&name.number()?)?, name.id()?);
                let (consumer, at, count) = (group.consumers.get(&value.number()?)?, value.number()?, value.number()?);
                if self.len == 0 {
                    self.header?;
                    out.push("XADD", &[&id, &"", &""]);
                }
                let words: [&dyn CommandWord; _] =
                    [&group.name, consumer, &"0", &id, &"TIME", &at, &"RETRYCOUNT", &count, &"FORCE", &"JUSTID"];
                out.push("XCLAIM", &words);
                if self.len == 0 {
                    out.push("XTRIM", &[&"MAXLEN", &"0"]);
                    out.push("XSETID", &[&"0-0"]);
                }
            }
            ENTRY.. => {
                let (id, fields) = (StreamBytes(whole_name).id().filter(|id| *id > self.last)?, self.fields(value.0)?);
                let words = std::iter::once(&id as &dyn CommandWord).chain(fields.iter().map(|it| it as _));
                out.push("XADD", &Vec::from_iter(words));
                (self.last, self.len) = (id, self.len + 1);
            }
            _ => return None,
        }
        Some(())
    }

    fn remove(&mut self, whole_name: &[u8], out: &mut KeyCommands) -> Option<()> {
        let (section, name) = whole_name.split_first()?;
        if *section >= ENTRY {
            self.len = self.len.checked_sub(1)?;
            out.gather("XDEL", &[&StreamBytes(whole_name).id()?]);
            return Some(());
        }
        let mut name = StreamBytes(name);
        let group = self.groups.get_mut(&name.number()?)?;
        match *section {
            CONSUMER => out.push("XGROUP DELCONSUMER", &[&group.name, &name.0]),
            PENDING => out.push("XACK", &[&group.name, &name.id()?]),
            OWNED => match name.number()? {
                consumer if name.0.is_empty() => _ = group.consumers.remove(&consumer)?,
                _ => group.pending = group.pending.checked_sub(1)?,
            },
            _ => return None,
        }
        Some(())
    }

    /// The fields and values of an entry, in turns.
    fn fields<'a>(&'a self, value: &'a [u8]) -> Option<Vec<&'a [u8]>> {
        let (schema, rest) = match value {
            [0xFF, rest @ ..] => (None, rest),
            [tag @ 0xF8..0xFF, rest @ ..] => (Some(self.schemas.get(usize::from(tag - 0xF8))?), rest),
            rest => (Some(self.schemas.first()?), rest),
        };
        let (mut names, mut rest, mut words) = (schema.map(|it| StreamBytes(it)), StreamBytes(rest), Vec::new());
        let count = if names.is_none() { rest.number()? } else { 0 };
        loop {
            words.push(names.as_mut().unwrap_or(&mut rest).string()?);
            if names.as_ref().map_or(words.len() as u64 / 2 + 1 == count, |names| names.0.is_empty()) {
                words.push(rest.0);
                return Some(words);
            }
            words.push(rest.string()?);
        }
    }
}

impl OutlinedGroup {
    fn greet(&mut self, consumer: u64, name: &[u8], out: &mut KeyCommands) {
        if self.consumers.insert(consumer, name.to_vec()).is_none() {
            out.push("XGROUP CREATECONSUMER", &[&self.name, &name]);
        }
    }
}
