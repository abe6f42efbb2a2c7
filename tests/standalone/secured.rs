//! Ports that others can reach, nodes without the secret, TLS for clients, and new keys without a restart.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use crate::support::resp::{Client, Reply, encode};
use crate::support::{
    self, Node, RaiseOnDrop, Scratch, free_address, free_address_on_own_host, free_peer_address, node_command, refused,
    until,
};
use gridkv_net::trust::client::TrustedServers;
use gridkv_net::trust::{ClusterSecret, certificate};
use serde_json::Value;

/// A folder for the files of one test.
struct Folder(Scratch);

impl Folder {
    fn new(name: &str) -> Folder {
        Folder(Scratch::new(name))
    }

    /// Writes a file as an operator would: nobody ever sees a half of it.
    fn write(&self, name: &str, text: &str) -> String {
        let (path, beside) = (self.0.join(name), self.0.join("new"));
        fs::write(&beside, text).expect("a file");
        fs::set_permissions(&beside, fs::Permissions::from_mode(0o600)).expect("its mode");
        fs::rename(beside, &path).expect("another name");
        path.to_str().expect("a path that can be printed").to_owned()
    }

    /// A client that trusts `ca`, with a certificate for the user `name` from the secret in `file`.
    fn certified(&self, name: &str, file: &str, ca: &str) -> TrustedServers {
        let mut command = node_command(&["secret", "client", name, file]);
        assert!(command.current_dir(&self.0).status().expect("gridkv-node runs").success());
        let read = |ending: &str| fs::read(self.0.join(format!("{name}.{ending}"))).expect("it was written");
        TrustedServers::with_certificate(ca.as_bytes(), &read("crt"), &read("key")).expect("keys that fit")
    }
}

