//! Runs the control plane of this node on its first core: the driver of [`Control`].
//!
//! It carries datagrams to and from the gossip socket, and control messages to and from the links of core 0. It
//! writes promises to disk before the answers leave. News for the cores leaves as [`ControlNews`]; their input
//! comes as [`ControlInput`].
//!
//! If the link to an address is not up yet, a few messages wait for it for a short time; the protocol repeats the
//! rest. A link to an address that is not a member's is closed when it was idle for a while.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_cluster::busy::BusyNotice;
use gridkv_cluster::control::{
    ClusterEvent, Control, ControlOutput, ControlSettings, CoreReady, Disk as Vote, NewCluster, ProposalResult,
    Remembered, Start, SwitchEnd,
};
use gridkv_cluster::generation::GenerationReport;
use gridkv_cluster::hand_over::{HandOverOrder, HandOverReport};
use gridkv_cluster::health::{HealthPoll, HealthReport, NodeFault};
use gridkv_cluster::ids::{NodeId, NodeNo, Now};
use gridkv_cluster::map::{Candidate, CatalogLog, Map, MapChange};
use gridkv_cluster::outbox::PrimaryDoubt;
use gridkv_cluster::quorum::Quorums;
use gridkv_cluster::{membership, planner};
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::StoreConfig;
use gridkv_net::gossip::{Gossip, GossipCounters};
use gridkv_net::line::OneLine;
use gridkv_net::peer::{LinkEvent, Links, PeerIdentity, Priority, Reason};
use gridkv_net::trust::ClusterSecret;
use serde::Serialize;

use crate::clock::{StepGuard, system_us};
use crate::cluster::backup_calls::{BackupMail, CallEffect};
use crate::cluster::busy::BusyBoard;
use crate::cluster::directory::DiskThread;
use crate::cluster::door::JoinDoor;
use crate::cluster::history::{MapHistory, MapLine};
use crate::cluster::holdings::Holdings;
use crate::cluster::inquiry_calls::{InquiryMail, OpenInquiry};
use crate::cluster::mode::{ModeChoice, SwitchWatch};
use crate::cluster::network_news::NetworkNews;
use crate::cluster::node_state::HeldCatalog;
use crate::cluster::part::{is_alone, may_be_locked};
use crate::cluster::seeds::{SeedNeed, Seeds};
use crate::cluster::sentinel_view::NamedMaster;
use crate::cluster::shutdown_calls::{ShutdownCall, ShutdownEffect, ShutdownMail};
use crate::cluster::start_stage::StartStage;
use crate::cluster::view::serves_nothing;
use crate::cluster::{ClusterPart, NodeView, SecretView};
use crate::data::flush::Flushes;
use crate::data::lifecycle::Lifecycle;
use crate::{Error, StartError};

/// Control messages that wait for a link: how many per address, and for how long.
const WAIT_EACH: usize = 64;
const WAIT_MS: Millis = 3000;
/// Most addresses in contact that are not members'.
const STRANGERS: usize = 1024;
/// How long the link to such an address is kept after the last message.
const STRANGER_MS: Millis = 30_000;
/// The time between two turns while the node joins or stops, or waits for something that does not wake it.
const LOOK_MS: Millis = 50;
/// How often a stopping node logs what it waits for.
const TELL: Duration = Duration::from_secs(5);
/// Most events that wait for applications to take them.
pub(crate) const EVENTS: usize = 1024;

/// What a node needs to start its control plane.
pub(crate) struct Opening {
    pub(crate) settings: ControlSettings,
    /// The cluster that this node would found, and why it would have that mode.
    pub(crate) new: NewCluster,
    pub(crate) mode: ModeChoice,
    /// The catalog of that cluster.
    pub(crate) catalog: Option<CatalogLog>,
    /// The setting `sequence`.
    pub(crate) sequence: Option<bool>,
    /// The setting `databases`.
    pub(crate) databases: u8,
    /// The shards in which rules keep keys together.
    pub(crate) busy_shards: BTreeSet<ShardId>,
    pub(crate) seeds: Seeds,
    pub(crate) remembered: Remembered,
    pub(crate) disk: DiskThread,
    /// The directory with the data, if that outlasts the process.
    pub(crate) data: Option<PathBuf>,
    pub(crate) seed: u64,
    /// Gets one message: that the node is a member, or why it cannot be.
    pub(crate) verdict: flume::Sender<Result<(), Error>>,
    /// Learns what the node waits for until then.
    pub(crate) stage: Arc<StartStage>,
    /// Events for applications.
    pub(crate) events: flume::Sender<ClusterEvent>,
    /// Whether the node has a directory, and so keeps its identity over restarts.
    pub(crate) returns: bool,
    /// How long the node may go on after it was told to stop.
    pub(crate) shutdown_timeout: Duration,
}

/// News of the control plane for every core of its node.
#[derive(Clone)]
pub(crate) enum ControlNews {
    /// The map to adopt, and this node's number in it. Each core then answers [`ControlInput::Adopted`].
    Map(Arc<Map>, NodeNo),
    /// The reachable nodes, and whether this node must assume that it is cut off.
    Alive { alive: BTreeSet<NodeNo>, isolated: bool },
    /// Whether this node's clock is wrong, and by how much it is behind.
    Clock { quarantined: bool, behind: Millis },
    /// This node is stopping: how long it still waits, if others need its copies.
    Stopping(Option<Duration>),
    /// Cores of another node are late, or held up. This news may be lost.
    Busy(Arc<BusyNotice>),
    /// The heartbeat of this node is missing. This news is repeated, and may be lost.
    Unheard(NodeNo),
    /// A leader is about to name other primaries. This news is repeated, and may be lost.
    HandOver(Arc<(NodeNo, HandOverOrder)>),
}

