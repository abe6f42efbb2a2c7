//! Keeps a core's requests in order while keys leave their shards.
//!
//! Each request is stamped with the highest floor that this core has been told by its shard. So once a shard refuses
//! one, it refuses all that are under way behind it. They gather in that shard's *line*, and so do new ones:
//!
//! ```text
//!   refused ─▶ line ─ the log has answered all ─ the core knows the layout ─┬─ its keys have stayed: back to the log
//!                                                                           └─ one has moved: a detour, one at a time
//! ```
//!
//! Not here: a detour itself (`coordinate/detour.rs`).

use std::collections::BTreeMap;

use gridkv_cluster::ids::Now;
use gridkv_cluster::log::{LogRequest, LogShards, RequestKind};
use gridkv_cluster::quorum::Level;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;
use gridkv_net::request::{RemoteAnswer, Request};

use super::encoding::{self, LayoutStamp, LoggedRequest};
use super::plan::each_key;
use crate::messages::authors::KeyAuthor;

/// A request of the log, or a part of one, without its bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestTicket {
    /// Rises in the order in which the requests have begun.
    pub(super) serial: u64,
    pub(super) token: u64,
    pub(super) hash: KeyHash,
    pub(super) kind: RequestKind,
    pub(super) level: Level,
    /// The connection, if the request is a read of a client.
    pub(super) reader: Option<u64>,
}

/// A request in a line.
#[derive(Debug)]
pub(crate) struct HeldRequest {
    pub(super) ticket: RequestTicket,
    /// Without a stamp.
    pub(super) bytes: Vec<u8>,
}

impl HeldRequest {
    /// Calls `then` with the request, and whether it is a client's.
    pub(crate) fn with<T>(&self, then: impl FnOnce(Request<'_>, bool) -> T) -> T {
        encoding::with_request(&self.bytes, None, |request| match request {
            Ok(LoggedRequest::Keyed(request, is_client)) => then(request, is_client),
            _ => unreachable!("this core has written it"),
        })
    }

    /// Its consistency level, in the encoding of a frame head. No failover undoes a detour: `WAIT` would not know.
    pub(crate) fn level_word(&self) -> u32 {
        match self.ticket.level {
            _ if encoding::time_of(&self.bytes, 1) == 0 => gridkv_net::frame::OF_PRIMARY,
            Level::One => super::level_word(Level::Quorum),
            level => super::level_word(level),
        }
    }
}

/// What a task must do before a line goes on.
#[derive(Debug)]
pub(crate) enum LineErrand {
    /// Read the shard's copy of the layout.
    Layout,
    Detour(HeldRequest),
}

#[derive(Debug, Default)]
struct ShardLine {
    /// By serial and token.
    held: BTreeMap<(u64, u64), HeldRequest>,
    has_errand: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct ShardTraffic {
    floor: u64,
    /// Requests that the log has not answered.
    in_log: u32,
}

#[derive(Debug, Default)]
pub(super) struct HeldRequests {
    /// By the number of the shard.
    traffic: Vec<ShardTraffic>,
    lines: BTreeMap<ShardId, ShardLine>,
}

/// The version of the core's layout, unless a request names a key that has moved.
#[inline]
pub(crate) fn layout_of(store: &Store, request: &Request<'_>) -> Option<u64> {
    let (Some(layout), mut is_outdated) = (store.together().layout(), false) else { return Some(0) };
    each_key(request, &mut |key| is_outdated |= store.together().is_outdated(key));
    (!is_outdated).then_some(layout.version)
}

/// The bytes of a reply in the log.
pub(super) fn encoded(answer: RemoteAnswer<'_>) -> Vec<u8> {
    let mut reply = answer.bytes.to_vec();
    encoding::end_reply(&mut reply, 0, answer.status, answer.aux, (0, 0));
    reply
}

impl HeldRequests {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Whether requests wait in the line of a key's shard.
    #[inline]
    pub(super) fn has_line(&self, store: &Store, hash: KeyHash) -> bool {
        !self.is_empty() && self.lines.contains_key(&store.keyspace().shard(hash))
    }

    #[inline]
    fn traffic(&mut self, shard: ShardId) -> &mut ShardTraffic {
        if self.traffic.len() <= shard.index() {
            self.traffic.resize(shard.index() + 1, ShardTraffic::default());
        }
        &mut self.traffic[shard.index()]
    }

    /// The stamp for a request that need not wait. `layout` has named its keys, unless they are outdated.
    #[inline]
    pub(super) fn stamp(&mut self, shard: ShardId, layout: Option<u64>) -> Option<LayoutStamp> {
        let floor = self.traffic(shard).floor;
        // The core may not have learned the layout of that floor, although the line is gone.
        (layout? >= floor && (self.is_empty() || !self.lines.contains_key(&shard))).then(|| LayoutStamp::of(floor))
    }

