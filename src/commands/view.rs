//! Gathers the view of the cluster from all cores, and passes requests to them: for `CLUSTER`, the admin tool and
//! applications.

use futures_channel::oneshot;
use gridkv_cluster::control::{ProposalError, ProposalResult};
use gridkv_cluster::ids::{NodeId, NodeNo};
use gridkv_cluster::leaderless::repair::SweepStats;
use gridkv_cluster::map::{Map, MapChange};

use crate::clients::connections::Connections;
use crate::clock::unix_ms;
use crate::cluster::control::ControlInput;
use crate::cluster::{ClusterPart, NodeView};
use crate::commands::health;
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, on_core};

/// The cluster as this node sees it; `None` for a node that stands alone.
pub(crate) async fn gather(core: &CoreRc) -> Option<NodeView> {
    core.cluster_part.borrow().as_ref()?;
    let stats = each_core(core, |core| core.cluster_part.borrow().as_ref().map(ClusterPart::stats)).await;
    let view = on_core(core, 0, seen).await??;
    let memory_full = is_memory_full(core).await;
    Some(NodeView { cores: stats.into_iter().flatten().collect(), memory_full, ..view })
}

/// Whether this node has refused writes for lack of memory, and still does.
async fn is_memory_full(core: &CoreRc) -> bool {
    let has_refused = core.state.borrow().settings.facts.has_refused_writes(unix_ms());
    has_refused && !health::of_node(core).await.full_memory.is_empty()
}

/// The cluster as core 0 sees it. A node whose link is broken is not in reach, whatever gossip still says.
pub(crate) fn seen(core: &CoreRc) -> Option<NodeView> {
    let (mut view, part) = (core.control.borrow().as_ref()?.view()?, core.cluster_part.borrow());
    let part = part.as_ref()?;
    view.alive.retain(|node| !part.has_lost(*node));
    Some(view)
}

/// The members that have told this node, as their leader, that they have no room for further shards.
pub(crate) async fn full_members(core: &CoreRc) -> Vec<NodeNo> {
    let told = |core: &CoreRc| Some(core.control.borrow().as_ref()?.full_members());
    on_core(core, 0, told).await.flatten().unwrap_or_default()
}

/// Proposes a change of the map.
///
/// # Errors
/// The reason for a refusal.
pub(crate) async fn propose(core: &CoreRc, change: MapChange) -> ProposalResult {
    order(core, |to| ControlInput::Propose(change, to)).await
}

/// Lets this node go on without a majority of the voters.
///
/// # Errors
/// The reason for a refusal.
pub(crate) async fn take_over(core: &CoreRc) -> ProposalResult {
    order(core, ControlInput::TakeOver).await
}

/// Raises the cluster version.
///
/// # Errors
/// The reason for a refusal.
pub(crate) async fn upgrade(core: &CoreRc) -> ProposalResult {
    order(core, ControlInput::Upgrade).await
}

async fn order(core: &CoreRc, input: impl FnOnce(oneshot::Sender<ProposalResult>) -> ControlInput) -> ProposalResult {
    let (to, end) = oneshot::channel();
    core.topology.tell_control(input(to));
    end.await.unwrap_or_else(|_| Err(ProposalError::Failed("this node is stopping".into())))
}

/// A node's id in Redis's format.
pub(crate) fn node_id(map: &Map, id: NodeId) -> String {
    format!("{id}{:08x}", map.cluster as u32)
}

/// Makes every core compare its copies of all shards, or of one, with all other copies. A core that already does
/// so continues.
pub(crate) async fn repair_now(core: &CoreRc, only: Option<u16>) {
    let begin = move |core: &CoreRc| {
        if let Some(part) = &mut *core.cluster_part.borrow_mut() {
            part.repair_now(&mut core.state.borrow_mut(), only);
        }
        core.kick();
    };
    each_core(core, begin).await;
}

/// How many links with other nodes began with a secret that is not accepted any more; also ends them if `renews`.
pub(crate) async fn outdated_links(core: &CoreRc, renews: bool) -> usize {
    let of = move |core: &CoreRc| {
        let mut connections = core.connections.borrow_mut();
        let Some((links, mut port)) = connections.as_mut().and_then(Connections::links) else { return 0 };
        let count = links.outdated(&mut port);
        if renews && count > 0 {
            links.renew();
        }
        count
    };
    each_core(core, of).await.into_iter().sum()
}

/// Progress or result of [`repair_now`].
pub(crate) async fn sweep(core: &CoreRc) -> SweepStats {
    let of = |core: &CoreRc| core.cluster_part.borrow().as_ref().map(ClusterPart::sweep);
    let cores = each_core(core, of).await;
    cores.into_iter().flatten().fold(SweepStats::default(), |sum, core| SweepStats {
        running: sum.running || core.running,
        only: sum.only.or(core.only),
        shards: sum.shards + core.shards,
        done: sum.done + core.done,
        differed: sum.differed + core.differed,
        incomplete: sum.incomplete + core.incomplete,
        sent: sum.sent + core.sent,
        received: sum.received + core.received,
        bytes: sum.bytes + core.bytes,
    })
}
