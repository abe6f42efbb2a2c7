//! An embedded node that follows a Redis server.

use crate::support::primary::{PlayedPrimary, strings};
use crate::support::resp::encode;
use crate::support::{free_address, until};

#[test]
fn changes_and_new_copies_of_a_primary_reach_the_read_cache_of_an_embedded_node() {
    let builder = gridkv::GridKv::builder().cores("1").unwrap().listen(free_address());
    let (primary, node) = (PlayedPrimary::listen(), builder.start().unwrap());
    let db = node.blocking();
    let until_cached = |key: &str, value: Option<&[u8]>| {
        until(&format!("{key} is {value:?}, from the cache"), || {
            let hits = || db.stats().unwrap().read_cache().hits;
            let before = hits();
            (db.get(key).is_ok_and(|found| found.as_deref() == value) && hits() > before).then_some(())
        });
    };
    db.set("own", "v").unwrap();
    until_cached("own", Some(b"v"));
    until_cached("k0", None);
    node.command("REPLICAOF").arg("127.0.0.1").arg(primary.port().to_string()).wait().unwrap();
    let mut link = primary.until_psync("? -1");
    link.snapshot(&strings(2), 0);
    until_cached("own", None);
    until_cached("k0", Some(&[b'v'; 60]));
    link.send(&encode(&["SET", "k0", "new"]));
    until_cached("k0", Some(b"new"));
    link.send(&encode(&["DEL", "k0"]));
    until_cached("k0", None);
}
