//! What a definition says besides its fields, and the default dialect.

use super::world::{SHARDS, World, fields, shown, words};
use crate::{IndexDefinition, IndexedDocument, InquiryKind, without_pause};

fn read_again(definition: &IndexDefinition) -> IndexDefinition {
    IndexDefinition::parse(&Vec::from_iter(definition.to_arguments().iter().map(Vec::as_slice))).unwrap()
}

#[test]
fn a_word_finds_the_words_of_its_groups_and_no_others() {
    let mut world = World::new("i SYNONYMS 1 2 Boy child SYNONYMS 2 2 child baby SCHEMA t TEXT u TEXT", 2);
    world.set("a", &[("t", "small boy")]);
    world.set("b", &[("u", "baby")]);
    world.set("c", &[("t", "child")]);
    world.set("d", &[("t", "boys")]);
    for (query, options, found) in [
        ("child", "", "[3 a b c]"),
        ("BOY", "", "[3 a c d]"),
        ("boy", "EXPANDER SYNONYM", "[2 a c]"),
        ("child", "VERBATIM", "[1 c]"),
        ("\"child\"", "", "[1 c]"),
        ("@u:child", "", "[1 b]"),
        ("-baby", "", "[2 a d]"),
        ("small child", "SLOP 0 INORDER", "[1 a]"),
    ] {
        assert_eq!(world.search(query, &format!("{options} NOCONTENT SCORER DOCSCORE")), found, "{query} {options}");
    }
}

#[test]
fn synonyms_are_a_part_of_the_definition() {
    let plain = IndexDefinition::parse(&words("i SCHEMA t TEXT")).unwrap();
    let mut definition = plain.clone();
    for update in ["y baby child", "x Child", "x boy child SCHEMA"] {
        definition = definition.with_synonyms(&words(update)).unwrap();
    }
    assert_ne!(definition.fingerprint, plain.fingerprint);
    assert_eq!(read_again(&definition), definition);
    assert_eq!(shown(&definition.synonyms(true)), "{baby=[y] boy=[x] child=[x y] schema=[x]}");
    let altered = definition.altered(&words("SCHEMA ADD n NUMERIC")).unwrap();
    assert_eq!(shown(&altered.synonyms(false)), "[baby [y] boy [x] child [x y] schema [x]]");
}

#[test]
fn synonyms_beyond_a_limit_are_refused() {
    let many: String = (0..10_000).map(|number| format!(" w{number}")).collect();
    let mut world = World::new(&format!("i SYNONYMS g 10000{many} SCHEMA t TEXT"), 1);
    for update in ["", "g", "g SKIPINITIALSCAN w1", "g another", &format!("{} w1", "g".repeat(257))] {
        assert!(world.definition.with_synonyms(&words(update)).is_err(), "{update}");
    }
    assert_eq!(world.search("w1", ""), "[0]");
    assert!(world.search("w1 w2", "").contains("at most 16384 synonyms"));
}

#[test]
fn the_default_dialect_holds_on_all_cores_unless_the_query_names_one() {
    let mut world = World::new("i ON JSON SCHEMA $.n AS n NUMERIC", 2);
    world.set("a", &[("$.n", "[7]")]);
    world.default_dialect = 3;
    assert_eq!(world.search("@n>1", "RETURN 1 n"), "[1 a {n=[7]}]");
    assert_eq!(world.search("@n>1", "RETURN 1 n DIALECT 2"), "[1 a {n=7}]");
    assert_eq!(world.run(InquiryKind::Aggregate, &words("@n>1 LOAD 1 n")), "[1 {n=[7]}]");
    assert_eq!(world.run(InquiryKind::Aggregate, &words("@n>1 LOAD 1 n DIALECT 2")), "[1 {n=7}]");
    world.default_dialect = 0;
    assert!(world.search("*", "").contains("default dialect"));
}

#[test]
fn a_document_that_the_filter_rejects_is_not_found_and_is_no_failure() {
    let mut world = World::new("i FILTER @n>9&&@kind=='Hat'||startswith(@__key,'x') SCHEMA price AS n NUMERIC", 2);
    assert_eq!(world.definition.inputs(), [&b"price"[..], b"kind"]);
    world.set("a", &[("price", "10"), ("kind", "Hat")]);
    world.set("b", &[("price", "10"), ("kind", "hat")]);
    world.set("c", &[("kind", "Hat")]);
    world.set("x", &[("other", "")]);
    assert_eq!(world.search("*", "NOCONTENT"), "[2 a x]");
    world.set("a", &[("price", "9"), ("kind", "Hat")]);
    world.set("b", &[("price", "10"), ("kind", "Hat")]);
    assert_eq!(world.search("*", "NOCONTENT"), "[2 b x]");
    let description = world.run(InquiryKind::Info, &[]);
    assert!(["filter=@n>9&&", "num_docs=2", "failures=0"].iter().all(|part| description.contains(part)));

    // The store is ahead of the index.
    world.store.write(b"b", Some(fields(&[("price", "10")])));
    assert_eq!(world.search("*", "RETURN 1 n"), "[1 x {}]");
    world.set("a", &[("price", "dear")]);
    assert!(world.run(InquiryKind::Info, &[]).contains("error=Could not convert a value to a number in the FILTER"));
}

#[test]
fn a_rejected_document_takes_room_only_if_it_has_a_deadline() {
    let mut world = World::new("i FILTER !exists(@hidden) SCHEMA n NUMERIC", 1);
    for (deadline, due) in [(0, 0), (5, 1)] {
        let values = vec![Some(b"no number".to_vec()), Some(Vec::new())];
        let document = IndexedDocument { key: b"k".to_vec(), shard: 0, version: 1, deadline, values: Ok(values) };
        without_pause(world.cores[0].put(document, &mut world.meter));
        assert_eq!((world.cores[0].due(9, 9).len(), world.cores[0].memory_bytes().min(1)), (due, due));
        assert!(world.run(InquiryKind::Info, &[]).contains("failures=0"));
    }
    (0..SHARDS).for_each(|shard| without_pause(world.cores[0].clear_shard(shard, &mut world.meter)));
    assert_eq!(world.cores[0].memory_bytes(), 0);
}

#[test]
fn a_filter_follows_an_altered_schema_and_a_wrong_one_is_refused() {
    for source in ["HASH", "JSON"] {
        let plain = IndexDefinition::parse(&words(&format!("i ON {source} FILTER @m==@z SCHEMA $.a TAG"))).unwrap();
        let altered = plain.altered(&words("SCHEMA ADD $.b TAG $.m AS m NUMERIC")).unwrap();
        assert_eq!(read_again(&altered), altered);
    }
    let mut world = World::new("i ON JSON FILTER @n==32&&!exists(@z) SCHEMA $.n AS n NUMERIC", 1);
    world.set("a", &[("$.n", "[32,1]")]);
    world.set("b", &[("$.n", "[1,32]")]);
    assert_eq!(world.search("*", "NOCONTENT"), "[1 a]");
    let many: String = (0..129).map(|number| format!("@p{number}+")).collect();
    for filter in ["@a==", "soon()", "1 FILTER 1", &format!("{many}1"), &"1".repeat(20_000)] {
        assert!(IndexDefinition::parse(&words(&format!("i FILTER {filter} SCHEMA a TAG"))).is_err());
    }
}
