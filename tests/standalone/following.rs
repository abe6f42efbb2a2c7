//! The life of the link to a primary: full memory, broken copies, restarts, passwords, TLS, Sentinels, and the switch.
//!
//! Most tests play the primary themselves, so that it fails at an exact byte. What it sends is in `moving.rs`.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::primary::{POSITION, PlayedLink, PlayedPrimary, strings};
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{self, Node, Scratch, free_address, node_binary, root, until};

/// A field of INFO; empty if it is missing.
fn info(client: &mut Client, field: &str) -> String {
    let all = text(&client.call(&["INFO"]));
    all.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap_or_default().to_owned()
}

fn until_info(client: &mut Client, field: &str, part: &str) {
    until(&format!("{field} contains {part:?}"), || info(client, field).contains(part).then_some(()));
}

fn follow(client: &mut Client, port: u16) {
    assert_eq!(ask(client, &format!("REPLICAOF 127.0.0.1 {port}")), Reply::ok());
}

/// Every sign says that the node has only a part.
fn assert_incomplete(node: &Node) {
    let client = &mut node.connect();
    for line in ["GET k0", "DBSIZE", "SET k v"] {
        assert!(text(&ask(client, line)).starts_with("LOADING "), "{line}");
    }
    let fields = ["slave_copy_incomplete", "loading", "master_link_status", "slave_repl_offset"];
    assert_eq!(fields.map(|field| info(client, field)), ["1", "1", "down", "-1"]);
    assert_eq!(node.http_get("/readyz").expect("a page").0, 503);
}

/// A directory that is removed at the end.
struct Folder(Scratch);

impl Folder {
    fn new(name: &str) -> Folder {
        Folder(Scratch::new(name))
    }

    fn at(&self, name: &str) -> String {
        self.0.at(name)
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(&self.0);
        command
    }

