//! `CLUSTER GRIDKV`: commands for the operator of a cluster. `gridkv-node admin` uses them.
//!
//! | | reply |
//! |---|---|
//! | `STATUS`, `SHARDS` | one bulk string of JSON: this node's view, and what all members report |
//! | `MEMBERS` | JSON: this node's view |
//! | `DRAIN id`, `UNDRAIN id` | `OK` when the map has the change; the moves follow |
//! | `REMOVE id` | `OK`: the cluster goes on without that incarnation of the node |
//! | `REPAIR`, `REPAIR shard` | JSON: this node starts to compare its copies of the shards with all others |
//! | `REPAIR-STATUS` | JSON: its progress or result |
//! | `LINKS RESET` | how many links this node replaces, one by one, because they began with an old secret |
//! | `ACCEPT-LOSS shard`, `ACCEPT-LOSS all` | how many shards serve again with their remaining copies |
//! | `COST order …` | JSON: what that order would cost in copies and data, or why it is refused; changes nothing |
//! | `TAKEOVER` | `OK`: this node votes alone, and the cluster goes on without the members that it cannot reach |
//! | `REPLICATION LOG`, `REPLICATION-STATUS` | JSON: this node begins the switch to the log; how far that is |
//! | `REPLICAS n` | `OK` when the map has that number of copies; the moves follow |
//! | `SEQUENCE ON`, `SEQUENCE OFF` | `OK` when the map has that choice; the primaries follow |
//! | `SHUTDOWN [YES] [FORCE]` | JSON: which members stop; see `shutdown` |
//! | `SHARE [YES]`, `SETTINGS`, `UNSET name` | see `catalog/orders` |
//! | `UPGRADE` | the cluster version, once it is this program's highest; older programs are then refused |
//!
//! An `id` is the number of a member, one of its two addresses, or the id of a node in 32 or 40 digits.
//!
//! **Orders that lose data are refused if they are not necessary.** A reachable member that holds copies must be
//! drained before it is removed. Losses are accepted only for shards without a quorum, and only after their
//! missing members were removed, because until then they may come back with the data. A takeover is accepted only
//! without a majority of the voters, and by one of the nodes that are left.
//!
//! An order is planned on this node's view and proposed to the register of the map, which accepts or refuses it.
//! Each step for a shard names the shard epoch that it was planned for.

use gridkv_cluster::control::watch::at_risk;
use gridkv_cluster::health::HealthVerdict;
use gridkv_cluster::ids::{NodeId, NodeNo};
use gridkv_cluster::leaderless::repair::SweepStats;
use gridkv_cluster::leaderless::shards::ShardStats;
use gridkv_cluster::map::{
    HIGHEST_VERSION, MAX_COPIES, Map, MapChange, Member, Placement, ShardStep, Stage, Standing, Transition,
};
use gridkv_engine::reply::Reply;
use gridkv_net::request::Requester;
use gridkv_net::trust::SecretStage;
use serde_json::{Value, json};

use crate::clients::Caller;
use crate::cluster::NodeView;
use crate::cluster::view::{is_blocked, quorums_of, serving};
use crate::commands::advice::{
    besides, next_steps, of_following, possible_loss, takeover_elsewhere, with_damaged_files, with_full_members,
};
use crate::commands::catalog::orders;
use crate::commands::cluster::JOINING;
use crate::commands::view::node_id;
use crate::commands::{Answered, Refused, cost, health, lag, shutdown, switch, troubles, view, word};
use crate::config::LinkProtection;
use crate::cores::CoreRc;
use crate::follow::LinkState;

/// Most steps in one proposal.
const STEPS: usize = 1024;

const NEEDS_LOG: &str = "ERR only the replicated log can change the number of copies: run `gridkv-node admin \
                         replication log`";
const USAGE: &str = "ERR wrong number of arguments or unknown word: CLUSTER GRIDKV STATUS | MEMBERS | SHARDS | DRAIN id | \
                     UNDRAIN id | REMOVE id | REPAIR [shard] | REPAIR-STATUS | ACCEPT-LOSS shard|all | \
                     TAKEOVER | REPLICAS n | UPGRADE | REPLICATION LOG | REPLICATION-STATUS | LINKS RESET | \
                     SHUTDOWN [YES] [FORCE] | COST order | HOTKEYS [count] | SHARE [YES] | SETTINGS | UNSET name | \
                     SEQUENCE ON|OFF | TOGETHER ADD|REMOVE|LIST|PROGRESS";

