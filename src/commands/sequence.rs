//! What `admin status` says about [the sequence](gridkv_cluster::generation) and about the order of pipelines.
//!
//! Not here: the warning of a sequencer at its limit, which a health poll brings (`troubles`).

use gridkv_cluster::health::{HealthVerdict, ShardCondition};
use gridkv_cluster::map::{GenerationStage, Map};
use gridkv_engine::hash::ShardId;
use serde_json::{Value, json};

use crate::cluster::NodeView;
use crate::config::PipelineOrder;
use crate::cores::CoreRc;

pub(super) fn add_to_status(core: &CoreRc, (view, verdict): (&NodeView, &HealthVerdict), status: &mut Value) {
    let map = &*view.map;
    let awaited = awaited_shards(map, verdict);
    status["pipelines"] = order_of_pipelines(core, map, map.keeps_sequence() && awaited.is_empty()).into();
    status["could_sequence"] = (!map.sequence.is_wanted && map.obstacle_to_generations().is_none()).into();
    if map.sequence.is_wanted {
        let sequencer = map.sequencer().and_then(|node| map.member(node));
        status["sequence"] = json!({
            "sequencer": sequencer.map(|member| member.no.0),
            "peer": sequencer.map(|member| member.about.peer.to_string()),
            "era": map.sequence.generation,
            "has_all_primaries": map.gathers_primaries(),
            "left_out": map.left_out.len(),
            "waits_for_shards": awaited,
            "obstacle": map.obstacle_to_generations(),
            "lacks_copies": map.lacks_copies_for_generations(),
        });
    }
}

/// That of this node's connections which have made no choice of their own.
fn order_of_pipelines(core: &CoreRc, map: &Map, has_sequencer: bool) -> &'static str {
    let state = core.state.borrow();
    match state.settings.config.limits.pipeline_order {
        PipelineOrder::Off => "ordered only for each key",
        _ if state.solo || has_sequencer => "ordered",
        PipelineOrder::Auto if !map.has_log() => "ordered only for each key",
        _ => "ordered, command by command",
    }
}

/// The shards without a quorum for whose reports a generation waits that has no cut.
fn awaited_shards(map: &Map, verdict: &HealthVerdict) -> Vec<u16> {
    let is_awaited = |shard: &u16| {
        verdict.conditions[usize::from(*shard)] == ShardCondition::NoQuorum && map.left_out(ShardId(*shard)).is_none()
    };
    (0..map.placements.len() as u16)
        .filter(|_| map.sequence.stage == GenerationStage::Closed)
        .filter(is_awaited)
        .collect()
}

/// What an operator must know if a generation waits like that. The advice for blocked shards says how to go on.
pub(super) fn cure(view: &NodeView, verdict: &HealthVerdict) -> Option<String> {
    let awaited = awaited_shards(&view.map, verdict);
    let first = awaited.first().filter(|_| !view.map.gathers_primaries())?;
    Some(format!(
        "there is no sequencer until {} shards, such as shard {first}, have a quorum again; meanwhile pipelines go \
         command by command, and shards with an unfinished pipeline wait: they may be many more than count as blocked",
        awaited.len()
    ))
}
