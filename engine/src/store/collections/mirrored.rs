//! Applies a change of another cluster's collection, which may come more than once.
//!
//! Edits of hashes and sets name their elements, so repeating them in order does no harm. The other kinds have edits by
//! rank, or splices. Such a collection takes the version of its source, and ignores changes that are not newer. A hash
//! could not do that: it gets a version of its own whenever a field expires here.
//!
//! ```text
//!   kind:u8 │ replaces:u8 │ version:u64 │ expires_at:u64 │ edits
//! ```

use super::{Growth, InstallTerms, ResultRoom};
use crate::Millis;
use crate::collection::{CollectionDraft, CollectionEdit, CollectionKind};
use crate::hlc::{Hlc, Version};
use crate::store::{Store, StoreError};
use crate::work::{WorkMeter, without_pause};

/// A change of a collection, as the change feed gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirroredChange<'a> {
    /// The kind of the collection.
    pub kind: CollectionKind,
    /// Whether the edits begin at an empty collection, whatever the key has.
    pub replaces: bool,
    /// The time of the source's version afterwards.
    pub version: Hlc,
    /// When the key expires; 0 = never.
    pub expires_at: Millis,
    /// For [`CollectionEdit::take`].
    pub edits: &'a [u8],
}

impl<'a> MirroredChange<'a> {
    /// An argument of `APPLYEDITS`.
    pub fn to_bytes(self) -> Vec<u8> {
        let head = [self.kind as u8, self.replaces.into()];
        [&head[..], &self.version.0.to_le_bytes(), &self.expires_at.to_le_bytes(), self.edits].concat()
    }

    /// `None` if the bytes are malformed.
    pub fn read(bytes: &'a [u8]) -> Option<MirroredChange<'a>> {
        let (&[kind, replaces], bytes) = bytes.split_first_chunk()?;
        let (version, bytes) = bytes.split_first_chunk()?;
        let (expires_at, edits) = bytes.split_first_chunk()?;
        let (kind, mut rest) = (CollectionKind::from_number(kind)?, edits);
        while !rest.is_empty() {
            CollectionEdit::take(kind, &mut rest)?;
        }
        let version = Some(Hlc(u64::from_le_bytes(*version))).filter(|version| version.0 > 0)?;
        let expires_at = i64::from_le_bytes(*expires_at).try_into().ok()?;
        (replaces <= 1).then_some(MirroredChange { kind, replaces: replaces == 1, version, expires_at, edits })
    }
}

/// The version of a mirrored collection, unless it gets one of its own.
pub(super) fn kept_version(kind: CollectionKind, source: Hlc) -> Option<Version> {
    kind.is_ordered().then_some(Version { hlc: source, node: 0 })
}

fn growth_of(changes: &[MirroredChange<'_>]) -> Growth {
    changes.iter().fold(Growth::NONE, |sum, change| {
        let adds = |edit: &CollectionEdit<'_>| match *edit {
            CollectionEdit::Put(_) | CollectionEdit::Insert(..) => true,
            CollectionEdit::Splice(_, _, removed, bytes) => bytes.len() > removed,
            CollectionEdit::Remove(_) | CollectionEdit::Cut(..) => false,
        };
        let elements = CollectionEdit::all(change.kind, change.edits).filter(adds).count();
        let bytes = if elements > 0 { change.edits.len() } else { 0 };
        Growth { elements: sum.elements + elements, bytes: sum.bytes + bytes, longest: 0 }
    })
}

async fn apply_edits(draft: &mut CollectionDraft, kind: CollectionKind, edits: &[u8], meter: &mut WorkMeter) {
    for edit in CollectionEdit::all(kind, edits) {
        let len = draft.view().len();
        match edit {
            CollectionEdit::Put(element) => _ = draft.put(element),
            CollectionEdit::Remove(name) => _ = draft.remove(name),
            CollectionEdit::Insert(rank, item) => draft.insert(rank.min(len), item.name),
            CollectionEdit::Cut(rank, count) => draft.cut(rank.min(len)..rank.saturating_add(count).min(len)),
            CollectionEdit::Splice(name, offset, removed, bytes) => {
                draft.splice(name, offset..offset.saturating_add(removed), bytes);
            }
        }
        meter.tick().await;
    }
}

/// Many edits go to a draft, which is then installed.
impl Store {
    /// The changes that [`Store::mirror`] would apply, from the last on that replaces all. `None` if there is none, or
    /// if one of them is of another kind or has expired.
    pub(crate) fn due_changes<'a>(
        &self,
        key: &[u8],
        changes: &[MirroredChange<'a>],
        now: Millis,
    ) -> Option<Vec<MirroredChange<'a>>> {
        let mut due = changes[changes.iter().rposition(|change| change.replaces).unwrap_or(0)..].to_vec();
        let MirroredChange { kind, replaces, .. } = *due.first()?;
        due.iter().all(|change| change.kind == kind && !(1..=now).contains(&change.expires_at)).then_some(())?;
        let known = if replaces { None } else { self.writable(self.locate(key), key, kind, now).ok()? };
        if kind.is_ordered() {
            let mut latest = if replaces { Hlc::ZERO } else { known?.meta.version.hlc };
            due.retain(|change| {
                let is_newer = change.version > latest;
                latest = latest.max(change.version);
                is_newer
            });
        }
        Some(due).filter(|due| !due.is_empty())
    }

