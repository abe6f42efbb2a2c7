//! A drain, a join or a restart costs clients only time: no error, and no lost reply, entry or event.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use crate::support::dialogue::{check, flat};
use crate::support::resp::{Client, Reply, ask, encode};
use crate::support::{Cluster, Node, RaiseOnDrop, until};

const FLAGS: [&str; 5] = ["--shards", "32", "--together-learning=no", "--notify-keyspace-events", "Ex$"];
/// More bytes than a record keeps of a reply.
const JOB: usize = 2000;

fn pipeline(client: &mut Client, lines: impl Iterator<Item = String>) -> Vec<Reply> {
    client.pipeline(&Vec::from_iter(lines.map(|line| line.split(' ').map(Vec::from).collect())))
}

/// Pushes jobs, pops them, and sets keys that expire. Returns those keys.
fn work(client: &mut Client, name: usize, is_over: &AtomicBool) -> Vec<String> {
    let mut keys = Vec::new();
    while !is_over.load(Relaxed) {
        let (job, first) = (format!("{:0JOB$}", keys.len()), keys.len());
        keys.extend((first..first + 16).map(|nth| format!("k{name}-{nth}")));
        let pushes = (0..32).map(|queue| format!("RPUSH q{name}-{queue} {job}"));
        let sets = keys[first..].iter().map(|key| format!("SET {key} 1 PX 20"));
        let pops = (0..32).map(|queue| format!("LPOP q{name}-{queue}"));
        let (began, replies) = (Instant::now(), pipeline(client, pushes.chain(sets).chain(pops)));
        assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
        assert!(replies[48..].iter().all(|reply| *reply == Reply::bulk(&job)));
        // Full syncs give way to clients, so these leave some of a slow machine to them.
        std::thread::sleep(began.elapsed());
    }
    keys
}

/// Makes changes while clients of the first two nodes work, and readers wait at streams.
fn assert_nothing_is_lost(cluster: &mut Cluster, change: impl FnOnce(&mut Cluster)) {
    let connect = |nth: usize| cluster.nodes[nth % 2].connect();
    let (mut subscriber, mut writer, is_over) = (connect(0), connect(0), AtomicBool::new(false));
    let (workers, mut readers) = (Vec::from_iter((0..4).map(connect)), Vec::from_iter((0..16).map(connect)));
    check(&mut subscriber, "PSUBSCRIBE __keyevent@0__:* =~ psubscribe");
    for (nth, reader) in readers.iter_mut().enumerate() {
        check(&mut writer, &format!("XGROUP CREATE s{nth} g $ MKSTREAM => OK"));
        let (command, id) = if nth < 8 { ("XREAD", "$") } else { ("XREADGROUP GROUP g me", ">") };
        reader.send_raw(format!("{command} BLOCK 0 STREAMS s{nth} {id}\r\n").as_bytes());
    }
    until("all readers wait", || {
        (0..2).all(|at| flat(&cluster.ask(at, "INFO clients")).contains("blocked_clients:8")).then_some(())
    });
    let (tell, events) = std::sync::mpsc::channel();
    std::thread::spawn(move || std::iter::from_fn(|| subscriber.try_receive()).try_for_each(|it| tell.send(flat(&it))));
    let keys = std::thread::scope(|scope| {
        let (ends, is_over) = (RaiseOnDrop(&is_over), &is_over);
        let start = |(name, mut client)| scope.spawn(move || work(&mut client, name, is_over));
        let workers = Vec::from_iter(workers.into_iter().enumerate().map(start));
        change(cluster);
        drop(ends);
        Vec::from_iter(workers.into_iter().flat_map(|worker| worker.join().unwrap()))
    });
    for (nth, reader) in readers.iter_mut().enumerate() {
        pipeline(&mut writer, [format!("XADD s{nth} 5 f v"), format!("XADD s{nth} MAXLEN 1 6 f w")].into_iter());
        assert_eq!(flat(&reader.receive()), format!("s{nth} 5-0 f v"));
    }
    let of_key =
        |key| ["set", "expired"].map(|event| format!("pmessage __keyevent@0__:* __keyevent@0__:{event} {key}"));
    let mut missing = BTreeSet::from_iter(keys.iter().flat_map(of_key));
    until("each event has come", || {
        events.try_iter().for_each(|event| assert!(missing.remove(&event), "twice: {event}"));
        missing.is_empty().then_some(())
    });
}

