//! `FT.*`: indexes over hashes and JSON documents, and the queries on them.
//!
//! ```text
//!   FT.SEARCH ─▶ its index, and the user's rights ─▶ rounds of questions to all shards ─▶ the reply, in slices
//! ```
//!
//! | file | decides |
//! |---|---|
//! | `currency` | whether the node's definitions are those of its cluster |
//! | `definitions` | what the commands that change indexes and aliases do |
//! | `documents` | how documents are read and deleted through their index |
//! | `profile` | what `FT.PROFILE` tells |
//! | `rounds` | which core of which node answers for a shard, and when a query gives up |
//! | `wire` | the bytes of questions and answers between nodes |
//! | `cursors` | where the rest of an aggregation waits for its client |
//! | `replies` | how a reply is encoded |
//!
//! Not here: what a query means (the crate `gridkv-search`), and how a core answers (`cores/indexes/`).

mod currency;
mod cursors;
mod definitions;
mod documents;
mod profile;
mod replies;
mod rounds;
mod wire;

use std::rc::Rc;

use gridkv_engine::command::{Spec, glob};
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;
use gridkv_net::errors::ErrorCode;
use gridkv_net::resp::Writer;
use gridkv_search::{InquiryKind, ReplyValue, SearchError};

use super::{Answered, Refused, word};
use crate::clients::Caller;
use crate::cores::CoreRc;
use crate::cores::indexes::documents::DocumentSchema;
use crate::cores::indexes::pacing::SlicedTask;
use crate::data::definitions::StoredWord;
use rounds::{QueryOutcome, QueryRounds};

pub(super) use cursors::continue_for_peer;
pub(super) use rounds::answer_peer;

/// A query begins so often at most, if its name comes to mean another index meanwhile.
const MOST_TRIES: usize = 3;

const OTHER_DATABASE: &str = "ERR indexes exist only in database 0: send SELECT 0 first";
const NO_RIGHTS: &str = "NOPERM User does not have the required permissions to query the index: it needs a key pattern \
                         for each of its prefixes";

/// A command with its sender.
#[derive(Clone, Copy)]
struct SearchCall<'a> {
    core: &'a CoreRc,
    caller: &'a Caller,
    spec: &'static Spec,
    args: &'a [&'a [u8]],
}

/// An index that a command has named, itself or by an alias.
struct NamedIndex {
    id: u64,
    name: StoredWord,
    schema: Rc<DocumentSchema>,
}

impl From<SearchError> for Refused {
    fn from(error: SearchError) -> Refused {
        error.to_string().into()
    }
}

pub(super) async fn answer(
    core: &CoreRc,
    caller: &Caller,
    spec: &'static Spec,
    args: &[&[u8]],
    out: &mut Writer<'_>,
) -> Answered {
    let call = SearchCall { core, caller, spec, args };
    call.admit()?;
    let name = match spec.name {
        "ft.search" | "ft.aggregate" | "ft.profile" | "ft.info" | "ft.tagvals" | "ft.get" | "ft.mget" => args[1],
        "ft.cursor" => args[2],
        "ft.config" => return configure(call, out).await,
        _ => {
            call.fetch_definitions().await?;
            return dispatch(call, out).await;
        }
    };
    for _ in 1..MOST_TRIES {
        let known = call.id_of(name);
        let Err(refusal) = dispatch(call, out).await else { return Ok(()) };
        match ErrorCode::of(&*refusal.0) {
            ErrorCode::Unknown => return Err(refusal),
            // These have waited for the cluster already.
            ErrorCode::TryAgain | ErrorCode::ClusterDown | ErrorCode::Timeout => {}
            _ => call.fetch_definitions().await?,
        }
        if call.id_of(name) == known {
            return Err(refusal);
        }
    }
    dispatch(call, out).await
}

async fn dispatch(call: SearchCall<'_>, out: &mut Writer<'_>) -> Answered {
    let SearchCall { core, spec, args, .. } = call;
    let kind = match spec.name {
        "ft.search" => InquiryKind::Search,
        "ft.aggregate" => InquiryKind::Aggregate,
        "ft.info" => InquiryKind::Info,
        "ft.tagvals" => InquiryKind::TagValues,
        "ft.cursor" => return cursors::answer(call, out).await,
        "ft.explain" | "ft.explaincli" => return explain(call, out),
        "ft.profile" => return profile::answer(call, out).await,
        "ft.get" | "ft.mget" => return documents::get(call, out).await,
        "ft.del" => return documents::delete_one(call, out).await,
        "ft.syndump" => {
            let synonyms = call.index(args[1])?.schema.definition.synonyms(out.is_resp3());
            SlicedTask::new(core).run(replies::write(synonyms, out)).await;
            return Ok(());
        }
        "ft._list" => return list(call, out),
        _ => return definitions::change(call).await.map(|()| out.ok()),
    };
    let (index, task) = (call.index(args[1])?, SlicedTask::new(core));
    let _permit = core.indexes.queries.take().await;
    let mut rounds = QueryRounds::new(call, &index, &task);
    let reply = match rounds.run(kind, &args[2..], out.is_resp3()).await? {
        QueryOutcome::Reply(reply) => reply,
        QueryOutcome::Cursor(rows) => cursors::open(call, &index, rows, out.is_resp3()).await?,
    };
    task.run(replies::write(reply, out)).await;
    Ok(())
}

