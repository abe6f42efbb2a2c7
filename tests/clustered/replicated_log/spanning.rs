//! Transactions, scripts and commands over several shards: a cluster answers like a single node, and no client sees
//! half of one.
//!
//! Longer, under faults, and with a search for cycles: `gridkv-bench chaos --transactions`.

use super::*;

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
    SELECT 2;SET _only 1;EVAL return~redis.call('randomkey') 0;DEL _only;\
    SELECT 1;MSET _a 1 _b 2;FLUSHDB;EXISTS _a _b;SELECT 0;EXISTS _c _q";

#[test]
fn every_node_runs_work_over_several_shards_like_a_single_one() {
    // With four nodes each lacks some shards. A learned rule would move watched keys, which aborts their `EXEC`.
    let (cluster, single) = (log_cluster(4, &["--together-learning=false", SPREAD, UNORDERED]), Node::with_cores(1));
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
        assert!(info(node, "spanning_transactions:") > 10 && info(node, "split_transactions:") == 0);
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
    let mut cluster = log_cluster(3, &[]);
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
fn the_transactions_of_a_pipeline_share_their_commits_and_keep_their_order() {
    let (cluster, single) = (log_cluster(3, &[SPREAD, UNORDERED]), Node::with_cores(1));
    let transfers = (0..64).map(|n| format!("MULTI;INCR left;INCRBY right {n};EXEC;MSET a {n} b {n} c{n} {n}"));
    let mixed = "MGET a b;MGET left right c7;MULTI;SET a x;INCR b;INCR a;EXEC;MULTI;GETDEL a;LPOP b;EXEC;MGET a b;\
        MSET a 1 b 2;MULTI;SET a 2;NOSUCH;EXEC;MULTI;SET a 3;SET b 3;DISCARD;RENAME a c0;MSET a 4 b 4;GET a;\
        MSET a 5 b 5;MULTI;SELECT 1;SET a 6;SET b 6;EXEC;MGET a b;SELECT 0;MSET a 7 b 7;MULTI;INCR a;EXEC;MGET a b;\
        WATCH a;MSET a 8 b 8;MULTI;SET a 9;SET b 9;EXEC;WATCH b;RENAME b c1;MULTI;SET a 9;SET b 9;EXEC;MGET a b;\
        DEL a b;MULTI;INCR a;INCR b;PUBLISH c x;EXEC;EVAL return\tredis.call('incr','b') 1 a;EXISTS a b c0";
    let lines = Vec::from_iter(transfers).join(";");
    for (lines, most) in [(&*lines, 64), (mixed, 100)] {
        let [found, expected] =
            [&cluster.nodes[0], &single].map(|node| pipeline(&mut node.connect(), lines.split(';')));
        assert_eq!(found, expected);
        assert!((1..most).contains(&info(&cluster.nodes[0], "spanning_transactions:")));
    }
}

#[test]
fn clients_on_one_hot_key_and_on_keys_in_opposite_orders_all_end() {
    let cluster = log_cluster(3, &[]);
    let script = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";
    std::thread::scope(|scope| {
        for (n, mut client) in (0..64).map(|n| (n, cluster.nodes[n % 3].connect())) {
            scope.spawn(move || {
                let [first, second] = if n % 2 == 0 { ["one", "two"] } else { ["two", "one"] };
                for [a, b] in [["hot", &format!("cold:{n}")], [first, second]] {
                    let replies = pipeline(&mut client, ["MULTI", &format!("INCR {a}"), &format!("INCR {b}"), "EXEC"]);
                    assert_eq!(replies[3].elements().len(), 2);
                    assert!(client.call(&["EVAL", script, "2", a, b]).integer() > 1);
                }
            });
        }
    });
    let counts = ask(&mut cluster.nodes[0].connect(), "MGET hot one two cold:63");
    assert_eq!(counts.elements(), ["128", "128", "128", "2"].map(Reply::bulk));
}

#[test]
fn work_that_exceeds_one_commit_is_one_step() {
    let cluster = log_cluster(3, &["--maxmemory-clients", "1gb", SPREAD]);
    let (node, value) = (&cluster.nodes[0], "v".repeat(MIB));
    let (mut client, keys) = (node.connect(), Vec::from_iter((0..49).map(|n| format!("key:{n}"))));
    let all = |name| Vec::from_iter([name].into_iter().chain(keys.iter().flat_map(|key| [key.as_str(), &value])));
    assert_eq!(client.call(&all("MSETNX")), Reply::Integer(1));
    assert_eq!(ask(&mut client, "EXISTS key:0 key:1 key:48"), Reply::Integer(3));
    assert!([vec!["MULTI"], all("MSET"), vec!["RPUSH", "list", "a"]].iter().all(|it| !client.call(it).is_error()));
    assert_eq!(ask(&mut client, "EXEC").elements(), [Reply::ok(), Reply::Integer(1)]);
    assert_eq!(info(node, "split_transactions:"), 0);
}

#[test]
fn the_replies_of_all_shards_count_against_the_memory_of_clients() {
    let cluster = log_cluster(3, &["--maxmemory-clients", "16mb"]);
    let (node, value) = (&cluster.nodes[0], "v".repeat(MIB / 4));
    let (mut client, keys) = (node.connect(), Vec::from_iter((0..32).map(|n| format!("key:{n}"))));
    keys.iter().for_each(|key| assert_eq!(client.call(&["SET", key, &value]), Reply::ok()));
    // Each shard's reply fits by itself.
    let many = Vec::from_iter(["MGET"].into_iter().chain(keys.iter().map(String::as_str).cycle().take(32 * 8)));
    assert!(matches!(client.call(&many), Reply::Error(text) if text.starts_with("OOM")));
    assert_eq!(client.call(&many[..5]).elements(), [(); 4].map(|()| Reply::bulk(&value)));
}

#[test]
fn a_node_that_has_all_shards_beside_a_drained_one_runs_transactions_of_both() {
    let cluster = log_cluster(2, &[]);
    let drained = cluster.nodes[0].membership()["no"].to_string();
    assert_eq!(cluster.nodes[1].connect().call(&["CLUSTER", "GRIDKV", "DRAIN", &drained]), Reply::ok());
    until("it has no copy", || (cluster.nodes[0].membership()["shards"] == 0).then_some(()));
    for node in &cluster.nodes {
        until("no shard moves", || (node.status()["shards"]["moving"] == 0).then_some(()));
        let renames = (0..16).map(|n| format!("RENAME k{n} k{}", n + 1));
        let lines = ["SET k0 v".to_owned()].into_iter().chain(renames).chain(["FLUSHALL".to_owned()]);
        pipeline(&mut node.connect(), lines).into_iter().for_each(|reply| assert_eq!(reply, Reply::ok()));
    }
}

#[test]
fn the_runs_that_find_the_keys_of_a_script_share_its_time_limit() {
    let cluster = log_cluster(3, &["--script-time-limit", "100ms", SPREAD, UNORDERED]);
    let mut client = cluster.nodes[0].connect();
    pipeline(&mut client, (0..2000).map(|n| format!("SET link:{n} link:{}", n + 1)));
    let script = "redis.call('set', 'mark', 1) local key = 'link:0' while key do key = redis.call('get', key) end";
    assert!(matches!(client.call(&["EVAL", script, "0"]), Reply::Error(text) if text.contains("script-time-limit")));
    assert_eq!(ask(&mut client, "EXISTS mark link:7"), Reply::Integer(1));
}

#[test]
fn a_waiting_pop_gets_the_first_of_its_keys_that_a_transaction_fills() {
    let cluster = log_cluster(3, &[]);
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

#[test]
fn who_has_seen_a_write_of_an_ordered_pipeline_finds_the_earlier_ones() {
    let cluster = log_cluster(3, &["--pipeline-order=on"]);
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
