//! A session with [`testing::Cores`]: the client's replies do not depend on which core answers when.

use proptest::prelude::*;

use super::testing::Cores;
use super::*;
use crate::request::ShardSharing::{Alone, Logged, Unordered};

/// Lines of words, sent as arrays.
fn encode(script: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let words: Vec<&str> = line.split(' ').collect();
        bytes.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
        for word in words {
            bytes.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
        }
    }
    bytes
}

/// The replies to a client that sends `bytes` in pieces to the node `cores`.
fn talk(cores: &mut Cores, bytes: &[u8], pieces: usize, seed: u64) -> String {
    let mut session = Session::new(1, cores.needs_password());
    let mut out = Vec::new();
    let mut state = seed;
    let mut order = || {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 33) as usize
    };
    for piece in bytes.chunks(bytes.len().div_ceil(pieces).max(1)) {
        session.feed(piece, cores, &mut out);
        if order() % 2 == 0 {
            cores.settle(&mut session, &mut out, &mut order);
        }
    }
    cores.settle(&mut session, &mut out, &mut order);
    assert_eq!(session.input_bytes(), 0, "all was read: {}", String::from_utf8_lossy(&out));
    assert!(!session.is_waiting());
    String::from_utf8(out).unwrap().replace("\r\n", " ")
}

fn ask(script: &str) -> String {
    talk(&mut Cores::new(3), &encode(script), 1, 1)
}

#[test]
fn replies_come_in_order_whatever_core_answers() {
    let script = "SET a 1\nSET b 2\nSET c 3\nGET c\nMGET a b c x\nDEL a x b\nEXISTS a b c c\nPING\nDBSIZE\nMSET d 4 e 5\nMGET e d";
    let expected = "+OK +OK +OK $1 3 *4 $1 1 $1 2 $1 3 $-1 :2 :2 +PONG :1 +OK *2 $1 5 $1 4 ";
    for cores in [1, 2, 3, 5] {
        for seed in 0..20 {
            assert_eq!(talk(&mut Cores::new(cores), &encode(script), 1 + seed as usize, seed), expected);
        }
    }
}

/// The most requests that wait for other cores at once.
fn most_pending(cores: &mut Cores, script: &str) -> usize {
    let (mut session, mut out) = (Session::new(1, false), Vec::new());
    session.feed(&encode(script), cores, &mut out);
    let pending = session.open_replies();
    cores.settle(&mut session, &mut out, &mut || 0);
    assert!(!out.contains(&b'-') && !session.is_waiting(), "{}", out.escape_ascii());
    pending
}

#[test]
fn an_ordered_pipeline_overlaps_only_writes_to_one_shard_of_a_log() {
    let lines = |line: &str| Vec::from_iter((0..8).map(|n| line.replace('#', &n.to_string()))).join("\n");
    for (sharing, line, overlap) in [
        (Logged, "SET k# v", false),
        (Logged, "SET {t}k# v\nGET {t}k0", false),
        (Logged, "EXISTS {t}k#", false),
        (Logged, "MSET a# v b# v", false),
        (Unordered, "SET {t}k# v", false),
        (Logged, "SET {t}k# v\nINCR {t}n#", true),
    ] {
        let mut cores = Cores::new(3);
        (cores.sharing, cores.overtaking) = (sharing, Some(1));
        assert!(most_pending(&mut cores, &lines(line)) > 1, "{line}");
        let chosen = |word| format!("CLIENT ORDERED {word}\n{}", lines(line));
        assert_eq!(most_pending(&mut cores, &chosen("on")) > 1, overlap, "{line}");
        cores.limits.are_pipelines_ordered = true;
        assert_eq!(most_pending(&mut cores, &lines(line)) > 1, overlap, "{line}");
        assert_eq!(most_pending(&mut cores, &chosen("DEFAULT")) > 1, overlap, "{line}");
        assert!(most_pending(&mut cores, &chosen("off")) > 1, "{line}");
    }
    assert_eq!(ask("CLIENT ORDERED maybe"), "-ERR syntax error: CLIENT ORDERED takes ON, OFF or DEFAULT ");
}

