//! The commands on JSON documents. `command/row.rs` explains a row.

use super::canonical::JsonKind;
use super::edit::JsonArithmetic::{Add, Multiply, Power};
use super::reads::JsonQuestion::{Index, Length, Memory, Names, Resp, Type};
use super::reads::{ask, get, mget};
use super::storing::{delete, deletes_root, set, sets_short_root, write};
use super::writes::JsonWrite::{
    AppendItems, AppendString, Clear, Compute, InsertItems, Merge, Pop, SetMany, Toggle, Trim,
};
use super::writes::condition;
use crate::command::replay::{SentCommand, StreamChange};
use crate::command::{Spec, row::commands};
use crate::types::TypeDescription;

pub(crate) const DESCRIPTION: TypeDescription = TypeDescription {
    group_and_category: Some(("json", "json")),
    module: Some(("ReJSON", 80000)),
    rdb: Some(super::rdb::FORM),
    ..TypeDescription::NEW
};

#[rustfmt::skip]
pub(crate) const ROWS: &[Spec] = &commands! {
    412 "json.set" -4 "write denyoom" (1 1 1 "RW update") "" {"sliced by_bytes"} Key, Some(set),
        writes("d:json.set", Update, Rewritten(replay_set)) short_if(sets_short_root); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Sets the values at a path, or adds a member."
    413 "json.get" -2 "readonly" (1 1 1 "RO access") "" Key, Some(get); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The values at paths, as JSON."
    414 "json.mget" -3 "readonly" (1 -2 1 "RO access") "" {"by_bytes"} Shard, Some(mget); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The values at one path of several keys."
    415 "json.mset" -4 "write denyoom" (1 -1 3 "RW update") "" {"sliced by_bytes"} Shard, Some(write, SetMany),
        writes("d:json.mset", Update, Rewritten(replay_mset)); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Sets values at paths of several keys, all or none."
    416 "json.merge" 4 "write denyoom" (1 1 1 "RW update") "" {"sliced by_bytes"} Key, Some(write, Merge),
        writes("d:json.merge", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Patches the values at a path, as in RFC 7396."
    417 "json.del" -2 "write" (1 1 1 "RW delete") "" {"sliced by_bytes"} Key, Some(delete),
        writes("d:json.del", Update, Verbatim) short_if(deletes_root); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Removes the values at a path."
    418 "json.forget" -2 "write" (1 1 1 "RW delete") "" {"sliced by_bytes"} Key, Some(delete),
        writes("d:json.del", Update, Verbatim) short_if(deletes_root); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The same as JSON.DEL."
    419 "json.clear" -2 "write" (1 1 1 "RW delete") "" {"sliced by_bytes"} Key, Some(write, Clear),
        writes("d:json.clear", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Empties containers, and sets numbers to 0."
    420 "json.toggle" -2 "write" (1 1 1 "RW access update") "" {"sliced by_bytes"} Key, Some(write, Toggle),
        writes("d:json.toggle", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Negates booleans."
    421 "json.type" -2 "readonly" (1 1 1 "RO") "" Key, Some(ask, Type, "json.type"); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The types of the values at a path."
    422 "json.numincrby" 4 "write" (1 1 1 "RW access update") "" {"sliced by_bytes returns_elements"} Key, Some(write, Compute(Add)),
        writes("d:json.numincrby", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Adds to numbers."
    423 "json.nummultby" 4 "write" (1 1 1 "RW access update") "" {"sliced by_bytes returns_elements"} Key, Some(write, Compute(Multiply)),
        writes("d:json.nummultby", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Multiplies numbers."
    424 "json.numpowby" 4 "write" (1 1 1 "RW access update") "" {"sliced by_bytes returns_elements"} Key, Some(write, Compute(Power)),
        writes("d:json.numpowby", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Raises numbers to a power."
    425 "json.strappend" -3 "write denyoom" (1 1 1 "RW insert") "" {"sliced by_bytes"} Key, Some(write, AppendString),
        writes("d:json.strappend", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Appends to strings."
    426 "json.strlen" -2 "readonly" (1 1 1 "RO") "" Key, Some(ask, Length(JsonKind::String), "json.strlen"); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The lengths of strings, in bytes."
    427 "json.arrappend" -4 "write denyoom" (1 1 1 "RW insert") "" {"sliced by_bytes"} Key, Some(write, AppendItems),
        writes("d:json.arrappend", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Appends items to arrays."
    428 "json.arrindex" -4 "readonly" (1 1 1 "RO access") "" Key, Some(ask, Index, "json.arrindex"); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Where arrays first have a value."
    429 "json.arrinsert" -5 "write denyoom" (1 1 1 "RW insert") "" {"sliced by_bytes"} Key, Some(write, InsertItems),
        writes("d:json.arrinsert", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Inserts items into arrays."
    430 "json.arrlen" -2 "readonly" (1 1 1 "RO") "" Key, Some(ask, Length(JsonKind::Array), "json.arrlen"); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The lengths of arrays."
    431 "json.arrpop" -2 "write" (1 1 1 "RW access delete") "" {"sliced by_bytes returns_elements"} Key, Some(write, Pop),
        writes("d:json.arrpop", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Takes an item from arrays."
    432 "json.arrtrim" 5 "write" (1 1 1 "RW delete") "" {"sliced by_bytes"} Key, Some(write, Trim),
        writes("d:json.arrtrim", Update, Verbatim); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "Keeps only a range of the items of arrays."
    433 "json.objkeys" -2 "readonly" (1 1 1 "RO access") "" Key, Some(ask, Names, "json.objkeys"); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The names in objects."
    434 "json.objlen" -2 "readonly" (1 1 1 "RO") "" Key, Some(ask, Length(JsonKind::Object), "json.objlen"); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The numbers of members of objects."
    435 "json.resp" -2 "readonly" (1 1 1 "RO access") "" Key, Some(ask, Resp, "json.resp"); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The values at a path, as nested replies."
    436 "json.debug" -2 "" (0 0 0) "" Session, None; "json" "8.0.0" "Depends on the subcommand." "Container of the commands that inspect documents."
    437 "json.debug|memory" -3 "readonly" (2 2 1 "RO") "" Key, Some(ask, Memory, "json.debug|memory"); "json" "8.0.0" "O(N) with N bytes of the pieces that it uses" "The bytes of a document, or of the text of values."
    438 "json.debug|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "json" "8.0.0" "O(1)" "Prints this help."
};

/// Its condition has held. With another option the key would get other values than at the source.
fn replay_set(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    if condition(&sent.words[4..]).is_ok() { sent.edit(sent.words[..4].to_vec()) } else { sent.spoil() }
}

/// One `JSON.SET` for each key, because some keys may be left out here.
fn replay_mset(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    let (triples, []) = sent.words[1..].as_chunks() else { return None };
    Some(StreamChange::EditEach(
        triples.iter().map(|&[key, path, value]| vec![b"JSON.SET", key, path, value]).collect(),
    ))
}
