//! A lasting trouble on a real network, and what must hold *while* it lasts.
//!
//! | from | this holds |
//! |---|---|
//! | the moment before the trouble | the cluster is whole, and can lose any of its zones |
//! | its beginning | no status blames a link or a node that is well; no request fails at a node that is only beside a slow one |
//! | the end of its grace | no request fails at a healthy node, and each of those is ready; a node that is cut off is not |
//! | | no end of a broken link and no slow node has a primary, and each status names them |

use std::collections::BTreeSet;

use gridkv_cluster::health::{ClusterFacts, HealthVerdict, MemberTrouble, ShardReach};
use gridkv_cluster::ids::NodeNo;

use super::LogEvent;
use crate::authority::is_whole;
use crate::history::Rule;
use crate::log::history::{LogOp, Told};
use crate::options::{NetworkOptions, NetworkTrouble, Slowness};
use crate::world::{MS, What, World};

/// The time between two looks.
const LOOK: u64 = 250 * MS;
/// A node whose CPU is slow runs for so long between two stops.
const RUNS: u64 = 30 * MS;

/// An event of this file.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum TroubleEvent {
    /// The trouble begins, or pauses.
    Set(bool),
    /// A node whose CPU is slow stops again.
    Stutter,
    /// The cluster is judged.
    Look,
}

impl World {
    fn trouble(&self) -> Option<(&NetworkOptions, &NetworkTrouble)> {
        let network = self.options.network().filter(|_| !self.healed)?;
        Some((network, network.trouble.as_ref()?))
    }

    fn push_trouble(&mut self, after: u64, event: TroubleEvent) {
        self.push(after, What::Log(LogEvent::Trouble(event)));
    }

    pub(in crate::world) fn plan_trouble(&mut self) {
        let Some((&NetworkOptions { times, lull, .. }, _)) = self.trouble() else { return };
        self.push_trouble(times.0 * MS, TroubleEvent::Set(true));
        self.push_trouble(times.1 * MS, TroubleEvent::Look);
        if lull.0 < lull.1 {
            self.push_trouble(lull.0 * MS, TroubleEvent::Set(false));
            self.push_trouble(lull.1 * MS, TroubleEvent::Set(true));
        }
    }

    pub(super) fn on_trouble_event(&mut self, event: TroubleEvent) {
        let Some((network, trouble)) = self.trouble() else { return };
        let (is_first, trouble) = (self.time == network.times.0 * MS, trouble.clone());
        match (event, trouble) {
            (TroubleEvent::Set(is_on), trouble) => {
                if is_first {
                    self.judge_layout();
                }
                self.set_trouble(&trouble, is_on);
            }
            (TroubleEvent::Stutter, NetworkTrouble::Slow(node, slowness, ms)) if self.log.is_troubled => {
                *self.log.busy.long_works.entry(node).or_default() += u32::from(slowness == Slowness::Work);
                let state = &mut self.nodes[node];
                (state.paused_until, state.stood_until) = (self.time + ms * MS, self.time + ms * MS);
                self.push_trouble(ms * MS + RUNS, TroubleEvent::Stutter);
            }
            (TroubleEvent::Stutter, _) => {}
            (TroubleEvent::Look, _) => {
                self.judge_workaround();
                self.push_trouble(LOOK, TroubleEvent::Look);
            }
        }
    }

    fn set_trouble(&mut self, trouble: &NetworkTrouble, is_on: bool) {
        self.log.is_troubled = is_on;
        self.trace.note(self.time, 0, None, || format!("{trouble:?}: {is_on}"));
        let (lost, all) = (self.lost_nodes(), 0..self.nodes.len());
        let name = match *trouble {
            NetworkTrouble::Nothing => "distance",
            NetworkTrouble::ZoneKilled(_) => {
                lost.into_iter().for_each(|node| self.stop(node));
                "zone killed"
            }
            NetworkTrouble::ZoneCut(_) => {
                let across = all.filter(|other| !lost.contains(other));
                let links = across.flat_map(|other| lost.iter().flat_map(move |&node| [(node, other), (other, node)]));
                self.network.cut(&Vec::from_iter(links));
                "zone cut"
            }
            NetworkTrouble::Links(ref links) => {
                if is_on {
                    self.network.cut(links)
                } else {
                    self.network.mend(links)
                }
                if links.len() == 1 { "link cut one way" } else { "link cut" }
            }
            NetworkTrouble::Slow(node, Slowness::Network, ms) => {
                self.network.slow(node, ms * MS, if is_on { u64::MAX } else { 0 });
                "slow network"
            }
            NetworkTrouble::Slow(_, slowness @ (Slowness::Cpu | Slowness::Work), _) => {
                self.push_trouble(1, TroubleEvent::Stutter);
                if slowness == Slowness::Cpu { "slow CPU" } else { "repeated long work" }
            }
            NetworkTrouble::Slow(_, Slowness::Disk, _) => "slow disk",
        };
        *self.stats.faults.entry(name).or_default() += u64::from(is_on);
    }

