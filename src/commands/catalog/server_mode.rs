//! The server mode, which a member without that setting takes from the older ones.
//!
//! Not here: the mode that a directory remembers (`node/remembered.rs`).

use std::time::Instant;

use super::AT_START;
use crate::StartError;
use crate::commands::inquiries::{self, Inquiry, PATIENCE};
use crate::commands::view;
use crate::config::ServerMode;
use crate::config::settings::SettingShown;
use crate::cores::CoreRc;
use crate::cores::gather::each_core;

/// Gives all cores the server mode of the oldest member that answers. Returns the mode that the node may keep: none if
/// there are older members and none has told its own.
///
/// # Errors
/// No older member answers, and the node's directory has never been in their cluster.
pub(crate) async fn inherit(core: &CoreRc) -> Result<Option<ServerMode>, StartError> {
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
