//! Lets a member defend the guarantees that it was started with, such as `noeviction`.
//!
//! Other nodes evict for this one, so its own value is not enough: the catalog must not end a guarantee. A member
//! objects to such a change. If it was away then, it does not take the change, and sets its own value for the cluster.
//!
//! A single node defends nothing while it runs, because nobody else gives it orders.
//!
//! Not here: which settings are guarantees (`config/settings/guarantees.rs`), and all other settings (`flags`).

use super::{agree, flags, trim};
use crate::clock::random_seed;
use crate::cluster::catalog::CatalogChange;
use crate::commands::Refused;
use crate::commands::inquiries::with_control;
use crate::config::settings::{Parameter, SettingChange};
use crate::config::table::SETTINGS;
use crate::cores::CoreRc;

/// The guarantees of this member that these changes would end, with its own values.
fn lost_by(core: &CoreRc, changes: &[SettingChange]) -> Vec<SettingChange> {
    if flags::is_single(core) { Vec::new() } else { core.state.borrow().settings.guarantees_lost_by(changes) }
}

/// Why this member cannot take these changes, if it cannot.
pub(super) fn objection(core: &CoreRc, changes: &[SettingChange]) -> Option<String> {
    let (place, value) = lost_by(core, changes).pop()?;
    Some(format!(
        "the node was started with `{} = {value}`: first restart it without that setting",
        SETTINGS[place].name
    ))
}

/// Removes the changes that would end a guarantee.
pub(super) fn keep(core: &CoreRc, changes: &mut Vec<SettingChange>) {
    for (place, _) in lost_by(core, changes) {
        changes.retain(|(other, _)| *other != place);
    }
}

/// Gives the catalog that this node follows its guarantees. Returns whether any was missing.
///
/// # Errors
/// The voters have not taken the change.
pub(super) async fn reclaim(core: &CoreRc) -> Result<bool, Refused> {
    let missing = |all: &CatalogChange| lost_by(core, &core.state.borrow().settings.shared_changes(&all.settings));
    let all = with_control(core, |control| control.catalog.copy.clone()).flatten().unwrap_or_default().all;
    if missing(&all).is_empty() {
        return Ok(false);
    }
    let plan = |core: &CoreRc, all: Option<&CatalogChange>| {
        let (own, settings) = (all.map(missing).unwrap_or_default(), &core.state.borrow().settings);
        let names = own.iter().map(|(place, _)| Parameter::Changeable(*place));
        let settings = names.map(|it| (it.name().to_owned(), Some(it.get(settings)))).collect();
        Ok((CatalogChange { settings, ..CatalogChange::default() }, own))
    };
    let _turn = core.topology.catalog_changes.take().await;
    trim(core).await;
    for (place, value) in agree(core, random_seed().max(1), plan).await? {
        let name = SETTINGS[place].name;
        tracing::warn!(name, value, "this node's setting protects data, so it replaces the CONFIG SET of the cluster");
    }
    Ok(true)
}
