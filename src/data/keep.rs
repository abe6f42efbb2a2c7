//! A core's data on disk: appends changes to the log in every turn, and takes a snapshot when the log has become long.
//!
//! At the end of each turn [`CoreLog::keep`] passes the turn's changes to the log's thread, and the [`Gate`] holds the
//! core's output until they are appended. So a killed process loses nothing that it has acknowledged. With
//! `fsync = always` the gate waits for a sync, too, of all changes that the output may show. Otherwise a task syncs at
//! intervals, or never.
//!
//! **If the disk fails**, the node stops without sending its pending output, because it cannot know what is on
//! disk. A full disk is no failure: changes are refused before the log runs out of room (`space.rs`).
//!
//! Not here: files and formats ([`gridkv_engine::disk`]), and the output that waits at the gate.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_engine::Millis;
use gridkv_engine::disk::{
    DataDirectory, DiskSpace, DiskUpkeep, FileRead, JointChange, JointCut, Log, LogCut, Restored, StoreRecovery,
};
use gridkv_engine::hlc::Hlc;
use gridkv_engine::store::Store;

use crate::Error;
use crate::clock::unix_ms;
use crate::config::{DataConfig, Fsync};
use crate::data::due::{DiskUse, QuietWatch};
use crate::data::gate::Gate;
use crate::data::lifecycle::Lifecycle;
use crate::data::space::{LEAST_FOR_COLD_FILES, LEAST_SPACE, SpaceLeft};
use crate::error::StartError;
use crate::metrics::OnDisk;
use crate::metrics::seldom::Seldom;

/// Roughly how many files a start may have to read. Each start adds one per core.
const FEW_FILES: u64 = 16;
/// With `fsync = always`, notes that no output waits for are synced when the log has been quiet for so long. During
/// writes such a sync would only delay the next one.
const QUIET_BEFORE_SYNC: Duration = Duration::from_millis(100);
/// Time between two checks of the disk's free space.
const BETWEEN_LOOKS: Duration = Duration::from_secs(1);
/// Time between two snapshots on a full disk while deletes or expiries go on.
const BETWEEN_RESCUES_MS: Millis = 30_000;

pub(crate) const NOT_KEPT: &str = "its data cannot be written to disk; the log has the error";

/// A core's data on disk.
pub(crate) struct CoreLog {
    pub(crate) log: Rc<RefCell<Log>>,
    fsync: Fsync,
    /// When the last sync in the background was due, and the bytes of the log until then.
    synced: Instant,
    written_at_sync: u64,
    looked: Instant,
    quiet: QuietWatch,
    failed_reads: Seldom,
    /// How far the log was safe at the last look, if output waited then.
    waited_at: Option<u64>,
    hangs: Seldom,
    /// A snapshot was requested.
    pub(crate) wanted: bool,
    pub(crate) not_before: Option<Instant>,
    pub(crate) snapshotting: bool,
    pub(crate) last_snapshot: Millis,
    pub(crate) last_failed: bool,
    pub(crate) snapshots: u64,
    pub(crate) snapshot_took: Option<Duration>,
    /// Writes of this run that are in the last snapshot or were read at the start.
    pub(crate) snapshot_writes: u64,
    /// The node was already told of the failure.
    failed: bool,
    /// Too little space is free for a snapshot.
    is_full: bool,
    /// Writes are refused.
    is_low: bool,
    /// The disk at the last look, and the bytes of the log until then.
    space: DiskSpace,
    written_at_look: u64,
    /// Changes were read from disk: there may be deletes among them.
    has_old_files: bool,
    /// The first core has it for the node.
    upkeep: Option<DiskUpkeep>,
    /// Output waits for a sync until the log is on disk up to there; `u64::MAX` until the end of the turn.
    sync_upto: u64,
    /// For a backup of the cluster: the log's length beyond which output waits, and until when.
    hold: Option<(u64, Instant)>,
    /// Whether output has waited for the disk since the look before the last.
    is_hanging: bool,
    /// A backup asks where the log is at a moment.
    cut: Option<WantedCut>,
    /// When this core must begin the next backup of the node, if it is the one that does.
    pub(crate) next_backup: Option<Instant>,
    /// When the node's last backup was made, or 0. Only the first core is told of new ones.
    pub(crate) last_backup: Millis,
}

