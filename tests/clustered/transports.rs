//! Clusters whose links run over QUIC, links that stay on TCP, and choices of a transport that a node refuses.

use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use crate::support::resp::Reply;
use crate::support::{self, Node, Scratch, cpus, free_peer_address, node_command, refused, until};
use gridkv::GridKv;
use gridkv::config::Io;
use gridkv::transport::{
    PipeEvent, PipeId, Tcp, Transport, TransportFactory, TransportPort, TransportSecurity, TransportSetup,
};
use gridkv::trust::ClusterSecret;
use serde_json::Value;

/// A secret, and the nodes that have it.
struct Secured {
    secret: ClusterSecret,
    file: String,
    nodes: Vec<Node>,
    peers: Vec<String>,
    _folder: Scratch,
}

impl Secured {
    fn new(name: &str) -> Secured {
        let folder = Scratch::new(name);
        let file = folder.at("secret");
        let made = Secured {
            secret: ClusterSecret::random().unwrap(),
            file,
            nodes: Vec::new(),
            peers: Vec::new(),
            _folder: folder,
        };
        made.write_secret();
        made
    }

    fn write_secret(&self) {
        let beside = format!("{}.new", self.file);
        fs::write(&beside, self.secret.to_file()).unwrap();
        fs::set_permissions(&beside, fs::Permissions::from_mode(0o600)).unwrap();
        fs::rename(beside, &self.file).unwrap();
    }

    fn add(&mut self, more: &str) {
        self.add_at(free_peer_address(), more);
    }

    fn add_at(&mut self, peer: SocketAddr, more: &str) {
        let peer = peer.to_string();
        let mut flags = vec!["--peer-listen", &peer, "--secret-file", &self.file];
        flags.extend("--shards 32 --cluster-timeout 20s".split(' ').chain(more.split(' ')));
        flags.extend(self.peers.first().into_iter().flat_map(|seed| ["--seed", seed]));
        self.nodes.push(Node::start(&flags));
        self.peers.push(peer);
    }

    fn until_all(&self, what: &str, holds: impl Fn(&Value) -> bool) {
        until(what, || self.nodes.iter().all(|node| holds(&status(node))).then_some(()));
    }

    fn until_settled(&self) {
        self.until_all("all copies are in place", |status| {
            let is_still = status["shards"]["moving"] == 0 && status["shards"]["filling"] == 0;
            is_still && status["members"]["alive"] == self.nodes.len() && status["here"]["copies"] == 32
        });
    }

    fn until_on_quic(&self) {
        self.until_all("all links are on QUIC", |status| {
            let links = &status["transport"]["links"];
            links["tcp"] == 0 && links["quic"].as_u64() >= Some(2 * (self.nodes.len() as u64 - 1))
        });
    }

    /// Each node reads what its neighbour has written: short values, and one of many packets.
    fn assert_works(&self, round: &str) {
        for (n, node) in self.nodes.iter().enumerate() {
            let (mut writer, mut reader) = (node.connect(), self.nodes[(n + 1) % self.nodes.len()].connect());
            for key in 0..32 {
                let (key, value) =
                    (key.to_string(), format!("{round}{n}").repeat(if key == 0 { 100_000 } else { key }));
                assert_eq!(writer.call(&["SET", &key, &value]), Reply::Simple("OK".into()));
                assert!(reader.call(&["GET", &key]).bytes() == value.as_bytes(), "{round}: key {key} of node {n}");
            }
        }
    }
}

fn status(node: &Node) -> Value {
    serde_json::from_slice(node.connect().call(&["CLUSTER", "GRIDKV", "STATUS"]).bytes()).expect("JSON")
}