    /// Gives a request to the log, or puts it into its line.
    #[inline]
    pub(super) fn begin(
        &mut self,
        (log, now): (&mut LogShards, Now),
        (shard, ticket): (ShardId, RequestTicket),
        (layout, author): (Option<u64>, Option<KeyAuthor>),
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let Some(stamp) = self.stamp(shard, layout) else {
            let mut bytes = Vec::new();
            write(&mut bytes);
            return self.hold(shard, HeldRequest { ticket, bytes });
        };
        self.traffic(shard).in_log += 1;
        let RequestTicket { token, hash, kind, level, .. } = ticket;
        log.begin_with(now, LogRequest { token, hash, kind, level, bytes: &[] }, |bytes| {
            author.into_iter().for_each(|author| bytes.extend(author.signature()));
            bytes.extend_from_slice(stamp.bytes());
            write(bytes);
        });
        ticket.reader.into_iter().for_each(|reader| log.order_last_read(shard, reader));
    }

    #[cold]
    fn hold(&mut self, shard: ShardId, request: HeldRequest) {
        self.lines.entry(shard).or_default().held.insert((request.ticket.serial, request.ticket.token), request);
    }

    /// The log has answered a request.
    #[inline]
    pub(super) fn on_answer(&mut self, shard: ShardId) {
        self.traffic(shard).in_log -= 1;
    }

    /// The answer was that the shard has this floor.
    #[cold]
    pub(super) fn on_refusal(&mut self, shard: ShardId, floor: u64, request: HeldRequest) {
        self.traffic(shard).floor = floor.max(self.traffic(shard).floor);
        self.hold(shard, request);
    }

    /// Lets all lines go on as far as they can. Each errand must end in [`HeldRequests::end_errand`].
    #[cold]
    pub(super) fn go_on(&mut self, (log, now): (&mut LogShards, Now), store: &Store) -> Vec<(ShardId, LineErrand)> {
        let mut errands = Vec::new();
        self.lines.retain(|shard, line| {
            let traffic = &mut self.traffic[shard.index()];
            if traffic.in_log > 0 || line.has_errand {
                return true;
            }
            let (stamp, mut errand) = (LayoutStamp::of(traffic.floor), None);
            while let Some(first) = line.held.first_entry().filter(|_| errand.is_none()) {
                if store.together().version() < traffic.floor {
                    errand = Some(LineErrand::Layout);
                } else if first.get().with(|request, _| layout_of(store, &request).is_some()) {
                    let HeldRequest { ticket: RequestTicket { token, hash, kind, level, reader, .. }, bytes } =
                        first.remove();
                    log.begin(now, LogRequest { token, hash, kind, level, bytes: &[stamp.bytes(), &bytes] });
                    reader.into_iter().for_each(|reader| log.order_last_read(*shard, reader));
                    traffic.in_log += 1;
                } else if traffic.in_log == 0 {
                    errand = Some(LineErrand::Detour(first.remove()));
                } else {
                    break;
                }
            }
            line.has_errand = errand.is_some();
            errands.extend(errand.map(|errand| (*shard, errand)));
            line.has_errand || !line.held.is_empty()
        });
        errands
    }

    /// Returns the requests that must fail, too, if the errand has: each of them could take as long.
    pub(super) fn end_errand(&mut self, shard: ShardId, has_failed: bool) -> Vec<HeldRequest> {
        let line = self.lines.get_mut(&shard).expect("a line stays during its errand");
        line.has_errand = false;
        if has_failed { std::mem::take(&mut line.held).into_values().collect() } else { Vec::new() }
    }
}

#[cfg(debug_assertions)]
impl HeldRequests {
    /// Whether any request counts as in the log, or stands in a line.
    pub(super) fn has_requests(&self) -> bool {
        self.traffic.iter().any(|traffic| traffic.in_log > 0) || self.lines.values().any(|line| !line.held.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_gets_a_floor_that_its_layout_has_not_reached() {
        let (mut all, shard) = (HeldRequests::default(), ShardId(3));
        let stamp =
            |all: &mut HeldRequests, layout| all.stamp(shard, layout).map(|stamp| encoding::unstamped(stamp.bytes()).0);
        assert_eq!([Some(9), None].map(|layout| stamp(&mut all, layout)), [Some(0), None]);
        let ticket = RequestTicket {
            serial: 1,
            token: 0,
            hash: KeyHash(0),
            kind: RequestKind::Blind,
            level: Level::Quorum,
            reader: None,
        };
        all.on_refusal(shard, 7, HeldRequest { ticket, bytes: Vec::new() });
        assert_eq!(stamp(&mut all, Some(9)), None, "it would overtake the refused one");
        assert_eq!(all.end_errand(shard, true).len(), 1);
        all.lines.clear();
        assert_eq!([Some(6), Some(9)].map(|layout| stamp(&mut all, layout)), [None, Some(7)]);
    }
}
