//! Asks other members of the cluster: for the commands that cover all nodes.
//!
//! Core 0 asks and answers. It waits for a member as long as that one's heartbeat arrives, so a busy member is awaited,
//! and a frozen one costs half a second.
//!
//! Not here: the calls (`cluster/inquiry_calls.rs`), and what each inquiry does (`findings`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_lite::future;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::{HIGHEST_VERSION, Member};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Refused, view};
use crate::clients::{Caller, node_of_client};
use crate::clock::random_seed;
use crate::cluster::NodeView;
use crate::cluster::control::ControlDriver;
use crate::cluster::inquiry_calls::InquiryCall;
use crate::cores::gather::on_core;
use crate::cores::{CoreRc, spawn_counted};
use crate::executor;
use crate::metrics::tools::ToolReports;

/// The longest wait for a member that runs.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// The wait for a member whose heartbeat is missing.
const UNHEARD: Duration = Duration::from_millis(500);
const LOOK: Duration = Duration::from_millis(50);

/// What a member is asked, or told to do.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Inquiry {
    /// To follow the catalog of that map or a later one. A voter has these members do so, too, and tells who does.
    Follow {
        epoch: u64,
        relay: Vec<u16>,
    },
    /// To do the same, and to save the catalog.
    SaveCatalog {
        epoch: u64,
    },
    /// For its catalog.
    CatalogCopy,
    /// Why it could not take these settings, or a user `default` without a password.
    Objection {
        settings: BTreeMap<String, Option<String>>,
        opens: bool,
    },
    /// For one digest of all its users.
    UsersDigest,
    /// For a digest of each user.
    UserDigests,
    Settings,
    /// To keep a script, which is in Base64.
    LoadScript(String),
    FlushScripts,
    /// For some loaded scripts that have none of these names.
    Scripts {
        known: BTreeSet<String>,
    },
    ListClients(Filter),
    KillClients(Filter),
    /// Whether clients should use it.
    Ready,
    /// The same with more for Sentinel clients, after an order whether to stand back.
    Candidacy(Option<bool>),
    /// To end the wait of a client.
    Unblock {
        client: u64,
        is_error: bool,
    },
    /// To give a client the invalidations of others.
    OpenRedirect(u64),
    /// To take these reports, and for all that it has.
    ToolReports(ToolReports),
    /// For the script with this name, in Base64.
    Script(String),
    /// To go on with one of its cursors of `FT.AGGREGATE`. The answer is the reply in Base64, or an error.
    Cursor(CursorOrder),
    /// To pause its clients, or to end that. The answer comes when their earlier requests have ended.
    Pause(Option<PauseOrder>),
    /// The keys of each database, in the shards at whose places its own number stands.
    KeyCounts(Vec<u16>),
}

/// The arguments of `CLIENT PAUSE`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct PauseOrder {
    pub(super) ms: u64,
    pub(super) lets_reads_pass: bool,
}

/// What a client wants of a cursor.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct CursorOrder {
    pub(super) cursor: u64,
    /// The id of the index, and the name of the user. Both must be those that have made the cursor.
    pub(super) owner: (u64, String),
    pub(super) deletes: bool,
    pub(super) count: Option<usize>,
    pub(super) is_resp3: bool,
}

/// What a member says of itself, for the choice of the node that Sentinel clients are sent to.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Candidacy {
    pub(super) is_ready: bool,
    pub(super) stands_back: bool,
    /// Its host may be unspecified.
    pub(super) port: Option<SocketAddr>,
    /// The name to which clients are sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) host: Option<String>,
}

/// That of this node, after an order to stand back or not.
pub(super) fn candidacy(core: &CoreRc, order: Option<bool>) -> Candidacy {
    let stands_back = with_control(core, |control| {
        control.sentinel.stands_back = order.unwrap_or(control.sentinel.stands_back);
        control.sentinel.stands_back
    });
    let config = &core.state.borrow().settings.config;
    let port = config.sentinel_listen.map(|own| config.advertise_sentinel.unwrap_or(own));
    Candidacy {
        is_ready: core.topology.lifecycle.is_ready(),
        stands_back: stands_back == Some(true),
        port,
        host: config.hostname(),
    }
}

/// Selects connections; all conditions must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Filter {
    pub(super) ids: Option<BTreeSet<u64>>,
    pub(super) addr: Option<String>,
    pub(super) laddr: Option<String>,
    pub(super) user: Option<String>,
    /// A type that no client here has: selects nothing.
    pub(super) none: bool,
    pub(super) is_subscribed: Option<bool>,
    /// Excludes this client.
    pub(super) not: Option<u64>,
    /// Connected for at least this many seconds.
    pub(super) max_age: Option<u64>,
}

/// Looks at the control plane, on core 0.
pub(super) fn with_control<T>(core: &CoreRc, look: impl FnOnce(&mut ControlDriver) -> T) -> Option<T> {
    core.control.borrow_mut().as_mut().map(look)
}