    /// Runs a script, and returns what it has printed.
    fn run(&self, script: &str) -> String {
        let output = self.shell(script).output().expect("sh runs");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

/// Sends a whole snapshot of so many keys, and waits until the node serves it.
fn copy(link: &mut PlayedLink, node: &Node, keys: usize) {
    link.snapshot(&strings(keys), 0);
    let client = &mut node.connect();
    until_info(client, "master_link_status", "up");
    assert_eq!(ask(client, "DBSIZE"), Reply::Integer(keys as i64));
    assert_eq!(info(client, "slave_repl_offset"), POSITION.to_string());
    assert_eq!(node.http_get("/readyz").expect("a page").0, 200);
}

/// Sends most of a snapshot, and waits until the node has written a part.
fn copy_a_part(link: &mut PlayedLink, node: &Node) {
    let client = &mut node.connect();
    let mut writes = || info(client, "total_writes").parse::<u64>().expect("a number");
    let before = writes();
    link.snapshot(&strings(5000), 1000);
    until("the node has a part of the keys", || (writes() > before + 1000).then_some(()));
}

#[test]
fn a_full_follower_evicts_nothing_and_stops_until_it_has_more_memory() {
    let node = Node::start(&["--cores", "1", "--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru"]);
    let (primary, client) = (PlayedPrimary::listen(), &mut node.connect());
    follow(client, primary.port());
    let mut link = primary.until_psync("? -1");
    copy(&mut link, &node, 10);
    // A change of another setting must not bring the policy back.
    assert_eq!(ask(client, "CONFIG SET maxmemory-policy allkeys-lfu"), Reply::ok());
    let page = |number: usize| ["SET".to_owned(), format!("page:{number}"), "x".repeat(20_000)];
    (0..1000).for_each(|number| link.send(&encode(&page(number))));
    link.send(&encode(&["APPEND", "k0", "tail"]));
    until_info(client, "master_link_error", "OOM");
    assert_incomplete(&node);
    assert_eq!(info(client, "evicted_keys"), "0");

    assert_eq!(ask(client, "CONFIG SET maxmemory 9mb"), Reply::ok());
    let mut link = primary.until_psync("? -1");
    copy(&mut link, &node, 20);
    assert_eq!(info(client, "master_link_error"), "");

    assert_eq!(ask(client, "REPLICAOF NO ONE"), Reply::ok());
    (0..1000).for_each(|number| assert_eq!(client.call(&page(number)), Reply::ok()));
    assert_ne!(info(client, "evicted_keys"), "0", "alone, the node evicts again");
}

/// Ends a node in its first copy and in a later one, and takes each way out.
fn end_while_copying(backend: &str) {
    let (folder, primary) = (Folder::new(backend), PlayedPrimary::listen());
    let cores = support::cpus().min(2).to_string();
    let flags = ["--cores", &cores, "--backend", backend, "--dir", &folder.at("node"), "--maxmemory", "64mb"];
    let restart = |mut node: Node, signal| {
        node.signal(signal);
        node.wait();
        let node = Node::begin(&flags);
        until("the node takes clients", || node.output().contains("ready: redis-cli").then_some(()));
        node
    };
    let node = Node::start(&flags);
    follow(&mut node.connect(), primary.port());
    let mut link = primary.until_psync("? -1");
    copy_a_part(&mut link, &node);
    assert!(ask(&mut node.connect(), "CLUSTER GRIDKV BACKUP part").is_error());
    let node = restart(node, libc::SIGKILL);
    assert_incomplete(&node);
    assert!(node.output().contains("incomplete copy"));
    // Nothing that a restart does makes it whole.
    let node = restart(node, libc::SIGTERM);
    assert_incomplete(&node);
    assert!(text(&ask(&mut node.connect(), "GET k0")).contains("REPLICAOF"), "the reply names the way out");
    assert_eq!(info(&mut node.connect(), "master_port"), primary.port().to_string());

    follow(&mut node.connect(), primary.port());
    let mut link = primary.until_psync("? -1");
    copy(&mut link, &node, 100);
    let node = restart(node, libc::SIGKILL);
    assert_eq!(ask(&mut node.connect(), "DBSIZE"), Reply::Integer(100));

    follow(&mut node.connect(), primary.port());
    copy(&mut primary.until_psync("? -1"), &node, 200);
    let mut link = primary.until_psync(&format!("first {}", POSITION + 1));
    copy_a_part(&mut link, &node);
    let node = restart(node, libc::SIGTERM);
    assert_incomplete(&node);
    assert!(text(&ask(&mut node.connect(), "REPLICAOF NO ONE")).contains("this node is empty now"));
    assert_eq!(ask(&mut node.connect(), "SET mine 1"), Reply::ok());
    let node = restart(node, libc::SIGKILL);
    assert_eq!(ask(&mut node.connect(), "DBSIZE"), Reply::Integer(1));
}

#[test]
fn a_node_with_files_knows_an_incomplete_copy_after_a_restart() {
    end_while_copying("file");
}

#[test]
fn a_tiered_node_knows_an_incomplete_copy_after_a_restart() {
    end_while_copying("tiered");
}

#[test]
fn no_scheduled_backup_holds_a_part_and_the_part_is_served_without_its_mark() {
    let (folder, primary) = (Folder::new("backups"), PlayedPrimary::listen());
    let flags = ["--cores", "1", "--backend", "file", "--dir", &folder.at("node")];
    let node = Node::start(&flags);
    follow(&mut node.connect(), primary.port());
    let mut link = primary.until_psync("? -1");
    copy_a_part(&mut link, &node);
    // Its reply waits for the log.
    node.connect().call(&["ECHO", "logged"]);
    drop(node);
    let node = Node::begin(&[&flags[..], &["--backup-interval", "1h"]].concat());
    until("the backup is refused", || node.output().contains("no backup was made: this node has an").then_some(()));
    drop(node);
    fs::remove_file(folder.at("node/data/incomplete")).expect("the mark is there");
    assert!(ask(&mut Node::start(&flags).connect(), "DBSIZE").integer() > 0);
}

#[test]
fn a_snapshot_that_breaks_off_is_never_continued() {
    let (node, primary, other) = (Node::with_cores(2), PlayedPrimary::listen(), PlayedPrimary::listen());
    let client = &mut node.connect();
    follow(client, primary.port());
    assert_eq!(info(client, "slave_repl_offset"), "-1", "a primary that has written nothing is at 0");
    copy(&mut primary.until_psync("? -1"), &node, 10);
    copy_a_part(&mut primary.until_psync(&format!("first {}", POSITION + 1)), &node);
    // Another server behind the same address may still know the old position.
    primary.until_psync("? -1").send(b"+CONTINUE\r\n");
    until_info(client, "master_link_error", "CONTINUE");
    assert_incomplete(&node);

    follow(client, other.port());
    let mut link = other.until_psync("? -1");
    assert_incomplete(&node);
    copy_a_part(&mut link, &node);
    assert!(text(&ask(client, "REPLICAOF NO ONE")).contains("not complete"));
    assert_eq!(ask(client, "DBSIZE"), Reply::Integer(0));
    assert_eq!(node.http_get("/readyz").expect("a page").0, 200);
}

#[test]
fn a_snapshot_that_cannot_be_read_is_ordered_three_times() {
    let (node, primary) = (Node::with_cores(1), PlayedPrimary::listen());
    let (client, began) = (&mut node.connect(), Instant::now());
    follow(client, primary.port());
    let _links = [(); 3].map(|()| {
        let mut link = primary.until_psync("? -1");
        link.snapshot(b"\x64\x01k\x01x", 0);
        link
    });
    assert!(began.elapsed() >= Duration::from_secs(2 + 4), "the pause doubles");
    until_info(client, "master_link_given_up", "1");
    assert!(info(client, "master_link_error").contains("type 100"));
    assert!(node.output().contains("has given up following"));
    assert_incomplete(&node);
    follow(client, primary.port());
    copy(&mut primary.until_psync("? -1"), &node, 3);
}

#[test]
fn each_attempt_logs_in_with_the_present_settings() {
    let (node, primary) = (Node::with_cores(1), PlayedPrimary::listen());
    let client = &mut node.connect();
    assert!(client.call(&["REPLICAOF", "host\r\nrole:master", "1"]).is_error());
    follow(client, primary.port());
    // Attempts that began before a change may still be waiting.
    let talk = |lines: &[(&str, &str)]| {
        let mut link = until("the node begins as expected", || {
            let mut link = primary.accept();
            (link.command() == lines[0].0).then_some(link)
        });
        for (at, (expected, answer)) in lines.iter().enumerate() {
            assert!(at == 0 || link.command() == *expected, "{expected}");
            link.send(format!("{answer}\r\n").as_bytes());
        }
        link
    };
    drop(primary.accept());
    until_info(client, "master_link_error", "tls-replication yes");
    talk(&[("PING", "-NOAUTH Authentication required.")]);
    until_info(client, "master_link_error", "set masterauth");
    assert_eq!(ask(client, "CONFIG SET masterauth sesame"), Reply::ok());
    talk(&[("AUTH sesame", "-ERR unknown command `AUTH`, with args beginning with: `sesame`, ")]);
    until_info(client, "master_link_error", "unknown command");
    assert!(!node.output().contains("sesame"));
    assert_eq!(ask(client, "CONFIG SET masteruser mover masterauth other"), Reply::ok());
    let mut link = talk(&[
        ("AUTH mover other", "+OK"),
        ("PING", "-NOPERM this user has no permissions to run the 'ping' command"),
        ("HELLO 2", "*4\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n$7\r\nmodules\r\n*1\r\n*3\r\n$0\r\n\r\n:1\r\n*0"),
        (&format!("REPLCONF listening-port {}", node.resp.port()), "+OK"),
        ("REPLCONF capa eof capa psync2", "+OK"),
        ("REPLCONF version 9.1.0", "-ERR Unrecognized REPLCONF option: version"),
        ("PSYNC ? -1", "\n"),
    ]);
    copy(&mut link, &node, 1);
}

/// Sends an order as a Sentinel does. Returns the reply to EXEC.
fn order_as_sentinel(node: &Node, name: &str, order: &str) -> Reply {
    let sentinel = &mut node.connect();
    sentinel.call(&["CLIENT", "SETNAME", name]);
    for line in ["MULTI", order, "CONFIG REWRITE", "CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub"] {
        assert!(!ask(sentinel, line).is_error(), "{line}");
    }
    ask(sentinel, "EXEC")
}

#[test]
fn a_sentinel_may_name_another_primary_and_nothing_else() {
    const NAME: &str = "sentinel-1a2b3c4d-cmd";
    let (node, primary, next) = (Node::with_cores(2), PlayedPrimary::listen(), PlayedPrimary::listen());
    follow(&mut node.connect(), primary.port());
    copy(&mut primary.until_psync("? -1"), &node, 1);
    assert!(text(&order_as_sentinel(&node, NAME, "SLAVEOF NO ONE")).contains("may not promote"));
    let order = format!("SLAVEOF 127.0.0.1 {}", next.port());
    assert_eq!(order_as_sentinel(&node, NAME, &order).elements()[0], Reply::ok());
    let mut link = next.until_psync("? -1");
    copy(&mut link, &node, 2);

    let client = &mut node.connect();
    assert_eq!([info(client, "slave_priority"), info(client, "replica_announced")], ["0", "0"]);
    assert_eq!([ask(client, "REPLICAOF NO ONE"), ask(client, "SET order paid")], [Reply::ok(), Reply::ok()]);
    for name in [NAME, ""] {
        assert!(text(&order_as_sentinel(&node, name, &order)).starts_with("EXECABORT"), "{name}");
    }
    let bare = &mut node.connect();
    bare.call(&["CLIENT", "SETNAME", NAME]);
    assert!(ask(bare, &order).is_error());
    assert_eq!(ask(client, "GET order"), Reply::bulk("paid"), "no client was closed either");
    assert!(node.output().contains("a command of a Sentinel was refused"));
    assert_eq!(ask(client, &order), Reply::ok(), "an operator is obeyed");
    copy(&mut next.until_psync("? -1"), &node, 3);
}

const AT_ONCE: [&str; 2] = ["--repl-diskless-sync-delay", "0"];

#[test]
#[ignore = "needs redis-server"]
fn a_real_sentinel_neither_promotes_the_node_nor_undoes_the_switch() {
    let (server, node) = (RedisServer::start(&AT_ONCE), Node::with_cores(1));
    let client = &mut node.connect();
    follow(client, server.address.port());
    until_info(client, "master_link_status", "up");
    let watcher = RedisServer::sentinel(&server);
    let sentinel = &mut watcher.connect();
    // Before Redis 7 this is refused, and the test takes half a minute.
    ask(sentinel, "SENTINEL DEBUG INFO-PERIOD 200 PUBLISH-PERIOD 100");
    until("the Sentinel has asked the node", || {
        text(&ask(client, "CLIENT LIST")).contains("name=sentinel-").then_some(())
    });
    until("the Sentinel knows the node's priority", || {
        let replicas = ask(sentinel, "SENTINEL SLAVES old");
        // Since Redis 6.2 it lists only replicas that want that.
        let fields = replicas.elements().first().map(Reply::elements);
        let is_last = |pair: &[Reply]| pair == [Reply::bulk("slave-priority"), Reply::bulk("0")];
        fields.is_none_or(|fields| fields.chunks(2).any(is_last)).then_some(())
    });
    assert!(text(&ask(sentinel, "SENTINEL FAILOVER old")).starts_with("NOGOODSLAVE"));
    assert_eq!([ask(client, "REPLICAOF NO ONE"), ask(client, "SET order paid")], [Reply::ok(), Reply::ok()]);
    until("the Sentinel gives its order", || node.output().contains("command of a Sentinel was refused").then_some(()));
    assert_eq!((info(client, "role"), ask(client, "GET order")), ("master".to_owned(), Reply::bulk("paid")));
}

#[test]
#[ignore = "needs redis-server, openssl"]
fn a_primary_with_tls_is_followed_and_each_mistake_is_named() {
    let folder = Folder::new("tls");
    folder.run(
        "new='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
         for name in ca stranger; do openssl req -x509 $new -keyout $name.key -out $name.crt -subj /CN=$name; done
         sign() {
             openssl req $new -keyout $1.key -out $1.csr -subj /CN=$1; echo $2 > $1.ext
             openssl x509 -req -in $1.csr -CA ca.crt -CAkey ca.key -CAcreateserial -extfile $1.ext -out $1.crt
         }
         sign named subjectAltName=DNS:redis.example; sign nameless keyUsage=digitalSignature",
    );
    let port = free_address().port();
    let files = ["--tls-cert-file", &folder.at("named.crt"), "--tls-key-file", &folder.at("named.key")];
    let tls = ["--tls-port", &port.to_string(), "--tls-ca-cert-file", &folder.at("ca.crt")];
    let (server, node) = (RedisServer::start(&[&files[..], &tls, &AT_ONCE].concat()), Node::with_cores(1));
    let (redis, client) = (&mut server.connect(), &mut node.connect());
    let long = "x".repeat(300_000);
    redis.call(&["SET", "long", &long]);
    let set = |client: &mut Client, pairs: &[(&str, &str)]| {
        for (name, value) in pairs {
            let value = if name.ends_with("-file") { folder.at(value) } else { (*value).to_owned() };
            assert_eq!(client.call(&["CONFIG", "SET", name, &value]), Reply::ok(), "{name}");
        }
    };
    follow(client, port);
    for (change, hint) in [
        (&[][..], "tls-replication yes"),
        (&[("tls-replication", "yes")], "set tls-ca-cert-file"),
        (&[("tls-ca-cert-file", "missing.crt")], "missing.crt: it cannot be read"),
        (&[("tls-ca-cert-file", "stranger.crt")], "is not trusted"),
        (&[("tls-ca-cert-file", "ca.crt")], "set tls-replication-name"),
        (&[("tls-replication-name", "redis.example")], "set tls-client-cert-file"),
    ] {
        set(client, change);
        until_info(client, "master_link_error", hint);
    }
    set(client, &[("tls-client-cert-file", "nameless.crt"), ("tls-client-key-file", "nameless.key")]);
    until_info(client, "master_link_status", "up");
    redis.call(&["APPEND", "long", &long]);
    assert_eq!(ask(redis, "WAIT 1 60000"), Reply::Integer(1));
    assert_eq!(ask(client, "STRLEN long"), Reply::Integer(600_000));

    // Redis follows servers whose certificates have no names, or are their own authority.
    for (own, authority, is_trusted) in
        [("nameless", "stranger", false), ("nameless", "ca", true), ("stranger", "ca", false), ("ca", "ca", true)]
    {
        let [cert, key] = ["crt", "key"].map(|kind| folder.at(&format!("{own}.{kind}")));
        let port = free_address().port();
        let flags = ["--tls-port", &port.to_string(), "--tls-cert-file", &cert, "--tls-key-file", &key];
        let _server = RedisServer::start(&[&flags[..], &["--tls-auth-clients", "no"], &AT_ONCE].concat());
        set(client, &[("tls-ca-cert-file", &format!("{authority}.crt"))]);
        follow(client, port);
        match is_trusted {
            true => until_info(client, "master_link_status", "up"),
            false => until_info(client, "master_link_error", "is not trusted"),
        }
    }
}

/// The scripts in a section of the manual.
fn scripts(heading: &str) -> Vec<String> {
    let page = fs::read_to_string(root().join("docs/MOVING.md")).expect("the manual");
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).expect("the section");
    section.split("```").filter_map(|block| block.strip_prefix("sh\n")).map(|block| block.trim().to_owned()).collect()
}

#[test]
#[ignore = "needs redis-server, redis-cli"]
fn the_recipe_of_the_manual_loses_no_write_beside_another_replica() {
    let folder = Folder::new("recipe");
    let server =
        RedisServer::start(&[&["--requirepass", "PASSWORD", "--min-replicas-max-lag", "0"], &AT_ONCE[..]].concat());
    let (old, new) = (server.address.port().to_string(), free_address());
    let replica = RedisServer::start(&["--replicaof", "127.0.0.1", &old, "--masterauth", "PASSWORD"]);
    until_info(&mut replica.connect(), "master_link_status", "up");
    let here = |script: &String| {
        script
            // Like the address in the manual, this one needs a password.
            .replace("10.0.0.5:7379", &format!("0.0.0.0:{} --http none", new.port()))
            .replace("-h 10.0.0.5 -p 7379", &format!("-p {}", new.port()))
            .replace("-h OLD", &format!("-p {old}"))
            .replace("OLD 6379", &format!("127.0.0.1 {old}"))
            .replace("gridkv-node", &format!("exec '{}'", node_binary().display()))
    };
    let scripts: Vec<String> = scripts("Follow and switch").iter().map(here).collect();
    let [password, start, begin, switch, back] = &scripts[..] else { panic!("five scripts: {scripts:?}") };
    let run = |script: &str| folder.run(&format!("{password}\n{script}"));
    run("");
    let mut start = folder.shell(start);
    start.env_clear();
    let node = Node::spawn(start);
    until("the node takes clients", || node.output().contains("ready: redis-cli").then_some(()));
    let log_in = |address| {
        let mut client = Client::connect(address);
        assert_eq!(ask(&mut client, "AUTH PASSWORD"), Reply::ok());
        client
    };
    let (mut writer, client) = (log_in(server.address), &mut log_in(new));
    ask(&mut writer, "SET orders 0");
    let writing = std::thread::spawn(move || {
        let counts = std::iter::repeat_with(|| ask(&mut writer, "INCR orders")).take_while(|reply| !reply.is_error());
        counts.last().map_or(0, |count| count.integer())
    });
    assert_eq!(run(begin), "OK\nOK\n");
    until_info(client, "master_link_status", "up");
    assert_eq!(run(switch), "OK\nOK\nslave_left_out:0\r\nOK\n");
    let redis = &mut log_in(server.address);
    assert!(text(&ask(redis, "SET late 1")).starts_with("NOREPLICAS"));
    let acknowledged = writing.join().expect("the writer ends with a refusal");
    assert_eq!(ask(client, "INCR orders"), Reply::Integer(acknowledged + 1));
    assert_eq!(run(back), "OK\n");
    assert_eq!(ask(redis, "SET late 1"), Reply::ok());
}

#[test]
fn no_node_joins_a_follower_before_the_switch() {
    let (primary, seed) = (PlayedPrimary::listen(), support::free_peer_address().to_string());
    let node = Node::start(&["--cores", "1", "--shards", "32", "--peer-listen", &seed]);
    follow(&mut node.connect(), primary.port());
    let mut link = primary.until_psync("? -1");
    copy(&mut link, &node, 3);
    let joiner = ["--cores", "1", "--shards", "32", "--peer-listen", "127.0.0.1:0", "--seed", &seed];
    let mut early = Node::begin(&joiner);
    assert!(!early.wait().success());
    until("the joiner says what to do", || early.output().contains("REPLICAOF NO ONE").then_some(()));

    assert_eq!(ask(&mut node.connect(), "REPLICAOF NO ONE"), Reply::ok());
    assert_eq!(ask(&mut Node::start(&joiner).connect(), "EXISTS k0"), Reply::Integer(1));
}

#[test]
fn the_switch_says_if_the_link_was_down_and_keeps_the_copy() {
    let (primary, node) = (PlayedPrimary::listen(), Node::with_cores(1));
    let client = &mut node.connect();
    follow(client, primary.port());
    copy(&mut primary.until_psync("? -1"), &node, 3);
    until_info(client, "master_link_status", "down");
    let reply = ask(client, "REPLICAOF NO ONE");
    assert!(!reply.is_error() && text(&reply).starts_with("OK The link to the primary was not up"), "{reply:?}");
    assert_eq!([ask(client, "DBSIZE"), ask(client, "REPLICAOF NO ONE")], [Reply::Integer(3), Reply::ok()]);
}

#[test]
fn a_node_gives_up_following_a_gridkv_node_at_once_and_keeps_its_keys() {
    let (other, node) = (Node::with_cores(1), Node::with_cores(1));
    let client = &mut node.connect();
    assert_eq!(ask(client, "SET mine x"), Reply::ok());
    follow(client, other.resp.port());
    let why = until("an attempt fails", || Some(info(client, "master_link_error")).filter(|why| !why.is_empty()));
    assert!(why.contains("a GridKV node, which cannot be followed"), "{why}");
    until_info(client, "master_link_given_up", "1");
    assert_eq!(ask(client, "GET mine"), Reply::bulk("x"));
}
