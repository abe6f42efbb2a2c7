//! Vector indexes beside a model that measures every vector.

use super::*;
use crate::{ReplyValue, SearchMeter, without_pause};
use roaring::RoaringBitmap;
use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Waker};

fn parse(text: &str) -> Result<(VectorSchema, usize), String> {
    VectorSchema::parse(&text.split_whitespace().collect::<Vec<_>>()).map_err(|error| error.text().to_owned())
}

fn schema(algorithm: &str, element: &str, dimensions: usize, metric: &str, more: &str) -> VectorSchema {
    let count = 6 + more.split_whitespace().count();
    parse(&format!("{algorithm} {count} TYPE {element} DIM {dimensions} DISTANCE_METRIC {metric} {more}")).unwrap().0
}

struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u32) -> u32 {
        self.0 += 1;
        (xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes()) % u64::from(bound)) as u32
    }

    fn point(&mut self, dimensions: usize) -> Vec<f64> {
        (0..dimensions).map(|_| f64::from(self.below(20_001)) / 10_000.0 - 1.0).collect()
    }
}

/// An index and its model.
struct Modelled {
    index: VectorIndex,
    model: BTreeMap<u32, Vec<Vector>>,
    dice: Dice,
    meter: SearchMeter,
}

impl Modelled {
    /// It has a graph from 32 vectors on.
    fn graph(metric: &str, dimensions: usize) -> Modelled {
        let schema = schema("HNSW", "FLOAT32", dimensions, metric, "M 6 EF_CONSTRUCTION 24 EF_RUNTIME 20");
        let mut both = Modelled::new(schema);
        both.index.scanned_up_to = 32;
        both
    }

    fn new(schema: VectorSchema) -> Modelled {
        let (index, meter) = (VectorIndex::new(schema, 7), SearchMeter::default());
        Modelled { index, model: BTreeMap::new(), dice: Dice(0), meter }
    }

    fn vector(&self, numbers: &[f64]) -> Vector {
        self.index.schema().vector_of_numbers(numbers).unwrap()
    }

    fn random(&mut self) -> Vector {
        let point = self.dice.point(self.index.schema().dimensions());
        self.vector(&point)
    }

    fn insert(&mut self, document: u32, vectors: Vec<Vector>) {
        self.model.insert(document, vectors.clone());
        without_pause(self.index.insert(document, vectors, &mut self.meter));
    }

    fn fill(&mut self, documents: impl IntoIterator<Item = u32>) {
        for document in documents {
            let vector = self.random();
            self.insert(document, vec![vector]);
            self.settle();
        }
    }

    fn remove(&mut self, document: u32) {
        self.model.remove(&document);
        without_pause(self.index.remove(document, &mut self.meter));
    }

    fn settle(&mut self) {
        while self.index.has_upkeep() {
            without_pause(self.index.upkeep(&mut self.meter));
        }
    }

    /// All documents that pass, the nearest first.
    fn ranking(&self, query: &Vector, filter: Option<&RoaringBitmap>) -> Vec<VectorHit> {
        let passing = self.model.iter().filter(|(document, _)| filter.is_none_or(|filter| filter.contains(**document)));
        let hits = passing.filter_map(|(document, vectors)| {
            let distance = vectors.iter().map(|vector| self.index.schema().distance(query, vector)).reduce(f64::min)?;
            Some(VectorHit { document: *document, distance })
        });
        sorted(hits.collect())
    }

    fn nearest(&mut self, query: &Vector, k: usize, filter: Option<&RoaringBitmap>) -> Vec<VectorHit> {
        let hits = without_pause(self.index.nearest(query, k, filter, &WALK, &mut self.meter));
        assert!(hits.is_sorted_by(|a, b| a.distance <= b.distance));
        sorted(hits)
    }

