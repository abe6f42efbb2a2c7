//! Transactions, scripts and commands over several shards: a cluster answers like a single node, and no client sees
//! half of one.
//!
//! Longer, under faults, and with a search for cycles: `gridkv-bench chaos --transactions`.

use super::*;

fn spanning_cluster(count: usize, flags: &[&str]) -> LogCluster {
    LogCluster::start_in(&[("GRIDKV_SPANNING", "1")], count, |_| flags.iter().map(ToString::to_string).collect())
}

/// Commands whose keys are in several shards; `_` stands for a prefix of the keys, and `~` for a space in a script.
const COMMANDS: &str = "MSET _a 1 _b 2 _c 3;MSETNX _a 1 _z 2;MSETNX _y 1 _z 2;DEL _y _z _w;EXISTS _a _b _y;\
    RENAME _a _aa;RENAMENX _aa _b;RENAME _none _b;MGET _a _aa _b;RPUSH _l 3 1 2 4;LMOVE _l _m LEFT RIGHT;\
    LMOVE _l _b LEFT RIGHT;BLMOVE _l _m LEFT RIGHT 1;BLPOP _none _nothing _m _l 1;BLPOP _none _b _m 1;\
    LMPOP 3 _none _l _m RIGHT COUNT 9;SADD _s 1 2 3;SADD _t 2 3 4;SINTERSTORE _u _s _t;SMOVE _s _t 1;SCARD _t;\
    MSET _w2 9 _w3 8;SORT _s BY _w* GET _w* GET #;SORT _s BY _w* STORE _sorted;LRANGE _sorted 0 -1;\
    ZADD _x 1 a 2 b;ZUNIONSTORE _xs 2 _x _u WEIGHTS 2 3;ZRANGE _xs 0 -1 WITHSCORES;BZPOPMIN _none _nothing _xs 1;\
    SET _ttl v EXAT 4000000000;COPY _ttl _ttl2;EXPIRETIME _ttl2;XADD _st 1-1 f v;XGROUP CREATE _st g 0;\
    RENAME _st _st2;XREADGROUP GROUP g c STREAMS _st2 >;BITOP XOR _bits _b _c;GET _bits;\
    MULTI;INCR _b;INCR _c;MGET _b _c;LPOP _m;PUBLISH _channel x;PING;HSET _b f v;EXEC;MULTI;GET _b;GET _c;EXEC;\
    MULTI;RENAME _b _bb;GET _bb;KEYS _bb*;EXEC;WATCH _bb _c;INCR _c;MULTI;INCR _bb;INCR _q;EXEC;\
    WATCH _bb _none;MULTI;INCR _bb;INCR _q;EXEC;\
    EVAL redis.call('set',KEYS[1],'_1')redis.call('set','_1','_2')\
    return~redis.call('get',redis.call('get',KEYS[1])) 1 _p;\
    EVAL redis.call('set','_e',1)redis.call('set','_f',1)return~redis.error_reply('late') 0;MGET _e _f;\
    EVAL return~redis.call('incr',KEYS[1]) 1 _n;EVAL return~redis.call('incr',KEYS[1]) 1 _n;\
    EVAL redis.call('incr',KEYS[2])return~redis.call('incr',KEYS[1]) 2 _n _o;MGET _n _o;\
    SELECT 1;MSET _a 1 _b 2;FLUSHDB;EXISTS _a _b;SELECT 0;EXISTS _c _q";

#[test]
fn every_node_runs_work_over_several_shards_like_a_single_one() {
    // With four nodes each lacks some shards.
    let (cluster, single) = (spanning_cluster(4, &[]), Node::with_cores(1));
    for (at, node) in cluster.nodes.iter().enumerate() {
        let lines =
            COMMANDS.replace('_', &format!("k{at}:")).replace(&format!("errork{at}:"), "error_").replace('~', "\t");
        let [found, expected] = [node, &single].map(|node| {
            let mut client = node.connect();
            client.call(&["HELLO", ["2", "3"][at % 2]]);
            pipeline(&mut client, lines.split(';'))
        });
        for ((line, found), expected) in lines.split(';').zip(found).zip(expected) {
            assert_eq!(found, expected, "{line} at node {at}");
        }
        assert!(info(node, "spanning_transactions:") > 20 && info(node, "split_transactions:") == 0);
    }
    assert_eq!(ask(&mut cluster.nodes[0].connect(), "FLUSHALL"), Reply::ok());
    cluster
        .nodes
        .iter()
        .for_each(|node| until("it is empty", || (ask(&mut node.connect(), "DBSIZE").integer() == 0).then_some(())));
}

const ACCOUNTS: usize = 6;

