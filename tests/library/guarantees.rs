//! The crate's calls have the guarantees of the node's commands, with the builder's defaults: order and one moment.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures_lite::StreamExt;
use futures_lite::future::{block_on, poll_once};
use gridkv::config::{ClusterConfig, Fsync};
use gridkv::{
    Builder, CommandReply, Config, Error, EvictionPolicy, GridKv, PipelineCall, PipelineOrder, ReplicationMode, Values,
};

use crate::read_cache::backend::LeakyBackend;
use crate::support::resp::{Client, ask};
use crate::support::{PATIENCE, RaiseOnDrop, Scratch, cpus, until};

const HOUR: Duration = Duration::from_secs(3600);

fn builder() -> Builder {
    GridKv::builder().cores(&cpus().min(2).to_string()).unwrap().shards(32).unwrap().spin(Duration::ZERO)
}

fn start_member(builder: Builder, seed: Option<&GridKv>) -> GridKv {
    let builder = builder.peer_listen("127.0.0.1:0".parse().unwrap()).shutdown_timeout(Duration::ZERO);
    builder.seeds(seed.map(|seed| seed.peer_addr().unwrap().to_string())).start().unwrap()
}

/// Three nodes, when each has all shards.
fn three(builder: Builder) -> Vec<GridKv> {
    let mut nodes = Vec::new();
    (0..3).for_each(|_| nodes.push(start_member(builder.clone(), nodes.first())));
    let is_whole = |node: &GridKv| {
        let view = block_on(node.cluster_status()).unwrap().unwrap();
        let mut copies = view.map.placements.iter().map(|it| it.replicas.iter().filter(|copy| !copy.filling).count());
        copies.all(|count| count == 3)
    };
    until("all have all copies", || nodes.iter().all(is_whole).then_some(()));
    nodes
}

fn has_sequencer(db: &GridKv) -> bool {
    block_on(db.cluster_status()).unwrap().unwrap().sequencer.is_some()
}

/// Runs a test with a node that writes and one that reads, in each kind of node and cluster.
macro_rules! in_each_place {
    ($($test:ident)*) => {$(
        mod $test {
            use super::*;

            #[test]
            fn on_one_node() {
                let folder = Scratch::new("guarantees");
                let alone = [builder(), builder().read_cache(0), builder().data(&folder, Fsync::Never)];
                for db in alone.map(|it| it.start().unwrap()).into_iter().chain([start_member(builder(), None)]) {
                    $test(&db, &db, 60);
                }
            }

            #[test]
            fn in_a_cluster() {
                for builder in [builder(), builder().cores("1").unwrap().read_leases(true)] {
                    let nodes = three(builder);
                    until("all know the sequencer", || nodes.iter().all(has_sequencer).then_some(()));
                    $test(&nodes[1], &nodes[2], 12);
                }
            }

            #[test]
            fn without_the_sequence() {
                // A call for many keys may wait long for the locks of a writer that never pauses.
                let cluster = Some(ClusterConfig { timeout: Duration::from_secs(20), ..ClusterConfig::default() });
                let patient = Builder::from_config(Config { cluster, listen: None, http: None, ..Config::default() });
                let nodes = three(patient.cores("1").unwrap().shards(32).unwrap().sequence(false));
                $test(&nodes[1], &nodes[2], 6);
            }
        }
    )*};
}

in_each_place! {
    a_pipeline_keeps_its_order
    calls_for_many_keys_are_one_step
    long_calls_for_many_keys_have_a_result_for_each
    an_update_or_a_delete_of_an_absent_key_ends_its_load
}

/// Repeats `write` with rising numbers, from 1, while `read` runs so many times.
fn beside(write: impl Fn(u64) + Sync, reads: usize, read: impl FnMut(usize)) {
    let is_over = AtomicBool::new(false);
    write(1);
    std::thread::scope(|threads| {
        let _stops = RaiseOnDrop(&is_over);
        threads.spawn(|| (2..).take_while(|_| !is_over.load(SeqCst)).for_each(&write));
        (0..reads).for_each(read);
    });
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}:{n}")).collect()
}

fn number(bytes: Option<&[u8]>) -> Option<u64> {
    bytes.map(|bytes| str::from_utf8(bytes).unwrap().parse().unwrap())
}

