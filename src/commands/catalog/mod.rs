//! Changes the *catalog*: the users, settings and libraries of functions that all nodes of a cluster share.
//!
//! ```text
//!   plan on the newest catalog ─▶ do members object? ─▶ propose ─┬─▶ all members confirm ─▶ trim the log ─▶ reply
//!        ▲                                                       │
//!        └──────────────── another change came first ────────────┘
//! ```
//!
//! All of it runs on core 0, one change at a time. The protocol: `docs/internals/protocols/catalog.md`.
//!
//! | file | decides |
//! |---|---|
//! | `follow` | how a node gets the catalog of its map, and what that does to its cores |
//! | `spreading` | whether all nodes that run have it |
//! | `applying` | how all cores get users and settings |
//! | `flags` | whether a node's own settings or the stored ones hold |
//! | `guarantees` | the settings of a member that its cluster cannot take from it |
//! | `server_mode` | the mode of a member that names none |
//! | `files` | where the catalog is saved, and what backups have of it |
//! | `orders` | the operator's commands: `SHARE`, `SETTINGS`, `UNSET` |

pub(super) mod applying;
pub(crate) mod files;
mod flags;
pub(crate) mod follow;
mod guarantees;
pub(super) mod orders;
pub(crate) mod server_mode;
pub(super) mod spreading;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_cluster::control::ProposalError;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::{CatalogLog, CatalogStep, MapChange, MapRefusal};
use gridkv_net::request::SessionUser;

use super::inquiries::{self, Inquiry, PATIENCE, on_first_core, with_control};
use super::{Refused, view};
use crate::clients::Caller;
use crate::clock::random_seed;
use crate::cluster::catalog::CatalogChange;
use crate::cluster::node_state::OwnChange;
use crate::config::settings::GIVE_SECRET;
use crate::cores::CoreRc;
use crate::cores::gather::STOPPING;
use crate::executor;
use crate::users::DEFAULT_USER;

/// A longer log is trimmed. Each change of the map carries it.
const TRIM_BYTES: usize = 16 << 10;
/// How long a node that starts waits for what its cluster shares.
const AT_START: Duration = Duration::from_secs(60);
/// Longest pause before a change is planned again.
const PAUSE_MS: u64 = 20;

/// Among the settings of an [`Inquiry::Objection`], it stands for a user `default` who may not do everything.
const ANY_LOGIN: &str = "requirepass";

const CUT_OFF: &str = "CLUSTERDOWN this node does not reach a majority of the voters; nothing was changed";
const CONTENDED: &str = "TRYAGAIN other changes of users, settings or functions came first; nothing was changed";
const ENDED: &str = "TRYAGAIN the cluster has just stopped sharing users, settings and functions; nothing was changed";
const DEMOTED: &str = "TRYAGAIN your user was deleted, turned off or given other rights meanwhile; nothing was changed";
const UNDECIDED: &str = "UNKNOWN too few voters answer; the change may still come: repeat it when they are back";

/// Whether this node follows the catalog of its cluster. Otherwise it has its own users and settings.
pub(crate) fn is_shared(core: &CoreRc) -> bool {
    core.topology.shares_catalog.load(Ordering::Acquire)
}

/// Makes the change that `plan` derives from core 0 and the present catalog, which it may have to do several times.
/// Succeeds when all members that run follow it. The caller keeps its connection if this change turns its user off.
pub(super) async fn change<T: Send + 'static>(
    core: &CoreRc,
    caller: &Caller,
    plan: impl Fn(&CoreRc, &CatalogChange) -> Result<(CatalogChange, T), String> + Send + 'static,
) -> Result<T, Refused> {
    // Without a catalog, the change would begin one that has nothing else.
    change_or_begin(core, caller, Box::new(move |core, all| plan(core, all.ok_or(ENDED)?))).await
}

type CatalogPlan<T> = Box<dyn Fn(&CoreRc, Option<&CatalogChange>) -> Result<(CatalogChange, T), String> + Send>;

/// The same for a plan that is also asked if the cluster has no catalog.
async fn change_or_begin<T: Send + 'static>(
    core: &CoreRc,
    caller: &Caller,
    plan: CatalogPlan<T>,
) -> Result<T, Refused> {
    // A change may wait for seconds, and must not undo one that has taken its caller's rights meanwhile.
    let admitted = caller.user.clone().map(|user| (standing(core, &user), user));
    let plan = move |core: &CoreRc, all: Option<&CatalogChange>| match &admitted {
        Some((before, user)) if before.is_none() || *before != standing(core, user) => Err(DEMOTED.to_owned()),
        _ => plan(core, all),
    };
    let id = random_seed().max(1);
    let own = OwnChange { record: id, client: caller.client.id, user: caller.user_name().to_owned() };
    let work = async move |core: &CoreRc| {
        let turn = core.topology.catalog_changes.take().await;
        with_control(core, |control| control.catalog.own_change = Some(own));
        // A log that an earlier change could not trim may be full.
        trim(core).await;
        let mut outcome = agree(core, id, plan).await;
        if outcome.is_ok() {
            outcome = spreading::spread(core).await.and(outcome);
            trim(core).await;
        }
        with_control(core, |control| control.catalog.own_change = None);
        drop(turn);
        // For tools that read the data directory. The task that the change has started logs a failure.
        let _ = files::save_for_backups(core).await;
        outcome
    };
    on_first_core(core, work).await.ok_or(STOPPING)?
}

/// Whether a user is on, and its rights; `None` if it was deleted.
fn standing(core: &CoreRc, user: &SessionUser) -> Option<(bool, Vec<u8>)> {
    let users = &core.state.borrow().users;
    let rights = users.present(Some(user))?.rights.describe();
    Some((users.get(user.name.as_bytes()).is_none_or(|user| user.is_enabled()), rights))
}

