//! `MEMORY STATS`, `MALLOC-STATS`, `DOCTOR`, `PURGE`: the memory of the data and of the process.

use gridkv_engine::reply::Reply;

use crate::commands::Answered;
use crate::commands::info::{Process, human};
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::metrics::CoreMetrics;

/// The values that `MEMORY` needs.
struct Memory {
    total: CoreMetrics,
    process: Process,
    cores: usize,
    /// Bytes that the system has given for the data, with those that are idle.
    held: u64,
    /// Bytes of the texts of known scripts, and of libraries.
    scripts: u64,
    functions: u64,
}

async fn look(core: &CoreRc) -> Memory {
    let parts = each_core(core, |core| (core.metrics(), core.state.borrow().store.entries().held_bytes() as u64)).await;
    let mut total = CoreMetrics::new();
    parts.iter().for_each(|(part, _)| total.add(part));
    let known = &core.topology.scripts;
    Memory {
        total,
        process: Process::read(),
        cores: parts.len(),
        held: parts.iter().map(|(_, held)| held).sum(),
        scripts: known.size().1 as u64,
        functions: known.functions.load().libraries().map(|(_, library)| library.code.len() as u64).sum(),
    }
}

/// `MEMORY STATS`.
pub(crate) async fn stats(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    write(&look(core).await, out);
    Ok(())
}

/// A value of `MEMORY STATS`.
enum MemoryFigure {
    Number(i64),
    Ratio(f64),
    /// The bytes of the tables that fall to a database.
    Database(u64),
}

/// The figures in Redis's order. `total.allocated` is `used_memory` of `INFO`, so it has only the data and its tables.
/// What that total leaves out or a node lacks, such as the memory at the start or a backlog for Redis replicas, is 0.
fn figures(memory: &Memory) -> Vec<(String, MemoryFigure)> {
    use MemoryFigure::{Database, Number, Ratio};
    let Memory { total, process, .. } = memory;
    let (used, keys, tables) = (total.store.memory_bytes, total.store.keys, total.table_bytes);
    let (dataset, held, rss) = (used.saturating_sub(tables), memory.held.max(used), process.rss_bytes);
    let peak = process.rss_peak_bytes.max(used);
    let number = |value: u64| Number(value as i64);
    let ratio = |part: u64, whole: u64| Ratio(part as f64 / whole.max(1) as f64);
    let excess = |more: u64, less: u64| Number(more as i64 - less as i64);
    let before = [
        ("peak.allocated", number(peak)),
        ("total.allocated", number(used)),
        ("startup.allocated", Number(0)),
        ("replication.backlog", Number(0)),
        ("clients.slaves", Number(0)),
        ("clients.normal", number(total.client_memory_bytes)),
        ("cluster.links", Number(0)),
        ("aof.buffer", Number(0)),
        ("lua.caches", number(memory.scripts)),
        ("functions.caches", number(memory.functions)),
    ];
    // All databases share the tables.
    let databases = total.keys_by_database().enumerate().filter(|(_, count)| count.keys > 0);
    let share = |part: u64| (u128::from(tables) * u128::from(part) / u128::from(keys.max(1))) as u64;
    let databases = databases.map(|(index, count)| (format!("db.{index}"), Database(share(count.keys))));
    let behind = [
        ("overhead.total", number(tables)),
        ("keys.count", number(keys)),
        ("keys.bytes-per-key", number(used.checked_div(keys).unwrap_or(0))),
        ("dataset.bytes", number(dataset)),
        ("dataset.percentage", ratio(100 * dataset, used)),
        ("peak.percentage", ratio(100 * used, peak)),
        ("allocator.allocated", number(used)),
        ("allocator.active", number(held)),
        ("allocator.resident", number(held)),
        ("allocator-fragmentation.ratio", ratio(held, used)),
        ("allocator-fragmentation.bytes", excess(held, used)),
        ("allocator-rss.ratio", Ratio(1.0)),
        ("allocator-rss.bytes", Number(0)),
        ("rss-overhead.ratio", ratio(rss, held)),
        ("rss-overhead.bytes", excess(rss, held)),
        ("fragmentation", ratio(rss, used)),
        ("fragmentation.bytes", excess(rss, used)),
        ("process.rss", number(rss)),
        ("maxmemory", number(total.max_memory)),
        ("cores", number(memory.cores as u64)),
    ];
    let named = |(name, figure): (&str, _)| (name.to_owned(), figure);
    before.into_iter().map(named).chain(databases).chain(behind.into_iter().map(named)).collect()
}

