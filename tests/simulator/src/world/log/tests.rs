//! Stories that are too rare for the seeds of a test run.

use gridkv_cluster::log::LogLimits;
use gridkv_cluster::map::{MapChange, ShardStep, Stage, Transition};
#[cfg(feature = "planted")]
use gridkv_cluster::planted::Bug;
use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Quorums;
use gridkv_cluster::spanning::coordinator::TxnHost;
use gridkv_cluster::spanning::step::{LockScope, ShardShare, TxnStep, TxnTry};
use gridkv_engine::hash::ShardId;

use super::disks::DiskEvent;
use crate::authority::is_whole;
use crate::files::CoreFiles;
use crate::history::Rule;
use crate::options::{DiskOptions, Options};
use crate::trace::Trace;
use crate::world::{MS, PATIENCE, World};

fn until(world: &mut World, what: &str, condition: impl Fn(&World) -> bool) {
    let end = world.time + PATIENCE;
    while !condition(world) {
        let event = world.queue.pop().expect("a node always has something to do").0;
        world.time = event.at;
        world.handle(event.what);
        assert!(world.violation.is_none() && world.time < end, "{what}: {:?}, {:?}", world.violation, world.newest);
    }
}

/// After an accepted loss, two replicas are complete in the map and still sync from the third. If that one ends, no
/// replica has a log, and an operator sees nothing to accept. The shard must go on by itself, and count the loss.
#[test]
fn a_shard_whose_replicas_have_all_lost_their_source_is_served_again() {
    let quorums = Quorums { n: 3, w: 2, r: 2 };
    let drawn = Options::of_log(1, 1000);
    let mut options = Options { nodes: 3, quorums, clients: 0, loss: 0, delay_us: 1000, faults: Vec::new(), ..drawn };
    options.log.iter_mut().for_each(|log| (log.meddle_ms, log.is_reckless, log.cores) = (0, true, vec![1]));
    let world = &mut World::new(&options, Planted::default(), Trace::new());
    let is_at_rest = |world: &World| world.newest.present().count() == 3 && is_whole(&world.newest);
    until(world, "founding", |world| is_at_rest(world) && world.time > 15_000_000);
    let shard = world.newest.placements.iter().position(|p| p.primary != world.nodes[2].no).expect("they are spread");
    let shard = ShardId(shard as u16);

    [0, 1].into_iter().for_each(|node| world.stop(node));
    [0, 1].into_iter().for_each(|node| world.start(node));
    until(world, "return", |world| world.newest.placement(shard).replicas.iter().filter(|r| r.filling).count() == 2);
    let step =
        ShardStep { shard: shard.0, epoch: world.newest.placement(shard).epoch, transition: Transition::AcceptLoss };
    world.propose(MapChange::Steps(vec![step]));
    let syncs = |world: &World, node: usize| {
        let copy = world.nodes[node].cores[0].shards.log().map(|log| log.copy(shard));
        copy.is_some_and(|copy| !copy.is_whole && copy.last.index > 0)
    };
    until(world, "one syncs", |world| syncs(world, 0) || syncs(world, 1));
    let first = usize::from(!syncs(world, 0));
    world.network.cut(&[(2, first)]);
    until(world, "both sync", |world| syncs(world, 1 - first));
    world.stop(2);
    world.network.mend(&[(2, first)]);
    world.start(2);

    let serves = |world: &World| {
        let mut logs = world.nodes.iter().flat_map(|node| &node.cores).filter_map(|core| core.shards.log());
        logs.any(|log| log.copy(shard).is_serving)
    };
    until(world, "service", serves);
    assert_eq!(world.newest.placement(shard).losses, 2);
}

const SHARD: ShardId = ShardId(0);
const REPLACE_AFTER_MS: u64 = 8000;

/// Three nodes at rest with two copies on disk. With an interval between syncs, a kill leaves them short.
fn two_copies_on_disk(interval_ms: Option<u64>) -> World {
    at_rest(&of_two_copies(interval_ms), Planted::default())
}

