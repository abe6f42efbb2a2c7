//! A core's links to other nodes: who may have one, who is in reach, and the messages in both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use gridkv_cluster::ids::{NodeId, NodeNo};
use gridkv_cluster::leaderless::wire::{Ask, Message, Why};
use gridkv_cluster::log::{is_log_message, shard_of_message};
use gridkv_cluster::map::Member;
use gridkv_cluster::outbox::{Class, Send};
use gridkv_engine::hash::ShardId;
use gridkv_net::peer::{Hello, LinkId, Links, PeerIdentity, Priority, SendError};

use super::{ClusterPart, CopyCounts};
use crate::data::CoreState;
use crate::data::gate::Gate;
use crate::messages::LinkEnding;
use crate::messages::broker_message::FRAME_HEAD;

impl ClusterPart {
    /// Checks whether a node that dials may have a link.
    ///
    /// # Errors
    /// The reason for a refusal, for the other node's log.
    pub(crate) fn judge(&self, hello: &Hello) -> Result<(), String> {
        self.identity.fits(&hello.from)
    }

    /// Decides whether the node that answers at a dialled address may be there.
    ///
    /// # Errors
    /// The reason, for this node's log.
    pub(crate) fn expects(&self, at: SocketAddr, peer: &PeerIdentity) -> Result<(), String> {
        match self.shards.view().map.may_answer(at, NodeId(peer.node), peer.boot) {
            true => Ok(()),
            false => {
                Err(format!("the member that listens at {} answers there: somebody redirects connections", peer.peer))
            }
        }
    }

    /// Handles a message that has come on a link.
    #[inline]
    pub(crate) fn on_frame(&mut self, state: &mut CoreState, links: &Links, link: LinkId, bytes: &[u8]) {
        let Some(from) = links.peer(link).and_then(|peer| self.life_of(&peer)) else { return };
        if from < self.shards.view().me
            && let Some(shard) = shard_of_message(bytes)
        {
            self.routes.share(link, (from, shard), self.identity.boot);
        }
        self.on_message(state, links, from, bytes);
    }

    fn on_message(&mut self, state: &mut CoreState, links: &Links, from: NodeNo, bytes: &[u8]) {
        if let Some(broker_messages) = bytes.strip_prefix(FRAME_HEAD) {
            return state.messages.on_frame(from.0, broker_messages);
        }
        // Until both nodes have the same map, their modes may differ. The sender repeats what matters.
        if is_log_message(bytes) != self.is_logged() {
            return;
        }
        if self.is_logged() {
            // The requests in it may take long.
            self.begin_time = None;
            let started = self.started;
            let (requests, mut lent) = self.lend(state);
            if let Err(error) = requests.direct.on_message(&mut lent, started, (from, bytes)) {
                tracing::warn!(from = from.0, %error, "dropped an invalid message from another node");
            }
            return;
        }
        let message = match Message::read(bytes) {
            Ok(message) => message,
            Err(error) => return tracing::warn!(from = from.0, %error, "dropped an invalid message from another node"),
        };
        let (now, coming) = (self.now(), self.coming_bytes());
        if !self.backlog.keeps(now.mono, from, &message, |shard| self.routes.has_room(links, from, shard, coming)) {
            self.shards.on_message(now, &mut state.store, from, &message, &mut self.out);
        }
    }

    /// The incarnation that has greeted on a link, unless it is no member, or its number is another incarnation's in
    /// the map.
    #[inline]
    fn life_of(&self, peer: &PeerIdentity) -> Option<NodeNo> {
        let (no, map) = (NodeNo(peer.number), &self.shards.view().map);
        // A node may welcome a link before it has its number.
        let is_peer = |member: &&Member| (member.about.id.0, member.about.boot) == (peer.node, peer.boot);
        let known = map.member(no).filter(is_peer).or_else(|| map.members.iter().rev().find(is_peer));
        let is_plausible = || no != NodeNo(0) && !map.is_namesake(no, NodeId(peer.node), peer.boot);
        known.map(|member| member.no).or_else(|| is_plausible().then_some(no))
    }

