//! Where copies should be: finds the fewest exchanges of single copies that correct a map.
//!
//! The placement is not computed from scratch. Each fault in the current one asks for one exchange, in this order,
//! at most one per shard:
//!
//! ```text
//!   1 a slot of an ended incarnation       -> a node that takes it   (never counts against balance: copies come first)
//!   2 fewer copies than there could be     -> a node that joins, or takes the place of one that is down
//!   3 a copy on a draining node            -> another node, or nobody when there is none
//!     more copies than are wanted          -> nobody
//!   4 two copies in one zone               -> a node in another zone
//!   5 a node with less than 97 % of its fair share pulls, one with more than 103 % pushes
//! ```
//!
//! While one of a shard's nodes is away, no other node gives up its copy for 3, 4 or 5: the shard would then
//! depend on the node that takes it. So a joining node first takes the places of the missing ones.
//!
//! Among the nodes that may take a copy, the shard's favourite wins ([`super::rendezvous`]) if it is below its
//! fair share. Sometimes no single exchange helps: the nodes with too much hold nothing that those with too little
//! could take. Then a breadth-first search looks for a chain of exchanges.
//!
//! **Fair share**: copies are distributed in proportion to weights. But no node holds a shard twice, and no zone
//! holds more copies of a shard than necessary. So small zones and heavy nodes are filled up to what they can
//! hold, and the rest goes to the others.
//!
//! After all exchanges are done, the result is empty. Moving shards are counted at their destination and left
//! alone. Not here: the steps of a move, how many run at once, and when ([`super::Planner`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::rendezvous::{Salt, score};
use crate::ids::NodeNo;
use crate::map::{Map, Stage, Standing};

/// Fractional bits of a share.
const POINT: u32 = 32;
/// Most searches for a chain in one call: each one scans the whole map.
const CHAINS: usize = 256;

/// One exchange of a copy. Without `leaving` the set grows, without `joining` it shrinks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// The shard.
    pub shard: u16,
    /// The node that gives up its copy.
    pub leaving: Option<NodeNo>,
    /// The node that takes a copy.
    pub joining: Option<NodeNo>,
    /// The leaving incarnation has ended: nothing can be copied from it, and its slot is taken at once.
    pub is_over: bool,
}

/// The number of copies that a node should hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// A node with fewer copies pulls.
    pub low: usize,
    /// The fair share, rounded down.
    pub floor: usize,
    /// The fair share, rounded up.
    pub ceil: usize,
    /// A node with more copies pushes.
    pub high: usize,
}

struct Node {
    no: NodeNo,
    salt: Salt,
    weight: u16,
    zone: usize,
    standing: Standing,
    /// Whether it can be reached.
    is_there: bool,
    /// Whether it may take copies: it is up and reachable.
    is_open: bool,
    /// For an incarnation that has ended: the current incarnation of the same node.
    successor: Option<usize>,
}

/// The exchanges that are allowed for a shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hands {
    /// All.
    Free,
    /// Only slots of ended incarnations may be given away, because some copy is not complete.
    Replace,
    /// None.
    Off,
}

struct Table {
    /// In the order of their numbers, so positions have the same order.
    nodes: Vec<Node>,
    /// For each shard, the nodes that will hold it when the current moves are done.
    slots: Vec<Vec<usize>>,
    hands: Vec<Hands>,
    /// For each node, its number of copies.
    counts: Vec<usize>,
    shares: Vec<Share>,
    /// Wanted copies of each shard.
    copies: usize,
    /// Most copies of a shard in one zone.
    zone_limit: usize,
    done: Vec<Exchange>,
}

/// The exchanges that correct a map, most urgent first. Copies go only to nodes that are up and in `alive`.
pub fn assign(map: &Map, alive: &BTreeSet<NodeNo>) -> Vec<Exchange> {
    let mut table = Table::of(map, alive);
    if table.copies == 0 {
        return Vec::new();
    }
    table.replace_lost();
    table.grow();
    table.drain();
    table.shrink(usize::from(map.quorums.n));
    table.part_zones();
    table.balance();
    table.done
}

/// The fair share of each member, in the order of the map; zero for members that are not up.
pub fn shares(map: &Map) -> Vec<Share> {
    Table::of(map, &BTreeSet::new()).shares
}

