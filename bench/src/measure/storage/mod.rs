//! `gridkv-bench storage`: backends that keep data on disk, compared with redis-server and RocksDB.
//!
//! ```text
//!   1  load     every store gets all keys, one after the other; several times
//!   2  cold     random GETs; before each round the page cache is dropped
//!                 bare ring · tiered · rocksdb
//!   3  hot      GETs of keys that fit into memory
//!                 memory-sharded · tiered · file · redis
//!   4  backup   of `tiered`, while clients read and write
//! ```
//!
//! The memory limit of `tiered` is a quarter of the data. So of its random GETs some find their value in memory.
//! The ratios of one run are compared with the bars of this project, and the command prints whether they are met.
//!
//! redis-server keeps an append-only file that it syncs each second. RocksDB is a library and needs no sockets
//! ([`rocksdb`]).

mod disk;
mod rocksdb;

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde::Serialize;

use crate::figures::bars::{self, FigureBar, VerdictRow};
use crate::figures::failure::RunFailure;
use crate::figures::latency::{median, spread};
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::distribution::SizeDistribution;
use crate::load::fleet::{LoadFleet, LoadTarget};
use crate::load::options::{DataArgs, PlaceArgs, SizeArgs, count};
use crate::load::worker::RunLimit;
use crate::load::workload::{OperationKind, OperationMix};
use crate::measure::rounds::{RoundArgs, in_turn};
use crate::servers::child::{ChildServer, ServerRecipe};
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;
use crate::servers::scratch::ScratchFolder;
use rocksdb::RocksDb;

const KEY: u32 = 16;
/// The data is so many times the memory limit of `tiered`.
const DATA_TO_MEMORY: u64 = 4;
/// One of so many keys is read in the rounds of hot keys.
const HOT: u64 = 16;
/// How often each of them is read before, on average.
const WARMING_READS: u64 = 24;
/// Requests in flight per connection in pipelined rounds. Neither a bare ring nor RocksDB has sockets, so the bars are
/// for these; without pipelining a request takes more CPU time in TCP than for its read.
const PIPELINE: usize = 16;
/// Reads in flight of the bare ring: as many as a core has.
const DEPTH: usize = 64;
/// How long the load runs before the backup begins, and how long the backup may take.
const BEFORE_BACKUP: Duration = Duration::from_millis(300);
const BACKUP_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StorageRival {
    Redis,
    Rocksdb,
}

/// Compare backends that keep data on disk with redis-server and RocksDB
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StorageArgs {
    /// Other stores to measure
    #[arg(long, value_enum, value_delimiter = ',', default_value = "redis,rocksdb", value_name = "LIST")]
    against: Vec<StorageRival>,
    /// RocksDB's own benchmark (Debian: rocksdb-tools)
    #[arg(long, default_value = "db_bench", value_name = "PROGRAM")]
    db_bench: String,
    /// Folder for all data, on the disk to measure; not a tmpfs
    #[arg(long, default_value = "/var/tmp", value_name = "DIR")]
    dir: PathBuf,
    /// Number of keys, such as 100k or 1m
    #[arg(long, default_value = "400k", value_parser = units::number, value_name = "COUNT")]
    keys: u64,
    /// Length of the values in bytes
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(64..), value_name = "BYTES")]
    value_size: u32,
    /// How often each store is loaded
    #[arg(long, default_value = "3", value_parser = count, value_name = "COUNT")]
    loads: usize,
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    rounds: RoundArgs,
}

/// The first writes of all keys.
#[derive(Debug, Serialize)]
struct LoadRow {
    store: String,
    per_second: f64,
    cpu_us: f64,
    /// Bytes written to disk for each byte of keys and values.
    written: f64,
}

impl LoadRow {
    /// One row for each store, with the medians of its rows.
    fn medians(rows: &[LoadRow]) -> Vec<LoadRow> {
        let mut medians: Vec<LoadRow> = Vec::new();
        for LoadRow { store, .. } in rows {
            let of = |figure: fn(&LoadRow) -> f64| {
                median(&rows.iter().filter(|row| row.store == *store).map(figure).collect::<Vec<_>>())
            };
            if medians.iter().all(|known| known.store != *store) {
                let (per_second, cpu_us, written) =
                    (of(|row| row.per_second), of(|row| row.cpu_us), of(|row| row.written));
                medians.push(LoadRow { store: store.clone(), per_second, cpu_us, written });
            }
        }
        medians
    }
}

