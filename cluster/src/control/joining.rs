//! How this node gets into its cluster: it asks to be admitted, or founds one.
//!
//! A node with seeds asks them one after the other to propose its admission, until it sees a map that names this
//! incarnation. A node without seeds founds a cluster, or asks the old members that call it. In all cases it serves
//! nothing before it has a chosen map that names it.
//!
//! Not here: how a member answers (`admission`), which of several instances founds ([`crate::founding`]), and how long
//! a node without seeds listens (`old_members`).

use std::net::SocketAddr;

use gridkv_engine::Millis;

use super::events::{ClusterEvent, ControlOutput};
use super::incarnation::{OwnIncarnation, SILENT_MS};
use super::message::{Body, Sender, Ticket};
use super::old_members::{ClusterCall, LISTEN_MS, OldMembers};
use super::settings::{NewCluster, Start};
use crate::founding::{DoubtfulSeeds, Founding, FoundingHello, FoundingOutput, Instance};
use crate::ids::Now;
use crate::map::{Candidate, Map, Member};

/// How often a node that is not a member asks to join.
const JOIN_MS: Millis = 500;
/// Number of members that are asked at once.
const JOIN_AT_ONCE: usize = 3;
/// After this many rounds without success, a former member proposes its admission itself: all other nodes may be
/// waiting in the same way.
pub(super) const JOIN_ALONE: u32 = 3;
/// How long another process with this node's id may be seen before this node gives up. It is longer than it takes
/// to notice that a former incarnation is gone.
const TAKEN_MS: Millis = 10_000;
/// How long a new cluster may have too few members. The instances that chose the founder wait longer for it than
/// this.
const SETTLE_MS: Millis = 8000;
/// Reports of another process with this id count as separate if they are further apart than this.
const TAKEN_APART_MS: Millis = 8 * JOIN_MS;

/// What a node that is not a member does next.
#[derive(Clone, Copy, Debug)]
pub(super) enum JoinRound {
    /// It proposes the first map of this cluster.
    Found(NewCluster),
    /// It asks others: [`Joining::ask_seeds`].
    Ask {
        /// Nobody has admitted it for [`SILENT_MS`].
        is_overdue: bool,
        /// It also proposes its admission itself. It knows voters from its former incarnation, or from the incarnation
        /// that was given up.
        proposes: bool,
    },
}

pub(super) struct Joining {
    start: Start,
    /// The founding, until this node becomes a member, if its cluster may have to be founded.
    founding: Option<Founding>,
    /// Set for [`Start::FoundOrReturn`], until this node is in a cluster with another one.
    old_members: Option<OldMembers>,
    /// When this node gives up its new cluster, unless more than half of the expected instances have joined by
    /// then. After that it stays `None`.
    settle_by: Option<Millis>,
    /// When the cluster that should admit this node was last heard, and the incarnation and address that sent the
    /// invitation.
    heard_at: Millis,
    invited: Option<(SocketAddr, u64)>,
    next_seed: usize,
    join_at: Option<Millis>,
    /// Number of rounds in which it asked to be admitted.
    rounds: u32,
    /// Since when others report another process with this node's id, when they did so last, and at which address.
    taken: Option<(Millis, Millis, SocketAddr)>,
    /// Whether [`ClusterEvent::Refused`] was reported.
    refused: bool,
    /// Whether it has read a map, in this incarnation or a former one.
    has_read_map: bool,
}

fn taken_by(at: SocketAddr) -> String {
    format!(
        "another process with this node's id runs at {at}: stop it, or give this one a directory of its own (--dir)"
    )
}

impl Joining {
    /// A node that `knows_cluster` from a former incarnation takes no part in a founding.
    pub(super) fn new(start: Start, about: &Candidate, knows_cluster: bool) -> Joining {
        let founding = match &start {
            Start::Agree { seeds, expect, new } if !knows_cluster => {
                let me = Instance { id: about.id, boot: about.boot };
                Some(Founding::new(*expect, new.quorums, me, about.peer, seeds))
            }
            _ => None,
        };
        Joining {
            old_members: matches!(start, Start::FoundOrReturn(_))
                .then(|| if knows_cluster { OldMembers::after_restart() } else { OldMembers::default() }),
            start,
            settle_by: founding.is_some().then_some(Millis::MAX),
            founding,
            heard_at: 0,
            invited: None,
            next_seed: 0,
            join_at: Some(0),
            rounds: 0,
            taken: None,
            refused: false,
            has_read_map: knows_cluster,
        }
    }

