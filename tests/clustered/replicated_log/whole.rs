//! Neither time nor size takes a part or the reply from a transaction, and work costs what it touches.

use super::*;

fn multi(client: &mut Client, lines: impl IntoIterator<Item = String>) -> Reply {
    pipeline(client, ["MULTI".to_owned()].into_iter().chain(lines).chain(["EXEC".to_owned()])).pop().unwrap()
}

#[test]
fn pops_beside_long_scripts_wait_and_return_their_jobs() {
    let (cluster, is_over) =
        (log_cluster(3, &["--together-learning=false", SPREAD, UNORDERED]), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _cleanup = RaiseOnDrop(&is_over);
        for (worker, mut client) in (0..24).map(|n| (n, cluster.nodes[n % 3].connect())) {
            let is_over = &is_over;
            scope.spawn(move || {
                for queue in (0..).map(|n| format!("q{worker}:{n}")).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    assert_eq!(client.call(&["RPUSH", &queue, "job"]), Reply::Integer(1));
                    let lines = ["LPOP #", "INCR #:taken", "SET #:seen 1"].map(|line| line.replace('#', &queue));
                    let reply = multi(&mut client, lines);
                    assert_eq!(reply, Reply::Array(vec![Reply::bulk("job"), Reply::Integer(1), Reply::ok()]));
                }
            });
        }
        for _ in 0..2 {
            let before = info(&cluster.nodes[0], "spanning_transactions:");
            until("workers are busy", || {
                (info(&cluster.nodes[0], "spanning_transactions:") > before + 50).then_some(())
            });
            let script = "local began = os.clock() while os.clock() - began < 2.2 do end";
            assert_eq!(cluster.nodes[0].connect().call(&["EVAL", script, "1", "other"]), Reply::Null);
        }
    });
}

#[test]
fn a_committed_transaction_has_its_true_reply_whichever_node_stands_still() {
    let cluster = log_cluster(3, &["--together-learning=false", "--cluster-timeout", "300ms", SPREAD, UNORDERED]);
    let (is_over, done) = (AtomicBool::new(false), AtomicU64::new(0));
    let round = |client: &mut Client, name: &str| {
        let lines = ["SADD #:set a b c d", "RPUSH #:list job"].map(|line| line.replace('#', name));
        let is_filled = lines.iter().all(|line| !ask(client, line).is_error());
        let lines = ["SPOP #:set", "LPOP #:list", "XADD #:log * a 1", "PEXPIRE #:log 900000", "INCR #:taken"];
        let reply = multi(client, lines.map(|line| line.replace('#', name)));
        assert!(!matches!(&reply, Reply::Error(text) if text.contains("is committed")), "{reply:?}");
        (is_filled && !reply.is_error()).then(|| (name.to_owned(), reply))
    };
    let answered: Vec<_> = std::thread::scope(|scope| {
        let cleanup = RaiseOnDrop(&is_over);
        let work = |worker: usize| {
            let (mut client, rounds) =
                (cluster.nodes[0].connect(), (0..).take_while(|_| !is_over.load(Ordering::Relaxed)));
            let answered = rounds.filter_map(|n| round(&mut client, &format!("{worker}:{n}")));
            Vec::from_iter(answered.inspect(|_| _ = done.fetch_add(1, Ordering::Relaxed)))
        };
        let workers = Vec::from_iter((0..24).map(|worker| scope.spawn(move || work(worker))));
        let progress = || {
            let before = done.load(Ordering::Relaxed);
            until("workers go on", || (done.load(Ordering::Relaxed) > before + 200).then_some(()));
        };
        for frozen in &cluster.nodes[1..] {
            until_primary(&cluster, 1);
            progress();
            frozen.signal(libc::SIGSTOP);
            progress();
            frozen.signal(libc::SIGCONT);
            cluster.until_whole();
        }
        drop(cleanup);
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let client = &mut cluster.nodes[0].connect();
    for (name, reply) in answered {
        let [member, job, id, ..] = reply.elements() else { panic!("{reply:?}") };
        let lines = [
            format!("SMISMEMBER {name}:set {}", text(member)),
            format!("SCARD {name}:set"),
            format!("XDEL {name}:log {}", text(id)),
        ];
        let found = lines.map(|line| until("it is served", || Some(ask(client, &line)).filter(|it| !it.is_error())));
        assert_eq!((text(job), found[0].elements()[0].integer(), found[1].integer()), ("job".into(), 0, 3));
        assert_eq!(found[2], Reply::Integer(1), "{name}");
    }
}

#[test]
fn a_pop_whose_reply_fits_into_no_message_is_refused_before_it_commits() {
    let cluster = log_cluster(3, &["--maxmemory-clients", "2gb", "--cluster-timeout", "20s"]);
    let (client, element) = (&mut cluster.nodes[0].connect(), "e".repeat(MIB));
    (0..66).for_each(|_| assert!(!client.call(&["RPUSH", "queue", &element]).is_error()));
    let lines = |count: usize| [format!("LPOP queue {count}"), "INCR taken".to_owned(), "INCR seen".to_owned()];
    for node in &cluster.nodes {
        let reply = multi(&mut node.connect(), lines(66));
        assert!(matches!(&reply, Reply::Error(text) if text.contains("nothing was done")));
    }
    let replies = multi(client, lines(2));
    assert_eq!((replies.elements()[0].elements().len(), replies.elements()[1].integer()), (2, 1));
    assert_eq!(ask(client, "LLEN queue"), Reply::Integer(64));
}

#[test]
fn a_shard_takes_as_many_keys_as_a_transaction_over_several() {
    let cluster = log_cluster(3, &[]);
    for (at, node) in cluster.nodes.iter().enumerate() {
        let (client, keys) = (&mut node.connect(), Vec::from_iter((0..5000).map(|n| format!("{{jobs}}{at}:{n}"))));
        let replies = multi(client, keys.iter().map(|key| format!("HSET {key} a 1")));
        assert_eq!(replies.elements(), vec![Reply::Integer(1); 5000]);
        assert_eq!(ask(client, &format!("DEL {}", keys.join(" "))), Reply::Integer(5000));
    }
}

#[test]
fn a_script_finds_the_keys_that_a_list_or_its_arguments_name_in_a_few_runs() {
    let cluster = log_cluster(3, &["--together-learning=false"]);
    let (client, ids) = (&mut cluster.nodes[0].connect(), Vec::from_iter((0..2000).map(|n| (n * 7).to_string())));
    ask(client, &format!("RPUSH cart {}", ids.join(" ")));
    pipeline(client, ids.iter().map(|id| format!("HSET item:{id}:data price 2")));
    // A library's own variable counts the runs.
    let code = "#!lua name=shop\nlocal runs = 0 redis.register_function('total', function(keys, ids) \
        runs = runs + 1 local sum = 0 \
        for _, id in ipairs(#ids > 0 and ids or redis.call('LRANGE', keys[1], 0, -1)) do \
        sum = sum + redis.call('HGET', 'item:' .. id .. ':data', 'price') end \
        local all = runs runs = 0 return {sum, all} end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", code]), Reply::bulk("shop"));
    for arguments in [String::new(), format!(" {}", ids.join(" "))] {
        let reply = ask(client, &format!("FCALL total 1 cart{arguments}"));
        assert!(matches!(reply, Reply::Array(ref it) if it[0].integer() == 4000 && it[1].integer() < 10), "{reply:?}");
    }
}

