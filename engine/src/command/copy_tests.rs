//! Commands on long strings, with and without the work that is done ahead.

use crate::backend::{FILE_BACKEND, Registry};
use crate::buffer::{LONG, SLICE};
use crate::command::resolve;
use crate::command::testing::Console;
use crate::hash::ShardId;
use crate::store::{RequestName, ShardRole, Store, StoreConfig};

const LEN: usize = 4 * LONG;

fn value(seed: u8) -> Vec<u8> {
    (0..LEN).map(|at| b'a' + (at % 23) as u8 + seed).collect()
}

fn words<'a>(line: &'a str, long: &'a [u8]) -> Vec<&'a [u8]> {
    line.split(' ').map(|word| if word == "$" { long } else { word.as_bytes() }).collect()
}

/// A store with a long string under `{a}k`, and the shard of that key.
fn filled(role: ShardRole) -> (Console, ShardId) {
    let mut console = Console::new();
    console.run_args(&[b"SET", b"{a}k", &value(0)]);
    let shard = console.store.keyspace().shard(console.store.locate(b"{a}k"));
    console.store.set_role(shard, role);
    (console, shard)
}

fn ask(console: &mut Console, args: &[&[u8]]) -> Option<bool> {
    resolve(args).unwrap().prepare_copies(args, &mut console.store)
}

/// Does all that is done ahead for a command. Returns the number of steps.
fn prepare(console: &mut Console, args: &[&[u8]]) -> usize {
    let mut steps = 0;
    while ask(console, args) == Some(false) {
        console.store.step_prepared(console.now);
        steps += 1;
    }
    steps
}

fn contents(console: &mut Console) -> [String; 4] {
    ["GET {a}k", "GET {a}to", "PTTL {a}k", "PTTL {a}to"].map(|line| console.run(line))
}

#[test]
#[cfg_attr(miri, ignore)]
fn each_long_copy_is_prepared_in_slices_and_the_result_and_its_undo_are_the_same() {
    // With the long blocks that are made ahead: alone, and on a primary.
    let lines = [
        ("GET {a}k", 1, 1),
        ("GETRANGE {a}k 1 -1", 1, 1),
        ("GETRANGE {a}k 1 9", 0, 0),
        ("STRLEN {a}k", 0, 0),
        ("APPEND {a}k v", 0, 0),
        ("SET {a}to $", 1, 2),
        ("SET {a}k $", 0, 2),
        ("SET {a}k v", 0, 1),
        ("SET {a}k $ EX 9", 1, 3),
        ("SET {a}k $ GET", 2, 3),
        ("GETSET {a}k $", 2, 3),
        ("GETDEL {a}k", 2, 2),
        ("DEL {a}k", 0, 1),
        ("EXPIRE {a}k 9", 1, 1),
        ("PERSIST {a}k", 0, 0),
        ("APPEND {a}to $", 1, 2),
        ("SETRANGE {a}k 1 $", 0, 2),
        ("COPY {a}k {a}to", 2, 3),
        ("RENAME {a}k {a}to", 2, 3),
        ("DUMP {a}k", 1, 1),
        ("RPUSH {a}to $", 1, 3),
    ];
    let new = value(1);
    for (line, alone, on_primary) in lines {
        for (role, blocks) in [(ShardRole::Unlogged, alone), (ShardRole::Open, on_primary)] {
            let (args, (mut plain, _), (mut ahead, shard)) = (words(line, &new), filled(role), filled(role));
            let (before, reply) = (contents(&mut ahead), plain.run_args(&args));
            let (used, steps) = (ahead.store.memory_bytes(), prepare(&mut ahead, &args));
            assert_eq!(steps / (LEN / SLICE), blocks, "{line} as {role:?}: {steps} steps");
            assert_eq!(ahead.store.memory_bytes(), used, "{line}: pages that are only touched refuse no write");
            let mut out = Vec::new();
            resolve(&args).unwrap().reserve_reply(&args, &mut ahead.store, || Some(&mut out));
            assert!(ahead.run_args(&args) == reply && contents(&mut ahead) == contents(&mut plain), "{line}");
            let shows = line.contains("GET") && blocks > 0;
            assert_eq!(out.capacity() >= LEN, shows, "{line} as {role:?}: the buffer of the reply");
            assert!(ahead.store.ready_memory().is_empty(), "{line} as {role:?}: buffers that no copy has taken");
            assert!(!ahead.store.entries().has_touched_record(), "{line}: the record has got other pages");
            ahead.store.step_prepared(ahead.now);
            ahead.store.take_unblocked();
            assert!(!ahead.store.is_preparing(), "{line}");
            if role == ShardRole::Open {
                ahead.store.roll_back(shard, 0).unwrap();
                assert!(contents(&mut ahead) == before, "{line}: the undo");
                assert_eq!(ahead.store.recorder().undo_bytes(shard), 0, "{line}");
            }
        }
    }
}

