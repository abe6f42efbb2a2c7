//! The *marks* of a world with transactions: one key in each shard with lists, which expires, is evicted, and is
//! flushed.
//!
//! Transactions renew all marks with one id and one deadline, flush them under locks of whole shards, or look at them.
//!
//! | what must hold | unless |
//! |---|---|
//! | a mark that a lock has found is there for the share, until the transaction's time | |
//! | no mark ends before the clock of its own primary says so | |
//! | a look finds one id in all shards, or in none | a mark was evicted, clocks differ, or a loss is counted |
//! | a subscriber gets the messages of renewals in the order of their commits | a primary has changed between them |
//!
//! Not here: those transactions (`mark_work`), when they run, and the evictions (`world/log/marks.rs`).

use std::collections::{BTreeMap, BTreeSet};

use gridkv_cluster::log::RequestRun;
use gridkv_cluster::spanning::step::PASSED;
use gridkv_cluster::spanning::tickets::{LastPublishers, TicketLine, TicketName};
use gridkv_engine::Millis;
use gridkv_engine::hash::{Keyspace, ShardId};

use crate::random::Random;

/// No other request begins so.
const MARK: [u8; 8] = [250; 8];
/// The deadline of a mark that no clock reaches.
pub const FAR: Millis = 1 << 46;

/// What a transaction does with all marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkAction {
    /// It reads them at this time; with 0, at that of the primary.
    Look(Millis),
    /// It writes an id with a deadline, and publishes a message.
    Renew(u64, Millis),
    /// It deletes them.
    Flush,
}

pub(super) fn words_of(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).collect()
}

impl MarkAction {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let words = match self {
            MarkAction::Look(time) => [0, time, 0],
            MarkAction::Renew(id, deadline) => [1, id, deadline],
            MarkAction::Flush => [2, 0, 0],
        };
        [&MARK, words.map(u64::to_le_bytes).as_flattened()].concat()
    }

    /// `None` if it is another request.
    pub fn read(request: &[u8]) -> Option<MarkAction> {
        Some(match words_of(request.strip_prefix(&MARK)?)[..] {
            [0, time, _] => MarkAction::Look(time),
            [1, id, deadline] => MarkAction::Renew(id, deadline),
            _ => MarkAction::Flush,
        })
    }
}

/// A renewal that has got all its replies.
#[derive(Clone, Debug)]
pub(super) struct PublishedRenewal {
    pub(super) id: u64,
    pub(super) after: Vec<TicketName>,
    /// Of the first shard: how many renewals it had run, and in which term.
    pub(super) count: u64,
    pub(super) term: u64,
}

#[derive(Debug, Default)]
pub struct ShardMarks {
    /// By shard: the mark, and a key that counts its renewals.
    pub keys: BTreeMap<ShardId, [Vec<u8>; 2]>,
    /// The shards and ids of those that were evicted.
    pub evicted: BTreeSet<(ShardId, u64)>,
    /// By shard and term.
    publishers: BTreeMap<(ShardId, u64), LastPublishers>,
    pub(super) published: Vec<PublishedRenewal>,
    /// The first broken rule, and the first that a loss would excuse.
    pub broken: [Option<String>; 2],
}

impl ShardMarks {
    /// For these shards.
    pub fn new(keyspace: Keyspace, shards: &[u16]) -> ShardMarks {
        let keys_of = |shard: &u16| {
            let all = (0..).map(|number| format!("mark{number}").into_bytes());
            let mut own = all.filter(|key| keyspace.shard(keyspace.locate(key)).0 == *shard);
            (ShardId(*shard), [(); 2].map(|()| own.next().expect("there is no last number")))
        };
        ShardMarks { keys: shards.iter().map(keys_of).collect(), ..ShardMarks::default() }
    }

    /// Runs a check or a share on the primary of a term. The words of a look are its clock, the deadline and the id.
    pub fn run(&mut self, run: RequestRun<'_>, (action, term): (MarkAction, u64), reply: &mut Vec<u8>) {
        let (RequestRun { store, shard, wall, .. }, sound) = (run, "such a world has no limits");
        let [mark, counter] = &self.keys[&shard];
        let (hash, word) = (store.locate(mark), |value: &[u8]| words_of(value)[0]);
        let mut words = Vec::new();
        match action {
            MarkAction::Look(time) => {
                let found = store.peek(hash, mark, if time == 0 { wall } else { time });
                words = found.map_or(vec![wall, Millis::MAX, 0], |it| vec![wall, it.expires_at, word(it.value)]);
            }
            MarkAction::Renew(id, deadline) => {
                let count = 1 + store.peek(store.locate(counter), counter, 0).map_or(0, |it| word(it.value));
                store.set(store.locate(counter), counter, &count.to_le_bytes(), 0, wall).expect(sound);
                store.set(hash, mark, &id.to_le_bytes(), deadline, wall).expect(sound);
                let publishers = self.publishers.entry((shard, term)).or_default();
                let before = publishers.note(0, TicketName { origin: 0, number: id }, [hash].into_iter());
                words.extend([count, term].into_iter().chain(before.iter().map(|name| name.number)));
            }
            MarkAction::Flush => _ = store.delete(hash, mark, wall).expect(sound),
        }
        reply.push(PASSED);
        reply.extend(words.into_iter().flat_map(u64::to_le_bytes));
    }

    /// Lets the messages reach a node in any order. Returns two that its subscribers get the wrong way round.
    pub fn wrong_order(&self, random: &mut Random) -> Option<String> {
        let (mut line, mut arrivals) = (TicketLine::default(), Vec::from_iter(&self.published));
        while !arrivals.is_empty() {
            let next = arrivals.swap_remove(random.below(arrivals.len() as u64) as usize);
            line.add(0, Some(TicketName { origin: 0, number: next.id }), next.after.clone(), next);
        }
        line.give_up(0, true);
        let places = BTreeMap::from_iter(line.ready.iter().enumerate().map(|(at, it)| ((it.term, it.count), at)));
        let is_late = |&(&(term, count), at): &(&(u64, u64), &usize)| {
            places.get(&(term, count + 1)).is_some_and(|next| next < at)
        };
        let (&(term, count), _) = places.iter().find(is_late)?;
        Some(format!("in term {term}, the message of renewal {count} comes behind that of the next"))
    }
}
