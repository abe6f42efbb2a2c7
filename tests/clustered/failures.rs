//! A failure or a limit costs only time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::resp::{Client, Reply, ask, encode, info_number, text};
use crate::support::{Cluster, Node, RaiseOnDrop, until};

fn send(client: &mut Client, commands: &[Vec<String>]) {
    client.send_raw(&Vec::from_iter(commands.iter().flat_map(|words| encode(words))));
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn freeze(node: &Node) {
    node.signal(libc::SIGSTOP);
    until("the node stands still", || node.stands_still().then_some(()));
}

/// The sequencer runs what `send` has sent through the other nodes, passes it on, and dies before they confirm it.
///
/// Nothing can be asked of frozen nodes, so each step gets its time. If that is too short, less is under way.
fn die_before_the_commit(cluster: &mut Cluster, lead: usize, send: impl FnOnce()) {
    let others = Vec::from_iter((0..cluster.nodes.len()).filter(|at| *at != lead));
    freeze(&cluster.nodes[lead]);
    send();
    thread::sleep(Duration::from_millis(100));
    others.iter().for_each(|at| freeze(&cluster.nodes[*at]));
    cluster.nodes[lead].signal(libc::SIGCONT);
    thread::sleep(Duration::from_millis(150));
    cluster.kill(lead);
    others.iter().for_each(|at| cluster.nodes[*at].signal(libc::SIGCONT));
}

#[test]
fn a_failover_loses_no_job_of_any_length_and_no_event_in_silence() {
    const WAYS: [&str; 4] =
        ["LPOP @", "EVAL return(redis.call('LPOP',KEYS[1])) 1 @", "MULTI|LPOP @|EXEC", "LPOP @|LPOP @|LPOP @|LPOP @"];
    let mut cluster = Cluster::with_cores([1; 5], &["--notify-keyspace-events", "Kl"]);
    let lead = cluster.sequencer();
    let (near, far) = ((lead + 1) % 5, (lead + 2) % 5);
    let (mut admin, mut workers) = (cluster.nodes[near].connect(), Vec::new());
    let cases = WAYS.into_iter().flat_map(|way| [400, 5000, 40_000].map(|bytes| (way, bytes)));
    for (way, bytes) in cases.cycle().take(96) {
        let key = format!("queue{}", workers.len());
        let jobs = Vec::from_iter((0..way.matches("LPOP").count()).map(|nth| nth.to_string().repeat(bytes)));
        jobs.iter().for_each(|job| assert!(!admin.call(&["RPUSH", &key, job]).is_error()));
        let commands = Vec::from_iter(way.replace('@', &key).split('|').map(words));
        workers.push((cluster.nodes[near].connect(), key, commands, jobs));
    }
    let mut subscriber = cluster.nodes[far].connect();
    ask(&mut subscriber, "PSUBSCRIBE __keyspace@0__:*");
    die_before_the_commit(&mut cluster, lead, || {
        workers.iter_mut().for_each(|(worker, _, commands, _)| send(worker, commands));
    });
    let mut popped = 0;
    for (mut worker, key, commands, jobs) in workers {
        let replies = commands.iter().map(|_| worker.receive()).flat_map(|reply| match reply {
            Reply::Array(all) => all,
            reply => vec![reply],
        });
        let mut seen = BTreeSet::from_iter(replies.filter(|it| *it != Reply::Null).map(|it| text(&it)));
        popped += jobs.iter().filter(|job| seen.contains(*job)).count();
        let left = until("the list is read", || {
            Some(ask(&mut admin, &format!("LRANGE {key} 0 -1"))).filter(|it| !it.is_error())
        });
        seen.extend(left.elements().iter().map(text));
        assert!(jobs.iter().all(|job| seen.contains(job)), "{commands:?} has lost a job of {} bytes", jobs[0].len());
    }
    // Either all events come, or the connection ends.
    _ = (0..popped).try_for_each(|_| subscriber.try_receive().map(drop));
}

#[test]
fn scripts_with_long_replies_take_turns_in_the_memory_of_their_sequencer() {
    const PAGE: usize = 2 << 20;
    let cluster = Cluster::of_three_with(&["--maxmemory", "50mb", "--maxmemory-clients", "64mb"]);
    let lead = cluster.sequencer();
    assert_eq!(cluster.nodes[0].connect().call(&["SET", "page", &"x".repeat(PAGE)]), Reply::ok());
    let before = cluster.nodes[lead].peak_memory();
    let script = "redis.call('INCR', KEYS[1]) return redis.call('GET', KEYS[2])";
    thread::scope(|scope| {
        for mut client in Vec::from_iter((0..60).map(|nth| cluster.nodes[(lead + 1 + nth % 2) % 3].connect())) {
            scope.spawn(move || assert_eq!(client.call(&["EVAL", script, "2", "visits", "page"]).bytes().len(), PAGE));
        }
    });
    assert_eq!(cluster.ask(0, "GET visits"), Reply::bulk("60"));
    let grown = cluster.nodes[lead].peak_memory() - before;
    assert!(grown < 64 << 20, "the sequencer has grown by {grown} bytes");
}

#[test]
fn a_node_that_has_stood_still_runs_nothing_of_clients_that_have_given_up() {
    let cluster = Cluster::of_three();
    let frozen = cluster.sequencer();
    let (mut early, mut patient) = (cluster.nodes[frozen].connect(), cluster.nodes[frozen].connect());
    assert_eq!([ask(&mut early, "SET k first"), ask(&mut patient, "SET other first")], [Reply::ok(), Reply::ok()]);
    freeze(&cluster.nodes[frozen]);
    for mut client in [early, cluster.nodes[frozen].connect()] {
        send(&mut client, &[words("SET k older")]);
    }
    send(&mut patient, &[words("SET other second")]);
    let mut newer = cluster.nodes[(frozen + 1) % 3].connect();
    until("the others go on", || (ask(&mut newer, "SET k newer") == Reply::ok()).then_some(()));
    cluster.nodes[frozen].signal(libc::SIGCONT);
    patient.receive();
    until("the node is back", || (ask(&mut patient, "SET other third") == Reply::ok()).then_some(()));
    assert_eq!(ask(&mut patient, "GET k"), Reply::bulk("newer"));
}

#[test]
fn an_answered_message_comes_before_a_later_one_through_any_node() {
    const MESSAGES: usize = 600;
    let cluster = Cluster::with_cores([2, 1, 1], &[]);
    let mut subscribers = Vec::from_iter(cluster.nodes.iter().map(Node::connect));
    subscribers.iter_mut().for_each(|client| _ = ask(client, "SUBSCRIBE news"));
    let mut pool = Vec::from_iter((0..6).map(|nth| cluster.nodes[nth % 3].connect()));
    for nth in 0..MESSAGES {
        let line = match nth % 5 {
            0 => format!("EVAL return(redis.call('PUBLISH','news',{nth})) 1 key"),
            _ => format!("PUBLISH news {nth}"),
        };
        assert_eq!(ask(&mut pool[nth % 6], &line), Reply::Integer(3));
    }
    for mut client in subscribers {
        (0..MESSAGES).for_each(|nth| assert_eq!(text(&client.receive().elements()[2]), nth.to_string()));
    }
}

#[test]
fn commands_about_clients_concern_all_nodes_of_one_server() {
    let cluster = Cluster::of_three();
    let (mut admin, mut writer) = (cluster.nodes[0].connect(), cluster.nodes[1].connect());
    assert_eq!(ask(&mut writer, "CLIENT SETNAME writer"), Reply::ok());
    assert!(text(&ask(&mut admin, "CLIENT LIST")).contains(" name=writer "));

    assert_eq!(ask(&mut admin, "CLIENT PAUSE 600000 WRITE"), Reply::ok());
    send(&mut writer, &[words("SET k 1")]);
    let mut neighbour = cluster.nodes[1].connect();
    until("the write waits", || (info_number(&mut neighbour, "clients", "blocked_clients") == 1).then_some(()));
    assert_eq!(ask(&mut admin, "GET k"), Reply::Null);
    cluster.run(2, "CLIENT UNPAUSE");
    assert_eq!(writer.receive(), Reply::ok());

    let address = writer.socket().local_addr().unwrap();
    assert_eq!(ask(&mut admin, &format!("CLIENT KILL ADDR {address}")), Reply::Integer(1));
    assert_eq!(writer.try_receive(), None);
}

#[test]
fn info_counts_the_keys_of_the_whole_cluster_also_while_a_node_is_frozen() {
    let cluster = Cluster::with_cores([2, 1, 1, 1], &[]);
    let mut client = cluster.nodes[0].connect();
    for (database, expiry) in [(0, ""), (3, " EX 1000")] {
        assert_eq!(ask(&mut client, &format!("SELECT {database}")), Reply::ok());
        (0..50).for_each(|nth| assert_eq!(ask(&mut client, &format!("SET key{nth} 1{expiry}")), Reply::ok()));
    }
    let until_counted = |at| {
        let has_all =
            |info: String| info.contains("db0:keys=50,expires=0,") && info.contains("db3:keys=50,expires=50,");
        until("all keys are counted", || has_all(text(&cluster.ask(at, "INFO"))).then_some(()));
    };
    (0..4).for_each(until_counted);
    freeze(&cluster.nodes[3]);
    until_counted(0);
    assert!(text(&cluster.ask(0, "CLIENT PAUSE 1 WRITE")).starts_with("UNKNOWN"), "that node may go on");
}

#[test]
fn a_planned_shrink_to_one_node_gives_no_error() {
    let (mut cluster, is_over) = (Cluster::with_cores([3, 1], &["--together-learning=false"]), &AtomicBool::new(false));
    let lines = "MULTI|INCR a|INCR b|INCR c|EXEC|EVAL redis.call('INCR','d')return(redis.call('INCR','e')) 0|INCR f";
    let (commands, leaver) = (&Vec::from_iter(lines.split('|').map(words)), cluster.nodes[1].resp.to_string());
    thread::scope(|scope| {
        let _end = RaiseOnDrop(is_over);
        for mut client in [(); 4].map(|()| cluster.nodes[0].connect()) {
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    send(&mut client, commands);
                    let replies = Vec::from_iter(commands.iter().map(|_| client.receive()));
                    assert!(!replies.iter().any(Reply::is_error), "{replies:?}");
                }
            });
        }
        cluster.nodes[0].admin(&["drain", &leaver, "--wait"]).success();
        cluster.end(1, libc::SIGTERM);
        cluster.nodes[0].admin(&["remove", &leaver]).success();
        let count = || text(&cluster.ask(0, "GET f")).parse::<u64>().unwrap();
        let before = count();
        until("the clients go on", || (count() > before + 100).then_some(()));
    });
    assert_eq!(BTreeSet::from_iter(cluster.ask(0, "MGET a b c d e f").elements().iter().map(text)).len(), 1);
}

