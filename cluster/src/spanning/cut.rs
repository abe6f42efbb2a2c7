//! Finds ends for the stored logs of all shards at which each transaction is whole. Pure.
//!
//! Each node logs by its own clock, so the logs as of one time may have a step of a transaction without its cause. Such
//! a log is followed further, until these rules hold:
//!
//! | if the ends include | they also include |
//! |---|---|
//! | a commit | all its locks, and its staged shares |
//! | the release of a committed try | its commit |
//! | the end of an outcome | all its releases |
//!
//! Causes lie before their effects, so that takes no longer than the clocks differ. Then each lock has its outcome or
//! none, as after a crash, and the shares of the outcomes are still to run.
//!
//! Not here: reading the files, and running those shares (the driver).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gridkv_engine::Millis;
use gridkv_engine::coding::take_u64;
use gridkv_engine::collection::{CollectionChange, CollectionEdit};
use gridkv_engine::hash::ShardId;
use gridkv_engine::hlc::Version;
use gridkv_engine::journal::JournalChange;
use gridkv_engine::ledger::is_ledger;

use super::staging::{self, PieceField};
use super::step::{HOLDER, ShardShare, TryField, TxnTry};
use super::table::OUTCOME;

/// How far the clocks of two nodes may differ. A node is quarantined long before.
pub const WINDOW_MS: Millis = 10_000;

#[derive(Clone, Debug)]
enum LedgerEdit {
    Put(TryField, Vec<u8>),
    Remove(TryField),
    /// A piece of a staged share. It ends with the lock of its try.
    Stage(PieceField, Vec<u8>),
    Clear,
}

fn with_kind(kind: u8, mut field: TryField) -> TryField {
    field[0] = kind;
    field
}

/// The shares in the field of an outcome.
fn shares_in(mut outcome: &[u8]) -> Vec<(ShardId, ShardShare<'_>)> {
    TxnTry::take(&mut outcome).and_then(|_| ShardShare::read_all(outcome)).unwrap_or_default()
}

/// The locks and outcomes of one copy of a shard, around a moment.
#[derive(Clone, Debug, Default)]
pub struct LedgerTrail {
    /// The last turn that is included.
    pub last_turn: Option<u64>,
    /// The fields of tries after that turn, and those that have gone shortly before.
    open: BTreeMap<TryField, Vec<u8>>,
    ended: BTreeSet<TryField>,
    /// The pieces of the open tries.
    pieces: BTreeMap<PieceField, Vec<u8>>,
    /// The edits of the present turn, and those of the turns shortly after the moment.
    pending: Vec<LedgerEdit>,
    later: VecDeque<(u64, Vec<LedgerEdit>)>,
    is_beyond: bool,
}

impl LedgerTrail {
    /// Takes the next change of the shard.
    pub fn on_change(&mut self, change: &JournalChange<'_>) {
        let field = |name: &[u8]| TryField::try_from(name).ok().filter(|it| [HOLDER, OUTCOME].contains(&it[0]));
        match (*change, CollectionChange::of(change)) {
            (_, Some(CollectionChange { key, kind, base, edits, .. })) if is_ledger(key) => {
                self.pending.extend((base == Version::ZERO).then_some(LedgerEdit::Clear));
                self.pending.extend(CollectionEdit::all(kind, edits).filter_map(|edit| match edit {
                    CollectionEdit::Put(it) => Some(match staging::as_piece(it.name) {
                        Some(piece) => LedgerEdit::Stage(piece, it.value.to_vec()),
                        None => LedgerEdit::Put(field(it.name)?, it.value.to_vec()),
                    }),
                    CollectionEdit::Remove(name) => field(name).map(LedgerEdit::Remove),
                    _ => None,
                }));
            }
            (JournalChange::Remove { key }, _) if is_ledger(key) => self.pending.push(LedgerEdit::Clear),
            (JournalChange::Clear { .. }, _) => self.pending.push(LedgerEdit::Clear),
            _ => {}
        }
    }

    /// Whether the present turn has changed the ledger.
    pub fn has_pending_edits(&self) -> bool {
        !self.pending.is_empty()
    }

