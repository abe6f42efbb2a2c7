//! Makes a node follow the catalog of its newest map: before it opens its ports, and after each change. On core 0.
//!
//! | the node has | it takes |
//! |---|---|
//! | a catalog that the log goes back to | the records since |
//! | none, or an older one | the empty one if the log is whole; else that of its file, or of another member |
//!
//! All missed changes take effect in one step, so a user who has come and gone never exists here.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_cluster::map::{CatalogLog, CatalogRecord, CatalogStep, MapChange};

use super::{AT_START, applying, epoch, files, flags, guarantees, log, objection};
use crate::StartError;
use crate::clock::random_seed;
use crate::cluster::catalog::{CatalogChange, CatalogCopy};
use crate::cluster::control::ControlDriver;
use crate::commands::inquiries::{self, Inquiry, PATIENCE, with_control};
use crate::commands::{function_file, scripts, view};
use crate::cores::gather::{each_core, pause_moves};
use crate::cores::{CoreRc, Counted, spawn_counted};
use crate::data::atomic::libraries::FunctionCatalog;
use crate::executor;
use crate::users::{DEFAULT_USER, NodeUsers};

/// The pause between two searches for a catalog.
const RETRY: Duration = Duration::from_millis(200);

/// Gets the catalog and the scripts of the cluster, for a node that has not opened its ports yet.
pub(crate) async fn start(core: &CoreRc) -> Result<(), StartError> {
    let (own, aclfile) = (core.state.borrow().users.clone(), core.state.borrow().settings.config.aclfile.clone());
    if !core.clustered {
        if let Some(all) = files::restored(core)?.filter(|_| aclfile.is_none()) {
            let overruled = flags::overruled(core, &all, &own)?;
            let all = all.then(overruled.clone().unwrap_or_default()).whole();
            if overruled.is_some() {
                files::replace_restored(core, all.clone()).await?;
            }
            apply(core, &CatalogChange::default(), all, &own, None).await;
        }
        return Ok(());
    }
    let began = Instant::now();
    while let Some(log) = log(core) {
        let step = match whole(core, &log).await {
            Some(all) if aclfile.is_some() && all.users.is_empty() => CatalogStep::End,
            Some(all)
                if flags::is_single(core)
                    && let Some(change) = flags::overruled(core, &all, &own)? =>
            {
                CatalogStep::Append(change.record(random_seed().max(1)))
            }
            Some(all) => {
                if let Some(aclfile) = &aclfile {
                    tracing::warn!(
                        ?aclfile,
                        "the users of the cluster hold; ACL LOAD replaces them by those of this file"
                    );
                }
                take_whole(core, log.head(), all, &own).await;
                let state = core.state.borrow();
                let password = state.settings.config.requirepass.as_ref().filter(|_| aclfile.is_none());
                if password.is_some_and(|it| state.users.login(DEFAULT_USER.as_bytes(), it.as_bytes()).is_none()) {
                    tracing::warn!("`requirepass` opens nothing, because the cluster has its own user `default`");
                }
                let (config, is_restricted) = (&state.settings.config, state.users.keep_strangers_out());
                if let Err(open) = config.tolerate(config.find_way_around(is_restricted && !own.keep_strangers_out())) {
                    return Err(StartError::Cluster { why: open.problem, hint: open.hint });
                }
                break;
            }
            None if files::says_reset(core).await => {
                CatalogStep::Restart(CatalogChange::default().record(random_seed().max(1)))
            }
            None if view::seen(core).is_some_and(|view| view.map.remembering().count() == 1) => {
                return Err(files::lost(core));
            }
            None => CatalogStep::Check,
        };
        if view::propose(core, MapChange::Catalog { head: Some(log.head()), step }).await.is_err() {
            if began.elapsed() > AT_START || core.stopping() {
                return Err(files::lost(core));
            }
            executor::sleep(RETRY).await;
        }
    }
    with_control(core, |control| control.catalog.own_users = Some(own));
    while !catch_up(core).await {
        if began.elapsed() > AT_START || core.stopping() {
            return Err(files::lost(core));
        }
        executor::sleep(RETRY).await;
    }
    if !agrees(core).await {
        drop(spawn_counted(core, async |core| on_new_log(core.clone()).await));
    }
    flags::tell_differences(core);
    scripts::fetch(core, inquiries::others(core)).await;
    Ok(())
}