impl SearchCall<'_> {
    fn admit(&self) -> Answered {
        self.core.state.borrow().store.allows_collections().map_err(|error| error.to_string())?;
        if self.caller.database == Database::FIRST { Ok(()) } else { Err(OTHER_DATABASE.into()) }
    }

    /// The dialect of a query that names none.
    fn default_dialect(&self) -> u8 {
        self.core.state.borrow().settings.config.search_default_dialect as u8
    }

    /// The id of the definition that a name or an alias has on this node.
    fn id_of(&self, name: &[u8]) -> Option<u64> {
        Some(self.core.topology.scripts.functions.load().indexes().find(&StoredWord::of(name))?.1.id)
    }

    /// The index of a name, if the caller may read all its keys.
    fn index(&self, name: &[u8]) -> Result<NamedIndex, Refused> {
        let functions = &self.core.topology.scripts.functions;
        let found = functions.load().indexes().find(&StoredWord::of(name)).map(|(name, index)| (name, index.id));
        let found = found.and_then(|(name, id)| Some((name, id, self.core.index_schema(id)?)));
        let (name, id, schema) = found.ok_or_else(|| no_such_index(name))?;
        let schema = schema?;
        self.check_rights(&schema, false)?;
        Ok(NamedIndex { id, name, schema })
    }

    fn check_rights(&self, schema: &DocumentSchema, deletes: bool) -> Answered {
        let (command, prefixes) = ((self.spec, self.args), schema.definition.prefixes());
        let may = self.caller.user.as_ref().is_none_or(|user| user.rights.may_use_prefixes(command, prefixes, deletes));
        if may { Ok(()) } else { Err(NO_RIGHTS.into()) }
    }
}

/// Libraries look for either of its two phrases.
fn no_such_index(name: &[u8]) -> String {
    format!("Unknown index name {}: no such index", name[..name.len().min(128)].escape_ascii())
}

/// `FT._LIST`: the indexes that the caller may query.
fn list(call: SearchCall<'_>, out: &mut dyn Reply) -> Answered {
    let functions = &call.core.topology.scripts.functions;
    let mut names = Vec::from_iter(functions.load().indexes().indexes().map(|(name, _)| name.to_bytes()));
    names.retain(|name| call.index(name).is_ok());
    out.set(names.len());
    names.iter().for_each(|name| out.bulk(name));
    Ok(())
}

/// `FT.CONFIG`. Of Redis's options, only the dialect changes what a query means.
async fn configure(call: SearchCall<'_>, out: &mut dyn Reply) -> Answered {
    match &call.args[1..] {
        [action, pattern] if word(action, "get") => {
            glob::check(pattern)?;
            let is_asked = glob::GlobPattern::new(&pattern.to_ascii_uppercase()).matches(b"DEFAULT_DIALECT");
            let pair = || (ReplyValue::bulk("DEFAULT_DIALECT"), ReplyValue::bulk(call.default_dialect().to_string()));
            let pairs = is_asked.then(pair).into_iter();
            let reply = match out.is_resp3() {
                true => ReplyValue::Map(pairs.collect()),
                false => ReplyValue::Array(pairs.map(|(name, value)| ReplyValue::Array(vec![name, value])).collect()),
            };
            gridkv_search::without_pause(replies::write(reply, out));
            Ok(())
        }
        [action, name, value] if word(action, "set") && word(name, "default_dialect") => {
            super::config::set(call.core, call.caller, &[b"CONFIG", b"SET", b"search-default-dialect", value], out)
                .await
        }
        _ => Err("ERR FT.CONFIG has only GET and SET, and only the option DEFAULT_DIALECT".into()),
    }
}

fn explain(call: SearchCall<'_>, out: &mut dyn Reply) -> Answered {
    let index = call.index(call.args[1])?;
    let text = gridkv_search::explain(&index.schema.definition, &call.args[2..], call.default_dialect())?;
    let lines = || ReplyValue::Array(text.split('\n').map(ReplyValue::bulk).collect());
    let reply = if call.spec.name == "ft.explain" { ReplyValue::bulk(&text) } else { lines() };
    gridkv_search::without_pause(replies::write(reply, out));
    Ok(())
}
