//! Posted writes are strictly serializable with all else that uses their keys.
//!
//! | keys | written by | the judge knows |
//! |---|---|---|
//! | counters | all callers: posts, calls, transactions, pipelines, scripts | each write's place, from its result |
//! | registers | one thread each, blindly; it also drops calls | the same, from that thread |
//! | a token | all threads, with `nx` and `delete` | that it is never made or deleted twice in a row |
//! | short-lived and evictable keys | one thread each | when they may be there, and their values |
//!
//! `POST_CALLS` sets the number of calls for each test.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use futures_lite::future::{block_on, poll_once};
use gridkv::{Builder, Config, Error, EvictionPolicy, GridKv, SetOptions};
use gridkv_engine::posts::{PostBug, PostTrial};
use gridkv_judge::lists::{ListAccess, ListOutcome, ListTransaction, check_lists};

use crate::support::RaiseOnDrop;
use crate::support::resp::{Client, Reply, ask};

const COUNTERS: u64 = 4;
const THREADS: u64 = 3;
const STEPS_PER_ROUND: u64 = 1500;
/// The Redis client lets the threads make so many calls between two of its own, so that cores open meanwhile.
const CALLS_PER_REQUEST: u64 = 40;
const ADD_BOTH: &str = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}";

fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
    *state >> 33
}

fn pause() {
    thread_local!(static CHANCE: Cell<u64> = const { Cell::new(1) });
    let mut chance = CHANCE.get();
    if next_random(&mut chance).is_multiple_of(12) {
        std::thread::yield_now();
    }
    CHANCE.set(chance);
}

fn name(key: u64) -> String {
    format!("key:{key}")
}

/// A register repeats its number, so that a torn value shows.
fn number_in(value: Option<&[u8]>) -> u64 {
    let text = String::from_utf8_lossy(value.unwrap_or(b"0"));
    let first = text.split(' ').next().unwrap();
    assert!(text.split_whitespace().all(|word| word == first), "a torn value: {text}");
    first.parse().unwrap()
}

fn appended(key: u64, number: impl TryInto<usize, Error: std::fmt::Debug>) -> ListAccess {
    ListAccess { key, len: number.try_into().unwrap() - 1, last: None, appends: true }
}

fn seen(key: u64, value: Option<&[u8]>) -> ListAccess {
    ListAccess { key, len: number_in(value) as usize, last: None, appends: false }
}

struct Caller<'a> {
    db: &'a GridKv,
    clock: &'a AtomicU64,
    own: u64,
    chance: u64,
    history: Vec<ListTransaction>,
    /// The key, the number and the id of each write.
    writes: Vec<(u64, usize, u64)>,
    /// The last number of its register.
    written: u64,
    /// How much more often it has made the token than deleted it.
    tokens: i64,
    /// Its short-lived key is there before the first time, and gone after the second.
    lifetime: Option<(Instant, Instant)>,
}

