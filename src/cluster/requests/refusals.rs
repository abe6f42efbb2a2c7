//! The replies to writes that a full node of the cluster refuses. They name that node, which may be any replica. Pure.
//!
//! Not here: which node is full, and for which writes ([`gridkv_cluster::log`]).

use gridkv_cluster::generation::PieceRefusal;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::{DiskRoom, DiskShortage};
use gridkv_cluster::map::Map;
use gridkv_cluster::spanning::step::PASSED;
use gridkv_engine::command::{Flags, Spec};
use gridkv_engine::store::StoreError;
use gridkv_net::frame::ReplyStatus;
use gridkv_net::request::packed::{Transaction, discarded, fields, joined};
use gridkv_net::request::{RemoteAnswer, Request};

use super::encoding::{self, LoggedRequest};
use super::runs;
use crate::data::share::{CheckReply, PreparedShare, SHARE_FORM, ShareRequest};

/// A longer reply is no refusal.
const LONGEST_REFUSAL: usize = 1024;

fn name_of(map: &Map, node: NodeNo) -> String {
    let about = map.member(node).map(|member| &member.about);
    about.map_or(format!("node number {}", node.0), |it| format!("node {} (for clients {})", it.peer, it.client))
}

fn disk_text(map: &Map, node: NodeNo) -> String {
    format!("MISCONF the disk of {} is nearly full; writes are refused until there is room", name_of(map, node))
}

/// See [`gridkv_cluster::log::RequestRunner::refuse_for_disk`]. The primary finds out what a script does.
#[cold]
pub(super) fn refuse_for_disk(map: &Map, request: &[u8], shortage: DiskShortage, reply: &mut Vec<u8>) -> bool {
    if let [encoding::RUN, ..] = encoding::unstamped(request).1 {
        // While there is room for removals, each command finds out for itself. Otherwise they go one by one.
        let is_refused = shortage.room > DiskRoom::Removals;
        is_refused.then(|| runs::note_refusal(reply, (0, PieceRefusal::Unfit)));
        return is_refused;
    }
    let adds = |spec: &Spec, _: &[&[u8]]| spec.flags.contains(Flags::DENYOOM);
    let (adds, is_transaction) = encoding::with_request(request, None, |request| match request {
        Ok(LoggedRequest::Keyed(Request::Set(..), _)) => (true, false),
        Ok(LoggedRequest::Keyed(Request::Command(spec, args, _), _)) => (adds(spec, args), false),
        Ok(LoggedRequest::Keyed(Request::Exec(packed, _), _)) => {
            (Transaction::read(packed).is_ok_and(|all| all.any(adds)), true)
        }
        _ => (false, false),
    });
    let is_refused = adds || shortage.room > DiskRoom::Removals;
    if is_refused {
        let mut text = disk_text(map, shortage.node);
        text.extend((shortage.room == DiskRoom::Clearing).then_some(", and so are deletes; FLUSHALL still works"));
        encoding::push_error(reply, &if is_transaction { discarded(&text) } else { text });
    }
    is_refused
}

/// See [`gridkv_cluster::log::RequestRunner::name_full_node`].
#[inline(never)]
pub(super) fn name_full_node(map: &Map, request: &[u8], [memory, disk]: [NodeNo; 2], reply: &mut Vec<u8>) {
    let with_name = |bytes: &[u8]| {
        let (text, no_memory) = (str::from_utf8(bytes).ok(), StoreError::OutOfMemory.to_string());
        let named = text
            .filter(|text| text.len() <= LONGEST_REFUSAL)?
            .replacen(&no_memory, &format!("{no_memory} The memory of {} is full.", name_of(map, memory)), 1)
            .replacen(&StoreError::DiskFull.to_string(), &disk_text(map, disk), 1);
        Some(named)
    };
    if encoding::moved_floor(reply).is_some() {
        return;
    } else if let [SHARE_FORM, share @ ..] = encoding::unstamped(request).1 {
        return name_in_share(ShareRequest::read(share), reply, with_name);
    } else if let [encoding::RUN, ..] = encoding::unstamped(request).1 {
        return runs::rewrite_errors(reply, with_name);
    }
    let Some((RemoteAnswer { status, aux, bytes }, reads)) = encoding::read_reply(reply) else { return };
    let is_work = || encoding::with_request(request, None, |request| matches!(request, Ok(LoggedRequest::Work(_))));
    let is_error = match (status, bytes) {
        (ReplyStatus::Error, _) | (ReplyStatus::Encoded, [b'-', ..]) => true,
        (ReplyStatus::Value, [0, b'-', ..]) => is_work(),
        _ => false,
    };
    let Some(named) = is_error.then(|| with_name(bytes)).flatten() else { return };
    *reply = named.into_bytes();
    encoding::end_reply(reply, 0, status, aux, reads);
}

/// The same for the requests of transactions and scripts that can be refused.
fn name_in_share(request: Option<ShareRequest<'_>>, reply: &mut Vec<u8>, with_name: impl Fn(&[u8]) -> Option<String>) {
    let named = |text: String| with_name(text.as_bytes()).unwrap_or(text);
    match request {
        Some(request @ (ShareRequest::Check { .. } | ShareRequest::Prepare(_))) => {
            let all = std::mem::take(reply);
            let mut checked = &all[..];
            if matches!(request, ShareRequest::Prepare(_)) && all.first() == Some(&PASSED) {
                PreparedShare::take(&mut checked).into_iter().for_each(|prepared| prepared.write(reply));
            }
            match CheckReply::read(checked) {
                CheckReply::Refused(text) => CheckReply::Refused(named(text)).write(reply),
                CheckReply::Passed { keys, full } => CheckReply::Passed { keys, full: full.map(named) }.write(reply),
                other => other.write(reply),
            }
        }
        Some(ShareRequest::Works(_)) => {
            let is_error = |result: &&[u8]| matches!(result, [0, 0, b'-', ..] | [1, ..]);
            let Some(results) = fields(reply).filter(|results| results.iter().any(is_error)) else { return };
            let named = |result: &[u8]| is_error(&result).then(|| with_name(result)).flatten().map(String::into_bytes);
            *reply = joined(results.into_iter().map(|result| named(result).unwrap_or_else(|| result.to_vec())));
        }
        _ => {}
    }
}
