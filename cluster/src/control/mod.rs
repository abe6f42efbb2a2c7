//! The control plane of one node: which nodes are there, which map is valid, and what should change.
//!
//! There is one per node, on its first core. It connects four machines, and itself only decides which one gets an
//! input:
//!
//! ```text
//!   datagrams ──▶ membership ──── who is alive ────────────▶ all cores
//!                     │
//!                     ▼ view
//!                  planner ── change ──▶ proposer ──▶ voters (acceptors) of other nodes
//!                     ▲                     │ chosen
//!   status of peers ──┘                     ▼
//!                                        the map ──────────▶ all cores, all nodes, disk
//! ```
//!
//! [`Control`] holds one type for each job. Each owns its fields, and returns what the others must hear of:
//!
//! | file | decides |
//! |---|---|
//! | `incarnation` | this incarnation's identity and newest map, which all the others read |
//! | `joining`, `admission` | how this node gets into its cluster; how it answers others that want to |
//! | `old_members` | whether a node without seeds founds a cluster, or returns to one that it has forgotten |
//! | `switching` | when the switch to the replicated log goes on, and when it is cancelled |
//! | `versions` | at which version a cluster is founded; when an operator may raise it |
//! | `maps` | who is sent the map, and who is asked for it. Only chosen values are maps |
//! | `proposals`, `takeover` | this node's votes and proposals; when an operator may replace the voters |
//! | `abstention` | when a restarted voter casts no vote |
//! | `forks` | how maps that old directories have let part become one again |
//! | `calls` | whose drivers may send bytes to each other |
//! | `health_poll` | whom this node asks for their health, and whom it answers |
//! | `busy` | whose heartbeat is missing, or names a core |
//! | `contact` | who is alive, and whether this node is cut off |
//! | `probes` | how long each member is waited for; whether the link to it is broken |
//! | `losses`, `pings` | whether that link is lossy; the datagrams that show it |
//! | `clock_rounds`, [`clocks`] | when clocks are compared; which one is wrong |
//! | `status`, `leading`, `joiners` | what a member reports; who leads and plans; who is silent in a move |
//! | `failover` | which voter hears of a silent primary, and which replica takes over |
//! | `hand_over` | when a planned change of primaries is proposed |
//! | `sequence_choice`, `generations` | whether a cluster gets the sequence; when a generation gets its cut, and when it ends |
//! | `stopping` | when a stopping node may end |
//! | `events`, [`watch`] | what the driver is told |
//!
//! An incarnation that the map has given up cannot return: the driver gets [`ClusterEvent::Expelled`], and starts
//! another incarnation.

mod abstention;
mod admission;
mod busy;
mod calls;
mod clock_rounds;
pub mod clocks;
mod contact;
mod events;
mod failover;
mod forks;
mod generations;
mod hand_over;
mod health_poll;
mod incarnation;
mod joiners;
mod joining;
mod leading;
mod losses;
mod maps;
pub mod message;
mod old_members;
mod pings;
mod probes;
mod proposals;
mod sequence_choice;
mod settings;
mod status;
mod stopping;
mod switching;
mod takeover;
#[cfg(test)]
mod tests;
mod versions;
pub mod watch;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use crate::busy::BusyNotice;
use crate::founding::DoubtfulSeeds;
use crate::generation::GenerationReport;
use crate::hand_over::HandOverReport;
use crate::health::{HealthReport, Hindrance, NetworkFindings, NodeFault, Sighting};
use crate::ids::{NodeId, NodeNo, Now};
use crate::map::{Candidate, CatalogLog, HIGHEST_VERSION, Map, MapChange, OLDEST_VERSION};
use crate::membership::{self, MemberView, Membership, MembershipOutput};
use crate::migrations::{OLDER_CLUSTER, is_older_map, raise_vote};
use crate::outbox::PrimaryDoubt;
use crate::planted::{Bug, Planted};
use crate::register::{ProposerOutput, RegisterMessage};
use abstention::Abstention;
use admission::{Admission, JoinAnswer};
use busy::BusyMembers;
use clock_rounds::ClockRounds;
use contact::Contact;
use events::ClusterWarnings;
pub use events::{ClusterEvent, ControlOutput, Disk};
use failover::{DoubtSender, FailoverJudge};
use forks::MapForks;
use generations::GenerationReports;
pub use health_poll::ANSWER_MS as HEALTH_POLL_MS;
use health_poll::{HealthPollAnswers, HealthPolls};
use incarnation::{OwnIncarnation, SILENT_MS};
use joining::{JoinRound, Joining};
pub use leading::STILL_MS;
use leading::{Leading, PlannedProposal};
use maps::MapSender;
use message::{Body, Envelope, NodePace, Sender, SwitchReport};
use old_members::{CallerProof, ClusterCall};
use pings::LinkPing;
use probes::MemberProbes;
use proposals::{MapOutcome, ProposalWaiter, Proposals, ProposerWork};
pub use proposals::{ProposalError, ProposalResult};
pub use settings::{ControlSettings, NewCluster, Remembered, Start, boot_after};
use status::{MemberStatus, StatusReporter};
use stopping::Departure;
use switching::Switching;
pub use switching::{CoreReady, SwitchEnd, SwitchFailure};
use takeover::TakeoverStep;
use versions::PeerVersions;

pub struct Control {
    incarnation: OwnIncarnation,
    joining: Joining,
    admission: Admission,
    versions: PeerVersions,
    switching: Switching,
    maps: MapSender,
    proposals: Proposals,
    abstention: Abstention,
    forks: MapForks,
    contact: Contact,
    busy: BusyMembers,
    probes: MemberProbes,
    clock_rounds: ClockRounds,
    status: StatusReporter,
    leading: Leading,
    doubts: DoubtSender,
    failover: FailoverJudge,
    generation_reports: GenerationReports,
    departure: Departure,
    health_polls: HealthPolls,
    health_poll_answers: HealthPollAnswers,
    warnings: ClusterWarnings,
    planted: Planted,
}

impl std::fmt::Debug for Control {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Control")
            .field("me", &self.me())
            .field("epoch", &self.incarnation.epoch())
            .field("alive", self.alive())
            .finish_non_exhaustive()
    }
}

