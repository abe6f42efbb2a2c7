//! Which link of a core leads to the copy of a shard on another node, and which nodes have a broken one.
//!
//! A core dials each core of each member that owns one of its shards. A node that has left keeps its links a little
//! longer, for the answers that its last clients wait for.
//!
//! So two cores have two links. The messages of the replicated log take only the one that the node with the lower
//! number has dialled, while that is up: each then carries the acknowledgement of TCP for the last one, and saves its
//! packet.
//!
//! Not here: greeting and dialling again ([`Links`]), and what is sent (`part`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::Map;
use gridkv_engine::Millis;
use gridkv_engine::hash::{ShardCount, ShardId};
use gridkv_net::peer::{LinkId, Links};
use gridkv_net::request::shards_of;

/// How long a node that has left gets answers: while it may still wait for them, for its last clients.
const LAST_ANSWERS_MS: Millis = 2000;

pub(crate) struct Routes {
    shards: ShardCount,
    /// Number of cores of each other node.
    cores: BTreeMap<NodeNo, u16>,
    /// Nodes among them that have left a moment ago, and until when they still get answers.
    departed: BTreeMap<NodeNo, Millis>,
    /// Links by node and core. A node that has started again at the same address shares them with its former
    /// incarnation.
    links: BTreeMap<(NodeNo, u16), LinkId>,
    /// Nodes to which a link has failed, until one is up again.
    broken: BTreeSet<NodeNo>,
    /// The links that other nodes have dialled, while they are up; each with the boot that its welcome has named.
    accepted: BTreeMap<LinkId, (NodeNo, u64)>,
    /// By node and core: those of them that the messages of the log take.
    shared: BTreeMap<(NodeNo, u16), LinkId>,
    /// On the first core: the links that carry the messages of the broker.
    pub(crate) brokers: BTreeMap<NodeNo, LinkId>,
}

impl Routes {
    pub(crate) fn new(shards: ShardCount) -> Routes {
        let (cores, departed, links, broken, accepted, shared, brokers) = Default::default();
        Routes { shards, cores, departed, links, broken, accepted, shared, brokers }
    }

    /// Dials the members of a new map, for a core that owns these shards.
    pub(crate) fn on_map(&mut self, now: Millis, links: &mut Links, map: &Map, me: NodeNo, owned: Range<u16>) {
        let others = || map.present().filter(|member| member.no != me);
        for &no in self.cores.keys().filter(|no| others().all(|member| member.no != **no)) {
            self.departed.entry(no).or_insert(now + LAST_ANSWERS_MS);
        }
        // A member gets new links if its number has just departed on a branch of the map that is abandoned.
        for member in others() {
            self.departed.entry(member.no).and_modify(|until| *until = now);
        }
        self.leave_departed(now, links);
        self.cores.extend(others().map(|member| (member.no, member.about.cores)));
        for member in others().filter(|_| me != NodeNo(0)) {
            for core in 0..member.about.cores {
                let theirs = shards_of(usize::from(core), usize::from(member.about.cores), self.shards.get().into());
                if u32::from(owned.start) < theirs.end && theirs.start < u32::from(owned.end) {
                    self.links.entry((member.no, core)).or_insert_with(|| links.dial(member.about.peer, core));
                }
            }
        }
    }

    /// Ends all dialled links: they were greeted under this node's old number.
    pub(crate) fn hang_up_all(&mut self, links: &mut Links) {
        let dialled: Vec<LinkId> = links.views().filter(|view| view.dialled.is_some()).map(|view| view.link).collect();
        dialled.into_iter().for_each(|link| links.hang_up(link));
        self.links.clear();
        self.shared.clear();
        self.broken.clear();
    }

    /// Whether [`Routes::leave_departed`] may have something to do.
    pub(crate) fn has_departed(&self) -> bool {
        !self.departed.is_empty()
    }

