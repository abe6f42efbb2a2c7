//! `MSET`, `MGET`, `DEL` and their like are atomic over the cores of a node: under load, at its limits, and on disk.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use super::{ACCOUNTS, assert_error, statistic, words};
use crate::support::resp::{Client, Reply, ask};
use crate::support::{Node, Scratch, until};

fn start(flags: &[&str]) -> Node {
    Node::start(&[&["--cores", "4", "--oversubscribe", "--together-learning=false"], flags].concat())
}

/// A command for all keys of a group, each with `behind` it.
fn of_all(command: &str, group: usize, behind: &str) -> Vec<Vec<u8>> {
    words(&(0..ACCOUNTS).fold(command.to_owned(), |line, key| format!("{line} {group}:{key}{behind}")))
}

/// The one value that all keys of a group have.
#[track_caller]
fn value_of_all(client: &mut Client, group: usize) -> Reply {
    let values = client.call(&of_all("MGET", group, ""));
    assert!(values.elements().iter().all(|value| *value == values.elements()[0]), "{values:?}");
    values.elements()[0].clone()
}

/// Writes the keys of group 0 in all ways, and counts in those of its own, until the node is gone.
fn write(mut client: Client, own: usize, acknowledged: &AtomicU64) -> Option<()> {
    let script = "if redis.call('EXISTS',KEYS[1])==1 then for _,k in ipairs(KEYS) do redis.call('INCR',k) end end";
    loop {
        let round = acknowledged.load(SeqCst) + 1;
        let command = match round % 8 {
            0 => of_all("DEL", 0, ""),
            1 => of_all("EXISTS", 0, ""),
            2 => [vec![b"EVAL".to_vec(), script.into()], of_all(&ACCOUNTS.to_string(), 0, "")].concat(),
            3 => [of_all(&format!("MSETEX {ACCOUNTS}"), 0, &format!(" {own}{round}")), words("EX 1000")].concat(),
            _ => of_all("MSET", 0, &format!(" {own}{round}")),
        };
        let reply = client.try_call(&command)?;
        assert!(!reply.is_error() && (round % 8 > 1 || reply.integer() % ACCOUNTS as i64 == 0), "{reply:?}");
        assert_eq!(client.try_call(&of_all("MSET", own, &format!(" {round}")))?, Reply::ok());
        acknowledged.store(round, SeqCst);
    }
}

/// Reads while each writer makes so many further rounds, and then kills the node.
fn under_load(node: Node, rounds: u64, acknowledged: &[AtomicU64; 4]) {
    let goal = acknowledged[0].load(SeqCst) + rounds;
    std::thread::scope(|threads| {
        let (mut reader, node) = (node.connect(), node);
        let begin = |(own, count)| {
            let client = node.connect();
            threads.spawn(move || write(client, own, count))
        };
        let writers = Vec::from_iter((1..).zip(acknowledged).map(begin));
        while acknowledged[0].load(SeqCst) < goal && !writers[0].is_finished() {
            value_of_all(&mut reader, 0);
        }
        node.signal(libc::SIGKILL);
    });
}

#[test]
fn writers_of_the_same_keys_have_one_order_on_all_cores() {
    under_load(start(&[]), 300, &Default::default());
}

#[test]
fn no_kill_leaves_half_of_an_mset_or_loses_a_whole_one() {
    let (dir, acknowledged) = (Scratch::new("sequenced"), <[AtomicU64; 4]>::default());
    for rounds in 10..18 {
        let node = start(&["--backend", "file", "--dir", dir.path()]);
        let client = &mut node.connect();
        value_of_all(client, 0);
        for (own, count) in (1..).zip(&acknowledged).map(|(own, count)| (own, count.load(SeqCst))) {
            let found = value_of_all(client, own);
            assert!(
                count == 0 || [count, count + 1].map(|it| Reply::bulk(it.to_string())).contains(&found),
                "{found:?}"
            );
        }
        under_load(node, rounds, &acknowledged);
    }
}

