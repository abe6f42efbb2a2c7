//! `REPLICAOF` for a cluster of several nodes under the replicated log: which node follows, and what the map says.
//!
//! ```text
//!   REPLICAOF ─▶ map: this node follows ─▶ link ─▶ map: incomplete ─▶ FLUSHALL, copy ─▶ map: whole ─▶ changes
//!   NO ONE ─▶ the link ends ─▶ FLUSHALL, if incomplete ─▶ map: nobody follows
//! ```
//!
//! The map outlives the **follower**, the node with the link. So the cluster stays read-only after its death, until an
//! operator sends either order to another node. A follower that was only cut off ends its link when it gets that map.
//!
//! Not here: the link ([`crate::follow`]), and the arguments of the command (`replication`).

use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_cluster::ids::NodeId;
use gridkv_cluster::map::{ClusterFollowing, MapChange, Member};

use crate::Error;
use crate::cluster::{Level, NodeView};
use crate::commands::{Answered, Refused, emptying, view, waiting};
use crate::cores::gather::{each_core, on_core};
use crate::cores::{Core, CoreRc};
use crate::executor;
use crate::follow::{CopyMark, LinkSettings, LinkState, PrimaryLink};

/// How often the follower compares its link with the map.
const LOOK: Duration = Duration::from_millis(20);
/// Time for a map to reach the other nodes, before the data changes under their clients.
const SPREAD: Duration = Duration::from_millis(500);
/// How long a step waits for this node's cores, or for the disks.
const PATIENCE: Duration = Duration::from_secs(10);
pub(super) const STOPPING: &str = "ERR the node is stopping";
const NO_MEMBER: &str = "ERR this node is not a member of its cluster yet";
const EMPTIED: &str = "OK The copy was not complete: the cluster is empty now";
const NOT_UP: &str =
    "OK The link to the primary was not up: the cluster may lack the primary's data, or its last changes";

/// Whether an order about following concerns the whole cluster.
pub(super) fn is_for_cluster(core: &CoreRc) -> bool {
    let following = &core.state.borrow().following;
    let is_logged = core.replicated_log().is_some();
    let is_begun = following.cluster.is_some() || following.for_cluster.is_some();
    is_begun || is_logged && core.topology.flushes.is_shared() && following.primary.is_none()
}

/// The member that has the link, if it is in reach.
pub(super) fn live_follower(view: &NodeView) -> Option<&Member> {
    let by = view.map.following?.by;
    view.map.present().find(|member| member.about.id == by && view.alive.contains(&member.no))
}

/// Makes this node the follower. No link of it is running.
pub(super) async fn begin(core: &CoreRc, host: String, port: u16) -> Answered {
    let (by, is_whole) = standing(core).await?;
    publish(core, Some(ClusterFollowing { by, is_whole })).await?;
    let databases = core.state.borrow().settings.databases();
    let settings = LinkSettings::of(&core.state.borrow().settings.config, &core.topology.owners.rules(), databases);
    let (link, alive) = PrimaryLink::new(host, port, Arc::new(CopyMark::for_cluster(is_whole)), settings);
    tell_cores(core, Some(link.clone())).await;
    executor::spawn(keep_map(Rc::downgrade(core), KeptLink(link.clone()), by));
    start(core, &link, alive).await
}

/// Starts the thread of a link, and its connection to core 0. After an error the link has ended.
pub(super) async fn start(core: &CoreRc, link: &Arc<PrimaryLink>, alive: flume::Sender<()>) -> Answered {
    let started = link.clone();
    let begun = on_core(core, 0, move |core| -> Result<(), Error> {
        let listens = core.state.borrow().settings.facts.listen.map_or(0, |addr| addr.port());
        let fd = started.start(alive, listens)?;
        let mut connections = core.connections.borrow_mut();
        let taken = connections.as_mut().map_or(Ok(()), |connections| connections.take_primary(&core.parts(), fd));
        drop(connections);
        core.kick();
        taken
    });
    if let Err(error) = begun.await.ok_or(STOPPING)? {
        link.stop();
        link.ended().await;
        link.give_up(&error.to_string());
        return Err(format!("ERR this node cannot follow a server: {error}").into());
    }
    Ok(())
}

/// Lets the cluster take writes again. Returns the reply if data may be missing.
pub(super) async fn stop(core: &CoreRc) -> Result<Option<&'static str>, Refused> {
    let link = core.state.borrow().following.for_cluster.clone();
    if link.is_none() && core.state.borrow().following.cluster.is_none() {
        return Ok(None);
    }
    let was_up = link.as_ref().is_some_and(|link| link.state() == LinkState::Up);
    if let Some(link) = &link {
        link.stop();
        link.ended().await;
    }
    let released = release(core).await;
    if let (Err(refused), Some(link)) = (&released, &link) {
        link.give_up(&refused.to_string());
    }
    let warning = if released? { (!was_up).then_some(NOT_UP) } else { Some(EMPTIED) };
    warning.iter().for_each(|warning| tracing::warn!("{}", warning.trim_start_matches("OK ")));
    Ok(warning)
}