/// Runs `CLUSTER GRIDKV word …`; `args` begins with that word.
pub(crate) async fn answer(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    if !core.clustered {
        return Err(Requester::NO_CLUSTER.into());
    }
    let view = &view::gather(core).await.ok_or(JOINING)?;
    run(core, caller, view, args, out).await?;
    if let Ok(Some(cost)) = cost_of(view, args) {
        tracing::warn!(order = %String::from_utf8_lossy(args[0]).to_lowercase(), "{cost}");
    }
    Ok(())
}

/// What an order costs, if anything.
fn cost_of(view: &NodeView, args: &[&[u8]]) -> Result<Option<String>, Refused> {
    Ok(match args {
        [what] if word(what, "takeover") => cost::of_takeover(view),
        [what, shards] if word(what, "accept-loss") => Some(cost::of_loss(view, &accept_loss(view, shards)?)),
        [what, count] if word(what, "replicas") => cost::of_replicas(view, replicas(&view.map, count)?),
        [what, id] if word(what, "remove") && is_given_up(&view.map, id) => None,
        [what, id] => match order(view, what, id)? {
            MapChange::Drain(no, true) => cost::of_drain(view, no),
            MapChange::Lose(no) if view.alive.contains(&no) => Some(cost::of_removing_live(no)),
            MapChange::Lose(no) => cost::of_removal(view, &[no]),
            _ => None,
        },
        _ => return Err(USAGE.into()),
    })
}

