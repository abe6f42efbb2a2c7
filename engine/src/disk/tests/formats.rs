//! A start gives a directory this program's format, and nothing else does.

use super::*;
use crate::disk::device::testing::{DiskFault, set_fault};

const REST: &str = "by_slots = 1\nseed = 99\nshards = 32\n";

fn layout_in(dir: &Scratch) -> String {
    fs::read_to_string(dir.0.join("layout")).unwrap()
}

/// A directory with keys, whose layout has an earlier format and no checksum. Returns that layout, too.
fn of_earlier_format() -> (Scratch, String) {
    let (dir, layout) = (Scratch::new(), format!("format = 515\n{REST}"));
    kept(&dir);
    fs::write(dir.0.join("layout"), &layout).unwrap();
    (dir, layout)
}

#[test]
fn a_new_layout_has_its_recorded_text() {
    let dir = Scratch::new();
    kept(&dir);
    assert_eq!(layout_in(&dir), format!("format_checksum = 1 1066f014b31a1c85\nformat = 2049\nhas =\n{REST}"));
    assert!(checksum::is_whole(&format!("old_keys_until = 5\n{}", layout_in(&dir))));
}

#[test]
fn a_start_writes_the_format_once_and_a_reader_never() {
    let (dir, earlier) = of_earlier_format();
    let (salvaged, present) = (Scratch::new(), with_checksum(&format!("format = 2049\nhas = collections\n{REST}")));
    require_whole(&dir.0).unwrap();
    assert_eq!(read_entries(&dir.0).unwrap().len(), 21);
    assert_eq!(salvage(&dir.0, &salvaged.0, false).unwrap().entries, 21);
    // A node may still refuse the directory when it has opened it.
    assert!(DataDirectory::open(&dir.0, ShardCount::MIN, None, 0).unwrap().has_had_collections());
    assert_eq!((layout_in(&dir), layout_in(&salvaged)), (earlier, present.clone()));

    let file = || std::os::unix::fs::MetadataExt::ino(&fs::metadata(dir.0.join("layout")).unwrap());
    assert_eq!(Node::open(&dir, 2).unwrap().held().len(), 21);
    assert_eq!(layout_in(&dir), present);
    let (_held, first) = (File::open(dir.0.join("layout")).unwrap(), file());
    assert_eq!(Node::open(&dir, 1).unwrap().held().len(), 21);
    assert_eq!(file(), first);
}

#[test]
fn a_disk_that_stops_at_any_step_of_the_first_start_loses_nothing() {
    let mut seen = BTreeMap::new();
    for after in 0.. {
        let (dir, earlier) = of_earlier_format();
        set_fault(&dir.0, Some(DiskFault { after, lasts: u32::MAX, error: ErrorKind::Other }));
        let has_started = Node::open(&dir, 1).is_ok();
        set_fault(&dir.0, None);
        *seen.entry((has_started, layout_in(&dir) == earlier)).or_insert(0) += 1;
        assert_eq!(Node::open(&dir, 2).unwrap().held().len(), 21, "after {after} steps");
        assert_eq!(facts_in(&dir.0), "collections");
        if has_started {
            break;
        }
    }
    // It has failed before and after the new layout, and never started without it.
    assert_eq!(Vec::from_iter(seen.into_keys()), [(false, false), (false, true), (true, false)]);
}
