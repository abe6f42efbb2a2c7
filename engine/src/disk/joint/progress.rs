//! When a part of a joint change is *safe*: each member has its part on disk, and all earlier parts of each member are
//! safe. No start cuts a log before such a part.
//!
//! A core finds that out by itself, from the positions of the other logs. So it waits for no other core's turn, and
//! only for logs on which it depends. The thread of such a log wakes it.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, fence};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use super::cuts::{JointCut, OpenPart};
use super::{JointMembers, JointNote};
use crate::disk::LogCut;
use crate::disk::writers::{SyncState, Wake};
use crate::journal::FRAME_HEAD;

/// A log remembers its parts until all members have synced theirs. So many force a sync, whatever `fsync` says.
const MOST_UNSYNCED: usize = 16 << 10;

/// Where a part ends in its log, and the change of that log's part before.
type PartEnd = (u64, Weak<JointChange>);

/// A change of which several logs get a part.
#[derive(Debug)]
pub struct JointChange {
    members: JointMembers,
    /// For each member, once it has its part.
    parts: Box<[OnceLock<PartEnd>]>,
    /// Against the end of the process, and against a power failure. A change that no log holds any more is both.
    is_safe: [AtomicBool; 2],
}

impl JointChange {
    /// One for the logs that begin with these shards.
    pub fn new(members: impl Iterator<Item = u16>) -> Arc<JointChange> {
        let members = JointMembers::from_iter(members);
        let parts = members.iter().map(|_| OnceLock::new()).collect();
        Arc::new(JointChange { members, parts, is_safe: Default::default() })
    }

    fn is_known_safe(&self, is_synced: bool) -> bool {
        self.is_safe[usize::from(is_synced)].load(SeqCst)
    }

    /// A log that keeps it from being safe, if there is one.
    fn awaited_log(self: &Arc<Self>, all: &JointProgress, is_synced: bool) -> Option<u16> {
        let (mut change, mut later) = (self.clone(), Vec::new());
        loop {
            let mut earlier = None;
            for (&member, part) in change.members.iter().zip(&change.parts) {
                let is_there = |(end, _): &&(u64, _)| all.log(member).is_some_and(|it| it.reached(is_synced) >= *end);
                let Some((_, before)) = part.get().filter(is_there) else { return Some(member) };
                earlier = earlier.or_else(|| before.upgrade().filter(|it| !it.is_known_safe(is_synced)));
            }
            if let Some(earlier) = earlier {
                later.push(std::mem::replace(&mut change, earlier));
            } else {
                change.is_safe[usize::from(is_synced)].store(true, SeqCst);
                change = later.pop()?;
            }
        }
    }
}

struct LogProgress {
    shared: Arc<SyncState>,
    wake: AssertUnwindSafe<Wake>,
    /// The logs that wait for this one, as a bit for each first shard.
    waiters: Box<[AtomicU64]>,
}

impl LogProgress {
    fn reached(&self, is_synced: bool) -> u64 {
        if is_synced { self.shared.synced() } else { self.shared.appended() }
    }
}

/// How far the logs of a node have come.
pub(in crate::disk) struct JointProgress {
    /// By first shard.
    logs: Box<[OnceLock<LogProgress>]>,
    /// All parts up to this number are to be synced.
    wanted: AtomicU64,
    /// What logs have held when they ended, so that it does not pass for safe.
    left: Mutex<Vec<Arc<JointChange>>>,
}

impl std::fmt::Debug for JointProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JointProgress").field("wanted", &self.wanted).finish_non_exhaustive()
    }
}

impl JointProgress {
    pub(in crate::disk) fn new(shards: u16) -> Arc<JointProgress> {
        let (wanted, left) = Default::default();
        Arc::new(JointProgress { logs: (0..shards).map(|_| OnceLock::new()).collect(), wanted, left })
    }

    fn log(&self, first: u16) -> Option<&LogProgress> {
        self.logs[usize::from(first)].get()
    }

    /// What the threads of a log call: it wakes the log's core, and those that wait for the log.
    pub(in crate::disk) fn waking_waiters(self: &Arc<Self>, first: u16, own: Wake) -> Wake {
        let all = Arc::downgrade(self);
        Arc::new(move || {
            own();
            all.upgrade().inspect(|all| all.wake_waiters(first));
        })
    }

