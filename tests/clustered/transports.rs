//! Clusters whose links run over QUIC, links that stay on TCP, and choices of a transport that a node refuses.

use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::{io, thread};

use crate::support::resp::Reply;
use crate::support::{Cluster, Node, Scratch, cpus, free_peer_address, new_secret, refused, until};

/// Three members with the file `secret` of their folder, of which none runs yet.
fn secured(name: &str) -> Cluster {
    let folder = Scratch::new(name);
    let flags = ["--secret-file", &new_secret(&folder)];
    Cluster::plan_in(folder, 3, &flags).each_member(|_, member| member.patient().without_dir())
}

/// Starts the next member with further flags.
fn add(cluster: &mut Cluster, more: &str) {
    let at = cluster.nodes.len();
    cluster.members[at] = cluster.members[at].with(&Vec::from_iter(more.split(' ')));
    cluster.grow_to(at + 1);
}

fn until_settled(cluster: &Cluster) {
    cluster.until_all("all copies are in place", |status| {
        let is_still = status["shards"]["moving"] == 0 && status["shards"]["filling"] == 0;
        is_still && status["members"]["alive"] == cluster.nodes.len() && status["here"]["copies"] == 32
    });
}

fn until_on_quic(cluster: &Cluster) {
    cluster.until_all("all links are on QUIC", |status| {
        let links = &status["transport"]["links"];
        links["tcp"] == 0 && links["quic"].as_u64() >= Some(2 * (cluster.nodes.len() as u64 - 1))
    });
}

/// Each node reads what its neighbour has written: short values, and one of many packets.
fn assert_works(cluster: &Cluster, round: &str) {
    for (n, node) in cluster.nodes.iter().enumerate() {
        let (mut writer, mut reader) = (node.connect(), cluster.nodes[(n + 1) % cluster.nodes.len()].connect());
        for key in 0..32 {
            let (key, value) = (key.to_string(), format!("{round}{n}").repeat(if key == 0 { 100_000 } else { key }));
            assert_eq!(writer.call(&["SET", &key, &value]), Reply::Simple("OK".into()));
            assert!(reader.call(&["GET", &key]).bytes() == value.as_bytes(), "{round}: key {key} of node {n}");
        }
    }
}

#[test]
fn a_cluster_works_over_quic_on_both_drivers_and_notices_a_killed_node_without_a_timeout() {
    let (mut cluster, port) = (secured("quic"), free_peer_address());
    add(&mut cluster, &format!("--peer-transport quic --cores 1 --quic-ports {}", port.port()));
    add(&mut cluster, &format!("--peer-transport quic --cores {} --io poll", cpus().min(2)));
    add(&mut cluster, &format!("--peer-transport quic --cores {}", cpus().min(3)));
    assert!(UdpSocket::bind(port).is_err(), "the first node has the port that it was given");
    until_settled(&cluster);
    until_on_quic(&cluster);
    assert_works(&cluster, "three");
    let first = &cluster.nodes[0];
    assert!(first.count("gridkv_cluster_transport_links{transport=\"quic\"}") >= 4);
    assert!(
        first.admin(&["status"]).text().contains("quic on ") && first.output().contains("move to the chosen transport")
    );
    let info = String::from_utf8(first.connect().call(&["INFO", "cluster"]).bytes().to_vec()).unwrap();
    assert!(info.contains("peer_transport:quic\r\npeer_links_quic:"), "{info}");

    let [silent, downs] =
        ["gridkv_cluster_links_silent_total", "gridkv_cluster_links_down_total"].map(|name| first.count(name));
    cluster.nodes.pop().unwrap().signal(libc::SIGKILL);
    let first = &cluster.nodes[0];
    until("its links are down", || (first.count("gridkv_cluster_links_down_total") >= downs + 2).then_some(()));
    assert_eq!(first.count("gridkv_cluster_links_silent_total"), silent);
    assert_works(&cluster, "two");
}

#[test]
fn a_node_on_tcp_works_among_nodes_on_quic_which_name_it() {
    let mut cluster = secured("mixed");
    for flags in ["--peer-tcp-min-rto 0", "--peer-transport quic", "--peer-transport quic"] {
        add(&mut cluster, &format!("--cores 1 {flags}"));
    }
    until_settled(&cluster);
    let told = format!("quic on 2 links; tcp on 2, with {} (the node there has not chosen", cluster.members[0].peer);
    until("the status tells", || cluster.nodes[1].admin(&["status"]).text().contains(&told).then_some(()));
    until("the log tells", || cluster.nodes[1].output().contains("stay on TCP").then_some(()));
    assert_works(&cluster, "mixed");
    assert_eq!(cluster.nodes[0].status()["transport"]["links"], serde_json::json!({ "tcp": 4 }));
}