    pub(super) fn seeds(&self) -> &[SocketAddr] {
        self.start.seeds()
    }

    pub(super) fn set_seeds(&mut self, now: Now, addresses: Vec<SocketAddr>) {
        self.founding.iter_mut().for_each(|founding| founding.set_seeds(&addresses));
        if let Start::Join(seeds) | Start::Agree { seeds, .. } = &mut self.start {
            *seeds = addresses;
            self.join_at = self.join_at.map(|at| at.min(now.mono));
        }
    }

    pub(super) fn set_doubtful(&mut self, seeds: DoubtfulSeeds) {
        self.founding.iter_mut().for_each(|founding| founding.set_doubtful(seeds));
    }

    /// In how many rounds this incarnation has asked to be admitted.
    pub(super) fn rounds(&self) -> u32 {
        self.rounds
    }

    pub(super) fn has_read_map(&self) -> bool {
        self.has_read_map
    }

    /// Whether this node is one of several instances that start together.
    pub(super) fn expects_others(&self) -> bool {
        matches!(self.start, Start::Agree { expect: 2.., .. })
    }

    /// The settings of the cluster that this node founds, if it has no map and does.
    pub(super) fn new_cluster(&self, incarnation: &OwnIncarnation) -> Option<&NewCluster> {
        match &self.start {
            _ if incarnation.map().is_some() => None,
            Start::Found(new) => Some(new),
            Start::FoundOrReturn(new) if self.old_members.as_ref().is_some_and(OldMembers::has_founded) => Some(new),
            Start::Agree { new, .. } if self.founding.as_ref().is_some_and(Founding::founds) => Some(new),
            _ => None,
        }
    }

    /// Whether calls from other clusters matter: [`Joining::on_call`].
    pub(super) fn heeds_calls(&self) -> bool {
        self.old_members.is_some()
    }

    /// Whether this node has no seeds, and has not founded its cluster so far.
    fn listens(&self) -> bool {
        self.old_members.as_ref().is_some_and(|old| !old.has_founded())
    }

    /// A node of that cluster has contacted this one.
    pub(super) fn on_call(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        cluster: u64,
        call: ClusterCall,
        out: &mut ControlOutput,
    ) {
        let (Start::FoundOrReturn(new), Some(old)) = (&self.start, &mut self.old_members) else { return };
        let own = if old.has_founded() { incarnation.cluster() } else { new.cluster };
        if cluster == 0 || cluster == own || call.from == incarnation.about().peer || !old.on_call(now.mono, call) {
            return;
        }
        match old.has_founded() {
            // Any message makes the driver dial.
            true => incarnation.send(call.from, Body::MapWanted, out),
            false => self.join_at = self.join_at.map(|at| at.min(now.mono)),
        }
    }

    /// See [`OldMembers::came_late`].
    pub(super) fn came_late(&self, now: Now, from: SocketAddr) -> bool {
        self.old_members.as_ref().is_some_and(|old| old.came_late(now.mono, from))
    }

    /// Ends the wait for old members, if that is due. Returns when it is due otherwise.
    fn listen(&mut self, now: Now, incarnation: &mut OwnIncarnation) -> Option<Millis> {
        let old = self.old_members.as_mut().filter(|old| !old.has_founded())?;
        let until = old.on_deadline(now.mono);
        if let (None, Start::FoundOrReturn(new)) = (until, &self.start) {
            incarnation.set_cluster(new.cluster);
            self.invited = None;
        }
        until
    }

    /// A member of the cluster has sent a message.
    pub(super) fn on_heard(&mut self, now: Now) {
        self.heard_at = now.mono;
    }

