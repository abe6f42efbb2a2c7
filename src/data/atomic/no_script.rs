//! Takes the place of `script.rs` without the feature `lua`: each script is refused.

use gridkv_engine::command::Spec;
use gridkv_engine::database::Database;

use super::libraries::StoredFunction;
use super::sources::{ScriptName, ScriptSource};
use super::{WorkHalt, WorkReach, WorkResult};
use crate::data::CoreState;

const NO_LUA: &str = "ERR this node, or the primary of the keys, has no scripts: build the application that embeds it \
    with the feature `lua` of the crate gridkv";

pub(crate) fn name_of(_: &[u8]) -> Result<ScriptName, &'static str> {
    Err(NO_LUA)
}

pub(crate) fn check(_: &ScriptSource, _: &CoreState) -> Result<(), String> {
    Err(NO_LUA.into())
}

pub(crate) fn list_library(_: &[u8], _: &CoreState) -> Result<(String, Vec<StoredFunction>), String> {
    Err(NO_LUA.into())
}

pub(super) fn run(
    _: &mut WorkReach<'_, '_>,
    _: (&'static Spec, &[&[u8]], Database),
    _: (&[u8], &[u8]),
    _: &mut WorkResult,
    _: &mut Vec<u8>,
) -> Result<(), WorkHalt> {
    Err(WorkHalt::refused(NO_LUA))
}