/// A new map has another log. Follows it, however long that takes.
pub(crate) async fn on_new_log(core: CoreRc) {
    let (core, _working) = (&core, Counted::new(&core));
    if with_control(core, |control| std::mem::replace(&mut control.catalog.is_following, true)) == Some(false) {
        while !agrees(core).await && !core.stopping() {
            executor::sleep(RETRY).await;
        }
        with_control(core, |control| control.catalog.is_following = false);
    }
}

/// Catches up. Returns whether that is done, and the catalog has this node's guarantees.
async fn agrees(core: &CoreRc) -> bool {
    while catch_up(core).await {
        match guarantees::reclaim(core).await {
            Ok(was_missing) if was_missing => {}
            reclaimed => return reclaimed.is_ok(),
        }
    }
    false
}

/// Returns whether the cores have the catalog of the newest map. Those of a node that is starting have not.
pub(super) async fn catch_up(core: &CoreRc) -> bool {
    let _turn = core.topology.catalog_updates.take().await;
    let Some(own) = with_control(core, |control| control.catalog.own_users.clone()).flatten() else { return false };
    loop {
        let state = with_control(core, |it| (it.catalog.copy.as_ref().map(|copy| copy.head), it.catalog.saved));
        let Some((head, saved)) = state else { return false };
        let Some(log) = log(core) else {
            if head.is_some() {
                leave(core);
            }
            return true;
        };
        match head.and_then(|head| log.after(head)) {
            Some([]) => {
                if log.after(saved).is_none() {
                    files::keep_soon(core);
                }
                return true;
            }
            Some(records) => take(core, log.head(), CatalogChange::of(records), &own, spared(core, records)).await,
            None => match whole(core, &log).await {
                Some(all) => take_whole(core, log.head(), all, &own).await,
                None => return false,
            },
        }
    }
}

/// Whether this node follows the newest catalog that it can have heard of, within `patience`. A node that was cut off
/// or stood still must first hear from most voters.
#[cfg(feature = "search")]
pub(in crate::commands) async fn is_current(core: &CoreRc, patience: Duration) -> bool {
    let began = Instant::now();
    while with_control(core, |control| control.is_out_of_touch()) == Some(true) || !catch_up(core).await {
        if began.elapsed() > patience || core.stopping() {
            return false;
        }
        executor::sleep(Duration::from_millis(2)).await;
    }
    true
}

/// The client who keeps its connection: the first of these records is its change, and no other is about its user.
fn spared(core: &CoreRc, records: &[CatalogRecord]) -> Option<u64> {
    let (first, later) = records.split_first()?;
    with_control(core, |control| {
        let own = control.catalog.own_change.as_ref().filter(|own| own.record == first.id)?;
        (!CatalogChange::of(later).users.contains_key(&own.user)).then_some(own.client)
    })?
}

/// The catalog at the head of a log, from wherever it can be had.
async fn whole(core: &CoreRc, log: &CatalogLog) -> Option<CatalogChange> {
    if let Some(all) = files::own_whole(core, log).await {
        return Some(all);
    }
    for member in inquiries::others(core) {
        let answer = inquiries::ask::<CatalogCopy>(core, vec![member], &Inquiry::CatalogCopy, PATIENCE).await.pop();
        if let Some(all) = answer.and_then(|(_, copy)| copy.at_head_of(log)) {
            return Some(all);
        }
    }
    None
}

/// Replaces all that the node has by a whole catalog.
async fn take_whole(core: &CoreRc, head: u64, mut all: CatalogChange, own: &NodeUsers) {
    core.topology.scripts.functions.replace(FunctionCatalog::of_all(files::take_libraries(&mut all)));
    function_file::note_unsaved(core);
    let removed = {
        let state = core.state.borrow();
        let users = state.users.all().map(|user| (user.seen.name.to_string(), None)).collect();
        let settings = state.settings.changed_since_start().map(|name| (name.to_owned(), None)).collect();
        CatalogChange { users, settings, functions: Vec::new() }
    };
    take(core, head, removed.then(all), own, None).await;
}

/// Takes over a change. Up to the first wait it is one step, so no copy has a part of it.
async fn take(core: &CoreRc, head: u64, mut change: CatalogChange, own: &NodeUsers, spared: Option<u64>) {
    for records in files::take_libraries(&mut change) {
        core.topology.scripts.functions.merge(records);
        function_file::note_unsaved(core);
    }
    let replace = |control: &mut ControlDriver| {
        let before = control.catalog.copy.take().unwrap_or_default().all;
        control.catalog.copy = Some(CatalogCopy { head, all: before.clone().then(change.clone()).whole() });
        before
    };
    let before = with_control(core, replace).unwrap_or_default();
    core.topology.shares_catalog.store(true, Ordering::Release);
    apply(core, &before, change, own, spared).await;
    files::keep_soon(core);
}

