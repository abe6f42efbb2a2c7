//! The settings that protect data, and whether a change takes one from a node that was started with it.
//!
//! Not here: who may give them up (`commands/catalog/guarantees.rs`), and passwords (`users`).

use gridkv_engine::evict::EvictionPolicy;

use super::{SettingChange, Settings, written};
use crate::config::table::SETTINGS;
use crate::config::{Config, PipelineOrder};

/// Whether a configuration protects in one way.
type Protects = fn(&Config) -> bool;

/// By the names of [`SETTINGS`].
const GUARANTEES: [(&str, Protects); 4] = [
    ("maxmemory_policy", |config| config.eviction == EvictionPolicy::NoEviction),
    ("refuse_parts", |config| config.limits.refuse_parts),
    ("pipeline_order", |config| config.limits.pipeline_order != PipelineOrder::Off),
    ("pubsub_disconnect_on_loss", |config| config.pubsub_disconnect_on_loss),
];

impl Settings {
    /// The guarantees that were given at the start, still hold, and would end with these changes. Each has its place in
    /// [`SETTINGS`], and its value of the start.
    pub(crate) fn guarantees_lost_by(&self, changes: &[SettingChange]) -> Vec<SettingChange> {
        let mut changed = self.clone();
        changed.apply(u64::MAX, changes);
        let if_lost = |(name, protects): &(&str, Protects)| {
            let place = SETTINGS.iter().position(|it| it.name == *name).expect("each guarantee is a setting");
            let is_held = self.is_given(place) && protects(self.first()) && protects(&self.config);
            (is_held && !protects(&changed.config)).then(|| (place, written(place, self.first())))
        };
        GUARANTEES.iter().filter_map(if_lost).collect()
    }
}
