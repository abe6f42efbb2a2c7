//! This core's copy of a shard: its log, and how much of that the store shows.
//!
//! Only a primary that serves runs ahead of the commit, with undo. Every other copy applies committed records only.
//!
//! | state | the store has | in a promotion |
//! |---|---|---|
//! | void | anything | position (0, 0) |
//! | in a full sync | the state at `applied`, below the cursor | it only claims what it once confirmed |
//! | whole | the state at `applied` | its log |

use std::collections::VecDeque;

use gridkv_engine::digest::Digest;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::journal::{Changes, FrameMark};
use gridkv_engine::store::{ChangeRehearsal, ShardRole, key_of};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::api::{ReadName, RequestKind, RequestRun, RequestRunner, ShardHistory};
use super::backlog::RecordLog;
use super::context::ShardContext;
use super::feed::ShardRecords;
use super::record::RecordKind;
use super::sync::FullSync;
use super::wire::LogStanding;
use super::worth::ReturnedCopy;
use crate::ids::{LogPosition, NodeNo};
use crate::planted::Bug;

/// The digest of a shard in one word.
pub(super) fn digest_word(digest: &Digest) -> u64 {
    xxh3_64_with_seed(digest.leaves.map(u64::to_le_bytes).as_flattened(), digest.count)
}

#[derive(Clone, Debug, Default)]
#[repr(C)]
pub(super) struct ShardCopy {
    /// The last record that the store shows. Never below the log's base.
    pub(super) applied: u64,
    pub(super) sync: Option<Box<FullSync>>,
    pub(super) returned: Option<Box<ReturnedCopy>>,
    pub(super) log: RecordLog,
    // The usual request needs none of the following.
    /// The end of its log when it ceased to be `returned`. Its former incarnation may have shown records up to there.
    pub(super) caught_up_at: u64,
    /// The end of the tail that the journal has last got. With [advances](super::advance) it is beyond the log's end.
    pub(super) noted: LogPosition,
    /// The indexes of the advances that no output has waited for, ascending, each with its frame.
    pub(super) advances: VecDeque<(u64, FrameMark)>,
    /// The next record to apply, while its long changes of collections are rehearsed.
    pub(super) rehearsal: Option<Box<(LogPosition, ChangeRehearsal)>>,
}

impl ShardCopy {
    #[inline]
    pub(super) fn is_whole(&self) -> bool {
        self.sync.is_none() && !self.log.is_void()
    }

    /// Whether it is whole, and shows the write at that position, or a commit that has replaced it. The first record of
    /// a later term is not enough: until it is committed, yet another primary may bring the write back.
    #[inline]
    pub(super) fn shows(&self, position: LogPosition) -> bool {
        let reaches = |index| self.log.position(index).is_some_and(|at| at >= position);
        self.is_whole()
            && self.returned.is_none()
            && self.applied >= self.caught_up_at.min(self.log.last().index)
            && (reaches(self.applied.min(self.log.commit()))
                || self.log.has(position) && self.applied >= position.index)
    }

    pub(super) fn standing(&self, cx: &ShardContext<'_>) -> LogStanding {
        let claim = self.sync.as_ref().map(|sync| sync.claim).filter(|_| !cx.core.planted.has(Bug::SyncingCounts));
        let (base, commit, last) = (self.log.base(), self.log.committed(), self.log.last());
        LogStanding { base, commit, last, claim, sure: self.sure_commit(), worth: self.worth() }
    }

    /// Continues from whatever the store has. No other log has this position, so every other replica is synced.
    pub(super) fn skip(&mut self, term: u64) {
        let base = LogPosition { term, index: self.log.last().index + 1 };
        let log = RecordLog::after(base, std::mem::take(&mut self.log.origins), self.log.epoch);
        *self = ShardCopy { log, applied: base.index, ..ShardCopy::default() };
    }

    /// Begins a full sync, or begins it again.
    pub(super) fn begin_sync(&mut self, cx: &mut ShardContext<'_>, differed: bool) {
        let claim = self.sync.as_ref().map_or(self.log.last(), |sync| sync.claim);
        if self.is_whole() {
            cx.core.leases.end_all(cx.store);
        }
        cx.store.entries_mut().note_setback(cx.shard);
        self.sync.iter_mut().for_each(|sync| sync.abandon_page(cx));
        (self.sync, self.rehearsal) = (Some(FullSync::new(cx.store, cx.shard, claim, differed)), None);
        self.note_state(cx.store, cx.core, cx.shard);
    }

    /// The store does not show what the log says: a bug, broken memory, or a backend that has failed.
    #[cold]
    pub(super) fn on_mismatch(&mut self, cx: &mut ShardContext<'_>) {
        cx.core.stats.mismatches += 1;
        self.begin_sync(cx, true);
    }