    /// For how long the output of a node's logs waits for a slow disk, in microseconds.
    pub(in crate::world) fn disk_delay(&self, node: usize) -> u64 {
        match self.trouble() {
            Some((_, &NetworkTrouble::Slow(slow, Slowness::Disk, ms))) if slow == node && self.log.is_troubled => {
                ms * MS
            }
            _ => 0,
        }
    }

    /// The nodes of the zone that is lost.
    fn lost_nodes(&self) -> Vec<usize> {
        match self.trouble() {
            Some((network, NetworkTrouble::ZoneKilled(zone) | NetworkTrouble::ZoneCut(zone))) => {
                (0..self.nodes.len()).filter(|node| network.zones[*node] == *zone).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The incarnations that a status must name: a slow one, or both ends of a link.
    fn culprits(&self) -> BTreeSet<NodeNo> {
        let nodes = match self.trouble() {
            Some((_, NetworkTrouble::Links(links))) => vec![links[0].0, links[0].1],
            Some((_, NetworkTrouble::Slow(node, slowness, _))) if *slowness != Slowness::Work => vec![*node],
            _ => Vec::new(),
        };
        nodes.into_iter().map(|node| self.nodes[node].no).collect()
    }

    fn judge_layout(&mut self) {
        let map = self.newest.clone();
        let alive = map.present().map(|it| it.no).collect();
        let critical = ShardReach { map: &map, alive: &alive }.critical_zones();
        if !is_whole(&map) || map.present().count() < self.options.max_nodes {
            self.violate(Rule::Liveness, "the cluster is not whole when its trouble begins".into());
        } else if !critical.is_empty() {
            self.violate(
                Rule::Served,
                format!("it cannot lose the zones {critical:?}; its voters are {:?}", map.voters),
            );
        }
    }

    fn judge_workaround(&mut self) {
        let (culprits, lost) = (self.culprits(), self.lost_nodes());
        if let Some(shard) = self.newest.placements.iter().position(|it| culprits.contains(&it.primary)) {
            return self.violate(Rule::Served, format!("one of {culprits:?} is the primary of shard {shard}"));
        }
        let is_wrong = |node: &usize| {
            let Some(control) = self.nodes[*node].plane.as_ref().map(|plane| &plane.control) else { return false };
            let reach = ShardReach { map: control.map().expect("it is a member"), alive: control.alive() };
            let (me, network, is_isolated) = (control.me(), control.network(), control.is_isolated());
            let facts = ClusterFacts { me, reach, is_isolated, is_quarantined: false, network };
            (facts.is_out_of_touch() || is_isolated) != lost.contains(node)
        };
        if let Some(node) = self.running_nodes().into_iter().find(is_wrong) {
            self.violate(Rule::TrueStatus, format!("n{node} is wrong about whether it is ready; {lost:?} are cut off"));
        }
    }

    /// Judges a request that has ended.
    pub(super) fn judge_troubled_request(&mut self, op: &LogOp) {
        let Some((network, trouble)) = self.trouble() else { return };
        let from = match trouble {
            NetworkTrouble::Nothing | NetworkTrouble::Slow(..) => network.times.0,
            _ => network.times.1,
        };
        let is_judged = op.call >= from * MS && !self.lost_nodes().contains(&op.origin.0);
        if is_judged && matches!(op.told, Told::Failed | Told::Nothing) {
            self.violate(Rule::Served, format!("beside {trouble:?}: {op}"));
        }
    }

    /// Judges whom a status blames. It was asked for at that time.
    pub(super) fn judge_blame(&mut self, node: usize, asked_at: u64, verdict: &HealthVerdict) {
        let Some((network, trouble)) = self.trouble().filter(|(it, _)| asked_at >= it.times.0 * MS) else { return };
        let named = verdict.troubles.iter().flat_map(|&(trouble, no)| match trouble {
            MemberTrouble::BrokenLink { to } | MemberTrouble::LossyLink { to } => vec![no, to],
            MemberTrouble::Slow { .. } => vec![no],
            _ => Vec::new(),
        });
        let (named, culprits) = (BTreeSet::from_iter(named), self.culprits());
        let must_name = asked_at >= network.times.1 * MS && network.lull.0 == network.lull.1;
        if !named.is_subset(&culprits) || must_name && named != culprits {
            self.violate(Rule::TrueStatus, format!("beside {trouble:?}, n{node} has {:?}", verdict.troubles));
        }
    }
}
