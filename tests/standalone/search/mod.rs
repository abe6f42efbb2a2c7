//! Search on real nodes: its definitions, rights, memory and cursors. `scans.rs` compares queries with scans.

mod scans;

use crate::support::dialogue::{check, flat};
use crate::support::resp::{Client, Reply, ask, encode};
use crate::support::{Cluster, Node, Scratch, refused, until};

const CREATE: &str = "FT.CREATE books PREFIX 1 book: SCHEMA title TEXT shelf TAG year NUMERIC SORTABLE";

fn add_books(client: &mut Client, numbers: std::ops::Range<u32>) {
    let words = |n: u32| {
        let title = ["red ".repeat(1 + n as usize % 3), "fox ".repeat(n as usize % 5), format!("tale{n}")].concat();
        ["HSET", &format!("book:{n}"), "title", &title, "shelf", &format!("s{}", n % 7), "year", &n.to_string()]
            .map(Vec::from)
            .to_vec()
    };
    assert!(!client.pipeline(&Vec::from_iter(numbers.map(words))).iter().any(Reply::is_error));
}

fn fact(client: &mut Client, line: &str, name: &str) -> String {
    let all = ask(client, line);
    flat(&all.elements().chunks(2).find(|pair| flat(&pair[0]) == name).expect(name)[1])
}

#[test]
fn definitions_and_aliases_outlast_a_kill_come_with_a_backup_and_go_with_a_flush() {
    let folder = Scratch::new("indexes");
    let start = |cores| Node::start(&["--cores", cores, "--backend", "file", "--dir", folder.path()]);
    let mut node = start("2");
    let client = &mut node.connect();
    add_books(client, 0..20);
    check(client, &format!("{CREATE} => OK\n{CREATE} => Index already exists\nFT.ALIASADD latest books => OK"));
    check(client, "FT.ALIASADD books books =~ conflicts\nFT.ALTER latest SCHEMA ADD pages NUMERIC => OK");
    check(
        client,
        "HSET book:3 pages 90 => 1\nFUNCTION FLUSH => OK\nSELECT 1 => OK\nFT._LIST =~ only in database 0\nFLUSHDB => OK",
    );
    node.signal(libc::SIGKILL);
    node.wait();

    let (node, copy, query) = (start("1"), Node::with_cores(2), "FT.SEARCH latest @pages:[90 90] NOCONTENT");
    let search = |node: &Node| flat(&node.connect().call(&["FT.SEARCH", "latest", "@pages:[90 90]", "NOCONTENT"]));
    assert_eq!(search(&node), "1 book:3", "{query}");
    let (from, into, backups) = (node.resp.to_string(), copy.resp.to_string(), Scratch::new("backups"));
    assert!(refused(&["backup", "--to", backups.path(), "--node", &from]).status.success());
    assert!(refused(&["import", &backups.at("latest"), "--into", &into]).output.contains("1 indexes, "));
    assert_eq!(search(&copy), "1 book:3");

    check(&mut copy.connect(), "SET book:text stays => OK\nFT.DROPINDEX latest DD => OK\nKEYS * => book:text");
    check(&mut copy.connect(), "FT.ALIASDEL latest => Alias does not exist\nFT.INFO books =~ no such index");
    check(&mut node.connect(), "FT._LIST => books\nFLUSHALL => OK\nFT.SEARCH latest * =~ no such index");
}

