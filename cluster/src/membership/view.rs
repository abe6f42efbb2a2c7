//! The membership as the rest of the node sees it: one line per node, and events for changes.
//!
//! The gossip library reports changes as they happen. But if a restart is noticed before the death, it reports
//! only a change of name. So each second the lines are rebuilt from its whole table, and compared with the old
//! ones. A greater boot means that one incarnation has ended and another has begun, whatever happened in the table in
//! between.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use foca::{Member, State as Swim};
use gridkv_engine::Millis;

use super::MembershipOutput;
use super::identity::Identity;
use crate::ids::{NodeId, NodeNo};

/// The state of a member, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// It answers probes.
    Alive,
    /// It did not answer somebody, and may still object.
    Suspect,
    /// It did not object in time.
    Down,
    /// It said that it leaves.
    Left,
}

impl MemberState {
    /// Whether it counts as alive. A suspect does, until its time is over.
    pub fn is_up(self) -> bool {
        matches!(self, MemberState::Alive | MemberState::Suspect)
    }
}

/// One line of the view: the latest incarnation of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// The node.
    pub id: NodeId,
    /// Its latest incarnation.
    pub boot: u64,
    /// Its number in the map, 0 before it is admitted.
    pub no: NodeNo,
    /// Its address for gossip and peer links.
    pub peer: SocketAddr,
    /// Its state.
    pub state: MemberState,
    /// Since when, in `mono` of this node. A change between alive and suspect does not reset it.
    pub since: Millis,
    bump: u16,
    /// When its earlier incarnations had ended at the latest.
    before: Option<Millis>,
}

/// A change in the membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// An incarnation of a node is alive, for the first time or again.
    Up {
        /// The node.
        id: NodeId,
        /// The number of its incarnation.
        boot: u64,
        /// Its number in the map, 0 before it is admitted.
        no: NodeNo,
        /// Its address for peer links.
        peer: SocketAddr,
    },
    /// An incarnation of a node is unreachable, or has ended.
    Down {
        /// The node.
        id: NodeId,
        /// The number of its incarnation.
        boot: u64,
    },
    /// A node has left on purpose.
    Left {
        /// The node.
        id: NodeId,
        /// The number of its incarnation.
        boot: u64,
    },
    /// The same incarnation continues under another name: its number or address has changed, or it was wrongly
    /// considered dead.
    Renamed {
        /// The node.
        id: NodeId,
        /// The number of its incarnation.
        boot: u64,
        /// Its number in the map, 0 before it is admitted.
        no: NodeNo,
        /// Its address for peer links.
        peer: SocketAddr,
    },
    /// Whether this node must assume that it is the one that is cut off: it lost more than half of the map at
    /// once.
    Isolated(bool),
    /// Another process uses our id, or we used it earlier with a greater boot. This process must end, or restart
    /// with `boot + 1`.
    DuplicateId {
        /// The incarnation that others know.
        boot: u64,
    },
    /// The others consider us dead, and all names of this incarnation are used up: this process must start a new
    /// incarnation.
    Expelled,
}

#[derive(Debug, Default)]
pub(super) struct MembershipView {
    lines: BTreeMap<NodeId, MemberView>,
    /// Nodes of the map, without this one.
    map: BTreeSet<NodeId>,
    /// Whether this node is in the map.
    in_map: bool,
    isolated: bool,
}

fn state(member: &Member<Identity>) -> MemberState {
    match member.state() {
        Swim::Alive => MemberState::Alive,
        Swim::Suspect => MemberState::Suspect,
        Swim::Down if member.id().left() => MemberState::Left,
        Swim::Down => MemberState::Down,
    }
}