/// Input for the control plane from the rest of its node.
pub(crate) enum ControlInput {
    /// A core has adopted the map of this epoch.
    Adopted(u64),
    /// A core holds all data of a shard. The number is the shard epoch.
    Filled(ShardId, u64),
    /// Shards of a core need other primaries.
    Doubts(Vec<PrimaryDoubt>),
    /// How far a core is with the hand-over of that leader.
    HandedOver(NodeNo, HandOverReport),
    /// What the primaries of a core hold of a generation that is ending.
    Generation(Box<GenerationReport>),
    /// A complete replica of a core is in a full sync.
    Syncing,
    /// A core has done its part of a stage of the switch to the replicated log.
    SwitchReady(CoreReady),
    /// A core has no room for further shards.
    Full,
    /// A core has met a peer with a map of this epoch.
    Wanted(u64),
    /// A request to change the map. The sender gets the reason if the change is refused.
    Propose(MapChange, oneshot::Sender<ProposalResult>),
    /// An operator's order to go on without the voters. The sender gets the reason if it is refused.
    TakeOver(oneshot::Sender<ProposalResult>),
    /// An operator's order to raise the cluster version. The sender gets the reason if it is refused.
    Upgrade(oneshot::Sender<ProposalResult>),
    /// An order to ask these members for their health.
    HealthPoll(BTreeSet<NodeNo>, oneshot::Sender<Arc<HealthPoll>>),
    /// What the cores report for [`ControlOrders::health_report`].
    Health(HealthReport),
    /// The disk has what this message promises, so it may leave.
    Durable(SocketAddr, Vec<u8>),
    /// After [`ControlOrders::ends_clients`]: no request of a client is under way.
    Answered,
    /// The node must stop.
    Stop,
}

/// What the node must do for the control plane after a turn.
#[derive(Default)]
pub(crate) struct ControlOrders {
    /// For every core, in this order.
    pub(crate) news: Vec<ControlNews>,
    /// For [`ControlDriver::vote`], in this order.
    pub(crate) votes: Vec<Vote>,
    /// Why the node should stop if it holds no key. If it has data, a person must decide.
    pub(crate) end_if_empty: Option<&'static str>,
    /// The node is stopping, and is the last one. If it holds no key, it need not wait for another.
    pub(crate) stop_if_empty: bool,
    /// The node is about to leave. It must answer the requests that it has begun, and begin no more.
    pub(crate) ends_clients: bool,
    /// A backup in which the node must take part: its conductor and its id.
    pub(crate) backup: Option<(NodeNo, u64)>,
    /// A member wants to know what a shutdown would end here.
    pub(crate) shutdown_report: bool,
    /// A member wants to know whether this node is well.
    pub(crate) health_report: bool,
    /// What members want to know or have done.
    pub(crate) inquiries: Vec<OpenInquiry>,
    /// The log of the catalog has changed.
    pub(crate) has_new_catalog: bool,
    /// Peer addresses to which a link has come up. Messages for them, and theirs, may have been lost.
    pub(crate) relinked: BTreeSet<SocketAddr>,
}

/// State of a node that was told to stop while others still need it.
struct Stopping {
    /// It stops at this time in any case.
    until: Instant,
    /// When to log again how many shards wait.
    tell_at: Instant,
    /// Whether no other node ran at the last look.
    is_last: bool,
}

/// Metrics of this node's membership.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gossiped {
    pub(crate) doubt: u64,
    pub(crate) suspects: u64,
    pub(crate) refused: membership::RefusedPackets,
    pub(crate) datagrams: GossipCounters,
}

/// The control plane and its surroundings.
pub(crate) struct ControlDriver {
    cores: usize,
    control: Control,
    /// The cluster that this node would found, and why it would have that mode. Only the founder's settings count.
    new: NewCluster,
    mode: ModeChoice,
    seeds: Seeds,
    door: JoinDoor,
    /// A member of the cluster that this node belonged to before its restart, found after it has founded another one.
    old_member: Option<SocketAddr>,
    history: MapHistory,
    network: NetworkNews,
    switch: SwitchWatch,
    started: Instant,
    gossip: Gossip,
    busy: Arc<BusyBoard>,
    /// Set while the cluster has other members. Only the control plane sees the system's clock as it is.
    step_guard: Option<StepGuard>,
    disk: DiskThread,
    data: Option<PathBuf>,
    /// Messages from this node to itself.
    own: VecDeque<Vec<u8>>,
    outgoing: Vec<(SocketAddr, Vec<u8>)>,
    /// Messages that wait for a link, by address, each with its arrival time.
    waiting: BTreeMap<SocketAddr, VecDeque<(Millis, Vec<u8>)>>,
    /// When the last message was sent to each address.
    spoken: BTreeMap<SocketAddr, Millis>,
    /// When to look again for idle links.
    look_at: Millis,
    /// The map that the cores adopt at the moment: its epoch, whether it leaves every shard to this node alone,
    /// and how many cores have not adopted it yet.
    adopting: Option<(u64, bool, usize)>,
    /// In the newest map each shard has one copy, and none of this node's is moving.
    has_sole_copies: bool,
    /// That map, until it may go to the cores: see [`crate::data::flush`].
    held: Option<(Arc<Map>, NodeNo)>,
    out: ControlOutput,
    /// Whether there was input since the last turn.
    touched: bool,
    verdict: Option<flume::Sender<Result<(), Error>>>,
    stage: Arc<StartStage>,
    /// When the node first became a member.
    admitted: Option<Instant>,
    events: flume::Sender<ClusterEvent>,
    proposals: BTreeMap<u64, oneshot::Sender<ProposalResult>>,
    next_token: u64,
    /// Who waits for each round of a health poll.
    health_polls: BTreeMap<u64, Vec<oneshot::Sender<Arc<HealthPoll>>>>,
    returns: bool,
    shutdown_timeout: Duration,
    stopping: Option<Stopping>,
    pub(crate) backups: BackupMail,
    pub(crate) shutdown: ShutdownMail,
    pub(crate) inquiries: InquiryMail,
    pub(crate) catalog: HeldCatalog,
    pub(crate) sentinel: NamedMaster,
    relinked: BTreeSet<SocketAddr>,
}