/// Settings, and what the driver may look at.
impl Control {
    /// The control plane of one incarnation. `seed` is for its random pauses and phases, and must differ between
    /// processes.
    pub fn new(mut settings: ControlSettings, mut remembered: Remembered, seed: u64) -> Control {
        let known = settings.resume(&mut remembered);
        let cluster = match (&known, &settings.start) {
            (Some(map), _) => map.cluster,
            (None, Start::Found(new)) => new.cluster,
            (None, Start::FoundOrReturn(_) | Start::Join(_) | Start::Agree { .. }) => 0,
        };
        let abstention = Abstention::new(remembered.last_boot(settings.about.id));
        let incarnation = OwnIncarnation::new(settings.about, settings.shards, cluster, remembered.map, seed);
        Control {
            joining: Joining::new(settings.start, incarnation.about(), known.is_some()),
            admission: Admission::default(),
            versions: PeerVersions::default(),
            switching: Switching::default(),
            maps: MapSender::default(),
            proposals: Proposals::new(&incarnation, remembered.voter),
            abstention,
            forks: MapForks::default(),
            contact: Contact::new(settings.membership),
            busy: BusyMembers::default(),
            probes: MemberProbes::new(settings.planner.slow_after_ms),
            clock_rounds: ClockRounds::default(),
            status: StatusReporter::new(),
            leading: Leading::new(settings.planner),
            doubts: DoubtSender::default(),
            failover: FailoverJudge::default(),
            generation_reports: GenerationReports::default(),
            departure: Departure::default(),
            health_polls: HealthPolls::default(),
            health_poll_answers: HealthPollAnswers::default(),
            warnings: ClusterWarnings::default(),
            planted: Planted::default(),
            incarnation,
        }
    }

    /// Names the shards that are expected to have far more work than others. All nodes must name the same.
    pub fn with_busy_shards(mut self, shards: BTreeSet<ShardId>) -> Control {
        self.leading.set_busy_shards(shards);
        self
    }

    /// Sets the catalog of a cluster that this node founds with the log.
    #[doc(hidden)]
    pub fn with_first_catalog(mut self, catalog: Option<CatalogLog>) -> Control {
        self.versions.first_catalog = catalog;
        self
    }

    /// Lets this node make its cluster's first choice about [the sequence](crate::generation). `None` means on, if that
    /// suits.
    #[must_use]
    pub fn with_sequence(mut self, setting: Option<bool>) -> Control {
        self.versions.sequence = Some(sequence_choice::SequenceChoice::new(setting));
        self
    }

    /// Sets the databases of a cluster that this node founds. A cluster with fewer gets as many when this node joins.
    #[doc(hidden)]
    #[must_use]
    pub fn with_databases(mut self, count: u8) -> Control {
        self.versions.databases = Some(count);
        self
    }

    /// Breaks one rule on purpose, for tests with the feature `planted`.
    pub fn plant(&mut self, planted: Planted) {
        self.busy.planted = planted;
        self.probes.plant(planted);
        self.leading.plant(planted);
        self.proposals.plant(planted);
        self.abstention.plant(planted);
        self.health_polls.plant(planted);
        self.forks.plant(planted);
        self.planted = planted;
    }

    /// For tests: a cluster that this node founds begins at this epoch, and with this number for its next incarnation.
    #[doc(hidden)]
    pub fn found_aged(&mut self, epoch: u64, next_no: u16) {
        self.versions.age = Some((epoch, next_no));
    }

    /// For tests: a cluster that this node founds has this version, if one is given.
    #[doc(hidden)]
    pub fn found_at(&mut self, version: Option<u16>) {
        self.versions.first_version = version;
    }

    /// Sets the current addresses of the seeds.
    pub fn set_seeds(&mut self, now: Now, addresses: Vec<SocketAddr>) {
        self.joining.set_seeds(now, addresses);
    }

    /// Refuses new members with this reason, or admits them again.
    pub fn set_closed(&mut self, why: Option<&'static str>) {
        self.admission.set_closed(why);
    }

    /// Sets the seeds that may know a cluster: [`crate::founding::Founding::set_doubtful`].
    pub fn set_doubtful(&mut self, seeds: DoubtfulSeeds) {
        self.joining.set_doubtful(seeds);
    }

    /// The newest map that this node knows, even if not all cores have adopted it.
    pub fn map(&self) -> Option<&Arc<Map>> {
        self.incarnation.map()
    }

    /// The number of this incarnation; 0 before it is admitted.
    pub fn me(&self) -> NodeNo {
        self.incarnation.me()
    }

    /// This node's entry for the map.
    pub fn about(&self) -> &Candidate {
        self.incarnation.about()
    }

    /// The other nodes, as the membership sees them.
    pub fn members(&self) -> impl Iterator<Item = &MemberView> {
        self.membership().into_iter().flat_map(Membership::members)
    }

    /// The membership, once it exists.
    pub fn membership(&self) -> Option<&Membership> {
        self.contact.membership()
    }

    /// The reachable incarnations.
    pub fn alive(&self) -> &BTreeSet<NodeNo> {
        self.contact.alive()
    }

    /// Whether a member's heartbeat arrives. In a cluster without heartbeats: whether it is reachable.
    #[doc(hidden)]
    pub fn hears(&self, now: Now, member: NodeNo) -> bool {
        self.busy.hears(now.mono, member).unwrap_or_else(|| self.alive().contains(&member))
    }

    /// What the probes of all members show.
    pub fn network(&self) -> &Arc<NetworkFindings> {
        self.probes.findings()
    }

    /// The node that plans, as far as this node can see.
    pub fn leader(&self) -> Option<NodeNo> {
        self.leading.leader(&self.incarnation, self.alive())
    }

    /// The members that have no room for further shards. Only the leader is told; on other nodes there are none.
    pub fn full_members(&self) -> Vec<NodeNo> {
        let is_told = self.leader() == Some(self.me());
        self.leading.full_members().filter(|_| is_told).collect()
    }

    /// The addresses that a node asks before it is a member: the seeds, and nodes known from a former incarnation or
    /// from others.
    pub fn asked(&self) -> Vec<SocketAddr> {
        self.joining.addresses(&self.incarnation)
    }

