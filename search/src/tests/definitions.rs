//! What a definition says besides its fields, and the default dialect.

use super::world::{World, shown, words};
use crate::{IndexDefinition, InquiryKind};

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
    for update in ["y baby child", "x SKIPINITIALSCAN Child", "x boy child SCHEMA"] {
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
    for update in ["", "g", "g SKIPINITIALSCAN", "g another", &format!("{} w1", "g".repeat(257))] {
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
