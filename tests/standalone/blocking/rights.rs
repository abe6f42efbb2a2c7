//! Clients that wait or listen while their user changes.

use super::{KEYS, blocked, next, run, send, until_blocked};
use crate::support::resp::{Client, Reply, ask};
use crate::support::{self, Node, Scratch, until};

const ALL_RIGHTS: &str = "ACL SETUSER worker reset on nopass +@all ~* &*; ACL LOG RESET";
const NO_KEY: &str = "NOPERM No permissions to access a key";

/// A client of the user `worker` that waits in database 1.
fn worker(node: &Node, wait: &str) -> Client {
    let mut client = blocked(node, &format!("AUTH worker any; SELECT 1; {wait}"));
    assert_eq!([next(&mut client), next(&mut client)], ["OK"; 2]);
    client
}

fn assert_logged(node: &Node, reason: &str, object: &str) {
    let (log, entry) = (run(node, "ACL LOG"), format!("reason {reason} context toplevel object {object}"));
    assert!(log.starts_with(&format!("count 1 {entry} username worker")), "{entry} in {log}");
}

/// Each kind of command waits on one node, loses a right, and takes nothing that is then written through another.
pub(crate) fn lost_rights_end_each_wait(waits: &Node, writes: &Node) {
    const LIST: [&str; 2] = ["RPUSH # x", "LLEN #"];
    const SORTED: [&str; 2] = ["ZADD # 1 x", "ZCARD #"];
    let commands = [
        ("BLPOP other # 0", LIST),
        ("BRPOP # 0", LIST),
        ("BLMPOP 0 1 # LEFT", LIST),
        ("BLMOVE # {#}to LEFT LEFT 0", LIST),
        ("BRPOPLPUSH # {#}to 0", LIST),
        ("BZPOPMIN # 0", SORTED),
        ("BZPOPMAX # other 0", SORTED),
        ("BZMPOP 0 1 # MIN", SORTED),
        ("XREAD BLOCK 0 STREAMS # $", ["XADD # 1 f v", "XLEN #"]),
        ("XREADGROUP GROUP g me BLOCK 0 STREAMS # >", ["XADD # 1 f v", "XREADGROUP GROUP g you STREAMS # >"]),
    ];
    for ((wait, [write, count]), key) in commands.into_iter().zip(KEYS.into_iter().cycle()) {
        let name = wait.split(' ').next().unwrap().to_lowercase();
        let no_command = format!("NOPERM User worker has no permissions to run the '{name}' command");
        for (rules, error, reason, object) in [
            ("resetkeys ~other ~*to", NO_KEY, "key", key),
            ("-@blocking", &no_command, "command", &name),
            ("db=0", "NOPERM No permissions to access database", "database", &name),
        ] {
            let in_database = |lines: &str| run(writes, &format!("SELECT 1; {}", lines.replace('#', key)));
            run(waits, ALL_RIGHTS);
            in_database(if name == "xreadgroup" { "DEL #; XGROUP CREATE # g 0 MKSTREAM" } else { "DEL #" });
            let client = &mut worker(waits, &format!("{}; AUTH default any", wait.replace('#', key)));
            assert_eq!(run(waits, &format!("ACL SETUSER worker {rules}")), "OK");
            in_database(write);
            assert_eq!([client.receive(), client.receive()], [Reply::Error(error.into()), Reply::ok()], "{wait}");
            let left = if name == "xreadgroup" { format!("OK; {key} 1-0 f v") } else { "OK; 1".to_owned() };
            assert_eq!(in_database(&format!("{count}; DEL #")), left + "; 1", "{wait}");
            assert_logged(waits, reason, object);
        }
    }
    until_blocked(waits, 0);
}

#[test]
fn lost_rights_end_a_wait_and_leave_the_element() {
    for cores in [1, 2] {
        let node = &Node::with_cores(cores);
        lost_rights_end_each_wait(node, node);
    }
}

