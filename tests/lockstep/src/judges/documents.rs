//! Derives from the writes which states a document may have had at each time. `searches` judges queries by that.
//!
//! One client writes each key, so its states follow each other. A state may begin when its write is sent, and has ended
//! when the next write is answered:
//!
//! ```text
//!   writes    ├─ A ─┤        ├─ B ─┤        ├─ C, unknown
//!   state A   ├────────────────────┤
//!   state B                  ├─────────────────────────────▶
//!   state C                                 ├──────────────▶
//! ```
//!
//! A write of unknown fate may take effect at any later time, so its client leaves the key alone after that pipeline.
//! A refused write gives no state, and neither does a step in the middle of a transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use super::excuses::Excuses;
use super::{Attempt, Fate};
use crate::model::time::{MILLI, NEVER, Nanos, SECOND};
use crate::scenario::EvictedKeys;

/// A clock begins at most 20 ms from the truth, and a node rounds it.
const CLOCK_ERROR: Nanos = 22 * MILLI;
/// It then drifts by at most one part in so many.
const DRIFT: Nanos = 20_000;
/// More than any fault sets a clock wrong, or holds a thread.
const WRONG_CLOCK: Nanos = 4_000 * SECOND;
/// Without a fault, a write goes by a reading of the clock that is at most so old.
const CLOCK_AGE: Nanos = 200 * MILLI;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DocumentKey {
    pub(crate) number: u64,
    /// Otherwise the key holds a hash.
    pub(crate) is_json: bool,
    /// Whether its name has the prefix of the indexes.
    pub(crate) is_covered: bool,
}

impl fmt::Display for DocumentKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (place, kind) = (if self.is_covered { "in" } else { "out" }, if self.is_json { 'j' } else { 'h' });
        write!(f, "searched:{place}:{kind}{}", self.number)
    }
}

impl DocumentKey {
    pub(crate) fn named(name: &str) -> Option<DocumentKey> {
        let number = name.trim_start_matches(|it: char| !it.is_ascii_digit()).parse().ok()?;
        let key = DocumentKey { number, is_json: name.contains(":j"), is_covered: name.contains(":in:") };
        (key.to_string() == name).then_some(key)
    }
}

/// The fields of a document. No two writes store the same number, or the same padding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DocumentFields {
    pub(crate) tag: Option<u64>,
    pub(crate) number: Option<u64>,
    pub(crate) padding: Option<u64>,
}

/// What one command does to one key. Times are true ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DocumentEdit {
    /// Sets the given fields, and makes the key if necessary.
    Set(DocumentFields),
    /// Sets the number only if the key exists.
    Renumber(u64),
    DropTag,
    Delete,
    ExpireAt(Nanos),
    ExpireTagAt(Nanos),
    Persist,
    RenameTo(DocumentKey),
}

/// One request. Its edits take effect together.
#[derive(Clone, Debug)]
pub(crate) struct DocumentWrite {
    pub(crate) attempt: Attempt,
    pub(crate) edits: Vec<(DocumentKey, DocumentEdit)>,
}

