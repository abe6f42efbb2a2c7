//! All that an export must know to resume. Pure. It is a hash on the target, and changes in the same transactions as
//! the data, so it describes that data also after a crash, or on a replica that was promoted.
//!
//! ```text
//!   position        JSON of the ExportPosition
//!   v<db>:<key>     the version of a collection that may be ahead of the feed
//!   s<db>:<key>     JSON of the outline of a stream
//!   d<db>:<key>     the key is due: it must be copied by itself
//!   b<db>:<key>     the key comes in pieces, and is being built in a draft
//! ```
//!
//! This hash outlasts an upgrade, so a new form needs a new [`FORMAT`], and a sample in `tests/releases/export/`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::commands::{KeyCommands, draft_of};
use super::evictions::CountingPeriod;
use super::migrations::unrecorded_origin;
use super::origin::SourceOrigin;
use super::stream::StreamOutline;
use crate::server::{DatabaseKey, ServerCommand};

pub(super) const POSITION: &str = "position";
/// The form of the hash. `migrations/` reads the lower ones.
pub(super) const FORMAT: u32 = 2;

pub(super) fn ledger_key() -> DatabaseKey {
    DatabaseKey { database: 0, name: DatabaseKey::OF_EXPORT.into() }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExportPosition {
    pub(super) format: Option<u32>,
    /// Each process takes the next number, and gives way to a higher one.
    pub(super) exporter: u64,
    /// Random, and new in each transaction.
    pub(super) stamp: u64,
    /// `None`: a full sync begins.
    pub(super) cursor: Option<String>,
    /// All writes behind the cursor have higher versions.
    pub(super) horizon: u64,
    /// The slots in which the target may have keys that the source lacks.
    pub(super) unswept: Option<RangeInclusive<u16>>,
    /// Whether the first full sync has ended, so that the target's keys are worth keeping.
    pub(super) has_been_whole: bool,
    /// The target's `evicted_keys`, and the period that it counts.
    pub(super) evicted: u64,
    pub(super) period: Option<CountingPeriod>,
    /// Whose data the target has; `None` before the first batch.
    pub(super) origin: Option<SourceOrigin>,
    /// Until this time of the target, in milliseconds, only another `--finish` may take over. A `--finish` renews it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) finishing_until: Option<u64>,
}

impl ExportPosition {
    /// `None` if its format is unknown.
    pub(super) fn read(json: &[u8]) -> Option<ExportPosition> {
        let read = serde_json::from_slice::<ExportPosition>(json).ok().filter(|it| it.format <= Some(FORMAT))?;
        let origin = read.origin.or_else(|| unrecorded_origin(read.cursor.as_deref()));
        Some(ExportPosition { origin, ..read })
    }
}

/// One kind of field.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct KeyNotes<T> {
    notes: BTreeMap<DatabaseKey, T>,
    unsaved: BTreeSet<DatabaseKey>,
}

impl<T: Serialize + DeserializeOwned> KeyNotes<T> {
    pub(super) fn all(&self) -> &BTreeMap<DatabaseKey, T> {
        &self.notes
    }

    pub(super) fn edit(&mut self, key: &DatabaseKey) -> Option<&mut T> {
        self.notes.get_mut(key).inspect(|_| _ = self.unsaved.insert(key.clone()))
    }

    pub(super) fn insert(&mut self, key: &DatabaseKey, note: T) {
        self.notes.insert(key.clone(), note);
        self.unsaved.insert(key.clone());
    }

    pub(super) fn remove(&mut self, key: &DatabaseKey) {
        self.unsaved.extend(self.notes.remove_entry(key).map(|(key, _)| key));
    }

    fn remove_slots(&mut self, slots: &RangeInclusive<u16>) {
        let keys = Vec::from_iter(self.notes.keys().filter(|key| slots.contains(&gridkv::slot_of(&key.name))).cloned());
        keys.iter().for_each(|key| self.remove(key));
    }