#[test]
fn the_old_commands_use_only_the_keys_of_their_index_and_a_setting_chooses_the_dialect() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    check(client, &format!("{CREATE} => OK\nHSET book:1 shelf a => 1\nHSET other shelf a => 1"));
    let documents = ask(client, "FT.MGET books other book:1 book:2");
    assert_eq!(documents.elements(), [ask(client, "GET none"), ask(client, "HGETALL book:1"), ask(client, "GET none")]);
    check(
        client,
        "FT.GET books book:1 => shelf a\nFT.PROFILE books SEARCH LIMITED QUERY * NOCONTENT =~ 1 book:1 Shards",
    );
    check(client, "FT.CONFIG SET DEFAULT_DIALECT 5 =~ between 1 and 4\nFT.CONFIG SET DEFAULT_DIALECT 2 => OK");
    check(client, "FT.CONFIG GET * => DEFAULT_DIALECT 2\nINFO search =~ search_number_of_indexes:1");
    check(client, "FT.SEARCH books @shelf:{$s} PARAMS 2 s a NOCONTENT => 1 book:1");
    check(client, "HSET book:1 title car => 1\nFT.SYNUPDATE books g car auto => OK\nFT.SYNDUMP books => auto g car g");
    check(client, "FT.SEARCH books auto NOCONTENT => 1 book:1");
    check(client, "FT.CREATE notes ON JSON SCHEMA $.n AS n NUMERIC => OK\nJSON.SET note $ 7 => OK");
    check(client, "FT.CONFIG SET DEFAULT_DIALECT 3 => OK\nFT.GET notes note => $ 7\nDEL note => 1");
    check(client, "FT.DEL books other => 0\nFT.DEL books book:1 => 1\nKEYS * => other");
}

#[test]
fn a_cursor_is_deleted_also_while_a_page_is_made_and_a_drop_leaves_no_old_document() {
    let node = Node::with_cores(1);
    let (client, other) = (&mut node.connect(), &mut node.connect());
    check(client, "FT.CREATE all SCHEMA n NUMERIC SORTABLE => OK");
    let add = |client: &mut Client, name: &str, numbers: std::ops::Range<u32>| {
        let words = |n| ["HSET", &format!("{name}{n}"), "n", "1"].map(Vec::from).to_vec();
        client.pipeline(&Vec::from_iter(numbers.map(words)));
    };
    add(client, "old", 0..20_000);
    let cursor = ask(client, "FT.AGGREGATE all * LOAD 1 @n WITHCURSOR COUNT 1").elements()[1].integer().to_string();
    client.send_raw(&encode(&["FT.CURSOR", "READ", "all", &cursor, "COUNT", "16000"]));
    check(other, &format!("PING => PONG\nFT.CURSOR DEL all {cursor} => OK"));
    client.receive();
    check(client, &format!("FT.CURSOR READ all {cursor} => Cursor not found"));

    // Keys that sort first arrive between its two rounds.
    client.send_raw(&encode(&["FT.DROPINDEX", "all", "DD"]));
    until("it has begun", || (ask(other, "DBSIZE").integer() < 20_000).then_some(()));
    add(other, "new", 0..100);
    assert_eq!(client.receive(), Reply::ok());
    assert_eq!(ask(client, "KEYS old*").elements().len(), 0);
}

#[test]
fn a_long_reply_comes_whole_and_keeps_its_place_in_a_pipeline() {
    let node = Node::with_cores(2);
    let (client, long) = (&mut node.connect(), "x".repeat(5 << 20));
    assert_eq!(ask(client, "FT.CREATE i SCHEMA n NUMERIC"), Reply::ok());
    assert_eq!(client.call(&["HSET", "k", "n", "1", "text", &long]), Reply::Integer(2));
    let search = encode(&["FT.SEARCH", "i", "*", "RETURN", "1", "text"]);
    client.send_raw(&[search, encode(&["INCR", "count"])].concat().repeat(2));
    for count in 1..=2 {
        assert!(crate::support::resp::text(&client.receive().elements()[2].elements()[1]) == long);
        assert_eq!(client.receive(), Reply::Integer(count));
    }
}

#[test]
fn a_user_finds_only_keys_that_it_may_read() {
    let node = Node::with_cores(2);
    let (admin, ann) = (&mut node.connect(), &mut node.connect());
    add_books(admin, 0..3);
    check(admin, &format!("{CREATE} => OK\nFT.CREATE all SCHEMA title TEXT => OK\nFT.ALIASADD any all => OK"));
    check(admin, "ACL SETUSER ann on >secret %R~book:* ~own:? +@search => OK");
    check(ann, "AUTH ann secret => OK\nFT.SEARCH books * LIMIT 0 0 => 3\nFT._LIST => books");
    for line in [
        "FT.SEARCH all *",
        "FT.AGGREGATE any *",
        "FT.INFO all",
        "FT.ALIASUPDATE any books",
        "FT.DROPINDEX all",
        "FT.DROPINDEX books DD",
        "FT.DEL books book:1",
        "FT.GET all book:1",
        "FT.PROFILE all SEARCH QUERY *",
        "FT.CREATE own PREFIX 1 own: SCHEMA title TEXT",
    ] {
        check(ann, &format!("{line} =~ NOPERM"));
    }
    let cursor = ask(admin, "FT.AGGREGATE books * LOAD 1 @year WITHCURSOR COUNT 1").elements()[1].integer();
    check(ann, &format!("FT.CURSOR READ books {cursor} => Cursor not found"));
    check(admin, &format!("FT.CURSOR DEL books {cursor} => OK\nDBSIZE => 3"));
}

