//! Commands with one key or several, scripts, cached reads and code on the cores are strictly serializable together.
//!
//! Each write stores its own id. The writers of a key take turns, so the test knows the order of its values, and the
//! judge of lists can check all reads. Writers that do not take turns are in `tests/standalone/atomic/sequenced.rs`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use futures_lite::future::block_on;
use gridkv::{Builder, Config, CoreHandle, GridKv};
use gridkv_judge::lists::{ListAccess, ListOutcome, ListTransaction, ListViolation, check_lists};

use crate::support::resp::{Client, Reply};
use crate::support::{RaiseOnDrop, until};

const KEYS: usize = 8;
const SWAP: &str = "local old = redis.call('MGET', unpack(KEYS)) \
    for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end return old";

/// Its id is the time at which it began.
#[derive(Clone, Copy)]
struct Write {
    id: u64,
    end: u64,
    deletes: bool,
}

/// Its times, and the id that it has found under each key.
type Read = (u64, u64, Vec<(usize, Option<u64>)>);

#[derive(Default)]
struct History {
    clock: AtomicU64,
    writes: [Mutex<Vec<Write>>; KEYS],
    reads: Mutex<Vec<Read>>,
}

fn name(key: usize) -> String {
    format!("key:{key}")
}

fn id_in(value: &[u8]) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

fn found(reply: &Reply) -> Option<u64> {
    (*reply != Reply::Null).then(|| id_in(reply.bytes()))
}

/// A kind of request, and two to four keys in their order.
fn draw(seed: &mut u64) -> (u64, Vec<usize>) {
    loop {
        *seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        let keys = Vec::from_iter((0..KEYS).filter(|key| *seed >> (32 + key) & 1 == 1));
        if (2..=4).contains(&keys.len()) {
            return (*seed >> 60, keys);
        }
    }
}

impl History {
    fn now(&self) -> u64 {
        self.clock.fetch_add(1, SeqCst) + 1
    }

    fn write(&self, db: &GridKv, client: &mut Client, (kind, keys): (u64, Vec<usize>)) {
        let keys = if kind >= 11 { &keys[1..2] } else { &keys[..] };
        let mut turns = Vec::from_iter(keys.iter().map(|key| self.writes[*key].lock().unwrap()));
        let old = Vec::from_iter(turns.iter().map(|all| all.last().filter(|last| !last.deletes).map(|last| last.id)));
        let (id, names) = (self.now(), Vec::from_iter(keys.iter().copied().map(name)));
        let (value, count, names) =
            (id.to_string(), keys.len().to_string(), Vec::from_iter(names.iter().map(|it| &**it)));
        let pairs = Vec::from_iter(names.iter().flat_map(|name| [*name, &value]));
        match kind {
            0 | 1 => {
                let deleted = client.call(&[&["DEL"], &names[..]].concat()).integer();
                assert_eq!(deleted as usize, old.iter().flatten().count());
            }
            2 | 3 => {
                let swapped = client.call(&[&["EVAL", SWAP, &count], &names[..], &[&value]].concat());
                assert_eq!(Vec::from_iter(swapped.elements().iter().map(found)), old);
            }
            4 => drop(db.command("MSET").args(pairs).wait().unwrap()),
            5..=10 => assert_eq!(client.call(&[&["MSET"], &pairs[..]].concat()), Reply::ok()),
            11 | 12 => block_on(db.set(names[0], value)).unwrap(),
            _ => assert_eq!(client.call(&["SET", names[0], &value]), Reply::ok()),
        }
        let write = Write { id, end: self.now(), deletes: kind < 2 };
        turns.iter_mut().for_each(|all| all.push(write));
    }

    fn note(&self, keys: &[usize], read: impl FnOnce(&[String]) -> Vec<Option<u64>>) {
        let (names, call) = (Vec::from_iter(keys.iter().copied().map(name)), self.now());
        let found = keys.iter().copied().zip(read(&names)).collect();
        let read = (call, self.now(), found);
        self.reads.lock().unwrap().push(read);
    }

    fn read(&self, db: &GridKv, client: &mut Client, (kind, keys): (u64, Vec<usize>)) {
        match kind {
            0..=5 => self.note(&keys, |names| {
                client.call(&[&["MGET".to_owned()], names].concat()).elements().iter().map(found).collect()
            }),
            6..=8 => keys.chunks(1).for_each(|key| self.note(key, |it| vec![found(&client.call(&["GET", &it[0]]))])),
            9 => self.note(&keys[1..2], |names| {
                let (core, name) = (db.core_of(&names[0]), names[0].clone());
                vec![block_on(db.on_core(core, async move |core: CoreHandle| core.read(name, id_in))).unwrap().unwrap()]
            }),
            _ => (0..KEYS).for_each(|key| {
                self.note(&[key], |names| vec![block_on(db.get(&names[0])).unwrap().as_deref().map(id_in)]);
            }),
        }
    }