impl Table {
    fn of(map: &Map, alive: &BTreeSet<NodeNo>) -> Table {
        let zones: BTreeSet<&str> = map.members.iter().map(|m| m.about.zone.as_str()).collect();
        let zones: BTreeMap<&str, usize> = zones.into_iter().enumerate().map(|(at, zone)| (zone, at)).collect();
        let at = |no: NodeNo| map.members.binary_search_by_key(&no, |m| m.no).ok();
        let nodes: Vec<Node> = map
            .members
            .iter()
            .map(|m| Node {
                no: m.no,
                salt: Salt::of(m.about.id),
                weight: m.about.weight,
                zone: zones[m.about.zone.as_str()],
                // A node that will soon return keeps its place.
                standing: if m.standing == Standing::Away { Standing::Up } else { m.standing },
                is_there: alive.contains(&m.no),
                is_open: m.standing == Standing::Up && alive.contains(&m.no),
                successor: match m.standing {
                    Standing::Lost => map
                        .life_of(m.about.id)
                        .filter(|incarnation| alive.contains(&incarnation.no))
                        .and_then(|incarnation| at(incarnation.no)),
                    _ => None,
                },
            })
            .collect();
        let is_away = |no| map.member(no).is_some_and(|m| m.standing == Standing::Away);
        let mut counts = vec![0; nodes.len()];
        let mut slots = Vec::with_capacity(map.placements.len());
        let mut hands = Vec::with_capacity(map.placements.len());
        for placement in &map.placements {
            let set: Vec<usize> = placement.new_set().iter().filter_map(|r| at(r.node)).collect();
            set.iter().for_each(|&node| counts[node] += 1);
            hands.push(match placement.stage {
                Stage::Normal if placement.replicas.iter().all(|r| !r.filling && !is_away(r.node)) => Hands::Free,
                Stage::Normal => Hands::Replace,
                _ => Hands::Off,
            });
            slots.push(set);
        }
        let up = nodes.iter().filter(|n| n.standing == Standing::Up).count();
        let copies = up.min(usize::from(map.quorums.n));
        let mut in_zone = vec![0; zones.len()];
        nodes.iter().filter(|n| n.standing == Standing::Up).for_each(|n| in_zone[n.zone] += 1);
        // The smallest limit that leaves room for all copies: 1 if there are enough zones.
        let room = |limit: usize| in_zone.iter().map(|&size: &usize| size.min(limit)).sum::<usize>();
        let zone_limit = (1..=copies).find(|&limit| room(limit) >= copies).unwrap_or(1);
        let shares = fair_shares(&nodes, &in_zone, slots.len(), copies, zone_limit);
        Table { nodes, slots, hands, counts, shares, copies, zone_limit, done: Vec::new() }
    }

    fn is_up(&self, node: usize) -> bool {
        self.nodes[node].standing == Standing::Up
    }

    fn is_lost(&self, node: usize) -> bool {
        self.nodes[node].standing == Standing::Lost
    }

    fn score(&self, shard: usize, node: usize) -> (u64, NodeNo) {
        let Node { salt, weight, no, .. } = self.nodes[node];
        (score(shard as u16, salt, weight), no)
    }

    /// Whether the zone of `node` has room for a copy of the shard once `leaving` is gone. Only copies that stay
    /// count.
    fn zone_has_room(&self, shard: usize, leaving: Option<usize>, node: usize) -> bool {
        let zone = self.nodes[node].zone;
        let there = |&&held: &&usize| Some(held) != leaving && self.is_up(held) && self.nodes[held].zone == zone;
        self.slots[shard].iter().filter(there).count() < self.zone_limit
    }

    /// Whether a node may give up a good copy.
    fn may_give(&self, shard: usize, node: usize) -> bool {
        !self.nodes[node].is_there || self.slots[shard].iter().all(|&held| self.nodes[held].is_there)
    }

    fn may_take(&self, shard: usize, leaving: Option<usize>, node: usize) -> bool {
        self.nodes[node].is_open && !self.slots[shard].contains(&node) && self.zone_has_room(shard, leaving, node)
    }

    /// The shard's favourite among the nodes that may take a copy and hold fewer than `limit`.
    fn favourite(&self, shard: usize, leaving: Option<usize>, limit: impl Fn(&Share) -> usize) -> Option<usize> {
        let fits = |&node: &usize| self.counts[node] < limit(&self.shares[node]) && self.may_take(shard, leaving, node);
        (0..self.nodes.len()).filter(fits).max_by_key(|&node| self.score(shard, node))
    }

    /// Chooses a node for a copy that must be taken. A node that already has enough is better than none.
    fn taker(&self, shard: usize, leaving: Option<usize>) -> Option<usize> {
        let least = || {
            let open = (0..self.nodes.len()).filter(|&node| self.may_take(shard, leaving, node));
            open.min_by(|&a, &b| self.compare_load(a, b))
        };
        // Prefer nodes that would have to pull later, so that no copy moves twice.
        let bounds: [fn(&Share) -> usize; 3] = [|share| share.low, |share| share.ceil, |share| share.high];
        bounds.into_iter().find_map(|bound| self.favourite(shard, leaving, bound)).or_else(least)
    }