#[test]
fn steps_of_a_scan_in_scripts_find_each_key_of_a_database_that_is_too_large_to_list() {
    let cluster = log_cluster(3, &["--cluster-timeout", "10s"]);
    let client = &mut cluster.nodes[0].connect();
    let fill = "for n = 1, 5025 do redis.call('SET', KEYS[1] .. n, 1) end";
    (0..40).for_each(|tag| assert_eq!(client.call(&["EVAL", fill, "1", &format!("{{{tag}}}")]), Reply::Null));
    assert_eq!(client.call(&["EVAL", "return redis.call('DBSIZE')", "0"]), Reply::Integer(201_000));
    let (step, mut cursor, mut found) =
        ("return redis.call('SCAN', ARGV[1], 'MATCH', '*}77', 'COUNT', 4000)", String::from("0"), 0);
    while found == 0 || cursor != "0" {
        let reply = client.call(&["EVAL", step, "0", &cursor]);
        (cursor, found) = (text(&reply.elements()[0]), found + reply.elements()[1].elements().len());
        assert!(found > 0 || cursor != "0");
    }
    assert_eq!(found, 40);
}

#[test]
fn a_setting_allows_parts() {
    let cluster = log_cluster(3, &[]);
    let (node, client) = (&cluster.nodes[0], &mut cluster.nodes[0].connect());
    let lines = || ["SET a 1", "CONFIG SET timeout 0", "SET b 1"].map(str::to_owned);
    assert!(matches!(multi(client, lines()), Reply::Error(text) if text.contains("nothing was done")));
    assert_eq!(ask(client, "EXISTS a b"), Reply::Integer(0));
    assert_eq!(ask(client, "CONFIG SET refuse-parts no"), Reply::ok());
    assert_eq!(multi(client, lines()).elements(), [(); 3].map(|()| Reply::ok()));
    until("the log tells", || node.output().contains("a transaction runs in parts").then_some(()));
}