    /// What a node that is not a member waits for, as text. `None` if there is no more to say than that nobody
    /// answers.
    pub fn waits_for(&self, now: Now) -> Option<String> {
        self.joining.waits_for(now, &self.incarnation)
    }

    /// The addresses of the seeds.
    pub fn seeds(&self) -> &[SocketAddr] {
        self.joining.seeds()
    }

    /// Whether this node has founded a cluster by mistake, if the node at this address refuses its link. That node has
    /// called like a member of a cluster that this one belonged to before its restart, and nobody has joined this one.
    pub fn is_old_member(&self, now: Now, at: SocketAddr) -> bool {
        self.joining.came_late(now, at)
    }

    /// Whether this node knows a cluster that has no other active member.
    pub fn is_alone(&self) -> bool {
        self.incarnation.is_alone()
    }

    /// Whether this node's clock is wrong, and its largest difference in milliseconds from another node's clock.
    pub fn clock(&self) -> (bool, Millis) {
        let clocks = self.clock_rounds.clocks();
        (clocks.is_quarantined(), clocks.offset())
    }

    /// Whether this node must assume that it is cut off: it does not see a majority of the voters. The number of
    /// other nodes that it sees does not matter, because most nodes in the map may have been redeployed.
    pub fn is_isolated(&self) -> bool {
        self.contact.is_isolated(&self.incarnation)
    }

    /// Whether this node was cut off or stood still, and has not heard from a majority of the voters since.
    pub fn was_cut_off(&self) -> bool {
        self.contact.was_cut_off()
    }

    /// Number of shards that would lose data if this node ended now; 0 if it is not a member. Gossip takes seconds to
    /// notice a death, so nodes with a broken link (`is_lost`) do not count either.
    pub fn needing(&self, is_lost: impl Fn(NodeNo) -> bool) -> usize {
        let is_there = |no| self.alive().contains(&no) && !is_lost(no);
        self.incarnation.map_as_member().map_or(0, |map| map.needing(self.me(), is_there))
    }

    /// How the last switch to the replicated log has ended that this node began.
    pub fn switch_end(&self) -> Option<SwitchEnd> {
        self.switching.end()
    }

    /// Checks the invariants.
    pub fn invariants(&self) {
        self.joining.invariants();
        self.incarnation.invariants();
        self.proposals.invariants();
    }
}

/// Inputs.
impl Control {
    /// Handles a datagram.
    pub fn on_datagram(&mut self, now: Now, from: SocketAddr, bytes: &[u8], out: &mut ControlOutput) {
        if let Some(ping) = LinkPing::decode(bytes) {
            return self.probes.on_ping(now, &self.incarnation, ping, out);
        }
        let Some(notice) = BusyNotice::decode(bytes) else {
            if self.joining.heeds_calls()
                && let Some((cluster, from)) = membership::sender_of_gossip(bytes, self.about().peer)
            {
                // Gossip goes only to members and former members, never to a mere seed.
                let call = ClusterCall { from, proof: CallerProof::KnowsAddress };
                self.joining.on_call(now, &self.incarnation, cluster, call, out);
            }
            return self.gossip(now, out, |membership, swim| membership.on_datagram(now, from, bytes, swim));
        };
        let sender = notice.incarnation;
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        self.on_contact(now, from, notice.cluster, (sender, notice.boot), out);
        if notice.has_busy_core() {
            self.leading.hand_over.on_busy(now.mono, sender);
        }
        if let Some(id) = self.busy.on_notice(now.mono, &self.incarnation, notice, out) {
            self.leading.on_heard(now, sender);
            self.probes.on_busy(sender);
            self.contact.gossip(|membership, _| membership.on_busy(now, id));
        }
    }

    /// Call this when the node that listens at `from` dials this one, whether or not its link is accepted. It names its
    /// cluster, and the number and the boot of its incarnation.
    pub fn on_contact(
        &mut self,
        now: Now,
        from: SocketAddr,
        cluster: u64,
        (no, boot): (NodeNo, u64),
        out: &mut ControlOutput,
    ) {
        let proof = if no != NodeNo(0) && boot < self.about().boot { CallerProof::IsOlder } else { CallerProof::None };
        self.joining.on_call(now, &self.incarnation, cluster, ClusterCall { from, proof }, out);
    }

    /// Handles a control message from this node, or from another one with the same program.
    pub fn on_message(&mut self, now: Now, bytes: &[u8], out: &mut ControlOutput) {
        self.on_peer_message(now, HIGHEST_VERSION, bytes, out);
    }

