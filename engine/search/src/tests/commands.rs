//! Commands with their replies.

use super::world::{World, words};
use crate::{IndexDefinition, InquiryKind, explain};

fn shop() -> World {
    let schema = "shop SCHEMA name TEXT SORTABLE about TEXT INDEXEMPTY tags TAG INDEXEMPTY code TAG CASESENSITIVE \
        price NUMERIC at GEO v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2";
    let mut world = World::new(schema, 3);
    world.set(
        "a",
        &[("name", "Red boots"), ("about", "for hiking in snow"), ("tags", "Shoes, low-cost"), ("price", "80")],
    );
    world.set("b", &[("name", "blue hat"), ("about", "red dots"), ("code", "Ab"), ("price", "9.5"), ("v", "\x01")]);
    world.set("c", &[("name", "Boot rack"), ("about", ""), ("tags", ""), ("at", "13.4, 52.5"), ("v", "\x04")]);
    world
}

#[test]
fn queries_find_what_their_dialect_says() {
    let mut world = shop();
    for (query, options, found) in [
        ("boot", "", "a c"),
        ("boot", "VERBATIM", "c"),
        ("hikes", "", "a"),
        ("hikes", "LANGUAGE finnish", ""),
        ("the red", "", "a b"),
        ("the red", "NOSTOPWORDS", ""),
        ("the", "", ""),
        ("red", "INFIELDS 1 about", "b"),
        ("red", "INKEYS 2 b x", "b"),
        ("red", "FILTER price (9.5 inf", "a"),
        ("*", "GEOFILTER at 13.41 52.5 1 km", "c"),
        ("\"hiking in snow\"", "", "a"),
        ("snow red", "SLOP 2", "a"),
        ("snow red", "SLOP 1", ""),
        ("snow red", "INORDER", ""),
        ("@name:red snow", "", ""),
        ("@name:red snow", "DIALECT 2", "a"),
        ("@name|about:(red snow)", "DIALECT 2", "a"),
        ("-red snow", "", "b c"),
        ("-red rack", "DIALECT 2", "c"),
        ("red boots | \"blue\" hat", "", "b"),
        ("red boots | \"blue\" hat", "DIALECT 2", "a b"),
        ("(@price:[80 80])| -(@name:boot)", "", "a b"),
        ("@nowhere:{x} | @price:{x}", "", ""),
        ("@tags:{ shoes } @tags:{low\\-cost}", "", "a"),
        ("@tags:{\"low-cost\"} | @code:{ab}", "DIALECT 2", "a"),
        ("@code:{$c} @name:$n* @price:[-$p ($p]", "PARAMS 6 c Ab n BL p 10 DIALECT 2", "b"),
        ("@tags:{\"\"} @about:''", "DIALECT 2", "c"),
        ("@price>9.5 | @price:[9.5]", "DIALECT 2", "a b"),
        ("@price != 80", "DIALECT 4", "b c"),
        ("\"w'b??t'\"", "DIALECT 2", "c"),
    ] {
        let reply = world.search(query, &format!("{options} NOCONTENT SCORER DOCSCORE"));
        assert_eq!(reply, format!("[{} {found}]", words(found).len()).replace(" ]", "]"), "{query} {options}");
    }
}

#[test]
fn wrong_and_unsupported_queries_are_refused_by_name() {
    let mut world = shop();
    for (query, options, refusal) in [
        ("(red", "", "Syntax error"),
        ("(*)", "", "Syntax error"),
        ("$p", "PARAMS 2 p 1", "need DIALECT 2"),
        ("$p", "DIALECT 2", "No such parameter `p`"),
        ("@nowhere:x", "DIALECT 2", "Unknown field"),
        ("@price:{x}", "DIALECT 2", "Expected a TAG field"),
        ("@name:(@price:[1 2])", "DIALECT 2", "Syntax error"),
        ("@name:''", "DIALECT 2", "Use `INDEXEMPTY`"),
        ("ismissing(@name)", "DIALECT 2", "INDEXMISSING"),
        ("@at:[0 90 1 km]", "", "Invalid GeoFilter"),
        ("*=>[KNN 1 @v $q]", "PARAMS 2 q ab DIALECT 2", "size"),
        ("*=>[KNN 1 @v $q EF_RUNTIME 5]", "PARAMS 2 q a DIALECT 2", "Invalid option `EF_RUNTIME`"),
        ("red=>{$phonetic: true}", "", "$phonetic is not supported"),
        ("*", "HIGHLIGHT", "HIGHLIGHT is not supported"),
        ("*", "LANGUAGE chinese", "chinese is not supported"),
        ("*", "SORTBY colour", "not loaded nor in schema"),
        ("*", "SOON", "Unknown argument `SOON`"),
    ] {
        let reply = world.search(query, options);
        assert!(!reply.starts_with('[') && reply.contains(refusal), "{query} {options}: {reply}");
    }
}