fn admin(node: &Node, words: &[&str]) -> String {
    let output = node_command(&[&["admin"], words, &["--node", &node.resp.to_string()]].concat()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn metric(node: &Node, name: &str) -> u64 {
    let page = node.http_get("/metrics").expect("a page").1;
    let found = page.lines().find_map(|line| line.strip_prefix("gridkv_cluster_")?.strip_prefix(name));
    found.unwrap_or_else(|| panic!("no {name}")).trim().parse().unwrap()
}

#[test]
fn a_cluster_works_over_quic_on_both_drivers_and_notices_a_killed_node_without_a_timeout() {
    let (mut cluster, port) = (Secured::new("quic"), free_peer_address());
    cluster.add(&format!("--peer-transport quic --cores 1 --quic-ports {}", port.port()));
    cluster.add(&format!("--peer-transport quic --cores {} --io poll", cpus().min(2)));
    cluster.add(&format!("--peer-transport quic --cores {}", cpus().min(3)));
    assert!(UdpSocket::bind(port).is_err(), "the first node has the port that it was given");
    cluster.until_settled();
    cluster.until_on_quic();
    cluster.assert_works("three");
    let first = &cluster.nodes[0];
    assert!(metric(first, "transport_links{transport=\"quic\"}") >= 4);
    assert!(admin(first, &["status"]).contains("quic on ") && first.output().contains("move to the chosen transport"));
    let info = String::from_utf8(first.connect().call(&["INFO", "cluster"]).bytes().to_vec()).unwrap();
    assert!(info.contains("peer_transport:quic\r\npeer_links_quic:"), "{info}");

    let [silent, downs] = ["links_silent_total", "links_down_total"].map(|name| metric(first, name));
    cluster.nodes.pop().unwrap().signal(libc::SIGKILL);
    let first = &cluster.nodes[0];
    until("its links are down", || (metric(first, "links_down_total") >= downs + 2).then_some(()));
    assert_eq!(metric(first, "links_silent_total"), silent);
    cluster.assert_works("two");
}

#[test]
fn a_node_on_tcp_works_among_nodes_on_quic_which_name_it() {
    let mut cluster = Secured::new("mixed");
    for flags in ["--peer-tcp-min-rto 0", "--peer-transport quic", "--peer-transport quic"] {
        cluster.add(&format!("--cores 1 {flags}"));
    }
    cluster.until_settled();
    let told = format!("quic on 2 links; tcp on 2, with {} (the node there has not chosen", cluster.peers[0]);
    until("the status tells", || admin(&cluster.nodes[1], &["status"]).contains(&told).then_some(()));
    until("the log tells", || cluster.nodes[1].output().contains("stay on TCP").then_some(()));
    cluster.assert_works("mixed");
    assert_eq!(status(&cluster.nodes[0])["transport"]["links"], serde_json::json!({ "tcp": 4 }));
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
    let mut cluster = Secured::new("fallback");
    let (peer, quic) = (free_peer_address(), free_peer_address());
    let inside = |outer: SocketAddr| SocketAddr::from(([127, 0, 0, 2], outer.port()));
    publish_tcp(peer, inside(peer));
    publish_udp(UdpSocket::bind(peer).unwrap(), inside(peer));
    let unanswered = UdpSocket::bind(quic).unwrap();
    let flags = "--cores 1 --peer-transport quic";
    cluster.add(flags);
    cluster.add_at(inside(peer), &format!("{flags} --advertise {peer} --quic-ports {}", quic.port()));
    cluster.until_settled();
    let told = format!("tcp on 1, with {peer} (port {}: ", quic.port());
    until("the status tells", || admin(&cluster.nodes[0], &["status"]).contains(&told).then_some(()));
    cluster.assert_works("tcp");
    publish_udp(unanswered, inside(quic));
    cluster.until_on_quic();
    cluster.assert_works("quic");
}

#[test]
fn the_secret_changes_and_links_on_quic_are_renewed() {
    let mut cluster = Secured::new("rotation");
    (0..2).for_each(|_| cluster.add("--cores 1 --peer-transport quic"));
    cluster.until_settled();
    cluster.until_on_quic();
    for stage in ["next added", "old kept", "one"] {
        cluster.secret = cluster.secret.next().unwrap();
        cluster.write_secret();
        cluster.nodes.iter().for_each(|node| node.signal(libc::SIGHUP));
        cluster.until_all("the file is read", |status| status["secret"]["stage"] == stage);
    }
    assert!(admin(&cluster.nodes[0], &["links", "reset"]).contains("were replaced"));
    cluster.assert_works("renewed");
    cluster.add("--cores 1 --peer-transport quic");
    cluster.until_on_quic();
    cluster.until_all("no link has the old secret", |status| status["secret"]["outdated_links"] == 0);
}

#[test]
fn a_choice_that_cannot_work_is_refused_with_a_way_out() {
    let (secured, peer) = (Secured::new("refused"), free_peer_address());
    let on_gossip =
        ["--peer-transport", "quic", "--secret-file", &secured.file, "--quic-ports", &peer.port().to_string()];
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

/// A transport with this name that claims no protection.
struct Unprotected(&'static str);

impl TransportFactory for Unprotected {
    fn name(&self) -> &'static str {
        self.0
    }

    fn security(&self) -> TransportSecurity {
        TransportSecurity::Open
    }

    fn open(&self, setup: &TransportSetup, port: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>> {
        if self.0 == "broken" { Err(io::Error::other("no such device")) } else { Tcp::default().open(setup, port) }
    }
}

#[test]
fn a_custom_transport_must_fit_the_secret_have_a_name_and_open() {
    let secured = Secured::new("custom");
    let with = |name| {
        let builder = GridKv::builder().cores("1").unwrap().shards(32).unwrap().shutdown_timeout(Duration::ZERO);
        builder.peer_listen(([127, 0, 0, 1], 0).into()).transport(Unprotected(name))
    };
    for (builder, why) in [
        (with("open").secret_file(&secured.file), "neither authenticates"),
        (with("tcp"), "cannot have the name"),
        (with("two words"), "cannot have the name"),
        (with("broken"), "no such device"),
    ] {
        let error = builder.start().expect_err(why).to_string();
        assert!(error.contains(why), "{error}");
    }
    with("open").start().unwrap();
    with("open").secret_file(&secured.file).insecure().start().unwrap();
}

/// A transport without pipes that wants a turn each millisecond, and tells when it got one.
#[derive(Clone)]
struct Ticking(mpsc::Sender<Instant>);

impl TransportFactory for Ticking {
    fn name(&self) -> &'static str {
        "ticking"
    }

    fn security(&self) -> TransportSecurity {
        TransportSecurity::Own
    }

    fn open(&self, _: &TransportSetup, _: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>> {
        Ok(Box::new(self.clone()))
    }
}

impl Transport for Ticking {
    fn local_port(&self) -> u16 {
        1
    }

    fn dial(&mut self, _: &mut TransportPort<'_>, _: SocketAddr) -> io::Result<PipeId> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn send(&mut self, _: &mut TransportPort<'_>, _: PipeId, _: Vec<u8>) {}

    fn close(&mut self, _: &mut TransportPort<'_>, _: PipeId) {}

    fn turn(&mut self, now: Instant, _: &mut TransportPort<'_>, _: &mut dyn FnMut(PipeEvent<'_>)) {
        let _ = self.0.send(now);
    }

    fn next_deadline(&self) -> Option<Instant> {
        Some(Instant::now() + Duration::from_millis(1))
    }
}

/// A core's own ticks come every 5 ms at best, which is too seldom for the timers of QUIC.
#[test]
fn the_deadline_of_a_transport_ends_the_sleep_of_its_core() {
    for io in [Io::Auto, Io::Poll] {
        let (ticks, turns) = mpsc::channel();
        let builder = GridKv::builder().cores("1").unwrap().shards(32).unwrap().io(io);
        let _node = builder.peer_listen(([127, 0, 0, 1], 0).into()).transport(Ticking(ticks)).start().unwrap();
        until("most turns are on time", || {
            let times: Vec<Instant> = (0..100).map(|_| turns.recv_timeout(support::PATIENCE).unwrap()).collect();
            (times.windows(2).filter(|two| two[1] - two[0] < Duration::from_millis(3)).count() > 60).then_some(())
        });
    }
}