    /// Handles a hello from an instance that knows no cluster either: they may be enough to found one.
    pub(super) fn on_hello(
        &mut self,
        now: Now,
        incarnation: &mut OwnIncarnation,
        sender: &Sender,
        hello: &FoundingHello,
        out: &mut ControlOutput,
    ) {
        if self.invited.is_some_and(|(peer, boot)| peer == sender.peer && boot < sender.boot) {
            // The node that has invited this one has no cluster any more. Other members, if there are any, will
            // invite it again.
            self.forget_cluster(now, incarnation);
        }
        if let Some(founding) = &mut self.founding {
            let (from, mut wants) = (Instance { id: sender.id, boot: sender.boot }, FoundingOutput::default());
            founding.on_hello(now, from, sender.peer, hello, &mut wants);
            self.agree(now, incarnation, wants, out);
        }
    }

    /// The cluster that should admit this node may be gone: look for another one.
    fn forget_cluster(&mut self, now: Now, incarnation: &mut OwnIncarnation) {
        if let Some(founding) = self.founding.as_mut().filter(|founding| !founding.founds()) {
            incarnation.set_cluster(0);
            self.invited = None;
            founding.on_cluster_lost(now);
        }
    }

    /// Does the work that the founding requests.
    fn agree(&mut self, now: Now, incarnation: &mut OwnIncarnation, wants: FoundingOutput, out: &mut ControlOutput) {
        for (to, hello) in wants.hellos {
            incarnation.send(to, Body::Hello(hello), out);
        }
        if let (true, Some(founding), Start::Agree { new, .. }) = (wants.founds, &self.founding, &self.start) {
            incarnation.set_cluster(new.cluster);
            out.events.push(ClusterEvent::Founds { cluster: new.cluster, with: founding.in_sight(now.mono) });
            self.join_at = Some(now.mono);
        }
    }

    /// Whether the incarnation `boot` is this one, and still waits to be admitted.
    fn waits(&self, incarnation: &OwnIncarnation, boot: u64) -> bool {
        boot == incarnation.about().boot && !incarnation.is_member() && !self.refused
    }

    /// A member invites the incarnation `boot` to ask again with a ticket, which is `None` if it must not be used yet.
    pub(super) fn on_ticket(
        &mut self,
        now: Now,
        incarnation: &mut OwnIncarnation,
        sender: &Sender,
        boot: u64,
        ticket: Option<Ticket>,
        out: &mut ControlOutput,
    ) {
        if self.waits(incarnation, boot) && !self.founding.as_ref().is_some_and(Founding::founds) {
            incarnation.set_cluster(sender.cluster);
            self.heard_at = now.mono;
            self.founding.iter_mut().for_each(Founding::on_cluster);
            self.invited = Some((sender.peer, sender.boot));
            if ticket.is_some() {
                incarnation.send(sender.peer, Body::Join { candidate: incarnation.about().clone(), ticket }, out);
            }
        }
    }

    /// A member refuses the incarnation `boot` for good.
    pub(super) fn on_refused(&mut self, incarnation: &OwnIncarnation, boot: u64, why: String, out: &mut ControlOutput) {
        if self.waits(incarnation, boot) {
            self.refuse(why, out);
        }
    }

    fn refuse(&mut self, why: String, out: &mut ControlOutput) {
        self.refused = true;
        out.events.push(ClusterEvent::Refused(why));
    }

    /// A member tells the incarnation `boot` of another process with this node's id. It may be a former incarnation
    /// whose end nobody has noticed yet.
    pub(super) fn on_taken(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        boot: u64,
        at: SocketAddr,
        out: &mut ControlOutput,
    ) {
        if !self.waits(incarnation, boot) {
            return;
        }
        let since = self.lately_taken(now).map_or(now.mono, |(since, ..)| since);
        self.taken = Some((since, now.mono, at));
        self.rounds = 0;
        if now.mono >= since + TAKEN_MS {
            self.refuse(taken_by(at), out);
        }
    }

    /// After a longer silence, the members may no longer see that process.
    fn lately_taken(&self, now: Now) -> Option<(Millis, Millis, SocketAddr)> {
        self.taken.filter(|(_, last, _)| now.mono <= last + TAKEN_APART_MS)
    }

