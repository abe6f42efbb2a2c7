//! Sets the catalog against a node's own settings at its start: its flags, variables and file.
//!
//! | the node | a stored value that differs from a given one |
//! |---|---|
//! | is the only one of its cluster | is removed, as a restart of Redis forgets a `CONFIG SET` |
//! | has other members | holds, and is logged |
//!
//! Also the server mode, which a member without that setting takes from the older ones.

use std::time::Instant;

use super::AT_START;
use crate::StartError;
use crate::clock::random_seed;
use crate::cluster::catalog::CatalogChange;
use crate::commands::inquiries::{self, Inquiry, PATIENCE};
use crate::commands::view;
use crate::config::ServerMode;
use crate::config::settings::SettingShown;
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::users::NodeUsers;

/// Whether no other node shares the catalog.
pub(super) fn is_single(core: &CoreRc) -> bool {
    view::seen(core).is_none_or(|view| view.map.remembering().all(|member| member.no == view.me))
}

/// The change that takes back what the settings of a single node overrule; `None` if they overrule nothing.
pub(super) fn overruled(core: &CoreRc, all: &CatalogChange, own: &NodeUsers) -> Option<CatalogChange> {
    let settings = &core.state.borrow().settings;
    let mut change = CatalogChange::default();
    for (name, given, stored) in settings.differing_from(&all.settings) {
        tracing::info!(name, given, stored, "the node's own setting replaces the value of an earlier CONFIG SET");
        change.settings.insert(name.to_owned(), None);
    }
    let stored = own.following(&all.users, own);
    let password = settings.config.requirepass.as_ref().filter(|_| settings.config.aclfile.is_none());
    let password = password.map(|password| password.as_bytes());
    if password.is_some_and(|password| !stored.is_password_of_default(password)) {
        tracing::info!("`requirepass` replaces the stored passwords of the user `default`");
        // It stays stored, so that a later start without the setting does not let everybody in.
        let users = stored.with_password(password);
        change.users = users.shared_since(Some(&stored), &all.users, random_seed()).unwrap_or_default();
    }
    (change != CatalogChange::default()).then_some(change)
}

/// Logs the settings of a member to which its cluster gives other values.
pub(super) fn tell_differences(core: &CoreRc, all: &CatalogChange) {
    for (name, given, cluster) in core.state.borrow().settings.differing_from(&all.settings) {
        let cure = format!("`gridkv-node admin unset {name}` gives each node its own");
        tracing::warn!(name, given, cluster, "this node's setting has no effect, because the cluster has one: {cure}");
    }
}

/// Gives all cores the server mode of the oldest member that answers. Returns the mode that the node may keep: none if
/// there are older members and none has told its own.
///
/// # Errors
/// No older member answers, and the node's directory has never been in their cluster.
pub(crate) async fn inherit_mode(core: &CoreRc) -> Result<Option<ServerMode>, StartError> {
    let (guess, began) = (core.state.borrow().settings.config.inherited_mode, Instant::now());
    let answers = loop {
        let Some(view) = view::seen(core) else { return Ok(None) };
        let older = Vec::from_iter(view.map.present().filter(|member| member.no < view.me).cloned());
        if older.is_empty() {
            return Ok(Some(guess));
        }
        let answers = inquiries::ask::<Vec<SettingShown>>(core, older, &Inquiry::Settings, PATIENCE).await;
        // Only a directory of the cluster makes a node guess `auto`.
        if !answers.is_empty() || guess == ServerMode::Auto || core.stopping() {
            break answers;
        } else if began.elapsed() > AT_START {
            let why = "no older member tells it the server mode of the cluster".to_owned();
            let hint = "start the other nodes, or give this one their `--server-mode`".to_owned();
            return Err(StartError::Cluster { why, hint: Some(hint) });
        }
    };
    let mut shown = answers.into_iter().flat_map(|(_, settings)| settings);
    // The catalog brings its own value along.
    let Some(theirs) = shown.find(|it| it.name == "server_mode" && it.origin != SettingShown::OF_CLUSTER) else {
        return Ok(None);
    };
    let mode = if theirs.value == ServerMode::Auto.word() { ServerMode::Auto } else { ServerMode::Standalone };
    each_core(core, move |core| core.state.borrow_mut().settings.config.inherited_mode = mode).await;
    Ok(Some(mode))
}