impl Caller<'_> {
    fn below(&mut self, end: u64) -> u64 {
        next_random(&mut self.chance) % end
    }

    fn note<A: Into<Vec<ListAccess>>>(&mut self, call: impl FnOnce() -> Result<A, Error>) -> Result<usize, Error> {
        let id = self.clock.fetch_add(1, SeqCst);
        let accesses = call()?.into();
        let (end, first) = (self.clock.fetch_add(1, SeqCst), accesses.first().map_or(0, |access| access.len));
        self.writes.extend(accesses.iter().filter(|it| it.appends).map(|it| (it.key, it.len, id)));
        self.history.push(ListTransaction { id, call: id, outcome: ListOutcome::Done(end, accesses) });
        Ok(first)
    }

    fn read(&mut self, key: u64) -> Result<usize, Error> {
        let db = self.db;
        self.note(|| Ok([seen(key, block_on(db.get(name(key)))?.as_deref())]))
    }

    /// The next value of its register.
    fn next_value(&mut self, words: u64) -> String {
        self.written += 1;
        format!("{} ", self.written).repeat(words as usize)
    }

    fn write_register(&mut self) -> Result<usize, Error> {
        // Some are too long for a copy, and a few for a post.
        let words = [1, 3, 8, 20, 30, 90, 8, 600][self.below(8) as usize];
        let (db, key, value) = (self.db, COUNTERS + self.own, self.next_value(words));
        let access = appended(key, self.written);
        self.note(|| block_on(db.set(name(key), value)).map(|()| [access]))
    }

    fn use_short_lived(&mut self) -> Result<(), Error> {
        let (key, began, ms) = (format!("brief:{}", self.own), Instant::now(), Duration::from_millis(1));
        if let Some((there_until, gone_from)) = self.lifetime {
            let exists = block_on(self.db.exists(&key))?;
            assert!(if exists { began < gone_from } else { Instant::now() > there_until || self.is_cache() });
            self.lifetime.take_if(|_| !exists);
        } else {
            block_on(self.db.set_with(&key, "v", SetOptions::new().ttl(3 * ms).nx()))?;
            self.lifetime = Some((began + ms, Instant::now() + 5 * ms));
        }
        Ok(())
    }

    fn is_cache(&self) -> bool {
        self.db.cores() == 2
    }

    fn step(&mut self) -> Result<(), Error> {
        let (db, key) = (self.db, self.below(COUNTERS));
        let other = (key + 1 + self.below(COUNTERS - 1)) % COUNTERS;
        match self.below(100) {
            0..22 => _ = self.note(|| Ok([appended(key, block_on(db.incr(name(key), 1))?)]))?,
            22..28 => {
                let old = self.read(key)?;
                let replace = || match old {
                    0 => block_on(db.set_with(name(key), "1", SetOptions::new().nx())).map(|it| it.applied),
                    _ => block_on(db.compare_and_set(name(key), old.to_string(), (old + 1).to_string())),
                };
                self.note(|| Ok(Vec::from_iter(replace()?.then(|| appended(key, old + 1)))))?;
            }
            28..44 => _ = self.write_register()?,
            44..50 => self.tokens += i64::from(block_on(db.set_with("token", "t", SetOptions::new().nx()))?.applied),
            50..56 => self.tokens -= i64::from(block_on(db.delete("token"))?),
            56..60 => {
                let add = || db.command("INCR").arg(name(key)).wait();
                self.note(|| Ok([appended(key, add()?.as_i64().unwrap())]))?;
            }
            60 => {
                let mut tx = db.transaction();
                let [one, two] = [key, other].map(|key| tx.incr(name(key), 1));
                let both = |replies: gridkv::TransactionReplies| {
                    Ok([appended(key, replies.get(one)?), appended(other, replies.get(two)?)])
                };
                self.note(|| tx.commit().wait().and_then(both))?;
            }
            61 => {
                let is_one_moment = db.core_of(name(key)) == db.core_of(name(other));
                let values = || block_on(db.get_many(&[name(key), name(other)]));
                let both = |all: gridkv::Values| [seen(key, all.get(0)), seen(other, all.get(1))];
                self.note(|| Ok(both(values()?)[..1 + usize::from(is_one_moment)].to_vec()))?;
            }
            62 => {
                let (id, key, value) = (self.clock.fetch_add(1, SeqCst), COUNTERS + self.own, self.next_value(600));
                block_on(poll_once(db.set(name(key), value))).transpose()?;
                self.writes.push((key, self.written as usize - 1, id));
                self.history.push(ListTransaction { id, call: id, outcome: ListOutcome::Unknown(1) });
                self.write_register()?;
            }
            63..65 => self.use_short_lived()?,
            65..70 => {
                let page = self.below(5000);
                let (key, value) = (format!("page:{}:{page}", self.own), "p".repeat(900));
                block_on(db.set_with(&key, &value, SetOptions::new().ttl(Duration::from_secs(3600))))?;
                assert!(block_on(db.get(&key))?.map_or(self.is_cache(), |found| found == value));
            }
            70..85 => _ = (self.read(key)?, self.read(other)?),
            _ => {
                let register = COUNTERS + self.below(THREADS);
                self.read(register)?;
            }
        }
        Ok(())
    }

    fn request(&mut self, client: &mut Client) -> Result<usize, Error> {
        let (key, kind) = (self.below(COUNTERS), self.below(8));
        let other = (key + 1 + self.below(COUNTERS - 1)) % COUNTERS;
        let line = |line: String| Vec::from_iter(line.split(' ').map(Vec::from));
        let adds = [key, other].map(|key| line(format!("INCR {}", name(key))));
        let both = |replies: &[Reply]| vec![appended(key, replies[0].integer()), appended(other, replies[1].integer())];
        self.note(|| {
            Ok(match kind {
                0 => vec![appended(key, client.call(&adds[0]).integer())],
                1 => both(client.call(&["EVAL", ADD_BOTH, "2", &name(key), &name(other)]).elements()),
                2 => {
                    let all = [&[line("MULTI".into())], &adds[..], &[line("EXEC".into())]].concat();
                    both(client.pipeline(&all)[3].elements())
                }
                3 => {
                    let value = client.call(&["GET", &name(key)]);
                    vec![seen(key, (value != Reply::Null).then(|| value.bytes()))]
                }
                _ => both(&client.pipeline(&adds)),
            })
        })
    }
}

