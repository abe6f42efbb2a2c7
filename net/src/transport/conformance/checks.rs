//! The steps of each check. [`ConformanceCheck`] says what it demands.

use std::net::SocketAddr;
use std::sync::mpsc::channel;

use super::ConformanceCheck;
use super::ledger::PipeLife;
use super::rig::{CheckOutcome, RigCore, RigEnd, RigPace, RigPlan, TransportRig};
use crate::transport::PipeId;
use crate::trust::ClusterSecret;

const MIB: usize = 1 << 20;

type CheckSteps = fn(&RigPlan) -> CheckOutcome;

pub(super) const ALL: [(ConformanceCheck, CheckSteps); 12] = [
    (ConformanceCheck::Order, order),
    (ConformanceCheck::Splits, splits),
    (ConformanceCheck::RightCore, right_core),
    (ConformanceCheck::StalledReader, stalled_reader),
    (ConformanceCheck::Closing, closing),
    (ConformanceCheck::StaleIds, stale_ids),
    (ConformanceCheck::DeadPeer, dead_peer),
    (ConformanceCheck::Waking, waking),
    (ConformanceCheck::Resting, resting),
    (ConformanceCheck::Leaks, leaks),
    (ConformanceCheck::Strangers, strangers),
    (ConformanceCheck::Rotation, rotation),
];