/// Gives all cores the users and settings of a change. What this node cannot take stays as it is.
async fn apply(core: &CoreRc, before: &CatalogChange, mut change: CatalogChange, own: &NodeUsers, spared: Option<u64>) {
    let opens = change.users.get(DEFAULT_USER).and_then(Option::as_ref).is_some_and(|user| user.is_open());
    if let Some(why) = objection(core, &Default::default(), opens) {
        tracing::error!(why, "this node keeps its user `default`, because that of the cluster has no password");
        change.users.remove(DEFAULT_USER);
    }
    if !change.users.is_empty() {
        let (old, new) = {
            let users = &mut core.state.borrow_mut().users;
            let new = Arc::new(users.following(&change.users, own));
            (std::mem::replace(users, new.clone()), new)
        };
        let has_ended = |name: &&String| {
            let generation = |of: &CatalogChange| Some(of.users.get(*name)?.as_ref()?.generation);
            let is_on = |users: &NodeUsers| users.get(name.as_bytes()).is_some_and(|user| user.is_enabled());
            is_on(&old) && !is_on(&new) || generation(before).zip(generation(&change)).is_some_and(|(a, b)| a != b)
        };
        // A node that is alone leaves the connections of a user who is off open, as Redis does.
        let has_others = view::seen(core).is_some_and(|view| view.map.present().count() > 1);
        let ended: Vec<String> = change.users.keys().filter(|_| has_others).filter(has_ended).cloned().collect();
        let ended = Arc::new(ended);
        let _paused = pause_moves(core).await;
        applying::give_users(core, new).await;
        let close = move |core: &CoreRc| {
            if let Some(connections) = core.connections.borrow_mut().as_mut().filter(|_| !ended.is_empty()) {
                connections.kill(|client| {
                    Some(client.id) != spared
                        && !client.is_primary
                        && ended.iter().any(|name| name == client.user_name())
                });
                core.kick();
            }
        };
        each_core(core, close).await;
    }
    let mut changes = Vec::new();
    for (name, value) in &change.settings {
        let settings = &core.state.borrow().settings;
        changes.extend(settings.shared_change(name, value.as_deref()));
        if let Err((name, why)) = settings.check(&changes) {
            tracing::error!(name, why, "this node cannot take a setting of the cluster, and keeps its own value");
            changes.pop();
        }
    }
    guarantees::keep(core, &mut changes);
    if !changes.is_empty() {
        applying::give_settings(core, changes).await;
    }
}

/// The cluster has no catalog any more. What the node has is its own from now on.
fn leave(core: &CoreRc) {
    tracing::warn!("a node has an aclfile, so each keeps its own users and settings: see `gridkv-node admin share`");
    with_control(core, |control| control.catalog.copy = None);
    core.topology.shares_catalog.store(false, Ordering::Release);
    // From now on the nodes tell each other their libraries.
    let known = core.topology.scripts.clone();
    let all = move || known.functions.load().to_bytes();
    core.state.borrow_mut().messages.announce_functions(&all(), Box::new(all));
    core.kick();
    files::keep_soon(core);
}

/// Waits for the map of that epoch, or a later one. The inquiry has made the control plane ask for it.
async fn gets_map(core: &CoreRc, wanted: u64) -> bool {
    let began = Instant::now();
    while epoch(core) < wanted && began.elapsed() < PATIENCE && !core.stopping() {
        executor::sleep(Duration::from_millis(2)).await;
    }
    epoch(core) >= wanted
}

/// Follows the map of that epoch. Returns whether no client gets an older catalog from now on. That also holds for a
/// node that is starting, because it follows its newest map before it opens its ports.
pub(super) async fn serves_no_older(core: &CoreRc, epoch: u64) -> bool {
    let is_starting = || with_control(core, |control| control.catalog.own_users.is_none()) == Some(true);
    gets_map(core, epoch).await && (is_starting() || catch_up(core).await) || core.stopping()
}

/// See [`Inquiry::SaveCatalog`].
pub(in crate::commands) async fn save(core: &CoreRc, epoch: u64) -> bool {
    gets_map(core, epoch).await && catch_up(core).await && files::save(core).await
}
