//! Embedded nodes of one cluster in this process, and clients that are tasks over their handles.
//!
//! A client is a loop that awaits one operation after the other on the handle of one node, like a task of an
//! application. The clients of a thread share a small executor, which sleeps when all of them wait.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use async_executor::LocalExecutor;
use bytes::Bytes;
use futures_lite::future::block_on;
use gridkv::cluster::ClusterView;
use gridkv::config::ReplicationMode;
use gridkv::{Error, GridKv};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt};

use super::cases::ClusterCase;
use super::{ClusterArgs, MeasuredCluster, QuorumSizes, WHOLE};
use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::progress::ProgressDisplay;
use crate::load::data::{KeyNames, ValuePool, make_counter};
use crate::load::random::seeded;
use crate::load::report::LoadReport;
use crate::load::workload::OperationKind;
use crate::servers::mode::{ClusterMode, Settling};
use crate::servers::pin;

/// Number of keys written with one call before the measurement.
const TOGETHER: u64 = 256;
/// Interval for checking whether the cluster is complete, and the progress of a run.
const LOOK: Duration = Duration::from_millis(20);

/// The nodes and their data. They stop when this is dropped.
pub(super) struct EmbeddedCluster {
    nodes: Vec<GridKv>,
    data: ClusterData,
    clients: usize,
    threads: usize,
    random: SmallRng,
}

/// The keys, numbered from 0, and their values.
struct ClusterData {
    count: u64,
    keys: KeyNames,
    values: ValuePool,
}

/// A key and its value.
type Pair<'a> = (Vec<u8>, &'a [u8]);

/// The start and the end of a run.
#[derive(Clone, Copy)]
struct MeasuredSpan {
    start: Instant,
    end: Instant,
}

impl ClusterData {
    fn pair(&self, number: u64) -> Pair<'_> {
        let mut key = vec![0; self.keys.len(number)];
        self.keys.write(number, &mut key);
        (key, self.values.of(number))
    }

    /// The counter beside that key, at 0.
    fn counter(&self, number: u64) -> Pair<'_> {
        let (mut key, _) = self.pair(number);
        make_counter(&mut key);
        (key, b"0")
    }
}

impl EmbeddedCluster {
    /// Starts the nodes, waits until the cluster is complete, and writes all keys.
    pub(super) fn start(
        args: &ClusterArgs,
        quorums: QuorumSizes,
        mode: ClusterMode,
    ) -> Result<EmbeddedCluster, RunFailure> {
        let (count, sizes) = (args.data.keys, &args.data.sizes);
        if count == 0 {
            return Err(RunFailure::Usage("a load needs at least one key".into()));
        }
        let keys = KeyNames::new(sizes.key_size.clone(), count).map_err(RunFailure::Usage)?;
        let data = ClusterData { count, keys, values: ValuePool::new(sizes.value_size.clone()) };
        let (cpus, any) = (pin::allowed()?, "127.0.0.1:0".parse().expect("an address"));
        let mut nodes: Vec<GridKv> = Vec::new();
        for at in 0..args.nodes {
            let seeds = nodes.first().and_then(GridKv::peer_addr).map(|addr| addr.to_string());
            let started = GridKv::builder()
                .cores(&pin::words(&pin::turn(&cpus, at, args.cores)))
                .and_then(|builder| builder.shards(args.each.shards()))
                .and_then(|builder| {
                    builder
                        .thread_name(&format!("node-{at}"))
                        .replicas(quorums.replicas, quorums.write_quorum, quorums.read_quorum)
                        .replication(match mode {
                            ClusterMode::Log => ReplicationMode::Log,
                            ClusterMode::Leaderless => ReplicationMode::Leaderless,
                        })
                        .shutdown_timeout(Duration::ZERO)
                        .peer_listen(any)
                        .seeds(seeds)
                        .start()
                });
            nodes.push(started.map_err(|error| RunFailure::Program {
                program: format!("embedded node {at}"),
                what: format!("could not be started: {error}"),
            })?);
        }
        let facade = EmbeddedCluster {
            nodes,
            data,
            clients: args.clients,
            threads: args.threads.min(args.clients),
            random: seeded(1, 0),
        };
        wait_until_whole(&facade.nodes)?;
        wait_until_settled(&facade.nodes)?;
        facade.fill(args.progress())?;
        Ok(facade)
    }