    /// Applies the committed records up to an index, all at once.
    #[inline]
    pub(super) fn apply_until(&mut self, cx: &mut ShardContext<'_>, index: u64) {
        while self.applied < index.min(self.log.commit()) {
            self.applied += 1;
            let record = self.log.record(self.applied);
            let fits = match (record.kind, &mut self.sync) {
                (RecordKind::Check, sync) => {
                    sync.is_some() || record.word() == digest_word(&cx.store.entries().digest(cx.shard))
                }
                _ if cx.core.planted.has(Bug::ChangeLeftOut) && self.applied.is_multiple_of(23) => true,
                _ if record.changes.is_empty() => true,
                (_, Some(sync)) => sync.replay(cx, record.changes).is_ok(),
                (_, None) => cx.store.replay(cx.shard, record.changes, None).is_ok(),
            };
            self.on_applied(cx, fits);
        }
    }

    /// Applies the record after the last applied one in a whole copy. It has these changes, of the key with that hash.
    #[inline]
    pub(super) fn apply_usual(&mut self, cx: &mut ShardContext<'_>, changes: &[u8], hash: Option<KeyHash>) {
        self.applied += 1;
        let is_left_out = cx.core.planted.has(Bug::ChangeLeftOut) && self.applied.is_multiple_of(23);
        let fits = is_left_out || cx.store.replay_located(cx.shard, changes, hash).is_ok();
        self.on_applied(cx, fits);
    }

    #[inline]
    fn on_applied(&mut self, cx: &mut ShardContext<'_>, fits: bool) {
        if fits {
            return self.note_applied(cx);
        }
        let disputes = self.log.record(self.applied).kind == RecordKind::Check;
        self.on_mismatch(cx);
        self.sync.iter_mut().for_each(|sync| sync.disputes = disputes);
        // The store may have some of the changes, and the journal has none.
        let changes = Changes::new(self.log.record(self.applied).changes).flatten();
        changes.filter_map(|change| key_of(&change)).for_each(|key| cx.store.discard(cx.shard, key));
    }

    /// Takes the store back to the commit, because this is no primary any more. The tail stays in the log.
    pub(super) fn step_down(&mut self, cx: &mut ShardContext<'_>) {
        cx.store.set_role(cx.shard, ShardRole::Closed);
        if cx.core.planted.has(Bug::UndoForgotten) {
            cx.store.seal_changes(cx.shard, 0);
            cx.store.commit(cx.shard, self.log.last().index);
        }
        cx.store.commit(cx.shard, self.log.commit());
        self.applied = self.applied.min(self.log.commit());
        match cx.store.journaled(|store| store.roll_back(cx.shard, self.log.commit())) {
            Ok(()) => self.note_state(cx.store, cx.core, cx.shard),
            Err(_) => self.on_mismatch(cx),
        }
    }

    /// Undoes the changes of the request that has just run, and has no record yet.
    pub(super) fn undo_request(&mut self, cx: &mut ShardContext<'_>) {
        if cx.store.roll_back(cx.shard, self.applied).is_err() {
            self.on_mismatch(cx);
        }
    }

    /// Runs a request on the store as it is. Returns the reply.
    #[inline]
    pub(super) fn run(
        &self,
        cx: &mut ShardContext<'_>,
        runner: &mut impl RequestRunner,
        (kind, request): (RequestKind, &[u8]),
        token: Option<u64>,
    ) -> Vec<u8> {
        let (mut reply, shard, wall) = (cx.core.buffer(), cx.shard, cx.now.wall);
        let history: &dyn ShardHistory = if cx.core.is_solo { &Unrecorded } else { self };
        runner.run(RequestRun { store: cx.store, shard, kind, request, wall, token, history }, &mut reply);
        reply
    }

    /// The same for the read of an origin with an id; `None` while its reply is written. Without a `token` it is
    /// another node's, and its reply must fit into a message.
    #[inline]
    pub(super) fn read(
        &self,
        cx: &mut ShardContext<'_>,
        runner: &mut impl RequestRunner,
        (origin, id, token): (NodeNo, u64, Option<u64>),
        (request, is_linearizable): (&[u8], bool),
    ) -> Option<Vec<u8>> {
        let (mut reply, shard, wall, kind) = (cx.core.buffer(), cx.shard, cx.now.wall, RequestKind::Read);
        let history: &dyn ShardHistory = if cx.core.is_solo { &Unrecorded } else { self };
        let name = ReadName { shard, term: cx.term, origin, id, is_linearizable };
        if !runner.read(RequestRun { store: cx.store, shard, kind, request, wall, token, history }, name, &mut reply) {
            cx.core.recycle(reply);
            return None;
        }
        if token.is_none() && reply.len() > cx.core.limits.message_bytes {
            reply = Vec::new();
            runner.refuse_as_too_large(&mut reply);
        }
        Some(reply)
    }