    fn judge(self) -> Result<(), ListViolation> {
        let writes = self.writes.map(|all| all.into_inner().unwrap());
        let mut all = BTreeMap::<(u64, u64), Vec<ListAccess>>::new();
        for (key, writes) in (0..).zip(&writes) {
            for (len, write) in writes.iter().enumerate() {
                all.entry((write.id, write.end)).or_default().push(ListAccess { key, len, last: None, appends: true });
            }
        }
        for (call, end, found) in self.reads.into_inner().unwrap() {
            let access = |(key, id): (usize, Option<u64>)| {
                let writes = &writes[key];
                let possible = writes.partition_point(|it| it.end < call)..=writes.partition_point(|it| it.id < end);
                let value_after = |len: usize| writes[..len].last().filter(|it| !it.deletes).map(|it| it.id);
                let mut lens = possible.filter(|len| value_after(*len) == id);
                let len = lens.next().unwrap_or_else(|| panic!("key {key} never had {id:?} from {call} to {end}"));
                // An absent key does not tell which of several deletions it shows.
                lens.next().is_none().then_some(ListAccess { key: key as u64, len, last: None, appends: false })
            };
            all.insert((call, end), found.into_iter().filter_map(access).collect());
        }
        let done = |((id, end), accesses)| ListTransaction { id, call: id, outcome: ListOutcome::Done(end, accesses) };
        let lists = (0..).zip(&writes).map(|(key, writes)| (key, writes.iter().map(|it| it.id).collect()));
        check_lists(&Vec::from_iter(all.into_iter().map(done)), &lists.collect())
    }
}

fn builder(cores: usize) -> Builder {
    let builder = Builder::from_config(Config { oversubscribe: true, seed: Some(3), http: None, ..Config::default() });
    let builder = builder.cores(&cores.to_string()).unwrap().together_learning(false);
    builder.listen(([127, 0, 0, 1], 0).into())
}

fn start(cores: usize) -> GridKv {
    builder(cores).start().unwrap()
}

fn record(db: &GridKv, writes: usize) -> History {
    let (history, is_over, connect) =
        (History::default(), AtomicBool::new(false), || Client::connect(db.resp_addr().unwrap()));
    connect().call(&["FLUSHALL"]);
    std::thread::scope(|threads| {
        let (history, is_over) = (&history, &is_over);
        for mut seed in 0..7 {
            threads.spawn(move || {
                let (_ends, mut client) = (RaiseOnDrop(is_over), connect());
                if seed < 3 {
                    return (0..writes).for_each(|_| history.write(db, &mut client, draw(&mut seed)));
                }
                while !is_over.load(SeqCst) {
                    history.read(db, &mut client, draw(&mut seed));
                }
            });
        }
    });
    history
}

fn assert_serializable(cores: usize) {
    let db = start(cores);
    assert_eq!(record(&db, 600).judge(), Ok(()));
    assert!(block_on(db.stats()).unwrap().total().read_cache.hits > 0);
}

#[test]
fn on_two_cores() {
    assert_serializable(2);
}

#[test]
fn on_eight_cores() {
    assert_serializable(8);
}

#[test]
fn on_twenty_cores() {
    assert_serializable(20);
}

#[test]
fn the_judge_refuses_the_histories_of_commands_in_parts() {
    let db = builder(8).together("loose").start().unwrap();
    let violation = until("a read has seen half of a write", || record(&db, 100).judge().err());
    assert!(matches!(violation, ListViolation::Cycle(_)), "{violation}");
}

/// The code adds to a number that clients replace by a larger one. If it wrote an old sum, the number would go back.
#[test]
fn no_mset_comes_between_a_read_and_a_write_in_place() {
    let (db, is_over) = (start(3), AtomicBool::new(false));
    let add = async |core: CoreHandle| {
        for _ in 0..50 {
            let old = core.read(name(0), id_in).unwrap().unwrap_or(0);
            std::thread::yield_now();
            core.write(name(0), (old + 1).to_string()).unwrap();
            core.yield_now().await;
        }
    };
    std::thread::scope(|threads| {
        threads.spawn(|| {
            while !is_over.load(SeqCst) {
                block_on(db.on_core(db.core_of(name(0)), add)).unwrap();
            }
        });
        let (_ends, mut client) = (RaiseOnDrop(&is_over), Client::connect(db.resp_addr().unwrap()));
        for value in (1..200u64).map(|round| round << 32) {
            let pairs = (0..KEYS).flat_map(|key| [name(key), value.to_string()]);
            assert_eq!(client.call(&Vec::from_iter(["MSET".to_owned()].into_iter().chain(pairs))), Reply::ok());
            assert!(found(&client.call(&["GET", &name(0)])) >= Some(value));
        }
    });
}