    fn fill(&self, progress: ProgressDisplay) -> Result<(), RunFailure> {
        let mut phase =
            progress.phase(format!("writing {} keys", crate::figures::units::count(self.data.count as f64)));
        let mut nodes = self.nodes.iter().cycle();
        for from in (0..self.data.count).step_by(TOGETHER as usize) {
            let numbers = from..(from + TOGETHER).min(self.data.count);
            let pairs: Vec<Pair<'_>> =
                numbers.flat_map(|number| [self.data.pair(number), self.data.counter(number)]).collect();
            let node = nodes.next().expect("there is a node").blocking();
            node.set_many_in_parts(&pairs)?.into_iter().collect::<Result<(), Error>>()?;
            phase.show(from as f64 / self.data.count as f64, from);
            if interrupt::requested() {
                return Err(RunFailure::Usage("interrupted".into()));
            }
        }
        Ok(())
    }
}

/// Waits until every node sees every shard with all its copies.
pub(crate) fn wait_until_whole(nodes: &[GridKv]) -> Result<(), RunFailure> {
    let deadline = Instant::now() + WHOLE;
    for (at, node) in nodes.iter().enumerate() {
        loop {
            let view = block_on(node.cluster_status())?;
            if view.as_ref().is_some_and(|view| is_whole(view, nodes.len())) {
                break;
            }
            if interrupt::requested() {
                return Err(RunFailure::Usage("interrupted".into()));
            }
            if Instant::now() > deadline {
                let alive = view.map_or(0, |view| view.alive.len());
                return Err(RunFailure::Program {
                    program: format!("embedded node {at}"),
                    what: format!("does not see the whole cluster; it reaches {alive} of {} nodes", nodes.len()),
                });
            }
            std::thread::sleep(LOOK);
        }
    }
    Ok(())
}

/// Waits until the primaries are spread over the nodes or on the sequencer, and no longer change.
pub(crate) fn wait_until_settled(nodes: &[GridKv]) -> Result<(), RunFailure> {
    let (mut settling, deadline) = (Settling::default(), Instant::now() + WHOLE);
    while Instant::now() < deadline && !interrupt::requested() {
        if let Some(ClusterView { map, sequencer, .. }) = block_on(nodes[0].cluster_status())? {
            let has_all = sequencer.is_some() && map.placements.iter().all(|it| it.replicas.len() == nodes.len());
            let primaries = map.placements.iter().filter_map(|placement| placement.orderer());
            let primaries: Vec<u64> = primaries.map(|no| no.0.into()).collect();
            if settling.is_over(Instant::now(), map.epoch, &primaries, if has_all { 1 } else { nodes.len() }) {
                return Ok(());
            }
        }
        std::thread::sleep(LOOK);
    }
    let what = "does not see the primaries spread over the nodes".into();
    Err(RunFailure::Program { program: "embedded node 0".into(), what })
}

impl MeasuredCluster for EmbeddedCluster {
    fn prepare(&mut self) -> Result<(), RunFailure> {
        wait_until_whole(&self.nodes)
    }

    fn cpu_time(&self) -> Result<Option<Duration>, RunFailure> {
        Ok(None)
    }

    fn run(
        &mut self,
        case: &ClusterCase,
        label: String,
        length: Duration,
        progress: ProgressDisplay,
    ) -> Result<LoadReport, RunFailure> {
        let seed = self.random.next_u64();
        let mut phase = progress.phase(label);
        let start = Instant::now();
        let span = MeasuredSpan { start, end: start + length };
        let facade = &*self;
        std::thread::scope(|scope| {
            let drive = |thread| {
                std::thread::Builder::new()
                    .name("clients".into())
                    .spawn_scoped(scope, move || facade.drive(case, seed, thread, span))
            };
            let threads: Vec<_> = (0..facade.threads)
                .map(drive)
                .collect::<Result<_, _>>()
                .map_err(RunFailure::io("starting a thread"))?;
            while !threads.iter().all(|thread| thread.is_finished()) {
                phase.show(start.elapsed().as_secs_f64() / length.as_secs_f64().max(1e-9), 0);
                std::thread::sleep(LOOK);
            }
            let mut sum = LoadReport::new();
            for thread in threads {
                sum.add(&thread.join().expect("a client does not panic")?);
            }
            Ok(sum)
        })
    }
}

