//! Definitions of indexes, queries, and the values of documents. Each is read or refused, a definition can be written
//! and read again, and a query that is read gets a reply or an error.
//!
//! The lines of an input are the words of `FT.CREATE`, the query, its options, and one value for each input.
#![no_main]

use std::sync::Arc;

use gridkv_search::{
    CoreIndex, DocumentLoader, IndexDefinition, IndexedDocument, InquiryKind, InquiryStep, LoadAllowance,
    LoadedDocument, ReplyValue, SearchError, SearchInquiry, SearchMeter, ShardMask, WantedContent, explain,
    without_pause,
};
use libfuzzer_sys::fuzz_target;

/// Gives a newer version with the values in reverse, so that a hit is judged again.
struct ChangedDocument<'a>(&'a [&'a [u8]]);

impl DocumentLoader for ChangedDocument<'_> {
    async fn load(
        &mut self,
        _: &[u8],
        _: u16,
        wanted: &WantedContent,
        _: &mut LoadAllowance<'_>,
    ) -> Result<Option<LoadedDocument>, SearchError> {
        let value = |at| self.0.iter().rev().nth(at).map(|value| value.to_vec());
        let values = (0..wanted.identifiers.len()).map(value).collect();
        Ok(Some(LoadedDocument { version: 2, whole: Vec::new(), values }))
    }
}

fn words(line: &[u8]) -> Vec<&[u8]> {
    line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect()
}

async fn search(index: &CoreIndex, arguments: &[&[u8]], values: &[&[u8]]) -> Result<ReplyValue, SearchError> {
    let (meter, mask) = (&mut SearchMeter::default(), ShardMask::from_iter([0]));
    let mut inquiry = SearchInquiry::new(index.definition().clone(), InquiryKind::Search, arguments, false, 1)?;
    for _ in 0..5 {
        match inquiry.next(meter).await? {
            InquiryStep::Ask { question, .. } => {
                let answer = index.answer(&question, &mask, &mut ChangedDocument(values), meter).await?;
                inquiry.take(&answer, meter).await.expect("a core's answer can be read");
            }
            InquiryStep::Reply(reply) => return Ok(reply),
            InquiryStep::Cursor(_) => panic!("a search has no cursor"),
        }
    }
    panic!("a search has at most four rounds")
}

fuzz_target!(|bytes: &[u8]| {
    let lines: Vec<&[u8]> = bytes.split(|byte| *byte == b'\n').collect();
    let [definition, query, options, values @ ..] = &lines[..] else { return };
    let Ok(definition) = IndexDefinition::parse(&words(definition)) else { return };
    let canonical = definition.to_arguments();
    let canonical: Vec<&[u8]> = canonical.iter().map(Vec::as_slice).collect();
    assert_eq!(IndexDefinition::parse(&canonical).as_ref(), Ok(&definition));

    let arguments = [vec![*query], words(options)].concat();
    _ = explain(&definition, &arguments, 1);
    let inputs = (0..definition.inputs().len()).map(|at| values.get(at).map(|value| value.to_vec())).collect();
    let (mut index, meter) = (CoreIndex::new(Arc::new(definition), 1), &mut SearchMeter::default());
    let document = IndexedDocument { key: b"k".to_vec(), shard: 0, version: 1, deadline: 0, values: Ok(inputs) };
    without_pause(index.put(document, meter));
    _ = without_pause(search(&index, &arguments, values));
    without_pause(index.remove(0, b"k", meter));
    if let Ok(reply) = without_pause(search(&index, &arguments, values)) {
        assert_eq!(reply, ReplyValue::Array(vec![ReplyValue::Integer(0)]));
    }
});
