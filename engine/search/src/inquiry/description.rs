//! The reply of `FT.INFO`. Libraries rebuild a schema from it, so its names and their order are those of Redis.

use crate::wire::IndexCensus;
use crate::{IndexDefinition, ReplyValue};

pub(super) fn add(sum: &mut IndexCensus, part: IndexCensus) {
    for (sum, part) in [
        (&mut sum.documents, part.documents),
        (&mut sum.failures, part.failures),
        (&mut sum.records, part.records),
        (&mut sum.places, part.places),
        (&mut sum.terms, part.terms),
        (&mut sum.dictionary_bytes, part.dictionary_bytes),
        (&mut sum.table_bytes, part.table_bytes),
        (&mut sum.vector_bytes, part.vector_bytes),
    ] {
        *sum = sum.saturating_add(part);
    }
    sum.failure = sum.failure.take().into_iter().chain(part.failure).min();
}

fn list(words: &[Vec<u8>]) -> ReplyValue {
    ReplyValue::Array(words.iter().map(ReplyValue::bulk).collect())
}

fn index_definition(definition: &IndexDefinition) -> ReplyValue {
    let input = |name, input: Option<usize>| input.map(|input| (name, ReplyValue::bulk(&definition.inputs()[input])));
    let language = definition.language.name();
    let entries = [
        Some(("key_type", ReplyValue::Simple(definition.source_name()))),
        Some(("prefixes", list(definition.prefixes()))),
        definition.filter.as_ref().map(|filter| ("filter", ReplyValue::bulk(filter.text()))),
        (language != "english").then_some(("default_language", ReplyValue::Simple(language))),
        input("language_field", definition.language_input),
        Some(("default_score", ReplyValue::Double(definition.score))),
        input("score_field", definition.score_input),
        input("payload_field", definition.payload_input),
    ];
    ReplyValue::named(entries.into_iter().flatten())
}

/// `built` is the part of the shards that an index has which is behind.
pub(super) fn reply(
    definition: &IndexDefinition,
    census: &IndexCensus,
    built: Option<f64>,
    is_resp3: bool,
) -> ReplyValue {
    let count = |count: u64| ReplyValue::Integer(i64::try_from(count).unwrap_or(i64::MAX));
    let ratio = |amount: u64, per: u64| ReplyValue::Double(amount as f64 / per.max(1) as f64);
    let megabytes = |bytes: u64| ratio(bytes, 1 << 20);
    let all_bytes = census.dictionary_bytes.saturating_add(census.table_bytes).saturating_add(census.vector_bytes);
    let (key, reason) = census.failure.as_ref().map_or((&b"N/A"[..], "N/A"), |(key, reason)| (key, reason));
    let errors = [
        ("indexing failures", count(census.failures)),
        ("last indexing error", ReplyValue::bulk(reason)),
        ("last indexing error key", ReplyValue::bulk(key)),
    ];
    let mut entries = vec![
        ("index_name", ReplyValue::bulk(definition.name())),
        ("index_options", ReplyValue::Array(definition.hints.iter().map(|hint| ReplyValue::Simple(hint)).collect())),
        ("index_definition", index_definition(definition)),
        ("attributes", ReplyValue::Array(definition.fields.iter().map(|field| field.description(is_resp3)).collect())),
        ("num_docs", count(census.documents)),
        ("max_doc_id", count(census.documents)),
        ("num_terms", count(census.terms)),
        ("num_records", count(census.records)),
        ("inverted_sz_mb", megabytes(census.dictionary_bytes)),
        ("vector_index_sz_mb", megabytes(census.vector_bytes)),
        // The table has the places of words, the sort values and the keys.
        ("offset_vectors_sz_mb", megabytes(0)),
        ("doc_table_size_mb", megabytes(census.table_bytes)),
        ("sortable_values_size_mb", megabytes(0)),
        ("key_table_size_mb", megabytes(0)),
        ("total_index_memory_sz_mb", megabytes(all_bytes)),
        ("records_per_doc_avg", ratio(census.records, census.documents)),
        ("bytes_per_record_avg", ratio(census.dictionary_bytes, census.records)),
        ("offsets_per_term_avg", ratio(census.places, census.records)),
        ("offset_bits_per_record_avg", ReplyValue::Double(u32::BITS.into())),
        ("hash_indexing_failures", count(census.failures)),
        ("indexing", count(built.is_some().into())),
        ("percent_indexed", ReplyValue::Double(built.map_or(1.0, |built| built.min(0.99)))),
    ];
    entries.extend(definition.stop_words.as_deref().map(|words| ("stopwords_list", list(words))));
    entries.push(("Index Errors", ReplyValue::named(errors)));
    ReplyValue::named(entries)
}
