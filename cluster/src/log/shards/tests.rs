//! What the usual request costs, and that an unusual shard holds up no other.

use gridkv_engine::evict::EvictionPolicy;

use super::*;
use crate::generation::SequenceLetter;
use crate::generation::letters::LetterContent;
use crate::ids::LogPosition;
use crate::log::parts::ReplyHead;
use crate::log::record::{LogRecord, RecordKind};
use crate::log::testing::TrioWorld;
use crate::log::wire::{BatchHead, LogSection, LogStanding, ReplyKind, StreamPlace};
use crate::log::worth::{CopyWorth, ReturnedCopy};
use crate::outbox::Class;
use crate::replication::Replication;

/// Three nodes whose shards have been written and read once.
fn warm_world() -> TrioWorld {
    let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
    for kind in [RequestKind::Blind, RequestKind::Read] {
        begin(&mut world, kind, 0..1000, |_| true);
        world.run(100, 0);
    }
    world
}

/// Begins a request on the first node for each of these keys whose shard is meant. Returns how many.
fn begin(
    world: &mut TrioWorld,
    kind: RequestKind,
    keys: std::ops::Range<u64>,
    is_meant: impl Fn(u16) -> bool,
) -> usize {
    let ((log, store), level) = (&mut world.nodes[0], Level::Quorum);
    let before = log.under_way();
    for key in keys.map(u64::to_le_bytes) {
        let hash = store.locate(&key);
        if is_meant(log.view().shard(hash).0) {
            log.begin(world.now, LogRequest { token: 0, hash, kind, level, bytes: &[&key] });
        }
    }
    log.under_way() - before
}

/// The turns of shards, and the sections, of all nodes so far.
fn counts(world: &TrioWorld) -> (u64, u64) {
    let stats = world.nodes.iter().map(|(log, _)| log.stats());
    stats.fold((0, 0), |(turns, sections), stats| (turns + stats.shard_turns, sections + stats.sections))
}

#[test]
fn usual_requests_need_no_turn_of_a_shard_and_reads_no_section() {
    let mut world = warm_world();
    let (before, ended) = (counts(&world), world.runner.ended);
    begin(&mut world, RequestKind::Read, 0..300, |_| true);
    world.run(3, 0);
    assert_eq!((counts(&world), world.runner.ended - ended, world.runner.found), (before, 300, 1300));

    begin(&mut world, RequestKind::Blind, 0..300, |_| true);
    world.run(4, 0);
    let (turns, sections) = counts(&world);
    let forwarded = (0..300u64).filter(|key| {
        let (log, store) = &world.nodes[0];
        log.view().placement_of(store.locate(&key.to_le_bytes())).primary != NodeNo(1)
    });
    // Two records each, and a receipt for each of the six messages with records.
    let expected = forwarded.count() as u64 + 2 * 300 + 6;
    assert_eq!((turns, sections - before.1, world.runner.ended - ended), (before.0, expected, 600));
}

#[test]
fn reads_without_a_promise_ask_once_for_each_shard_and_turn() {
    let mut world = warm_world();
    world.nodes.iter_mut().for_each(|(log, _)| log.core.limits.streamed_records = 0);
    world.run(100, 0);
    world.nodes[0].0.shards[1].on_pause();
    let (before, ended) = (counts(&world).1, world.runner.ended);
    let begun = begin(&mut world, RequestKind::Read, 0..1000, |shard| shard == 1);
    world.run(3, 0);
    assert_eq!((counts(&world).1 - before, world.runner.ended - ended), (2, begun));
}

#[test]
fn a_shard_that_uses_up_every_turn_leaves_time_for_the_requests_of_others() {
    let mut world = warm_world();
    begin(&mut world, RequestKind::Blind, 0..1000, |shard| shard == 0);
    world.nodes[0].0.mark(0);
    let others = begin(&mut world, RequestKind::Blind, 0..100, |shard| shard == 1);
    let ((log, store), out) = (&mut world.nodes[0], &mut Outbox::new());
    for _ in 0..2 {
        world.runner.time_for = Some(1);
        log.turn(world.now, store, &mut world.runner, out);
    }
    assert!(others > 0 && log.attended.is_empty() && log.shards[0].is_due);
}

