//! The core mesh: batches of frames between the cores of a node.
//!
//! Between each two cores run two lanes in each direction, with a single producer and a single consumer: one for
//! requests, one for replies. During a turn a core appends to one open batch per lane. At the turn's end,
//! [`Mesh::hand_over`] hands each batch over with one store, and with one wake-up if the sibling sleeps. Requests
//! may be sent earlier ([`Mesh::flush`]).
//!
//! ```text
//!            requests  [batch][batch] ──▶
//!   core 0   replies   [batch] ───────▶     core 1
//!            ◀─────────── [batch]  requests
//!            ◀──── [batch][batch]  replies
//! ```
//!
//! Why two lanes: **replies are always consumed**, because they only fill slots that wait for them. Requests are
//! consumed only while there is room for their replies. So two cores that flood each other slow down, but cannot
//! deadlock. (Seastar states the rule: waits between cores must form no cycle.)
//!
//! Limits: a lane holds [`LANE_BATCHES`] batches. Per sibling, a core has at most [`MAX_IN_FLIGHT`] requests or
//! [`MAX_OPEN_BYTES`] of them in flight, and expects at most [`MAX_EXPECTED_BYTES`] of replies, estimated from the
//! latest ones. Above that, [`Mesh::request`] returns [`LaneFull`] and the caller keeps its input. A core serves a
//! sibling only until [`REPLIES_PER_TURN`] bytes of replies wait in a turn, and not at all while its reply lane is
//! full.
//!
//! If a core writes a log, a batch of replies may have to wait until the log is on disk up to a position. It is
//! held, in order, until then. Held replies count against the same limits, so a sibling is not served if too many
//! of them wait. Requests never wait for the log.
//!
//! Long batches count as memory for clients ([`crate::budget`]) until they are read. A request counts before its
//! connection gives its input back, or others would be granted the same bytes. While that memory is crowded, a sibling
//! gets short batches of requests, and none if it falls behind.
//!
//! A turn looks only at the siblings that the core has to do with (`watched`), so its cost does not grow with the node.
//!
//! Not here: what the frames mean, what the positions are, and sleeping (see [`crate::signal`]).

mod watched;

use std::collections::VecDeque;
use std::sync::Arc;

use rtrb::{Consumer, Producer, RingBuffer};

use self::watched::{SiblingBell, WatchedSiblings};
use crate::budget::ClientBudget;
use crate::frame::{Batch, FrameHead, FrameKind, GroupKey, ReplyStatus};
use crate::long_frame::LongFrame;
use crate::request::Request;
use crate::returns::Returning;
use crate::signal::Signal;

pub use crate::request::CoreId;

/// Batches that a lane holds before its producer keeps the open one.
pub const LANE_BATCHES: usize = 64;
/// Most requests that one core may have in flight to one sibling.
pub const MAX_IN_FLIGHT: u32 = 16 * 1024;
/// Most bytes in an open batch before the lane counts as full.
pub const MAX_OPEN_BYTES: usize = 16 << 20;
/// Most bytes of replies that one core may expect from one sibling.
pub const MAX_EXPECTED_BYTES: usize = 64 << 20;
/// When this many bytes of replies wait, a core stops serving a sibling for this turn.
pub const REPLIES_PER_TURN: usize = 1 << 20;
/// Number of empty batches kept for reuse, and the largest capacity that is kept.
const POOL_BATCHES: usize = 64;
const POOL_BYTES: usize = 256 << 10;
/// The largest capacity that an idle core keeps.
const IDLE_BYTES: usize = 4 << 10;
/// Held batches for the same position are joined up to this size.
const JOINED_BYTES: usize = 64 << 10;

/// The lane to that sibling is full: keep the request and try again next turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the lane to a sibling core is full")]
pub struct LaneFull;

#[derive(Debug)]
struct Lane {
    open: Batch,
    ring: Producer<Batch>,
}

impl Lane {
    /// Most lanes are empty in most turns, so that case costs no call.
    #[inline(always)]
    fn flush(&mut self, pool: &mut Vec<Batch>) -> bool {
        !self.open.is_empty() && self.push_open(pool)
    }

    fn push_open(&mut self, pool: &mut Vec<Batch>) -> bool {
        if self.ring.is_full() {
            return false;
        }
        let batch = std::mem::replace(&mut self.open, pool.pop().unwrap_or_default());
        let len = batch.bytes().len();
        self.ring.push(batch).expect("room was seen, and there is one producer");
        // The next batch is probably as long.
        self.open.prefetch(len);
        true
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.open.bytes().len() >= MAX_OPEN_BYTES
    }
}

/// The lane for replies, with the held batches that go first.
#[derive(Debug)]
struct ReplyLane {
    lane: Lane,
    /// Batches with the log positions that they wait for, in ascending order. They leave before the open batch.
    held: VecDeque<(u64, Batch)>,
    /// Bytes in the held batches.
    held_bytes: usize,
}

impl ReplyLane {
    /// Bytes not handed over yet.
    #[inline]
    fn waiting(&self) -> usize {
        self.lane.open.bytes().len() + self.held_bytes
    }