/// GETs of one store in all rounds.
#[derive(Debug, Serialize)]
struct ReadRow {
    store: &'static str,
    per_second: Vec<f64>,
    cpu_us: Vec<f64>,
}

impl ReadRow {
    fn new(store: &'static str) -> ReadRow {
        ReadRow { store, per_second: Vec::new(), cpu_us: Vec::new() }
    }

    fn add(&mut self, rate: f64, cpu_us: f64) {
        self.per_second.push(rate);
        self.cpu_us.push(cpu_us);
    }
}

/// The whole output.
#[derive(Debug, Default, Serialize)]
struct StorageFigures {
    load: Vec<LoadRow>,
    cold: Vec<ReadRow>,
    hot: Vec<ReadRow>,
    verdicts: Vec<VerdictRow>,
}

/// A server with all keys. The fleet is dropped first.
struct LoadedStore {
    fleet: LoadFleet,
    server: ChildServer,
}

/// Every store with all keys. Their folder goes last.
struct AllStores {
    tiered: LoadedStore,
    file: LoadedStore,
    memory: LoadedStore,
    redis: Option<LoadedStore>,
    rocksdb: Option<RocksDb>,
    /// That of `tiered`.
    folder: PathBuf,
    _scratch: ScratchFolder,
}

/// Lets the disk finish what the last store has left it, so that the next one does not pay for it.
fn settle() {
    rustix::fs::sync();
}

impl StorageArgs {
    /// Bytes of all keys and values.
    fn data_bytes(&self) -> u64 {
        self.keys * u64::from(KEY + self.value_size)
    }

    fn max_memory(&self) -> u64 {
        self.data_bytes() / DATA_TO_MEMORY
    }

    /// The CPUs for the background threads of every store: the server's and the client's.
    fn cpus(&self) -> Vec<usize> {
        [&self.place.server_core.0[..], &self.place.client_core.0].concat()
    }

    /// Connections that ask for all keys.
    fn fleet(&self, server: &ChildServer) -> Result<LoadFleet, RunFailure> {
        let keys = self.keys;
        let sizes =
            SizeArgs { key_size: SizeDistribution::Fixed(KEY), value_size: SizeDistribution::Fixed(self.value_size) };
        let requests = DataArgs { keys, sizes }.requests(ServerProtocol::Resp, keys)?;
        // A client that polls would leave its CPU to no background thread.
        let target = LoadTarget { check: true, sleeps: true, ..LoadTarget::new(vec![server.addr], requests, keys) };
        LoadFleet::connect(self.place.hands(self.rounds.connections, target))
    }

    /// Starts a server and writes all keys.
    fn load(&self, recipe: &ServerRecipe) -> Result<(LoadedStore, LoadRow), RunFailure> {
        let server = ChildServer::start_within(recipe, &self.place.server_core.0, &self.cpus())?;
        let mut fleet = self.fleet(&server)?;
        settle();
        let cpu = server.cpu_time()?;
        let report = fleet.load(1, self.rounds.progress())?;
        let row = LoadRow {
            store: recipe.name.clone(),
            per_second: report.rate,
            cpu_us: (server.cpu_time()? - cpu).as_secs_f64() * 1e6 / self.keys as f64,
            written: server.written()? as f64 / self.data_bytes() as f64,
        };
        Ok((LoadedStore { fleet, server }, row))
    }

    /// Our node with a backend, and its data in `folder`.
    fn ours(&self, backend: &str, folder: &Path) -> Result<ServerRecipe, RunFailure> {
        let mut recipe = ServerRecipe::ours(self.place.node.as_deref())?;
        recipe.name = backend.into();
        recipe.args.extend(["--backend".into(), backend.into()]);
        if backend != "memory-sharded" {
            recipe.args.extend(["--dir".into(), folder.display().to_string()]);
        }
        if backend == "tiered" {
            recipe.args.extend(["--maxmemory".into(), self.max_memory().to_string()]);
        }
        Ok(recipe)
    }

