//! Finds the addresses of the seeds. Names are looked up again until the node is a member, because a name may get
//! an address at any time.
//!
//! The first lookup happens before the cores start. Later ones run one at a time on a separate thread, because a
//! name server may be slow; core 0 only checks whether the lookup has ended. The pause between them grows from a
//! second to half a minute. A seed whose lookup fails keeps its earlier addresses.
//!
//! A member looks them up only while a name leads to no live member. That may be a first node which returns at another
//! address, and waits for a call. There is no lookup if all seeds are addresses.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};

use gridkv_engine::Millis;

/// Pause after a lookup, at first and at most.
const FIRST_MS: Millis = 1000;
const MOST_MS: Millis = 30_000;
/// The longest pause of a member. A first node that gets no call serves a second cluster meanwhile.
const MEMBER_MS: Millis = 2000;

/// Why a node needs the present addresses of its seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeedNeed {
    /// It is no member.
    ToJoin,
    /// It is a member, and misses a seed. A name without an address is no fault then.
    ToCall,
}

/// The result of a lookup for each seed, in order.
type Answers = Vec<Result<Vec<SocketAddr>, String>>;

/// Looks the seeds up; it may block.
type Resolve = fn(&[String]) -> Answers;

/// The seeds of a node: names and addresses.
#[derive(Debug)]
pub(crate) struct Seeds {
    names: Vec<String>,
    /// The places in `names` that are no addresses, so that a lookup may return something new.
    changing: Vec<usize>,
    known: BTreeMap<usize, Vec<SocketAddr>>,
    resolve: Resolve,
    /// The running lookup.
    answers: Option<flume::Receiver<Answers>>,
    /// When the next lookup begins, and the pause after it.
    next: Option<Millis>,
    pause: Millis,
}

/// Looks names up with the operating system.
fn ask_system(names: &[String]) -> Answers {
    let ask = |name: &String| name.to_socket_addrs().map(Iterator::collect).map_err(|error| error.to_string());
    names.iter().map(ask).collect()
}

impl Seeds {
    /// Looks the seeds of a starting node up, once and now.
    pub(crate) fn look_up(names: &[String]) -> Seeds {
        Seeds::with(names, ask_system)
    }

    fn with(names: &[String], resolve: Resolve) -> Seeds {
        let (known, answers, next) = (BTreeMap::new(), None, None);
        let changing = (0..names.len()).filter(|&at| names[at].parse::<SocketAddr>().is_err()).collect();
        let mut seeds = Seeds { names: names.to_vec(), changing, known, resolve, answers, next, pause: FIRST_MS };
        if !names.is_empty() {
            seeds.learn((seeds.resolve)(names), true);
        }
        seeds
    }

