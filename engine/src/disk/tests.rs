//! Stores whose files are killed, torn, damaged and read again, compared with their former contents.

mod collections;
mod damage;
mod flush_marks;
mod formats;
mod joint;
mod space;
mod syncs;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use proptest::prelude::*;

use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::Millis;
use crate::backend::{FILE_BACKEND, Registry, TIERED_BACKEND};
use crate::hash::{KeyHash, ShardId};
use crate::lines::value_in;
use crate::record::Meta;
use crate::store::{Store, StoreConfig};

const SHARDS: u16 = 32;
const NOW: Millis = 1_700_000_000_000;

/// A separate directory, removed at the end of the test; and the memory limit of its nodes, whose backend is `tiered`
/// if there is one.
struct Scratch(PathBuf, u64);

impl Scratch {
    fn new() -> Scratch {
        Scratch::tiered(0)
    }

    fn tiered(limit: u64) -> Scratch {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Scratch(std::env::temp_dir().join(format!("gridkv-disk-{}-{count}", std::process::id())), limit)
    }

    /// Paths of the files of a kind, in order of their names.
    fn files(&self, kind: &str) -> Vec<PathBuf> {
        let mut files: Vec<_> = fs::read_dir(&self.0).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.retain(|path| path.extension().is_some_and(|extension| extension == kind));
        files.sort();
        files
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

struct Core {
    store: Store,
    log: Rc<RefCell<Log>>,
    restored: Restored,
    snapshot: Option<Snapshot>,
}

type Held = BTreeMap<Vec<u8>, (Vec<u8>, Meta)>;

impl Core {
    fn open(place: &Arc<DataDirectory>, owned: Range<u16>, max_memory: u64) -> Result<Core, DiskError> {
        let config = StoreConfig { keyspace: place.keyspace(), owned, max_memory, ..StoreConfig::default() };
        let name = if max_memory > 0 { TIERED_BACKEND } else { FILE_BACKEND };
        let backend = Registry::default().make(name, &config.backend()).unwrap();
        let mut store = Store::new(config, backend);
        let (log, restored) = Log::open(place, &mut store, || {})?;
        store.invariants();
        let log = Rc::new(RefCell::new(log));
        let spilled = log.clone();
        store
            .entries_mut()
            .journal()
            .unwrap()
            .keep_with(move |records| spilled.borrow_mut().append(records, crate::hlc::Hlc::ZERO));
        Ok(Core { store, log, restored, snapshot: None })
    }

    /// The end of a turn.
    fn keep(&mut self) {
        let hlc = self.store.entries().last_hlc();
        self.store.entries_mut().journal().unwrap().take(|records| self.log.borrow_mut().append(records, hlc));
        self.log.borrow().wait_for_appends();
        assert_eq!(self.log.borrow().failure(), None);
    }

    fn step(&mut self) -> Option<SnapshotStep> {
        let step = self.snapshot.as_mut()?.step(&mut self.log.borrow_mut(), &mut self.store).unwrap();
        if matches!(step, SnapshotStep::Done(_)) {
            self.snapshot = None;
        }
        Some(step)
    }

    fn begin_snapshot(&mut self) {
        // Two snapshots would each make the next log, and one would replace the file that the core appends to.
        self.snapshot = None;
        self.snapshot = Some(Snapshot::begin(&self.log.borrow()).unwrap());
    }

    fn finish_snapshot(&mut self) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while let Some(step) = self.step() {
            self.keep();
            assert!(Instant::now() < deadline, "the snapshot does not end");
            if step == SnapshotStep::Wait {
                std::thread::yield_now();
            }
        }
    }
}

/// The facts in the layout of a directory.
fn facts_in(dir: &Path) -> String {
    value_in(&fs::read_to_string(dir.join("layout")).unwrap(), "has").unwrap().to_owned()
}

/// A node with several cores.
struct Node {
    cores: Vec<Core>,
}

impl Node {
    fn open(dir: &Scratch, cores: u16) -> Result<Node, DiskError> {
        let shards = ShardCount::new(SHARDS.into()).unwrap();
        let place = Arc::new(DataDirectory::open(&dir.0, shards, None, 99)?);
        let bounds = |core| core * SHARDS / cores;
        let cores = (0..cores).map(|core| Core::open(&place, bounds(core)..bounds(core + 1), dir.1 / u64::from(cores)));
        Ok(Node { cores: cores.collect::<Result<_, _>>()? })
    }

    fn core(&mut self, key: &[u8]) -> (&mut Core, KeyHash) {
        let hash = self.cores[0].store.locate(key);
        (self.cores.iter_mut().find(|core| core.store.entries().owns(hash)).unwrap(), hash)
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        let (core, hash) = self.core(key);
        core.store.set(hash, key, value, 0, NOW).unwrap();
    }

    fn keep(&mut self) {
        self.cores.iter_mut().for_each(Core::keep);
    }

    fn held(&mut self) -> Held {
        let mut held = Held::new();
        for core in &mut self.cores {
            for shard in core.store.owned().map(ShardId) {
                core.store.entries_mut().snapshot(shard, KeyHash(0), usize::MAX, &mut |entry| {
                    held.insert(entry.key.to_vec(), (entry.value.to_vec(), entry.meta()));
                });
            }
        }
        held
    }

    fn sync(&mut self) {
        self.cores.iter().for_each(|core| core.log.borrow_mut().sync_now().unwrap());
    }
}

#[derive(Clone, Debug)]
enum Act {
    Set(u8, u8, bool),
    Delete(u8),
    Edit(u8, u8, u8),
    Expire(u8, u32),
    Sweep,
    Clear,
    Keep,
    Sync,
    Snapshot(u8),
    Step(u8),
    /// Kills the process and restarts it with this many cores.
    Restart(u16),
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        20 => (any::<u8>(), any::<u8>(), any::<bool>()).prop_map(|(k, n, e)| Act::Set(k, n, e)),
        6 => any::<u8>().prop_map(Act::Delete),
        6 => (any::<u8>(), 0u8..60, 0u8..60).prop_map(|(k, at, n)| Act::Edit(k, at, n)),
        4 => (any::<u8>(), 1u32..100).prop_map(|(k, ms)| Act::Expire(k, ms)),
        2 => Just(Act::Sweep),
        1 => Just(Act::Clear),
        8 => Just(Act::Keep),
        1 => Just(Act::Sync),
        2 => any::<u8>().prop_map(Act::Snapshot),
        12 => any::<u8>().prop_map(Act::Step),
        1 => (1u16..4).prop_map(Act::Restart),
    ]
}