#[test]
fn a_write_waits_for_one_to_another_shard_that_has_left_by_another_way() {
    let (mut cores, mut session, mut out) = (Cores::new(3), Session::new(1, false), Vec::new());
    (cores.sharing, cores.overtaking, cores.limits.are_pipelines_ordered) = (Logged, Some(1), true);
    session.feed(&encode("SET queue 1"), &mut cores, &mut out);
    cores.settle(&mut session, &mut out, &mut || 0);
    for (is_ordered, line) in [(false, "SET job 1"), (true, "SET queue 2")] {
        cores.limits.are_pipelines_ordered = is_ordered;
        session.feed(&encode(line), &mut cores, &mut out);
        assert_eq!(session.open_replies(), 1, "{line}");
    }
}

/// The first write of each pipeline gets its error from the test. `rest` arrives before the input is used up.
#[test]
fn an_outage_closes_only_a_connection_whose_pipeline_was_still_arriving() {
    let (first, [begun, rest]) = (encode("SET a 1"), [&b"*3\r\n$3\r\nSET\r\n"[..], b"$1\r\nb\r\n$1\r\n1\r\n"]);
    for (behind, is_paused, later, refusals, is_closed) in [
        (&[begun, rest].concat()[..], false, &b""[..], 1, false),
        (&[begun, rest].concat(), true, b"", 1, true),
        (begun, false, rest, 1, true),
        (b"", false, b"", 0, false),
        (b"", true, b"", 0, true),
    ] {
        let (mut cores, mut session, mut out) = (Cores::new(3), Session::new(1, false), Vec::new());
        (cores.sharing, cores.overtaking, cores.limits.are_pipelines_ordered) = (Logged, Some(1), true);
        session.feed(&[&first, behind].concat(), &mut cores, &mut out);
        if is_paused {
            session.on_reads_paused();
        }
        let failure = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: b"CLOCK wrong" };
        session.answer(0, 0, &failure, &mut cores, &mut out);
        session.resume(&mut cores, &mut out);
        if !later.is_empty() {
            session.feed(later, &mut cores, &mut out);
        }
        let expected = format!("-CLOCK wrong\r\n{}", format!("-{BEHIND_OUTAGE}\r\n").repeat(refusals));
        assert_eq!((String::from_utf8(out).unwrap(), session.is_finished()), (expected, is_closed), "{behind:?}");
    }
}

/// The transaction has failed, and the read behind it is still under way when the next write arrives.
#[test]
fn an_outage_lasts_until_its_pipeline_is_answered() {
    let (mut cores, mut session, mut out) = (Cores::new(3), Session::new(1, false), Vec::new());
    (cores.sharing, cores.overtaking, cores.limits.are_pipelines_ordered) = (Logged, Some(1), true);
    session.feed(&encode("SET a 1\nGET b"), &mut cores, &mut out);
    let error = crate::request::packed::discarded("CLOCK wrong");
    let failure = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: error.as_bytes() };
    session.answer(0, 0, &failure, &mut cores, &mut out);
    session.resume(&mut cores, &mut out);
    session.feed(&encode("SET c 1"), &mut cores, &mut out);
    session.answer(1, 0, &RemoteAnswer { status: ReplyStatus::Nil, aux: 0, bytes: b"" }, &mut cores, &mut out);
    session.resume(&mut cores, &mut out);
    assert_eq!(String::from_utf8(out).unwrap(), format!("-{error}\r\n$-1\r\n-{BEHIND_OUTAGE}\r\n"));
    assert!(session.is_finished());
}

/// GETs of this core run before those of the others are sent, and a limit may end them anywhere.
#[test]
fn gets_of_a_pipeline_keep_their_order_wherever_a_limit_ends_them() {
    let value = |n: usize| format!("{n}-").repeat(1 + n % 17);
    let sets: Vec<String> = (0..100).map(|n| format!("SET k{n} {}", value(n))).collect();
    let asked = || (0..500).map(|n| n * 7 % 110);
    let gets: Vec<String> = asked().map(|n| format!("GET k{n}")).collect();
    let reply = |n| if n < 100 { format!("${} {} ", value(n).len(), value(n)) } else { "$-1 ".to_owned() };
    for seed in 0..60 {
        let mut cores = Cores::new(2 + seed % 3);
        cores.sharing = Alone;
        talk(&mut cores, &encode(&sets.join("\n")), 1, 1);
        cores.limits.output_high_water = 1 + 17 * seed;
        let (mut session, mut said) = (Session::new(1, false), Vec::new());
        let mut out = Vec::new();
        session.feed(&encode(&gets.join("\n")), &mut cores, &mut out);
        for _ in 0..gets.len() {
            cores.settle(&mut session, &mut out, &mut || seed);
            said.append(&mut out);
            session.resume(&mut cores, &mut out);
        }
        assert_eq!(String::from_utf8(said).unwrap().replace("\r\n", " "), asked().map(reply).collect::<String>());
        assert_eq!((session.client().commands, session.parked_bytes()), (500, 0));
    }
}

