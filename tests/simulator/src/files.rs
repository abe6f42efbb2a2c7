//! The data files of a simulated core: what they hold, what a crash leaves of them, and how a start reads them.
//!
//! ```text
//!   snapshot    log:  start ──────── synced ──────── appended ──────── written
//!                       any crash keeps │  a kill keeps  │  only in memory
//! ```
//!
//! The bytes are real frames of the store's journal. All logs of a core form one sequence here, and a finished snapshot
//! drops its beginning. Not here: when a write ends (`world/log/disks.rs`), and file names and directories.

use gridkv_cluster::log::LogRecovery;
use gridkv_engine::disk::StoreRecovery;
use gridkv_engine::hlc::Hlc;
use gridkv_engine::journal::{FRAME_HEAD, FrameChanges, JournalChange, JournalFrame};
use gridkv_engine::store::{Store, key_of};

use crate::random::Random;

/// The bytes that a power cut keeps or loses together. Small, as frames are.
const BLOCK: usize = 128;
const SALT: u64 = 0x5a17;

/// Frames, of which the first is at `start`.
#[derive(Clone, Debug, Default)]
pub struct FrameFile {
    start: u64,
    bytes: Vec<u8>,
}

impl FrameFile {
    /// The position behind its last byte.
    pub fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    /// Adds a frame.
    pub fn push(&mut self, records: &[u8], synced: u64, hlc: Hlc) {
        self.bytes.extend(JournalFrame::new(records, self.end(), synced, hlc, SALT).to_bytes());
        self.bytes.extend(records);
    }

    fn cut(&mut self, end: u64) {
        self.bytes.truncate((end - self.start) as usize);
    }

    fn frame(&self, position: u64) -> Option<(JournalFrame, &[u8])> {
        let (head, rest) = self.bytes[(position - self.start) as usize..].split_first_chunk()?;
        let frame = JournalFrame::from_bytes(head, position)?;
        let records = rest.get(..frame.len as usize)?;
        frame.covers(records, SALT).then_some((frame, records))
    }

    /// The frames before the first unreadable one.
    fn frames(&self) -> impl Iterator<Item = (JournalFrame, &[u8])> {
        std::iter::successors(self.frame(self.start), |(frame, _)| self.frame(end_of(frame)))
    }

    fn readable_end(&self) -> u64 {
        self.frames().last().map_or(self.start, |(frame, _)| end_of(&frame))
    }
}

fn end_of(frame: &JournalFrame) -> u64 {
    frame.position + FRAME_HEAD as u64 + u64::from(frame.len)
}

#[derive(Clone, Debug, Default)]
pub struct CoreFiles {
    snapshot: FrameFile,
    /// The end of the log when the snapshot took its last slice. In real files a later frame confirms it.
    pub snapshot_needs: u64,
    /// With the frames that the process has not appended yet.
    pub log: FrameFile,
    /// The end of what the kernel has.
    pub appended: u64,
    /// The end of what the disk has.
    pub synced: u64,
}

impl CoreFiles {
    /// Whether nothing was ever written.
    pub fn is_empty(&self) -> bool {
        self.snapshot.bytes.is_empty() && self.log.bytes.is_empty()
    }

    /// A snapshot takes the place of the log before `from`.
    pub fn replace(&mut self, snapshot: FrameFile, from: u64) {
        self.log.bytes.drain(..(from - self.log.start) as usize);
        (self.snapshot, self.log.start) = (snapshot, from);
    }

    /// The disk gets all that is written.
    pub fn sync(&mut self) {
        (self.appended, self.synced) = (self.log.end(), self.log.end());
    }

    /// The process ends.
    pub fn kill(&mut self) {
        self.log.cut(self.appended);
    }

    /// The machine loses power. Of the bytes that are not synced any blocks stay, in a file of any length.
    pub fn cut_power(&mut self, r: &mut Random) {
        let (any, lost) = (r.within(self.synced, self.appended), *r.pick(&[0, 100, 500]));
        self.log.cut(*r.pick(&[self.synced, self.synced, any, self.appended]));
        let unsynced = &mut self.log.bytes[(self.synced - self.log.start) as usize..];
        unsynced.chunks_mut(BLOCK).filter(|_| r.chance(lost)).for_each(|block| block.fill(0));
        self.sync();
    }

    /// Flips a bit, often near the end: there it looks like a torn write.
    pub fn flip_bit(&mut self, r: &mut Random) {
        let bytes = if r.chance(200) { &mut self.snapshot.bytes } else { &mut self.log.bytes };
        let among = if r.chance(500) { bytes.len().min(BLOCK) } else { bytes.len() };
        if let Some(byte) = bytes.iter_mut().nth_back(r.below(among as u64) as usize) {
            *byte ^= 1 << r.below(8);
        }
    }

    /// Whether bytes are unreadable that are known to have been synced.
    pub fn is_damaged(&self) -> bool {
        let end = self.log.readable_end();
        let mut later = (end..self.log.end()).filter_map(|position| self.log.frame(position));
        self.snapshot.readable_end() < self.snapshot.end()
            || end < self.snapshot_needs
            || later.any(|(frame, _)| frame.synced > end)
    }

    /// Restores a store, and cuts a torn end off. Returns whether there was one.
    ///
    /// # Panics
    /// If a record or a note makes no sense.
    pub fn replay(&mut self, store: &mut Store, recovery: &mut LogRecovery) -> bool {
        let mut hlc = Hlc::ZERO;
        for (frame, records) in self.snapshot.frames().chain(self.log.frames()) {
            hlc = hlc.max(frame.hlc);
            let mut changes = FrameChanges::new(records);
            loop {
                while let Some(note) = changes.next_note() {
                    let shard = note.shard.0;
                    recovery.on_note(note).unwrap_or_else(|why| panic!("a note of shard {shard} is refused: {why}"));
                }
                let Some(change) = changes.next() else { break };
                let change = change.expect("a journal writes what it can read");
                let shard = match change {
                    JournalChange::Clear { shard } => shard,
                    _ => store.keyspace().shard(store.locate(key_of(&change).unwrap_or_default())),
                };
                recovery.on_change(store, shard, change).expect("it is in memory");
            }
        }
        recovery.on_end(store).expect("it is in memory");
        store.restored(hlc);
        let end = self.log.readable_end();
        let is_torn = end < self.log.end();
        if is_torn {
            recovery.on_torn_end();
        }
        self.log.cut(end);
        self.sync();
        is_torn
    }
}
