//! Short commands and documents that ask for much work or memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::world::{World, words};
use crate::{IndexedDocument, InquiryKind, LoadAllowance, SearchError, SearchMeter, SearchRoom, without_pause};

const MIB: usize = 1 << 20;

#[derive(Debug, Default)]
struct CountedRoom {
    granted: AtomicUsize,
    most_granted: usize,
    answered: AtomicUsize,
    most_answered: usize,
}

impl SearchRoom for CountedRoom {
    fn grant(&self, bytes: usize) -> Result<(), SearchError> {
        let fits = self.granted.fetch_add(bytes, Relaxed) + bytes <= self.most_granted;
        if fits { Ok(()) } else { Err(SearchError::new("OOM")) }
    }

    fn admit_answer(&self, bytes: usize) -> Result<(), SearchError> {
        let fits = self.answered.fetch_add(bytes, Relaxed) + bytes <= self.most_answered;
        if fits { Ok(()) } else { Err(SearchError::new("ERR too long")) }
    }
}

fn meter_with(most_granted: usize, most_answered: usize) -> SearchMeter {
    SearchMeter::within(Arc::new(CountedRoom { most_granted, most_answered, ..CountedRoom::default() }))
}

fn repeated(count: usize, text: impl Fn(usize) -> String) -> String {
    (0..count).map(text).collect()
}

/// The beginning of the reply, and the work.
fn cost(world: &mut World, kind: InquiryKind, command: &str) -> (String, u64) {
    let before = world.meter.spent();
    (world.run(kind, &words(command)).chars().take(100).collect(), world.meter.spent() - before)
}

#[test]
fn one_row_ends_at_the_timeout_on_a_core_and_on_the_coordinator() {
    let mut world = World::new("i SCHEMA g TAG", 1);
    world.set("k", &[("list", &repeated(30, |number| format!("{number},"))), ("long", &"x".repeat(20_000))]);
    let sums = repeated(5, |number| format!(" REDUCE SUM 1 @a AS s{number}"));
    let grouping = format!("APPLY split(@list) AS a APPLY split(@list) AS b GROUPBY 2 @a @b{sums}");
    let expression = format!("FILTER 0{}", "+contains(@long,'y')".repeat(100));
    for steps in [grouping, expression] {
        for before in ["", "LIMIT 0 1"] {
            let command = format!("* TIMEOUT 1 LOAD 2 list long {before} {steps}");
            let (reply, spent) = cost(&mut world, InquiryKind::Aggregate, &command);
            assert!(reply.starts_with("ERR Timeout") && spent < 150_000, "{command}: {reply} after {spent}");
        }
    }
    assert_eq!(world.search("*", "NOCONTENT"), "[1 k]");
}

#[test]
fn a_scan_of_vectors_ends_at_the_timeout() {
    let mut world = World::new("i SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM 32768 DISTANCE_METRIC L2", 1);
    let vector = "a".repeat(32_768);
    (0..400).for_each(|number| world.set(&format!("k{number}"), &[("v", &vector)]));
    let arguments =
        [vec![&b"*=>[KNN 1 @v $q]"[..], b"PARAMS", b"2", b"q", vector.as_bytes()], words("TIMEOUT 1 DIALECT 2")];
    let before = world.meter.spent();
    assert!(world.run(InquiryKind::Search, &arguments.concat()).starts_with("ERR Timeout"));
    assert!(world.meter.spent() - before < 150_000);
}

#[test]
fn a_reply_is_measured_before_its_names_multiply_a_value() {
    let mut world = World::new("i SCHEMA g TAG", 1);
    world.set("k", &[("b", &"x".repeat(MIB))]);
    let command = |count| format!("* RETURN {}{}", 3 * count, repeated(count, |number| format!(" b AS a{number}")));
    let (reply, spent) = cost(&mut world, InquiryKind::Search, &command(600));
    assert!(reply.starts_with("ERR the hits have more than") && spent < 500_000, "{reply} after {spent}");
    world.meter = meter_with(8 * MIB, usize::MAX);
    assert!(cost(&mut world, InquiryKind::Search, &command(2)).0.starts_with("[1 k {a0=xx"));
    assert_eq!(cost(&mut world, InquiryKind::Search, &command(8)).0, "OOM");
}

