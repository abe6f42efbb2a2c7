//! The memory limit holds for the node's whole process: memory that counts can be returned, and nothing else
//! grows. With an eviction policy, a full node accepts writes for ever.

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{self, Cluster, Node, Scratch};

const MIB: u64 = 1 << 20;
const LIMIT: u64 = 24 * MIB;
/// Commands sent at once.
const BATCH: usize = 500;

fn full_of_values() -> Node {
    Node::start(&["--cores", "1", "--maxmemory", "24mb"])
}

/// Sends commands together. Returns how many were refused.
fn send(client: &mut Client, commands: impl Iterator<Item = Vec<u8>>) -> usize {
    let commands: Vec<Vec<u8>> = commands.collect();
    client.send_raw(&commands.concat());
    commands.iter().filter(|_| client.receive().is_error()).count()
}

/// As [`send`], with small buffers in the node: large ones lower the part of `maxmemory` that is left for data.
fn send_in_parts(client: &mut Client, commands: impl Iterator<Item = Vec<u8>>) -> usize {
    commands.collect::<Vec<_>>().chunks(500).map(|part| send(client, part.iter().cloned())).sum()
}

/// This once ended with "OOM" for ever: each overwriting went into a log that nobody read or emptied, and whose
/// memory counted.
#[test]
fn a_few_small_keys_can_be_overwritten_for_ever() {
    let node = Node::start(&["--cores", "1", "--maxmemory", "2mb"]);
    let mut client = node.connect();
    for round in 0..300 {
        let set = |n: usize| encode(&["SET", &format!("key:{}", (round * 7 + n) % 2000), &(round % 10).to_string()]);
        assert_eq!(send(&mut client, (0..2000).map(set)), 0, "round {round}");
    }
    client.call(&["FLUSHALL"]);
    support::until("the memory of what was there is given back", || {
        let info = client.call(&["INFO", "memory"]);
        let info = String::from_utf8_lossy(info.bytes()).into_owned();
        let used: u64 = info.lines().find_map(|line| line.strip_prefix("used_memory:"))?.parse().ok()?;
        (used < 100_000).then_some(())
    });
}

/// What the process holds when its start is over. Directly after the first connection it still grows.
fn at_rest(node: &Node) -> u64 {
    let (mut last, mut equal) = (0, 0);
    support::until("its memory stays as it is", || {
        let now = node.resident_bytes();
        equal = if std::mem::replace(&mut last, now) == now { equal + 1 } else { 0 };
        (equal == 50).then_some(now)
    })
}

/// This once took a multiple of the limit, one for each size: the remaining values of each size kept the pages of
/// the deleted ones.
#[test]
fn values_of_ever_other_sizes_stay_within_the_limit() {
    let node = full_of_values();
    let mut client = node.connect();
    let before = at_rest(&node);
    let mut most = 0;
    for (round, size) in [200, 1000, 300, 5000, 700, 20_000, 450, 1500, 100_000].into_iter().enumerate() {
        let value = vec![b'v'; size];
        let key = |n: usize| format!("{round}:{n}");
        let batch = BATCH.min(4 * MIB as usize / size);
        let mut written = 0;
        loop {
            let refused =
                send(&mut client, (written..written + batch).map(|n| encode(&[b"SET", key(n).as_bytes(), &value])));
            written += batch;
            if refused > 0 {
                break;
            }
        }
        assert!(written > batch, "there is room for values of {size} bytes");
        most = most.max(node.resident_bytes());
        for first in (0..written).step_by(BATCH) {
            let deleted = (first..written.min(first + BATCH)).filter(|n| n % 10 > 0);
            assert_eq!(send(&mut client, deleted.map(|n| encode(&["DEL", &key(n)]))), 0);
        }
    }
    let grown = most.saturating_sub(before);
    assert!(grown < LIMIT * 115 / 100 + 12 * MIB, "{} MiB for {} MiB", grown / MIB, LIMIT / MIB);
    client.call(&["FLUSHALL"]);
    support::until("memory goes back to the system", || (node.resident_bytes() < before + 12 * MIB).then_some(()));
}

