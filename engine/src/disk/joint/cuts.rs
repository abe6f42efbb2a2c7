//! Where the logs of a node must end, so that they have all parts of each joint change or none.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::PoisonError;

use super::{JointMembers, JointNote};
use crate::disk::names::{FileKind, Name, Newest};
use crate::disk::read::LogFrames;
use crate::disk::{DataDirectory, DiskError, HEAD, LogCut};
use crate::facts::DataFact;
use crate::journal::{FRAME_HEAD, FrameChanges, JournalChange};
use crate::migrations;

/// A part that another log may lack, and the place `before` it.
#[derive(Clone, Debug)]
pub(super) struct OpenPart<P> {
    pub(super) number: u64,
    pub(super) members: JointMembers,
    pub(super) before: P,
}

/// The end of one log.
#[derive(Clone, Debug)]
struct LogEnd<P> {
    first_shard: u16,
    /// The number of its last part before `open`.
    settled: u64,
    open: Vec<OpenPart<P>>,
}

/// For each log, the place before its first part that must go.
fn first_unfinished<P: Copy>(mut logs: Vec<LogEnd<P>>) -> Vec<Option<P>> {
    let last_of = |log: &LogEnd<P>| log.open.last().map_or(log.settled, |part| part.number);
    let mut lasts = BTreeMap::from_iter(logs.iter().map(|log| (log.first_shard, last_of(log))));
    let (mut cuts, mut has_cut) = (vec![None; logs.len()], true);
    while std::mem::take(&mut has_cut) {
        for (log, cut) in logs.iter_mut().zip(&mut cuts) {
            let is_unfinished = |part: &OpenPart<P>| {
                part.members.iter().any(|member| lasts.get(member).is_none_or(|last| *last < part.number))
            };
            if let Some(at) = log.open.iter().position(is_unfinished) {
                (*cut, has_cut) = (Some(log.open[at].before), true);
                log.open.truncate(at);
                lasts.insert(log.first_shard, last_of(log));
            }
        }
    }
    cuts
}

/// Where the log of a core was at the moment of a backup, with the joint changes that were under way.
#[derive(Clone, Debug)]
pub struct JointCut {
    end: LogCut,
    parts: LogEnd<LogCut>,
}

impl JointCut {
    pub(super) fn new(end: LogCut, settled: u64, open: Vec<OpenPart<LogCut>>) -> JointCut {
        JointCut { end, parts: LogEnd { first_shard: end.name.first, settled, open } }
    }

    /// Where the log was.
    pub fn end(&self) -> &LogCut {
        &self.end
    }

    /// Goes back in the logs of all cores, until no joint change lacks a part.
    pub fn whole(all: Vec<JointCut>) -> Vec<LogCut> {
        let (ends, logs): (Vec<_>, _) = all.into_iter().map(|cut| (cut.end, cut.parts)).unzip();
        first_unfinished(logs).into_iter().zip(ends).map(|(cut, end)| cut.unwrap_or(end)).collect()
    }
}

impl DataDirectory {
    /// Cuts off the joint changes of the last start that lack a part, and all that follows them.
    pub(in crate::disk) fn cut_unfinished_joints(&self) -> Result<(), DiskError> {
        let chains = self.unclosed_chains()?;
        // Later logs first: a crash in between must not leave one whose predecessor is too short.
        let cuts = self.joint_cuts(&chains)?;
        for name in chains.iter().flatten().rev() {
            let path = self.path(name);
            let file = File::options().write(true).open(&path).map_err(DiskError::io("opening", &path))?;
            if let Some(&length) = cuts.get(name) {
                let listed =
                    self.listed.lock().unwrap_or_else(PoisonError::into_inner).files().find(|it| it.0 == *name);
                if listed.is_some_and(|(_, least)| least > length) {
                    self.list(name, length)?;
                }
                file.set_len(length).map_err(DiskError::io("shortening", &path))?;
            }
            // The next start will not look at them again.
            file.sync_all().map_err(DiskError::io("syncing", &path))?;
        }
        Ok(())
    }