fn write(memory: &Memory, out: &mut dyn Reply) {
    let figures = figures(memory);
    out.map(figures.len());
    for (name, figure) in figures {
        out.bulk(name.as_bytes());
        match figure {
            MemoryFigure::Number(number) => out.integer(number),
            MemoryFigure::Ratio(ratio) => out.double(ratio),
            MemoryFigure::Database(bytes) => {
                out.map(2);
                out.bulk(b"overhead.hashtable.main");
                out.integer(bytes as i64);
                // An expiry is part of its entry.
                out.bulk(b"overhead.hashtable.expires");
                out.integer(0);
            }
        }
    }
}

/// `MEMORY MALLOC-STATS`. Redis prints a report of its allocator, which has no fixed format.
pub(crate) async fn allocator_stats(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    let Memory { total, process, held, .. } = look(core).await;
    out.verbatim(&format!(
        "Allocator: {}\nUsed by data and tables: {} bytes\nHeld for them: {held} bytes\nResident: {} bytes\n",
        core.state.borrow().settings.config.allocator,
        total.store.memory_bytes,
        process.rss_bytes
    ));
    Ok(())
}

/// `MEMORY DOCTOR`.
pub(crate) async fn doctor(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    out.verbatim(&diagnosis(&look(core).await));
    Ok(())
}

/// Percentage of the limit above which writes may soon be refused.
const NEARLY_FULL: u64 = 90;

fn diagnosis(memory: &Memory) -> String {
    let (data, limit) = (memory.total.store.memory_bytes, memory.total.max_memory);
    let mut text = format!("Data uses {} in {} keys; ", human(data), memory.total.store.keys);
    text += &format!(
        "the process uses {}, and at most {} so far.\n",
        human(memory.process.rss_bytes),
        human(memory.process.rss_peak_bytes)
    );
    if memory.total.disk.full_cores > 0 {
        text += "The disk is nearly full, so writes are refused: free some space there.\n";
    }
    // Clients may take up to half of the limit. Below that, refusals are over.
    let refused = memory.total.store.refused - memory.total.store.refused_by_disk;
    let Some(percent) = (data * 100).checked_div(limit) else {
        return text + "There is no limit (maxmemory 0): when the machine is full, the system ends the process.\n";
    };
    let outlook = if refused > 0 && data >= limit / 2 {
        format!(", and {refused} writes were refused. Delete keys, let them expire, or raise maxmemory")
    } else if data >= limit / 100 * NEARLY_FULL {
        ": writes will soon be refused".to_owned()
    } else {
        String::new()
    };
    format!("{text}{percent} % of the limit of {} are in use{outlook}.\n", human(limit))
}

/// `MEMORY PURGE`: each core asks the allocator to return idle memory.
pub(crate) async fn purge(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    let give_back = core.state.borrow().settings.config.give_memory_back;
    each_core(core, move |_| give_back()).await;
    out.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use gridkv_engine::store::StoreStats;
    use gridkv_net::resp::{Protocol, Writer};

    fn memory(used: u64, limit: u64, refused: u64) -> Memory {
        let mut total = CoreMetrics::new();
        total.store = StoreStats { memory_bytes: used, keys: 4, refused, ..StoreStats::default() };
        total.max_memory = limit;
        let process = Process { rss_bytes: 300, ..Process::default() };
        Memory { total, process, cores: 2, held: 150, scripts: 0, functions: 0 }
    }

    #[test]
    fn the_doctor_speaks_of_the_limit_that_hurts() {
        for (memory, words) in [
            (memory(100, 0, 0), "There is no limit"),
            (memory(1 << 20, 4 << 20, 0), "25 % of the limit of 4.00M are in use.\n"),
            (memory(95 << 20, 100 << 20, 0), "will soon be refused"),
            (memory(50 << 20, 100 << 20, 3), "3 writes were refused"),
        ] {
            let text = diagnosis(&memory);
            assert!(text.contains(words), "{text}");
        }
    }

    #[test]
    fn the_parts_of_the_statistics_add_up() {
        let (mut memory, mut out) = (memory(100, 0, 0), Vec::new());
        memory.total.table_bytes = 40;
        (memory.total.store.databases[0].keys, memory.total.store.databases[9].keys) = (3, 1);
        write(&memory, &mut Writer::new(Protocol::Resp3, &mut out));
        let text = String::from_utf8(out).unwrap().replace("\r\n", " ");
        assert!(text.starts_with("%32 "), "{text}");
        for part in [
            "db.0 %2 $23 overhead.hashtable.main :30 ",
            "db.9 %2 $23 overhead.hashtable.main :10 ",
            "overhead.total :40 ",
            "keys.bytes-per-key :25 ",
            "dataset.bytes :60 $18 dataset.percentage ,60 ",
            "allocator-fragmentation.ratio ,1.5 ",
            " fragmentation ,3 $19 fragmentation.bytes :200 ",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
}
