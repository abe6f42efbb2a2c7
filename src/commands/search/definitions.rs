//! The commands that change indexes and aliases. A change is on disk, and on all nodes in reach, before its reply.
//!
//! Not here: how it gets there (`functions/keeping.rs`), and how cores follow it (`cores/indexes/`).

use super::{NamedIndex, SearchCall, documents, no_such_index};
use crate::clock::random_seed;
use crate::commands::functions::keeping::change_indexes;
use crate::commands::{Answered, Refused, SYNTAX, unix_us, word};
use crate::cores::indexes::documents::DocumentSchema;
use crate::data::definitions::{IndexRecords, NameMeaning, StoredIndex, StoredWord};

const ALTERED: &str = "TRYAGAIN another client has changed the index meanwhile; nothing was changed";

type ChangedNames = Result<Vec<(StoredWord, NameMeaning)>, String>;

pub(super) async fn change(call: SearchCall<'_>) -> Answered {
    let name = StoredWord::of(call.args[1]);
    match (call.spec.name, &call.args[2..]) {
        ("ft.create", _) => {
            let index = stored(call, &call.args[1..])?;
            give_meanings(call, move |all| match all.meaning(&name) {
                NameMeaning::Dropped => Ok(vec![(name.clone(), NameMeaning::Index(index.clone()))]),
                _ => Err("Index already exists".to_owned()),
            })
            .await
        }
        ("ft.alter" | "ft.synupdate", additions) => {
            let NamedIndex { id, name, schema } = call.index(call.args[1])?;
            let altered = match call.spec.name {
                "ft.alter" => schema.definition.altered(additions)?,
                _ => schema.definition.with_synonyms(additions)?,
            };
            let index = stored(call, &altered.to_arguments())?;
            give_meanings(call, move |all| match all.find(&name) {
                Some((_, known)) if known.id == id => Ok(vec![(name.clone(), NameMeaning::Index(index.clone()))]),
                _ => Err(ALTERED.to_owned()),
            })
            .await
        }
        ("ft.dropindex", []) => drop_index(call, false).await,
        ("ft.dropindex", [option]) if word(option, "dd") => drop_index(call, true).await,
        ("ft.drop", [] | [b""]) => drop_index(call, true).await,
        ("ft.drop", [option]) if word(option, "keepdocs") => drop_index(call, false).await,
        ("ft.aliasadd" | "ft.aliasupdate", [target]) => {
            let (target, replaces) = (call.index(target)?.name, call.spec.name == "ft.aliasupdate");
            check_alias(call)?;
            give_meanings(call, move |all| match all.meaning(&name) {
                _ if all.find(&target).is_none() => Err(no_such_index(&target.to_bytes())),
                NameMeaning::Index(_) => Err("Alias conflicts with an existing index name".to_owned()),
                NameMeaning::Alias(_) if !replaces => Err("Alias already exists".to_owned()),
                _ => Ok(vec![(name.clone(), NameMeaning::Alias(target.clone()))]),
            })
            .await
        }
        ("ft.aliasdel", []) => {
            check_alias(call)?;
            give_meanings(call, move |all| match all.meaning(&name) {
                NameMeaning::Alias(_) => Ok(vec![(name.clone(), NameMeaning::Dropped)]),
                _ => Err("Alias does not exist".to_owned()),
            })
            .await
        }
        _ => Err(SYNTAX.into()),
    }
}

async fn give_meanings(
    call: SearchCall<'_>,
    plan: impl Fn(&IndexRecords) -> ChangedNames + Send + 'static,
) -> Answered {
    change_indexes(call.core, call.caller, move |all| all.plan(plan(all)?, unix_us())).await
}

/// A new definition, if it is valid, and if the caller may read its keys.
fn stored(call: SearchCall<'_>, arguments: &[impl AsRef<[u8]>]) -> Result<StoredIndex, Refused> {
    let schema = DocumentSchema::of(arguments)?;
    call.check_rights(&schema, false)?;
    Ok(StoredIndex::new(random_seed(), &schema.definition.to_arguments()))
}

/// Only a user who may query an index may take an alias away from it.
fn check_alias(call: SearchCall<'_>) -> Answered {
    let is_known = call.core.topology.scripts.functions.load().indexes().find(&StoredWord::of(call.args[1])).is_some();
    if is_known { call.index(call.args[1]).map(drop) } else { Ok(()) }
}

/// Drops an index with its aliases. Its documents go first, so that a command that breaks off can be repeated.
async fn drop_index(call: SearchCall<'_>, deletes: bool) -> Answered {
    let index = call.index(call.args[1])?;
    if deletes {
        call.check_rights(&index.schema, true)?;
        let deleted = documents::delete_found(call, &index, &[]).await;
        deleted.map_err(|why| format!("UNKNOWN the index stays, and some of its documents may be deleted: {why}"))?;
    }
    let NamedIndex { id, name, .. } = index;
    give_meanings(call, move |all| {
        all.find(&name).filter(|(_, known)| known.id == id).ok_or_else(|| no_such_index(&name.to_bytes()))?;
        let is_its = |other: &&StoredWord| all.find(other).is_some_and(|(target, _)| target == name);
        Ok(all.all().map(|(name, _)| name).filter(is_its).map(|name| (name.clone(), NameMeaning::Dropped)).collect())
    })
    .await
}