#[test]
fn an_index_counts_in_maxmemory_and_one_without_room_gives_an_error_until_it_has_some() {
    let node = Node::with_cores(1);
    let client = &mut node.connect();
    let used = |client: &mut Client| {
        let info = flat(&ask(client, "INFO memory"));
        info.lines().find_map(|line| line.strip_prefix("used_memory:")?.parse::<u64>().ok()).unwrap()
    };
    for number in 0..200 {
        let words = String::from_iter((0..200).map(|word| format!("w{number}x{word} ")));
        client.call(&["HSET", &format!("book:{number}"), "title", &words]);
    }
    let without = used(client);
    check(client, &format!("CONFIG SET maxmemory {} => OK\n{CREATE} => OK", without + (200 << 10)));
    check(client, "FT.SEARCH books * LIMIT 0 0 =~ OOM the index needs more memory\nSET more 1 =~ OOM");
    assert_eq!(fact(client, "FT.INFO books", "indexing"), "1");
    check(client, "CONFIG SET maxmemory 0 => OK\nFT.SEARCH books * LIMIT 0 0 => 200");
    assert!(used(client) > without + (1 << 20));
    check(client, "FT.DROPINDEX books => OK");
    until("its memory is free", || (used(client) < without + (100 << 10)).then_some(()));
}

#[test]
fn each_node_of_a_large_cluster_ranks_as_one_core_does_and_goes_on_with_a_cursor() {
    let (cluster, alone) = (Cluster::restartable(5, &["--shards", "32"]), Node::with_cores(1));
    cluster.until_primaries_rest();
    for node in [&cluster.nodes[0], &alone] {
        check(&mut node.connect(), &format!("{CREATE} => OK"));
        add_books(&mut node.connect(), 0..300);
    }
    for line in [
        "FT.SEARCH books fox|red WITHSCORES LIMIT 5 20",
        "FT.SEARCH books @shelf:{s3} SORTBY year DESC RETURN 1 title",
        "FT.AGGREGATE books fox GROUPBY 1 @shelf REDUCE AVG 1 @year AS mean",
    ] {
        let expected = ask(&mut alone.connect(), line);
        assert!(expected.elements().len() > 7, "{expected:?}");
        assert!(cluster.each(|client| ask(client, line)).iter().all(|reply| *reply == expected), "{line}");
    }
    let (mut page, mut years) = (cluster.ask(4, "FT.AGGREGATE books * LOAD 1 @year WITHCURSOR COUNT 40"), Vec::new());
    for at in (0..5).cycle() {
        years.extend(
            page.elements()[0].elements()[1..].iter().map(|row| flat(&row.elements()[1]).parse::<u32>().unwrap()),
        );
        let cursor @ 1.. = page.elements()[1].integer() else { break };
        page = cluster.ask(at, &format!("FT.CURSOR READ books {cursor}"));
    }
    years.sort_unstable();
    assert_eq!(years, Vec::from_iter(0..300));
    assert_eq!(fact(&mut cluster.nodes[3].connect(), "FT.INFO books", "num_docs"), "300");
}

