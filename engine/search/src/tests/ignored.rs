//! Input that is easy to overlook or to misread has its effect, or is refused by name.

use super::world::{World, words};
use crate::{IndexDefinition, InquiryKind};

fn hats() -> World {
    let mut world = World::new("i SCHEMA t TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2", 2);
    world.set("apart", &[("t", "red big boots"), ("g", "$p"), ("n", "1"), ("v", "a")]);
    world.set("close", &[("t", "hat blue"), ("g", "a"), ("n", "2"), ("v", "b")]);
    world
}

#[test]
fn a_proximity_holds_in_each_alternative() {
    let mut world = hats();
    for (attributes, reply) in [("$slop:0", "[1 close]"), ("$inorder:true", "[1 apart]"), ("$slop:0;$inorder:1", "[0]")]
    {
        let query = format!("(red boots | blue hat)=>{{{attributes}}}");
        assert_eq!(world.search(&query, "NOCONTENT DIALECT 2"), reply, "{query}");
    }
    assert_eq!(world.search("(-(red boots))=>{$slop:0}", "LIMIT 0 0 DIALECT 2"), "[2]");
}

#[test]
fn what_a_query_cannot_obey_is_refused() {
    let mut world = hats();
    for (query, options, reply) in [
        ("*=>[KNN 1 @v $q]=>{$weight:2}", "PARAMS 2 q a DIALECT 2", "ERR $weight on a KNN is not supported"),
        ("*=>[KNN 1 @v $q]=>{$slop:2}", "PARAMS 2 q a DIALECT 2", "ERR $slop on a KNN is not supported"),
        ("@g:{$p}", "PARAMS 2 p a", "parameters need DIALECT 2"),
        ("@g:{$p}", "NOCONTENT", "[1 apart]"),
        ("red", "INFIELDS 2 t nosuch DIALECT 2", "INFIELDS: `nosuch` is no TEXT field"),
        ("red", "INFIELDS 1 g DIALECT 2", "INFIELDS: `g` is no TEXT field"),
        ("red", "INFIELDS 1 nosuch", "[0]"),
        ("red", "RETURN 4 g n AS g", "ERR Property `g` specified more than once"),
        ("red", "RETURN 2 n n", "[1 apart {n=1}]"),
    ] {
        let found = world.search(query, options);
        assert!(found.contains(reply), "{query} {options}: {found}");
    }
    for steps in ["red LOAD 1 @g LOAD 3 @n AS g", "red APPLY 1 AS g LOAD 1 g", "red LOAD 4 __key AS g g"] {
        assert_eq!(world.run(InquiryKind::Aggregate, &words(steps)), "ERR Property `g` specified more than once");
    }
    assert_eq!(world.run(InquiryKind::Aggregate, &words("red FILTER @n LOAD 2 n n")), "[1 {n=1}]");
}

#[test]
fn a_wrong_score_or_language_is_a_failure() {
    let mut world = World::new("i SCORE_FIELD s LANGUAGE_FIELD l SCHEMA t TEXT", 1);
    for (field, reason) in [
        (("s", "-7"), "`-7` in the SCORE_FIELD"),
        (("s", "500"), "`500` in the SCORE_FIELD"),
        (("s", "high"), "`high` in the SCORE_FIELD"),
        (("l", "chinese"), "LANGUAGE chinese is not supported"),
        (("l", "elvish"), "No such language `elvish` in the LANGUAGE_FIELD"),
    ] {
        world.set("k", &[field]);
        assert!(world.search("*", "") == "[0]" && world.run(InquiryKind::Info, &[]).contains(reason), "{reason}");
    }
    world.set("k", &[("s", ""), ("l", "")]);
    assert_eq!(world.search("*", "NOCONTENT"), "[1 k]");
}

#[test]
fn an_added_field_may_have_the_name_of_an_option() {
    let names = "weight sortable separator noindex unf nostem phonetic indexmissing casesensitive as text tag x";
    for first in ["t TEXT", "t TAG SORTABLE", "t NUMERIC SORTABLE", "t GEO"] {
        let definition = IndexDefinition::parse(&words(&format!("i SCHEMA {first}"))).unwrap();
        for (identifier, name) in names.split(' ').flat_map(|one| names.split(' ').map(move |other| (one, other))) {
            match definition.altered(&words(&format!("SCHEMA ADD {identifier} AS {name} NUMERIC"))) {
                Ok(altered) => {
                    let canonical = altered.to_arguments();
                    let canonical = Vec::from_iter(canonical.iter().map(Vec::as_slice));
                    assert_eq!(IndexDefinition::parse(&canonical), Ok(altered), "{first} {identifier} {name}");
                }
                Err(error) => {
                    let is_rare = ["as", "text", "tag"].contains(&name) && !["as", "text", "x"].contains(&identifier);
                    assert!(is_rare && error.text().contains("reads as an option"), "{identifier} {name}: {error}");
                }
            }
        }
    }
    let fields = IndexDefinition::parse(&words("i SCHEMA t TEXT SORTABLE as TEXT tag TAG")).unwrap().fields;
    assert!(fields.len() == 3 && fields[0].is_sortable);
}
