//! Random histories in the files that the first release would write, with other numbers of cores and failing disks.
//! Directories that it really wrote are in `tests/standalone/stored_by_releases.rs`.

use std::io::{ErrorKind, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use proptest::prelude::*;

use super::*;
use crate::database::Database;
use crate::disk::device::testing::{DiskFault, set_fault};
use crate::disk::list::FileList;
use crate::disk::{FileHead, read_entries, salvage};
use crate::hash::ShardCount;
use crate::hlc::Version;
use crate::record::{MAX_KEY_LEN, Meta};

const SHARDS: u16 = 32;
const KEYSPACE: Keyspace = Keyspace { seed: 5, shards: ShardCount::MIN, by_slots: false };

/// Values and expiries by inner key.
type Contents = BTreeMap<Vec<u8>, (Vec<u8>, Millis)>;

/// Writes files as the first release did.
struct FirstRelease {
    dir: PathBuf,
    entries: BTreeMap<Vec<u8>, (Vec<u8>, Meta)>,
    logs: Vec<Name>,
    hlc: Hlc,
}

impl FirstRelease {
    fn new(cores: u16) -> FirstRelease {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("gridkv-old-keys-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let dir = std::env::temp_dir().join(name);
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("layout"), "format = 1\nseed = 5\nshards = 32\n").unwrap();
        let mut first = FirstRelease { dir, entries: BTreeMap::new(), logs: Vec::new(), hlc: Hlc::at(1000) };
        first.fail(None);
        first.start(cores);
        first
    }

    /// Lets all operations of the disk fail after so many. Either way nothing is really synced.
    fn fail(&self, after: Option<u32>) {
        let lasts = after.map_or(0, |_| u32::MAX);
        set_fault(&self.dir, Some(DiskFault { after: after.unwrap_or(0), lasts, error: ErrorKind::Other }));
    }

    fn append(&self, name: Name, changes: &[JournalChange<'_>]) {
        let mut file = File::options().create(true).append(true).open(self.dir.join(name.to_string())).unwrap();
        let (head, mut records) = (FileHead { name, keyspace: KEYSPACE }, Vec::new());
        if file.metadata().unwrap().len() == 0 {
            file.write_all(&head.to_bytes()).unwrap();
        }
        changes.iter().for_each(|change| change.write(&mut records));
        let frame = JournalFrame::new(&records, file.metadata().unwrap().len(), 0, self.hlc, head.salt());
        file.write_all(&[&frame.to_bytes()[..], &records].concat()).unwrap();
    }

    fn start(&mut self, cores: u16) {
        let (start, bound) = (self.logs.first().map_or(1, |log| log.start + 1), |core| core * SHARDS / cores);
        let log = |core| Name { start, number: 0, kind: FileKind::Log, first: bound(core), end: bound(core + 1) };
        self.logs = (0..cores).map(log).collect();
        self.logs.iter().for_each(|log| self.append(*log, &[]));
    }

    fn log(&self, key: &[u8], change: JournalChange<'_>) {
        let log = self.logs.iter().find(|log| log.shards().contains(&old_shard(KEYSPACE, key))).unwrap();
        self.append(*log, &[change]);
    }

    fn meta(&mut self, expires_at: Millis) -> Meta {
        self.hlc = Hlc::at(self.hlc.millis() + 1);
        Meta { version: Version { hlc: self.hlc, node: 0 }, expires_at, tombstone: false }
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        let meta = self.meta(0);
        self.entries.insert(key.to_vec(), (value.to_vec(), meta));
        self.log(key, JournalChange::Put { key, value, meta });
    }

    fn snapshot(&mut self, core: usize) {
        self.logs[core].number += 1;
        let log = self.logs[core];
        let own = self.entries.iter().filter(|(key, _)| log.shards().contains(&old_shard(KEYSPACE, key)));
        let mut changes: Vec<_> =
            own.map(|(key, (value, meta))| JournalChange::Put { key, value, meta: *meta }).collect();
        changes.push(JournalChange::End { entries: changes.len() as u64 });
        self.append(Name { kind: FileKind::Snapshot, ..log }, &changes);
        self.append(log, &[]);
    }

    fn act(&mut self, act: &Act) {
        match *act {
            Act::Set(ref key, byte) => self.set(key, &[byte; 3]),
            Act::Delete(ref key) if self.entries.remove(key).is_some() => self.log(key, JournalChange::Remove { key }),
            Act::Append(ref key, byte) if self.entries.contains_key(key) => {
                let meta = self.meta(byte.into());
                let entry = self.entries.get_mut(key).unwrap();
                let at = entry.0.len() as u32;
                *entry = ([&entry.0[..], &[byte]].concat(), meta);
                self.log(key, JournalChange::Patch { key, at, bytes: &[byte], meta });
            }
            Act::Delete(_) | Act::Append(..) => {}
            Act::Flush => {
                self.entries.clear();
                let clears = |shards: Range<u16>| shards.map(|shard| JournalChange::Clear { shard: ShardId(shard) });
                self.logs.iter().for_each(|log| self.append(*log, &Vec::from_iter(clears(log.shards()))));
            }
            Act::Snapshot => (0..self.logs.len()).for_each(|core| self.snapshot(core)),
            Act::Start(cores) => self.start(cores),
        }
    }

    /// What today's node must have in the end.
    fn meant(&self) -> Contents {
        let inner = |key: &[u8]| Database::FIRST.inner(key).into_owned();
        self.entries.iter().map(|(key, (value, meta))| (inner(key), (value.clone(), meta.expires_at))).collect()
    }

    fn migrate(&self) -> Result<KeyReport, DiskError> {
        Ok(DataDirectory::open(&self.dir, ShardCount::MIN, None, 0)?.migrate_keys()?.1)
    }
}

impl Drop for FirstRelease {
    fn drop(&mut self) {
        set_fault(&self.dir, None);
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn contents(dir: &Path) -> Contents {
    let (mut store, mut found) = (read_entries(dir).unwrap(), Contents::new());
    for shard in store.owned().map(ShardId) {
        store.entries_mut().snapshot(shard, KeyHash::MIN, usize::MAX, &mut |entry| {
            found.insert(entry.key.to_vec(), (entry.value.to_vec(), entry.expires_at));
        });
    }
    found
}

#[derive(Clone, Debug)]
enum Act {
    Set(Vec<u8>, u8),
    Append(Vec<u8>, u8),
    Delete(Vec<u8>),
    Flush,
    Snapshot,
    Start(u16),
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    // So few bytes that some keys are the inner keys of others.
    let key = || {
        let part = prop::sample::select(vec![
            &b"\xff\x00"[..],
            b"\xff\x00",
            b"\xff\x03",
            b"\xff\x80",
            b"\xff\xa0",
            b"\xff",
            b"a",
        ]);
        prop::collection::vec(part, 1..4).prop_map(|parts| parts.concat())
    };
    let act = prop_oneof![
        24 => (key(), any::<u8>()).prop_map(|(key, byte)| Act::Set(key, byte)),
        16 => (key(), any::<u8>()).prop_map(|(key, byte)| Act::Append(key, byte)),
        12 => key().prop_map(Act::Delete),
        1 => Just(Act::Flush),
        1 => Just(Act::Snapshot),
        4 => (1u16..5).prop_map(Act::Start),
    ];
    prop::collection::vec(act, 0..80)
}

fn played(acts: &[Act]) -> FirstRelease {
    let mut first = FirstRelease::new(2);
    acts.iter().for_each(|act| first.act(act));
    // Without a sign of the first release, its last start may as well be a later one's.
    first.set(b"\xff\x80last", b"");
    first
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn all_keys_return_whenever_the_disk_fails(acts in acts(), start in 0..40u32, conversion in 0..40u32) {
        let first = played(&acts);
        let (imported, announced) = (contents(&first.dir), convert_keys(&first.dir, None, false).unwrap());
        first.fail(Some(start));
        let migrated = first.migrate();
        first.fail(None);
        first.migrate().unwrap();
        prop_assert_eq!(contents(&first.dir), imported);
        first.fail(Some(conversion));
        let converted = convert_keys(&first.dir, None, true);
        first.fail(None);
        convert_keys(&first.dir, None, true).unwrap();
        prop_assert_eq!(contents(&first.dir), first.meant());
        if let (Ok(migrated), Ok(converted)) = (migrated, converted) {
            let migrated = migrated.migrated + converted.migrated;
            prop_assert_eq!(KeyReport { migrated, ..converted }, announced);
        }
    }
}

/// The core of today's shard has replaced the old file; the core of the key's old shard has not.
#[test]
fn a_key_returns_from_a_file_that_counts_only_for_its_old_shard() {
    let mut first = FirstRelease::new(1);
    (0..40).for_each(|n| first.set(&[0xff, 3, n], &[n]));
    first.start(2);
    first.snapshot(0);
    assert!(first.migrate().unwrap().migrated > 0);
    convert_keys(&first.dir, None, true).unwrap();
    assert_eq!(contents(&first.dir), first.meant());
}

/// Only the second of three changes of a key is in a stray record.
#[test]
fn a_value_returns_with_all_of_its_parts() {
    let mut first = FirstRelease::new(1);
    (0..40).for_each(|n| first.set(&[0xff, 3, n], &[n]));
    for cores in [3, 1] {
        first.start(cores);
        (0..40).for_each(|n| first.act(&Act::Append(vec![0xff, 3, n], cores as u8)));
    }
    convert_keys(&first.dir, None, true).unwrap();
    assert_eq!(contents(&first.dir), first.meant());
}

#[test]
fn salvage_saves_stray_keys() {
    let mut first = FirstRelease::new(2);
    (0..40).for_each(|n| first.set(&[0xff, 3, n], &[n]));
    first.snapshot(1);
    let new = first.dir.join("salvaged");
    assert_eq!(salvage(&first.dir, &new, false).unwrap().entries, 40);
    convert_keys(&new, None, true).unwrap();
    assert_eq!(contents(&new), first.meant());
}

#[test]
fn a_key_without_room_for_its_database_stays_and_is_counted() {
    let mut first = FirstRelease::new(1);
    let (longest, too_long) = (vec![0xff; MAX_KEY_LEN - 2], vec![0xff; MAX_KEY_LEN - 1]);
    first.set(&longest, b"moves");
    first.set(&too_long, b"stays");
    assert_eq!(first.migrate().unwrap(), KeyReport { migrated: 1, too_long: 1, ..KeyReport::default() });
    let found = contents(&first.dir);
    assert_eq!(
        (&found[&*Database::FIRST.inner(&longest)].0[..], &found[&too_long].0[..]),
        (&b"moves"[..], &b"stays"[..])
    );
}

#[test]
fn nothing_is_decided_from_a_damaged_file() {
    let mut first = FirstRelease::new(1);
    first.set(b"\xff", b"value");
    first.snapshot(0);
    let path = first.dir.join(Name { kind: FileKind::Snapshot, ..first.logs[0] }.to_string());
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 1]).unwrap();
    assert!(matches!(first.migrate(), Err(DiskError::Damaged { .. })));
    fs::write(&path, whole).unwrap();
    assert_eq!(first.migrate().unwrap().migrated, 1);
}

/// The second release lists its files. It knows neither groups nor databases above 15, and so keeps keys that look like
/// theirs in the shards that the first one gave them.
#[test]
fn a_key_returns_from_a_snapshot_of_the_second_release() {
    for mark in [[0xff, 0xa0, 0x20], [0xff, 0x20, 0x20], [0xff, 0xe0, 0x20]] {
        let mut first = FirstRelease::new(4);
        (0..40).for_each(|n| first.set(&[&mark[..], &[n]].concat(), &[n]));
        first.start(4);
        first.act(&Act::Snapshot);
        let mut list = FileList::default();
        for name in first.logs.iter().flat_map(|log| [Name { kind: FileKind::Snapshot, ..*log }, *log]) {
            list.add(name, fs::metadata(first.dir.join(name.to_string())).unwrap().len());
        }
        fs::write(first.dir.join("files"), list.text()).unwrap();
        assert_eq!(first.migrate().unwrap().migrated, 40, "{mark:x?}");
        assert_eq!(contents(&first.dir), first.meant());
    }
}