    /// Whether the oldest held batch must still wait.
    #[inline]
    fn is_held(&self, safe: u64) -> bool {
        self.held.front().is_some_and(|(position, _)| *position > safe)
    }

    #[inline]
    fn is_gated(&self, safe: u64) -> bool {
        self.is_held(safe) && self.waiting() >= REPLIES_PER_TURN
    }

    /// Hands over all batches that may leave. Returns their number.
    #[inline]
    fn flush(&mut self, position: u64, safe: u64, pool: &mut Vec<Batch>) -> u32 {
        if self.held.is_empty() && position <= safe {
            return self.lane.flush(pool) as u32;
        }
        if position > safe && !self.lane.open.is_empty() {
            self.hold(position, pool);
        }
        let mut sent = 0;
        while !self.held.is_empty() && !self.is_held(safe) && !self.lane.ring.is_full() {
            let (_, batch) = self.held.pop_front().expect("it is not empty");
            self.held_bytes -= batch.bytes().len();
            self.lane.ring.push(batch).expect("room was seen, and there is one producer");
            sent += 1;
        }
        if self.held.is_empty() {
            sent += self.lane.flush(pool) as u32;
        }
        sent
    }

    /// Closes the open batch and holds it until `position` is on disk.
    fn hold(&mut self, position: u64, pool: &mut Vec<Batch>) {
        let mut open = std::mem::replace(&mut self.lane.open, pool.pop().unwrap_or_default());
        // The rest of a long reply stays with its batch, which has reserved its memory.
        let is_whole = open.rests().is_empty();
        let fits = |batch: &Batch| is_whole && batch.bytes().len() + open.bytes().len() <= JOINED_BYTES;
        match self.held.back_mut() {
            Some((last, batch)) if *last == position && fits(batch) => {
                let before = batch.bytes().len();
                join(batch, &open);
                self.held_bytes += batch.bytes().len() - before;
                recycle(pool, open);
            }
            last => {
                debug_assert!(last.is_none_or(|(last, _)| *last <= position), "positions grow");
                self.held_bytes += open.bytes().len();
                self.held.push_back((position, open));
            }
        }
    }
}

/// Appends the frames of one batch of replies, which has no rests, to another.
fn join(batch: &mut Batch, replies: &Batch) {
    const OURS: &str = "batches inside a node are whole";
    for frame in replies.frames() {
        let frame = frame.expect(OURS);
        if frame.status() != ReplyStatus::Values {
            batch.push(frame.head, FrameKind::Reply, &[frame.payload]);
            continue;
        }
        for value in frame.values() {
            let (index, bytes) = value.expect(OURS);
            batch.push_value(&frame.head, index, bytes.map(|bytes| &frame.payload[bytes]));
        }
    }
}

/// Keeps a batch for reuse after it was read, unless there are enough.
#[inline]
fn recycle(pool: &mut Vec<Batch>, mut batch: Batch) {
    if pool.len() < POOL_BATCHES {
        batch.clear(POOL_BYTES);
        pool.push(batch);
    }
}

/// Weight of the latest batch of replies in the average, as a divisor.
const REPLY_WEIGHT: usize = 4;
/// Expected size of a reply before the first one has come.
const FIRST_REPLY_BYTES: usize = 4 << 10;
/// Requests that may always be in flight, however large the replies are.
const FEW_IN_FLIGHT: u32 = 8;

#[derive(Debug)]
struct SiblingLanes {
    requests: Lane,
    replies: ReplyLane,
    incoming_requests: Consumer<Batch>,
    incoming_replies: Consumer<Batch>,
    in_flight: u32,
    /// Average size of the latest replies: the expected cost of a request.
    reply_bytes: usize,
    signal: Arc<Signal>,
    bell: Arc<SiblingBell>,
    /// It has got a batch, and may still sleep.
    is_unwoken: bool,
    /// The memory for clients is crowded, and either the open batch is long, or at the last hand-over the sibling had
    /// not taken its earlier requests.
    is_backed_up: bool,
}

impl SiblingLanes {
    /// Whether nothing is under way between the two cores, as far as this one knows.
    fn is_idle(&self) -> bool {
        self.in_flight == 0 && !self.is_backed_up && self.replies.held.is_empty() && !self.has_work(u64::MAX)
    }

    #[inline]
    fn has_work(&self, safe: u64) -> bool {
        self.is_unwoken
            || !self.incoming_replies.is_empty()
            || !self.requests.open.is_empty()
            || !self.replies.lane.open.is_empty()
            || !self.replies.held.is_empty() && !self.replies.is_held(safe)
            || !self.incoming_requests.is_empty() && !self.replies.is_gated(safe)
    }

    fn has_unread(&self) -> bool {
        self.requests.ring.slots().min(self.replies.lane.ring.slots()) < LANE_BATCHES
    }

    #[inline]
    fn has_room(&self) -> bool {
        self.in_flight < MAX_IN_FLIGHT
            && !self.is_backed_up
            && !self.requests.is_full()
            && (self.in_flight < FEW_IN_FLIGHT || self.in_flight as usize * self.reply_bytes <= MAX_EXPECTED_BYTES)
    }

