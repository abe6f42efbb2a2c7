//! Where keys are changes no result: not for a large collection on another node, for eviction, or for messages.

use super::*;

/// Commands on the keys that the test below makes large. `_` stands for a prefix.
const ON_LARGE: &str = "BRPOP _none _list _other 1;LMPOP 3 _none _other _list LEFT COUNT 2;\
    LMOVE _list _small LEFT RIGHT;LMOVE _small _list LEFT LEFT;RPOPLPUSH _list _other;\
    BLMOVE _other _list RIGHT RIGHT 1;BRPOPLPUSH _none _list 0.01;LMOVE _list _set LEFT LEFT;\
    LMOVE _set _list LEFT LEFT;LMOVE _list _other UP LEFT;LMOVE _none _set LEFT LEFT;SMOVE _set _set2 m7;\
    SMOVE _set _set2 absent;SMOVE _set _few m8;SMOVE _few _set2 m8;SMOVE _set _list m9;BZPOPMAX _none _sorted 1;\
    ZMPOP 2 _sorted _none MIN COUNT 2;BLPOP _set _list 1;EXISTS _list _set _none _sorted;MULTI;LPOP _list;\
    LMOVE _list _other LEFT LEFT;LLEN _other;LINDEX _other 0;HINCRBY _hash m5 2;PEXPIREAT _hash 4000000000000;EXEC;\
    EVAL return{redis.call('HGET',KEYS[1],redis.call('ZPOPMIN',KEYS[2])[1]),redis.call('RPUSH',KEYS[3],\
    'x')} 3 _hash _sorted _list;EVAL redis.call('LPOP',KEYS[1])redis.call('SADD',KEYS[2],\
    'new')error('stop') 2 _list _set;EVAL redis.call('LTRIM',KEYS[1],1,0)return{redis.call('LMPOP',2,KEYS[1],KEYS[2],\
    'LEFT'),redis.call('EXISTS',KEYS[1])} 2 _other _list;EVAL redis.call('SREM',KEYS[1],'m1')return{redis.call('DEL',\
    KEYS[1],KEYS[2]),redis.call('SADD',KEYS[1],'a')} 2 _set2 _few;LLEN _list;LRANGE _list 0 1;LRANGE _list -2 -1;\
    LLEN _other;LLEN _small;SCARD _set;SMEMBERS _set2;ZCARD _sorted;PEXPIRETIME _hash";

fn fill_large(client: &mut Client, prefix: &str) {
    let fill = "for n = 1, 3000 do local member = 'm' .. n local pad = n .. string.rep('.', 80) \
        if ARGV[1] == 'RPUSH' then redis.call('RPUSH', KEYS[1], pad) \
        elseif ARGV[1] == 'SADD' then redis.call('SADD', KEYS[1], member, pad) \
        elseif ARGV[1] == 'ZADD' then redis.call('ZADD', KEYS[1], n, member, n + 1e6, pad) \
        else redis.call('HSET', KEYS[1], member, n, pad, n) end end";
    let kinds = ["list RPUSH", "other RPUSH", "set SADD", "set2 SADD", "sorted ZADD", "hash HSET"];
    for (key, command) in kinds.map(|kind| kind.split_once(' ').unwrap()) {
        assert_eq!(client.call(&["EVAL", fill, "1", &format!("{prefix}{key}"), command]), Reply::Null);
    }
}

#[test]
fn work_on_large_collections_of_other_nodes_answers_like_a_single_node() {
    let (cluster, single) = (log_cluster(4, &["--replicas", "1", "--together-learning=false"]), Node::with_cores(1));
    for (at, node) in cluster.nodes.iter().enumerate() {
        let lines = ON_LARGE.replace('_', &format!("{at}:"));
        let [found, expected] = [node, &single].map(|node| {
            let mut client = node.connect();
            client.call(&["HELLO", ["2", "3"][at % 2]]);
            fill_large(&mut client, &format!("{at}:"));
            let mut replies = pipeline(&mut client, lines.split(';'));
            let drain =
                "local n = 0 while redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'LEFT') do n = n + 1 end return n";
            replies.push(client.call(&["EVAL", drain, "2", &format!("{at}:list"), &format!("{at}:drained")]));
            replies
        });
        for ((line, found), expected) in lines.split(';').chain(["drain"]).zip(found).zip(expected) {
            assert_eq!(found, expected, "{line} at node {at}");
        }
    }
}