    /// Random GETs of all keys, from the disk as far as values are not in the store's own memory.
    fn cold(
        &self,
        tiered: &mut LoadedStore,
        folder: &Path,
        rocksdb: Option<&RocksDb>,
    ) -> Result<Vec<ReadRow>, RunFailure> {
        let mut rows = vec![ReadRow::new("bare ring"), ReadRow::new("tiered"), ReadRow::new("tiered, no pipelining")];
        rows.extend(rocksdb.map(|_| ReadRow::new("rocksdb")));
        let gets = OperationMix::only(OperationKind::Get);
        for (round, at) in in_turn(self.rounds.rounds, rows.len()) {
            if interrupt::requested() {
                break;
            }
            let label = format!("cold GETs, round {}/{}: {}", round + 1, self.rounds.rounds, rows[at].store);
            disk::forget_pages(folder)?;
            match (at, rocksdb) {
                (0, _) => {
                    // The length of a value with its key, and the place that describes both.
                    let len = (KEY + self.value_size + 40) as usize;
                    let read = || disk::read_at_random(folder, "cold", len, DEPTH, self.rounds.seconds);
                    let reads = pin::while_on(&self.place.server_core.0, read)??;
                    rows[at].add(reads.rate, reads.cpu_us);
                }
                (1 | 2, _) => {
                    let run = self.rounds.run(label, &gets, if at == 1 { PIPELINE } else { 1 });
                    // No warm-up: it would fill the page cache.
                    let rounds = RoundArgs { warmup: Duration::ZERO, ..self.rounds.clone() };
                    let LoadedStore { fleet, server } = &mut *tiered;
                    let measured = rounds.measure(fleet, std::slice::from_ref(server), &run, self.rounds.progress())?;
                    rows[at].add(measured.report.rate, measured.cpu_us());
                }
                (_, Some(rocksdb)) => {
                    let measured = rocksdb.read(self.rounds.seconds)?;
                    rows[at].add(measured.rate, measured.cpu_us);
                }
                (_, None) => unreachable!("it has no row"),
            }
        }
        Ok(rows)
    }