/// Names of backups that a node makes by itself begin so.
pub(crate) const SCHEDULED: &str = "auto-";

/// A moment, and who wants to know how long the log was then.
struct WantedCut {
    after: Instant,
    /// Where the log was at the end of the last turn, or joint change, before that moment.
    last: JointCut,
    answer: flume::Sender<JointCut>,
}

impl WantedCut {
    /// Call it at the end of each turn. Answers when the moment is over, and the file has everything before it.
    #[cold]
    fn is_answered(&mut self, log: &Log) -> bool {
        if Instant::now() < self.after {
            self.last = log.joint_cut();
            return false;
        }
        let is_there = log.has_reached(self.last.end());
        if is_there {
            // The backup may have been given up.
            let _ = self.answer.try_send(self.last.clone());
        }
        is_there
    }
}

impl CoreLog {
    /// Reads the core's data into its empty store, and starts to record changes. For `room` see
    /// [`Log::open_within`].
    pub(crate) fn open(
        place: &Arc<DataDirectory>,
        config: &DataConfig,
        history: Duration,
        store: &mut Store,
        wake: impl Fn() + Send + Sync + 'static,
        room: &dyn Fn(usize) -> Result<(), String>,
        recovery: &mut dyn StoreRecovery,
    ) -> Result<(CoreLog, Restored), Error> {
        place.keep_history(history);
        let upkeep = (store.owned().start == 0).then(|| DiskUpkeep::start(place, LEAST_SPACE)).transpose();
        let upkeep = upkeep.map_err(|error| Error::os("starting a thread for the data directory", error))?;
        store.budget_mut().set_disk_full(place.space().free < LEAST_FOR_COLD_FILES);
        let (log, restored) = Log::open_with_notes(place, store, wake, room, recovery)?;
        let log = Rc::new(RefCell::new(log));
        let spilled = log.clone();
        let Some(journal) = store.entries_mut().journal() else {
            let cause = "it notes nothing that could be kept on disk".to_owned();
            return Err(StartError::Backend { name: "of a node with a data directory".to_owned(), cause }.into());
        };
        // The end of the turn records the time.
        journal.keep_with(move |records| spilled.borrow_mut().append(records, Hlc::ZERO));
        let now = Instant::now();
        let schedule = config.backups.filter(|_| store.owned().start == 0);
        let next_backup = schedule.map(|schedule| {
            let age = Duration::from_millis(unix_ms().saturating_sub(place.last_backup(SCHEDULED)));
            now + schedule.every.saturating_sub(age)
        });
        let mut kept = CoreLog {
            log,
            fsync: config.fsync,
            synced: now,
            written_at_sync: 0,
            looked: now,
            quiet: QuietWatch::new(now),
            failed_reads: Seldom::default(),
            waited_at: None,
            hangs: Seldom::default(),
            wanted: restored.files > FEW_FILES,
            not_before: None,
            snapshotting: false,
            last_snapshot: unix_ms(),
            last_failed: false,
            snapshots: 0,
            snapshot_took: None,
            snapshot_writes: store.stats().writes,
            failed: false,
            is_full: false,
            is_low: false,
            space: DiskSpace::default(),
            written_at_look: 0,
            has_old_files: restored.records > 0,
            upkeep,
            sync_upto: 0,
            hold: None,
            is_hanging: false,
            cut: None,
            next_backup,
            last_backup: place.newest_backup(),
        };
        kept.look(store);
        Ok((kept, restored))
    }