#[test]
fn wrong_and_unsupported_definitions_are_refused_by_name() {
    for (arguments, refusal) in [
        ("i", "No schema"),
        ("i SCHEMA", "Fields arguments are missing"),
        ("i PREFIX 9 a SCHEMA a TAG", "PREFIX"),
        ("i SCHEMA a TAG b AS a TEXT", "Duplicate field"),
        ("i SCHEMA a TAG NOSTEM", "Invalid field type"),
        ("i SCHEMA a TAG SEPARATOR ab", "single character"),
        ("i SCHEMA a GEOSHAPE", "GEOSHAPE is not supported"),
        ("i SCHEMA a TEXT PHONETIC dm:en", "PHONETIC is not supported"),
        ("i SKIPINITIALSCAN SCHEMA a TAG", "SKIPINITIALSCAN in FT.CREATE is not supported"),
    ] {
        let error = IndexDefinition::parse(&words(arguments)).unwrap_err();
        assert!(error.text().contains(refusal), "{arguments}: {error}");
    }
    let altered = IndexDefinition::parse(&words("i SCHEMA a TAG")).unwrap().altered(&words("SCHEMA ADD a AS b TEXT"));
    assert_eq!(altered, IndexDefinition::parse(&words("i SCHEMA a TAG a AS b TEXT")));
    assert_eq!(
        (altered.as_ref().unwrap().inputs(), altered.as_ref().unwrap().prefixes()),
        (&[b"a".to_vec()][..], &[vec![]][..])
    );
}

#[test]
fn replies_have_the_shapes_of_both_protocols() {
    let mut world = shop();
    let options = "SORTBY name LIMIT 1 2 WITHSORTKEYS RETURN 4 price AS cost nothing";
    assert_eq!(world.search("*", options), "[3 c $boot rack {} a $red boots {cost=80}]");
    let nearest = ("*=>[KNN 1 @v $q]", "PARAMS 2 q \x03 DIALECT 2");
    assert!(world.search(nearest.0, nearest.1).starts_with("[1 c {__v_score=1 name=Boot rack about= "));
    let range = "@v:[VECTOR_RANGE 4 $q]=>{$YIELD_DISTANCE_AS: d} | snow";
    assert_eq!(world.search(range, "PARAMS 2 q \x03 DIALECT 2 SORTBY d DESC RETURN 1 d"), "[3 b {d=4} c {d=1} a {}]");
    assert!(world.search("*=>[KNN 1 @v $q AS price]", nearest.1).contains("`price` already exists in schema"));
    assert_eq!(world.run(InquiryKind::TagValues, &[b"tags"]), "[ low-cost shoes]");
    let field = "attributes=[[identifier name attribute name type TEXT WEIGHT 1 SORTABLE] [identifier about";
    assert!(world.run(InquiryKind::Info, &[]).contains(field));

    world.is_resp3 = true;
    assert_eq!(
        world.search("@price:[80 80]", "WITHSCORES WITHPAYLOADS WITHSORTKEYS SORTBY price RETURN 1 name"),
        "{attributes=[] format=STRING results=[{id=a score=0 payload=nil sortkey=#80 extra_attributes={name=Red boots} \
         values=[]}] total_results=1 warning=[]}"
    );
    let description = world.run(InquiryKind::Info, &[]);
    assert!(description.starts_with("{index_name=shop index_options=[] index_definition={key_type=HASH prefixes=[] "));
    assert!(description.contains("{identifier=code attribute=code type=TAG SEPARATOR=, flags=[CASESENSITIVE]}"));
}

