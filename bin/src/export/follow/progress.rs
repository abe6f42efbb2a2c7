//! Decides what an export says about itself, and when switching is safe. Pure.

use std::mem::{Discriminant, discriminant};
use std::time::{Duration, Instant};

/// For so long no client must have written.
const QUIET: Duration = Duration::from_secs(2);
/// The least time between two lines, and the time between two lines of one stage.
const PACE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ExportStage {
    Copying,
    Sweeping,
    /// The target lacks something that the feed will not bring.
    Incomplete(String),
    Following,
    Safe,
    /// A server has failed.
    Waiting(String),
}

pub(super) struct ExportProgress {
    pub(super) changes: usize,
    pub(super) swept: usize,
    pub(super) removed: usize,
    pub(super) copied_again: usize,
    began: Instant,
    /// The target has all changes from before this moment.
    current_at: Option<Instant>,
    written_at: Instant,
    shown: Option<(Discriminant<ExportStage>, Instant)>,
}

impl ExportProgress {
    pub(super) fn new(now: Instant) -> ExportProgress {
        let (began, written_at) = (now, now);
        ExportProgress {
            changes: 0,
            swept: 0,
            removed: 0,
            copied_again: 0,
            began,
            current_at: None,
            written_at,
            shown: None,
        }
    }

    pub(super) fn on_write(&mut self, now: Instant) {
        self.written_at = now;
    }

    /// The target has a batch that was asked for at that moment, and was `current`.
    pub(super) fn on_current(&mut self, asked_at: Instant) {
        self.current_at = Some(asked_at);
    }

    /// Whether the feed has shown a time without writes. Time in which it was not read does not count.
    pub(super) fn is_quiet(&self) -> bool {
        self.current_at.is_some_and(|at| at >= self.written_at + QUIET)
    }

    /// How far the target may be behind.
    pub(super) fn lag(&self, now: Instant) -> Duration {
        now - self.current_at.unwrap_or(self.began)
    }

    pub(super) fn has_said_safe(&self) -> bool {
        self.shown.is_some_and(|(stage, _)| stage == discriminant(&ExportStage::Safe))
    }

    /// The line to print, if one is due. That switching is safe is said and taken back at once.
    pub(super) fn line(&mut self, now: Instant, stage: &ExportStage) -> Option<String> {
        if let Some((shown, at)) = self.shown
            && self.has_said_safe() == (*stage == ExportStage::Safe)
            && now < at + if shown == discriminant(stage) { PACE.1 } else { PACE.0 }
        {
            return None;
        }
        self.shown = Some((discriminant(stage), now));
        let ExportProgress { changes, swept, removed, copied_again, .. } = *self;
        let seconds = self.lag(now).as_secs_f64();
        let lag = format!("lag {}{seconds:.1} s", if self.current_at.is_some() { "" } else { "above " });
        let again = if copied_again > 0 { format!(", {copied_again} keys copied again") } else { String::new() };
        Some(match stage {
            ExportStage::Copying => format!("copying: {changes} keys and changes written, {lag}"),
            ExportStage::Sweeping => {
                format!("reconciling: {swept} keys of the target checked, {removed} removed, {lag}")
            }
            ExportStage::Incomplete(why) => format!("incomplete: {why}; {lag}"),
            ExportStage::Following => format!("following: {changes} changes written{again}, {lag}"),
            ExportStage::Waiting(why) => format!("waiting: {why}; {lag}"),
            ExportStage::Safe => format!(
                "safe to switch: the target has every write, and none has come for {} s; {changes} changes written{again}",
                (now - self.written_at).as_secs()
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switching_is_safe_only_after_a_read_that_began_well_after_the_last_write() {
        let began = Instant::now();
        let (mut progress, later) = (ExportProgress::new(began), began + 9 * QUIET);
        assert!(!progress.is_quiet());
        progress.on_current(began + QUIET / 2);
        assert!(!progress.is_quiet());
        assert!(progress.line(later, &ExportStage::Following).unwrap().ends_with("lag 17.0 s"));
        assert_eq!(progress.line(later, &ExportStage::Following), None);
        progress.on_current(later);
        assert!(progress.is_quiet() && progress.line(later, &ExportStage::Safe).is_some());
        progress.on_write(later);
        assert!(!progress.is_quiet() && progress.line(later, &ExportStage::Following).is_some());
    }
}