fn number(client: &mut Client, name: &str) -> u64 {
    let info = client.call(&["INFO", "everything"]);
    let info = String::from_utf8_lossy(info.bytes()).into_owned();
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}")).parse().expect("a number")
}

fn config(client: &mut Client, name: &str, value: &str) {
    assert_eq!(client.call(&["CONFIG", "SET", name, value]), Reply::ok(), "{name} {value}");
    assert_eq!(client.call(&["CONFIG", "GET", name]).elements()[1], Reply::bulk(value));
}

/// Number of these keys that exist.
fn found(client: &mut Client, keys: impl Iterator<Item = String>) -> i64 {
    let keys: Vec<String> = std::iter::once("EXISTS".to_owned()).chain(keys).collect();
    client.call(&keys).integer()
}

fn set(key: &str, len: usize) -> Vec<u8> {
    encode(&[b"SET", key.as_bytes(), &vec![b'v'; len]])
}

/// An open transaction holds much memory besides data, so writes are refused at half of the limit.
#[test]
fn info_shows_the_overhead_for_which_writes_are_refused_early() {
    let node = full_of_values();
    let (mut holder, mut client) = (node.connect(), node.connect());
    assert_eq!(holder.call(&["MULTI"]), Reply::ok());
    assert_eq!(send(&mut holder, (0..70).map(|_| set("queued", MIB as usize))), 0);
    support::until("the overhead shows", || (number(&mut client, "maxmemory_overhead") == LIMIT / 2).then_some(()));
    assert!(send(&mut client, (0..300).map(|n| set(&n.to_string(), 50_000))) > 0);
    assert!(number(&mut client, "used_memory").abs_diff(LIMIT / 2) < MIB);
}

#[test]
fn a_full_cache_takes_writes_for_ever_and_keeps_what_is_read() {
    let node = Node::start(&["--cores", "1", "--backend", "cache", "--maxmemory", "24mb"]);
    let mut client = node.connect();
    let before = at_rest(&node);
    let hot = |n: usize| format!("hot:{}", n % 1000);
    assert_eq!(send(&mut client, (0..1000).map(|n| set(&hot(n), 200))), 0);
    let mut most = 0;
    // Sizes change as in `values_of_ever_other_sizes_stay_within_the_limit`, in steps that fit into the headroom.
    for (round, size) in [200, 1000, 300, 2000, 60, 700, 450].into_iter().enumerate() {
        let each = 60 * MIB as usize / (size + 60);
        for first in (0..each).step_by(BATCH) {
            let key = |n: usize| format!("{round}:{n}");
            assert_eq!(send(&mut client, (first..first + BATCH).map(|n| set(&key(n), size))), 0, "{size} bytes");
            assert_eq!(send(&mut client, (first..first + BATCH).map(|n| encode(&["GET", &hot(n)]))), 0);
        }
        most = most.max(node.resident_bytes());
        assert!(number(&mut client, "used_memory") < LIMIT + LIMIT / 16);
        let kept = found(&mut client, (0..1000).map(hot));
        assert!(kept > 980, "{kept} of 1000 keys that are read are left after values of {size} bytes");
    }
    assert!(number(&mut client, "evicted_keys") > 400_000);
    assert!(number(&mut client, "keyspace_hits") > 100_000);
    assert_eq!((number(&mut client, "refused_writes"), number(&mut client, "keyspace_misses") < 1000), (0, true));
    let grown = most.saturating_sub(before);
    assert!(grown < LIMIT * 115 / 100 + 12 * MIB, "{} MiB for {} MiB", grown / MIB, LIMIT / MIB);
}

