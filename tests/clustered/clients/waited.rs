//! Once a pause or a change of rights is answered, no request that it forbids changes data, wherever that has waited.

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node, until};

const PAUSE: &str = "CLIENT PAUSE 600000 WRITE";
const REVOKE: &str = "ACL SETUSER app -@write";

/// A client sends `reads`, whose replies fill its socket, and then `write`. It reads only after each order. `look`
/// shows whether the write has run.
fn assert_admitted_again(node: &Node, (read, count): (&str, usize), write: &str, look: &str) {
    let admin = &mut node.connect();
    for order in [PAUSE, REVOKE] {
        assert_eq!(ask(admin, "ACL SETUSER app on >x ~* +@all"), Reply::ok());
        let client = &mut node.connect();
        ask(client, "AUTH app x");
        // Short replies let the session have more requests under way.
        (0..count).for_each(|_| _ = ask(client, look));
        client.send_raw(format!("{}{write}\r\n", format!("{read}\r\n").repeat(count)).as_bytes());
        client.socket().peek(&mut [0]).unwrap();
        assert_eq!(ask(admin, order), Reply::ok());
        let before = ask(admin, look);
        (0..count).for_each(|_| assert!(!client.receive().is_error()));
        if order == PAUSE {
            (0..20).for_each(|_| assert_eq!(ask(admin, look), before));
            ask(admin, "CLIENT UNPAUSE");
            assert_eq!(client.receive().integer(), before.integer() + 1);
        } else {
            let reply = client.receive();
            assert!(reply.is_error() && reply.bytes().starts_with(b"NOPERM"), "{reply:?}");
            assert_eq!(ask(client, look), before);
        }
    }
}

#[test]
fn a_write_that_is_held_behind_a_long_reply_is_admitted_again() {
    let cluster = Cluster::of_three();
    let push = [vec![b"RPUSH".to_vec(), b"list".to_vec()], vec![vec![7; 10_000]; 80]].concat();
    let mut client = cluster.nodes[0].connect();
    (0..30).for_each(|_| assert!(!client.call(&push).is_error()));
    assert_admitted_again(&cluster.nodes[0], ("LRANGE list 0 -1", 1), "RPUSH list x", "LLEN list");
}

fn assert_returned_writes_are_admitted_again(node: &Node, tag: usize) {
    ask(&mut node.connect(), &format!("SETRANGE {{{tag}}}big 900000 x"));
    let [read, write, look] =
        ["GET #big", "APPEND #big x", "STRLEN #big"].map(|it| it.replace('#', &format!("{{{tag}}}")));
    assert_admitted_again(node, (&read, 40), &write, &look);
}

#[test]
fn a_write_that_another_core_has_returned_is_admitted_again() {
    let node = Node::start(&["--cores", "4", "--oversubscribe", "--spin", "0", "--maxmemory-clients", "16mb"]);
    (0..2).for_each(|tag| assert_returned_writes_are_admitted_again(&node, tag));
}

#[test]
fn a_write_behind_reads_that_the_log_has_returned_is_admitted_again() {
    let cluster = Cluster::of_three_with(&["--maxmemory-clients", "16mb"]);
    assert_returned_writes_are_admitted_again(&cluster.nodes[0], 0);
}

fn until_begun(admin: &mut Client, command: &str) {
    until("its start", || text(&ask(admin, "CLIENT LIST")).contains(&format!("cmd={command}")).then_some(()));
}

/// The union is computed in slices, between which the core serves other clients.
#[test]
fn an_order_is_answered_after_the_writes_that_are_under_way_but_not_after_blocked_ones() {
    let node = Node::with_cores(1);
    let [mut admin, mut client, mut blocked] = [(); 3].map(|()| node.connect());
    for part in 0..20 {
        ask(
            &mut admin,
            &format!("SADD set{} {}", part % 2, Vec::from_iter((0..10_000).map(|n| format!("{part}:{n}"))).join(" ")),
        );
    }
    ask(&mut admin, "ACL SETUSER app on >x ~* +@all");
    blocked.send_raw(b"BLPOP nothing 0\r\n");
    until_begun(&mut admin, "blpop");
    for order in [PAUSE, REVOKE] {
        ask(&mut client, "AUTH app x");
        client.send_raw(b"SUNIONSTORE union set0 set1\r\n");
        until_begun(&mut admin, "sunionstore");
        assert_eq!(ask(&mut admin, order), Reply::ok());
        assert_eq!(ask(&mut admin, "DBSIZE").integer(), 3, "{order}");
        assert_eq!(client.receive().integer(), 200_000);
        ask(&mut admin, "CLIENT UNPAUSE");
        ask(&mut admin, "DEL union");
    }
    assert!(!node.output().contains("still under way"));
}
