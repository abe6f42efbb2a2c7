//! What the hubs lend to a machine for one input. It lies below the machines, so that none of them imports a hub.

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::record::prefetch_to_write;
use gridkv_engine::store::Store;

use super::api::{DiskShortage, LogLimits, ReplicationStats};
use super::cold_reads::ColdReads;
use super::disk_room::{DiskWatch, logged};
use super::early::UndoneWrites;
use super::hot::HotKeyCache;
use super::lease::{HeldLeases, LeaseBonds};
use super::links::{CoreLinks, LinkIndex};
use super::open_batch::OpenBatch;
use super::parts::ReplyHead;
use super::watermark::Watermark;
use super::wire::{LogSection, ReplyKind};
use crate::ids::{NodeNo, Now};
use crate::map::Placement;
use crate::outbox::Outbox;
use crate::planted::{Bug, Planted};
use crate::quorum::Level;
use crate::spanning::LockTables;
use crate::view::View;

/// Bytes of the longest reply to a write that is not looked at for a refusal.
pub(super) const USUAL_REPLY: usize = 48;

/// How long a machine waits for an answer before it asks again.
pub(super) const RETRY_MS: Millis = 100;
/// The longest wait for a page. One entry may have 64 MiB.
pub(super) const LONGEST_WAIT_MS: Millis = 12_800;
/// Buffers that are kept for the next requests and replies, and the size of each at most.
const SPARE_BUFFERS: usize = 8192;
const SPARE_BYTES: usize = 512;

/// Begins to load a value that will be changed.
#[inline]
pub(super) fn prefetch_whole<T: ?Sized>(value: &T) {
    prefetch_to_write(std::ptr::from_ref(value).cast(), size_of_val(value));
}

/// The same for its first bytes.
#[inline(always)]
pub(super) fn prefetch_start<T>(value: &T, bytes: usize) {
    prefetch_to_write(std::ptr::from_ref(value).cast(), bytes);
}

/// Whether a read at this level may show an old state, in a shard with so many slots.
#[inline]
pub(super) fn may_be_old(view: &View, copies: usize, level: Level) -> bool {
    match level {
        Level::One | Level::Exactly(0 | 1) => true,
        Level::Quorum => {
            let (w, r) = view.map.quorums.of(copies);
            r + w <= copies && view.map.quorums.allows_old_reads()
        }
        _ => false,
    }
}

/// A read of this core that waits for the echo of a round.
#[derive(Clone, Copy, Debug)]
pub(super) struct AwaitedEcho {
    pub(super) round: u64,
    /// The link to its primary; `None` if the echo of any link may be the one.
    pub(super) link: Option<LinkIndex>,
    pub(super) id: u64,
    pub(super) hash: KeyHash,
}

/// What a shard holds, or all shards of a core, of the things that are bounded for the core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogUsage {
    pub(super) backlog_bytes: usize,
    pub(super) tail_bytes: usize,
    /// Requests of peers that wait.
    pub(super) incoming_bytes: usize,
    /// Full syncs that ask for pages.
    pub(super) syncs: usize,
}

impl LogUsage {
    /// A part of this sum has changed.
    #[inline]
    pub(super) fn replace(&mut self, old: LogUsage, new: LogUsage) {
        self.backlog_bytes = self.backlog_bytes + new.backlog_bytes - old.backlog_bytes;
        self.tail_bytes = self.tail_bytes + new.tail_bytes - old.tail_bytes;
        self.incoming_bytes = self.incoming_bytes + new.incoming_bytes - old.incoming_bytes;
        self.syncs = self.syncs + new.syncs - old.syncs;
    }
}

/// Who writes the [notes](super::notes).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NoteWriter {
    pub(super) cluster: u64,
    pub(super) incarnation: NodeNo,
    /// Whether output waits for a sync.
    pub(super) syncs_always: bool,
}

/// The state that all shards of a core share.
#[derive(Clone, Debug)]
pub(super) struct LogCommons {
    pub(super) links: CoreLinks,
    pub(super) limits: LogLimits,
    pub(super) planted: Planted,
    pub(super) stats: ReplicationStats,
    /// Up to date for all shards but the one that has the input.
    pub(super) usage: LogUsage,
    /// Hashes that the next turn will look up.
    pub(super) wanted: Vec<KeyHash>,
    pub(super) echoes: Vec<AwaitedEcho>,
    /// Shards that go on in the next turn.
    pub(super) unfinished: Vec<ShardId>,
    /// Whether the driver runs requests itself, unrecorded.
    pub(super) is_solo: bool,
    /// Set if the store's journal outlasts the process.
    pub(super) disk: Option<NoteWriter>,
    /// The output of this turn must wait for a sync.
    pub(super) wants_sync: bool,
    pub(super) disks: DiskWatch,
    /// The node whose memory limit this core's primaries meet before their own.
    pub(super) fullest: Option<NodeNo>,
    pub(super) cold: ColdReads,
    pub(super) hot: HotKeyCache,
    pub(super) undone: UndoneWrites,
    pub(super) locks: LockTables,
    pub(super) leases: HeldLeases,
    pub(super) bonds: LeaseBonds,
    pub(super) watermark: Watermark,
    pub(super) batch: OpenBatch,
    pub(super) spare: Vec<Vec<u8>>,
}

