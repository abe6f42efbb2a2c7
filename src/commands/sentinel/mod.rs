//! `SENTINEL`, and `INFO` and `ROLE` at the Sentinel port: the replies by which clients find a node that is ready.
//!
//! Not here: which node that is (`master`), the events (`cluster/sentinel_view.rs`), and the orders of a real Sentinel
//! that watches this node ([`gridkv_net::session::sentinel`]).

mod master;
mod promoted;

use gridkv_engine::command::{Spec, glob};
use gridkv_engine::reply::Reply;

use super::inquiries::{on_first_core, with_control};
use super::{Answered, Refused, SYNTAX, integer, word};
use crate::clients::Caller;
use crate::cluster::sentinel_view::{SeenNode, SentinelView};
use crate::cores::CoreRc;
use crate::cores::gather::STOPPING;

pub(crate) use master::{attend, is_watching};

/// It begins as that of a Redis, by which tools tell a server from a Sentinel.
const NO_SENTINEL: &str =
    "ERR unknown command 'SENTINEL'; to serve Sentinel clients, set sentinel_name or sentinel_listen";
const NO_SUCH_MASTER: &str = "ERR No such master with that name";
/// Clients then ask the next Sentinel. Some would take a null for a wrong name, and give up.
const NONE_READY: &str = "IDONTKNOW this node reaches no node that is ready";

async fn seen(core: &CoreRc, is_at_sentinel: bool) -> Result<SentinelView, Refused> {
    let look = async move |core: &CoreRc| {
        with_control(core, |control| control.sentinel.was_asked |= !is_at_sentinel);
        master::look(core).await
    };
    on_first_core(core, look).await.ok_or(STOPPING)?
}

/// The master, if this node has a Sentinel port that lists the node itself as a replica.
pub(super) async fn other_master(core: &CoreRc, caller: &Caller) -> Option<(String, u16)> {
    master::has_port(core).then_some(())?;
    let client = caller.client.id;
    let look = async move |core: &CoreRc| {
        let master = master::look(core).await.ok()?.master;
        promoted::on_role_asked(core, client, master.is_here).await;
        (!master.is_here).then(|| (master.host(), master.at.port()))
    };
    on_first_core(core, look).await?
}

fn own_id(view: &SentinelView) -> &str {
    view.nodes().find(|node| node.is_here).map_or("", |node| &node.id)
}

pub(super) async fn answer(
    core: &CoreRc,
    caller: &Caller,
    spec: &Spec,
    args: &[&[u8]],
    out: &mut dyn Reply,
) -> Answered {
    if !core.state.borrow().settings.config.shows_sentinel() {
        return Err(NO_SENTINEL.into());
    }
    let name = core.state.borrow().settings.config.master_name().to_owned();
    let view = seen(core, caller.is_at_sentinel).await?;
    let (master, sentinels) = (&view.master, view.sentinels(caller.is_at_sentinel));
    let is_meant = args.get(2).is_some_and(|asked| *asked == name.as_bytes());
    match spec.last_name() {
        "get-master-addr-by-name" | "get-primary-addr-by-name" => match (is_meant, master.is_up) {
            (true, true) => {
                out.array(2);
                out.bulk(master.host().as_bytes());
                out.bulk(master.at.port().to_string().as_bytes());
            }
            (true, false) if caller.is_at_sentinel => return Err(NONE_READY.into()),
            _ => out.null_array(),
        },
        "masters" | "primaries" => {
            out.array(1);
            write_master(&name, &view, sentinels.len(), out);
        }
        "myid" => out.bulk(own_id(&view).as_bytes()),
        "pending-scripts" => out.array(0),
        "flushconfig" => out.ok(),
        "reset" => {
            glob::check(args[2])?;
            out.integer(glob::GlobPattern::new(args[2]).matches(name.as_bytes()).into());
        }
        "is-master-down-by-addr" | "is-primary-down-by-addr" => {
            let is_master = integer(args[3])? == i64::from(master.at.port()) && args[2] == master.host().as_bytes();
            // No Sentinel gets this node's vote.
            out.array(3);
            out.integer((is_master && !master.is_up).into());
            out.bulk(b"*");
            out.integer(0);
        }
        "info-cache" if args.len() > 2 && !args[2..].contains(&name.as_bytes()) => out.array(0),
        "info-cache" => write_roles(&name, &view, out),
        _ if !is_meant => return Err(NO_SUCH_MASTER.into()),
        "master" | "primary" => write_master(&name, &view, sentinels.len(), out),
        "ckquorum" => {
            let usable = 1 + sentinels.iter().filter(|node| node.runs).count();
            if !view.has_quorum {
                return Err(format!("NOQUORUM {usable} usable Sentinels. Most voters are out of reach").into());
            }
            out.simple(&format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"));
        }
        "failover" if args.len() > 4 || args.get(3).is_some_and(|how| !word(how, "coordinated")) => {
            return Err(SYNTAX.into());
        }
        "failover" => {
            on_first_core(core, async |core| master::fail_over(core).await).await.ok_or(STOPPING)??;
            out.ok();
        }
        "sentinels" => {
            let more = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
            out.array(sentinels.len());
            sentinels.iter().for_each(|node| write_node(node, &node.id, "sentinel", &more, out));
        }
        _ => write_replicas(&view, out),
    }
    Ok(())
}

fn write_master(name: &str, view: &SentinelView, sentinels: usize, out: &mut dyn Reply) {
    let [replicas, sentinels, quorum] = [view.replicas.len(), sentinels, view.quorum].map(|count| count.to_string());
    let more = [
        ("info-refresh", "0"),
        ("role-reported", "master"),
        ("role-reported-time", "0"),
        ("config-epoch", "0"),
        ("num-slaves", &replicas),
        ("num-other-sentinels", &sentinels),
        ("quorum", &quorum),
        ("failover-timeout", "0"),
        ("parallel-syncs", "0"),
    ];
    write_node(&view.master, name, "master", &more, out);
}

fn write_replicas(view: &SentinelView, out: &mut dyn Reply) {
    let (host, port) = (view.master.host(), view.master.at.port().to_string());
    let more = [
        ("info-refresh", "0"),
        ("role-reported", "slave"),
        ("role-reported-time", "0"),
        ("master-link-down-time", "0"),
        ("master-link-status", "ok"),
        ("master-host", &host),
        ("master-port", &port),
        ("slave-priority", "100"),
        ("slave-repl-offset", "0"),
        ("replica-announced", "1"),
    ];
    out.array(view.replicas.len());
    view.replicas.iter().for_each(|node| write_node(node, &node.address(), "slave", &more, out));
}

/// The fields have the order of Redis, because some clients read them by their places.
fn write_node(node: &SeenNode, name: &str, role: &str, more: &[(&str, &str)], out: &mut dyn Reply) {
    let (host, port) = (node.host(), node.at.port().to_string());
    let flags = if node.is_up { role.to_owned() } else { format!("s_down,{role},disconnected") };
    let fields = [
        ("name", name),
        ("ip", &host),
        ("port", &port),
        ("runid", &node.id),
        ("flags", &flags),
        ("link-pending-commands", "0"),
        ("link-refcount", "1"),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "0"),
        ("last-ping-reply", "0"),
        ("down-after-milliseconds", "0"),
    ];
    out.map(fields.len() + more.len());
    for (field, value) in fields.iter().chain(more) {
        out.bulk(field.as_bytes());
        out.bulk(value.as_bytes());
    }
}

