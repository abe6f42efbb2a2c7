//! Joint changes of several cores, whose logs end at any point.

use super::*;

fn pair(dir: &Path) -> Result<[Core; 2], DiskError> {
    let place = Arc::new(DataDirectory::open(dir, ShardCount::new(SHARDS.into()).unwrap(), None, 7)?);
    Ok([Core::open(&place, 0..SHARDS / 2, 0)?, Core::open(&place, SHARDS / 2..SHARDS, 0)?])
}

const QUARTER: u16 = SHARDS / 4;

fn four(dir: &Path) -> [Core; 4] {
    let place = Arc::new(DataDirectory::open(dir, ShardCount::new(SHARDS.into()).unwrap(), None, 7).unwrap());
    [0, 1, 2, 3].map(|core| Core::open(&place, core * QUARTER..(core + 1) * QUARTER, 0).unwrap())
}

/// A change of some of those four.
fn change_of(number: u8, cores: [u16; 2]) -> (u8, Arc<JointChange>) {
    (number, JointChange::new(cores.iter().map(|core| core * QUARTER)))
}

fn of_pair(number: u8) -> (u8, Arc<JointChange>) {
    change_of(number, [0, 2])
}

impl Core {
    fn is_safe(&self) -> bool {
        let log = &mut *self.log.borrow_mut();
        log.safe(false) == log.written()
    }

    fn own_key(&self) -> (KeyHash, Vec<u8>) {
        let keys = (0..).map(|n| format!("k{n}").into_bytes()).map(|key| (self.store.locate(&key), key));
        keys.into_iter().find(|(hash, _)| self.store.entries().owns(*hash)).unwrap()
    }

    /// Writes its part of the change with this number, and returns the length of its log.
    fn join(&mut self, (value, change): &(u8, Arc<JointChange>)) -> u64 {
        let (hash, key) = self.own_key();
        self.store.set(hash, &key, &[*value], 0, NOW).unwrap();
        let (hlc, log) = (self.store.entries().last_hlc(), &mut *self.log.borrow_mut());
        self.store
            .entries_mut()
            .journal()
            .unwrap()
            .take(|records| log.append_joint(((*value).into(), change), records, hlc));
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
        let lengths = [1, 2, 3].map(of_pair).map(|change| cores.each_mut().map(|core| core.join(&change)));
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
    let change = of_pair(1);
    a.join(&change);
    assert_eq!(a.log.borrow_mut().safe(false), 0);
    b.join(&change);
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
    b.join(&of_pair(2));
    drop((a, b));
    assert_eq!(pair(&dir.0).unwrap().each_mut().map(Core::joined), [1, 1]);
}

#[test]
fn damage_in_one_log_cuts_no_other() {
    let dir = Scratch::new();
    let mut cores = pair(&dir.0).unwrap();
    for change in [1, 2].map(of_pair) {
        for core in &mut cores {
            core.join(&change);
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
    let end = pair(&dir.0).unwrap()[0].join(&of_pair(1)) as usize;
    let bytes = fs::read(&dir.files("log")[0]).unwrap();
    assert_eq!(bytes[end - 20..end], [10, 0, 255, 255, 12, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, SHARDS as u8 / 2, 0]);
    assert_eq!(facts_in(&dir.0), "joint-changes");
}

#[test]
fn a_log_waits_for_the_logs_that_it_depends_on_and_for_no_other() {
    let dir = Scratch::new();
    let mut cores = four(&dir.0);
    let [first, second] = [change_of(1, [0, 1]), change_of(2, [1, 2])];
    for (core, change) in [(1, &first), (1, &second), (2, &second)] {
        cores[core].join(change);
    }
    // Core 2 has no part of the first change, but a start would cut its partner before that.
    assert_eq!(cores.each_ref().map(Core::is_safe), [true, false, false, true]);
    cores[0].join(&first);
    // It needs no turn of the others.
    assert!(cores[2].is_safe());
    assert_eq!(cores[3].log.borrow().written(), 0);
}

#[test]
fn a_start_and_a_backup_cut_the_same_logs() {
    let dir = Scratch::new();
    let mut cores = four(&dir.0);
    let changes = [change_of(1, [2, 3]), change_of(2, [0, 1]), change_of(3, [1, 2])];
    let lengths = [(2, 0), (3, 0), (1, 1), (1, 2), (2, 2)].map(|(core, change)| cores[core].join(&changes[change]));
    let cuts = JointCut::whole(cores.iter().map(|core| core.log.borrow().joint_cut()).collect());
    assert_eq!(Vec::from_iter(cuts.iter().map(|cut| cut.length)), [HEAD as u64, HEAD as u64, lengths[0], lengths[1]]);
    drop(cores);
    assert_eq!(four(&dir.0).each_mut().map(Core::joined), [0, 0, 1, 1]);
}

/// Formats up to 128 have no members in their notes.
#[test]
fn a_note_without_members_needs_all_logs() {
    let dir = Scratch::new();
    let mut cores = four(&dir.0);
    cores[0].log.borrow().place().store_fact(crate::facts::DataFact::JointChanges).unwrap();
    for (number, logs) in [(1u8, 4), (2, 3)] {
        for core in &mut cores[..logs] {
            let (hash, key) = core.own_key();
            core.store.set(hash, &key, &[number], 0, NOW).unwrap();
            let (hlc, log) = (core.store.entries().last_hlc(), &mut *core.log.borrow_mut());
            core.store.entries_mut().journal().unwrap().take(|records| {
                records.extend([10, 0, 255, 255, 8, 0, 0, 0, number, 0, 0, 0, 0, 0, 0, 0]);
                log.append(records, hlc);
            });
        }
    }
    drop(cores);
    assert_eq!(four(&dir.0).each_mut().map(Core::joined), [1; 4]);
}