#[test]
fn hits_rows_groups_and_answers_take_their_memory_from_the_room_as_they_grow() {
    let mut world = World::new("i SCHEMA t TAG SORTABLE", 1);
    (0..300).for_each(|number| world.set(&format!("k{number}"), &[("t", &format!("{number:4000}").replace(' ', "x"))]));
    let grown = repeated(100, |number| format!(" APPLY @t AS a{number}"));
    for (kind, command) in [
        (InquiryKind::Search, "* LIMIT 0 300"),
        (InquiryKind::Search, "* SORTBY t LIMIT 0 300"),
        (InquiryKind::Aggregate, "* LOAD 1 t"),
        (InquiryKind::Aggregate, "* GROUPBY 1 t"),
        (InquiryKind::Aggregate, "* GROUPBY 0 REDUCE TOLIST 1 t"),
        (InquiryKind::Aggregate, &format!("* LOAD 1 t LIMIT 0 2{grown}")),
        (InquiryKind::TagValues, "t"),
    ] {
        (world.meter, world.store.copied) = (meter_with(MIB / 2, usize::MAX), 0);
        assert_eq!(cost(&mut world, kind, command).0, "OOM", "{command}");
        assert!(world.store.copied < MIB / 2 || command.contains("APPLY"), "{command}");
    }
    (world.meter, world.store.copied) = (meter_with(usize::MAX, MIB / 4), 0);
    assert_eq!(cost(&mut world, InquiryKind::Search, "* RETURN 1 t LIMIT 0 300").0, "ERR too long");
    assert!(world.store.copied < MIB / 2);
    world.meter = meter_with(0, 0);
    assert!(cost(&mut world, InquiryKind::Search, "* LIMIT 0 2").0.starts_with("[300 k0 "), "a small query is free");
}

#[test]
fn a_loader_stops_before_it_copies_too_much_and_its_work_counts() {
    let mut world = World::new("i SCHEMA g TAG", 1);
    let long = "x".repeat(3 * MIB);
    world.set("k", &["a", "b", "c", "d"].map(|name| (name, &*long)));
    let (reply, _) = cost(&mut world, InquiryKind::Aggregate, "* LOAD 4 a b c d");
    assert!(reply.starts_with("ERR what is loaded of a document would exceed the limit of 8388608"), "{reply}");
    assert_eq!(world.store.copied, 6 * MIB);
    world.store.units_of_value = 60_000;
    let (reply, spent) = cost(&mut world, InquiryKind::Search, "* TIMEOUT 1 RETURN 5 m n o p q");
    assert!(reply.starts_with("ERR Timeout") && spent < 150_000, "{reply} after {spent}");
}

#[test]
fn a_document_whose_inputs_are_too_much_to_read_is_a_failure() {
    let mut world = World::new("i SCHEMA t TEXT", 1);
    world.set("k", &[("t", "word")]);
    let mut allowance = LoadAllowance::of_inputs(&mut world.meter);
    assert!(allowance.take(16 * MIB).is_ok() && without_pause(allowance.spend(300_000_000)).is_err());
    let (shard, values) = (super::world::shard_of(b"k"), allowance.take(16 * MIB).map(|()| Vec::new()));
    let document = IndexedDocument { key: b"k".to_vec(), shard, version: 9, deadline: 0, values };
    without_pause(world.cores[0].put(document, &mut world.meter));
    assert_eq!(world.search("word", ""), "[0]");
    assert!(world.run(InquiryKind::Info, &[]).contains("error=what is loaded of a document would exceed"));
}

#[test]
fn the_vectors_of_a_document_are_bounded_together_and_with_their_links() {
    let field = |number| format!(" $.v AS v{number} VECTOR HNSW 8 TYPE INT8 DIM 1 DISTANCE_METRIC L2 M 512");
    let vectors = format!("[{}[1]]", "[1],".repeat(2100));
    for (fields, reply) in [(1, "[1 k]"), (2, "[0]")] {
        let mut world = World::new(&format!("i ON JSON SCHEMA{}", repeated(fields, field)), 1);
        world.set("k", &[("$.v", &vectors)]);
        assert_eq!(world.search("*", "NOCONTENT"), reply);
        assert_eq!(world.run(InquiryKind::Info, &[]).contains("The vectors of the document would take"), fields == 2);
    }
}

#[test]
fn a_sort_key_that_is_named_again_costs_nothing() {
    let mut world = World::new("i SCHEMA b TAG NOINDEX", 1);
    (0..16).for_each(|number| world.set(&format!("k{number}"), &[("b", &"x".repeat(1000))]));
    let [once, often] = [1, 500]
        .map(|count| cost(&mut world, InquiryKind::Aggregate, &format!("* SORTBY {count}{}", " @b".repeat(count))));
    assert!(once.0 == often.0 && often.1 < 2 * once.1, "{once:?} {often:?}");
}
