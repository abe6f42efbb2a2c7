//! What the node's watching thread shares with its cores, to send the node's [heartbeat](gridkv_cluster::busy).
//!
//! The first core says whom to tell, and each core whether it is held up. The thread sends the heartbeats, and leaves
//! each late core a note of the time that it has lost. No core ever waits for the thread.
//!
//! Not here: the thread, and how it sees that a core is late (`turn/watch.rs`).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use gridkv_cluster::busy::{BusyNotice, CoreStall};
use gridkv_cluster::control::message::NodePace;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::Map;
use gridkv_engine::Millis;
use gridkv_net::gossip::{Gossip, GossipSender};

/// The bit of a core's note that says [`CoreStall::Stuck`].
const STUCK: u64 = 1 << 63;
/// A process that stands still for so long loses its primaries.
pub(crate) const STANDSTILL: Duration = Duration::from_millis(500);
/// A core's delay counts for so long.
const DELAY_HOLDS_MS: Millis = 1000;

#[derive(Debug)]
pub(crate) struct BusyBoard {
    /// By core: the milliseconds for which it was late, and has not taken note of that.
    notes: Box<[AtomicU64]>,
    /// By core: whether a peer leaves it without an answer.
    held_up: Box<[AtomicBool]>,
    is_first_core_busy: AtomicBool,
    is_any_core_busy: AtomicBool,
    /// By core: the milliseconds from `epoch` to its last delay, that delay in 16 bits, and a bit for the disk.
    delays: Box<[AtomicU64]>,
    epoch: Instant,
    /// In milliseconds from `epoch`: when the thread has last run, and when it has last gone on after a standstill.
    ran_at: AtomicU64,
    woke_at: AtomicU64,
    long_works: AtomicU32,
    /// Of the first core: its share of a CPU, and until when it counts as having a backlog.
    cpu_percent: AtomicU8,
    backlog_until: AtomicU64,
    /// Only the thread locks it.
    sender: ArcSwapOption<Mutex<GossipSender>>,
    audience: ArcSwapOption<(BusyNotice, Vec<SocketAddr>)>,
    /// The seeds outside that audience, and their datagram.
    seeds: ArcSwapOption<(Vec<SocketAddr>, Vec<u8>)>,
}

impl BusyBoard {
    pub(crate) fn new(cores: usize) -> BusyBoard {
        let (is_first_core_busy, cpu_percent, backlog_until, sender, audience, seeds) = Default::default();
        let (notes, held_up) = (0..cores).map(|_| Default::default()).unzip::<_, _, Vec<_>, Vec<_>>();
        let (delays, long_works) = ((0..cores).map(|_| AtomicU64::new(0)).collect(), AtomicU32::new(0));
        let (notes, held_up, epoch) = (notes.into(), held_up.into(), Instant::now());
        BusyBoard {
            notes,
            held_up,
            is_first_core_busy,
            is_any_core_busy: AtomicBool::new(false),
            delays,
            epoch,
            ran_at: AtomicU64::new(0),
            woke_at: AtomicU64::new(0),
            long_works,
            cpu_percent,
            backlog_until,
            sender,
            audience,
            seeds,
        }
    }

    fn ms_until(&self, time: Instant) -> Millis {
        time.saturating_duration_since(self.epoch).as_millis() as Millis
    }

    /// The thread runs. It does so with each heartbeat, however busy the cores are.
    pub(crate) fn note_running(&self, now: Instant) {
        if self.is_thread_overdue(now) {
            self.woke_at.store(self.ms_until(now), Ordering::SeqCst);
        }
        self.ran_at.store(self.ms_until(now), Ordering::SeqCst);
    }

    fn is_thread_overdue(&self, now: Instant) -> bool {
        Duration::from_millis(self.ms_until(now).saturating_sub(self.ran_at.load(Ordering::SeqCst))) >= STANDSTILL
    }

    /// Whether the whole process has stood still between these times, while other members have gone on.
    pub(crate) fn has_stood_still(&self, since: Instant, now: Instant) -> bool {
        // The thread may have noticed the previous standstill a little later than the core.
        let after = self.ms_until(since + STANDSTILL / 2);
        self.has_audience() && (self.is_thread_overdue(now) || self.woke_at.load(Ordering::SeqCst) > after)
    }

    /// The output of a core has just waited so long for its disk, or the core for a CPU.
    pub(crate) fn note_delay(&self, core: usize, ms: Millis, is_disk: bool) {
        let now = self.epoch.elapsed().as_millis() as Millis;
        self.delays[core].store(now << 17 | ms.min(u16::MAX.into()) << 1 | u64::from(is_disk), Ordering::Relaxed);
    }

    /// Echoes are late, or the output of a core is, because of long work.
    pub(crate) fn note_long_work(&self) {
        self.long_works.fetch_add(1, Ordering::Relaxed);
    }

    /// See [`NodePace::cpu_percent`].
    pub(crate) fn note_cpu(&self, percent: u8) {
        self.cpu_percent.store(percent, Ordering::Relaxed);
    }

