//! Entries that are written once before the faults and read once at the end.
//!
//! They make the copies large, so that filling one takes time. They are never written again, so a lost one stays
//! missing. A value contains its entry's number, so a wrong value is detected. `KEYS` lists the copies on one
//! node, so each copy is counted where it is stored: a quorum read would not notice that one of three is missing.
//!
//! Not here: the clients that work at the same time ([`super::clients`]).

use std::time::Duration;

use super::verdict::Verdict;
use crate::figures::failure::RunFailure;
use crate::figures::units;
use crate::load::options::count;
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::nodes::NodeProcesses;

const ANSWER: Duration = Duration::from_secs(10);
/// Time limit until all copies of the entries are there. It allows more than two cycles of repair, because a
/// comparison skips writes of the last two seconds.
const COPIED: Duration = Duration::from_secs(150);
/// Keys written with one command.
const TOGETHER: u64 = 50;
/// Bytes of an entry besides its key and value: its hash, version, expiry and lengths.
const HEAD: u64 = 48;
/// Most failures that are described in detail.
const TOLD: usize = 10;
/// How often a short count of copies is repeated while keys move.
const RECOUNTS: usize = 4;

/// How many there are, and how long.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct LastingEntries {
    /// Entries written before the first fault
    #[arg(long = "entries", default_value = "50k", value_parser = units::number, value_name = "COUNT")]
    count: u64,
    /// Size of their values in bytes
    #[arg(long = "entry-size", default_value = "1000", value_parser = count, value_name = "BYTES")]
    size: usize,
}

/// Final reads that did not find the right value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct EntriesRead {
    /// The entry was not found.
    gone: u64,
    /// Another value, or an unexpected reply.
    wrong: u64,
    /// No reply, or an error.
    failed: u64,
    /// Some of these failures, as text.
    told: Vec<String>,
}

impl LastingEntries {
    /// Bytes of one copy of all entries.
    pub(super) fn bytes(&self) -> u64 {
        self.count * (self.size as u64 + HEAD + key(0).len() as u64)
    }

    pub(super) fn write(&self, nodes: &NodeProcesses) -> Result<(), RunFailure> {
        let addr = nodes.clients()[0];
        let failed = |source| RunFailure::Connect { addr, source };
        let mut link = ServerLink::connect(addr, ANSWER).map_err(failed)?;
        for from in (0..self.count).step_by(TOGETHER as usize) {
            let numbers = from..(from + TOGETHER).min(self.count);
            let pairs: Vec<_> = numbers.map(|number| (key(number), value(number, self.size))).collect();
            let mut words: Vec<&[u8]> = vec![b"MSET"];
            pairs.iter().for_each(|(key, value)| words.extend([key.as_slice(), value]));
            if let ServerAnswer::Error(reply) = link.call(&words).map_err(failed)? {
                return Err(RunFailure::Refused { addr, reply });
            }
        }
        // An acknowledged write is on a quorum. A copy may have missed it because its map was older. Repair that
        // copy now, and not in the middle of a fault.
        for at in nodes.live() {
            nodes.wait(COPIED, at, "does not compare its copies", || nodes.ask(at, "REPAIR"))?;
        }
        nodes.wait(COPIED, 0, "does not see all copies of the entries", || {
            let (held, wanted) = self.count_copies(nodes)?;
            (held >= wanted).then_some(())
        })?;
        eprintln!("{} entries of {}", self.count, units::bytes(self.size as f64));
        Ok(())
    }

    /// The number of copies on the running nodes, and the expected number. `None` if it must be asked again.
    pub(super) fn copies(&self, nodes: &NodeProcesses, do_keys_move: bool) -> Option<(u64, u64)> {
        recount(do_keys_move, || self.count_copies(nodes))
    }

    fn count_copies(&self, nodes: &NodeProcesses) -> Option<(u64, u64)> {
        let live = nodes.live();
        let replicas = nodes.ask(*live.first()?, "STATUS")?["replicas"].as_u64()?.min(live.len() as u64);
        let replica_sets = |at: &usize| {
            Some(Vec::from_iter(nodes.ask(*at, "SHARDS")?.as_array()?.iter().map(|shard| shard["replicas"].clone())))
        };
        let maps = || live.iter().map(replica_sets).collect::<Option<Vec<_>>>();
        let before = maps()?;
        let held: u64 = live.iter().map(|&at| nodes.keys(at, "entry:*")).sum::<Option<_>>()?;
        // The nodes are asked in turn, so a copy that has changed its node meanwhile may be in no answer.
        (maps()? == before).then_some((held, replicas * self.count))
    }