#[test]
#[cfg_attr(miri, ignore)]
fn the_journal_writes_a_long_value_into_the_buffer_that_was_touched_for_it() {
    let new = value(1);
    for line in ["SET {a}to $", "APPEND {a}k $", "COPY {a}k {a}to", "RPUSH {a}to $"] {
        let (args, config) = (words(line, &new), StoreConfig::default());
        let backend = Registry::default().make(FILE_BACKEND, &config.backend()).unwrap();
        let mut console = Console { store: Store::new(config, backend), ..Console::new() };
        console.run_args(&[b"SET", b"{a}k", &value(0)]);
        console.store.entries_mut().journal().unwrap().keep_with(Vec::clear);
        prepare(&mut console, &args);
        assert!(!console.store.entries_mut().journal().unwrap().ready.is_empty(), "{line}: no buffer is offered");
        console.run_args(&args);
        assert!(console.store.entries_mut().journal().unwrap().ready.is_empty(), "{line}: the buffer is not taken");
    }
}

/// As [`ask`], for a request with a name, which it keeps if it may run.
fn ask_as(console: &mut Console, id: u64, args: &[&[u8]]) -> bool {
    console.store.name_request(Some(RequestName::Logged(1, id)));
    let may_run = ask(console, args) != Some(false);
    if !may_run {
        console.store.name_request(None);
    }
    may_run
}

/// A pass through the bytes would find that they have changed, which a driver never allows under one name.
#[test]
#[cfg_attr(miri, ignore)]
fn a_long_write_with_a_name_is_known_without_a_look_at_its_bytes() {
    let mut store = Console::new().store;
    let mut is_prepared = |id: u64, byte: u8, steps: usize| {
        let text = [&b"\""[..], &vec![byte; LONG], b"\""].concat();
        let args = [&b"JSON.SET"[..], b"k", b"$", &text];
        (0..steps).for_each(|_| _ = store.step_prepared(0));
        store.name_request(Some(RequestName::Logged(1, id)));
        resolve(&args).unwrap().is_prepared(&args, &mut store, 0, None).unwrap()
    };
    // First it waits for the memory of its arguments, and then for its computation.
    assert!(!is_prepared(1, b'a', 0) && !is_prepared(1, b'a', 100));
    assert!(is_prepared(1, b'b', LONG / 16));
    assert!(!is_prepared(2, b'b', 0));
}

/// What a replica has after the changes that a primary has made since it was [`filled`].
fn replica_of(primary: &Console, shard: ShardId) -> Console {
    let (mut replica, _) = filled(ShardRole::Closed);
    replica.store.replay(shard, primary.store.recorder().untaken_changes(shard), None).unwrap();
    replica
}

fn dumps(console: &mut Console) -> [String; 2] {
    ["DUMP {a}k", "DUMP {a}to"].map(|line| console.run(line))
}