/// Tests each policy as Redis documents it, on a full node where half of the keys have an expiry.
#[test]
fn each_policy_takes_whom_redis_says() {
    let node = Node::start(&["--cores", "1", "--maxmemory", "4mb"]);
    let mut client = node.connect();
    let (lasting, brief) = (|n: usize| format!("lasting:{n}"), |n: usize| format!("brief:{n}"));
    for (policy, takes_lasting, takes_brief) in [
        ("noeviction", false, false),
        ("allkeys-lru", true, true),
        ("allkeys-lfu", true, true),
        ("allkeys-random", true, true),
        ("volatile-lru", false, true),
        ("volatile-lfu", false, true),
        ("volatile-random", false, true),
        ("volatile-ttl", false, true),
    ] {
        client.call(&["FLUSHALL"]);
        config(&mut client, "maxmemory-policy", policy);
        let expiring = |n: usize| encode(&["SET", &brief(n), &"v".repeat(200), "EX", &(10_000 + n).to_string()]);
        let filled = (0..8000).flat_map(|n| [set(&lasting(n), 200), expiring(n)]);
        assert_eq!(send_in_parts(&mut client, filled), 0, "{policy}");
        let refused = send_in_parts(&mut client, (0..5000).map(|n| set(&format!("more:{n}"), 200)));
        assert_eq!(refused > 0, policy == "noeviction", "{policy}: {refused} refused");
        let (lasting, brief) = (found(&mut client, (0..8000).map(lasting)), found(&mut client, (0..8000).map(brief)));
        assert_eq!((lasting < 8000, brief < 8000), (takes_lasting, takes_brief), "{policy}: {lasting}, {brief}");
        if policy == "volatile-ttl" {
            let first = found(&mut client, (0..1000).map(|n| format!("brief:{n}")));
            assert!(first < 200, "{first} of the 1000 that expire first are left, of all {brief}");
        }
        // In the end, only keys without an expiry are left.
        let refused = send_in_parts(&mut client, (5000..25_000).map(|n| set(&format!("more:{n}"), 200)));
        assert_eq!(refused > 0, !takes_lasting, "{policy}: {refused} refused in the end");
    }
    let unknown = client.call(&["CONFIG", "SET", "maxmemory-policy", "allkeys"]);
    assert!(String::from_utf8_lossy(unknown.bytes()).contains("volatile-ttl"), "{unknown:?}");
}

#[test]
fn what_was_evicted_is_gone_after_a_restart() {
    let scratch = Scratch::new("evicted");
    let dir = scratch.join("node");
    let flags = ["--cores", "1", "--backend", "file", "--dir", dir.to_str().expect("a path that can be printed")];
    let start = || Node::start(&[&flags[..], &["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"]].concat());
    let mut node = start();
    let mut client = node.connect();
    let keys = || (0..40_000).map(|n| format!("key:{n}"));
    assert_eq!(send(&mut client, keys().map(|key| set(&key, 200))), 0);
    let left = |client: &mut Client| keys().map(|key| found(client, std::iter::once(key))).collect::<Vec<_>>();
    let before = left(&mut client);
    assert!(before.iter().sum::<i64>() < 20_000);
    node.signal(libc::SIGKILL);
    node.wait();
    let node = start();
    let after = left(&mut node.connect());
    assert!(before == after, "{} keys before, {} after", before.iter().sum::<i64>(), after.iter().sum::<i64>());
}

#[test]
fn with_several_leaderless_copies_nobody_goes_and_the_node_says_why() {
    let cluster = Cluster::of_three_with(&["--replication", "leaderless"]);
    let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::connect).collect();
    for client in &mut clients {
        config(client, "maxmemory", "2097152");
        config(client, "maxmemory-policy", "allkeys-lfu");
    }
    let client = &mut clients[0];
    let refusal = (0..40_000).map(|n| client.call(&["SET", &format!("key:{n}"), &"v".repeat(200)]));
    let refusal = refusal.into_iter().find(Reply::is_error).expect("it is full in the end");
    let refusal = String::from_utf8_lossy(refusal.bytes()).into_owned();
    let why = "maxmemory-policy allkeys-lfu is not in force, because each shard has 3 copies";
    assert!(refusal.starts_with("OOM ") && refusal.contains(why), "{refusal}");
    assert_eq!(number(client, "evicted_keys"), 0);
    let info = client.call(&["INFO", "memory"]);
    assert!(String::from_utf8_lossy(info.bytes()).contains(&format!("maxmemory_policy_halted:{why}\r\n")));
    assert!(cluster.nodes[0].output().contains(why));
}