    /// The logs of each core of the last start, unless they cannot have an unfinished joint change.
    pub(in crate::disk) fn unclosed_chains(&self) -> Result<Vec<Vec<Name>>, DiskError> {
        let names = if self.has(DataFact::JointChanges) { self.names()? } else { Vec::new() };
        let (newest, start, mut chains) = (Newest::new(&names), names.last().map(|it| it.start), BTreeMap::new());
        for name in names.iter().filter(|it| it.kind == FileKind::Log && Some(it.start) == start) {
            if !newest.is_obsolete(name) {
                chains.entry(name.first).or_insert_with(Vec::new).push(*name);
            }
        }
        let is_closed = |name: &Name| {
            let frames = LogFrames::open(self, name)?;
            frames.is_closed(frames.len() - FRAME_HEAD as u64, frames.len())
        };
        let are_closed = chains.values().filter_map(|chain| chain.last()).all(|it| is_closed(it).unwrap_or(false));
        Ok(if are_closed { Vec::new() } else { chains.into_values().collect() })
    }

    /// The logs that must be shorter, with their lengths.
    pub(in crate::disk) fn joint_cuts(&self, chains: &[Vec<Name>]) -> Result<BTreeMap<Name, u64>, DiskError> {
        let (mut logs, mut cuts) = (Vec::new(), BTreeMap::new());
        let all = Vec::from_iter(chains.iter().map(|chain| chain[0].first));
        for chain in chains {
            match self.read_parts(chain, &all) {
                // Damage is no reason to cut the others. The reading that follows reports it.
                Err(DiskError::Damaged { .. }) => return Ok(cuts),
                read => logs.push(read?),
            }
        }
        for (chain, cut) in chains.iter().zip(first_unfinished(logs)) {
            if let Some((at, position)) = cut {
                cuts.insert(chain[at], position);
                cuts.extend(chain[at + 1..].iter().map(|later| (*later, HEAD as u64)));
            }
        }
        Ok(cuts)
    }

    /// The parts in a core's logs, each with its log and the position of its frame. `all` has the first shards of
    /// all cores.
    fn read_parts(&self, chain: &[Name], all: &[u16]) -> Result<LogEnd<(usize, u64)>, DiskError> {
        let mut log = LogEnd { first_shard: chain[0].first, settled: 0, open: Vec::new() };
        let (mut length_before, mut known) = (u64::MAX, BTreeSet::<JointMembers>::new());
        for (at, name) in chain.iter().enumerate() {
            let (mut frames, mut end) = (LogFrames::open(self, name)?, HEAD as u64);
            while let Some((frame, records)) = frames.next()? {
                if let Some(Ok(JournalChange::After { length })) = FrameChanges::new(records).next()
                    && length > length_before
                {
                    return frames.require_torn(HEAD as u64, frames.len()).map(|()| log);
                }
                match JointNote::read(records) {
                    Some(note) if !note.is_repeated => {
                        let members = JointMembers::from(migrations::members_among(note.members(), all));
                        let members = known.get(&members).cloned().unwrap_or(members);
                        known.insert(members.clone());
                        log.open.push(OpenPart { number: note.number, members, before: (at, frame.position) });
                    }
                    Some(note) if at == 0 => log.settled = note.number,
                    _ => {}
                }
                if frame.len > 0 {
                    end = frames.position();
                }
            }
            frames.require_torn(frames.position(), frames.len())?;
            length_before = end;
        }
        Ok(log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(first_shard: u16, parts: &[(u64, &[u16])]) -> LogEnd<u64> {
        let open = parts.iter().map(|&(number, members)| OpenPart { number, members: members.into(), before: number });
        LogEnd { first_shard, settled: 0, open: open.collect() }
    }

    #[test]
    fn a_cut_spreads_to_the_logs_that_depend_on_it_and_to_no_others() {
        let logs = vec![
            log(0, &[(7, &[0, 1]), (9, &[0, 1])]),
            log(1, &[(7, &[0, 1]), (8, &[1, 2]), (9, &[0, 1])]),
            log(2, &[]),
            log(3, &[(10, &[3, 4])]),
            log(4, &[(10, &[3, 4])]),
        ];
        assert_eq!(first_unfinished(logs), [Some(9), Some(8), None, None, None]);
    }

    #[test]
    fn a_member_without_a_log_has_nothing() {
        assert_eq!(first_unfinished(vec![log(0, &[(5, &[0, 1])])]), [Some(5)]);
    }
}