/// After a kill, a restarted node has the contents from the end of its last turn, whatever it was doing.
fn play(dir: &Scratch, acts: &[Act]) {
    let mut node = Node::open(dir, 2).unwrap();
    let mut now = NOW;
    for act in acts {
        now += 3;
        let key = |k: u8| format!("key:{k}").into_bytes();
        match *act {
            Act::Set(k, n, expires) => {
                let (core, hash) = node.core(&key(k));
                let expires_at = if expires { now + 50 } else { 0 };
                core.store.set(hash, &key(k), &vec![n; n.into()], expires_at, now).unwrap();
            }
            Act::Delete(k) => {
                let (core, hash) = node.core(&key(k));
                core.store.delete(hash, &key(k), now).unwrap();
            }
            Act::Edit(k, at, n) => {
                let (core, hash) = node.core(&key(k));
                let part = at.into()..usize::from(at) + usize::from(n);
                core.store.edit(hash, &key(k), part, now, &mut |part| part.fill(n)).unwrap();
            }
            Act::Expire(k, ms) => {
                let (core, hash) = node.core(&key(k));
                core.store.set_expiry(hash, &key(k), now + Millis::from(ms), now).unwrap();
            }
            Act::Sweep => node.cores.iter_mut().for_each(|core| while core.store.sweep(now, 64).more {}),
            Act::Clear => node.cores[0].store.clear(now).unwrap(),
            Act::Keep => node.keep(),
            Act::Sync => node.sync(),
            Act::Snapshot(core) => {
                let at = usize::from(core) % node.cores.len();
                node.cores[at].finish_snapshot();
                node.cores[at].begin_snapshot();
            }
            Act::Step(core) => {
                let at = usize::from(core) % node.cores.len();
                node.cores[at].step();
            }
            Act::Restart(cores) => {
                node.keep();
                let held = node.held();
                drop(node);
                node = Node::open(dir, cores).unwrap();
                assert!(node.held() == held, "started again with {cores} cores");
            }
        }
    }
    node.keep();
    node.cores.iter_mut().for_each(Core::finish_snapshot);
    let held = node.held();
    drop(node);
    let mut node = Node::open(dir, 3).unwrap();
    assert!(node.held() == held);
    // A snapshot of every core replaces all earlier files.
    for core in &mut node.cores {
        core.begin_snapshot();
        core.finish_snapshot();
    }
    drop(node);
    let left = dir.files("log").len() + dir.files("snapshot").len();
    assert_eq!((left, dir.files("new").len()), (6, 0), "{:?}", fs::read_dir(&dir.0).unwrap().collect::<Vec<_>>());
    let mut node = Node::open(dir, 1).unwrap();
    assert!(node.held() == held);
    assert_eq!(node.cores[0].restored.torn, []);
}

/// Room for all keys of [`play`], and for a fifth of the values.
const TIGHT: u64 = 32 << 10;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_killed_process_leaves_what_it_held(acts in prop::collection::vec(act(), 1..120)) {
        play(&Scratch::new(), &acts);
    }

    /// The same, while most values are in cold files only.
    #[test]
    fn a_killed_process_leaves_what_was_cold(acts in prop::collection::vec(act(), 1..250)) {
        play(&Scratch::tiered(TIGHT), &acts);
    }

    /// After a power failure, all synced data is there, and a prefix of the later data, whatever happened to the
    /// rest on the disk.
    #[test]
    fn a_power_failure_leaves_all_that_was_synced(
        turns in prop::collection::vec((any::<u8>(), 1u8..80), 2..40), synced: prop::sample::Index,
        cut: prop::sample::Index, zeros: bool,
    ) {
        let dir = Scratch::new();
        let mut node = Node::open(&dir, 1).unwrap();
        let synced = synced.index(turns.len());
        let mut states = vec![Held::new()];
        let mut lengths = Vec::new();
        let path = dir.files("log").pop().unwrap();
        for (at, (key, len)) in turns.iter().enumerate() {
            node.set(&[*key], &vec![at as u8; (*len).into()]);
            node.keep();
            states.push(node.held());
            lengths.push(fs::metadata(&path).unwrap().len());
            if at == synced {
                node.sync();
            }
        }
        drop(node);
        // The end is missing, or a part in the middle: then later bytes had reached the disk before it.
        let mut bytes = fs::read(&path).unwrap();
        let first = lengths[synced] as usize;
        let cut = first + cut.index(bytes.len() - first + 1);
        if zeros {
            let to = (cut + 60).min(bytes.len());
            bytes[cut..to].fill(0);
        } else {
            bytes.truncate(cut);
        }
        let untouched = bytes == fs::read(&path).unwrap();
        fs::write(&path, &bytes).unwrap();
        // A later frame says that data is synced only if it was.
        let says_more = turns.len() - 1 > synced && zeros;
        match Node::open(&dir, 1) {
            Ok(mut node) => {
                let held = node.held();
                let kept = states.iter().rposition(|state| *state == held).expect("it is a state that there was");
                prop_assert!(kept > synced, "{kept} of {} turns, synced after {synced}", turns.len());
                prop_assert_eq!(untouched, kept == turns.len() && node.cores[0].restored.torn.is_empty());
                drop(node);
                // The damaged end is cut off for good.
                let mut node = Node::open(&dir, 1).unwrap();
                prop_assert!(node.held() == held && node.cores[0].restored.torn.is_empty());
            }
            Err(error) => prop_assert!(false, "{error} ({says_more})"),
        }
    }
}

/// Some entries in a log that was synced, with a frame after them that says so.
fn kept(dir: &Scratch) -> (PathBuf, usize) {
    let mut node = Node::open(dir, 1).unwrap();
    for n in 0..20u8 {
        node.set(&[n], &[n; 50]);
        node.keep();
    }
    node.sync();
    let path = dir.files("log").pop().unwrap();
    let synced = fs::metadata(&path).unwrap().len() as usize;
    node.set(b"last", b"one");
    node.keep();
    (path, synced)
}

