//! Probes each member twice a second, and tells all of them what the probes show.
//!
//! ```text
//!   Probe{sent, what the sender sees of all members} ──▶
//!                                                    ◀── Echo{sent, the pace of the receiver's cores}
//! ```
//!
//! Probes take the link between the first cores, so they meet what requests meet. Gossip does not: it goes round a
//! broken link, and waits seconds for a slow member.
//!
//! - Probes are counted, not seconds, so a node that stood still blames nobody.
//! - A link is broken only if a third member vouches for its other end, in two rounds. Otherwise that end is silent for
//!   all, which is a matter of failover.
//! - A stall gives one sample, however long it is; and none if either end has done long work meanwhile.
//!
//! Not here: when a link is lossy (`losses`), and what follows from the sightings of all
//! ([`crate::health::NetworkFindings`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use gridkv_engine::Millis;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::calls::is_member;
use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::losses::{FEW_PINGS, LATE_MS, LinkLosses};
use super::message::{Body, NodePace, Sender};
use super::pings::LinkPing;
use crate::health::{NetworkFindings, NetworkJudge, ProbedLink, Sighting};
use crate::ids::{NodeNo, Now};
use crate::map::Map;
use crate::planted::{Bug, Planted};

/// The mean time between two rounds, and by how much it varies. Rounds in step with a limit of CPU time would always
/// meet the same moment of its period.
const ROUND_MS: Millis = 500;
const JITTER_MS: Millis = 100;
/// A member is silent when it has left so many probes unanswered. The last of them has only just left.
const SILENT: u8 = 4;
/// What a member has said holds for so long.
const FRESH_MS: Millis = 3 * (ROUND_MS + JITTER_MS);
/// The usual delay is the median of so many samples, and needs that many.
const SAMPLES: usize = 11;
const FEWEST_SAMPLES: usize = 7;
/// A sample counts for so long.
const SAMPLE_MS: Millis = 15_000;
/// Most members that get many pings in one round. All answers must fit into the socket.
const MOST_MEASURED: usize = 4;
/// A member's word that a link is lossy holds for so long. It may come over that link.
const LOSSY_MS: Millis = 5000;

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Millis,
    round_trip_ms: u16,
    delay_ms: u16,
    is_of_disk: bool,
}

/// What this node knows of one member.
#[derive(Debug, Default)]
struct ProbedMember {
    /// Probes since its last echo, or since its node has said that it is busy.
    unanswered: u8,
    has_echoed: bool,
    /// The value of `unanswered` at which a third member has first vouched for it.
    vouched_at: Option<u8>,
    /// Since when the link is broken.
    broken_at: Option<Millis>,
    losses: LinkLosses,
    /// The other ends of its lossy links, and when it has named them.
    lossy_ends: (Vec<NodeNo>, Millis),
    /// The oldest first.
    samples: VecDeque<Sample>,
    /// Its last round trip without a queue of load.
    unloaded_ms: u16,
    /// When the last echo came that could be a sample, and the counts of long work of both ends then.
    timed: Option<(Millis, [u32; 2])>,
    /// What it has last said, and when.
    sightings: (Vec<Sighting>, Millis),
}

impl ProbedMember {
    fn median(&self, fewest: usize, of: fn(&Sample) -> u16) -> Option<u16> {
        let mut all = Vec::from_iter(self.samples.iter().map(of));
        all.sort_unstable();
        all.get(all.len() / 2).copied().filter(|_| all.len() >= fewest)
    }

    fn sighting(&self, node: NodeNo) -> Sighting {
        let link = match () {
            () if self.broken_at.is_some() => ProbedLink::Broken,
            () if self.has_echoed => ProbedLink::Answers,
            () => ProbedLink::Silent,
        };
        let writes = self.samples.iter().any(|sample| sample.is_of_disk);
        Sighting { node, link, delay_ms: self.median(FEWEST_SAMPLES, |sample| sample.delay_ms), writes }
    }