#[test]
fn a_command_of_the_node_waits_for_those_before_and_holds_those_behind() {
    assert_eq!(ask("SET a 1\nSET b 2\nSET c 3\nTIME\nGET a\nGET b"), "+OK +OK +OK +node $1 1 $1 2 ");
}

#[test]
fn a_pipeline_reads_as_if_its_commands_ran_one_after_the_other() {
    let script = "SET k 1\nINCR k\nGET k\nSET k 9\nMGET k x\nDEL k\nGET k\nMSET k 3 x 4\nMULTI\nINCR k\nEXEC\nMGET k x\n\
                  MULTI\nINCR x\nGET x\nSET y 1\nSET z 1\nSET w 1\nEXEC\nDBSIZE";
    let expected = "+OK :2 $1 2 +OK *2 $1 9 $-1 :1 $-1 +OK +OK +QUEUED *1 :4 *2 $1 4 $1 4 \
                    +OK +QUEUED +QUEUED +QUEUED +QUEUED +QUEUED *5 :5 $1 5 +OK +OK +OK :5 ";
    for seed in 0..200 {
        let mut cores = Cores::new(1 + seed as usize % 3);
        cores.overtaking = Some(seed);
        assert_eq!(talk(&mut cores, &encode(script), 1 + seed as usize % 5, seed), expected);
    }
}

#[test]
fn transactions() {
    for (script, expected) in [
        ("MULTI\nSET k 1\nINCR k\nPING\nEXEC", "+OK +QUEUED +QUEUED +QUEUED *3 +OK :2 +PONG "),
        (
            "MULTI\nSET a 1\nSET b 2\nSET c 3\nMGET a b c\nEXEC\nGET b",
            "+OK +QUEUED +QUEUED +QUEUED +QUEUED *4 +OK +OK +OK *3 $1 1 $1 2 $1 3 $1 2 ",
        ),
        ("WATCH k\nSET k 2\nMULTI\nGET k\nEXEC", "+OK +OK +OK +QUEUED *-1 "),
        ("WATCH k\nMULTI\nGET k\nEXEC\nMULTI\nPING\nEXEC", "+OK +OK +QUEUED *1 $-1 +OK +QUEUED *1 +PONG "),
        ("WATCH k j\nUNWATCH\nSET k 2\nMULTI\nGET k\nEXEC", "+OK +OK +OK +OK +QUEUED *1 $1 2 "),
        (
            "MULTI\nNOSUCH\nSET k 1\nEXEC\nGET k",
            "+OK -ERR unknown command 'NOSUCH', with args beginning with:  +QUEUED -EXECABORT Transaction discarded \
          because of previous errors. $-1 ",
        ),
        ("MULTI\nMULTI\nSET k 1\nDISCARD\nGET k", "+OK -ERR MULTI calls can not be nested +QUEUED +OK $-1 "),
        ("EXEC\nDISCARD", "-ERR EXEC without MULTI -ERR DISCARD without MULTI "),
        ("MULTI\nTIME\nEXEC", "+OK +QUEUED *1 +node "),
        ("MULTI\nEXEC", "+OK *0 "),
    ] {
        assert_eq!(ask(script), expected, "{script}");
    }
    let crossed = ask("WATCH a b c d e\nMULTI\nSET a 1\nEXEC\nGET a");
    assert!(crossed.contains("-CROSSSLOT") && crossed.ends_with("$-1 "), "{crossed}");
    assert!(ask("RENAME a b\nRENAME b c\nRENAME c d").contains("-CROSSSLOT"));
    assert_eq!(ask("SET {t}a 1\nRENAME {t}a {t}b\nGET {t}b"), "+OK +OK $1 1 ");
}