/// The map of a node that has none yet: with the right number of shards, but no holders.
pub(crate) fn no_map(store: &StoreConfig) -> Arc<Map> {
    let nobody = Candidate {
        id: NodeId(0),
        boot: 0,
        peer: SocketAddr::from(([0, 0, 0, 0], 0)),
        client: SocketAddr::from(([0, 0, 0, 0], 0)),
        core_ports: 0,
        cores: 1,
        zone: String::new(),
        weight: 1,
        storage: Default::default(),
    };
    let keyspace = store.keyspace;
    let mut map = Map::create(0, keyspace.seed, keyspace.shards.get(), Quorums { n: 1, w: 1, r: 1 }, nobody);
    map.epoch = 0;
    map.placements.iter_mut().for_each(|placement| placement.epoch = 0);
    Arc::new(map)
}

impl ControlDriver {
    /// The control plane of a node with `cores` cores.
    pub(crate) fn new(opening: Opening, gossip: Gossip, cores: usize, busy: Arc<BusyBoard>) -> ControlDriver {
        busy.on_socket(&gossip);
        ControlDriver {
            cores,
            control: Control::new(opening.settings, opening.remembered, opening.seed)
                .with_busy_shards(opening.busy_shards)
                .with_first_catalog(opening.catalog)
                .with_sequence(opening.sequence)
                .with_databases(opening.databases),
            new: opening.new,
            mode: opening.mode,
            seeds: opening.seeds,
            door: JoinDoor::default(),
            old_member: None,
            history: MapHistory::default(),
            network: NetworkNews::default(),
            switch: SwitchWatch::default(),
            started: Instant::now(),
            gossip,
            busy,
            step_guard: None,
            disk: opening.disk,
            data: opening.data,
            own: VecDeque::new(),
            outgoing: Vec::new(),
            waiting: BTreeMap::new(),
            spoken: BTreeMap::new(),
            look_at: 0,
            adopting: None,
            has_sole_copies: false,
            held: None,
            out: ControlOutput::default(),
            touched: true,
            verdict: Some(opening.verdict),
            stage: opening.stage,
            admitted: None,
            events: opening.events,
            proposals: BTreeMap::new(),
            next_token: 0,
            health_polls: BTreeMap::new(),
            returns: opening.returns,
            shutdown_timeout: opening.shutdown_timeout,
            stopping: None,
            backups: BackupMail::default(),
            shutdown: ShutdownMail::default(),
            inquiries: InquiryMail::default(),
            catalog: HeldCatalog::default(),
            sentinel: NamedMaster::default(),
            relinked: BTreeSet::new(),
        }
    }

    fn now(&self) -> Now {
        Now { mono: self.started.elapsed().as_millis() as Millis, wall: system_us() / 1000 }
    }

    /// Reads from the gossip socket, if the event belongs to it.
    pub(crate) fn on_readable(&mut self, event: &gridkv_net::ring::RingEvent<'_>) {
        if !self.gossip.owns(event) {
            return;
        }
        let now = self.now();
        self.touched = true;
        let ControlDriver { gossip, control, out, .. } = self;
        gossip.receive(|from, bytes| control.on_datagram(now, from, bytes, out));
    }

    /// Seals datagrams with another secret.
    pub(crate) fn replace_secret(&mut self, secret: &ClusterSecret) {
        self.gossip.replace_secret(secret);
        self.busy.on_socket(&self.gossip);
    }

    /// This core was busy for so much longer, and the other nodes were told.
    pub(crate) fn on_own_stall(&mut self, ms: Millis) {
        self.control.on_own_stall(ms);
    }

    /// Handles a control message of a peer whose program speaks cluster versions up to `highest`.
    pub(crate) fn on_message(&mut self, highest: u16, bytes: &[u8]) {
        self.touched = true;
        let now = self.now();
        self.control.set_pace(self.busy.pace());
        self.control.on_peer_message(now, highest, bytes, &mut self.out);
    }

    /// Handles an event on a link of this core.
    pub(crate) fn on_link(&mut self, links: &Links, event: &LinkEvent) {
        let address = |link| links.views().find(|view| view.link == link).map(|view| view.addr);
        let now = self.now().mono;
        match event {
            LinkEvent::Failed { link, reason } => {
                let Some(at) = address(*link) else { return };
                self.door.on_failed(now, at, reason);
                // Only a node that has the secret, if there is one, gets as far as a refusal.
                if matches!(reason, Reason::Refused(_)) && self.control.is_old_member(self.now(), at) {
                    (self.old_member, self.touched) = (Some(at), true);
                }
            }
            LinkEvent::TurnedAway { from, reason: Reason::Untrusted(why) } => self.door.on_untrusted(now, *from, why),
            LinkEvent::Up { link, dialled: true, .. } => {
                let Some(at) = address(*link) else { return };
                self.door.on_up(now, at);
                self.touched |= self.catalog.own_users.is_some() && self.is_member(at) && self.relinked.insert(at);
            }
            _ => {}
        }
    }

    /// Another node has dialled this one, which has accepted the link or has a `refusal`.
    pub(crate) fn on_dialled(&mut self, by: &PeerIdentity, refusal: Option<&str>) {
        let now = self.now();
        self.touched = true;
        self.control.on_contact(now, by.peer, by.cluster, (NodeNo(by.number), by.boot), &mut self.out);
        refusal.into_iter().for_each(|why| self.door.on_turned_away(now.mono, by.peer, why));
    }

    /// Stops a node that serves a second cluster beside the one that it belonged to.
    fn give_way(&mut self, lifecycle: &Lifecycle) {
        let Some(member) = self.old_member.take().filter(|_| !lifecycle.is_stopping()) else { return };
        tracing::error!(
            %member,
            "this node has bootstrapped a new cluster, but its former one still runs, and lacks all that was written \
             here: move its directory away, if it has one, and start it again with `--seed {member}`"
        );
        self.disk.mark_second_cluster(member);
        lifecycle.fail(
            "it has bootstrapped a second cluster, because the members of its former one did not reach it in time: \
             start it again without its directory, with one of them as its seed",
        );
    }

