//! `REPLICAOF` and `ROLE`: the server that this node follows.
//!
//! Orders are carried out one at a time. All cores refuse writes of clients before the first byte of the primary
//! arrives, and accept them again when its last change is applied.
//!
//! Not here: the start of a link, and a cluster of several nodes (`following`).

use std::sync::Arc;
use std::thread;

use gridkv_engine::reply::Reply;
use gridkv_net::session::sentinel;

use crate::clients::Caller;
use crate::cluster::Level;
use crate::commands::following::{self, STOPPING};
use crate::commands::{Answered, Refused, word};
use crate::coordinate::walks;
use crate::cores::CoreRc;
use crate::cores::gather::{all_logged, each_core};
use crate::cores::transactions::each_core_unlocked;
use crate::follow::{LinkSettings, LinkState, PrimaryLink};

const SHARED: &str = "ERR REPLICAOF replaces all data of this node, and other nodes hold a part of it: send it to a \
                      node that is alone, or first run `gridkv-node admin replication log`";
const NO_PORT: &str = "ERR this node has no port for clients, which REPLICAOF needs: set `listen`";
const NO_HOST: &str = "ERR this is not the name or the address of a host";
/// No name in the DNS is longer.
const LONGEST_HOST: usize = 255;

/// `REPLICAOF host port` and `REPLICAOF NO ONE`.
pub(crate) async fn follow(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let is_sentinel = sentinel::is_name(&caller.client.name);
    let _turn = core.topology.following_orders.take().await;
    let old = core.state.borrow().following.link().cloned();
    let is_for_cluster = following::is_for_cluster(core);
    if is_sentinel && let Some(why) = sentinel::refusal(args, old.is_some()) {
        return Err(why.into());
    }
    if word(args[1], "no") && word(args[2], "one") {
        let warning = if is_for_cluster { following::stop(core).await? } else { stop(core, old).await? };
        match warning {
            None => out.ok(),
            Some(warning) => out.simple(warning),
        }
        return Ok(());
    }
    let is_host = |host: &&str| (1..=LONGEST_HOST).contains(&host.len()) && host.bytes().all(|b| b.is_ascii_graphic());
    let host = std::str::from_utf8(args[1]).ok().filter(is_host).ok_or(NO_HOST)?;
    let port = std::str::from_utf8(args[2]).ok().and_then(|port| port.parse::<u16>().ok());
    let port = port.filter(|port| *port != 0).ok_or("ERR Invalid master port")?;
    if core.topology.flushes.is_shared() && !is_for_cluster {
        return Err(SHARED.into());
    }
    if core.connections.borrow().is_none() {
        return Err(NO_PORT.into());
    }
    if let Some(old) = old {
        if old.state() != LinkState::Ended && !old.is_stopping() && (&*old.host, old.port) == (host, port) {
            out.simple("OK Already connected to specified master");
            return Ok(());
        }
        old.stop();
        old.ended().await;
    }
    match is_for_cluster {
        true => following::begin(core, host.to_owned(), port).await?,
        false => begin(core, host.to_owned(), port).await?,
    }
    out.ok();
    Ok(())
}

/// Follows a server. No other link is running.
async fn begin(core: &CoreRc, host: String, port: u16) -> Answered {
    let databases = core.state.borrow().settings.databases();
    let settings = LinkSettings::of(&core.state.borrow().settings.config, &core.topology.owners.rules(), databases);
    let (link, alive) = PrimaryLink::new(host, port, core.topology.lifecycle.copy.clone(), settings);
    tell_cores(core, Some(link.clone())).await;
    if let Err(refused) = following::start(core, &link, alive).await {
        if !core.topology.lifecycle.copy.is_incomplete() {
            tell_cores(core, None).await;
        }
        return Err(refused);
    }
    Ok(())
}

