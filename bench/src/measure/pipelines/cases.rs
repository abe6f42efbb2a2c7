//! The cases: how a node is set up, which keys it gets first, and which packets its clients send.
//!
//! Pure. Not here: sockets (`crowd`), and processes and figures (`mod`).

use std::ops::RangeInclusive;

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::load::data::{KeyNames, ValuePool};
use crate::load::distribution::SizeDistribution;
use crate::load::requests::RequestTemplates;
use crate::servers::replies::ServerProtocol;

const KEY_BYTES: u32 = 16;
const VALUE_BYTES: u32 = 64;
/// `tiered` keeps values of this length in memory, so only the reads that are meant to be cold are.
const WARM_VALUE_BYTES: u32 = 60;
pub(super) const COLD_VALUE_BYTES: u32 = 1024;
/// The share of the GETs that ask for a long value on `tiered`.
pub(super) const COLD_SHARE: f64 = 0.1;
/// The long values are so many times the memory limit.
const COLD_TO_MEMORY: u64 = 10;
/// The keys and values of a full cache are so many times the memory limit.
const CACHED_TO_MEMORY: u64 = 4;
/// The least memory limit for each core.
const LEAST_MEMORY: u64 = 1 << 20;

/// Where a node keeps its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CaseStorage {
    Memory,
    FullCache,
    Tiered,
    SyncedFile,
}

/// One load on one kind of node.
#[derive(Clone, Debug)]
pub(super) struct PipelineCase {
    pub(super) name: &'static str,
    pub(super) storage: CaseStorage,
    pub(super) connections: usize,
    /// Requests in a packet. A request is a command, or a whole transaction.
    packet: RangeInclusive<usize>,
    /// The share of the commands that are SETs. The others are GETs.
    writes: f64,
    /// The share of the commands that use the first key.
    hot: f64,
    /// If set, each request is a transaction of so many INCRs instead.
    pub(super) transaction_keys: Option<usize>,
}

const fn usual(name: &'static str) -> PipelineCase {
    let storage = CaseStorage::Memory;
    PipelineCase { name, storage, connections: 32, packet: 16..=16, writes: 0.1, hot: 0.0, transaction_keys: None }
}

pub(super) const CASES: [PipelineCase; 9] = [
    PipelineCase { connections: 4, packet: 2..=200, ..usual("shared") },
    PipelineCase { hot: 0.5, ..usual("hot key") },
    PipelineCase { storage: CaseStorage::FullCache, ..usual("full cache") },
    PipelineCase { storage: CaseStorage::Tiered, ..usual("cold reads") },
    PipelineCase { storage: CaseStorage::SyncedFile, ..usual("fsync always") },
    PipelineCase { writes: 0.0, ..usual("GET") },
    PipelineCase { writes: 1.0, ..usual("SET") },
    PipelineCase { transaction_keys: Some(2), ..usual("MULTI on two keys") },
    PipelineCase { transaction_keys: Some(10), ..usual("MULTI on ten keys") },
];

/// A case with its sizes.
///
/// ```text
///   0 ..  usual keys  ..│..  keys of long values, only on `tiered`  ..
/// ```
#[derive(Debug)]
pub(super) struct CaseLoad {
    pub(super) case: PipelineCase,
    max_memory: u64,
    usual_keys: u64,
    cold_keys: u64,
    usual: RequestTemplates,
    cold: RequestTemplates,
}

fn templates(value_bytes: u32, keys: u64) -> Result<RequestTemplates, String> {
    let names = KeyNames::new(SizeDistribution::Fixed(KEY_BYTES), keys)?;
    Ok(RequestTemplates::new(ServerProtocol::Resp, names, ValuePool::new(SizeDistribution::Fixed(value_bytes))))
}

