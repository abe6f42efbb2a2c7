//! The words of `FT.AGGREGATE`, one in each line. They are read or refused. What is read runs over a few documents,
//! with the same result on one core as on three.
#![no_main]

use gridkv_search::{
    AggregateArguments, AggregateAttribute, AggregateInput, AggregateOutcome, AggregatePlan, Aggregation,
    LoadedDocument, ReplyValue, SearchError, SearchMeter, without_pause,
};
use libfuzzer_sys::fuzz_target;

/// They serve as fields of a hash, and as the matches of a path.
const VALUES: [&[u8]; 7] = [b"3", b"-0.5", b"a, b,a", b"[1e308,2]", b"[\"x\\n\"]", b"13.4,52.5", b"[{\"\xff\":[]}]"];

fn input(plan: &AggregatePlan, number: usize) -> AggregateInput {
    let value = |index: usize| VALUES.get((number + index) % (VALUES.len() + 1)).map(|value| value.to_vec());
    let values = (0..plan.wanted().identifiers.len()).map(value).collect();
    let document = LoadedDocument { version: 0, whole: vec![(b"n".to_vec(), b"1".to_vec())], values };
    AggregateInput { key: vec![number as u8], score: 1.0, distances: vec![Some(number as f64)], document }
}

async fn run(plan: &AggregatePlan, cores: usize) -> Result<ReplyValue, SearchError> {
    let (mut coordinator, meter) = (Aggregation::new(plan.clone()), &mut SearchMeter::default());
    for core in (0..cores).rev() {
        let mut part = Aggregation::new(plan.clone());
        for number in (core..10).step_by(cores) {
            part.add(input(plan, number), meter).await?;
        }
        coordinator.merge(part.into_partial(meter).await, meter).await?;
    }
    Ok(match coordinator.finish(false, meter).await? {
        AggregateOutcome::Reply(reply) => reply,
        AggregateOutcome::Cursor(mut cursor) => cursor.next_page(None, 1, true, meter).await,
    })
}

fuzz_target!(|bytes: &[u8]| {
    let words: Vec<&[u8]> = bytes.split(|&byte| byte == b'\n').filter(|word| !word.is_empty()).collect();
    let Ok(arguments) = AggregateArguments::parse(&words) else { return };
    let attribute = |name: &[u8]| {
        let (is_numeric, is_sortable) = (name == b"n", name == b"s");
        (name.len() == 1).then(|| AggregateAttribute {
            identifier: name.to_vec(),
            is_numeric,
            is_sortable,
            is_folded: is_sortable,
        })
    };
    if let Ok(plan) = AggregatePlan::new(&arguments, arguments.query() != b"*", &[b"d".to_vec()], attribute) {
        // Of several errors, the first that a core meets is reported.
        assert_eq!(without_pause(run(&plan, 1)).ok(), without_pause(run(&plan, 3)).ok());
    }
});
