//! `SCRIPT`.
//!
//! All nodes of a cluster keep a loaded script. They need not agree on anything, because its name follows from its
//! text. The node that loads it sends it to the others; one that starts, or has a link again, asks for what it lacks.
//! A script of `EVAL` stays on its node, until another node gets its name from a client and asks for it.
//!
//! Not here: running one (`coordinated`).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use data_encoding::BASE64;
use gridkv_cluster::map::Member;
use gridkv_engine::command::{CommandId, Spec};
use gridkv_engine::reply::Reply;
use gridkv_net::request::packed::Transaction;

use super::inquiries::{self, Inquiry, PATIENCE, ask_others};
use super::{Answered, Refused, view, word};
use crate::coordinate::source_of;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::atomic::script;
use crate::data::atomic::sources::{ScriptSource, UNKNOWN_SCRIPT};

/// A longer script does not fit into a message, and stays on its node.
const LONGEST_SENT: usize = 6 << 20;
/// An answer takes no further script from this size on.
const PAGE_BYTES: usize = 1 << 20;
/// How many members a node asks when it starts.
const ASKED: usize = 2;
/// For how many scripts a request asks, and how long it waits for each. A client sends any other one again.
const MOST_MISSING: usize = 32;
const SHORT_PATIENCE: Duration = Duration::from_millis(200);

pub(super) async fn answer(core: &CoreRc, spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let known = &core.topology.scripts;
    if matches!(spec.last_name(), "show" | "exists") {
        fetch_missing(core, args[2..].iter().filter_map(|name| missing(core, name)).collect()).await;
    }
    match (spec.last_name(), &args[2..]) {
        ("load", [text]) => {
            let source = source_of(core, spec, text).map_err(Refused)?;
            known.load(&source)?;
            if core.clustered && text.len() <= LONGEST_SENT {
                ask_others::<bool>(core, Inquiry::LoadScript(BASE64.encode(text))).await;
            }
            out.bulk(&source.name);
        }
        ("show", [name]) => out.bulk(&known.get(name).ok_or(UNKNOWN_SCRIPT)?.text),
        ("exists", names) => {
            out.array(names.len());
            names.iter().for_each(|name| out.integer(known.get(name).is_some().into()));
        }
        ("kill", _) if known.slow.load(Ordering::Relaxed) == 0 => {
            return Err("NOTBUSY No scripts in execution right now.".into());
        }
        ("kill", _) => {
            known.kills.fetch_add(1, Ordering::Relaxed);
            out.ok();
        }
        (_, options) if options.len() <= 1 && options.iter().all(|it| word(it, "sync") || word(it, "async")) => {
            known.flush();
            ask_others::<bool>(core, Inquiry::FlushScripts).await;
            out.ok();
        }
        _ => return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
    }
    Ok(())
}

/// Keeps a script that another node has checked. Returns whether there is room.
pub(super) fn keep(core: &CoreRc, encoded: &str) -> bool {
    let Ok(text) = BASE64.decode(encoded.as_bytes()) else { return false };
    script::name_of(&text).is_ok_and(|name| core.topology.scripts.load(&ScriptSource::new(name, &text)).is_ok())
}

/// The script with this name, for another node.
pub(super) fn named(core: &CoreRc, name: &str) -> Option<String> {
    let source = core.topology.scripts.get(name.as_bytes()).filter(|source| source.text.len() <= LONGEST_SENT);
    source.map(|source| BASE64.encode(&source.text))
}

/// A name, if only another node may know its script.
fn missing(core: &CoreRc, name: &[u8]) -> Option<String> {
    let is_missing = core.clustered && core.topology.scripts.with(name, |_| ()).is_none();
    (is_missing && name.len() == 40).then(|| String::from_utf8_lossy(name).into_owned())
}

/// Adds those among the names in a script or an `EXEC`, whose one argument is its packed transaction.
pub(super) fn add_missing(core: &CoreRc, spec: &Spec, args: &[&[u8]], names: &mut BTreeSet<String>) {
    if spec.id == CommandId::EXEC {
        Transaction::read(args[1]).expect("this node has packed it").any(|spec, args| {
            add_missing(core, spec, args, names);
            false
        });
    } else if spec.name.starts_with("evalsha") {
        names.extend(missing(core, args[1]));
    }
}

/// Asks the other nodes for these scripts.
pub(super) async fn fetch_missing(core: &CoreRc, names: BTreeSet<String>) {
    if names.is_empty() {
        return;
    }
    let fetch = async move |core: &CoreRc| {
        let mut members = inquiries::others(core);
        members.retain(|member| inquiries::runs(core, member.no));
        for name in names.into_iter().take(MOST_MISSING) {
            let found = inquiries::ask::<Option<String>>(core, members, &Inquiry::Script(name), SHORT_PATIENCE).await;
            let text = found.iter().find_map(|(_, text)| BASE64.decode(text.as_ref()?.as_bytes()).ok());
            if let Some((text, Ok(name))) = text.as_ref().map(|text| (text, script::name_of(text))) {
                core.topology.scripts.remember(&ScriptSource::new(name, text));
            }
            // A silent member delays a client only once.
            members = found.into_iter().map(|(member, _)| member).collect();
        }
    };
    Box::pin(inquiries::on_first_core(core, fetch)).await;
}

fn name_of(source: &ScriptSource) -> String {
    String::from_utf8_lossy(&source.name).into_owned()
}

/// Some loaded scripts that have none of these names.
pub(super) fn beyond(core: &CoreRc, known: &BTreeSet<String>) -> Vec<String> {
    let (loaded, mut bytes) = (core.topology.scripts.loaded(), 0);
    let lacking = loaded.iter().filter(|source| source.text.len() <= LONGEST_SENT && !known.contains(&name_of(source)));
    let page = lacking.take_while(|source| {
        let has_room = bytes < PAGE_BYTES;
        bytes += source.text.len();
        has_room
    });
    page.map(|source| BASE64.encode(&source.text)).collect()
}

/// Gets the scripts that the first of these members have loaded. On core 0.
pub(super) async fn fetch(core: &CoreRc, members: Vec<Member>) {
    for member in members.into_iter().take(ASKED) {
        loop {
            let about =
                Inquiry::Scripts { known: core.topology.scripts.loaded().iter().map(|it| name_of(it)).collect() };
            let page = inquiries::ask::<Vec<String>>(core, vec![member.clone()], &about, PATIENCE).await.pop();
            if !page.is_some_and(|(_, page)| !page.is_empty() && page.iter().all(|text| keep(core, text))) {
                break;
            }
        }
    }
}

/// The link to a member is back. The inquiry also makes the two compare their maps, and so their users, at once.
pub(crate) fn on_relinked(core: &CoreRc, peer: SocketAddr) {
    drop(spawn_counted(core, async move |core| {
        let Some(view) = view::seen(core) else { return };
        fetch(core, view.map.present().filter(|it| it.about.peer == peer && it.no != view.me).cloned().collect()).await;
    }));
}
