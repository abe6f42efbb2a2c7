//! A query equals a scan. The scan here shares no code with the index: it has its own words, stems and distances.

use std::collections::BTreeMap;

use super::world::{Dice, Fields, SHARDS, World, shard_of, words};
use crate::{InquiryKind, without_pause};

const SCHEMA: &str = "i SCHEMA t TEXT WEIGHT 0.3 u TEXT NOSTEM g TAG INDEXMISSING n NUMERIC p GEO s TAG \
    v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
/// Each word with its stem.
const WORDS: [(&str, &str); 9] = [
    ("walk", "walk"),
    ("walks", "walk"),
    ("walking", "walk"),
    ("talk", "talk"),
    ("talked", "talk"),
    ("red", "red"),
    ("read", "read"),
    ("blue", "blue"),
    ("the", "the"),
];
const TAGS: [&str; 6] = ["a", "ab", "abc", "b c", "c-d", "rare"];

#[derive(Clone, Debug)]
struct ScannedDocument {
    texts: [Vec<usize>; 2],
    tags: Option<Vec<&'static str>>,
    number: Option<i32>,
    point: Option<(f64, f64)>,
    label: Option<usize>,
    vector: Option<[u8; 2]>,
    is_broken: bool,
}

impl ScannedDocument {
    fn random(dice: &mut Dice) -> ScannedDocument {
        let has = [(); 5].map(|()| dice.below(6) > 0);
        let tag = |dice: &mut Dice| if dice.below(20) == 0 { TAGS[5] } else { dice.pick(&TAGS[..5]) };
        ScannedDocument {
            texts: [(); 2].map(|()| (0..dice.below(5)).map(|_| dice.below(WORDS.len())).collect()),
            tags: has[0].then(|| (0..dice.below(3)).map(|_| tag(dice)).collect()),
            number: has[1].then(|| dice.below(200) as i32 - 100),
            point: has[2].then(|| random_point(dice)),
            label: has[3].then(|| dice.below(30)),
            vector: has[4].then(|| [dice.below(10) as u8, dice.below(10) as u8]),
            is_broken: dice.below(25) == 0,
        }
    }

    fn fields(&self) -> Fields {
        let text = |at: usize| Some(Vec::from_iter(self.texts[at].iter().map(|word| WORDS[*word].0)).join(", "));
        let texts = [
            ("t", text(0).map(|text| text.to_uppercase())),
            ("u", text(1)),
            ("g", self.tags.as_ref().map(|tags| tags.join(" ,"))),
            ("n", if self.is_broken { Some("many".into()) } else { self.number.map(|number| number.to_string()) }),
            ("p", self.point.map(|(east, north)| format!("{east},{north}"))),
            ("s", self.label.map(|label| label.to_string())),
            ("v", self.vector.map(|vector| String::from_utf8(vector.to_vec()).unwrap())),
        ];
        texts.into_iter().filter_map(|(name, text)| Some((name.into(), text?.into()))).collect()
    }

    /// Its words but the stop word, each with its field.
    fn words(&self) -> Vec<(usize, usize)> {
        (0..2)
            .flat_map(|field| self.texts[field].iter().map(move |word| (field, *word)))
            .filter(|own| own.1 != 8)
            .collect()
    }

    /// The square of the distance from (4, 5).
    fn distance(&self) -> Option<i32> {
        self.vector.map(|[x, y]| (i32::from(x) - 4).pow(2) + (i32::from(y) - 5).pow(2))
    }
}

/// Points lie on both sides of the date line.
fn random_point(dice: &mut Dice) -> (f64, f64) {
    let east = 179.0 + dice.below(2000) as f64 / 1000.0;
    (if east > 180.0 { east - 360.0 } else { east }, 60.0 + dice.below(1000) as f64 / 1000.0)
}