#[test]
fn they_need_no_locks_and_keep_their_places_in_a_pipeline() {
    let node = start(&[]);
    let (client, mut commands, mut expected) = (&mut node.connect(), Vec::new(), Vec::new());
    for round in (0..40).map(|round: i64| round.to_string()) {
        let mut values = vec![Reply::bulk(&round); ACCOUNTS];
        (values[3], values[5]) = (Reply::bulk("own"), Reply::Null);
        for (command, reply) in [
            (words("SET 0:0 early"), Reply::ok()),
            (of_all("MSET", 0, " first"), Reply::ok()),
            (of_all("MSET", 0, &format!(" {round}")), Reply::ok()),
            (words("DEL 0:5"), Reply::Integer(1)),
            (words("LPUSH 0:5 item"), Reply::Integer(1)),
            (words("SET 0:3 own"), Reply::ok()),
            (of_all("MGET", 0, ""), Reply::Array(values)),
            (words("MSET a 1 b"), Reply::Error("ERR wrong number of arguments for 'mset' command".into())),
            (of_all("EXISTS", 0, ""), Reply::Integer(ACCOUNTS as i64)),
            (of_all("UNLINK", 0, ""), Reply::Integer(ACCOUNTS as i64)),
        ] {
            commands.push(command);
            expected.push(reply);
        }
    }
    assert_eq!(client.pipeline(&commands), expected);
    assert_eq!(statistic(client, "holds"), 0);
}

#[test]
fn a_read_that_is_too_long_takes_locks_and_nothing_overtakes_it() {
    let (node, long) = (start(&[]), "x".repeat(2 << 20));
    let client = &mut node.connect();
    client.call(&["SET", "1:7", &long]);
    let replies =
        client.pipeline(&[0, 1, 0, 2].map(|it| if it < 2 { of_all("MGET", it, "") } else { of_all("DEL", 1, "") }));
    assert!(replies[0] == replies[2] && replies[1].elements()[7] == Reply::bulk(long));
    assert!(replies[3] == Reply::Integer(1) && statistic(client, "holds") > 0);
}

#[test]
fn a_full_node_writes_all_keys_or_none_and_stays_near_its_limit() {
    let node = start(&["--maxmemory", "8mb"]);
    let (client, value) = (&mut node.connect(), "v".repeat(4000));
    (0..4).for_each(|group| assert_eq!(client.call(&of_all("MSET", group, " short")), Reply::ok()));
    assert_error(client.call(&of_all("MSET", 0, &format!(" {}", "v".repeat(1 << 20)))), "OOM");
    assert_eq!(value_of_all(client, 0), Reply::bulk("short"));
    let written = Vec::from_iter((0..200).map(|group| client.call(&of_all("MSET", group, &format!(" {value}")))));
    for (group, reply) in written.iter().enumerate() {
        let expected = if reply.is_error() { Reply::Null } else { Reply::bulk(&value) };
        assert!(value_of_all(client, group) == expected, "{reply:?}");
    }
    assert_eq!(written[0], Reply::ok());
    // The room that the large write has taken returns at some moment, so the last write may find some.
    assert_error(written.iter().find(|reply| reply.is_error()).expect("the node gets full").clone(), "OOM");
    assert!(ask(client, "DBSIZE").integer() * 4000 < 10 << 20);
    assert_eq!(ask(client, "CONFIG SET maxmemory-policy allkeys-lru"), Reply::ok());
    (200..600).for_each(|group| assert_eq!(client.call(&of_all("MSET", group, &format!(" {value}"))), Reply::ok()));
    until("the cache has made room", || (ask(client, "DBSIZE").integer() * 4000 < 10 << 20).then_some(()));
}

#[test]
fn values_on_disk_are_read_without_locks() {
    let dir = Scratch::new("sequenced-tiered");
    let node = start(&["--backend", "tiered", "--dir", dir.path(), "--maxmemory", "8mb"]);
    let (client, value) = (&mut node.connect(), |group: usize| format!("{group:08}").repeat(1000));
    (0..160).for_each(|it| assert_eq!(client.call(&of_all("MSET", it, &format!(" {}", value(it)))), Reply::ok()));
    let locked = statistic(client, "holds");
    (0..160).for_each(|group| assert!(value_of_all(client, group) == Reply::bulk(value(group))));
    assert_eq!(statistic(client, "holds"), locked);
}

#[test]
fn only_the_first_reply_of_a_run_is_skipped() {
    let node = start(&[]);
    let client = &mut node.connect();
    let commands = [words("CLIENT REPLY SKIP"), of_all("MSET", 0, " 1"), of_all("DEL", 0, "")];
    client.send_raw(&commands.map(|it| crate::support::resp::encode(&it)).concat());
    assert_eq!(client.receive(), Reply::Integer(ACCOUNTS as i64));
}

#[test]
fn a_command_that_has_arrived_needs_no_further_grant_of_memory() {
    let (node, value) = (start(&["--maxmemory-clients", "1mb"]), format!(" {}", "v".repeat(260_000 / ACCOUNTS)));
    let client = &mut node.connect();
    assert_eq!(client.call(&of_all("MSET", 0, &value)), Reply::ok());
    assert_eq!(statistic(client, "holds"), 0);
}
