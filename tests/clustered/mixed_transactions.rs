//! Concurrent clients mix transactions with expiry, `WATCH`, eviction, messages, flushes and busy cores, at low limits.
//! Each request runs whole and gets its reply, or is refused whole. `MIXED_SEED` chooses other requests.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node};

const CLIENTS: usize = 6;
const ROUNDS: u64 = 120;
const ACCOUNTS: u64 = 8;
const LIMITS: [&str; 8] = [
    "--maxmemory=6mb",
    "--maxmemory-policy=volatile-lru",
    "--maxmemory-clients=16mb",
    "--script-time-limit=60ms",
    "--backlog-size=1mb",
    "--oversubscribe",
    "--spin",
    "0",
];

const TRANSFER: &str = "redis.call('DECRBY', KEYS[1], 5) local last = redis.call('GETSET', 'last', ARGV[2]) \
    redis.call('PUBLISH', 'news', ARGV[2]) redis.call('INCRBY', ARGV[1], 5) return {last}";
const AUDIT: &str = "local all = {} for n = 0, 7 do all[n + 1] = redis.call('GET', 'account:' .. n) end return all";
const ENDLESS: &str = "redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'news', 'never') while true do end";

/// A client, and the messages that it has published, each with the one before it.
struct Worker {
    client: Client,
    seed: u64,
    draws: u64,
    published: Vec<(String, Option<String>)>,
    refused: u64,
}

fn number(reply: &Reply) -> i64 {
    if *reply == Reply::Null { 0 } else { text(reply).parse().unwrap() }
}

fn for_each_key(line: &str) -> Vec<String> {
    (0..ACCOUNTS).flat_map(|n| line.split(';').map(move |line| line.replace('#', &n.to_string()))).collect()
}

impl Worker {
    fn below(&mut self, end: u64) -> u64 {
        self.draws += 1;
        xxh3_64_with_seed(&self.draws.to_le_bytes(), self.seed) % end
    }

    /// The elements of a reply, unless nothing was done.
    #[track_caller]
    fn whole(&mut self, reply: Reply) -> Option<Vec<Reply>> {
        match reply {
            Reply::Error(text) if text.starts_with("EXECABORT") || text.contains("nothing was done") => {
                self.refused += 1
            }
            // The first write of a script meets a node whose eviction is behind. The audits show that nothing was done.
            Reply::Error(text) if text.starts_with("OOM command not allowed") => self.refused += 1,
            Reply::Array(all) if !all.iter().any(Reply::is_error) => return Some(all),
            Reply::Null => {}
            reply => panic!("seed {}: {reply:?}", self.seed),
        }
        None
    }

    #[track_caller]
    fn multi(&mut self, lines: &[String]) -> Option<Vec<Reply>> {
        let lines = ["MULTI"].into_iter().chain(lines.iter().map(String::as_str)).chain(["EXEC"]);
        let words = |line: &str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let reply = self.client.pipeline(&Vec::from_iter(lines.map(words))).pop().unwrap();
        self.whole(reply)
    }

    fn eval(&mut self, script: &str, words: &[&str]) -> Option<Vec<Reply>> {
        let reply = self.client.call(&[&["EVAL", script], words].concat());
        self.whole(reply)
    }

    fn transfer(&mut self, id: String) {
        let first = self.below(ACCOUNTS);
        let [from, to] = [first, (first + 1 + self.below(ACCOUNTS - 1)) % ACCOUNTS].map(|n| format!("account:{n}"));
        let mut lines = vec![format!("GETSET last {id}"), format!("PUBLISH news {id}")];
        let replies = match self.below(3) {
            0 => self.eval(TRANSFER, &["1", &from, &to, &id]),
            1 => {
                lines.extend([format!("DECRBY {from} 3"), format!("INCRBY {to} 3")]);
                self.multi(&lines)
            }
            _ => {
                assert_eq!(ask(&mut self.client, &format!("WATCH {from} {to}")), Reply::ok());
                for (key, change) in [(from, -7), (to, 7)] {
                    lines.push(format!("SET {key} {}", number(&self.client.call(&["GET", &key])) + change));
                }
                self.multi(&lines)
            }
        };
        let before = replies.map(|replies| Some(&replies[0]).filter(|last| **last != Reply::Null).map(text));
        self.published.extend(before.map(|before| (id, before)));
    }

    fn step(&mut self, id: String) {
        match self.below(100) {
            0 => match ask(&mut self.client, "FLUSHALL") {
                refusal @ Reply::Error(_) => assert_eq!(self.whole(refusal), None),
                reply => assert_eq!(reply, Reply::ok()),
            },
            1 => assert_eq!(self.eval(ENDLESS, &["1", "account:0"]), None),
            2..40 => self.transfer(id),
            40..55 => {
                let all = if self.below(2) == 0 {
                    self.eval(AUDIT, &["0"])
                } else {
                    self.multi(&for_each_key("GET account:#"))
                };
                assert_eq!(all.iter().flatten().map(number).sum::<i64>(), 0, "seed {}: {all:?}", self.seed);
            }
            // Only the field expires, so that the key is never evicted.
            55..62 => {
                let lifetime = 1 + self.below(20);
                self.multi(&for_each_key(&format!("HSET lease:# by {id};HPEXPIRE lease:# {lifetime} FIELDS 1 by")));
            }
            62..80 => {
                let all = self.multi(&for_each_key("HGET lease:# by")).unwrap_or_default();
                assert!(all.iter().all(|holder| *holder == all[0]), "seed {}: {all:?}", self.seed);
            }
            _ => _ = self.multi(&for_each_key(&format!("SET cache:{id}:# {} EX 1000", "c".repeat(30_000)))),
        }
    }
}

fn mix(nodes: &[Node]) {
    let seed: u64 = std::env::var("MIXED_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut subscribers = Vec::from_iter((0..3).map(|n| nodes[n % nodes.len()].connect()));
    subscribers.iter_mut().for_each(|subscriber| assert!(!ask(subscriber, "SUBSCRIBE news").is_error()));
    let work = |n: usize| {
        let (client, seed) = (nodes[n % nodes.len()].connect(), seed << 8 | n as u64);
        let mut worker = Worker { client, seed, draws: 0, published: Vec::new(), refused: 0 };
        (0..ROUNDS).for_each(|round| worker.step(format!("{n}.{round}")));
        assert!(worker.refused < ROUNDS / 2, "seed {seed}: {} refused", worker.refused);
        worker.published
    };
    let published: Vec<_> = std::thread::scope(|scope| {
        let workers = Vec::from_iter((0..CLIENTS).map(|n| scope.spawn(move || work(n))));
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    for subscriber in &mut subscribers {
        let places =
            BTreeMap::from_iter((0..published.len()).map(|at| (text(&subscriber.receive().elements()[2]), at)));
        for (id, before) in &published {
            let before = before.as_ref().map(|before| places[before]);
            assert!(before < Some(places[id]), "seed {seed}: {id} is number {}, behind {before:?}", places[id]);
        }
    }
    let stats = |node: &Node| text(&ask(&mut node.connect(), "INFO stats"));
    assert!(published.len() > 100 && nodes.iter().any(|node| !stats(node).contains("evicted_keys:0\r")));
}

#[test]
fn on_four_cores() {
    mix(&[Node::start(&[&LIMITS[..], &["--cores", "4"]].concat())]);
}

#[test]
fn on_three_nodes() {
    mix(&Cluster::restartable(3, &LIMITS[..6]).nodes);
}

#[test]
fn on_five_nodes() {
    mix(&Cluster::restartable(5, &LIMITS[..6]).nodes);
}
