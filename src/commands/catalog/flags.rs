//! Sets the catalog against a node's own settings at its start: its flags, variables and file.
//!
//! | the node | a stored value that differs from a given one |
//! |---|---|
//! | is the only one of its cluster | is removed, as a restart of Redis forgets a `CONFIG SET` |
//! | has other members | holds, and is logged; but the node keeps its password and its `guarantees` |

use crate::StartError;
use crate::clock::random_seed;
use crate::cluster::catalog::CatalogChange;
use crate::commands::inquiries::with_control;
use crate::commands::view;
use crate::cores::CoreRc;
use crate::users::NodeUsers;

/// Whether no other node shares the catalog.
pub(super) fn is_single(core: &CoreRc) -> bool {
    view::seen(core).is_none_or(|view| view.map.remembering().all(|member| member.no == view.me))
}

/// The change that takes back what the settings of a single node overrule; `None` if they overrule nothing.
pub(super) fn overruled(
    core: &CoreRc,
    all: &CatalogChange,
    own: &NodeUsers,
) -> Result<Option<CatalogChange>, StartError> {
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
        change.users = users
            .shared_since(Some(&stored), &all.users, random_seed())
            .map_err(|cause| StartError::Os { doing: "replacing the stored password by `requirepass`", cause })?;
    }
    Ok((change != CatalogChange::default()).then_some(change))
}

/// Logs the settings of a member that differ from the values of its cluster, and which of the two holds.
pub(super) fn tell_differences(core: &CoreRc) {
    let all = with_control(core, |control| control.catalog.copy.clone()).flatten().unwrap_or_default().all;
    let settings = &core.state.borrow().settings;
    for (name, given, cluster) in settings.differing_from(&all.settings) {
        if !settings.guarantees_lost_by(settings.shared_change(name, Some(cluster)).as_slice()).is_empty() {
            tracing::warn!(name, given, cluster, "this node keeps its setting, and will set it for the cluster");
            continue;
        }
        let cure = format!("`gridkv-node admin unset {name}` gives each node its own");
        tracing::warn!(name, given, cluster, "this node's setting has no effect, because the cluster has one: {cure}");
    }
}