    fn load(&mut self, field: &[u8], value: &[u8]) -> Option<()> {
        let (database, name) = field.split_at(field.iter().position(|byte| *byte == b':')?);
        let key = DatabaseKey { database: str::from_utf8(database).ok()?.parse().ok()?, name: name[1..].to_vec() };
        self.notes.insert(key, serde_json::from_slice(value).ok()?);
        Some(())
    }

    fn save(&mut self, tag: char, out: &mut KeyCommands) {
        let field = |key: &DatabaseKey| [format!("{tag}{}:", key.database).as_bytes(), &key.name].concat();
        let (kept, gone): (Vec<_>, Vec<_>) = self.unsaved.iter().partition(|key| self.notes.contains_key(key));
        gone.into_iter().for_each(|key| out.gather("HDEL", &[&field(key)]));
        kept.into_iter().for_each(|key| out.gather("HSET", &[&field(key), &json(&self.notes[key])]));
        self.unsaved.clear();
    }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the keys of all maps are numbers")
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ExportLedger {
    pub(super) position: ExportPosition,
    pub(super) versions: KeyNotes<u64>,
    pub(super) streams: KeyNotes<StreamOutline>,
    pub(super) due: KeyNotes<()>,
    pub(super) drafts: KeyNotes<()>,
}

impl ExportLedger {
    /// Takes a field of the hash. `None` if it is unknown.
    pub(super) fn load(&mut self, field: &[u8], value: &[u8]) -> Option<()> {
        match field {
            [b'v', key @ ..] => self.versions.load(key, value),
            [b's', key @ ..] => self.streams.load(key, value),
            [b'd', key @ ..] => self.due.load(key, value),
            [b'b', key @ ..] => self.drafts.load(key, value),
            _ if field == POSITION.as_bytes() => ExportPosition::read(value).map(|it| self.position = it),
            _ => None,
        }
    }

    pub(super) fn has_unsaved_notes(&self) -> bool {
        [&self.versions.unsaved, &self.streams.unsaved, &self.due.unsaved, &self.drafts.unsaved]
            .iter()
            .any(|keys| !keys.is_empty())
    }

    /// The commands that store what has changed, and remove the drafts that were given up.
    pub(super) fn save(&mut self) -> Vec<ServerCommand> {
        // An attempt to copy a due key may have left a draft, too.
        let ended = self.drafts.unsaved.union(&self.due.unsaved).filter(|key| !self.drafts.notes.contains_key(key));
        let mut commands = Vec::from_iter(ended.map(|key| ServerCommand::on(&draft_of(key), "UNLINK", &[])));
        let mut out = KeyCommands::new(&ledger_key());
        self.versions.save('v', &mut out);
        self.streams.save('s', &mut out);
        self.due.save('d', &mut out);
        self.drafts.save('b', &mut out);
        out.gather("HSET", &[&POSITION, &json(&self.position)]);
        commands.extend(out.finish(&mut std::iter::empty()));
        commands
    }

    /// The draft that takes the edits of a key, if it has one.
    pub(super) fn draft_of(&self, key: &DatabaseKey) -> Option<DatabaseKey> {
        self.drafts.notes.contains_key(key).then(|| draft_of(key))
    }

    pub(super) fn forget(&mut self, key: &DatabaseKey) {
        self.versions.remove(key);
        self.streams.remove(key);
        self.due.remove(key);
        self.drafts.remove(key);
    }

    /// Forgets the keys of some slots, and notes that the target must be swept.
    pub(super) fn reset(&mut self, slots: &RangeInclusive<u16>) {
        self.versions.remove_slots(slots);
        self.streams.remove_slots(slots);
        self.due.remove_slots(slots);
        self.drafts.remove_slots(slots);
        let before = self.position.unswept.as_ref().unwrap_or(slots);
        self.position.unswept = Some(*before.start().min(slots.start())..=*before.end().max(slots.end()));
    }
}