    /// GETs of few keys, which all stores have in memory.
    fn hot(&self, stores: &[(&'static str, &LoadedStore)]) -> Result<Vec<ReadRow>, RunFailure> {
        let mut rows: Vec<ReadRow> = stores.iter().map(|(name, _)| ReadRow::new(name)).collect();
        let gets = OperationMix::only(OperationKind::Get);
        let keys = (self.keys / HOT).max(1);
        let mut fleets = Vec::new();
        for (_, store) in stores {
            let mut fleet = self.fleet(&store.server)?;
            // Not the first keys: a store in memory has those side by side, as no real hot keys are.
            fleet.use_every(HOT);
            // Values that were on disk come back, and stay when they are read again.
            let mut warming = self.rounds.run("warming up".into(), &gets, PIPELINE);
            warming.limit = RunLimit::Count(WARMING_READS * keys);
            fleet.run(&warming, self.rounds.progress())?;
            fleets.push(fleet);
        }
        for (round, at) in in_turn(self.rounds.rounds, rows.len()) {
            if interrupt::requested() {
                break;
            }
            let label = format!("hot GETs, round {}/{}: {}", round + 1, self.rounds.rounds, rows[at].store);
            let run = self.rounds.run(label, &gets, PIPELINE);
            let server = std::slice::from_ref(&stores[at].1.server);
            let measured = self.rounds.measure(&mut fleets[at], server, &run, self.rounds.progress())?;
            rows[at].add(measured.report.rate, measured.cpu_us());
        }
        Ok(rows)
    }

    /// How long a backup takes while clients read and write.
    fn backup(&self, tiered: &mut LoadedStore) -> Result<Duration, RunFailure> {
        let addr = tiered.server.addr;
        let mix = OperationMix::new(vec![(OperationKind::Get, 1), (OperationKind::Set, 1)]).expect("weights above 0");
        let mut run = self.rounds.run("backup under load".into(), &mix, 1);
        run.limit = RunLimit::Time(self.rounds.seconds.max(4 * BEFORE_BACKUP));
        thread::scope(|threads| {
            let backup = threads.spawn(|| {
                thread::sleep(BEFORE_BACKUP);
                let began = Instant::now();
                let answer = ServerLink::connect(addr, BACKUP_PATIENCE)
                    .and_then(|mut link| link.call(&[b"CLUSTER", b"GRIDKV", b"BACKUP", b"bench"]));
                match answer.map_err(RunFailure::io("asking for a backup"))? {
                    ServerAnswer::Value(_) => Ok(began.elapsed()),
                    other => Err(RunFailure::Refused { addr, reply: format!("{other:?}") }),
                }
            });
            tiered.fleet.run(&run, self.rounds.progress())?;
            backup.join().expect("the thread of the backup does not panic")
        })
    }

    /// Starts every store in a new folder and writes all keys. Adds a row for each.
    fn load_all(&self, rows: &mut Vec<LoadRow>) -> Result<AllStores, RunFailure> {
        let scratch = ScratchFolder::new(&self.dir)?;
        let mut load = |recipe: &ServerRecipe| {
            let (store, row) = self.load(recipe)?;
            rows.push(row);
            Ok::<_, RunFailure>(store)
        };
        let folder = scratch.folder("tiered")?;
        let tiered = load(&self.ours("tiered", &folder)?)?;
        let file = load(&self.ours("file", &scratch.folder("file")?)?)?;
        let memory = load(&self.ours("memory-sharded", &folder)?)?;
        let (mut redis, mut rocksdb) = (None, None);
        if self.against.contains(&StorageRival::Redis) {
            let mut recipe = ServerRecipe::other("redis", 1)?;
            let folder = scratch.folder("redis")?.display().to_string();
            recipe.args.extend(["--appendonly", "yes", "--dir", &folder].map(str::to_owned));
            redis = Some(load(&recipe)?);
        }
        if self.against.contains(&StorageRival::Rocksdb) {
            let folder = scratch.folder("rocksdb")?;
            let store = RocksDb::new(&self.db_bench, &folder, self.keys, self.value_size, self.max_memory())?;
            settle();
            let loaded = pin::while_on(&self.cpus(), || store.load())??;
            let written = loaded.written as f64 / self.data_bytes() as f64;
            rows.push(LoadRow { store: "rocksdb".into(), per_second: loaded.rate, cpu_us: loaded.cpu_us, written });
            rocksdb = Some(store);
        }
        settle();
        Ok(AllStores { tiered, file, memory, redis, rocksdb, folder, _scratch: scratch })
    }

    fn measure(&self) -> Result<StorageFigures, RunFailure> {
        let mut figures = StorageFigures::default();
        let mut loads = Vec::new();
        let mut stores = self.load_all(&mut loads)?;
        for _ in (1..self.loads).take_while(|_| !interrupt::requested()) {
            drop(stores);
            stores = self.load_all(&mut loads)?;
        }
        figures.load = LoadRow::medians(&loads);
        let AllStores { tiered, file, memory, redis, rocksdb, folder, .. } = &mut stores;
        figures.cold = self.cold(tiered, folder, rocksdb.as_ref())?;
        let written = tiered.server.written()? as f64 / self.data_bytes() as f64;
        let mut in_memory = vec![("memory-sharded", &*memory), ("tiered", &*tiered), ("file", &*file)];
        in_memory.extend(redis.as_ref().map(|redis| ("redis", redis)));
        figures.hot = self.hot(&in_memory)?;
        if interrupt::requested() {
            return Ok(figures);
        }
        let backup = self.backup(tiered)?;
        let peak = tiered.server.peak_memory()?;
        figures.verdicts = self.verdicts(&figures, written, backup, peak);
        Ok(figures)
    }

    fn verdicts(&self, figures: &StorageFigures, written: f64, backup: Duration, peak: u64) -> Vec<VerdictRow> {
        let reads = |rows: &[ReadRow], store: &str| {
            rows.iter().find(|row| row.store == store).map(|row| median(&row.per_second))
        };
        let loads = |store: &str| figures.load.iter().find(|row| row.store == store).map(|row| row.per_second);
        let ratio = |ours: Option<f64>, theirs: Option<f64>| Some(ours? / theirs?);
        let cold = reads(&figures.cold, "tiered");
        let peak = (peak.saturating_sub(64 << 20)) as f64 / self.max_memory() as f64;
        let rows = [
            (
                "cold GETs : reads of a bare ring",
                ratio(cold, reads(&figures.cold, "bare ring")),
                FigureBar::AtLeast(0.8),
            ),
            ("cold GETs : rocksdb, 64 threads", ratio(cold, reads(&figures.cold, "rocksdb")), FigureBar::AtLeast(1.5)),
            ("loading : rocksdb", ratio(loads("tiered"), loads("rocksdb")), FigureBar::AtLeast(3.0)),
            ("bytes written : data", Some(written), FigureBar::AtMost(3.0)),
            ("most resident memory − 64 MiB : limit", Some(peak), FigureBar::AtMost(1.15)),
            (
                "hot GETs : memory-sharded",
                ratio(reads(&figures.hot, "tiered"), reads(&figures.hot, "memory-sharded")),
                FigureBar::AtLeast(0.9),
            ),
            ("backup under load, seconds", Some(backup.as_secs_f64()), FigureBar::AtMost(2.0)),
        ];
        let known = |(what, measured, bar): (&'static str, Option<f64>, FigureBar)| {
            Some(VerdictRow { what, measured: measured?, bar })
        };
        rows.into_iter().filter_map(known).collect()
    }
}

/// Measures and prints.
pub(crate) fn run(args: StorageArgs) -> Result<(), RunFailure> {
    if args.keys < HOT {
        return Err(RunFailure::Usage(format!("--keys must be at least {HOT}")));
    }
    let figures = args.measure()?;
    if args.rounds.json {
        println!("{:#}", serde_json::json!({ "command": "storage", "keys": args.keys, "figures": figures }));
        return Ok(());
    }
    println!(
        "{} keys of {KEY} bytes, values of {}, {} in all; limit of tiered {}; {} connections, {} rounds of {} s\n",
        units::count(args.keys as f64),
        args.value_size,
        units::bytes(args.data_bytes() as f64),
        units::bytes(args.max_memory() as f64),
        args.rounds.connections,
        args.rounds.rounds,
        args.rounds.seconds.as_secs_f64(),
    );
    if interrupt::requested() {
        println!("interrupted; so far:");
    }
    print!("{}", text(&figures));
    Ok(())
}

fn text(figures: &StorageFigures) -> String {
    let mut load = TextTable::new(["loading", "rate", "CPU each", "written per byte"]);
    for row in &figures.load {
        let written = format!("{:.2}", row.written);
        load.row([row.store.clone(), units::rate(row.per_second), units::latency(row.cpu_us), written]);
    }
    let reads = |name: &str, rows: &[ReadRow]| {
        let mut table = TextTable::new([name, "median", "min–max", "CPU each"]);
        for row in rows.iter().filter(|row| !row.per_second.is_empty()) {
            let (least, greatest) = spread(&row.per_second);
            table.row([
                row.store.to_owned(),
                units::rate(median(&row.per_second)),
                format!("{}–{}", units::count(least), units::count(greatest)),
                units::latency(median(&row.cpu_us)),
            ]);
        }
        table.to_string()
    };
    let verdicts = bars::table("ratio", &figures.verdicts);
    let (cold, hot) = (reads("GETs, most from disk", &figures.cold), reads("GETs from memory", &figures.hot));
    format!("{load}\n{cold}\n{hot}\n{verdicts}")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: StorageArgs,
    }

    #[test]
    fn ratios_are_compared_with_their_bars_and_need_both_sides() {
        let args = Line::parse_from(["x", "--keys", "1m"]).args;
        let reads = |store, rate| ReadRow { store, per_second: vec![rate; 3], cpu_us: vec![1.0; 3] };
        let figures = StorageFigures {
            cold: vec![reads("bare ring", 100.0), reads("tiered", 79.0)],
            hot: vec![reads("memory-sharded", 100.0), reads("tiered", 90.0)],
            ..StorageFigures::default()
        };
        let peak = args.max_memory() + (64 << 20);
        let verdicts = args.verdicts(&figures, 3.5, Duration::from_secs(1), peak);
        let met: Vec<_> = verdicts.iter().map(|row| (row.measured, row.is_met())).collect();
        assert_eq!(met, [(0.79, false), (3.5, false), (1.0, true), (0.9, true), (1.0, true)]);
        assert!(text(&StorageFigures { verdicts, ..figures }).contains("MISSED"));
    }
}
