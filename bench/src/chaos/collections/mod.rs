//! Writers of all five types of collections, which work beside the clients of a cluster under the log.
//!
//! A writer has a small and a large collection of each type, and sends each write to a random node. It leaves a full
//! collection alone and begins another, so collections outgrow the packed form throughout the run. At the end, each
//! is read from every node: linearizably, and from the node's own copy. [`ledger`] judges these reads.

mod ledger;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::RngExt;

use self::ledger::{ElementFinding, ElementFlaw, ElementLedger, ElementWrite};
use super::ledger::WriteEnding;
use super::verdict::Verdict;
use crate::figures::failure::RunFailure;
use crate::load::collections::{LoadedType, encoded};
use crate::load::random::seeded;
use crate::servers::nodes::NodeProcesses;
use crate::servers::pipeline::{PipelinedLink, ReplyOutline};

const WRITERS: u64 = 3;
/// The pause before each write.
const INTERVAL: Duration = Duration::from_millis(8);
/// Bytes of an element, and elements of a full collection: for a small one, and a large one.
const SIZES: [(usize, usize); 2] = [(8, 40), (300, 200)];
/// No collection of more bytes is packed.
const PACKED_BYTES: u64 = 8 << 10;
/// One write in this many tries to remove an element.
const REMOVALS: u32 = 8;
/// After this time a writer takes the outcome as unknown, and avoids the node for as long.
const WRITE_PATIENCE: Duration = Duration::from_secs(2);
/// Time limit for a final read, and for a node's copies to catch up.
const READ_PATIENCE: Duration = Duration::from_secs(20);
/// Most findings of each kind that are described.
const TOLD: usize = 5;

#[derive(Debug, Default)]
struct SharedByWriters {
    stop: AtomicBool,
    bytes: AtomicU64,
}

/// Running writers.
#[derive(Debug)]
pub(super) struct CollectionWriters {
    shared: Arc<SharedByWriters>,
    threads: Vec<JoinHandle<WrittenCollections>>,
}

impl CollectionWriters {
    /// Starts the writers. They skip nodes that do not run.
    pub(super) fn start(nodes: &[SocketAddr], seed: u64) -> CollectionWriters {
        let shared = Arc::new(SharedByWriters::default());
        let spawn = |writer| {
            let (nodes, shared) = (nodes.to_vec(), shared.clone());
            std::thread::spawn(move || write_until_stopped(writer, seed, &nodes, &shared))
        };
        CollectionWriters { threads: (0..WRITERS).map(spawn).collect(), shared }
    }

    /// Bytes of one copy of all elements.
    pub(super) fn bytes(&self) -> u64 {
        self.shared.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn stop(mut self) -> WrittenCollections {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut all = WrittenCollections::default();
        for thread in self.threads.drain(..) {
            let written = thread.join().expect("no writer panics");
            all.ledgers.extend(written.ledgers);
            all.findings.extend(written.findings);
            all.acknowledged += written.acknowledged;
            all.unknown += written.unknown;
            all.refusal = all.refusal.or(written.refusal);
        }
        all
    }
}

impl Drop for CollectionWriters {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

fn write_until_stopped(writer: u64, seed: u64, nodes: &[SocketAddr], shared: &SharedByWriters) -> WrittenCollections {
    let (mut written, mut random) = (WrittenCollections::default(), seeded(!seed, writer));
    let mut links: Vec<_> = nodes.iter().map(|&addr| (addr, None, Instant::now())).collect();
    // For each type and size, the place of the ledger that is being written.
    let mut open = [[None; SIZES.len()]; LoadedType::ALL.len()];
    while !shared.stop.load(Ordering::Relaxed) {
        std::thread::sleep(INTERVAL);
        let (addr, slot, avoided_until) = &mut links[random.random_range(..nodes.len())];
        if slot.is_none() && Instant::now() >= *avoided_until {
            *slot = PipelinedLink::connect(*addr, WRITE_PATIENCE).ok();
        }
        let Some(link) = slot else { continue };
        let (kind, size) = (random.random_range(..open.len()), random.random_range(..SIZES.len()));
        let (place, kind, (width, full)) = (&mut open[kind][size], LoadedType::ALL[kind], SIZES[size]);
        let at = *place.get_or_insert_with(|| {
            let at = written.ledgers.len();
            written.ledgers.push(ElementLedger::new(kind, format!("{}:{writer}:{at}", kind.name()), width));
            at
        });
        let ledger = &written.ledgers[at];
        let (old, before) = (random.random_range(0..=ledger.sent()), ledger.bytes());
        let removes = random.random_ratio(1, REMOVALS) && ledger.has(old);
        let write = if removes { ElementWrite::Remove(old) } else { ElementWrite::Add(ledger.sent() + 1) };
        let reply = link.call(&encoded(&ledger.command(write)));
        if reply.is_err() {
            (*slot, *avoided_until) = (None, Instant::now() + WRITE_PATIENCE);
        }
        written.record(at, write, reply.ok());
        shared.bytes.fetch_add(written.ledgers[at].bytes().wrapping_sub(before), Ordering::Relaxed);
        place.take_if(|_| written.ledgers[at].sent() == full);
    }
    written
}

/// The collections of a run, and their flaws.
#[derive(Debug, Default)]
pub(super) struct WrittenCollections {
    ledgers: Vec<ElementLedger>,
    findings: Vec<ElementFinding>,
    acknowledged: u64,
    unknown: u64,
    /// An example of a refusal.
    refusal: Option<String>,
}

impl WrittenCollections {
    fn record(&mut self, at: usize, write: ElementWrite, reply: Option<(ReplyOutline, Vec<String>)>) {
        let (ledger, (outline, strings)) = (&mut self.ledgers[at], reply.unzip());
        if outline == Some(ReplyOutline::Number(0)) {
            let flaw = if matches!(write, ElementWrite::Add(_)) { ElementFlaw::Twice } else { ElementFlaw::Lost };
            self.findings.push((flaw, format!("{write:?} on {} changed nothing", ledger.key)));
        }
        let ending = match outline {
            Some(ReplyOutline::Error(text)) if !text.starts_with("UNKNOWN") => {
                self.refusal = Some(text);
                WriteEnding::Refused
            }
            Some(ReplyOutline::Error(_)) | None => WriteEnding::Unknown,
            Some(_) => WriteEnding::Acknowledged,
        };
        self.acknowledged += u64::from(ending == WriteEnding::Acknowledged);
        self.unknown += u64::from(ending == WriteEnding::Unknown);
        ledger.ended(write, ending, strings.unwrap_or_default().pop());
    }

