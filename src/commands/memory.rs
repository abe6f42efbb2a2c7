//! `MEMORY STATS`, `DOCTOR`, `PURGE`: the memory of the data and of the process.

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
}

async fn look(core: &CoreRc) -> Memory {
    let parts = each_core(core, |core| core.metrics()).await;
    let mut total = CoreMetrics::new();
    parts.iter().for_each(|part| total.add(part));
    Memory { total, process: Process::read(), cores: parts.len() }
}

/// `MEMORY STATS`.
pub(crate) async fn stats(core: &CoreRc, out: &mut dyn Reply) -> Answered {
    write(&look(core).await, out);
    Ok(())
}

fn write(memory: &Memory, out: &mut dyn Reply) {
    let data = memory.total.store.memory_bytes;
    let keys = memory.total.store.keys;
    let numbers = [
        ("peak.allocated", memory.process.rss_peak_bytes),
        ("total.allocated", data),
        ("clients.normal", memory.total.client_memory_bytes),
        ("keys.count", keys),
        ("keys.bytes-per-key", data.checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", data),
        ("process.rss", memory.process.rss_bytes),
        ("maxmemory", memory.total.max_memory),
        ("cores", memory.cores as u64),
    ];
    out.map(numbers.len() + 1);
    for (name, value) in numbers {
        out.bulk(name.as_bytes());
        out.integer(value as i64);
    }
    out.bulk(b"fragmentation");
    out.double(memory.process.rss_bytes as f64 / data.max(1) as f64);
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
    text += &match limit {
        0 => "There is no limit (maxmemory 0): when the machine is full, the system ends the process.\n".to_owned(),
        _ if refused > 0 && data >= limit / 2 => {
            format!(
                "{} % of the limit of {} are in use, and {} writes were refused. Delete keys, let them expire, or raise maxmemory.\n",
                data * 100 / limit,
                human(limit),
                refused
            )
        }
        _ if data >= limit / 100 * NEARLY_FULL => {
            format!(
                "{} % of the limit of {} are in use: writes will soon be refused.\n",
                data * 100 / limit,
                human(limit)
            )
        }
        _ => format!("{} % of the limit of {} are in use.\n", data * 100 / limit, human(limit)),
    };
    text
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
        Memory { total, process: Process { rss_bytes: 300, ..Process::default() }, cores: 2 }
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
    fn numbers_come_in_pairs() {
        let mut out = Vec::new();
        write(&memory(100, 0, 0), &mut Writer::new(Protocol::Resp3, &mut out));
        let text = String::from_utf8(out).unwrap();
        assert!(text.starts_with("%10\r\n"), "{text}");
        assert!(text.contains("$18\r\nkeys.bytes-per-key\r\n:25\r\n"), "{text}");
        assert!(text.ends_with("$13\r\nfragmentation\r\n,3\r\n"), "{text}");
    }
}