    /// A third member has got its echo. Returns whether that shows the link to be broken.
    fn on_vouched(&mut self, now: Millis) -> bool {
        let is_shown =
            self.unanswered + 1 >= SILENT && *self.vouched_at.get_or_insert(self.unanswered) < self.unanswered;
        let is_news = is_shown && self.broken_at.is_none();
        self.broken_at = self.broken_at.or(is_news.then_some(now));
        is_news
    }
}

fn broken(sightings: &[Sighting]) -> impl Iterator<Item = NodeNo> {
    sightings.iter().filter(|sighting| sighting.link == ProbedLink::Broken).map(|sighting| sighting.node)
}

#[derive(Debug, Default)]
pub(super) struct MemberProbes {
    pub(super) own_pace: NodePace,
    members: BTreeMap<NodeNo, ProbedMember>,
    round_at: Option<Millis>,
    /// A link has broken or is mended, so the findings are due before the next round.
    has_news: bool,
    judge: NetworkJudge,
    findings: Arc<NetworkFindings>,
}

impl MemberProbes {
    /// `slow_ms` is [`crate::planner::PlannerSettings::slow_after_ms`].
    pub(super) fn new(slow_ms: Millis) -> MemberProbes {
        let mut probes = MemberProbes::default();
        probes.judge.slow_ms = slow_ms;
        probes
    }

    pub(super) fn plant(&mut self, planted: Planted) {
        self.judge.planted = planted;
    }

    pub(super) fn findings(&self) -> &Arc<NetworkFindings> {
        &self.findings
    }

    /// Begins the rounds, if this incarnation has others to probe.
    pub(super) fn on_map(&mut self, now: Now, incarnation: &OwnIncarnation) {
        if probed_map(incarnation).is_some() {
            self.round_at.get_or_insert(now.mono);
        }
    }

    /// Returns the members that owe this node an echo, and answer the sender.
    pub(super) fn on_probe(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        (sender, sent, sightings): (&Sender, u64, Vec<Sighting>),
        out: &mut ControlOutput,
    ) -> Vec<NodeNo> {
        let mut vouched = Vec::new();
        if !is_member(incarnation, sender)
            || incarnation.map().is_none_or(|map| sightings.len() > 2 * map.members.len())
        {
            return vouched;
        }
        incarnation.send(sender.peer, Body::Echo { sent, pace: self.own_pace }, out);
        let vouches =
            |it: &&Sighting| it.link == ProbedLink::Answers || self.judge.planted.has(Bug::LinkBreaksUnvouched);
        for sighting in sightings.iter().filter(vouches) {
            if let Some(member) = self.members.get_mut(&sighting.node).filter(|member| member.unanswered > 1) {
                self.has_news |= member.on_vouched(now.mono);
                vouched.push(sighting.node);
            }
        }
        if let Some(member) = self.members.get_mut(&sender.no) {
            self.has_news |= !broken(&member.sightings.0).eq(broken(&sightings));
            member.sightings = (sightings, now.mono);
        }
        vouched
    }

