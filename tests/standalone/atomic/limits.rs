//! At a limit of time or memory a transaction runs whole or not at all, wherever its keys are.

use super::{assert_error, eval, multi};
use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node, until};

/// The keys of a test are in one shard, or apart.
const PREFIXES: [&str; 4] = ["{one}", "a:", "b:", "c:"];

/// Runs a test on one core, on two, and on three nodes.
fn everywhere(flags: &[&str], test: impl Fn(&mut Client, &str)) {
    let flags = [flags, &["--together-learning=false"]].concat();
    let each = |node: &Node| {
        for prefix in PREFIXES {
            let client = &mut node.connect();
            assert_eq!(ask(client, "FLUSHALL"), Reply::ok());
            test(client, prefix);
        }
    };
    ["1", "2"]
        .iter()
        .for_each(|cores| each(&Node::start(&[&flags[..], &["--cores", cores, "--oversubscribe"]].concat())));
    each(&Cluster::of_three_with(&flags).nodes[0]);
}

fn multi_of(client: &mut Client, prefix: &str, lines: &str) -> Reply {
    multi(client, &Vec::from_iter(lines.replace('#', prefix).split(';')))
}

#[test]
fn a_transaction_that_outlasts_the_time_of_scripts_runs_whole() {
    everywhere(&["--script-time-limit", "1ms"], |client, prefix| {
        let each = |line: &str| Vec::from_iter((0..500).map(|n| line.replace('?', &n.to_string()))).join(";");
        assert!(!multi_of(client, prefix, &each("SET #old? v")).is_error());
        let replies = multi_of(client, prefix, &(each("COPY #old? #new?;DEL #old?") + ";PUBLISH news moved"));
        assert_eq!(replies.elements()[..1000], vec![Reply::Integer(1); 1000]);
    });
}

#[test]
fn a_script_that_is_stopped_takes_its_transaction_along() {
    everywhere(&["--script-time-limit", "30ms"], |client, prefix| {
        multi_of(client, prefix, "SET #a 1;SET #b 1");
        let reply = multi_of(client, prefix, "DEL #a;EVAL while\ttrue\tdo\tend 0;DEL #b");
        assert_error(reply, "EXECABORT");
        assert_eq!(ask(client, &format!("EXISTS {prefix}a {prefix}b")), Reply::Integer(2));
        // Its own error is none of a limit.
        let replies = multi_of(client, prefix, "DEL #a;EVAL return\tredis.error_reply('OOM\\32own') 0;DEL #b");
        assert_eq!(Vec::from_iter(replies.elements().iter().map(Reply::is_error)), [false, true, false]);
    });
}

#[test]
fn no_value_is_deleted_whose_copy_has_found_no_memory() {
    everywhere(&["--maxmemory", "12mb"], |client, prefix| {
        let fill = || Some(ask(client, &format!("SETRANGE {prefix}old 999999 x"))).filter(|reply| !reply.is_error());
        until("the last keys are freed", fill);
        let copies = Vec::from_iter((0..20).map(|n| format!("COPY #old #new{n}"))).join(";");
        let reply = multi_of(client, prefix, &format!("INCR #count;{copies};DEL #old"));
        let exists =
            ["count", "new0", "new19", "old"].map(|key| ask(client, &format!("EXISTS {prefix}{key}")).integer());
        assert_eq!(exists, if reply.is_error() { [0, 0, 0, 1] } else { [1, 1, 1, 0] }, "{reply:?}");
    });
}

#[test]
fn no_list_is_deleted_whose_elements_have_found_no_room_in_the_reply() {
    everywhere(&["--maxmemory-clients", "16mb"], |client, prefix| {
        let (list, element) = (format!("{prefix}list"), "e".repeat(500_000));
        (0..4).for_each(|_| assert!(!client.call(&["RPUSH", &list, &element]).is_error()));
        for first in ["", "INCR #count;"] {
            let lines = format!("{first}{}DEL #list;INCR #other", "LRANGE #list 0 -1;".repeat(12));
            assert_error(multi_of(client, prefix, &lines), "OOM");
            assert_eq!(ask(client, &format!("EXISTS {prefix}count {prefix}other")), Reply::Integer(0));
        }
        let replies = multi_of(client, prefix, "INCR #count;LRANGE #list 0 -1;DEL #list;INCR #other");
        assert_eq!(replies.elements()[1].elements().len(), 4);
        assert_eq!([0, 3].map(|at| replies.elements()[at].integer()), [1, 1], "each has run once");
    });
}