async fn run(core: &CoreRc, caller: &Caller, view: &NodeView, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    match args {
        [what, order] if word(what, "cost") && word(order, "shutdown") => reply_json(out, &shutdown::cost(core).await?),
        [what, consent @ ..] if word(what, "shutdown") => reply_json(out, &shutdown::order(core, consent).await?),
        [what, order @ ..] if word(what, "cost") => reply_json(out, &json!({ "cost": cost_of(view, order)? })),
        [what] if word(what, "status") => {
            reply_json(out, &whole_status(core, view, &health::verdict(core, view).await).await);
        }
        [what, reset] if word(what, "links") && word(reset, "reset") => {
            if view.secret.as_ref().is_some_and(|secret| secret.stage != SecretStage::Only) {
                return Err(
                    "ERR this node still accepts the old secret: finish all three steps of its change first".into()
                );
            }
            out.integer(view::outdated_links(core, true).await as i64);
        }
        [what] if word(what, "share") => reply_json(out, &orders::share(core, caller, view, false).await?),
        [what, yes] if word(what, "share") && word(yes, "yes") => {
            reply_json(out, &orders::share(core, caller, view, true).await?)
        }
        [what] if word(what, "settings") => reply_json(out, &orders::settings(core, view).await?),
        [what, name] if word(what, "unset") => orders::unset(core, caller, name).await.map(|()| out.ok())?,
        [what] if word(what, "members") => reply_json(out, &members(view)),
        [what] if word(what, "shards") => reply_json(out, &shards(view, &health::verdict(core, view).await)),
        [what, rest @ ..] if word(what, "repair") && rest.len() <= 1 => {
            reply_json(out, &swept(&repair(core, view, rest.first().copied()).await?));
        }
        [what] if word(what, "repair-status") => reply_json(out, &swept(&view::sweep(core).await)),
        [what, shards] if word(what, "accept-loss") => {
            let steps = accept_loss(view, shards)?;
            let count = steps.len();
            for (at, part) in steps.chunks(STEPS).enumerate() {
                let change = MapChange::Steps(part.to_vec());
                propose(core, change).await.map_err(|why| in_part(at * STEPS, count, why))?;
            }
            out.integer(count as i64);
        }
        [what] if word(what, "takeover") => {
            if let Some(order) = takeover_elsewhere(view) {
                return Err(format!("ERR only one node may take over: {order}").into());
            }
            view::take_over(core).await.map_err(|why| format!("ERR {why}"))?;
            out.ok();
        }
        [what, mode] if word(what, "replication") => reply_json(out, &switch::begin(core, view, mode).await?),
        [what] if word(what, "replication-status") => reply_json(out, &switch::status(core).await),
        [what] if word(what, "upgrade") => {
            view::upgrade(core).await.map_err(|why| format!("ERR {why}"))?;
            out.integer(HIGHEST_VERSION.into());
        }
        [what, choice] if word(what, "sequence") && (word(choice, "on") || word(choice, "off")) => {
            propose(core, MapChange::Sequence(word(choice, "on"))).await?;
            out.ok();
        }
        [what, count] if word(what, "replicas") => {
            propose(core, MapChange::Replicas(replicas(&view.map, count)?)).await?;
            out.ok();
        }
        // A node that starts at the address of a member has ended that member.
        [what, id] if word(what, "remove") && is_given_up(&view.map, id) => out.ok(),
        [what, id] => {
            propose(core, order(view, what, id)?).await?;
            out.ok();
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

fn reply_json(out: &mut dyn Reply, json: &Value) {
    out.bulk(json.to_string().as_bytes());
}

/// The JSON of `admin status`.
pub(super) async fn whole_status(core: &CoreRc, view: &NodeView, verdict: &HealthVerdict) -> Value {
    let mut status = status(view, verdict);
    status["troubles"] = troubles::as_json(view, verdict);
    status["stuck_locks"] = troubles::stuck_locks(verdict);
    super::network::add_to_status(view, &mut status);
    status["read_leases"] = read_leases(core, &view.map).into();
    super::sequence::add_to_status(core, (view, verdict), &mut status);
    status["users"] = orders::status(core).await;
    lag::add_to_status(core, view, &mut status).await;
    super::tool_reports::add_to_status(core, &mut status).await;
    let full = view::full_members(core).await;
    status["to_do"] = with_full_members(status["to_do"].as_str(), view, &full).into();
    add_own_steps(core, view, &mut status);
    status["transport"] = super::transports::gather(core).await.map(|used| used.status()).into();
    if view.secret.is_some() {
        status["secret"]["outdated_links"] = view::outdated_links(core, false).await.into();
        let peers = core.state.borrow().settings.config.peers;
        status["secret"]["accepts_plain"] = (peers == LinkProtection::Either).into();
    }
    status
}

/// What the setting `read_leases` does on this node, if it is on.
fn read_leases(core: &CoreRc, map: &Map) -> Option<&'static str> {
    let (state, quorums) = (core.state.borrow(), map.quorums);
    state.settings.config.read_leases.then_some(match () {
        () if !map.has_log() => "not in use: they need the replicated log",
        () if state.solo => "not in use: this node is alone, and its reads need no other",
        () if quorums.allows_old_reads() => {
            "not in use at the default level: the quorums do not overlap, so its reads may be old anyway"
        }
        () => "on here: reads rely on clocks that never stop, and run within 10 % of real time",
    })
}

/// Adds the steps that the view does not tell: about this node's damaged files, and its link to a primary.
fn add_own_steps(core: &CoreRc, view: &NodeView, status: &mut Value) {
    if let Some(folder) = status["here"]["damaged_files"].as_str() {
        status["to_do"] = with_damaged_files(status["to_do"].as_str(), view, folder).into();
    }
    let has_link = core.state.borrow().following.link().is_some_and(|link| link.state() != LinkState::Ended);
    if has_link && view.map.following.is_none() && view.map.present().count() == 1 {
        // It admits no other node meanwhile.
        let other = status["to_do"].as_str().map(|step| format!("; then {step}")).unwrap_or_default();
        let step = "this node is a read-only copy of another server: `REPLICAOF NO ONE` ends that";
        status["to_do"] = format!("{step}{other}").into();
    } else if let Some(step) = of_following(view, has_link) {
        status["to_do"] = besides(status["to_do"].as_str(), step).into();
    }
}

/// Parses the number of copies that a cluster is to have.
fn replicas(map: &Map, text: &[u8]) -> Result<u8, Refused> {
    let count = std::str::from_utf8(text).ok().and_then(|text| text.parse::<u8>().ok());
    match count.filter(|count| (1..=MAX_COPIES).contains(&usize::from(*count))) {
        None => Err(format!("ERR the number of copies must be from 1 to {MAX_COPIES}").into()),
        Some(_) if !map.has_log() => Err(NEEDS_LOG.into()),
        Some(count) => Ok(count),
    }
}

/// Starts to compare this node's copies, of one shard or of all, with the others. A repeated request returns the
/// progress.
async fn repair(core: &CoreRc, view: &NodeView, shard: Option<&[u8]>) -> Result<SweepStats, Refused> {
    let only = shard.map(|shard| shard_here(view, shard)).transpose()?;
    let now = view::sweep(core).await;
    if now.running && now.only != only {
        let what = now.only.map_or("all shards".to_owned(), |shard| format!("shard {shard}"));
        return Err(format!("ERR this node is already comparing {what}: REPAIR-STATUS shows the progress").into());
    }
    if !now.running {
        view::repair_now(core, only).await;
    }
    Ok(view::sweep(core).await)
}

fn swept(sweep: &SweepStats) -> Value {
    json!({
        "running": sweep.running,
        "shard": sweep.only,
        "shards": sweep.shards,
        "done": sweep.done,
        "differed": sweep.differed,
        "incomplete": sweep.incomplete,
        "sent": sweep.sent,
        "received": sweep.received,
        "bytes": sweep.bytes,
    })
}

fn parse_shard(map: &Map, text: &[u8]) -> Option<u16> {
    let shard: u16 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (usize::from(shard) < map.placements.len()).then_some(shard)
}

/// Parses a shard of which this node has a copy.
fn shard_here(view: &NodeView, text: &[u8]) -> Result<u16, Refused> {
    let map = &view.map;
    let shard = parse_shard(map, text)
        .ok_or_else(|| format!("ERR the shard must be a number from 0 to {}", map.placements.len() - 1))?;
    let placement = &map.placements[usize::from(shard)];
    if placement.names(view.me) {
        return Ok(shard);
    }
    let holders: Vec<String> = placement.written().map(|no| no.to_string()).collect();
    Err(format!("ERR this node has no copy of shard {shard}: ask member {}", holders.join(" or ")).into())
}

async fn propose(core: &CoreRc, change: MapChange) -> Result<(), Refused> {
    view::propose(core, change).await.map_err(|why| format!("ERR {why}").into())
}

/// The error text when an order of `all` changes was refused after `done` of them.
fn in_part(done: usize, all: usize, why: Refused) -> Refused {
    if done == 0 {
        return why;
    }
    let why = why.to_string();
    let why = why.trim_start_matches("ERR ").trim_end_matches("; nothing was changed");
    format!("ERR {done} of {all} shards were changed, the others not: {why}").into()
}

/// Whether `id` is the number or the id of a member that the list still shows, as lost.
fn is_given_up(map: &Map, id: &[u8]) -> bool {
    let is_named = |member: &&Member| word(id, &member.no.to_string()) || word(id, &member.about.id.to_string());
    let mut incarnations = map.members.iter().filter(is_named).peekable();
    incarnations.peek().is_some() && incarnations.all(|incarnation| incarnation.standing == Standing::Lost)
}

/// Finds the member that `id` names: the number of an incarnation, an address, or the id of a node.
fn find<'a>(map: &'a Map, id: &[u8]) -> Result<&'a Member, Refused> {
    let text = String::from_utf8_lossy(id);
    if is_given_up(map, id) {
        return Err(format!("ERR member {text} was declared dead, and cannot return under this number").into());
    }
    let by_number = || map.members.iter().find(|member| member.no.to_string() == text);
    let by_node = || {
        let id: NodeId = text.get(..32)?.parse().ok()?;
        let named = text.len() == 32 || text.eq_ignore_ascii_case(&node_id(map, id));
        if named { map.life_of(id) } else { None }
    };
    let by_address = || {
        let at = text.parse().ok()?;
        let is_there = |member: &&Member| {
            member.standing != Standing::Lost && [member.about.peer, member.about.client].contains(&at)
        };
        let there: Vec<&Member> = map.members.iter().filter(is_there).collect();
        // Nodes on different machines may all listen for clients on 127.0.0.1.
        there.first().copied().filter(|_| there.len() == 1)
    };
    let member = by_number().or_else(by_node).or_else(by_address).filter(|member| member.standing != Standing::Lost);
    member.ok_or_else(|| format!("ERR there is no member {text:?}; `gridkv-node admin members` lists them").into())
}

