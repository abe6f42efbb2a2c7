//! A reply of `CHANGES` as values that borrow its bytes. Pure. `docs/FEED.md` says what they mean.

use std::ops::RangeInclusive;

use gridkv::FeedState;
use gridkv_engine::collection::{CollectionEdit, CollectionKind, Element};

use super::commands::is_draft;
use crate::server::{DatabaseKey, ServerReply};

/// Edits of one collection.
pub(super) struct FedEdits<'a> {
    pub(super) kind: CollectionKind,
    /// Whether they begin at an empty collection.
    pub(super) is_new: bool,
    /// False if further pieces of its copy must follow. `None` if the feed does not tell.
    pub(super) is_whole: Option<bool>,
    pub(super) version: u64,
    pub(super) expires_at: u64,
    pub(super) edits: Vec<CollectionEdit<'a>>,
}

/// What happens to one key. An expiry of 0 means never.
pub(super) enum FedValue<'a> {
    String {
        value: &'a [u8],
        expires_at: u64,
    },
    Patch {
        offset: u64,
        bytes: &'a [u8],
        expires_at: u64,
    },
    Edits(FedEdits<'a>),
    /// The text of a JSON document.
    Json {
        text: &'a [u8],
        expires_at: u64,
    },
    /// A value of another of the modules' types, as `DUMP` gives it.
    Dumped {
        payload: &'a [u8],
        expires_at: u64,
    },
    /// Such a value has changed, and must be read.
    Opaque,
    Gone {
        has_expired: bool,
    },
}

pub(super) enum FedChange<'a> {
    Key(DatabaseKey, FedValue<'a>),
    /// A `reset` or a `clear`: each key that these slots still have will come whole.
    Slots {
        slots: RangeInclusive<u16>,
        is_reset: bool,
    },
}

pub(super) struct FedBatch<'a> {
    pub(super) cursor: String,
    pub(super) state: FeedState,
    pub(super) changes: Vec<FedChange<'a>>,
}

impl FedBatch<'_> {
    /// `None` if any part is unknown: to skip it would lose data.
    pub(super) fn of(reply: &ServerReply) -> Option<FedBatch<'_>> {
        let [cursor, state, changes] = reply.items()? else { return None };
        let state = match state.text()? {
            b"copying" => FeedState::Copying,
            b"behind" => FeedState::Behind,
            b"current" => FeedState::Current,
            _ => return None,
        };
        let mut changes: Vec<_> = changes.items()?.iter().map(change).collect::<Option<_>>()?;
        changes.retain(|change| !matches!(change, FedChange::Key(key, _) if key.is_of_export() || is_draft(key)));
        Some(FedBatch { cursor: cursor.parse()?, state, changes })
    }

    pub(super) fn has_reset(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, FedChange::Slots { is_reset: true, .. }))
    }
}

pub(super) fn kind_named(name: &ServerReply) -> Option<CollectionKind> {
    CollectionKind::EVERY.iter().copied().find(|kind| name.text() == Some(kind.name().as_bytes()))
}

fn change(reply: &ServerReply) -> Option<FedChange<'_>> {
    let [name, first, second, rest @ ..] = reply.items()? else { return None };
    let value = match (name.text()?, rest) {
        (name @ (b"reset" | b"clear"), []) => {
            return Some(FedChange::Slots { slots: first.number()?..=second.number()?, is_reset: name == b"reset" });
        }
        (b"set", [value, expiry]) => FedValue::String { value: value.text()?, expires_at: expiry.number()? },
        (b"patch", [offset, bytes, expiry]) => {
            FedValue::Patch { offset: offset.number()?, bytes: bytes.text()?, expires_at: expiry.number()? }
        }
        (b"remove", [cause]) => FedValue::Gone { has_expired: cause.text()? == b"expired" },
        (name @ (b"new" | b"edit"), [kind, version, expiry, edits, mark @ ..]) => {
            let is_whole = match mark {
                [] => None,
                [mark] => Some(mark.text()? == b"whole"),
                _ => return None,
            };
            let (kind, version, expires_at) = (kind_named(kind)?, version.parse()?, expiry.number()?);
            match edits.items()?.first().and_then(ServerReply::items) {
                Some([name, text]) if name.text()? == b"json" => FedValue::Json { text: text.text()?, expires_at },
                _ if kind.has_private_elements() => FedValue::Opaque,
                _ => {
                    let edits = edits.items()?.iter().map(|it| edit(kind, it)).collect::<Option<_>>()?;
                    FedValue::Edits(FedEdits { kind, is_new: name == b"new", is_whole, version, expires_at, edits })
                }
            }
        }
        _ => return None,
    };
    Some(FedChange::Key(DatabaseKey { database: first.number()?, name: second.text()?.to_vec() }, value))
}

fn edit(kind: CollectionKind, reply: &ServerReply) -> Option<CollectionEdit<'_>> {
    let [name, first, rest @ ..] = reply.items()? else { return None };
    Some(match (name.text()?, rest) {
        (b"put", []) => CollectionEdit::Put(Element::plain(first.text()?)),
        (b"put", [score]) if kind == CollectionKind::SortedSet => {
            CollectionEdit::Put(Element::scored(first.text()?, score.parse()?))
        }
        (b"put", [value]) => CollectionEdit::Put(Element::pair(first.text()?, value.text()?)),
        (b"put", [value, at]) => CollectionEdit::Put(Element::pair(first.text()?, value.text()?).until(at.number()?)),
        (b"insert", [rank]) => CollectionEdit::Insert(rank.number()?, Element::plain(first.text()?)),
        (b"remove", []) => CollectionEdit::Remove(first.text()?),
        (b"cut", [count]) => CollectionEdit::Cut(first.number()?, count.number()?),
        _ => return None,
    })
}