#[test]
fn a_shard_without_a_quorum_gives_an_error_and_never_fewer_hits() {
    let mut cluster = Cluster::restartable(4, &["--shards", "32"]);
    cluster.until_primaries_rest();
    let client = &mut cluster.nodes[0].connect();
    check(client, &format!("{CREATE} => OK"));
    add_books(client, 0..100);
    check(client, "FT.SEARCH books * LIMIT 0 0 => 100");
    [2, 3].into_iter().for_each(|at| cluster.nodes[at].signal(libc::SIGSTOP));
    until("both stand still", || cluster.nodes[2..].iter().all(Node::stands_still).then_some(()));
    check(client, "FT.SEARCH books * LIMIT 0 0 =~ shards cannot answer the query");
    cluster.nodes[2].signal(libc::SIGCONT);
    cluster.kill(3);
    let reply = until("it answers", || Some(ask(client, "FT.SEARCH books * LIMIT 0 0")).filter(|it| !it.is_error()));
    assert_eq!(flat(&reply), "100");
}

#[test]
fn a_node_that_stood_still_answers_by_the_definitions_that_were_made_meanwhile() {
    let cluster = Cluster::restartable(3, &["--shards", "32"]);
    cluster.until_primaries_rest();
    let (sleeper, client) =
        (&cluster.nodes[(cluster.sequencer() + 1) % 3], &mut cluster.nodes[cluster.sequencer()].connect());
    check(
        client,
        &format!("{CREATE} => OK\nFT.CREATE few PREFIX 1 book:1 SCHEMA shelf TAG => OK\nFT.ALIASADD now few => OK"),
    );
    add_books(client, 0..20);
    let cases = [
        ("FT.SEARCH now * LIMIT 0 0", "20"),
        ("FT.SEARCH late * LIMIT 0 0", "1"),
        ("FT.SEARCH books @pages:{9} NOCONTENT", "1 book:3"),
        ("FT._LIST", "books few late"),
    ];
    let mut readers = cases.map(|_| sleeper.connect());
    readers.iter_mut().for_each(|reader| check(reader, "FT.SEARCH now * LIMIT 0 0 => 11"));
    sleeper.signal(libc::SIGSTOP);
    until("the others give it up", || {
        (cluster.nodes[..].iter().find(|node| node.resp != sleeper.resp)?.status()["members"]["alive"] == 2)
            .then_some(())
    });
    check(client, "FT.ALIASUPDATE now books => OK\nFT.CREATE late PREFIX 1 book:2 SCHEMA shelf TAG => OK");
    check(client, "FT.ALTER books SCHEMA ADD pages TAG => OK\nHSET book:3 pages 9 => 1");
    let words = |line: &str| Vec::from_iter(line.split(' ').map(str::to_owned));
    readers.iter_mut().zip(cases).for_each(|(reader, (line, _))| reader.send_raw(&encode(&words(line))));
    sleeper.signal(libc::SIGCONT);
    for (reader, (line, expected)) in readers.iter_mut().zip(cases) {
        let mut first = Some(reader.receive());
        let is_final = |reply: &Reply| !["TRYAGAIN", "CLUSTERDOWN"].iter().any(|code| flat(reply).starts_with(code));
        let reply = until(line, || Some(first.take().unwrap_or_else(|| reader.call(&words(line)))).filter(is_final));
        assert_eq!(flat(&reply), expected, "{line}");
    }
}

/// At the level `one` a primary answers without its replicas, so only the wait for the commit hides the write.
#[test]
fn a_query_shows_no_write_that_a_failover_could_undo() {
    let cluster = Cluster::restartable(3, &["--shards", "32"]);
    cluster.until_primaries_rest();
    let primary = &cluster.nodes[cluster.sequencer()];
    let (writer, reader) = (&mut primary.connect(), &mut primary.connect());
    check(writer, &format!("{CREATE} => OK\nHSET book:1 shelf old => 1"));
    check(reader, "CLIENT CONSISTENCY one => OK\nFT.SEARCH books @shelf:{old} LIMIT 0 0 => 1");
    let replicas = || cluster.nodes.iter().filter(|node| node.resp != primary.resp);
    replicas().for_each(|node| node.signal(libc::SIGSTOP));
    until("both stand still", || replicas().all(Node::stands_still).then_some(()));
    std::thread::scope(|scope| {
        let write = scope.spawn(|| ask(writer, "HSET book:1 shelf new"));
        while !write.is_finished() {
            let reply = ask(reader, "FT.SEARCH books @shelf:{new} LIMIT 0 0");
            assert!(reply.is_error() || flat(&reply) == "0", "{reply:?}");
        }
        assert!(write.join().unwrap().is_error());
    });
}