    /// The first core has got more than one turn could take.
    pub(crate) fn note_backlog(&self) {
        self.backlog_until.store(self.epoch.elapsed().as_millis() as Millis + DELAY_HOLDS_MS, Ordering::Relaxed);
    }

    /// What the node adds to its echoes.
    pub(crate) fn pace(&self) -> NodePace {
        let now = self.epoch.elapsed().as_millis() as Millis;
        let delays = self.delays.iter().map(|delay| delay.load(Ordering::Relaxed));
        let fresh = delays.filter(|delay| (delay >> 17) + DELAY_HOLDS_MS > now);
        let (delay_ms, is_of_disk) = fresh.map(|delay| ((delay >> 1) as u16, delay & 1 == 1)).max().unwrap_or_default();
        let (long_works, cpu_percent) =
            (self.long_works.load(Ordering::Relaxed), self.cpu_percent.load(Ordering::Relaxed));
        let has_backlog = now < self.backlog_until.load(Ordering::Relaxed);
        NodePace { long_works, delay_ms, is_of_disk, cpu_percent, has_backlog }
    }

    /// Has heartbeats leave from this socket, with its present secret.
    pub(crate) fn on_socket(&self, gossip: &Gossip) {
        match gossip.sender() {
            Ok(sender) => self.sender.store(Some(Arc::new(Mutex::new(sender)))),
            Err(error) => {
                tracing::warn!(%error, "this node cannot say that it is busy: long work may cause a failover")
            }
        }
    }

    /// Lets go of the socket. Handles keep this board after their node has ended, and the next node needs the port.
    pub(crate) fn close_socket(&self) {
        self.sender.store(None);
    }

    /// Has heartbeats go to the other members of this map, and to these seeds.
    pub(crate) fn on_map(&self, map: &Map, me: NodeNo, seeds: &[SocketAddr]) {
        self.audience.store(BusyNotice::of_member(map, me).map(Arc::new));
        self.seeds.store(BusyNotice::for_seeds(map, me, seeds).map(|(notice, to)| Arc::new((to, notice.encode()))));
    }

    /// Whether anybody is told of late cores.
    pub(crate) fn has_audience(&self) -> bool {
        self.audience.load().as_ref().is_some_and(|audience| !audience.1.is_empty())
    }

    /// Tells the other nodes, and later the cores themselves, which cores are late, and by how much more than before.
    pub(crate) fn announce(&self, late: &[(u16, CoreStall, Millis)]) {
        self.is_first_core_busy.store(matches!(late, [(0, CoreStall::Busy, _), ..]), Ordering::Relaxed);
        self.is_any_core_busy.store(late.iter().any(|&(_, stall, _)| stall == CoreStall::Busy), Ordering::Relaxed);
        for &(core, stall, ms) in late {
            let note = &self.notes[usize::from(core)];
            note.fetch_add(ms, Ordering::Relaxed);
            note.fetch_or(if stall == CoreStall::Stuck { STUCK } else { 0 }, Ordering::Relaxed);
        }
        if let (Some(sender), Some(audience)) = (&*self.sender.load(), &*self.audience.load()) {
            let mut notice = audience.0.clone();
            notice.cores.extend(late.iter().map(|&(core, stall, _)| (core, stall)));
            let held_up = (0..).zip(&self.held_up).filter(|(_, is_so)| is_so.load(Ordering::Relaxed));
            notice.held_up.extend(held_up.map(|(core, _)| core));
            sender.lock().unwrap_or_else(PoisonError::into_inner).send(&audience.1, &notice.encode());
        }
        if let (Some(sender), Some(seeds)) = (&*self.sender.load(), &*self.seeds.load()) {
            sender.lock().unwrap_or_else(PoisonError::into_inner).send(&seeds.0, &seeds.1);
        }
    }

    /// Sets what the next heartbeats say of a core that is on time.
    #[inline]
    pub(crate) fn set_held_up(&self, core: usize, is_held_up: bool) {
        if self.held_up[core].load(Ordering::Relaxed) != is_held_up {
            self.held_up[core].store(is_held_up, Ordering::Relaxed);
        }
    }

    /// Why this core was late since the last call, and for how long.
    #[inline]
    pub(crate) fn take_note(&self, core: usize) -> Option<(CoreStall, Millis)> {
        let note = Some(&self.notes[core]).filter(|note| note.load(Ordering::Relaxed) > 0)?.swap(0, Ordering::Relaxed);
        Some((if note < STUCK { CoreStall::Busy } else { CoreStall::Stuck }, note & !STUCK))
    }

    pub(crate) fn is_any_core_busy(&self) -> bool {
        self.is_any_core_busy.load(Ordering::Relaxed)
    }

    /// Whether the notices of other nodes lie unread, because the core that reads them is busy.
    pub(crate) fn is_first_core_busy(&self) -> bool {
        self.is_first_core_busy.load(Ordering::Relaxed)
    }
}