#[test]
fn each_node_pops_and_moves_between_lists_that_fit_into_no_message() {
    let cluster = log_cluster(4, &["--replicas", "1", "--together-learning=false", "--cluster-timeout", "10s"]);
    let (client, job) = (&mut cluster.nodes[0].connect(), "j".repeat(500_000));
    for list in ["low", "running"] {
        (0..110).for_each(|_| assert!(!client.call(&["RPUSH", list, &job]).is_error()));
    }
    for client in &mut cluster.nodes.iter().map(Node::connect).collect::<Vec<_>>() {
        assert_eq!(ask(client, "BRPOP high low running 1").elements(), [Reply::bulk("low"), Reply::bulk(&job)]);
        assert_eq!(ask(client, "LMOVE low running LEFT RIGHT"), Reply::bulk(&job));
        let script = "return #redis.call('LINDEX', KEYS[1], 7) + redis.call('EXISTS', KEYS[2])";
        assert_eq!(client.call(&["EVAL", script, "2", "low", "running"]), Reply::Integer(500_001));
    }
    assert_eq!(pipeline(client, ["LLEN low", "LLEN running"]), [102, 114].map(Reply::Integer));
}

fn assert_jobs_take_the_room_of_old_keys(nodes: &[Node]) {
    let (client, value) = (&mut nodes[0].connect(), "v".repeat(1000));
    let mut write = |keys: Vec<String>| {
        let replies = pipeline(client, keys.iter().map(|key| format!("SET {key} {value}")));
        assert!(replies.iter().all(|reply| *reply == Reply::ok()), "{:?}", replies.iter().find(|it| it.is_error()));
    };
    let named = |prefix: &str, from: usize| Vec::from_iter((from..from + 20).map(|n| format!("{prefix}{n}")));
    (0..10_000).step_by(20).for_each(|from| write(named("old:", from)));
    let filled = std::time::Instant::now();
    until("those keys are old", || (filled.elapsed().as_secs() >= 4).then_some(()));
    (0..2000).step_by(20).for_each(|from| write(named("{jobs}:", from)));
    let exists = |prefix: &str, count: usize| {
        let replies = pipeline(&mut nodes[0].connect(), (0..count).map(|n| format!("EXISTS {prefix}{n}")));
        replies.iter().map(Reply::integer).sum::<i64>()
    };
    let (jobs, old) = (exists("{jobs}:", 2000), exists("old:", 10_000));
    assert!(jobs > 1940 && old > 3000, "{jobs} jobs and {old} old keys are left");
}

const CACHE: [&str; 4] = ["--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru"];

#[test]
fn new_keys_of_one_shard_take_the_room_of_old_keys_of_other_primaries() {
    assert_jobs_take_the_room_of_old_keys(&Cluster::of_three_with(&CACHE).nodes);
}

#[test]
fn new_keys_of_one_shard_take_the_room_of_old_keys_of_other_cores() {
    assert_jobs_take_the_room_of_old_keys(&[Node::start(&[&CACHE[..], &["--cores", "4", "--oversubscribe"]].concat())]);
}

#[test]
fn the_messages_of_scripts_on_one_key_and_of_each_client_keep_their_order_on_all_nodes() {
    let cluster = log_cluster(3, &[]);
    let mut subscribers = Vec::from_iter([0, 1, 1, 2].map(|at| cluster.nodes[at].connect()));
    subscribers.iter_mut().for_each(|subscriber| assert!(!ask(subscriber, "SUBSCRIBE news").is_error()));
    let script = "local n = redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'news', n) return n";
    std::thread::scope(|scope| {
        for mut client in (0..6).map(|n| cluster.nodes[n % 3].connect()) {
            scope.spawn(move || {
                for _ in 0..150 {
                    let number = client.call(&["EVAL", script, "1", "counter"]).integer();
                    assert_eq!(ask(&mut client, &format!("PUBLISH news -{number}")), Reply::Integer(4));
                }
            });
        }
    });
    for subscriber in &mut subscribers {
        let mut last = 0;
        for number in (0..1800).map(|_| text(&subscriber.receive().elements()[2]).parse::<i64>().unwrap()) {
            assert!(number == last + 1 || (-last..0).contains(&number), "{number} comes behind {last}");
            last = last.max(number);
        }
    }
}
