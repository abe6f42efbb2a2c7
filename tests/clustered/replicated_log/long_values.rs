//! Values that travel in parts and are copied ahead: the replies are whole, and in their order.

use super::*;

/// Four nodes with one or two cores: a primary, its replicas and a node without a copy, with and without a hop.
#[test]
fn long_values_and_the_short_requests_around_them_keep_their_order_through_each_node() {
    let cluster = log_cluster(4, &[]);
    // The fourth node gets its shards some seconds later, and a new primary does not have a long reply.
    until("the shards are spread", || cluster.is_at_rest(4).then_some(()));
    let [old, new] = b"aA".map(|first| String::from_iter((0..23).map(|at| char::from(first + at))));
    let (old, new) = (old.repeat(5 * MIB / 23), new.repeat(5 * MIB / 23));
    let (whole, one, len) = (|text: &str| Reply::bulk(text), Reply::Integer(1), Reply::Integer(old.len() as i64));
    let steps: [(&[&str], Reply); 12] = [
        (&["SET", "{a}k", &old], Reply::ok()),
        (&["STRLEN", "{a}k"], len),
        (&["GET", "{a}k"], whole(&old)),
        (&["PING"], Reply::Simple("PONG".into())),
        (&["GETSET", "{a}k", &new], whole(&old)),
        (&["EXPIRE", "{a}k", "900"], one.clone()),
        (&["RENAME", "{a}k", "{a}to"], Reply::ok()),
        (&["GETRANGE", "{a}to", "1", "-1"], whole(&new[1..])),
        (&["GETDEL", "{a}to"], whole(&new)),
        (&["RPUSH", "{a}to", &old], one),
        (&["LPOP", "{a}to"], whole(&old)),
        (&["EXISTS", "{a}k", "{a}to"], Reply::Integer(0)),
    ];
    for (at, node) in cluster.nodes.iter().enumerate() {
        let mut client = node.connect();
        steps.iter().for_each(|(command, _)| client.send_raw(&encode(command)));
        for (command, reply) in &steps {
            let got = client.receive();
            assert!(got == *reply, "{} through node {at}: {:.200}", command[0], format!("{got:?}"));
        }
    }
}

/// Such a read is returned to its connection, which reserves the memory. That must not stand in the read's own way.
#[test]
fn a_lone_client_gets_an_element_that_needs_all_the_memory_for_clients() {
    let (cluster, value) = (log_cluster(3, &[]), "x".repeat(3_000_000));
    assert_eq!(cluster.nodes[0].connect().call(&["HSET", "h", "f", &value]), Reply::Integer(1));
    for node in &cluster.nodes {
        let mut client = node.connect();
        assert_eq!(client.call(&["CONFIG", "SET", "maxmemory-clients", "2mb"]), Reply::ok());
        let reply = client.call(&["HGET", "h", "f"]);
        assert!(reply == Reply::bulk(&value), "{:.200}", text(&reply));
    }
}