#[test]
fn a_move_needs_its_target_and_a_command_behind_a_wait_its_own_rights() {
    let node = &Node::with_cores(2);
    run(node, ALL_RIGHTS);
    let [mut moves, mut pops] = ["BLMOVE a b LEFT LEFT 0", "BLPOP a 0; GET b"].map(|wait| worker(node, wait));
    run(node, "ACL SETUSER worker resetkeys ~a; SELECT 1; RPUSH a x");
    assert_eq!([next(&mut moves), next(&mut pops), next(&mut pops)], ["NOPERM", "a x", "NOPERM"]);
    let statistics = run(node, "INFO commandstats");
    let line = statistics.lines().find(|line| line.starts_with("cmdstat_blmove:calls=0,"));
    assert!(line.is_some_and(|line| line.contains("rejected_calls=1,failed_calls=0")), "{statistics}");
}

/// As in Valkey, `off` and a new password concern only new logins.
#[test]
fn a_wait_outlasts_changes_that_leave_its_rights() {
    let node = &Node::with_cores(2);
    run(node, ALL_RIGHTS);
    let client = &mut worker(node, "BLPOP a 0");
    run(node, "ACL SETUSER worker off >new -@all resetkeys (+blpop ~a db=1); ACL SETUSER other; SELECT 1; RPUSH a x");
    assert_eq!([next(client), run(node, "ACL LOG")], ["a x", ""]);
}

#[test]
fn the_file_of_users_ends_waits_and_a_deleted_user_moves_nothing() {
    let scratch = Scratch::new("blocking");
    let path = scratch.at("blocking.acl");
    let write = |line: &str| std::fs::write(&path, format!("user default on nopass ~* +@all\n{line}")).unwrap();
    write("user worker on nopass ~* +@all");
    let node = &Node::start(&["--cores", &support::cpus().min(2).to_string(), "--aclfile", &path]);
    let [mut denied, mut deleted] = ["BLPOP a 0", "BRPOPLPUSH b c 0"].map(|wait| worker(node, wait));
    write("user worker on nopass ~b ~c +@all");
    assert_eq!([run(node, "ACL LOAD"), next(&mut denied)], ["OK", "NOPERM"]);
    write("");
    assert_eq!(run(node, "ACL LOAD; SELECT 1; RPUSH b x"), "OK; OK; 1");
    assert_eq!(deleted.try_receive(), None);
    assert_eq!(run(node, "SELECT 1; LLEN b"), "OK; 1");
}

#[test]
fn a_reader_of_the_change_feed_gets_nothing_after_its_rights() {
    let node = &Node::with_cores(2);
    for rules in ["resetkeys ~a*", "-changes", "db=0"] {
        run(node, ALL_RIGHTS);
        let (client, mut cursor) = (&mut node.connect(), "0".to_owned());
        ask(client, "AUTH worker any");
        until("the reader is current", || {
            let batch = ask(client, &format!("CHANGES {cursor}"));
            cursor = String::from_utf8_lossy(batch.elements()[0].bytes()).into_owned();
            (batch.elements()[1].bytes() == b"current").then_some(())
        });
        send(client, &format!("CHANGES {cursor} BLOCK 0"));
        until_blocked(node, 1);
        run(node, &format!("ACL SETUSER worker {rules}; SET secret later"));
        assert_eq!(next(client), "NOPERM", "{rules}");
        assert_logged(node, "command", "changes");
    }
}

#[test]
fn a_listener_that_loses_its_right_is_closed_and_logged() {
    let node = &Node::with_cores(2);
    for (listen, rules, reason, object) in [
        ("SUBSCRIBE news", "resetchannels", "channel", "news"),
        ("SSUBSCRIBE news", "resetchannels &other", "channel", "news"),
        ("PSUBSCRIBE n*", "resetchannels &news", "channel", "n*"),
        ("MONITOR", "-@admin", "command", "monitor"),
    ] {
        run(node, ALL_RIGHTS);
        let client = &mut node.connect();
        ["AUTH worker any", listen].iter().for_each(|line| _ = ask(client, line));
        run(node, &format!("ACL SETUSER worker {rules}; PUBLISH news later; SPUBLISH news later"));
        assert_eq!(client.try_receive(), None, "{listen}");
        assert_logged(node, reason, object);
    }
}
