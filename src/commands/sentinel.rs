//! `SENTINEL`: lets clients of Redis Sentinel find a node that is ready, and tells them when that changes.
//!
//! Every node takes writes, so naming one needs no agreement, and a client that stays with a former "master" loses
//! nothing. Nodes still name the same one: the member that has run longest, of those that are ready and not drained. So
//! a node that restarts does not take the clients back.
//!
//! Not here: the orders of a real Sentinel that watches this node ([`gridkv_net::session::sentinel`]).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use gridkv_cluster::map::{LOG_2_VERSION, Member, Standing};
use gridkv_engine::command::Spec;
use gridkv_engine::reply::Reply;

use super::cluster::node_id;
use super::inquiries::{self, Inquiry, on_first_core, with_control};
use super::{Answered, Refused, view};
use crate::cluster::NodeView;
use crate::cores::gather::{STOPPING, each_core};
use crate::cores::{CoreRc, spawn_counted};
use crate::executor;

const SWITCH: &[u8] = b"+switch-master";
/// How long a node waits for a member to say whether it is ready, and how often it looks while clients listen.
const LOOK: Duration = Duration::from_millis(200);
/// Clients that ask within this time get the same answer.
const FRESH: Duration = Duration::from_millis(20);

const NO_SUCH_MASTER: &str = "ERR No such master with that name";
const NO_ADDRESS: &str = "ERR this node does not know under which address clients reach it: set `advertise_client`";

/// A node, as Sentinel clients see it.
#[derive(Clone)]
struct SeenNode {
    at: SocketAddr,
    id: String,
    is_up: bool,
}

/// The nodes with a port for clients.
struct SeenNodes {
    /// It is down if no node is ready.
    master: SeenNode,
    /// All but the master, and all but this node.
    replicas: Vec<SeenNode>,
    sentinels: Vec<SeenNode>,
}

pub(super) async fn answer(core: &CoreRc, spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let name = core.state.borrow().settings.config.sentinel_name.clone();
    let nodes = on_first_core(core, async |core| seen(core).await).await.ok_or(STOPPING)??;
    match spec.last_name() {
        "get-master-addr-by-name" if args[2] != name.as_bytes() || !nodes.master.is_up => out.null_array(),
        "get-master-addr-by-name" => {
            out.array(2);
            out.bulk(nodes.master.at.ip().to_string().as_bytes());
            out.bulk(nodes.master.at.port().to_string().as_bytes());
        }
        "masters" => {
            out.array(1);
            write_master(&name, &nodes, out);
        }
        _ if args[2] != name.as_bytes() => return Err(NO_SUCH_MASTER.into()),
        "master" => write_master(&name, &nodes, out),
        "sentinels" => {
            out.array(nodes.sentinels.len());
            nodes.sentinels.iter().for_each(|node| write_node(node, &node.id, "sentinel", &[], out));
        }
        _ => {
            let more = [
                ("role-reported", "slave".to_owned()),
                ("master-link-down-time", "0".to_owned()),
                ("master-link-status", "ok".to_owned()),
                ("master-host", nodes.master.at.ip().to_string()),
                ("master-port", nodes.master.at.port().to_string()),
                ("slave-priority", "100".to_owned()),
                ("slave-repl-offset", "0".to_owned()),
            ];
            out.array(nodes.replicas.len());
            nodes.replicas.iter().for_each(|node| write_node(node, &node.at.to_string(), "slave", &more, out));
        }
    }
    Ok(())
}

fn write_master(name: &str, nodes: &SeenNodes, out: &mut dyn Reply) {
    let more = [
        ("role-reported", "master".to_owned()),
        ("config-epoch", "0".to_owned()),
        ("num-slaves", nodes.replicas.len().to_string()),
        ("num-other-sentinels", nodes.sentinels.len().to_string()),
        ("quorum", (nodes.sentinels.len().div_ceil(2) + 1).to_string()),
    ];
    write_node(&nodes.master, name, "master", &more, out);
}

fn write_node(node: &SeenNode, name: &str, role: &str, more: &[(&str, String)], out: &mut dyn Reply) {
    let fields = [
        ("name", name.to_owned()),
        ("ip", node.at.ip().to_string()),
        ("port", node.at.port().to_string()),
        ("runid", node.id.clone()),
        ("flags", if node.is_up { role.to_owned() } else { format!("s_down,{role},disconnected") }),
    ];
    out.map(fields.len() + more.len());
    for (field, value) in fields.iter().chain(more) {
        out.bulk(field.as_bytes());
        out.bulk(value.as_bytes());
    }
}

