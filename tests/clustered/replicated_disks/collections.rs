//! Collections on disk and between replicas, beside a model: one node in memory that gets the same commands.

use super::*;
use crate::support;
use crate::support::refused;
use crate::support::resp::{ask, text};

/// Keys of each type. The first one is many pages long.
const NAMES: u64 = 80;
/// For each type: how it is read whole, and its writes. `K` and `L` stand for keys, `N` for a number, `V` for a value.
const TYPES: [(&str, &[&str]); 5] = [
    ("HGETALL K", &["HSET K N V", "HDEL K N", "HINCRBY K n N", "HSETNX K N V"]),
    ("LRANGE K 0 -1", &["RPUSH K V", "LPUSH K V", "LPOP K", "LTRIM K 1 -2", "LMOVE K L LEFT RIGHT", "LREM K 1 V"]),
    ("SMEMBERS K", &["SADD K V", "SREM K V", "SMOVE K L V", "SUNIONSTORE L K"]),
    ("ZRANGE K 0 -1 WITHSCORES", &["ZADD K N V", "ZINCRBY K N V", "ZPOPMIN K", "ZREMRANGEBYRANK K 1 2"]),
    ("XRANGE K - +", &["XADD K 1-* f V", "XDEL K 1-N", "XTRIM K MAXLEN 590"]),
];
const OF_ANY_TYPE: [&str; 4] = ["PEXPIREAT K 99999999999N", "PERSIST K", "COPY K L REPLACE", "DEL L"];

struct ModelledWrites {
    model: Node,
    seed: u64,
}

impl ModelledWrites {
    fn below(&mut self, end: u64) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) % end
    }

    fn command(&mut self, pattern: &str, (kind, name): (usize, u64)) -> Vec<Vec<u8>> {
        let number = self.below(if name == 0 { 5000 } else { 40 });
        let word = |word: &str| match word {
            "K" | "L" => format!("{{{kind}.{name}}}{word}"),
            "V" => format!("{number:0400}"),
            "N" | "1-N" | "99999999999N" => word.replace('N', &format!("1{number}")),
            _ => word.to_owned(),
        };
        pattern.split(' ').map(word).map(Vec::from).collect()
    }

    fn send(&self, client: &mut Client, commands: &[Vec<Vec<u8>>]) {
        let replies = client.pipeline(commands);
        assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
        assert!(replies == self.model.connect().pipeline(commands), "the replies are the model's");
    }

    fn fill(&mut self, client: &mut Client) {
        for key in (0..TYPES.len()).flat_map(|kind| (0..NAMES).map(move |name| (kind, name))) {
            let count = if key.1 == 0 { 600 } else { 14 };
            let commands = Vec::from_iter((0..count).map(|_| self.command(TYPES[key.0].1[0], key)));
            self.send(client, &commands);
        }
    }

    fn draw(&mut self) -> Vec<Vec<u8>> {
        let (kind, name) = (self.below(5) as usize, if self.below(4) == 0 { 0 } else { self.below(NAMES) });
        let patterns = if self.below(30) == 0 { &OF_ANY_TYPE[..] } else { TYPES[kind].1 };
        let pattern = patterns.get(self.below(patterns.len() as u64 + 2) as usize).unwrap_or(&patterns[0]);
        self.command(pattern, (kind, name))
    }

    /// Runs `faults` while random commands go to a node that they spare.
    fn during<T>(&mut self, mut client: Client, faults: impl FnOnce() -> T) -> T {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in (0..).take_while(|round| *round < 20 || !is_over.load(Ordering::Relaxed)) {
                    let commands = [(); 5].map(|()| self.draw());
                    self.send(&mut client, &commands);
                    // The data must not outgrow the nodes, however long a fault takes.
                    std::thread::sleep(std::time::Duration::from_millis(20));
                }
            });
            let _ending = RaiseOnDrop(&is_over);
            faults()
        })
    }

    /// Asserts that a node has the model's collections, in its own copies where it has some.
    fn assert_equal(&mut self, node: &Node) {
        let (mut client, mut model) = (node.connect(), self.model.connect());
        assert_eq!(client.call(&["CLIENT", "CONSISTENCY", "one"]), Reply::ok());
        for (kind, name) in (0..TYPES.len()).flat_map(|kind| (0..NAMES).map(move |name| (kind, name))) {
            let (read, other) = (TYPES[kind].0, TYPES[kind].0.replace(" K", " L"));
            let reads = [read, &other, "PEXPIRETIME K", "TYPE L"].map(|read| self.command(read, (kind, name)));
            let whole = |client: &mut Client| {
                let in_order = |reply: Reply| match (&reply, kind) {
                    (Reply::Array(all), 0 | 2) => {
                        let mut parts = Vec::from_iter(all.chunks(if kind == 0 { 2 } else { 1 }));
                        parts.sort_by_key(|part| part[0].bytes());
                        Reply::Array(parts.concat())
                    }
                    _ => reply,
                };
                Vec::from_iter(client.pipeline(&reads).into_iter().map(in_order))
            };
            let expected = whole(&mut model);
            until(&format!("{read} of key {name} is the model's"), || (whole(&mut client) == expected).then_some(()));
        }
    }
}