#[test]
fn a_transaction_that_is_too_large_to_undo_runs_whole_or_stops_at_a_limit_or_is_refused() {
    everywhere(&["--maxmemory-clients", "16mb", "--refuse-parts=no"], |client, prefix| {
        let each = |line: &str| Vec::from_iter((0..12).map(|n| line.replace('?', &n.to_string()))).join(";");
        let fill = |client: &mut Client| {
            for line in each("SETRANGE #big? 999999 x").split(';').chain(["SETRANGE #a 5000 x"]) {
                assert!(!ask(client, &line.replace('#', prefix)).is_error());
            }
        };
        let count =
            |client: &mut Client| ask(client, &format!("EXISTS {prefix}big0 {prefix}big11 {prefix}a")).integer();
        let deletes = each("SET #big? small");
        fill(client);
        assert_eq!(multi_of(client, prefix, &format!("{deletes};STRLEN #a;GET #a")).elements().len(), 14);
        let (deletes, mut left) = (each("GETDEL #none;DEL #big?"), Vec::new());
        for refuses in ["no", "yes"] {
            fill(client);
            assert_eq!(ask(client, &format!("CONFIG SET refuse-parts {refuses}")), Reply::ok());
            let Reply::Error(why) = multi_of(client, prefix, &format!("{deletes};LCS #a #a;DEL #a")) else { panic!() };
            left.push((why.split(' ').next().unwrap().to_owned(), count(client)));
        }
        assert!([("UNKNOWN".to_owned(), 1), ("EXECABORT".to_owned(), 3)].contains(&left[0]), "{prefix}: {left:?}");
        assert_eq!(left[1], ("EXECABORT".to_owned(), 3), "{prefix}");
        assert_eq!(ask(client, "CONFIG SET refuse-parts no"), Reply::ok());
    });
}

#[test]
fn a_full_cache_evicts_for_a_transaction_that_writes_far_more_than_its_request() {
    everywhere(&["--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lru"], |client, prefix| {
        (0..250).for_each(|n| _ = ask(client, &format!("SETRANGE old{n} 99999 x")));
        let writes = Vec::from_iter((0..25).map(|n| format!("SETRANGE #new{n} 99999 x"))).join(";");
        assert_eq!(multi_of(client, prefix, &writes).elements(), vec![Reply::Integer(100_000); 25]);
    });
}

#[test]
fn a_worker_drains_a_queue_that_has_filled_the_memory_and_no_script_gets_far_beyond_it() {
    everywhere(&["--maxmemory", "4mb"], |client, prefix| {
        let [queue, reserved] = ["queue", "reserved"].map(|name| format!("{prefix}{name}"));
        let job = |n: usize| format!("{n:020000}");
        // The memory of the flushed keys returns in steps, so the first job that fits does not prove room for more.
        for n in 0..=20 {
            until("the last keys are freed", || (!client.call(&["RPUSH", &queue, &job(n)]).is_error()).then_some(()));
        }
        assert!((21..1000).any(|n| client.call(&["RPUSH", &queue, &job(n)]).is_error()), "the memory has a limit");
        let take = "local job = redis.call('LPOP', KEYS[1]) redis.call('ZADD', KEYS[2], 1, job) return job";
        assert_eq!(text(&eval(client, take, &[&queue, &reserved])), job(0));
        let greedy = "redis.call('DEL', KEYS[1]) redis.call('RPUSH', KEYS[2], string.rep('x', 100000))";
        let grown = (0..100).take_while(|_| !eval(client, greedy, &[&format!("{prefix}none"), &queue]).is_error());
        assert!(grown.count() < 40);
    });
}