    /// Appends the changes since the last call. Tells the gate what new output must wait for, and how far the log
    /// is on disk.
    #[inline]
    pub(crate) fn keep(&mut self, store: &mut Store, gate: &mut Gate, node: &Lifecycle) {
        let hlc = store.entries().last_hlc();
        let Some(journal) = store.entries_mut().journal() else { return };
        let mut log = self.log.borrow_mut();
        // Even without new changes, the log may have grown or failed during the turn. A restore goes by the time of a
        // frame, and the store's clock stands still for evictions and for the changes of a followed server.
        let syncs_always = self.fsync == Fsync::Always;
        let awaited = journal.end_turn(log.written(), |records, is_awaited| {
            log.append_then(records, hlc.max(Hlc::at(unix_ms())), is_awaited && syncs_always);
            log.written()
        });
        if self.cut.as_mut().is_some_and(|cut| cut.is_answered(&log)) {
            self.cut = None;
        }
        if self.sync_upto == u64::MAX && !syncs_always {
            log.sync_joint_changes();
        }
        self.sync_upto = self.sync_upto.min(log.written());
        gate.note(awaited.output.max(self.sync_upto));
        self.hold.take_if(|(_, until)| *until <= Instant::now());
        let held = self.hold.map_or(u64::MAX, |(length, _)| length);
        if syncs_always {
            log.require_synced(awaited.soon.max(self.sync_upto));
            gate.release(log.safe(true).min(held));
        } else if log.synced() < self.sync_upto {
            gate.release(log.safe(true).min(held));
            log.sync();
        } else {
            gate.release(log.safe(false).min(held));
        }
        store.tiers_mut().set_log_behind(gate.is_congested());
        if let Some(why) = log.failure() {
            gate.close();
            fail(&mut self.failed, &why, node);
        }
        if self.is_low || log.is_short_of_room() {
            drop(log);
            self.limit_changes(store);
        }
    }

    /// Appends the changes since the last call as this core's part of a joint change.
    pub(crate) fn keep_joint(&mut self, store: &mut Store, change: (u64, &Arc<JointChange>), hlc: Hlc) {
        let (log, mut part) = (&mut *self.log.borrow_mut(), Vec::new());
        store.entries_mut().journal().into_iter().for_each(|journal| journal.take(|records| part.append(records)));
        // Other cores may answer as soon as the frame is appended. If that is before a backup's moment, it needs it.
        let wanted = self.cut.as_mut().filter(|cut| Instant::now() < cut.after);
        log.append_joint(change, &mut part, hlc.max(store.entries().last_hlc()));
        wanted.into_iter().for_each(|cut| cut.last = log.joint_cut());
    }

    /// Keeps other cores from waiting for this one, which may end no turn for long.
    pub(crate) fn before_long_work(&mut self) {
        if self.fsync == Fsync::Always {
            self.log.borrow_mut().sync_own_parts();
        }
    }

    /// Has further output wait for a sync of all changes up to the end of this turn.
    pub(crate) fn sync_first(&mut self) {
        self.sync_upto = u64::MAX;
    }

    /// Returns where the log is, and holds all output that later changes precede: until [`CoreLog::release`], or that
    /// time at most.
    pub(crate) fn hold(&mut self, until: Instant) -> LogCut {
        let log = self.log.borrow();
        self.hold = Some((log.written(), until));
        log.cut()
    }

    /// Ends the hold. Returns false if its time was over before.
    pub(crate) fn release(&mut self) -> bool {
        self.hold.take().is_some()
    }

    /// Whether the disk has taken no write for a second.
    pub(crate) fn is_hanging(&self) -> bool {
        self.is_hanging
    }

    /// Keeps the next turn's changes within the room of the log.
    #[cold]
    fn limit_changes(&mut self, store: &mut Store) {
        if !self.is_low {
            return self.look(store);
        }
        store.budget_mut().set_disk_full(true);
        // Only a look ends the refusals.
        let space = SpaceLeft { is_short: true, ..self.space_left(store) };
        store.budget_mut().set_room_for_removals(space.for_removals());
    }

    fn space_left(&self, store: &Store) -> SpaceLeft {
        let log = self.log.borrow();
        let cores = u64::from(store.keyspace().shards.get()).div_ceil(store.owned().len() as u64);
        let free = self.space.free.saturating_sub(cores * (log.written() - self.written_at_look));
        SpaceLeft { free, reserved: self.space.reserved, of_log: log.room(), is_short: log.is_short_of_room(), cores }
    }