/// Runs work as a task of core 0, to its end. `None` if the node stops.
pub(super) async fn on_first_core<T: Send + 'static>(
    core: &CoreRc,
    work: impl AsyncFnOnce(&CoreRc) -> T + Send + 'static,
) -> Option<T> {
    on_core(core, 0, move |core| spawn_counted(core, work)).await?.await.ok()
}

/// The other members that may answer, on core 0.
pub(super) fn others(core: &CoreRc) -> Vec<Member> {
    let Some(view) = view::seen(core) else { return Vec::new() };
    let may_answer = |member: &&Member| view.alive.contains(&member.no) || runs(core, member.no);
    view.map.present().filter(|member| member.no != view.me).filter(may_answer).cloned().collect()
}

/// Whether a member's heartbeat arrives, and no link to it has ended. On core 0.
pub(super) fn runs(core: &CoreRc, member: NodeNo) -> bool {
    with_control(core, |control| control.hears(member)) == Some(true)
        && !core.cluster_part.borrow().as_ref().is_some_and(|part| part.has_lost(member))
}

/// Asks members, on core 0. Returns those that have answered, in the order of their numbers.
pub(super) async fn ask<T: DeserializeOwned>(
    core: &CoreRc,
    members: Vec<Member>,
    about: &Inquiry,
    patience: Duration,
) -> Vec<(Member, T)> {
    let mut found = answers_of(core, &members, about, patience).await;
    let read = |member: Member| serde_json::from_value(found.remove(&member.no)?).ok().map(|found| (member, found));
    members.into_iter().filter_map(read).collect()
}

async fn answers_of(core: &CoreRc, members: &[Member], about: &Inquiry, patience: Duration) -> BTreeMap<NodeNo, Value> {
    if members.is_empty() {
        return BTreeMap::new();
    }
    // The link to a member takes only so many messages at once.
    let _permit = core.topology.inquiries.take().await;
    let (id, began, (tell, told)) = (random_seed(), Instant::now(), flume::bounded(members.len()));
    with_control(core, |control| control.inquiries.awaited.insert(id, tell));
    let call = InquiryCall::Inquiry { id, about: json!(about) };
    members.iter().for_each(|member| core.call_member(member.no, &call));
    let mut found = BTreeMap::<NodeNo, Value>::new();
    loop {
        let may_come = |no| !found.contains_key(&no) && (began.elapsed() < UNHEARD || runs(core, no));
        if began.elapsed() >= patience || core.stopping() || !members.iter().any(|member| may_come(member.no)) {
            break;
        }
        let pause = async {
            executor::sleep(LOOK).await;
            None
        };
        found.extend(future::or(async { told.recv_async().await.ok() }, pause).await);
    }
    with_control(core, |control| control.inquiries.awaited.remove(&id));
    found
}

/// Asks all other members, from any core.
pub(super) async fn ask_others<T: DeserializeOwned + Send + 'static>(
    core: &CoreRc,
    about: Inquiry,
) -> Vec<(Member, T)> {
    if !core.clustered {
        return Vec::new();
    }
    on_first_core(core, async move |core| ask(core, others(core), &about, PATIENCE).await).await.unwrap_or_default()
}

/// Whether the cluster is one server to this caller, so that a command about clients concerns those of all nodes.
pub(super) fn is_one_server(core: &CoreRc, caller: &Caller) -> bool {
    !(core.state.borrow().settings.config.shows_cluster() || caller.is_at_core || caller.is_at_sentinel)
        && core
            .replicated_log()
            .is_some_and(|log| log.view().map.version >= HIGHEST_VERSION && log.view().map.present().count() > 1)
}

/// Asks all other members that may answer, from any core. Returns the answers, and the addresses for clients of those
/// that have given none. A member that is down has no clients.
pub(super) async fn order_others<T: DeserializeOwned + Send + 'static>(
    core: &CoreRc,
    order: Inquiry,
) -> (Vec<T>, Vec<SocketAddr>) {
    let work = async move |core: &CoreRc| {
        let mut members = others(core);
        let answers = ask::<T>(core, members.clone(), &order, PATIENCE).await;
        let has_ended = |no| core.cluster_part.borrow().as_ref().is_some_and(|part| part.has_lost(no));
        members.retain(|member| answers.iter().all(|(it, _)| it.no != member.no) && !has_ended(member.no));
        (answers.into_iter().map(|(_, answer)| answer).collect(), members.iter().map(|it| it.about.client).collect())
    };
    on_first_core(core, work).await.unwrap_or_default()
}