#[test]
fn a_cluster_with_one_copy_of_each_shard_is_a_cache() {
    let peers = [support::free_peer_address().to_string(), support::free_peer_address().to_string()];
    let flags = |own: usize| {
        let mut flags =
            vec!["--cores", "1", "--shards", "32", "--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lfu"];
        flags.extend(["--replicas", "1", "--write-quorum", "1", "--read-quorum", "1", "--peer-listen", &peers[own]]);
        flags.extend(if own == 1 { vec!["--seed", &peers[0]] } else { vec![] });
        flags
    };
    let nodes = [Node::start(&flags(0)), Node::start(&flags(1))];
    let mut clients = nodes.each_ref().map(Node::connect);
    let hot = || (0..200).map(|n| format!("hot:{n}"));
    assert_eq!(send(&mut clients[0], hot().map(|key| set(&key, 200))), 0);
    support::until("both nodes have their shards", || {
        let status = nodes[1].status();
        (status["here"]["copies"] == 16 && status["shards"]["moving"] == 0).then_some(())
    });
    for first in (0..60_000).step_by(BATCH) {
        let keys = (first..first + BATCH).map(|n| set(&format!("key:{n}"), 200));
        assert_eq!(send(&mut clients[first / BATCH % 2], keys), 0, "after {first}");
        assert_eq!(send(&mut clients[first / BATCH % 2], hot().map(|key| encode(&["GET", &key]))), 0);
    }
    let evicted = clients.each_mut().map(|client| number(client, "evicted_keys"));
    assert!(evicted.iter().all(|evicted| *evicted > 5000), "{evicted:?}");
    let kept = found(&mut clients[0], hot());
    assert!(kept > 190, "{kept} of 200 keys that are read are left");
}

#[test]
fn a_pattern_beyond_the_limits_is_refused_by_every_command_that_takes_one() {
    let node = Node::with_cores(2);
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "k", "v"]), Reply::ok());
    let pattern = format!("*{}*", "a?".repeat(600));
    let commands = ["KEYS", "SCAN 0 MATCH", "CONFIG GET", "COMMAND LIST FILTERBY PATTERN"];
    for command in commands.map(|command| command.split(' ').chain([&*pattern]).collect::<Vec<_>>()) {
        let refusal = client.call(&command);
        assert!(refusal.bytes().starts_with(b"ERR the pattern is too complex"), "{}: {refusal:?}", command[0]);
    }
    assert!(client.call(&["ACL", "SETUSER", "somebody", &format!("~{pattern}")]).is_error());
    assert_eq!(client.call(&["KEYS", "*?*"]).elements(), [Reply::bulk("k")]);
}

#[test]
fn memory_stats_has_each_database_and_agrees_with_info() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    send(client, (0..3000).map(|key| encode(&["SET", &key.to_string(), "value"])));
    client.call(&["SELECT", "9"]);
    send(client, (0..1000).map(|key| encode(&["SET", &key.to_string(), "value"])));
    let (stats, info) = (ask(client, "MEMORY STATS"), text(&ask(client, "INFO memory")));
    let field = |name: &str| stats.elements().chunks(2).find(|pair| text(&pair[0]) == name).map(|pair| &pair[1]);
    let [total, tables, dataset] =
        ["total.allocated", "overhead.total", "dataset.bytes"].map(|name| field(name).expect(name).integer());
    assert!(tables >= 4000 * 4 && dataset >= 4000 * 5 && tables + dataset == total, "{stats:?}");
    for (name, bytes) in [("", total), ("_overhead", tables), ("_dataset", dataset)] {
        assert!(info.contains(&format!("used_memory{name}:{bytes}\r\n")), "{stats:?} and {info}");
    }
    assert!(text(&ask(client, "MEMORY MALLOC-STATS")).contains(&format!("tables: {total} bytes")));
    let shares = ["db.0", "db.1", "db.9"].map(|name| field(name).map(|it| it.elements()[1].integer()));
    assert_eq!(shares, [Some(tables * 3 / 4), None, Some(tables / 4)]);
}