/// Its stripes and lanes are few and short. The node with two cores is a cache.
fn start(cores: u64, bug: Option<PostBug>) -> GridKv {
    let builder = Builder::from_config(Config { oversubscribe: true, seed: Some(3), http: None, ..Config::default() });
    let builder = builder.cores(&cores.to_string()).unwrap().together_learning(false).read_cache(cores << 18);
    let builder = if cores == 2 { builder.max_memory(3 << 20).eviction(EvictionPolicy::VolatileLru) } else { builder };
    let db = builder.listen(([127, 0, 0, 1], 0).into()).start().unwrap();
    db.begin_post_trial(PostTrial { bug, pause });
    db
}

/// Records and judges one round. Returns the number of calls that the judge of lists has got.
fn judge_round(db: &GridKv, round: u64) -> Result<usize, String> {
    let (clock, is_over) = (&AtomicU64::new(1), &AtomicBool::new(false));
    let caller = |own| {
        let (history, writes, written, tokens, lifetime) = Default::default();
        Caller { db, clock, own, chance: round << 8 | own, history, writes, written, tokens, lifetime }
    };
    let mut last = caller(THREADS + 1);
    let keys = (0..COUNTERS + THREADS).map(name).chain((0..THREADS).map(|own| format!("brief:{own}")));
    block_on(db.delete_many(&Vec::from_iter(keys.chain(["token".into()])))).map_err(|error| error.to_string())?;
    let callers: Vec<_> = std::thread::scope(|threads| {
        let run = |mut caller: Caller<'_>| {
            let _ends = RaiseOnDrop(is_over);
            if caller.own < THREADS {
                (0..STEPS_PER_ROUND).for_each(|_| caller.step().unwrap());
            }
            let mut client = Client::connect(db.resp_addr().unwrap());
            while caller.own == THREADS && !is_over.load(SeqCst) {
                caller.request(&mut client).unwrap();
                let due = clock.load(SeqCst) + 2 * CALLS_PER_REQUEST;
                while clock.load(SeqCst) < due && !is_over.load(SeqCst) {
                    std::thread::yield_now();
                }
            }
            assert!(!ask(&mut client, "PING").is_error());
            (caller.history, caller.writes, caller.tokens)
        };
        let all = Vec::from_iter((0..=THREADS).map(caller).map(|caller| threads.spawn(move || run(caller))));
        all.into_iter().map(|thread| thread.join()).collect()
    });
    let (mut writes, mut tokens) = (Vec::new(), 0);
    for caller in callers {
        let (history, own_writes, own_tokens) = caller.map_err(|_| "a caller has failed")?;
        last.history.extend(history);
        writes.extend(own_writes);
        tokens += own_tokens;
    }
    (0..COUNTERS + THREADS).try_for_each(|key| last.read(key).map(drop)).map_err(|error| error.to_string())?;
    if block_on(db.exists("token")).map(i64::from) != Ok(tokens) {
        return Err(format!("the token was made {tokens} times more often than it was deleted"));
    }
    writes.sort_unstable();
    let mut lists = BTreeMap::<u64, Vec<u64>>::new();
    writes.into_iter().for_each(|(key, _, id)| lists.entry(key).or_default().push(id));
    check_lists(&last.history, &lists).map(|()| last.history.len()).map_err(|violation| violation.to_string())
}

fn assert_serializable(cores: u64) {
    let wanted = std::env::var("POST_CALLS").map_or(20_000, |calls| calls.parse().unwrap());
    let (db, mut calls, mut rounds) = (start(cores, None), 0, 0..);
    while calls < wanted || block_on(db.stats()).unwrap().total().posted < wanted as u64 / 20 {
        let round = rounds.next().unwrap();
        calls += judge_round(&db, round).unwrap_or_else(|why| panic!("round {round}: {why}"));
        assert!(calls < 20 * wanted, "hardly any write is posted");
    }
    let total = block_on(db.stats()).unwrap().total();
    println!("{calls} calls, {} posted writes, {} evictions", total.posted, total.store.evicted);
}

#[test]
fn on_one_core() {
    assert_serializable(1);
}

#[test]
fn on_two_cores_that_evict() {
    assert_serializable(2);
}

#[test]
fn on_eight_cores() {
    assert_serializable(8);
}

#[test]
fn the_judge_finds_each_planted_bug() {
    use PostBug::*;
    let of_one_core = [ReaderSkipsRecords, ReaderLooksOnce, WriterIgnoresRace, NewestFirst, VersionRepeats];
    let bugs = of_one_core.into_iter().chain([ShutOnlyDrains, CallOnlyDrains, WriterIgnoresGate]).map(|bug| (1, bug));
    for (cores, bug) in bugs.chain([(3, CallerIgnoresBell)]) {
        let db = start(cores, Some(bug));
        let found = (0..1000).find_map(|round| Some((round, judge_round(&db, round).err()?)));
        println!("{bug:?}: {:?}", found.unwrap_or_else(|| panic!("{bug:?} is not found")));
    }
}