    /// Handles a control message from a program that speaks cluster versions up to `highest`. Messages of other
    /// clusters, and of programs that are too old to join, are refused or dropped.
    pub fn on_peer_message(&mut self, now: Now, highest: u16, bytes: &[u8], out: &mut ControlOutput) {
        let Ok(Envelope { sender, body }) = Envelope::decode(bytes) else { return };
        self.on_contact(now, sender.peer, sender.cluster, (sender.no, sender.boot), out);
        if let Err(why) = self.incarnation.fits(&sender) {
            // Unknown nodes get the reason. If a peer refuses us, that is handled below.
            if admission::asks_to_join(&self.incarnation, &sender, &body) {
                return self.incarnation.send(sender.peer, Body::Refused { boot: sender.boot, why }, out);
            }
            if !matches!(body, Body::Refused { .. }) {
                return;
            }
        }
        if !self.incarnation.is_member() && versions::shows_older_cluster(&self.incarnation, &sender, highest, &body) {
            return self.joining.on_refused(
                &self.incarnation,
                self.incarnation.about().boot,
                OLDER_CLUSTER.to_owned(),
                out,
            );
        }
        if let Err(why) = versions::check_program(&self.incarnation, highest) {
            return match body {
                Body::Refused { .. } => {}
                _ if sender.no == NodeNo(0) => {
                    self.incarnation.send(sender.peer, Body::Refused { boot: sender.boot, why }, out)
                }
                _ if highest < OLDEST_VERSION => {}
                // Its incarnation ended before the upgrade. Once it knows that, it asks to join, and gets the reason.
                _ => self.maps.send_farewell(now, &self.incarnation, sender.peer, out),
            };
        }
        let is_namesake = self.incarnation.map().is_some_and(|map| map.is_namesake(sender.no, sender.id, sender.boot));
        if is_namesake && !matches!(body, Body::Map(_) | Body::MapWanted) {
            // One of the two has a map from long ago.
            return self.maps.on_heard(now, &self.incarnation, &sender, out);
        }
        self.versions.on_heard(now, &self.incarnation, &sender, highest);
        if let Body::Hello(hello) = &body {
            return match admission::invites(&self.incarnation) {
                true => self.incarnation.send_ticket(now, sender.peer, sender.boot, out),
                false => self.joining.on_hello(now, &mut self.incarnation, &sender, hello, out),
            };
        }
        if sender.no != NodeNo(0) {
            self.joining.on_heard(now);
            self.leading.on_heard(now, sender.no);
        }
        let answers = matches!(body, Body::JoinAgain { .. } | Body::Refused { .. } | Body::Taken { .. });
        if self.incarnation.cluster() == 0 && !answers {
            // The node belongs to the cluster of the node that answers it, not to that of any node that still
            // knows its address.
            return;
        }
        match body {
            Body::Register { from, mut message, .. } if !proposals::asks_voter(&message) => {
                // A voter may have missed the upgrade from an older version. A node that is no member cannot know that
                // there was one.
                if let (RegisterMessage::Promise { accepted, .. }, true) = (&mut message, self.incarnation.is_member())
                {
                    raise_vote(accepted);
                }
                let work = self.proposals.on_answer(now, from, message);
                self.follow(now, work, out);
            }
            Body::Register { message: RegisterMessage::Accept { value, .. }, .. } if is_older_map(&value) => {}
            Body::Register { .. } if proposals::missed_takeover(&self.incarnation, &sender) => {}
            Body::Register { to, from, message } => {
                // A node that is not a member proposes its own admission.
                if sender.no == NodeNo(0)
                    && let Some(at) =
                        admission::duplicate_address(&self.incarnation, self.alive(), sender.id, sender.peer)
                {
                    return self.incarnation.send(sender.peer, Body::Taken { boot: sender.boot, at }, out);
                }
                let founds = self.joining.new_cluster(&self.incarnation).is_some();
                let lacks_map = sender.epoch > self.incarnation.epoch() && !self.forks.has_rival();
                let abstains = self.abstention.abstains(now, &self.incarnation, self.joining.rounds(), lacks_map);
                match message {
                    _ if !proposals::has_vote(&self.incarnation, founds, to, sender.peer) || abstains => {}
                    RegisterMessage::Accept { ballot, value } if self.forks.forbids(&self.incarnation, &value) => {
                        self.proposals.refuse(&self.incarnation, (to, from), sender.peer, ballot, out);
                        self.maps.send(now, &self.incarnation, sender.peer, out);
                    }
                    message => self.proposals.vote(&self.incarnation, (to, from), sender.peer, message, out),
                }
            }
            Body::Gossip(bytes) => self.gossip(now, out, |membership, swim| membership.on_control(now, &bytes, swim)),
            Body::Join { candidate, ticket } => {
                let joiner = (candidate.peer, candidate.id, candidate.boot);
                let answer =
                    self.admission.on_join(now, &self.incarnation, self.contact.alive(), candidate, highest, ticket);
                self.answer_joiner(now, joiner, answer, out);
            }
            Body::JoinAgain { boot, ticket } => {
                // An older program would also admit this node to a cluster whose map it cannot read. So the map comes
                // first: the end of this function asks for it.
                let ticket = (highest >= HIGHEST_VERSION || self.joining.has_read_map()).then_some(ticket);
                self.joining.on_ticket(now, &mut self.incarnation, &sender, boot, ticket, out);
            }
            Body::Refused { boot, why } => return self.joining.on_refused(&self.incarnation, boot, why, out),
            Body::Taken { boot, at } => return self.joining.on_taken(now, &self.incarnation, boot, at, out),
            Body::Hello(_) => {}
            Body::MapWanted => self.maps.send(now, &self.incarnation, sender.peer, out),
            Body::Map(bytes) => {
                if let Ok(map) = Map::decode(&bytes)
                    && map.cluster == self.incarnation.cluster()
                    && !map.is_farewell(highest, sender.id, sender.boot)
                {
                    self.learn(now, map, out);
                }
            }
            Body::Status { adopted, filled, quarantined, leaving, is_full } => {
                let status = MemberStatus { adopted, filled, quarantined, leaving, is_full };
                self.leading.on_status(now, &self.incarnation, sender.no, status);
            }
            Body::ClockAsked { sent } => {
                self.incarnation.send(sender.peer, Body::ClockTold { sent, wall: now.wall }, out)
            }
            Body::ClockTold { sent, wall } => self.on_clock(now, &sender, sent, wall, out),
            Body::Switch(report) => self.switching.on_report(now, &self.incarnation, &sender, report),
            Body::Doubts { doubts, is_unfit } => {
                self.failover.on_doubts(now, &self.incarnation, sender.no, &doubts, is_unfit)
            }
            Body::HandOver(order) => out.hand_over = self.incarnation.address_of(sender.no).map(|_| (sender.no, order)),
            Body::HandedOver(report) => {
                self.incarnation
                    .map()
                    .inspect(|map| self.leading.hand_over.on_report(now.mono, map, sender.no, &report));
                self.hand_over(now, out);
            }
            Body::GenerationReport(report) => {
                if let Some(step) =
                    self.generation_reports.on_report((now.mono, &self.incarnation), (sender.no, *report), self.planted)
                {
                    self.ask(now, step, ProposalWaiter::Generation, out);
                }
            }
            Body::Relieved { boot } => self.departure.on_relieved(&self.incarnation, (sender.peer, boot), out),
            Body::Answered => self.leading.on_answered(now, sender.no),
            Body::Syncing => self.leading.on_syncing(now, &self.incarnation, sender.no),
            Body::Call(bytes) => calls::on_call(&self.incarnation, &sender, bytes, out),
            Body::HealthAsked { round } => self.health_poll_answers.on_asked(&self.incarnation, &sender, round, out),
            Body::HealthTold { round, report } => {
                self.health_polls.on_report(&self.incarnation, &sender, round, &report, out)
            }
            Body::Probe { sent, sightings } => self.on_probe(now, (&sender, sent, sightings), out),
            Body::Echo { sent, pace } => self.probes.on_echo(now, &self.incarnation, &sender, sent, pace),
            Body::LossyLinks(ends) => self.probes.on_lossy_links(now, &self.incarnation, &sender, ends),
        }
        self.maps.on_heard(now, &self.incarnation, &sender, out);
    }