/// A script that calls `DBSIZE` locks all shards. This one holds them for so many seconds.
const LOCKING_SCRIPT: &str = "redis.call('DBSIZE') local began = os.clock() while os.clock() < began + ARGV[1] do end";

#[test]
fn a_long_lock_leaves_no_gap_between_the_commands_of_a_packet() {
    let (cluster, is_over) = (Cluster::with_cores([1; 3], &[]), &AtomicBool::new(false));
    let lead = cluster.sequencer();
    thread::scope(|scope| {
        let _end = RaiseOnDrop(is_over);
        for mut client in [lead, lead + 1, lead + 1].map(|at| cluster.nodes[at % 3].connect()) {
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    send(&mut client, &["RPUSH queue job", "LLEN queue", "DEL queue"].map(words));
                    assert_eq!([(); 3].map(|()| client.receive()), [1; 3].map(Reply::Integer));
                }
            });
        }
        let mut locker = cluster.nodes[(lead + 2) % 3].connect();
        (0..3).for_each(|_| assert_eq!(locker.call(&["EVAL", LOCKING_SCRIPT, "0", "0.5"]), Reply::Null));
    });
}

/// Work that took locks because it has met one would refuse the next, for as long as the load lasts.
fn assert_that_scripts_take_no_locks_after_one(nodes: &[Node], keys: &str) {
    let (is_over, mut admin) = (&AtomicBool::new(false), nodes[0].connect());
    let script = &format!("EVAL return{{redis.call('INCR',KEYS[1]),redis.call('INCR',KEYS[2])}} 2 {keys}");
    let locked_at =
        |node: &Node| ["spanning_transactions", "holds"].map(|it| info_number(&mut node.connect(), "stats", it));
    let with_locks = || nodes.iter().flat_map(locked_at).sum::<usize>();
    let count = || ask(&mut nodes[0].connect(), script).elements()[0].integer();
    thread::scope(|scope| {
        let _end = RaiseOnDrop(is_over);
        for mut client in Vec::from_iter((0..24).map(|nth| nodes[nth % nodes.len()].connect())) {
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    assert!(!ask(&mut client, script).is_error());
                }
            });
        }
        assert_eq!(admin.call(&["EVAL", LOCKING_SCRIPT, "0", "0.1"]), Reply::Null);
        until("the scripts run without locks", || {
            let (locked, first) = (with_locks(), count());
            until("the scripts go on", || (count() > first + 100).then_some(()));
            (with_locks() == locked).then_some(())
        });
    });
}

