//! Documents that change, move or expire while an index or a query still knows their old state.

use super::world::{World, fields, shown, words};
use crate::{IndexedDocument, InquiryKind, InquiryStep, SearchInquiry, ShardMask, without_pause};

fn hundred(schema: &str, cores: usize) -> World {
    let mut world = World::new(schema, cores);
    for number in 0..100 {
        let vector = String::from(char::from(number));
        world.set(
            &format!("k{number}"),
            &[("g", "in"), ("n", &number.to_string()), ("s", &format!("{number:03}")), ("v", &vector)],
        );
    }
    world
}

const SCHEMA: &str = "i SCHEMA g TAG n NUMERIC s TAG v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2";

/// One of the first hits goes, one stops matching, one falls back, and one changes a field that is not indexed.
fn change_the_winners(world: &mut World) {
    world.store.write(b"k0", None);
    world.store.write(b"k1", Some(fields(&[("g", "out"), ("n", "1"), ("s", "001"), ("v", "\x01")])));
    world.store.write(b"k2", Some(fields(&[("g", "in"), ("n", "500"), ("s", "500"), ("v", "\x7f")])));
    world.store.write(b"k3", Some(fields(&[("g", "in"), ("n", "3"), ("s", "003"), ("v", "\x03"), ("x", "new")])));
}

#[test]
fn a_returned_document_matches_in_the_returned_state_and_the_next_hits_fill_the_page() {
    let page = "k3 {n=3 x=new} k4 {n=4} k5 {n=5} k6 {n=6} k7 {n=7}]";
    for (query, options, total) in [
        ("@g:{in}", "SORTBY n LIMIT 0 5", 98),
        ("@g:{in}", "SORTBY s LIMIT 0 5", 98),
        ("@g:{in}=>[KNN 5 @v $q AS d]", "SORTBY d PARAMS 2 q \0", 5),
    ] {
        for (cores, is_indexed) in [(1, false), (3, false), (3, true)] {
            let (mut world, options) = (hundred(SCHEMA, cores), format!("{options} RETURN 2 n x DIALECT 2"));
            let reply =
                world.run_with(InquiryKind::Search, &[vec![query.as_bytes()], words(&options)].concat(), |world| {
                    if world.rounds == 1 {
                        change_the_winners(world);
                        [b"k0", b"k1", b"k2", b"k3"].iter().filter(|_| is_indexed).for_each(|key| world.index(*key));
                    }
                });
            assert_eq!(shown(&reply.unwrap()), format!("[{total} {page}"), "{options} {cores} {is_indexed}");
            assert_eq!(world.search(query, &options), format!("[{total} {page}"), "{options} {cores} {is_indexed}");
        }
    }
}

#[test]
fn an_aggregation_takes_no_row_of_a_document_that_does_not_match_any_more() {
    let mut world = hundred(SCHEMA, 2);
    change_the_winners(&mut world);
    let reply =
        world.run(InquiryKind::Aggregate, &words("@g:{in} GROUPBY 1 @g REDUCE COUNT 0 AS c REDUCE MAX 1 @n AS m"));
    assert!(reply.contains("98") && reply.contains("500") && !reply.contains("out"), "{reply}");
}

#[test]
fn a_query_takes_only_the_rounds_and_loads_that_it_needs() {
    let mut world = hundred("i SCHEMA g TEXT NOSTEM s TEXT n NUMERIC", 1);
    for (query, options, rounds, loads) in [
        ("*", "LIMIT 0 0", 1, 0),
        ("*", "NOCONTENT", 1, 0),
        ("@n:[5 7]", "", 1, 3),
        ("*", "", 2, 10),
        ("0*", "SORTBY n", 2, 10),
        ("0*", "NOCONTENT", 2, 0),
        ("0*", "", 3, 10),
    ] {
        world.store.loads = 0;
        world.search(query, options);
        assert_eq!((world.rounds, world.store.loads), (rounds, loads), "{query} {options}");
    }
}

#[test]
fn a_key_in_two_shards_is_two_documents_with_their_own_deadlines() {
    let mut world = World::new("i SCHEMA g TAG", 1);
    let put = |world: &mut World, shard, deadline, tag: &str| {
        let document =
            IndexedDocument { key: b"k".to_vec(), shard, version: 1, deadline, values: Ok(vec![Some(tag.into())]) };
        without_pause(world.cores[0].put(document, &mut world.meter));
    };
    put(&mut world, 1, 50, "own");
    put(&mut world, 100, 20, "foreign");
    assert_eq!(world.search("*", "NOCONTENT INKEYS 1 k"), "[1 k]");
    assert_eq!(world.run(InquiryKind::TagValues, &[b"g"]), "[own]");
    assert_eq!(world.cores[0].due(49, 9), [(100, b"k".to_vec())]);
    put(&mut world, 100, 0, "foreign");
    assert_eq!((world.cores[0].due(49, 9), world.cores[0].due(50, 9)), (vec![], vec![(1, b"k".to_vec())]));
    without_pause(world.cores[0].remove(100, b"k", &mut world.meter));
    assert_eq!(world.search("@g:{own}", "NOCONTENT"), "[1 k]");
}

#[test]
fn a_damaged_message_or_another_definition_gives_an_error_and_never_a_panic() {
    let mut world = hundred(SCHEMA, 1);
    let (arguments, mask) = (words("@g:{in} SORTBY n LIMIT 0 2"), ShardMask::from_iter(0..100));
    let definition = world.definition.clone();
    let asked = || {
        let mut inquiry = SearchInquiry::new(definition.clone(), InquiryKind::Search, &arguments, false, 1).unwrap();
        let Ok(InquiryStep::Ask { question, .. }) = without_pause(inquiry.next(&mut Default::default())) else {
            panic!()
        };
        (inquiry, question)
    };
    let answer = |world: &mut World, question: &[u8]| {
        without_pause(world.cores[0].answer(question, &mask, &mut world.store, &mut world.meter))
    };
    let question = asked().1;
    let whole = answer(&mut world, &question).unwrap();
    let flipped = |bytes: &[u8], at: usize| [&bytes[..at], &[bytes[at] ^ 0x81], &bytes[at + 1..]].concat();
    for at in 0..question.len() {
        assert!(answer(&mut world, &question[..at]).is_err());
        _ = answer(&mut world, &flipped(&question, at));
    }
    for at in 0..whole.len() {
        let mut inquiry = asked().0;
        let taken = without_pause(inquiry.take(&flipped(&whole, at), &mut world.meter));
        assert!(at > 0 || taken.is_err());
        _ = taken.and_then(|()| without_pause(inquiry.next(&mut world.meter)));
    }
    assert!(
        answer(&mut World::new("i SCHEMA g TAG n NUMERIC", 1), &question).unwrap_err().text().starts_with("TRYAGAIN")
    );
}
