//! Embedded nodes without directories restart: the first one has no seeds, and the others name it.

use std::net::SocketAddr;
use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::{Builder, Error, GridKv};

use crate::support::{Member, free_peer_address, until};

const HOUR: Duration = Duration::from_secs(3600);

fn builder(own: SocketAddr, seeds: &[SocketAddr]) -> Builder {
    let builder = GridKv::builder().cores("1").unwrap().shards(32).unwrap().peer_listen(own);
    builder.seeds(seeds.iter().map(SocketAddr::to_string))
}

/// Such a node ends without a hand-over, like one that is killed.
fn abrupt(own: SocketAddr, seeds: &[SocketAddr]) -> Builder {
    builder(own, seeds).shutdown_timeout(Duration::ZERO)
}

fn ready(builder: Builder) -> GridKv {
    let node = builder.start().unwrap();
    node.blocking().ready().unwrap();
    node
}

#[test]
fn a_first_node_that_is_closed_and_started_again_finds_the_keys_and_the_held_lock() {
    let own = free_peer_address();
    let first = ready(builder(own, &[]));
    let others = [0; 2].map(|_| ready(abrupt(free_peer_address(), &[own])).blocking());
    others[0].set("stock", "5").unwrap();
    let _held = others[0].lock("lock", HOUR, Duration::ZERO).wait().unwrap().expect("it is free");
    first.blocking().close().unwrap();

    let first = ready(abrupt(own, &[])).blocking();
    assert_eq!(first.get("stock").unwrap().unwrap(), "5");
    assert!(first.lock("lock", HOUR, Duration::ZERO).wait().unwrap().is_none());
}

#[test]
fn a_first_node_closes_with_the_reason_when_an_old_member_appears_late() {
    let (first, other) = (Member::new(&[]).without_dir(), Member::new(&[]).without_dir());
    let own = first.peer.parse().unwrap();
    let former = ready(builder(own, &[]));
    let other = other.start(&[&first]);
    former.blocking().close().unwrap();
    other.signal(libc::SIGSTOP);

    let second = ready(abrupt(own, &[]));
    other.signal(libc::SIGCONT);
    until("it serves no more", || second.blocking().get("stock").err());
    block_on(second.closed());
    assert!(matches!(second.blocking().close(), Err(Error::Failed(why)) if why.contains("second cluster")));
}

#[test]
fn the_next_node_may_end_as_soon_as_a_restarted_one_is_ready() {
    let all = [0; 3].map(|_| free_peer_address());
    let mut nodes = Vec::from_iter((0..3).map(|at| ready(abrupt(all[at], &all[..at]))));
    nodes[0].blocking().set("stock", "5").unwrap();
    for own in all {
        nodes.remove(0).blocking().close().unwrap();
        nodes.push(ready(abrupt(own, &all)));
        let view = block_on(nodes[2].cluster_status()).unwrap().expect("it is in a cluster");
        assert_eq!(view.map.spare_votes(&view.map.voters, |no| view.alive.contains(&no)), Some(1));
    }
    assert_eq!(nodes[0].blocking().incr("stock", 1).unwrap(), 6);
}