/// One pipeline raises counters from the first to the last, and another reads them from the last to the first.
fn a_pipeline_keeps_its_order(writer: &GridKv, reader: &GridKv, reads: usize) {
    let keys = names("count", 24);
    let write = |round: u64| {
        let call = |(at, key): (usize, &String)| match at % 3 {
            0 => PipelineCall::set(key, round.to_string()),
            // It fits no run of a node that is alone.
            1 if at == 10 => PipelineCall::command(["MSET", key, &round.to_string(), "a", "", "b", "", "c", ""]),
            _ => PipelineCall::incr(key, 1),
        };
        writer.blocking().pipeline(Vec::from_iter(keys.iter().enumerate().map(call))).for_each(|it| _ = it.unwrap());
    };
    beside(write, reads, |_| {
        let counts = reader.blocking().pipeline(Vec::from_iter(keys.iter().rev().map(PipelineCall::get)));
        let counts = Vec::from_iter(counts.map(|count| number(count.unwrap().as_bytes()).unwrap()));
        assert!(counts.is_sorted(), "{counts:?}");
    });
}

fn calls_for_many_keys_are_one_step(writer: &GridKv, reader: &GridKv, reads: usize) {
    let (keys, short) = (names("m", 8), Vec::from_iter((0..8).map(|n| n.to_string())));
    let write = |round: u64| match round % 4 {
        0 => assert_eq!(writer.blocking().delete_many(&keys), Ok(vec![Ok(true); 8])),
        1 => {
            let pairs = Vec::from_iter(keys.iter().map(|key| (key, round.to_string())));
            assert_eq!(writer.blocking().set_many(&pairs), Ok(vec![Ok(()); 8]));
        }
        _ => {
            let mut transaction = writer.transaction();
            keys.iter().for_each(|key| _ = transaction.incr(key, 1));
            transaction.commit().wait().unwrap();
        }
    };
    let numbers = |values: Values| Vec::from_iter(values.iter().map(|value| number(value.unwrap().as_deref())));
    beside(write, 4 * reads, |nth| {
        let own = keys.clone();
        let found = match nth % 4 {
            0 => numbers(reader.blocking().get_many(&keys).unwrap()),
            1 => reader.blocking().map::<u64>("m").get_many(&short).unwrap(),
            2 => numbers(reader.blocking().on_core(0, async move |core| core.get_many(&own).await).flatten().unwrap()),
            _ => {
                let values = reader.command("MGET").args(&keys).wait().unwrap();
                values.as_list().unwrap().iter().map(|value| number(value.as_bytes())).collect()
            }
        };
        assert!(found.iter().all(|number| *number == found[0]), "read {}: {found:?}", nth % 4);
    });
}

/// These are too long for a run.
fn long_calls_for_many_keys_have_a_result_for_each(writer: &GridKv, reader: &GridKv, _: usize) {
    let (writer, reader) = (writer.blocking(), reader.blocking());
    writer.list("list").push_back("item").wait().unwrap();
    for (count, len) in [(3, 1), (5000, 1), (30, 100 << 10)] {
        let mut keys = names("long", count);
        let pairs = Vec::from_iter(keys.iter().map(|key| (key.clone(), [key.as_bytes(), &vec![7; len]].concat())));
        assert_eq!(writer.set_many(&pairs), Ok(vec![Ok(()); count]));
        keys.extend(["absent", "list"].map(String::from));
        let own = keys.clone();
        let on_core = reader.on_core(0, async move |core| core.get_many(&own).await).flatten();
        for values in [reader.get_many(&keys), on_core, reader.get_many_in_parts(&keys)].map(Result::unwrap) {
            assert!(pairs.iter().enumerate().all(|(at, (_, value))| values.get(at) == Some(value)));
            assert_eq!([values.result(count), values.result(count + 1)], [Ok(None), Err(Error::WrongType)]);
        }
        keys[count + 1] = keys[0].clone();
        assert_eq!(writer.delete_many(&keys), Ok([vec![Ok(true); count], vec![Ok(false); 2]].concat()));
    }
}

fn an_update_or_a_delete_of_an_absent_key_ends_its_load(writer: &GridKv, loader: &GridKv, _: usize) {
    let (writer, loader) = (writer.blocking(), loader.blocking());
    let changes: [&dyn Fn(); 3] = [
        &|| assert_eq!(writer.update("price:0", |_| None::<String>), Ok(None)),
        &|| assert_eq!(writer.map::<u32>("price").ttl(HOUR).update("1", |old| old), Ok(None)),
        &|| assert!(writer.delete_many(&names("price", 9)).is_ok()),
    ];
    for (key, change) in names("price", 3).iter().zip(changes) {
        let load = || {
            change();
            Ok::<_, Error>("old")
        };
        assert_eq!(loader.get_or_load(key, HOUR, load).unwrap(), "old");
        assert_eq!(loader.get(key), Ok(None), "{key}");
    }
}

#[test]
fn an_update_of_an_absent_key_begins_again_after_a_write() {
    let db = builder().start().unwrap().blocking();
    let change = |old: Option<&[u8]>| {
        old.is_none().then(|| db.set("key", "1").unwrap());
        old.map(|old| [old, b"0"].concat())
    };
    assert_eq!(db.update("key", change).unwrap().unwrap(), "10");
}