async fn seen(core: &CoreRc) -> Result<SeenNodes, Refused> {
    with_control(core, |control| control.sentinel.was_asked = true);
    let named = named(core).await;
    let Some(view) = view::seen(core) else {
        let settings = &core.state.borrow().settings;
        let at = settings.config.advertise_client.or(settings.facts.listen).filter(|at| !at.ip().is_unspecified());
        let (id, is_up) = (settings.facts.run_id.clone(), core.topology.lifecycle.is_ready());
        let master = SeenNode { at: at.ok_or(NO_ADDRESS)?, id, is_up };
        return Ok(SeenNodes { master, replicas: Vec::new(), sentinels: Vec::new() });
    };
    let node = |member: &Member| SeenNode {
        at: member.about.client,
        id: node_id(&view.map, member.about.id),
        is_up: member.standing == Standing::Up && (member.no == view.me || inquiries::runs(core, member.no)),
    };
    let members = || view.map.present().filter(|member| member.about.client.port() != 0);
    let master = members().find(|member| named.map_or(member.no == view.me, |at| at == member.about.client));
    let master = master.ok_or("CLUSTERDOWN this node is no member of its cluster at present")?;
    Ok(SeenNodes {
        master: SeenNode { is_up: named.is_some(), ..node(master) },
        replicas: members().filter(|member| member.no != master.no).map(node).collect(),
        sentinels: members().filter(|member| member.no != view.me).map(node).collect(),
    })
}

/// The address of the member that clients should use. Tells this node's subscribers if that is news. On core 0.
async fn named(core: &CoreRc) -> Option<SocketAddr> {
    let _turn = core.topology.sentinel_looks.take().await;
    let (last, looked) = with_control(core, |control| (control.sentinel.last, control.sentinel.looked))?;
    if let Some((_, found)) = looked.filter(|(at, _)| at.elapsed() < FRESH) {
        return found;
    }
    let found = first_ready(core, last).await;
    with_control(core, |control| {
        (control.sentinel.last, control.sentinel.looked) = (found.or(last), Some((Instant::now(), found)));
    });
    if let Some((old, new)) = last.zip(found).filter(|(old, new)| old != new) {
        let name = core.state.borrow().settings.config.sentinel_name.clone();
        let text = format!("{name} {} {} {} {}", old.ip(), old.port(), new.ip(), new.port());
        let publish = move |core: &CoreRc| {
            core.state.borrow_mut().messages.publish_here(SWITCH, text.as_bytes());
            core.kick();
        };
        each_core(core, publish).await;
    }
    found
}

async fn first_ready(core: &CoreRc, last: Option<SocketAddr>) -> Option<SocketAddr> {
    let view = view::seen(core)?;
    let others = inquiries::others(core);
    let mut members =
        Vec::from_iter(view.map.present().filter(|it| it.standing == Standing::Up && it.about.client.port() != 0));
    // The ends of a broken link could not agree on either of them.
    members.sort_by_key(|member| view.network.has_broken_link(member.no));
    for member in members {
        let is_ready = match () {
            () if member.no == view.me => {
                core.topology.lifecycle.is_ready() && has_majority(core, &view, last == Some(member.about.client)).await
            }
            () if !others.contains(member) || !inquiries::runs(core, member.no) => false,
            () => match inquiries::ask::<bool>(core, vec![member.clone()], &Inquiry::Ready, LOOK).await.pop() {
                Some((_, is_ready)) => is_ready,
                // A node that is only busy keeps its clients.
                None => last.is_none_or(|last| last == member.about.client) && inquiries::runs(core, member.no),
            },
        };
        if is_ready {
            return Some(member.about.client);
        }
    }
    None
}

/// Whether most voters run. A node that is cut off finds all others silent, and itself first. So before it takes the
/// clients of another one, the voters must answer it now.
async fn has_majority(core: &CoreRc, view: &NodeView, is_named: bool) -> bool {
    let (others, runs) = (inquiries::others(core), |no| no == view.me || inquiries::runs(core, no));
    // Members with an older program cannot be asked.
    if is_named || view.map.version < LOG_2_VERSION {
        return view.map.is_majority(runs);
    }
    let votes = |it: &Member| view.map.voters.iter().chain(&view.map.next_voters).any(|seat| *seat == it.seat);
    let voters = others.into_iter().filter(|member| votes(member) && runs(member.no)).collect();
    let answers = inquiries::ask::<bool>(core, voters, &Inquiry::Ready, LOOK).await;
    view.map.is_majority(|no| no == view.me || answers.iter().any(|(member, _)| member.no == no))
}

/// Whether a client of this node waits for a switch. A pattern counts only at a node that was asked as a Sentinel.
fn has_listeners(core: &CoreRc) -> bool {
    let was_asked = with_control(core, |control| control.sentinel.was_asked);
    was_asked.is_some_and(|was_asked| core.state.borrow().messages.has_listeners_here(SWITCH, was_asked))
}

/// Makes core 0 look for a switch as long as clients listen.
pub(crate) fn attend(core: &CoreRc) {
    if has_listeners(core)
        && with_control(core, |it| std::mem::replace(&mut it.sentinel.is_watching, true)) == Some(false)
    {
        drop(spawn_counted(core, async |core| {
            while has_listeners(core) && !core.stopping() {
                named(core).await;
                executor::sleep(LOOK).await;
            }
            with_control(core, |control| control.sentinel.is_watching = false);
        }));
    }
}
