//! What the web page shows to anybody: the verdict of `admin status`, the members and the shards. Never users' data.

use std::collections::BTreeMap;

use gridkv_cluster::health::{HealthVerdict, NodeFault, ShardCondition};
use gridkv_cluster::map::Placement;
use serde::Serialize;
use serde_json::{Value, json};

use crate::cluster::NodeView;
use crate::commands::{admin, health, tool_reports, view};
use crate::cores::CoreRc;
use crate::cores::gather::each_core;

/// The fields of `admin status` that need no login.
const PUBLIC: [&str; 11] = [
    "state",
    "to_do",
    "possible_loss",
    "too_few_shards",
    "critical_zones",
    "replication",
    "replicas",
    "members",
    "failures_tolerated",
    "lag",
    "sequence",
];
/// Under load some record is always on its way. A copy counts as behind from this lag on.
const BEHIND_MS: u64 = 500;

/// The overview as JSON.
pub(super) async fn gather(core: &CoreRc) -> String {
    let facts = core.state.borrow().settings.facts.clone();
    let mut overview = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "run": facts.run_id[..8],
        "listen": facts.listen.map(|addr| addr.to_string()),
        "cores": facts.cores,
        "cluster": null,
    });
    match view::gather(core).await {
        Some(view) => {
            let verdict = health::verdict(core, &view).await;
            let mut status = admin::whole_status(core, &view, &verdict).await;
            overview["status"] = PUBLIC.into_iter().map(|field| (field, status[field].take())).collect();
            overview["cluster"] = shards(&view, &verdict);
            overview["cluster"]["members"] = admin::members(&view);
            overview["cluster"]["behind"] = json!(each_core(core, behind).await.concat());
        }
        None => overview["status"] = status_alone(core).await,
    }
    let mut reported = json!({});
    tool_reports::add_to_status(core, &mut reported).await;
    overview["remote_backup"] = reported["remote_backup"].take();
    // Their targets are not public.
    let lags = reported["exports"].as_array().into_iter().flatten().filter_map(|export| export["lag_ms"].as_u64());
    overview["export_lag_ms"] = lags.max().into();
    overview.to_string()
}

/// The verdict on a node that has no view of a cluster.
async fn status_alone(core: &CoreRc) -> Value {
    let report = health::of_node(core).await;
    let (state, to_do) = if core.clustered {
        ("joining", Some("wait, or see this node's log"))
    } else if report.faults.contains(&NodeFault::DiskFull) {
        ("full", Some("this node's disk is nearly full, and it refuses writes: free space on it"))
    } else if !report.full_memory.is_empty() {
        ("full", Some("this node refuses writes: raise `maxmemory`, delete keys, or set `maxmemory-policy`"))
    } else {
        ("ok", None)
    };
    json!({ "state": state, "to_do": to_do })
}

/// Where the copies of a shard are, by the numbers of members. Many shards have the same layout.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct ShardLayout {
    primary: Option<u16>,
    copies: Vec<u16>,
    filling: Vec<u16>,
    joining: Option<u16>,
    leaving: Option<u16>,
    state: &'static str,
}

/// Each layout once, and for each shard the index of its layout.
fn shards(view: &NodeView, verdict: &HealthVerdict) -> Value {
    let layout_of = |(placement, condition): (&Placement, &ShardCondition)| ShardLayout {
        primary: placement.orderer().map(|no| no.0),
        copies: placement.written().map(|no| no.0).collect(),
        filling: placement.written().filter(|&no| placement.is_filling(no)).map(|no| no.0).collect(),
        joining: placement.joining.map(|no| no.0),
        leaving: placement.leaving.map(|no| no.0),
        state: match () {
            () if condition.is_blocked() => "blocked",
            () if *condition == ShardCondition::Degraded => "degraded",
            () if placement.joining.or(placement.leaving).is_some() => "moving",
            () => "ok",
        },
    };
    let (mut layouts, mut known) = (Vec::new(), BTreeMap::new());
    let index_of = |layout: ShardLayout| {
        *known.entry(layout).or_insert_with_key(|layout| {
            layouts.push(layout.clone());
            layouts.len() - 1
        })
    };
    let shards: Vec<usize> = view.map.placements.iter().zip(&verdict.conditions).map(layout_of).map(index_of).collect();
    json!({ "layouts": layouts, "shards": shards })
}

/// The copies that are behind this core's primaries: shard, member, milliseconds.
fn behind(core: &CoreRc) -> Vec<(u16, u16, u64)> {
    let mut found = Vec::new();
    if let Some(part) = &*core.cluster_part.borrow()
        && let Some(log) = part.log()
    {
        log.each_lag(part.now(), |shard, node, lag| {
            found.extend((lag.ms >= BEHIND_MS).then_some((shard.0, node.0, lag.ms)));
        });
    }
    found
}
