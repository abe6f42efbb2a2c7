//! Data on disk: an embedded node is closed, and another one starts in the same directory.

use std::fs;

use gridkv::config::Fsync;
use gridkv::{Error, GridKv};

use crate::support::resp::Client;
use crate::support::{Scratch, cpus};

#[test]
fn an_embedded_node_is_kept_too() {
    let directory = Scratch::new("kept");
    let start = |cores: usize| {
        let cores = cores.min(cpus()).to_string();
        GridKv::builder().cores(&cores).unwrap().data(&directory, Fsync::Always).start()
    };
    let db = start(2).unwrap();
    let blocking = db.blocking();
    for n in 0..50 {
        blocking.set(format!("set:{n}"), n.to_string()).unwrap();
    }
    blocking.set_many(&(0..50).map(|n| (format!("many:{n}"), n.to_string())).collect::<Vec<_>>()).unwrap();
    for core in 0..db.cores() {
        let written = blocking.on_core(core, move |core| async move {
            let own: Vec<String> = (0..100).map(|n| format!("core:{n}")).filter(|key| core.owns(key)).collect();
            for key in &own {
                core.write(key, key).unwrap();
            }
            own.len()
        });
        assert!(written.unwrap() > 0);
    }
    assert!(blocking.delete("set:7").unwrap());
    match start(1) {
        Err(Error::Start(error)) => assert!(error.to_string().contains("in use"), "{error}"),
        other => panic!("{other:?}"),
    }
    blocking.close().unwrap();

    let db = start(1).unwrap();
    let blocking = db.blocking();
    for n in 0..50 {
        let expected = (n != 7).then(|| n.to_string());
        assert_eq!(blocking.get(format!("set:{n}")).unwrap().as_deref(), expected.as_ref().map(|text| text.as_bytes()));
        assert_eq!(blocking.get(format!("many:{n}")).unwrap().as_deref(), Some(n.to_string().as_bytes()));
    }
    for key in (0..100).map(|n| format!("core:{n}")) {
        assert_eq!(blocking.get(&key).unwrap().as_deref(), Some(key.as_bytes()));
    }
    blocking.close().unwrap();
}

/// The snapshot is cancelled, and the next node of the process can use the directory and the address at once.
#[test]
fn a_node_is_closed_while_a_snapshot_is_taken() {
    let directory = Scratch::new("kept");
    let start = || {
        let any = "127.0.0.1:0".parse().unwrap();
        let fsync = Fsync::Every(std::time::Duration::from_secs(1));
        GridKv::builder().cores("1").unwrap().data(&directory, fsync).listen(any).start()
    };
    let mut given_up = false;
    for round in 0..20 {
        let db = start().unwrap();
        let blocking = db.blocking();
        let entries: Vec<_> = (0..3000).map(|n| (format!("{round}:{n}"), [b'v'; 1000])).collect();
        blocking.set_many(&entries).unwrap();
        let mut client = Client::connect(db.resp_addr().unwrap());
        // An error only means that a snapshot is being taken already.
        client.call(&["BGSAVE"]);
        blocking.close().unwrap();
        drop(db);
        let snapshots = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
        let mut snapshots = snapshots.filter(|path| path.extension().is_some_and(|kind| kind == "snapshot"));
        given_up |= snapshots.next().is_none();
    }
    assert!(given_up, "each snapshot was through before the node was closed");
    let db = start().unwrap();
    assert_eq!(db.blocking().get("19:2999").unwrap().as_deref(), Some(&[b'v'; 1000][..]));
    assert_eq!(db.blocking().get("0:0").unwrap().as_deref(), Some(&[b'v'; 1000][..]));
    db.blocking().close().unwrap();
}