    fn within(&mut self, query: &Vector, radius: f64, filter: Option<&RoaringBitmap>) -> Vec<VectorHit> {
        let hits = without_pause(self.index.within(query, radius, filter, &WALK, &mut self.meter));
        assert!(hits.is_sorted_by(|a, b| a.document < b.document));
        sorted(hits)
    }

    /// The recall of queries for ten neighbours, and of those for their radius. It checks what holds for every hit.
    fn recall(&mut self, filter: Option<&RoaringBitmap>) -> [f64; 2] {
        let (mut nearest, mut within, mut wanted) = (0, 0, 0);
        for _ in 0..20 {
            let query = self.random();
            let ranking = self.ranking(&query, filter);
            let k = ranking.len().min(10);
            let radius = ranking[..k].last().map_or(0.0, |last| last.distance);
            let (hits, inside) = (self.nearest(&query, 10, filter), self.within(&query, radius, filter));
            assert!(hits.len() >= k && hits.windows(2).all(|pair| pair[0] != pair[1]));
            assert!(hits.iter().chain(&inside).all(|hit| ranking.contains(hit)));
            assert!(inside.iter().all(|hit| hit.distance <= radius));
            nearest += hits[..k].iter().filter(|hit| hit.distance <= radius).count();
            within += inside.len().min(k);
            wanted += k;
        }
        [nearest, within].map(|found| found as f64 / wanted as f64)
    }

    #[track_caller]
    fn assert_recall(&mut self, filter: Option<&RoaringBitmap>) {
        let recall = self.recall(filter);
        assert!(recall.iter().all(|recall| *recall >= 0.95), "the recall is {recall:?}");
    }
}

const WALK: VectorQueryOptions = VectorQueryOptions { ef_runtime: None, epsilon: None, policy: HybridPolicy::Batches };

fn sorted(mut hits: Vec<VectorHit>) -> Vec<VectorHit> {
    hits.sort_by(|a, b| a.distance.total_cmp(&b.distance).then(a.document.cmp(&b.document)));
    hits
}

#[test]
fn a_schema_survives_its_arguments_and_describes_itself() {
    let words = "hnsw 14 dim 3 type bfloat16 distance_metric ip M 40 EPSILON 0.3 INITIAL_CAP 0 EF_RUNTIME 7 AS next";
    let (schema, taken) = parse(words).unwrap();
    assert_eq!(taken, 16);
    assert_eq!(VectorSchema::parse(&schema.to_arguments()).unwrap().0, schema);
    let (text, number) = (ReplyValue::Simple, ReplyValue::Integer);
    let entries = [
        ("algorithm", text("HNSW")),
        ("data_type", text("BFLOAT16")),
        ("dim", number(3)),
        ("distance_metric", text("IP")),
        ("M", number(40)),
        ("ef_construction", number(200)),
    ];
    assert_eq!(schema.info_entries(), entries);
}

#[test]
fn a_bad_schema_is_refused_with_its_reason() {
    for (words, reason) in [
        ("", "algorithm"),
        ("SVS-VAMANA 0", "SVS-VAMANA is not supported"),
        ("FLAT", "number of parameters"),
        ("FLAT 18446744073709551614", "number of parameters"),
        ("FLAT 1 DIM", "even number"),
        ("FLAT 6 DIM 2", "Expected 6 parameters but got 2"),
        ("FLAT 4 DIM 2 TYPE INT8", "without specifying DISTANCE_METRIC"),
        ("FLAT 2 M 4", "algorithm FLAT: M"),
        ("FLAT 2 DIM 0", "`DIM`"),
        ("FLAT 2 DIM 32769", "`DIM`"),
        ("FLAT 2 TYPE INT32", "`TYPE`"),
        ("FLAT 2 BLOCK_SIZE -1", "`BLOCK_SIZE`"),
        ("HNSW 2 M 513", "`M`"),
        ("HNSW 2 EF_CONSTRUCTION 4097", "`EF_CONSTRUCTION`"),
        ("HNSW 2 EPSILON nan", "`EPSILON`"),
    ] {
        let error = parse(words).unwrap_err();
        assert!(error.contains(reason), "{words}: {error}");
    }
}