/// The change of the map for an order about a member.
fn order(view: &NodeView, what: &[u8], id: &[u8]) -> Result<MapChange, Refused> {
    let refuse = |why: String| Err(Refused::from(format!("ERR {why}")));
    if ![&b"drain"[..], b"undrain", b"remove"].iter().any(|known| known.eq_ignore_ascii_case(what)) {
        return Err(USAGE.into());
    }
    let member = find(&view.map, id)?;
    let no = member.no;
    let draining = member.standing == Standing::Draining;
    if word(what, "undrain") {
        return if draining { Ok(MapChange::Drain(no, false)) } else { refuse(format!("member {no} is not draining")) };
    }
    if word(what, "drain") {
        if draining {
            return refuse(format!("member {no} is draining already"));
        }
        let others = view.map.present().filter(|other| other.no != no && other.standing == Standing::Up).count();
        if others == 0 {
            return refuse(format!(
                "member {no} is the last one that is not draining: no other member can take its shards"
            ));
        }
        return Ok(MapChange::Drain(no, true));
    }
    let held = view.map.placements.iter().filter(|placement| placement.names(no)).count();
    if view.alive.contains(&no) && held > 0 {
        return refuse(format!("member {no} is alive and holds copies of {held} shards: DRAIN it first, or stop it"));
    }
    if view.map.present().all(|other| other.no == no) {
        return refuse(format!("member {no} is the only one and cannot be removed"));
    }
    Ok(MapChange::Lose(no))
}

