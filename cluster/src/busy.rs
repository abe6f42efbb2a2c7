//! The heartbeat of a node, which tells a busy or resting core from a dead one.
//!
//! A core that runs a long script sends nothing, and neither does one that rests. But its process lives, so another
//! thread can speak for it. That thread watches each core with a [`StallWatch`], and sends all members one
//! [`BusyNotice`] ten times a second. It names the cores that are late or held up; all others are well. A frozen or
//! killed process sends none.
//!
//! ```text
//!   core      ── beat ──┤ long work ····························· no progress for the longest work allowed ···
//!   watcher     well      busy    busy    busy    busy    busy    stuck    stuck
//!   others      rest      no doubt, no suspicion, no timeout      doubt after the usual silence
//! ```
//!
//! A heartbeat only delays a failover or a timeout, so no rule of safety depends on it. It is a datagram, and may be
//! lost. Without it the cores ask each other, so a missing one alone replaces no primary.
//!
//! Heartbeats also go to the seeds that are no members. A first node that has restarted finds its cluster by them.
//!
//! Not here: what the others do with it (`control/busy.rs`, `log/shards/rest.rs`), and the thread (the driver).

use std::net::SocketAddr;

use bytes::{Buf, BufMut};
use gridkv_engine::Millis;

use crate::ids::NodeNo;
use crate::map::Map;
use crate::planted::{Bug, Planted};

/// A core that is late by so much is announced.
pub const LATE_MS: Millis = 50;
/// The time between two heartbeats.
pub const NOTICE_MS: Millis = 100;
/// A core counts as busy until three further heartbeats are missing.
pub(crate) const BUSY_HOLDS_MS: Millis = 4 * NOTICE_MS;
/// A core that shows no progress for so long is stuck, unless the operator allows longer work.
pub const LONGEST_WORK_MS: Millis = 5000;
/// If the watcher has not looked for longer, its process stood still. That time is not the core's work.
const LONGEST_STEP_MS: Millis = 3 * NOTICE_MS;

const MAGIC: [u8; 2] = *b"GB";
/// The bit of a core's number that says [`CoreStall::Stuck`].
const STUCK: u16 = 1 << 15;
/// The bit that says that a core is held up.
const HELD_UP: u16 = 1 << 14;
/// Most cores that fit into a datagram.
const MOST_CORES: usize = 600;
/// Most seeds that get heartbeats.
const MOST_SEEDS: usize = 16;

/// Why a core is late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoreStall {
    /// It works, or waits for a CPU.
    Busy,
    /// It has shown no progress for longer than any work may take.
    Stuck,
}

/// What a watcher can see of a core that is late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoreSigns {
    /// When it should have been back.
    pub due: Millis,
    /// A number that long work changes between its steps.
    pub progress: u64,
    /// How long its thread has waited for a CPU, in all its life.
    pub queued_ms: Millis,
    /// How long one step may take.
    pub longest_ms: Millis,
}

/// Decides whether a late core is busy or stuck.
#[derive(Clone, Copy, Debug, Default)]
pub struct StallWatch {
    looked_at: Millis,
    /// The signs at the last progress, and the time since then in which the process ran.
    step: Option<(CoreSigns, Millis)>,
    planted: Planted,
}

impl StallWatch {
    /// A watch that breaks a rule on purpose.
    pub fn with(planted: Planted) -> StallWatch {
        StallWatch { planted, ..StallWatch::default() }
    }

    /// Looks at a core that is late. Returns why, and by how much it has become later since the last look.
    pub fn look(&mut self, now: Millis, signs: CoreSigns) -> (CoreStall, Millis) {
        let since = std::mem::replace(&mut self.looked_at, now).max(signs.due);
        let passed = now.saturating_sub(since).min(LONGEST_STEP_MS);
        self.step.take_if(|(first, _)| (first.due, first.progress) != (signs.due, signs.progress));
        let (first, took) = self.step.get_or_insert((signs, 0));
        *took += passed;
        let worked = took.saturating_sub(signs.queued_ms.saturating_sub(first.queued_ms));
        let is_stuck = worked > signs.longest_ms && !self.planted.has(Bug::StuckCoreStaysBusy);
        (if is_stuck { CoreStall::Stuck } else { CoreStall::Busy }, passed)
    }
}

/// An incarnation's heartbeat, with its cores that are not well.
///
/// ```text
///   "GB" | cluster: u64 | boot: u64 | incarnation: u16 |
///   for each such core its number: u16, with the bits stuck, held up
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BusyNotice {
    pub(crate) cluster: u64,
    pub(crate) boot: u64,
    /// The sender.
    pub incarnation: NodeNo,
    /// The numbers of the late cores.
    pub cores: Vec<(u16, CoreStall)>,
    /// The numbers of the cores that a peer leaves without an answer.
    pub held_up: Vec<u16>,
}

impl BusyNotice {
    /// The notice of a member, without cores so far, and the addresses of the others.
    pub fn of_member(map: &Map, me: NodeNo) -> Option<(BusyNotice, Vec<SocketAddr>)> {
        let boot = map.present().find(|member| member.no == me)?.about.boot;
        let others = map.present().filter(|member| member.no != me).map(|member| member.about.peer).collect();
        Some((
            BusyNotice { cluster: map.cluster, boot, incarnation: me, cores: Vec::new(), held_up: Vec::new() },
            others,
        ))
    }