    pub(super) fn on_echo(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        sender: &Sender,
        sent: Millis,
        pace: NodePace,
    ) {
        let Some(member) = self.members.get_mut(&sender.no).filter(|_| is_member(incarnation, sender)) else { return };
        self.has_news |= member.broken_at.is_some() || member.unanswered >= SILENT;
        if let Some(broken_at) = member.broken_at.take() {
            member.losses.on_mended(now.mono, broken_at);
        }
        let fastest = member.samples.iter().map(|sample| sample.round_trip_ms).min().unwrap_or(0);
        if now.mono.saturating_sub(sent) >= fastest.saturating_add(LATE_MS).into() {
            member.losses.on_doubt(now.mono);
        }
        (member.unanswered, member.has_echoed, member.vouched_at) = (0, true, None);
        if sent > now.mono || member.timed.is_some_and(|(at, _)| sent < at) {
            return;
        }
        let works = [self.own_pace.long_works, pace.long_works];
        let has_worked = member.timed.replace((now.mono, works)).is_some_and(|(_, before)| before != works);
        if !has_worked || self.judge.planted.has(Bug::BusyNodeIsSlow) {
            let round_trip_ms = u16::try_from(now.mono - sent).unwrap_or(u16::MAX);
            // Of equally fast nodes under full load, the one that no quorum waits for gathers a queue.
            let is_loaded =
                pace.has_backlog && (1..=pace.cpu_percent.saturating_mul(2)).contains(&self.own_pace.cpu_percent);
            member.unloaded_ms = if is_loaded { member.unloaded_ms.min(round_trip_ms) } else { round_trip_ms };
            let delay_ms = member.unloaded_ms.saturating_add(pace.delay_ms);
            member.samples.drain(..member.samples.len().saturating_sub(SAMPLES - 1));
            member.samples.push_back(Sample { at: now.mono, round_trip_ms, delay_ms, is_of_disk: pace.is_of_disk });
        }
    }

    /// A member's node has said that its first core is busy, and so cannot answer.
    pub(super) fn on_busy(&mut self, node: NodeNo) {
        if let Some(member) = self.members.get_mut(&node) {
            (member.unanswered, member.vouched_at) = (0, None);
            member.losses.on_busy();
        }
    }

    /// This node's first core was late by so much.
    pub(super) fn on_own_stall(&mut self, ms: Millis) {
        if ms >= ROUND_MS {
            self.members.values_mut().for_each(|member| member.losses.on_busy());
        }
    }

    pub(super) fn on_ping(&mut self, now: Now, incarnation: &OwnIncarnation, ping: LinkPing, out: &mut ControlOutput) {
        let Some(map) = probed_map(incarnation).filter(|map| map.cluster == ping.cluster) else { return };
        if !ping.is_answer {
            let answer = LinkPing { sender: incarnation.me(), is_answer: true, ..ping };
            out.datagrams.extend(map.member(ping.sender).map(|member| (member.about.peer, answer.encode())));
        } else if let Some(member) = self.members.get_mut(&ping.sender) {
            member.losses.on_answer(now.mono, ping.round, ping.number);
        }
    }

    pub(super) fn on_lossy_links(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        sender: &Sender,
        ends: Vec<NodeNo>,
    ) {
        let is_sound =
            is_member(incarnation, sender) && incarnation.map().is_some_and(|map| ends.len() <= 2 * map.members.len());
        if let Some(member) = self.members.get_mut(&sender.no).filter(|_| is_sound) {
            member.lossy_ends = (ends, now.mono);
        }
    }

    /// The members to which this node has a lossy link.
    fn lossy_ends(&self, now: Now) -> impl Iterator<Item = NodeNo> {
        self.members.iter().filter(move |(_, member)| member.losses.is_lossy(now.mono)).map(|(&node, _)| node)
    }

