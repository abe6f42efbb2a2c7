//! What a node without settings takes from the cluster that it joins, and what a member's own settings still decide.

use std::fs;
use std::net::SocketAddr;

use crate::support::dialogue::check;
use crate::support::resp::{ask, text};
use crate::support::{Node, Scratch, default_command, free_address, free_peer_address, new_secret, until};

/// A working directory and a peer address.
struct Machine {
    folder: Scratch,
    peer: SocketAddr,
}

impl Machine {
    fn new() -> Machine {
        Machine { folder: Scratch::new("defaults"), peer: free_peer_address() }
    }

    fn begin(&self, seed: Option<&Machine>, flags: &[&str]) -> Node {
        let (resp, http) = (free_address(), free_address());
        let mut command = default_command(&self.folder, flags);
        let addresses = [("listen", resp), ("http", http), ("peer-listen", self.peer)].into_iter();
        command.args(addresses.chain(seed.map(|it| ("seed", it.peer))).map(|(name, at)| format!("--{name}={at}")));
        let mut node = Node::spawn(command);
        (node.resp, node.http) = (resp, http);
        node
    }

    fn start(&self, seed: Option<&Machine>, flags: &[&str]) -> Node {
        let mut node = self.begin(seed, flags);
        node.until_ready();
        node
    }
}

fn setting(node: &Node, name: &str) -> String {
    text(&node.connect().call(&["CONFIG", "GET", name]).elements()[1])
}

#[test]
fn a_node_without_a_backend_or_a_mode_takes_those_of_its_cluster() {
    let cache = ["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"];
    for (of_first, of_second, is_on_disk, mode) in [
        (&["--backend", "memory", "--server-mode", "auto"][..], &[][..], "no", "auto"),
        (&[], &cache, "yes", "standalone"),
    ] {
        let (one, two) = (Machine::new(), Machine::new());
        let first = one.start(None, of_first);
        check(&mut first.connect(), "SET k v => OK");
        let second = two.start(Some(&one), of_second);
        check(&mut second.connect(), "GET k => v");
        assert_eq!([setting(&second, "appendonly"), setting(&second, "server-mode")], [is_on_disk, mode]);
        assert_eq!(fs::read_dir(two.folder.path()).unwrap().count(), usize::from(is_on_disk == "yes"));
    }
}

#[test]
fn a_member_in_memory_stays_so_when_it_restarts_without_a_backend() {
    let (one, two) = (Machine::new(), Machine::new());
    let _first = one.start(None, &["--backend", "memory"]);
    for (life, is_refused) in [true, false].into_iter().enumerate() {
        let mut second = two.start(Some(&one), &["--dir", "d"]);
        assert_eq!(second.output().contains("starts again with the backend of its cluster"), is_refused);
        assert_eq!(
            until("the node takes writes", || {
                let reply = ask(&mut second.connect(), &format!("SET life {life}"));
                (!reply.is_error()).then(|| setting(&second, "appendonly"))
            }),
            "no"
        );
        second.signal(libc::SIGTERM);
        assert!(second.wait().success());
    }
}

#[test]
fn no_member_gets_a_password_beside_an_open_peer_port() {
    let (one, two, three) = (Machine::new(), Machine::new(), Machine::new());
    let first = one.start(None, &["--insecure"]);
    let _second = two.start(Some(&one), &[]);
    let refusal = text(&ask(&mut first.connect(), "CONFIG SET requirepass sesame"));
    assert!(refusal.contains("nothing was changed") && refusal.contains("--secret-file"), "{refusal}");
    let (four, open) = (Machine::new(), ["--insecure"]);
    let other = three.start(None, &open);
    check(&mut other.connect(), "CONFIG SET requirepass sesame => OK");
    let mut refused = four.begin(Some(&three), &[]);
    assert!(!refused.wait().success() && refused.output().contains("without a login"), "{}", refused.output());
}

