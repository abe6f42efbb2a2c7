//! Hot keys, as an application sees them.

use gridkv::metrics::HotKey;
use gridkv::{CoreHandle, GridKv};

use crate::support::{cpus, until};

#[test]
fn calls_of_an_application_count() {
    let db = GridKv::builder().cores(&cpus().min(2).to_string()).unwrap().start().unwrap();
    let blocking = db.blocking();
    let on_core = |core: CoreHandle| async move {
        // Each core is refused the keys of its sibling.
        let _ = core.read("read", <[u8]>::len);
        let _ = core.read_many(&["read_many"], |_, _| {});
        let _ = core.write("write", "v");
        core.get("core get").await.unwrap();
        core.get_many(&["core get_many"]).await.unwrap();
    };
    let mut seen = until("all keys are hot", || {
        blocking.set("set", "v").unwrap();
        blocking.get("set").unwrap();
        blocking.incr("incr", 1).unwrap();
        (0..db.cores()).for_each(|core| blocking.on_core(core, on_core).unwrap());
        Some(blocking.stats().unwrap().hot_keys()).filter(|hot| hot.len() >= 7)
    });
    assert!(seen.is_sorted_by(|a, b| a.per_second() >= b.per_second()));
    seen.sort_by(|a, b| a.key.cmp(&b.key));
    let told = |hot: &HotKey| {
        let kinds = [("r", hot.reads_per_second), ("w", hot.writes_per_second)];
        let kinds = kinds.map(|(kind, rate)| if rate > 0.0 { kind } else { "" }).concat();
        format!("{} {kinds}", String::from_utf8_lossy(&hot.key))
    };
    let expected = ["core get r", "core get_many r", "incr w", "read r", "read_many r", "set rw", "write w"];
    assert_eq!(seen.iter().map(told).collect::<Vec<_>>(), expected);
    let stats = blocking.stats().unwrap();
    assert!(!serde_json::to_string(&stats).unwrap().contains("read_many"));
    assert!(!gridkv::metrics::render_prometheus(&stats).contains("read_many"));
}
