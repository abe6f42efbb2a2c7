//! Clients that run transactions over several shards, beside the other clients of a cluster under the log.
//!
//! Each transaction appends its id to some lists, and reads the lengths of others: by `MULTI`, by a script with
//! undeclared keys, or by one plain command. [`check_lists`] judges that history by the final lists. A few lists are in
//! use at a time, so transactions meet, and the lists stay short.
//!
//! `MSET` appends nothing. So it gives two keys the same value, and an `MGET` must never find them unequal.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use gridkv_judge::list_requests::{ListKey, ListRequest};
use gridkv_judge::lists::{ListOutcome, ListTransaction, ListViolation, check_lists};
use rand::RngExt;

use super::verdict::Verdict;
use crate::figures::failure::RunFailure;
use crate::load::collections::encoded;
use crate::load::random::seeded;
use crate::servers::nodes::NodeProcesses;
use crate::servers::pipeline::{PipelinedLink, ReplyOutline};

/// So many lists are in use at a time, and after so many transactions the next one takes the place of the oldest.
const LISTS: u64 = 256;
const PER_LIST: u64 = 16;
const PAIRS: u64 = 8;
/// After this time a client takes the outcome as unknown, and avoids the node for as long.
const PATIENCE: Duration = Duration::from_secs(3);
/// The pause after a failure, and the time limit for a final read.
const PAUSE: Duration = Duration::from_millis(5);
const READ_PATIENCE: Duration = Duration::from_secs(20);

#[derive(Debug)]
struct SharedByTransactions {
    stop: AtomicBool,
    next_id: AtomicU64,
    committed: AtomicU64,
    start: Instant,
}

/// Running clients.
#[derive(Debug)]
pub(super) struct TransactionClients {
    shared: Arc<SharedByTransactions>,
    threads: Vec<JoinHandle<TransactionRecord>>,
}

impl TransactionClients {
    /// Starts so many clients. They skip nodes that do not run.
    pub(super) fn start(nodes: &[SocketAddr], clients: usize, seed: u64) -> TransactionClients {
        let (stop, next_id, committed) = Default::default();
        let shared = Arc::new(SharedByTransactions { stop, next_id, committed, start: Instant::now() });
        let spawn = |client| {
            let (nodes, shared) = (nodes.to_vec(), shared.clone());
            std::thread::spawn(move || run_until_stopped(client, seed, &nodes, &shared))
        };
        TransactionClients { threads: (0..clients as u64).map(spawn).collect(), shared }
    }

    /// How many transactions were acknowledged so far.
    pub(super) fn committed(&self) -> u64 {
        self.shared.committed.load(Ordering::Relaxed)
    }

    pub(super) fn stop(mut self) -> TransactionRecord {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut all = TransactionRecord::default();
        for thread in self.threads.drain(..) {
            let record = thread.join().expect("no client panics");
            all.history.extend(record.history);
            all.torn.extend(record.torn);
            all.refusal = all.refusal.or(record.refusal);
        }
        all.lists = self.shared.next_id.load(Ordering::Relaxed) / PER_LIST + LISTS;
        all
    }
}

impl Drop for TransactionClients {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

fn run_until_stopped(client: u64, seed: u64, nodes: &[SocketAddr], shared: &SharedByTransactions) -> TransactionRecord {
    let (mut record, mut random) = (TransactionRecord::default(), seeded(seed.rotate_left(32), client));
    let mut links: Vec<_> = nodes.iter().map(|&addr| (addr, None, Instant::now())).collect();
    let now = || shared.start.elapsed().as_nanos() as u64;
    while !shared.stop.load(Ordering::Relaxed) {
        let (addr, slot, avoided_until) = &mut links[random.random_range(..nodes.len())];
        if slot.is_none() && Instant::now() >= *avoided_until {
            *slot = PipelinedLink::connect(*addr, PATIENCE).ok();
        }
        let Some(link) = slot else {
            std::thread::sleep(PAUSE);
            continue;
        };
        let id = shared.next_id.fetch_add(1, Ordering::Relaxed);
        let lists = id / PER_LIST..id / PER_LIST + LISTS;
        let request = ListRequest::draw(id, lists, key_of, |range| random.random_range(range));
        let lines = if random.random_ratio(1, 3) { vec![request.as_script(1)] } else { request.as_transaction() };
        let (call, reply) = (now(), send(link, &lines));
        let outcome = record.outcome(&request, reply.as_ref().ok(), now());
        let is_done = matches!(outcome, ListOutcome::Done(..));
        shared.committed.fetch_add(u64::from(is_done && request.steps.len() > 1), Ordering::Relaxed);
        record.history.push(ListTransaction { id, call, outcome });
        if reply.is_err() || id.is_multiple_of(8) && record.use_pair(link, id, random.random_range(..PAIRS)).is_err() {
            (*slot, *avoided_until) = (None, Instant::now() + PATIENCE);
        } else if !is_done {
            std::thread::sleep(PAUSE);
        }
    }
    record
}

pub(super) type LastReply = (ReplyOutline, Vec<String>);

fn key_of(list: u64) -> ListKey {
    ListKey { name: format!("txn:{list}"), is_string: false }
}

pub(super) fn send(link: &mut PipelinedLink, lines: &[String]) -> io::Result<LastReply> {
    link.send(&Vec::from_iter(lines.iter().flat_map(|line| encoded(line))))?;
    (1..lines.len()).try_for_each(|_| link.receive(|_| {}).map(drop))?;
    link.call(&[])
}

/// What the clients have seen.
#[derive(Debug, Default)]
pub(super) struct TransactionRecord {
    history: Vec<ListTransaction>,
    /// Replies to `MGET` with unequal values.
    torn: Vec<String>,
    /// An example of a refusal.
    refusal: Option<String>,
    /// No list has this number, or a higher one.
    lists: u64,
    violation: Option<ListViolation>,
    /// The longest final read. It waits for a lock that is left.
    longest_read: Duration,
}

impl TransactionRecord {
    fn outcome(&mut self, request: &ListRequest, reply: Option<&LastReply>, now: u64) -> ListOutcome {
        let lengths: Vec<usize> = match reply {
            Some((ReplyOutline::Error(text), _)) if !text.starts_with("UNKNOWN") => {
                self.refusal = Some(text.clone());
                return ListOutcome::Failed;
            }
            Some((ReplyOutline::Number(len), _)) => vec![*len as usize],
            Some((_, strings)) => strings.iter().filter_map(|len| len.parse().ok()).collect(),
            None => Vec::new(),
        };
        request.outcome(&lengths, now)
    }