/// `SENTINEL INFO-CACHE`. The rest of a node's `INFO` needs the login for data.
fn write_roles(name: &str, view: &SentinelView, out: &mut dyn Reply) {
    out.array(2);
    out.bulk(name.as_bytes());
    out.array(1 + view.replicas.len());
    for (nth, node) in view.nodes().enumerate() {
        let (port, role) = (node.at.port(), if nth == 0 { "master" } else { "slave" });
        out.array(2);
        out.integer(0);
        out.bulk(format!("# Server\r\ntcp_port:{port}\r\n\r\n# Replication\r\nrole:{role}\r\n").as_bytes());
    }
}

/// `ROLE` and `INFO` at the Sentinel port.
pub(super) async fn describe_port(core: &CoreRc, spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let (view, state) = (seen(core, true).await?, core.state.borrow());
    let (name, port) = (state.settings.config.master_name(), state.settings.config.sentinel_listen);
    if spec.name == "role" {
        out.array(2);
        out.bulk(b"sentinel");
        out.array(1);
        out.bulk(name.as_bytes());
        return Ok(());
    }
    let server = [
        format!("redis_version:{}\r\nserver_name:gridkv\r\nredis_mode:sentinel", state.settings.config.redis_version),
        format!("run_id:{}", own_id(&view)),
        format!("tcp_port:{}", port.map_or(0, |at| at.port())),
        format!("uptime_in_seconds:{}", state.settings.facts.started.elapsed().as_secs()),
    ];
    let (status, at) = (if view.master.is_up { "ok" } else { "sdown" }, view.master.address());
    let (replicas, sentinels) = (view.replicas.len(), 1 + view.sentinels(true).len());
    let sentinel = [
        "sentinel_masters:1\r\nsentinel_tilt:0".to_owned(),
        "sentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0".to_owned(),
        format!("master0:name={name},status={status},address={at},slaves={replicas},sentinels={sentinels}"),
    ];
    let is_wanted = |title| {
        args.len() == 1
            || args[1..].iter().any(|arg| [title, "default", "all", "everything"].iter().any(|it| word(arg, it)))
    };
    let sections = [("Server", &server[..]), ("Sentinel", &sentinel)].into_iter().filter(|(title, _)| is_wanted(title));
    out.verbatim(
        &Vec::from_iter(sections.map(|(title, lines)| format!("# {title}\r\n{}\r\n", lines.join("\r\n")))).join("\r\n"),
    );
    Ok(())
}
