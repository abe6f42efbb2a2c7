//! Which node Sentinel clients are sent to. Core 0 looks when it is asked, and regularly while anybody may listen.
//!
//! Every node takes writes, so naming one needs no agreement, and a client that stays with a former "master" loses
//! nothing. Nodes still name the same one: the member that has run longest, of those that are ready, are not drained
//! and do not stand back. So a node that restarts does not take the clients back. A sequencer comes before all others,
//! because it runs every write.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_cluster::map::{Member, Standing};

use crate::cluster::NodeView;
use crate::cluster::sentinel_view::{NamedMaster, SWITCH, SeenNode, SentinelView};
use crate::commands::inquiries::{self, Candidacy, Inquiry, PATIENCE, candidacy, with_control};
use crate::commands::view::node_id;
use crate::commands::{Answered, Refused, addresses, view};
use crate::cores::gather::each_core;
use crate::cores::{Core, CoreRc, spawn_counted};
use crate::messages::topics::TopicKind;

/// How long a node waits for a member to say whether it is ready.
const PATIENCE_OF_LOOK: Duration = Duration::from_millis(200);
/// The least time between two looks that nobody has asked for.
const BETWEEN_LOOKS: Duration = Duration::from_millis(150);
/// Clients that ask within this time get the same answer.
const FRESH: Duration = Duration::from_millis(20);

const NO_ADDRESS: &str = "ERR this node does not know under which address clients reach it: set `advertise_client`";
const NO_MEMBER: &str = "CLUSTERDOWN this node is no member of its cluster at present";
const NO_SUCCESSOR: &str = "NOGOODSLAVE No suitable replica to promote";

/// The present view, from a look that has ended just before this call or later. Tells subscribers what is new.
pub(super) async fn look(core: &CoreRc) -> Result<SentinelView, Refused> {
    if !core.clustered {
        return alone(core);
    }
    let (asked, _turn) = (Instant::now(), core.topology.sentinel_looks.take().await);
    let (last, looked) = with_control(core, |it| (it.sentinel.last, it.sentinel.looked.clone())).ok_or(NO_MEMBER)?;
    let old = match looked {
        Some((at, seen)) if at + FRESH > asked => return Ok(seen),
        looked => looked.map(|(_, seen)| seen),
    };
    let mut view = view::seen(core).ok_or(NO_MEMBER)?;
    view.hosts = addresses::learn(core, &view).await;
    let found = first_ready(core, &view, last).await;
    let new = seen(core, &view, found, last).ok_or(NO_MEMBER)?;
    with_control(core, |control| {
        (control.sentinel.last, control.sentinel.looked) = (found.or(last), Some((Instant::now(), new.clone())));
        // It keeps the clients that no other node could take.
        control.sentinel.stands_back &= !(new.master.is_here && found.is_some() && found != last);
    });
    let is_replica = has_port(core) && !new.master.is_here;
    core.state.borrow().settings.facts.is_listed_replica.store(is_replica, Ordering::Relaxed);
    if let Some(old) = old.as_ref().filter(|_| has_port(core)) {
        super::promoted::on_look(core, old, &new).await;
    }
    let events = old.map(|old| new.events_since(&old, core.state.borrow().settings.config.master_name()));
    if let Some(events) = events.filter(|events| !events.is_empty()) {
        let tells_all = has_listeners(core);
        each_core(core, move |core| publish(core, &events, tells_all)).await;
    }
    Ok(new)
}

fn publish(core: &CoreRc, events: &[(&str, String)], tells_all: bool) {
    for (channel, text) in events {
        for kind in [TopicKind::SentinelChannel]
            .into_iter()
            .chain((*channel == SWITCH && tells_all).then_some(TopicKind::Channel))
        {
            core.state.borrow_mut().messages.publish_here(kind, channel.as_bytes(), text.as_bytes());
        }
    }
    core.kick();
}

fn alone(core: &CoreRc) -> Result<SentinelView, Refused> {
    let settings = &core.state.borrow().settings;
    let (at, hostname) = (settings.config.advertise_client.or(settings.facts.listen), settings.config.hostname());
    let at = at.filter(|at| !at.ip().is_unspecified() || hostname.is_some());
    let (id, is_up) = (settings.facts.run_id.clone(), core.topology.lifecycle.is_ready());
    let master =
        SeenNode { at: at.ok_or(NO_ADDRESS)?, hostname, sentinel_at: None, id, runs: true, is_up, is_here: true };
    Ok(SentinelView { master, replicas: Vec::new(), quorum: 1, has_quorum: true })
}

fn seen(core: &CoreRc, view: &NodeView, found: Option<SocketAddr>, last: Option<SocketAddr>) -> Option<SentinelView> {
    let runs = |no| no == view.me || inquiries::runs(core, no);
    let node = |member: &Member| {
        let (at, port) =
            (member.about.client, with_control(core, |it| it.sentinel.addresses.get(&member.no)?.0).flatten());
        SeenNode {
            at,
            hostname: view.hosts.get(&member.no).cloned(),
            sentinel_at: port.map(|port| if port.ip().is_unspecified() { (at.ip(), port.port()).into() } else { port }),
            id: node_id(&view.map, member.about.id),
            runs: runs(member.no),
            is_up: member.standing == Standing::Up && runs(member.no),
            is_here: member.no == view.me,
        }
    };
    let mut replicas = Vec::from_iter(view.map.present().filter(|member| member.about.client.port() != 0).map(node));
    let named = replicas.iter().rposition(|node| Some(node.at) == found.or(last));
    let master = replicas.remove(named.or_else(|| replicas.iter().position(|node| node.is_here))?);
    let (quorum, has_quorum) = (view.map.voters.len() / 2 + 1, view.map.is_majority(runs));
    Some(SentinelView { master: SeenNode { is_up: found.is_some(), ..master }, replicas, quorum, has_quorum })
}