    /// The known addresses, without duplicates.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        let mut all: Vec<SocketAddr> = Vec::new();
        for addr in self.known.values().flatten() {
            if !all.contains(addr) {
                all.push(*addr);
            }
        }
        all
    }

    /// Whether some name has no address with a live member.
    pub(crate) fn has_lost_name(&self, is_alive: impl Fn(SocketAddr) -> bool) -> bool {
        self.changing.iter().any(|at| !self.known.get(at).into_iter().flatten().any(|addr| is_alive(*addr)))
    }

    fn learn(&mut self, answers: Answers, warns: bool) {
        for (at, answer) in answers.into_iter().enumerate() {
            let name = &self.names[at];
            match answer {
                Ok(found) if !found.is_empty() => {
                    self.known.insert(at, found);
                }
                _ if !warns => {}
                answer => {
                    let why = answer.err().unwrap_or_else(|| "it has no address".to_owned());
                    let kept = self.known.contains_key(&at);
                    tracing::warn!(
                        seed = name,
                        why,
                        kept,
                        "the name of a seed cannot be resolved; this node tries again until it is a member"
                    );
                }
            }
        }
        if self.known.is_empty() && warns {
            tracing::warn!("no seed has an address yet: this node cannot join a cluster; it looks them up again");
        }
    }

    /// Continues the lookups while there is a `need`. Returns the addresses when they have changed.
    pub(crate) fn turn(&mut self, now: Millis, need: Option<SeedNeed>) -> Option<Vec<SocketAddr>> {
        if let Some(answers) = &self.answers {
            let answers = match answers.try_recv() {
                Ok(answers) => answers,
                Err(flume::TryRecvError::Empty) => return None,
                // The thread has ended without an answer.
                Err(flume::TryRecvError::Disconnected) => Vec::new(),
            };
            self.answers = None;
            let before = self.addresses();
            self.learn(answers, need == Some(SeedNeed::ToJoin));
            let after = self.addresses();
            if after.len() != before.len() || after.iter().any(|addr| !before.contains(addr)) {
                tracing::info!(addresses = ?after, "the seeds have new addresses");
                return Some(after);
            }
            return None;
        }
        if need.is_none() || self.changing.is_empty() {
            (self.next, self.pause) = (None, FIRST_MS);
            return None;
        }
        let most = if need == Some(SeedNeed::ToJoin) { MOST_MS } else { MEMBER_MS };
        match self.next.map(|next| next.min(now + most)) {
            None => self.next = Some(now + self.pause),
            Some(next) if next <= now => {
                self.pause = (2 * self.pause).min(most);
                self.next = Some(now + self.pause);
                self.answers = self.begin();
            }
            next => self.next = next,
        }
        None
    }

    /// Looks the names up on a separate thread. Returns `None` if no thread can be started; the next turn tries again.
    fn begin(&self) -> Option<flume::Receiver<Answers>> {
        let (to, answers) = flume::bounded(1);
        let (names, resolve) = (self.names.clone(), self.resolve);
        let work = move || drop(to.send(resolve(&names)));
        let thread = std::thread::Builder::new().name("gridkv-seeds".to_owned()).spawn(work);
        thread
            .inspect_err(|error| tracing::warn!(%error, "cannot start a thread to look up the seeds"))
            .ok()
            .map(|_| answers)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const JOIN: Option<SeedNeed> = Some(SeedNeed::ToJoin);

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Runs turns until the running lookup has ended.
    fn end(seeds: &mut Seeds, now: Millis) -> Option<Vec<SocketAddr>> {
        loop {
            let found = seeds.turn(now, JOIN);
            if seeds.answers.is_none() {
                return found;
            }
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_name_is_looked_up_until_it_has_an_address_and_keeps_the_one_it_had() {
        static LOOKS: AtomicUsize = AtomicUsize::new(0);
        let resolve: Resolve = |names| {
            assert_eq!(names.len(), 2);
            let none = || Err("no such name".to_owned());
            match LOOKS.fetch_add(1, Ordering::SeqCst) {
                0 => vec![none(), none()],
                1 => vec![Ok(vec![addr("10.0.0.1:1")]), none()],
                _ => vec![none(), Ok(vec![addr("10.0.0.2:2"), addr("10.0.0.1:1")])],
            }
        };
        let mut seeds = Seeds::with(&names(&["one:1", "two:2"]), resolve);
        assert!(seeds.addresses().is_empty());
        assert_eq!(seeds.turn(100, JOIN), None);
        assert_eq!((seeds.turn(1099, JOIN), seeds.answers.is_some()), (None, false), "not before its time");
        assert_eq!((seeds.turn(1100, JOIN), seeds.answers.is_some()), (None, true));
        assert_eq!(end(&mut seeds, 1100), Some(vec![addr("10.0.0.1:1")]));
        assert_eq!((seeds.turn(3099, JOIN), seeds.answers.is_some()), (None, false), "twice as long");
        assert_eq!((seeds.turn(3100, JOIN), seeds.answers.is_some()), (None, true));
        assert_eq!(end(&mut seeds, 3100), Some(vec![addr("10.0.0.1:1"), addr("10.0.0.2:2")]));
        assert_eq!((seeds.turn(7100, JOIN), seeds.answers.is_some()), (None, true));
        assert_eq!(end(&mut seeds, 7100), None, "nothing new");
        // A member that misses no seed looks nothing up; an expelled one starts again.
        assert_eq!(seeds.turn(1_000_000, None), None);
        assert_eq!((seeds.turn(1_000_001, JOIN), seeds.answers.is_some()), (None, false));
        assert_eq!((seeds.turn(1_001_001, JOIN), seeds.answers.is_some()), (None, true));
    }

    #[test]
    fn lookups_are_half_a_minute_apart_at_most_and_an_end_without_an_answer_is_none() {
        let mut seeds = Seeds::with(&names(&["one:1"]), |_| vec![Err("no".to_owned())]);
        seeds.resolve = |_| panic!("on purpose: the name server's library has a fault");
        let (mut now, mut pauses) = (0, Vec::new());
        for _ in 0..8 {
            seeds.turn(now, JOIN);
            pauses.push(seeds.next.unwrap() - now);
            now = seeds.next.unwrap();
            seeds.turn(now, JOIN);
            assert_eq!(end(&mut seeds, now), None);
        }
        assert_eq!((pauses[0], *pauses.last().unwrap()), (1000, 30_000));
    }

    #[test]
    fn a_member_soon_finds_the_new_address_of_a_name_that_leads_to_no_live_member() {
        let (old, new) = (addr("10.0.0.1:1"), addr("10.0.0.2:1"));
        let mut seeds = Seeds::with(&names(&["one:1"]), |_| vec![Ok(vec![addr("[::1]:1"), addr("10.0.0.1:1")])]);
        assert!(!seeds.has_lost_name(|at| at == old) && seeds.has_lost_name(|at| at == new));
        seeds.resolve = |_| vec![Ok(vec![addr("10.0.0.2:1")])];
        seeds.next = Some(MOST_MS);
        for (now, has_begun) in [(0, false), (MEMBER_MS, true)] {
            assert_eq!((seeds.turn(now, Some(SeedNeed::ToCall)), seeds.answers.is_some()), (None, has_begun));
        }
        assert_eq!(end(&mut seeds, MEMBER_MS), Some(vec![new]));
        assert!(!Seeds::look_up(&names(&["10.0.0.1:1"])).has_lost_name(|_| false), "an address stays what it is");
    }

    #[test]
    fn addresses_are_not_looked_up_again() {
        let mut seeds = Seeds::look_up(&names(&["10.0.0.1:7380", "[::1]:1"]));
        assert_eq!(seeds.addresses(), [addr("10.0.0.1:7380"), addr("[::1]:1")]);
        for now in [0, 100_000] {
            assert_eq!((seeds.turn(now, JOIN), seeds.answers.is_some()), (None, false));
        }
    }
}