/// The steps that let shards without a quorum continue with their remaining copies.
fn accept_loss(view: &NodeView, which: &[u8]) -> Result<Vec<ShardStep>, Refused> {
    let map = &view.map;
    let wanted = if word(which, "all") {
        0..map.placements.len()
    } else {
        let shard = parse_shard(map, which).map(usize::from);
        let shard = shard.ok_or_else(|| {
            format!("ERR the shard must be a number from 0 to {}, or `all`", map.placements.len() - 1)
        })?;
        shard..shard + 1
    };
    let blocked: Vec<usize> = wanted.filter(|&shard| is_blocked(&map.placements[shard], view)).collect();
    if blocked.is_empty() {
        return Err("ERR nothing is lost: these shards have their quorums".into());
    }
    let away = map.remembering().find(|member| {
        !view.alive.contains(&member.no) && blocked.iter().any(|&shard| map.placements[shard].names(member.no))
    });
    if let Some(member) = away {
        let no = member.no;
        return Err(
            format!("ERR member {no} may come back with the missing data: start it, or REMOVE {no} first").into()
        );
    }
    let step = |shard: usize| ShardStep {
        shard: shard as u16,
        epoch: map.placements[shard].epoch,
        transition: Transition::AcceptLoss,
    };
    Ok(blocked.into_iter().map(step).collect())
}