    /// Decides whether this node takes a chosen map. An incarnation that the map would never admit gets a later boot.
    pub(super) fn takes(&mut self, incarnation: &mut OwnIncarnation, map: &Map, out: &mut ControlOutput) -> bool {
        self.has_read_map = true;
        if map.placements.len() != usize::from(incarnation.shards()) {
            if !self.refused {
                self.refuse(format!("the cluster has {} shards: start with --shards {0}", map.placements.len()), out);
            }
            return false;
        }
        // Voters may have forgotten the map that this node remembers, and then nobody else knows it.
        if map.epoch <= incarnation.epoch() && incarnation.is_member()
            || incarnation.map().is_some_and(|own| map.is_superseded_by(own))
        {
            return false;
        }
        if incarnation.outlive(map) {
            self.founding.iter_mut().for_each(|founding| founding.set_boot(incarnation.about().boot));
        }
        // The cluster may vanish before it admits this node, which then joins another one.
        self.founding.is_none() && !self.listens() || incarnation.number_in(map).is_some()
    }

    /// A map names this incarnation for the first time.
    pub(super) fn on_admitted(&mut self, now: Now, incarnation: &OwnIncarnation, out: &mut ControlOutput) {
        match self.settle_by {
            None => out.events.push(ClusterEvent::Admitted(incarnation.me())),
            Some(_) => self.settle_by = Some(now.mono + SETTLE_MS),
        }
        (self.join_at, self.refused) = (None, false);
        (self.rounds, self.taken, self.invited) = (0, None, None);
    }

    /// Ends the founding, and invites the instances that waited for it.
    pub(super) fn invite(&mut self, now: Now, incarnation: &OwnIncarnation, out: &mut ControlOutput) {
        let Some(founding) = self.founding.take().filter(Founding::founds) else { return };
        for (peer, boot) in founding.others() {
            incarnation.send_ticket(now, peer, boot, out);
        }
    }

    /// Call it when `incarnation` has taken a map. Reports the admission to a new cluster once more than half of the
    /// expected instances have joined it.
    pub(super) fn settle(&mut self, incarnation: &OwnIncarnation, out: &mut ControlOutput) {
        let has_others = |map: &Map| map.members.iter().any(|member| member.about.id != incarnation.about().id);
        self.old_members.take_if(|old| !old.has_founded() || incarnation.map().is_some_and(|map| has_others(map)));
        let has_come = |map: &Map| match self.start {
            Start::Agree { expect, .. } => 2 * usize::from(map.next_no - 1) > expect,
            Start::Found(_) | Start::FoundOrReturn(_) | Start::Join(_) => true,
        };
        if self.settle_by.is_some() && incarnation.map_as_member().is_some_and(|map| has_come(map)) {
            self.settle_by = None;
            out.events.push(ClusterEvent::Admitted(incarnation.me()));
        }
    }

    /// Ends this node if the others have not come in time, and may now found another cluster. This one has served
    /// nobody.
    pub(super) fn give_up_if_due(&mut self, now: Now, incarnation: &OwnIncarnation, out: &mut ControlOutput) {
        let (Start::Agree { expect, .. }, true) = (&self.start, self.settle_by.is_some_and(|at| at <= now.mono)) else {
            return;
        };
        let came = incarnation.map().map_or(0, |map| map.next_no - 1);
        let why = format!(
            "of {expect} expected nodes {came} came to the new cluster, and more than half are needed: start it again, and check why the others do not reach it"
        );
        self.settle_by = None;
        self.refuse(why, out);
    }

    /// Asks no more: the node is about to end.
    pub(super) fn on_released(&mut self) {
        self.join_at = None;
    }

    /// Begins to ask for the next incarnation.
    pub(super) fn rejoin(&mut self, now: Now) {
        self.join_at = Some(now.mono);
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        let founding = self.founding.as_ref().and_then(Founding::next_deadline);
        [self.join_at, self.settle_by, founding].into_iter().flatten().min()
    }

