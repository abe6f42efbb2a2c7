//! `CLIENT UNBLOCK`, for a client of any node; `CLIENT PAUSE` and `CLIENT UNPAUSE`, for those of this node, or of all
//! where the cluster is one server.
//!
//! Not here: which commands a pause holds back ([`gridkv_net::session`]).

use std::collections::BTreeSet;

use gridkv_engine::reply::Reply;
use gridkv_net::session::PausedCommands;

use crate::clients::Caller;
use crate::commands::inquiries::{Inquiry, PauseOrder, ask_about_clients, ask_others, is_one_server, silent};
use crate::commands::{Answered, SYNTAX, integer, view, word};
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, on_core};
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
pub(super) async fn pause(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let lets_reads_pass = match args[3..] {
        [] => false,
        [mode] if word(mode, "all") => false,
        [mode] if word(mode, "write") => true,
        [_] => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()),
        _ => return Err(SYNTAX.into()),
    };
    let ms = integer(args[2]).map_err(|_| "ERR timeout is not an integer or out of range")?;
    let ms = u64::try_from(ms).map_err(|_| "ERR timeout is negative")?;
    set_pause(core, caller, Some(PauseOrder { ms, lets_reads_pass })).await.map(|()| out.ok())
}

/// `CLIENT UNPAUSE`
pub(super) async fn unpause(core: &CoreRc, caller: &Caller, out: &mut dyn Reply) -> Answered {
    set_pause(core, caller, None).await.map(|()| out.ok())
}

async fn set_pause(core: &CoreRc, caller: &Caller, order: Option<PauseOrder>) -> Answered {
    pause_here(core, order).await;
    if !is_one_server(core, caller) {
        return Ok(());
    }
    let answers = ask_others::<bool>(core, Inquiry::Pause(order)).await;
    // A member that seems to be down may only be frozen, and have clients again in a moment.
    let unheard = on_core(core, 0, view::seen).await.flatten().and_then(|view| silent(&view, &answers).pop());
    unheard.map_or(Ok(()), |node| {
        Err(format!("UNKNOWN the node {node} does not answer; all others have followed: repeat the command").into())
    })
}

/// Begins or ends the pause of this node's clients.
pub(super) async fn pause_here(core: &CoreRc, order: Option<PauseOrder>) {
    let wanted = order.map(|PauseOrder { ms, lets_reads_pass }| ClientPause {
        commands: if lets_reads_pass { PausedCommands::Writes } else { PausedCommands::All },
        until: after_ms(ms),
    });
    let follow = move |core: &CoreRc| {
        let state = &mut *core.state.borrow_mut();
        let pause = wanted.map(|new| {
            let old = state.blocked.pause.unwrap_or(new);
            ClientPause { commands: new.commands.max(old.commands), until: new.until.max(old.until) }
        });
        state.set_pause(pause);
    };
    each_core(core, follow).await;
}
