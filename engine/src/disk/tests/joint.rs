//! Joint changes of two cores, whose logs end at any point.

use super::*;

fn pair(dir: &Path) -> Result<[Core; 2], DiskError> {
    let place = Arc::new(DataDirectory::open(dir, ShardCount::new(SHARDS.into()).unwrap(), None, 7)?);
    Ok([Core::open(&place, 0..SHARDS / 2, 0)?, Core::open(&place, SHARDS / 2..SHARDS, 0)?])
}

impl Core {
    fn own_key(&self) -> (KeyHash, Vec<u8>) {
        let keys = (0..).map(|n| format!("k{n}").into_bytes()).map(|key| (self.store.locate(&key), key));
        keys.into_iter().find(|(hash, _)| self.store.entries().owns(*hash)).unwrap()
    }

    /// Writes its part, and returns the length of its log.
    fn join(&mut self, value: u8) -> u64 {
        let (hash, key) = self.own_key();
        self.store.set(hash, &key, &[value], 0, NOW).unwrap();
        let (hlc, log) = (self.store.entries().last_hlc(), &mut *self.log.borrow_mut());
        self.store.entries_mut().journal().unwrap().take(|records| log.append_joint(records, hlc));
        log.wait_for_appends();
        log.cut().length
    }

    fn joined(&mut self) -> u8 {
        let (hash, key) = self.own_key();
        self.store.peek(hash, &key, NOW).map_or(0, |entry| entry.value[0])
    }
}

#[test]
fn a_start_keeps_the_joint_changes_that_all_logs_have() {
    for (core, kept) in [(0, 0), (0, 2), (1, 1), (1, 2)] {
        let dir = Scratch::new();
        let mut cores = pair(&dir.0).unwrap();
        let lengths = [1, 2, 3].map(|value| cores.each_mut().map(|core| core.join(value)));
        // Even a log that was closed in good order must give way.
        cores[1 - core].log.borrow_mut().close(crate::hlc::Hlc::ZERO).unwrap();
        drop(cores);
        File::options().write(true).open(&dir.files("log")[core]).unwrap().set_len(lengths[kept][core] - 1).unwrap();
        for _ in 0..2 {
            assert_eq!(pair(&dir.0).unwrap().each_mut().map(Core::joined), [kept as u8; 2]);
        }
    }
}

#[test]
fn a_part_is_not_safe_and_in_no_snapshot_before_the_others() {
    let dir = Scratch::new();
    let [mut a, mut b] = pair(&dir.0).unwrap();
    a.join(1);
    assert_eq!(a.log.borrow_mut().safe(false), 0);
    b.join(1);
    for core in [&b, &a] {
        let log = &mut *core.log.borrow_mut();
        assert_eq!((log.safe(false), log.safe(true)), (log.written(), 0));
    }
    a.begin_snapshot();
    while a.step().is_some() {
        _ = [&a, &b].map(|core| core.log.borrow_mut().safe(false));
    }
    assert_eq!(b.log.borrow().synced(), b.log.borrow().written());
    // The log with its first part is gone, and the second one has no partner.
    b.join(2);
    drop((a, b));
    assert_eq!(pair(&dir.0).unwrap().each_mut().map(Core::joined), [1, 1]);
}

#[test]
fn damage_in_one_log_cuts_no_other() {
    let dir = Scratch::new();
    let mut cores = pair(&dir.0).unwrap();
    for value in 1..=2 {
        for core in &mut cores {
            core.join(value);
            core.log.borrow_mut().sync_now().unwrap();
        }
    }
    drop(cores);
    let path = &dir.files("log")[0];
    let sound = fs::read(path).unwrap();
    let mut damaged = sound.clone();
    damaged[HEAD + FRAME_HEAD] ^= 1;
    fs::write(path, damaged).unwrap();
    assert!(matches!(pair(&dir.0), Err(DiskError::Damaged { .. })));
    fs::write(path, sound).unwrap();
    assert_eq!(pair(&dir.0).unwrap().each_mut().map(Core::joined), [2, 2]);
}

#[test]
fn the_note_of_a_joint_change_keeps_its_bytes() {
    let dir = Scratch::new();
    let end = pair(&dir.0).unwrap()[0].join(1) as usize;
    let bytes = fs::read(&dir.files("log")[0]).unwrap();
    assert_eq!(bytes[end - 16..end], [10, 0, 255, 255, 8, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(number_in(&fs::read_to_string(dir.0.join("layout")).unwrap(), "format"), Some(9));
}
