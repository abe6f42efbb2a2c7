//! `KEYS` and `DBSIZE` on a node that is alone and has several cores. They show one moment, so a key that is renamed
//! meanwhile is neither missed nor counted twice.
//!
//! Not here: those of a cluster (`scans`).

use gridkv_engine::command::{Merge, Route, Spec};
use gridkv_engine::reply::Reply;
use gridkv_net::budget::{FREE_BYTES, Reservation, Urgency};
use gridkv_net::errors::error_in;

use crate::clients::Caller;
use crate::cluster::requests::level_of;
use crate::commands::Answered;
use crate::coordinate::{at_one_moment, walks};
use crate::cores::CoreRc;
use crate::data::replies::RespReply;
use crate::data::room;
use crate::data::terms::ReplyTerms;

/// Whether the caller's command is answered here.
pub(super) fn covers(core: &CoreRc, caller: &Caller) -> bool {
    !core.topology.flushes.is_shared() && (!caller.is_at_core || caller.scans_cluster)
}

pub(super) async fn answer(
    core: &CoreRc,
    caller: &Caller,
    spec: &'static Spec,
    args: &[&[u8]],
    out: &mut dyn Reply,
) -> Answered {
    let database = Some(caller.database.inner(b"").into_owned()).filter(|mark| !mark.is_empty());
    let words = Vec::from_iter(args.iter().map(|arg| arg.to_vec()).chain(database));
    let (protocol, is_limited) = (caller.protocol, caller.client.id != 0);
    let look = move |core: &CoreRc| {
        let (state, args) = (&mut *core.state.borrow_mut(), Vec::from_iter(words.iter().map(Vec::as_slice)));
        let (need, mut reserved) = (room::of_command(&mut state.store, state.now, spec, &args), Reservation::default());
        let budget = state.mesh.budget();
        if is_limited && need.bytes > FREE_BYTES && !budget.grant(&mut reserved, need, Urgency::Next) {
            return Err(budget.refusal(&reserved, need));
        }
        let mut bytes = Vec::new();
        let count =
            state.runner().call(spec, &args, &mut ReplyTerms::default(), &mut RespReply::new(protocol, &mut bytes));
        match error_in(&bytes) {
            Some(text) => Err(String::from_utf8_lossy(text).into_owned()),
            None => Ok((count, bytes, reserved)),
        }
    };
    let walk = async || at_one_moment(core, look.clone()).await.map_err(String::from);
    let parts = walks::at_rest(core, level_of(caller.level), walk).await?.into_iter().collect::<Result<Vec<_>, _>>()?;
    let count: i64 = parts.iter().map(|(count, ..)| count).sum();
    if spec.route == Route::Every(Merge::Concat) {
        out.array(count as usize);
        parts.into_iter().for_each(|(_, bytes, _reserved)| _ = out.encoded(&bytes));
    } else {
        out.integer(count);
    }
    Ok(())
}