/// Moves 1 between two accounts, by `MULTI` or by a script that does not declare the second. Returns the last reply.
fn transfer(client: &mut Client, number: usize) -> Option<Reply> {
    let [from, to] =
        [number, number + 1 + number / ACCOUNTS % (ACCOUNTS - 1)].map(|n| format!("account:{}", n % ACCOUNTS));
    if number.is_multiple_of(3) {
        let script = "redis.call('decr', KEYS[1]) return redis.call('incr', ARGV[1])";
        return client.try_call(&["EVAL", script, "1", &from, &to]);
    }
    [&["MULTI"][..], &["DECR", &from], &["INCR", &to]].iter().try_for_each(|words| client.try_call(words).map(drop))?;
    client.try_call(&["EXEC"])
}

#[test]
fn no_reader_sees_half_a_transfer_while_a_coordinator_is_killed() {
    let mut cluster = spanning_cluster(3, &[]);
    let (is_over, done) = (AtomicBool::new(false), AtomicU64::new(0));
    let all = Vec::from_iter(["MGET".to_owned()].into_iter().chain((0..ACCOUNTS).map(|n| format!("account:{n}"))));
    let (clients, mut reader) =
        (Vec::from_iter((0..9).map(|n| cluster.nodes[n % 3].connect())), cluster.nodes[0].connect());
    let mut read_until = |transfers: u64| {
        until("transfers go on, and all keys can be read", || {
            let reply = reader.call(&all);
            let balances = (!reply.is_error()).then(|| reply.elements().iter().filter(|it| **it != Reply::Null))?;
            let sum: i64 = balances.map(|balance| text(balance).parse::<i64>().unwrap()).sum();
            is_over.fetch_or(sum != 0, Ordering::Relaxed);
            assert_eq!(sum, 0, "{reply:?}");
            (done.load(Ordering::Relaxed) >= transfers).then_some(())
        });
    };
    std::thread::scope(|scope| {
        for (first, mut client) in clients.into_iter().enumerate() {
            let (is_over, done) = (&is_over, &done);
            scope.spawn(move || {
                let numbers = (first * 7..100_000).take_while(|_| !is_over.load(Ordering::Relaxed));
                for reply in numbers.map_while(|number| transfer(&mut client, number)) {
                    done.fetch_add(u64::from(!reply.is_error()), Ordering::Relaxed);
                }
            });
        }
        read_until(100);
        cluster.end(2, libc::SIGKILL);
        read_until(done.load(Ordering::Relaxed) + 100);
        is_over.store(true, Ordering::Relaxed);
    });
    read_until(0);
}

#[test]
fn a_waiting_pop_gets_the_first_of_its_keys_that_a_transaction_fills() {
    let cluster = spanning_cluster(3, &[]);
    let (mut waiter, mut writer) = (cluster.nodes[1].connect(), cluster.nodes[0].connect());
    for round in 0..12 {
        let [high, low] = ["high", "low"].map(|name| format!("{name}:{round}"));
        waiter.send_raw(&encode(&["BLPOP", &high, &low, "0"]));
        until("the pop waits", || (info(&cluster.nodes[1], "blocked_clients:") == 1).then_some(()));
        pipeline(&mut writer, ["MULTI", &format!("RPUSH {low} b"), &format!("RPUSH {high} a"), "EXEC"]);
        assert_eq!(waiter.receive().elements(), [Reply::bulk(&high), Reply::bulk("a")]);
        assert_eq!(waiter.call(&["BLPOP", &high, &low, "0"]).elements(), [Reply::bulk(&low), Reply::bulk("b")]);
    }
}

/// It needs no transaction.
#[test]
fn who_has_seen_a_write_of_an_ordered_pipeline_finds_the_earlier_ones() {
    let cluster = LogCluster::start(3, &["--ordered-pipelines"]);
    let (mut writer, mut readers) = (cluster.nodes[0].connect(), [1, 2].map(|at| cluster.nodes[at].connect()));
    let number = |reply: &Reply| if *reply == Reply::Null { 0 } else { text(reply).trim().parse::<usize>().unwrap() };
    std::thread::scope(|scope| {
        let writing = scope.spawn(move || {
            for job in 1..=240 {
                let ready = (0..8).map(|n| encode(&["SET", &format!("ready:{n}"), &job.to_string()]));
                let first = encode(&["SET", &format!("job:{}", job % 8), &(job.to_string() + &" ".repeat(500_000))]);
                writer.send_raw(&Vec::from_iter([first].into_iter().chain(ready).flatten()));
                (0..9).for_each(|_| assert_eq!(writer.receive(), Reply::ok()));
            }
        });
        for read in (0..).take_while(|_| !writing.is_finished()) {
            let reader = &mut readers[read / 8 % 2];
            let ready = number(&ask(reader, &format!("GET ready:{}", read % 8)));
            let job = ask(reader, &format!("GETRANGE job:{} 0 9", ready % 8));
            assert!(ready == 0 || !job.bytes().is_empty() && number(&job) >= ready, "{ready} is announced: {job:?}");
        }
    });
}