#[test]
fn a_path_may_have_several_values_and_dialect_3_shows_them_all() {
    let schema = "i ON JSON SCHEMA $.t AS t TEXT $.g[*] AS g TAG $.n AS n NUMERIC \
        $.v[*] AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    let mut world = World::new(schema, 2);
    let values = [("$.t", r#"[["one two",null,"three"]]"#), ("$.g[*]", r#"["a,b",true]"#), ("$.n", "[[7,2.5]]")];
    world.set("a", &[values[0], values[1], values[2], ("$.v[*]", "[[3],[-0.5]]"), ("$", "{}")]);
    world.set("wrong", &[("$.n", r#"["7"]"#)]);
    world.set("object", &[("$.g[*]", "[{}]")]);
    assert_eq!(world.search("*", "SORTBY n"), "[1 a {n=[7,2.5] $={}}]");
    assert_eq!(world.search("*", "DIALECT 3"), "[1 a {$=[{}]}]");
    assert_eq!(
        world.search("@g:{a\\,b} @g:{true} @n:[2 3] \"one two\" three", "RETURN 3 g $.n other"),
        "[1 a {g=a,b $.n=[7,2.5]}]"
    );
    assert_eq!(world.search("*", "RETURN 1 g DIALECT 3"), r#"[1 a {g=["a,b",true]}]"#);
    assert_eq!(world.search("\"two three\" | @g:{a}", ""), "[0]");
    assert_eq!(world.search("*=>[KNN 2 @v $q AS d]", "RETURN 1 d PARAMS 2 q \0\0\0\0 DIALECT 2"), "[1 a {d=0.25}]");
}

#[test]
fn each_scorer_follows_its_formula() {
    let mut world = World::new("i SCORE_FIELD s PAYLOAD_FIELD p SCHEMA t TEXT u TEXT WEIGHT 2", 2);
    world.set("a", &[("t", "red red red fox"), ("u", "red"), ("s", "0.5"), ("p", "ab")]);
    world.set("b", &[("t", "fox one two red")]);
    world.set("c", &[("t", "none")]);
    // Three documents are 6, 4 and 1 long, and two have each word of the queries.
    let okapi =
        |frequency: f64, length: f64| 1.6_f64.ln() * frequency * 2.2 / (frequency + 0.3 + 0.9 * length * 3.0 / 11.0);
    let (a, b) = (okapi(5.0, 6.0) / 2.0, okapi(1.0, 4.0));
    for (query, scorer, expected) in [
        ("red", "BM25STD", [a, b]),
        ("red=>{$weight: 3}", "BM25STD", [3.0 * a, 3.0 * b]),
        ("red", "BM25STD.NORM", [a / a.max(b), b / a.max(b)]),
        ("red", "BM25STD.TANH BM25STD_TANH_FACTOR 2", [(a / 2.0).tanh(), (b / 2.0).tanh()]),
        ("red", "BM25", [2.5 / 7.8, 1.0 / 3.8]),
        ("red fox", "TFIDF", [6.0 / 5.0 / 2.0, 2.0 / 3.0]),
        ("@t:red", "TFIDF.DOCNORM", [0.25, 0.25]),
        ("red|fox", "DISMAX", [5.0, 1.0]),
        ("red", "DOCSCORE", [0.5, 1.0]),
        ("red", "HAMMING PAYLOAD aa", [1.0 / 3.0, 0.0]),
    ] {
        let reply = world.search(query, &format!("SCORER {scorer} WITHSCORES NOCONTENT SORTBY u"));
        let scores: Vec<f64> =
            reply.trim_end_matches(']').split(' ').skip(2).step_by(2).map(|own| own.parse().unwrap()).collect();
        assert!((0..2).all(|at| (scores[at] - expected[at]).abs() < 1e-6), "{scorer}: {reply} {expected:?}");
    }
    assert_eq!(world.search("@u:red", "WITHPAYLOADS"), "[1 a ab {t=red red red fox u=red s=0.5}]");
}

#[test]
fn a_document_may_name_its_language_and_an_index_its_stop_words() {
    let mut world = World::new("i LANGUAGE_FIELD l STOPWORDS 1 Die SCHEMA t TEXT", 1);
    world.set("de", &[("t", "Die Häuser"), ("l", "german")]);
    world.set("en", &[("t", "the Häuser")]);
    assert_eq!(world.search("die haus", "NOCONTENT"), "[1 de]");
    assert_eq!(world.search("the", "NOCONTENT"), "[1 en]");
}

#[test]
fn a_query_is_explained_as_a_tree() {
    let text = explain(&shop().definition, &[b"-boots @price:[(1 2]=>{$weight: 2}", b"DIALECT", b"2"], 1).unwrap();
    let expected = "INTERSECT {\n  NOT {\n    UNION {\n      boots\n      +boot(expanded)\n      boot(expanded)\n    }\n  }\n  \
        NUMERIC {1.000000 < @price <= 2.000000} => { $weight: 2; }\n}\n";
    assert_eq!(text, expected);
}