    /// Looks the names of the seeds up again, while this node is no member or one of them leads to no live member.
    fn look_up_seeds(&mut self, now: Now) {
        let control = &self.control;
        let is_alive = |at: SocketAddr| {
            let mut members = control.map().into_iter().flat_map(|map| map.present());
            members.any(|member| member.about.peer == at && control.alive().contains(&member.no))
        };
        let need = match control.me() {
            NodeNo(0) => Some(SeedNeed::ToJoin),
            _ => self.seeds.has_lost_name(is_alive).then_some(SeedNeed::ToCall),
        };
        if let Some(addresses) = self.seeds.turn(now.mono, need) {
            self.control.map().inspect(|map| self.busy.on_map(map, self.control.me(), &addresses));
            self.control.set_seeds(now, addresses);
        }
    }

    /// A node that is not a member yet stops if waiting is useless; otherwise it logs what it waits for. A member
    /// that is alone and has no data stops if its seeds belong to another cluster.
    fn look_at_door(&mut self, orders: &mut ControlOrders) {
        let now = self.now();
        let Some(verdict) = &self.verdict else {
            if self.door.is_due(now.mono) {
                self.control.ask_strangers(&mut self.out);
                if self.control.is_alone() && self.door.refused_by(&self.control.asked()) {
                    orders.end_if_empty = Some(
                        "it is alone in an empty cluster, and its seeds belong to another one: start it again to join that one",
                    );
                }
            }
            return;
        };
        let asked = self.control.asked();
        self.control.set_doubtful(self.door.doubtful(now.mono, &asked));
        let waits_for = self.control.waits_for(now);
        match self.door.verdict(now.mono, &asked, waits_for.as_deref()) {
            Some(why) => {
                let _ = verdict.send(Err(StartError::refused(&why).into()));
                self.verdict = None;
            }
            None => {
                self.stage.set_obstacle(Some(self.door.obstacle(&asked, waits_for.as_deref())));
                self.door.tell(now.mono, &asked, waits_for);
            }
        }
    }

    /// Passes control messages to the links of this core.
    pub(crate) fn send(&mut self, links: &mut Links) {
        if self.outgoing.is_empty() && self.waiting.is_empty() {
            return;
        }
        let now = self.now().mono;
        for (to, bytes) in std::mem::take(&mut self.outgoing) {
            if self.spoken.len() >= STRANGERS && !self.spoken.contains_key(&to) && !self.is_member(to) {
                continue;
            }
            self.spoken.insert(to, now);
            let queue = self.waiting.entry(to).or_default();
            // The oldest message is the least useful one.
            if queue.len() >= WAIT_EACH {
                queue.pop_front();
            }
            queue.push_back((now, bytes));
        }
        self.waiting.retain(|to, queue| {
            let link = links.dial(*to, 0);
            while let Some((at, bytes)) = queue.front() {
                let is_late = at + WAIT_MS < now;
                if !is_late && links.send(link, Priority::Control, bytes).is_err() {
                    return true;
                }
                queue.pop_front();
            }
            false
        });
        if now >= self.look_at {
            self.look_at = now + STRANGER_MS / 10;
            self.leave_strangers(links, now);
        }
    }

    /// Closes idle links to addresses that are not members'.
    fn leave_strangers(&mut self, links: &mut Links, now: Millis) {
        let silent: Vec<SocketAddr> =
            self.spoken.iter().filter(|(_, at)| **at + STRANGER_MS < now).map(|(to, _)| *to).collect();
        for to in silent {
            self.spoken.remove(&to);
            if !self.is_member(to) {
                self.waiting.remove(&to);
                let link = links.dial(to, 0);
                links.hang_up(link);
            }
        }
    }

    /// A stopping node logs what it waits for, and stops when its time is over.
    fn look_whether_to_end(&mut self, part: &ClusterPart, lifecycle: &Lifecycle, orders: &mut ControlOrders) {
        let mono = self.now().mono;
        if self.shutdown.is_due(mono) {
            return lifecycle.shut_down();
        }
        let Some(stopping) = &mut self.stopping else { return };
        let now = Instant::now();
        let is_last = self.control.map().is_some_and(|map| map.present().all(|m| m.no == self.control.me()));
        let was_last = std::mem::replace(&mut stopping.is_last, is_last);
        orders.stop_if_empty |= is_last && (!was_last || now >= stopping.tell_at);
        if now < stopping.tell_at.min(stopping.until) || lifecycle.is_stopping() {
            return;
        }
        // Copies on disk outlast the process.
        let shards =
            if self.control.about().storage.lasts() { 0 } else { self.control.needing(|no| part.has_lost(no)) };
        if now < stopping.until {
            stopping.tell_at = now + TELL;
            orders.news.push(ControlNews::Stopping((shards > 0).then(|| stopping.until - now)));
            if shards == 0 {
                if !self.control.network().broken.is_empty() {
                    tracing::warn!("this node waits before it stops: a link is broken, so others may need its copies");
                }
                return;
            }
            let seconds_left = (stopping.until - now).as_secs();
            let why = match is_last {
                true => {
                    "no other node runs that could take its data; start one, or lose the data with a second signal or \
                     `gridkv-node admin shutdown`"
                }
                false => "others still need its copies of these shards; `gridkv-node admin status` says what to do",
            };
            return tracing::warn!(shards, seconds_left, "this node waits before it stops: {why}");
        }
        match shards {
            0 => lifecycle.stop(),
            shards => {
                tracing::error!(
                    shards,
                    "data is lost: this node stops, and too few complete copies of these shards are left"
                );
                lifecycle.stop_undone(
                    "data is lost, because it stopped while other nodes needed its copies (the log has the number of shards)",
                );
            }
        }
    }