#[test]
fn a_write_of_which_a_part_was_refused_is_not_called_refused() {
    let mut cores = Cores::new(2);
    cores.refuses = |args| args[0] != b"GET" && args.contains(&&b"no"[..]);
    let core = |key: &str| cores.placement().owner_of(cores.placement().keyspace().locate(key.as_bytes()));
    let yes = ["a", "b", "c", "d", "e", "f"].into_iter().find(|key| core(key) != core("no")).expect("half of them");
    let said = talk(&mut cores, &encode(&format!("MSET {yes} 1 no 2\nDEL no {yes}\nDEL no {yes}")), 1, 1);
    let part = "-UNKNOWN part of the keys was written: read to find out which; the others were refused with ERR refused by \
                the test ";
    assert_eq!(said, format!("{part}{part}-ERR refused by the test "));
    assert_eq!(
        talk(&mut cores, &encode(&format!("MGET no {yes}\nMSET no 1 no 2")), 1, 1),
        "-ERR refused by the test ".repeat(2)
    );
}

#[test]
fn what_may_not_run_on_all_cores_runs_on_none() {
    let mut cores = Cores::new(3);
    cores.whole = Err("ERR shared");
    let script = encode("SET a 1\nSET b 2\nSET c 3\nFLUSHALL\nDBSIZE\nMULTI\nFLUSHALL\nEXEC\nDBSIZE");
    assert_eq!(talk(&mut cores, &script, 1, 1), "+OK +OK +OK -ERR shared :3 +OK +QUEUED *1 -ERR shared :3 ");
    cores.whole = Ok(());
    assert_eq!(talk(&mut cores, &encode("FLUSHALL\nDBSIZE"), 1, 1), "+OK :0 ");
}

#[test]
fn each_database_has_its_own_keys() {
    for (script, expected) in [
        ("SET a 0\nSELECT 1\nGET a\nSET a 1\nSELECT 0\nGET a\nSELECT 1\nGET a", "+OK +OK $-1 +OK +OK $1 0 +OK $1 1 "),
        (
            "MSET a 0 b 0\nSELECT 1\nMSET a 1 c 1\nMGET a b c\nDEL a b\nDBSIZE\nSELECT 0\nDBSIZE",
            "+OK +OK +OK *3 $1 1 $-1 $1 1 :1 :1 +OK :2 ",
        ),
        (
            "SELECT 16\nSELECT x\nSET a 1\nSELECT 15\nDBSIZE",
            "-ERR DB index is out of range -ERR value is not an integer or out of range +OK +OK :0 ",
        ),
        (
            "SET a 0\nMOVE a 2\nGET a\nSELECT 2\nGET a\nMOVE a 2\nMOVE a 99\nCOPY a b DB 0",
            "+OK :1 $-1 +OK $1 0 -ERR source and destination objects are the same -ERR DB index is out of range \
             -CROSSSLOT",
        ),
        (
            "SET a 0\nMULTI\nSELECT 1\nSET a 1\nGET a\nEXEC\nGET a\nSELECT 0\nGET a",
            "+OK +OK +QUEUED +QUEUED +QUEUED *3 +OK +OK $1 1 $1 1 +OK $1 0 ",
        ),
        // An aborted EXEC does not select a database either.
        ("WATCH a\nSET a 0\nMULTI\nSELECT 1\nSET a 1\nEXEC\nGET a", "+OK +OK +OK +QUEUED +QUEUED *-1 $1 0 "),
        // The key that changed has the same name, but is in another database.
        ("WATCH a\nSELECT 1\nSET a 1\nMULTI\nGET a\nEXEC", "+OK +OK +OK +OK +QUEUED *1 $1 1 "),
        ("SELECT 1\nSET a 1\nRESET\nGET a", "+OK +OK +RESET $-1 "),
    ] {
        for seed in 0..12 {
            let mut cores = Cores::new(1 + seed as usize % 3);
            cores.overtaking = (seed > 5).then_some(seed);
            let said = talk(&mut cores, &encode(script), 1 + seed as usize % 4, seed);
            assert!(said.starts_with(expected), "{script}\n{said}");
        }
    }
}

#[test]
fn a_watch_that_fails_keeps_no_memory() {
    // Only watched keys count as a client's memory. Here another core cannot read its keys, so none is watched.
    let (mut cores, mut session, mut out) = (Cores::new(2), Session::new(1, false), Vec::new());
    cores.hides = |_| true;
    session.feed(&encode("WATCH a b c d e f"), &mut cores, &mut out);
    cores.settle(&mut session, &mut out, &mut || 0);
    session.trim();
    assert_eq!((session.watched(), session.held_bytes()), (0, 0));
}