    /// A turn with changes or notes of the shard has ended at a time. Returns whether it lies before the moment.
    pub fn on_turn(&mut self, turn: u64, time: Millis, moment: Millis) -> bool {
        let edits = std::mem::take(&mut self.pending);
        self.is_beyond |= time > moment;
        if !self.is_beyond {
            self.include(turn, edits);
            if time < moment.saturating_sub(WINDOW_MS) {
                self.ended.clear();
            }
        } else if !edits.is_empty() && time <= moment.saturating_add(WINDOW_MS) {
            self.later.push_back((turn, edits));
        }
        !self.is_beyond
    }

    fn include(&mut self, turn: u64, edits: Vec<LedgerEdit>) {
        self.last_turn = Some(turn);
        for edit in edits {
            match edit {
                LedgerEdit::Put(field, value) => {
                    self.ended.remove(&field);
                    self.open.insert(field, value);
                }
                LedgerEdit::Remove(field) => {
                    self.ended.extend(self.open.remove(&field).map(|_| field));
                    self.pieces.retain(|piece, _| staging::holder_of(piece) != field);
                }
                LedgerEdit::Stage(field, piece) => _ = self.pieces.insert(field, piece),
                LedgerEdit::Clear => {
                    self.ended.extend(std::mem::take(&mut self.open).into_keys());
                    self.pieces.clear();
                }
            }
        }
    }

    /// How many of its later turns the included steps of all shards need.
    fn needed(&self, all: &[LedgerTrail]) -> usize {
        let at_anchor = |holder: &[u8]| TxnTry::take(&mut { holder }).and_then(|txn| all.get(txn.anchor.index()));
        let is_forgotten = |field: &TryField| {
            let anchor = self.open.get(field).filter(|_| field[0] == HOLDER).and_then(|holder| at_anchor(holder));
            anchor.is_some_and(|anchor| anchor.ended.contains(&with_kind(OUTCOME, *field)))
        };
        let is_lock_needed = |field: TryField, holder: &[u8]| {
            let outcome = &with_kind(OUTCOME, field);
            at_anchor(holder).is_some_and(|anchor| anchor.open.contains_key(outcome) || anchor.ended.contains(outcome))
        };
        let is_released = |field: TryField, shard: ShardId| {
            all.get(shard.index()).is_some_and(|other| other.ended.contains(&with_kind(HOLDER, field)))
        };
        let is_committed =
            |field: TryField| all.iter().any(|it| it.open.contains_key(&field) || it.ended.contains(&field));
        let is_needed = |edit: &LedgerEdit| match edit {
            LedgerEdit::Stage(piece, _) => is_committed(with_kind(OUTCOME, staging::holder_of(piece))),
            LedgerEdit::Put(field @ [HOLDER, ..], holder) => is_lock_needed(*field, holder),
            LedgerEdit::Put(field, outcome) => shares_in(outcome).iter().any(|(shard, _)| is_released(*field, *shard)),
            LedgerEdit::Remove(_) | LedgerEdit::Clear => false,
        };
        let causes = self.later.iter().rposition(|(_, edits)| edits.iter().any(is_needed));
        let is_end_of = |field: &TryField, edit: &LedgerEdit| match edit {
            LedgerEdit::Remove(removed) => removed == field,
            edit => matches!(edit, LedgerEdit::Clear),
        };
        let release = |field| self.later.iter().position(|(_, edits)| edits.iter().any(|edit| is_end_of(field, edit)));
        let releases = self.open.keys().filter(|field| is_forgotten(field)).filter_map(release);
        releases.chain(causes).max().map_or(0, |last| last + 1)
    }
}

/// A share that a shard has yet to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenShare {
    /// That shard.
    pub shard: ShardId,
    /// The request of the driver; `None` if the shard is to be emptied.
    pub request: Option<Vec<u8>>,
    /// The time of its lock.
    pub locked_at: Millis,
}

