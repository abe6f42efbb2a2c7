//! One read of the change feed: which shards are asked for how much, and what their answers amount to. Pure.
//!
//! Shards are asked in rounds, and share the room of the batch. One that has more goes to the end of the queue. One
//! change of each batch may be longer than the room. Another shard is first each time, so none is always left out.
//!
//! A reader may apply a batch and then send its cursor again. So a shard's copy begins behind its reset in one batch,
//! or from a mark that the reader has sent: otherwise nothing would tell it of keys that were removed in between.
//!
//! It may send that cursor to another node, too, which still has the records. So in a cluster a reset takes two
//! batches. The first only gives a mark that no replica has, and the reader drops its keys when it has sent that.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use gridkv_cluster::ids::LogPosition;
use gridkv_engine::hash::{KeyHash, Keyspace, SLOTS, ShardId};

use super::batch::{Change, ChangeBatch, FeedState, read_changes};
use crate::data::feed::cursor::{ChangeCursor, FeedPlace, PATCHED_SOURCE, ShardMark};
use crate::data::feed::wire::{FeedAnswer, FeedAsk, FeedQuestion, ShardProgress};

/// Most shards and bytes of a round. A solo core answers all its questions in one go.
const ROUND_SHARDS: usize = 512;
const ROUND_BYTES: usize = 1 << 20;
/// Most rounds between two waits. Records without changes take rounds, but no room.
const MOST_ROUNDS: usize = 128;
/// The least room of a question. A smaller rest of the batch stays empty.
const LEAST_ROOM: usize = 256;
const ALL_SLOTS: RangeInclusive<u16> = 0..=SLOTS - 1;
/// No shard has this term, so each replica of each release answers that the reader has lost its place.
const BEFORE_RESET: ShardMark =
    ShardMark { at: LogPosition { term: u64::MAX, index: 1 }, offset: 0, copy: None, pieces: None };
pub(super) const UNREADABLE: &str = "ERR another node's part of the change feed cannot be read";

/// The slots that a shard may have keys of.
pub(crate) fn slots_of(keyspace: Keyspace, ShardId(shard): ShardId) -> RangeInclusive<u16> {
    let each = SLOTS / keyspace.shards.get();
    if keyspace.by_slots { shard * each..=shard * each + (each - 1) } else { ALL_SLOTS }
}

#[derive(Debug)]
pub(super) struct FeedPlan {
    keyspace: Keyspace,
    source: u64,
    takes_patches: bool,
    marks: Vec<Option<ShardMark>>,
    /// Shards without a mark get the present one, and no copy.
    is_from_now: bool,
    /// The shards that an earlier batch has reset without reaching them. They get only a mark, before their first page.
    lacks_mark: Vec<bool>,
    /// The shards that this batch may reset.
    may_reset: Vec<bool>,
    /// Whether the reader has had all of a shard at some moment of this read.
    is_through: Vec<bool>,
    /// The shards to ask, with the room that each needs.
    queue: VecDeque<(ShardId, usize)>,
    left: usize,
    rounds: usize,
    has_passed: bool,
    /// All marks were dropped, so the answers that are under way mean nothing.
    has_restarted: bool,
    changes: Vec<Change>,
    /// See [`ChangeBatch::unfinished`].
    unfinished: Vec<usize>,
    failure: Option<String>,
    /// Whether a shard of the last round waits for its disk.
    pub(super) awaits_disk: bool,
}

impl FeedPlan {
    /// Begins at a cursor. `source` names the cluster; a cursor of another one is reset. A reader that has
    /// begun without patches gets none.
    pub(super) fn new(
        keyspace: Keyspace,
        source: u64,
        ChangeCursor(place): ChangeCursor,
        wants_patches: bool,
    ) -> FeedPlan {
        let takes_patches = wants_patches && !matches!(place, FeedPlace::Within { source: its, .. } if its == source);
        let sources = [source, source ^ PATCHED_SOURCE];
        let (shards, is_from_now) = (usize::from(keyspace.shards.get()), place == FeedPlace::Now);
        let (marks, changes) = match place {
            FeedPlace::Within { source: its, marks } if sources.contains(&its) && marks.len() == shards => {
                (marks, Vec::new())
            }
            FeedPlace::Now => (vec![None; shards], Vec::new()),
            _ => (vec![None; shards], vec![Change::Reset { slots: ALL_SLOTS }]),
        };
        let lacks_mark = marks.iter().map(|mark| mark.is_none() && !is_from_now && changes.is_empty()).collect();
        FeedPlan {
            keyspace,
            source: sources[usize::from(takes_patches)],
            takes_patches,
            lacks_mark,
            may_reset: vec![true; shards],
            marks,
            is_from_now,
            is_through: vec![false; shards],
            queue: VecDeque::new(),
            left: 0,
            rounds: 0,
            has_passed: false,
            has_restarted: false,
            changes,
            unfinished: Vec::new(),
            failure: None,
            awaits_disk: false,
        }
    }