#[test]
fn what_was_synced_and_cannot_be_read_is_damage() {
    let dir = Scratch::new();
    let (path, synced) = kept(&dir);
    let whole = fs::read(&path).unwrap();
    for at in (0..synced).step_by(61) {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        fs::write(&path, &bytes).unwrap();
        let error = Node::open(&dir, 1).err().unwrap_or_else(|| panic!("byte {at} was wrong"));
        let DiskError::Damaged { path: named, position, .. } = &error else { panic!("{error}") };
        assert!(*named == path && *position <= at as u64 && (at < HEAD || at as u64 - position < 200), "{at}: {error}");
        assert!(error.hint().contains("backup"));
        assert_eq!(fs::read(&path).unwrap(), bytes, "nothing is touched");
    }
    fs::write(&path, &whole).unwrap();
    assert_eq!(Node::open(&dir, 1).unwrap().held().len(), 21);
}

#[test]
fn files_that_are_missing_mixed_up_or_of_another_directory_are_noticed() {
    let dir = Scratch::new();
    let (path, _) = kept(&dir);
    let mut node = Node::open(&dir, 1).unwrap();
    let held = node.held();
    // An unfinished snapshot leaves two logs, of which the second continues the first.
    node.cores[0].begin_snapshot();
    let deadline = Instant::now() + Duration::from_secs(30);
    while node.cores[0].step() != Some(SnapshotStep::More) {
        assert!(Instant::now() < deadline, "no new log");
        std::thread::yield_now();
    }
    drop(node);
    let logs = dir.files("log");
    assert_eq!((logs.len(), dir.files("snapshot").len()), (3, 0));
    assert!(Node::open(&dir, 2).unwrap().held() == held);

    let away = dir.0.join("away");
    for log in &logs {
        fs::rename(log, &away).unwrap();
        let error = Node::open(&dir, 1).err().unwrap_or_else(|| panic!("{log:?} was away"));
        assert!(matches!(&error, DiskError::Missing(path) if path == log), "{error}");
        // An earlier version left no list of the files. The logs know what precedes them in a start.
        let (list, hidden) = (dir.0.join(LIST), dir.0.join("hidden"));
        fs::rename(&list, &hidden).unwrap();
        if *log == logs[1] {
            assert!(matches!(Node::open(&dir, 1), Err(DiskError::Damaged { path, .. }) if path == logs[2]));
        }
        fs::rename(&hidden, &list).unwrap();
        fs::rename(&away, log).unwrap();
    }
    fs::rename(&logs[1], &away).unwrap();
    fs::copy(&path, &logs[1]).unwrap();
    assert!(matches!(Node::open(&dir, 1), Err(DiskError::Damaged { path, position: 0, .. }) if path == logs[1]));
    fs::rename(&away, &logs[1]).unwrap();
    let layout = dir.0.join("layout");
    fs::rename(&layout, &away).unwrap();
    assert!(matches!(Node::open(&dir, 1), Err(DiskError::Missing(path)) if path == layout));
    fs::rename(&away, &layout).unwrap();
    assert!(Node::open(&dir, 1).unwrap().held() == held);

    let other = Scratch::new();
    let shards = ShardCount::new(SHARDS.into()).unwrap();
    drop(DataDirectory::open(&other.0, shards, Some(7), 0).unwrap());
    fs::copy(&path, other.0.join(path.file_name().unwrap())).unwrap();
    assert!(matches!(Node::open(&other, 1), Err(DiskError::Damaged { position: 0, .. })));
}

#[test]
fn a_directory_belongs_to_one_process_and_keeps_its_layout() {
    let dir = Scratch::new();
    let shards = |n| ShardCount::new(n).unwrap();
    let place = DataDirectory::open(&dir.0, shards(64), Some(5), 6).unwrap();
    assert!(matches!(DataDirectory::open(&dir.0, shards(64), None, 6), Err(DiskError::Locked(_))));
    drop(place);
    assert_eq!(DataDirectory::open(&dir.0, shards(64), None, 6).unwrap().keyspace().seed, 5);
    // Only a directory that was never used takes another number of shards.
    fs::write(dir.0.join(SHARDS_FILE), "").unwrap();
    for wrong in [DataDirectory::open(&dir.0, shards(32), None, 6), DataDirectory::open(&dir.0, shards(64), Some(6), 6)]
    {
        assert!(matches!(wrong, Err(DiskError::Layout { .. })), "{wrong:?}");
    }
    fs::write(dir.0.join("layout"), "format = 99999\nseed = 5\nshards = 64\n").unwrap();
    let error = DataDirectory::open(&dir.0, shards(64), None, 6).unwrap_err();
    assert!(error.to_string().contains("format is 99999"), "{error}");
    fs::write(dir.0.join("layout"), "format = 2\nby_slots = 0\nseed = 5\nshards = 64\n").unwrap();
    assert!(DataDirectory::open(&dir.0, shards(64), None, 6).unwrap_err().to_string().contains("by_slots"));
}

#[test]
fn files_that_are_set_aside_replace_no_earlier_ones() {
    let dir = Scratch::new();
    for (key, folder) in [(b"first", "damaged"), (b"later", "damaged/2")] {
        let mut node = Node::open(&dir, 1).unwrap();
        assert!(node.held().is_empty());
        node.set(key, b"v");
        node.keep();
        drop(node);
        assert_eq!(DataDirectory::set_aside(&dir.0).unwrap(), dir.0.join(folder));
    }
    for folder in ["damaged", "damaged/2"] {
        assert_eq!(salvage(&dir.0.join(folder), &Scratch::new().0, false).unwrap().entries, 1);
    }
}

#[test]
fn damage_to_a_change_that_a_snapshot_has_is_no_torn_end() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    node.cores[0].begin_snapshot();
    while node.cores[0].step() == Some(SnapshotStep::Wait) {
        std::thread::yield_now();
    }
    node.set(b"key", b"in both files");
    node.keep();
    node.cores[0].finish_snapshot();
    drop(node);
    let path = dir.files("log").pop().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    let at = memchr::memmem::find(&bytes, b"in both files").unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
    assert!(matches!(Node::open(&dir, 1), Err(DiskError::Damaged { .. })));
}