impl DocumentWrite {
    pub(crate) fn keys(&self) -> impl Iterator<Item = DocumentKey> {
        let target = |edit: &DocumentEdit| if let DocumentEdit::RenameTo(target) = edit { Some(*target) } else { None };
        self.edits.iter().flat_map(move |(key, edit)| [Some(*key), target(edit)]).flatten()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HeldDocument {
    fields: DocumentFields,
    expires: Nanos,
    tag_expires: Nanos,
}

/// `None` stands for a key that does not exist.
type DocumentState = Option<HeldDocument>;

fn lasting(fields: DocumentFields) -> HeldDocument {
    HeldDocument { fields, expires: NEVER, tag_expires: NEVER }
}

fn without_tag(document: HeldDocument) -> HeldDocument {
    HeldDocument { fields: DocumentFields { tag: None, ..document.fields }, tag_expires: NEVER, ..document }
}

fn edited(state: DocumentState, edit: DocumentEdit) -> DocumentState {
    let is_set = matches!(edit, DocumentEdit::Set(_));
    let mut document = state.or(is_set.then(|| lasting(DocumentFields::default())))?;
    let fields = &mut document.fields;
    match edit {
        DocumentEdit::Set(DocumentFields { tag, number, padding }) => {
            (fields.tag, fields.number) = (tag.or(fields.tag), number.or(fields.number));
            fields.padding = padding.or(fields.padding);
            document.tag_expires = if tag.is_some() { NEVER } else { document.tag_expires };
        }
        DocumentEdit::Renumber(number) => fields.number = Some(number),
        DocumentEdit::DropTag => document = without_tag(document),
        DocumentEdit::ExpireAt(time) => document.expires = time,
        DocumentEdit::ExpireTagAt(time) => document.tag_expires = fields.tag.map_or(NEVER, |_| time),
        DocumentEdit::Persist => document.expires = NEVER,
        DocumentEdit::Delete | DocumentEdit::RenameTo(_) => return None,
    }
    Some(document)
}

#[derive(Clone, Debug)]
struct DocumentVersion {
    state: DocumentState,
    /// From the earliest beginning to the latest end, which is `NEVER` for a state that the key may still have.
    time: Range<Nanos>,
    /// The request that has made it, or 0.
    request: u64,
}

const UNWRITTEN: DocumentVersion = DocumentVersion { state: None, time: 0..NEVER, request: 0 };

#[derive(Clone, Debug)]
pub(crate) struct DocumentHistory {
    versions: BTreeMap<DocumentKey, Vec<DocumentVersion>>,
    evicted: EvictedKeys,
    has_wrong_clock: bool,
}

impl DocumentHistory {
    /// The pipelines of each client must be in their order.
    pub(crate) fn of(pipelines: &[Vec<DocumentWrite>], evicted: EvictedKeys, excuses: &Excuses) -> DocumentHistory {
        let has_wrong_clock = !excuses.clock_setbacks.is_empty();
        let mut history = DocumentHistory { versions: BTreeMap::new(), evicted, has_wrong_clock };
        for pipeline in pipelines {
            let (mut doubtful, mut keys_in_doubt) = (Vec::new(), BTreeSet::new());
            for write in pipeline {
                write.keys().for_each(|key| _ = history.versions.entry(key).or_insert_with(|| vec![UNWRITTEN]));
                let Attempt { sent, ended, fate, .. } = write.attempt;
                if fate == Fate::Done && !write.keys().any(|key| keys_in_doubt.contains(&key)) {
                    let age = if excuses.is_troubled(sent..ended) { WRONG_CLOCK } else { CLOCK_AGE };
                    history.add_certain(write, sent.saturating_sub(age)..ended);
                } else if fate != Fate::Refused {
                    keys_in_doubt.extend(write.keys());
                    doubtful.push(write);
                }
            }
            // These may take effect in any order. A transaction with an error among its replies may do so in part.
            while doubtful.iter().filter(|write| history.add_doubtful(write)).count() > 0 {}
        }
        history
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = DocumentKey> {
        self.versions.keys().copied()
    }

    /// All that a read in this time may find. `None` stands for no document.
    pub(crate) fn states(&self, key: DocumentKey, time: Range<Nanos>) -> BTreeSet<Option<DocumentFields>> {
        let views = self.during(key, time.clone()).flat_map(|version| self.views(version.state, time.clone()));
        views.map(|state| state.map(|document| document.fields)).collect()
    }

    /// The requests that have made those states.
    pub(crate) fn writes(&self, key: DocumentKey, time: Range<Nanos>) -> impl Iterator<Item = u64> {
        self.during(key, time).map(|version| version.request).filter(|request| *request > 0)
    }

    /// Replaces all that is known of a key by the results of these reads.
    pub(crate) fn settle(&mut self, key: DocumentKey, reads: &[(u64, Option<DocumentFields>)]) {
        let version = |&(request, fields): &(u64, Option<_>)| DocumentVersion {
            state: fields.map(lasting),
            request,
            ..UNWRITTEN
        };
        self.versions.insert(key, reads.iter().map(version).collect());
        self.evicted = EvictedKeys::None;
    }

    fn during(&self, key: DocumentKey, time: Range<Nanos>) -> impl Iterator<Item = &DocumentVersion> {
        let versions = self.versions.get(&key).map_or(&[UNWRITTEN][..], Vec::as_slice);
        versions.iter().filter(move |version| version.time.start <= time.end && time.start <= version.time.end)
    }

    /// What expiry and eviction may have left of a state in this time.
    fn views(&self, state: DocumentState, time: Range<Nanos>) -> Vec<DocumentState> {
        let Some(document) = state else { return vec![None] };
        let error = |due: Nanos| if self.has_wrong_clock { WRONG_CLOCK } else { CLOCK_ERROR + due / DRIFT };
        let may_be_over = |due: Nanos| due != NEVER && due.saturating_sub(error(due)) <= time.end;
        let may_last = |due: Nanos| due == NEVER || time.start <= due + error(due);
        let may_be_evicted = match self.evicted {
            EvictedKeys::None => false,
            EvictedKeys::Expiring => document.expires != NEVER,
            EvictedKeys::All => true,
        };
        let views = [
            (None, may_be_over(document.expires) || may_be_evicted),
            (state, may_last(document.expires) && may_last(document.tag_expires)),
            (Some(without_tag(document)), may_last(document.expires) && may_be_over(document.tag_expires)),
        ];
        views.into_iter().filter_map(|(view, is_possible)| is_possible.then_some(view)).collect()
    }

    fn latest(&self, key: DocumentKey) -> BTreeSet<DocumentState> {
        self.during(key, NEVER..NEVER).map(|version| version.state).collect()
    }

    /// The states that one edit may leave in its keys. Its node's clock has shown a time in this range.
    fn effects(
        &self,
        (key, edit): (DocumentKey, DocumentEdit),
        before: &BTreeSet<DocumentState>,
        clock: Range<Nanos>,
    ) -> Vec<(DocumentKey, BTreeSet<DocumentState>)> {
        let found = before.iter().flat_map(|state| self.views(*state, clock.clone()));
        let mut effects = vec![(key, found.clone().map(|state| edited(state, edit)).collect())];
        if let DocumentEdit::RenameTo(target) = edit {
            effects.push((target, found.filter(Option::is_some).collect()));
        }
        effects
    }

    fn add_certain(&mut self, write: &DocumentWrite, clock: Range<Nanos>) {
        let mut states = BTreeMap::from_iter(write.keys().map(|key| (key, self.latest(key))));
        for &(key, edit) in &write.edits {
            states.extend(self.effects((key, edit), &states[&key], clock.clone()));
        }
        let Attempt { id: request, sent, ended, .. } = write.attempt;
        for (key, states) in states {
            let versions = self.versions.entry(key).or_default();
            versions.iter_mut().for_each(|version| version.time.end = version.time.end.min(ended));
            versions.extend(states.into_iter().map(|state| DocumentVersion { state, time: sent..NEVER, request }));
        }
    }

    /// Returns whether the write has added a state.
    fn add_doubtful(&mut self, write: &DocumentWrite) -> bool {
        let (Attempt { id: request, sent, .. }, mut has_added) = (write.attempt, false);
        for &(key, edit) in &write.edits {
            for (key, states) in self.effects((key, edit), &self.latest(key), 0..NEVER) {
                for &state in states.difference(&self.latest(key)) {
                    self.versions.entry(key).or_default().push(DocumentVersion { state, time: sent..NEVER, request });
                    has_added = true;
                }
            }
        }
        has_added
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::DocumentEdit::{Delete, ExpireAt, ExpireTagAt, Persist, RenameTo, Renumber};
    use super::Fate::{Done, Refused, Unknown};
    use super::*;

    pub(in crate::judges) const A: DocumentKey = DocumentKey { number: 1, is_json: false, is_covered: true };
    pub(in crate::judges) const B: DocumentKey = DocumentKey { number: 2, ..A };

    pub(in crate::judges) fn fields(tag: u64, number: u64) -> DocumentFields {
        DocumentFields { tag: Some(tag), number: Some(number), padding: None }
    }

    pub(in crate::judges) fn set(tag: u64, number: u64) -> DocumentEdit {
        DocumentEdit::Set(fields(tag, number))
    }

    pub(in crate::judges) fn write(id: u64, fate: Fate, edits: &[(DocumentKey, DocumentEdit)]) -> DocumentWrite {
        DocumentWrite { attempt: Attempt::example(id, fate), edits: edits.into() }
    }

    pub(in crate::judges) fn history(pipeline: &[DocumentWrite]) -> DocumentHistory {
        DocumentHistory::of(&[pipeline.into()], EvictedKeys::None, &Excuses::default())
    }

    /// The numbers that a key may have in the middle of that second; 0 stands for no document.
    fn numbers(history: &DocumentHistory, key: DocumentKey, second: u64) -> Vec<u64> {
        let time = second * SECOND + SECOND / 2;
        history.states(key, time..time).iter().map(|it| it.map_or(0, |fields| fields.number.unwrap())).collect()
    }

    #[test]
    fn a_state_lasts_from_its_request_to_the_reply_of_the_next_write_that_is_not_refused() {
        let writes = [(1, Done), (3, Refused), (5, Done)].map(|(id, fate)| write(id, fate, &[(A, set(1, id))]));
        let seen = [0, 1, 2, 3, 4, 5, 6].map(|second| numbers(&history(&writes), A, second));
        assert_eq!(seen, [&[0][..], &[0, 1], &[1], &[1], &[1], &[1, 5], &[5]]);
    }

    #[test]
    fn a_transaction_shows_only_its_last_state() {
        let writes =
            [write(1, Done, &[(A, set(1, 1))]), write(2, Done, &[(A, Delete), (A, set(1, 2)), (A, set(1, 3))])];
        assert_eq!(numbers(&history(&writes), A, 2), [1, 3]);
    }

    #[test]
    fn an_unknown_write_may_come_after_later_ones_and_leaves_other_keys_certain() {
        let writes = [
            write(1, Unknown, &[(A, Renumber(7))]),
            write(2, Done, &[(A, set(1, 2))]),
            write(3, Done, &[(B, set(1, 3))]),
        ];
        assert_eq!([A, B].map(|key| numbers(&history(&writes), key, 9)), [&[0, 2, 7][..], &[3]]);
    }

    #[test]
    fn a_renamed_document_keeps_its_expiry() {
        let writes =
            [write(1, Done, &[(A, set(1, 1)), (A, ExpireAt(5 * SECOND))]), write(2, Done, &[(A, RenameTo(B))])];
        let seen = [(A, 3), (B, 3), (B, 5)].map(|(key, second)| numbers(&history(&writes), key, second));
        assert_eq!(seen, [[0], [1], [0]]);
    }

    #[test]
    fn a_tag_expires_alone_and_an_expired_key_does_not_return() {
        let expiries = [(A, set(1, 1)), (A, ExpireTagAt(3 * SECOND)), (A, ExpireAt(5 * SECOND))];
        let history = history(&[write(1, Done, &expiries), write(6, Done, &[(A, Persist)])]);
        let seen = [2, 4, 7].map(|second| Vec::from_iter(history.states(A, second * SECOND..second * SECOND)));
        assert_eq!(seen, [[Some(fields(1, 1))], [Some(DocumentFields { tag: None, ..fields(1, 1) })], [None]]);
    }

    #[test]
    fn eviction_and_a_wrong_clock_excuse_only_the_keys_that_they_can_hit() {
        let writes = [vec![write(1, Done, &[(A, set(1, 1)), (A, ExpireAt(50 * SECOND)), (B, set(1, 2))])]];
        let seen = |evicted, clock_setbacks| {
            let history = DocumentHistory::of(&writes, evicted, &Excuses { clock_setbacks, ..Excuses::default() });
            [A, B].map(|key| numbers(&history, key, 3))
        };
        assert_eq!(seen(EvictedKeys::None, vec![]), [[1], [2]]);
        assert_eq!(seen(EvictedKeys::None, vec![SECOND]), [&[0, 1][..], &[2]]);
        assert_eq!(seen(EvictedKeys::Expiring, vec![]), [&[0, 1][..], &[2]]);
        assert_eq!(seen(EvictedKeys::All, vec![]), [[0, 1], [0, 2]]);
    }
}
