//! A transaction on all [marks](super::marks), as a future that runs the product's coordinator and its clock.

use std::collections::BTreeMap;

use gridkv_cluster::planted::{Bug, Planted};
use gridkv_cluster::spanning::clock::{ShardTime, TxnClock};
use gridkv_cluster::spanning::coordinator::{TxnCoordinator, TxnEnd, TxnWork, WantedLocks, WorkVerdict, scope_of};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, TxnTry};
use gridkv_cluster::spanning::tickets::TicketName;
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::marks::{FAR, MarkAction, PublishedRenewal, ShardMarks, words_of};
use super::transactions::TaskHost;

/// One transaction on all marks.
pub struct MarkWork {
    host: TaskHost,
    action: MarkAction,
    planted: Planted,
    clock: TxnClock,
    /// Of the present try, by shard: the last clock, and the deadline and the id that the lock has found.
    seen: BTreeMap<ShardId, [u64; 3]>,
}

impl MarkWork {
    /// Runs it, and judges what it finds. With `has_one_clock` all nodes have the same time.
    pub async fn run_to_end(host: TaskHost, action: MarkAction, (timeout_ms, has_one_clock): (Millis, bool)) {
        let planted = host.cells.borrow().planted;
        let mut work =
            MarkWork { host: host.clone(), action, planted, clock: TxnClock::default(), seen: BTreeMap::new() };
        let end = TxnCoordinator::new(host.clone(), 2 * timeout_ms, planted).run(&mut work).await;
        let marks = &mut host.cells.borrow_mut().marks;
        let (TxnEnd::Committed(replies), count) = (end, marks.keys.len()) else { return };
        let replies = BTreeMap::from_iter(replies.iter().map(|(shard, reply)| (*shard, words_of(&reply[1..]))));
        match action {
            _ if replies.len() < count => {}
            MarkAction::Look(_) => work.judge_look(marks, &replies, has_one_clock),
            MarkAction::Renew(id, _) => {
                let (first, names) =
                    (replies.values().next().expect("a shard"), replies.values().flat_map(|it| &it[2..]));
                let names = names.filter(|_| !planted.has(Bug::MessagesUnordered));
                let after = names.map(|number| TicketName { origin: 0, number: *number }).collect();
                marks.published.push(PublishedRenewal { id, after, count: first[0], term: first[1] });
            }
            MarkAction::Flush => {}
        }
    }

    fn judge_look(&self, marks: &mut ShardMarks, found: &BTreeMap<ShardId, Vec<u64>>, has_one_clock: bool) {
        let (time, seen) = (self.clock.time().expect("each lock has told its clock"), &self.seen);
        let what = || format!("at {time}, locks have found {seen:?}, and the shares {found:?}");
        let is_right = |(shard, &[now, deadline, id]): (&ShardId, &[u64; 3])| match found[shard][2] {
            0 if id != 0 => deadline <= time.min(now),
            there => there == id,
        };
        if !seen.iter().all(is_right) {
            marks.broken[0].get_or_insert_with(what);
        } else if let Some(&[_, deadline, id]) = found.values().map(Vec::as_slice).find(|words| words[2] != 0) {
            let may_be_gone = |shard| deadline != FAR && !has_one_clock || marks.evicted.contains(&(shard, id));
            if !found.iter().all(|(shard, words)| words[2] == id || words[2] == 0 && may_be_gone(*shard)) {
                marks.broken[1].get_or_insert_with(what);
            }
        }
    }

    fn check() -> Vec<u8> {
        MarkAction::Look(0).to_bytes()
    }
}

impl TxnWork for MarkWork {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        (self.clock, self.seen) = Default::default();
        let (cells, is_whole) = (self.host.cells.borrow(), self.action == MarkAction::Flush);
        let scope = |keys: &[Vec<u8>; 2]| scope_of(keys.iter().filter(|_| !is_whole).cloned(), MarkWork::check());
        let locks = cells.marks.keys.iter().map(|(shard, keys)| (*shard, LockScope { is_whole, ..scope(keys) }));
        let anchor = cells.marks.keys.keys().nth(self.host.task as usize % cells.marks.keys.len());
        (*anchor.expect("there are so many"), locks.collect())
    }

    async fn run(&mut self, _: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        for (shard, reply) in granted {
            let [now, first_end, id] = words_of(&reply[1..])[..] else { unreachable!("a look has three words") };
            self.seen.entry(shard).or_insert([now, first_end, id])[0] = now;
            self.clock.on_answers([(shard, ShardTime { now, first_end })]);
        }
        let doubts = self.clock.take_doubts();
        if !doubts.is_empty() {
            return WorkVerdict::More(doubts.into_iter().map(|it| (it, scope_of([], MarkWork::check()))).collect());
        }
        let action = match self.action {
            MarkAction::Look(_) if self.planted.has(Bug::TimeOfCoordinator) => {
                MarkAction::Look(self.host.post.borrow().wall_us / 1000)
            }
            MarkAction::Look(_) if !self.planted.has(Bug::TimeOfEachLock) => {
                MarkAction::Look(self.clock.time().unwrap_or(0))
            }
            action => action,
        };
        let shares = self.seen.keys().map(|shard| (*shard, ShardShare::Run(action.to_bytes().into())));
        WorkVerdict::Ready { scope: LockScope::default(), shares: shares.collect() }
    }
}