    #[inline]
    fn learn(&mut self, replies: &Batch) {
        self.in_flight = self.in_flight.saturating_sub(replies.len() as u32);
        let mean = replies.bytes().len() / replies.len().max(1);
        // It rises at once and falls slowly: an estimate that is too low costs memory, one that is too high only a
        // little speed.
        self.reply_bytes = mean.max(self.reply_bytes - self.reply_bytes / REPLY_WEIGHT);
    }
}

/// When a sleeping sibling that gets a batch is woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeWhen {
    /// At once.
    Now,
    /// By the next hand-over, if it has not taken the batch by then: its own clients often wake it before, and a
    /// wake-up costs as much as a hundred reads. For a core that has more to do; it must not sleep before that call.
    NextCall,
}

/// One core's end of the mesh.
#[derive(Debug)]
pub struct Mesh {
    here: CoreId,
    peers: Vec<Option<SiblingLanes>>,
    watched: WatchedSiblings,
    pool: Vec<Batch>,
    budget: Arc<ClientBudget>,
    returning: Returning,
    pub long_frame: LongFrame,
}

impl Mesh {
    /// Builds a mesh for `signals.len()` cores. Returns its ends in the order of the cores; each belongs to its
    /// core's thread.
    pub fn build(signals: &[Arc<Signal>]) -> Vec<Mesh> {
        let n = signals.len();
        let lanes = || -> Vec<_> {
            (0..n * n)
                .map(|_| {
                    let (producer, consumer) = RingBuffer::new(LANE_BATCHES);
                    (Some(producer), Some(consumer))
                })
                .collect()
        };
        let (mut requests, mut replies) = (lanes(), lanes());
        let mut meshes = Vec::with_capacity(n);
        let budget = Arc::new(ClientBudget::default());
        let bells: Vec<_> = (0..n).map(|_| Arc::new(SiblingBell::default())).collect();
        for me in 0..n {
            let mut peers = Vec::with_capacity(n);
            for (other, signal) in signals.iter().enumerate() {
                if me == other {
                    peers.push(None);
                    continue;
                }
                let (out, back) = (me * n + other, other * n + me);
                let once = "each end is taken by one core";
                peers.push(Some(SiblingLanes {
                    requests: Lane { open: Batch::new(), ring: requests[out].0.take().expect(once) },
                    replies: ReplyLane {
                        lane: Lane { open: Batch::new(), ring: replies[out].0.take().expect(once) },
                        held: VecDeque::new(),
                        held_bytes: 0,
                    },
                    incoming_requests: requests[back].1.take().expect(once),
                    incoming_replies: replies[back].1.take().expect(once),
                    in_flight: 0,
                    reply_bytes: FIRST_REPLY_BYTES,
                    signal: signal.clone(),
                    bell: bells[other].clone(),
                    is_unwoken: false,
                    is_backed_up: false,
                }));
            }
            let (budget, (pool, returning, long_frame)) = (budget.clone(), Default::default());
            let watched = WatchedSiblings::new(me, n, bells[me].clone());
            meshes.push(Mesh { here: CoreId(me as u16), peers, watched, pool, budget, returning, long_frame });
        }
        meshes
    }

    /// The core that owns this end.
    #[inline]
    pub fn here(&self) -> CoreId {
        self.here
    }

    /// The memory for clients, which all ends share.
    #[inline]
    pub fn budget(&self) -> &Arc<ClientBudget> {
        &self.budget
    }

    /// That budget, and the connections whose requests this core returns for lack of it.
    #[inline]
    pub fn reply_room(&mut self) -> (&Arc<ClientBudget>, &mut Returning) {
        (&self.budget, &mut self.returning)
    }

    /// Number of cores in the node.
    pub fn cores(&self) -> usize {
        self.peers.len()
    }

    #[inline]
    fn peer(&mut self, core: CoreId) -> &mut SiblingLanes {
        self.watched.add(core);
        self.peers[core.index()].as_mut().expect("a core sends nothing to itself through the mesh")
    }

    /// Whether a request to `to` would be accepted.
    #[inline]
    pub fn has_room(&self, to: CoreId) -> bool {
        let peer = self.peers[to.index()].as_ref().expect("a core sends nothing to itself through the mesh");
        peer.has_room()
    }

    /// Number of requests in the open batch for `to`.
    #[inline]
    pub fn open_requests(&self, to: CoreId) -> usize {
        self.peers[to.index()].as_ref().map_or(0, |peer| peer.requests.open.len())
    }

    /// Touches a slice for a long request. Returns true if none is left; the open batch for a sibling then has room.
    pub fn prepare_request(&mut self, to: CoreId, len: usize) -> bool {
        let is_ready = self.long_frame.prepare(len);
        self.peers[to.index()].iter_mut().for_each(|peer| self.long_frame.give_to(&mut peer.requests.open));
        is_ready
    }

    /// Appends a request to the open batch for `to`.
    ///
    /// # Errors
    /// [`LaneFull`] if the lane is at its limits; nothing was sent.
    #[inline]
    pub fn request(&mut self, to: CoreId, head: FrameHead, request: Request<'_>) -> Result<(), LaneFull> {
        if !self.has_room(to) {
            return Err(LaneFull);
        }
        self.request_beyond(to, head, request);
        Ok(())
    }

