//! Tests a node with Redis clients that we did not write.
//!
//! Every test starts one node or a cluster of three, and passes its port to a program: pytest with redis-py,
//! Node.js with node-redis and ioredis, Go with go-redis, redis-cli, redis-benchmark, and cache libraries. These
//! programs are not part of a Rust toolchain, so a plain `cargo test` ignores these tests; `scripts/test` installs
//! the programs and runs them.
//!
//! `redis_crate.rs` tests the `redis` crate, which needs no installation. Redis's own test suite is a step of
//! `scripts/test-long` (`tests/redis-suite/run.py`).

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply};
use crate::support::{self, Cluster, Node, Scratch, node_command, root};

/// Runs a program to its end; a failure shows its whole output.
fn run(command: &mut Command) -> String {
    let output =
        command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}; scripts/test installs it"));
    checked(command, output)
}

fn checked(command: &Command, output: Output) -> String {
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?} ended with {}:\n{text}", output.status);
    text
}

/// Runs redis-py tests against the node and prints the summary.
fn python(node: &Node, which: &[&str]) {
    let text = run(Command::new(root().join(".venv/bin/python"))
        .args(["-m", "pytest"])
        .args(which)
        .current_dir(root().join("tests/clients/python"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("GRIDKV_PORT", node.resp.port().to_string()));
    let summary = text.lines().last().unwrap_or_default();
    println!("{}: {summary}", which.join(" "));
    assert!(!summary.contains("skipped"), "every test is meant for GridKV: {summary}");
}

fn redis_py(node: &Node) {
    let others = ["test_cluster.py", "test_caches.py", "test_core_ports.py", "test_tls.py"];
    python(node, &others.map(|file| ["--ignore", file]).concat());
}

#[test]
#[ignore = "needs Python clients"]
fn caches_of_django_and_flask() {
    python(&Node::with_cores(2), &["test_caches.py"]);
}

#[test]
#[ignore = "needs Python clients"]
fn redis_py_finds_each_key_at_one_core() {
    python(&Node::with_core_ports(), &["test_core_ports.py"]);
}

#[test]
#[ignore = "needs Python clients"]
fn redis_py_on_one_core() {
    redis_py(&Node::with_cores(1));
}

#[test]
#[ignore = "needs Python clients"]
fn redis_py_on_two_cores() {
    redis_py(&Node::with_cores(2));
}

#[test]
#[ignore = "needs Node.js clients"]
fn node_redis_and_ioredis_and_caches() {
    let node = Node::with_cores(2);
    // Run one test after the other, because each needs an empty node.
    let text = run(Command::new("node")
        .args(["--test", "--test-concurrency=1", "clients.test.js", "caches.test.js"])
        .current_dir(root().join("tests/clients/node"))
        .env("GRIDKV_PORT", node.resp.port().to_string()));
    println!("Node.js clients: {}", node_counts(&text));
}

/// How many tests passed and failed.
fn node_counts(text: &str) -> String {
    let counts: Vec<&str> = text.lines().filter(|line| line.contains("pass ") || line.contains("fail ")).collect();
    counts.join(", ")
}

/// The clients of Redis Cluster: each asks one node for the slots and then uses all three.
#[test]
#[ignore = "needs Python clients"]
fn redis_py_in_a_cluster() {
    let mut cluster = Cluster::of_three_with(&["--server-mode=auto"]);
    let text = run(Command::new(root().join(".venv/bin/python"))
        .args(["-m", "pytest", "test_cluster.py"])
        .current_dir(root().join("tests/clients/python"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("GRIDKV_PORT", cluster.nodes[0].resp.port().to_string())
        .env("GRIDKV_PORTS", cluster.ports()));
    let summary = text.lines().last().unwrap_or_default();
    println!("redis-py in a cluster: {summary}");
    assert!(summary.contains("passed") && !summary.contains("skipped"), "{text}");
    cluster.nodes.iter_mut().for_each(Node::assert_well);
}

/// node-redis and ioredis as clients of Redis Cluster.
fn node_cluster_clients(ports: &str) {
    let text = run(Command::new("node")
        .args(["--test", "cluster.test.js"])
        .current_dir(root().join("tests/clients/node"))
        .env("GRIDKV_PORTS", ports));
    println!("Node.js clients in a cluster: {}", node_counts(&text));
}

#[test]
#[ignore = "needs Node.js clients"]
fn node_redis_and_ioredis_in_a_cluster() {
    let mut cluster = Cluster::of_three_with(&["--server-mode=auto"]);
    node_cluster_clients(&cluster.ports());
    cluster.nodes.iter_mut().for_each(Node::assert_well);
}

#[test]
#[ignore = "needs Node.js clients, go-redis"]
fn node_redis_ioredis_and_go_redis_take_cores_for_nodes() {
    let mut node = Node::with_core_ports();
    node_cluster_clients(&node.core_ports());
    go_redis("TestCluster", "GRIDKV_PORTS", &node.core_ports());
    node.assert_well();
}

/// Runs one of the go-redis tests. No test may be skipped, and no cached result is used.
fn go_redis(test: &str, variable: &str, value: &str) {
    let text = run(Command::new("go")
        .args(["test", "-count=1", "-v", "-run", test])
        .current_dir(root().join("tests/clients/go"))
        .env(variable, value));
    println!("go-redis: {} passed", text.matches("--- PASS").count());
    assert!(text.contains(&format!("--- PASS: {test}")) && !text.contains("SKIP"), "{text}");
}

#[test]
#[ignore = "needs go-redis"]
fn go_redis_on_two_cores() {
    let node = Node::with_cores(2);
    go_redis("TestOneNode", "GRIDKV_PORT", &node.resp.port().to_string());
}

#[test]
#[ignore = "needs go-redis"]
fn go_redis_in_a_cluster() {
    let mut cluster = Cluster::of_three_with(&["--server-mode=auto"]);
    go_redis("TestCluster", "GRIDKV_PORTS", &cluster.ports());
    cluster.nodes.iter_mut().for_each(Node::assert_well);
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_in_a_cluster() {
    let cluster = Cluster::of_three_with(&["--server-mode=auto"]);
    // With `-c` redis-cli would follow redirections; there must be none.
    for (n, node) in cluster.nodes.iter().enumerate() {
        assert_eq!(run(redis_cli(node).args(["-c", "set", &format!("cli:{n}"), "v"])), "OK\n");
    }
    for node in &cluster.nodes {
        assert_eq!(run(redis_cli(node).args(["mget", "cli:0", "cli:1", "cli:2"])), "v\nv\nv\n");
        assert!(run(redis_cli(node).args(["cluster", "info"])).contains("cluster_size:3"));
    }
}

fn redis_cli(node: &Node) -> Command {
    let mut command = Command::new("redis-cli");
    command.args(["-p", &node.resp.port().to_string()]);
    command
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_in_both_protocols() {
    let node = Node::with_cores(2);
    for protocol in ["-2", "-3"] {
        assert_eq!(run(redis_cli(&node).args([protocol, "set", "greeting", "hello there"])), "OK\n");
        assert_eq!(run(redis_cli(&node).args([protocol, "get", "greeting"])), "hello there\n");
        assert_eq!(run(redis_cli(&node).args([protocol, "incr", &format!("n{protocol}")])), "1\n");
        assert!(run(redis_cli(&node).args([protocol, "info", "server"])).contains("redis_version:"));
        assert!(run(redis_cli(&node).args([protocol, "command", "docs", "get"])).contains("summary"));
        assert!(run(redis_cli(&node).args([protocol, "nosuch"])).starts_with("ERR unknown command 'nosuch'"));
    }
}

/// Users have the same rights here and there: for each command that both have, under random rules.
#[test]
#[ignore = "needs redis-server"]
fn rights_are_those_of_redis() {
    let (node, redis) = (Node::with_cores(1), RedisServer::start(&[]));
    let (mut ours, mut theirs) = (node.connect(), redis.connect());
    let names = |client: &mut Client| -> BTreeMap<String, i64> {
        let text = |reply: &Reply| String::from_utf8_lossy(reply.bytes()).into_owned();
        let list: Vec<String> = client.call(&["COMMAND", "LIST"]).elements().iter().map(text).collect();
        let infos = client.call(&[&["COMMAND".to_owned(), "INFO".to_owned()], &list[..]].concat());
        let arities = infos.elements().iter().map(|info| info.elements()[1].integer());
        list.into_iter().zip(arities).collect()
    };
    let (here, there) = (names(&mut ours), names(&mut theirs));
    let commands: Vec<(&String, i64)> = here
        .iter()
        // PFDEBUG may rewrite its key, so here it needs the right to write.
        .filter(|(name, arity)| there.get(*name) == Some(arity) && *name != "pfdebug")
        // It is in `@blocking`, as in Valkey 9.
        .filter(|(name, _)| *name != "wait")
        // Redis 7.0 checks no key of a PFMERGE without a source.
        .map(|(name, arity)| (name, if name == "pfmerge" { 3 } else { *arity }))
        .collect();
    assert!(commands.len() > 100, "{}", commands.len());
    // This Redis has no modules, so it lacks their categories.
    let categories = theirs.call(&["ACL", "CAT"]);
    let categories: Vec<&[u8]> = categories.elements().iter().map(Reply::bytes).collect();
    let mut state = 7u64;
    let mut below = |n: usize| {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 33) as usize % n
    };
    let mut compared = 0;
    for _ in 0..60 {
        let mut rule = || match below(8) {
            0 => ["~a", "~b*", "%R~a", "%W~a", "%R~b", "%W~b", "%RW~c", "resetkeys"][below(8)].to_owned(),
            1 => ["+@all", "-@all", "(+@read ~b)", "(+set ~a %R~b)"][below(4)].to_owned(),
            2..5 => {
                format!("{}@{}", ["+", "-"][below(2)], String::from_utf8_lossy(categories[below(categories.len())]))
            }
            _ => format!("{}{}", ["+", "-"][below(2)], commands[below(commands.len())].0),
        };
        let rules: Vec<String> = (0..8).map(|_| rule()).collect();
        let change = [&["ACL", "SETUSER", "u", "reset"].map(str::to_owned)[..], &rules].concat();
        assert_eq!((ours.call(&change), theirs.call(&change)), (Reply::ok(), Reply::ok()), "{rules:?}");
        let lines: Vec<Vec<Vec<u8>>> = commands
            .iter()
            .map(|(name, arity)| {
                let mut line: Vec<String> = name.split('|').map(str::to_owned).collect();
                (line.len() as i64..arity.abs()).for_each(|_| line.push(["a", "b", "bb", "c"][below(4)].to_owned()));
                let words = ["ACL", "DRYRUN", "u"].map(str::to_owned).into_iter().chain(line);
                words.map(String::into_bytes).collect()
            })
            .collect();
        for ((line, ours), theirs) in lines.iter().zip(ours.pipeline(&lines)).zip(theirs.pipeline(&lines)) {
            let shown: Vec<_> = line[3..].iter().map(|word| String::from_utf8_lossy(word)).collect();
            // Redis 7.0 does not name the user.
            let text = String::from_utf8_lossy(theirs.bytes()).replace("This user has", "User u has");
            assert_eq!(String::from_utf8_lossy(ours.bytes()), text, "{shown:?} with {rules:?}");
            compared += 1;
        }
    }
    println!("{compared} decisions about {} commands are those of redis-server", commands.len());
}

/// Each of them checks the name in the node's certificate, and logs in with a certificate of its own.
#[test]
#[ignore = "needs Python clients, Node.js clients, go-redis, redis-cli"]
fn clients_over_tls_with_verified_names() {
    let scratch = Scratch::new("clients-tls");
    let folder = scratch.join("node");
    std::fs::create_dir_all(&folder).expect("a folder in target/tmp");
    let made = |name: &str, words: &[&str]| {
        let output = node_command(words).current_dir(&folder).output().expect("gridkv-node runs");
        std::fs::write(folder.join(name), output.stdout).expect("a file");
    };
    made("secret", &["secret"]);
    made("ca.crt", &["secret", "ca", "secret"]);
    made("log", &["secret", "client", "shop", "secret"]);
    let secret = folder.join("secret");
    let secret = secret.to_str().expect("a path that can be printed");
    let node = Node::start(&["--cores", "1", "--secret-file", secret, "--tls-clients", "optional"]);
    let rules = ["ACL", "SETUSER", "shop", "on", "~*", "+@all"];
    assert_eq!(node.connect().call(&rules), Reply::ok());
    let port = node.resp.port().to_string();
    let client = |command: &mut Command| {
        let text = run(command.env("GRIDKV_PORT", &port).env("GRIDKV_TLS", &folder));
        assert!(!text.to_lowercase().contains("skip ") && !text.contains("--- SKIP"), "{text}");
        text
    };
    let python = root().join(".venv/bin/python");
    let text = client(
        Command::new(python).args(["-m", "pytest", "test_tls.py"]).current_dir(root().join("tests/clients/python")),
    );
    println!("redis-py over TLS: {}", text.lines().last().unwrap_or_default());
    let text =
        client(Command::new("node").args(["--test", "tls.test.js"]).current_dir(root().join("tests/clients/node")));
    println!("Node.js clients over TLS: {}", node_counts(&text));
    let go = ["test", "-count=1", "-v", "-run", "TestTLS"];
    assert!(
        client(Command::new("go").args(go).current_dir(root().join("tests/clients/go"))).contains("--- PASS: TestTLS")
    );
    let own = ["--tls", "--cacert", "ca.crt", "--cert", "shop.crt", "--key", "shop.key"];
    let whoami = ["-h", "localhost", "-p", &port, "acl", "whoami"];
    assert_eq!(run(Command::new("redis-cli").args(own).args(whoami).current_dir(&folder)), "shop\n");
}

/// Both return the same replies to random bit commands, and each can restore what the other one dumps.
#[test]
#[ignore = "needs redis-server"]
fn bits_and_dumps_are_those_of_redis() {
    let (node, redis) = (Node::with_cores(2), RedisServer::start(&[]));
    let (mut ours, mut theirs) = (node.connect(), Client::connect(redis.address));
    let mut state = 7u64;
    let mut below = |n: u64| {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 33) % n
    };
    for round in 0..4000 {
        let mut key = || format!("{{t}}{}", below(6));
        let mut words: Vec<Vec<u8>> = Vec::new();
        if round % 4 == 0 {
            let [target, first, second] = [key(), key(), key()];
            let name = ["AND", "OR", "XOR", "NOT"][below(4) as usize];
            words.extend(["BITOP", name, &target, &first].map(Into::into));
            words.extend((name != "NOT").then(|| second.into()));
        } else {
            words.extend(["BITFIELD".into(), key().into()]);
            for _ in 0..=below(4) {
                let bits = 1 + below(63);
                let kind = format!("{}{bits}", ["i", "u"][below(2) as usize]);
                let place = if below(3) == 0 { format!("#{}", below(5)) } else { below(200).to_string() };
                let number = (below(1 << 31) as i64 - (1 << 30)) << below(33) >> below(40);
                match below(4) {
                    0 => words.extend(["GET".into(), kind.into(), place.into()]),
                    what => {
                        let overflow = ["WRAP", "SAT", "FAIL"][below(3) as usize];
                        let name = if what == 1 { "SET" } else { "INCRBY" };
                        words.extend(["OVERFLOW", overflow, name, &kind, &place, &number.to_string()].map(Into::into));
                    }
                }
            }
        }
        let shown = words.iter().map(|word| word.escape_ascii().to_string()).collect::<Vec<_>>().join(" ");
        assert_eq!(ours.call(&words), theirs.call(&words), "{shown}");
    }
    for len in (0..200).chain([16_383, 16_384, 100_000]) {
        // Some values can be compressed, some are numbers.
        let value = match len % 3 {
            0 => vec![b'a' + below(3) as u8; len],
            1 => (0..len).map(|_| below(if len % 2 == 0 { 4 } else { 256 }) as u8).collect(),
            _ => ((below(1 << 31) as i64 - (1 << 30)) >> below(31)).to_string().into_bytes(),
        };
        for swapped in [false, true] {
            let (from, to) = if swapped { (&mut theirs, &mut ours) } else { (&mut ours, &mut theirs) };
            from.call(&[&b"SET"[..], b"k", &value]);
            let Reply::Bulk(dump) = from.call(&["DUMP", "k"]) else { panic!("there is a value") };
            assert_eq!(to.call(&[&b"RESTORE"[..], b"k", b"0", &dump, b"REPLACE"]), Reply::ok());
            assert_eq!(to.call(&["GET", "k"]), Reply::bulk(&value));
        }
    }
}

/// A Redis command that is missing here gets an error that says why, or what to use instead.
#[test]
#[ignore = "needs redis-server"]
fn every_command_of_redis_is_here_or_explained() {
    let node = Node::with_cores(1);
    let redis = RedisServer::start(&[]);
    let list = run(Command::new("redis-cli").args(["-p", &redis.address.port().to_string(), "command", "list"]));
    let ours = run(redis_cli(&node).args(["command", "list"]));
    let ours: Vec<&str> = ours.lines().collect();
    let (mut client, mut absent) = (node.connect(), 0);
    for name in list.lines().filter(|name| !ours.contains(name)) {
        let words: Vec<&str> = name.split('|').collect();
        let Reply::Error(text) = client.call(&words) else { panic!("{name} is listed by Redis alone, and works") };
        assert!(text.contains(" is not supported: "), "{name}: {text}");
        absent += 1;
    }
    println!("{} commands of Redis: {absent} absent, each with its reason", list.lines().count());
    assert!(absent > 20, "{absent}");
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_walks_and_loads_in_bulk() {
    let node = Node::with_cores(2);

    // `--pipe` sends commands without reading replies, then asks with ECHO whether all arrived.
    let mut load = redis_cli(&node);
    load.arg("--pipe").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = load.spawn().expect("redis-cli runs; scripts/test installs it");
    let mut input = child.stdin.take().expect("a pipe");
    for n in 0..20_000 {
        input
            .write_all(&support::resp::encode(&["SET".into(), format!("key:{n}"), format!("{n:x>200}")]))
            .expect("it reads");
    }
    drop(input);
    let text = checked(&load, child.wait_with_output().expect("redis-cli ends"));
    assert!(text.contains("errors: 0, replies: 20000"), "{text}");

    let names = run(redis_cli(&node).args(["--scan", "--pattern", "key:*"]));
    assert_eq!(names.lines().count(), 20_000);
    let text = run(redis_cli(&node).arg("--bigkeys"));
    assert!(text.contains("20000 strings with"), "{text}");
    let text = run(redis_cli(&node).arg("--memkeys"));
    assert!(text.contains("20000"), "{text}");
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_names_the_hot_keys_of_a_node_with_default_settings() {
    let node = Node::with_cores(2);
    let command = |line: String| line.split(' ').map(Vec::from).collect::<Vec<_>>();
    let mut client = node.connect();
    client.pipeline(&(0..1000).map(|n| command(format!("SET key:{n} v"))).collect::<Vec<_>>());
    let skewed = |n: usize| command(format!("GET key:{}", [7, 7, 7, 42, n / 5][n % 5]));
    client.pipeline(&(0..5000).map(skewed).collect::<Vec<_>>());
    let text = run(redis_cli(&node).arg("--hotkeys"));
    let found = text.lines().filter_map(|line| Some(line.split_once("keyname: ")?.1.trim_matches('"')));
    assert_eq!(found.collect::<Vec<_>>(), ["key:7", "key:42"], "{text}");
}

#[test]
#[ignore = "needs redis-benchmark"]
fn redis_benchmark() {
    let node = Node::with_cores(2);
    let port = node.resp.port().to_string();
    for options in [
        &["-c", "20"][..],
        &["-c", "50", "-P", "16"],
        &["-c", "20", "-P", "64", "-r", "10000", "-d", "300"],
        &["--threads", "2", "-3"],
    ] {
        let mut command = Command::new("redis-benchmark");
        command.args(["-p", &port, "-n", "20000", "--csv", "-t", "ping,set,get,incr,mset"]).args(options);
        let text = run(&mut command);
        for test in ["\"SET\"", "\"GET\"", "\"INCR\"", "\"MSET (10 keys)\"", "\"PING_MBULK\""] {
            assert!(text.contains(test), "no line for {test} in\n{text}");
        }
        assert!(!text.contains("ERR"), "{text}");
    }
}

/// One core and one client that waits for each reply. The core sleeps between any two requests, more often than a
/// task of its executor may have wakers.
#[test]
#[ignore = "needs redis-benchmark"]
fn redis_benchmark_one_request_at_a_time() {
    let mut node = Node::with_cores(1);
    let mut command = Command::new("redis-benchmark");
    command.args(["-p", &node.resp.port().to_string(), "-n", "40000", "--csv", "-t", "get", "-c", "1"]);
    let text = run(&mut command);
    assert!(text.contains("\"GET\""), "{text}");
    node.assert_well();
}