    fn is_member(&self, at: SocketAddr) -> bool {
        self.control.map().is_some_and(|map| map.present().any(|m| m.about.peer == at))
    }

    /// When it needs its next turn.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let is_ending = self.stopping.is_some() || self.shutdown.is_ordered();
        let is_waiting = is_ending || self.control.me() == NodeNo(0) || self.held.is_some() || !self.waiting.is_empty();
        let look = if self.touched { Some(0) } else { is_waiting.then(|| self.now().mono + LOOK_MS) };
        look.into_iter().chain(self.control.next_deadline()).min().map(|at| self.started + Duration::from_millis(at))
    }

    /// Whether a turn would find work. If it reads the clock, there may always be some.
    pub(crate) fn has_work(&self, clock_due: bool) -> bool {
        clock_due || self.touched
    }

    /// Runs a turn of the control plane. Returns whether there was any work, and what the node must do.
    pub(crate) fn turn(
        &mut self,
        clock_due: bool,
        part: &ClusterPart,
        lifecycle: &Lifecycle,
        flushes: &Flushes,
    ) -> (bool, ControlOrders) {
        let (mut work, mut orders) = (false, ControlOrders::default());
        orders.relinked = std::mem::take(&mut self.relinked);
        self.touched = false;
        self.give_way(lifecycle);
        self.spread(flushes, &mut orders);
        loop {
            let now = self.now();
            while let Some(bytes) = self.own.pop_front() {
                self.control.on_message(now, &bytes, &mut self.out);
            }
            if clock_due {
                self.look_up_seeds(now);
            }
            if self.control.next_deadline().is_some_and(|at| at <= now.mono) {
                self.control.on_deadline(now, &mut self.out);
                work = true;
            }
            if clock_due {
                self.look_at_door(&mut orders);
                self.look_whether_to_end(part, lifecycle, &mut orders);
                self.history.on_deadline(now.mono).iter().for_each(MapLine::log);
            }
            let out = std::mem::take(&mut self.out);
            if !self.act(out, lifecycle, flushes, &mut orders) {
                return (work, orders);
            }
            work = true;
        }
    }

    /// Carries out the output of the control plane. Returns whether that causes more work at once.
    fn act(
        &mut self,
        out: ControlOutput,
        lifecycle: &Lifecycle,
        flushes: &Flushes,
        orders: &mut ControlOrders,
    ) -> bool {
        for (to, bytes) in out.datagrams {
            self.gossip.send(to, &bytes);
        }
        out.messages.into_iter().for_each(|(to, bytes)| self.say(to, bytes));
        orders.votes.extend(out.disk);
        orders.news.extend(out.busy.into_iter().map(Arc::new).map(ControlNews::Busy));
        orders.news.extend(out.unheard.into_iter().map(ControlNews::Unheard));
        for (token, end) in out.proposed {
            if let Some(to) = self.proposals.remove(&token) {
                let _ = to.send(end);
            }
        }
        for (round, health_poll) in out.health_polls {
            let health_poll = Arc::new(health_poll);
            self.health_polls.remove(&round).into_iter().flatten().for_each(|to| drop(to.send(health_poll.clone())));
        }
        orders.ends_clients |= out.ends_clients;
        orders.health_report |= out.wants_health;
        for (from, bytes) in out.calls {
            if let Ok(call) = serde_json::from_slice(&bytes) {
                self.on_shutdown_call(from, call, lifecycle, orders);
                continue;
            }
            if let Ok(call) = serde_json::from_slice(&bytes) {
                orders.inquiries.extend(self.inquiries.on_call(from, call));
                continue;
            }
            // A later program may know other calls.
            match serde_json::from_slice(&bytes).ok().and_then(|call| self.backups.on_call(from, call)) {
                Some(CallEffect::Begin(id)) => orders.backup = Some((from, id)),
                Some(CallEffect::Reply(call)) => self.call(from, &call),
                None => {}
            }
        }
        for (no, shards) in out.deposed {
            let member = self.control.map().and_then(|map| map.member(no));
            let node = member.map_or_else(|| format!("member {no}"), |member| member.about.peer.to_string());
            tracing::info!(shards, "failover: other replicas take over from {node}, which is silent or far behind");
        }
        // That the other nodes go is no fault when all do.
        let events = if self.shutdown.is_ordered() { Vec::new() } else { out.events };
        for event in &events {
            if matches!(event, ClusterEvent::Orphaned(voter) if self.door.refusing_node(&[*voter]).is_some()) {
                // The voter runs, and the log has the reason for its refusal.
                continue;
            }
            self.on_event(event, lifecycle);
            if matches!(event, ClusterEvent::Orphaned(_)) && !self.returns {
                // With a directory, the voter returns, and so does this node.
                orders.end_if_empty =
                    Some("the only voter of its cluster is gone: start it again to join another cluster");
            }
        }
        if let Some((map, _)) = &out.adopt
            && !self.switch.on_map(map, self.control.switch_end())
        {
            lifecycle
                .fail("a takeover has gone back to a map from before the switch to the log: start this node again");
            return false;
        }
        let is_new_map = out.adopt.is_some();
        if let Some((map, me)) = &out.adopt {
            self.busy.on_map(map, *me, self.control.seeds());
            self.network.on_map(map);
            let log = map.catalog.as_ref().map(|log| (log.base, log.head()));
            orders.has_new_catalog |= std::mem::replace(&mut self.catalog.seen, log) != log;
            if *me != NodeNo(0) {
                let holdings = self.data.clone().map(|data| (data, Holdings::of(map, self.control.about().id)));
                self.disk.map(map.encode(), holdings);
                self.history.on_map(self.now().mono, map, self.control.alive()).iter().for_each(MapLine::log);
            }
            let alone = !may_be_locked(map) && map.placements.iter().all(|placement| is_alone(placement, *me));
            let is_sole = |placement| is_alone(placement, *me) || !placement.names(*me);
            self.has_sole_copies = map.quorums.n == 1 && map.placements.iter().all(is_sole);
            self.adopting = Some((map.epoch, alone, self.cores));
            self.step_guard = (map.present().count() > 1).then(StepGuard::new);
            self.held = out.adopt;
        }
        let again = !self.own.is_empty();
        self.spread(flushes, orders);
        if let Some(map) = self.control.map().filter(|_| out.has_network_news) {
            self.network.on_findings(map, self.control.network());
        }
        if is_new_map || out.has_network_news || out.alive.is_some() || out.quarantined.is_some() {
            self.tell_trouble(lifecycle);
        }
        let alive = out.alive.map(|(alive, isolated)| ControlNews::Alive { alive, isolated });
        if let (Some(guard), Some((false, _))) = (&self.step_guard, out.quarantined) {
            guard.accept_clock();
        }
        let clock = out.quarantined.map(|(quarantined, behind)| ControlNews::Clock { quarantined, behind });
        orders.news.extend(alive.into_iter().chain(clock));
        orders.news.extend(out.hand_over.map(Arc::new).map(ControlNews::HandOver));
        again
    }

    fn on_shutdown_call(
        &mut self,
        from: NodeNo,
        call: ShutdownCall,
        lifecycle: &Lifecycle,
        orders: &mut ControlOrders,
    ) {
        let was_ordered = self.shutdown.is_ordered();
        match self.shutdown.on_call(self.control.me(), from, call) {
            Some(ShutdownEffect::Report) => orders.shutdown_report = true,
            Some(ShutdownEffect::Confirm(answer)) => self.call(from, &answer),
            None => {}
        }
        if self.shutdown.is_ordered() && !was_ordered {
            let at = self.control.map().and_then(|map| map.member(from)).map(|member| member.about.peer.to_string());
            tracing::info!(ordered_at = at, "an operator shuts the cluster down: this node stops without a hand-over");
            self.tell_trouble(lifecycle);
        }
    }

    /// Sends a call to a member, which may be this node. It leaves with the next turn, and no gate holds it.
    pub(crate) fn call(&mut self, to: NodeNo, call: &impl Serialize) {
        let mut out = ControlOutput::default();
        self.control.call(to, serde_json::to_vec(call).expect("a call is plain data"), &mut out);
        out.messages.into_iter().for_each(|(to, bytes)| self.say(to, bytes));
        self.touched = true;
    }

    /// Sends a control message, which may be to this node itself.
    fn say(&mut self, to: SocketAddr, bytes: Vec<u8>) {
        match to == self.control.about().peer {
            true => self.own.push_back(bytes),
            false => self.outgoing.push((to, bytes)),
        }
    }

    fn on_event(&mut self, event: &ClusterEvent, lifecycle: &Lifecycle) {
        tell(event, &self.control);
        match event {
            ClusterEvent::Admitted(_) => {
                if let Some(map) = self.control.map().filter(|_| self.admitted.is_none()) {
                    self.mode.tell(map, map.cluster == self.new.cluster);
                }
                self.admitted.get_or_insert_with(Instant::now);
                self.stage.set_obstacle(None);
                let own = self.new.quorums;
                if let Some(cluster) = self.control.map().map(|map| map.quorums).filter(|of| *of != own) {
                    tracing::warn!(
                        "the cluster was bootstrapped with {cluster}; this node's setting, {own}, has no effect"
                    );
                }
                if let Some(verdict) = self.verdict.take() {
                    let _ = verdict.send(Ok(()));
                }
            }
            ClusterEvent::Refused(text) => {
                if let Some(verdict) = self.verdict.take() {
                    let _ = verdict.send(Err(StartError::refused(&OneLine(text).to_string()).into()));
                } else if self.admitted.is_some() {
                    lifecycle.fail("it was removed from its cluster, and is not admitted again; the log says why");
                }
            }
            ClusterEvent::Released => lifecycle.stop(),
            ClusterEvent::Duplicate { .. } => {
                lifecycle.fail("another process runs with this node's id: give each its own directory (--dir)");
            }
            _ => {}
        }
        // If an application does not listen, it misses events, but holds nothing up.
        let _ = self.events.try_send(event.clone());
    }

    /// Writes a voter's state. `then` runs when it is on disk; the message may leave then: [`ControlInput::Durable`].
    pub(crate) fn vote(&mut self, state: Option<Vec<u8>>, then: impl FnOnce() + Send + 'static) {
        self.disk.voter(state, then);
    }

    /// Gives the cores the map to adopt. A map that shares shards waits while a FLUSHALL runs.
    fn spread(&mut self, flushes: &Flushes, orders: &mut ControlOrders) {
        let alone = self.adopting.is_some_and(|(_, alone, _)| alone);
        if self.held.is_none() || !alone && !flushes.share() {
            return;
        }
        flushes.set_left_alone(alone);
        orders.news.extend(self.held.take().map(|(map, me)| ControlNews::Map(map, me)));
    }

    /// Updates whether `/readyz` should send clients elsewhere.
    fn tell_trouble(&self, lifecycle: &Lifecycle) {
        let is_useless = |view: NodeView| view.quarantined || serves_nothing(&view) || view.facts().is_out_of_touch();
        let is_useless = self.view().is_some_and(is_useless);
        lifecycle.set_in_trouble(self.stopping.is_some() || self.shutdown.is_ordered() || is_useless);
    }

    /// Admits no node while this one follows a primary: the clients of the new one could change the copy.
    pub(crate) fn set_following(&mut self, is_following: bool) {
        let why = "the seed follows a Redis or Valkey server: send it REPLICAOF NO ONE, then start this node again";
        self.control.set_closed(is_following.then_some(why));
    }

    /// Handles input from the rest of the node.
    pub(crate) fn on_input(&mut self, input: ControlInput, lifecycle: &Lifecycle, flushes: &Flushes) {
        self.touched = true;
        let now = self.now();
        match input {
            ControlInput::Adopted(epoch) => self.on_adopted(now, epoch, flushes),
            ControlInput::Filled(shard, epoch) => self.control.on_filled(now, shard.0, epoch),
            ControlInput::Doubts(doubts) => {
                doubts.into_iter().for_each(|doubt| self.control.on_doubt(now, doubt, &mut self.out));
            }
            ControlInput::HandedOver(leader, report) => self.control.on_handed_over(leader, report, &mut self.out),
            ControlInput::Generation(report) => self.control.on_generation_report(*report, &mut self.out),
            ControlInput::Syncing => self.control.on_syncing(now),
            ControlInput::SwitchReady(ready) => self.control.on_core_ready(now, ready),
            ControlInput::Full => {
                if self.control.on_full(now) {
                    tracing::warn!("this node has no room for further shards: raise maxmemory, or free its disk");
                }
            }
            ControlInput::Wanted(epoch) => self.control.on_wanted(epoch, &mut self.out),
            ControlInput::Propose(change, end) => {
                let token = self.token_for(end);
                self.control.propose(now, token, change, &mut self.out);
            }
            ControlInput::TakeOver(end) => {
                let token = self.token_for(end);
                self.control.take_over(now, token, &mut self.out);
            }
            ControlInput::Upgrade(end) => {
                let token = self.token_for(end);
                self.control.upgrade(now, token, &mut self.out);
            }
            ControlInput::HealthPoll(members, to) => {
                self.health_polls.entry(self.control.health_poll(&members)).or_default().push(to);
            }
            ControlInput::Health(mut report) => {
                report.add_fault(NodeFault::CannotVote, self.disk.failed());
                self.control.on_health(report, &mut self.out);
            }
            ControlInput::Durable(to, bytes) => self.say(to, bytes),
            ControlInput::Answered => self.control.on_answered(&mut self.out),
            ControlInput::Stop => self.stop(now, lifecycle),
        }
    }

    /// Keeps the way back for the result of an order.
    fn token_for(&mut self, end: oneshot::Sender<ProposalResult>) -> u64 {
        self.next_token += 1;
        self.proposals.insert(self.next_token, end);
        self.next_token
    }

    fn on_adopted(&mut self, now: Now, epoch: u64, flushes: &Flushes) {
        let Some((adopting, alone, left)) = &mut self.adopting else { return };
        if *adopting != epoch {
            return;
        }
        *left -= 1;
        if *left == 0 {
            if *alone {
                flushes.unshare();
            } else if self.has_sole_copies {
                flushes.allow_slices();
            }
            self.adopting = None;
            self.control.on_adopted(now, epoch);
        }
    }

    /// Stops the node when the others no longer need its copies, or at once if it must not wait.
    fn stop(&mut self, now: Now, lifecycle: &Lifecycle) {
        if self.shutdown_timeout.is_zero() {
            return lifecycle.stop();
        }
        if self.stopping.is_some() {
            return;
        }
        let begun = Instant::now();
        self.stopping =
            Some(Stopping { until: begun + self.shutdown_timeout, tell_at: begun + TELL / 5, is_last: false });
        self.control.stop(now, self.returns, &mut self.out);
        self.tell_trouble(lifecycle);
    }

    /// Tells the other nodes that this node leaves. The last turns send the message.
    pub(crate) fn leave(&mut self) {
        self.touched = true;
        let now = self.now();
        self.control.leave(now, &mut self.out);
    }

    /// The cluster as the control plane sees it, without the cores' metrics.
    pub(crate) fn view(&self) -> Option<NodeView> {
        let control = &self.control;
        let map = control.map()?.clone();
        let secret = self.gossip.seal().map(|seal| {
            let others = || map.present().filter(|member| member.no != control.me()).map(|member| member.about.peer);
            SecretView {
                stage: seal.stage(),
                behind: others().filter(|at| seal.has_same_file(*at) != Some(true)).collect(),
                differing: others().filter(|at| seal.has_same_file(*at) == Some(false)).collect(),
            }
        });
        let isolated = self.is_out_of_touch();
        Some(NodeView {
            me: control.me(),
            map,
            secret,
            alive: control.alive().clone(),
            // Without most voters a node finds itself first, but can change nothing.
            leader: control.leader().filter(|_| !isolated),
            isolated,
            refused_by: self.door.refusing_node(&control.asked()).map(|(at, why)| (at, why.to_owned())),
            quarantined: control.clock().0,
            clock_offset_ms: control.clock().1,
            disk_failed: self.disk.failed(),
            memory_full: false,
            network: control.network().clone(),
            hosts: Default::default(),
            cores: Vec::new(),
        })
    }

    /// See [`Control::map`].
    pub(crate) fn map(&self) -> Option<&Arc<Map>> {
        self.control.map()
    }

    /// Whether the node is cut off, or was, and may have missed a map.
    pub(crate) fn is_out_of_touch(&self) -> bool {
        self.control.is_isolated() || self.control.was_cut_off()
    }

    /// See [`Control::hears`].
    pub(crate) fn hears(&self, member: NodeNo) -> bool {
        self.control.hears(self.now(), member)
    }

    /// See [`Control::full_members`].
    pub(crate) fn full_members(&self) -> Vec<NodeNo> {
        self.control.full_members()
    }

    /// See [`Control::switch_end`].
    pub(crate) fn switch_end(&self) -> Option<SwitchEnd> {
        self.control.switch_end()
    }

    /// How long the node has been a member.
    pub(crate) fn member_for(&self) -> Option<Duration> {
        Some(self.admitted?.elapsed())
    }

    /// Metrics of the membership.
    pub(crate) fn gossiped(&self) -> Option<Gossiped> {
        let membership = self.control.membership()?;
        let suspects = membership.members().filter(|member| member.state == membership::MemberState::Suspect).count();
        Some(Gossiped {
            doubt: membership.doubt(),
            suspects: suspects as u64,
            refused: membership.refused(),
            datagrams: self.gossip.counters(),
        })
    }
}

