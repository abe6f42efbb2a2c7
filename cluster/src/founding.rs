//! Founding by vote: instances that start together with one configuration agree on which of them founds their
//! cluster.
//!
//! Several times a second, each instance sends its identity and the instance that it follows. A candidate founds
//! the cluster if more than half of the expected instances follow it, itself included. No instance follows two at
//! a time, so there cannot be two founders.
//!
//! ```text
//!   B                       A stands                  C
//!   │◀──── Hello{stands} ───┼──── Hello{stands} ─────▶│
//!   ├─ Hello{follows A} ───▶│ A and B are two of three: it founds
//!   │◀─ JoinAgain{ticket} ──┼─ JoinAgain{ticket} ────▶│ from here on they join a cluster like any other
//! ```
//!
//! The rules and their reasons (`docs/internals/protocols/founding.md` has the proof):
//! - **A vote expires.** The candidate counts it for `VOTE_MS` after it sent the hello that the vote answers. The
//!   voter keeps it for `LEAVE_MS` after it received that hello.
//! - **An instance that has just started may have forgotten a vote.** It gives none until the forgotten one has
//!   expired. Until `LEAVE_MS` it votes only if all expected instances are there and none of them knows a cluster.
//! - **A node that refuses this one may know a cluster.** Nobody votes beside it. One that does not answer may know
//!   a cluster, too, so nobody votes before `LEAVE_MS`.
//! - **Only instances with the same settings count.** The founder's copies and quorums hold for the cluster's
//!   whole life.
//! - **Times are compared on one clock only.** A hello carries the time of the last hello from its receiver, so an
//!   old one proves nothing new.
//!
//! Not here: creating the cluster and joining it ([`crate::control`]).

// rkyv's derive copies the fields of enum variants without their docs.
#![allow(missing_docs)]

use std::collections::BTreeMap;
use std::net::SocketAddr;

use gridkv_engine::Millis;
use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::ids::{NodeId, Now};
use crate::map::Quorums;

/// Interval between hellos.
const HELLO_MS: Millis = 150;
/// How long a vote counts, from when the candidate sent the hello that it answers.
const VOTE_MS: Millis = 1000;
/// How long an instance counts as in sight, from when this one sent the hello that it answers.
const SIGHT_MS: Millis = 700;
/// How long others must be silent before they count as dead: a candidate that is followed, or a cluster that an
/// instance may have forgotten when it started.
const LEAVE_MS: Millis = 10_000;
/// How long a candidate stands before it pauses to let others try, and the longest such pause.
const STAND_MS: Millis = 2000;
/// How long the others wait for the lowest instance in sight to stand before another one does.
const LOWEST_MS: Millis = 600;
/// Most addresses that an instance remembers, and most that a hello names.
const MAX_OTHERS: usize = 1024;
const MAX_NAMED: usize = 32;

/// One incarnation of one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct Instance {
    /// The node.
    pub id: NodeId,
    /// The number of its incarnation.
    pub boot: u64,
}

/// The message of an instance without a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct FoundingHello {
    /// Number of instances that it expects.
    pub expect: u16,
    /// The copies and quorums of a cluster that it would found.
    pub quorums: Quorums,
    /// Its own time, in milliseconds.
    pub sent: u64,
    /// The instance that it last heard at the receiver's address, and the time in that hello.
    pub heard: Option<(Instance, u64)>,
    /// Counts how often it has begun or ended to stand: it stands while this is odd.
    pub term: u64,
    /// The instance that it follows, and that instance's term.
    pub follows: Option<(Instance, u64)>,
    /// Addresses of other instances.
    pub others: Vec<SocketAddr>,
}

/// Seeds that may know a cluster, and have not said so. The driver sees this from its links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DoubtfulSeeds {
    /// A node that runs, but refuses this one.
    pub refusing: Option<SocketAddr>,
    /// An address that neither answers nor rejects the connection.
    pub silent: Option<SocketAddr>,
}

/// Work for the driver.
#[derive(Debug, Default)]
pub struct FoundingOutput {
    /// Hellos to send.
    pub hellos: Vec<(SocketAddr, FoundingHello)>,
    /// Whether this instance founds the cluster. True only once.
    pub founds: bool,
}