#[test]
fn scripts_that_have_met_a_lock_go_on_without_locks() {
    assert_that_scripts_take_no_locks_after_one(&[Node::with_cores(2)], "{a}1 {a}2");
    assert_that_scripts_take_no_locks_after_one(&Cluster::with_cores([1; 3], &[]).nodes, "a b");
    let cluster = Cluster::with_cores([2; 3], &[]);
    assert_that_scripts_take_no_locks_after_one(&cluster.nodes, "a b");
    assert_that_scripts_take_no_locks_after_one(&cluster.nodes, "{a}1 {a}2");
}

#[test]
fn wait_outlasts_a_minute_but_not_its_connection() {
    let node = Node::with_cores(1);
    let (mut endless, mut patient) = (node.connect(), node.connect());
    send(&mut endless, &[words("WAIT 1 0")]);
    send(&mut patient, &[words("WAIT 1 62000")]);
    patient.socket().set_read_timeout(Some(Duration::from_secs(100))).unwrap();
    assert_eq!(patient.receive(), Reply::Integer(0));
    endless.socket().set_nonblocking(true).unwrap();
    assert_eq!(endless.socket().peek(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    let began = Instant::now();
    drop(endless);
    until("the node ends that wait", || (info_number(&mut patient, "clients", "connected_clients") == 1).then_some(()));
    assert!(began.elapsed() < Duration::from_secs(10));
}