#[test]
fn a_vector_without_a_distance_is_refused() {
    for element in ["FLOAT16", "BFLOAT16", "FLOAT32", "FLOAT64", "INT8", "UINT8"] {
        let schema = schema("FLAT", element, 2, "L2", "");
        for numbers in [&[1.0, f64::NAN][..], &[f64::INFINITY, 1.0], &[1.0], &[1.0; 3]] {
            assert!(schema.vector_of_numbers(numbers).is_err(), "{element} {numbers:?}");
        }
        let vector = schema.vector_of_numbers(&[1.0, 2.0]).unwrap();
        assert_eq!(schema.vector_of_bytes(vector.as_bytes()).unwrap(), vector);
        assert!(schema.vector_of_bytes(b"abc").unwrap_err().text().contains("blob size (3) does not match"));
        assert!(schema.vector_of_field(b"abc").unwrap_err().text().contains("blob size 3 (expected"));
    }
    for (element, number) in [("INT8", 128.0), ("INT8", 0.5), ("UINT8", -1.0), ("FLOAT16", 7e4), ("FLOAT64", 1e200)] {
        assert!(schema("FLAT", element, 1, "IP", "").vector_of_numbers(&[number]).is_err(), "{element} {number}");
    }
}

#[test]
fn extreme_vectors_have_sound_distances() {
    let distance = |element, metric, a: &[f64], b: &[f64]| {
        let schema = schema("FLAT", element, a.len(), metric, "");
        schema.distance(&schema.vector_of_numbers(a).unwrap(), &schema.vector_of_numbers(b).unwrap())
    };
    for (element, size) in [("FLOAT32", 1e30), ("FLOAT32", 1e-30), ("FLOAT64", 1e150), ("FLOAT16", 1e-7)] {
        assert!(distance(element, "COSINE", &[size, size], &[size, size]) < 1e-15);
        assert_eq!(distance(element, "COSINE", &[size, size], &[size, -size]), 1.0);
        assert_eq!(distance(element, "IP", &[size, size], &[size, -size]), 1.0);
        assert!(distance(element, "L2", &[size, size], &[size, -size]).is_normal());
    }
    assert_eq!(distance("FLOAT32", "COSINE", &[0.1, 0.1, 0.5], &[0.1, 0.1, 0.5]), 0.0);
    assert_eq!(distance("FLOAT32", "COSINE", &[0.0, 0.0], &[1.0, 2.0]), 1.0);
    assert_eq!(distance("FLOAT16", "L2", &[0.5f64.powi(24)], &[0.0]), 0.5f64.powi(48));
    assert_eq!(distance("UINT8", "L2", &vec![255.0; 32_768], &vec![0.0; 32_768]), 255.0 * 255.0 * 32_768.0);
}

#[test]
fn distances_are_those_of_the_formulas() {
    let mut dice = Dice(0);
    for element in ["FLOAT16", "BFLOAT16", "FLOAT32", "FLOAT64", "INT8", "UINT8"] {
        for dimensions in [1, 5, 16, 32, 33, 100] {
            // Every type holds these numbers exactly.
            let mut number = || match (element, f64::from(dice.below(256))) {
                ("UINT8", number) => number,
                ("INT8", number) => number - 128.0,
                (_, number) => (number - 128.0) / 64.0,
            };
            let [a, b] = [(); 2].map(|()| (0..dimensions).map(|_| number()).collect::<Vec<_>>());
            let dot = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
            for (metric, expected) in [
                ("L2", dot(&a, &a) + dot(&b, &b) - 2.0 * dot(&a, &b)),
                ("IP", 1.0 - dot(&a, &b)),
                ("COSINE", 1.0 - dot(&a, &b) / (dot(&a, &a) * dot(&b, &b)).sqrt()),
            ] {
                let schema = schema("FLAT", element, dimensions, metric, "");
                let [a, b] = [&a, &b].map(|numbers| schema.vector_of_numbers(numbers).unwrap());
                let distance = schema.distance(&a, &b);
                assert!((distance - expected).abs() < 1e-6, "{element} {dimensions} {metric}: {distance} {expected}");
            }
        }
    }
}

