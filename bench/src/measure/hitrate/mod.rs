//! `hitrate`: the hit rate of a full node, compared with published caches.
//!
//! GridKV is represented by its engine with `allkeys-lfu` and a memory limit, on one core. Missing keys are
//! written, as applications do. The other caches are simulated, with room for as many entries as the engine held
//! on average.

mod rivals;
mod traces;

use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
use gridkv_engine::evict::EvictionPolicy;
use gridkv_engine::store::{Store, StoreConfig};
use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::options::count;
use rivals::{Lru, S3Fifo, SimulatedCache, WindowTinyLfu};
use traces::RequestTrace;

/// Bytes of a value.
const VALUE: usize = 64;
/// Memory of an entry with such a value and a key of 4 bytes, including its part of the tables.
const ENTRY: u64 = 104;

/// Measure the hit rate of a full node, and compare it with other eviction policies
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HitrateArgs {
    /// Number of popular keys
    #[arg(long, default_value = "400k", value_parser = count, value_name = "COUNT")]
    keys: usize,
    /// Approximate number of entries that fit
    #[arg(long, default_value = "40k", value_parser = count, value_name = "COUNT")]
    room: usize,
    /// Requests per trace; the first tenth is not counted
    #[arg(long, default_value = "4m", value_parser = count, value_name = "COUNT")]
    requests: usize,
    /// Seed of the traces
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Hit rates in percent.
#[derive(Debug, Serialize)]
struct HitrateRow {
    trace: &'static str,
    entries: usize,
    ours: f64,
    lru: f64,
    s3_fifo: f64,
    w_tinylfu: f64,
}

impl HitrateRow {
    /// By how many points GridKV is behind the better of the two best known caches.
    fn behind(&self) -> f64 {
        self.s3_fifo.max(self.w_tinylfu) - self.ours
    }
}

struct EngineCache {
    store: Store,
    /// The number of entries held, summed over all requests that wrote one.
    held: u64,
    written: u64,
}

impl EngineCache {
    fn new(room: usize) -> EngineCache {
        let (max_memory, eviction) = (room as u64 * ENTRY, EvictionPolicy::AllkeysLfu);
        let config = StoreConfig { max_memory, eviction, ..StoreConfig::default() };
        let backend =
            Registry::default().make(DEFAULT_BACKEND, &config.backend()).expect("the default backend is known");
        EngineCache { store: Store::new(config, backend), held: 0, written: 0 }
    }
}

impl SimulatedCache for EngineCache {
    fn request(&mut self, key: u32) -> bool {
        let key = key.to_le_bytes();
        let hash = self.store.locate(&key);
        if matches!(self.store.value(hash, &key, 1), Ok(Some(_))) {
            return true;
        }
        self.store.set(hash, &key, &[b'v'; VALUE], 0, 1).expect("a cache takes every write");
        self.written += 1;
        if self.written.is_multiple_of(1024) {
            self.held += self.store.len() * 1024;
        }
        false
    }
}

/// The hit rate in percent, without the first tenth of the requests.
fn hits(cache: &mut impl SimulatedCache, trace: &[u32]) -> f64 {
    let (first, rest) = trace.split_at(trace.len() / 10);
    first.iter().for_each(|key| _ = cache.request(*key));
    rest.iter().filter(|key| cache.request(**key)).count() as f64 * 100.0 / rest.len() as f64
}

impl HitrateArgs {
    fn measure(&self, trace: RequestTrace) -> HitrateRow {
        let requests: Vec<u32> = trace.requests(self.keys as u64, self.seed).take(self.requests).collect();
        let highest = trace.highest(self.keys as u64, self.requests as u64);
        let mut engine = EngineCache::new(self.room);
        let ours = hits(&mut engine, &requests);
        let entries = (engine.held / engine.written.max(1)) as usize;
        HitrateRow {
            trace: trace.name(),
            entries,
            ours,
            lru: hits(&mut Lru::new(entries, highest), &requests),
            s3_fifo: hits(&mut S3Fifo::new(entries, highest), &requests),
            w_tinylfu: hits(&mut WindowTinyLfu::new(entries, highest), &requests),
        }
    }
}

/// Measures and prints.
pub(crate) fn run(args: HitrateArgs) -> Result<(), RunFailure> {
    let traces = RequestTrace::ALL.into_iter().take_while(|_| !interrupt::requested());
    let rows: Vec<HitrateRow> = traces.map(|trace| args.measure(trace)).collect();
    if args.json {
        println!("{:#}", serde_json::json!({ "command": "hitrate", "keys": args.keys, "rows": rows }));
        return Ok(());
    }
    let (keys, requests) = (units::count(args.keys as f64), units::count(args.requests as f64));
    println!("{requests} requests for {keys} keys; found, in percent\n");
    let mut table = TextTable::new(["trace", "entries", "gridkv", "LRU", "S3-FIFO", "W-TinyLFU", "behind the best"]);
    for row in &rows {
        let figures = [row.ours, row.lru, row.s3_fifo, row.w_tinylfu, row.behind()];
        let first = [row.trace.to_owned(), units::count(row.entries as f64)];
        table.row(first.into_iter().chain(figures.map(|figure| format!("{figure:.1}"))));
    }
    print!("{table}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The promise in `docs/CACHE.md`.
    #[test]
    fn a_full_node_finds_nearly_as_much_as_the_best() {
        let args = HitrateArgs { keys: 40_000, room: 4000, requests: 300_000, seed: 1, json: false };
        for trace in RequestTrace::ALL {
            let row = args.measure(trace);
            assert!((3200..4600).contains(&row.entries), "{row:?}");
            assert!(row.behind() < 2.5, "{:.1} points behind the best: {row:?}", row.behind());
            assert!(row.ours > row.lru - 1.0, "{row:?}");
        }
    }
}