#[test]
#[cfg_attr(miri, ignore)]
fn the_log_takes_over_the_copy_that_was_made_ahead_for_a_request_with_a_name() {
    let lines = "SET {a}to $; SET {a}k $ EX 9; APPEND {a}to $; APPEND {a}k $; SETRANGE {a}k 1 $; COPY {a}k {a}to; \
        RENAME {a}k {a}to; RESTORE {a}to 0 $; RPUSH {a}to first $ last; HSET {a}to f $; SADD {a}to $; \
        XADD {a}to 1 f $; XADD {a}to 1 f $ g v";
    for line in lines.split("; ") {
        let new = if line.starts_with("RESTORE") { crate::rdb::dump_string(&value(1)) } else { value(1) };
        let (args, (mut plain, _), (mut ahead, shard)) =
            (words(line, &new), filled(ShardRole::Open), filled(ShardRole::Open));
        let before = dumps(&mut ahead);
        while !ask_as(&mut ahead, 1, &args) {
            ahead.store.step_prepared(ahead.now);
        }
        let reply = ahead.run_args(&args);
        assert!(ahead.store.ready_memory().is_empty(), "{line}: buffers that no copy has taken");
        assert_eq!(reply, plain.run_args(&args), "{line}");
        let [ours, theirs] = [&ahead, &plain].map(|console| console.store.recorder().untaken_changes(shard));
        assert!(ours == theirs, "{line}: another record");
        assert!(dumps(&mut replica_of(&ahead, shard)) == dumps(&mut ahead), "{line}: the replica differs");
        assert!(ahead.store.recorder_mut().take_changes(shard).1 > 0, "{line}: the record is a new copy");
        ahead.store.roll_back(shard, 0).unwrap();
        assert!(dumps(&mut ahead) == before, "{line}: the undo");
    }
}

/// Both requests come in the same buffer, as they may when the first has been given up.
#[test]
#[cfg_attr(miri, ignore)]
fn a_request_never_gets_the_copy_that_was_made_for_another() {
    for moment in 0..=3 * LEN / SLICE {
        let ((mut console, shard), mut buffer) = (filled(ShardRole::Open), value(1));
        for _ in 0..moment {
            if ask_as(&mut console, 1, &words("SET {a}to $", &buffer)) {
                break;
            }
            console.store.step_prepared(console.now);
        }
        buffer.copy_from_slice(&value(2));
        while !ask_as(&mut console, 2, &words("SET {a}to $", &buffer)) {
            console.now += 10;
            console.store.step_prepared(console.now);
        }
        console.run_args(&words("SET {a}to $", &buffer));
        assert!(replica_of(&console, shard).run("GET {a}to").as_bytes()[1..=LEN] == buffer, "after {moment} steps");
    }
}

/// A transaction with the same command takes the first result, and so changes a source of the second.
#[test]
#[cfg_attr(miri, ignore)]
fn a_request_that_is_computed_again_does_not_log_its_first_result() {
    let ((mut console, shard), args) = (filled(ShardRole::Open), words("BITOP NOT {a}k {a}k", b""));
    let prepare = |console: &mut Console, until_step| {
        for _ in 0..until_step {
            console.store.name_request(Some(RequestName::Logged(1, 1)));
            if resolve(&args).unwrap().is_prepared(&args, &mut console.store, console.now, None) == Some(true) {
                return;
            }
            console.store.step_prepared(console.now);
            console.now += u64::from(!console.store.is_computing(console.store.locate(b"{a}k")));
        }
    };
    prepare(&mut console, 1);
    while console.store.step_prepared(console.now) {}
    prepare(&mut console, LEN / SLICE + 4);
    console.run_args(&args);
    prepare(&mut console, usize::MAX);
    console.run_args(&args);
    assert!(console.run("GET {a}k").as_bytes()[1..=LEN] == value(0));
    assert!(dumps(&mut replica_of(&console, shard)) == dumps(&mut console), "the replica differs");
}