#[test]
fn a_key_that_cannot_be_read_is_not_watched() {
    let mut cores = Cores::new(2);
    cores.hides = |key| key.ends_with(b"no");
    let far =
        |tag: &&str| cores.placement().owner_of(cores.placement().keyspace().locate(tag.as_bytes())) != cores.here();
    let tag = ["a", "b", "c", "d", "e", "f"].into_iter().find(far).expect("half of them");
    let script = |line: &str| encode(&line.replace('~', &format!("{{{tag}}}")));
    for seed in 0..8 {
        // One of the keys could have been watched, but neither is, so the transaction has no condition.
        let said = talk(&mut cores, &script("WATCH ~1 ~no\nSET ~1 x\nMULTI\nGET ~1\nEXEC"), 1, seed);
        assert_eq!(said, "-CLUSTERDOWN hidden by the test +OK +OK +QUEUED *1 $1 x ");
        // Keys that were watched before stay watched.
        let said = talk(&mut cores, &script("WATCH ~1\nWATCH ~no ~2\nSET ~1 x\nMULTI\nGET ~1\nEXEC"), 1, seed);
        assert_eq!(said, "+OK -CLUSTERDOWN hidden by the test +OK +OK +QUEUED *-1 ");
    }
}

#[test]
fn a_strangers_requests_are_small_and_refused() {
    let mut cores = Cores::new(2);
    cores.password = Some(b"sesame");
    let said = talk(&mut cores, &encode("GET a\nAUTH wrong\nAUTH sesame\nGET a"), 1, 1);
    let refused = "-WRONGPASS invalid username-password pair or user is disabled.";
    assert_eq!(said, format!("-NOAUTH Authentication required. {refused} +OK $-1 "));
    let said = talk(&mut cores, &encode("HELLO 3 AUTH default sesame SETNAME me\nCLIENT GETNAME\nGET a"), 1, 1);
    assert!(said.starts_with("%7 $6 server") && said.ends_with("$2 me _ "), "{said}");
    let mut session = Session::new(1, true);
    let mut out = Vec::new();
    session.feed(b"*1000000\r\n", &mut cores, &mut out);
    assert!(session.is_finished() && out.starts_with(b"-ERR Protocol error"));
}

#[test]
fn a_user_gets_no_further_than_his_rights() {
    const COMMAND: &str = "-NOPERM User tester has no permissions to run the 'del' command ";
    const KEY: &str = "-NOPERM No permissions to access a key ";
    for cores in [1, 3] {
        for pieces in [1, 7, 200] {
            let mut cores = Cores::new(cores);
            cores.act_as(Some("+@all -del %R~r* ~a* %W~w*"));
            // In a pipeline GET and SET have a path of their own, in other databases their keys another form.
            let script =
                "SET a 1\nGET a\nGET w\nSET r 1\nSET w 1\nMGET a r\nDEL a\nGET r\nSELECT 1\nGET w\nGET a\nMOVE a 0";
            let said = talk(&mut cores, &encode(script), pieces, 1);
            assert_eq!(said, format!("+OK $1 1 {KEY}{KEY}+OK *2 $1 1 $-1 {COMMAND}$-1 +OK {KEY}$-1 :0 "));
            assert_eq!(cores.refused, ["w", "r", "del", "w"]);
        }
    }
}

/// Redis once forgot to look at the keys again when a transaction ran.
#[test]
fn a_transaction_is_checked_when_it_is_queued_and_when_it_runs() {
    for (script, expected) in [
        // In one shard, and in several.
        ("SET {a}1 1\nGET {a}2\nPING", "*3 +OK -NOPERM ACLs +PONG "),
        ("SET a 1\nGET b\nPING", "*3 +OK -NOPERM ACLs +PONG "),
    ] {
        let mut cores = Cores::new(2);
        let mut session = Session::new(1, false);
        let mut out = Vec::new();
        cores.act_as(Some("+@all ~*"));
        session.feed(&encode(&format!("SELECT 1\nMULTI\n{script}")), &mut cores, &mut out);
        out.clear();
        let rules = if script.contains('{') { "+@all ~{a}1" } else { "+@all ~a" };
        cores.act_as(Some(rules));
        session.feed(&encode("EXEC"), &mut cores, &mut out);
        cores.settle(&mut session, &mut out, &mut || 0);
        let said = String::from_utf8(out).unwrap();
        let said: Vec<&str> = said.lines().map(|line| &line[..line.len().min(12)]).collect();
        assert_eq!(said.join(" ") + " ", expected);
    }
    let mut cores = Cores::new(1);
    cores.act_as(Some("+@all ~a"));
    let said = talk(&mut cores, &encode("MULTI\nGET b\nEXEC\nMULTI\nAUTH x\nEXEC"), 1, 1);
    assert_eq!(said.matches("EXECABORT").count(), 2, "{said}");
}