    /// The same where other nodes may answer the reader's cursor, too.
    pub(super) fn in_cluster(self) -> FeedPlan {
        FeedPlan { may_reset: self.marks.iter().map(|mark| *mark == Some(BEFORE_RESET)).collect(), ..self }
    }

    /// Queues all shards, for so many bytes of changes. `random` chooses the first.
    pub(super) fn look(&mut self, bytes: usize, random: u64) {
        let shards = self.keyspace.shards.get();
        self.queue = (0..shards).map(|nth| (ShardId(nth.wrapping_add(random as u16) % shards), 0)).collect();
        (self.left, self.rounds) = (bytes, 0);
    }

    /// The next questions; none if the batch is complete. `may_pass` is asked for the room of a long change.
    pub(super) fn next_round(&mut self, mut may_pass: impl FnMut(usize) -> bool) -> Vec<(ShardId, FeedQuestion)> {
        (self.rounds, self.awaits_disk) = (self.rounds + 1, false);
        let mut free = self.left.min(ROUND_BYTES);
        let shards = self.queue.len().min(ROUND_SHARDS).min(free / LEAST_ROOM);
        if shards == 0 || self.rounds > MOST_ROUNDS || self.has_restarted {
            return Vec::new();
        }
        let (share, mut round) = (free / shards, Vec::new());
        while round.len() < shards
            && let Some((shard, needs)) = self.queue.pop_front()
        {
            let mut room = share.min(free).max(needs);
            if free < LEAST_ROOM || room > free && !round.is_empty() {
                self.queue.push_front((shard, needs));
                break;
            } else if room <= free {
                free -= room;
            } else if needs <= self.left || !self.has_passed && may_pass(needs) {
                (self.has_passed, room, free) = (self.has_passed || needs > self.left, needs, 0);
            } else {
                continue;
            }
            let mark = self.marks[shard.index()];
            let gets_mark = self.is_from_now && mark.is_none() || self.lacks_mark[shard.index()];
            let ask = if gets_mark { FeedAsk::Now } else { FeedAsk::Changes(mark) };
            round.push((shard, FeedQuestion { ask, room, takes_patches: self.takes_patches }));
        }
        round
    }

    /// Takes a shard's answer, or the error in its place.
    pub(super) fn on_answer(&mut self, shard: ShardId, answer: Result<Vec<u8>, String>) {
        if !self.has_restarted
            && let Err(why) = answer.and_then(|bytes| self.take(shard, &bytes.into()).ok_or(UNREADABLE.to_owned()))
        {
            self.fail(why);
        }
    }

