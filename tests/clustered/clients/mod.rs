//! What client libraries expect of one Redis server holds for a node, and for a cluster behind a load balancer.

mod appearance;
mod caches;
mod ids;
mod leaving;
mod readers;
mod sentinel;
mod waited;

use crate::support::dialogue::flat;
use crate::support::resp::{Client, ask, encode};
use crate::support::{Cluster, Node, until};

/// Runs a test on a standalone node, on a cluster of one, and on a cluster in which no node has all keys.
fn everywhere(test: impl Fn(&[Node])) {
    test(&[Node::with_cores(2)]);
    test(&[Node::start(&["--peer-listen", "127.0.0.1:0"])]);
    let cluster = Cluster::restartable(4, &["--shards", "32", "--together-learning=no"]);
    until("the shards are spread", || cluster.is_at_rest(4).then_some(()));
    test(&cluster.nodes);
}

/// Sends commands with `;` between them in one packet.
fn send(client: &mut Client, lines: &str) {
    client.send_raw(&Vec::from_iter(lines.split("; ").flat_map(|line| encode(&Vec::from_iter(line.split(' '))))));
}

/// The same, and returns all that comes before the reply to a last `PING`.
fn exchange(client: &mut Client, lines: &str) -> Vec<String> {
    send(client, &format!("{lines}; PING"));
    std::iter::repeat_with(|| flat(&client.receive())).take_while(|reply| reply != "PONG").collect()
}

fn until_info(node: &Node, line: &str) {
    let mut client = node.connect();
    until(line, || flat(&ask(&mut client, "INFO")).lines().any(|it| it == line).then_some(()));
}
