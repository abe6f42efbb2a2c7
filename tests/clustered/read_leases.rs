//! Read leases on real processes: what they save, and that no read is stale.

use crate::support::resp::{Client, Reply, ask, encode};
use crate::support::{Cluster, Relay, until};

const KEYS: &str = "a b c d e f";

/// The keys that a node has read with a lease, and without one.
fn counts(client: &mut Client) -> [u64; 2] {
    let info = String::from_utf8(ask(client, "INFO stats").bytes().to_vec()).unwrap();
    ["leased_reads:", "unleased_reads:"]
        .map(|name| info.lines().find_map(|it| it.strip_prefix(name)?.parse().ok()).unwrap())
}

/// Sends these lines until all their keys are read under leases. Returns the last reply.
fn leased(client: &mut Client, lines: &str) -> Reply {
    until(&format!("{lines:?} needs no other node"), || {
        ask(client, &format!("MGET {KEYS} hash"));
        let before = counts(client);
        let reply = lines.lines().map(|line| ask(client, line)).collect::<Vec<_>>().pop();
        let after = counts(client);
        reply.filter(|_| after[0] > before[0] && after[1] == before[1])
    })
}

fn set_all(client: &mut Client, value: usize) -> Reply {
    ask(client, &KEYS.split(' ').fold("MSET".to_owned(), |line, key| format!("{line} {key} {value}")))
}

#[test]
fn steady_reads_take_no_round_trip_until_leases_are_turned_off() {
    let (relay, cluster) = Relay::start(Cluster::plan(3, &["--together-learning=false"]));
    let (client, mget) = (&mut cluster.nodes[1].connect(), &format!("MGET {KEYS}"));
    assert_eq!(set_all(client, 1), Reply::ok());
    let trips =
        |client: &mut Client, line: &str| relay.round_trips(&cluster, || assert!(!ask(client, line).is_error()));
    assert!(trips(client, mget) >= 1.0);
    assert_eq!(counts(client), [0, 0]);

    cluster.run(0, "CONFIG SET read-leases yes");
    assert!(cluster.nodes[1].status()["read_leases"].as_str().unwrap().contains("clocks"));
    for line in ["GET a", mget, "SINTER g h i", "EVAL_RO return(redis.call('GET',KEYS[1])) 1 a"] {
        until("a read takes no round trip", || {
            (!leased(client, line).is_error() && trips(client, line) == 0.0).then_some(())
        });
    }
    assert!(cluster.nodes[1].metric("gridkv_leased_reads_total") > 0.0);
    for (ends, begins) in
        [("CLIENT CONSISTENCY all", "CLIENT CONSISTENCY default"), ("CONFIG SET read-leases no", "PING")]
    {
        leased(client, mget);
        assert_eq!(ask(client, ends), Reply::ok());
        let before = counts(client);
        assert!(trips(client, "GET a") >= 1.0 && trips(client, mget) >= 1.0, "{ends}");
        assert_eq!(counts(client), before, "{ends}");
        ask(client, begins);
    }
}

#[test]
fn each_kind_of_read_uses_leases_on_any_number_of_cores() {
    let cluster = Cluster::with_cores([1, 2, 2], &["--read-leases", "--together-learning=false"]);
    assert_eq!(cluster.ask(0, "HSET hash field 7"), Reply::Integer(1));
    for set in ["g", "h", "i"] {
        assert_eq!(cluster.ask(0, &format!("SADD {set} a only-{set}")), Reply::Integer(2));
    }
    set_all(&mut cluster.nodes[0].connect(), 7);
    cluster.each(|client| {
        let seven = || Reply::bulk("7");
        assert_eq!(leased(client, "GET a"), seven());
        assert_eq!(leased(client, "HGET hash field"), seven());
        assert_eq!(leased(client, &format!("MGET {KEYS}")).elements(), vec![seven(); 6]);
        assert_eq!(leased(client, "MULTI\nGET a\nEXEC").elements(), [seven()]);
        assert_eq!(leased(client, "MULTI\nGET a\nGET b\nHGET hash field\nEXEC").elements(), vec![seven(); 3]);
        assert_eq!(leased(client, "EVAL_RO return(redis.call('GET',KEYS[1])) 1 a"), seven());
        for keys in [format!("6 {KEYS}"), "1 a".to_owned(), "0".to_owned()] {
            let script = format!("EVAL_RO return(redis.call('MGET',unpack(ARGV))) {keys} {KEYS}");
            assert_eq!(leased(client, &script).elements(), vec![seven(); 6]);
        }
        assert_eq!(leased(client, "SINTER g h i").elements(), [Reply::bulk("a")]);
        assert_eq!(leased(client, "SORT_RO g ALPHA GET *").elements(), [seven(), Reply::Null]);
        assert_eq!(leased(client, "MULTI\nLCS a b\nGET c\nEXEC").elements(), vec![seven(); 2]);
    });
}