    /// Notes why some shard is left out.
    pub(super) fn fail(&mut self, why: String) {
        self.failure.get_or_insert(why);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    fn take(&mut self, shard: ShardId, bytes: &Bytes) -> Option<()> {
        let (FeedAnswer { changes, mark, progress }, slots) =
            (FeedAnswer::read(bytes)?, slots_of(self.keyspace, shard));
        self.left = self.left.saturating_sub(changes.len());
        for change in read_changes(bytes, changes, &slots)? {
            self.push(change);
            if self.has_restarted {
                return Some(());
            }
        }
        // A piece is the last change of its answer.
        if !changes.is_empty() && mark.pieces.is_some_and(|place| place.elements > 0 || place.scan > 0) {
            self.unfinished.push(self.changes.len().checked_sub(1)?);
        }
        if self.lacks_mark[shard.index()] {
            self.marks[shard.index()] = Some(ShardMark { copy: Some(KeyHash::MIN), ..mark });
            return Some(());
        }
        self.marks[shard.index()] = Some(mark);
        match progress {
            ShardProgress::Through => self.is_through[shard.index()] = true,
            ShardProgress::More(needs) => self.queue.push_back((shard, needs)),
            ShardProgress::Awaiting(needs) => {
                // The next question for it is the same one.
                (self.awaits_disk, self.has_passed) = (true, self.has_passed && needs <= self.left);
                self.queue.push_back((shard, needs));
            }
            ShardProgress::Lost if !self.may_reset[shard.index()] => {
                (self.marks[shard.index()], self.is_through[shard.index()]) = (Some(BEFORE_RESET), false);
            }
            ShardProgress::Lost => {
                (self.marks[shard.index()], self.is_from_now) = (None, false);
                self.queue.push_back((shard, 0));
                self.push(Change::Reset { slots });
            }
        }
        Some(())
    }

    /// Adds a change. If a shard has keys of all slots, the reader can only drop them with those of all other shards.
    fn push(&mut self, change: Change) {
        if !self.keyspace.by_slots && matches!(change, Change::Clear { .. } | Change::Reset { .. }) {
            self.marks.fill(None);
            self.has_restarted = true;
        }
        match (self.changes.last_mut(), change) {
            (Some(Change::Clear { slots: last }), Change::Clear { slots })
            | (Some(Change::Reset { slots: last }), Change::Reset { slots })
                if *last.end() + 1 == *slots.start() =>
            {
                *last = *last.start()..=*slots.end();
            }
            (_, change) => self.changes.push(change),
        }
    }

    /// Whether the reader has its place, and nothing to take yet.
    pub(super) fn may_wait(&self) -> bool {
        !self.is_from_now && self.changes.is_empty()
    }

    /// Whether all shards have answered, and none had anything to tell.
    pub(super) fn is_quiet(&self) -> bool {
        self.changes.is_empty() && self.failure.is_none() && self.queue.is_empty() && self.state() == FeedState::Current
    }

    fn state(&self) -> FeedState {
        if self.marks.iter().any(|mark| mark.is_none_or(|mark| mark.copy.is_some())) {
            FeedState::Copying
        } else if self.is_through.contains(&false) {
            FeedState::Behind
        } else {
            FeedState::Current
        }
    }

    /// The batch.
    ///
    /// # Errors
    /// A shard has failed, and no other one has changes; or the reader would have no place in it.
    pub(super) fn finish(mut self) -> Result<ChangeBatch, String> {
        let has_no_place = self.is_from_now && self.marks.contains(&None) && !self.has_restarted;
        if let Some(why) = self.failure.take().filter(|_| self.changes.is_empty() || has_no_place) {
            return Err(why);
        }
        let state = self.state();
        let cursor = ChangeCursor(FeedPlace::Within { source: self.source, marks: self.marks });
        Ok(ChangeBatch { changes: self.changes, cursor, state, unfinished: self.unfinished })
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::hash::ShardCount;
    use gridkv_engine::journal::JournalChange;

    use super::*;

    fn plan(by_slots: bool, source: u64, bytes: usize) -> FeedPlan {
        let cursor = ChangeCursor(FeedPlace::Within { source, marks: vec![Some(ShardMark::default()); 32] });
        let mut plan = FeedPlan::new(Keyspace { seed: 0, shards: ShardCount::MIN, by_slots }, 1, cursor, false);
        plan.look(bytes, 0);
        plan
    }

    /// An answer with one removal of so many bytes, or with none.
    fn answer(bytes: usize, progress: ShardProgress) -> Result<Vec<u8>, String> {
        let mut changes = Vec::new();
        if bytes > 0 {
            JournalChange::Remove { key: &vec![b'k'; bytes - 4] }.write(&mut changes);
        }
        Ok(FeedAnswer::finish(changes, ShardMark::default(), progress))
    }

    fn run(
        mut plan: FeedPlan,
        mut shard: impl FnMut(u16, FeedQuestion) -> Result<Vec<u8>, String>,
    ) -> Result<ChangeBatch, String> {
        loop {
            let round = plan.next_round(|_| true);
            if round.is_empty() {
                return plan.finish();
            }
            round.into_iter().for_each(|(id, question)| plan.on_answer(id, shard(id.0, question)));
        }
    }

    #[test]
    fn in_a_cluster_only_a_cursor_that_every_replica_resets_gets_a_reset() {
        let lost = |has_records: bool| {
            move |shard, question: FeedQuestion| match question.ask {
                FeedAsk::Changes(Some(mark)) if shard == 3 && (!has_records || mark == BEFORE_RESET) => {
                    answer(0, ShardProgress::Lost)
                }
                _ => answer(0, ShardProgress::Through),
            }
        };
        let first = run(plan(true, 1, 10_000).in_cluster(), lost(false)).unwrap();
        assert_eq!((first.changes, first.state), (Vec::new(), FeedState::Behind));
        for has_records in [false, true] {
            let (keyspace, cursor) = (plan(true, 1, 0).keyspace, first.cursor.to_string().parse().unwrap());
            let mut next = FeedPlan::new(keyspace, 1, cursor, false).in_cluster();
            next.look(10_000, 0);
            let slots = slots_of(keyspace, ShardId(3));
            assert_eq!(run(next, lost(has_records)).unwrap().changes, [Change::Reset { slots }]);
        }
    }

    #[test]
    fn a_batch_passes_its_room_by_one_change_at_most() {
        for (len, room, expected) in [(50_000, 10_000, 1), (3000, 10_000, 4), (100, 1 << 20, 32)] {
            let batch = run(plan(true, 1, room), |_, question| match question.room >= len {
                true => answer(len, ShardProgress::Through),
                false => answer(0, ShardProgress::More(len)),
            });
            let ChangeBatch { changes, state, .. } = batch.unwrap();
            assert_eq!((changes.len(), state == FeedState::Current), (expected, expected == 32), "{len}");
        }
    }

    #[test]
    fn lost_shards_reset_their_own_slots_or_else_all() {
        let lose = |shard, question: FeedQuestion| match (shard, question.ask) {
            (1 | 2, FeedAsk::Changes(Some(_))) => answer(0, ShardProgress::Lost),
            _ => answer(0, ShardProgress::Through),
        };
        let seen = |plan| run(plan, lose).map(|batch| (batch.changes, batch.state)).unwrap();
        assert_eq!(seen(plan(true, 1, 1 << 20)), (vec![Change::Reset { slots: 512..=1535 }], FeedState::Current));
        assert_eq!(seen(plan(false, 1, 1 << 20)), (vec![Change::Reset { slots: ALL_SLOTS }], FeedState::Copying));
        assert_eq!(seen(plan(true, 2, 1 << 20)), (vec![Change::Reset { slots: ALL_SLOTS }], FeedState::Current));
    }

    #[test]
    fn a_copy_begins_only_behind_a_reset_or_from_a_mark_that_the_reader_has_stored() {
        let mut cursor = ChangeCursor(FeedPlace::Within { source: 1, marks: vec![None; 32] });
        let first_page = ShardMark { copy: Some(KeyHash::MIN), ..ShardMark::default() };
        for (ask, state) in
            [(FeedAsk::Now, FeedState::Copying), (FeedAsk::Changes(Some(first_page)), FeedState::Current)]
        {
            let mut plan =
                FeedPlan::new(Keyspace { seed: 0, shards: ShardCount::MIN, by_slots: true }, 1, cursor, false);
            plan.look(1 << 20, 0);
            let batch = run(plan, |_, question| {
                assert_eq!(question.ask, ask);
                answer(0, ShardProgress::Through)
            });
            let batch = batch.unwrap();
            assert_eq!(batch.state, state);
            cursor = batch.cursor;
        }
    }

    #[test]
    fn a_shard_that_fails_holds_back_no_other_and_is_never_taken_for_quiet() {
        let with = |bytes| {
            run(plan(true, 1, 1 << 20), |shard, _| match shard {
                3 => Err("NOQUORUM".to_owned()),
                _ => answer(bytes, ShardProgress::Through),
            })
        };
        assert_eq!(with(10).map(|batch| (batch.changes.len(), batch.state)), Ok((31, FeedState::Behind)));
        assert_eq!(with(0), Err("NOQUORUM".to_owned()));
    }
}