/// The state of another instance, from its hellos.
#[derive(Clone, Copy, Debug)]
struct Other {
    who: Instance,
    /// When it was first and last heard.
    first: Millis,
    last: Millis,
    /// The latest time, sent by this instance, that the other one has confirmed while it knew no cluster.
    there: Millis,
    /// The newest time in its hellos.
    sent: u64,
    term: u64,
    /// Its vote for this instance: the term, and when the vote expires.
    vote: (u64, Millis),
}

impl Other {
    fn stands(&self) -> bool {
        self.term % 2 == 1
    }

    fn in_sight(&self, now: Millis) -> bool {
        self.there > 0 && self.there + SIGHT_MS >= now
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    Nobody,
    /// It wants to found, since this time.
    Stands(Millis),
    /// It follows the instance at that address, in that term.
    Follows(SocketAddr, Instance, u64),
    /// A cluster has answered, so it joins.
    Joins,
    /// It founds the cluster.
    Founds,
}

#[derive(Debug)]
pub struct Founding {
    expect: usize,
    quorums: Quorums,
    me: Instance,
    peer: SocketAddr,
    /// Addresses to greet, and the instance that answered at each.
    known: BTreeMap<SocketAddr, Option<Other>>,
    /// When it began to listen.
    since: Option<Millis>,
    /// Since when it was able to choose while nobody stands.
    open_since: Option<Millis>,
    /// It does not stand before this time.
    stands_from: Millis,
    choice: Choice,
    term: u64,
    hello_at: Millis,
    /// Position in the list of addresses for the next hello.
    named: usize,
    /// An instance with other settings: its address, the number of instances that it expects, and its quorums.
    disagrees: Option<(SocketAddr, u16, Quorums)>,
    doubtful: DoubtfulSeeds,
}

impl Founding {
    /// An instance that listens at `peer` and expects `expect` instances, itself included.
    pub fn new(expect: usize, quorums: Quorums, me: Instance, peer: SocketAddr, seeds: &[SocketAddr]) -> Founding {
        let mut founding = Founding {
            expect,
            quorums,
            me,
            peer,
            known: BTreeMap::new(),
            since: None,
            open_since: None,
            stands_from: 0,
            choice: Choice::Nobody,
            term: 0,
            hello_at: 0,
            named: 0,
            disagrees: None,
            doubtful: DoubtfulSeeds::default(),
        };
        founding.set_seeds(seeds);
        founding
    }

    /// Adds addresses of the seeds.
    pub fn set_seeds(&mut self, seeds: &[SocketAddr]) {
        seeds.iter().for_each(|&seed| self.meet(seed));
    }

    /// Sets the seeds that may know a cluster. They delay this instance's vote.
    pub fn set_doubtful(&mut self, seeds: DoubtfulSeeds) {
        self.doubtful = seeds;
    }

    /// This instance goes on as another incarnation. It has not voted since a cluster invited it.
    pub fn set_boot(&mut self, boot: u64) {
        self.me.boot = boot;
    }

    fn meet(&mut self, at: SocketAddr) {
        if at != self.peer && (self.known.len() < MAX_OTHERS || self.known.contains_key(&at)) {
            self.known.entry(at).or_default();
        }
    }

    /// Whether this instance founds the cluster.
    pub fn founds(&self) -> bool {
        self.choice == Choice::Founds
    }

    /// Number of expected instances.
    pub fn expected(&self) -> usize {
        self.expect
    }

    /// The addresses of the other instances in sight.
    pub fn in_sight(&self, now: Millis) -> Vec<SocketAddr> {
        self.known.iter().filter(|(_, o)| o.is_some_and(|o| o.in_sight(now))).map(|(&at, _)| at).collect()
    }

    /// The addresses of the other instances that it has heard, and the numbers of their incarnations.
    pub fn others(&self) -> impl Iterator<Item = (SocketAddr, u64)> + '_ {
        self.known.iter().filter_map(|(&at, other)| Some((at, (*other)?.who.boot)))
    }

