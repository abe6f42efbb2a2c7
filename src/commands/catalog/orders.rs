//! The operator's view of users and settings on all nodes, and the orders about them.
//!
//! | `CLUSTER GRIDKV` | reply |
//! |---|---|
//! | `SETTINGS` | JSON: each setting of each node that answers, with its origin |
//! | `UNSET name` | `OK`: each node takes the value of its own flag, variable or file again |
//! | `SHARE` | JSON: what `SHARE YES` would change on the other nodes |
//! | `SHARE YES` | the same; the users, settings and functions of this node are now those of the cluster |

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use xxhash_rust::xxh3::Xxh3;

use super::{change, change_or_begin, is_shared};
use crate::clients::Caller;
use crate::clock::random_seed;
use crate::cluster::NodeView;
use crate::cluster::catalog::CatalogChange;
use crate::commands::inquiries::{self, Inquiry, ask_others, on_first_core, silent, with_control};
use crate::commands::{Answered, Refused};
use crate::config::migrations::retired_settings::refuse_retired;
use crate::config::settings::{MEMORY_OF_ALL, Parameter, SettingShown};
use crate::config::table::SETTINGS;
use crate::cores::CoreRc;
use crate::cores::gather::{STOPPING, on_core};
use crate::users::DEFAULT_USER;

/// How long the status waits for the users of a member.
const FOR_STATUS: Duration = Duration::from_millis(300);

pub(in crate::commands) const NOT_SHARED: &str =
    "ERR each node has its own settings: `gridkv-node admin share` changes that";

/// A digest of each user of this node.
pub(in crate::commands) fn user_digests(core: &CoreRc) -> BTreeMap<String, u64> {
    core.state.borrow().users.all().map(|user| (user.seen.name.to_string(), user.digest())).collect()
}

/// One digest of all. Core 0 remembers it, because the web page asks each second.
pub(in crate::commands) fn users_digest(core: &CoreRc) -> Option<u64> {
    let users = core.state.borrow().users.clone();
    with_control(core, |control| {
        if control.catalog.users_digest.0 != users.version {
            let mut all = Xxh3::new();
            users.all().for_each(|user| all.update(&user.digest().to_le_bytes()));
            control.catalog.users_digest = (users.version, all.digest());
        }
        control.catalog.users_digest.1
    })
}

/// The part `users` of the status.
pub(in crate::commands) async fn status(core: &CoreRc) -> Value {
    let compare = async |core: &CoreRc| {
        let members = inquiries::others(core).into_iter().filter(|member| inquiries::runs(core, member.no)).collect();
        let answers = inquiries::ask::<u64>(core, members, &Inquiry::UsersDigest, FOR_STATUS).await;
        let differing = answers.into_iter().filter(|(_, digest)| Some(*digest) != users_digest(core));
        Vec::from_iter(differing.map(|(member, _)| member.about.client))
    };
    json!({ "shared": is_shared(core), "differing": on_first_core(core, compare).await })
}

/// The settings of this node, on core 0.
pub(in crate::commands) fn settings_here(core: &CoreRc) -> Vec<SettingShown> {
    let all = with_control(core, |control| control.catalog.copy.clone()).flatten().map(|copy| copy.all);
    let state = core.state.borrow();
    let mut shown = state.settings.shown(all.as_ref().map(|all| &all.settings));
    if let Some(password) = shown.iter_mut().find(|it| it.name == "requirepass")
        && all.is_some_and(|all| all.users.contains_key(DEFAULT_USER))
    {
        (password.value, password.origin) = (state.users.shown_password().to_owned(), "cluster".to_owned());
    }
    shown
}

fn own_address(view: &NodeView) -> Option<SocketAddr> {
    view.map.member(view.me).map(|member| member.about.client)
}

/// `SETTINGS`.
pub(in crate::commands) async fn settings(core: &CoreRc, view: &NodeView) -> Result<Value, Refused> {
    let own = on_core(core, 0, settings_here).await.ok_or(STOPPING)?;
    let answers = ask_others::<Vec<SettingShown>>(core, Inquiry::Settings).await;
    let others = answers.iter().map(|(member, settings)| json!({ "node": member.about.client, "settings": settings }));
    let nodes = Vec::from_iter([json!({ "node": own_address(view), "settings": own })].into_iter().chain(others));
    Ok(json!({ "shared": is_shared(core), "nodes": nodes, "silent": silent(view, &answers) }))
}