    /// Appends a GET of a key to the open batch for `to`. It shares one frame with the keys before it that belong
    /// to the same slot.
    ///
    /// # Errors
    /// As [`Mesh::request`].
    #[inline(always)]
    pub fn key(&mut self, to: CoreId, head: &FrameHead, key: &[u8]) -> Result<(), LaneFull> {
        self.open(to)?.push_key(head, key);
        Ok(())
    }

    /// As [`Mesh::key`], for several keys, after [`Mesh::has_room`] said yes. The caller limits their number.
    #[inline(always)]
    pub fn keys<'k>(&mut self, to: CoreId, head: &FrameHead, keys: impl ExactSizeIterator<Item = GroupKey<'k>>) {
        let peer = self.peer(to);
        peer.in_flight += keys.len() as u32;
        peer.requests.open.push_keys(head, keys);
    }

    /// As `request`, for further small requests of a group after the first one had room. The caller limits
    /// their number.
    #[inline]
    pub fn request_beyond(&mut self, to: CoreId, head: FrameHead, request: Request<'_>) {
        self.append(to, |open| request.write(head, open));
    }

    /// Appends a command with `more` arguments behind its own, after [`Mesh::has_room`] said yes.
    pub fn command_with(&mut self, to: CoreId, head: FrameHead, args: &[&[u8]], more: &[&[u8]]) {
        self.append(to, |open| open.push_arguments(head, args, more));
    }

    #[inline]
    fn append(&mut self, to: CoreId, write: impl FnOnce(&mut Batch)) {
        self.watched.add(to);
        let peer = self.peers[to.index()].as_mut().expect("a core sends nothing to itself through the mesh");
        peer.in_flight += 1;
        write(&mut peer.requests.open);
        if peer.requests.open.count_in(&self.budget) && self.budget.is_crowded() {
            peer.is_backed_up = true;
        }
    }

    #[inline]
    fn open(&mut self, to: CoreId) -> Result<&mut Batch, LaneFull> {
        let peer = self.peer(to);
        if !peer.has_room() {
            return Err(LaneFull);
        }
        peer.in_flight += 1;
        Ok(&mut peer.requests.open)
    }

    /// So many requests have gone to a sibling in another way, and their replies will come through the mesh.
    pub fn expect_replies(&mut self, from: CoreId, requests: usize) {
        self.peer(from).in_flight += requests as u32;
    }

    /// The open batch of replies to `to`.
    #[inline]
    pub fn replies(&mut self, to: CoreId) -> &mut Batch {
        &mut self.peer(to).replies.lane.open
    }

    /// Bytes of replies to `to` that are not handed over yet. At [`REPLIES_PER_TURN`] or more, do not serve that
    /// core.
    #[inline]
    pub fn waiting_replies(&self, to: CoreId) -> usize {
        self.peers[to.index()].as_ref().map_or(0, |peer| peer.replies.waiting())
    }

    /// Whether `from` must not be served because replies to it wait for a log position after `safe`.
    #[inline]
    pub fn is_gated(&self, from: CoreId, safe: u64) -> bool {
        self.peers[from.index()].as_ref().is_some_and(|peer| peer.replies.is_gated(safe))
    }

    /// Takes the batches of replies of all siblings. Return them with [`Mesh::recycle`].
    #[inline]
    pub fn take_replies(&mut self, mut each: impl FnMut(CoreId, Batch)) {
        for from in self.watched() {
            let Some(peer) = &mut self.peers[from.index()] else { continue };
            while let Ok(batch) = peer.incoming_replies.pop() {
                batch.prefetch(batch.bytes().len());
                peer.learn(&batch);
                each(from, batch);
            }
        }
    }

    /// Whether a batch of requests from `from` lies in its lane.
    #[inline]
    pub fn has_requests(&self, from: CoreId) -> bool {
        self.peers[from.index()].as_ref().is_some_and(|peer| !peer.incoming_requests.is_empty())
    }

    /// The next batch of requests from `from`, unless there is no room for the replies.
    #[inline]
    pub fn next_requests(&mut self, from: CoreId) -> Option<Batch> {
        let peer = self.peers[from.index()].as_mut()?;
        if peer.replies.waiting() >= MAX_OPEN_BYTES {
            return None;
        }
        peer.incoming_requests.pop().ok().inspect(|batch| batch.prefetch(batch.bytes().len()))
    }

    /// An empty batch, with reused memory if there is some.
    pub fn spare(&mut self) -> Batch {
        self.pool.pop().unwrap_or_default()
    }

    /// Takes back a batch that was read, to reuse it.
    #[inline]
    pub fn recycle(&mut self, batch: Batch) {
        recycle(&mut self.pool, batch);
    }

    /// Hands over the open requests before the end of a turn. Returns `(batches, wake-ups)`.
    #[inline]
    pub fn flush(&mut self) -> (u32, u32) {
        self.send(WakeWhen::Now, |peer, pool| peer.requests.flush(pool) as u32)
    }

    /// Hands over the open requests, and the replies that wait for no log position after `safe`. The replies in
    /// the open batches wait for `position`. Returns `(batches, wake-ups)`.
    #[inline]
    pub fn hand_over(&mut self, position: u64, safe: u64, wake: WakeWhen) -> (u32, u32) {
        self.send(wake, |peer, pool| peer.replies.flush(position, safe, pool) + peer.requests.flush(pool) as u32)
    }

    #[inline]
    fn send(&mut self, wake: WakeWhen, flush: impl Fn(&mut SiblingLanes, &mut Vec<Batch>) -> u32) -> (u32, u32) {
        let (mut batches, mut wakes) = (0, 0);
        for to in self.watched() {
            let Some(peer) = &mut self.peers[to.index()] else { continue };
            if peer.requests.open.is_empty() & (peer.replies.waiting() == 0) & !peer.is_unwoken & !peer.is_backed_up {
                continue;
            }
            peer.requests.open.count_in(&self.budget);
            peer.replies.lane.open.count_in(&self.budget);
            peer.is_backed_up =
                peer.in_flight > 0 && self.budget.is_crowded() && peer.requests.ring.slots() < LANE_BATCHES;
            let sent = flush(peer, &mut self.pool);
            batches += sent;
            if sent > 0 {
                self.watched.ring(&peer.bell);
            }
            if sent > 0 && wake == WakeWhen::NextCall && !peer.is_unwoken {
                peer.is_unwoken = true;
            } else if std::mem::take(&mut peer.is_unwoken) && peer.has_unread() || sent > 0 {
                wakes += peer.signal.wake() as u32;
            }
        }
        (batches, wakes)
    }

    /// Whether a batch has arrived that can be taken, or one waits for room in a lane. Replies that wait for a
    /// position after `safe` do not count, nor do requests that cannot be served before those have left: the core
    /// is woken when the position moves.
    #[inline]
    pub fn has_work(&self, safe: u64) -> bool {
        self.watched_lanes().any(|peer| peer.has_work(safe))
    }

    /// Requests in flight to all siblings.
    pub fn in_flight(&self) -> u64 {
        self.watched_lanes().map(|peer| u64::from(peer.in_flight)).sum()
    }

    /// The siblings that may have sent something, or may have something to get.
    #[inline]
    pub fn watched(&self) -> impl Iterator<Item = CoreId> + use<> {
        self.watched.iter()
    }

    #[inline]
    fn watched_lanes(&self) -> impl Iterator<Item = &SiblingLanes> {
        self.watched().filter_map(|core| self.peers[core.index()].as_ref())
    }

    /// Stops watching the siblings with which nothing is under way, unless the caller `is_serving` them.
    pub fn forget_idle(&mut self, is_serving: impl Fn(CoreId) -> bool) {
        let peers = &self.peers;
        self.watched.keep(|core| is_serving(core) || peers[core.index()].as_ref().is_some_and(|peer| !peer.is_idle()));
    }

    /// Frees the large buffers of an idle core. Each lane has one, so a node would keep the square of its cores.
    pub fn free_buffers(&mut self) {
        let open = self.peers.iter_mut().flatten().flat_map(|it| [&mut it.requests.open, &mut it.replies.lane.open]);
        open.chain(&mut self.pool).filter(|batch| batch.is_empty()).for_each(|batch| batch.clear(IDLE_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::HAS_REST;
    use gridkv_engine::reply::LongReply;
    use rustix::event::{EventfdFlags, eventfd};

    fn signals(n: usize) -> Vec<Arc<Signal>> {
        (0..n).map(|_| Arc::new(Signal::new(eventfd(0, EventfdFlags::NONBLOCK).unwrap()))).collect()
    }

    fn mesh(n: usize) -> Vec<Mesh> {
        Mesh::build(&signals(n))
    }

    /// Serves what arrived at `mesh`, answering each request with its own slot number.
    fn serve(mesh: &mut Mesh) -> usize {
        let mut served = 0;
        for from in (0..mesh.cores() as u16).map(CoreId) {
            while let Some(batch) = mesh.next_requests(from) {
                for frame in batch.frames() {
                    let head = frame.unwrap().head;
                    mesh.replies(from).push_reply(&head, ReplyStatus::Integer, i64::from(head.slot), b"");
                    served += 1;
                }
                mesh.recycle(batch);
            }
        }
        served
    }

    #[test]
    fn one_turn_costs_one_batch_per_sibling() {
        let mut cores = mesh(3);
        for slot in 0..100 {
            let to = CoreId(1 + (slot % 2) as u16);
            cores[0].request(to, FrameHead { slot, ..FrameHead::default() }, Request::Get(b"k")).unwrap();
        }
        assert_eq!(cores[0].hand_over(0, 0, WakeWhen::Now).0, 2);
        assert_eq!((serve(&mut cores[1]), serve(&mut cores[2])), (50, 50));
        assert_eq!((cores[1].hand_over(0, 0, WakeWhen::Now).0, cores[2].hand_over(0, 0, WakeWhen::Now).0), (1, 1));
        assert_eq!((arrived(&mut cores[0]).len(), cores[0].in_flight()), (100, 0));
    }

    #[test]
    fn a_core_watches_only_the_siblings_with_which_something_is_under_way() {
        let mut cores = mesh(70);
        let watched = |mesh: &mut Mesh| {
            mesh.forget_idle(|_| false);
            mesh.watched().map(CoreId::index).collect::<Vec<_>>()
        };
        assert_eq!(watched(&mut cores[20]), []);
        cores[67].request(CoreId(20), FrameHead::default(), Request::Get(b"k")).unwrap();
        cores[67].flush();
        assert!(cores[20].has_work(0));
        assert_eq!([20, 67].map(|at| watched(&mut cores[at])), [vec![3, 67], vec![20]], "3 and 67 share a bit");
        assert_eq!((serve(&mut cores[20]), cores[20].hand_over(0, 0, WakeWhen::Now).0), (1, 1));
        assert_eq!(arrived(&mut cores[67]).len(), 1);
        assert_eq!([20, 67].map(|at| watched(&mut cores[at]).len()), [0, 0]);
    }

    /// The receiver forgets the sender between any two of its looks. A lost bell would leave a request unserved.
    #[test]
    fn no_batch_is_missed_by_a_core_that_forgets_its_sender() {
        let mut cores = mesh(8);
        let (mut server, mut client) = (cores.remove(5), cores.remove(2));
        const ROUNDS: usize = 5000;
        let until = std::time::Instant::now() + std::time::Duration::from_secs(60);
        let pause = || {
            assert!(std::time::Instant::now() < until, "a batch lies in a lane that nobody watches");
            std::thread::yield_now();
        };
        std::thread::scope(|threads| {
            threads.spawn(|| {
                for _ in 0..ROUNDS {
                    while !server.has_work(0) {
                        server.forget_idle(|_| false);
                        pause();
                    }
                    assert_eq!((serve(&mut server), server.hand_over(0, 0, WakeWhen::Now).0), (1, 1));
                }
            });
            for _ in 0..ROUNDS {
                client.request(CoreId(5), FrameHead::default(), Request::Get(b"k")).unwrap();
                client.flush();
                while arrived(&mut client).is_empty() {
                    pause();
                }
            }
        });
    }

    #[test]
    fn a_sibling_that_never_serves_stops_the_sender_and_not_more() {
        let mut cores = mesh(2);
        let mut taken = 0u32;
        while cores[0].request(CoreId(1), FrameHead::default(), Request::Get(b"k")).is_ok() {
            taken += 1;
            cores[0].flush();
        }
        assert_eq!(taken, MAX_IN_FLIGHT);
        // Large requests are limited by bytes: when the lane is full, the open batch stops growing.
        let mut cores = mesh(2);
        let large = vec![0; 1 << 20];
        let mut bytes = 0;
        while cores[0].request(CoreId(1), FrameHead::default(), Request::Get(&large)).is_ok() {
            bytes += large.len();
        }
        assert!(bytes <= MAX_OPEN_BYTES + large.len());
    }

    /// Both cores flood each other, and serve only when they cannot send, until everything is answered. `log` gets the
    /// turn, the core and whether it has served, and returns the position of its log and how far that is safe.
    fn flood(mut log: impl FnMut(u64, usize, bool) -> (u64, u64)) {
        let mut cores = mesh(2);
        let goal = 3 * MAX_IN_FLIGHT as usize;
        let (mut sent, mut answered) = ([0usize; 2], [0usize; 2]);
        let mut turns = 0;
        while answered != [goal, goal] {
            turns += 1;
            assert!(turns < 100_000, "no progress: sent {sent:?}, answered {answered:?}");
            for me in 0..2 {
                let other = CoreId(1 - me as u16);
                while sent[me] < goal && cores[me].request(other, FrameHead::default(), Request::Get(b"k")).is_ok() {
                    sent[me] += 1;
                }
                answered[me] += arrived(&mut cores[me]).len();
                let (position, safe) = log(turns, me, serve(&mut cores[me]) > 0);
                cores[me].hand_over(position, safe, WakeWhen::Now);
            }
        }
    }

    #[test]
    fn two_cores_that_flood_each_other_do_not_deadlock() {
        flood(|_, _, _| (0, 0));
    }

    const ONE: CoreId = CoreId(1);
    const ZERO: CoreId = CoreId(0);

    /// Slots of the replies that have arrived at `mesh`, in order.
    fn arrived(mesh: &mut Mesh) -> Vec<u32> {
        let mut slots = Vec::new();
        mesh.take_replies(|_, batch| slots.extend(batch.frames().map(|frame| frame.unwrap().head.slot)));
        slots
    }

    /// Core 0 sends requests to core 1, which serves them and ends its turn at `position`, with its log on disk up
    /// to `safe`.
    fn ask(cores: &mut [Mesh], slots: std::ops::Range<u32>, position: u64, safe: u64) {
        for slot in slots {
            cores[0].request(ONE, FrameHead { slot, ..FrameHead::default() }, Request::Get(b"k")).unwrap();
        }
        cores[0].hand_over(0, 0, WakeWhen::Now);
        serve(&mut cores[1]);
        cores[1].hand_over(position, safe, WakeWhen::Now);
    }

    #[test]
    fn replies_wait_for_their_position_and_keep_their_order() {
        let mut cores = mesh(2);
        ask(&mut cores, 0..3, 0, 0);
        assert_eq!(arrived(&mut cores[0]), [0, 1, 2]);
        ask(&mut cores, 3..5, 10, 0);
        ask(&mut cores, 5..6, 20, 0);
        ask(&mut cores, 6..7, 20, 9);
        assert!(arrived(&mut cores[0]).is_empty());
        assert_eq!(cores[1].peer(ZERO).replies.held.len(), 2, "those of one position are one batch");
        // The call releases the oldest replies, but not the rest.
        ask(&mut cores, 7..8, 30, 10);
        assert_eq!(arrived(&mut cores[0]), [3, 4]);
        // The gate is open now: new replies leave after the held ones.
        ask(&mut cores, 8..9, 30, 30);
        assert_eq!(arrived(&mut cores[0]), [5, 6, 7, 8]);
        assert_eq!((cores[0].in_flight(), cores[1].waiting_replies(ZERO)), (0, 0));
    }

    #[test]
    fn requests_are_not_held() {
        let mut cores = mesh(2);
        let request = |mesh: &mut Mesh| mesh.request(ONE, FrameHead::default(), Request::Get(b"k")).unwrap();
        // In the middle of a turn, the position that replies wait for is not known yet.
        request(&mut cores[0]);
        cores[0].replies(ONE).push_reply(&FrameHead::default(), ReplyStatus::Done, 0, b"");
        assert_eq!(cores[0].flush().0, 1);
        assert_eq!(serve(&mut cores[1]), 1);
        assert!(arrived(&mut cores[1]).is_empty());
        // At the end of the turn the gate is closed.
        request(&mut cores[0]);
        assert_eq!(cores[0].hand_over(1, 0, WakeWhen::Now).0, 1);
        assert_eq!(serve(&mut cores[1]), 1);
        assert!(arrived(&mut cores[1]).is_empty());
        cores[0].hand_over(1, 1, WakeWhen::Now);
        assert_eq!(arrived(&mut cores[1]), [0]);
    }

    #[test]
    fn what_is_held_is_no_work_and_what_passes_is() {
        let mut cores = mesh(2);
        ask(&mut cores, 0..1, 10, 9);
        assert!(!cores[1].has_work(9) && cores[1].has_work(10));
        cores[1].hand_over(10, 10, WakeWhen::Now);
        assert!(!cores[1].has_work(10));
        arrived(&mut cores[0]);

        // More batches than the lane holds: released ones wait for room, which counts as work.
        for turn in 0..=LANE_BATCHES as u32 {
            ask(&mut cores, turn..turn + 1, 11 + u64::from(turn), 10);
        }
        assert!(!cores[1].has_work(10));
        let last = 11 + LANE_BATCHES as u64;
        assert_eq!(cores[1].hand_over(last, last, WakeWhen::Now).0, LANE_BATCHES as u32);
        assert!(cores[1].has_work(last));
        let mut slots = arrived(&mut cores[0]);
        cores[1].hand_over(last, last, WakeWhen::Now);
        assert!(!cores[1].has_work(last));
        slots.extend(arrived(&mut cores[0]));
        assert!(slots.into_iter().eq(0..=LANE_BATCHES as u32));
    }

    #[test]
    fn held_replies_count_against_the_bound_and_stop_the_serving() {
        let mut cores = mesh(2);
        let value = vec![7; REPLIES_PER_TURN / 4];
        let mut served = 0;
        for turn in 1..100 {
            cores[0].request(ONE, FrameHead::default(), Request::Get(b"k")).unwrap();
            cores[0].hand_over(0, 0, WakeWhen::Now);
            if cores[1].waiting_replies(ZERO) < REPLIES_PER_TURN {
                let batch = cores[1].next_requests(ZERO).expect("one was sent");
                for frame in batch.frames() {
                    cores[1].replies(ZERO).push_reply(&frame.unwrap().head, ReplyStatus::Value, 0, &value);
                    served += 1;
                }
            }
            cores[1].hand_over(turn, 0, WakeWhen::Now);
        }
        assert_eq!(served, 4);
        // Requests wait, but there is nothing to do until the gate moves.
        assert!(cores[1].is_gated(ZERO, 0) && !cores[1].has_work(0));
        assert!(!cores[1].is_gated(ZERO, 1) && cores[1].has_work(1));
        // Without the limit per turn, the limit for open batches applies.
        for _ in 0..MAX_OPEN_BYTES / value.len() {
            cores[1].replies(ZERO).push_reply(&FrameHead::default(), ReplyStatus::Value, 0, &value);
            cores[1].hand_over(100, 0, WakeWhen::Now);
        }
        assert!(cores[1].next_requests(ZERO).is_none());
        let before = cores[1].waiting_replies(ZERO);
        let left = cores[1].hand_over(100, 100, WakeWhen::Now).0 as usize;
        assert_eq!(left, LANE_BATCHES);
        assert!(cores[1].waiting_replies(ZERO) <= before - left * value.len());
        assert!(cores[1].next_requests(ZERO).is_some());
    }

    #[test]
    fn joined_replies_are_those_that_were_said() {
        let (mut first, mut second) = (Batch::new(), Batch::new());
        let head = |slot| FrameHead { conn: 7, slot, index: 3, ..FrameHead::default() };
        first.push_reply(&head(1), ReplyStatus::Integer, -5, b"");
        first.push_value(&head(2), 0, Some(b"zero"));
        second.push_value(&head(2), 1, None);
        second.push_value(&head(2), 2, Some(b""));
        second.push_reply(&head(4), ReplyStatus::Value, 0, b"value");
        let said = |batches: &[&Batch]| {
            let mut said = Vec::new();
            for frame in batches.iter().flat_map(|batch| batch.frames()).map(Result::unwrap) {
                let (head, payload) = (frame.head, frame.payload);
                if frame.status() == ReplyStatus::Values {
                    for (index, bytes) in frame.values().map(Result::unwrap) {
                        said.push((head.conn, head.slot, index, 0, bytes.map(|at| payload[at].to_vec())));
                    }
                } else {
                    said.push((head.conn, head.slot, head.index, head.aux, Some(payload.to_vec())));
                }
            }
            said
        };
        let (expected, answers) = (said(&[&first, &second]), first.len() + second.len());
        join(&mut first, &second);
        assert_eq!((said(&[&first]), first.len()), (expected, answers));
    }

    #[test]
    fn a_long_reply_that_waits_for_the_disk_behind_others_keeps_its_rest() {
        let mut cores = mesh(2);
        for is_long in [false, true, false, true] {
            let replies = cores[1].replies(ZERO);
            replies.push_reply(&FrameHead::default(), ReplyStatus::Encoded, if is_long { HAS_REST } else { 0 }, b"");
            replies.rests().extend(is_long.then(|| LongReply::encoded(vec![0; 9], 0..9, b"")));
            assert_eq!(cores[1].hand_over(1, 0, WakeWhen::Now).0, 0);
        }
        cores[1].hand_over(1, 1, WakeWhen::Now);
        let (mut announced, mut rests) = (0, 0);
        cores[0].take_replies(|_, mut batch| {
            announced += batch.frames().filter(|frame| frame.as_ref().unwrap().has_rest()).count();
            rests += batch.rests().len();
            assert_eq!(rests, announced);
        });
        assert_eq!(announced, 2);
    }

    /// As above, but both logs reach the disk only from time to time.
    #[test]
    fn two_cores_that_flood_each_other_and_wait_for_disks_do_not_deadlock() {
        // A sync covers the data that was written when it began, which is when the previous one ended.
        let (mut noted, mut syncing, mut safe) = ([0u64; 2], [0u64; 2], [0u64; 2]);
        flood(|turn, me, has_served| {
            noted[me] += u64::from(has_served);
            if turn.is_multiple_of(3 + me as u64) {
                (safe[me], syncing[me]) = (syncing[me], noted[me]);
            }
            (noted[me], safe[me])
        });
    }

    #[test]
    fn a_wake_up_is_put_off_once_and_dropped_if_the_batch_was_taken() {
        let signals = signals(2);
        let [mut here, mut there] = Mesh::build(&signals).try_into().unwrap();
        let ask = |here: &mut Mesh| here.request(CoreId(1), FrameHead::default(), Request::Get(b"k")).unwrap();
        for (is_taken, asks_again, wakes) in [(false, false, 1), (false, true, 1), (true, false, 0)] {
            signals[1].announce_sleep();
            ask(&mut here);
            assert_eq!(here.hand_over(0, 0, WakeWhen::NextCall), (1, 0));
            assert!(here.has_work(0), "a core that owes a wake-up does not sleep");
            while is_taken && there.next_requests(CoreId(0)).is_some() {}
            if asks_again {
                ask(&mut here);
            }
            assert_eq!(here.hand_over(0, 0, WakeWhen::NextCall).1, wakes);
            assert!(!here.has_work(0));
        }
    }

    #[test]
    fn a_long_request_counts_before_it_is_handed_over() {
        let mut cores = mesh(2);
        let value = vec![0; 1 << 20];
        cores[0].request(CoreId(1), FrameHead::default(), Request::Set(b"k", &value, 0)).unwrap();
        assert!(cores[0].budget().used() > value.len());
    }

    /// Many clients have input at hand, and all of them run before the next hand-over.
    #[test]
    fn the_requests_of_one_turn_cannot_fill_the_memory_for_clients() {
        let (mut cores, limit, value) = (mesh(2), 4 << 20, [0; 4000]);
        cores[0].budget().set_limit(limit, 0);
        while cores[0].request(CoreId(1), FrameHead::default(), Request::Set(b"k", &value, 0)).is_ok() {}
        assert!(cores[0].budget().used() < limit / 8 * 7);
        cores[0].flush();
        assert!(cores[0].has_room(CoreId(1)), "the sibling is not behind");
    }

    #[test]
    fn a_sibling_that_falls_behind_cannot_fill_the_memory_for_clients() {
        let (mut cores, limit, value) = (mesh(2), 4 << 20, [0; 4000]);
        cores[0].budget().set_limit(limit, 0);
        let set = |core: &mut Mesh| core.request(CoreId(1), FrameHead::default(), Request::Set(b"k", &value, 0));
        while (0..50).all(|_| set(&mut cores[0]).is_ok()) {
            cores[0].flush();
        }
        assert!(cores[0].budget().used() < limit / 8 * 7);
        serve(&mut cores[1]);
        cores[0].flush();
        assert!(cores[0].has_room(CoreId(1)));
    }
}