#[test]
fn flat_and_small_indexes_equal_the_model_with_all_ties() {
    for element in ["FLOAT16", "BFLOAT16", "FLOAT32", "FLOAT64", "INT8", "UINT8"] {
        for (algorithm, metric) in [("FLAT", "L2"), ("FLAT", "IP"), ("FLAT", "COSINE"), ("HNSW", "L2")] {
            let mut both = Modelled::new(schema(algorithm, element, 2, metric, ""));
            let coarse = |both: &mut Modelled| {
                let numbers = [(); 2].map(|()| f64::from(both.dice.below(4)));
                both.vector(&numbers)
            };
            for _ in 0..80 {
                let document = both.dice.below(30);
                let vectors = (0..both.dice.below(3)).map(|_| coarse(&mut both)).collect();
                if both.dice.below(5) == 0 {
                    both.remove(document)
                } else {
                    both.insert(document, vectors)
                }
                assert!(!both.index.has_upkeep());

                let filter: RoaringBitmap = (0..both.dice.below(60)).map(|_| both.dice.below(40)).collect();
                let filter = (both.dice.below(2) == 0).then_some(&filter);
                let (query, k) = (coarse(&mut both), both.dice.below(8) as usize);
                let mut expected = both.ranking(&query, filter);
                let radius = expected.iter().take(k).next_back().map_or(-1e9, |last| last.distance);
                expected.retain(|hit| hit.distance <= radius);
                assert_eq!(both.nearest(&query, k, filter), expected);
                assert_eq!(both.within(&query, radius, filter), expected);
            }
        }
    }
}

#[test]
fn a_walk_finds_nearly_all_neighbours_with_less_work_than_a_scan() {
    for metric in ["L2", "COSINE", "IP"] {
        let mut both = Modelled::graph(metric, 5);
        both.fill(0..1000);
        both.assert_recall(None);
        let query = both.random();
        let [walk, scan] = [HybridPolicy::Automatic, HybridPolicy::AdHoc].map(|policy| {
            let mut meter = SearchMeter::default();
            without_pause(both.index.nearest(&query, 5, None, &VectorQueryOptions { policy, ..WALK }, &mut meter));
            meter.spent()
        });
        assert!(2 * walk < scan, "{metric}: {walk} and {scan}");
        for step in [2, 10, 300] {
            both.assert_recall(Some(&(0..1000).step_by(step).collect()));
        }
    }
}

#[test]
fn recall_and_memory_stay_when_all_vectors_are_replaced_or_most_removed() {
    let mut both = Modelled::graph("L2", 5);
    both.fill(0..600);
    let memory = both.index.memory_bytes();
    for _ in 0..3 {
        both.fill(0..600);
    }
    both.assert_recall(None);
    assert!(both.index.memory_bytes() < memory + memory / 20);

    (0..600).filter(|document| document % 5 != 0).for_each(|document| both.remove(document));
    both.assert_recall(None);
    both.settle();
    both.assert_recall(None);
    assert!(both.index.memory_bytes() < memory * 3 / 4);

    (0..600).for_each(|document| both.remove(document));
    both.settle();
    assert_eq!(both.index.graph.memory_bytes(), 0);
}