    pub(in crate::disk) fn add(&self, first: u16, shared: Arc<SyncState>, wake: Wake) {
        let waiters = (0..self.logs.len().div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        self.logs[usize::from(first)].get_or_init(|| LogProgress { shared, wake: AssertUnwindSafe(wake), waiters });
    }

    pub(in crate::disk) fn wake_waiters(&self, first: u16) {
        // Either a waiter sees the new position, or this sees the waiter.
        fence(SeqCst);
        for (word, waiters) in (0..).zip(self.log(first).into_iter().flat_map(|log| &log.waiters)) {
            let mut bits = if waiters.load(SeqCst) == 0 { 0 } else { waiters.swap(0, SeqCst) };
            while bits != 0 {
                self.log(word * 64 + bits.trailing_zeros() as u16).inspect(|waiter| (waiter.wake.0)());
                bits &= bits - 1;
            }
        }
    }

    /// Returns false if the waiter was known.
    fn add_waiter(&self, awaited: u16, waiter: u16) -> bool {
        let Some(log) = self.log(awaited) else { return false };
        let (waiters, bit) = (&log.waiters[usize::from(waiter / 64)], 1 << (waiter % 64));
        let is_new = waiters.load(SeqCst) & bit == 0 && waiters.fetch_or(bit, SeqCst) & bit == 0;
        fence(SeqCst);
        is_new
    }

    /// Has all logs sync their parts up to this number.
    pub(in crate::disk) fn want_synced(&self, number: u64) {
        if self.wanted.fetch_max(number, SeqCst) < number {
            self.logs.iter().filter_map(OnceLock::get).for_each(|log| (log.wake.0)());
        }
    }
}

#[derive(Debug)]
struct LoggedPart {
    number: u64,
    change: Arc<JointChange>,
    /// Where the log was before its frame, and the position behind that.
    before: LogCut,
    end: u64,
}

/// The joint changes in one log.
#[derive(Debug)]
pub(in crate::disk) struct JointParts {
    all: Arc<JointProgress>,
    first_shard: u16,
    /// The number of the last one that is safe against a power failure.
    settled: u64,
    /// The later ones.
    open: VecDeque<LoggedPart>,
    /// So many of those are safe against the end of the process.
    appended: usize,
}

impl JointParts {
    pub(in crate::disk) fn new(all: Arc<JointProgress>, first_shard: u16) -> JointParts {
        JointParts { all, first_shard, settled: 0, open: VecDeque::new(), appended: 0 }
    }

    /// Whether all are safe.
    #[inline]
    pub(in crate::disk) fn is_settled(&self) -> bool {
        self.open.is_empty()
    }

    /// The number of the last one; 0 if there is none.
    pub(in crate::disk) fn last(&self) -> u64 {
        self.open.back().map_or(self.settled, |part| part.number)
    }

    /// The position behind the last one that is not settled; 0 if there is none.
    pub(in crate::disk) fn end(&self) -> u64 {
        self.open.back().map_or(0, |part| part.end)
    }

    /// Appends the note for the first frame of a new log.
    pub(in crate::disk) fn write_last(&self, records: &mut Vec<u8>) {
        if self.last() > 0 {
            JointNote::write(self.last(), &[], records);
        }
    }

    /// Adds the note to the records of a part. Their frame must be the next one, behind the place `before`.
    pub(in crate::disk) fn add(
        &mut self,
        (number, change): (u64, &Arc<JointChange>),
        records: &mut Vec<u8>,
        before: LogCut,
    ) {
        JointNote::write(number, &change.members, records);
        let end = before.written + (FRAME_HEAD + records.len()) as u64;
        let earlier = self.open.back().map_or_else(Weak::new, |part| Arc::downgrade(&part.change));
        let own = change.members.iter().position(|first| *first == self.first_shard).expect("its log is a member");
        change.parts[own].set((end, earlier)).expect("a log gets one part of a change");
        self.open.push_back(LoggedPart { number, change: change.clone(), before, end });
    }

    /// Whether all up to this number are safe against a power failure. If not, the logs are asked to sync.
    pub(in crate::disk) fn require_synced(&self, number: u64) -> bool {
        let is_synced = self.settled >= number;
        if !is_synced {
            self.all.want_synced(number);
        }
        is_synced
    }

    /// Whether a part behind the position `synced` is wanted on disk.
    pub(in crate::disk) fn needs_sync(&self, synced: u64) -> bool {
        if self.open.len() >= MOST_UNSYNCED {
            self.all.want_synced(self.open[MOST_UNSYNCED - 1].number);
        }
        let first = self.open.get(self.open.partition_point(|part| part.end <= synced));
        first.is_some_and(|part| part.number <= self.all.wanted.load(SeqCst))
    }

    /// Where the first part begins that is not safe. The core is woken when that may have changed.
    pub(in crate::disk) fn first_unsafe(&mut self, is_synced: bool) -> u64 {
        while let Some(part) = self.open.front().filter(|part| self.is_safe(part, true, is_synced)) {
            (self.settled, self.appended) = (part.number, self.appended.saturating_sub(1));
            self.open.pop_front();
        }
        while !is_synced && self.open.get(self.appended).is_some_and(|part| self.is_safe(part, false, true)) {
            self.appended += 1;
        }
        self.open.get(if is_synced { 0 } else { self.appended }).map_or(u64::MAX, |part| part.before.written)
    }

    fn is_safe(&self, part: &LoggedPart, is_synced: bool, is_awaited: bool) -> bool {
        let own = self.all.log(self.first_shard).expect("an open log is added");
        while own.reached(is_synced) >= part.end {
            if part.change.is_known_safe(is_synced) {
                return true;
            }
            match part.change.awaited_log(&self.all, is_synced) {
                Some(log) if !is_awaited || !self.all.add_waiter(log, self.first_shard) => break,
                // It is safe, or that log may have gone on before it knew its waiter.
                _ => {}
            }
        }
        false
    }

    /// The place `end` of this log, with the parts before it that another log may lack.
    pub(in crate::disk) fn cut(&self, end: LogCut) -> JointCut {
        let settled = self.appended.checked_sub(1).map_or(self.settled, |last| self.open[last].number);
        let open = |part: &LoggedPart| OpenPart {
            number: part.number,
            members: part.change.members.clone(),
            before: part.before,
        };
        JointCut::new(end, settled, self.open.range(self.appended..).map(open).collect())
    }
}

impl Drop for JointParts {
    fn drop(&mut self) {
        let mut left = self.all.left.lock().unwrap_or_else(PoisonError::into_inner);
        left.extend(self.open.drain(..).map(|part| part.change));
    }
}