    /// Sends bytes to a member, which may be this one: see [`ControlOutput::calls`]. They may be lost.
    pub fn call(&self, to: NodeNo, bytes: Vec<u8>, out: &mut ControlOutput) {
        calls::send(&self.incarnation, to, bytes, out);
    }

    /// Asks these members for their health. Returns the round whose result comes in [`ControlOutput::health_polls`].
    pub fn health_poll(&mut self, members: &BTreeSet<NodeNo>) -> u64 {
        self.health_polls.begin(&self.incarnation, members)
    }

    /// Call this once for each [`ControlOutput::wants_health`], with what the cores report.
    pub fn on_health(&mut self, mut report: HealthReport, out: &mut ControlOutput) {
        report.add_fault(NodeFault::WrongClock, self.clock().0);
        report.add_fault(NodeFault::CutOff, self.is_isolated() || self.was_cut_off());
        report.add_fault(NodeFault::Stopping, self.departure.leaving().is_some());
        self.health_poll_answers.on_report(&self.incarnation, &report, out);
    }

    /// Requests a change of the map for an operator. The result comes in [`ControlOutput::proposed`].
    pub fn propose(&mut self, now: Now, token: u64, change: MapChange, out: &mut ControlOutput) {
        self.ask(now, change, ProposalWaiter::Operator(token), out);
    }

    /// Raises the cluster version to this program's highest, if all members speak it. The result comes in
    /// [`ControlOutput::proposed`].
    pub fn upgrade(&mut self, now: Now, token: u64, out: &mut ControlOutput) {
        self.versions.begin_upgrade(now, &self.incarnation, token, out);
    }

    /// Lets the cluster go on without a majority of its voters, on an operator's word that it has ended
    /// ([`MapChange::TakeOver`]). The voters are asked once more before. The result comes in
    /// [`ControlOutput::proposed`].
    pub fn take_over(&mut self, now: Now, token: u64, out: &mut ControlOutput) {
        self.ask(now, takeover::probe(), ProposalWaiter::Takeover(token, now.mono + SILENT_MS), out);
    }

    /// Call this when all cores have adopted the map of that epoch.
    pub fn on_adopted(&mut self, now: Now, epoch: u64) {
        self.status.on_adopted(now, epoch);
    }

    /// Call this when a core has all data of a shard that it needs at that shard epoch.
    pub fn on_filled(&mut self, now: Now, shard: u16, epoch: u64) {
        if let Some(map) = self.incarnation.map_as_member() {
            self.status.on_filled(now, map, shard, epoch);
        }
    }

    /// Call this when a core has done its part of a stage of the switch to the replicated log.
    pub fn on_core_ready(&mut self, now: Now, ready: CoreReady) {
        self.switching.on_core_ready(now, &self.incarnation, ready);
    }

    /// Call this when a core doubts the primary of a shard. Doubts leave together at a deadline that is due now.
    pub fn on_doubt(&mut self, now: Now, doubt: PrimaryDoubt, _out: &mut ControlOutput) {
        self.doubts.on_doubt(now, &self.incarnation, doubt);
    }

    /// Call this when a core reports on a hand-over of that leader.
    pub fn on_handed_over(&self, leader: NodeNo, report: HandOverReport, out: &mut ControlOutput) {
        if let Some(peer) = self.incarnation.address_of(leader) {
            self.incarnation.send(peer, Body::HandedOver(report), out);
        }
    }

    /// Call this when a core reports on a generation that is ending.
    pub fn on_generation_report(&self, report: GenerationReport, out: &mut ControlOutput) {
        generations::send_report(&self.incarnation, report, out);
    }

    /// Call this a few times a second while a replica that is complete in the map is in a full sync of its log.
    pub fn on_syncing(&mut self, now: Now) {
        if self.incarnation.map_as_member().is_some_and(|map| map.has_log()) {
            self.status.on_syncing(now);
        }
    }

    /// Call this when the core of the control plane was [late](crate::busy) by so much more, and its process ran.
    pub fn on_own_stall(&mut self, ms: Millis) {
        self.busy.own_ms += ms;
        self.probes.on_own_stall(ms);
        self.contact.gossip(|membership, _| membership.on_own_stall(ms));
    }

    /// Gossip must not take a member for dead that answers others. On a long link its own detour comes too late.
    fn on_probe(&mut self, now: Now, probe: (&Sender, u64, Vec<Sighting>), out: &mut ControlOutput) {
        for no in self.probes.on_probe(now, &self.incarnation, probe, out) {
            if let Some(id) = self.incarnation.map().and_then(|map| map.member(no)).map(|member| member.about.id) {
                self.contact.gossip(|membership, _| membership.on_busy(now, id));
            }
        }
    }

    /// Call this before a message is handled, if the pace of this node may have changed.
    pub fn set_pace(&mut self, pace: NodePace) {
        self.probes.own_pace = pace;
    }

    /// Call this when a core has no room for further entries. Returns whether that is news.
    pub fn on_full(&mut self, now: Now) -> bool {
        self.status.on_full(now)
    }

    /// Call this when a core has met a peer with a newer map: a live node must have it.
    pub fn on_wanted(&mut self, epoch: u64, out: &mut ControlOutput) {
        maps::ask_members(&self.incarnation, self.alive(), epoch, out);
    }

    /// Contacts seeds that are not members, if this node is one. They may belong to another cluster by mistake,
    /// which the links then detect.
    pub fn ask_strangers(&self, out: &mut ControlOutput) {
        maps::ask_strangers(&self.incarnation, self.joining.seeds(), out);
    }