    /// As [`Table::taker`], but in any zone if necessary: two copies in one zone are better than one copy.
    fn taker_of_any_zone(&self, shard: usize, leaving: Option<usize>) -> Option<usize> {
        let any = || {
            let open = |&node: &usize| self.nodes[node].is_open && !self.slots[shard].contains(&node);
            (0..self.nodes.len()).filter(open).min_by(|&a, &b| self.compare_load(a, b))
        };
        self.taker(shard, leaving).or_else(any)
    }

    /// Compares the load of two nodes, relative to their shares.
    fn compare_load(&self, a: usize, b: usize) -> std::cmp::Ordering {
        let share = |node: usize| self.shares[node].ceil.max(1);
        (self.counts[a] * share(b)).cmp(&(self.counts[b] * share(a))).then(a.cmp(&b))
    }

    fn exchange(&mut self, shard: usize, leaving: Option<usize>, joining: Option<usize>) {
        match (leaving.and_then(|node| self.slots[shard].iter().position(|&held| held == node)), joining) {
            (Some(slot), Some(node)) => self.slots[shard][slot] = node,
            (Some(slot), None) => drop(self.slots[shard].remove(slot)),
            (None, Some(node)) => self.slots[shard].push(node),
            (None, None) => return,
        }
        leaving.into_iter().for_each(|node| self.counts[node] -= 1);
        joining.into_iter().for_each(|node| self.counts[node] += 1);
        self.hands[shard] = Hands::Off;
        self.done.push(Exchange {
            shard: shard as u16,
            leaving: leaving.map(|node| self.nodes[node].no),
            joining: joining.map(|node| self.nodes[node].no),
            is_over: leaving.is_some_and(|node| self.is_lost(node)),
        });
    }

    fn replace_lost(&mut self) {
        for shard in 0..self.slots.len() {
            let Some(&lost) = self.slots[shard].iter().find(|&&node| self.is_lost(node)) else { continue };
            if self.hands[shard] != Hands::Off {
                let successor = self.nodes[lost].successor.filter(|node| !self.slots[shard].contains(node));
                let same = successor.filter(|&node| self.may_take(shard, Some(lost), node));
                let taker = same.or_else(|| self.taker_of_any_zone(shard, Some(lost))).or(successor);
                if taker.is_some() {
                    self.exchange(shard, Some(lost), taker);
                }
            }
            // Until that slot is taken, nothing else is done with the shard.
            self.hands[shard] = Hands::Off;
        }
    }

    /// Adds missing copies. A node that is down gives up its place first: a set with a missing copy that grows would
    /// depend on the node that has just arrived, to serve and to lose nothing.
    fn grow(&mut self) {
        for shard in 0..self.slots.len() {
            let missing = self.slots[shard].iter().copied().find(|&node| !self.nodes[node].is_there);
            if self.hands[shard] == Hands::Free
                && self.slots[shard].len() < self.copies
                && let Some(node) = self.taker_of_any_zone(shard, missing)
            {
                self.exchange(shard, missing, Some(node));
            }
        }
    }

    /// Drops the copy of the fullest node, where a shard has more than are `wanted`.
    fn shrink(&mut self, wanted: usize) {
        for shard in 0..self.slots.len() {
            if self.hands[shard] == Hands::Free && self.slots[shard].len() > wanted {
                let fullest = self.slots[shard].iter().copied().max_by(|&a, &b| self.compare_load(a, b));
                self.exchange(shard, fullest, None);
            }
        }
    }

    fn drain(&mut self) {
        for shard in 0..self.slots.len() {
            if self.hands[shard] != Hands::Free {
                continue;
            }
            let gives = |&&node: &&usize| !self.is_up(node) && self.may_give(shard, node);
            let Some(&leaving) = self.slots[shard].iter().find(gives) else { continue };
            let staying = self.slots[shard].iter().filter(|&&node| self.is_up(node)).count();
            let taker = self.taker(shard, Some(leaving)).filter(|_| staying < self.copies);
            if taker.is_some() || self.slots[shard].len() > self.copies {
                self.exchange(shard, Some(leaving), taker);
            }
        }
    }

