//! The requests that are measured, and the clients that send them.

use std::io::Write;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::figures::failure::RunFailure;
use crate::servers::pipeline::{PipelinedLink, ReplyOutline};

const PATIENCE: Duration = Duration::from_secs(20);

/// One request of an application.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestLoad {
    pub(super) name: &'static str,
    /// Commands, with a semicolon between them. `#` in a word stands for a random number, and `@` for the last such
    /// number. `VALUE`, `LONG` and the names of [`SCRIPTS`] stand for those. `*10` repeats the arguments so far.
    commands: &'static str,
    pub(super) writes: bool,
    /// Whether its clients accept old values.
    pub(super) is_weak: bool,
    /// Whether all its clients want the same keys.
    pub(super) is_hot: bool,
}

const SCRIPTS: [(&str, &str); 3] = [
    ("LIMITER", "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 600) return n"),
    ("DECLARED", "for _, key in ipairs(KEYS) do redis.call('INCR', key) end"),
    ("UNDECLARED", "redis.call('INCR', KEYS[1]) for _, key in ipairs(ARGV) do redis.call('INCR', key) end"),
];

const fn reading(name: &'static str, commands: &'static str) -> RequestLoad {
    RequestLoad { name, commands, writes: false, is_weak: false, is_hot: false }
}

const fn writing(name: &'static str, commands: &'static str) -> RequestLoad {
    RequestLoad { writes: true, ..reading(name, commands) }
}

const fn hot(name: &'static str, commands: &'static str) -> RequestLoad {
    RequestLoad { is_hot: true, ..writing(name, commands) }
}

pub(super) const LOADS: [RequestLoad; 20] = [
    reading("GET", "GET text:#"),
    RequestLoad { is_weak: true, ..reading("GET at one", "GET text:#") },
    writing("SET", "SET text:# VALUE"),
    writing("SET, 4 GETs", "SET text:# VALUE;GET text:#;GET text:#;GET text:#;GET text:#"),
    reading("GET of 16 kB", "GET long:#"),
    writing("SET of 16 kB", "SET long:# LONG"),
    writing("INCR, TTL", "INCR count:#;TTL count:@"),
    writing("GET, EXPIRE", "GET text:#;EXPIRE text:@ 3600"),
    writing("SET, PUBLISH", "SET text:# VALUE;PUBLISH nobody text:@"),
    writing("SET, DEL of 2", "SET text:# VALUE;DEL gone:# gone:#"),
    writing("limiter", "EVAL LIMITER 1 count:#"),
    reading("MGET of 10", "MGET text:# *10"),
    RequestLoad { is_weak: true, ..reading("MGET of 10 at one", "MGET text:# *10") },
    writing("MSET of 10", "MSET text:# VALUE *10"),
    writing("transfer", "MULTI;DECR count:#;INCR count:#;EXEC"),
    writing("script on 4 keys", "EVAL DECLARED 4 count:# count:# count:# count:#"),
    writing("script, 3 undeclared", "EVAL UNDECLARED 1 count:# count:# count:# count:#"),
    hot("MULTI on 2 hot keys", "MULTI;INCR hot;INCR hotter;EXEC"),
    hot("script on a hot key", "EVAL DECLARED 2 hot count:#"),
    hot("push, BLPOP of 3", "RPUSH jobs VALUE;BLPOP first second jobs 5"),
];

/// The loads that write the keys which others read.
pub(super) const FILLS: [RequestLoad; 2] = [writing("", "SET text:@ VALUE"), writing("", "SET long:@ LONG")];

/// A connection with its random keys.
pub(super) struct LoadClient {
    addr: SocketAddr,
    link: PipelinedLink,
    random: SmallRng,
    keys: u64,
    /// What `@` stands for.
    pub(super) last: u64,
    /// Whether its server is Valkey, whose writes need a `WAIT`.
    is_of_rival: bool,
    bytes: Vec<u8>,
}