fn of_two_copies(interval_ms: Option<u64>) -> Options {
    let (quorums, drawn) = (Quorums { n: 2, w: 2, r: 2 }, Options::of_log_on_disk(1, 1000));
    let mut options = Options { nodes: 3, quorums, clients: 0, loss: 0, delay_us: 1000, faults: Vec::new(), ..drawn };
    let log = options.log.as_mut().expect("it is drawn with one");
    (log.meddle_ms, log.late_news, log.cores) = (0, 0, vec![1]);
    (options.replace_after_ms, log.limits.patience_ms) = (REPLACE_AFTER_MS, REPLACE_AFTER_MS);
    log.disks = Some(DiskOptions { interval_ms, append_us: 50, sync_us: 200, snapshot_ms: 5000 });
    options
}

fn at_rest(options: &Options, planted: Planted) -> World {
    let mut world = World::new(options, planted, Trace::new());
    until(&mut world, "founding", |world| is_whole(&world.newest) && world.time > 15_000 * MS);
    world
}

/// The nodes with the shard's primary, with its other copy, and with none.
fn nodes_by_role(world: &World) -> [usize; 3] {
    let (placement, mut nodes) = (world.newest.placement(SHARD), [0, 1, 2]);
    nodes.sort_by_key(|&node| (placement.primary != world.nodes[node].no, !placement.names(world.nodes[node].no)));
    nodes
}

/// A short copy must not win alone before the patience has run out. Both replicas are killed and return, so a loss is
/// counted at once. Then one falls silent, which may have the better log.
#[test]
fn a_counted_loss_does_not_end_the_wait_for_the_best_copy() {
    let world = &mut two_copies_on_disk(Some(200));
    let [first, second, _] = nodes_by_role(world);
    [first, second].into_iter().for_each(|node| world.stop(node));
    [first, second].into_iter().for_each(|node| world.start(node));
    until(world, "count", |world| world.newest.placement(SHARD).losses == 1);
    let ([primary, silent, _], counted_at, term) =
        (nodes_by_role(world), world.time, world.newest.placement(SHARD).term());
    world.stop(silent);

    until(world, "promotion", |world| {
        world.nodes[primary].cores[0].shards.log().is_some_and(|log| log.copy(SHARD).last.term >= term)
    });
    let waited_ms = (world.time - counted_at) / MS;
    assert!((REPLACE_AFTER_MS..2 * REPLACE_AFTER_MS).contains(&waited_ms), "{waited_ms} ms");
    assert_eq!(world.newest.placement(SHARD).losses, 2);
}

/// A counted loss must not drop a copy that may have the best log. Both replicas are killed in the last stage of a
/// move, and return.
#[test]
fn a_counted_loss_keeps_the_copy_that_was_about_to_leave() {
    let world = &mut two_copies_on_disk(Some(200));
    let [staying, leaving, joining] = nodes_by_role(world);
    let transition =
        Transition::Begin { joining: Some(world.nodes[joining].no), leaving: Some(world.nodes[leaving].no) };
    let step = ShardStep { shard: SHARD.0, epoch: world.newest.placement(SHARD).epoch, transition };
    world.propose(MapChange::Steps(vec![step]));
    until(world, "last stage", |world| world.newest.placement(SHARD).stage == Stage::ReadNew);
    let former = world.nodes[staying].no;
    [staying, leaving].into_iter().for_each(|node| world.stop(node));
    // In the other order, the planner would abort the move.
    world.start(staying);
    until(world, "return", |world| !world.newest.placement(SHARD).names(former));
    world.start(leaving);

    until(world, "end of the move", |world| world.newest.placement(SHARD).stage != Stage::ReadNew);
    let placement = world.newest.placement(SHARD);
    assert_eq!(placement.losses, 1);
    assert!(placement.names(world.nodes[leaving].no), "{placement:?}");
}

/// Three nodes without faults and with so many copies on disk, in which only a story begins transactions.
fn calm_with_transactions(n: u8, interval_ms: Option<u64>) -> Options {
    let (quorums, drawn) = (Quorums { n, w: n, r: n }, Options::of_log_on_disk(1, 1000).with_transactions());
    let mut options = Options { nodes: 3, quorums, clients: 0, loss: 0, delay_us: 1000, faults: Vec::new(), ..drawn };
    (options.duplicates, options.reorder, options.timeout_ms) = (0, false, LogLimits::default().timeout_ms);
    let log = options.log.as_mut().expect("it is drawn with one");
    (log.meddle_ms, log.late_news, log.cores, log.limits) = (0, 0, vec![1], LogLimits::default());
    log.lists.iter_mut().for_each(|lists| (lists.clients, lists.stalls, lists.errand_ms) = (0, 0, 0));
    log.disks = Some(DiskOptions { interval_ms, append_us: 50, sync_us: 6000, snapshot_ms: 1 << 30 });
    options
}

