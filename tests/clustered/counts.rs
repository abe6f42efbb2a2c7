//! What a request costs a cluster, and what being idle does, as counts. Their bounds leave room for a busy machine, and
//! none for work that is done for each request instead of each batch. `gridkv-bench counts` prints such counts.

use std::time::{Duration, Instant};

use crate::support::resp::{Reply, ask};
use crate::support::{Cluster, Node, SPREAD, UNORDERED, until};

/// The sum over all nodes of each of these counters.
pub(super) fn totals<const N: usize>(nodes: &[Node], names: [&str; N]) -> [f64; N] {
    let pages: Vec<String> = nodes.iter().map(|node| node.http_get("/metrics").expect("it answers").1).collect();
    names.map(|name| {
        let start = format!("gridkv_{name}_total ");
        let of = |page: &String| page.lines().find_map(|line| line.strip_prefix(&start)?.parse::<f64>().ok());
        pages.iter().map(|page| of(page).unwrap_or_else(|| panic!("there is no {start}"))).sum()
    })
}

#[test]
fn pipelined_requests_share_their_messages_and_batches() {
    const REQUESTS: usize = 4000;
    const NAMES: [&str; 6] = [
        "cluster_sent_messages",
        "cluster_sent_bytes",
        "cluster_log_sections",
        "cluster_log_shard_turns",
        "batches",
        "allocations",
    ];
    // On a busy machine each request would be slow, and be copied for the log.
    let cluster = Cluster::with_cores([2; 3], &["--slowlog-threshold", "off", SPREAD, UNORDERED]);
    cluster.until_whole();
    cluster.until_primaries_rest();
    let client = &mut cluster.nodes[0].connect();
    for (request, most) in [
        ("SET k# 12345678", [0.5, 400.0, 3.8, 1.0, 0.3, 2.0]),
        ("GET k#", [0.3, 30.0, 0.5, 1.0, 0.3, 2.0]),
        ("INCR k#", [0.5, 400.0, 3.8, 1.0, 0.3, 2.0]),
    ] {
        let words = |n: usize| request.replace('#', &n.to_string()).split(' ').map(|word| word.into()).collect();
        let requests: Vec<Vec<Vec<u8>>> = (0..REQUESTS).map(words).collect();
        let mut run =
            || requests.chunks(200).for_each(|part| assert!(!client.pipeline(part).iter().any(Reply::is_error)));
        run();
        // To show its metrics is work for a node, too.
        let (first, before) = (totals(&cluster.nodes, NAMES), totals(&cluster.nodes, NAMES));
        run();
        let after = totals(&cluster.nodes, NAMES);
        for (at, name) in NAMES.iter().enumerate() {
            let each = (after[at] - before[at] - (before[at] - first[at])) / REQUESTS as f64;
            println!("{request}: {each:.3} {name}");
            assert!(each <= most[at] && after[at] > 0.0, "{request}: {each:.3} {name} per request");
        }
    }
}

/// How often all threads of the nodes have gone to sleep.
fn sleeps(nodes: &[Node]) -> f64 {
    let threads = nodes.iter().flat_map(|node| std::fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap());
    let texts = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("status")).ok());
    let of = |text: String| text.split("\nvoluntary_ctxt_switches:").nth(1)?.split_whitespace().next()?.parse().ok();
    texts.filter_map::<f64, _>(of).sum()
}

/// A core that sent or got a heartbeat on each link, or had a timer of 100 ms, would wake ten times a second for that.
#[test]
fn idle_cores_sleep_and_still_replace_a_frozen_primary() {
    const CORES: usize = 8;
    let cluster = Cluster::with_cores([CORES; 3], &[]);
    cluster.until_whole();
    cluster.until_primaries_rest();
    until("a node wakes less than 60 times a second, and 8 times for each core", || {
        let (began, before) = (Instant::now(), sleeps(&cluster.nodes));
        std::thread::sleep(Duration::from_secs(1));
        let each_second = (sleeps(&cluster.nodes) - before) / began.elapsed().as_secs_f64() / 3.0;
        println!("{each_second:.0} wake-ups a second");
        (each_second < (60 + 8 * CORES) as f64).then_some(())
    });

    // The first node is the sequencer.
    let (frozen, others) = cluster.nodes.split_first().expect("there are three");
    let failovers = || others.iter().map(|node| node.output().matches("failover:").count()).sum::<usize>();
    let before = failovers();
    frozen.signal(libc::SIGSTOP);
    until("a failover, without any request", || (failovers() > before).then_some(()));
    let client = &mut others[0].connect();
    (0..100).for_each(|n| assert_eq!(ask(client, &format!("INCR k{n}")), Reply::Integer(1)));
}
