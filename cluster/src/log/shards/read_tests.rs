//! When a copy must not answer a read by itself. Each story also runs with its rule broken.

use gridkv_engine::evict::EvictionPolicy;

use super::{CopyRead, CopyVerdict};
use crate::ids::NodeNo;
use crate::log::testing::TrioWorld;
use crate::log::{LogRequest, RequestError, RequestKind};
use crate::outbox::{Failure, Outbox};
use crate::planted::{Bug, Planted};
use crate::quorum::Level;
use crate::spanning::coordinator::scope_of;
use crate::spanning::step::{ShardShare, TxnStep, TxnTry};

pub(super) type Key = [u8; 8];

/// A key whose primary is the node at this place.
pub(super) fn key_of(world: &TrioWorld, primary: u16) -> Key {
    let (log, store) = &world.nodes[0];
    let is_led = |key: &Key| log.view().placement_of(store.locate(key)).primary == NodeNo(primary + 1);
    (0u64..).map(u64::to_le_bytes).find(is_led).unwrap()
}

pub(super) fn begin(world: &mut TrioWorld, node: usize, (kind, level): (RequestKind, Level), key: &Key) {
    let (log, store) = &mut world.nodes[node];
    log.begin(world.now, LogRequest { token: 0, hash: store.locate(key), kind, level, bytes: &[key] });
}

/// Lets time pass in which the messages between the first two nodes are lost.
fn run_with_broken_link(world: &mut TrioWorld, ms: u64) {
    for _ in 0..ms {
        world.run(1, 0);
        world.messages.retain(|(_, to, from, _)| !matches!((*to, from.0), (0, 2) | (1, 1)));
    }
}

/// After its echoes, one key is written and then the other. Only the second write reaches the reader's node.
#[test]
fn a_read_of_two_copies_does_not_show_a_later_write_without_an_earlier_one() {
    let broken = Planted::with(Bug::CopyReadMissesChanges);
    for (planted, verdict) in [(Planted::default(), CopyVerdict::Unfit), (broken, CopyVerdict::Ready)] {
        let world = &mut TrioWorld::planted([0; 3], EvictionPolicy::NoEviction, planted);
        let keys = [key_of(world, 1), key_of(world, 2)];
        // The replicas get their promises.
        keys.iter().for_each(|key| begin(world, 0, (RequestKind::Read, Level::All), key));
        world.run(10, 0);
        let mut read = CopyRead::new(world.nodes[0].0.read_ticket(world.now, Level::All));
        let mut judge = |world: &mut TrioWorld| {
            let (log, store) = &mut world.nodes[0];
            let keys = keys.each_ref().map(|key| (store.locate(key), &key[..]));
            log.judge_copies((world.now, store), &mut read, 0, keys.into_iter())
        };
        assert_eq!(judge(world), CopyVerdict::AwaitsEcho);
        world.run(5, 0);
        assert_eq!(judge(world), CopyVerdict::Ready);

        for key in &keys {
            let ended = world.runner.ended;
            begin(world, 2, (RequestKind::Blind, Level::Quorum), key);
            run_with_broken_link(world, 5);
            assert_eq!((world.runner.ended, world.runner.refused), (ended + 1, 0));
        }
        let store = &mut world.nodes[0].1;
        assert_eq!(keys.map(|key| store.exists(store.locate(&key), &key, 0)), [false, true]);
        assert_eq!(judge(world), verdict);
    }
}

/// The client of a transaction has its reply, and then the link to a primary breaks for longer than any timeout.
#[test]
fn no_read_passes_an_owed_share_however_long_that_takes() {
    let broken = Planted::with(Bug::OwedShareGivesUp);
    for (planted, verdict, found) in [(Planted::default(), CopyVerdict::Unfit, 1), (broken, CopyVerdict::Ready, 0)] {
        let world = &mut TrioWorld::planted([0; 3], EvictionPolicy::NoEviction, planted);
        let (key, (log, store)) = (key_of(world, 1), &mut world.nodes[0]);
        let (hash, incarnation) = (store.locate(&key), NodeNo(1));
        let (anchor, patience_ms) = (log.view().shard(hash), u32::MAX);
        let txn = TxnTry { coordinator: 1, number: 1, age: 1, term: 1, layout: 0, patience_ms, incarnation, anchor };
        let lock = TxnStep::Lock(scope_of([key.to_vec()], Vec::new()));
        log.begin_step(world.now, store, 0, (hash, Level::Quorum), &lock.to_bytes(&txn));
        world.run(10, 0);

        let ((log, store), release) = (&mut world.nodes[0], TxnStep::Release(ShardShare::Run(key[..].into())));
        log.begin_owed_step(world.now, store, 0, (hash, Level::Quorum), &release.to_bytes(&txn));
        run_with_broken_link(world, 10_000);
        let (log, store) = &mut world.nodes[0];
        let ticket = log.read_ticket(world.now, Level::One);
        assert_eq!(log.judge_copy((world.now, store), &ticket, 0, (hash, &key)), verdict);

        // While the shard has no quorum, other transactions are refused at once.
        log.on_alive(world.now, store, [incarnation].into(), &mut Outbox::new());
        run_with_broken_link(world, 3000);
        let (log, store) = &mut world.nodes[0];
        log.begin_step(world.now, store, 0, (hash, Level::Quorum), &lock.to_bytes(&TxnTry { number: 2, ..txn }));
        run_with_broken_link(world, 1);
        assert!(matches!(world.runner.last, Some(Err(RequestError::Failed(Failure::NoQuorum { .. })))));
        let (log, store) = &mut world.nodes[0];
        log.on_alive(world.now, store, (1..=3).map(NodeNo).collect(), &mut Outbox::new());

        begin(world, 0, (RequestKind::Read, Level::One), &key);
        world.run(1000, 0);
        assert_eq!((world.runner.found, world.nodes[0].0.under_way()), (found, 0));
    }
}

/// A write comes while the first reads await their echo. The second ones could run at once, and would miss it.
#[test]
fn no_read_shows_less_than_an_earlier_one_of_its_reader() {
    // So many readers are found through the index.
    for (second_readers, found) in [(0..20, 40), (20..40, 20)] {
        let world = &mut TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        let key = key_of(world, 1);
        let shard = world.nodes[0].0.view().shard(world.nodes[0].1.locate(&key));
        for (level, readers) in [(Level::All, 0..20), (Level::One, second_readers)] {
            for reader in readers {
                begin(world, 0, (RequestKind::Read, level), &key);
                world.nodes[0].0.order_last_read(shard, reader);
            }
        }
        begin(world, 1, (RequestKind::Blind, Level::Quorum), &key);
        world.run(10, 0);
        assert_eq!((world.runner.ended, world.runner.found), (41, found));
        assert!(world.nodes[0].0.requests.chain_ends.is_empty());
    }
}
