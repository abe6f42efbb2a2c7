//! Answers the inquiries of other members.
//!
//! Not here: asking (`inquiries`).

use serde_json::{Value, json};

use super::inquiries::{Inquiry, with_control};
use super::{blocked, catalog, clients, messages, scripts, tool_reports};
use crate::cluster::inquiry_calls::{InquiryCall, OpenInquiry};
use crate::cores::{CoreRc, spawn_counted};

/// Answers an inquiry, on core 0.
pub(crate) fn answer(core: &CoreRc, (from, id, about): OpenInquiry) {
    drop(spawn_counted(core, async move |core| {
        // A later program may know other inquiries.
        let found = match serde_json::from_value(about) {
            Ok(about) => finding(core, about).await,
            Err(_) => Value::Null,
        };
        with_control(core, |control| control.inquiries.open -= 1);
        core.call_member(from, &InquiryCall::Finding { id, found });
    }));
}

async fn finding(core: &CoreRc, about: Inquiry) -> Value {
    match about {
        Inquiry::Follow { epoch, relay } => json!(catalog::spreading::confirm(core, epoch, relay).await),
        Inquiry::SaveCatalog { epoch } => json!(catalog::follow::save(core, epoch).await),
        Inquiry::CatalogCopy => json!(catalog::files::copy(core)),
        Inquiry::Objection { settings, opens } => json!(catalog::objection(core, &settings, opens)),
        Inquiry::UsersDigest => json!(catalog::orders::users_digest(core)),
        Inquiry::UserDigests => json!(catalog::orders::user_digests(core)),
        Inquiry::Settings => json!(catalog::orders::settings_here(core)),
        Inquiry::LoadScript(text) => json!(scripts::keep(core, &text)),
        Inquiry::Script(name) => json!(scripts::named(core, &name)),
        Inquiry::Cursor(order) => json!(super::search::continue_for_peer(core, order).await),
        Inquiry::FlushScripts => {
            core.topology.scripts.flush();
            json!(true)
        }
        Inquiry::Scripts { known } => json!(scripts::beyond(core, &known)),
        Inquiry::ListClients(filter) => json!(clients::lines(core, &filter, |_| {}).await),
        Inquiry::KillClients(filter) => json!(clients::kill_here(core, &filter).await),
        Inquiry::Ready => json!(core.topology.lifecycle.is_ready()),
        Inquiry::Candidacy(order) => json!(super::inquiries::candidacy(core, order)),
        Inquiry::Unblock { client, is_error } => json!(blocked::unblock_here(core, client, is_error).await),
        Inquiry::Pause(order) => {
            blocked::pause_here(core, order).await;
            super::new_rules::await_requests_before(core, "client|pause").await;
            json!(true)
        }
        Inquiry::KeyCounts(counters) => json!(super::key_counts::count_here(core, counters).await),
        Inquiry::ToolReports(reports) => json!(tool_reports::take(core, reports).await),
        Inquiry::OpenRedirect(client) => json!(messages::open_redirect_here(core, client).await),
    }
}