impl LoadClient {
    pub(super) fn connect(addr: SocketAddr, seed: u64, keys: u64, is_of_rival: bool) -> Result<LoadClient, RunFailure> {
        let link = PipelinedLink::connect(addr, PATIENCE).map_err(|source| RunFailure::Connect { addr, source })?;
        let random = SmallRng::seed_from_u64(seed);
        Ok(LoadClient { addr, link, random, keys, last: 0, is_of_rival, bytes: Vec::new() })
    }

    fn add_word(&mut self, word: &str) {
        const LONG: [u8; 16 << 10] = [b'v'; 16 << 10];
        if word.ends_with('#') {
            self.last = self.random.random_range(0..self.keys);
        }
        let key = word.strip_suffix(['#', '@']).map(|stem| format!("{stem}{:011}", self.last));
        let bytes = match (word, SCRIPTS.iter().find(|(name, _)| *name == word)) {
            ("VALUE", _) => &LONG[..64],
            ("LONG", _) => &LONG[..],
            (_, script) => script.map_or(key.as_deref().unwrap_or(word), |(_, text)| text).as_bytes(),
        };
        write!(self.bytes, "${}\r\n", bytes.len()).expect("it is in memory");
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Returns how many commands it has added.
    fn add(&mut self, commands: &str) -> usize {
        for command in commands.split(';') {
            let (words, times) = command.strip_suffix(" *10").map_or((command, 1), |words| (words, 10));
            let (name, args) = words.split_once(' ').unwrap_or((words, ""));
            write!(self.bytes, "*{}\r\n", 1 + times * args.split_whitespace().count()).expect("it is in memory");
            self.add_word(name);
            (0..times).flat_map(|_| args.split_whitespace()).for_each(|word| self.add_word(word));
        }
        commands.split(';').count()
    }

    /// Returns how many replies have asked for another try.
    fn exchange(&mut self, name: &str, replies: usize) -> Result<usize, RunFailure> {
        let addr = self.addr;
        let lost = |error: std::io::Error| RunFailure::HungUp { addr, reason: error.to_string() };
        self.link.send(&self.bytes).map_err(lost)?;
        self.bytes.clear();
        let mut undone = 0;
        for _ in 0..replies {
            match self.link.receive(|_| {}).map_err(lost)? {
                ReplyOutline::Error(reply) if reply.starts_with("TRYAGAIN") => undone += 1,
                ReplyOutline::Error(reply) => {
                    return Err(RunFailure::Refused { addr, reply: format!("{name}: {reply}") });
                }
                _ => {}
            }
        }
        Ok(undone)
    }

    /// Chooses the consistency level of a load.
    pub(super) fn prepare(&mut self, load: &RequestLoad) -> Result<(), RunFailure> {
        let command = if load.is_weak { "CLIENT CONSISTENCY one" } else { "CLIENT CONSISTENCY default" };
        let replies = if self.is_of_rival { 0 } else { self.add(command) };
        self.exchange(command, replies).map(drop)
    }

    /// Sends so many requests at once, and waits for their replies. Returns how many were done.
    pub(super) fn send(&mut self, load: &RequestLoad, pipeline: usize) -> Result<usize, RunFailure> {
        let mut replies = 0;
        for _ in 0..pipeline {
            replies += self.add(load.commands);
            self.last += 1;
        }
        replies += if self.is_of_rival && load.writes { self.add("WAIT 1 0") } else { 0 };
        Ok(pipeline.saturating_sub(self.exchange(load.name, replies)?))
    }
}

/// Has all clients send a load for some time, each on a thread. Returns how many requests were done.
pub(super) fn crowd(
    clients: &mut [LoadClient],
    load: &RequestLoad,
    pipeline: usize,
    time: Duration,
) -> Result<u64, RunFailure> {
    let until = Instant::now() + time;
    let work = |client: &mut LoadClient| {
        let mut sent = 0;
        while Instant::now() < if sent == 0 { until + PATIENCE } else { until } {
            sent += client.send(load, pipeline)? as u64;
        }
        Ok(sent)
    };
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(clients.iter_mut().map(|client| scope.spawn(|| work(client))));
        threads.into_iter().map(|thread| thread.join().expect("a client does not panic")).sum()
    })
}