impl EmbeddedCluster {
    /// Runs the clients of one thread until the end.
    fn drive(
        &self,
        case: &ClusterCase,
        seed: u64,
        thread: usize,
        span: MeasuredSpan,
    ) -> Result<LoadReport, RunFailure> {
        let report = RefCell::new(LoadReport::new());
        let executor = LocalExecutor::new();
        let clients: Vec<_> = (thread..self.clients)
            .step_by(self.threads)
            .map(|client| executor.spawn(self.client(case, seeded(seed, client as u64), client, span.end, &report)))
            .collect();
        block_on(executor.run(async {
            for client in clients {
                client.await?;
            }
            Ok::<_, RunFailure>(())
        }))?;
        drop(executor);
        let mut report = report.into_inner();
        report.elapsed = span.start.elapsed().min(span.end - span.start);
        report.rate = report.operations() as f64 / report.elapsed.as_secs_f64().max(1e-9);
        Ok(report)
    }

    async fn client(
        &self,
        case: &ClusterCase,
        mut random: SmallRng,
        client: usize,
        end: Instant,
        report: &RefCell<LoadReport>,
    ) -> Result<(), RunFailure> {
        let (db, data) = (&self.nodes[client % self.nodes.len()], &self.data);
        let entry = if case.kind == OperationKind::Incr { ClusterData::counter } else { ClusterData::pair };
        let mut group = Vec::with_capacity(case.together);
        loop {
            group.clear();
            group.extend((0..case.together).map(|_| entry(data, random.random_range(..data.count))));
            let start = Instant::now();
            let seen = operation(db, case, &group).await?;
            let now = Instant::now();
            // Operations that end later do not belong to this run.
            if now >= end || interrupt::requested() {
                return Ok(());
            }
            seen.note(case.kind, now.duration_since(start), &mut report.borrow_mut());
        }
    }
}

