//! `SYNC` and `DUMPALL`: all keys of a node or its cluster as of one moment, in a reply that leaves while it is made.
//!
//! ```text
//!   SYNC      $EOF:mark │ an RDB file │ mark
//!   DUMPALL   $ JSON: format, source, losses, made, keys │ $ fields: rules, commands, libraries │ $ page … │
//!             +OK, or an error
//! ```
//!
//! The commands make the users and settings; each is a field of fields. A [page](gridkv_engine::capture) has whole
//! items. A file has no place for an error, so the connection of a `SYNC` that fails is closed.
//!
//! Not here: the moment and the order of the pages ([`CaptureReader`]), and the pace of the client (`outlet`).

mod outlet;

use gridkv_engine::capture::CaptureItem;
use gridkv_engine::command::Spec;
use gridkv_engine::rdb::{KeyRecords, RdbDialect, RdbWriter};
use gridkv_engine::reply::Reply;
use gridkv_net::request::packed::joined;
use gridkv_net::resp::{Protocol, Writer};
use serde_json::json;

use crate::clients::Caller;
use crate::clock::{random_seed, unix_ms};
use crate::commands::{Answered, catalog, view};
use crate::coordinate::{CaptureReader, layout};
use crate::cores::CoreRc;
use crate::cores::gather::{STOPPING, on_core};
use crate::data::capture::UNREADABLE_CAPTURE;
use outlet::ReplyOutlet;

/// The number of the form of `DUMPALL`'s reply.
const FORMAT: u32 = 1;
const INCOMPLETE: &str = "LOADING this node has only a part of its primary's keys so far";
const IN_MEMORY: &str = "a vector takes all bytes";

/// Runs either command. `out` gets the end of the reply.
pub(super) async fn answer(core: &CoreRc, caller: &Caller, spec: &Spec, args: &[&[u8]], out: &mut Vec<u8>) -> Answered {
    let is_file = spec.name == "sync";
    if is_file {
        caller.sync_options.allows_file()?;
    }
    let mut outlet = ReplyOutlet::open(core, caller, spec, args).await?;
    let whole_since = core.topology.lifecycle.copy.whole_since().ok_or(INCOMPLETE)?;
    let reader = match is_file && caller.sync_options.skips_keys {
        true => None,
        false => Some(CaptureReader::begin(core).await?),
    };
    if core.topology.lifecycle.copy.whole_since() != Some(whole_since) {
        return Err(INCOMPLETE.into());
    }
    match reader {
        Some(reader) if !is_file => send_pages(core, reader, &mut outlet, out).await,
        reader => send_file(core, reader, &mut outlet, out).await.inspect_err(|_| outlet.break_off()),
    }
}

fn libraries(core: &CoreRc) -> Vec<Vec<u8>> {
    core.topology.scripts.functions.load().libraries().map(|(_, library)| library.code.as_bytes().to_vec()).collect()
}

async fn send_file(
    core: &CoreRc,
    mut reader: Option<CaptureReader>,
    outlet: &mut ReplyOutlet<'_>,
    out: &mut Vec<u8>,
) -> Answered {
    let mark = format!("{:016x}{:016x}{:08x}", random_seed(), random_seed(), random_seed() as u32);
    // Every Redis since 7.0 and every Valkey loads the usual dialect, but that has no expiries of fields.
    let is_exact = reader.as_ref().is_some_and(|reader| reader.has_expiring_fields);
    let mut bytes = format!("$EOF:{mark}\r\n").into_bytes();
    let mut file = RdbWriter::new(&mut bytes, if is_exact { KeyRecords::EXACT } else { RdbDialect::Redis70 });
    libraries(core).iter().for_each(|code| file.add_library(code));
    let mut is_within_record = false;
    if let Some(reader) = &mut reader {
        reader.is_exact = is_exact;
        while let Some(page) = reader.next_page().await? {
            let mut rest = &page[..];
            while let Some(item) = CaptureItem::take(&mut rest) {
                // The first parts of a long collection may be empty.
                if item.bytes.is_empty() && item.is_unfinished {
                    continue;
                }
                match std::mem::replace(&mut is_within_record, item.is_unfinished) {
                    true => file.add_rest(item.bytes),
                    false => file.add_record(item.bytes).then_some(()).ok_or(UNREADABLE_CAPTURE)?,
                }
            }
            let written = file.write_added().expect(IN_MEMORY);
            outlet.send(&[written]).await?;
            written.clear();
        }
    }
    file.finish().expect(IN_MEMORY);
    outlet.send(&[&bytes]).await?;
    out.extend(mark.bytes());
    Ok(())
}

async fn send_pages(
    core: &CoreRc,
    mut reader: CaptureReader,
    outlet: &mut ReplyOutlet<'_>,
    out: &mut Vec<u8>,
) -> Answered {
    let (made, libraries) = (unix_ms(), joined(libraries(core)));
    let commands = on_core(core, 0, catalog::files::present_commands).await.ok_or(STOPPING)??;
    let commands = joined(commands.iter().map(joined));
    let rules = layout::present(core).await?.rules().named.placement().as_bytes().to_vec();
    let (source, losses): (_, u64) = match on_core(core, 0, view::seen).await.flatten() {
        Some(view) => {
            let losses = view.map.placements.iter().map(|placement| u64::from(placement.losses));
            (format!("cluster {:016x}", view.map.cluster), losses.sum())
        }
        None => (format!("node {:016x}", core.state.borrow().settings.facts.data_id), 0),
    };
    let head = json!({ "format": FORMAT, "source": source, "losses": losses, "made": made, "keys": reader.keys });
    let mut bytes = Vec::new();
    for part in [head.to_string().into_bytes(), joined([rules, commands, libraries])] {
        Writer::new(Protocol::Resp2, &mut bytes).bulk(&part);
    }
    outlet.send(&[&bytes]).await?;
    reader.is_exact = true;
    while let Some(page) = reader.next_page().await? {
        outlet.send(&[format!("${}\r\n", page.len()).as_bytes(), &page, b"\r\n"]).await?;
    }
    Writer::new(Protocol::Resp2, out).ok();
    Ok(())
}