    /// Hangs up on nodes that have left and got their last answers.
    pub(crate) fn leave_departed(&mut self, now: Millis, links: &mut Links) {
        while let Some((&gone, _)) = self.departed.iter().find(|(_, until)| **until <= now) {
            self.departed.remove(&gone);
            self.broken.remove(&gone);
            self.shared.retain(|(node, _), _| *node != gone);
            for core in 0..self.cores.remove(&gone).unwrap_or(0) {
                let link = self.links.remove(&(gone, core));
                if let Some(link) = link.filter(|link| self.links.values().all(|kept| kept != link)) {
                    links.hang_up(link);
                }
            }
        }
    }

    /// A node has dialled this core.
    pub(crate) fn on_accepted(&mut self, link: LinkId, from: NodeNo, own_boot: u64) {
        self.accepted.insert(link, (from, own_boot));
    }

    /// A message of the log has come from the core of a node that owns a shard. Later ones for that core take the same
    /// link, if the node has dialled it and knows that it leads to this incarnation.
    #[inline]
    pub(crate) fn share(&mut self, link: LinkId, (from, shard): (NodeNo, ShardId), own_boot: u64) {
        let is_fit = shard.0 < self.shards.get() && self.accepted.get(&link) == Some(&(from, own_boot));
        if let Some(&cores) = self.cores.get(&from).filter(|_| is_fit) {
            self.shared.insert((from, self.shards.core_of(shard, cores)), link);
        }
    }

    /// That link, if there is one.
    #[inline]
    pub(crate) fn shared_link(&self, to: NodeNo, shard: ShardId) -> Option<LinkId> {
        self.shared.get(&(to, self.shards.core_of(shard, *self.cores.get(&to)?))).copied()
    }

    /// The node that has dialled a link.
    pub(crate) fn caller_of(&self, link: LinkId) -> Option<NodeNo> {
        self.accepted.get(&link).map(|(node, _)| *node)
    }

    /// The nodes that have a link to this core.
    pub(crate) fn callers(&self) -> impl Iterator<Item = NodeNo> {
        self.accepted.values().map(|(node, _)| *node).filter(|node| self.knows(*node))
    }

    /// A shard of each core of a node to which this core has a link.
    pub(crate) fn shards_at(&self, node: NodeNo, owned: Range<u16>) -> impl Iterator<Item = ShardId> {
        let cores = usize::from(self.cores.get(&node).copied().unwrap_or(1));
        self.links.range((node, 0)..=(node, u16::MAX)).map(move |(&(_, core), _)| {
            ShardId((shards_of(usize::from(core), cores, self.shards.get().into()).start as u16).max(owned.start))
        })
    }

    /// A dialled link has come up, or any has gone down. Returns whether [`Routes::is_broken`] or [`Routes::callers`]
    /// may have changed.
    pub(crate) fn on_link(&mut self, link: LinkId, up: bool) -> bool {
        let mut changed = !up && self.accepted.remove(&link).is_some();
        self.shared.retain(|_, shared| *shared != link);
        for (&(no, _), _) in self.links.iter().filter(|(_, known)| **known == link) {
            changed |= if up { self.broken.remove(&no) } else { self.broken.insert(no) };
        }
        changed
    }

    /// Whether a link to this node has ended or failed, and none has come up since.
    pub(crate) fn is_broken(&self, node: NodeNo) -> bool {
        self.broken.contains(&node)
    }

    /// Whether a node is a member, or was one a moment ago.
    pub(crate) fn knows(&self, node: NodeNo) -> bool {
        self.cores.contains_key(&node)
    }

    /// The link to the core of a node that owns a shard.
    #[inline]
    pub(crate) fn link(&self, to: NodeNo, shard: ShardId) -> Option<LinkId> {
        self.links.get(&(to, self.shards.core_of(shard, *self.cores.get(&to)?))).copied()
    }

    /// Whether that link takes an answer after so many `coming` bytes. If there is no link, waiting does not help.
    pub(crate) fn has_room(&self, links: &Links, to: NodeNo, shard: ShardId, coming: usize) -> bool {
        self.link(to, shard).is_none_or(|link| coming < links.room(link))
    }
}
