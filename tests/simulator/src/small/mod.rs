//! Small worlds of the replicated log: one shard, a short story, and *every* schedule that departs from the calm one
//! at most so many times.
//!
//! In the calm schedule messages and maps arrive in order, and each step of the story begins when the world is at rest.
//! A departure loses, doubles or holds back what would come next, cuts its link, or begins the next step early. Few
//! departures find most bugs of protocols (Emmi, Qadeer, Rakamarić, "Delay-Bounded Scheduling", 2011).
//!
//! A store cannot be copied, so each schedule runs from the start. Not here: the control plane. The stories change the
//! map themselves, and take the steps of a move when the replicas report.

mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use gridkv_cluster::planted::{Bug, Planted};

use world::{Departure, SmallWorld, StoryStep};

/// A world and what happens in it. Nodes are numbered from 0, and 0 is the first primary.
#[derive(Clone, Copy, Debug)]
pub struct Story {
    /// What it is about.
    pub name: &'static str,
    copies: usize,
    nodes: usize,
    /// Whether the backlog is so short that a replica which misses a record needs a full sync.
    forgets: bool,
    steps: &'static [StoryStep],
}

/// All stories.
pub const STORIES: [Story; 9] = {
    use StoryStep::{Cut, Get, Heal, Incr, Kill, Move, Name, Restart};
    const fn story(
        name: &'static str,
        copies: usize,
        nodes: usize,
        forgets: bool,
        steps: &'static [StoryStep],
    ) -> Story {
        Story { name, copies, nodes, forgets, steps }
    }
    [
        story(
            "3 replicas, two new primaries",
            3,
            3,
            false,
            &[Incr(0), Incr(2), Name(1), Incr(1), Get(0), Name(2), Get(1)],
        ),
        story(
            "3 replicas, a primary that is cut off",
            3,
            3,
            false,
            &[Cut(0), Incr(0), Incr(0), Name(1), Incr(1), Get(0), Heal, Name(0), Get(2)],
        ),
        story(
            "3 replicas, a primary that is named again while it is cut off",
            3,
            3,
            false,
            &[Incr(0), Cut(0), Incr(0), Name(1), Name(0), Heal, Name(0), Get(1)],
        ),
        story(
            "3 replicas, a read at a deposed primary",
            3,
            3,
            false,
            // The first read lets a tick pass. Its record would keep the second one waiting, with or without an echo.
            &[Incr(0), Cut(2), Get(2), Heal, Cut(0), Name(1), Incr(1), Get(0), Heal],
        ),
        story("3 replicas, a restart and a death", 3, 3, false, &[Incr(1), Restart(1), Incr(0), Kill(0), Get(2)]),
        story("2 replicas, both restart", 2, 2, false, &[Incr(1), Restart(1), Incr(0), Restart(0), Get(1)]),
        story("2 replicas and a move", 2, 3, false, &[Incr(1), Move(2, 0), Incr(0), Get(2), Name(2), Get(0)]),
        story("3 replicas, a move and a death", 3, 4, false, &[Incr(1), Move(3, 1), Incr(0), Kill(0), Get(2)]),
        story("3 replicas and a comparison", 3, 3, true, &[Cut(2), Incr(0), Incr(1), Heal, Incr(2), Name(2), Get(2)]),
    ]
};

/// Planted bugs that one departure shows. Seeded worlds find the others.
pub const NOTICED: [Bug; 6] = [
    Bug::PromotionAsksNobody,
    Bug::LongestLogWins,
    Bug::CutsTailEarly,
    Bug::UnconfirmedRead,
    Bug::HastyReplicaRead,
    Bug::FilledTooSoon,
];

/// A schedule that breaks a promise.
#[derive(Clone, Debug)]
pub struct BrokenPromise {
    /// The departures, each with the number of its event.
    pub schedule: String,
    /// What went wrong.
    pub why: String,
}

/// Runs every schedule of a story with at most so many departures, without streams and with them. Returns how many
/// there are.
///
/// # Errors
/// The first one that breaks a promise.
pub fn explore(story: &Story, departures: usize, planted: Planted) -> Result<u64, BrokenPromise> {
    let explore = |has_streams| explore_from((story, has_streams), &mut Vec::new(), departures, planted);
    [false, true].into_iter().map(explore).sum()
}

fn explore_from(
    (story, has_streams): (&Story, bool),
    schedule: &mut Vec<(usize, Departure)>,
    left: usize,
    planted: Planted,
) -> Result<u64, BrokenPromise> {
    let run =
        catch_unwind(AssertUnwindSafe(|| SmallWorld::new(story, has_streams, planted).run(story.steps, schedule)));
    let panicked = |panic: Box<dyn std::any::Any + Send>| {
        let text = panic.downcast_ref::<&str>().map(|text| text.to_string());
        Err(text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default())
    };
    let possible =
        run.unwrap_or_else(panicked).map_err(|why| BrokenPromise { schedule: format!("{schedule:?}"), why })?;
    let (mut runs, last) = (1, schedule.last().map(|last| last.0));
    for next in possible.into_iter().filter(|next| left > 0 && last.is_none_or(|last| next.0 > last)) {
        schedule.push(next);
        runs += explore_from((story, has_streams), schedule, left - 1, planted)?;
        schedule.pop();
    }
    Ok(runs)
}