/// Moves the ends of all shards on as far as needed. Returns the shares that make their transactions whole.
pub fn settle(all: &mut [LedgerTrail]) -> Vec<OpenShare> {
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for shard in 0..all.len() {
            for _ in 0..all[shard].needed(all) {
                let (turn, edits) = all[shard].later.pop_front().expect("it was counted");
                all[shard].include(turn, edits);
                has_moved = true;
            }
        }
    }
    let outcomes = all.iter().flat_map(|anchor| &anchor.open).filter(|(field, _)| field[0] == OUTCOME);
    let shares = outcomes.flat_map(|(field, outcome)| shares_in(outcome).into_iter().map(move |it| (*field, it)));
    let open = |(field, (shard, share)): (TryField, (ShardId, ShardShare<'_>))| {
        let (trail, field) = (all.get(shard.index())?, with_kind(HOLDER, field));
        let mut holder = &trail.open.get(&field)?[..];
        let locked_at = TxnTry::take(&mut holder).and_then(|_| take_u64(&mut holder))?;
        let request = match share {
            ShardShare::Nothing => return None,
            ShardShare::Run(request) => Some(request.into_owned()),
            ShardShare::Staged(length) => Some(staging::joined(&field, length, |it| Some(&trail.pieces.get(it)?[..]))?),
            ShardShare::Clear => None,
        };
        Some(OpenShare { shard, request, locked_at })
    };
    shares.filter_map(open).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeNo;

    const TRY: TxnTry = TxnTry {
        coordinator: 1,
        number: 1,
        age: 1,
        term: 1,
        layout: 0,
        patience_ms: 1,
        incarnation: NodeNo(1),
        anchor: ShardId(0),
    };

    /// The anchor commits at 120 and forgets at 140; the others lock at 110 and release at 130, by true time.
    /// The last shard gets its share in two pieces, at 112 and 115.
    fn trails(skews: [Millis; 3], moment: Millis) -> Vec<LedgerTrail> {
        let (lock, outcome) = (with_kind(HOLDER, [1; 17]), with_kind(OUTCOME, [1; 17]));
        let (mut holder, mut shares) = (Vec::new(), Vec::new());
        TRY.write(&mut holder);
        ShardShare::Run(b"share"[..].into()).write_for(ShardId(1), &mut shares);
        ShardShare::Staged(5).write_for(ShardId(2), &mut shares);
        let trail = |(shard, skew): (usize, Millis)| {
            let (field, value, time) = if shard == 0 { (outcome, &shares[..], 120) } else { (lock, &[0; 8][..], 110) };
            let mut trail = LedgerTrail::default();
            let piece = |number, bytes: &[u8]| LedgerEdit::Stage(staging::piece_field(&lock, number), bytes.to_vec());
            let mut edits = vec![(0, LedgerEdit::Put(field, [&holder, value].concat()))];
            edits.extend([(2, piece(0, b"sha")), (5, piece(1, b"re"))].into_iter().filter(|_| shard == 2));
            edits.push((20, LedgerEdit::Remove(field)));
            for (turn, edit) in edits {
                trail.pending.push(edit);
                trail.on_turn(turn, time + turn + skew, moment);
            }
            trail
        };
        skews.into_iter().enumerate().map(trail).collect()
    }

    #[test]
    fn a_transaction_is_in_all_shards_or_in_none_at_any_moment_and_with_any_clocks() {
        let mut kinds = BTreeSet::new();
        for (skews, moment) in
            (0..27).flat_map(|of| (100..220).map(move |at| ([of % 3, of / 3 % 3, of / 9].map(|it| 35 * it), at)))
        {
            let mut all = trails(skews, moment);
            let shares = settle(&mut all);
            assert!(shares.iter().all(|share| share.request.as_deref() == Some(b"share")));
            let is_committed = all[0].last_turn.is_some();
            for shard in [1, 2] {
                let runs = shares.iter().filter(|share| share.shard.index() == shard).count();
                let times = runs + usize::from(all[shard].last_turn == Some(20));
                assert_eq!(times, usize::from(is_committed), "{skews:?} {moment} {shard}");
                kinds.insert((is_committed, runs));
            }
        }
        assert_eq!(kinds.len(), 3);
    }
}