/// The members that may be the master, in their order.
fn candidates<'a>(core: &CoreRc, view: &'a NodeView) -> Vec<&'a Member> {
    let others = inquiries::others(core);
    let runs = |it: &Member| it.no == view.me || others.contains(it) && inquiries::runs(core, it.no);
    let mut members = Vec::from_iter(
        view.map.present().filter(|it| it.standing == Standing::Up && it.about.client.port() != 0 && runs(it)),
    );
    // Unlike the sequencer, this is known between two generations, too.
    let gatherer = view.map.gathers_primaries().then(|| view.map.placements[0].primary);
    // The ends of a broken link could not agree on either of them.
    // A lossy link is broken at times, and the master must not change with each of them.
    let links = || view.network.broken.union(&view.network.lossy);
    members.sort_by_key(|member| {
        let has_bad_link = links().any(|&(one, other)| [one, other].contains(&member.no));
        (view.network.has_broken_link(member.no), has_bad_link, Some(member.no) != gatherer)
    });
    members
}

/// What a member says of itself, after it has got an `order`; `None` if it is silent.
async fn ask(core: &CoreRc, view: &NodeView, member: &Member, order: Option<bool>) -> Option<Candidacy> {
    let (asked, patience) = (vec![member.clone()], order.map_or(PATIENCE_OF_LOOK, |_| PATIENCE));
    if member.no == view.me {
        Some(candidacy(core, order))
    } else {
        inquiries::ask(core, asked, &Inquiry::Candidacy(order), patience).await.pop().map(|(_, told)| told)
    }
}

async fn first_ready(core: &CoreRc, view: &NodeView, last: Option<SocketAddr>) -> Option<SocketAddr> {
    let mut in_reserve = None;
    for member in candidates(core, view) {
        let (at, told) = (member.about.client, ask(core, view, member, None).await);
        let is_ready = match &told {
            Some(told) => told.is_ready && (member.no != view.me || has_majority(core, view, last == Some(at)).await),
            // A node that is only busy keeps its clients.
            None => last.is_none_or(|last| last == at) && inquiries::runs(core, member.no),
        };
        match told {
            _ if !is_ready => {}
            Some(Candidacy { stands_back: true, .. }) => in_reserve = in_reserve.or(Some(at)),
            _ => return Some(at),
        }
    }
    in_reserve
}

/// Whether most voters run. A node that is cut off finds all others silent, and itself first. So before it takes the
/// clients of another one, the voters must answer it now.
async fn has_majority(core: &CoreRc, view: &NodeView, is_named: bool) -> bool {
    let (others, runs) = (inquiries::others(core), |no| no == view.me || inquiries::runs(core, no));
    if is_named {
        return view.map.is_majority(runs);
    }
    let votes = |it: &Member| view.map.voters.iter().chain(&view.map.next_voters).any(|seat| *seat == it.seat);
    let voters = others.into_iter().filter(|member| votes(member) && runs(member.no)).collect();
    let answers = inquiries::ask::<bool>(core, voters, &Inquiry::Ready, PATIENCE_OF_LOOK).await;
    view.map.is_majority(|no| no == view.me || answers.iter().any(|(member, _)| member.no == no))
}

/// Makes the next member that is ready the master: all before it stand back.
pub(super) async fn fail_over(core: &CoreRc) -> Answered {
    let (old, turn) = (look(core).await?.master.at, core.topology.sentinel_looks.take().await);
    let view = view::seen(core).ok_or(NO_SUCCESSOR)?;
    let all = candidates(core, &view);
    let first = all.iter().position(|member| member.about.client == old).ok_or(NO_SUCCESSOR)?;
    for next in (first + 1..all.len()).chain(0..first) {
        if ask(core, &view, all[next], Some(false)).await.is_some_and(|told| told.is_ready) {
            for member in all[..next].iter().rev() {
                ask(core, &view, member, Some(true)).await;
            }
            // No node may answer with an earlier look any more.
            crate::executor::sleep(FRESH).await;
            drop(turn);
            return if look(core).await?.master.at == old { Err(NO_SUCCESSOR.into()) } else { Ok(()) };
        }
    }
    Err(NO_SUCCESSOR.into())
}

pub(super) fn has_port(core: &Core) -> bool {
    core.state.borrow().settings.config.sentinel_listen.is_some()
}

/// Whether a client of the port for data waits for a switch. A pattern counts only if that was asked as a Sentinel.
fn has_listeners(core: &Core) -> bool {
    let was_asked = core.control.borrow().as_ref().map(|control| control.sentinel.was_asked);
    was_asked.is_some_and(|was_asked| core.state.borrow().messages.has_listeners_here(SWITCH.as_bytes(), was_asked))
}

/// Whether this core must [`attend`] in each round of its background work.
pub(crate) fn is_watching(core: &Core) -> bool {
    core.clustered && core.id.0 == 0 && (has_port(core) || has_listeners(core))
}

/// Begins a look, if one is due.
pub(crate) fn attend(core: &CoreRc) {
    let begin = |named: &mut NamedMaster| {
        named.looked.as_ref().is_none_or(|(at, _)| at.elapsed() >= BETWEEN_LOOKS)
            && !std::mem::replace(&mut named.is_looking, true)
    };
    if is_watching(core) && with_control(core, |control| begin(&mut control.sentinel)) == Some(true) {
        drop(spawn_counted(core, async |core| {
            // A node that is no member has nothing to tell.
            let _ = look(core).await;
            with_control(core, |control| control.sentinel.is_looking = false);
        }));
    }
}