/// Those nodes at rest.
fn idle_with_transactions(n: u8, interval_ms: Option<u64>) -> World {
    let mut world = World::new(&calm_with_transactions(n, interval_ms), Planted::default(), Trace::new());
    until(&mut world, "founding", |world| is_whole(&world.newest) && world.time > 15_000 * MS);
    world
}

/// Has a node run the steps of one try on the shard, one after the other. Returns the number of the task.
fn begin_steps(world: &mut World, node: usize, layout: u64, steps: Vec<TxnStep<'static>>) -> u64 {
    world.spawn(node, 0, None, async move |mut host| {
        let txn = TxnTry { layout, ..host.new_try(SHARD, 800).expect("the node is a member") };
        for step in steps {
            host.ask(vec![(SHARD, step.to_bytes(&txn))]).await;
        }
        Ok(Vec::new())
    })
}

fn lock_whole() -> TxnStep<'static> {
    TxnStep::Lock(LockScope { is_whole: true, ..LockScope::default() })
}

/// A primary must have each record on disk that it has sent: its replica commits by counting it. A step that empties
/// the shard leaves in the stream, and the store shows it only after the commit. Both nodes are killed before that.
#[test]
fn a_primary_returns_with_the_flush_that_its_replica_has_committed() {
    let world = &mut idle_with_transactions(2, None);
    let [primary, replica, _] = nodes_by_role(world);
    let copy = |world: &World, node: usize| world.nodes[node].cores[0].shards.log().map(|log| log.copy(SHARD));
    begin_steps(world, primary, TxnTry::ANY_LAYOUT, vec![lock_whole(), TxnStep::Release(ShardShare::Clear)]);
    until(world, "flush", |world| copy(world, primary).is_some_and(|copy| copy.applied < copy.last.index));
    let flush = copy(world, primary).expect("it runs").last;
    until(world, "commit", |world| copy(world, replica).is_some_and(|copy| copy.commit == flush));
    [primary, replica].into_iter().for_each(|node| world.stop(node));
    world.start(primary);

    until(world, "promotion", |world| copy(world, primary).is_some_and(|copy| copy.last.term > flush.term));
    assert_eq!(copy(world, primary).expect("it runs").last.index, flush.index + 1);
}

/// Three nodes at rest, whose disks sync only when the story says so. A write through the node in that role has reached
/// all their files. Returns the nodes by role, too.
fn with_unsynced_write(role: usize) -> (World, [usize; 3]) {
    let mut options = calm_with_transactions(3, None);
    options.quorums = Quorums { n: 3, w: 2, r: 2 };
    let mut world = World::new(&options, Planted::default(), Trace::new());
    let is_synced = |world: &World| world.nodes.iter().all(|node| node.files[0].synced == node.files[0].log.end());
    until(&mut world, "founding", |world| is_whole(&world.newest) && world.time > 15_000 * MS && is_synced(world));
    world.nodes.iter_mut().for_each(|node| node.cores[0].driver.disk.is_syncing = true);
    let primary =
        world.nodes.iter().position(|node| node.no == world.newest.placement(SHARD).primary).expect("it runs");
    let nodes = [0, 1, 2].map(|role| (primary + role) % 3);
    world.log.clients.push(Default::default());
    world.write_once(nodes[role], SHARD);
    let has_write = |files: &CoreFiles| files.synced < files.appended && files.appended == files.log.end();
    until(&mut world, "appends", |world| world.nodes.iter().all(|node| has_write(&node.files[0])));
    (world, nodes)
}

fn sync_upto(world: &mut World, node: usize, end: u64) {
    world.nodes[node].files[0].synced = end;
    world.push_disk(1, node, 0, DiskEvent::Release);
}

