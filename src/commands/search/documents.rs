//! The commands that read or delete the documents of an index by their keys, or all of them.
//!
//! A query finds which keys the index has, and plain commands delete them.

use std::collections::BTreeMap;

use gridkv_engine::command::CommandId;
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;
use gridkv_search::{InquiryKind, ReplyValue};

use super::rounds::{QueryOutcome, QueryRounds};
use super::{NamedIndex, SearchCall, replies};
use crate::commands::{Answered, Refused, SYNTAX, word};
use crate::cores::indexes::pacing::SlicedTask;

/// The keys that one query finds for deletion, and that one `DEL` gets.
const FOUND_AT_ONCE: &[u8] = b"10000";
const DELETED_AT_ONCE: usize = 100;

const OUTRUN: &str = "clients write new documents as fast as they are deleted: stop those, and send this again";

/// The number of all hits, and the rest of the reply of a search in RESP2.
async fn search(rounds: &mut QueryRounds<'_>, query: &[&[u8]]) -> Result<(i64, Vec<ReplyValue>), Refused> {
    let outcome = rounds.run(InquiryKind::Search, query, false).await?;
    let QueryOutcome::Reply(ReplyValue::Array(mut found)) = outcome else { unreachable!("a search gives an array") };
    let ReplyValue::Integer(total) = found.remove(0) else { unreachable!("that begins with the total") };
    Ok((total, found))
}

/// `FT.GET index key`, and `FT.MGET index key …`.
pub(super) async fn get(call: SearchCall<'_>, out: &mut dyn Reply) -> Answered {
    let (index, keys, task) = (call.index(call.args[1])?, &call.args[2..], SlicedTask::new(call.core));
    let count = keys.len().to_string();
    let query =
        [&[b"*", &b"DIALECT"[..], b"2", b"LIMIT", b"0", count.as_bytes(), b"INKEYS", count.as_bytes()], keys].concat();
    let _permit = call.core.indexes.queries.take().await;
    let mut rounds = QueryRounds::new(call, &index, &task);
    let (mut found, mut documents) = (search(&mut rounds, &query).await?.1.into_iter(), BTreeMap::new());
    while let (Some(ReplyValue::Bulk(key)), Some(fields)) = (found.next(), found.next()) {
        // Redis gives a flat list in RESP3, too.
        let ReplyValue::Map(pairs) = fields else { continue };
        documents.insert(key, ReplyValue::Array(pairs.into_iter().flat_map(<[ReplyValue; 2]>::from).collect()));
    }
    // The memory of the reply is reserved for each document once.
    if keys.iter().filter(|key| documents.contains_key(**key)).count() > documents.len() {
        return Err("ERR FT.MGET takes each key once".into());
    }
    let mut replies = keys.iter().map(|key| documents.remove(*key).unwrap_or(ReplyValue::Null));
    let reply = if call.spec.name == "ft.get" { replies.next() } else { Some(ReplyValue::Array(replies.collect())) };
    task.run(replies::write(reply.unwrap_or(ReplyValue::Null), out)).await;
    Ok(())
}

/// `FT.DEL index key [DD]`. The key is deleted with or without `DD`, as in Redis: an index has all that it covers.
pub(super) async fn delete_one(call: SearchCall<'_>, out: &mut dyn Reply) -> Answered {
    if !matches!(&call.args[3..], [] | [_]) || call.args.get(3).is_some_and(|option| !word(option, "dd")) {
        return Err(SYNTAX.into());
    }
    let index = call.index(call.args[1])?;
    call.check_rights(&index.schema, true)?;
    out.integer(delete_found(call, &index, &[b"INKEYS", b"1", call.args[2]]).await?);
    Ok(())
}

/// Deletes the keys that an index finds with these options, and counts them. It fails if clients write new ones about
/// as fast.
pub(super) async fn delete_found(call: SearchCall<'_>, index: &NamedIndex, options: &[&[u8]]) -> Result<i64, Refused> {
    let (core, query) = (call.core, [&[b"*", &b"NOCONTENT"[..], b"LIMIT", b"0", FOUND_AT_ONCE], options].concat());
    let (task, del, mut at_first, mut deleted) = (SlicedTask::new(core), CommandId::DEL.spec(), None, 0);
    let _permit = core.indexes.queries.take().await;
    loop {
        let (total, keys) = search(&mut QueryRounds::new(call, index, &task), &query).await?;
        for keys in keys.chunks(DELETED_AT_ONCE) {
            let mut args = vec![b"DEL".to_vec()];
            let keys = keys.iter().filter_map(|key| if let ReplyValue::Bulk(key) = key { Some(key) } else { None });
            args.extend(keys.map(|key| core.topology.owners.rules().inner(Database::FIRST, key).into_owned()));
            let reply = Box::pin(crate::commands::answer(core.clone(), call.caller.clone(), del, args)).await.bytes;
            if let Some(error) = reply.strip_prefix(b"-") {
                return Err(String::from_utf8_lossy(error.trim_ascii_end()).into_owned().into());
            }
            futures_lite::future::yield_now().await;
        }
        deleted += keys.len() as i64;
        if total <= keys.len() as i64 {
            return Ok(deleted);
        } else if deleted > 4 * *at_first.get_or_insert(total) {
            return Err(OUTRUN.into());
        }
    }
}