    /// Reads all entries, from the running nodes in turn, and adds the result to the verdict.
    pub(super) fn check(&self, nodes: &NodeProcesses, verdict: &mut Verdict) -> Result<(), RunFailure> {
        let mut links = Vec::new();
        for at in nodes.live() {
            let addr = nodes.clients()[at];
            let link = ServerLink::connect(addr, ANSWER).map_err(|source| RunFailure::Connect { addr, source })?;
            links.push((at, link));
        }
        let (mut read, count) = (EntriesRead::default(), links.len() as u64);
        for number in 0..self.count {
            let (at, link) = &mut links[(number % count) as usize];
            read.note(*at, number, self.size, link.call(&[b"GET", &key(number)]));
        }
        read.judge(self.count, verdict);
        Ok(())
    }
}

impl EntriesRead {
    fn note(&mut self, node: usize, number: u64, size: usize, answer: std::io::Result<ServerAnswer>) {
        let (counted, what) = match answer {
            Ok(ServerAnswer::Value(bytes)) if bytes == value(number, size) => return,
            Ok(ServerAnswer::Value(bytes)) => {
                (&mut self.wrong, format!("another value: {}", String::from_utf8_lossy(&bytes[..bytes.len().min(20)])))
            }
            Ok(ServerAnswer::Nothing) => (&mut self.gone, "nothing".into()),
            Ok(ServerAnswer::Error(text)) => (&mut self.failed, text),
            Ok(strange) => (&mut self.wrong, format!("{strange:?}")),
            Err(error) => (&mut self.failed, error.to_string()),
        };
        *counted += 1;
        if self.told.len() < TOLD {
            self.told.push(format!("{} at node {node}: {what}", String::from_utf8_lossy(&key(number))));
        }
    }

    fn judge(self, of: u64, verdict: &mut Verdict) {
        let EntriesRead { gone, wrong, failed, told } = self;
        let figure =
            format!("of {of} entries, {gone} are missing, {wrong} have another value, {failed} could not be read");
        verdict.check("entries are the same", gone + wrong + failed == 0, figure);
        verdict.told.extend(told);
    }
}

/// Repeats a short count while keys move between shards. A replica applies the two halves of a step at different times,
/// so its own copies may lack the keys of that step for a moment.
fn recount(do_keys_move: bool, mut count: impl FnMut() -> Option<(u64, u64)>) -> Option<(u64, u64)> {
    for _ in 0..if do_keys_move { RECOUNTS } else { 0 } {
        let (held, wanted) = count()?;
        if held >= wanted {
            return Some((held, wanted));
        }
    }
    count()
}

fn key(number: u64) -> Vec<u8> {
    format!("entry:{number:012}").into_bytes()
}

/// A value that contains its number at both ends, if there is room.
fn value(number: u64, size: usize) -> Vec<u8> {
    let name = number.to_string();
    let mut value = format!("{name:v<size$}").into_bytes();
    if size >= 2 * name.len() {
        value[size - name.len()..].copy_from_slice(name.as_bytes());
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_short_gap_during_a_move_is_excused() {
        let counted = |do_keys_move, short_counts| {
            let mut held = std::iter::repeat_n(14, short_counts).chain([15]);
            recount(do_keys_move, || Some((held.next()?, 15)))
        };
        assert_eq!(counted(true, RECOUNTS), Some((15, 15)));
        assert_eq!(counted(true, RECOUNTS + 1), Some((14, 15)));
        assert_eq!(counted(false, 1), Some((14, 15)));
    }

    #[test]
    fn values_say_whose_they_are() {
        assert_eq!(value(12, 8), b"12vvvv12");
        assert_eq!(value(12, 3), b"12v");
        assert_ne!(value(1, 3), value(11, 3));
    }

    #[test]
    fn only_the_same_value_is_right() {
        let judged = |answer| {
            let (mut read, mut verdict) = (EntriesRead::default(), Verdict::default());
            read.note(2, 7, 9, answer);
            read.judge(5, &mut verdict);
            (verdict.is_good(), verdict.promises[0].2.clone(), verdict.told)
        };
        let right = judged(Ok(ServerAnswer::Value(value(7, 9))));
        assert_eq!(
            right,
            (true, "of 5 entries, 0 are missing, 0 have another value, 0 could not be read".into(), vec![])
        );
        let (good, figure, told) = judged(Ok(ServerAnswer::Value(value(8, 9))));
        assert_eq!(
            (good, figure),
            (false, "of 5 entries, 0 are missing, 1 have another value, 0 could not be read".into())
        );
        assert_eq!(told, ["entry:000000000007 at node 2: another value: 8vvvvvvv8"]);
        assert!(!judged(Ok(ServerAnswer::Nothing)).0);
        assert!(!judged(Ok(ServerAnswer::Error("CLUSTERDOWN".into()))).0);
        assert!(!judged(Err(std::io::ErrorKind::UnexpectedEof.into())).0);
    }
}