fn status(view: &NodeView, verdict: &HealthVerdict) -> Value {
    let (map, shards) = (&view.map, verdict.shards);
    let present = map.present().count();
    let fewest = map.placements.iter().map(|placement| placement.replicas.len()).min().unwrap_or(1);
    let sum = |of: fn(&ShardStats) -> u64| view.cores.iter().map(of).sum::<u64>();
    // By the numbers that the list of members has. A seat without an incarnation shows its own number.
    let voters = |seats: &[NodeNo]| -> Vec<u16> {
        seats.iter().map(|&seat| map.seated(seat).map_or(seat, |member| member.no).0).collect()
    };
    json!({
        "state": verdict.state.name(),
        "to_do": next_steps(view, verdict),
        "cluster": format!("{:016x}", map.cluster),
        "epoch": map.epoch,
        "version": map.version,
        "highest_version": HIGHEST_VERSION,
        "replication": map.replication.to_string(),
        "me": number(view.me),
        "leader": view.leader.map(|leader| leader.0),
        "isolated": view.isolated,
        "quarantined": view.quarantined,
        "clock_offset_ms": view.clock_offset_ms,
        "disk_failed": view.disk_failed,
        "possible_loss": possible_loss(view),
        "following": map.following.map(|following| json!({
            "by": following.by.to_string(),
            "is_whole": following.is_whole,
        })),
        "secret": view.secret.as_ref().map(|secret| json!({
            "stage": match secret.stage {
                SecretStage::Only => "one",
                SecretStage::NextAdded => "next added",
                SecretStage::OldKept => "old kept",
            },
            "behind": secret.behind.iter().map(ToString::to_string).collect::<Vec<_>>(),
        })),
        "replicas": map.quorums.n,
        "write_quorum": map.quorums.w,
        "read_quorum": map.quorums.r,
        "smallest_set": { "copies": fewest, "write_quorum": map.to_write(fewest), "read_quorum": map.to_read(fewest) },
        "members": {
            "present": present,
            "alive": map.present().filter(|member| view.alive.contains(&member.no)).count(),
            "draining": map.present().filter(|member| member.standing == Standing::Draining).count(),
        },
        "voters": voters(&map.voters),
        "next_voters": voters(&map.next_voters),
        "copies_missing": shards.copies_missing,
        "failures_tolerated": shards.failures_tolerated,
        "shards": {
            "total": shards.total,
            "degraded": shards.degraded,
            "blocked": shards.blocked,
            "at_risk": at_risk(map, &view.alive),
            "filling": shards.filling,
            "moving": shards.moving,
            "losses": shards.losses,
        },
        "here": {
            "operations": sum(|core| core.coordinator.begun),
            "under_way": sum(|core| core.coordinator.under_way),
            "unknown": sum(|core| core.coordinator.unknown),
            "failed": sum(|core| core.coordinator.failed),
            "read_repairs": sum(|core| core.coordinator.read_repairs),
            "refused_epoch": sum(|core| core.replica.refused_epoch),
            "hints": sum(|core| core.hints.waiting),
            "copies": map.placements.iter().filter(|placement| placement.names(view.me)).count(),
            "filling": sum(|core| core.fill.filling),
            "to_fill": sum(|core| core.fill.left) as f64 / 1024.0,
            "filled_bytes": sum(|core| core.fill.sync.bytes),
            "fill_seconds_left": fill_seconds_left(&view.cores),
            "differences_repaired": sum(|core| core.repair.differences),
            "sent_bytes": sum(|core| core.replica.sent_bytes),
        },
    })
}

/// Seconds until this node's copies are complete; none while no data arrives.
fn fill_seconds_left(cores: &[ShardStats]) -> Option<u64> {
    cores.iter().map(|core| core.fill.seconds_left()).try_fold(0, |most, left| Some(left?.max(most)))
}

/// The number of an incarnation; none before admission.
fn number(no: NodeNo) -> Option<u16> {
    (no.0 > 0).then_some(no.0)
}

pub(super) fn members(view: &NodeView) -> Value {
    let map = &view.map;
    let of = |member: &Member| {
        let (no, about) = (member.no, &member.about);
        let count = |of: &dyn Fn(&Placement) -> bool| map.placements.iter().filter(|placement| of(placement)).count();
        json!({
            "no": no.0,
            "id": about.id.to_string(),
            "redis_id": node_id(map, about.id),
            "boot": about.boot,
            "peer": about.peer.to_string(),
            "client": about.client.to_string(),
            "cores": about.cores,
            "zone": about.zone,
            "weight": about.weight,
            "standing": match member.standing {
                Standing::Up => "up",
                Standing::Draining => "draining",
                Standing::Lost => "lost",
                Standing::Away => "away",
            },
            "alive": view.alive.contains(&no),
            "me": no == view.me,
            "leader": view.leader == Some(no),
            "sequencer": map.sequencer() == Some(no),
            "voter": map.voters.contains(&member.seat) || map.next_voters.contains(&member.seat),
            "shards": count(&|placement| placement.names(no)),
            "filling": count(&|placement| placement.is_filling(no)),
            "round_trip_ms": view.network.round_trips.get(&no),
            "slow": view.network.slow.contains_key(&no),
            "link_broken": view.network.is_broken(view.me, no),
            "orders": count(&|placement| placement.orderer() == Some(no)),
        })
    };
    map.members.iter().map(of).collect()
}