    /// A part of a long message has come from a node. Its heartbeats wait behind the rest.
    pub(crate) fn on_partial_message(&mut self, peer: &PeerIdentity) {
        let owned = self.shards.view().owned.clone();
        if let Some((from, log)) = self.life_of(peer).zip(self.shards.log_mut()) {
            self.routes.shards_at(from, owned).for_each(|shard| log.on_link_activity(from, shard));
        }
    }

    /// Whether reads of peers wait for room on their links: [`ClusterPart::answer_reads`].
    pub(crate) fn holds_reads(&self) -> bool {
        self.backlog.has_reads()
    }

    /// Answers the reads whose links have room again. Returns whether there were any.
    pub(crate) fn answer_reads(&mut self, state: &mut CoreState, links: &Links) -> bool {
        let (now, mut any) = (self.now(), false);
        loop {
            let coming = self.coming_bytes();
            let has_room = |to, shard| self.routes.has_room(links, to, shard, coming);
            let Some((from, read)) = self.backlog.next_read(now.mono, has_room) else { return any };
            self.shards.on_message(now, &mut state.store, from, &read.message(), &mut self.out);
            any = true;
        }
    }

    /// Bytes that will be passed to the links before the answer to a further question, at most. The head of a frame
    /// may nearly double a message.
    fn coming_bytes(&self) -> usize {
        2 * (self.out.bytes() + self.shards.awaited_bytes())
    }

    pub(super) fn tell_alive(&mut self, state: &mut CoreState) {
        let me = self.shards.view().me;
        let mut alive: BTreeSet<NodeNo> =
            self.alive.iter().copied().filter(|no| *no == me || !self.routes.is_broken(*no)).collect();
        if self.is_logged() {
            // A missing primary is replaced within moments. One whose own link is up is not missing, even if gossip
            // has not found it yet, or this core's link to it is being dialled again.
            alive.extend(self.routes.callers().filter(|no| self.shards.view().map.present().any(|it| it.no == *no)));
        }
        if alive != self.shards.view().alive {
            let now = self.now();
            self.shards.on_alive(now, &mut state.store, alive, &mut self.out);
        }
        self.copies = CopyCounts::of(self.shards.view());
    }

    /// A node has dialled this core.
    pub(crate) fn on_accepted(&mut self, state: &mut CoreState, link: LinkId, from: NodeNo) {
        self.routes.on_accepted(link, from, self.identity.boot);
        self.tell_alive(state);
    }

    /// A link to a peer has come up or gone down.
    pub(crate) fn on_link(&mut self, state: &mut CoreState, link: LinkId, up: bool) {
        if let Some(node) = self.routes.caller_of(link).filter(|_| !up) {
            state.messages.on_caller_down(node.0);
        }
        if self.routes.on_link(link, up) {
            self.tell_alive(state);
        }
    }

    /// On the first core: tells the broker which nodes it reaches, after a change of the map or of a link.
    pub(crate) fn follow_brokers(&mut self, state: &mut CoreState, links: &Links, ended: Option<(LinkId, LinkEnding)>) {
        if state.mesh.here().0 != 0 {
            return;
        }
        let (view, (ended, ending)) = (self.shards.view(), ended.unzip());
        let link_to = |node| self.routes.link(node, ShardId(0));
        let others = Vec::from_iter(view.map.present().map(|member| member.no).filter(|no| *no != view.me));
        let mut reached = BTreeMap::from_iter(others.iter().filter_map(|no| Some((*no, link_to(*no)?))));
        // A node that has left the map still publishes for its last clients.
        for (&node, &link) in &self.routes.brokers {
            if link_to(node) == Some(link) && !reached.values().any(|taken| *taken == link) {
                reached.insert(node, link);
            }
        }
        reached.retain(|_, link| Some(*link) != ended && links.is_up(*link));
        let (messages, now) = (&mut state.messages, state.now);
        messages.set_isolated(self.is_isolated);
        if view.me != NodeNo(0) {
            messages.on_members(now, view.me.0, &others.iter().map(|no| no.0).collect());
        }
        for (node, _) in self.routes.brokers.iter().filter(|(node, link)| reached.get(node) != Some(link)) {
            messages.on_link_down(now, node.0, ending.unwrap_or(LinkEnding::Closed));
        }
        for (node, _) in reached.iter().filter(|(node, link)| self.routes.brokers.get(node) != Some(link)) {
            messages.on_link_up(now, node.0);
        }
        self.routes.brokers = reached;
    }