fn is_answered(world: &World) -> bool {
    world.log.clients[0].waits_for == 0
}

#[test]
fn a_lone_write_waits_for_one_sync_of_a_majority_through_any_node() {
    for (role, first, second) in [(0, 0, 1), (0, 1, 0), (1, 0, 1), (1, 1, 0)] {
        let (mut world, nodes) = with_unsynced_write(role);
        // Each sync covers what its file has now, and nothing that is appended while the other disk is awaited.
        let ends = nodes.map(|node| world.nodes[node].files[0].appended);
        sync_upto(&mut world, nodes[first], ends[first]);
        let then = world.time + 50 * MS;
        until(&mut world, "a while", |world| world.time > then);
        assert!(!is_answered(&world), "one disk is no majority");
        sync_upto(&mut world, nodes[second], ends[second]);
        until(&mut world, "answer", |world| is_answered(world) || world.time > then + 50 * MS);
        assert!(is_answered(&world), "through {role}, after the syncs of {first} and {second}");
    }
}

/// The replicas have synced a record that its primary loses. Nobody was told of it, so any log may go on.
#[test]
fn replicas_may_return_with_a_record_that_their_primary_has_lost() {
    let (mut world, [primary, replica, other]) = with_unsynced_write(0);
    let copy = |world: &World, node: usize| world.nodes[node].cores[0].shards.log().map(|log| log.copy(SHARD));
    let lost = copy(&world, primary).expect("it runs").last;
    assert_eq!(copy(&world, replica).expect("it runs").last.index, lost.index - 1);
    let files = &mut world.nodes[primary].files[0];
    files.appended = files.synced;
    [primary, replica, other].into_iter().for_each(|node| world.stop(node));
    [primary, replica, other].into_iter().for_each(|node| world.start(node));

    let is_current = |world: &World, node| copy(world, node).is_some_and(|it| it.commit > lost && !it.is_returning);
    until(&mut world, "return", |world| (0..3).all(|node| is_current(world, node)));
    let terms = world.nodes.iter().map(|node| node.cores[0].shards.log().and_then(|it| it.term_at(SHARD, lost.index)));
    assert_eq!((Vec::from_iter(terms), world.newest.losses()), (vec![Some(lost.term); 3], 0));
}

/// A step that changes the layout is answered only when the disk has it. The only copy of a shard commits it at once.
#[test]
fn a_single_copy_syncs_a_step_of_a_move_before_its_answer() {
    let world = &mut idle_with_transactions(1, Some(100_000));
    let [primary, ..] = nodes_by_role(world);
    let before = world.nodes[primary].files[0].log.end();
    let task = begin_steps(world, primary, TxnTry::CHANGES_LAYOUT, vec![lock_whole()]);
    until(world, "answer", |world| !world.log.lists.is_running(task));
    assert!(world.nodes[primary].files[0].synced > before);
}

/// A mover must not keep a slow link full with its own failures. The locks of all shards must fit into the timeout,
/// although the link is narrow. The planted retries fill it.
#[test]
fn a_move_ends_although_its_rest_has_timed_out_on_a_slow_link() {
    let mut options = Options::of_log_on_disk(2671, 15).with_transactions().with_moves().aged();
    options.timeout_ms = 400;
    options.log.iter_mut().for_each(|log| (log.limits.window_bytes, log.limits.timeout_ms) = (300, 400));
    #[cfg(feature = "planted")]
    assert_eq!(crate::run(&options, Planted::with(Bug::RetriesLockAll)).violation, None);
    assert_eq!(crate::run(&options, Planted::default()).violation, None);
}

/// Both copies are killed, one returns without its data, and the operator accepts a loss. The node with the data may be
/// starting, so the empty copy must not win at once.
#[test]
fn after_an_accepted_loss_an_empty_copy_waits_for_the_node_with_the_data() {
    for outage_ms in [0, REPLACE_AFTER_MS + 1000] {
        let waited_ms = wait_of_an_empty_copy(outage_ms, Planted::default());
        assert!(waited_ms >= REPLACE_AFTER_MS / 2, "{waited_ms} ms after an outage of {outage_ms} ms");
    }
    #[cfg(feature = "planted")]
    assert!(wait_of_an_empty_copy(REPLACE_AFTER_MS + 1000, Planted::with(Bug::EmptyCopyWinsAlone)) < 1000);
}

