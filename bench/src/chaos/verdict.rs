//! The result of a run: a line for each promise. Not here: which promises there are ([`super::promises`]).

use std::fmt;

use serde_json::{Value, json};

/// Promises, whether each was kept, and its figure.
#[derive(Clone, Debug, Default)]
pub(super) struct Verdict {
    pub(super) promises: Vec<(&'static str, bool, String)>,
    /// Contradictions, as text.
    pub(super) told: Vec<String>,
}

impl Verdict {
    pub(super) fn check(&mut self, name: &'static str, kept: bool, figure: String) {
        self.promises.push((name, kept, figure));
    }

    pub(super) fn is_good(&self) -> bool {
        self.promises.iter().all(|(_, kept, _)| *kept)
    }

    pub(super) fn json(&self) -> Value {
        self.promises.iter().map(|(name, kept, figure)| json!({"bar": name, "kept": kept, "figure": figure})).collect()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, kept, figure) in &self.promises {
            writeln!(f, "{} {name:<22} {figure}", if *kept { "kept  " } else { "BROKEN" })?;
        }
        self.told.iter().try_for_each(|told| writeln!(f, "  {told}"))
    }
}