#[test]
fn no_update_is_skipped_with_a_read_quorum_of_one() {
    let nodes = three(builder().cores("1").unwrap().replicas(3, 2, 1));
    for (at, key) in names("n", 150).iter().enumerate() {
        let [here, there] = [at, at + 1].map(|at| nodes[at % 3].blocking().map::<u64>("n"));
        here.get(key).and(there.set(key, &1)).unwrap();
        assert_eq!(here.update(key, |number| Some(number? + 1)), Ok(Some(2)));
    }
}

#[test]
fn a_full_node_refuses_all_pairs_unless_they_are_written_in_parts() {
    let db = builder().max_memory(16 << 20).start().unwrap().blocking();
    let pairs = |round: usize| Vec::from_iter(names(&round.to_string(), 20).into_iter().map(|key| (key, [7; 10_000])));
    let refused =
        (0..1000).find(|round| db.set_many(&pairs(*round)).inspect(|all| assert_eq!(*all, vec![Ok(()); 20])).is_err());
    let refused = refused.expect("the node fills up");
    assert_eq!(db.set_many(&pairs(refused)), Err(Error::OutOfMemory));
    assert_eq!(db.get_many(&names(&refused.to_string(), 20)).unwrap().found(), 0);
    db.delete_many(&names("0", 20)).unwrap();
    let results = db.set_many_in_parts(&Vec::from_iter((1000..1100).flat_map(pairs))).unwrap();
    assert!(results.contains(&Err(Error::OutOfMemory)));
}

/// A core takes a run before the calls in its lanes.
#[test]
fn no_run_passes_a_write_that_was_given_up() {
    let (db, keys) = (builder().read_cache(0).start().unwrap(), names("key", 8));
    for round in 0..60 {
        keys.iter().for_each(|key| _ = block_on(poll_once(db.set(key, "dropped"))));
        match round % 2 {
            0 => _ = db.blocking().set_many(&Vec::from_iter(keys.iter().map(|key| (key, "later")))).unwrap(),
            _ => db
                .blocking()
                .pipeline(Vec::from_iter(keys.iter().map(|key| PipelineCall::set(key, "later"))))
                .for_each(drop),
        }
        assert!(keys.iter().all(|key| db.blocking().get(key).unwrap().unwrap() == "later"), "round {round}");
    }
}

#[test]
fn an_unordered_pipeline_keeps_the_order_of_each_key() {
    let unordered = builder().pipeline_order(PipelineOrder::Off);
    let leaderless = builder().replication(ReplicationMode::Leaderless);
    for nodes in [vec![unordered.clone().start().unwrap()], three(unordered), three(leaderless)] {
        let counts = nodes[0].blocking().pipeline((0..200).map(|n| PipelineCall::incr((n % 10).to_string(), 1)));
        assert_eq!(Vec::from_iter(counts), Vec::from_iter((0..200).map(|n| Ok(CommandReply::Integer(n / 10 + 1)))));
    }
}

#[test]
fn no_write_of_a_pipeline_runs_behind_one_that_the_cluster_has_failed() {
    let nodes = three(builder().cores("1").unwrap().sequence(false));
    nodes[1..].iter().for_each(|node| _ = node.blocking().close());
    let results = Vec::from_iter(nodes[0].blocking().pipeline((0..2000).map(|n| PipelineCall::incr(n.to_string(), 1))));
    let is_behind = |result: &_| matches!(result, Err(Error::Reply(text)) if text.contains("an earlier command"));
    assert!(results[0].is_err() && results[1..].iter().all(is_behind), "{:?}", &results[..2]);
}

#[test]
fn the_error_of_a_script_is_no_outage() {
    let nodes = three(builder().cores("1").unwrap());
    for text in ["UNKNOWN job", "CLUSTERDOWN says a script"] {
        let script = PipelineCall::command(["EVAL", "return redis.error_reply(ARGV[1])", "1", "job", text]);
        let results = Vec::from_iter(nodes[0].blocking().pipeline([script, PipelineCall::incr(text, 1)]));
        assert_eq!(results, [Err(Error::Reply(text.into())), Ok(CommandReply::Integer(1))]);
        let mut transaction = nodes[0].transaction();
        let script = transaction.command(["EVAL", "return redis.error_reply(ARGV[1])", "1", "job", text]);
        assert_eq!(transaction.commit().wait().unwrap().get(script), Err(Error::Reply(text.into())));
    }
}

