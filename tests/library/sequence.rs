//! Embedded nodes whose cluster has a sequencer.

use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::config::ClusterConfig;
use gridkv::{Builder, CommandReply, Config, GridKv, Level, PipelineCall};

use crate::support::{cpus, until};

/// Three nodes of so many cores each, when all know the sequencer.
pub(crate) fn three(cores: usize) -> Vec<GridKv> {
    let mut nodes = Vec::<GridKv>::new();
    for _ in 0..3 {
        let cluster = Some(ClusterConfig { timeout: Duration::from_secs(20), ..ClusterConfig::default() });
        let builder = Builder::from_config(Config { cluster, listen: None, http: None, ..Config::default() });
        let builder = builder.cores(&cores.min(cpus()).to_string()).unwrap().shards(32).unwrap();
        let builder = builder.peer_listen("127.0.0.1:0".parse().unwrap()).shutdown_timeout(Duration::ZERO);
        nodes.push(builder.seeds(nodes.first().map(|seed| seed.peer_addr().unwrap().to_string())).start().unwrap());
    }
    until("all have all copies, and know the sequencer", || {
        let is_ready = |node: &GridKv| {
            let view = block_on(node.cluster_status()).unwrap().unwrap();
            let mut copies =
                view.map.placements.iter().map(|it| it.replicas.iter().filter(|copy| !copy.filling).count());
            view.sequencer.is_some() && copies.all(|count| count == 3)
        };
        nodes.iter().all(is_ready).then_some(())
    });
    nodes
}

fn run(db: &GridKv, calls: impl IntoIterator<Item = PipelineCall>) -> Vec<CommandReply> {
    db.blocking().pipeline(Vec::from_iter(calls)).map(Result::unwrap).collect()
}

#[test]
fn nobody_comes_between_the_calls_of_a_short_pipeline() {
    for cores in [1, 2] {
        let nodes = three(cores);
        std::thread::scope(|threads| {
            for db in &nodes {
                threads.spawn(move || {
                    for _ in 0..100 {
                        let counts = run(db, (0..8).map(|n| PipelineCall::incr(format!("count:{n}"), 1)));
                        assert!(counts.iter().all(|count| *count == counts[0]), "{counts:?}");
                    }
                });
            }
        });
        assert_eq!(block_on(nodes[1].get("count:7")).unwrap().unwrap(), "300");
    }
}

/// Calls that no run takes, or that a run refuses, keep their places among the others.
#[test]
fn a_pipeline_has_the_results_of_single_calls() {
    let long = "x".repeat(3 << 20);
    let lines = "SET a 1;MSET b 2 c 3 d 4 e 5;RENAME b f;MGET a b c f;INCR f;LPUSH a 1;DEL c d none;RPUSH q 1 2;BLPOP p q 1;\
        LMOVE q p LEFT LEFT;SET big LONG;SET g 1;GET big;GET big;GET big;GET big;GET big;GET big;GET big;INCR g;\
        SETRANGE wide 2000000 x;STRLEN wide;DBSIZE;EVAL return(redis.call('INCR','g')) 0;MSET a;NOSUCH;INCR g;FLUSHALL";
    let words = |line: &str| Vec::from_iter(line.split(' ').map(|word| word.replace("LONG", &long)));
    let single = GridKv::builder().cores("1").unwrap().start().unwrap();
    let alone = |words: Vec<String>| single.command(&words[0]).args(&words[1..]).wait();
    let expected = Vec::from_iter(lines.split(';').map(words).map(alone));
    for cores in [1, 2] {
        for db in &three(cores)[..2] {
            let calls = Vec::from_iter(lines.split(';').map(words).map(PipelineCall::command));
            for ((found, expected), line) in db.blocking().pipeline(calls).zip(&expected).zip(lines.split(';')) {
                assert!(found == *expected, "{line} on {cores} cores: {:.200}", format!("{found:?}"));
            }
        }
    }
}

#[test]
fn a_read_at_level_one_shows_the_transactions_and_pipelines_of_its_application() {
    let (nodes, keys) = (three(2), Vec::from_iter((0..20).map(|n| format!("k{n}"))));
    for (round, db) in (1..=120).zip(nodes.iter().cycle()) {
        if round % 2 == 0 {
            run(db, keys.iter().map(|key| PipelineCall::incr(key, 1)));
        } else {
            let mut transaction = db.transaction();
            keys.iter().for_each(|key| _ = transaction.incr(key, 1));
            transaction.commit().wait().unwrap();
        }
        for key in keys.iter().rev() {
            assert_eq!(block_on(db.get_with(key, Level::One)).unwrap().unwrap(), round.to_string());
        }
    }
}