#[test]
fn a_snapshot_that_is_damaged_or_cut_is_refused() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    for n in 0..2000u16 {
        node.set(&n.to_le_bytes(), &[7; 40]);
    }
    node.keep();
    node.cores[0].begin_snapshot();
    node.cores[0].finish_snapshot();
    let stats = node.cores[0].log.borrow().stats();
    assert_eq!((stats.snapshots, stats.failed_snapshots), (1, 0));
    drop(node);
    let path = dir.files("snapshot").pop().unwrap();
    let whole = fs::read(&path).unwrap();
    assert_eq!(whole.len() as u64, stats.snapshot_bytes);
    for wrong in [&whole[..whole.len() - 1], &whole[..whole.len() - 60], &[&whole[..], b"x"].concat()] {
        fs::write(&path, wrong).unwrap();
        assert!(matches!(Node::open(&dir, 1), Err(DiskError::Damaged { .. })), "{} bytes", wrong.len());
    }
    fs::write(&path, &whole).unwrap();
    assert_eq!(Node::open(&dir, 1).unwrap().held().len(), 2000);
}

#[test]
fn what_was_not_finished_is_removed_and_the_clock_goes_on() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    let (core, hash) = node.core(b"k");
    let ahead = core.store.set(hash, b"k", b"v", 0, NOW + 1_000_000).unwrap();
    core.store.delete(hash, b"k", NOW).unwrap();
    core.keep();
    drop(node);
    let unfinished = dir.0.join("000001-000001-00000-00032.snapshot.new");
    fs::write(&unfinished, b"half").unwrap();
    let mut node = Node::open(&dir, 1).unwrap();
    assert!(!unfinished.exists() && node.held().is_empty());
    // The entry is gone, but its time still counts: new versions are higher.
    let (core, hash) = node.core(b"k");
    assert!(core.store.set(hash, b"k", b"w", 0, NOW).unwrap() > ahead);
}

#[test]
fn starts_in_which_nothing_is_written_leave_nothing() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 2).unwrap();
    node.set(b"k", b"v");
    node.keep();
    node.cores.iter().for_each(|core| core.log.borrow_mut().close(crate::hlc::Hlc::ZERO).unwrap());
    drop(node);
    for cores in 1..4 {
        assert_eq!(Node::open(&dir, cores).unwrap().held().len(), 1);
        assert_eq!(dir.files("log").len(), 1);
    }
    let (log, whole) = (dir.files("log").remove(0), fs::read(dir.files("log").remove(0)).unwrap());
    let mut bytes = whole.clone();
    bytes[HEAD] ^= 1;
    fs::write(&log, &bytes).unwrap();
    for _ in 0..3 {
        assert!(matches!(Node::open(&dir, 3), Err(DiskError::Damaged { .. })));
        assert_eq!(dir.files("log").len(), 1);
    }
    fs::write(&log, &whole).unwrap();
    assert_eq!(Node::open(&dir, 1).unwrap().held().len(), 1);
}

/// A turn that writes much passes data to the log before its end.
#[test]
fn a_turn_of_many_bytes_does_not_pile_up() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    let value = vec![b'v'; 1 << 20];
    for n in 0..10u8 {
        node.set(&[n], &value);
    }
    assert!(node.cores[0].log.borrow().written() > 8 << 20);
    node.keep();
    let held = node.held();
    drop(node);
    assert!(Node::open(&dir, 1).unwrap().held() == held);
}

/// Copies of a running node's directory often end too early, at a place that looks like a tear.
#[test]
fn a_log_that_is_shorter_than_at_the_end_of_its_node_is_noticed() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    let path = dir.files("log").pop().unwrap();
    node.set(b"a", b"1");
    node.keep();
    let first = fs::metadata(&path).unwrap().len();
    node.set(b"b", b"2");
    node.keep();
    node.cores[0].log.borrow_mut().close(crate::hlc::Hlc::ZERO).unwrap();
    drop(node);
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..first as usize]).unwrap();
    assert!(matches!(Node::open(&dir, 1), Err(DiskError::Damaged { position, .. }) if position == first));
    fs::write(&path, &whole).unwrap();
    assert_eq!(Node::open(&dir, 1).unwrap().held().len(), 2);
}

#[test]
fn a_check_says_what_a_start_would_and_changes_nothing() {
    let dir = Scratch::new();
    let (path, synced) = kept(&dir);
    let states = || check(&dir.0).unwrap().into_iter().map(|report| report.state).collect::<Vec<_>>();
    assert!(matches!(states()[..], [FileState::Whole]));
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 3]).unwrap();
    assert!(matches!(states()[..], [FileState::Torn(lost)] if lost as usize == whole.len() - 3 - synced));
    assert_eq!(fs::metadata(&path).unwrap().len() as usize, whole.len() - 3);
    let mut bytes = whole.clone();
    bytes[synced - 30] ^= 1;
    fs::write(&path, &bytes).unwrap();
    assert!(matches!(&states()[..], [FileState::Faulty(DiskError::Damaged { .. })]));
    fs::remove_file(&path).unwrap();
    assert!(matches!(&states()[..], [FileState::Faulty(DiskError::Missing(missing))] if *missing == path));
}

#[test]
fn what_can_be_read_of_a_damaged_directory_is_saved() {
    let dir = Scratch::new();
    let (path, synced) = kept(&dir);
    let mut bytes = fs::read(&path).unwrap();
    // In the value of the eleventh entry.
    let frame = (synced - HEAD) / 20;
    bytes[HEAD + frame * 10 + frame / 2] ^= 1;
    fs::write(&path, &bytes).unwrap();
    assert!(Node::open(&dir, 1).is_err());
    for (beyond, entries) in [(false, 10), (true, 20)] {
        let new = Scratch::new();
        let saved = salvage(&dir.0, &new.0, beyond).unwrap();
        assert_eq!((saved.entries, saved.records), (entries, entries), "{saved:?}");
        assert!(saved.lost_bytes as usize >= frame, "{saved:?}");
        let mut node = Node::open(&new, 2).unwrap();
        let held = node.held();
        assert_eq!(held.len() as u64, entries);
        assert!(held.iter().all(|(key, (value, _))| key == b"last" || *value == [key[0]; 50]));
        assert!(matches!(salvage(&dir.0, &new.0, beyond), Err(DiskError::Layout { .. })), "it is not empty");
    }
    assert_eq!(fs::read(&path).unwrap(), bytes, "nothing is touched");
}