fn demand(holds: bool, otherwise: &str) -> CheckOutcome {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

fn order(plan: &RigPlan) -> CheckOutcome {
    let mut rig = plan.rig(2)?;
    let pipes = [rig.join_many(0, 1, 3)?, rig.join_many(1, 0, 2)?].concat();
    pipes.as_flattened().iter().for_each(|end| rig.send(*end, 100..200));
    pipes.into_iter().try_for_each(|pipe| rig.exchange(pipe, &[]))
}

fn splits(plan: &RigPlan) -> CheckOutcome {
    let mut rig = plan.rig(2)?;
    let pipe = rig.join(0, 1)?;
    rig.exchange(pipe, &[1; 50])?;
    // Each goes alone, so that no later send pushes out bytes that were held back.
    let edges = (1..=17).flat_map(|power| [(1 << power) - 1, 1 << power, (1 << power) + 1]);
    edges.chain([1200, 1500, 9000]).try_for_each(|len| rig.exchange(pipe, &[len]))?;
    rig.exchange(pipe, &[1, 9 * MIB + 1, 1])
}

fn right_core(plan: &RigPlan) -> CheckOutcome {
    let mut rig = plan.rig(4)?;
    for (from, to) in (0..4).flat_map(|from| (1..4).map(move |step| (from, (from + step) % 4))) {
        let pipe = rig.join(from, to)?;
        rig.exchange(pipe, &[100])?;
    }
    Ok(())
}

fn stalled_reader(plan: &RigPlan) -> CheckOutcome {
    let mut rig = plan.rig(3)?;
    let (stalled @ [near, _], other) = (rig.join(0, 1)?, rig.join(0, 2)?);
    rig.cores[1].is_stalled = true;
    rig.send(near, [MIB; 129]);
    let mut before = None;
    while before.replace(rig.pipe(near).sent) != Some(rig.pipe(near).sent) {
        rig.linger(30)?;
    }
    demand(!rig.pipe(near).planned.is_empty(), "it takes 128 MiB for a peer that does not read")?;
    rig.exchange(other, &[100, MIB])?;
    rig.pipe_mut(near).planned.clear();
    rig.cores[1].is_stalled = false;
    rig.exchange(stalled, &[100])
}

fn closing(plan: &RigPlan) -> CheckOutcome {
    let mut rig = plan.rig(2)?;
    let bystander = rig.join(0, 1)?;
    for closers in [&[0][..], &[1], &[0, 1], &[0, 0]] {
        for sends in [0, 8] {
            let pipe = rig.join(0, 1)?;
            pipe.into_iter().for_each(|end| rig.send(end, vec![MIB / 4; sends]));
            rig.linger(2)?;
            closers.iter().for_each(|closer| rig.close(pipe[*closer]));
            rig.until_closed(&pipe)?;
        }
    }
    // At each stage of a handshake.
    for steps in 0..5 {
        let near = rig.dial(0, rig.address(1))?;
        rig.linger(steps)?;
        rig.close(near);
        rig.until_closed(&[near])?;
    }
    let open = |rig: &TransportRig| rig.ends().filter(|end| rig.pipe(*end).life != PipeLife::Closed).count();
    rig.linger(20)?;
    rig.until("Closed at the far end of a dial that was given up", |rig| open(rig) <= bystander.len())?;
    rig.exchange(bystander, &[100])
}

fn stale_ids(plan: &RigPlan) -> CheckOutcome {
    let mut rig = plan.rig(2)?;
    let old = rig.join_many(0, 1, 4)?.concat();
    old.iter().for_each(|end| rig.close(*end));
    rig.until_closed(&old)?;
    // The new pipes are to take the places of the old ones, which a transport may keep for a moment.
    rig.linger(100)?;
    let new = rig.join_many(0, 1, 4)?;
    let unknown = [0, 1, 1000, 1 << 32, u64::MAX].map(|id| RigEnd { core: 0, pipe: PipeId(id) });
    for RigEnd { core, pipe } in old.into_iter().chain(unknown) {
        let RigCore { hosted, ring, ledger, .. } = &mut rig.cores[core];
        if ledger.pipes.get(&pipe).is_none_or(|record| record.life == PipeLife::Closed) {
            hosted.send(&mut ring.port(), pipe, b"stale".to_vec());
            hosted.is_outdated(&mut ring.port(), pipe);
            hosted.close(&mut ring.port(), pipe);
        }
    }
    new.into_iter().try_for_each(|pipe| rig.exchange(pipe, &[100]))
}

fn dead_peer(plan: &RigPlan) -> CheckOutcome {
    let mut rig = plan.rig(3)?;
    let (bystander, gone) = (rig.join(0, 1)?, rig.address(2));
    let mut orphans = vec![rig.join(0, 2)?[0], rig.join(2, 0)?[1]];
    rig.cores.pop();
    orphans.extend(rig.try_dial(0, gone)?);
    orphans.iter().for_each(|end| rig.send(*end, [MIB; 6]));
    rig.linger(20)?;
    rig.exchange(bystander, &[100])?;
    orphans.iter().for_each(|end| rig.close(*end));
    rig.until_closed(&orphans)?;
    while rig.cores.len() < 3 {
        match plan.core(2, gone.port()) {
            Ok(successor) => rig.cores.push(successor),
            Err(why) => rig.may_wait_for(&format!("the port of a dropped transport: {why}"))?,
        }
        rig.linger(10)?;
    }
    let pipe = rig.join(0, 2)?;
    rig.exchange(pipe, &[100])
}

/// Two cores on their own threads answer each other.
fn waking(plan: &RigPlan) -> CheckOutcome {
    const WHAT: &str = "a sleeping core to be woken";
    let lengths = || [1; 30].into_iter().chain([5 * MIB, 1]);
    let sleeper = |number| -> CheckOutcome<TransportRig> {
        let mut rig = plan.rig(0)?;
        (rig.cores, rig.pace) = (vec![plan.core(number, 0)?], RigPace::Sleeping);
        Ok(rig)
    };
    let (tell, told) = channel::<SocketAddr>();
    let listen = move || {
        let mut rig = sleeper(1)?;
        tell.send(rig.address(0)).map_err(|error| error.to_string())?;
        let speaker = |rig: &TransportRig| rig.ends().find(|end| rig.pipe(*end).heard > 0);
        rig.until(WHAT, |rig| speaker(rig).is_some())?;
        let (far, mut all) = (speaker(&rig).expect("just found"), 1);
        for len in lengths() {
            all += len;
            rig.while_open(&[far], WHAT, |rig| rig.pipe(far).heard == all)?;
            rig.send(far, [len]);
        }
        rig.until_closed(&[far])
    };
    std::thread::scope(|scope| {
        let mut rig = sleeper(0)?;
        let listener = scope.spawn(listen);
        if let Ok(address) = told.recv() {
            let (near, mut all) = (rig.dial(0, address)?, 0);
            for len in lengths() {
                all += len;
                rig.send(near, [len]);
                rig.while_open(&[near], WHAT, |rig| rig.pipe(near).heard == all)?;
            }
            rig.close(near);
            rig.until_closed(&[near])?;
            rig.pace = RigPace::WhenDue;
            rig.until(WHAT, |_| listener.is_finished())?;
        }
        listener.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn resting(plan: &RigPlan) -> CheckOutcome {
    let mut rig = plan.rig(2)?;
    let pipe = rig.join(0, 1)?;
    rig.exchange(pipe, &[100])?;
    rig.pace = RigPace::WhenDue;
    while rig.linger(50)? > 2 {
        rig.may_wait_for("idle cores to need no turns")?;
    }
    rig.exchange(pipe, &[100])
}

/// The number of descriptors in this process, if possible at a time when no other thread changes it.
fn descriptors(rig: &mut TransportRig) -> CheckOutcome<usize> {
    let count = || std::fs::read_dir("/dev/fd").map_or(0, Iterator::count);
    for _ in 0..50 {
        let before = count();
        rig.linger(10)?;
        if count() == before {
            break;
        }
    }
    Ok(count())
}

fn leaks(plan: &RigPlan) -> CheckOutcome {
    const PIPES: usize = 24;
    let mut rig = plan.rig(2)?;
    // A pool may grow at first, and other threads open descriptors too. A leak shows in nearly every round.
    let mut good_rounds = 0;
    for _ in 0..12 {
        let before = descriptors(&mut rig)?;
        let pipes = rig.join_many(0, 1, PIPES)?;
        pipes.iter().enumerate().for_each(|(nth, pipe)| rig.close(pipe[nth % 2]));
        rig.until_closed(pipes.as_flattened())?;
        good_rounds += usize::from(descriptors(&mut rig)?.abs_diff(before) < PIPES / 2);
        if good_rounds == 3 {
            return Ok(());
        }
    }
    Err("closed pipes leave descriptors open".into())
}

fn strangers(plan: &RigPlan) -> CheckOutcome {
    let Some(secret) = &plan.secret else { return Ok(()) };
    let mut rig = plan.rig(2)?;
    // The second stranger accepts the member's key, so that only the member can refuse.
    for other in [ClusterSecret::random(), secret.next().and_then(|added| added.next())] {
        rig.change_secret(1, &other.map_err(|error| error.problem)?)?;
        for (from, to) in [(0, 1), (1, 0)] {
            let Ok(near) = rig.try_dial(from, rig.address(to))? else { continue };
            let has_passed = |rig: &TransportRig| rig.ends().any(|end| rig.pipe(end).heard > 0);
            rig.until("Closed", |rig| has_passed(rig) || rig.pipe(near).life == PipeLife::Closed)?;
            demand(!has_passed(&rig), "bytes pass between nodes with different secrets")?;
        }
    }
    Ok(())
}

fn rotation(plan: &RigPlan) -> CheckOutcome {
    let Some(mut secret) = plan.secret.clone() else { return Ok(()) };
    let outdated = |rig: &mut TransportRig, pipe: [RigEnd; 2]| {
        pipe.map(|end| {
            let RigCore { hosted, ring, .. } = &mut rig.cores[end.core];
            hosted.is_outdated(&mut ring.port(), end.pipe)
        })
    };
    let mut rig = plan.rig(2)?;
    let first = rig.join(0, 1)?;
    for _ in 0..3 {
        secret = secret.next().map_err(|error| error.problem)?;
        for core in 0..2 {
            rig.change_secret(core, &secret)?;
            for new in [rig.join(0, 1)?, rig.join(1, 0)?] {
                demand(outdated(&mut rig, new) == [false; 2], "a new pipe is outdated")?;
            }
        }
    }
    demand(outdated(&mut rig, first) == [true; 2], "a pipe that began with the old secret is not outdated")?;
    rig.exchange(first, &[100])
}
