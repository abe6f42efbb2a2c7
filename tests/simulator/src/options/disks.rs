//! The options of a seed under the replicated log on disk: the times of the disks, and the faults that hit them.

use gridkv_cluster::quorum::Quorums;
use gridkv_engine::Millis;

use super::{Fault, Kind, Options, node};
use crate::random::Random;

/// The random streams of these options.
const DISKS: u64 = 30;
const REWINDS: u64 = 31;
/// Time in which a cluster usually has all its copies.
const FOUNDING_MS: Millis = 3_000;

/// What only a world with the replicated log on disk has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// The time between syncs. `None`: all output waits for one.
    pub interval_ms: Option<Millis>,
    /// Mean time of an append.
    pub append_us: u64,
    /// Mean time of a sync.
    pub sync_us: u64,
    /// Mean time between the snapshots of a core.
    pub snapshot_ms: Millis,
}

/// What happens to the directory of a node while it is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskDamage {
    /// The data is gone, and the identity stays.
    Empty,
    /// One bit of the data flips.
    FlippedBit,
    /// The data is that of an earlier incarnation.
    OldData,
    /// So are the map and the votes.
    OldDirectory,
}

/// What goes back in a [`Kind::Rewind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryPart {
    /// The whole directory.
    All,
    /// The data.
    Data,
    /// The map and the votes.
    Votes,
}

impl Options {
    /// Draws a world with the replicated log, and with several copies on disk.
    pub fn of_log_on_disk(seed: u64, seconds: u64) -> Options {
        let r = &mut Random::new(seed, DISKS);
        let mut options = Options { is_on_disk: true, ..Options::of_log(seed, seconds) };
        if options.quorums.n == 1 {
            (options.quorums, options.nodes, options.max_nodes) = (Quorums { n: 3, w: 2, r: 2 }, 3, 3);
        }
        let disks = DiskOptions {
            interval_ms: *r.pick(&[None, None, Some(200), Some(1000)]),
            append_us: *r.pick(&[50, 500, 2000]),
            sync_us: *r.pick(&[200, 2000, 6000]),
            snapshot_ms: *r.pick(&[50, 500, 5000]),
        };
        if let Some(log) = &mut options.log {
            (log.disks, log.is_reckless, log.limits.patience_ms) = (Some(disks), false, options.replace_after_ms);
        }
        options.with_disk_faults(r)
    }

    /// The same world with crashes and bad disks, in the place of most other faults.
    pub(super) fn with_disk_faults(mut self, r: &mut Random) -> Options {
        // The cluster would wait for a node that has gone for longer than a world does. And it needs time to recover.
        let (kept, end) = (*r.pick(&[0, 200, 600]), self.seconds * 1000);
        self.faults.retain(|fault| !matches!(fault.kind, Kind::Redeploy { .. }) && r.chance(kept));
        let (cuts_power, damages) = (r.chance(700), r.chance(500));
        let mut at = FOUNDING_MS + r.below(1000);
        while at + 1000 < end {
            let story = story(r, &self, cuts_power, damages);
            self.faults.extend(story.into_iter().map(|(after, kind)| Fault { at: at + after, kind }));
            at += r.within(500, 3500);
        }
        self.faults.retain(|fault| fault.at + 300 < end);
        self.faults.sort_by_key(|fault| fault.at);
        self
    }

    /// The same world on disk, in which the directories of any nodes go back to earlier moments.
    pub fn with_rewinds(mut self) -> Options {
        let (r, end) = (&mut Random::new(self.seed, REWINDS), self.seconds * 1000);
        if let Some(company) = self.log.as_mut().and_then(|log| log.busy.as_mut()) {
            *company = super::BusyCompany::Faults;
        }
        // A node that has left for good would be a member again.
        let kept = *r.pick(&[0, 0, 200, 600]);
        self.faults.retain(|fault| !matches!(fault.kind, Kind::Drain { .. } | Kind::Replace { .. }) && r.chance(kept));
        let mut at = r.within(FOUNDING_MS / 2, FOUNDING_MS + 1000);
        while at + 3000 < end {
            let story = rewind_story(r, &self);
            self.faults.extend(story.into_iter().map(|(after, kind)| Fault { at: at + after, kind }));
            at += r.within(3000, 12_000);
        }
        self.faults.retain(|fault| fault.at + 300 < end);
        self.faults.sort_by_key(|fault| fault.at);
        self
    }

