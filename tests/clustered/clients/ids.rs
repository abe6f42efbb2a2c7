//! Commands that name a client of another node, and those that cluster clients send to each node.

use super::{send, until_info};
use crate::support::dialogue::{check, flat};
use crate::support::resp::{Client, ask};
use crate::support::{Cluster, Node};

#[test]
fn an_id_names_the_same_client_at_every_node() {
    let mut cluster = Cluster::with_cores([2, 2, 1], &[]);
    let [first, second, writer] = &mut [1, 0, 2].map(|at| cluster.nodes[at].connect());
    let [id, other] = [&mut *first, writer].map(|client| ask(client, "CLIENT ID").integer());
    for (how, reply) in [("TIMEOUT", "nil"), ("ERROR", "UNBLOCKED")] {
        send(first, "BLPOP queue 0");
        until_info(&cluster.nodes[1], "blocked_clients:1");
        check(second, &format!("CLIENT LIST ID {id} =~ cmd=blpop\nCLIENT UNBLOCK {id} {how} => 1"));
        assert!(flat(&first.receive()).starts_with(reply));
    }
    ask(first, "SUBSCRIBE __redis__:invalidate");
    check(second, &format!("CLIENT UNBLOCK {id} => 0\nCLIENT TRACKING on REDIRECT {id} => OK\nGET k => nil"));
    check(writer, "SET k 1 => OK");
    assert_eq!(flat(&first.receive()), "message __redis__:invalidate k");
    check(second, &format!("CLIENT KILL ID {other} => 1"));
    assert_eq!(writer.try_receive(), None);
    check(second, &format!("CLIENT KILL ID {0} => 0\nCLIENT TRACKING on REDIRECT {0} =~ does not exist", id + 9999));
    // Its invalidations may be lost with the node of the reader.
    cluster.kill(0);
    assert_eq!(flat(&first.receive()), "message __redis__:invalidate nil");
}

fn assert_each_takes_an_order_once(ports: &mut [Client]) {
    let code = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    let twice = |ports: &mut [Client], order: [&[u8]; 3], replies: [&str; 2]| {
        for expected in replies {
            ports.iter_mut().for_each(|port| port.send_raw(&crate::support::resp::encode(&order)));
            ports.iter_mut().for_each(|port| assert_eq!(flat(&port.receive()), expected));
        }
    };
    twice(ports, [b"FUNCTION", b"LOAD", code.as_bytes()], ["shop", "ERR Library 'shop' already exists"]);
    let dump = ask(&mut ports[0], "FUNCTION DUMP");
    twice(ports, [b"FUNCTION", b"DELETE", b"shop"], ["OK", "ERR Library not found"]);
    twice(ports, [b"FUNCTION", b"RESTORE", dump.bytes()], ["OK", "ERR Library shop already exists"]);
    assert!(!ports[0].call(&["FUNCTION", "LOAD", "REPLACE", &code.replace('1', "2")]).is_error());
    assert!(ports[1].call(&["FUNCTION", "LOAD", code]).is_error(), "other code is no copy of that order");
    check(&mut ports[1], "FCALL one 0 => 2");
}

#[test]
fn each_primary_takes_an_order_about_libraries_once() {
    let cluster = Cluster::of_three_with(&["--server-mode=auto"]);
    assert_each_takes_an_order_once(&mut Vec::from_iter(cluster.nodes.iter().map(Node::connect)));
    let node = Node::with_core_ports();
    let connect = |port: &str| Client::connect((node.resp.ip(), port.parse().unwrap()).into());
    assert_each_takes_an_order_once(&mut Vec::from_iter(node.core_ports().split(',').map(connect)));
}
