//! Damage that must not pass for something harmless: to the small files, and to the end of a log that was whole.

use super::*;

fn back_up(node: &Node, name: &str) -> PathBuf {
    let cuts = || Some(node.cores.iter().map(|core| core.log.borrow().cut()).collect());
    node.cores[0].log.borrow().place().back_up(name, NOW, cuts).unwrap().path
}

fn has_fault(dir: &Path) -> bool {
    check(dir).map_or(true, |reports| reports.iter().any(|report| matches!(report.state, FileState::Faulty(_))))
}

/// Calls `look` for each changed bit of a file, and for each shorter length.
fn with_each_fault(path: &Path, mut look: impl FnMut(&[u8])) {
    let whole = fs::read(path).unwrap();
    for at in 0..whole.len() {
        let mut changed = whole.clone();
        changed[at] ^= 1 << (at % 8);
        for bytes in [&changed, &whole[..at]] {
            fs::write(path, bytes).unwrap();
            look(bytes);
        }
    }
    fs::write(path, whole).unwrap();
}

#[test]
fn each_fault_of_the_layout_and_of_the_list_of_shards_is_noticed() {
    let dir = Scratch::new();
    kept(&dir);
    fs::write(dir.0.join(SHARDS_FILE), with_checksum("cluster = 1\nshards = 0110\n")).unwrap();
    with_each_fault(&dir.0.join("layout"), |bytes| assert!(Node::open(&dir, 1).is_err(), "{}", bytes.escape_ascii()));
    with_each_fault(&dir.0.join(SHARDS_FILE), |bytes| assert!(has_fault(&dir.0), "{}", bytes.escape_ascii()));
    assert!(!has_fault(&dir.0));
    assert_eq!(Node::open(&dir, 1).unwrap().held().len(), 21);
}

#[test]
fn a_backup_whose_list_has_lost_a_file_is_not_restored() {
    let (dir, new) = (Scratch::new(), Scratch::new());
    kept(&dir);
    let backup = back_up(&Node::open(&dir, 1).unwrap(), "monday");
    with_each_fault(&backup.join(backup::LIST), |bytes| {
        assert!(restore(&backup, &new.0, None).is_err(), "{}", bytes.escape_ascii());
    });
    restore(&backup, &new.0, None).unwrap();
}

/// The frame that says that all of the log was on disk goes with the changes before it.
#[test]
fn a_log_that_a_stop_or_a_start_has_found_whole_is_never_torn() {
    for is_stopped in [false, true] {
        let dir = Scratch::new();
        let mut node = Node::open(&dir, 1).unwrap();
        node.set(b"key", &[7; 200]);
        node.keep();
        if is_stopped {
            node.cores[0].log.borrow_mut().close(crate::hlc::Hlc::ZERO).unwrap();
        }
        drop(node);
        if !is_stopped {
            drop(Node::open(&dir, 1).unwrap());
        }
        let path = dir.files("log").remove(0);
        let whole = fs::read(&path).unwrap();
        let (rest, zeros) = (&whole[..whole.len() - 100], [0; 100]);
        for bytes in [rest.to_vec(), [rest, &zeros].concat()] {
            fs::write(&path, &bytes).unwrap();
            assert!(has_fault(&dir.0) && matches!(Node::open(&dir, 1), Err(DiskError::Damaged { .. })));
            assert_eq!(fs::read(&path).unwrap(), bytes, "nothing is cut off");
        }
    }
}

#[test]
fn what_a_crash_has_left_of_a_scheduled_backup_is_removed_with_the_old_ones() {
    let dir = Scratch::new();
    kept(&dir);
    let node = Node::open(&dir, 1).unwrap();
    let [cut_short, whole] = ["auto-1", "auto-2"].map(|name| back_up(&node, name));
    fs::remove_file(cut_short.join(backup::LIST)).unwrap();
    let foreign = dir.0.join("backups/auto-gathered/first");
    fs::create_dir_all(&foreign).unwrap();
    node.cores[0].log.borrow().place().remove_backups("auto-", 1).unwrap();
    assert_eq!([cut_short, whole, foreign].map(|path| path.exists()), [false, true, true]);
}

#[test]
fn a_lack_of_rights_or_descriptors_is_no_damage() {
    let error = |code| DiskError::io("opening", Path::new("log"))(io::Error::from_raw_os_error(code));
    assert_eq!([libc::EIO, libc::EACCES, libc::EMFILE].map(|code| error(code).is_damage()), [true, false, false]);
}
