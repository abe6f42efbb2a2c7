//! `SCRIPT`, and which script a call means.
//!
//! Not here: running one (`atomic`).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use gridkv_engine::command::Spec;
use gridkv_engine::reply::Reply;

use super::{Answered, Refused, word};
use crate::cores::CoreRc;
use crate::data::atomic::script;
use crate::data::atomic::sources::ScriptSource;

const UNKNOWN: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// The script that this command names by its text or by its hash; or the library of a function.
pub(super) fn source_of(core: &CoreRc, spec: &Spec, script: &[u8]) -> Result<Arc<ScriptSource>, Refused> {
    let known = &core.topology.scripts;
    if spec.name.starts_with("fcall") {
        return Ok(known.functions.load().source_of(script)?);
    }
    if spec.name.starts_with("evalsha") {
        return known.get(script).ok_or(UNKNOWN.into());
    }
    let name = script::name_of(script)?;
    if let Some(source) = known.get(&name) {
        return Ok(source);
    }
    let source = ScriptSource::new(name, script);
    script::check(&source, &core.state.borrow().settings.for_work())?;
    known.remember(&source);
    Ok(source)
}

pub(super) fn answer(core: &CoreRc, spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let known = &core.topology.scripts;
    match (spec.last_name(), &args[2..]) {
        ("load", [text]) => {
            let source = source_of(core, spec, text)?;
            known.load(&source)?;
            out.bulk(&source.name);
        }
        ("show", [name]) => out.bulk(&known.get(name).ok_or(UNKNOWN)?.text),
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