    /// The work of applying [due changes](Store::due_changes) to a draft, if there is room for one.
    pub(crate) fn mirroring(
        &mut self,
        key: &[u8],
        due: &[MirroredChange<'_>],
        now: Millis,
    ) -> Option<impl Future<Output = (CollectionDraft, ResultRoom)> + use<>> {
        let (kind, edits) = (due[0].kind, Vec::from_iter(due.iter().map(|change| change.edits.to_vec())));
        let bytes = edits.iter().map(Vec::len).sum();
        // An edit has two bytes at least.
        let room = self.room_for_items(key, bytes / 2, Growth { bytes, ..Growth::NONE })?;
        let known = if due[0].replaces { None } else { self.draft_of(key, kind, now).ok()? };
        let mut draft = known.unwrap_or_else(|| self.new_draft(key, kind));
        Some(async move {
            let mut meter = WorkMeter::default();
            for edits in &edits {
                apply_edits(&mut draft, kind, edits, &mut meter).await;
                // The key would be gone, and edits by rank need one.
                if kind.is_ordered() && draft.view().is_empty() {
                    break;
                }
            }
            draft.touch();
            (draft, room)
        })
    }

    /// Stores the result of [`Store::mirroring`].
    ///
    /// # Errors
    /// As [`Store::admit_growth`] and [`Store::install`].
    pub(crate) fn install_mirrored(
        &mut self,
        key: &[u8],
        draft: CollectionDraft,
        due: &[MirroredChange<'_>],
        now: Millis,
    ) -> Result<(), StoreError> {
        self.admit_growth(self.locate(key), key, growth_of(due), now)?;
        due.iter().for_each(|change| self.entries.resume_clock(change.version));
        let MirroredChange { version, expires_at, .. } = due[due.len() - 1];
        self.install_on(InstallTerms { expires_at, is_admitted: true, mirrors: Some(version) }, key, draft, now)
    }
}

impl Store {
    /// Applies a change, unless the key is already past it.
    ///
    /// # Errors
    /// As [`Store::admit_growth`].
    pub fn mirror(&mut self, key: &[u8], change: MirroredChange<'_>, now: Millis) -> Result<(), StoreError> {
        let (hash, kind, growth) = (self.locate(key), change.kind, growth_of(&[change]));
        self.admit_growth(hash, key, growth, now)?;
        let is_due = |known: Option<Version>| !kind.is_ordered() || known.is_some_and(|it| it.hlc < change.version);
        if change.replaces {
            self.delete(hash, key, now)?;
        } else if !self.writable(hash, key, kind, now).is_ok_and(|known| is_due(known.map(|it| it.meta.version))) {
            return Ok(());
        }
        self.entries.resume_clock(change.version);
        let mut writer = self.write_collection(key, kind, growth, now)?;
        writer.0.version = kept_version(kind, change.version);
        writer.expire_at(change.expires_at);
        without_pause(apply_edits(&mut writer, kind, change.edits, &mut WorkMeter::default()));
        Ok(())
    }
}
