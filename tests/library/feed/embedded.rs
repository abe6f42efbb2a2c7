//! `changes`, `snapshot` and `apply`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use gridkv::{Blocking, Builder, Bytes, Change, ChangeCursor, Config, Error, FeedState, GridKv, SetOptions};

use crate::support::resp::{Client, ask};
use crate::support::until;

type Entries = BTreeMap<(u8, Bytes), (Bytes, Option<SystemTime>)>;

pub(crate) fn builder(cores: &str) -> Builder {
    let any = "127.0.0.1:0".parse().unwrap();
    GridKv::builder().cores(cores).unwrap().listen(any)
}

fn cluster(shards: u32) -> Vec<GridKv> {
    cluster_with(shards, 64 << 10)
}

pub(crate) fn cluster_with(shards: u32, backlog: usize) -> Vec<GridKv> {
    // On a busy machine, a debug build needs more than the default second to replicate megabytes.
    let mut config = Config { listen: "127.0.0.1:0".parse().ok(), http: None, ..Config::default() };
    config.cluster.get_or_insert_default().timeout = Duration::from_secs(20);
    let member =
        || Builder::from_config(config.clone()).cores("1").unwrap().shards(shards).unwrap().backlog_size(backlog);
    let member = || member().peer_listen("127.0.0.1:0".parse().unwrap()).shutdown_timeout(Duration::ZERO);
    let mut nodes = vec![member().start().unwrap()];
    let seed = nodes[0].peer_addr().unwrap().to_string();
    nodes.extend((0..2).map(|_| member().seeds([seed.clone()]).start().unwrap()));
    nodes.iter().for_each(|node| futures_lite::future::block_on(node.ready()).unwrap());
    nodes
}

/// All entries of a cluster that nobody writes to.
fn entries(db: &Blocking) -> Entries {
    let mut entries = Entries::new();
    for change in db.snapshot().flat_map(|batch| batch.unwrap().changes) {
        match change {
            Change::Set { database, key, value, expires_at } => {
                drop(entries.insert((database, key), (value, expires_at)))
            }
            other => assert_eq!(other, Change::Reset { slots: 0..=16383 }),
        }
    }
    entries
}

/// Applies changes until the mirror is current. Returns the cursor as it was stored, and the number of resets.
fn catch_up(source: &Blocking, mirror: &Blocking, cursor: &str) -> (String, usize) {
    let (mut changes, mut resets) = (source.changes(cursor.parse().unwrap()), 0);
    until("the mirror is current", || {
        let batch = changes.next().unwrap().ok()?;
        until("a batch is applied", || mirror.apply(&batch.changes).ok());
        resets += batch.changes.iter().filter(|change| matches!(change, Change::Reset { .. })).count();
        (batch.state == FeedState::Current).then(|| (batch.cursor.to_string(), resets))
    })
}

#[test]
fn a_mirror_of_any_shape_becomes_equal_and_stays_so_over_resets() {
    let alone = || vec![builder("2").backlog_size(64 << 10).start().unwrap()];
    for (source, mirror) in [(cluster(32), alone()), (alone(), cluster(64)), (cluster(64), cluster(32))] {
        let (from, to) = (source[0].blocking(), mirror[0].blocking());
        let mut client = Client::connect(source[0].resp_addr().unwrap());
        to.set("stray", "the mirror's own").unwrap();
        let pairs: Vec<_> = (0..1000).map(|n| (format!("key:{n}"), n.to_string())).collect();
        from.set_many(&pairs).unwrap();
        from.set(b"\xff\x01 not text", "").unwrap();
        from.set("long", vec![7; 3 << 20]).unwrap();
        from.set_with("brief", "v", SetOptions::new().ttl(Duration::from_secs(9999))).unwrap();
        ask(&mut client, "MOVE key:1 15");
        let (cursor, _) = catch_up(&from, &to, &ChangeCursor::start().to_string());
        assert_eq!((entries(&to).len(), to.get("key:7").unwrap().unwrap()), (1003, "7".into()));
        assert!(entries(&to) == entries(&from));

        from.delete("key:7").unwrap();
        (0..300).for_each(|_| from.set("{key:7}", [1; 1000]).unwrap());
        let (cursor, resets) = catch_up(&from, &to, &cursor);
        assert!(resets > 0 && entries(&to) == entries(&from), "{resets}");

        ask(&mut client, "FLUSHALL");
        from.set("only", "one").unwrap();
        catch_up(&from, &to, &cursor);
        assert_eq!(entries(&to), Entries::from([((0, "only".into()), ("one".into(), None))]));
    }
}

#[test]
fn changes_that_cannot_be_written_delete_nothing() {
    let db = builder("1").start().unwrap().blocking();
    db.set("k", "v").unwrap();
    let set = Change::Set { database: 16, key: "k".into(), value: "v".into(), expires_at: None };
    let refusal = db.apply(&[Change::Reset { slots: 0..=u16::MAX }, set]).unwrap_err();
    assert!(refusal.to_string().contains("no database 16") && db.exists("k").unwrap(), "{refusal}");
}

#[test]
fn the_stream_ends_with_its_node() {
    let db = builder("2").start().unwrap();
    let mut changes = db.blocking().changes(ChangeCursor::now());
    assert_eq!(changes.next().unwrap().unwrap().state, FeedState::Current);
    db.blocking().close().unwrap();
    assert_eq!(changes.collect::<Vec<_>>(), [Err(Error::Closed)]);
}