    /// Sends the pings of a round, and tells all members what the earlier ones have shown.
    fn measure_losses(&mut self, now: Now, incarnation: &OwnIncarnation, map: &Map, out: &mut ControlOutput) {
        let (ends, mut measured) = (Vec::from_iter(self.lossy_ends(now)), 0);
        let ping =
            LinkPing { cluster: map.cluster, sender: incarnation.me(), round: now.mono, number: 0, is_answer: false };
        for other in map.present() {
            let Some(member) = self.members.get_mut(&other.no) else { continue };
            if member.unanswered > 0 {
                member.losses.on_doubt(now.mono);
            }
            let pings = member.losses.begin_round(now.mono, measured < MOST_MEASURED);
            measured += usize::from(pings > FEW_PINGS);
            out.datagrams.extend((0..pings).map(|number| (other.about.peer, LinkPing { number, ..ping }.encode())));
            if !ends.is_empty() {
                incarnation.send(other.about.peer, Body::LossyLinks(ends.clone()), out);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        if self.has_news { Some(0) } else { self.round_at }
    }

    /// Begins a round if one is due. Returns whether the findings have changed, apart from their figures.
    pub(super) fn on_deadline(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        alive: &BTreeSet<NodeNo>,
        out: &mut ControlOutput,
    ) -> bool {
        let is_due = self.round_at.is_some_and(|at| at <= now.mono);
        if !std::mem::take(&mut self.has_news) && !is_due {
            return false;
        }
        let map = probed_map(incarnation);
        let others = || {
            map.iter().flat_map(|map| map.present()).filter(|it| it.no != incarnation.me() && alive.contains(&it.no))
        };
        let mut before = std::mem::take(&mut self.members);
        self.members = others().map(|member| (member.no, before.remove(&member.no).unwrap_or_default())).collect();
        let own = Vec::from_iter(self.members.iter().map(|(&node, member)| member.sighting(node)));
        if is_due {
            let jitter = xxh3_64_with_seed(&now.mono.to_le_bytes(), incarnation.me().0.into()) % (2 * JITTER_MS);
            self.round_at = map.map(|_| now.mono + ROUND_MS - JITTER_MS + jitter);
            if let Some(map) = map {
                self.measure_losses(now, incarnation, map, out);
            }
            for member in others() {
                incarnation.send(member.about.peer, Body::Probe { sent: now.mono, sightings: own.clone() }, out);
            }
            for member in self.members.values_mut() {
                (member.unanswered, member.has_echoed) = ((member.unanswered + 1).min(u8::MAX - 1), false);
                member.samples.retain(|sample| member.unanswered < SILENT && sample.at + SAMPLE_MS > now.mono);
            }
        }
        let found = map.map(|map| self.find(now, (map, incarnation.me()), alive, &own)).unwrap_or_default();
        let Self { findings: before, .. } = self;
        let has_changed = (&found.broken, &found.lossy, &found.hindered, found.lacks_voters)
            != (&before.broken, &before.lossy, &before.hindered, before.lacks_voters)
            || !found.slow.keys().eq(before.slow.keys());
        self.findings = Arc::new(found);
        has_changed
    }

    fn find(
        &mut self,
        now: Now,
        (map, me): (&Map, NodeNo),
        alive: &BTreeSet<NodeNo>,
        own: &[Sighting],
    ) -> NetworkFindings {
        let fresh = self.members.iter().filter(|(_, member)| member.sightings.1 + FRESH_MS > now.mono);
        let all = Vec::from_iter(fresh.map(|(&by, member)| (by, &member.sightings.0[..])).chain([(me, own)]));
        let told = self.members.iter().filter(|(_, member)| member.lossy_ends.1 + LOSSY_MS > now.mono);
        let told = told.flat_map(|(&by, member)| member.lossy_ends.0.iter().map(move |&end| (by, end)));
        let lossy = told.chain(self.lossy_ends(now).map(|end| (me, end)));
        let lossy = lossy.filter(|(by, end)| by != end && alive.contains(end));
        let lossy = lossy.map(|(by, end)| (by.min(end), by.max(end))).collect();
        let answers = |node| node == me || self.members.get(&node).is_some_and(|member| member.unanswered < SILENT);
        let round_trip = |(&node, member): (&NodeNo, &ProbedMember)| {
            Some((node, Millis::from(member.median(1, |sample| sample.round_trip_ms)?)))
        };
        NetworkFindings {
            lacks_voters: !map.is_majority(answers),
            round_trips: self.members.iter().filter_map(round_trip).collect(),
            ..self.judge.judge(now.mono, alive, &all, lossy)
        }
    }
}

/// The map of a member whose cluster has probes, and other members.
fn probed_map(incarnation: &OwnIncarnation) -> Option<&Map> {
    let map = incarnation.map_as_member()?;
    (map.has_log() && map.present().count() > 1).then_some(map)
}
