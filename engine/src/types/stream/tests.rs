//! Streams through their commands.

use crate::collection::CollectionKind;
use crate::command::testing::Console;

fn filled(entries: usize) -> Console {
    let mut console = Console::new();
    (1..=entries).for_each(|n| _ = console.run(&format!("xadd s {n} sixteen-byte-key {n:016}")));
    console
}

#[test]
fn each_add_trims_as_soon_as_that_is_due() {
    for (option, has_group) in [("~ 150", false), ("~ 150", true), ("~ 1", false), ("= 150", false), ("= 150", true)] {
        let (mut console, mut len) = (Console::new(), 0);
        let (most, block) = (option[2..].parse::<usize>().unwrap(), if option.starts_with('~') { 100 } else { 1 });
        if has_group {
            console.run("xgroup create s g 0 mkstream");
        }
        // So long a name gets no schema, and the header is the only other element.
        let add = format!("xadd s maxlen {option} * {} v", "f".repeat(600));
        for _ in 0..460 {
            console.run(&add);
            len = if len + 1 == most + block { most } else { len + 1 };
            assert_eq!(console.run("xlen s"), format!("(integer) {len}"), "{option}");
        }
    }
}

#[test]
fn ids_only_rise() {
    Console::new().script(
        r#"
        xadd s nomkstream * f v => (nil)
        xadd s 0-* f v => "0-1"
        xadd s * f v => "1000000-0"
        xadd s maxlen 0 * f v => "1000000-1"
        xadd s * f v => "1000000-2"
        xdel s 1000000-2 7 => (integer) 1
        xadd s 1000000-2 f v => ERR The ID specified in XADD is equal or smaller than the target stream top item
        xsetid s 2000000-18446744073709551615 => OK
        xadd s * f v => "2000001-0"
        xread block 5 streams s t + 0 => [["s", [["2000001-0", ["f", "v"]]]]]
        xread streams s $ => (nil array)
        xread block 5 streams s $ => (nil array)
        "#,
    );
}