    /// Begins to stop this node. It takes part until [`ClusterEvent::Released`]: then its data is on other nodes,
    /// and the driver may end it. `returns`: the node will run again with the same directory.
    pub fn stop(&mut self, now: Now, returns: bool, out: &mut ControlOutput) {
        if self.departure.begin(now.mono, &self.incarnation, returns, self.joining.expects_others(), out) {
            self.status.report_now(now);
        }
    }

    /// Call this after [`ControlOutput::ends_clients`], when no request of a client is under way.
    pub fn on_answered(&mut self, out: &mut ControlOutput) {
        self.departure.on_answered(&self.incarnation, out);
    }

    /// Tells the others that this node leaves.
    pub fn leave(&mut self, now: Now, out: &mut ControlOutput) {
        self.contact.gossip(|membership, swim| membership.leave(now, swim));
        self.contact.send_gossip(&self.incarnation, out);
    }

    /// When to call [`Control::on_deadline`].
    pub fn next_deadline(&self) -> Option<Millis> {
        let parts = [
            self.proposals.next_deadline(),
            self.contact.next_deadline(),
            self.joining.next_deadline(),
            self.versions.next_deadline(),
            self.switching.next_deadline(),
            self.status.next_deadline(),
            self.clock_rounds.next_deadline(),
            self.leading.next_deadline(),
            self.leading.hand_over.next_deadline(),
            self.doubts.next_deadline(),
            self.failover.next_deadline(),
            self.health_polls.next_deadline(),
            self.forks.next_deadline(),
            self.busy.next_deadline(),
            self.probes.next_deadline(),
        ];
        parts.into_iter().flatten().filter(|&at| at != Millis::MAX).min()
    }

    /// Does the work that is due.
    pub fn on_deadline(&mut self, now: Now, out: &mut ControlOutput) {
        let work = self.proposals.on_deadline(now);
        self.follow(now, work, out);
        if self.contact.next_deadline().is_some_and(|at| at <= now.mono) {
            self.gossip(now, out, |membership, swim| membership.on_deadline(now, swim));
        }
        if let Some(round) = self.joining.on_deadline(now, &mut self.incarnation, out) {
            self.join(now, round, out);
        }
        self.joining.give_up_if_due(now, &self.incarnation, out);
        if let Some(reunion) = self.forks.on_deadline(now, &self.incarnation, out) {
            self.ask(now, reunion, ProposalWaiter::Fork, out);
        }
        if let Some((token, upgrade)) = self.versions.on_deadline(now, &self.incarnation, out) {
            self.ask(now, upgrade, ProposalWaiter::Operator(token), out);
        }
        let quarantined = self.clock_rounds.clocks().is_quarantined();
        if let Some(status) = self.status.on_deadline(now, quarantined, self.departure.leaving()) {
            if self.status.is_syncing(now) {
                self.leading.report_syncing(now, &self.incarnation, self.contact.alive(), out);
            }
            self.leading.report(now, &self.incarnation, self.contact.alive(), status, out);
            self.raise_databases(now, out);
            self.choose_sequence(now, out);
        }
        if self.clock_rounds.on_deadline(now, &self.incarnation, self.contact.alive(), out) {
            self.status.report_soon(now);
        }
        if self.probes.on_deadline(now, &self.incarnation, self.contact.alive(), out) {
            out.has_network_news = true;
            self.leading.on_network(now, self.probes.findings());
            // Another member may lead now.
            self.status.report_soon(now);
        }
        let is_hindered = self.network().hindered.get(&self.me()) > Some(&Hindrance::Probation);
        let is_unfit = quarantined || is_hindered || self.departure.leaving().is_some();
        self.doubts.on_deadline(now, &self.incarnation, self.contact.alive(), is_unfit, out);
        self.fail_over(now, out);
        self.health_polls.on_deadline(now, &self.incarnation, out);
        self.busy.on_deadline(now.mono, out);
        self.leading.ask_joiners(now, &self.incarnation, out);
        if self.switching.next_deadline().is_some_and(|at| at <= now.mono) {
            self.switch(now, out);
        }
        if self.leading.is_due(now) {
            self.plan(now, out);
        }
        self.hand_over(now, out);
        self.next_proposal(now, out);
    }
}

/// Carries the results of one part to the others.
impl Control {
    /// Tries again to be admitted.
    fn join(&mut self, now: Now, round: JoinRound, out: &mut ControlOutput) {
        let about = self.about().clone();
        match round {
            JoinRound::Found(_) if self.proposals.is_busy() => {}
            JoinRound::Found(new) => {
                let first = self.versions.first_map(&self.incarnation, new);
                let work = self.proposals.create(now, &first);
                self.follow(now, work, out);
            }
            JoinRound::Ask { is_overdue, proposes } => {
                if let Some(map) = self.incarnation.map().filter(|_| is_overdue) {
                    self.warnings.look_for_lost_voter(map, about.id, out);
                }
                if proposes && !self.proposals.is_busy() {
                    self.ask(now, MapChange::Admit(about), ProposalWaiter::Nobody, out);
                }
                self.joining.ask_seeds(now, &mut self.incarnation, out);
            }
        }
    }

    fn answer_joiner(
        &mut self,
        now: Now,
        (peer, id, boot): (SocketAddr, NodeId, u64),
        answer: JoinAnswer,
        out: &mut ControlOutput,
    ) {
        match answer {
            JoinAnswer::Wait => {}
            JoinAnswer::Map => self.maps.send(now, &self.incarnation, peer, out),
            JoinAnswer::Reply(body) => self.incarnation.send(peer, body, out),
            JoinAnswer::Ticket => self.incarnation.send_ticket(now, peer, boot, out),
            JoinAnswer::Propose(admit) => self.ask(now, admit, ProposalWaiter::Joiner(peer, id, boot), out),
        }
    }

    /// Does what is due of the switch to the replicated log.
    fn switch(&mut self, now: Now, out: &mut ControlOutput) {
        let trouble = self.departure.leaving().map(|_| SwitchReport::Stopping);
        let trouble = trouble.or(self.clock().0.then_some(SwitchReport::WrongClock));
        let step = self.switching.on_deadline(now, &self.incarnation, self.contact.alive(), trouble, out);
        for peer in self.switching.unheard(now, &self.incarnation) {
            self.maps.send(now, &self.incarnation, peer, out);
        }
        if let Some(step) = step.filter(|_| !self.proposals.is_busy()) {
            self.ask(now, step, ProposalWaiter::Nobody, out);
        }
    }