    /// The position that the last [read](ShardCopy::read) shows, if that has met no uncommitted change.
    #[inline]
    pub(super) fn position_of_read(&self, runner: &mut impl RequestRunner) -> LogPosition {
        let index = runner.take_frozen_index().unwrap_or(self.applied).min(self.log.commit());
        // The log may have been trimmed while a long reply was written.
        let term = self.log.position(index.max(self.log.base())).map_or(0, |at| at.term);
        LogPosition { term, index }
    }

    pub(super) fn invariants(&self) {
        self.log.invariants();
        assert!(self.advances.iter().is_sorted_by(|a, b| a.0 < b.0), "output finds each advance that it needs");
        assert!((self.log.base()..=self.log.last().index).contains(&self.applied), "what is applied is in the log");
    }
}

impl ShardHistory for ShardCopy {
    fn index(&self) -> u64 {
        self.applied
    }

    fn committed_index(&self) -> u64 {
        self.applied.min(self.log.commit())
    }

    fn has_changed(&self, key: &[u8], index: u64) -> bool {
        let changes = |index| Changes::new(self.log.record(index).changes).flatten();
        // A key that is created and cleared shows in the record that creates it.
        !(self.log.base()..=self.applied).contains(&index)
            || (index + 1..=self.applied).flat_map(changes).any(|change| key_of(&change) == Some(key))
    }

    fn has_tail(&self) -> bool {
        self.committed_index() < self.log.last().index
    }

    fn records(&self) -> Option<&dyn ShardRecords> {
        Some(self)
    }
}

impl ShardRecords for ShardCopy {
    fn last(&self) -> LogPosition {
        self.log.position(self.applied).expect("what is applied is in the log")
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.log.position(index).filter(|_| index <= self.applied).map(|at| at.term)
    }

    fn changes(&self, index: u64) -> Option<&[u8]> {
        (self.log.base() + 1..=self.applied).contains(&index).then(|| self.log.record(index).changes)
    }
}

/// The history of a solo core, for requests of other nodes: any key may have changed.
struct Unrecorded;

impl ShardHistory for Unrecorded {
    fn index(&self) -> u64 {
        0
    }

    fn has_changed(&self, _: &[u8], _: u64) -> bool {
        true
    }
}

/// Whether a request names a key that has expired and is still there. Only the primary may say that it is gone: else a
/// replica with a slower clock would bring it back.
#[inline]
pub(super) fn meets_expired(cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, request: &[u8]) -> bool {
    let mut meets = false;
    // While the cluster follows a server, only that server removes keys.
    if cx.store.entries().has_expiring(cx.shard) && cx.view.map.following.is_none() {
        runner.keys(request, &mut |key| {
            let hash = cx.store.locate(key);
            meets |= cx.view.shard(hash) == cx.shard && cx.store.has_expired(hash, key, cx.now.wall);
        });
    }
    meets
}

/// Whether a request names a key whose last change may still be undone.
#[inline]
pub(super) fn meets_tail(cx: &ShardContext<'_>, runner: &mut impl RequestRunner, request: &[u8]) -> bool {
    let mut meets = false;
    if cx.store.recorder().undo_bytes(cx.shard) > 0 && !cx.core.planted.has(Bug::UncommittedRead) {
        runner.keys(request, &mut |key| {
            let hash = cx.store.locate(key);
            meets |= cx.view.shard(hash) == cx.shard && cx.store.recorder().is_uncommitted(hash);
        });
    }
    meets
}

#[cfg(test)]
mod tests {
    use super::super::record::LogRecord;
    use super::*;

    /// A write of term 1 was answered early, and this replica lacks it. Term 2 may yet fail, and the write come back.
    #[test]
    fn a_copy_shows_a_write_that_it_lacks_only_when_a_later_term_is_committed() {
        let (mut copy, write) = (ShardCopy::default(), LogPosition { term: 1, index: 5 });
        copy.skip(1);
        copy.applied = copy.log.push(&LogRecord::own(RecordKind::Epoch, 2, &2u64.to_le_bytes(), &[]));
        assert!(!copy.shows(write));
        assert!(copy.shows(LogPosition { term: 2, index: 2 }), "a primary shows its own tail");
        copy.log.commit_until(2);
        assert!(copy.shows(write));
    }
}