/// Forwards a TCP port, as a container's published port does.
fn publish_tcp(outer: SocketAddr, inner: SocketAddr) {
    let listener = TcpListener::bind(outer).unwrap();
    thread::spawn(move || {
        for (near, far) in listener.incoming().filter_map(|near| near.ok().zip(TcpStream::connect(inner).ok())) {
            for (mut from, mut to) in [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)] {
                to.set_nodelay(true).unwrap();
                thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(std::net::Shutdown::Both)));
            }
        }
    });
}

/// The same for a UDP port with one peer.
fn publish_udp(outer: UdpSocket, inner: SocketAddr) {
    thread::spawn(move || {
        let (mut packet, mut peer) = (vec![0; 1 << 16], inner);
        while let Ok((len, from)) = outer.recv_from(&mut packet) {
            peer = if from == inner { peer } else { from };
            let _ = outer.send_to(&packet[..len], if from == inner { peer } else { inner });
        }
    });
}

#[test]
fn a_link_stays_on_tcp_until_the_port_of_quic_is_published() {
    let mut cluster = secured("fallback");
    let (peer, quic) = (free_peer_address(), free_peer_address());
    let inside = |outer: SocketAddr| SocketAddr::from(([127, 0, 0, 2], outer.port()));
    publish_tcp(peer, inside(peer));
    publish_udp(UdpSocket::bind(peer).unwrap(), inside(peer));
    let unanswered = UdpSocket::bind(quic).unwrap();
    let flags = "--cores 1 --peer-transport quic";
    add(&mut cluster, flags);
    cluster.members[1].peer = inside(peer).to_string();
    add(&mut cluster, &format!("{flags} --advertise {peer} --quic-ports {}", quic.port()));
    until_settled(&cluster);
    let told = format!("tcp on 1, with {peer} (port {}: ", quic.port());
    until("the status tells", || cluster.nodes[0].admin(&["status"]).text().contains(&told).then_some(()));
    assert_works(&cluster, "tcp");
    publish_udp(unanswered, inside(quic));
    until_on_quic(&cluster);
    assert_works(&cluster, "quic");
}

#[test]
fn the_secret_changes_and_links_on_quic_are_renewed() {
    let mut cluster = secured("rotation");
    (0..2).for_each(|_| add(&mut cluster, "--cores 1 --peer-transport quic"));
    until_settled(&cluster);
    until_on_quic(&cluster);
    for stage in ["next added", "old kept", "one"] {
        assert!(refused(&["secret", "next", &cluster.folder.at("secret")]).status.success());
        cluster.nodes.iter().for_each(|node| node.signal(libc::SIGHUP));
        cluster.until_all("the file is read", |status| status["secret"]["stage"] == stage);
    }
    assert!(cluster.nodes[0].admin(&["links", "reset"]).text().contains("were replaced"));
    assert_works(&cluster, "renewed");
    add(&mut cluster, "--cores 1 --peer-transport quic");
    until_on_quic(&cluster);
    cluster.until_all("no link has the old secret", |status| status["secret"]["outdated_links"] == 0);
}

#[test]
fn a_choice_that_cannot_work_is_refused_with_a_way_out() {
    let (folder, peer) = (Scratch::new("refused"), free_peer_address());
    let on_gossip =
        ["--peer-transport", "quic", "--secret-file", &new_secret(&folder), "--quic-ports", &peer.port().to_string()];
    let busy = UdpSocket::bind("127.0.0.1:0").unwrap();
    let busy_port = busy.local_addr().unwrap().port().to_string();
    let on_busy = [&on_gossip[..5], &[&busy_port]].concat();
    let place = ["--cores", "1", "--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", &peer.to_string()];
    for (flags, way_out) in [
        (&["--peer-transport", "quic"][..], "gridkv-node secret"),
        (&["--peer-transport", "udp"], "the transports are quic"),
        (&["--peer-tcp-min-rto", "1s"], "between 2ms and 200ms"),
        (&on_gossip, "free UDP ports"),
        (&on_busy, "UDP port of `quic_ports`"),
    ] {
        let refusal = refused(&[&place, flags].concat());
        assert!(!refusal.status.success() && refusal.output.contains(way_out), "{}", refusal.output);
    }
}

#[test]
fn ports_for_quic_on_a_node_without_it_get_a_warning() {
    let node = Node::start(&["--cores", "1", "--quic-ports", "7500"]);
    until("the warning", || node.output().contains("`quic_ports` has no effect").then_some(()));
}