fn shards(view: &NodeView, verdict: &HealthVerdict) -> Value {
    let of = |(shard, placement): (usize, &Placement)| {
        let (readable, writable) = match quorums_of(placement, view) {
            // The map shows no cause: its replicas are silent, or its primary stands still.
            (true, true) if verdict.conditions[shard].is_blocked() => (false, false),
            quorums => quorums,
        };
        json!({
            "shard": shard,
            "epoch": placement.epoch,
            "stage": match placement.stage {
                Stage::Normal => "normal",
                Stage::WriteBoth => "write both",
                Stage::ReadNew => "read new",
            },
            "replicas": placement.replicas.iter().map(|replica| replica.node.0).collect::<Vec<_>>(),
            "filling": placement.written().filter(|&node| placement.is_filling(node)).map(|no| no.0).collect::<Vec<_>>(),
            "joining": placement.joining.map(|no| no.0),
            "leaving": placement.leaving.map(|no| no.0),
            "orderer": placement.orderer().map(|no| no.0),
            "serving": serving(placement, view),
            "readable": readable,
            "writable": writable,
            "losses": placement.losses,
        })
    };
    view.map.placements.iter().enumerate().map(of).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::commands::cluster::tests::{after, alive, three};

    fn status(view: &NodeView) -> Value {
        super::status(view, &view.verdict_by_map())
    }

    fn refusal<T: std::fmt::Debug>(result: Result<T, Refused>) -> String {
        result.expect_err("refused").to_string()
    }

    #[test]
    fn members_are_named_by_number_or_by_id() {
        let view = three();
        let whole = format!("{}00000001", NodeId(3));
        for (id, no) in [("2", 2), (&whole[..32], 3), (&whole, 3)] {
            assert_eq!(find(&view.map, id.as_bytes()).unwrap().no, NodeNo(no), "{id}");
        }
        let other_cluster = format!("{}00000002", NodeId(3));
        for id in ["0", "4", "02", "+2", "", &whole[..31], &other_cluster, "ümläut-ümläut-ümläut-ümläut-ümläut"]
        {
            assert!(refusal(find(&view.map, id.as_bytes())).contains("no member"), "{id}");
        }
    }

    #[test]
    fn a_member_is_drained_before_it_goes_unless_it_is_gone() {
        let view = three();
        assert_eq!(order(&view, b"DRAIN", b"3"), Ok(MapChange::Drain(NodeNo(3), true)));
        assert!(refusal(order(&view, b"undrain", b"3")).contains("not draining"));
        assert!(refusal(order(&view, b"remove", b"3")).contains("holds copies of 32 shards"));
        assert!(refusal(order(&view, b"promote", b"3")).contains("ACCEPT-LOSS"));
        assert_eq!(order(&alive(&view, &[1, 2]), b"remove", b"3"), Ok(MapChange::Lose(NodeNo(3))));
        let draining = after(&view, MapChange::Drain(NodeNo(3), true));
        assert_eq!(order(&draining, b"undrain", b"3"), Ok(MapChange::Drain(NodeNo(3), false)));
        assert!(refusal(order(&draining, b"drain", b"3")).contains("already"));
        let last = after(&draining, MapChange::Drain(NodeNo(2), true));
        assert!(refusal(order(&last, b"drain", b"1")).contains("the last"));
    }

    #[test]
    fn a_member_that_was_given_up_is_called_so_and_costs_nothing_more() {
        let view = after(&alive(&three(), &[1, 2]), MapChange::Lose(NodeNo(3)));
        assert!(is_given_up(&view.map, NodeId(3).to_string().as_bytes()) && !is_given_up(&view.map, b"2"));
        assert!(refusal(order(&view, b"drain", b"3")).contains("was declared dead"));
        assert_eq!(cost_of(&view, &[b"remove", b"3"]), Ok(None));
        assert!(refusal(cost_of(&view, &[b"remove", b"9"])).contains("no member"));
    }

    #[test]
    fn losses_are_accepted_only_where_there_are_some() {
        let view = three();
        assert!(refusal(accept_loss(&view, b"all")).contains("nothing is lost"));
        let refused = |done| in_part(done, 3000, "ERR too few voters answer; nothing was changed".into()).to_string();
        assert_eq!(refused(0), "ERR too few voters answer; nothing was changed");
        assert_eq!(refused(2048), "ERR 2048 of 3000 shards were changed, the others not: too few voters answer");
        assert!(refusal(accept_loss(&alive(&view, &[1, 2]), b"5")).contains("nothing is lost"));
        for nonsense in ["32", "-1", "some"] {
            assert!(refusal(accept_loss(&view, nonsense.as_bytes())).contains("from 0 to 31"), "{nonsense}");
        }
        let two_away = alive(&view, &[2]);
        assert!(refusal(accept_loss(&two_away, b"all")).contains("member 1 may come back"));
        let removed = [1, 3].iter().fold(two_away, |view, &no| after(&view, MapChange::Lose(NodeNo(no))));
        assert_eq!(accept_loss(&removed, b"7").unwrap().len(), 1);
        let steps = accept_loss(&removed, b"ALL").unwrap();
        assert_eq!(steps.len(), 32);
        let accepted = after(&removed, MapChange::Steps(steps));
        assert!(!accepted.map.placements.iter().any(|placement| is_blocked(placement, &accepted)));
        assert_eq!(status(&accepted)["shards"]["losses"], 32);
    }

    #[test]
    fn copies_are_compared_where_there_is_one() {
        let view = three();
        assert_eq!(shard_here(&view, b"31"), Ok(31));
        assert!(refusal(shard_here(&view, b"32")).contains("from 0 to 31"));
        let mut elsewhere = (*view.map).clone();
        elsewhere.placements[4].replicas.retain(|replica| replica.node != view.me);
        let view = NodeView { map: Arc::new(elsewhere), ..view };
        assert!(refusal(shard_here(&view, b"4")).ends_with("1 or 3"));
    }

    #[test]
    fn the_state_says_the_worst_of_it() {
        let view = three();
        let state = |view: &NodeView| status(view)["state"].as_str().unwrap().to_owned();
        assert_eq!(state(&view), "ok");
        assert_eq!(state(&alive(&view, &[1, 2])), "degraded");
        assert_eq!(state(&alive(&view, &[2])), "blocked");
        assert_eq!(state(&NodeView { isolated: true, ..view.clone() }), "isolated");
        assert_eq!(state(&NodeView { quarantined: true, ..view.clone() }), "wrong clock");
        assert_eq!(state(&NodeView { me: NodeNo(0), ..view.clone() }), "joining");
        assert_eq!(status(&alive(&view, &[2]))["shards"]["at_risk"], 32);
        let marked = status(&NodeView { quarantined: true, disk_failed: true, ..view.clone() });
        assert_eq!((&marked["quarantined"], &marked["disk_failed"]), (&json!(true), &json!(true)));
        let status = status(&alive(&view, &[1, 2]));
        assert_eq!(status["members"], json!({"present": 3, "alive": 2, "draining": 0}));
        assert_eq!((&status["shards"]["degraded"], &status["shards"]["at_risk"]), (&json!(32), &json!(0)));
        assert_eq!(
            (&status["me"], &status["leader"], &status["cluster"]),
            (&json!(2), &json!(1), &json!("0000abcd00000001"))
        );
    }

    #[test]
    fn members_and_shards_are_told_one_by_one() {
        let view = alive(&three(), &[1, 2]);
        let members = members(&view);
        assert_eq!(members.as_array().unwrap().len(), 3);
        assert_eq!(
            (&members[2]["no"], &members[2]["alive"], &members[2]["shards"]),
            (&json!(3), &json!(false), &json!(32))
        );
        assert_eq!(members[1]["zone"], "zone \"2\"");
        assert_eq!((&members[0]["orders"], &members[0]["leader"]), (&json!(32), &json!(true)));
        let shards = shards(&view, &view.verdict_by_map());
        assert_eq!(shards.as_array().unwrap().len(), 32);
        let shard = &shards[31];
        assert_eq!(
            (&shard["replicas"], &shard["filling"], &shard["stage"]),
            (&json!([1, 2, 3]), &json!([]), &json!("normal"))
        );
        assert_eq!(
            (&shard["serving"], &shard["readable"], &shard["writable"]),
            (&json!(2), &json!(true), &json!(true))
        );
    }
}
