//! What work and memory cost, and what lies beyond the limits.

use super::world::{Dice, World, counting_pauses, fields, shown, words};
use crate::{
    CoreIndex, IndexDefinition, IndexedDocument, InquiryKind, InquiryStep, SearchInquiry, SearchMeter, ShardMask,
    explain, without_pause,
};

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
        IndexedDocument { key: b"k".to_vec(), shard: 0, version: 1, deadline: 0, values: Ok(vec![Some(text.into())]) };
    assert!(counting_pauses(world.cores[0].put(document, &mut world.meter)).1 > 100);
    assert_eq!(world.search("\"w9998 w9999\" w*", "NOCONTENT SLOP 0 DIALECT 2"), "[1 k]");
    assert!(world.search("%%nothing%% | %%else%%", "TIMEOUT 1").contains("Timeout limit was reached"));
}

#[test]
fn a_document_is_found_without_its_overlong_words_and_tags() {
    let (mut world, long) = (World::new("i SCHEMA t TEXT g TAG", 2), "x".repeat((64 << 10) + 1));
    world.set("k", &[("t", &format!("head {long}tail {long} last")), ("g", &format!("{long},short"))]);
    assert_eq!(world.search("head last @g:{short}", "NOCONTENT"), "[1 k]");
    assert_eq!(world.search("tail", "NOCONTENT"), "[0]");
}

#[test]
fn a_document_that_cannot_be_indexed_is_a_failure_until_it_is_replaced() {
    let mut world = World::new("i SCHEMA n NUMERIC", 2);
    ["a", "b"].iter().for_each(|key| world.set(key, &[("n", "x")]));
    let description = world.run(InquiryKind::Info, &[]);
    assert!(description.contains("failures=2 last indexing error=Invalid numeric value `x` in the field `n`"));
    assert_eq!(world.search("*", ""), "[0]");
    world.set("b", &[("n", "1")]);
    assert_eq!(world.search("*", ""), "[1 b {n=1}]");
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

#[test]
fn hidden_shards_cost_a_broad_query_little_and_stay_hidden_while_documents_change() {
    let mut world = World::new("i SCHEMA t TEXT u TEXT v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2", 1);
    let put = |core: &mut CoreIndex, shard: u16, number: usize| {
        let values = vec![Some(b"word".to_vec()), None, Some(vec![1])];
        let document =
            IndexedDocument { key: format!("k{number}").into(), shard, version: 1, deadline: 0, values: Ok(values) };
        without_pause(core.put(document, &mut SearchMeter::default()));
    };
    let ask = |world: &mut World, query: &str| {
        let arguments = [vec![query.as_bytes()], words("LIMIT 0 0 PARAMS 2 q a DIALECT 2")].concat();
        let mut inquiry =
            SearchInquiry::new(world.definition.clone(), InquiryKind::Search, &arguments, false, 1).unwrap();
        let (meter, mask) = (&mut SearchMeter::default(), ShardMask::from_iter([0]));
        loop {
            match without_pause(inquiry.next(meter)).unwrap() {
                InquiryStep::Ask { question, .. } => {
                    let answer = without_pause(world.cores[0].answer(&question, &mask, &mut world.store, meter));
                    without_pause(inquiry.take(&answer.unwrap(), meter)).unwrap();
                }
                InquiryStep::Reply(reply) => return (shown(&reply), meter.spent()),
                InquiryStep::Cursor(_) => unreachable!("a search has no cursor"),
            }
        }
    };
    let queries = ["*", "@t:word", "-@u:word", "*=>[KNN 99 @v $q]"];
    (0..20).for_each(|number| put(&mut world.cores[0], 0, number));
    let alone = queries.map(|query| ask(&mut world, query).1);
    (20..4000).for_each(|number| put(&mut world.cores[0], 1, number));
    ask(&mut world, "*");
    for (query, alone) in queries.into_iter().zip(alone) {
        let (reply, spent) = ask(&mut world, query);
        assert!(reply == "[20]" && spent < alone + 500, "{query}: {reply}, {spent} against {alone}");
    }
    // A hidden document takes the number of one that was shown, and the other way round.
    for (from, number) in [(0, 0), (0, 1), (1, 20)] {
        without_pause(world.cores[0].remove(from, format!("k{number}").as_bytes(), &mut world.meter));
        put(&mut world.cores[0], 1 - from, number);
    }
    queries.into_iter().for_each(|query| assert_eq!(ask(&mut world, query).0, "[19]", "{query}"));
}

#[test]
fn the_pages_of_a_cursor_have_the_rows_of_the_whole_reply() {
    let mut world = World::new("i SCHEMA g TAG t TAG NOINDEX", 2);
    for number in 0..300 {
        let text = "x".repeat(if number == 7 { 70_000 } else { number });
        world.set(&format!("k{number}"), &[("g", &(number % 40).to_string()), ("t", &text)]);
    }
    let steps = "* GROUPBY 1 @g REDUCE TOLIST 1 @t AS all APPLY null AS none APPLY split('') AS empty";
    let whole = world.run(InquiryKind::Aggregate, &words(steps));
    assert!(whole.starts_with("[40 {g=0 all=[ xx") && whole.contains("none=nil"));
    assert!(world.run(InquiryKind::Aggregate, &words(&format!("{steps} WITHCURSOR"))) == format!("[{whole} 0]"));
}
