//! The setting `together` of a node, and the refusal of a directory that was made with other rules.
//!
//! Not here: what rules mean ([`gridkv_engine::together`]).

use std::path::Path;

use gridkv_engine::together::TogetherRules;

use super::Config;
use crate::error::{ConfigError, StartError};

impl Config {
    pub(super) fn validate_together(&self) -> Result<(), ConfigError> {
        let rules = self.together.parse::<TogetherRules>().map_err(|error| {
            ConfigError::new("together", error.to_string())
                .with_hint("rules look like `db:0`, `bull:` or `app:*:`, with spaces between them")
        })?;
        rules.fit_databases(self.limits.databases.max(1)).map_err(|why| ConfigError::new("together", why))
    }

    /// The rules of a valid configuration.
    pub(crate) fn together_rules(&self) -> TogetherRules {
        self.together.parse().expect("the configuration was validated")
    }
}

/// Refuses to start with other rules than those that `dir` has stored.
pub(crate) fn require_rules(dir: &Path, stored: &TogetherRules, given: &TogetherRules) -> Result<(), StartError> {
    if stored.placement() == given.placement() {
        return Ok(());
    }
    let [stored, given] = [stored, given].map(|rules| match rules.placement() {
        "" => "without --together".to_owned(),
        rules => format!("with --together '{rules}'"),
    });
    Err(StartError::Directory {
        path: dir.to_owned(),
        problem: format!("was made {stored}, and a node {given} would look for keys in other shards"),
        hint: format!(
            "start the node {stored}; `gridkv-node admin together add` and `remove` then change the rules while it runs"
        ),
    })
}
