//! `CLUSTER`, for clients of Redis Cluster.
//!
//! Such a client asks which node has which of 16 384 slots, and sends each request there. A shard is a range of
//! slots. So the client can send a request to the node that orders the shard, and to the core that owns it, if
//! cores have ports of their own:
//!
//! ```text
//!   slot     0 ...... 63 | 64 ..... 127 | 128 .... 191 | …       256 shards
//!   node     1           | 3            | 3            |         the primary; leaderless: another if it has too many
//!   port     7401        | 7400         | 7402         |         core_ports + core; without, the port of all cores
//! ```
//!
//! This only saves hops: every core of every node serves every key. A client with an old slot map is served too,
//! and never gets `MOVED` or `ASK`. Two nodes may return different slot maps while they disagree about which nodes
//! are alive.
//!
//! | Redis | here |
//! |---|---|
//! | node | a node, or each of its cores that has a port of its own |
//! | node id | the 32 digits of the node's id and 8 of the cluster's, or 4 of them and 4 for the core |
//! | master | each of these; no replicas are listed: a node has both roles, and Redis Cluster gives it only one |
//! | epoch | the map's epoch |
//! | cluster bus port | the port for peers |
//! | `cluster_state:fail` | the node is cut off, or no shard at all has its quorums |
//!
//! Everything but the counting of keys is a function of a [`NodeView`]. Not here: `CLUSTER GRIDKV` (`admin`).

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use gridkv_cluster::ids::{NodeId, NodeNo};
use gridkv_cluster::map::{Candidate, Map, Member, NORMAL_WEIGHT, Standing};
use gridkv_cluster::quorum::Quorums;
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, Keyspace, SLOTS, ShardCount, ShardId, slot_of_inner};
use gridkv_engine::reply::Reply;
use gridkv_net::request::Requester;

use crate::clients::Caller;
use crate::cluster::NodeView;
use crate::cluster::view::serves_nothing;
use crate::commands::inquiries::on_first_core;
use crate::commands::view::node_id;
use crate::commands::{Answered, Refused, addresses, integer, view};
use crate::config::Config;
use crate::cores::CoreRc;
use crate::cores::gather::{ASK_ANOTHER, on_core};

/// Keys examined between two turns of a core while the keys of a slot are counted.
const STEP: usize = 500;

pub(super) const JOINING: &str = "CLUSTERDOWN this node has not been admitted to its cluster yet";

/// Runs `CLUSTER subcommand …`; `sub` is the subcommand.
pub(crate) async fn answer(core: &CoreRc, caller: &Caller, sub: &str, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let (mut view, here, database) = (of(core).await?, core.id.0, caller.database);
    let hostname = core.state.borrow().settings.config.hostname();
    if let Some(own) = hostname.filter(|_| matches!(sub, "nodes" | "slots" | "shards")) {
        let learn = async |core: &CoreRc| Some(addresses::learn(core, &view::seen(core)?).await);
        view.hosts = on_first_core(core, learn).await.flatten().unwrap_or_else(|| [(view.me, own)].into());
    }
    match sub {
        "info" => out.verbatim(&info(&view)),
        "nodes" => out.verbatim(&nodes(&view, here)),
        "slots" => slots(&view, out),
        "shards" => shards(&view, out),
        "myid" | "myshardid" => out.bulk(my_id(&view, here).ok_or(JOINING)?.as_bytes()),
        "links" => out.array(0),
        "keyslot" => out.integer(slot_of_inner(&core.topology.owners.rules().inner(database, args[2])).into()),
        "countkeysinslot" => {
            let slot = parse_slot(args[2])?;
            out.integer(in_slot(core, database, slot, 0).await?.0);
        }
        "getkeysinslot" => {
            let slot = parse_slot(args[2])?;
            let wanted = usize::try_from(integer(args[3])?).map_err(|_| "ERR Invalid number of keys")?;
            let keys = if wanted == 0 { Vec::new() } else { in_slot(core, database, slot, wanted).await?.1 };
            out.array(keys.len());
            keys.iter().for_each(|key| out.bulk(key));
        }
        name => return Err(format!("ERR CLUSTER {name} is not served by this node").into()),
    }
    Ok(())
}