#[test]
fn fields_come_back_with_and_without_a_schema() {
    let (mut console, long) = (Console::new(), "x".repeat(600));
    for (count, field) in (1..10).flat_map(|count| ["", &long].map(|field| (count, field))) {
        for value in ["", "v", r"\xf8", r"\xff", &long] {
            let pairs = vec![format!(r#""{field}", "{value}""#); count].join(", ");
            let id = console.run(&format!("xadd s * {}", pairs.replace(',', "")));
            assert_eq!(console.run("xrevrange s + - count 1"), format!("[[{id}, [{pairs}]]]"));
        }
    }
}

#[test]
fn approximate_trimming_removes_whole_blocks() {
    filled(1000).script(
        "xtrim s maxlen 555 => (integer) 445
         xtrim s maxlen ~ 444 => (integer) 55
         xtrim s minid ~ 999 limit 250 => (integer) 200
         xtrim s minid 750 => (integer) 49
         xtrim s maxlen ~ 0 => (integer) 251
         exists s => (integer) 1",
    );
}

#[test]
fn pending_entries_move_between_consumers() {
    Console::new().script(
        r#"
        xgroup create s g $ mkstream => OK
        xadd s 1 f a => "1-0"
        xadd s 2 f b => "2-0"
        xreadgroup group g ann streams s > => [["s", [["1-0", ["f", "a"]], ["2-0", ["f", "b"]]]]]
        wait 10
        xclaim s g bob 11 1 => []
        xclaim s g bob 10 1 => [["1-0", ["f", "a"]]]
        xpending s g => [(integer) 2, "1-0", "2-0", [["ann", "1"], ["bob", "1"]]]
        xpending s g idle 5 - + 9 => [["2-0", "ann", (integer) 10, (integer) 1]]
        xpending s g - + 9 bob => [["1-0", "bob", (integer) 0, (integer) 2]]
        xdel s 2 => (integer) 1
        xreadgroup group g ann streams s 0 => [["s", [["2-0", (nil array)]]]]
        xautoclaim s g ann 0 - count 1 justid => ["2-0", ["1-0"], []]
        xautoclaim s g ann 0 2 => ["0-0", [], ["2-0"]]
        xack s g 1 1 2 => (integer) 1
        xinfo groups s => [{"name": "g", "consumers": (integer) 2, "pending": (integer) 0, \
            "last-delivered-id": "2-0", "entries-read": (integer) 2, "lag": (integer) 0}]
        "#,
    );
}

#[test]
fn a_read_claims_the_entries_that_are_idle_longest_before_new_ones() {
    filled(0).script(
        r#"
        xgroup create s g $ mkstream => OK
        xadd s 1 f a => "1-0"
        xadd s 2 f b => "2-0"
        xadd s 3 f c => "3-0"
        xreadgroup group g ann claim 0 count 1 streams s > => [["s", [["1-0", ["f", "a"], (integer) 0, (integer) 0]]]]
        xreadgroup group g ann streams s > => [["s", [["2-0", ["f", "b"]], ["3-0", ["f", "c"]]]]]
        wait 10
        xclaim s g ann 0 1 => [["1-0", ["f", "a"]]]
        xdel s 2 => (integer) 1
        wait 10
        xreadgroup group g bob claim 21 streams s > => (nil array)
        xadd s 4 f d => "4-0"
        xreadgroup group g bob claim 10 count 1 streams s > => [["s", [["3-0", ["f", "c"], (integer) 20, (integer) 1]]]]
        xreadgroup group g bob claim 10 noack streams s > => [["s", [["1-0", ["f", "a"], (integer) 10, (integer) 2], \
            ["4-0", ["f", "d"], (integer) 0, (integer) 0]]]]
        xpending s g - + 9 bob => [["1-0", "bob", (integer) 0, (integer) 3], ["3-0", "bob", (integer) 0, (integer) 2]]
        xreadgroup group g bob claim 0 count 1 streams s 0 => [["s", [["1-0", ["f", "a"]]]]]
        xreadgroup group g bob claim -1 streams s > => ERR min-idle-time must be a positive integer
        xreadgroup group g bob claim x streams s > => ERR min-idle-time is not an integer or out of range
        xread claim 1 streams s 0 => ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.
        "#,
    );
    let mut console = filled(1500);
    console.run("xgroup create s g 0");
    console.run("xreadgroup group g ann count 1200 streams s >");
    let claimed = console.run("xreadgroup group g bob claim 0 streams s >");
    assert_eq!([", (integer) 1]", ", (integer) 0]"].map(|end| claimed.matches(end).count()), [1200, 300]);
}

#[test]
fn a_read_finds_idle_entries_behind_any_number_of_busy_and_deleted_ones() {
    let mut console = filled(22_003);
    let ids = |ids: std::ops::Range<usize>| String::from_iter(ids.map(|id| format!(" {id}")));
    console.run("xgroup create s g 0");
    console.run("xreadgroup group g ann streams s >");
    console.script("wait 10\nxclaim s g ann 0 22001 justid => [\"22001-0\"]\nwait 100");
    console.run(&format!("xclaim s g ann 0{} justid", ids(1..11_001)));
    console.run(&format!("xdel s{}", ids(11_001..22_001)));
    for id in [22_002, 22_003, 22_001] {
        let claimed = console.run("xreadgroup group g bob claim 50 count 1 streams s >");
        assert!(claimed.starts_with(&format!(r#"[["s", [["{id}-0""#)), "{claimed}");
    }
    console.script("xreadgroup group g bob claim 50 streams s > => (nil array)");
}

#[test]
fn a_long_stream_is_small_and_its_groups_leave_nothing_behind() {
    let mut console = filled(1500);
    let size = |console: &mut Console| {
        let view = console.store.collection(b"s", CollectionKind::Stream, 0).unwrap().unwrap();
        (view.len(), view.memory_bytes())
    };
    let (elements, bytes) = size(&mut console);
    assert!(bytes < 1500 * 27 + 8192, "{bytes}");
    console.run("xgroup create s g 0");
    assert_eq!(console.run("xreadgroup group g ann streams s >"), console.run("xread streams s 0"));
    assert!(console.run("xautoclaim s g bob 0 101 count 1200").starts_with(r#"["1301-0", [["101-0""#));
    console.script(
        r#"xgroup delconsumer s g bob => (integer) 1200
           xpending s g => [(integer) 300, "1-0", "1500-0", [["ann", "300"]]]
           xgroup destroy s g => (integer) 1"#,
    );
    assert_eq!(size(&mut console).0, elements);
}

#[test]
fn removals_keep_delete_or_respect_the_references_of_groups() {
    let mut console = filled(6);
    for line in ["xgroup create s g 0", "xgroup create s h 0"] {
        console.run(line);
    }
    console.run("xreadgroup group g c count 4 streams s >");
    console.run("xreadgroup group h c count 3 streams s >");
    console.script(
        "xdelex s acked ids 3 1 6 0-1 => [(integer) 2, (integer) 2, (integer) -1]
         xackdel s g acked ids 3 2 4 5 => [(integer) 2, (integer) 2, (integer) -1]
         xack s h 2 => (integer) 1
         xtrim s maxlen 0 acked => (integer) 1
         xdelex s ids 2 1 x => ERR Invalid stream ID specified as stream command argument
         xdelex s ids 2 1 1 => [(integer) 1, (integer) -1]
         xackdel s g ids 1 1 => [(integer) 1]
         xtrim s delref minid 4 => (integer) 1
         xack s g 3 => (integer) 0
         xack s h 1 => (integer) 1
         xlen s => (integer) 3",
    );
}