    /// A text that says what this instance waits for.
    pub fn waits_for(&self, now: Now) -> String {
        let Founding { expect, .. } = self;
        match self.disagrees {
            Some((at, _, theirs)) if theirs != self.quorums => {
                let own = self.quorums;
                return format!("{at} wants {theirs}, and this node {own}: give all the same replicas and quorums");
            }
            Some((at, theirs, _)) => {
                return format!("{at} expects {theirs} nodes and this one {expect}: give all the same expect_nodes");
            }
            None => {}
        }
        if let Some(at) = self.doubtful.refusing {
            return format!(
                "{at} refuses this node, and may know a cluster: no new cluster is bootstrapped while it runs"
            );
        }
        let seen = self.in_sight(now.mono);
        if 2 * (seen.len() + 1) > *expect {
            let missing = match self.doubtful.silent {
                Some(at) => format!("{at} does not answer; it"),
                None => format!("{} of {expect} nodes are here; another one", seen.len() + 1),
            };
            let seconds = LEAVE_MS / 1000;
            return format!(
                "{missing} may know a cluster and may only be slow, so the bootstrap waits for {seconds} s"
            );
        }
        let names: Vec<String> = seen.iter().take(MAX_NAMED).map(ToString::to_string).collect();
        let others = if names.is_empty() { "no other one".to_owned() } else { names.join(", ") };
        format!(
            "no node knows a cluster; this one sees {others}, and needs more than half of {expect} to bootstrap one: start \
             the others, or check --seed"
        )
    }

    /// A member of a cluster has answered: this instance joins it, and will not found one.
    pub fn on_cluster(&mut self) {
        if self.choice != Choice::Founds {
            self.end_standing();
            self.choice = Choice::Joins;
        }
    }

    /// The cluster that had answered is silent. This instance starts again from the beginning.
    pub fn on_cluster_lost(&mut self, now: Now) {
        if self.choice == Choice::Joins {
            (self.choice, self.since, self.open_since) = (Choice::Nobody, Some(now.mono), None);
        }
    }

    /// How long it pauses to let others try. This differs between instances and between terms.
    fn pause(&self) -> Millis {
        let mut bytes = [0; 24];
        bytes[..16].copy_from_slice(&self.me.id.0.to_le_bytes());
        bytes[16..].copy_from_slice(&self.term.to_le_bytes());
        xxh3_64(&bytes) % STAND_MS
    }

    fn end_standing(&mut self) {
        if self.term % 2 == 1 {
            self.term += 1;
        }
    }

    /// Handles a hello from an instance without a cluster at that address.
    pub fn on_hello(
        &mut self,
        now: Now,
        from: Instance,
        at: SocketAddr,
        hello: &FoundingHello,
        out: &mut FoundingOutput,
    ) {
        if from.id == self.me.id || at == self.peer {
            return;
        }
        if usize::from(hello.expect) != self.expect || hello.quorums != self.quorums {
            self.disagrees = Some((at, hello.expect, hello.quorums));
            return;
        }
        self.disagrees.take_if(|(other, ..)| *other == at);
        hello.others.iter().take(MAX_NAMED).for_each(|&other| self.meet(other));
        self.meet(at);
        let Some(known) = self.known.get_mut(&at) else { return };
        // The last time that it heard from this incarnation. A time in the future cannot be true.
        let heard = hello.heard.filter(|(who, at)| *who == self.me && *at <= now.mono).map_or(0, |(_, at)| at);
        if let Some(former) = known.filter(|other| other.who != from) {
            // An address has one incarnation at a time. If the sender has heard a hello from after the former instance
            // appeared, the sender is the newer one.
            if heard <= former.first && former.last + LEAVE_MS > now.mono {
                return;
            }
            *known = None;
            if matches!(self.choice, Choice::Follows(_, who, _) if who == former.who) {
                self.choice = Choice::Nobody;
            }
        }
        let new = Other { who: from, first: now.mono, last: 0, there: 0, sent: 0, term: 0, vote: (0, 0) };
        let other = known.get_or_insert(new);
        other.last = now.mono;
        other.there = other.there.max(heard);
        other.sent = other.sent.max(hello.sent);
        other.term = other.term.max(hello.term);
        if let Some((who, term)) = hello.follows
            && who == self.me
        {
            other.vote = other.vote.max((term, heard + VOTE_MS));
        }
        if matches!(self.choice, Choice::Follows(_, who, term) if who == from && hello.term > term) {
            // It has stopped standing, and will never stand again in that term.
            self.choice = Choice::Nobody;
        }
        self.choose(now.mono, out);
    }