/// This node's view of its cluster. A node that stands alone shows its cores as a cluster if they have ports of
/// their own.
async fn of(core: &CoreRc) -> Result<NodeView, Refused> {
    if core.clustered && core.state.borrow().settings.config.shows_cluster() {
        return view::gather(core).await.ok_or(JOINING.into());
    }
    let settings = &core.state.borrow().settings;
    if settings.config.core_ports == 0 {
        return Err(Requester::NO_CLUSTER.into());
    }
    let (keyspace, cores) = (core.topology.owners.keyspace(), core.topology.cores());
    Ok(alone(&settings.config, keyspace, cores as u16, settings.facts.listen))
}

/// The view of a node that stands alone, as a cluster of itself.
fn alone(config: &Config, keyspace: Keyspace, cores: u16, listen: Option<SocketAddr>) -> NodeView {
    let client = config.advertise_client.or(listen).unwrap_or(SocketAddr::from(([0; 4], 0)));
    let about = Candidate {
        id: NodeId(u128::from(keyspace.seed)),
        boot: 1,
        peer: SocketAddr::new(client.ip(), 0),
        client,
        core_ports: config.core_ports,
        cores,
        zone: String::new(),
        weight: NORMAL_WEIGHT,
        storage: Default::default(),
    };
    let quorums = Quorums { n: 1, w: 1, r: 1 };
    NodeView::healthy(NodeNo(1), Map::create(keyspace.seed, keyspace.seed, keyspace.shards.get(), quorums, about))
}

fn parse_slot(arg: &[u8]) -> Result<u16, Refused> {
    let slot = integer(arg).ok().and_then(|slot| u16::try_from(slot).ok());
    slot.filter(|&slot| slot < SLOTS).ok_or("ERR Invalid or out of range slot".into())
}

/// How many keys of a slot have a copy on this node, and up to `wanted` of them. Counts all keys only if `wanted` is 0.
async fn in_slot(core: &CoreRc, database: Database, slot: u16, wanted: usize) -> Result<(i64, Vec<Vec<u8>>), Refused> {
    let (mut count, mut keys) = (0, Vec::new());
    for to in 0..core.topology.cores() {
        let mut from = Some(KeyHash(0));
        while let Some(at) = from {
            let room = wanted - keys.len();
            let look = move |core: &CoreRc| {
                let state = &mut *core.state.borrow_mut();
                let (mut count, mut found) = (0, Vec::new());
                let next = state.store.scan(at, STEP, state.now, &mut |entry| {
                    let (of, key) = Database::of(entry.key);
                    if of == database && slot_of_inner(entry.key) == slot {
                        count += 1;
                        if found.len() < room {
                            found.push(key.to_vec());
                        }
                    }
                });
                (next, count, found)
            };
            let (next, more, found) = on_core(core, to, look).await.ok_or(ASK_ANOTHER)?;
            count += more;
            keys.extend(found);
            if wanted > 0 && keys.len() == wanted {
                return Ok((count, keys));
            }
            from = next;
            // This core answers at once, so let it serve others between two steps.
            futures_lite::future::yield_now().await;
        }
    }
    Ok((count, keys))
}

/// A node in Redis's sense: an address that clients can connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Endpoint<'a> {
    member: &'a Member,
    /// The core that listens there alone; `None` if the port belongs to all cores.
    core: Option<u16>,
}

impl Endpoint<'_> {
    fn id(self, map: &Map) -> String {
        match self.core {
            None => node_id(map, self.member.about.id),
            Some(core) => format!("{}{:04x}{:04x}", self.member.about.id, map.cluster as u16, core + 1),
        }
    }

    /// The address for clients: the one where the node serves them, or, if that is unspecified, the one for its peers.
    fn ip(self) -> IpAddr {
        let ip = self.member.about.client.ip();
        if ip.is_unspecified() { self.member.about.peer.ip() } else { ip }
    }

    fn port(self) -> u16 {
        let about = &self.member.about;
        self.core.map_or(about.client.port(), |core| about.core_ports.saturating_add(core))
    }

    /// Whether this endpoint is the one that a client of core `here` of this node has used.
    fn is_here(self, view: &NodeView, here: u16) -> bool {
        self.member.no == view.me && self.core.is_none_or(|core| core == here)
    }
}

