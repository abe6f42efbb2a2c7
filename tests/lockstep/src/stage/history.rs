//! The record of a run for its reader: requests, events and violations. The judges keep records of their own.

use std::collections::BTreeMap;

use crate::judges::Violation;
use crate::model::time::{NEVER, Nanos, seconds};

const REQUESTS_SHOWN: usize = 14;
const EVENTS_SHOWN: usize = 8;

#[derive(Debug)]
struct HistoryLine {
    time: Nanos,
    ended: Nanos,
    /// An event has none.
    request: Option<u64>,
    text: String,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    lines: Vec<HistoryLine>,
    pub(crate) violations: Vec<Violation>,
    /// How often each kind of event, and each fate of a request, has occurred.
    pub(crate) counts: BTreeMap<String, u64>,
}

fn print<'a>(lines: impl Iterator<Item = &'a HistoryLine>, width: usize) -> String {
    let mut lines = Vec::from_iter(lines);
    lines.sort_by_key(|line| line.time);
    lines.iter().map(|line| format!("{:>14} {:.width$}\n", seconds(line.time), line.text)).collect()
}

impl History {
    pub(super) fn add(&mut self, time: Nanos, ended: Nanos, request: Option<u64>, text: String) {
        self.lines.push(HistoryLine { time, ended, request, text });
    }

    pub(crate) fn count(&mut self, kind: impl std::fmt::Debug) {
        *self.counts.entry(format!("{kind:?}")).or_default() += 1;
    }

    pub(crate) fn whole(&self) -> String {
        print(self.lines.iter(), u16::MAX.into())
    }

    /// The requests of a violation, and the last events before they ended.
    pub(crate) fn excerpt(&self, violation: &Violation) -> String {
        let requests = self.lines.iter().filter(|line| line.request.is_some_and(|id| violation.requests.contains(&id)));
        let end = requests.clone().map(|line| line.ended).max().unwrap_or(NEVER);
        let events = Vec::from_iter(self.lines.iter().filter(|line| line.request.is_none() && line.time <= end));
        let events = events[events.len().saturating_sub(EVENTS_SHOWN)..].iter().copied();
        print(events.chain(requests.take(REQUESTS_SHOWN)), 300)
    }
}
