//! Where a transaction runs, and whether as a whole.
//!
//! | its keys | on a node that is alone | in a cluster |
//! |---|---|---|
//! | one shard | its owner | its owner |
//! | one core | that core | as the next row |
//! | any | a task, which holds cores | in parts, or refused: see `docs/TRANSACTIONS.md` |
//!
//! Scripts, messages, commands for all shards and patterns of SORT need a task, too. A transaction in parts runs its
//! commands in order, each on its own. That is enough for client libraries that wrap their pipelines in MULTI.

use gridkv_engine::command::{AtomicRole, Flags, Route};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::together;

use super::transaction::Watched;
use super::{Backplane, Queued};

/// Who runs a transaction as a whole.
#[derive(Clone, Copy)]
pub(super) enum ExecRunner {
    /// The core of this key; without one, this core.
    Owner(Option<KeyHash>),
    Task,
}

pub(super) enum ExecPlan {
    Whole(ExecRunner),
    InParts { has_keys: bool },
    Refuse(String),
}

/// The inner keys of a transaction, including watched ones, but not those of its scripts.
pub(super) fn keys<'a>(queue: &'a [Queued], watched: &'a [Watched]) -> impl Iterator<Item = &'a [u8]> {
    let keyed = queue.iter().filter(|step| step.spec.first_key != 0);
    let keys = keyed.flat_map(|step| step.spec.keys(&step.args).map(|at| step.args[at].as_slice()));
    keys.chain(watched.iter().map(|watched| watched.key.as_slice()))
}

pub(super) fn plan(queue: &[Queued], watched: &[Watched], back: &impl Backplane) -> ExecPlan {
    let (keyspace, holds) = (back.keyspace(), back.holds_cores());
    let unit = |hash| if holds { back.owner(hash).0 } else { keyspace.shard(hash).0 };
    let mut keys = keys(queue, watched);
    let first = keys.next().map(|key| (key, keyspace.locate(key)));
    let apart = first.and_then(|(key, hash)| Some((key, keys.find(|it| unit(keyspace.locate(it)) != unit(hash))?)));

    let (mut needs_task, mut has_script, mut obstacle) = (false, false, None);
    for step in queue {
        let role = step.spec.atomic_role();
        let fits = match role {
            AtomicRole::Keyed if holds && step.spec.may_leave_shard(&step.args, keyspace, back.together()) => true,
            AtomicRole::Session | AtomicRole::Keyed => continue,
            AtomicRole::Script | AtomicRole::Deferred => holds || back.orders_writes(),
            AtomicRole::AllShards => holds,
            AtomicRole::Apart => false,
        };
        (needs_task, has_script) = (true, has_script || role == AtomicRole::Script);
        obstacle = obstacle.or((!fits).then_some(step.spec.name));
    }
    let writes_collection = |step: &Queued| {
        step.spec.flags.contains(Flags::WRITE) && step.spec.shows_elements() && step.spec.group != "hyperloglog"
    };
    // Such a command fails, and the ones behind it may count on it: RENAME, then DEL.
    let crosses = |step: &Queued| {
        let mut shards = step.spec.keys(&step.args).map(|at| keyspace.shard(keyspace.locate(&step.args[at])));
        step.spec.route == Route::Shard && shards.next().is_some_and(|first| shards.any(|shard| shard != first))
    };
    let (is_watching, in_parts) = (!watched.is_empty(), ExecPlan::InParts { has_keys: first.is_some() || has_script });
    match (apart, obstacle) {
        (None, _) if !needs_task => ExecPlan::Whole(ExecRunner::Owner(first.map(|(_, hash)| hash))),
        _ if !is_watching && (apart.is_some() || has_script) && back.is_loose() => in_parts,
        (Some((a, b)), _) if !holds => {
            match is_watching || has_script || queue.iter().any(|it| writes_collection(it) || crosses(it)) {
                true => ExecPlan::Refuse(together::apart(a, b)),
                false => in_parts,
            }
        }
        (_, None) => ExecPlan::Whole(ExecRunner::Task),
        (_, Some(name)) if is_watching => ExecPlan::Refuse(format!(
            "ERR '{name}' works on all shards or on the node; a transaction with WATCH cannot have it: send it apart"
        )),
        (_, Some(_)) => in_parts,
    }
}