#[test]
fn a_directory_whose_list_is_damaged_is_checked_and_saved() {
    let (dir, new) = (Scratch::new(), Scratch::new());
    kept(&dir);
    fs::write(dir.0.join(LIST), [0xFF; 9]).unwrap();
    assert!(matches!(Node::open(&dir, 1), Err(DiskError::Damaged { path, .. }) if path.ends_with(LIST)));
    let states: Vec<_> = check(&dir.0).unwrap().into_iter().map(|report| report.state).collect();
    assert!(matches!(states[..], [FileState::Whole, FileState::Faulty(_)]), "{states:?}");
    assert_eq!(salvage(&dir.0, &new.0, false).unwrap().entries, 21);
}

/// The node goes on writing and takes snapshots, and the backup stays as it was.
#[test]
fn a_backup_has_one_moment_and_survives_its_node() {
    let (dir, copy) = (Scratch::new(), Scratch::new());
    let mut node = Node::open(&dir, 2).unwrap();
    for round in 0..3u8 {
        for n in 0..40u8 {
            node.set(&[round, n], &[n; 30]);
        }
        node.keep();
        if round == 0 {
            node.cores[0].begin_snapshot();
            node.cores[0].finish_snapshot();
        }
    }
    let held = node.held();
    let place = node.cores[0].log.borrow().place().clone();
    let cuts = || node.cores.iter().map(|core| core.log.borrow().cut()).collect();
    let backup = place.back_up("first", NOW, || Some(cuts())).unwrap();
    assert!(matches!(place.back_up("first", NOW, || Some(cuts())), Err(DiskError::Layout { .. })), "the name is taken");
    assert!(place.back_up("second", NOW, || None).is_err() && !dir.0.join("backups/second").exists());
    for n in 0..40u8 {
        node.set(&[0, n], b"later");
    }
    node.keep();
    for core in &mut node.cores {
        core.begin_snapshot();
        core.finish_snapshot();
    }
    assert!(node.held() != held);
    drop((node, place));

    let shards = ShardCount::new(SHARDS.into()).unwrap();
    let started = DataDirectory::open(&backup.path, shards, None, 0);
    assert!(matches!(started, Err(DiskError::Layout { why, .. }) if why.contains("it is a backup")));
    let restored = restore(&backup.path, &copy.0, None).unwrap();
    assert_eq!((restored.files, restored.bytes, restored.made), (backup.files, backup.bytes, NOW));
    assert!(Node::open(&copy, 3).unwrap().held() == held);
    assert!(matches!(restore(&backup.path, &copy.0, None), Err(DiskError::Layout { .. })), "it is not empty");
    assert!(matches!(restore(&dir.0, &Scratch::new().0, None), Err(DiskError::NoBackup(_))), "it is no backup");
    let log = fs::read_dir(&backup.path).unwrap().map(|entry| entry.unwrap().path());
    let log = log.filter(|path| path.extension().is_some_and(|end| end == "log")).max().unwrap();
    // No later frame vouches for this one, but the backup's list does.
    let mut bytes = fs::read(&log).unwrap();
    bytes[HEAD + FRAME_HEAD] ^= 1;
    fs::write(&log, &bytes).unwrap();
    assert!(check(&backup.path).unwrap().iter().any(|report| matches!(report.state, FileState::Faulty(_))));
    assert!(matches!(restore(&backup.path, &Scratch::new().0, None), Err(DiskError::Damaged { .. })));
    fs::write(&log, &bytes[..100]).unwrap();
    assert!(matches!(restore(&backup.path, &Scratch::new().0, None), Err(DiskError::Damaged { .. })));
}

#[test]
fn a_backup_restores_each_moment_since_its_snapshot() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 2).unwrap();
    for n in 0..40u8 {
        let (core, hash) = node.core(&[n]);
        core.store.set(hash, &[n], b"x", 0, NOW + u64::from(n) * 1000).unwrap();
        node.keep();
        if n == 10 {
            node.cores[0].begin_snapshot();
            node.cores[0].finish_snapshot();
        }
    }
    let cuts = || node.cores.iter().map(|core| core.log.borrow().cut()).collect();
    let backup = node.cores[0].log.borrow().place().back_up("now", NOW + 60_000, || Some(cuts())).unwrap();
    for (until, entries) in [(NOW + 20_500, 21), (NOW + 12_000, 13), (NOW + 90_000, 40)] {
        let copy = Scratch::new();
        let restored = restore(&backup.path, &copy.0, Some(until)).unwrap();
        assert_eq!(restored.made, until.min(NOW + 60_000));
        let held = Node::open(&copy, 3).unwrap().held();
        assert!(held.keys().map(|key| key[0]).eq(0..entries), "{entries}: {:?}", held.keys());
    }
    let copy = Scratch::new();
    let error = restore(&backup.path, &copy.0, Some(NOW + 2000)).unwrap_err();
    assert!(matches!(error, DiskError::TooNew { since } if since > NOW + 2000 && since <= NOW + 10_000), "{error:?}");
    assert!(!copy.0.exists(), "half of a copy must not stay");
}

#[test]
fn old_backups_of_a_schedule_are_removed_and_others_stay() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    node.set(b"a", b"1");
    node.keep();
    let log = node.cores[0].log.borrow();
    let place = log.place();
    assert_eq!(place.last_backup("auto-"), 0);
    for (at, name) in ["auto-1", "monday", "auto-2", "auto-3"].into_iter().enumerate() {
        place.back_up(name, NOW + at as u64, || Some(vec![log.cut()])).unwrap();
    }
    place.remove_backups("auto-", 2).unwrap();
    let mut left: Vec<_> =
        fs::read_dir(dir.0.join("backups")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    left.sort();
    assert_eq!(left, ["auto-2", "auto-3", "monday"]);
    assert_eq!(place.last_backup("auto-"), NOW + 3);
}

/// Writes `value` under 200 keys.
fn fill(node: &mut Node, value: u8) {
    for n in 0..200u8 {
        node.set(&[n], &[value; 300]);
        node.keep();
    }
}