#[test]
fn an_awaited_range_shows_one_moment() {
    const COUNT: usize = 1000;
    let (db, items) = (builder().start().unwrap(), names("item", COUNT));
    let (list, ranking, hash, set) = (db.list("list"), db.sorted_set("ranking"), db.hash("hash"), db.members("set"));
    let stream = db.stream("stream");
    list.extend(&items).wait().unwrap();
    ranking.add_many(items.iter().map(|item| (item, 0.0))).wait().unwrap();
    hash.set_many(items.iter().map(|item| (item, ""))).wait().unwrap();
    set.add_many(&items).wait().unwrap();
    items.iter().for_each(|item| _ = stream.add([("item", item)]).wait().unwrap());
    // Each collection keeps its size.
    let write = |round: u64| {
        let [old, new] = [round - 1, round - 1 + COUNT as u64].map(|n| format!("item:{n}"));
        let mut step = db.transaction();
        step.add(list.move_front_to("list"));
        step.add(ranking.pop_min());
        step.add(ranking.add(&new, round as f64));
        _ = (step.add(hash.remove(&old)), step.add(hash.set(&new, "")));
        _ = (step.add(set.remove(&old)), step.add(set.add(&new)));
        _ = (step.add(stream.add([("item", &new)])), step.add(stream.trim(COUNT as u64)));
        step.commit().wait().unwrap().check().unwrap();
    };
    fn sizes<T, K: Ord>(all: Result<Vec<T>, Error>, name: impl Fn(T) -> K) -> [usize; 2] {
        let all = all.unwrap();
        [all.len(), BTreeSet::from_iter(all.into_iter().map(name)).len()]
    }
    beside(write, 8, |_| {
        let found = [
            sizes(list.range(..).wait(), |item| item),
            sizes(block_on(list.iter().into_future()), |item| item),
            sizes(ranking.rev_range(..).wait(), |(member, _)| member),
            sizes(ranking.range_by_score(..).wait(), |(member, _)| member),
            sizes(hash.iter().wait(), |(field, _)| field),
            sizes(set.iter().wait(), |member| member),
            sizes(stream.range(..).wait(), |entry| entry.id),
        ];
        assert_eq!(found, [[COUNT; 2]; 7]);
    });
    let mut begun = list.range(10..700);
    block_on(begun.next()).unwrap().unwrap();
    assert_eq!((begun.wait().unwrap().len(), list.range(10..700).wait().unwrap().len()), (689, 690));
}

#[test]
fn a_write_quorum_of_one_evicts_keeps_collections_and_fills_a_new_node() {
    let cache = builder().cores("1").unwrap().max_memory(16 << 20).eviction(EvictionPolicy::AllkeysLfu);
    let mut nodes = three(cache.clone().replicas(3, 1, 1));
    let db = nodes[0].blocking();
    names("filler", 250).iter().for_each(|key| db.set(key, vec![0; 100_000]).unwrap());
    db.clear().unwrap();
    let keys = names("key", 30);
    keys.iter().for_each(|key| _ = db.list(key).push_back(key).wait().unwrap());
    _ = nodes.pop().unwrap().blocking().close();
    let new = start_member(cache, nodes.first());
    let late = async {
        smol::Timer::after(PATIENCE).await;
        panic!("the new node has not become ready");
    };
    block_on(futures_lite::future::or(new.ready(), late)).unwrap();
    assert!(keys.iter().all(|key| new.list(key).get(0).wait().unwrap().unwrap() == key));
}

/// Locks are stored as a hash, which such a backend cannot hold.
#[test]
fn a_cluster_with_a_custom_backend_writes_several_shards_only_if_parts_are_allowed() {
    let nodes =
        three(builder().custom_backend("mine", LeakyBackend::<false>::make).listen("127.0.0.1:0".parse().unwrap()));
    let mut client = Client::connect(nodes[0].resp_addr().unwrap());
    let mut both = |line: &str| {
        let (name, rest) = line.split_once(' ').unwrap();
        let of_crate = rest.split(' ').fold(nodes[1].command(name), |call, word| call.arg(word)).wait();
        [
            format!("{:?}", ask(&mut client, line)),
            of_crate.map_or_else(|error| error.to_string(), |reply| format!("{reply:?}")),
        ]
    };
    for line in ["MSET a 1 b 2 c 3", "DEL a b c", "UNLINK a b c"] {
        assert!(both(line).iter().all(|reply| reply.contains("only within one shard")), "{line}");
    }
    for line in ["MSET {t}a 1 {t}b 2", "EXISTS a b c", "CONFIG SET refuse-parts no", "MSET a 1 b 2 c 3"] {
        assert!(!both(line).iter().any(|reply| reply.contains("ERR")), "{line}");
    }
    assert_eq!(nodes[2].blocking().get("b").unwrap().as_deref(), Some(&b"2"[..]));
}