#[test]
fn the_connection_of_a_deleted_user_ends() {
    let mut cores = Cores::new(1);
    let mut session = Session::new(1, false);
    let mut out = Vec::new();
    cores.act_as(Some("+@all ~*"));
    session.feed(&encode("SET a 1"), &mut cores, &mut out);
    cores.act_as(None);
    session.feed(&encode("GET a"), &mut cores, &mut out);
    assert_eq!(out, b"+OK\r\n");
    assert!(session.is_finished());
}

#[test]
fn replies_can_be_turned_off() {
    let script =
        "CLIENT REPLY OFF\nSET a 1\nSET b 2\nMGET a b\nGET c\nNOSUCH\nCLIENT REPLY ON\nCLIENT REPLY SKIP\nGET b\nGET a";
    assert_eq!(ask(script), "+OK $1 1 ");
}

#[test]
fn a_client_that_does_not_read_stops_being_read() {
    let mut cores = Cores::new(2);
    let mut session = Session::new(1, false);
    let mut out = Vec::new();
    session.feed(&encode(&format!("SET k {}", "v".repeat(1000))), &mut cores, &mut out);
    while cores.serve(1, &mut session, &mut out) {}
    out.clear();
    let requests = encode("GET k").repeat(1000);
    session.feed(&requests, &mut cores, &mut out);
    let mut peak = 0;
    let mut received = 0;
    while session.is_stalled() || session.is_waiting() {
        while cores.serve(1, &mut session, &mut out) {}
        peak = peak.max(out.len());
        received += out.len();
        out.clear();
        session.resume(&mut cores, &mut out);
    }
    received += out.len();
    assert_eq!(received, 1000 * (b"$1000\r\n".len() + 1002));
    assert!(peak < 2 * cores.limits.output_high_water + 64 * 1010, "peak {peak}");
}

#[test]
fn bounds_have_their_own_errors() {
    let long = "k".repeat(1001);
    assert_eq!(
        ask(&format!("GET {long}\nSET {long} v\nDEL {long}\nPING")),
        "-ERR key is longer than 1000 bytes -ERR key is longer than 1000 bytes -ERR key is longer than 1000 bytes +PONG "
    );
    let queued = ask(&format!("MULTI\n{}EXEC", "GET k\n".repeat(17)));
    assert!(queued.contains("-ERR a transaction may queue 16 commands") && queued.contains("-EXECABORT"), "{queued}");
    let mut cores = Cores::new(1);
    let mut session = Session::new(1, false);
    let mut out = Vec::new();
    session.feed(b"*2\r\n$3\r\nGET\r\n$100000\r\n", &mut cores, &mut out);
    let limit = "invalid bulk length: 100000 bytes, where proto-max-bulk-len is 65536; send less, or raise max_value \
                 (above 64mb only on a standalone node)";
    assert_eq!(out, format!("-ERR Protocol error: {limit}\r\n").as_bytes());
    assert!(session.is_finished() && session.is_refusing());
    // The rest of the refused request is not parsed.
    session.feed(b"PING\r\n", &mut cores, &mut out);
    session.feed(&[b'x'; 99_996], &mut cores, &mut out);
    assert!(out.ends_with(b"node)\r\n") && !session.is_refusing());
}

#[test]
fn quit_answers_and_reads_no_further() {
    let mut cores = Cores::new(2);
    let mut session = Session::new(1, false);
    let mut out = Vec::new();
    session.feed(&encode("SET a 1\nSET b 1\nSET c 1\nQUIT\nGET a"), &mut cores, &mut out);
    assert!(session.is_waiting() && !session.is_finished());
    while cores.serve(1, &mut session, &mut out) {}
    assert!(session.is_finished());
    assert_eq!(out, b"+OK\r\n+OK\r\n+OK\r\n+OK\r\n");
}

#[test]
fn writes_of_one_key_are_under_way_together_only_where_they_keep_their_order() {
    let lines = "INCR n\nSET n 5\nDEL n\nMULTI\nINCR n\nEXEC\nGET n\nINCR n";
    for (sharing, sent) in [(Unordered, 1), (Logged, 4)] {
        let (mut cores, mut session, mut out) = (Cores::new(1), Session::new(1, false), Vec::new());
        (cores.overtaking, cores.sharing) = (Some(1), sharing);
        session.feed(&encode(lines), &mut cores, &mut out);
        assert_eq!(cores.in_flight(), sent);
        cores.settle(&mut session, &mut out, &mut || 0);
        assert_eq!(out, b":1\r\n+OK\r\n:1\r\n+OK\r\n+QUEUED\r\n*1\r\n:1\r\n$1\r\n1\r\n:2\r\n");
    }
}

