//! `SCRIPT`.
//!
//! Not here: running one (`coordinated`).

use std::sync::atomic::Ordering;

use gridkv_engine::command::Spec;
use gridkv_engine::reply::Reply;

use super::{Answered, Refused, word};
use crate::coordinate::source_of;
use crate::cores::CoreRc;
use crate::data::atomic::sources::UNKNOWN_SCRIPT;

pub(super) fn answer(core: &CoreRc, spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let known = &core.topology.scripts;
    match (spec.last_name(), &args[2..]) {
        ("load", [text]) => {
            let source = source_of(core, spec, text).map_err(Refused)?;
            known.load(&source)?;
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
            out.ok();
        }
        _ => return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
    }
    Ok(())
}