/// Follows nobody any more, when everything that the server has sent is applied. Returns the reply if data may be
/// missing. That is no error: a node must be able to go on after the death of its primary.
async fn stop(core: &CoreRc, link: Option<Arc<PrimaryLink>>) -> Result<Option<&'static str>, Refused> {
    let Some(link) = link else { return Ok(None) };
    let was_up = link.state() == LinkState::Up;
    link.stop();
    link.ended().await;
    let warning = if core.topology.lifecycle.copy.is_incomplete() {
        if let Err(refused) = empty(core).await {
            link.give_up(&refused.to_string());
            return Err(refused);
        }
        tracing::warn!("the copy of the primary's data was not complete: this node is empty now");
        Some("OK The copy was not complete: this node is empty now")
    } else if !was_up {
        tracing::warn!(
            "the link to the primary was not up: this node may lack the primary's data, or its last changes"
        );
        Some("OK The link to the primary was not up: this node may lack the primary's data, or its last changes")
    } else {
        None
    };
    tell_cores(core, None).await;
    Ok(warning)
}

/// Removes an incomplete copy, and then its mark.
async fn empty(core: &CoreRc) -> Answered {
    let failed = |why: &dyn std::fmt::Display| format!("ERR the copy is not complete, and cannot be removed: {why}");
    let flushes = &core.topology.flushes;
    if !flushes.begin(1) {
        return Err(failed(&"other nodes have joined; stop all, and empty their directories").into());
    }
    let _part = flushes.part();
    let clear = async || Ok::<_, String>(each_core_unlocked(core, |state, _| state.store.clear(state.now)).await);
    let cleared = walks::at_rest(core, Level::Quorum, clear).await?;
    if cleared.len() < core.topology.cores() || !all_logged(core).await {
        return Err(STOPPING.into());
    }
    cleared.into_iter().collect::<Result<(), _>>().map_err(|error| failed(&error))?;
    // A core must not wait for the disk.
    let (copy, (tell, told)) = (core.topology.lifecycle.copy.clone(), flume::bounded(1));
    let thread = thread::Builder::new().name("gridkv-follow".to_owned()).spawn(move || drop(tell.send(copy.clear())));
    thread.map_err(|error| failed(&error))?;
    told.recv_async().await.map_err(|_| STOPPING)?.map_err(|error| failed(&error).into())
}

async fn tell_cores(core: &CoreRc, primary: Option<Arc<PrimaryLink>>) {
    each_core(core, move |core| core.state.borrow_mut().follow(primary.clone())).await;
}

/// `ROLE`: a master with the nodes that have its other copies, or a replica with its master.
pub(crate) async fn role(core: &CoreRc, caller: &Caller, out: &mut dyn Reply) -> Answered {
    let master = super::sentinel::other_master(core, caller).await;
    let Some(link) = core.state.borrow().following.link().cloned() else {
        if let Some(master) = master {
            let (state, offset) =
                if core.state.borrow().following.is_on() { ("connect", -1) } else { ("connected", 0) };
            write_replica((&master.0, master.1), state, offset, out);
            return Ok(());
        }
        out.array(3);
        out.bulk(b"master");
        out.integer(0);
        let replicas = super::waiting::replicas(core);
        out.array(replicas.len());
        for at in replicas {
            out.array(3);
            [at.ip().to_string(), at.port().to_string(), "0".to_owned()].iter().for_each(|it| out.bulk(it.as_bytes()));
        }
        return Ok(());
    };
    let state = match link.state() {
        LinkState::Ended => "none",
        LinkState::Down => "connect",
        LinkState::Waiting | LinkState::Copying => "sync",
        LinkState::Up => "connected",
    };
    let numbers = link.numbers();
    write_replica((&link.host, link.port), state, numbers.shown(numbers.applied), out);
    Ok(())
}

fn write_replica((host, port): (&str, u16), state: &str, offset: i64, out: &mut dyn Reply) {
    out.array(5);
    out.bulk(b"slave");
    out.bulk(host.as_bytes());
    out.integer(port.into());
    out.bulk(state.as_bytes());
    out.integer(offset);
}
