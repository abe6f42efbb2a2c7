//! What work and memory cost, and what lies beyond the limits.

use super::world::{Dice, World, counting_pauses, fields, words};
use crate::{IndexDefinition, IndexedDocument, InquiryKind, explain, without_pause};

fn filled(documents: usize) -> World {
    let mut world = World::new("i SCHEMA g TAG all TAG n NUMERIC t TEXT NOSTEM", 1);
    for number in 0..documents {
        let tag = (number % (documents / 10)).to_string();
        world.set(
            &format!("k{number}"),
            &[("g", &tag), ("all", "x"), ("n", &number.to_string()), ("t", &format!("w{number}"))],
        );
    }
    world
}

#[test]
fn a_query_with_ten_hits_and_a_write_cost_the_same_in_a_larger_index() {
    let [small, large] = [500, 5000].map(|documents| {
        let mut world = filled(documents);
        let mut costs = Vec::new();
        for query in ["@g:{7}", "@n:[0 inf] @all:{x} @g:{7}", "w* -@n:[-5 -1] @g:{7}"] {
            let before = world.meter.spent();
            assert!(world.search(query, "SORTBY n").starts_with("[10 k7 "));
            costs.push(world.meter.spent() - before);
        }
        let before = world.meter.spent();
        world.set("k7", &[("g", "new"), ("all", "y"), ("t", "other words")]);
        costs.push(world.meter.spent() - before);
        costs
    });
    assert!(small.iter().zip(&large).all(|(small, large)| *large <= small * 11 / 10), "{small:?} {large:?}");
}

#[test]
fn memory_returns_when_documents_go() {
    let mut world = World::new("i SCHEMA g TAG SORTABLE n NUMERIC t TEXT", 1);
    let (empty, mut sizes) = (world.cores[0].memory_bytes(), Vec::new());
    for round in 10..14 {
        for number in 1000..1400 {
            let own = format!("{round}{number}");
            world
                .set(&own, &[("g", &format!("all,{}", own.repeat(5))), ("n", &own), ("t", &format!("walking w{own}"))]);
            world.write(format!("{}{number}", round - 1).as_bytes(), None);
        }
        sizes.push(world.cores[0].memory_bytes());
    }
    assert!(sizes.iter().all(|size| *size == sizes[0] && *size > 400 * 400), "{sizes:?}");
    (1000..1400).for_each(|number| world.write(format!("13{number}").as_bytes(), None));
    assert_eq!(world.cores[0].memory_bytes(), empty);

    let mut world = filled(1000);
    assert!(counting_pauses(world.cores[0].shed(&mut world.meter)).1 > 5);
    assert_eq!((world.cores[0].memory_bytes(), &*world.search("*", "")), (0, "[0]"));
}

#[test]
fn a_long_text_is_indexed_with_pauses_and_a_long_query_ends_at_its_timeout() {
    let mut world = World::new("i SCHEMA t TEXT", 1);
    let text: String = (0..10_000).map(|number| format!("w{number} ")).collect();
    let document =
        IndexedDocument { key: b"k".to_vec(), shard: 0, version: 1, deadline: 0, values: vec![Some(text.into())] };
    assert!(counting_pauses(world.cores[0].put(document, &mut world.meter)).1 > 100);
    assert_eq!(world.search("\"w9998 w9999\" w*", "NOCONTENT SLOP 0 DIALECT 2"), "[1 k]");
    assert!(world.search("%%nothing%% | %%else%%", "TIMEOUT 1").contains("Timeout limit was reached"));
}

#[test]
fn a_document_beyond_a_limit_is_a_failure_until_it_is_replaced() {
    let mut world = World::new("i SCHEMA t TEXT g TAG", 2);
    world.set("word", &[("t", &"x".repeat(70_000))]);
    world.set("tag", &[("g", &"x".repeat(70_000))]);
    let description = world.run(InquiryKind::Info, &[]);
    assert!(
        description
            .contains("failures=2 last indexing error=A word or a tag has more than 65536 bytes in the field `g`")
    );
    assert_eq!(world.search("*", ""), "[0]");
    world.set("tag", &[("g", "x")]);
    assert_eq!(world.search("*", ""), "[1 tag {g=x}]");
}

#[test]
fn a_query_beyond_a_limit_is_refused() {
    let mut world = World::new("i SCHEMA t TEXT g TAG", 1);
    (0..40).for_each(|number| world.set(&format!("k{number:02}"), &[("t", "x y")]));
    let nested = |depth| format!("{}x{}", "(y (z|".repeat(depth), "))".repeat(depth));
    assert_eq!(world.search(&nested(63), "NOCONTENT LIMIT 0 1 DIALECT 2"), "[40 k00]");
    for query in [
        nested(64),
        "-".repeat(200) + "x",
        "the ".repeat(5000),
        format!("@g:{{{}x}}", "x|".repeat(20_000)),
        "x".repeat(70_000),
        " ".repeat(600_000),
    ] {
        assert!(world.search(&query, "DIALECT 2").starts_with("ERR a query may have at most"), "{}", &query[..20]);
    }
    assert!(world.search("*", "LIMIT 0 1000001").contains("exceeds maximum"));
}

#[test]
fn random_words_are_read_or_refused() {
    let schema = "i SCHEMA t TEXT INDEXEMPTY g TAG INDEXMISSING n NUMERIC p GEO v VECTOR HNSW 6 TYPE INT8 DIM 1 DISTANCE_METRIC IP";
    let (mut world, mut dice, mut read) = (World::new(schema, 1), Dice(0), 0);
    world.write(b"k", Some(fields(&[("t", "x y"), ("g", "x"), ("n", "1"), ("p", "1,1"), ("v", "a")])));
    let parts = "@t: @g:{ @n:[ @p:[ @v:[VECTOR_RANGE =>[KNN =>{ $weight: $slop: @v $q ismissing( @n w' \"w' ( ) [ ] { } | - ~ * % \
        \" ' \\ : ; , > = 1 -1 inf km x y the ä";
    let parts = [words(parts), vec![b" "; 8], vec![b"\xff"]].concat();
    for _ in 0..5000 {
        let query: Vec<u8> = (0..dice.below(9)).flat_map(|_| dice.pick(&parts).to_vec()).collect();
        let arguments = [&query[..], b"PARAMS", b"2", b"q", b"1", b"DIALECT", dice.pick(&[b"1", b"2"])];
        let reply = world.run_with(InquiryKind::Search, &arguments, |_| {});
        assert_eq!(reply.is_ok(), explain(&world.definition, &arguments, 1).is_ok());
        read += usize::from(reply.is_ok());
    }
    assert!((500..4500).contains(&read), "{read}");

    let parts = words("AS TEXT TAG NUMERIC GEO SORTABLE UNF NOINDEX SEPARATOR WEIGHT INDEXEMPTY CASESENSITIVE x y 1");
    for _ in 0..3000 {
        let mut arguments =
            words(dice.pick(&["i SCHEMA a TAG", "i ON JSON NOHL SCORE_FIELD x STOPWORDS 1 B SCHEMA a TEXT"]));
        arguments.extend((0..dice.below(5)).map(|_| dice.pick(&parts)));
        if let Ok(definition) = IndexDefinition::parse(&arguments) {
            let canonical = definition.to_arguments();
            assert_eq!(IndexDefinition::parse(&Vec::from_iter(canonical.iter().map(Vec::as_slice))), Ok(definition));
        }
    }
    without_pause(world.cores[0].upkeep(&mut world.meter));
    assert!(!world.cores[0].has_upkeep());
}