/// The replies of a log that answers all its requests at once, and how often it has to.
fn in_rounds(script: &str, room: usize) -> (String, usize) {
    let (mut cores, mut session, mut out) = (Cores::new(1), Session::new(1, false), Vec::new());
    (cores.sharing, cores.overtaking, cores.room, session.window.most) = (Logged, Some(1), room, 64);
    session.feed(&encode(script), &mut cores, &mut out);
    let mut rounds = 0;
    while session.is_waiting() {
        assert!(cores.in_flight() > 0, "nothing will answer");
        cores.serve_round(&mut session, &mut out);
        session.resume(&mut cores, &mut out);
        rounds += 1;
    }
    (String::from_utf8(out).unwrap().replace("\r\n", " "), rounds)
}

#[test]
fn a_command_that_waits_for_its_key_holds_up_no_other() {
    for (lines, replies, rounds) in [
        ("INCR k#\nTTL k#\n", ":1 :-1 ", 2),
        ("GET k#\nSET k# 1\n", "$-1 +OK ", 2),
        ("SET k# 1\nGET k#\nINCR k#\nINCR k#\n", "+OK $1 1 :2 :3 ", 3),
        ("SET k# 1\nPUBLISH news k#\n", "+OK :0 ", 1),
    ] {
        let script = String::from_iter((0..16).map(|n| lines.replace('#', &n.to_string())));
        assert_eq!(in_rounds(&script, 64), (replies.repeat(16), rounds), "{lines}");
        assert_eq!(in_rounds(&script, 1).0, replies.repeat(16), "{lines}, without room");
    }
}

#[test]
fn what_may_depend_on_a_held_command_without_naming_its_key_waits() {
    let sort = "RPUSH {a}ids 1\nGET {a}1\nSET {a}1 x\nSORT {a}ids GET {a}*";
    assert_eq!(in_rounds(sort, 64).0, ":1 $-1 +OK *1 $1 x ");
    let (mut cores, mut session, mut out) = (Cores::new(1), Session::new(1, false), Vec::new());
    (cores.sharing, cores.overtaking) = (Logged, Some(1));
    session.feed(&encode("SET k 1\nPUBLISH news k\nSUBSCRIBE news"), &mut cores, &mut out);
    assert!(session.is_stalled() && session.open_replies() == 2);
}

/// The write that it waits behind may have come back, and is not in the log yet.
#[test]
fn a_session_that_drains_starts_only_its_oldest_held_command() {
    let (mut cores, mut session, mut out) = (Cores::new(1), Session::new(1, false), Vec::new());
    (cores.sharing, cores.overtaking) = (Logged, Some(1));
    session.feed(&encode("GET k\nINCR k\nINCR k"), &mut cores, &mut out);
    session.drain();
    while cores.serve(0, &mut session, &mut out) {
        assert!(cores.in_flight() <= 1);
    }
    assert_eq!((&out[..], session.window.most), (&b"$-1\r\n:1\r\n:2\r\n"[..], 1));
}

#[test]
fn held_commands_and_messages_wait_for_a_pause_and_need_their_rights_when_they_start() {
    let denied = |name| format!("to run the '{name}' command");
    for (rules, ends) in [
        ("+@all ~* &*", [":1", ":0", ":1"].map(String::from)),
        ("+@read ~* &*", [denied("incr"), denied("publish"), ":0".into()]),
    ] {
        let (mut cores, mut session, mut out) = (Cores::new(1), Session::new(1, false), Vec::new());
        (cores.sharing, cores.overtaking) = (Logged, Some(1));
        session.feed(&encode("GET k\nINCR k\nPUBLISH news k\nEXISTS k"), &mut cores, &mut out);
        assert_eq!(session.slots_under_way().count(), 1);
        cores.paused = Some(super::PausedCommands::Writes);
        cores.serve_round(&mut session, &mut out);
        session.retry_paused(&mut cores, &mut out);
        assert!(cores.in_flight() == 0 && session.is_paused() && out == b"$-1\r\n");
        cores.paused = None;
        cores.act_as(Some(rules));
        session.retry_paused(&mut cores, &mut out);
        cores.settle(&mut session, &mut out, &mut || 0);
        let replies = Vec::from_iter(str::from_utf8(&out).unwrap().lines().skip(1));
        assert!(replies.len() == 3 && replies.iter().zip(ends).all(|(it, end)| it.ends_with(&end)), "{replies:?}");
    }
}