#[test]
#[cfg_attr(miri, ignore)]
fn the_undo_of_a_long_element_is_no_copy_of_it() {
    let (long, set_up) = (value(1), ["HSET {a}h f $ g v", "SADD {a}s v", "XADD {a}q 1 f $"]);
    for line in ["HSET {a}h f v", "HDEL {a}h f", "SADD {a}s $", "XDEL {a}q 1"] {
        let (mut console, shard) = filled(ShardRole::Unlogged);
        set_up.iter().for_each(|line| _ = console.run_args(&words(line, &long)));
        let all = |console: &mut Console| ["HGET {a}h f", "SMEMBERS {a}s", "XRANGE {a}q - +"].map(|it| console.run(it));
        let before = all(&mut console);
        console.store.set_role(shard, ShardRole::Open);
        console.run_args(&words(line, &long));
        assert!(all(&mut console) != before && console.store.recorder().undo_bytes(shard) < 1000, "{line}");
        console.store.roll_back(shard, 0).unwrap();
        assert!(all(&mut console) == before, "{line}");
    }
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_write_at_any_moment_spoils_the_copy_and_does_not_keep_its_request_waiting() {
    let args = words("COPY {a}k {a}to", b"");
    for moment in 0..=2 * LEN / SLICE + 2 {
        let (mut console, _) = filled(ShardRole::Unlogged);
        assert_eq!(ask(&mut console, &args), Some(false));
        (0..moment).for_each(|_| _ = console.store.step_prepared(console.now));
        console.run("SETRANGE {a}k 0 changed");
        assert!(prepare(&mut console, &args) <= LEN / SLICE + 2);
        console.run_args(&args);
        assert!(console.run("GET {a}to") == console.run("GET {a}k"), "after {moment} steps");
    }
}

#[test]
#[cfg_attr(miri, ignore)]
fn the_undo_of_long_strings_is_counted_committed_and_taken_back_in_order() {
    let (mut console, shard) = filled(ShardRole::Open);
    for index in 1..=3 {
        console.run_args(&[b"SET", b"{a}k", &value(index)]);
        console.run("SET {a}to short");
        console.store.seal_changes(shard, index.into());
    }
    assert_eq!(console.store.recorder().undo_bytes(shard) / LEN, 3);
    console.store.commit(shard, 1);
    for index in [2, 1] {
        assert_eq!(console.store.recorder().undo_bytes(shard) / LEN, usize::from(index));
        console.store.roll_back(shard, index.into()).unwrap();
        assert!(console.run("GET {a}k").as_bytes()[1..=LEN] == value(index), "back to {index}");
    }
    assert_eq!(console.store.recorder().undo_bytes(shard), 0);
}

#[test]
#[cfg_attr(miri, ignore)]
fn what_is_prepared_for_a_request_that_never_comes_is_freed_and_a_full_store_prepares_nothing() {
    let (mut console, _) = filled(ShardRole::Unlogged);
    let (held, args) = (console.store.entries().held_bytes(), words("COPY {a}k {a}to", b""));
    ask(&mut console, &args);
    while console.store.step_prepared(console.now) {}
    assert!(console.store.entries().held_bytes() >= held + LEN);
    console.store.step_prepared(console.now + 1000);
    assert_eq!(console.store.entries().held_bytes(), held);
    console.store.set_max_memory(console.store.memory_bytes() as u64);
    console.store.join_pool(&Default::default(), 1);
    assert_eq!(ask(&mut console, &args), Some(true));
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_replica_touches_the_pages_of_a_long_record_in_slices() {
    for line in ["SET {a}to $", "EXPIRE {a}k 9", "APPEND {a}k $", "RPUSH {a}to $"] {
        let ((mut primary, shard), (mut replica, _)) = (filled(ShardRole::Open), filled(ShardRole::Closed));
        primary.run_args(&words(line, &value(1)));
        let (changes, mut steps) = (primary.store.recorder().untaken_changes(shard).to_vec(), 0);
        while !replica.store.is_ready_to_replay(&changes) {
            replica.store.step_prepared(replica.now);
            steps += 1;
        }
        replica.store.replay(shard, &changes, None).unwrap();
        assert!(steps >= LEN / SLICE && !replica.store.entries().has_touched_record(), "{line}: {steps} steps");
        assert!(replica.store.ready_memory().is_empty() && contents(&mut replica) == contents(&mut primary), "{line}");
    }
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_rehearsal_gets_the_block_of_a_long_element() {
    let ((mut primary, shard), (mut replica, _)) = (filled(ShardRole::Open), filled(ShardRole::Closed));
    primary.run_args(&words("RPUSH {a}to $", &value(1)));
    let changes = primary.store.recorder().untaken_changes(shard);
    while !replica.store.is_ready_to_replay(changes) {
        replica.store.step_prepared(replica.now);
    }
    assert!(!replica.store.ready_memory().is_empty());
    assert!(replica.store.rehearse(&mut Default::default(), changes, SLICE));
    assert!(replica.store.ready_memory().is_empty());
}