#[test]
fn values_change_their_encoding_at_the_sizes_that_config_names() {
    let node = Node::with_cores(1);
    let client = &mut node.connect();
    let size = |client: &mut Client, name: &str| -> usize {
        text(&client.call(&["CONFIG", "GET", name]).elements()[1]).parse().expect("a number")
    };
    for (name, add, small, large) in [
        ("hash-max-listpack-entries", "HSET k f# v", "listpack", "hashtable"),
        ("hash-max-ziplist-entries", "HSET k f# v", "listpack", "hashtable"),
        ("list-max-listpack-size", "RPUSH k #", "listpack", "quicklist"),
        ("set-max-intset-entries", "SADD k #", "intset", "hashtable"),
        ("set-max-listpack-entries", "SADD k m#", "listpack", "hashtable"),
        ("zset-max-listpack-entries", "ZADD k 1 m#", "listpack", "skiplist"),
    ] {
        let most = size(client, name);
        for (elements, encoding) in [(0..most, small), (most..most + 1, large)] {
            elements.for_each(|number| _ = ask(client, &add.replace('#', &number.to_string())));
            assert_eq!(text(&ask(client, "OBJECT ENCODING k")), encoding, "{name}");
        }
        ask(client, "DEL k");
        assert_eq!(ask(client, &format!("CONFIG SET {name} {most}")), Reply::ok());
        assert_eq!(ask(client, &format!("CONFIG SET {name} 5")), Reply::ok());
        assert_eq!(size(client, name), most, "{name} names the size that is in force");
    }
    for (kind, add) in [("hash", "HSET k f"), ("set", "SADD k"), ("zset", "ZADD k 1")] {
        let most = size(client, &format!("{kind}-max-listpack-value"));
        for (bytes, is_packed) in [(most - 32, true), (most + 1, false)] {
            ask(client, &format!("{add} {}", "x".repeat(bytes)));
            assert_eq!(text(&ask(client, "OBJECT ENCODING k")) == "listpack", is_packed, "{kind} of {bytes} bytes");
            ask(client, "DEL k");
        }
    }
}

/// Collections that have grown side by side share the allocator's pages, so deleting some of them empties no page.
#[test]
fn the_memory_of_deleted_collections_goes_back_although_others_have_shared_its_pages() {
    const KEYS: usize = 64;
    let node = Node::start(&["--cores", "1", "--maxmemory", "128mb"]);
    let mut client = node.connect();
    let before = at_rest(&node);
    let element = |n: usize| format!("{n:0>900}");
    let add = |n: usize| match (n % KEYS).to_string() {
        key if n.is_multiple_of(3) && n % KEYS >= 32 => {
            encode(&["ZADD", &format!("z{key}"), &n.to_string(), &element(n)])
        }
        key if n % KEYS >= 32 => encode(&["HSET", &key, &n.to_string(), &element(n)]),
        key => encode(&["RPUSH", &key, &element(n)]),
    };
    assert_eq!(send_in_parts(&mut client, (0..1200 * KEYS).map(add)), 0);
    let full = node.resident_bytes() - before;
    let contents = |client: &mut Client| {
        let reads = [&["LRANGE", "0", "0", "-1"][..], &["HGETALL", "32"], &["ZRANGE", "z32", "0", "-1"]];
        reads.map(|read| client.call(read))
    };
    let kept = contents(&mut client);
    for key in (0..KEYS).filter(|key| key % 4 > 0) {
        client.call(&["DEL", &key.to_string(), &format!("z{key}")]);
    }
    support::until("the process shrinks", || (node.resident_bytes() < before + full / 2).then_some(()));
    assert!(contents(&mut client) == kept);
    assert_eq!(client.call(&["ZSCORE", "z32", &element(96)]), client.call(&["ECHO", "96"]));
}
