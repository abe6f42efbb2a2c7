//! `CLIENT UNBLOCK`, for a client of any node; `CLIENT PAUSE` and `CLIENT UNPAUSE`, for those of this node.
//!
//! Not here: which commands a pause holds back ([`gridkv_net::session`]).

use std::collections::BTreeSet;

use gridkv_engine::reply::Reply;
use gridkv_net::session::PausedCommands;

use crate::commands::inquiries::{Inquiry, ask_about_clients};
use crate::commands::{Answered, SYNTAX, integer, word};
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::data::blocked::ClientPause;
use crate::data::blocked::call::Interruption;
use crate::data::blocked::callers::after_ms;

/// The clients of a core that wait for a change, or for the end of a pause.
pub(super) fn clients(core: &CoreRc) -> BTreeSet<u64> {
    let (state, connections) = (core.state.borrow(), core.connections.borrow());
    let paused = connections.iter().filter(|_| state.blocked.pause.is_some()).flat_map(|all| all.paused_clients());
    state.blocked.callers.parked_clients().chain(paused).collect()
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`
pub(super) async fn unblock(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let is_error = match args[3..] {
        [] => false,
        [reason] if word(reason, "timeout") => false,
        [reason] if word(reason, "error") => true,
        [_] => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
        _ => return Err(SYNTAX.into()),
    };
    let client = integer(args[2])? as u64;
    let has_waited = unblock_here(core, client, is_error).await
        || ask_about_clients(core, [client], Inquiry::Unblock { client, is_error }).await?.contains(&true);
    out.integer(has_waited.into());
    Ok(())
}

/// Ends the wait of a client of this node. Returns whether there was one.
pub(super) async fn unblock_here(core: &CoreRc, client: u64, is_error: bool) -> bool {
    let (client, why) = (Some(client), if is_error { Interruption::Unblocked } else { Interruption::Timeout });
    let interrupt = move |core: &CoreRc| {
        let blocked = &mut core.state.borrow_mut().blocked;
        let call = blocked.callers.calls().find(|call| call.terms.client == client).cloned();
        core.kick();
        call.is_some_and(|call| call.command.timeout_ms.is_some() && blocked.interrupt(&call, why))
    };
    each_core(core, interrupt).await.contains(&true)
}

/// `CLIENT PAUSE milliseconds [WRITE | ALL]`. A pause that is under way becomes neither shorter nor milder.
pub(super) async fn pause(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let commands = match args[3..] {
        [] => PausedCommands::All,
        [mode] if word(mode, "all") => PausedCommands::All,
        [mode] if word(mode, "write") => PausedCommands::Writes,
        [_] => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()),
        _ => return Err(SYNTAX.into()),
    };
    let ms = integer(args[2]).map_err(|_| "ERR timeout is not an integer or out of range")?;
    let until = after_ms(u64::try_from(ms).map_err(|_| "ERR timeout is negative")?);
    let begin = move |core: &CoreRc| {
        let state = &mut *core.state.borrow_mut();
        let before = state.blocked.pause.unwrap_or(ClientPause { commands, until });
        state.set_pause(Some(ClientPause { commands: commands.max(before.commands), until: until.max(before.until) }));
    };
    each_core(core, begin).await;
    out.ok();
    Ok(())
}

/// `CLIENT UNPAUSE`
pub(super) async fn unpause(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    each_core(core, |core| core.state.borrow_mut().set_pause(None)).await;
    out.ok();
    Ok(())
}