/// Has the voters append the planned change as the record `id`.
async fn agree<T>(
    core: &CoreRc,
    id: u64,
    plan: impl Fn(&CoreRc, Option<&CatalogChange>) -> Result<(CatalogChange, T), String>,
) -> Result<T, Refused> {
    // A try whose outcome is unknown may be chosen later. It shares its id with all further ones.
    let (began, mut undecided) = (Instant::now(), None);
    let refusal = loop {
        if view::seen(core).is_none_or(|view| view.isolated || view.me == NodeNo(0)) {
            break CUT_OFF.to_owned();
        }
        if follow::catch_up(core).await {
            if let Some(value) = undecided.take_if(|_| log(core).is_some_and(|log| log.after(id).is_some())) {
                return Ok(value);
            }
            let held = with_control(core, |control| control.catalog.copy.clone()).flatten();
            let head = held.as_ref().map(|copy| copy.head);
            let (change, value) = match plan(core, held.map(|copy| copy.all).as_ref()) {
                Ok(planned) => planned,
                Err(why) => break why,
            };
            if let Some(why) = ask_for_objections(core, &change).await {
                break why;
            }
            let is_empty = change == CatalogChange::default();
            let step = if is_empty { CatalogStep::Check } else { CatalogStep::Append(change.record(id)) };
            match view::propose(core, MapChange::Catalog { head, step }).await {
                Ok(()) | Err(ProposalError::Refused(MapRefusal::CatalogUpToDate)) => return Ok(value),
                Err(ProposalError::Unknown) => undecided = Some(value),
                Err(ProposalError::Refused(MapRefusal::Stale)) => {}
                Err(why) => break format!("CLUSTERDOWN {why}"),
            }
        }
        if began.elapsed() > 2 * PATIENCE {
            break CONTENDED.to_owned();
        }
        executor::sleep(Duration::from_millis(random_seed() % PAUSE_MS)).await;
    };
    Err(if undecided.is_some() { UNDECIDED.into() } else { refusal.into() })
}

/// The log in the newest map.
fn log(core: &CoreRc) -> Option<CatalogLog> {
    with_control(core, |control| control.map()?.catalog.clone()).flatten()
}

fn epoch(core: &CoreRc) -> u64 {
    with_control(core, |control| control.map().map(|map| map.epoch)).flatten().unwrap_or(0)
}

/// The error for a change that another member could not follow.
async fn ask_for_objections(core: &CoreRc, change: &CatalogChange) -> Option<String> {
    let (default, mut settings) = (change.users.get(DEFAULT_USER).and_then(Option::as_ref), change.settings.clone());
    let opens = default.is_some_and(|user| user.is_open());
    if default.is_some_and(|user| user.is_restricted()) {
        settings.insert(ANY_LOGIN.to_owned(), None);
    }
    if let Some(why) = objection(core, &change.settings, opens) {
        return Some(format!("ERR {why}"));
    } else if settings.is_empty() && !opens {
        return None;
    }
    let about = Inquiry::Objection { settings, opens };
    let answers = inquiries::ask::<Option<String>>(core, inquiries::others(core), &about, PATIENCE).await;
    let (member, why) = answers.into_iter().find_map(|(member, why)| Some((member, why?)))?;
    Some(format!("ERR nothing was changed, because of the node at {}: {why}", member.about.client))
}

/// Why this node cannot take these settings, or a user `default` who needs no password.
pub(super) fn objection(core: &CoreRc, values: &BTreeMap<String, Option<String>>, opens: bool) -> Option<String> {
    let settings = &core.state.borrow().settings;
    if let Err(open) = settings.config.find_open_port(false)
        && opens
        && !settings.config.insecure
    {
        return Some(format!("{}: give the user 'default' a password, or turn it off", open.problem));
    }
    let own = with_control(core, |control| control.catalog.own_users.clone()).flatten();
    let asks_for_login =
        own.map_or(settings.config.requirepass.is_some() || settings.config.aclfile.is_some(), |own| own.need_login());
    if opens && asks_for_login && !flags::is_single(core) {
        return Some("the node was started with a password: first restart the nodes without `requirepass`".to_owned());
    }
    if let Err(open) = settings.config.find_way_around(true)
        && values.contains_key(ANY_LOGIN)
        && !settings.config.insecure
    {
        return Some(format!("{}: {GIVE_SECRET}", open.problem));
    }
    let changes = settings.shared_changes(values);
    let refusal = settings.check(&changes).err().map(|(name, why)| format!("{name}: {why}"));
    refusal.or_else(|| guarantees::objection(core, &changes))
}

/// Shortens a long log, if most voters can save the catalog.
async fn trim(core: &CoreRc) {
    let Some(view) = view::seen(core) else { return };
    let Some(log) = view.map.catalog.as_ref().filter(|log| log.bytes() > TRIM_BYTES) else { return };
    let (map, about) = (&view.map, Inquiry::SaveCatalog { epoch: view.map.epoch });
    let members = inquiries::others(core).into_iter().chain(map.member(view.me).cloned()).collect();
    let answers = inquiries::ask::<bool>(core, members, &about, PATIENCE).await;
    let has_saved = |seat: &&NodeNo| answers.iter().any(|(member, has_saved)| member.seat == **seat && *has_saved);
    if [&map.voters, &map.next_voters]
        .iter()
        .all(|all| all.is_empty() || 2 * all.iter().filter(has_saved).count() > all.len())
    {
        // The next change tries again.
        let _ = view::propose(core, MapChange::Catalog { head: Some(log.head()), step: CatalogStep::Trim }).await;
    }
}
