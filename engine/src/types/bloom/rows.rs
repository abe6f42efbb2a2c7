//! The commands on Bloom filters, and the description of their type. `command/row.rs` explains a row.

use super::*;
use crate::command::row::commands;
use crate::types::TypeDescription;

pub(crate) const DESCRIPTION: TypeDescription = TypeDescription {
    group_and_category: Some(("bf", "bloom")),
    module: Some(("bf", 80_000)),
    rdb: Some(rdb::FORM),
    ..TypeDescription::NEW
};

#[rustfmt::skip]
pub(crate) const ROWS: &[Spec] = &commands! {
    401 "bf.reserve" -4 "write denyoom fast" (1 1 1 "RW insert") "" Key, Some(reserve),
        writes("d:bf.reserve", Update, Verbatim); "bf" "8.0.0" "O(1)" "Makes an empty Bloom filter."
    402 "bf.add" 3 "write denyoom" (1 1 1 "RW access insert") "" {"sliced payload"} Key, Some(add, true),
        writes("d:bf.add", Update, Verbatim) short_if(is_short); "bf" "8.0.0" "O(K) with K hashes" "Adds an item to a Bloom filter, and makes the filter if there is none."
    403 "bf.madd" -3 "write denyoom" (1 1 1 "RW access insert") "" {"sliced payload"} Key, Some(add, false),
        writes("d:bf.add", Update, Verbatim) short_if(is_short); "bf" "8.0.0" "O(K) for each item, with K hashes" "Adds items to a Bloom filter, and makes the filter if there is none."
    404 "bf.insert" -4 "write denyoom" (1 1 1 "RW access insert") "" {"sliced payload"} Key, Some(insert),
        writes("d:bf.add", Update, Verbatim) short_if(is_short); "bf" "8.0.0" "O(K) for each item, with K hashes" "Adds items to a Bloom filter, with the terms for a new one."
    405 "bf.exists" 3 "readonly" (1 1 1 "RO access") "" Key, Some(exists, true); "bf" "8.0.0" "O(K) with K hashes" "Whether a Bloom filter may have an item."
    406 "bf.mexists" -3 "readonly" (1 1 1 "RO access") "" Key, Some(exists, false); "bf" "8.0.0" "O(K) for each item, with K hashes" "Whether a Bloom filter may have each of several items."
    407 "bf.card" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(card); "bf" "8.0.0" "O(1)" "How many items a Bloom filter has taken as new."
    408 "bf.info" -2 "readonly fast" (1 1 1 "RO") "" Key, Some(info); "bf" "8.0.0" "O(1)" "The capacity and the size of a Bloom filter."
    409 "bf.scandump" 3 "readonly" (1 1 1 "RO access") "" Key, Some(scan_dump); "bf" "8.0.0" "O(N) with the bytes of a chunk" "A chunk of a Bloom filter, for BF.LOADCHUNK."
    410 "bf.loadchunk" 4 "write denyoom" (1 1 1 "RW update") "" {"sliced payload"} Key, Some(load_chunk),
        writes("d:bf.loadchunk", Update, Verbatim) short_if(is_short); "bf" "8.0.0" "O(N) with the bytes of a chunk" "Writes a chunk that BF.SCANDUMP has given, here or at a Redis."
    411 "bf.debug" 2 "readonly" (1 1 1 "RO") "" Key, Some(debug); "bf" "8.0.0" "O(N) with N sub-filters" "Describes each sub-filter of a Bloom filter."
};