    /// A member's notice for those of its seeds that get none from [`BusyNotice::of_member`], and their addresses.
    pub fn for_seeds(map: &Map, me: NodeNo, seeds: &[SocketAddr]) -> Option<(BusyNotice, Vec<SocketAddr>)> {
        let own = &map.present().find(|member| member.no == me)?.about;
        let told = BusyNotice::of_member(map, me).map(|(_, others)| others).unwrap_or_default();
        let seeds = seeds.iter().copied().filter(|seed| *seed != own.peer && !told.contains(seed)).take(MOST_SEEDS);
        let notice =
            BusyNotice { cluster: map.cluster, boot: own.boot, incarnation: me, cores: vec![], held_up: vec![] };
        Some((notice, Vec::from_iter(seeds))).filter(|(_, seeds)| !seeds.is_empty())
    }

    /// Whether any core is busy, and not stuck.
    pub fn has_busy_core(&self) -> bool {
        self.cores.iter().any(|&(_, stall)| stall == CoreStall::Busy)
    }

    /// Its datagram.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64(self.cluster);
        bytes.put_u64(self.boot);
        bytes.put_u16(self.incarnation.0);
        let late = self.cores.iter().map(|&(core, stall)| if stall == CoreStall::Stuck { core | STUCK } else { core });
        let held_up = self.held_up.iter().map(|core| core | HELD_UP);
        late.chain(held_up).take(MOST_CORES).for_each(|number| bytes.put_u16(number));
        bytes
    }

    /// Reads a datagram, if it is a notice.
    pub(crate) fn decode(bytes: &[u8]) -> Option<BusyNotice> {
        let mut bytes = bytes.strip_prefix(&MAGIC)?;
        let (cluster, boot, incarnation) =
            (bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?, bytes.try_get_u16().ok()?);
        let (cores, []) = bytes.as_chunks() else { return None };
        let core = |number: u16| (number & !STUCK, if number < STUCK { CoreStall::Busy } else { CoreStall::Stuck });
        let numbers = cores.iter().copied().map(u16::from_be_bytes);
        let held_up = numbers.clone().filter(|number| number & HELD_UP != 0).map(|number| number ^ HELD_UP).collect();
        let cores = numbers.filter(|number| number & HELD_UP == 0).map(core).collect();
        Some(BusyNotice { cluster, boot, incarnation: NodeNo(incarnation), cores, held_up })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::testing::three;
    use crate::recorded::assert_recorded;

    /// When a core that is late from the time 0 on is first called stuck, with the signs for each time.
    fn stuck_at(looks: impl Iterator<Item = Millis>, signs: impl Fn(Millis) -> (u64, Millis)) -> Option<Millis> {
        let mut watch = StallWatch::default();
        looks.take_while(|&now| now < 100_000).find(|&now| {
            let (progress, queued_ms) = signs(now);
            watch.look(now, CoreSigns { due: 0, progress, queued_ms, longest_ms: 5000 }).0 == CoreStall::Stuck
        })
    }

    #[test]
    fn a_core_is_stuck_after_the_longest_work_without_progress() {
        let looks = || (100..).step_by(100);
        assert_eq!(stuck_at(looks(), |_| (7, 0)), Some(5100));
        assert_eq!(stuck_at(looks(), |now| (now / 4000, 0)), None, "each step is short enough");
        assert_eq!(stuck_at(looks(), |now| (now.min(9000), 0)), Some(14_000));
        assert_eq!(stuck_at(looks(), |now| (7, now * 3 / 4)), Some(19_800), "it has a quarter of a CPU");
        assert_eq!(stuck_at(looks().filter(|now| !(1000..60_000).contains(now)), |_| (7, 0)), Some(63_900), "frozen");
    }

    #[test]
    fn each_seed_but_the_sender_gets_one_heartbeat() {
        let (map, gone) = (three(), SocketAddr::from(([10, 9, 9, 9], 7380)));
        let seeds = [map.members[0].about.peer, map.members[1].about.peer, gone];
        let called = |map: &Map, me| BusyNotice::for_seeds(map, NodeNo(me), &seeds).map(|(_, to)| to);
        assert_eq!((called(&map, 2), called(&map, 0)), (Some(vec![gone]), None));
    }

    #[test]
    fn a_notice_has_its_recorded_bytes() {
        let map = three();
        let (own, others) = BusyNotice::of_member(&map, NodeNo(2)).unwrap();
        assert_eq!(others, [1, 3].map(|no| map.member(NodeNo(no)).unwrap().about.peer));
        let notice = BusyNotice { cores: vec![(0, CoreStall::Busy), (3, CoreStall::Stuck)], ..own.clone() };
        let samples = [notice.clone(), own, BusyNotice { held_up: vec![0, 19], ..notice }];
        assert_recorded("busy-8.txt", &samples, |notice, to| to.extend(notice.encode()));
        assert_eq!(samples.each_ref().map(|it| BusyNotice::decode(&it.encode())), samples.clone().map(Some));
        let bytes = samples[0].encode();
        assert_eq!([0, 2, 19, 21].map(|len| BusyNotice::decode(&bytes[..len])), [const { None }; 4]);
    }
}