/// `UNSET name`, by the name of the setting or by Redis's.
pub(in crate::commands) async fn unset(core: &CoreRc, caller: &Caller, name: &[u8]) -> Answered {
    refuse_retired(name)?;
    let own = SETTINGS.iter().find(|it| it.name.as_bytes().eq_ignore_ascii_case(name)).and_then(|it| it.redis_name());
    let parameter = Parameter::find(own.map_or(name, str::as_bytes));
    let parameter =
        parameter.ok_or("ERR the cluster shares no such setting; `gridkv-node admin settings` lists all")?;
    let name = parameter.name();
    if name == "maxmemory" && core.state.borrow().settings.config.cluster_max_memory > 0 {
        return Err(format!("ERR {MEMORY_OF_ALL} gives all nodes their limit: change or unset that instead").into());
    } else if !parameter.is_shared() && name != "requirepass" {
        return Err(format!("ERR each node has its own {name}: set it back at that node, or restart the node").into());
    }
    if !is_shared(core) {
        return Err(NOT_SHARED.into());
    }
    let plan = move |_: &CoreRc, all: &CatalogChange| {
        let mut change = CatalogChange::default();
        if name == "requirepass" && all.users.contains_key(DEFAULT_USER) {
            change.users.insert(DEFAULT_USER.to_owned(), None);
        } else if all.settings.contains_key(name) {
            change.settings.insert(name.to_owned(), None);
        }
        Ok((change, ()))
    };
    change(core, caller, plan).await
}

/// `SHARE [YES]`.
pub(in crate::commands) async fn share(
    core: &CoreRc,
    caller: &Caller,
    view: &NodeView,
    is_ordered: bool,
) -> Result<Value, Refused> {
    if is_shared(core) {
        return Ok(json!({ "shared": true, "already": true, "differences": [] }));
    }
    let users = ask_others::<BTreeMap<String, u64>>(core, Inquiry::UserDigests).await;
    let settings = ask_others::<Vec<SettingShown>>(core, Inquiry::Settings).await;
    let (own_users, own_settings) = (user_digests(core), core.state.borrow().settings.shown(None));
    let unknown = |node| (node, "it does not answer; it gets all users and settings when it is back".to_owned());
    let mut differences: Vec<(SocketAddr, String)> = silent(view, &users).into_iter().map(unknown).collect();
    for (member, theirs) in &users {
        differences.extend(of_users(&own_users, theirs).map(|text| (member.about.client, text)));
    }
    for (member, theirs) in &settings {
        differences.extend(of_settings(&own_settings, theirs).map(|text| (member.about.client, text)));
    }
    differences.sort_by_key(|(node, _)| *node);
    if is_ordered {
        change_or_begin(core, caller, Box::new(all_of_this_node)).await?;
    }
    let differences = Vec::from_iter(differences.iter().map(|(node, text)| json!({ "node": node, "change": text })));
    Ok(json!({ "shared": is_ordered, "from": own_address(view), "differences": differences }))
}

fn all_of_this_node(core: &CoreRc, all: Option<&CatalogChange>) -> Result<(CatalogChange, ()), String> {
    if all.is_some() {
        return Err("ERR another node has just made its users and settings those of the cluster".into());
    }
    Ok((super::files::of_this_node(core, random_seed())?, ()))
}

/// What happens to the users of another node.
fn of_users<'a>(
    own: &'a BTreeMap<String, u64>,
    theirs: &'a BTreeMap<String, u64>,
) -> impl Iterator<Item = String> + 'a {
    BTreeSet::from_iter(own.keys().chain(theirs.keys())).into_iter().filter_map(|name| {
        let what = match (own.get(name), theirs.get(name)) {
            (own, theirs) if own == theirs => return None,
            (None, _) => "is deleted",
            (_, None) => "is added",
            _ => "gets other rules or passwords",
        };
        Some(format!("the user {name} {what}"))
    })
}

/// What happens to its settings.
fn of_settings<'a>(own: &'a [SettingShown], theirs: &'a [SettingShown]) -> impl Iterator<Item = String> + 'a {
    own.iter().filter_map(|own| {
        let theirs = theirs.iter().find(|theirs| theirs.name == own.name)?;
        let redis = SETTINGS.iter().find(|setting| setting.name == own.name)?.redis_name()?;
        Parameter::find(redis.as_bytes()).filter(|parameter| parameter.is_shared())?;
        match (own.origin == SettingShown::SET, theirs.origin == SettingShown::SET) {
            (true, _) if own.value != theirs.value => {
                Some(format!("{} changes from {:?} to {:?}", own.name, theirs.value, own.value))
            }
            (false, true) => Some(format!("{} changes from {:?} to its value at the start", own.name, theirs.value)),
            _ => None,
        }
    })
}