/// Whether files are removed, which happens in the background.
fn are_removed(paths: &[PathBuf]) -> bool {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    while paths.iter().any(|path| path.exists()) && std::time::Instant::now() < deadline {
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    !paths.iter().any(|path| path.exists())
}

fn cold_values(node: &mut Node) -> usize {
    let mut count = 0;
    for core in &mut node.cores {
        for shard in core.store.owned().map(ShardId) {
            core.store.entries_mut().changes(shard, KeyHash(0), usize::MAX, &mut |change| {
                count += usize::from(matches!(change, crate::journal::JournalChange::Cold { .. }));
            });
        }
    }
    count
}

fn snapshot(node: &mut Node) {
    for core in &mut node.cores {
        core.begin_snapshot();
        core.finish_snapshot();
    }
}

/// Lets the disk fail at one operation after the other: logs, snapshots, cold files and the list of files all get their
/// turn. The log ends, or a snapshot fails with a reason; what was synced is there after a restart.
#[test]
fn a_disk_that_fails_at_any_moment_takes_nothing_that_was_synced() {
    let noise = |n: u64| -> Vec<u8> { (0..300).map(|at| xxh3_64(&(n << 32 | at).to_le_bytes()) as u8).collect() };
    let (mut ended, mut failed_snapshots, mut refused, mut whole) = (0, 0, 0, 0);
    for (error, lasts) in [(ErrorKind::Other, u32::MAX), (ErrorKind::Other, 1), (ErrorKind::StorageFull, 5)] {
        for after in (0..220).step_by(13) {
            let dir = Scratch::tiered(TIGHT);
            let mut node = Node::open(&dir, 1).unwrap();
            device::testing::set_fault(&dir.0, Some(device::testing::DiskFault { after, lasts, error }));
            let mut now = BTreeMap::new();
            let mut synced = now.clone();
            let core = &mut node.cores[0];
            for turn in 0..300u64 {
                let key = format!("key:{}", turn * 7 % 150).into_bytes();
                let hash = core.store.locate(&key);
                match core.store.set(hash, &key, &noise(turn), 0, NOW) {
                    Ok(_) => _ = now.insert(key, noise(turn)),
                    Err(_) => refused += 1,
                }
                if turn % 100 == 50 {
                    core.begin_snapshot();
                }
                let hlc = core.store.entries().last_hlc();
                core.store.entries_mut().journal().unwrap().take(|records| core.log.borrow_mut().append(records, hlc));
                core.log.borrow().wait_for_appends();
                let step = core.snapshot.as_mut().map(|snap| snap.step(&mut core.log.borrow_mut(), &mut core.store));
                match step {
                    Some(Ok(SnapshotStep::Done(_))) => core.snapshot = None,
                    Some(Err(error)) => {
                        assert!(error.to_string().contains(dir.0.to_str().unwrap()), "it names the file: {error}");
                        (core.snapshot, failed_snapshots) = (None, failed_snapshots + 1);
                    }
                    _ => {}
                }
                if core.log.borrow().has_failed() {
                    break;
                }
                if turn % 10 == 9 {
                    match core.log.borrow_mut().sync_now() {
                        Ok(()) => synced = now.clone(),
                        Err(_) => break,
                    }
                }
            }
            match core.log.borrow().failure() {
                Some(why) => ended += usize::from(!why.is_empty()),
                None => whole += 1,
            }
            drop(node);
            device::testing::set_fault(&dir.0, None);
            let mut node = Node::open(&dir, 2).unwrap_or_else(|error| panic!("{after}, {lasts}: {error}"));
            let held: BTreeMap<_, _> = node.held().into_iter().map(|(key, (value, _))| (key, value)).collect();
            // Later writes of a key may be there, too.
            for (key, value) in &synced {
                let found = held.get(key);
                assert!(found == Some(value) || found == now.get(key), "{after}, {lasts}: {}", key.escape_ascii());
            }
            assert!(held.keys().all(|key| now.contains_key(key)));
        }
    }
    assert!(ended > 10 && failed_snapshots > 0 && whole > 0, "{ended} {failed_snapshots} {refused} {whole}");
}

/// A power failure may take everything from cold files that no snapshot has synced. The logs have it, too.
#[test]
fn cold_files_are_needed_only_as_far_as_a_snapshot_refers_to_them() {
    let dir = Scratch::tiered(TIGHT);
    let mut node = Node::open(&dir, 1).unwrap();
    fill(&mut node, 1);
    assert!(cold_values(&mut node) > 100);
    snapshot(&mut node);
    let synced: BTreeMap<PathBuf, u64> =
        dir.files("cold").into_iter().map(|path| (path.clone(), fs::metadata(path).unwrap().len())).collect();
    for n in 0..100u8 {
        node.set(&[n * 2], &[2; 400]);
        node.set(&[n, n], &[3; 400]);
    }
    node.keep();
    let held = node.held();
    drop(node);
    for path in dir.files("cold") {
        match synced.get(&path) {
            Some(len) => File::options().write(true).open(path).unwrap().set_len(*len).unwrap(),
            None => fs::remove_file(path).unwrap(),
        }
    }
    let mut node = Node::open(&dir, 2).unwrap();
    assert!(node.held() == held);
    assert!(node.cores.iter().all(|core| core.store.memory_bytes() as u64 <= TIGHT / 2), "also while it is read");
}

#[test]
fn cold_files_that_nobody_needs_are_removed_by_the_last_core_that_did() {
    let dir = Scratch::tiered(TIGHT);
    let mut node = Node::open(&dir, 1).unwrap();
    fill(&mut node, 1);
    snapshot(&mut node);
    drop(node);
    let old = dir.files("cold");
    let mut node = Node::open(&dir, 2).unwrap();
    for round in 2..6 {
        fill(&mut node, round);
        let held = node.held();
        assert!(old.iter().all(|path| path.exists()), "the first snapshot refers to them");
        node.cores[0].begin_snapshot();
        node.cores[0].finish_snapshot();
        assert!(old.iter().all(|path| path.exists()), "the other core's snapshot refers to them");
        if round == 3 {
            drop(node);
            node = Node::open(&dir, 2).unwrap();
            assert!(node.held() == held);
        }
    }
    node.cores[1].begin_snapshot();
    node.cores[1].finish_snapshot();
    drop(node);
    // Each core has one snapshot after the second start, so both have said that they need the files no more.
    assert!(are_removed(&old), "{old:?}");
    let mut node = Node::open(&dir, 1).unwrap();
    assert_eq!(node.held().len(), 200);
}

#[test]
fn a_damaged_cold_value_is_an_error_of_its_key_only() {
    let dir = Scratch::tiered(TIGHT);
    let mut node = Node::open(&dir, 1).unwrap();
    fill(&mut node, 1);
    snapshot(&mut node);
    drop(node);
    let path = dir.files("cold").remove(0);
    let mut bytes = fs::read(&path).unwrap();
    bytes[HEAD + 100] ^= 1;
    fs::write(&path, &bytes).unwrap();
    let mut node = Node::open(&dir, 1).unwrap();
    let store = &mut node.cores[0].store;
    let mut failed = Vec::new();
    for n in 0..200u8 {
        let hash = store.locate(&[n]);
        match store.bring(hash, &[n]) {
            Ok(()) => assert_eq!(store.get(hash, &[n], NOW).unwrap().value, [1; 300]),
            Err(error) => failed.push((n, error.to_string())),
        }
    }
    assert!(failed.len() == 1 && failed[0].1.contains("damaged"), "{failed:?}");
    // It can be deleted and written again.
    let hash = store.locate(&[failed[0].0]);
    assert!(store.delete(hash, &[failed[0].0], NOW).unwrap());
}

/// Reads what the core wants from its cold files, as the driver does.
fn read_cold(core: &mut Core) -> usize {
    let mut count = 0;
    loop {
        let next = core.log.borrow_mut().next_read();
        let Some((mut read, tag)) = next else { return count };
        core.log.borrow_mut().on_read(&mut core.store, tag, Ok(read.wait().unwrap())).unwrap();
        count += 1;
    }
}

#[test]
fn values_move_out_of_a_file_that_is_hardly_needed() {
    let dir = Scratch::tiered(TIGHT);
    let mut node = Node::open(&dir, 1).unwrap();
    fill(&mut node, 1);
    snapshot(&mut node);
    let old = dir.files("cold");
    for n in (0..200u8).filter(|n| n % 5 > 0) {
        node.set(&[n], &[2; 300]);
    }
    node.keep();
    assert_eq!(read_cold(&mut node.cores[0]), 0, "nobody knows yet how much is needed");
    snapshot(&mut node);
    let held = node.held();
    assert!(old.iter().any(|path| path.exists()), "they have a fifth of the values");
    assert!(read_cold(&mut node.cores[0]) > 1);
    assert!(node.held() == held);
    snapshot(&mut node);
    assert!(node.held() == held);
    drop(node);
    assert!(are_removed(&old), "{old:?}");
    assert!(Node::open(&dir, 2).unwrap().held() == held);
}

/// A value longer than a piece is read alone. It may end where nothing else begins.
#[test]
fn long_values_move_out_of_such_a_file_too() {
    let dir = Scratch::tiered(TIGHT);
    let mut node = Node::open(&dir, 1).unwrap();
    for n in 0..60u8 {
        // Noise, because it does not become shorter.
        let value: Vec<u8> = (0..5001 + u64::from(n)).map(|at| xxh3_64(&at.to_le_bytes()) as u8).collect();
        node.set(&[n], &value);
        node.keep();
    }
    snapshot(&mut node);
    let old = dir.files("cold");
    for n in (0..60u8).filter(|n| n % 5 > 0) {
        node.set(&[n], &[2; 300]);
    }
    node.keep();
    snapshot(&mut node);
    let held = node.held();
    assert!(read_cold(&mut node.cores[0]) > 1);
    snapshot(&mut node);
    assert!(node.held() == held);
    drop(node);
    assert!(are_removed(&old), "{old:?}");
}

/// Once a file that was begun and filled while a snapshot was being synced was taken for one that nobody needs: the
/// snapshot had not counted its values.
#[test]
fn files_that_are_filled_while_a_snapshot_ends_stay() {
    let dir = Scratch::tiered(TIGHT);
    let mut node = Node::open(&dir, 1).unwrap();
    let noise = |n: u64| -> Vec<u8> { (0..1000).map(|at| xxh3_64(&(n << 32 | at).to_le_bytes()) as u8).collect() };
    let mut written = 0;
    let mut write = |node: &mut Node| {
        for key in 0..100u8 {
            written += 1;
            node.set(&[key], &noise(written));
        }
        node.keep();
    };
    write(&mut node);
    node.cores[0].begin_snapshot();
    while node.cores[0].step().is_some() {
        write(&mut node);
    }
    for key in 0..100u8 {
        let (core, hash) = node.core(&[key]);
        core.store.bring(hash, &[key]).unwrap();
        let found = core.store.get(hash, &[key], NOW).map(|entry| entry.value.to_vec());
        assert!(found == Some(noise(written - 99 + u64::from(key))), "{key}");
    }
}

#[test]
fn a_value_that_the_disk_has_to_read_comes_with_the_ticket_of_each_request() {
    let dir = Scratch::tiered(TIGHT);
    let mut node = Node::open(&dir, 1).unwrap();
    fill(&mut node, 1);
    let core = &mut node.cores[0];
    // Until a value is written, nobody has to wait for it.
    let deadline = Instant::now() + Duration::from_secs(10);
    let key = loop {
        let mut keys = (0..200u8).map(|n| [n]);
        let keyspace = core.store.keyspace();
        if let Some(key) = keys.find(|key| core.store.entries_mut().ask(keyspace.locate(key), key, 1).is_some()) {
            break key;
        }
        assert!(Instant::now() < deadline, "no value leaves memory");
        core.log.borrow_mut().next_read();
    };
    let hash = core.store.locate(&key);
    assert_eq!(core.store.entries_mut().ask(hash, &key, 2), Some(300));
    assert_eq!(core.store.entries_mut().ask(hash, &key, 1), Some(300));
    assert_eq!(read_cold(core), 1, "one read for all");
    let mut arrived = Vec::new();
    core.store.entries_mut().arrived(&mut |ticket| arrived.push(ticket));
    arrived.sort_unstable();
    assert_eq!(arrived, [1, 1, 2]);
    assert_eq!(core.store.is_at_hand(hash, &key), Ok(true));
    core.store.release(1);
    core.store.release(2);
    assert_eq!(core.store.entries_mut().ask(hash, &key, 3), None, "it is in memory");
}

#[test]
fn a_directory_with_cold_files_needs_the_backend_that_reads_them() {
    let mut dir = Scratch::tiered(TIGHT);
    let mut node = Node::open(&dir, 1).unwrap();
    fill(&mut node, 1);
    drop(node);
    let limit = std::mem::take(&mut dir.1);
    let error = Node::open(&dir, 1).err().expect("values would be missing");
    assert!(error.to_string().contains("`tiered`"), "{error}");
    dir.1 = limit;
    assert_eq!(Node::open(&dir, 1).unwrap().held().len(), 200);
}

#[test]
fn values_on_disk_are_in_backups_and_can_be_saved() {
    let (dir, copy, saved) = (Scratch::tiered(TIGHT), Scratch::tiered(TIGHT), Scratch::tiered(TIGHT));
    let mut node = Node::open(&dir, 1).unwrap();
    fill(&mut node, 1);
    snapshot(&mut node);
    assert!(cold_values(&mut node) > 100);
    let held = node.held();
    let place = node.cores[0].log.borrow().place().clone();
    let cuts = || node.cores.iter().map(|core| core.log.borrow().cut()).collect();
    let backup = place.back_up("first", NOW, || Some(cuts())).unwrap();
    for value in [2, 3] {
        fill(&mut node, value);
        snapshot(&mut node);
    }
    let last = node.held();
    drop((node, place));
    restore(&backup.path, &copy.0, None).unwrap();
    assert!(Node::open(&copy, 2).unwrap().held() == held);

    assert!(check(&dir.0).unwrap().iter().all(|report| matches!(report.state, FileState::Whole)));
    let found = salvage(&dir.0, &saved.0, false).unwrap();
    assert_eq!((found.entries, found.lost_bytes), (200, 0));
    assert!(!saved.files("cold").is_empty(), "more data than memory can be saved");
    assert!(Node::open(&saved, 1).unwrap().held() == last);
    for path in dir.files("cold") {
        let mut bytes = fs::read(&path).unwrap();
        bytes[HEAD + 20..].fill(0);
        fs::write(&path, &bytes).unwrap();
    }
    assert!(check(&dir.0).unwrap().iter().any(|report| matches!(report.state, FileState::Faulty(_))));
    assert!(salvage(&dir.0, &Scratch::new().0, false).unwrap().lost_bytes >= 300 * 100);
}

/// A backup that had lost a cold file was restored, and its node started, without a word.
#[test]
fn a_missing_or_shortened_cold_file_is_named_by_start_check_and_restore() {
    let harms: [fn(&Path); 2] = [
        |path| fs::remove_file(path).unwrap(),
        |path| File::options().write(true).open(path).unwrap().set_len(1000).unwrap(),
    ];
    for harm in harms {
        let dir = Scratch::tiered(TIGHT);
        let mut node = Node::open(&dir, 1).unwrap();
        fill(&mut node, 1);
        snapshot(&mut node);
        let log = node.cores[0].log.clone();
        let backup = log.borrow().place().back_up("first", NOW, || Some(vec![log.borrow().cut()])).unwrap();
        drop((node, log));
        let cold = dir.files("cold").remove(0);
        harm(&cold);
        harm(&backup.path.join(cold.file_name().unwrap()));

        let mut errors = vec![
            Node::open(&dir, 2).err().expect("values would be missing"),
            restore(&backup.path, &Scratch::new().0, None).unwrap_err(),
        ];
        for report in check(&dir.0).unwrap() {
            if let FileState::Faulty(error) = report.state {
                errors.push(error);
            }
        }
        assert_eq!(errors.len(), 3, "{errors:?}");
        for text in errors.iter().map(ToString::to_string) {
            assert!(text.contains("0000000000-") && text.contains(".cold") && !text.contains(".snapshot"), "{text}");
        }
        assert!(salvage(&dir.0, &Scratch::new().0, false).unwrap().entries > 0);
    }
}

/// Both reported success, and the fault showed only on the day of the restore.
#[test]
fn a_backup_and_its_check_fail_without_a_file_that_the_node_has_written() {
    let dir = Scratch::tiered(TIGHT);
    let mut node = Node::open(&dir, 1).unwrap();
    fill(&mut node, 1);
    let log = node.cores[0].log.borrow();
    let back_up = |name| log.place().back_up(name, NOW, || Some(vec![log.cut()]));
    let (backup, cold) = (back_up("first").unwrap().path, dir.files("cold").remove(0));
    fs::remove_file(backup.join(cold.file_name().unwrap())).unwrap();
    assert!(check(&backup).unwrap().iter().any(|report| matches!(report.state, FileState::Faulty(_))));
    fs::remove_file(&cold).unwrap();
    assert!(back_up("second").unwrap_err().to_string().contains(".cold"));
}

/// The core used to append to its log itself, and stood still with the disk.
#[test]
fn a_core_goes_on_while_its_disk_hangs() {
    let ((opened, is_open), (hung, hangs), (done, is_done)) = (channel(), channel(), channel());
    let core = std::thread::spawn(move || {
        let dir = Scratch::tiered(TIGHT);
        let mut node = Node::open(&dir, 1).unwrap();
        opened.send(()).unwrap();
        hangs.recv().unwrap();
        for key in 0..200 {
            node.set(&[key], &[key; 1000]);
            let Core { store, log, .. } = &mut node.cores[0];
            store
                .entries_mut()
                .journal()
                .unwrap()
                .take(|records| log.borrow_mut().append(records, crate::hlc::Hlc::ZERO));
        }
        let (held, appended) = (node.held(), node.cores[0].log.borrow().appended());
        done.send((cold_values(&mut node) > 0, appended)).unwrap();
        drop(node);
        assert_eq!(Node::open(&dir, 1).unwrap().held(), held);
    });
    is_open.recv().unwrap();
    let hanging = device::testing::hang();
    hung.send(()).unwrap();
    assert_eq!(is_done.recv_timeout(Duration::from_secs(20)), Ok((true, 0)));
    drop(hanging);
    core.join().unwrap();
}
