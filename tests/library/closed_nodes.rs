//! A closed node leaves no descriptor open.

use gridkv::config::Fsync;
use gridkv::{Builder, GridKv, Io};

use crate::support::{Scratch, cpus, free_address, free_peer_address, until};

fn descriptors() -> usize {
    std::fs::read_dir("/dev/fd").expect("the system lists them").count()
}

/// A leak shows with every node. A single node proves none: the first one opens what a process needs once, and on a
/// busy machine an executor may be left behind because it does not begin.
fn leaves_nothing(kind: &str, configure: impl Fn(Builder) -> Builder) {
    for io in [Io::Poll, Io::Auto] {
        until(&format!("a closed node {kind} leaves no descriptor open, with the driver {io}"), || {
            let before = descriptors();
            let db = configure(GridKv::builder().cores(&cpus().min(2).to_string()).unwrap().io(io)).start().unwrap();
            db.blocking().set("key", "value").unwrap();
            db.blocking().close().unwrap();
            drop(db);
            (descriptors() <= before).then_some(())
        });
    }
}

/// The tests of an application start thousands of nodes in one process, often with a limit of 1,024 descriptors.
#[test]
fn a_closed_node_leaves_no_descriptor_open() {
    let scratch = Scratch::new("closed");
    leaves_nothing("without sockets", |builder| builder);
    leaves_nothing("with a port for clients", |builder| builder.listen(free_address()));
    leaves_nothing("with data on disk", |builder| builder.data(&scratch, Fsync::Always));
    leaves_nothing("of a cluster", |builder| builder.shards(32).unwrap().peer_listen(free_peer_address()));
}