#[test]
fn a_member_logs_a_setting_that_its_cluster_overrules_and_keeps_its_password() {
    let (one, two) = (Machine::new(), Machine::new());
    let secret = new_secret(&one.folder);
    let flags = ["--secret-file", &secret, "--requirepass", "sesame", "--timeout", "50"];
    let first = one.start(None, &flags);
    let mut client = first.connect();
    check(&mut client, "AUTH sesame => OK\nCONFIG SET timeout 60 => OK");
    assert_eq!(text(&client.call(&["CONFIG", "SET", "requirepass", ""])), "OK");
    let second = two.start(Some(&one), &flags);
    assert!(text(&ask(&mut second.connect(), "GET k")).starts_with("NOAUTH"));
    check(&mut second.connect(), "AUTH sesame => OK\nCONFIG GET timeout => timeout 60");
    assert!(second.output().contains("admin unset timeout"), "{}", second.output());
    check(&mut client, "CONFIG SET requirepass other => OK");
    let refusal = text(&client.call(&["CONFIG", "SET", "requirepass", ""]));
    assert!(refusal.contains("started with a password"), "{refusal}");
}

#[test]
fn a_member_gets_the_guarantees_that_its_flags_ask_for_from_its_whole_cluster() {
    let (one, two) = (Machine::new(), Machine::new());
    let first = one.start(None, &[]);
    let mut client = first.connect();
    check(&mut client, "CONFIG SET refuse-parts no pipeline-order off maxmemory-policy allkeys-lru => OK");
    let flags = ["--refuse-parts=yes", "--pipeline-order=on", "--maxmemory-policy=noeviction"];
    let second = two.start(Some(&one), &flags);
    let values = |node| ["refuse-parts", "pipeline-order", "maxmemory-policy"].map(|name| setting(node, name));
    assert_eq!(values(&second), ["yes", "on", "noeviction"]);
    until("the first node has them", || (values(&first) == values(&second)).then_some(()));
    assert!(second.output().contains("replaces the CONFIG SET of the cluster"), "{}", second.output());
    assert!(!second.output().contains("has no effect, because the cluster"), "{}", second.output());
    for node in [&first, &second] {
        let refusal = text(&ask(&mut node.connect(), "CONFIG SET maxmemory-policy allkeys-lru"));
        assert!(refusal.contains("started with `maxmemory_policy = noeviction`"), "{refusal}");
        let refusal = text(&ask(&mut node.connect(), "CONFIG SET refuse-parts no"));
        assert!(refusal.contains("started with `refuse_parts = yes`"), "{refusal}");
    }
    check(&mut client, "CONFIG SET timeout 60 pipeline-order auto => OK");
    assert_eq!(values(&second), ["yes", "auto", "noeviction"]);
}

/// The primaries on the other nodes would evict its keys.
#[test]
fn a_member_that_could_not_object_turns_eviction_off_again() {
    let machines = [(); 3].map(|()| Machine::new());
    let first = machines[0].start(None, &[]);
    let _second = machines[1].start(Some(&machines[0]), &[]);
    let third = machines[2].start(Some(&machines[0]), &["--maxmemory-policy=noeviction"]);
    until("a node may fail", || (first.status()["failures_tolerated"] == 1).then_some(()));
    third.signal(libc::SIGSTOP);
    until("the others take the change", || {
        (!ask(&mut first.connect(), "CONFIG SET maxmemory-policy allkeys-lru").is_error()).then_some(())
    });
    assert_eq!(setting(&first, "maxmemory-policy"), "allkeys-lru");
    third.signal(libc::SIGCONT);
    until("the first node evicts no more", || (setting(&first, "maxmemory-policy") == "noeviction").then_some(()));
    assert_eq!(setting(&third, "maxmemory-policy"), "noeviction");
}

#[test]
fn a_single_node_gives_up_such_a_guarantee_on_an_order() {
    let one = Machine::new();
    let node = one.start(None, &["--maxmemory-policy=noeviction"]);
    check(&mut node.connect(), "CONFIG SET maxmemory-policy allkeys-lru => OK");
    assert_eq!(setting(&node, "maxmemory-policy"), "allkeys-lru");
}