#[test]
fn every_copy_and_a_backup_have_the_collections_of_the_model_after_kills_a_lost_disk_and_a_move() {
    let mut cluster = WrittenCluster::alone(&["--backend", "tiered", "--maxmemory", "9mb"], MANY_KEYS * 2);
    let mut writes = ModelledWrites { model: Node::start(&[]), seed: 1 };
    writes.fill(&mut cluster.nodes[0].connect());
    // These strings push collections out of memory.
    cluster.write(0, MANY_KEYS * 2);
    writes.during(cluster.nodes[0].connect(), || {
        cluster.snapshot(0);
        cluster.add();
        cluster.add();
    });
    writes.during(cluster.nodes[1].connect(), || {
        cluster.end(0, libc::SIGKILL);
        cluster.start_in_order(&[0]);
        cluster.snapshot(1);
        cluster.end(2, libc::SIGKILL);
        fs::remove_dir_all(cluster.dir(2).join("data")).unwrap();
        cluster.start_in_order(&[2]);
    });
    for node in &cluster.nodes {
        assert!(node.http_get("/metrics").unwrap().1.contains("cluster_log_mismatches_total 0"));
    }
    cluster.end_all(libc::SIGKILL);
    cluster.start_in_order(&[2, 1, 0]);
    cluster.nodes.iter().for_each(|node| writes.assert_equal(node));

    let (peer, dir) = (support::free_address_on_own_host().to_string(), cluster.dir(3));
    let flags =
        ["--shards", "32", "--peer-listen", &peer, "--seed", &cluster.members[0].peer, "--dir", dir.to_str().unwrap()];
    let fourth = writes.during(cluster.nodes[0].connect(), || {
        let fourth = Node::start(&[&flags, FILE].concat());
        let has_moved = |it: Value| it["here"]["copies"].as_u64() >= Some(20) && it["shards"]["moving"] == 0;
        until("shards have moved", || has_moved(fourth.status()).then_some(()));
        fourth
    });
    writes.assert_equal(&fourth);

    let made = until("a backup is made", || {
        serde_json::from_slice::<Value>(ask(&mut fourth.connect(), "CLUSTER GRIDKV BACKUP all").bytes()).ok()
    });
    let (parts, single) = (cluster.folder.join("parts"), Node::start(&[]));
    fs::create_dir(&parts).unwrap();
    for (at, part) in made["parts"].as_array().unwrap().iter().enumerate() {
        fs::rename(part["path"].as_str().unwrap(), parts.join(at.to_string())).unwrap();
    }
    let import = refused(&["import", parts.to_str().unwrap(), "--into", &single.resp.to_string()]);
    assert!(import.status.success(), "{}", import.output);
    writes.assert_equal(&single);
}

#[test]
fn a_leaderless_cluster_takes_no_collection_from_a_client_or_from_a_directory() {
    let flags: &[&str] = &["--backend", "file", "--replicas", "1", "--replication", "leaderless"];
    let mut cluster = WrittenCluster::alone(flags, 1);
    let assert_refuses = |node: &Node| {
        for key in 0..20 {
            let reply = ask(&mut node.connect(), &format!("RPUSH list{key} item"));
            assert!(reply.is_error() && text(&reply).contains("admin replication log"), "{reply:?}");
        }
    };
    assert_refuses(&cluster.nodes[0]);
    cluster.end(0, libc::SIGTERM);
    // One directory remembers such a cluster, and the other one would found it.
    for (dir, words) in [(cluster.dir(0), "its data has collections"), (cluster.dir(1), "--replication log")] {
        let files = ["--shards", "32", "--dir", dir.to_str().unwrap()];
        let alone = Node::start(&[&files, FILE, &["--peer-listen", "none"]].concat());
        assert_eq!(ask(&mut alone.connect(), "RPUSH list item"), Reply::Integer(1));
        drop(alone);
        let ports = ["--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", &cluster.members[0].peer];
        let ended = refused(&[&files, flags, &ports].concat());
        assert!(!ended.status.success() && ended.output.contains(words), "{}", ended.output);
    }

    let three = support::Cluster::of_three_with(&["--replication", "leaderless"]);
    three.nodes.iter().for_each(assert_refuses);
    let admin = ["admin", "--node", &three.nodes[0].resp.to_string()];
    let order = [&admin[..], &["replication", "log"]].concat();
    until("the cluster switches", || refused(&order).status.success().then_some(()));
    until("it takes a list", || (!ask(&mut three.nodes[1].connect(), "RPUSH list item").is_error()).then_some(()));
}