    fn part_zones(&mut self) {
        for shard in 0..self.slots.len() {
            if self.hands[shard] != Hands::Free {
                continue;
            }
            let crowded = |&node: &usize| {
                self.is_up(node) && !self.zone_has_room(shard, Some(node), node) && self.may_give(shard, node)
            };
            let set = self.slots[shard].iter().copied();
            let Some(leaving) = set.filter(crowded).max_by(|&a, &b| self.compare_load(a, b)) else { continue };
            if let Some(node) = self.taker(shard, Some(leaving)) {
                self.exchange(shard, Some(leaving), Some(node));
            }
        }
    }

    fn balance(&mut self) {
        let mut chains = CHAINS;
        let mut open: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].is_open).collect();
        open.sort_by(|&a, &b| self.compare_load(a, b));
        for &node in &open {
            self.pull(node, &mut chains);
        }
        for node in (0..self.nodes.len()).filter(|&node| self.is_up(node)).collect::<Vec<_>>() {
            self.push(node, &mut chains);
        }
    }

    /// Gives a node that has too few copies its fair share, from the nodes that have the most.
    fn pull(&mut self, node: usize, chains: &mut usize) {
        let is_short = |table: &Table, node: usize| table.counts[node] < table.shares[node].low;
        let down: Vec<usize> = (0..self.nodes.len()).filter(|&n| self.is_up(n) && !self.nodes[n].is_there).collect();
        // A node that is down and short of copies is being replaced already.
        let is_replacing = down.iter().any(|&other| self.counts[other] > 0 && is_short(self, other));
        let is_short = is_short(self, node);
        if !is_short && !is_replacing {
            return;
        }
        let may = |&shard: &usize| self.hands[shard] == Hands::Free && !self.slots[shard].contains(&node);
        let mut wanted: Vec<usize> = (0..self.slots.len()).filter(may).collect();
        wanted.sort_by_cached_key(|&shard| (std::cmp::Reverse(self.score(shard, node)), shard));
        // A newcomer may be the replacement of a node that is down. Its fair share counts that one, so it is too small:
        // it may hold as much as with one node less. Never more, however many are down: the memory may not suffice.
        let up = (0..self.nodes.len()).filter(|&other| self.is_up(other)).count();
        let most = self.shares[node].high * up / (up - 1).max(1);
        for &shard in &wanted {
            let is_down = |&held: &usize| down.contains(&held) && self.may_take(shard, Some(held), node);
            if let Some(down) = self.slots[shard].iter().copied().find(is_down).filter(|_| self.counts[node] < most) {
                self.exchange(shard, Some(down), Some(node));
            }
        }
        if !is_short {
            return;
        }
        // Then from the nodes that must give, then from those that can.
        let bounds: [fn(&Share) -> usize; 2] = [|share| share.high, |share| share.floor];
        for keeps in bounds {
            for &shard in &wanted {
                if self.counts[node] >= self.shares[node].floor {
                    return;
                }
                if self.hands[shard] != Hands::Free {
                    continue;
                }
                let gives = |&held: &usize| {
                    let can_spare = self.counts[held] > keeps(&self.shares[held]) || !self.nodes[held].is_there;
                    can_spare && self.may_give(shard, held) && self.may_take(shard, Some(held), node)
                };
                let set = self.slots[shard].iter().copied();
                if let Some(donor) = set.filter(gives).max_by(|&a, &b| self.compare_load(a, b)) {
                    self.exchange(shard, Some(donor), Some(node));
                }
            }
        }
        let bounds: [fn(&Share) -> usize; 2] = [|share| share.floor, |share| share.low];
        for keeps in bounds {
            while self.counts[node] < self.shares[node].low && *chains > 0 {
                *chains -= 1;
                if !self.chain(|table, donor| table.counts[donor] > keeps(&table.shares[donor]), |_, to| to == node) {
                    break;
                }
            }
        }
    }

    /// Reduces a node that has too many copies to its upper limit.
    fn push(&mut self, node: usize, chains: &mut usize) {
        if self.counts[node] <= self.shares[node].high {
            return;
        }
        let may = |&shard: &usize| {
            self.hands[shard] == Hands::Free && self.slots[shard].contains(&node) && self.may_give(shard, node)
        };
        let mut held: Vec<usize> = (0..self.slots.len()).filter(may).collect();
        held.sort_by_cached_key(|&shard| (self.score(shard, node), shard));
        for shard in held {
            if self.counts[node] <= self.shares[node].high {
                return;
            }
            if let Some(to) = self.favourite(shard, Some(node), |share| share.ceil) {
                self.exchange(shard, Some(node), Some(to));
            }
        }
        let bounds: [fn(&Share) -> usize; 2] = [|share| share.ceil, |share| share.high];
        for takes in bounds {
            while self.counts[node] > self.shares[node].high && *chains > 0 {
                *chains -= 1;
                if !self.chain(|_, from| from == node, |table, to| table.counts[to] < takes(&table.shares[to])) {
                    break;
                }
            }
        }
    }

    /// Takes one copy from a node and gives one to another, through as many nodes in between as necessary. False
    /// if there is no such chain.
    fn chain(&mut self, from: impl Fn(&Table, usize) -> bool, to: impl Fn(&Table, usize) -> bool) -> bool {
        let mut held = vec![Vec::new(); self.nodes.len()];
        for (shard, set) in self.slots.iter().enumerate().filter(|&(shard, _)| self.hands[shard] == Hands::Free) {
            set.iter().for_each(|&node| held[node].push(shard));
        }
        // For each node, the shard and the giver through which it was reached.
        let mut reached: Vec<Option<(usize, usize)>> = vec![None; self.nodes.len()];
        let mut queue: VecDeque<usize> =
            (0..self.nodes.len()).filter(|&node| self.is_up(node) && from(self, node)).collect();
        let sources: BTreeSet<usize> = queue.iter().copied().collect();
        let mut unseen: Vec<usize> =
            (0..self.nodes.len()).filter(|node| self.nodes[*node].is_open && !sources.contains(node)).collect();
        let mut end = None;
        'search: while let Some(giver) = queue.pop_front() {
            for &shard in held[giver].iter().filter(|&&shard| self.may_give(shard, giver)) {
                while let Some(at) = unseen.iter().position(|&node| self.may_take(shard, Some(giver), node)) {
                    let node = unseen.swap_remove(at);
                    reached[node] = Some((shard, giver));
                    if to(self, node) {
                        end = Some(node);
                        break 'search;
                    }
                    queue.push_back(node);
                }
            }
        }
        let Some(mut node) = end else { return false };
        let mut links = Vec::new();
        while let Some((shard, giver)) = reached[node] {
            links.push((shard, giver, node));
            node = giver;
        }
        // One exchange per shard: a chain that needs two for one shard waits until the first is done.
        if links.iter().map(|&(shard, ..)| shard).collect::<BTreeSet<_>>().len() < links.len() {
            return false;
        }
        links.into_iter().for_each(|(shard, giver, node)| self.exchange(shard, Some(giver), Some(node)));
        true
    }
}

