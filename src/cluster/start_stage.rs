//! What a node that is starting waits for. The start and the control plane write it, and `/readyz` shows it.

use arc_swap::ArcSwapOption;

#[derive(Debug, Default)]
pub(crate) struct StartStage {
    step: ArcSwapOption<&'static str>,
    /// Why the node is not a member yet. It may name addresses of other nodes.
    obstacle: ArcSwapOption<String>,
}

impl StartStage {
    pub(crate) fn enter(&self, step: &'static str) {
        self.step.store(Some(step.into()));
    }

    pub(crate) fn set_obstacle(&self, obstacle: Option<String>) {
        self.obstacle.store(obstacle.map(Into::into));
    }

    /// The reason in words.
    pub(crate) fn reason(&self, with_obstacle: bool) -> String {
        let step = self.step.load_full().map_or("this node is starting", |step| *step);
        match self.obstacle.load_full().filter(|_| with_obstacle) {
            Some(obstacle) => format!("{step}; {obstacle}"),
            None => step.to_owned(),
        }
    }
}
