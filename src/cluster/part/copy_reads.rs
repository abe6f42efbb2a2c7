//! What sessions and tasks ask before they read this core's copies by themselves.
//!
//! Not here: the reads of one key that wait for their echoes (`requests/copy_reads.rs`).

use futures_channel::oneshot;
use gridkv_cluster::ids::Now;
use gridkv_cluster::log::{CopyRead, CopyVerdict, LeasedRead, LogShards};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::KeyStamp;
use gridkv_net::request::Request;

use super::ClusterPart;
use crate::cluster::Level;
use crate::cluster::requests::{has_plain_values, layout_of};
use crate::data::CoreState;

impl ClusterPart {
    /// Whether the store may answer a read of all these keys at that level, at once. The core has named them just now.
    #[inline]
    pub(crate) fn shows<'k>(
        &mut self,
        state: &mut CoreState,
        level: Level,
        mut keys: impl Iterator<Item = (KeyHash, &'k [u8])>,
    ) -> bool {
        if self.paused.holds() || !has_plain_values(&state.store) {
            return false;
        }
        let ((now, _), layout) = (self.time_to_begin(state), state.store.together().version());
        if level != Level::One {
            self.read_lease_clock();
            // The read runs at this time, and must meet no key that has expired by then.
            state.now = state.now.max(now.wall);
            let now = Now { wall: state.now, ..now };
            return self
                .shards
                .log_mut()
                .is_some_and(|log| log.shows_present((now, &mut state.store), (level, layout), keys));
        }
        self.shards.log_mut().filter(|log| !log.view().isolated).is_some_and(|log| {
            let ticket = log.read_ticket(now, Level::One);
            keys.all(|key| log.judge_copy((now, &mut state.store), &ticket, layout, key) == CopyVerdict::Ready)
        })
    }

    /// As [`LogShards::judge_copies`]. The first call begins the `read`.
    pub(crate) fn judge_copies<'k>(
        &mut self,
        state: &mut CoreState,
        read: &mut Option<CopyRead>,
        (level, layout): (Level, u64),
        keys: impl Iterator<Item = (KeyHash, &'k [u8])> + Clone,
    ) -> CopyVerdict {
        let (now, _) = self.time(state);
        state.now = now.wall;
        let is_plain = !self.paused.holds() && has_plain_values(&state.store);
        let Some(log) = self.shards.log_mut().filter(|_| is_plain) else { return CopyVerdict::Unfit };
        if read.is_none() && log.shows_present((now, &mut state.store), (level, layout), keys.clone()) {
            return CopyVerdict::Ready;
        }
        let read = read.get_or_insert_with(|| CopyRead::new(log.read_ticket(now, level)));
        log.judge_copies((now, &mut state.store), read, layout, keys)
    }

    /// As [`LogShards::judge_whole_shards`]. The first call begins the `read`, unless no copy may answer.
    #[cfg(feature = "search")]
    pub(crate) fn judge_whole_shards(
        &mut self,
        state: &mut CoreState,
        read: &mut Option<gridkv_cluster::log::WholeShardsRead>,
        (level, shards): (Level, &[gridkv_engine::hash::ShardId]),
    ) -> gridkv_cluster::log::WholeReadWait {
        let ((now, _), is_paused) = (self.time(state), self.paused.holds());
        let Some(log) = self.shards.log_mut().filter(|_| !is_paused) else {
            return gridkv_cluster::log::WholeReadWait::Nothing;
        };
        let read = read.get_or_insert_with(|| log.read_whole_shards(now, level, shards.to_vec()));
        log.judge_whole_shards((now, &mut state.store), read)
    }

    /// As [`LogShards::judge_loan`]. The keys must be read at the time that `state` has then.
    pub(crate) fn judge_loan<'k>(
        &mut self,
        state: &mut CoreState,
        read: &mut LeasedRead,
        keys: impl Iterator<Item = (KeyHash, &'k [u8])> + Clone,
    ) -> bool {
        let (now, _) = self.time(state);
        state.now = now.wall;
        !self.paused.holds()
            && has_plain_values(&state.store)
            && self.shards.log_mut().is_some_and(|log| log.judge_loan((now, &mut state.store), read, keys))
    }

    /// As [`LogShards::stamp`].
    pub(crate) fn stamp(&mut self, state: &mut CoreState, hash: KeyHash, key: &[u8]) -> Option<KeyStamp> {
        let ((now, _), layout) = (self.time_to_begin(state), layout_of(&state.store, &Request::Get(key))?);
        self.shards.log_mut()?.stamp((now, &mut state.store), layout, (hash, key))
    }

    /// Ends when a read that awaits its echo should be judged again.
    pub(crate) fn await_copy_news(&mut self) -> oneshot::Receiver<()> {
        self.requests.direct.await_copy_news(self.log().map_or(0, LogShards::copy_news))
    }
}
