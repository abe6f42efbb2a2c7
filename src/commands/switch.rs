//! `CLUSTER GRIDKV REPLICATION LOG` begins the switch of a leaderless cluster to the replicated log, and
//! `REPLICATION-STATUS` tells how far it is.
//!
//! Not here: its steps, which the control plane of this node takes (`docs/internals/protocols/switch.md`).

use gridkv_cluster::control::SwitchFailure;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::{MapChange, ReplicationMode, SwitchStage, SwitchStep};
use serde_json::{Value, json};

use crate::cluster::NodeView;
use crate::commands::{Refused, view, word};
use crate::cores::CoreRc;
use crate::cores::gather::on_core;

/// Begins the switch, unless the cluster has that mode or this node is switching it. Returns the [`status`].
pub(crate) async fn begin(core: &CoreRc, view: &NodeView, mode: &[u8]) -> Result<Value, Refused> {
    let has_log = view.map.replication == ReplicationMode::Log;
    let wants_log = word(mode, "log");
    if !wants_log && !word(mode, "leaderless") {
        return Err("ERR the replication mode must be `log` or `leaderless`".into());
    }
    if has_log && !wants_log {
        return Err("ERR there is no way back from the log: start a new cluster with `--replication leaderless`, and \
                    copy the data"
            .into());
    }
    let is_under_way = view.map.switch.stage.is_some() && view.map.switch.by == view.me;
    if has_log != wants_log && !is_under_way {
        if let Some(obstacle) = obstacle(view) {
            return Err(format!("ERR {obstacle}").into());
        }
        let change = MapChange::Switch { epoch: view.map.epoch, step: SwitchStep::Begin(view.me) };
        view::propose(core, change).await.map_err(|why| format!("ERR {why}"))?;
    }
    let mut status = status(core).await;
    status["already"] = (has_log == wants_log).into();
    Ok(status)
}

/// What this node knows against a switch. The other members tell theirs before any request waits.
fn obstacle(view: &NodeView) -> Option<String> {
    if view.me == NodeNo(0) || view.isolated {
        return Some("this node is not in contact with its cluster: ask another one".into());
    }
    let silent = view.map.present().find(|member| !view.alive.contains(&member.no));
    let failure = silent.map(|member| SwitchFailure::Silent(member.no));
    let failure = failure.or(view.quarantined.then_some(SwitchFailure::WrongClock(view.me)));
    failure.map(|failure| failure.to_string()).or_else(|| view.map.switch_obstacle())
}

/// The mode, the stage of a switch that is under way, and the end of the last one that this node began.
pub(crate) async fn status(core: &CoreRc) -> Value {
    let of = |core: &CoreRc| {
        let control = core.control.borrow();
        let (map, end) = (control.as_ref()?.view()?.map, control.as_ref()?.switch_end());
        let has_log = map.replication == ReplicationMode::Log;
        Some(json!({
            "replication": map.replication.to_string(),
            "stage": map.switch.stage.map(SwitchStage::name),
            "by": map.switch.stage.map(|_| map.switch.by.0),
            "failure": end.and_then(|end| end.failure).filter(|_| !has_log).map(|failure| failure.to_string()),
            "paused_ms": end.map(|end| end.paused_ms),
        }))
    };
    on_core(core, 0, of).await.flatten().unwrap_or_else(|| json!({}))
}