    /// Proposes new primaries, if that is due.
    fn fail_over(&mut self, now: Now, out: &mut ControlOutput) {
        let may_propose = || !self.proposals.excludes_failover() && !self.contact.is_isolated(&self.incarnation);
        let Some((change, deposed)) = self.failover.on_deadline(now, &self.incarnation, may_propose) else { return };
        if self.proposals.enqueue(now, change, ProposalWaiter::Failover(deposed), out) {
            let work = self.proposals.make_way(now);
            self.follow(now, work, out);
            self.next_proposal(now, out);
        }
    }

    /// Proposes the change that has waited for its primaries, if they are through.
    fn hand_over(&mut self, now: Now, out: &mut ControlOutput) {
        self.leading.check_hand_over(self.contact.alive());
        if let Some((change, waiter)) = self.leading.hand_over.advance(now.mono, &self.incarnation, out) {
            self.ask(now, change, waiter, out);
        }
    }

    fn raise_databases(&mut self, now: Now, out: &mut ControlOutput) {
        let is_lacking = |count: &u8| self.incarnation.map_as_member().is_some_and(|map| map.lacks_databases(*count));
        if let Some(count) = self.versions.databases.filter(is_lacking).filter(|_| !self.proposals.is_busy()) {
            self.ask(now, MapChange::Databases(count), ProposalWaiter::Nobody, out);
        }
    }

    fn choose_sequence(&mut self, now: Now, out: &mut ControlOutput) {
        let is_leader = self.leader() == Some(self.me());
        let (Some(choice), Some(map)) = (&mut self.versions.sequence, self.incarnation.map_as_member()) else { return };
        let proposal = choice.on_tick(now.mono, map, self.contact.alive(), is_leader);
        if let Some(proposal) = proposal.filter(|_| !self.proposals.is_busy()) {
            self.ask(now, proposal, ProposalWaiter::Nobody, out);
        }
    }

    fn plan(&mut self, now: Now, out: &mut ControlOutput) {
        let busy_ms = std::mem::take(&mut self.busy.own_ms);
        if self.leading.stood_still(now.mono) {
            self.contact.on_standstill(now, self.leading.stood_still(now.mono.saturating_sub(busy_ms)));
            self.after_gossip(now, out);
        }
        if let Some(map) = self.incarnation.map_as_member() {
            self.warnings.look_for_voter(map, |no| self.contact.is_missed(now, no), out);
        }
        self.departure.on_time(now.mono, self.contact.is_isolated(&self.incarnation), out);
        match self.leading.plan(now, &self.incarnation, &self.contact, self.proposals.is_busy(), out) {
            Some(PlannedProposal::Read) => {
                let work = self.proposals.read(now);
                self.follow(now, work, out);
            }
            Some(PlannedProposal::Change(change, waiter)) => self.ask(now, *change, waiter, out),
            None => {}
        }
    }

    fn ask(&mut self, now: Now, change: MapChange, waiter: ProposalWaiter, out: &mut ControlOutput) {
        let has_run_out = self.planted.has(Bug::NumbersRunOut) && self.map().is_some_and(|map| map.reuses_numbers());
        if has_run_out && matches!(waiter, ProposalWaiter::Joiner(..) | ProposalWaiter::Nobody) {
            return;
        }
        if self.proposals.enqueue(now, change, waiter, out) {
            self.next_proposal(now, out);
        }
    }

    fn next_proposal(&mut self, now: Now, out: &mut ControlOutput) {
        while let Some(work) = self.proposals.start_next(now) {
            self.follow(now, work, out);
        }
    }

    /// Does the work that the proposer requests.
    fn follow(&mut self, now: Now, work: ProposerWork, out: &mut ControlOutput) {
        for want in work {
            match want {
                ProposerOutput::Send { to, message } => {
                    let returning_at = |id| self.admission.returning_at(id);
                    proposals::send_to_voter(&self.incarnation, self.alive(), returning_at, to, message, out);
                }
                ProposerOutput::Learned(value) => {
                    if let Ok(map) = Map::decode(&value) {
                        let (epoch, fresh) = (map.epoch, map.epoch > self.incarnation.epoch());
                        self.learn(now, map, out);
                        if fresh && self.incarnation.epoch() == epoch {
                            maps::spread(&self.incarnation, out);
                        }
                    }
                }
                ProposerOutput::Done(outcome) => self.on_outcome(now, outcome, out),
            }
        }
    }

    /// Brings the outcome of a proposal to its waiter, and starts the next one.
    fn on_outcome(&mut self, now: Now, outcome: MapOutcome, out: &mut ControlOutput) {
        let waiter = self.proposals.finish();
        self.leading.on_outcome(now, &waiter, &outcome);
        match waiter {
            ProposalWaiter::Joiner(peer, id, boot) => {
                let answer = admission::after_proposal(&self.incarnation, peer, id, boot, &outcome);
                self.answer_joiner(now, (peer, id, boot), answer, out);
            }
            ProposalWaiter::Operator(token) => out.proposed.push((token, proposals::result_of(&outcome))),
            ProposalWaiter::Takeover(token, until) => {
                match takeover::decide(now, &self.incarnation, &self.contact, &outcome, until) {
                    TakeoverStep::ProbeAgain => self.ask(now, takeover::probe(), waiter, out),
                    TakeoverStep::Force(map) => {
                        let work = self.proposals.force_map(now, token, &map);
                        return self.follow(now, work, out);
                    }
                    TakeoverStep::Refuse(why) => out.proposed.push((token, Err(ProposalError::Failed(why)))),
                }
            }
            ProposalWaiter::Failover(deposed) => self.failover.on_outcome(now, deposed, &outcome, out),
            ProposalWaiter::Leaver(peer) => stopping::tell_leaver(&self.incarnation, peer, outcome, out),
            ProposalWaiter::Reading
            | ProposalWaiter::Voters
            | ProposalWaiter::Fork
            | ProposalWaiter::Generation
            | ProposalWaiter::Nobody => {}
        }
        self.leading.plan_soon(now);
        self.next_proposal(now, out);
    }