/// Both replicas of one shard are in a full sync that never ends. So it commits nothing, and its tail is soon full.
#[test]
fn a_shard_that_is_full_and_in_a_full_sync_holds_up_no_other_on_its_links() {
    for stuck in [0, 1] {
        let mut world = warm_world();
        for (log, store) in &mut world.nodes {
            (log.core.limits.syncs_at_once, log.core.limits.shard_tail_bytes) = (0, 20_000);
            let out = &mut Outbox::new();
            let (shard, mut cx) = lend!(log, usize::from(stuck), world.now, store, out);
            if shard.as_primary().is_none() {
                shard.copy.begin_sync(&mut cx, false);
            }
        }
        let held = begin(&mut world, RequestKind::Blind, 0..3000, |shard| shard == stuck);
        world.run(5, 0);
        let held = held + begin(&mut world, RequestKind::Read, 0..100, |shard| shard == stuck);
        for kind in [RequestKind::Blind, RequestKind::Read].repeat(30) {
            let ended = world.runner.ended;
            let begun = begin(&mut world, kind, 0..200, |shard| shard != stuck);
            world.run(4, 0);
            assert_eq!(world.runner.ended - ended, begun, "{kind:?} at {:?} beside shard {stuck}", world.now);
        }
        assert_eq!((world.nodes[0].0.under_way(), world.runner.refused), (held, 0));
    }
}

/// A full sync must not wait for a commit that needs it. A replica has begun one at the tail of a returned primary, and
/// the present primary has that tail without its commit.
#[test]
fn a_full_sync_ahead_of_the_new_primary_begins_again() {
    for (is_syncing, is_ahead) in [(true, true), (true, false), (false, true)] {
        let mut world = warm_world();
        begin(&mut world, RequestKind::Blind, 0..1000, |shard| shard == 0);
        world.turn(0);
        let (log, mut message) = (&world.nodes[0].0, Vec::new());
        let (term, copy) = (log.shards[0].term, log.copy(ShardId(0)));
        let (sure, commit) = (copy.commit, if is_ahead { copy.last } else { copy.commit });
        let (claim, worth) = (is_syncing.then_some(sure), CopyWorth::Current);
        let head = BatchHead::aside(NodeNo(1), ShardId(0), 0);
        let place = StreamPlace::Numbered { first: 0, is_continued: false };
        BatchHead { echo_round: log.core.links.round(), place, ..head }.write(&mut message);
        let standing = LogStanding { base: 0, commit, last: commit, claim, sure, worth };
        LogSection::Standing(standing).write(ShardId(0), term, &mut message);

        let mut aligned = rkyv::util::AlignedVec::new();
        aligned.extend_from_slice(&message);
        world.messages = vec![(world.now.mono, 0, NodeNo(2), aligned)];
        world.turn(0);
        let mut restarts = 0;
        for (.., message) in &world.messages {
            let bytes = &mut &message[..];
            BatchHead::read(bytes).unwrap();
            while !bytes.is_empty() {
                restarts += usize::from(matches!(LogSection::read(bytes).unwrap().2, LogSection::Restart { .. }));
            }
        }
        assert_eq!(restarts, usize::from(is_syncing && is_ahead), "syncing: {is_syncing}, ahead: {is_ahead}");
    }
}

/// The first node is the primary of shard 0 twice. A receipt of its former term names an index of the new one.
#[test]
fn a_receipt_of_a_former_term_confirms_nothing() {
    let mut world = warm_world();
    begin(&mut world, RequestKind::Blind, 0..1000, |shard| shard == 0);
    world.turn(0);
    let ((log, store), out) = (&mut world.nodes[0], &mut Outbox::new());
    let (link, commit) = (log.core.links.find(NodeNo(2), ShardId(0)).unwrap(), log.copy(ShardId(0)).commit.index);
    let source = crate::log::shard::SectionSource { from: NodeNo(2), link, round: 0, echo_round: 0, gaps: None };
    for (terms_ago, commits) in [(1, 0), (0, 1)] {
        let (shard, mut cx) = lend!(log, 0, world.now, store, out);
        let (term, index, LogRecord { origin, id, .. }) =
            (shard.term - terms_ago, commit + 1, shard.copy.log.record(commit + 1));
        let bytes = shard.copy.log.records(commit, index).len() as u32;
        let record = SentRecord { shard: ShardId(0), commits: true, term, index, origin, id, bytes };
        shard.on_receipt(&mut cx, &mut log.requests, (&source, &record), &mut world.runner);
        assert_eq!(shard.copy.log.commit(), commit + commits);
    }
}