    /// Reads every collection from every node of a complete cluster.
    pub(super) fn read_back(&mut self, nodes: &NodeProcesses) -> Result<(), RunFailure> {
        nodes.live().into_iter().try_for_each(|node| {
            self.read_at(node, nodes.clients()[node])
                .map_err(RunFailure::io(format!("reading collections at node {node}")))
        })
    }

    fn read_at(&mut self, node: usize, addr: SocketAddr) -> io::Result<()> {
        let mut linearizable = PipelinedLink::connect(addr, READ_PATIENCE)?;
        let mut own = PipelinedLink::connect(addr, READ_PATIENCE)?;
        insist(&mut own, "CLIENT CONSISTENCY one")?;
        let caught_up = Instant::now() + READ_PATIENCE;
        for ledger in &self.ledgers {
            let line = ledger.kind.read_whole(&ledger.key);
            let mut read = insist(&mut linearizable, &line)?;
            let mut findings = ledger.judge(&read);
            while let Some(difference) = ledger.compare(&read, &insist(&mut own, &line)?) {
                if Instant::now() >= caught_up {
                    findings.push(difference);
                    break;
                }
                std::thread::sleep(INTERVAL);
                read = insist(&mut linearizable, &line)?;
            }
            self.findings.extend(findings.into_iter().map(|(flaw, text)| (flaw, format!("{text} at node {node}"))));
        }
        Ok(())
    }

    pub(super) fn judge(&self, verdict: &mut Verdict) {
        let has_all =
            LoadedType::ALL.iter().all(|&kind| self.ledgers.iter().any(|of| of.kind == kind && of.bytes() > 0));
        let large = self.ledgers.iter().filter(|ledger| ledger.bytes() > PACKED_BYTES).count();
        let (done, unknown, keys) = (self.acknowledged, self.unknown, self.ledgers.len());
        let figure = format!("{done} acknowledged, {unknown} unknown; {large} of {keys} keys beyond the packed size");
        verdict.check("all types written", has_all, figure);
        verdict.told.extend(self.refusal.clone().filter(|_| !has_all));
        for (name, flaw) in [
            ("elements lost", ElementFlaw::Lost),
            ("elements applied twice", ElementFlaw::Twice),
            ("elements out of order", ElementFlaw::Misplaced),
            ("unexpected elements", ElementFlaw::Unexpected),
            ("unequal collections", ElementFlaw::CopiesDiffer),
        ] {
            let found: Vec<_> = self.findings.iter().filter(|found| found.0 == flaw).collect();
            verdict.check(name, found.is_empty(), found.len().to_string());
            verdict.told.extend(found.iter().take(TOLD).map(|(_, text)| format!("{flaw:?}: {text}")));
        }
    }
}

/// Returns the strings of a command's reply. A refused command is repeated for a while.
fn insist(link: &mut PipelinedLink, line: &str) -> io::Result<Vec<String>> {
    let deadline = Instant::now() + READ_PATIENCE;
    loop {
        match link.call(&encoded(line))? {
            (ReplyOutline::Error(_), _) if Instant::now() < deadline => std::thread::sleep(INTERVAL),
            (ReplyOutline::Error(text), _) => return Err(io::Error::other(format!("{line}: {text}"))),
            (_, strings) => return Ok(strings),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_that_is_never_written_and_a_removal_that_finds_nothing_break_the_run() {
        let broken = |written: &WrittenCollections| {
            let mut verdict = Verdict::default();
            written.judge(&mut verdict);
            verdict.promises.iter().filter(|(_, kept, _)| !kept).map(|(name, ..)| *name).collect::<Vec<_>>()
        };
        let number = |number| Some((ReplyOutline::Number(number), Vec::new()));
        let mut written = WrittenCollections::default();
        for (at, kind) in LoadedType::ALL.into_iter().enumerate() {
            written.ledgers.push(ElementLedger::new(kind, "key".into(), 8));
            written.record(at, ElementWrite::Add(1), None);
            assert_eq!(broken(&written), ["all types written"]);
            (2..4).for_each(|element| written.record(at, ElementWrite::Add(element), number(1)));
        }
        assert!(broken(&written).is_empty());
        written.record(0, ElementWrite::Remove(2), number(0));
        assert_eq!(broken(&written), ["elements lost"]);
    }
}