#[test]
fn queries_are_right_at_every_point_of_the_upkeep() {
    let mut both = Modelled::graph("COSINE", 3);
    let common = [both.random(), both.random(), both.vector(&[0.0; 3])];
    for step in 0..1500 {
        let document = both.dice.below(120);
        let vectors = (0..both.dice.below(4)).map(|_| match both.dice.below(12) as usize {
            which @ 0..3 => common[which].clone(),
            _ => both.random(),
        });
        let vectors = vectors.collect();
        both.insert(document, vectors);
        for _ in 0..both.dice.below(6) {
            without_pause(both.index.upkeep(&mut both.meter));
        }
        if step % 150 == 149 {
            both.assert_recall(None);
        }
    }
    (0..120).for_each(|document| both.remove(document));
    both.settle();
    assert_eq!(both.index.graph.memory_bytes(), 0);
}

#[test]
fn documents_with_many_vectors_still_give_k_hits() {
    let mut both = Modelled::graph("L2", 3);
    for document in 0..20 {
        let centre = both.dice.point(3);
        let near = |both: &mut Modelled| {
            let point: Vec<_> = both.dice.point(3).iter().zip(&centre).map(|(off, at)| at + off / 20.0).collect();
            both.vector(&point)
        };
        let vectors = (0..25).map(|_| near(&mut both)).collect();
        both.insert(document, vectors);
    }
    both.settle();
    // One such cluster nearly fills the margin of a walk around a radius, so only the neighbours count here.
    let [of_neighbours, _] = both.recall(None);
    assert!(of_neighbours >= 0.95, "the recall is {of_neighbours}");
}

#[test]
fn equal_vectors_are_all_found_and_do_not_cut_the_graph() {
    for metric in ["L2", "COSINE"] {
        let mut both = Modelled::graph(metric, 4);
        let point = both.dice.point(4);
        for document in 0..300 {
            let scale = if metric == "COSINE" { 1.0 + f64::from(document) / 7.0 } else { 1.0 };
            let vector = both.vector(&point.iter().map(|number| number * scale).collect::<Vec<_>>());
            both.insert(document, vec![vector]);
        }
        both.fill(300..700);
        // The first one is the host.
        both.remove(0);
        both.settle();
        both.assert_recall(None);
        let query = both.vector(&point);
        assert_eq!(both.within(&query, 1e-5, None).len(), 299);
        assert_eq!(both.nearest(&query, 299, None), both.ranking(&query, None)[..299]);
        assert!(both.nearest(&query, 1, None).len() > 50, "all ties are returned");
        assert_eq!(both.nearest(&query, 1, Some(&(150..151).chain(300..700).collect()))[0].document, 150);
    }
}

/// How often the work pauses.
fn pauses(work: impl Future) -> usize {
    let mut work = pin!(work);
    (0..).take_while(|_| work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending()).count()
}

/// A step has 4,096 units, and a distance of 4,096 dimensions more than 128. So at most 32 of them fit between pauses.
#[test]
fn long_work_pauses_after_a_few_distances() {
    let mut both = Modelled::graph("L2", 4096);
    for document in 0..64 {
        let mut point = both.dice.point(4);
        point.resize(4096, 0.0);
        let vector = both.vector(&point);
        both.insert(document, vec![vector]);
    }
    let query = both.random();
    let Modelled { index, meter, .. } = &mut both;
    assert!(pauses(index.nearest(&query, 1, None, &WALK, meter)) >= 2);
    assert!(pauses(index.within(&query, 0.0, None, &WALK, meter)) >= 2);
    let mut paused = 0;
    let before = meter.spent();
    for _ in 0..40 {
        paused += pauses(index.upkeep(meter));
    }
    // Each of the last twenty links measures at least twenty vectors, and no charge is larger than a step.
    assert!(paused >= 20 * 20 / 32);
    assert_eq!(paused as u64, meter.spent() / 4096 - before / 4096);
    assert!(pauses(index.insert(100_000, vec![query], meter)) >= 20);
    assert!(pauses(index.shed(meter)) >= 20);
    assert_eq!(index.memory_bytes(), 0);
}
