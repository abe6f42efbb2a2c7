//! The requests that the log begins itself: comparisons of replicas, refreshes of the hot-key cache, and barriers
//! behind writes that were answered early. The driver sees none of them. Of the steps of transactions it sees only the
//! ends, and the requests within them.

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::api::{CheckProgress, DiskShortage, ReadName, RequestError, RequestRun, RequestRunner};
use super::hot::refresh::RefreshQuestion;
use super::used_shards::UsedShards;
use crate::generation::{LoanRemarks, PieceEnd};
use crate::ids::NodeNo;
use crate::spanning::step::TxnStep;

/// Their tokens. Those of the driver are lower.
pub(super) const CHECK_TOKEN: u64 = 1 << 63;
pub(super) const BARRIER_TOKEN: u64 = CHECK_TOKEN + 1;
pub(super) const REFRESH_TOKEN: u64 = CHECK_TOKEN + 2;

/// The driver's runner for one input of one shard, with those requests taken out.
pub(super) struct InternalRunner<'a, R> {
    pub(super) runner: &'a mut R,
    pub(super) check: &'a mut CheckProgress,
    /// The answer to a refresh that has ended; empty if it has failed.
    pub(super) refreshed: Option<Vec<u8>>,
}

impl<R: RequestRunner> RequestRunner for InternalRunner<'_, R> {
    #[inline]
    fn keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8])) {
        match RefreshQuestion::read(request) {
            None if TxnStep::is_step(request) => TxnStep::keys(request).for_each(each),
            None => self.runner.keys(request, each),
            Some(question) => question.reads().for_each(|read| self.runner.keys(read, each)),
        }
    }

    fn needed_keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8])) {
        match RefreshQuestion::read(request) {
            None if TxnStep::is_step(request) => TxnStep::keys(request).for_each(each),
            None => self.runner.needed_keys(request, each),
            Some(question) => question.reads().for_each(|read| self.runner.needed_keys(read, each)),
        }
    }

    fn sees_all_keys(&mut self, store: &mut Store, shard: ShardId, request: &[u8], wall: Millis) -> bool {
        RefreshQuestion::read(request).is_none() && self.runner.sees_all_keys(store, shard, request, wall)
    }

    #[inline]
    fn run(&mut self, run: RequestRun<'_>, reply: &mut Vec<u8>) {
        match RefreshQuestion::read(run.request) {
            None => self.runner.run(run, reply),
            Some(question) => question.answer(run, self.runner, reply),
        }
    }

    #[inline]
    fn takes_back(&mut self) -> bool {
        self.runner.takes_back()
    }

    #[inline]
    fn run_piece(&mut self, run: RequestRun<'_>, limit: u32, used: &mut UsedShards, reply: &mut Vec<u8>) -> PieceEnd {
        self.runner.run_piece(run, limit, used, reply)
    }

    fn only_reads(&mut self, piece: &[u8]) -> bool {
        self.runner.only_reads(piece)
    }

    fn needs_remote_reads(&mut self, store: &mut Store, piece: &[u8]) -> bool {
        self.runner.needs_remote_reads(store, piece)
    }

    fn look_at_loan(&mut self, run: RequestRun<'_>, key: &[u8]) -> LoanRemarks {
        self.runner.look_at_loan(run, key)
    }

    #[inline]
    fn read(&mut self, run: RequestRun<'_>, name: ReadName, reply: &mut Vec<u8>) -> bool {
        let Some(question) = RefreshQuestion::read(run.request) else { return self.runner.read(run, name, reply) };
        question.answer(run, self.runner, reply);
        true
    }

    fn has_long_reads(&self) -> bool {
        self.runner.has_long_reads()
    }

    fn is_prepared(&mut self, store: &mut Store, shard: ShardId, request: &[u8], wall: Millis) -> bool {
        self.runner.is_prepared(store, shard, request, wall)
    }

    fn may_be_prepared(&mut self, request: &[u8]) -> bool {
        !TxnStep::is_step(request) && self.runner.may_be_prepared(request)
    }

    fn may_take_long(&mut self, request: &[u8]) -> bool {
        RefreshQuestion::read(request).is_none() && !TxnStep::is_step(request) && self.runner.may_take_long(request)
    }

    #[inline]
    fn has_time(&self) -> bool {
        self.runner.has_time()
    }

    fn refuse_as_too_large(&mut self, reply: &mut Vec<u8>) {
        self.runner.refuse_as_too_large(reply);
    }

    fn refuse_for_disk(&mut self, request: &[u8], shortage: DiskShortage, reply: &mut Vec<u8>) -> bool {
        self.runner.refuse_for_disk(request, shortage, reply)
    }

    fn name_full_node(&mut self, request: &[u8], memory: NodeNo, disk: NodeNo, reply: &mut Vec<u8>) {
        self.runner.name_full_node(request, memory, disk, reply);
    }

    #[inline]
    fn take_frozen_index(&mut self) -> Option<u64> {
        self.runner.take_frozen_index()
    }

    #[inline]
    fn writer(&mut self, token: u64) -> Option<u64> {
        self.runner.writer(token)
    }

    #[inline]
    fn needs_primary(&self, token: u64) -> bool {
        self.runner.needs_primary(token)
    }

    fn finish_long(&mut self, token: u64, request: &[u8], reply: Vec<u8>) {
        match token {
            ..CHECK_TOKEN => self.runner.finish_long(token, request, reply),
            _ => self.finish(token, request, Ok(&reply)),
        }
    }

    #[inline]
    fn finish(&mut self, token: u64, request: &[u8], result: Result<&[u8], RequestError>) {
        match token {
            ..CHECK_TOKEN => self.runner.finish(token, request, result),
            CHECK_TOKEN => {
                self.check.done += 1;
                self.check.differed += u64::from(matches!(result, Ok([1, _])));
                self.check.incomplete += u64::from(!matches!(result, Ok([_, 0])));
            }
            BARRIER_TOKEN => {}
            REFRESH_TOKEN.. => self.refreshed = Some(result.unwrap_or_default().to_vec()),
        }
    }
}