    /// Hangs up on the nodes that have left, and passes the broker's messages to the other links. They leave half of a
    /// link's queue to replication.
    #[inline]
    pub(crate) fn send_broker_messages(&mut self, state: &mut CoreState, links: &mut Links) {
        if self.routes.has_departed() {
            self.routes.leave_departed(self.mono(), links);
            if self.routes.brokers.keys().any(|node| !self.routes.knows(*node)) {
                self.follow_brokers(state, links, None);
            }
        }
        state.messages.send_frames(|node, frame| {
            let link = self.routes.brokers.get(&NodeNo(node));
            link.is_none_or(|link| !matches!(links.send(*link, Priority::Background, frame), Err(SendError::Full)))
        });
    }

    /// Passes messages to the links; answers as far as the gate lets them pass.
    pub(crate) fn send(&mut self, links: &mut Links, gate: &Gate) {
        while let Some((send, bytes)) = self.unlogged.next_answer(gate) {
            self.send_one(links, send, &bytes);
        }
        if self.out.sends().next().is_none() {
            return;
        }
        let out = std::mem::take(&mut self.out);
        for (send, bytes) in out.sends() {
            match send.class {
                Class::Answer | Class::Bulk if !gate.is_open() => self.unlogged.keep_answer(gate, send, bytes),
                _ => self.send_one(links, send, bytes),
            }
        }
        self.out = out;
        self.out.clear_sends();
    }

    fn send_one(&mut self, links: &mut Links, send: Send, bytes: &[u8]) {
        debug_assert_ne!(send.to, self.shards.view().me, "a core does not write to its own node");
        let link = self.routes.link(send.to, send.shard);
        if link.is_none() && !self.routes.knows(send.to) {
            self.unsent += 1;
            return;
        }
        let priority = match send.class {
            Class::Answer => Priority::Answer,
            Class::Request => Priority::Request,
            Class::Background | Class::Bulk => Priority::Background,
        };
        let shared = self.routes.shared_link(send.to, send.shard).filter(|_| is_log_message(bytes));
        let sent = shared.map(|link| links.send(link, priority, bytes)).filter(|sent| *sent != Err(SendError::Down));
        match sent.or_else(|| link.map(|link| links.send(link, priority, bytes))) {
            Some(Ok(())) => return,
            Some(Err(SendError::TooLong)) => tracing::error!(
                to = send.to.0,
                bytes = bytes.len(),
                "a message to another node is too long to send; its operation ends with an unknown result"
            ),
            _ => {}
        }
        self.unsent += 1;
        self.shards.log_mut().into_iter().for_each(|log| log.on_unsent(send.to, send.shard));
        match (send.class, link) {
            (Class::Request | Class::Background, _) => self.held_up.push(send.op),
            (Class::Bulk, Some(link)) => {
                let ask = Ask { op: send.op, shard: send.shard, epoch: 0, left_ms: 0 };
                let mut busy = Vec::new();
                Message::Refused(ask, Why::Busy).write(&mut busy);
                // If this fails too, the link is down, and the peer knows that.
                let _ = links.send(link, Priority::Answer, &busy);
            }
            (Class::Bulk | Class::Answer, _) => {}
        }
    }

    /// Whether a link to this node has ended or failed. That tells of a killed process seconds before gossip does.
    pub(crate) fn has_lost(&self, node: NodeNo) -> bool {
        self.routes.is_broken(node)
    }
}