/// All addresses that clients could connect to.
fn endpoints(view: &NodeView) -> Vec<Endpoint<'_>> {
    let mut endpoints = Vec::new();
    for member in view.map.present() {
        match member.about.core_ports {
            0 => endpoints.push(Endpoint { member, core: None }),
            _ => endpoints.extend((0..member.about.cores).map(|core| Endpoint { member, core: Some(core) })),
        }
    }
    endpoints
}

fn my_id(view: &NodeView, here: u16) -> Option<String> {
    endpoints(view).into_iter().find(|endpoint| endpoint.is_here(view, here)).map(|endpoint| endpoint.id(&view.map))
}

/// The most shards for which clients are sent to one node: a tenth more than its share.
///
/// In a cluster's first seconds, one node orders every shard. Many clients ask for the slots only once, and would
/// use that node for ever.
fn most_shards(member: &Member, all: &[&Member], shards: usize) -> usize {
    let total: usize = all.iter().map(|member| usize::from(member.about.weight)).sum();
    let by_weight = shards * usize::from(member.about.weight) / total.max(1);
    by_weight.max(shards / all.len()) * 11 / 10 + 1
}

/// Where clients should send requests, in the order of the slots. Empty only if no node serves clients.
fn routes(view: &NodeView) -> Vec<(Range<u16>, Endpoint<'_>)> {
    let serves = |member: &&Member| view.alive.contains(&member.no) && member.about.client.port() != 0;
    let alive: Vec<&Member> = view.map.present().filter(serves).collect();
    let staying: Vec<&Member> = alive.iter().filter(|member| member.standing == Standing::Up).copied().collect();
    let usable = if staying.is_empty() { alive } else { staying };
    let mut routes: Vec<(Range<u16>, Endpoint<'_>)> = Vec::new();
    if usable.is_empty() {
        return routes;
    }
    let shards = view.map.placements.len();
    let count = ShardCount::new(shards as u32).expect("a map has a valid number of shards");
    let width = SLOTS / shards as u16;
    let mut left: BTreeMap<NodeNo, usize> =
        usable.iter().map(|member| (member.no, most_shards(member, &usable, shards))).collect();
    // Under the log every write runs at the primary, whichever node gets it. But a sequencer has all primaries.
    let prefers_primaries = view.map.has_log() && !view.map.gathers_primaries();
    for (shard, placement) in view.map.placements.iter().enumerate() {
        let of_node = |node| usable.iter().find(|member| member.no == node);
        let holders = || placement.orderer().into_iter().chain(placement.written()).filter_map(of_node);
        let primary = placement.orderer().filter(|_| prefers_primaries).and_then(of_node);
        let holder = primary.or_else(|| holders().find(|member| left[&member.no] > 0)).or_else(|| holders().next());
        let member = holder.unwrap_or(&usable[shard * usable.len() / shards]);
        left.entry(member.no).and_modify(|left| *left = left.saturating_sub(1));
        let has_ports = member.about.core_ports != 0;
        let core = has_ports.then(|| count.core_of(ShardId(shard as u16), member.about.cores));
        let (endpoint, end) = (Endpoint { member, core }, (shard as u16 + 1) * width);
        match routes.last_mut() {
            Some((slots, last)) if *last == endpoint => slots.end = end,
            _ => routes.push((end - width..end, endpoint)),
        }
    }
    routes
}

/// The shards whose slots `CLUSTER SLOTS` gives to the port of this core, in order. Without ports of their own, all
/// cores have the same.
pub(super) async fn shards_of_port(core: &CoreRc) -> Result<Vec<ShardId>, Refused> {
    let view = on_core(core, 0, view::seen).await.flatten().ok_or(JOINING)?;
    let width = SLOTS / view.map.placements.len() as u16;
    let own = routes(&view).into_iter().filter(|(_, endpoint)| endpoint.is_here(&view, core.id.0));
    Ok(own.flat_map(|(slots, _)| slots.start / width..slots.end / width).map(ShardId).collect())
}

/// `CLUSTER INFO`.
fn info(view: &NodeView) -> String {
    let (routes, endpoints) = (routes(view), endpoints(view));
    let assigned = if routes.is_empty() { 0 } else { SLOTS };
    let failing = serves_nothing(view);
    let with_slots = endpoints.iter().filter(|&endpoint| routes.iter().any(|(_, to)| to == endpoint)).count();
    let mut text = String::new();
    let mut line = |name: &str, value: u64| write!(text, "{name}:{value}\r\n").expect("a String takes everything");
    line("cluster_slots_assigned", assigned.into());
    line("cluster_slots_ok", if failing { 0 } else { assigned.into() });
    line("cluster_slots_pfail", 0);
    line("cluster_slots_fail", if failing { assigned.into() } else { 0 });
    line("cluster_known_nodes", endpoints.len() as u64);
    line("cluster_size", with_slots as u64);
    line("cluster_current_epoch", view.map.epoch);
    line("cluster_my_epoch", view.map.epoch);
    let (state, mode) = (if failing { "fail" } else { "ok" }, view.map.replication);
    format!("cluster_state:{state}\r\n{text}gridkv_replication:{mode}\r\n")
}

/// `CLUSTER NODES`, asked on core `here`.
fn nodes(view: &NodeView, here: u16) -> String {
    let routes = routes(view);
    let mut text = String::new();
    for endpoint in endpoints(view) {
        let (alive, me) = (view.alive.contains(&endpoint.member.no), endpoint.is_here(view, here));
        let flags = match (me, alive) {
            (true, _) => "myself,master",
            (false, true) => "master",
            (false, false) => "master,fail",
        };
        let link = if me || alive { "connected" } else { "disconnected" };
        let (id, ip, port) = (endpoint.id(&view.map), endpoint.ip(), endpoint.port());
        let (peer, epoch) = (endpoint.member.about.peer.port(), view.map.epoch);
        let name = view.hosts.get(&endpoint.member.no).map_or(String::new(), |name| format!(",{name}"));
        text += &format!("{id} {ip}:{port}@{peer}{name} {flags} - 0 0 {epoch} {link}");
        for (slots, _) in routes.iter().filter(|(_, to)| *to == endpoint) {
            text += &format!(" {}-{}", slots.start, slots.end - 1);
        }
        text.push('\n');
    }
    text
}

/// `CLUSTER SLOTS`.
fn slots(view: &NodeView, out: &mut dyn Reply) {
    let routes = routes(view);
    out.array(routes.len());
    for (slots, endpoint) in routes {
        out.array(3);
        out.integer(slots.start.into());
        out.integer(i64::from(slots.end) - 1);
        out.array(4);
        let (ip, name) = (endpoint.ip().to_string(), view.hosts.get(&endpoint.member.no));
        out.bulk(name.unwrap_or(&ip).as_bytes());
        out.integer(endpoint.port().into());
        out.bulk(endpoint.id(&view.map).as_bytes());
        out.map(name.iter().len());
        if name.is_some() {
            out.bulk(b"ip");
            out.bulk(ip.as_bytes());
        }
    }
}

/// `CLUSTER SHARDS`: each endpoint is a shard in Redis's sense, even without slots.
fn shards(view: &NodeView, out: &mut dyn Reply) {
    let (routes, endpoints) = (routes(view), endpoints(view));
    out.array(endpoints.len());
    for endpoint in endpoints {
        let own: Vec<_> = routes.iter().filter(|(_, to)| *to == endpoint).map(|(slots, _)| slots).collect();
        out.map(2);
        out.bulk(b"slots");
        out.array(2 * own.len());
        for slots in own {
            out.integer(slots.start.into());
            out.integer(i64::from(slots.end) - 1);
        }
        out.bulk(b"nodes");
        out.array(1);
        let (id, ip, name) = (endpoint.id(&view.map), endpoint.ip().to_string(), view.hosts.get(&endpoint.member.no));
        out.map(7 + name.iter().len());
        let health = if view.alive.contains(&endpoint.member.no) { "online" } else { "fail" };
        let fields =
            [("id", &*id), ("ip", &ip), ("endpoint", name.unwrap_or(&ip)), ("role", "master"), ("health", health)];
        for (name, value) in fields.into_iter().chain(name.map(|name| ("hostname", &**name))) {
            out.bulk(name.as_bytes());
            out.bulk(value.as_bytes());
        }
        for (name, value) in [("port", endpoint.port().into()), ("replication-offset", 0)] {
            out.bulk(name.as_bytes());
            out.integer(value);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use gridkv_cluster::health::{CopyBehind, HealthPoll, HealthReport, HealthVerdict};
    use gridkv_cluster::ids::NodeNo;
    use gridkv_cluster::map::{Candidate, MapChange, Placement, ShardStep, Transition};
    use gridkv_cluster::quorum::Quorums;
    use gridkv_net::resp::{Protocol, Writer};

    use super::*;
    use crate::cluster::view::quorums_of;

    pub(crate) fn candidate(n: u16) -> Candidate {
        Candidate {
            id: NodeId(u128::from(n)),
            boot: 1,
            peer: SocketAddr::from(([10, 0, 0, n as u8], 7380)),
            client: SocketAddr::from(([10, 0, 0, n as u8], 7379)),
            core_ports: 0,
            cores: 2,
            zone: format!("zone \"{n}\""),
            weight: 100,
            storage: Default::default(),
        }
    }

    /// Applies the same step to every shard.
    pub(crate) fn step_all(map: &Map, transition: Transition) -> Map {
        let step = |(shard, placement): (usize, &Placement)| ShardStep {
            shard: shard as u16,
            epoch: placement.epoch,
            transition,
        };
        map.apply(&MapChange::Steps(map.placements.iter().enumerate().map(step).collect())).unwrap()
    }

    /// A cluster of three nodes as the second one sees it; every shard is on all of them.
    pub(crate) fn three() -> NodeView {
        let quorums = Quorums { n: 3, w: 2, r: 2 };
        let mut map = Map::create(0xabcd_0000_0001, 5, 32, quorums, candidate(1));
        for n in 2..=3 {
            map = map.apply(&MapChange::Admit(candidate(n))).unwrap();
            let begin = Transition::Begin { joining: Some(NodeNo(n)), leaving: None };
            map = [begin, Transition::ReadNew, Transition::Finish].into_iter().fold(map, |map, t| step_all(&map, t));
        }
        NodeView { leader: Some(NodeNo(1)), ..NodeView::healthy(NodeNo(2), map) }
    }

    pub(crate) fn after(view: &NodeView, change: MapChange) -> NodeView {
        NodeView { map: Arc::new(view.map.apply(&change).unwrap()), ..view.clone() }
    }

    /// The view when only these members are in reach.
    pub(crate) fn alive(view: &NodeView, alive: &[u16]) -> NodeView {
        NodeView { alive: alive.iter().copied().map(NodeNo).collect(), ..view.clone() }
    }

    /// The verdict if the first node reports this.
    pub(crate) fn reported(view: &NodeView, report: HealthReport) -> HealthVerdict {
        HealthVerdict::of(view.facts(), &HealthPoll { reports: [(NodeNo(1), report)].into(), ..Default::default() })
    }

    /// A report that one copy on the third node is so far behind.
    pub(crate) fn behind(ms: u64) -> HealthReport {
        HealthReport { behind: vec![CopyBehind { shard: 0, node: NodeNo(3), ms }], ..HealthReport::default() }
    }

    /// As [`three`], but each node orders a third of the shards.
    fn shared() -> NodeView {
        let view = three();
        let shards = view.map.placements.len();
        let first = |(shard, placement): (usize, &Placement)| ShardStep {
            shard: shard as u16,
            epoch: placement.epoch,
            transition: Transition::First { node: NodeNo((shard * 3 / shards) as u16 + 1) },
        };
        let steps = view.map.placements.iter().enumerate().map(first).filter(|step| step.transition != FIRST).collect();
        after(&view, MapChange::Steps(steps))
    }

    /// A step that changes nothing is invalid.
    const FIRST: Transition = Transition::First { node: NodeNo(1) };

    fn ranges(view: &NodeView) -> Vec<(u16, u16, u16)> {
        routes(view).into_iter().map(|(slots, to)| (to.member.no.0, slots.start, slots.end - 1)).collect()
    }

    #[test]
    fn slots_are_numbers_below_16384() {
        assert!(parse_slot(b"16384").is_err() && parse_slot(b"-1").is_err() && parse_slot(b"x").is_err());
        assert_eq!(parse_slot(b"16383"), Ok(16383));
    }

    #[test]
    fn slots_lead_to_who_orders_their_shard_or_else_holds_it() {
        let view = shared();
        assert_eq!(ranges(&view), [(1, 0, 5631), (2, 5632, 11263), (3, 11264, 16383)]);
        let one_away = NodeView { alive: [NodeNo(2), NodeNo(3)].into(), ..view.clone() };
        assert_eq!(ranges(&one_away), [(2, 0, 9215), (3, 9216, 16383)]);
        // As in a cluster's first seconds: the first node orders every shard.
        assert_eq!(ranges(&three()), [(1, 0, 6143), (2, 6144, 12287), (3, 12288, 16383)]);
        let draining = after(&view, MapChange::Drain(NodeNo(3), true));
        assert!(ranges(&draining).iter().all(|(node, ..)| *node != 3), "{:?}", ranges(&draining));
        let lost = after(&view, MapChange::Lose(NodeNo(1)));
        assert!(ranges(&lost).iter().all(|(node, ..)| *node != 1), "lost, whoever still hears of it");
        // If all nodes are draining, clients must still go somewhere.
        let all = (1..=3).fold(view.clone(), |view, n| after(&view, MapChange::Drain(NodeNo(n), true)));
        assert_eq!(ranges(&all), ranges(&view));
        let deaf = Candidate { client: "0.0.0.0:0".parse().unwrap(), ..candidate(4) };
        assert_eq!(ranges(&after(&view, MapChange::Admit(deaf))), ranges(&view), "it serves no clients");
    }

    #[test]
    fn under_the_log_slots_lead_to_the_primary_while_it_can_be_used() {
        let logged = |view: NodeView| NodeView { map: Arc::new((*view.map).clone().with_log()), ..view };
        assert_eq!(ranges(&logged(three())), [(1, 0, 16383)]);
        let view = logged(shared());
        assert_eq!(ranges(&view), [(1, 0, 5631), (2, 5632, 11263), (3, 11264, 16383)]);
        let one_away = NodeView { alive: [NodeNo(2), NodeNo(3)].into(), ..view };
        assert_eq!(ranges(&one_away), [(2, 0, 11263), (3, 11264, 16383)]);
    }

    #[test]
    fn under_the_log_writes_need_a_majority_and_a_primary_that_is_there_or_can_be_replaced() {
        let quorums = |(w, r), voters: &[u16], alive: &[u16]| {
            let (view, numbers) = (three(), |numbers: &[u16]| numbers.iter().copied().map(NodeNo).collect::<Vec<_>>());
            let map =
                Map { quorums: Quorums { n: 3, w, r }, voters: numbers(voters), ..(*view.map).clone().with_log() };
            let view = NodeView { map: Arc::new(map), alive: numbers(alive).into_iter().collect(), ..view };
            quorums_of(&view.map.placements[0], &view)
        };
        assert_eq!(quorums((2, 2), &[1, 2, 3], &[2, 3]), (true, true));
        assert_eq!(quorums((2, 2), &[1], &[2, 3]), (false, false));
        assert_eq!(quorums((2, 2), &[1], &[1]), (false, false));
        assert_eq!(quorums((1, 1), &[1], &[1]), (true, false));
        assert_eq!(quorums((3, 1), &[1], &[1, 2]), (true, false));
    }

    #[test]
    fn cores_with_ports_of_their_own_are_nodes_for_clients() {
        let config = Config { core_ports: 7400, ..Config::default() };
        let keyspace = Keyspace { by_slots: true, seed: 5, ..Keyspace::default() };
        let view = alone(&config, keyspace, 3, config.listen);
        let expected = "00000000000000000000000000000005\
                        00050001 127.0.0.1:7400@0 master - 0 0 1 connected 0-5439\n\
                        00000000000000000000000000000005\
                        00050002 127.0.0.1:7401@0 myself,master - 0 0 1 connected 5440-10879\n\
                        0000000000000000000000000000000500050003 127.0.0.1:7402@0 master - 0 0 1 connected 10880-16383\n";
        assert_eq!(nodes(&view, 1), expected);
        assert_eq!(my_id(&view, 2).unwrap(), "0000000000000000000000000000000500050003");
        for key in [&b"foo"[..], b"{a}b", b""] {
            let (shard, slot) = (keyspace.shard(keyspace.locate(key)), slot_of_inner(key));
            let (_, to) = routes(&view).into_iter().find(|(slots, _)| slots.contains(&slot)).unwrap();
            assert_eq!(to.core.unwrap(), ShardCount::DEFAULT.core_of(shard, 3), "{key:?}");
        }
    }

    #[test]
    fn nodes_and_their_slots_are_told_in_the_words_of_redis() {
        let view = NodeView { alive: [NodeNo(1), NodeNo(2)].into(), ..shared() };
        let epoch = view.map.epoch;
        let id = |n: u16| format!("{n:032x}00000001");
        let text = nodes(&view, 0);
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines[0].starts_with(&format!("{} 10.0.0.1:7379@7380 master - 0 0 {epoch} connected 0-", id(1))),
            "{text}"
        );
        let mine = format!("{} 10.0.0.2:7379@7380 myself,master - 0 0 {epoch} connected ", id(2));
        assert!(lines[1].starts_with(&mine), "{text}");
        assert_eq!(lines[2], format!("{} 10.0.0.3:7379@7380 master,fail - 0 0 {epoch} disconnected", id(3)));
        assert_eq!(my_id(&view, 0), Some(id(2)));
        let mut bytes = Vec::new();
        slots(&view, &mut Writer::new(Protocol::Resp2, &mut bytes));
        let text = String::from_utf8(bytes).unwrap();
        assert!(text.contains(&format!("*4\r\n$8\r\n10.0.0.1\r\n:7379\r\n$40\r\n{}\r\n*0\r\n", id(1))), "{text}");
        let mut bytes = Vec::new();
        shards(&view, &mut Writer::new(Protocol::Resp2, &mut bytes));
        let text = String::from_utf8(bytes).unwrap();
        assert!(text.starts_with("*3\r\n*4\r\n$5\r\nslots\r\n*"), "{text}");
        assert!(text.contains("$5\r\nslots\r\n*0\r\n") && text.contains("$6\r\nhealth\r\n$4\r\nfail\r\n"), "{text}");
    }

    #[test]
    fn a_node_that_listens_everywhere_is_reached_where_its_peers_reach_it() {
        let everywhere = Candidate { client: "0.0.0.0:7379".parse().unwrap(), ..candidate(4) };
        let view = after(&three(), MapChange::Admit(everywhere));
        let member = view.map.member(NodeNo(4)).unwrap();
        assert_eq!(Endpoint { member, core: None }.ip(), member.about.peer.ip());
    }

    #[test]
    fn the_cluster_has_failed_when_nothing_can_be_done() {
        let field = |view: &NodeView, line: &str| info(view).split("\r\n").any(|found| found == line);
        let view = shared();
        for line in ["cluster_state:ok", "cluster_slots_assigned:16384", "cluster_slots_ok:16384", "cluster_size:3"] {
            assert!(field(&view, line), "{line}");
        }
        let one_away = NodeView { alive: [NodeNo(2), NodeNo(3)].into(), ..view.clone() };
        assert!(field(&one_away, "gridkv_replication:leaderless"));
        assert!(field(&one_away, "cluster_state:ok") && field(&one_away, "cluster_known_nodes:3"));
        let two_away = NodeView { alive: [NodeNo(2)].into(), ..view.clone() };
        assert!(field(&two_away, "cluster_state:fail") && field(&two_away, "cluster_slots_fail:16384"));
        assert_eq!(quorums_of(&view.map.placements[0], &two_away), (false, false));
        assert!(field(&NodeView { isolated: true, ..view }, "cluster_state:fail"));
    }
}