/// Logs an event. Names nodes by their addresses.
fn tell(event: &ClusterEvent, control: &Control) {
    let at = |id: &NodeId| {
        let member = control.map().and_then(|map| map.last_life_of(*id));
        let seen = || control.members().find(|seen| seen.id == *id).map(|seen| seen.peer);
        member.map(|m| m.about.peer).or_else(seen).map_or_else(|| "a former member".to_owned(), |peer| peer.to_string())
    };
    match event {
        ClusterEvent::Admitted(no) => {
            let cluster = control.map().map(|map| format!("{:016x}", map.cluster));
            tracing::info!(number = no.0, cluster, "this node is a member of its cluster");
        }
        ClusterEvent::Founds { cluster, with } => tracing::warn!(
            cluster = format!("{cluster:016x}"),
            ?with,
            "no node knows a cluster, and more than half of the expected nodes are here: this node bootstraps a new, empty cluster"
        ),
        ClusterEvent::Up(id) => tracing::info!(at = at(id), node = %id, "a node can be reached"),
        ClusterEvent::Down(id) => tracing::warn!(at = at(id), node = %id, "a node cannot be reached"),
        ClusterEvent::Left(id) => tracing::info!(at = at(id), node = %id, "a node has left"),
        ClusterEvent::Isolated(true) => tracing::warn!("this node seems to be cut off from its cluster"),
        ClusterEvent::Isolated(false) => tracing::info!("this node sees its cluster again"),
        ClusterEvent::Quarantined { quarantined: true, ahead_ms } => tracing::error!(
            ahead_ms,
            "this node's clock is too far from those of the others: it coordinates no writes until the clock is corrected (NTP)"
        ),
        ClusterEvent::Quarantined { quarantined: false, ahead_ms } => {
            tracing::info!(ahead_ms, "this node's clock agrees with those of the others again");
        }
        ClusterEvent::ClocksApart { node, ahead_ms } => {
            tracing::warn!(at = at(node), %node, ahead_ms, "the clock of another node is too far from this node's; one of them is wrong");
        }
        ClusterEvent::Map(epoch) => tracing::debug!(epoch, "a new map"),
        ClusterEvent::Moved { epoch, copies } => {
            let shards: BTreeSet<u16> = copies.iter().map(|moved| moved.shard).collect();
            tracing::debug!(epoch, copies = copies.len(), shards = shards.len(), "copies of shards have moved");
        }
        ClusterEvent::Lost(shards) => {
            tracing::error!(
                shards,
                "data may be lost: too few complete copies of these shards were left; they continue with what remains"
            );
        }
        ClusterEvent::AtRisk(0) => tracing::info!("no shard is at risk any more"),
        ClusterEvent::AtRisk(shards) => {
            tracing::warn!(
                shards,
                "data at risk: these shards have too few complete copies in reach for a write, or only one of several; \
                 `gridkv-node admin status` says what to do"
            );
        }
        // The start goes on with the cluster's backend, or fails with this reason.
        ClusterEvent::Refused(why) if StartError::refused(why).storage_of_cluster().is_some() => {
            tracing::info!("the cluster has another backend than this node has tried");
        }
        ClusterEvent::Refused(why) => tracing::error!(why, "the cluster does not admit this node"),
        ClusterEvent::Duplicate { boot } => {
            tracing::error!(boot, "another process runs with this node's id; this one stops");
        }
        ClusterEvent::Orphaned(voter) if control.me() == NodeNo(0) => tracing::error!(
            %voter,
            "the only voter of the cluster cannot be reached, so nobody admits this node: start the voter with its \
             former --dir. If that is lost, run `gridkv-node admin takeover` at a node that is still a member; if \
             there is none, start all nodes with empty directories, and `gridkv-node import` data on disk"
        ),
        ClusterEvent::Orphaned(voter) => tracing::error!(
            %voter,
            "the only voter of the cluster cannot be reached: until it is back, no node can join and no lost copy is \
             replaced; `gridkv-node admin status` says what to do"
        ),
        ClusterEvent::Released if control.map().is_some_and(|map| map.repairs_disks()) => tracing::info!(
            "this node keeps its shards on disk, and gets what it has missed when it is back. Until then the other \
             copies serve them, if a majority runs; to remove a node, drain it first"
        ),
        ClusterEvent::Released if control.about().storage.lasts() => tracing::info!(
            shards = control.needing(|_| false),
            "this node keeps its shards on disk, and nobody serves them until it is back; to remove a node, drain it first"
        ),
        ClusterEvent::Released if control.me() != NodeNo(0) && control.members().next().is_some() => tracing::warn!(
            "this is the last node of its cluster, and its data ends with it; with --expect-nodes it would wait for another"
        ),
        ClusterEvent::Released if control.me() != NodeNo(0) => {}
        ClusterEvent::Released => tracing::info!("the other nodes no longer need this one"),
        ClusterEvent::Expelled => {
            tracing::warn!("the cluster declared this node dead while it was unreachable; it joins again as a new one")
        }
    }
}

/// Converts the node's configuration into the settings of the control plane.
pub(crate) fn settings(
    config: &crate::config::ClusterConfig,
    start: Start,
    shards: u16,
    about: Candidate,
) -> ControlSettings {
    // No old member knows a port that the system has just chosen.
    let has_known_port = config.has_peer_port && config.peer_listen.port() != 0;
    let start = match start {
        Start::Found(new) if has_known_port => Start::FoundOrReturn(new),
        start => start,
    };
    ControlSettings {
        start,
        shards,
        about,
        membership: membership::MembershipSettings::default(),
        planner: planner::PlannerSettings {
            replace_after_ms: config.replace_after.as_millis() as Millis,
            slow_after_ms: config.slow_after.as_millis() as Millis,
            ..planner::PlannerSettings::default()
        },
    }
}
