//! Gathers the facts for a verdict on the cluster: this node's report from its cores, and the reports of all members.
//!
//! Not here: the verdict itself ([`gridkv_cluster::health`]), and its words (`troubles`).

use futures_channel::oneshot;
use gridkv_cluster::health::{HealthPoll, HealthReport, HealthVerdict, NodeFault};
use gridkv_cluster::ids::NodeNo;

use crate::clock::unix_ms;
use crate::cluster::NodeView;
use crate::cluster::control::ControlInput;
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::data::keep::CoreLog;

/// Asks the members that are alive in this view, and judges. It takes half a second if one of them is silent.
pub(crate) async fn verdict(core: &CoreRc, view: &NodeView) -> HealthVerdict {
    let (to, end) = oneshot::channel();
    core.topology.tell_control(ControlInput::HealthPoll(view.alive.clone(), to));
    // Only a node that ends gives no result, and it hears nobody.
    let nobody = || HealthPoll { silent: view.alive.clone(), ..Default::default() };
    HealthVerdict::of(view.facts(), &end.await.unwrap_or_else(|_| nobody().into()))
}

/// Gives the control plane the report that members have asked for.
pub(crate) async fn answer_health_poll(core: CoreRc) {
    let mut report = of_node(&core).await;
    report.add_fault(NodeFault::CannotStart, core.topology.lifecycle.are_keys_unusable());
    core.topology.tell_control(ControlInput::Health(report));
}

/// What the cores of this node report.
pub(super) async fn of_node(core: &CoreRc) -> HealthReport {
    each_core(core, of_core).await.into_iter().fold(HealthReport::default(), HealthReport::merged)
}

fn of_core(core: &CoreRc) -> HealthReport {
    let (part, state) = (core.cluster_part.borrow(), &mut *core.state.borrow_mut());
    let (wall, alone) = (unix_ms(), NodeNo(0));
    let has_refused = state.settings.facts.has_refused_writes(wall);
    let mut report = match &*part {
        Some(part) => part.health(&mut state.store, has_refused),
        None => HealthReport::of_store(wall, alone, &mut state.store, has_refused.then_some(alone)),
    };
    report.add_fault(NodeFault::DiskHangs, state.kept.as_ref().is_some_and(CoreLog::is_hanging));
    report
}