    /// Number of instances in sight that have confirmed hearing this one at `since` or later, this one included.
    fn seen(&self, now: Millis, since: Millis) -> usize {
        1 + self.known.values().flatten().filter(|o| o.in_sight(now) && o.there >= since).count()
    }

    fn choose(&mut self, now: Millis, out: &mut FoundingOutput) {
        let standing = self.known.iter().filter_map(|(&at, other)| Some((at, (*other)?)));
        let standing = standing.filter(|(_, other)| other.stands() && other.in_sight(now));
        let lowest = standing.min_by_key(|(_, other)| other.who);
        match self.choice {
            Choice::Nobody => {
                let since = *self.since.get_or_insert(now);
                // By now, a vote from a former incarnation of this instance has expired, and nobody has founded a
                // cluster with it.
                let all = self.seen(now, since + VOTE_MS + 1) >= self.expect && now > since + VOTE_MS;
                let all = all && self.doubtful.silent.is_none();
                let most = 2 * self.seen(now, 0) > self.expect && now >= since + LEAVE_MS;
                if !all && !most || self.doubtful.refusing.is_some() {
                    self.open_since = None;
                    return;
                }
                if let Some((at, other)) = lowest {
                    self.choice = Choice::Follows(at, other.who, other.term);
                    self.hello_at = now;
                    return;
                }
                let open = *self.open_since.get_or_insert(now);
                let is_lowest = self.known.values().flatten().all(|o| !o.in_sight(now) || self.me < o.who);
                if now >= self.stands_from && (is_lowest || now >= open + LOWEST_MS) {
                    self.term += 1;
                    self.choice = Choice::Stands(now);
                    self.hello_at = now;
                    self.count(now, out);
                }
            }
            Choice::Stands(since) => {
                if let Some((at, other)) = lowest.filter(|(_, other)| other.who < self.me) {
                    self.end_standing();
                    self.choice = Choice::Follows(at, other.who, other.term);
                    self.hello_at = now;
                } else if now >= since + STAND_MS {
                    self.end_standing();
                    self.stands_from = now + self.pause();
                    (self.choice, self.open_since, self.hello_at) = (Choice::Nobody, None, now);
                } else {
                    self.count(now, out);
                }
            }
            Choice::Follows(at, who, _) => {
                let last = self.known.get(&at).and_then(|o| *o).filter(|o| o.who == who).map_or(0, |o| o.last);
                if now > last + LEAVE_MS {
                    (self.choice, self.open_since) = (Choice::Nobody, None);
                }
            }
            Choice::Joins | Choice::Founds => {}
        }
    }

    fn count(&mut self, now: Millis, out: &mut FoundingOutput) {
        let votes = self.known.values().flatten().filter(|o| o.vote.0 == self.term && o.vote.1 >= now).count();
        if 2 * (1 + votes) > self.expect {
            self.choice = Choice::Founds;
            out.founds = true;
        }
    }

    /// When to call [`Founding::on_deadline`].
    pub fn next_deadline(&self) -> Option<Millis> {
        (self.choice != Choice::Founds).then_some(self.hello_at)
    }

    /// Sends hellos when they are due, and re-evaluates the choice.
    pub fn on_deadline(&mut self, now: Now, out: &mut FoundingOutput) {
        let now = now.mono;
        self.choose(now, out);
        if self.hello_at > now || self.founds() {
            return;
        }
        self.hello_at = now + HELLO_MS;
        let heard: Vec<SocketAddr> = self.known.iter().filter(|(_, o)| o.is_some()).map(|(&at, _)| at).collect();
        let named = heard.len().min(MAX_NAMED);
        let others: Vec<SocketAddr> = heard.iter().cycle().skip(self.named).take(named).copied().collect();
        self.named = (self.named + named) % heard.len().max(1);
        let follows = match self.choice {
            Choice::Follows(_, who, term) => Some((who, term)),
            _ => None,
        };
        let joins = self.choice == Choice::Joins;
        for (&at, other) in &self.known {
            // An instance that has heard of a cluster must not count as one that knows none. It keeps asking until
            // it is a member.
            let heard = other.filter(|_| !joins).map(|other| (other.who, other.sent));
            let (expect, quorums, term, others) = (self.expect as u16, self.quorums, self.term, others.clone());
            out.hellos.push((at, FoundingHello { expect, quorums, sent: now, heard, term, follows, others }));
        }
    }