/// Runs one operation on a group of keys, or on one.
async fn operation(db: &GridKv, case: &ClusterCase, group: &[Pair<'_>]) -> Result<FacadeTally, RunFailure> {
    let mut seen = FacadeTally::default();
    match (case.kind, group) {
        (OperationKind::Get, [(key, value)]) => seen.read(db.get(key).await, value)?,
        (OperationKind::Get, _) => {
            let keys: Vec<&[u8]> = group.iter().map(|(key, _)| key.as_slice()).collect();
            match db.get_many(&keys).await {
                Ok(found) => found.iter().zip(group).try_for_each(|(found, (_, value))| seen.read(found, value))?,
                Err(error) => seen.failed(error)?,
            }
        }
        (OperationKind::Incr, [(key, _)]) => seen.written(db.incr(key, 1).await.map(drop))?,
        (_, [(key, value)]) => seen.written(db.set(key, value).await)?,
        _ => match db.set_many(group).await {
            Ok(written) => written.into_iter().try_for_each(|written| seen.written(written))?,
            Err(error) => seen.failed(error)?,
        },
    }
    Ok(seen)
}

/// The outcome of one operation.
#[derive(Debug, Default)]
struct FacadeTally {
    done: u64,
    misses: u64,
    wrong: u64,
    errors: Vec<Error>,
}

impl FacadeTally {
    fn read(&mut self, found: Result<Option<Bytes>, Error>, expected: &[u8]) -> Result<(), RunFailure> {
        match found {
            Ok(value) => {
                self.done += 1;
                self.misses += u64::from(value.is_none());
                self.wrong += u64::from(value.is_some_and(|value| value != expected));
                Ok(())
            }
            Err(error) => self.failed(error),
        }
    }

    fn written(&mut self, written: Result<(), Error>) -> Result<(), RunFailure> {
        match written {
            Ok(()) => self.done += 1,
            Err(error) => self.failed(error)?,
        }
        Ok(())
    }

    /// Counts a refused operation. If the node is gone, the run ends.
    fn failed(&mut self, error: Error) -> Result<(), RunFailure> {
        if matches!(error, Error::Closed | Error::Failed(_)) {
            return Err(error.into());
        }
        self.errors.push(error);
        Ok(())
    }

    fn note(self, kind: OperationKind, time: Duration, report: &mut LoadReport) {
        report.record(kind, time.as_nanos() as u64, self.done);
        report.misses += self.misses;
        report.wrong += self.wrong;
        self.errors.iter().for_each(|error| report.error(error.to_string().as_bytes()));
    }
}

/// Whether a node sees all nodes, and as many copies of each shard as `nodes` nodes can have.
fn is_whole(view: &ClusterView, nodes: usize) -> bool {
    let map = &view.map;
    let copies = usize::from(map.quorums.n).min(nodes);
    let settled = map.placements.iter().all(|placement| {
        let moves = placement.joining.or(placement.leaving).is_some();
        !moves && placement.replicas.len() == copies && placement.replicas.iter().all(|replica| !replica.filling)
    });
    settled && !view.isolated && (map.present().count(), view.alive.len()) == (nodes, nodes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::cluster::cases::ClientPath;

    #[test]
    fn two_nodes_are_filled_and_answer_every_case() {
        let args = crate::measure::cluster::tests::args(
            "--ways facade --nodes 2 --clients 6 --threads 2 --keys 1000 --key-size 8-20 --value-size 1-300 --shards 32",
        );
        let mut facade = EmbeddedCluster::start(&args, args.quorums().unwrap(), ClusterMode::Log).unwrap();
        for node in &facade.nodes {
            let view = block_on(node.cluster_status()).unwrap().unwrap();
            assert_eq!((view.map.quorums.n, view.map.quorums.w, view.map.quorums.r), (2, 2, 2));
            assert!(is_whole(&view, 2) && !is_whole(&view, 3));
        }
        let pairs: Vec<Pair<'_>> = (0..1000).map(|number| facade.data.pair(number)).collect();
        let seen = block_on(operation(
            &facade.nodes[1],
            &ClusterCase { way: ClientPath::Facade, kind: OperationKind::Get, together: 1000 },
            &pairs,
        ));
        let seen = seen.unwrap();
        assert_eq!((seen.done, seen.misses, seen.wrong, seen.errors.len()), (1000, 0, 0, 0));
        drop(pairs);
        for case in args.cases() {
            let length = Duration::from_millis(300);
            let report = facade.run(&case, String::new(), length, ProgressDisplay::unless(true)).unwrap();
            assert_eq!((report.misses, report.wrong, &report.errors), (0, 0, &Default::default()), "{case:?}");
            assert_eq!(report.operations() % case.together as u64, 0, "{case:?}");
            assert_eq!(report.of(case.kind).count(), report.operations());
        }
    }

    #[test]
    fn what_became_of_an_operation_is_noted() {
        let (mut seen, mut report) = (FacadeTally::default(), LoadReport::new());
        seen.read(Ok(Some(Bytes::from_static(b"right"))), b"right").unwrap();
        seen.read(Ok(Some(Bytes::from_static(b"wrong"))), b"right").unwrap();
        seen.read(Ok(None), b"right").unwrap();
        seen.read(Err(Error::Reply("CLUSTERDOWN of five".into())), b"right").unwrap();
        seen.written(Err(Error::OutOfMemory)).unwrap();
        assert!(seen.written(Err(Error::Closed)).is_err());
        seen.note(OperationKind::Get, Duration::from_micros(5), &mut report);
        assert_eq!((report.operations(), report.misses, report.wrong, report.error_count()), (3, 1, 1, 2));
        assert_eq!(report.errors["CLUSTERDOWN"], 1);
    }
}