#[test]
fn reads_of_one_key_are_under_way_together_only_where_they_keep_their_order() {
    for (sharing, sent) in [(Unordered, 2), (Logged, 4)] {
        let (mut cores, mut session) = (Cores::new(1), Session::new(1, false));
        (cores.overtaking, cores.sharing) = (Some(1), sharing);
        session.feed(&encode("GET a\nGET b\nGET a\nTTL a"), &mut cores, &mut Vec::new());
        assert_eq!(cores.in_flight(), sent);
    }
}

fn word() -> impl Strategy<Value = String> {
    prop_oneof![Just("a".to_owned()), Just("b".to_owned()), Just("{a}c".to_owned()), "[d-h]", "[0-9]{1,2}"]
}

fn line() -> impl Strategy<Value = String> {
    let name = prop::sample::select(vec![
        "GET", "SET", "MGET", "MSET", "DEL", "EXISTS", "INCR", "APPEND", "MULTI", "EXEC", "DISCARD", "WATCH",
        "UNWATCH", "PING", "DBSIZE", "RENAME", "MSETNX", "TIME", "GETSET", "STRLEN", "NOSUCH", "HELLO", "FLUSHALL",
        "SELECT", "MOVE", "MSETEX",
    ]);
    (name, prop::collection::vec(word(), 0..5)).prop_map(|(name, words)| {
        let words = if name == "HELLO" || name == "FLUSHALL" { Vec::new() } else { words };
        std::iter::once(name.to_owned()).chain(words).collect::<Vec<_>>().join(" ")
    })
}

/// Few keys, and nothing that waits for all replies: so most of these are held.
fn crowded_line() -> impl Strategy<Value = String> {
    let line = prop::sample::select(vec![
        "GET #",
        "GET #",
        "SET # 1",
        "INCR #",
        "APPEND # 0",
        "STRLEN #",
        "DEL #",
        "MGET # b",
        "MSET # 2 c 3",
        "PUBLISH news #",
        "MULTI\nINCR #\nEXEC",
    ]);
    (line, "[a-e]").prop_map(|(line, key)| line.replace('#', &key))
}

proptest! {
    #[test]
    fn held_commands_keep_the_order_of_their_keys(
        lines in prop::collection::vec(crowded_line(), 1..80),
        pieces in 1usize..4,
        seed in any::<u64>(),
        (cores, room) in (1usize..4, 1usize..10),
    ) {
        let bytes = encode(&lines.join("\n"));
        let (mut one, mut cores) = (Cores::new(1), Cores::new(cores));
        (cores.sharing, cores.overtaking, cores.room) = (Logged, Some(seed), room);
        prop_assert_eq!(talk(&mut one, &bytes, 1, 0), talk(&mut cores, &bytes, pieces, seed));
    }

    /// With one core, or with several that answer in any order, the client gets the same replies.
    #[test]
    fn the_number_of_cores_is_invisible(
        lines in prop::collection::vec(line(), 1..60),
        pieces in 1usize..40,
        seed in any::<u64>(),
    ) {
        let bytes = encode(&lines.join("\n"));
        let alone = talk(&mut Cores::new(1), &bytes, 1, 0);
        let shared = talk(&mut Cores::new(4), &bytes, pieces, seed);
        prop_assert_eq!(alone, shared);
    }

    /// If the cores serve requests in any order, the client still gets the same replies.
    #[test]
    fn no_command_is_overtaken_by_one_that_depends_on_it(
        lines in prop::collection::vec(line(), 1..60),
        pieces in 1usize..40,
        seed in any::<u64>(),
        cores in 1usize..4,
        sharing in prop::sample::select(vec![Unordered, Logged]),
    ) {
        let bytes = encode(&lines.join("\n"));
        let (mut one, mut cores) = (Cores::new(1), Cores::new(cores));
        (one.sharing, cores.sharing, cores.overtaking) = (sharing, sharing, Some(seed));
        prop_assert_eq!(talk(&mut one, &bytes, 1, 0), talk(&mut cores, &bytes, pieces, seed));
    }
}