#[derive(Debug)]
enum ScannedQuery {
    Word(Option<usize>, usize),
    /// A text with stars or percent signs, and the words that it stands for.
    Pattern(&'static str, &'static [&'static str]),
    /// Two words without stems, with their slop, and whether their order counts.
    Pair(usize, usize, usize, bool),
    Tags(&'static str, &'static [&'static str]),
    Missing,
    /// The upper bound is excluded.
    Numbers(i32, i32),
    Circle((f64, f64), f64),
    Within(i32),
    Not(Box<ScannedQuery>),
    Optional(Box<ScannedQuery>),
    All(Vec<ScannedQuery>),
    Any(Vec<ScannedQuery>),
}

impl ScannedQuery {
    fn random(dice: &mut Dice, depth: usize) -> ScannedQuery {
        let parts = |dice: &mut Dice| (0..2 + dice.below(2)).map(|_| ScannedQuery::random(dice, depth - 1)).collect();
        match dice.below(if depth == 0 { 9 } else { 20 }) {
            0 | 1 => ScannedQuery::Word(dice.pick(&[None, Some(0), Some(1)]), dice.below(8)),
            2 => {
                let (text, words) = dice.pick::<(_, &[_])>(&[
                    ("walk*", &["walk", "walks", "walking"]),
                    ("*ed", &["red", "talked"]),
                    ("*lk*", &["walk", "walks", "walking", "talk", "talked"]),
                    ("%red%", &["red", "read"]),
                    ("w'?alk?*'", &["walks", "walking", "talked"]),
                ]);
                ScannedQuery::Pattern(text, words)
            }
            3 => {
                let (one, step) = (dice.below(8), 1 + dice.below(7));
                ScannedQuery::Pair(one, (one + step) % 8, dice.below(3), dice.below(2) == 0)
            }
            4 => {
                let (text, tags) = dice.pick::<(_, &[_])>(&[
                    ("A", &["a"]),
                    ("rare", &["rare"]),
                    (" b c | c\\-d|none", &["b c", "c-d"]),
                    ("ab*|rare", &["ab", "abc", "rare"]),
                    ("*c", &["abc", "b c"]),
                ]);
                ScannedQuery::Tags(text, tags)
            }
            5 => ScannedQuery::Missing,
            6 => {
                let least = dice.below(220) as i32 - 120;
                ScannedQuery::Numbers(least, least + dice.pick(&[-1, 1, 10, 60, 300]))
            }
            7 => ScannedQuery::Circle(random_point(dice), dice.pick(&[10.0, 30.0, 90.0])),
            8 => ScannedQuery::Within(dice.pick(&[0, 5, 20])),
            9 | 10 => ScannedQuery::Not(Box::new(ScannedQuery::random(dice, depth - 1))),
            11 => ScannedQuery::Optional(Box::new(ScannedQuery::random(dice, depth - 1))),
            12..16 => ScannedQuery::All(parts(dice)),
            _ => ScannedQuery::Any(parts(dice)),
        }
    }

    fn text(&self) -> String {
        let joined =
            |parts: &[ScannedQuery], sign| format!("({})", Vec::from_iter(parts.iter().map(Self::text)).join(sign));
        match self {
            Self::Word(field, word) => format!("{}{}", field.map_or("", |field| ["@t:", "@u:"][field]), WORDS[*word].0),
            Self::Pattern(text, _) => (*text).into(),
            Self::Pair(one, other, 0, true) => format!("\"{} the {}\"", WORDS[*one].0, WORDS[*other].0),
            Self::Pair(one, other, slop, is_ordered) => {
                format!("(\"{}\" \"{}\")=>{{$slop:{slop}; $inorder:{is_ordered}}}", WORDS[*one].0, WORDS[*other].0)
            }
            Self::Tags(text, _) => format!("@g:{{{text}}}"),
            Self::Missing => "ismissing(@g)".into(),
            Self::Numbers(least, most) => format!("@n:[{least} ({most}]"),
            Self::Circle((east, north), radius) => format!("@p:[{east} {north} {radius} km]"),
            Self::Within(radius) => format!("@v:[VECTOR_RANGE {radius} $q]"),
            Self::Not(part) => format!("-{}", part.text()),
            Self::Optional(part) => format!("~{}", part.text()),
            Self::All(parts) => joined(parts, " "),
            Self::Any(parts) => joined(parts, "|"),
        }
    }

    fn matches(&self, document: &ScannedDocument) -> bool {
        match self {
            Self::Word(wanted, word) => document.words().iter().any(|(field, own)| {
                wanted.is_none_or(|wanted| wanted == *field)
                    && (own == word || *field == 0 && WORDS[*own].1 == WORDS[*word].1)
            }),
            Self::Pattern(_, words) => document.words().iter().any(|own| words.contains(&WORDS[own.1].0)),
            Self::Pair(one, other, slop, is_ordered) => {
                let words = document.words();
                let places = |word: usize| Vec::from_iter((0..words.len()).filter(|at| words[*at].1 == word));
                let fits = |a: usize, b: usize| a.abs_diff(b) <= slop + 1 && (a < b || !is_ordered);
                places(*one).iter().any(|a| places(*other).iter().any(|b| fits(*a, *b)))
            }
            Self::Tags(_, tags) => document.tags.iter().flatten().any(|own| tags.contains(own)),
            Self::Missing => document.tags.is_none(),
            Self::Numbers(least, most) => document.number.is_some_and(|own| (*least..*most).contains(&own)),
            Self::Circle(centre, radius) => document.point.is_some_and(|own| {
                let [(x, y), (other_x, other_y)] = [*centre, own].map(|(x, y)| (x.to_radians(), y.to_radians()));
                let cosine = y.sin() * other_y.sin() + y.cos() * other_y.cos() * (x - other_x).cos();
                6_372.797_560_856 * cosine.min(1.0).acos() <= *radius
            }),
            Self::Within(radius) => document.distance().is_some_and(|own| own <= *radius),
            Self::Not(part) => !part.matches(document),
            Self::Optional(_) => true,
            Self::All(parts) => parts.iter().all(|part| part.matches(document)),
            Self::Any(parts) => parts.iter().any(|part| part.matches(document)),
        }
    }
}

fn run(world: &mut World, kind: InquiryKind, query: &str, options: &str) -> String {
    let parameters: [&[u8]; 6] = [b"PARAMS", b"2", b"q", &[4, 5], b"DIALECT", b"2"];
    world.run(kind, &[&[query.as_bytes()], &parameters[..], &words(options)].concat())
}

/// Checks one query, and returns its number of hits.
fn check(dice: &mut Dice, model: &BTreeMap<String, ScannedDocument>, world: &mut World, fresh: &mut World) -> usize {
    let query = ScannedQuery::random(dice, 2);
    let (mut text, mut hits) =
        (query.text(), Vec::from_iter(model.iter().filter(|own| !own.1.is_broken && query.matches(own.1))));
    if dice.below(4) == 0 {
        let count = dice.below(30);
        text = format!("({text})=>[KNN {count} @v $q AS d]");
        hits.retain(|own| own.1.vector.is_some());
        hits.sort_by_key(|own| own.1.distance());
        hits.truncate(count);
        hits.sort_by_key(|own| own.0);
    }
    let order = dice.pick(&["SORTBY n", "SORTBY n DESC", "SORTBY s", "SCORER DOCSCORE"]);
    match order {
        "SORTBY n" => hits.sort_by_key(|own| own.1.number.unwrap_or(i32::MAX)),
        "SORTBY n DESC" => hits.sort_by_key(|own| own.1.number.map_or(i32::MAX, |number| -number)),
        "SORTBY s" => hits.sort_by_key(|own| own.1.label.map_or("last".into(), |label| label.to_string())),
        _ => {}
    }
    let (offset, count) = dice.pick(&[(0, 0), (0, 3), (7, 10), (0, 1000)]);
    let content = |own: &ScannedDocument| own.number.map(|number| format!("n={number}")).unwrap_or_default();
    let page = hits.iter().skip(offset).take(count).map(|(key, own)| format!(" {key} {{{}}}", content(own)));
    let options = format!("{order} LIMIT {offset} {count} RETURN 1 n");
    let expected = format!("[{}{}]", hits.len(), page.collect::<String>());
    assert_eq!(run(world, InquiryKind::Search, &text, &options), expected, "{text} {options}");

    let scorer = dice.pick(&["BM25STD", "BM25STD.NORM", "BM25STD.TANH", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX"]);
    let (kind, options) = match dice.below(3) {
        0 => (InquiryKind::Aggregate, format!("SCORER {scorer} ADDSCORES LOAD 2 __key n")),
        _ => (InquiryKind::Search, format!("SCORER {scorer} WITHSCORES NOCONTENT")),
    };
    let scored = run(world, kind, &text, &options);
    assert!(scored.trim_matches(['[', ']']).split(' ').next() == Some(&hits.len().to_string()), "{text} {scored}");
    assert_eq!(scored, run(fresh, kind, &text, &options), "{text} {options}");
    hits.len()
}

#[test]
fn a_query_equals_a_scan_and_scores_do_not_depend_on_cores_or_on_the_order_of_writes() {
    let mut with_some_hits = 0;
    for seed in 0..4 {
        let (mut dice, mut model, mut world) =
            (Dice(seed << 32), BTreeMap::new(), World::new(SCHEMA, 1 + seed as usize));
        for writes in [400, 150] {
            for _ in 0..writes {
                let key = format!("k{}", dice.below(300));
                let document = (dice.below(5) > 0).then(|| ScannedDocument::random(&mut dice));
                world.write(key.as_bytes(), document.as_ref().map(ScannedDocument::fields));
                _ = if let Some(document) = document { model.insert(key, document) } else { model.remove(&key) };
            }
            let cleared = dice.below(SHARDS.into()) as u16;
            world.cores.iter_mut().for_each(|core| without_pause(core.clear_shard(cleared, &mut world.meter)));
            model.retain(|key, _| shard_of(key.as_bytes()) != cleared);

            let mut fresh = World::new(SCHEMA, 1);
            model.iter().rev().for_each(|(key, document)| fresh.write(key.as_bytes(), Some(document.fields())));
            for _ in 0..50 {
                with_some_hits +=
                    usize::from((1..model.len() / 2).contains(&check(&mut dice, &model, &mut world, &mut fresh)));
            }
            let broken = model.values().filter(|document| document.is_broken).count();
            let description = world.run(InquiryKind::Info, &[]);
            assert!(description.contains(&format!(" num_docs={} ", model.len() - broken)), "{description}");
            assert!(description.contains(&format!(" hash_indexing_failures={broken} ")), "{description}");
        }
    }
    assert!(with_some_hits > 150, "{with_some_hits}");
}