    /// Handles a chosen map.
    fn learn(&mut self, now: Now, map: Map, out: &mut ControlOutput) {
        let had_rival = self.forks.has_rival();
        if !self.forks.on_chosen(now, &self.incarnation, &map) {
            self.take_map(now, map, out);
            self.forks.on_map(&self.incarnation);
        }
        let winner = self.forks.winner(&self.incarnation);
        if let Some(map) = winner.or(self.incarnation.map()).filter(|_| had_rival || self.forks.has_rival()) {
            let work = self.proposals.follow_branch(map, winner.is_some());
            self.follow(now, work, out);
        }
    }

    /// Handles a chosen map of this node's branch.
    fn take_map(&mut self, now: Now, map: Map, out: &mut ControlOutput) {
        if self.incarnation.map_as_member().is_some_and(|last| map.epoch > last.epoch && map.reuses_number_of(last)) {
            // This incarnation has missed so many maps that its cores would take a member for its namesake.
            self.incarnation.on_expelled(out);
            self.on_over(now, out);
        }
        if !self.joining.takes(&mut self.incarnation, &map, out) {
            return;
        }
        let (was_member, map) = (self.incarnation.is_member(), Arc::new(map));
        let last = self.incarnation.on_map(map.clone());
        self.proposals.on_map(&map, self.incarnation.seat());
        self.abstention.on_map(now, &self.incarnation);
        events::tell_map(last.as_deref(), &map, was_member, out);
        // A node that was released keeps its last map until it ends: its links still carry this map. And no map touches
        // data on disk before it names the node.
        let is_stranger = !was_member && self.about().storage.lasts();
        if self.incarnation.is_member() || self.departure.leaving().is_none() && !is_stranger {
            out.adopt = Some((map.clone(), self.me()));
        }
        if self.contact.asks_voters() {
            self.clock_rounds.ask_now(now);
        }
        match (was_member, self.incarnation.is_member()) {
            (false, true) => self.on_admitted(now, out),
            (true, false) => self.on_over(now, out),
            // Links, counters and reports of this incarnation know the others by their former numbers.
            (true, true) if last.is_some_and(|last| map.renumbers(&last)) => {
                self.incarnation.on_expelled(out);
                self.on_over(now, out);
            }
            _ => {}
        }
        self.joining.settle(&self.incarnation, out);
        self.admission.on_map(&map);
        self.leading.on_map(&map);
        self.status.on_map(&map);
        self.busy.on_map(now.mono, &self.incarnation);
        self.probes.on_map(now, &self.incarnation);
        self.switching.on_map(now, &map, self.incarnation.me());
        self.gossip(now, out, |membership, swim| membership.on_map(now, map.present().map(|m| m.about.id), swim));
        if self.membership().is_some() {
            self.warnings.tell_risk(&map, self.contact.alive(), out);
        }
        self.leading.watch_joiners(now, &self.incarnation, self.contact.alive());
        self.leading.plan_soon(now);
    }

    /// Handles the beginning of this incarnation as a member.
    fn on_admitted(&mut self, now: Now, out: &mut ControlOutput) {
        self.joining.on_admitted(now, &self.incarnation, out);
        self.contact.on_admitted(now, &self.incarnation, self.joining.seeds());
        self.status.on_admitted(now);
        self.clock_rounds.ask_now(now);
        self.leading.on_admitted(now);
        self.after_gossip(now, out);
        self.joining.invite(now, &self.incarnation, out);
    }

    /// Handles the end of this incarnation: it was given up or released.
    fn on_over(&mut self, now: Now, out: &mut ControlOutput) {
        self.status.on_over();
        self.clock_rounds.on_over();
        self.leading.on_over();
        if self.departure.leaving().is_some() {
            out.events.push(ClusterEvent::Released);
            self.joining.on_released();
        } else {
            out.events.push(ClusterEvent::Expelled);
            self.rejoin(now, out);
        }
    }

    /// Starts another incarnation, because this one was given up.
    fn rejoin(&mut self, now: Now, out: &mut ControlOutput) {
        self.incarnation.rejoin(now, self.membership().and_then(Membership::former_boot).unwrap_or(0));
        self.contact.rejoin(out);
        self.status.rejoin();
        self.leading.rejoin();
        self.joining.rejoin(now);
    }

    /// Gives an input to the membership, if this incarnation has one.
    fn gossip(
        &mut self,
        now: Now,
        out: &mut ControlOutput,
        input: impl FnOnce(&mut Membership, &mut MembershipOutput),
    ) {
        if self.contact.gossip(input) {
            self.after_gossip(now, out);
        }
    }

    /// Passes on the output of the membership, and tells the cores which incarnations are alive.
    fn after_gossip(&mut self, now: Now, out: &mut ControlOutput) {
        self.contact.send_gossip(&self.incarnation, out);
        if self.contact.tell_events(&self.incarnation, out) {
            self.incarnation.on_expelled(out);
            return self.on_over(now, out);
        }
        let changes = self.contact.look(now, &self.incarnation, out);
        self.leading.on_contact(now, &self.incarnation, self.contact.alive(), changes);
        if changes.asks_voters {
            self.clock_rounds.ask_now(now);
        }
        if changes.told_cores {
            self.status.report_soon(now);
        }
        if let Some(map) = self.incarnation.map().filter(|_| changes.alive) {
            self.warnings.tell_risk(map, self.contact.alive(), out);
        }
    }

    /// Handles the answer to a question for the sender's clock.
    fn on_clock(&mut self, now: Now, sender: &Sender, sent: Millis, wall: Millis, out: &mut ControlOutput) {
        if !self.alive().contains(&sender.no) || sender.no == self.me() {
            return;
        }
        self.clock_rounds.on_answer(now, sender.no, sent, wall);
        if self.clock_rounds.look(now, &self.incarnation, self.contact.alive(), out) {
            self.status.report_soon(now);
        }
        if self.contact.on_answer(now, &self.incarnation, sender, sent) {
            self.after_gossip(now, out);
        }
    }
}