    /// The same world with moves, whose nodes all lose power just after some steps. No disk goes bad, because that
    /// would excuse any loss. Few other faults are left, so that keys move and appends grow older than the interval.
    pub(super) fn with_power_cuts_in_moves(mut self, r: &mut Random) -> Options {
        let kept = *r.pick(&[0, 0, 300]);
        self.faults.retain(|fault| !matches!(fault.kind, Kind::BadDisk { .. }) && r.chance(kept));
        let mut at = FOUNDING_MS + r.within(2000, 4000);
        while at + 1000 < self.seconds * 1000 {
            self.faults.push(Fault { at, kind: Kind::PowerCutInMove { after_ms: *r.pick(&[0, 5, 30, 100, 300]) } });
            at += r.within(1500, 4000);
        }
        self.faults.sort_by_key(|fault| fault.at);
        self
    }

    /// The disks, if the world has the replicated log on them.
    pub fn disks(&self) -> Option<DiskOptions> {
        self.log.as_ref()?.disks
    }
}

/// A few faults that belong together, each with its delay.
fn story(r: &mut Random, options: &Options, cuts_power: bool, damages: bool) -> Vec<(Millis, Kind)> {
    let (down_ms, one, all) = (*r.pick(&[1, 50, 300, 1000]), node(r, options), 0..options.max_nodes);
    let crash = |r: &mut Random, node| match cuts_power && r.chance(800) {
        true => Kind::PowerCut { node: Some(node), down_ms },
        false => Kind::Kill { node, down_ms },
    };
    let harm = |r: &mut Random, node| {
        use DiskDamage::*;
        let damage = *r.pick(&[Empty, FlippedBit, FlippedBit, OldData, OldDirectory]);
        if damages && r.chance(700) { Kind::BadDisk { node, damage, down_ms } } else { crash(r, node) }
    };
    let mut story = match r.below(8) {
        0 if cuts_power => vec![(0, Kind::PowerCut { node: None, down_ms })],
        0 => all.map(|node| (0, Kind::Kill { node, down_ms })).collect(),
        1 | 2 => vec![(0, harm(r, one))],
        3 | 4 => {
            let (after_ms, ms) = (*r.pick(&[0, 0, 60, 150]), r.within(2000, 4000));
            return vec![(0, Kind::CrashAtAnswer { cuts_power, after_ms, ms })];
        }
        // Some nodes miss the last writes of one. That one stands still, and those that have the writes crash.
        _ => {
            let mut others: Vec<usize> = all.filter(|&other| other != one).collect();
            others.rotate_left(r.below(options.max_nodes as u64 - 1) as usize);
            let (behind, ahead) = others.split_at(others.len() / 2);
            let (after, cut) = (r.within(20, 300), behind.iter().map(|&other| (one, other)).collect());
            let ms = r.within(1000, 3000);
            let mut story = vec![(0, Kind::Partition { cut, far: Vec::new(), ms: after + ms })];
            story.push((after, Kind::Pause { node: one, ms }));
            let after = after + *r.pick(&[0, 0, 30]);
            story.extend(ahead.iter().map(|&other| (after, harm(r, other))));
            return story;
        }
    };
    if r.chance(300) {
        // Once more, while they recover.
        let again = down_ms + r.within(1, 400);
        story.extend(story.clone().into_iter().map(|(_, kind)| (again, kind)));
    }
    story
}

/// Some nodes are away while the others go on. Then some of those go back in time, and the rest is away.
fn rewind_story(r: &mut Random, options: &Options) -> Vec<(Millis, Kind)> {
    let away = |r: &mut Random, node: usize, ms: Millis| match r.below(3) {
        0 => Kind::Kill { node, down_ms: ms },
        1 => Kind::Pause { node, ms },
        _ => {
            let others = (0..options.max_nodes).filter(|&other| other != node);
            Kind::Partition {
                cut: others.flat_map(|other| [(node, other), (other, node)]).collect(),
                far: Vec::new(),
                ms,
            }
        }
    };
    let (before, after, first) = (r.within(300, 3500), r.within(1000, 7000), node(r, options));
    let (back, is_by_chance) = (*r.pick(&[0, 0, 0, 1, 2]), r.chance(400));
    let mut story = vec![(0, Kind::CopyDirectories)];
    for node in 0..options.max_nodes {
        let role = if is_by_chance { r.below(4) as usize } else { (node + first) % 3 };
        let part = *r.pick(&[DirectoryPart::All, DirectoryPart::All, DirectoryPart::All, DirectoryPart::Data]);
        let part = if r.chance(100) { DirectoryPart::Votes } else { part };
        match role {
            0 => story.push((before, Kind::Rewind { node, back, part, down_ms: r.within(1, 300) })),
            1 => story.push((1, away(r, node, before))),
            2 => story.push((before, away(r, node, after))),
            _ => {}
        }
        if role != 1 && r.chance(300) {
            story.push((r.within(1, before / 3), Kind::Kill { node, down_ms: 1 }));
        }
    }
    story
}