impl LogCommons {
    /// Whether a read at this level is linearizable, and may rest on a lease.
    #[inline]
    pub(super) fn may_lease(&self, view: &View, copies: usize, level: Level) -> bool {
        self.leases.is_on
            && (level != Level::All || self.planted.has(Bug::LevelAllUsesLease))
            && !(view.isolated || self.is_solo || may_be_old(view, copies, level))
    }

    /// Counts a key of such a read.
    pub(super) fn count_read(&mut self, shard: ShardId, is_leased: bool) {
        self.leases.count_reads(shard, 1);
        *(if is_leased { &mut self.leases.counts.leased } else { &mut self.leases.counts.unleased }) += 1;
    }

    /// An empty buffer.
    #[inline]
    pub(super) fn buffer(&mut self) -> Vec<u8> {
        self.spare.pop().unwrap_or_default()
    }

    #[inline]
    pub(super) fn copy_of(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut buffer = self.buffer();
        buffer.extend_from_slice(bytes);
        buffer
    }

    #[inline]
    pub(super) fn recycle(&mut self, mut buffer: Vec<u8>) {
        if (1..=SPARE_BYTES).contains(&buffer.capacity()) && self.spare.len() < SPARE_BUFFERS {
            buffer.clear();
            self.spare.push(buffer);
        }
    }

    /// Begins to load an entry, so that the cache misses of a turn overlap.
    #[inline]
    pub(super) fn prefetch(&mut self, store: &Store, hash: KeyHash) {
        if self.wanted.len() < SPARE_BUFFERS {
            store.entries().prefetch_place(hash);
            self.wanted.push(hash);
        }
    }
}

/// What a machine of one shard is lent for one input.
pub(super) struct ShardContext<'a> {
    pub(super) now: Now,
    pub(super) shard: ShardId,
    /// The term that this core has adopted for it.
    pub(super) term: u64,
    /// The slots of its placement.
    pub(super) copies: usize,
    pub(super) store: &'a mut Store,
    pub(super) view: &'a View,
    pub(super) core: &'a mut LogCommons,
    pub(super) out: &'a mut Outbox,
}

impl<'a> ShardContext<'a> {
    #[inline]
    pub(super) fn placement(&self) -> &'a Placement {
        self.view.map.placement(self.shard)
    }

    #[inline]
    pub(super) fn send(&mut self, link: LinkIndex, section: &LogSection<'_>) {
        self.core.links.send(link, self.shard, self.term, section);
    }

    /// Whether a lease of an earlier placement may rest on this core, which must not help to change it meanwhile.
    #[inline]
    pub(super) fn is_bound(&self) -> bool {
        let placement = self.placement();
        self.core.bonds.has_before(self.now.mono, placement.epoch.max(placement.primary_epoch))
    }

    /// Sends the reply to a peer's request, whole or in parts.
    #[inline]
    pub(super) fn reply(&mut self, link: LinkIndex, (id, index, kind): (u64, u64, ReplyKind), bytes: Vec<u8>) {
        let bytes =
            self.core.links.reply(link, ReplyHead { shard: self.shard, term: self.term, id, index, kind }, bytes);
        self.core.recycle(bytes);
    }
}

/// Room on disks.
impl ShardContext<'_> {
    /// The shortage of a write that needs a commit, and so many copies.
    #[inline]
    pub(super) fn shortage(&self, need: usize) -> Option<DiskShortage> {
        if !self.core.disks.is_any_short || self.core.planted.has(Bug::FullDiskUntold) {
            return None;
        }
        self.core.disks.shortage(&self.core.links, self.view, self.shard, need)
    }

    /// The nodes that a refusal for want of memory names, and one for want of disk.
    pub(super) fn full_nodes(&self) -> [NodeNo; 2] {
        [self.core.fullest, self.shortage(0).map(|it| it.node)].map(|node| node.unwrap_or(self.view.me))
    }

    /// Whether the log on disk takes so many bytes of changes, and has `kept` bytes left then.
    #[inline]
    pub(super) fn has_room_in_log(&self, bytes: usize, kept: u64) -> bool {
        self.store.budget().room_in_log() > kept + logged(bytes)
    }

    /// Takes that room, so that the shards of one turn do not all count on the same.
    #[inline]
    pub(super) fn take_room_in_log(&mut self, bytes: usize) {
        self.store.budget_mut().take_room_in_log(logged(bytes));
    }
}
