//! `REPLICAOF` and `ROLE`: the server that this node follows.
//!
//! An order is decided on core 0, where orders of several clients meet. All cores refuse writes of clients before the
//! first byte of the primary arrives, and accept them again when its last change is applied.

use std::sync::Arc;

use gridkv_engine::reply::Reply;

use crate::commands::{Answered, Refused, word};
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, on_core};
use crate::follow::{Following, LinkStart, LinkState, PrimaryLink};

const STOPPING: &str = "ERR the node is stopping";
const SHARED: &str = "ERR REPLICAOF replaces all data of this node, and other nodes hold a part of it: send it to a \
                      node that is alone, and let others join after REPLICAOF NO ONE";
const NO_PORT: &str = "ERR this node has no port for clients, which REPLICAOF needs: set `listen`";

/// `REPLICAOF host port` and `REPLICAOF NO ONE`.
pub(crate) async fn follow(core: &CoreRc, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    if word(args[1], "no") && word(args[2], "one") {
        stop(core).await?;
        out.ok();
        return Ok(());
    }
    let host = String::from_utf8(args[1].to_vec()).map_err(|_| "ERR the name of the host is not text")?;
    let port = std::str::from_utf8(args[2]).ok().and_then(|port| port.parse::<u16>().ok());
    let port = port.filter(|port| *port != 0).ok_or("ERR Invalid master port")?;
    if core.topology.flushes.is_shared() {
        return Err(SHARED.into());
    }
    if core.connections.borrow().is_none() {
        return Err(NO_PORT.into());
    }
    match begin(core, host, port).await? {
        true => out.ok(),
        false => out.simple("OK Already connected to specified master"),
    }
    Ok(())
}

/// Follows a server instead of the present one. Returns false if it is the same.
async fn begin(core: &CoreRc, host: String, port: u16) -> Result<bool, Refused> {
    let (link, alive) = PrimaryLink::new(host, port);
    let changed = on_core(core, 0, move |core| {
        let following = &mut core.state.borrow_mut().following;
        let old = following.primary.clone();
        let is_same = |old: &Arc<PrimaryLink>| !old.has_ended() && (&old.host, old.port) == (&link.host, link.port);
        if old.as_ref().is_some_and(is_same) {
            return None;
        }
        *following = Following { number: following.number + 1, primary: Some(link) };
        Some((old, following.clone()))
    });
    let Some((old, following)) = changed.await.ok_or(STOPPING)? else { return Ok(false) };
    if let Some(old) = old {
        old.stop();
        old.ended().await;
    }
    let number = following.number;
    each_core(core, move |core| core.state.borrow_mut().follow(&following)).await;
    let begun = on_core(core, 0, move |core| {
        let start = {
            let state = core.state.borrow();
            // Another order may have come meanwhile.
            let Some(link) = state.following.primary.clone().filter(|_| state.following.number == number) else {
                return Ok(());
            };
            let config = &state.settings.config;
            let login = (config.masteruser.clone(), config.masterauth.clone());
            let listens = state.settings.facts.listen.map_or(0, |addr| addr.port());
            let keyspace = core.topology.owners.keyspace();
            LinkStart::new(link, alive, login, listens, keyspace, config.limits.max_value)
        };
        let fd = start.begin()?;
        let mut connections = core.connections.borrow_mut();
        let taken = connections.as_mut().map_or(Ok(()), |connections| connections.take_primary(&core.parts(), fd));
        drop(connections);
        core.kick();
        taken
    });
    if let Err(error) = begun.await.ok_or(STOPPING)? {
        stop(core).await?;
        return Err(format!("ERR this node cannot follow a server: {error}").into());
    }
    Ok(true)
}

/// Follows nobody any more, when everything that the server has sent is applied.
async fn stop(core: &CoreRc) -> Result<(), Refused> {
    let current = on_core(core, 0, |core| core.state.borrow().following.clone()).await.ok_or(STOPPING)?;
    let Some(link) = current.primary else { return Ok(()) };
    link.stop();
    link.ended().await;
    let nobody = on_core(core, 0, move |core| {
        let following = &mut core.state.borrow_mut().following;
        if following.number == current.number {
            *following = Following { number: current.number + 1, primary: None };
        }
        following.clone()
    });
    let nobody = nobody.await.ok_or(STOPPING)?;
    each_core(core, move |core| core.state.borrow_mut().follow(&nobody)).await;
    Ok(())
}

/// `ROLE`: a master without replicas, or a replica with its master.
pub(crate) fn role(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    let Some(link) = core.state.borrow().following.primary.clone() else {
        out.array(3);
        out.bulk(b"master");
        out.integer(0);
        out.array(0);
        return Ok(());
    };
    out.array(5);
    out.bulk(b"slave");
    out.bulk(link.host.as_bytes());
    out.integer(link.port.into());
    out.bulk(match link.state() {
        LinkState::Down => b"connect",
        LinkState::Waiting | LinkState::Copying => b"sync",
        LinkState::Up => b"connected",
    });
    out.integer(link.numbers().applied as i64);
    Ok(())
}