/// How long the empty copy waits as the primary. After an outage beyond its patience, it counts as intact.
fn wait_of_an_empty_copy(outage_ms: u64, planted: Planted) -> u64 {
    let world = &mut at_rest(&Options { replace_after_ms: 10 * REPLACE_AFTER_MS, ..of_two_copies(None) }, planted);
    let [other, empty, _] = nodes_by_role(world);
    [empty, other].into_iter().for_each(|node| world.stop(node));
    world.nodes[empty].files.clear();
    // Only then does the judge let the map count a loss.
    [empty, other].into_iter().for_each(|node| world.note_bad_disk(node));
    world.start(empty);
    until(world, "return", |world| world.newest.placement(SHARD).names(world.nodes[empty].no));
    let accepted_at = world.time + outage_ms * MS;
    until(world, "outage", |world| world.time >= accepted_at);
    let epoch = world.newest.placement(SHARD).epoch;
    world.propose(MapChange::Steps(vec![ShardStep { shard: SHARD.0, epoch, transition: Transition::AcceptLoss }]));
    until(world, "count", |world| world.newest.placement(SHARD).losses > 0);
    until(world, "naming", |world| world.newest.placement(SHARD).primary == world.nodes[empty].no);
    let named_at = world.time;

    until(world, "promotion", |world| {
        world.nodes[empty].cores[0].shards.log().is_some_and(|log| log.copy(SHARD).last.index > 0)
    });
    (world.time - named_at) / MS
}

/// The power fails just after a list has moved. The files of its former core have all that was written, and
/// those of the other cores have only what was synced. Returns the rule that this breaks.
fn cut_power_in_a_move(planted: Planted) -> Option<Rule> {
    let mut options = calm_with_transactions(2, Some(1000));
    (options.seconds, options.nodes) = (8, 2);
    options.log.iter_mut().for_each(|log| log.cores = vec![4]);
    let lists = options.log.as_mut().and_then(|log| log.lists.as_mut()).expect("it is drawn with them");
    (lists.clients, lists.think_ms, lists.errand_ms) = (2, 100, 250);
    let world = &mut World::new(&options, planted, Trace::new());
    let wait = |world: &mut World, ms| {
        let end = world.time + ms * MS;
        until(world, "wait", |world| world.time >= end);
    };
    // The shard of each list that has one name.
    let shards = |world: &mut World| -> Vec<Option<ShardId>> {
        let (lists, view) = (world.list_entries().expect("all nodes run"), world.nodes[0].cores[0].shards.view());
        lists.iter().map(|names| (names.len() == 1).then(|| view.shard(view.keyspace().locate(&names[0].0)))).collect()
    };
    // The judge asks only for appends that are older than the interval.
    wait(world, 2500);
    let old: Vec<usize> = world.log.lists.cells.borrow().appends.iter().map(|append| append.list).collect();
    wait(world, 2000);
    let before = shards(world);
    let source = loop {
        assert!(!world.healed, "no list has left its core");
        wait(world, 10);
        let after = shards(world);
        let core = |shard: Option<ShardId>| world.nodes[0].core_of(shard?.0);
        let mut moves = old.iter().filter_map(|&list| core(before[list]).zip(core(after[list])));
        if let Some((from, _)) = moves.find(|(from, to)| from != to) {
            break from;
        }
    };
    // The anchor forgets the outcome meanwhile.
    wait(world, 30);
    world.nodes.iter_mut().filter(|node| node.up).for_each(|node| node.files[source].sync());
    world.nodes.iter_mut().flat_map(|node| &mut node.files).for_each(|files| files.appended = files.synced);
    assert!(world.cut_power(None, 20));
    world.run().map(|violation| violation.rule)
}

/// A power cut loses moved keys only if the steps are not synced.
#[test]
fn a_power_cut_in_a_move_loses_no_key() {
    assert_eq!(cut_power_in_a_move(Planted::default()), None);
    #[cfg(feature = "planted")]
    assert_eq!(cut_power_in_a_move(Planted::with(Bug::MoveNotSynced)), Some(Rule::Durability));
}