/// Distributes the copies in proportion to weights, as far as nodes and zones can hold them.
fn fair_shares(nodes: &[Node], in_zone: &[usize], shards: usize, copies: usize, zone_limit: usize) -> Vec<Share> {
    let node_room = (shards as u128) << POINT;
    let zone_room: Vec<u128> = in_zone.iter().map(|&size| (size.min(zone_limit) as u128) * node_room).collect();
    let take = |node: &Node, level: u128| {
        if node.standing == Standing::Up { (level * u128::from(node.weight)).min(node_room) } else { 0 }
    };
    // The copies that a zone takes if each of its nodes is filled to `level` per unit of weight.
    let fill = |zone: usize, level: u128| nodes.iter().filter(|n| n.zone == zone).map(|n| take(n, level)).sum::<u128>();
    let highest = |fits: &dyn Fn(u128) -> bool| {
        let (mut low, mut high) = (0, node_room + 1);
        while high - low > 1 {
            let middle = (low + high) / 2;
            if fits(middle) { low = middle } else { high = middle }
        }
        low
    };
    let total = copies as u128 * node_room;
    let all = |level| (0..in_zone.len()).map(|zone| fill(zone, level).min(zone_room[zone])).sum::<u128>();
    let level = highest(&|level| all(level) <= total);
    let levels: Vec<u128> =
        (0..in_zone.len())
            .map(|zone| {
                if fill(zone, level) <= zone_room[zone] {
                    level
                } else {
                    highest(&|l| fill(zone, l) <= zone_room[zone])
                }
            })
            .collect();
    // The level is rounded down. The loss must not add up to a whole copy.
    let slack = 1 << 20;
    let whole = |share: u128| ((share + slack) >> POINT) as usize;
    let up = |share: u128| ((share.saturating_sub(slack) + (1 << POINT) - 1) >> POINT) as usize;
    nodes
        .iter()
        .map(|node| {
            let share = take(node, levels[node.zone]);
            Share {
                low: whole(share * 97 / 100).max(whole(share).min(1)),
                floor: whole(share),
                ceil: up(share),
                high: up(share * 103 / 100).min(shards),
            }
        })
        .collect()
}