impl MembershipView {
    pub(super) fn members(&self) -> impl Iterator<Item = &MemberView> {
        self.lines.values()
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&MemberView> {
        self.lines.get(&id)
    }

    pub(super) fn isolated(&self) -> bool {
        self.isolated
    }

    /// Since when an incarnation is known to have ended or to be unreachable.
    pub(super) fn down_since(&self, id: NodeId, boot: u64) -> Option<Millis> {
        let line = self.lines.get(&id)?;
        match boot.cmp(&line.boot) {
            std::cmp::Ordering::Less => line.before,
            std::cmp::Ordering::Equal => (!line.state.is_up()).then_some(line.since),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// Sets the nodes of the map.
    pub(super) fn map(&mut self, us: NodeId, nodes: impl Iterator<Item = NodeId>) {
        self.map = nodes.collect();
        self.in_map = self.map.remove(&us);
    }

    /// Rebuilds all lines and reports the changes.
    pub(super) fn read<'a>(
        &mut self,
        now: Millis,
        us: NodeId,
        table: impl Iterator<Item = &'a Member<Identity>>,
        out: &mut MembershipOutput,
    ) {
        let mut old = std::mem::take(&mut self.lines);
        // Sorted by id, so that the order of events does not depend on the table.
        let table: BTreeMap<NodeId, &Member<Identity>> =
            table.filter(|member| member.id().id != us).map(|member| (member.id().id, member)).collect();
        for (id, member) in table {
            let Identity { boot, bump, no, peer, .. } = *member.id();
            let state = state(member);
            let mut line = MemberView { id, boot, no, peer, state, since: now, bump, before: None };
            match old.remove(&id) {
                Some(known) if known.boot == boot => {
                    line.before = known.before;
                    let renamed = (known.bump, known.no, known.peer) != (bump, no, peer);
                    match (known.state.is_up(), state.is_up()) {
                        (true, true) => {
                            line.since = known.since;
                            if renamed {
                                out.event(MemberEvent::Renamed { id, boot, no, peer });
                            }
                        }
                        (true, false) => over(&line, out),
                        (false, true) => out.event(MemberEvent::Up { id, boot, no, peer }),
                        (false, false) => line.since = known.since,
                    }
                }
                Some(known) => {
                    line.before = Some(if known.state.is_up() { now } else { known.since });
                    if known.state.is_up() {
                        out.event(MemberEvent::Down { id, boot: known.boot });
                    }
                    if state.is_up() {
                        out.event(MemberEvent::Up { id, boot, no, peer });
                    }
                }
                None if state.is_up() => out.event(MemberEvent::Up { id, boot, no, peer }),
                None => {}
            }
            self.lines.insert(id, line);
        }
        // Forgotten members have usually been down for long. Those that were not are down now.
        for gone in old.into_values().filter(|line| line.state.is_up()) {
            out.event(MemberEvent::Down { id: gone.id, boot: gone.boot });
        }
    }

    /// Sets whether this node is isolated: losses since `window` left it less than half of the map. Ends when half
    /// is back.
    pub(super) fn guard(&mut self, now: Millis, window: Millis, out: &mut MembershipOutput) {
        let mut up = usize::from(self.in_map);
        let mut lost = 0;
        for line in self.lines.values().filter(|line| self.map.contains(&line.id)) {
            up += usize::from(line.state.is_up());
            lost += usize::from(line.state == MemberState::Down && line.since + window >= now);
        }
        let all = self.map.len() + usize::from(self.in_map);
        let below = up * 2 < all;
        let isolated = below && (self.isolated || (up + lost) * 2 >= all);
        if isolated != self.isolated {
            self.isolated = isolated;
            out.event(MemberEvent::Isolated(isolated));
        }
    }

    pub(super) fn invariants(&self, us: NodeId) {
        assert!(!self.lines.contains_key(&us), "we are not one of the others");
        assert!(
            self.lines
                .iter()
                .all(|(id, line)| *id == line.id && (line.state != MemberState::Left) | line.is_last_name())
        );
    }
}

impl MemberView {
    fn is_last_name(&self) -> bool {
        self.bump == super::identity::LEFT
    }
}

fn over(line: &MemberView, out: &mut MembershipOutput) {
    let (id, boot) = (line.id, line.boot);
    out.event(if line.state == MemberState::Left {
        MemberEvent::Left { id, boot }
    } else {
        MemberEvent::Down { id, boot }
    });
}