impl CaseLoad {
    /// The memory limits grow with `keys`: a full cache holds about so many, and `tiered` about half as many long
    /// values.
    pub(super) fn new(case: PipelineCase, keys: u64, cores: usize) -> Result<CaseLoad, String> {
        let limit = |bytes_per_key: u64| keys.saturating_mul(bytes_per_key).max(LEAST_MEMORY * cores as u64);
        let (max_memory, usual_keys, cold_keys, value_bytes) = match case.storage {
            CaseStorage::Memory | CaseStorage::SyncedFile => (0, keys, 0, VALUE_BYTES),
            CaseStorage::FullCache => {
                let max_memory = limit(160);
                (max_memory, max_memory / u64::from(KEY_BYTES + VALUE_BYTES) * CACHED_TO_MEMORY, 0, VALUE_BYTES)
            }
            CaseStorage::Tiered => {
                let max_memory = limit(1300);
                (max_memory, keys, max_memory / u64::from(COLD_VALUE_BYTES) * COLD_TO_MEMORY, WARM_VALUE_BYTES)
            }
        };
        let all = usual_keys.saturating_add(cold_keys);
        let (usual, cold) = (templates(value_bytes, all)?, templates(COLD_VALUE_BYTES, all)?);
        Ok(CaseLoad { case, max_memory, usual_keys, cold_keys, usual, cold })
    }

    /// The settings of its nodes.
    pub(super) fn flags(&self) -> Vec<String> {
        let limit = format!("--maxmemory={}", self.max_memory);
        match self.case.storage {
            CaseStorage::Memory => Vec::new(),
            CaseStorage::FullCache => vec![limit, "--maxmemory-policy=allkeys-lru".into()],
            CaseStorage::Tiered => vec![limit, "--backend=tiered".into()],
            CaseStorage::SyncedFile => vec!["--backend=file".into(), "--fsync=always".into()],
        }
    }

    /// How many keys are written before the measurements.
    pub(super) fn first_keys(&self) -> u64 {
        match self.case.storage {
            // Their bare bytes fill the limit.
            CaseStorage::FullCache => self.usual_keys / CACHED_TO_MEMORY,
            _ => self.usual_keys + self.cold_keys,
        }
    }

    /// Adds the command that writes one of those.
    pub(super) fn add_first_write(&self, key: u64, out: &mut Vec<u8>) {
        match self.case.transaction_keys {
            Some(_) => self.usual.incr(key, out),
            None if key < self.usual_keys => self.usual.set(key, out),
            None => self.cold.set(key, out),
        }
    }

    pub(super) fn replies_per_request(&self) -> usize {
        self.case.transaction_keys.map_or(1, |keys| keys + 2)
    }

    /// Adds a packet. Returns how many replies it gets.
    pub(super) fn add_packet(&self, random: &mut SmallRng, out: &mut Vec<u8>) -> usize {
        let requests = random.random_range(self.case.packet.clone());
        for _ in 0..requests {
            match self.case.transaction_keys {
                Some(keys) => self.add_transaction(keys, random, out),
                None => self.add_command(random, out),
            }
        }
        requests * self.replies_per_request()
    }

    fn add_transaction(&self, keys: usize, random: &mut SmallRng, out: &mut Vec<u8>) {
        out.extend_from_slice(b"*1\r\n$5\r\nMULTI\r\n");
        (0..keys).for_each(|_| self.usual.incr(random.random_range(0..self.usual_keys), out));
        out.extend_from_slice(b"*1\r\n$4\r\nEXEC\r\n");
    }

    fn add_command(&self, random: &mut SmallRng, out: &mut Vec<u8>) {
        let key = if random.random_bool(self.case.hot) { 0 } else { random.random_range(0..self.usual_keys) };
        if random.random_bool(self.case.writes) {
            self.usual.set(key, out);
        } else if self.cold_keys > 0 && random.random_bool(COLD_SHARE) {
            self.cold.get(self.cold_key(random), out);
        } else {
            self.usual.get(key, out);
        }
    }

    fn cold_key(&self, random: &mut SmallRng) -> u64 {
        self.usual_keys + random.random_range(0..self.cold_keys)
    }

    /// The name of a random key with a long value.
    pub(super) fn cold_name(&self, random: &mut SmallRng) -> Vec<u8> {
        self.cold.key(self.cold_key(random))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::random::seeded;
    use crate::servers::replies::ReplyReader;

    #[test]
    fn a_packet_has_a_command_for_each_reply_that_is_awaited() {
        for case in CASES {
            let (load, mut packet, mut commands) = (CaseLoad::new(case, 100, 2).unwrap(), Vec::new(), 0);
            let replies = load.add_packet(&mut seeded(1, 0), &mut packet);
            // A command has the form of an array reply.
            ReplyReader::new(ServerProtocol::Resp, false).feed(&packet, &mut |_| commands += 1).unwrap();
            assert_eq!(commands, replies, "{}", load.case.name);
        }
    }
}