#[test]
fn on_disk_only_forwarded_requests_leave_without_the_journal() {
    let mut world = warm_world();
    let forwarded = begin(&mut world, RequestKind::Blind, 0..100, |shard| shard % 3 != 0);
    begin(&mut world, RequestKind::Blind, 0..100, |shard| shard % 3 == 0);
    let ((log, store), out) = (&mut world.nodes[0], &mut Outbox::new());
    log.core.disk = Some(NoteWriter::default());
    log.turn(world.now, store, &mut world.runner, out);
    let mut passing = 0;
    for (send, message) in out.sends() {
        let mut aligned = rkyv::util::AlignedVec::<8>::new();
        aligned.extend_from_slice(message);
        let bytes = &mut &aligned[..];
        let head = BatchHead::read(bytes).unwrap();
        let is_passing = send.class == Class::Request;
        assert_eq!(head == BatchHead::aside(send.to, head.shard, head.term), is_passing, "it confirms nothing");
        while !bytes.is_empty() {
            assert_eq!(matches!(LogSection::read(bytes).unwrap().2, LogSection::Forward(_)), is_passing);
            passing += usize::from(is_passing);
        }
    }
    assert_eq!(passing, forwarded);
}

/// A copy from an old directory has got all records, but has not heard of their commit. Its former incarnation had
/// applied them.
#[test]
fn a_returned_copy_answers_no_read_alone_before_it_has_applied_what_made_it_current() {
    let mut world = warm_world();
    let ((log, store), out) = (&mut world.nodes[0], &mut Outbox::new());
    let (shard, mut cx) = lend!(log, 1, world.now, store, out);
    let (worth, incarnation, sure) = (CopyWorth::Short, NodeNo(0), LogPosition::default());
    shard.copy.returned = Some(Box::new(ReturnedCopy { worth, incarnation, epoch: 0, sure, shown: 0 }));
    let last = shard.copy.log.push(&LogRecord::own(RecordKind::Upkeep, 0, &[], &[]));
    shard.copy.settle_return(&mut cx);
    assert!(shard.copy.returned.is_none() && !shard.copy.shows(LogPosition::default()));
    shard.copy.log.commit_until(last);
    shard.copy.apply_until(&mut cx, last);
    assert!(shard.copy.shows(LogPosition::default()));
}

#[test]
fn a_long_reply_waits_for_a_busy_peer_and_for_no_other() {
    for is_busy in [true, false] {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        let (links, shard) = (&mut world.nodes[0].0.core.links, ShardId(0));
        let link = links.find(NodeNo(2), shard).unwrap();
        links.reply(link, ReplyHead { shard, term: 1, id: 7, index: 1, kind: ReplyKind::Final }, vec![0; 9 << 20]);
        for tick in 0..500 {
            if is_busy {
                links[link].on_busy(true);
            }
            links.on_tick(10 * tick, 10, false);
        }
        assert_eq!(links[link].is_answering(7), is_busy);
    }
}

/// Replies go to the requests of a shard in their order. So after a lost letter, a client would get another's reply.
#[test]
fn a_lead_without_a_map_keeps_the_letters_of_cores_that_have_one() {
    let TrioWorld { mut nodes, now, .. } = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
    let (log, store) = &mut nodes[0];
    let mut lead = Replication::new(0..32, log.view().map.clone(), Default::default(), Planted::default());
    let content = LetterContent::Admitted(Vec::new());
    lead.on_letter(SequenceLetter {
        route: crate::generation::letters::LetterRoute::Within,
        to: ShardId(0),
        awaits_log: false,
        generation: 1,
        content,
    });
    lead.on_map(now, store, log.view().map.clone(), NodeNo(1), &mut Outbox::new());
    assert_eq!(lead.log().unwrap().batches.letters.len(), 1);
}