    /// Does the work of the founding that is due. Returns the next attempt to be admitted, if that is due.
    pub(super) fn on_deadline(
        &mut self,
        now: Now,
        incarnation: &mut OwnIncarnation,
        out: &mut ControlOutput,
    ) -> Option<JoinRound> {
        if let Some(founding) = &mut self.founding
            && founding.next_deadline().is_some_and(|at| at <= now.mono)
        {
            let mut wants = FoundingOutput::default();
            founding.on_deadline(now, &mut wants);
            self.agree(now, incarnation, wants, out);
        }
        if self.join_at.is_none_or(|at| at > now.mono) {
            return None;
        }
        self.join_at = Some(now.mono + JOIN_MS);
        if self.refused {
            return None;
        }
        if let Some(until) = self.listen(now, incarnation) {
            self.join_at = Some(until.min(now.mono + JOIN_MS));
        }
        if let Some(new) = self.new_cluster(incarnation) {
            return Some(JoinRound::Found(*new));
        }
        self.rounds += 1;
        // A former member with nobody to ask need not wait for an answer. But its directory may be from before others
        // joined, so it listens for them once, if it has a port.
        let is_alone = incarnation.map().is_some() && self.heard_at == 0 && self.addresses(incarnation).is_empty();
        let listens = is_alone && self.rounds == 1 && incarnation.about().peer.port() != 0;
        if listens {
            self.join_at = Some(now.mono + LISTEN_MS);
        }
        Some(JoinRound::Ask {
            is_overdue: u64::from(self.rounds) * JOIN_MS >= SILENT_MS,
            proposes: incarnation.map().is_some() && self.rounds > JOIN_ALONE || is_alone && !listens,
        })
    }

    /// Asks the next few addresses to admit this node.
    pub(super) fn ask_seeds(&mut self, now: Now, incarnation: &mut OwnIncarnation, out: &mut ControlOutput) {
        if self.founding.is_some() {
            // Its hellos already ask.
            if incarnation.cluster() != 0 && now.mono > self.heard_at + SILENT_MS {
                self.forget_cluster(now, incarnation);
            }
            return;
        }
        let seeds = self.addresses(incarnation);
        for _ in 0..seeds.len().min(JOIN_AT_ONCE) {
            self.next_seed = (self.next_seed + 1) % seeds.len();
            incarnation.send(
                seeds[self.next_seed],
                Body::Join { candidate: incarnation.about().clone(), ticket: None },
                out,
            );
        }
    }

    /// The seeds, and nodes known from a former incarnation or from others.
    pub(super) fn addresses(&self, incarnation: &OwnIncarnation) -> Vec<SocketAddr> {
        let mut asked = self.seeds().to_vec();
        let others = |m: &&Member| m.about.id != incarnation.about().id;
        let members = incarnation.map().into_iter().flat_map(|map| map.present()).filter(others).map(|m| m.about.peer);
        let instances = self.founding.iter().flat_map(Founding::others).map(|(peer, _)| peer);
        for peer in members.chain(instances).chain(self.old_members.iter().flat_map(OldMembers::to_ask)) {
            if !asked.contains(&peer) {
                asked.push(peer);
            }
        }
        asked.retain(|&peer| peer != incarnation.about().peer);
        asked
    }

    /// What this node waits for, as text.
    pub(super) fn waits_for(&self, now: Now, incarnation: &OwnIncarnation) -> Option<String> {
        const START_VOTERS: &str =
            "start them with their former --dir, or see \"Most voters are lost\" in OPERATIONS.md";
        if let Some((.., at)) = self.lately_taken(now) {
            return Some(taken_by(at));
        }
        let cluster = incarnation.cluster();
        match (self.invited, &self.founding) {
            (Some((peer, _)), _) => {
                Some(format!("{peer} knows cluster {cluster:016x}, but too few of its voters answer: {START_VOTERS}"))
            }
            (None, Some(founding)) if cluster == 0 => Some(founding.waits_for(now)),
            (None, None) if self.listens() => Some(match self.addresses(incarnation).first() {
                Some(peer) => format!("{peer} knows a cluster that has a member or a seed at this node's address"),
                None => "it has no seeds, and listens for members of a cluster before it bootstraps one".to_owned(),
            }),
            (None, None) if incarnation.map().is_some() => Some(format!(
                "its directory belongs to cluster {cluster:016x}, and too few of its voters answer: {START_VOTERS}"
            )),
            _ => None,
        }
    }

    pub(super) fn invariants(&self) {
        self.founding.iter().for_each(Founding::invariants);
    }
}

#[cfg(test)]
impl Joining {
    pub(super) fn is_invited(&self) -> bool {
        self.invited.is_some()
    }

    pub(super) fn is_refused(&self) -> bool {
        self.refused
    }
}