/// Takes the follower out of the map. Returns whether the copy was whole; otherwise it is removed first.
async fn release(core: &CoreRc) -> Result<bool, Refused> {
    let (by, is_whole) = standing(core).await?;
    // The map may be newer than the link's end: then clients have written since.
    let is_whole = is_whole || core.state.borrow().following.cluster.is_none();
    if !is_whole {
        publish(core, Some(ClusterFollowing { by, is_whole })).await?;
        emptying::empty_cluster(core, None, Level::Quorum).await?;
    }
    // After a power cut the map must not be ahead of the data.
    if !sync_disks(core).await {
        return Err("TRYAGAIN the disks have not confirmed the data, so the cluster stays read-only".into());
    }
    publish(core, None).await?;
    tell_cores(core, None).await;
    Ok(is_whole)
}

/// The id of this node, and whether the cluster's data is whole. Refuses while another node follows.
async fn standing(core: &CoreRc) -> Result<(NodeId, bool), Refused> {
    let view = on_core(core, 0, view::seen).await.flatten().ok_or(NO_MEMBER)?;
    let me = view.map.member(view.me).ok_or(NO_MEMBER)?.about.id;
    if let Some(Member { no, about, .. }) = live_follower(&view).filter(|follower| follower.about.id != me) {
        let at = about.client;
        return Err(format!("ERR member {no} follows a server for this cluster: send REPLICAOF to it, at {at}").into());
    }
    let is_whole = match (view.map.following, &core.state.borrow().following.for_cluster) {
        (None, _) => true,
        // The link knows it earlier than the map.
        (Some(following), Some(link)) if following.by == me => !link.is_incomplete(),
        (Some(following), _) => following.is_whole,
    };
    Ok((me, is_whole))
}

/// Changes the map, and waits until all cores of this node have it.
async fn publish(core: &CoreRc, following: Option<ClusterFollowing>) -> Answered {
    view::propose(core, MapChange::Following(following)).await.map_err(|why| format!("ERR {why}"))?;
    adopted(core, following).await
}

async fn adopted(core: &CoreRc, following: Option<ClusterFollowing>) -> Answered {
    let began = Instant::now();
    while each_core(core, move |core| core.state.borrow().following.cluster == following).await.contains(&false) {
        if core.stopping() {
            return Err(STOPPING.into());
        } else if began.elapsed() > PATIENCE {
            return Err("ERR another node has got REPLICAOF meanwhile: see `gridkv-node admin status`".into());
        }
        executor::sleep(LOOK).await;
    }
    Ok(())
}

/// Whether a majority of the disks has all writes of this node, if there are disks.
async fn sync_disks(core: &CoreRc) -> bool {
    let is_kept = core.state.borrow().kept.is_some();
    !is_kept || waiting::reach(core, (true, None), 0, 1, executor::sleep(PATIENCE)).await > 0
}

async fn tell_cores(core: &CoreRc, link: Option<Arc<PrimaryLink>>) {
    each_core(core, move |core| core.state.borrow_mut().follow_for_cluster(link.clone())).await;
}

/// Stops a link when its task ends with the node. Its thread may wait for the primary, and would not notice that.
struct KeptLink(Arc<PrimaryLink>);

impl Drop for KeptLink {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Keeps the map level with the mark of a link, until another link or another follower takes its place.
async fn keep_map(core: Weak<Core>, kept: KeptLink, by: NodeId) {
    let link = &kept.0;
    let is_present = |core: &CoreRc| core.state.borrow().following.link().is_some_and(|now| Arc::ptr_eq(now, link));
    let in_map = |core: &CoreRc| core.state.borrow().following.cluster.filter(|following| following.by == by);
    loop {
        executor::sleep(LOOK).await;
        let Some(core) = core.upgrade().filter(|core| !core.stopping() && is_present(core)) else { return };
        if in_map(&core).is_none() {
            link.stop();
        } else if link.copy.unpublished().is_none() {
            continue;
        }
        let _turn = core.topology.following_orders.take().await;
        match (in_map(&core), link.copy.unpublished()) {
            _ if !is_present(&core) => return,
            (None, _) => {
                tracing::warn!("another node has got REPLICAOF: this one no longer follows for the cluster");
                link.stop();
                link.ended().await;
                return tell_cores(&core, None).await;
            }
            (Some(_), Some(changes)) => {
                let is_whole = changes.is_multiple_of(2);
                let following = ClusterFollowing { by, is_whole };
                if (!is_whole || sync_disks(&core).await)
                    && view::propose(&core, MapChange::StillFollowing(following)).await.is_ok()
                    && adopted(&core, Some(following)).await.is_ok()
                {
                    executor::sleep(if is_whole { Duration::ZERO } else { SPREAD }).await;
                    link.copy.on_published(changes);
                } else {
                    executor::sleep(SPREAD).await;
                }
            }
            (Some(_), None) => {}
        }
    }
}