/// The output of `gridkv-node secret …`.
fn secret(words: &[&str]) -> String {
    let output = node_command(&[&["secret"], words].concat()).output().expect("gridkv-node runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

fn trusts(pem: &str) -> TrustedServers {
    TrustedServers::new(pem.as_bytes()).expect("a certificate of an authority")
}

/// Says `bytes` to the server over TLS, and returns what it answers until it ends the connection.
fn says(trusted: &TrustedServers, name: &str, at: SocketAddr, bytes: &[u8]) -> std::io::Result<String> {
    let socket = TcpStream::connect(at)?;
    socket.set_read_timeout(Some(support::PATIENCE))?;
    let mut stream = trusted.connect(name, socket)?;
    stream.write_all(bytes)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

fn ping_and_quit() -> Vec<u8> {
    [encode(&["PING"]), encode(&["QUIT"])].concat()
}

/// Everybody who could reach a node could read and change all of its data, and join its cluster.
#[test]
fn a_port_that_others_can_reach_does_not_open_without_protection() {
    let (resp, peer) = (free_address(), free_peer_address());
    let [everywhere, peers] = [resp, peer].map(|addr| format!("0.0.0.0:{}", addr.port()));
    let alone = ["--listen", &everywhere, "--http", "none", "--peer-listen", "none", "--cores", "1"];
    let refusal = refused(&alone);
    assert!(!refusal.status.success());
    for way_out in ["requirepass_file", "127.0.0.1", "insecure"] {
        assert!(refusal.output.contains(way_out), "{}", refusal.output);
    }
    let (at, own) = (peer.to_string(), resp.to_string());
    let member = ["--listen", &own, "--http", "none", "--peer-listen", &peers, "--advertise", &at, "--cores", "1"];
    let refusal = refused(&member);
    for way_out in ["gridkv-node secret", "secret_file", "127.0.0.1", "insecure"] {
        assert!(refusal.output.contains(way_out), "{}", refusal.output);
    }

    let node = Node::launch(&[&alone[..], &["--insecure"]].concat());
    until("the node is ready", || node.output().contains("ready:").then_some(()));
    assert_eq!(Client::connect(resp).call(&["PING"]), Reply::Simple("PONG".into()));
    assert!(node.output().contains("other machines can reach"), "it warns: {}", node.output());
}

#[test]
fn only_nodes_with_the_secret_join_and_others_learn_why() {
    let folder = Folder::new("join");
    let file = folder.write("secret", &secret(&[]));
    let [one, two, stranger] = [0; 3].map(|_| free_peer_address().to_string());
    let common = ["--cores", "1", "--shards", "32"];
    let first = Node::start(&[&common[..], &["--peer-listen", &one, "--secret-file", &file]].concat());
    let join = ["--peer-listen", &two, "--seed", &one, "--secret-file", &file];
    let second = Node::start(&[&common[..], &join].concat());
    until("two members", || (first.status()["members"]["alive"] == 2).then_some(()));
    assert_eq!(second.connect().call(&["SET", "k", "v"]), Reply::Simple("OK".into()));
    assert_eq!(first.connect().call(&["GET", "k"]), Reply::Bulk(b"v".to_vec()));

    let (resp, other) = (free_address().to_string(), folder.write("other", &secret(&[])));
    let place = ["--listen", &resp, "--http", "none", "--peer-listen", &stranger, "--seed"];
    let clients = first.resp.to_string();
    for (seed, keys, why) in [
        (&one, &[][..], "secret_file"),
        (&one, &["--secret-file", &other][..], "another secret"),
        (&clients, &["--secret-file", &file][..], "name a --peer-listen address"),
    ] {
        let refusal = refused(&[&common[..], &place, &[seed], keys].concat());
        assert!(!refusal.status.success() && refusal.output.contains(why), "{}", refusal.output);
    }
    for why in ["it has no secret", "it has another secret"] {
        let is_told = |line: &str| line.contains("this node refuses another one") && line.contains(why);
        until("the member's log has the reason", || first.output().lines().any(is_told).then_some(()));
    }
    // Whoever speaks no TLS gets an alert and no text.
    let mut socket = TcpStream::connect(&one).expect("the port is open");
    socket.write_all(&encode(&["PING"])).expect("a few bytes");
    let mut answer = Vec::new();
    let _ = socket.read_to_end(&mut answer);
    assert_eq!(answer.first(), Some(&0x15), "{answer:?}");
    assert_eq!(first.status()["members"]["present"], 2);
}

/// Its links went on, so the others said that all is well. The next node that restarted could not reach it.
#[test]
fn a_wrong_secret_on_a_running_node_is_noticed_by_all() {
    let (folder, right) = (Folder::new("wrong"), secret(&[]));
    let peers = [0; 2].map(|_| free_peer_address().to_string());
    let start = |at: usize, more: &[&str]| {
        let file = folder.write(&at.to_string(), &right);
        let flags = ["--cores", "1", "--shards", "32", "--peer-listen", &peers[at], "--secret-file", &file];
        Node::start(&[&flags[..], more].concat())
    };
    let nodes = [start(0, &[]), start(1, &["--seed", &peers[0]])];
    let all_say = |code| nodes.iter().all(|node| node.http_get("/safe-to-restart").is_some_and(|got| got.0 == code));
    let is_heard = |node: &Node| node.status()["secret"]["behind"] == serde_json::json!([]);
    until("all is well", || (all_say(200) && nodes.iter().all(is_heard)).then_some(()));
    folder.write("1", &secret(&[]));
    until("no node may be restarted", || all_say(503).then_some(()));
    let advice = nodes[0].status()["to_do"].to_string();
    assert!(advice.contains("the same secret file") && advice.contains(&peers[1]), "{advice}");
    assert!(nodes[1].output().contains("is not the next step"), "{}", nodes[1].output());
    folder.write("1", &right);
    until("all is well again", || all_say(200).then_some(()));
    std::fs::remove_file(folder.0.join("0")).expect("it was there");
    until("it could not start", || (nodes[0].http_get("/safe-to-restart")?.0 == 503).then_some(()));
}

#[test]
fn clients_use_tls_or_not_on_the_same_ports() {
    let folder = Folder::new("tls");
    let file = folder.write("secret", &secret(&[]));
    let trusted = trusts(&secret(&["ca", &file]));
    let node = Node::start(&["--cores", "1", "--secret-file", &file, "--tls-names", "redis.example"]);
    assert_eq!(node.connect().call(&["PING"]), Reply::Simple("PONG".into()));
    for name in ["127.0.0.1", "localhost", "redis.example"] {
        assert_eq!(says(&trusted, name, node.resp, &ping_and_quit()).unwrap(), "+PONG\r\n+OK\r\n", "{name}");
    }
    assert!(says(&trusted, "elsewhere.example", node.resp, &ping_and_quit()).is_err(), "another name");
    let other = trusts(&secret(&["ca", &folder.write("other", &secret(&[]))]));
    assert!(says(&other, "localhost", node.resp, &ping_and_quit()).is_err(), "another cluster");
    let large = "x".repeat(3_000_000);
    let words = [encode(&["SET", "large", &large]), encode(&["GET", "large"]), encode(&["QUIT"])].concat();
    let answer = says(&trusted, "localhost", node.resp, &words).unwrap();
    assert!(answer == format!("+OK\r\n$3000000\r\n{large}\r\n+OK\r\n"), "{} bytes", answer.len());

    let node = Node::start(&["--cores", "1", "--secret-file", &file, "--tls", "required"]);
    let mut plain = node.connect();
    plain.send_raw(&encode(&["PING"]));
    assert!(String::from_utf8_lossy(&plain.drain()).starts_with("-ERR this port speaks TLS only"));
    assert_eq!(says(&trusted, "localhost", node.resp, &ping_and_quit()).unwrap(), "+PONG\r\n+OK\r\n");
    assert_eq!(node.http_get("/healthz").unwrap().0, 200);
    assert_eq!(node.http_get("/metrics").unwrap().0, 403);
    let page = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let answer = says(&trusted, "localhost", node.http, page).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("gridkv_"), "{answer}");
}

/// The programs of an operator need what clients need: a password that no process list shows, and TLS.
#[test]
fn tools_log_in_with_a_file_and_speak_tls() {
    let folder = Folder::new("tools");
    let file = folder.write("secret", &secret(&[]));
    let ca = folder.write("ca.crt", &secret(&["ca", &file]));
    let (pass, watch) = (folder.write("pass", "sesame\n"), folder.write("watch", "look\n"));
    let peer = free_peer_address().to_string();
    let place = ["--cores", "1", "--shards", "32", "--peer-listen", &peer, "--secret-file", &file];
    let node = Node::start(&[&place[..], &["--tls", "required", "--requirepass-file", &pass]].concat());
    let at = node.resp.to_string();
    let tool = |words: &[&str]| {
        let output = node_command(&[words, &["--tls", &ca]].concat()).output().expect("gridkv-node runs");
        let [out, err] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
        if output.status.success() { Ok(out + &err) } else { Err(err) }
    };
    let admin = |word: &str, login: &[&str]| tool(&[&["admin", word, "--node", &at], login].concat());
    assert!(admin("status", &[]).unwrap_err().contains("--password-file"));
    assert!(admin("status", &["--password-file", &pass]).unwrap().contains("encrypted, one secret file"));

    // A monitor, with the usual rule for exporters.
    let trusted = trusts(&fs::read_to_string(&ca).unwrap());
    let rule = ["ACL", "SETUSER", "monitor", "on", ">look", "+info", "+ping", "+cluster|info"];
    let words = [encode(&["AUTH", "sesame"]), encode(&rule), encode(&["QUIT"])].concat();
    assert_eq!(says(&trusted, "localhost", node.resp, &words).unwrap(), "+OK\r\n".repeat(3));
    let monitor = ["--user", "monitor", "--password-file", &watch];
    assert!(admin("status", &monitor).unwrap().contains("state"));
    assert!(admin("members", &monitor).unwrap().contains("this,leader"));
    assert!(admin("repair", &monitor).unwrap_err().contains("+cluster|gridkv"));

    // Everybody can read the file now.
    fs::set_permissions(&pass, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(admin("status", &["--password-file", &pass]).unwrap().contains("chmod 600"));
    let mut strings = b"REDIS0011\xfe\x00".to_vec();
    for n in 0..20_000 {
        strings.extend_from_slice(format!("\0\x06{:06}\x04{:04}", n, n % 7919).as_bytes());
    }
    strings.extend_from_slice(&[0xff, 0, 0, 0, 0, 0, 0, 0, 0]);
    let dump = folder.0.join("dump.rdb");
    fs::write(&dump, strings).unwrap();
    let import = ["import", dump.to_str().unwrap(), "--into", &at, "--password-file", &pass];
    assert!(tool(&import).unwrap().contains("20000 strings were imported"));
    let words = [encode(&["AUTH", "sesame"]), encode(&["GET", "000042"]), encode(&["DBSIZE"]), encode(&["QUIT"])];
    let answer = says(&trusted, "localhost", node.resp, &words.concat()).unwrap();
    assert_eq!(answer, "+OK\r\n$4\r\n0042\r\n:20000\r\n+OK\r\n");
}

#[test]
fn a_certificate_logs_in_the_user_whom_it_names() {
    let folder = Folder::new("clients");
    let file = folder.write("secret", &secret(&[]));
    let ca = secret(&["ca", &file]);
    let certified = |name: &str, file: &str| folder.certified(name, file, &ca);
    let users = "user default off\nuser ann on ~* +get +set +acl|whoami +reset +quit\nuser bob off +@all ~*\n";
    let flags = ["--secret-file", &file, "--aclfile", &folder.write("users", users), "--tls-clients", "required"];
    let node = Node::start(&[&["--cores", "1"], &flags[..]].concat());
    let who = [encode(&["ACL", "WHOAMI"]), encode(&["RESET"]), encode(&["GET", "k"]), encode(&["QUIT"])].concat();
    let [ann, bob, eve] = ["ann", "bob", "eve"].map(|name| certified(name, &file));
    // Twice: the second connection is resumed with a ticket.
    for _ in 0..2 {
        assert_eq!(says(&ann, "localhost", node.resp, &who).unwrap(), "$3\r\nann\r\n+RESET\r\n$-1\r\n+OK\r\n");
    }
    assert!(says(&bob, "localhost", node.resp, &who).unwrap().contains("'bob', whom your certificate names, is off"));
    assert!(says(&eve, "localhost", node.resp, &who).unwrap().starts_with("-NOAUTH"), "nobody has that name");
    let auth = [encode(&["AUTH", "ann", ""]), encode(&["QUIT"])].concat();
    assert!(says(&eve, "localhost", node.resp, &auth).unwrap().starts_with("-WRONGPASS"), "she has no password");
    let stranger = certified("ann", &folder.write("other", &secret(&[])));
    assert!(says(&stranger, "localhost", node.resp, &who).is_err(), "a certificate of another cluster");
    until("the log says why", || node.output().contains("its certificate is not accepted").then_some(()));
    assert!(says(&trusts(&ca), "localhost", node.resp, &who).is_err(), "a client without a certificate");
    let mut plain = node.connect();
    plain.send_raw(&who);
    assert!(String::from_utf8_lossy(&plain.drain()).starts_with("-ERR this port speaks TLS only"));
}

/// A thief of the secret made himself a certificate, and kept his connection when the secret had changed.
#[test]
fn a_connection_ends_with_the_authority_of_its_certificate() {
    let folder = Folder::new("revoked");
    let file = folder.write("secret", &secret(&[]));
    let stolen = folder.certified("default", &file, &secret(&["ca", &file]));
    secret(&["next", &file]);
    let ca = secret(&["ca", &file]);
    let node = Node::start(&["--cores", "1", "--secret-file", &file, "--tls-clients", "optional"]);
    let mut clients = [stolen, folder.certified("default", &file, &ca), trusts(&ca)]
        .map(|keys| keys.connect("localhost", TcpStream::connect(node.resp).unwrap()).unwrap());
    let mut served = || {
        clients.each_mut().map(|client| client.write_all(b"PING\r\n").is_ok() && client.read_exact(&mut [0; 7]).is_ok())
    };
    assert_eq!(served(), [true; 3]);
    secret(&["next", &file]);
    secret(&["next", &file]);
    until("the thief is closed", || (!served()[0]).then_some(()));
    assert_eq!(served(), [false, true, true]);
    until("the log says why", || node.output().contains("certificates are no longer accepted").then_some(()));
}

/// A resumed handshake checks no certificate, and gives a new ticket: an expired certificate logged in for ever.
#[test]
fn a_ticket_ends_with_its_certificate() {
    let folder = Folder::new("expired");
    let text = secret(&[]);
    let file = folder.write("secret", &text);
    let ca = secret(&["ca", &file]);
    let node = Node::start(&["--cores", "1", "--secret-file", &file, "--tls-clients", "required"]);
    let is_served =
        |keys: &TrustedServers| says(keys, "localhost", node.resp, &ping_and_quit()).is_ok_and(|said| !said.is_empty());
    let keys = until("a certificate with three seconds left is accepted", || {
        let then = SystemTime::now() - Duration::from_secs(10 * 365 * 24 * 3600 - 3);
        let made = certificate::for_client(&ClusterSecret::parse(&text).unwrap(), "default", then).unwrap();
        TrustedServers::with_certificate(ca.as_bytes(), made.certificate.as_bytes(), made.key.as_bytes())
            .ok()
            .filter(is_served)
    });
    until("it is refused", || (!is_served(&keys)).then_some(()));
}

#[test]
fn a_new_certificate_is_used_without_a_restart() {
    let folder = Folder::new("reload");
    let make = |last_year: i32| {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut about = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a name");
        about.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        (about.self_signed(&key).expect("a certificate").pem(), key.serialize_pem())
    };
    let ((old, old_key), (new, new_key)) = (make(2100), make(2100));
    let (cert, key) = (folder.write("crt", &old), folder.write("key", &old_key));
    let node = Node::start(&["--cores", "1", "--tls-cert", &cert, "--tls-key", &key]);
    let answers = |pem: &str| says(&trusts(pem), "localhost", node.resp, &ping_and_quit()).is_ok();
    assert!(answers(&old) && !answers(&new));
    // The new certificate does not fit the old key: the old pair stays in use.
    folder.write("crt", &new);
    until("the node says what is wrong", || node.output().contains("do not belong together").then_some(()));
    assert!(answers(&old));
    // Nor is one used that has expired.
    let (expired, expired_key) = make(2020);
    folder.write("key", &expired_key);
    folder.write("crt", &expired);
    until("the node says what is wrong", || node.output().contains("has expired").then_some(()));
    assert!(answers(&old));
    folder.write("crt", &new);
    folder.write("key", &new_key);
    until("the new certificate is shown", || answers(&new).then_some(()));
    assert!(!answers(&old));
}

/// Other databases lose nodes when their operators change keys: one node shows a key that another does not know yet.
/// One of five is down during the first step, and returns with the old file.
#[test]
fn the_secret_changes_while_the_cluster_works() {
    let folder = Folder::new("change");
    let common = secret(&[]);
    let next = folder.write("next", &common);
    let files = [0, 1, 2, 3, 4].map(|n| folder.write(&format!("node-{n}"), &common));
    let peers = [(); 5].map(|()| free_address_on_own_host().to_string());
    let start = |n: usize| {
        let place = ["--cores", "1", "--shards", "32", "--peer-listen", &peers[n], "--secret-file", &files[n]];
        let seed = ["--seed", &peers[0]];
        Node::start(&[&place[..], if n == 0 { &[] } else { &seed }].concat())
    };
    let mut nodes = Vec::from([0, 1, 2, 3, 4].map(start));
    let whole = |nodes: &[Node]| {
        for node in nodes {
            until("three copies of each shard", || {
                let status = node.status();
                (status["members"]["alive"] == nodes.len() && status["shards"]["degraded"] == 0).then_some(())
            });
        }
    };
    whole(&nodes);
    let works = |nodes: &[Node], step: usize| {
        for (n, node) in nodes.iter().enumerate() {
            assert_eq!(node.status()["members"]["alive"], nodes.len(), "step {step}, node {n}");
            let (key, value) = (format!("{step}-{n}"), format!("{step}"));
            assert_eq!(node.connect().call(&["SET", &key, &value]), Reply::Simple("OK".into()));
        }
    };
    let all_have_it = |node: &Node| (node.status()["secret"]["behind"] == Value::Array(vec![])).then_some(());
    let lost = nodes.pop().expect("five nodes");
    drop(lost);
    whole(&nodes);
    for (step, stage) in [(1, "next added"), (2, "old kept"), (3, "one")] {
        assert!(secret(&["next", &next]).contains(&format!("step {step} of 3")));
        let text = fs::read_to_string(&next).expect("the changed file");
        for (n, node) in nodes.iter().enumerate() {
            folder.write(&format!("node-{n}"), &text);
            until("the node reads its file", || (node.status()["secret"]["stage"] == stage).then_some(()));
            works(&nodes, step);
        }
        assert_eq!(nodes[0].status()["secret"]["outdated_links"] == 0, step < 3, "step {step}");
        nodes.iter().for_each(|node| until("all know that all have it", || all_have_it(node)));
        if step == 1 {
            let early = nodes[0].connect().call(&["CLUSTER", "GRIDKV", "LINKS", "RESET"]);
            assert!(early.is_error(), "the old secret is still good, so there is no all-clear: {early:?}");
            nodes.push(start(4));
            whole(&nodes);
            until("the others know who is behind", || all_have_it(&nodes[0]).is_none().then_some(()));
            folder.write("node-4", &text);
            nodes.iter().for_each(|node| until("all know that all have it", || all_have_it(node)));
        }
    }
    works(&nodes, 4);
    // The links of the beginning are still there: whoever had stolen the old secret could have opened one.
    let outdated = |node: &Node| node.status()["secret"]["outdated_links"].as_u64().expect("a number");
    for node in &nodes {
        let count = outdated(node);
        let mut order = node_command(&["admin", "links", "reset", "--json", "--node", &node.resp.to_string()]);
        let order = std::thread::spawn(move || order.output().expect("gridkv-node runs"));
        // Links were cut with messages on their way, and increments ended with UNKNOWN.
        let increments: Vec<_> = (0..64).map(|n| vec![b"INCR".to_vec(), vec![n]]).collect();
        until("the order has ended", || {
            works(&nodes, 5);
            let replies = nodes.iter().flat_map(|node| node.connect().pipeline(&increments));
            assert_eq!(replies.filter(Reply::is_error).collect::<Vec<_>>(), []);
            order.is_finished().then_some(())
        });
        assert_eq!(serde_json::from_slice::<Value>(&order.join().unwrap().stdout).unwrap()["links"], count);
        assert_eq!(outdated(node), 0, "the order ends when its work is done");
    }
    assert!(nodes.iter().all(|node| outdated(node) == 0));
    let old = folder.write("old", &common);
    let [resp, peer] = [free_address(), free_peer_address()].map(|addr| addr.to_string());
    let place = ["--cores", "1", "--shards", "32", "--listen", &resp, "--http", "none"];
    let join = ["--peer-listen", &peer, "--seed", &peers[0], "--secret-file", &old];
    let refusal = refused(&[&place[..], &join].concat());
    assert!(refusal.output.contains("another secret"), "the old secret is worth nothing: {}", refusal.output);
}

/// Writes a key over a connection of its own. Returns whether the node has acknowledged it.
fn writes(at: SocketAddr, key: &str, value: &str) -> bool {
    let write = || {
        let mut socket = TcpStream::connect(at)?;
        socket.set_read_timeout(Some(support::PATIENCE))?;
        socket.write_all(&encode(&["SET", key, value]))?;
        let mut answer = [0; 5];
        socket.read_exact(&mut answer)?;
        std::io::Result::Ok(answer == *b"+OK\r\n")
    };
    write().unwrap_or(false)
}

/// An open cluster once had to stop as a whole to get its first secret.
#[test]
fn a_cluster_gets_its_first_secret_node_by_node_while_clients_write() {
    let folder = Folder::new("first");
    let file = folder.write("secret", &secret(&[]));
    let peers = [(); 3].map(|()| free_address_on_own_host().to_string());
    let begin = |n: usize, is_first: bool, keys: &[&str]| {
        let dir = folder.0.join(n.to_string());
        let dir = dir.to_str().expect("a path that can be printed");
        let mut flags = vec!["--cores", "1", "--shards", "32", "--peer-listen", &peers[n], "--dir", dir];
        peers.iter().filter(|_| !is_first).for_each(|peer| flags.extend(["--seed", peer]));
        Node::start(&[&flags, keys].concat())
    };
    let mut nodes = [0, 1, 2].map(|n| begin(n, n == 0, &[]));
    let whole = |node: &Node| {
        let status = node.status();
        let is_whole = status["members"]["alive"] == 3 && status["shards"]["degraded"] == 0;
        (is_whole && status["shards"]["filling"] == 0).then_some(())
    };
    nodes.iter().for_each(|node| until("three copies of each shard", || whole(node)));

    // The writer uses the nodes that are not being restarted.
    let serving = Mutex::new(nodes.each_ref().map(|node| node.resp).to_vec());
    let over = AtomicBool::new(false);
    let write = || {
        for number in 0.. {
            let (key, value, begun) = (format!("k{}", number % 100), number.to_string(), Instant::now());
            let next = |at: usize| {
                let serving = serving.lock().expect("nobody panics with it");
                serving[at % serving.len()]
            };
            while !(0..3).any(|at| writes(next(number + at), &key, &value)) {
                assert!(begun.elapsed() < Duration::from_secs(10), "writes are refused for 10 s");
            }
            if over.load(Ordering::Relaxed) {
                return number;
            }
        }
        unreachable!("numbers do not end")
    };
    let last = std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        let end = RaiseOnDrop(&over);
        for keys in [&["--secret-file", &file, "--peers", "either"][..], &["--secret-file", &file]] {
            for n in 0..3 {
                serving.lock().expect("nobody panics with it").retain(|at| *at != nodes[n].resp);
                nodes[n].signal(libc::SIGTERM);
                assert!(nodes[n].wait().success(), "{}", nodes[n].output());
                nodes[n] = begin(n, false, keys);
                nodes.iter().for_each(|node| until("three copies of each shard", || whole(node)));
                serving.lock().expect("nobody panics with it").push(nodes[n].resp);
            }
            assert!(keys.len() == 2 || nodes[0].output().contains("nodes without the secret are accepted"));
        }
        drop(end);
        writer.join().expect("the writer was never refused for long")
    });
    assert!(last > 100, "{last}");
    for (n, node) in nodes.iter().enumerate() {
        let mut client = node.connect();
        for number in last - 99..=last {
            let found = client.call(&["GET", &format!("k{}", number % 100)]);
            assert_eq!(found, Reply::bulk(number.to_string()), "node {n}");
        }
        until("all have the secret", || (node.status()["secret"]["behind"] == Value::Array(vec![])).then_some(()));
        let mut stranger = TcpStream::connect(&peers[n]).expect("the port is open");
        stranger.write_all(&encode(&["PING"])).expect("a few bytes");
        let mut answer = [0];
        stranger.read_exact(&mut answer).expect("an alert");
        assert_eq!(answer, [0x15], "whoever speaks no TLS is refused now");
    }
}

/// Clients that never log in once kept their places for ever, and so could take all of them.
#[test]
fn who_does_not_log_in_makes_room() {
    let folder = Folder::new("strangers");
    let file = folder.write("secret", &secret(&[]));
    let limits = ["--requirepass", "sesame", "--max-connections", "64", "--secret-file", &file];
    let node = Node::start(&[&["--cores", "1"], &limits[..]].concat());
    let mut member = node.connect();
    assert_eq!(member.call(&["AUTH", "sesame"]), Reply::ok());
    // Where nobody must log in, a handshake that never ends is closed, too.
    let open = Node::start(&["--cores", "1", "--secret-file", &file]);
    let begun = Instant::now();
    let mut slow = TcpStream::connect(open.resp).expect("the port is open");
    slow.write_all(&[0x16, 3, 1, 2, 0, 1]).expect("a few bytes");
    slow.set_read_timeout(Some(support::PATIENCE)).expect("an option of a socket");
    let strangers: Vec<TcpStream> = (0..40).map(|_| TcpStream::connect(node.resp).expect("a place")).collect();
    let connected = |member: &mut Client| {
        let info = member.call(&["INFO", "clients"]);
        let text = String::from_utf8_lossy(info.bytes()).into_owned();
        let line = text.lines().find_map(|line| line.strip_prefix("connected_clients:")).expect("the number");
        line.parse::<usize>().expect("a number")
    };
    until("an eighth of the places is left to them", || (connected(&mut member) <= 9).then_some(()));
    assert!(node.output().contains("did not log in"), "{}", node.output());
    drop(strangers);
    assert!(slow.read(&mut [0]).map_or(true, |len| len == 0), "nothing is answered");
    assert!((9..20).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());

    // Guessing takes time, and holds up nobody else.
    let (mut guesser, begun) = (node.connect(), Instant::now());
    for _ in 0..5 {
        assert!(guesser.call(&["AUTH", "guess"]).is_error());
    }
    assert!(begun.elapsed() >= Duration::from_millis(500));
}

/// Strangers were spared for a second, so those who connected again within a second kept all places.
#[test]
fn a_client_takes_the_place_of_a_stranger_in_a_full_node() {
    let node = Node::start(&["--cores", "1", "--requirepass", "sesame", "--max-connections", "32"]);
    for _ in 0..5 {
        let _strangers: Vec<TcpStream> = (0..40).map(|_| TcpStream::connect(node.resp).expect("a port")).collect();
        assert_eq!(node.connect().call(&["AUTH", "sesame"]), Reply::ok());
    }
}

/// The error came as plain text before the handshake, and a TLS client reported `WRONG_VERSION_NUMBER`.
#[test]
fn a_full_node_says_so_in_the_protocol_of_its_client() {
    const FULL: &str = "-ERR max number of clients reached\r\n";
    let folder = Folder::new("full");
    let file = folder.write("secret", &secret(&[]));
    let node = Node::start(&["--cores", "1", "--max-connections", "1", "--secret-file", &file]);
    let _member = until("a client has the only place", || {
        let mut member = node.connect();
        member.try_call(&["PING"]).is_some_and(|reply| !reply.is_error()).then_some(member)
    });
    assert_eq!(says(&trusts(&secret(&["ca", &file])), "localhost", node.resp, &ping_and_quit()).unwrap(), FULL);
    let (mut plain, mut silent) = (node.connect(), node.connect());
    plain.send_raw(&ping_and_quit());
    assert_eq!([plain.drain(), silent.drain()], [FULL.as_bytes(); 2]);
}

/// Connections that waited to be refused inside TLS were not limited, and kept the node full by themselves.
#[test]
fn few_connections_wait_for_a_refusal_inside_tls() {
    let folder = Folder::new("surplus");
    let file = folder.write("secret", &secret(&[]));
    let node = Node::start(&["--cores", "1", "--max-connections", "1", "--secret-file", &file]);
    let _member = until("a client has the only place", || {
        let mut member = node.connect();
        member.try_call(&["PING"]).is_some_and(|reply| !reply.is_error()).then_some(member)
    });
    // They come within one turn, each with the first bytes of a handshake.
    node.signal(libc::SIGSTOP);
    let mut surplus: Vec<Client> = (0..40).map(|_| node.connect()).collect();
    surplus.iter_mut().for_each(|client| client.send_raw(&[0x16, 3, 1, 2, 0, 1]));
    node.signal(libc::SIGCONT);
    let at_once = surplus.iter_mut().map(Client::drain).filter(|text| text.starts_with(b"-ERR max number")).count();
    assert!(at_once >= 30, "{at_once}");
}
