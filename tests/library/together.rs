//! The setting `together` in an embedded node: handles, clients and mirrors find the same keys.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::{Change, ChangeCursor, FeedState, GridKv, slot_of};

use crate::support::dialogue::check;
use crate::support::resp::Client;
use crate::support::{self, until};

const RULES: &str = "db:2,bull:,app:*:";

fn embedded(rules: &str) -> GridKv {
    let builder = GridKv::builder().cores(&support::cpus().min(2).to_string()).unwrap().together(rules);
    builder.backlog_size(64 << 10).listen("127.0.0.1:0".parse().unwrap()).start().unwrap()
}

#[test]
fn handles_and_their_cache_see_the_keys_of_clients() {
    let (node, hour) = (embedded(RULES), Duration::from_secs(3600));
    let (db, client) = (node.blocking(), &mut Client::connect(node.resp_addr().unwrap()));
    db.set("bull:a", "1").unwrap();
    db.set_many(&[("bull:b", "")]).unwrap();
    (0..100).for_each(|_| assert_eq!(db.get("bull:a").unwrap().unwrap(), "1"));
    check(client, "INCR bull:a => 2\nRPUSH bull:list x => 1");
    assert_eq!((db.get("bull:a").unwrap().unwrap(), db.exists("bull:b").unwrap()), ("2".into(), true));
    assert_eq!((db.incr("bull:a", 1).unwrap(), block_on(node.incr_with_ttl("bull:a", 1, hour)).unwrap()), (3, 4));
    assert_eq!(db.get_many(&["bull:a"]).unwrap().get(0), Some(&b"4"[..]));
    node.command("RENAME").args(["bull:b", "bull:c"]).wait().unwrap();
    let strings: BTreeSet<_> = db.scan("bull:").map(|pair| pair.unwrap().0).collect();
    assert_eq!(Vec::from_iter(strings), ["bull:a", "bull:c"]);
    block_on(node.on_core(node.core_of("bull:"), move |core| async move {
        assert!((0..20).all(|number| core.owns(format!("bull:{number}"))));
        core.write("bull:c", "5").unwrap();
        assert_eq!(core.incr_with_ttl("bull:c", 1, hour).await.unwrap(), 6);
        assert_eq!(core.get("bull:c").await.unwrap().unwrap(), "6");
        assert_eq!(core.get_many(&["bull:a"]).await.unwrap().get(0), Some(&b"4"[..]));
        core.read_many(&["bull:a"], |_, value| assert_eq!(value, Some(&b"4"[..]))).unwrap();
    }))
    .unwrap();
    check(client, "MGET bull:a bull:c => 4 6\nDBSIZE => 3");
}

#[test]
fn a_mirror_with_other_rules_stays_equal_over_resets() {
    let (source, mirror) = (embedded("bull:").blocking(), embedded("db:0").blocking());
    let catch_up = |cursor| {
        let mut changes = source.changes(cursor);
        until("the mirror is current", || {
            let batch = changes.next().unwrap().unwrap();
            mirror.apply(&batch.changes).unwrap();
            (batch.state == FeedState::Current).then_some(batch.cursor)
        })
    };
    source.set_many(&[("bull:a", "1"), ("bull:b", "2"), ("plain", "3")]).unwrap();
    let cursor = catch_up(ChangeCursor::start());
    // The removal leaves the backlog, so only a reset can tell of it.
    source.delete("bull:a").unwrap();
    (0..100).for_each(|_| source.set("bull:b", vec![7; 20_000]).unwrap());
    catch_up(cursor);
    let mirrored = || ["bull:a", "bull:b", "plain"].map(|key| mirror.exists(key).unwrap());
    assert_eq!(mirrored(), [false, true, true]);
    // A source without rules resets a few slots.
    mirror.apply(&[Change::Reset { slots: slot_of(b"plain")..=slot_of(b"plain") }]).unwrap();
    assert_eq!(mirrored(), [false, true, false]);
}