fn until_primaries(node: &Node, are_right: impl Fn(f64) -> bool) {
    until("the primaries have moved", || are_right(node.metric("gridkv_cluster_log_primaries")).then_some(()));
}

fn assert_restart_loses_nothing(backend: &str, sequence: &str) {
    let cluster = &mut Cluster::restartable(3, &[&FLAGS[..], &["--backend", backend, "--sequence", sequence]].concat());
    // The first node is the sequencer.
    cluster.nodes.swap(0, 2);
    cluster.members.swap(0, 2);
    until_primaries(&cluster.nodes[2], |count| count > 0.0);
    assert_nothing_is_lost(cluster, |cluster| {
        cluster.end(2, libc::SIGTERM);
        cluster.start_again(2);
    });
}

#[test]
fn a_restart_in_memory_loses_nothing() {
    assert_restart_loses_nothing("memory-sharded", "on");
}

#[test]
fn a_restart_loses_nothing_with_spread_primaries() {
    assert_restart_loses_nothing("memory-sharded", "off");
    assert_restart_loses_nothing("file", "off");
}

#[test]
fn a_restart_on_disk_loses_nothing() {
    assert_restart_loses_nothing("file", "on");
}

#[test]
fn a_join_and_a_drain_lose_nothing_with_one_copy_or_three() {
    for copies in ["1", "3"] {
        let cluster = &mut Cluster::plan_restartable(4, &[&FLAGS[..], &["--replicas", copies]].concat());
        cluster.grow_to(3);
        cluster.until_whole();
        assert_nothing_is_lost(cluster, |cluster| {
            cluster.grow_to(4);
            until_primaries(&cluster.nodes[3], |count| count > 0.0);
            // The second order finds the member draining already.
            for _ in 0..2 {
                let said = cluster.nodes[0].admin(&["drain", &cluster.nodes[1].resp.to_string(), "--wait"]).success();
                assert!(said.contains("is empty"), "{said}");
            }
            until("the node is empty", || (cluster.nodes[1].status()["here"]["copies"] == 0).then_some(()));
        });
    }
}

/// The requests that have waited for a new primary run all at once, as those of this pipeline do.
#[test]
fn a_burst_of_pops_loses_no_reply_to_a_full_link() {
    let cluster = Cluster::of_three_with(&FLAGS);
    let (mut client, job) = (cluster.nodes[2].connect(), "j".repeat(1_000_000));
    (0..32).for_each(|queue| assert_eq!(client.call(&["RPUSH", &format!("q{queue}"), &job]), Reply::Integer(1)));
    for reply in pipeline(&mut client, (0..32).map(|queue| format!("LPOP q{queue}"))) {
        assert!(reply == Reply::bulk(&job), "{:.200}", flat(&reply));
    }
}

/// The client reads late and sends on, which makes the kernel drop the output of a socket that is closed.
#[test]
fn a_stopping_node_delivers_each_element_that_it_has_popped() {
    let mut cluster = Cluster::restartable(3, &FLAGS);
    let (mut client, job) = (cluster.nodes[2].connect(), "j".repeat(2_000_000));
    assert_eq!(ask(&mut client, &format!("RPUSH jobs {job}")), Reply::Integer(1));
    client.send_raw(&encode(&["LPOP", "jobs"]));
    until("the job is popped", || (cluster.ask(0, "LLEN jobs") == Reply::Integer(0)).then_some(()));
    let mut idle = cluster.nodes[2].connect();
    check(&mut idle, "PING => PONG");
    cluster.nodes[2].signal(libc::SIGTERM);
    assert_eq!(idle.try_receive(), None);
    client.socket().write_all(&encode(&["SET", "late", "1"])).unwrap();
    assert_eq!(cluster.ask(0, "EXISTS late"), Reply::Integer(0));
    assert!(client.try_receive() == Some(Reply::bulk(job)), "the job is lost");
    assert_eq!((client.try_receive(), cluster.ask(0, "EXISTS late")), (None, Reply::Integer(0)));
    assert!(cluster.nodes[2].wait().success());
}
