//! What the log says about new maps: one line for each change of members or voters, one when shards begin to move, and
//! one when all are at rest again.
//!
//! Pure: maps and time in, lines out. A join changes the map dozens of times, and the lines of a shard would hide all
//! others. Nodes are named by their addresses.
//!
//! Not here: which nodes can be reached, and losses (events of the control plane).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::{Map, Member, Placement, Stage, Standing};
use gridkv_engine::Millis;

/// Moves have ended when no shard has moved for so long: the planner pauses between its steps.
const AT_REST_MS: Millis = 1500;

/// A line of the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MapLine {
    /// The cluster goes on without a member that cannot be reached.
    GivenUp(SocketAddr),
    /// The drain of a member has begun, or was cancelled.
    Drain(SocketAddr, bool),
    /// The new voters, and whether they are fewer than before.
    Voters(Vec<SocketAddr>, bool),
    /// Another node is the sequencer; or why the cluster has ceased to have one.
    Sequencer(Result<SocketAddr, &'static str>),
    MovesBegin {
        to: Vec<SocketAddr>,
        why: &'static str,
    },
    MovesEnd {
        shards: usize,
        took: Millis,
    },
}

impl MapLine {
    pub(crate) fn log(&self) {
        match self {
            MapLine::GivenUp(at) => {
                tracing::warn!(%at, "a node is declared dead: the cluster goes on without its copies")
            }
            MapLine::Drain(at, true) => tracing::info!(%at, "a node is drained: its shards move to the others"),
            MapLine::Drain(at, false) => tracing::info!(%at, "a node is no longer drained"),
            MapLine::Voters(voters, true) if voters.len() == 1 => tracing::warn!(
                at = %voters[0],
                "one node votes alone now: without it no node can join and no copy is replaced; a cluster of three nodes survives a failure"
            ),
            MapLine::Voters(voters, _) => tracing::info!(at = ?voters, "these nodes vote on the map now"),
            MapLine::Sequencer(Ok(at)) => tracing::info!(%at, "a node has become the sequencer"),
            MapLine::Sequencer(Err(why)) => {
                tracing::warn!(why, "there is no sequencer any more, so ordered pipelines go command by command");
            }
            MapLine::MovesBegin { to, why } => tracing::info!(?to, why, "shards begin to move"),
            MapLine::MovesEnd { shards, took } => {
                tracing::info!(shards, seconds = *took as f64 / 1000.0, "no shard moves any more");
            }
        }
    }
}

/// Shards that have moved since the cluster was at rest.
#[derive(Debug)]
struct MovingShards {
    shards: BTreeSet<usize>,
    since: Millis,
    /// Since when none of them moves.
    rest_since: Option<Millis>,
}

#[derive(Debug, Default)]
pub(crate) struct MapHistory {
    last: Option<Arc<Map>>,
    moving: Option<MovingShards>,
    /// The last sequencer, as long as the cluster should have one.
    sequencer: Option<NodeNo>,
}

fn moves(placement: &Placement) -> bool {
    placement.stage != Stage::Normal || placement.replicas.iter().any(|replica| replica.filling)
}

fn addresses<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<SocketAddr> {
    members.map(|member| member.about.peer).collect::<BTreeSet<_>>().into_iter().collect()
}

fn begin(map: &Map) -> MapLine {
    let takes = |p: &Placement, no| p.is_filling(no) || p.is_merging(no) || p.joining == Some(no);
    let to = addresses(map.present().filter(|member| map.placements.iter().any(|p| takes(p, member.no))));
    let any = |is: fn(&Placement) -> bool| map.placements.iter().any(is);
    let why = match () {
        () if any(|p| p.replicas.iter().any(|replica| replica.filling)) => {
            "copies of a node that has ended are replaced"
        }
        () if any(|p| p.joining.is_some() && p.leaving.is_none()) => "there are more nodes for the missing copies",
        () if any(|p| p.joining.is_none() && p.leaving.is_some()) => "fewer nodes are left than copies",
        () => "a node has joined, is drained, or stops",
    };
    MapLine::MovesBegin { to, why }
}

impl MapHistory {
    /// The lines for a new map. `alive` are the nodes that can be reached.
    pub(crate) fn on_map(&mut self, now: Millis, map: &Arc<Map>, alive: &BTreeSet<NodeNo>) -> Vec<MapLine> {
        let mut lines = Vec::new();
        if let Some(before) = self.last.replace(map.clone()) {
            for was in before.members.iter().filter(|member| member.standing != Standing::Lost) {
                let (at, standing) = (was.about.peer, map.member(was.no).map_or(Standing::Lost, |is| is.standing));
                // Nothing is given up with a node that runs again, or that had been drained.
                let is_missed =
                    || map.life_of(was.about.id).is_none() && before.placements.iter().any(|p| p.names(was.no));
                lines.extend(match (was.standing, standing) {
                    // A node that leaves says so itself.
                    (_, Standing::Lost) if !alive.contains(&was.no) && is_missed() => Some(MapLine::GivenUp(at)),
                    (Standing::Up, Standing::Draining) => Some(MapLine::Drain(at, true)),
                    (Standing::Draining, Standing::Up) => Some(MapLine::Drain(at, false)),
                    _ => None,
                });
            }
            if map.voters != before.voters {
                let incarnations = map
                    .voters
                    .iter()
                    .filter_map(|seat| map.members.iter().rfind(|incarnation| incarnation.seat == *seat));
                lines.push(MapLine::Voters(addresses(incarnations), map.voters.len() < before.voters.len()));
            }
        }
        if let Some(no) = map.sequencer().filter(|no| self.sequencer.replace(*no) != Some(*no)) {
            lines.extend(map.member(no).map(|member| MapLine::Sequencer(Ok(member.about.peer))));
        } else if self.sequencer.take_if(|_| !map.keeps_sequence()).is_some() {
            let is_missed = map.sequence.is_wanted && map.present().count() > 1;
            lines.extend(map.obstacle_to_generations().filter(|_| is_missed).map(|why| MapLine::Sequencer(Err(why))));
        }
        let shards: Vec<usize> = (0..map.placements.len()).filter(|&shard| moves(&map.placements[shard])).collect();
        if self.moving.is_none() && !shards.is_empty() {
            self.moving = Some(MovingShards { shards: BTreeSet::new(), since: now, rest_since: None });
            lines.push(begin(map));
        }
        if let Some(moving) = &mut self.moving {
            moving.rest_since = shards.is_empty().then(|| moving.rest_since.unwrap_or(now));
            moving.shards.extend(shards);
        }
        lines
    }

    /// The line that is due by now.
    pub(crate) fn on_deadline(&mut self, now: Millis) -> Option<MapLine> {
        let end = self.moving.as_ref()?.rest_since.filter(|since| since + AT_REST_MS <= now)?;
        self.moving.take().map(|moved| MapLine::MovesEnd { shards: moved.shards.len(), took: end - moved.since })
    }
}