    /// Looks at the space on the disk, and tells the store which changes to refuse.
    fn look(&mut self, store: &mut Store) {
        let place = self.log.borrow().place().clone();
        (self.space, self.written_at_look) = (place.space(), self.log.borrow().written());
        let space = self.space_left(store);
        // A snapshot under way has written a part of what it needs.
        self.is_full = !space.fits_snapshot(if self.snapshotting { 0 } else { store.memory_bytes() as u64 });
        // A requested snapshot does not begin now. Whoever waits for it must learn that.
        self.last_failed |= self.is_full && self.wanted;
        store.budget_mut().set_disk_full(space.is_low());
        store.budget_mut().set_room_for_removals(space.for_removals());
        let (dir, free) = (place.dir(), space.free);
        match (std::mem::replace(&mut self.is_low, space.is_low()), self.is_low) {
            (false, true) => {
                let hint = "free some space on that disk; the node goes on by itself";
                tracing::error!(?dir, free, hint, "the disk is nearly full: writes are refused until there is room");
            }
            (true, false) => {
                // A snapshot that has failed for lack of space need not wait any longer.
                self.not_before = None;
                tracing::info!(?dir, free, "the disk has room again: writes are accepted");
            }
            _ => {}
        }
    }

    /// Asks where the log is at a moment in the future. Returns false if the moment is over.
    ///
    /// Replies leave only after their changes were appended. So if all cores answer for one moment, what one of them
    /// has said before it is in its log, and nothing in the others' logs depends on what came later. A long turn
    /// appends a part of its changes early; it counts as a whole or not at all.
    pub(crate) fn cut_after(&mut self, after: Instant, answer: flume::Sender<JointCut>) -> bool {
        let last = self.log.borrow().joint_cut();
        self.cut = Some(WantedCut { after, last, answer });
        Instant::now() < after
    }

    /// The last call: when it returns, everything appended is on disk.
    pub(crate) fn finish(&mut self, hlc: Hlc, gate: &mut Gate, node: &Lifecycle) {
        let log = &mut *self.log.borrow_mut();
        match log.close(hlc) {
            Ok(()) => gate.release(log.safe(true)),
            Err(why) => {
                tracing::error!(why, "the last writes may not be on disk");
                node.fail(NOT_KEPT);
            }
        }
    }

    /// Whether too little space is free for a snapshot.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Requests a snapshot soon. Returns false if one is already requested or running.
    pub(crate) fn want_snapshot(&mut self) -> bool {
        let free = !self.wanted && !self.snapshotting;
        if free {
            (self.wanted, self.not_before) = (true, None);
        }
        free
    }

