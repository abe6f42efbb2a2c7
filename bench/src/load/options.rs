//! Options that several commands share.

use std::fmt;
use std::path::PathBuf;

use crate::figures::failure::RunFailure;
use crate::figures::units;
use crate::load::data::{KeyNames, ValuePool};
use crate::load::distribution::SizeDistribution;
use crate::load::fleet::LoadTarget;
use crate::load::requests::RequestTemplates;
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;

/// How long keys and values are.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SizeArgs {
    /// Length of keys: 16, 10-40 (evenly spread), or mix:16@9,64@1 (with weights)
    #[arg(long, default_value = "16", value_name = "BYTES")]
    pub(crate) key_size: SizeDistribution,
    /// Length of values, in the same form
    #[arg(long, default_value = "64", value_name = "BYTES")]
    pub(crate) value_size: SizeDistribution,
}

/// Where our node, its rivals and the generator run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PlaceArgs {
    /// Path of gridkv-node [default: beside this program]
    #[arg(long, value_name = "PATH")]
    pub(crate) node: Option<PathBuf>,
    /// Cores for the server
    #[arg(long, default_value_t = CpuList::allowed(0), value_parser = cores, value_name = "CPULIST")]
    pub(crate) server_core: CpuList,
    /// Cores for the load generator, with one thread each
    #[arg(long, default_value_t = CpuList::allowed(1), value_parser = cores, value_name = "CPULIST")]
    pub(crate) client_core: CpuList,
}

/// What keys and values look like.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DataArgs {
    /// Number of keys, such as 100k or 1m
    #[arg(long, default_value = "100k", value_parser = units::number, value_name = "COUNT")]
    pub(crate) keys: u64,
    #[command(flatten)]
    pub(crate) sizes: SizeArgs,
}

impl PlaceArgs {
    /// The load with that many connections, and a thread on each core for the generator.
    pub(crate) fn hands(&self, connections: usize, target: LoadTarget) -> LoadTarget {
        let pins = self.client_core.0.clone();
        LoadTarget { connections, threads: pins.len(), pins, ..target }
    }
}

impl SizeArgs {
    /// Approximate bytes of `keys` keys and their values.
    pub(crate) fn bytes(&self, keys: u64) -> f64 {
        keys as f64 * (self.key_size.mean() + self.value_size.mean())
    }
}

impl DataArgs {
    /// Request templates for up to `highest` keys.
    pub(crate) fn requests(&self, protocol: ServerProtocol, highest: u64) -> Result<RequestTemplates, RunFailure> {
        if self.keys == 0 {
            return Err(RunFailure::Usage("a load needs at least one key".into()));
        }
        let keys = KeyNames::new(self.sizes.key_size.clone(), highest).map_err(RunFailure::Usage)?;
        Ok(RequestTemplates::new(protocol, keys, ValuePool::new(self.sizes.value_size.clone())))
    }
}

/// How many hands the generator has.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HandArgs {
    /// Number of connections, over all threads
    #[arg(long, short, default_value = "50", value_parser = count, value_name = "COUNT")]
    pub(crate) connections: usize,
    /// Threads of the load generator; they share the connections, and each keeps one core busy
    #[arg(long, short, default_value = "1", value_parser = count, value_name = "COUNT")]
    pub(crate) threads: usize,
}

/// Whether `--only` chooses a name: it is empty, or has a beginning of the name, in any case.
pub(crate) fn is_chosen(only: &[String], name: &str) -> bool {
    only.is_empty() || only.iter().any(|start| name.to_lowercase().starts_with(&start.to_lowercase()))
}

/// A number that is not 0.
pub(crate) fn count(text: &str) -> Result<usize, String> {
    match units::number(text)? {
        0 => Err("must be above 0".into()),
        number => usize::try_from(number).map_err(|_| format!("'{text}' is out of range")),
    }
}

/// A list of cores, as one option value.
#[derive(Clone, Debug, Default)]
pub(crate) struct CpuList(pub(crate) Vec<usize>);

impl CpuList {
    /// One of the cores that this process may use, by its index among them; the last one if there are fewer.
    fn allowed(place: usize) -> CpuList {
        let cores = pin::allowed().unwrap_or_default();
        CpuList(vec![cores.get(place).or(cores.last()).copied().unwrap_or(place)])
    }
}

impl fmt::Display for CpuList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(usize::to_string).collect::<Vec<_>>().join(","))
    }
}

/// Parses a list of cores.
pub(crate) fn cores(text: &str) -> Result<CpuList, String> {
    units::core_list(text).map(CpuList)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_above_nothing() {
        assert_eq!(count("10k"), Ok(10_000));
        assert!(count("0").is_err() && count("x").is_err());
        assert_eq!(cores("0-1").unwrap().0, [0, 1]);
    }
}