    /// Checks the invariants.
    pub fn invariants(&self) {
        assert!(self.known.len() <= MAX_OTHERS, "known addresses are bounded");
        let stands = matches!(self.choice, Choice::Stands(_) | Choice::Founds);
        assert_eq!(stands, self.term % 2 == 1, "the term says whether it stands");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const Q: Quorums = Quorums { n: 3, w: 2, r: 2 };

    fn instance(n: u64) -> Instance {
        Instance { id: NodeId(n.into()), boot: n }
    }

    fn at(n: u8) -> SocketAddr {
        ([10, 0, 0, n], 7380).into()
    }

    fn now(mono: Millis) -> Now {
        Now { mono, wall: 0 }
    }

    /// The hello of an instance that heard the first one at `heard`.
    fn hello(heard: Millis, term: u64, follows: Option<(Instance, u64)>) -> FoundingHello {
        let heard = Some((instance(1), heard));
        FoundingHello { expect: 3, quorums: Q, sent: 1, heard, term, follows, others: Vec::new() }
    }

    /// The first of three instances, which has been standing since 1200 ms.
    fn candidate() -> Founding {
        let mut first = Founding::new(3, Q, instance(1), at(1), &[at(2), at(3)]);
        let mut out = FoundingOutput::default();
        first.on_deadline(now(0), &mut out);
        for (peer, other) in [(2, instance(2)), (3, instance(3))] {
            first.on_hello(now(1200), other, at(peer), &hello(1150, 0, None), &mut out);
        }
        assert_eq!((first.choice, out.founds), (Choice::Stands(1200), false));
        first
    }

    #[test]
    fn a_vote_counts_only_if_it_answers_what_was_said_a_moment_ago() {
        let vote = |term| Some((instance(1), term));
        for (heard, follows, founds) in
            [(1210, vote(1), true), (1210, vote(3), false), (150, vote(1), false), (5000, vote(1), false)]
        {
            let (mut first, mut out) = (candidate(), FoundingOutput::default());
            first.on_hello(now(1250), instance(2), at(2), &hello(heard, 0, follows), &mut out);
            assert_eq!(out.founds, founds, "heard at {heard}, {follows:?}");
            first.invariants();
        }
    }

    #[test]
    fn whoever_follows_stays_until_the_candidate_gives_up_or_is_dead() {
        let follower = || {
            let (mut first, mut out) = (candidate(), FoundingOutput::default());
            first.end_standing();
            first.choice = Choice::Follows(at(2), instance(2), 1);
            first.on_hello(now(1300), instance(2), at(2), &hello(1250, 1, None), &mut out);
            first
        };
        let stays = |first: &Founding| first.choice == Choice::Follows(at(2), instance(2), 1);
        let mut out = FoundingOutput::default();

        let mut first = follower();
        first.on_hello(now(1400), instance(2), at(2), &hello(1100, 0, None), &mut out);
        assert!(stays(&first), "it said so before it stood");
        first.on_hello(now(1400), instance(2), at(2), &hello(1350, 2, None), &mut out);
        assert!(!stays(&first), "it stands no more");

        let mut first = follower();
        first.on_hello(now(1400), instance(9), at(2), &hello(1100, 0, None), &mut out);
        assert!(stays(&first), "who was at that address before says nothing about who is there now");
        first.on_hello(now(1400), instance(9), at(2), &hello(1350, 0, None), &mut out);
        assert!(!stays(&first), "another one has its address");

        let mut first = follower();
        first.on_deadline(now(11_300), &mut out);
        assert!(stays(&first));
        first.on_deadline(now(11_301), &mut out);
        assert!(!stays(&first), "it was silent for too long");
    }
}