/// Asks the other members that may have clients with these ids, from any core.
///
/// # Errors
/// Such a member does not answer.
pub(super) async fn ask_about_clients<T: DeserializeOwned + Send + 'static>(
    core: &CoreRc,
    ids: impl IntoIterator<Item = u64>,
    about: Inquiry,
) -> Result<Vec<T>, Refused> {
    let incarnations = BTreeSet::from_iter(ids.into_iter().filter_map(node_of_client));
    let work = async move |core: &CoreRc| {
        let Some(view) = view::seen(core) else {
            return Ok(Vec::new());
        };
        // A node keeps its clients when it begins a new incarnation, which has a higher number.
        let ended = incarnations.iter().find(|incarnation| view.map.present().all(|member| member.no != **incarnation));
        let mut members = others(core);
        members.retain(|member| {
            incarnations.contains(&member.no) || ended.is_some_and(|incarnation| *incarnation < member.no)
        });
        let answers = ask::<T>(core, members, &about, PATIENCE).await;
        let is_silent = |it: &&Member| it.no != view.me && answers.iter().all(|(member, _)| member.no != it.no);
        match view.map.present().filter(|member| incarnations.contains(&member.no)).find(is_silent) {
            Some(node) => {
                Err(format!("UNKNOWN the node of that client, {}, does not answer", node.about.client).into())
            }
            None => Ok(answers.into_iter().map(|(_, answer)| answer).collect()),
        }
    };
    on_first_core(core, work).await.unwrap_or(Ok(Vec::new()))
}

/// The addresses for clients of the other members, unless they are among these.
pub(super) fn silent<T>(view: &NodeView, answers: &[(Member, T)]) -> Vec<SocketAddr> {
    let others = view.map.present().filter(|member| member.no != view.me);
    others.filter(|member| answers.iter().all(|(it, _)| it.no != member.no)).map(|it| it.about.client).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::SettingShown;
    use crate::recorded::{assert_each_variant, assert_recorded};

    #[test]
    fn each_inquiry_has_its_recorded_bytes() {
        use Inquiry::*;
        let inquiries = [
            Follow { epoch: 7, relay: vec![2] },
            SaveCatalog { epoch: 7 },
            CatalogCopy,
            Objection { settings: [("timeout".into(), Some("1".into()))].into(), opens: true },
            UsersDigest,
            UserDigests,
            Settings,
            LoadScript("cmV0dXJu".into()),
            FlushScripts,
            Scripts { known: ["a".into()].into() },
            ListClients(Filter::default()),
            KillClients(Filter::default()),
            Ready,
        ];
        let later = [Candidacy(None), Candidacy(Some(true)), Unblock { client: 5, is_error: true }, OpenRedirect(5)];
        assert_recorded("inquiries-9.txt", &later, |about, to| serde_json::to_writer(to, about).unwrap());
        let told =
            super::Candidacy { is_ready: true, stands_back: false, port: "10.0.0.1:26379".parse().ok(), host: None };
        assert_recorded("findings-9.txt", &[told], |found, to| serde_json::to_writer(to, found).unwrap());
        let exports = [("a:1".into(), (4, Some(5))), ("b:1".into(), (6, None))].into();
        let cursor = CursorOrder { cursor: 4, owner: (5, "ann".into()), count: Some(6), ..CursorOrder::default() };
        let reports = super::ToolReports { backup_made: 1, backup_limit: (2, 3), exports };
        let latest = [ToolReports(reports), Script("a".into()), Cursor(cursor)];
        assert_recorded("inquiries-10.txt", &latest, |about, to| serde_json::to_writer(to, about).unwrap());
        let of_11 = [Pause(Some(PauseOrder { ms: 3, lets_reads_pass: true })), Pause(None), KeyCounts(vec![1, 0])];
        assert_recorded("inquiries-11.txt", &of_11, |about, to| serde_json::to_writer(to, about).unwrap());
        assert_each_variant!(
            inquiries.iter().chain(&later).chain(&latest).chain(&of_11),
            Pause(_),
            KeyCounts(_),
            ToolReports(_),
            Script(_),
            Cursor(_),
            Candidacy(_),
            Unblock { .. },
            OpenRedirect(_),
            Follow { .. },
            SaveCatalog { .. },
            CatalogCopy,
            Objection { .. },
            UsersDigest,
            UserDigests,
            Settings,
            LoadScript(_),
            FlushScripts,
            Scripts { .. },
            ListClients(_),
            KillClients(_),
            Ready,
        );
        let asked = inquiries.iter().map(|about| InquiryCall::Inquiry { id: 3, about: json!(about) });
        let calls = Vec::from_iter([InquiryCall::Finding { id: 3, found: json!(true) }].into_iter().chain(asked));
        assert_recorded("inquiries-8.txt", &calls, |call, to| serde_json::to_writer(to, call).unwrap());
        let setting = SettingShown { name: "timeout".into(), value: "1".into(), origin: SettingShown::SET.into() };
        assert_recorded("findings-8.txt", &[setting], |found, to| serde_json::to_writer(to, found).unwrap());
    }
}