    fn use_pair(&mut self, link: &mut PipelinedLink, id: u64, pair: u64) -> io::Result<()> {
        let (_, values) = link.call(&encoded(&format!("MGET left:{pair} right:{pair}")))?;
        if values.len() == 1 || values.first() != values.last() {
            self.torn.push(format!("MGET has found {values:?} in the pair {pair}"));
        }
        link.call(&encoded(&format!("MSET left:{pair} {id} right:{pair} {id}"))).map(drop)
    }

    /// Reads the lists from a complete cluster, and checks the history.
    pub(super) fn read_back(&mut self, nodes: &NodeProcesses) -> Result<(), RunFailure> {
        let lists = self.final_lists(nodes.clients()[nodes.live()[0]]).map_err(RunFailure::io("reading the lists"))?;
        self.violation = check_lists(&self.history, &lists).err();
        Ok(())
    }

    fn final_lists(&mut self, addr: SocketAddr) -> io::Result<BTreeMap<u64, Vec<u64>>> {
        let (mut link, mut lists) = (PipelinedLink::connect(addr, READ_PATIENCE)?, BTreeMap::new());
        // The newest lists come first, before the time that the others take has ended their locks.
        for list in (0..self.lists).rev() {
            let began = Instant::now();
            let ids = loop {
                match link.call(&encoded(&format!("LRANGE txn:{list} 0 -1")))? {
                    (ReplyOutline::Error(text), _) if began.elapsed() > READ_PATIENCE => {
                        return Err(io::Error::other(text));
                    }
                    (ReplyOutline::Error(_), _) => std::thread::sleep(PAUSE),
                    (_, ids) => break ids,
                }
            };
            self.longest_read = self.longest_read.max(began.elapsed());
            lists.insert(list, ids.iter().map(|id| id.parse().map_err(io::Error::other)).collect::<Result<_, _>>()?);
        }
        Ok(lists)
    }

    pub(super) fn judge(&self, verdict: &mut Verdict) {
        let count = |test: fn(&ListOutcome) -> bool| self.history.iter().filter(|it| test(&it.outcome)).count();
        let spanning = count(|it| matches!(it, ListOutcome::Done(_, lists) if lists.len() > 1));
        let (failed, unknown) =
            (count(|it| *it == ListOutcome::Failed), count(|it| matches!(it, ListOutcome::Unknown(_))));
        let figure = format!("{spanning} over several keys; {failed} refused, {unknown} unknown");
        verdict.check("transactions ran", spanning > failed, figure);
        verdict.told.extend(self.refusal.clone().filter(|_| spanning <= failed));
        verdict.check("strictly serializable", self.violation.is_none(), format!("{} in all", self.history.len()));
        verdict.told.extend(self.violation.iter().map(ToString::to_string));
        verdict.check("torn MSET", self.torn.is_empty(), self.torn.len().to_string());
        verdict.told.extend(self.torn.first().cloned());
        let figure = format!("the longest final read took {} ms", self.longest_read.as_millis());
        verdict.check("no lock left", self.longest_read < Duration::from_secs(2), figure);
    }
}

#[cfg(test)]
mod tests {
    use gridkv_judge::lists::ListAccess;

    use super::*;

    #[test]
    fn a_reply_gives_the_lengths_before_the_transaction() {
        let request = ListRequest { id: 9, steps: [(4, true), (7, false)].into(), key_of };
        let mut record = TransactionRecord::default();
        assert_eq!(request.as_transaction(), ["MULTI", "RPUSH txn:4 9", "LLEN txn:7", "EXEC"]);
        assert!(request.as_script(1).ends_with("lengths 1 txn:4 RPUSH txn:4 9 LLEN txn:7 -"));
        let mut outcome = |outline, strings: &[&str]| {
            record.outcome(&request, Some(&(outline, strings.iter().map(ToString::to_string).collect())), 5)
        };
        let accesses =
            [(4, 2, true), (7, 3, false)].map(|(key, len, appends)| ListAccess { key, len, last: None, appends });
        assert_eq!(outcome(ReplyOutline::Strings(2), &["3", "3"]), ListOutcome::Done(5, accesses.into()));
        assert_eq!(outcome(ReplyOutline::Error("TRYAGAIN".into()), &[]), ListOutcome::Failed);
        assert_eq!(outcome(ReplyOutline::Error("UNKNOWN".into()), &[]), ListOutcome::Unknown(1));
    }
}