    /// Whether a snapshot is requested or running.
    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.wanted || self.snapshotting
    }

    /// Whether to take a snapshot now.
    pub(crate) fn needs_snapshot(&mut self, store: &mut Store) -> bool {
        // The disk may have filled up since the last look.
        self.is_snapshot_due(store) && {
            self.look(store);
            self.is_snapshot_due(store)
        }
    }

    fn is_snapshot_due(&mut self, store: &Store) -> bool {
        let (now, log) = (Instant::now(), self.log.borrow());
        let is_quiet = self.quiet.is_quiet(log.written(), now);
        let garbage = log.cold_garbage(2 * store.entries().cold_bytes());
        let disk = DiskUse {
            logs: log.stats().since_snapshot,
            garbage,
            memory: store.memory_bytes() as u64,
            cold: store.entries().cold_bytes(),
        };
        // On a full disk only deletes go on, and only a snapshot turns them into free space.
        let has_deleted = store.stats().writes != self.snapshot_writes || self.has_old_files && self.snapshots == 0;
        let has_waited = is_quiet || unix_ms().abs_diff(self.last_snapshot) >= BETWEEN_RESCUES_MS;
        let is_due = if store.budget().is_disk_full() { has_deleted && has_waited } else { disk.is_much(is_quiet) };
        !self.is_full && self.not_before.is_none_or(|then| then <= now) && (self.wanted || is_due)
    }

    /// What the kernel should read from the cold files now, and its tag.
    pub(crate) fn next_read(&mut self) -> Option<(FileRead, u64)> {
        self.log.borrow_mut().next_read()
    }

    /// Takes what it has read.
    pub(crate) fn on_read(&mut self, store: &mut Store, tag: u64, bytes: io::Result<&[u8]>) {
        if let Err(error) = self.log.borrow_mut().on_read(store, tag, bytes) {
            tracing::error!(%error, "the garbage of a cold file cannot be collected; the file stays");
        }
    }

    /// Metrics of the data on disk.
    pub(crate) fn stats(&self) -> OnDisk {
        OnDisk {
            kept: true,
            log: self.log.borrow().stats(),
            // A snapshot that has failed is repeated later, but it has ended.
            snapshotting: self.snapshotting || self.wanted && !self.is_full && self.not_before.is_none(),
            last_snapshot: self.last_snapshot,
            failed: self.last_failed,
            snapshots: self.snapshots,
            snapshot_took: self.snapshot_took,
            snapshot_writes: self.snapshot_writes,
            full_cores: self.is_low.into(),
            failing_cores: self.last_failed.into(),
            free_bytes: self.upkeep.as_ref().map_or(0, |_| self.space.free),
            history_bytes: self.upkeep.as_ref().map_or(0, |_| self.space.history),
        }
    }

    /// Whether [`CoreLog::attend`] must be called on time: a sync is to come, or output waits.
    pub(crate) fn awaits_time(&self, gate: &Gate) -> bool {
        let log = self.log.borrow();
        self.fsync != Fsync::Never && log.synced() < log.written() || !gate.is_open() || self.wanted
    }

    /// Periodic work: syncs at intervals and checks for a full disk.
    pub(crate) fn attend(&mut self, store: &mut Store, gate: &mut Gate, node: &Lifecycle) {
        let failure = self.log.borrow().failure();
        if let Some(why) = failure {
            // A background sync has failed, and nothing was written since.
            gate.close();
            fail(&mut self.failed, &why, node);
        }
        if let Some(error) = self.log.borrow_mut().take_failed_read()
            && self.failed_reads.due(unix_ms()).is_some()
        {
            let hint = "check the disk; write the key again, or restore a backup";
            tracing::error!(%error, hint, "a value on disk cannot be read: its client got an error");
        }
        let interval = match self.fsync {
            Fsync::Always => QUIET_BEFORE_SYNC,
            Fsync::Every(interval) => interval,
            Fsync::Never => Duration::MAX,
        };
        if self.synced.elapsed() >= interval {
            let log = &mut *self.log.borrow_mut();
            let is_quiet = std::mem::replace(&mut self.written_at_sync, log.written()) == log.written();
            self.synced = Instant::now();
            if is_quiet || self.fsync != Fsync::Always {
                log.sync();
            }
        }
        if self.looked.elapsed() >= BETWEEN_LOOKS {
            self.looked = Instant::now();
            self.look(store);
            let log = self.log.borrow();
            let (dir, is_short) = (log.place().dir(), log.is_short_of_room());
            let waited_at = std::mem::replace(&mut self.waited_at, (!gate.is_open()).then(|| gate.safe()));
            if std::mem::replace(&mut self.is_hanging, waited_at == Some(gate.safe())) != self.is_hanging {
                node.on_disk_hanging(self.is_hanging);
            }
            if self.is_hanging && self.hangs.due(unix_ms()).is_some() {
                match is_short {
                    true => tracing::error!(?dir, "the disk is full in the middle of a write: replies wait for room"),
                    false => tracing::warn!(?dir, "the disk has taken no write for a second: replies wait for it"),
                }
            }
            // Jobs must not pile up behind an append that waits.
            if is_short && log.appended() == log.written() {
                log.look_for_room();
            }
        }
    }
}

/// Stops the node, once.
#[cold]
fn fail(failed: &mut bool, why: &str, node: &Lifecycle) {
    if !std::mem::replace(failed, true) {
        tracing::error!(why, "writes cannot be stored on disk");
        node.fail(NOT_KEPT);
    }
}