#[test]
fn a_script_that_reads_an_undeclared_key_finds_it_on_any_node() {
    let flags = ["--read-leases", "--together-learning=false", "--replicas", "1"];
    let cluster = Cluster::plan(2, &flags).start();
    set_all(&mut cluster.nodes[0].connect(), 7);
    cluster.each(|client| {
        for declared in KEYS.split(' ').cycle().take(24) {
            let reply = ask(client, &format!("EVAL_RO return(redis.call('MGET',unpack(ARGV))) 1 {declared} {KEYS}"));
            assert_eq!(reply.elements(), vec![Reply::bulk("7"); 6]);
        }
        // This node may have none of those keys.
        let mut numbers = 0..;
        until("it runs between two scripts under the lease of its declared key", || {
            let key = format!("declared:{}", numbers.next().unwrap());
            assert_eq!(ask(client, &format!("SET {key} 7")), Reply::ok());
            let script = format!("EVAL_RO return(redis.call('MGET',unpack(ARGV))) 1 {key}");
            let is_leased = |client: &mut Client| {
                let before = counts(client)[0];
                assert_eq!(ask(client, &format!("{script} {key}")).elements(), [Reply::bulk("7")]);
                counts(client)[0] > before
            };
            let was_leased = is_leased(client);
            let counted: u64 = counts(client).iter().sum();
            assert_eq!(ask(client, &format!("{script} {KEYS}")).elements(), vec![Reply::bulk("7"); 6]);
            assert_eq!(counts(client).iter().sum::<u64>(), counted + 1);
            (is_leased(client) && was_leased).then_some(())
        });
    });
}

#[test]
fn no_check_of_a_watched_key_uses_a_lease_or_needs_all_copies() {
    let cluster = Cluster::of_three_with(&["--read-leases", "--together-learning=false"]);
    let client = &mut cluster.nodes[0].connect();
    for _ in 0..2 {
        for lines in ["WATCH a;MULTI;GET a", "WATCH a;MULTI;PING", "WATCH a b;MULTI;GET c", "WATCH a;MULTI;SET b 1"] {
            leased(client, &format!("MGET {KEYS}"));
            let before = counts(client);
            lines.split(';').for_each(|line| assert!(!ask(client, line).is_error(), "{line}"));
            assert_eq!((ask(client, "EXEC").elements().len(), counts(client)), (1, before), "{lines}");
        }
        cluster.nodes[2].signal(libc::SIGKILL);
        until("the others take a write", || (set_all(client, 1) == Reply::ok()).then_some(()));
    }
}

#[test]
fn a_frozen_holder_does_not_stop_writes_and_wakes_up_without_its_lease() {
    let cluster = Cluster::of_three_with(&["--read-leases", "--together-learning=false"]);
    let [writer, reader] = &mut [0, 2].map(|at| cluster.nodes[at].connect());
    for value in 0..3 {
        leased(reader, &format!("MGET {KEYS}"));
        cluster.nodes[2].signal(libc::SIGSTOP);
        until("the others take a write", || (set_all(writer, value) == Reply::ok()).then_some(()));
        reader.send_raw(&encode(&Vec::from_iter(["MGET"].into_iter().chain(KEYS.split(' ')))));
        cluster.nodes[2].signal(libc::SIGCONT);
        let first = reader.receive();
        let reply = until("it answers", || Some(ask(reader, &format!("MGET {KEYS}"))).filter(|it| !it.is_error()));
        assert_eq!(reply.elements(), vec![Reply::bulk(value.to_string()); 6]);
        assert!(first.is_error() || first == reply, "{first:?}");
    }
}

/// Each key is written after the one before it, so that no moment has a later key ahead of an earlier one.
#[test]
fn a_script_under_leases_sees_one_moment_of_all_cores() {
    let cluster = Cluster::with_cores([1, 1, 2], &["--read-leases", "--together-learning=false"]);
    let script = &format!("EVAL_RO return(redis.call('MGET',unpack(KEYS))) 6 {KEYS}");
    let [writer, reader] = &mut [0, 2].map(|at| cluster.nodes[at].connect());
    set_all(writer, 0);
    for value in 1..=20 {
        assert_eq!(leased(reader, script).elements(), vec![Reply::bulk((value - 1).to_string()); 6]);
        std::thread::scope(|scope| {
            let writes = scope.spawn(|| KEYS.split(' ').for_each(|key| _ = ask(writer, &format!("INCR {key}"))));
            while !writes.is_finished() {
                let reply = ask(reader, script);
                let are_old = reply.elements().iter().map(|found| *found != Reply::bulk(value.to_string()));
                assert!(are_old.is_sorted(), "{reply:?}");
            }
        });
    }
}
