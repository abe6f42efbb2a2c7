//! The command line.

use std::path::PathBuf;

use clap::{Parser, ValueEnum, value_parser};

/// What happens to the nodes while the clients work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Events {
    None,
    /// Planned changes, which must cost no client of another node an error
    Planned,
    /// Planned changes and faults
    Faults,
}

/// The generations of a cluster's sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Generations {
    /// Three nodes, of which the sequencer has all primaries
    Gathered,
    /// Four to six nodes, each with its share of the primaries
    Spread,
    /// The sequence is turned off
    None,
}

/// Where the nodes keep their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Storage {
    /// On disk, with `fsync always`
    Default,
    /// On disk, with rare syncs or none
    Unsynced,
    Tiered,
    Memory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    Lists,
    Registers,
    Groups,
    Private,
    Queues,
    Messages,
    Caches,
    Scans,
    Readers,
    /// No seed draws it by itself
    Searches,
}

/// A property of pipelines that the manual does not promise for every connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Demand {
    /// The commands of a pipeline take effect in their order, also on different keys
    Order,
    /// No other request comes between plain commands that follow each other in a pipeline
    NoGaps,
    /// If a write of a pipeline is lost, so are the later ones
    Prefix,
}

/// Runs real nodes under a seed and virtual time. Exits with 1 if a seed fails, and with 77 where it cannot run.
#[derive(Clone, Debug, Parser)]
#[command(name = "scripts/lockstep")]
pub(crate) struct Options {
    /// The gridkv-node to test; without this flag, scripts/lockstep builds one
    #[arg(long, value_name = "PATH")]
    pub(crate) program: PathBuf,
    /// The gridkv-node of the last release; in a cluster of three or more, some nodes run it until they restart
    #[arg(long, value_name = "PATH")]
    pub(crate) old_program: Option<PathBuf>,
    /// Run only this seed, and print what it draws
    #[arg(long, conflicts_with_all = ["seeds", "start"])]
    pub(crate) seed: Option<u64>,
    /// Number of seeds to run
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u64).range(1..))]
    pub(crate) seeds: u64,
    /// First seed to run
    #[arg(long, default_value_t = 1)]
    pub(crate) start: u64,
    /// Run each seed twice, and fail if a turn, a reply or a line of a log differs
    #[arg(long)]
    pub(crate) twice: bool,
    /// Test the judges: stop with success at the first seed that breaks this rule, and fail if none does
    #[arg(long, value_name = "RULE")]
    pub(crate) expect: Option<String>,
    /// Number of seeds that run at a time [default: one for each CPU]
    #[arg(long)]
    pub(crate) jobs: Option<std::num::NonZeroUsize>,
    /// Write the whole history and the logs of the nodes into this folder
    #[arg(long, value_name = "FOLDER", requires = "seed", conflicts_with_all = ["seeds", "start"])]
    pub(crate) keep: Option<PathBuf>,
    /// Number of nodes at the start [default: by the seed]
    #[arg(long, value_parser = value_parser!(u8).range(1..=6))]
    pub(crate) nodes: Option<u8>,
    /// Number of cores of each node [default: by the seed]
    #[arg(long, value_parser = value_parser!(u8).range(1..=20))]
    pub(crate) cores: Option<u8>,
    /// What happens to the nodes [default: by the seed]
    #[arg(long)]
    pub(crate) events: Option<Events>,
    /// Kinds of clients [default: by the seed]
    #[arg(long, value_delimiter = ',')]
    pub(crate) workloads: Vec<Workload>,
    /// Demand more of pipelines than the manual promises; this adds the workload `lists`
    #[arg(long, value_delimiter = ',')]
    pub(crate) demand: Vec<Demand>,
    /// The generations of the sequence; `--nodes` overrides their number of nodes [default: by the seed]
    #[arg(long)]
    pub(crate) generations: Option<Generations>,
    /// Where the nodes keep their data [default: by the seed]
    #[arg(long)]
    pub(crate) storage: Option<Storage>,
    /// Every outage is a power cut, and the nodes have the default storage
    #[arg(long, conflicts_with_all = ["old_program", "events", "storage"])]
    pub(crate) power_cuts: bool,
    /// Give each node this setting without telling the judges, such as `log-level=debug`
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) set: Vec<String>,
    /// A test program with its arguments, which runs in place of the clients and faults, and starts its own nodes
    #[arg(last = true, conflicts_with_all = ["old_program", "nodes", "cores", "events", "workloads", "demand", "set"])]
    #[arg(conflicts_with_all = ["generations", "storage", "power_cuts"])]
    pub(crate) test: Vec<String>,
}

fn names<'a, T: ValueEnum + 'a>(values: impl IntoIterator<Item = &'a T>) -> Vec<String> {
    values.into_iter().filter_map(T::to_possible_value).map(|value| value.get_name().to_owned()).collect()
}

impl Options {
    /// The command that runs one of these seeds again.
    pub(crate) fn command_for(&self, seed: u64) -> String {
        let flags = [
            ("program", vec![self.program.display().to_string()]),
            ("old-program", self.old_program.iter().map(|path| path.display().to_string()).collect()),
            ("nodes", self.nodes.iter().map(u8::to_string).collect()),
            ("cores", self.cores.iter().map(u8::to_string).collect()),
            ("generations", names(&self.generations)),
            ("storage", names(&self.storage)),
            ("events", names(&self.events)),
            ("workloads", names(&self.workloads)),
            ("demand", names(&self.demand)),
            ("set", self.set.clone()),
        ];
        let flags = flags.iter().flat_map(|(name, values)| values.iter().map(move |it| format!(" --{name} {it}")));
        let twice = if self.twice { " --twice" } else { "" };
        let cuts = if self.power_cuts { " --power-cuts" } else { "" };
        let test = if self.test.is_empty() { String::new() } else { format!(" -- {}", self.test.join(" ")) };
        format!("scripts/lockstep --seed {seed}{}{cuts}{twice}{test}", String::from_iter(flags))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_command_has_every_option_that_shapes_a_run() {
        let flags = "--program a --old-program b --nodes 3 --cores 2 --generations none --storage tiered \
            --events faults --workloads lists --workloads queues --demand no-gaps --set fsync=never --twice";
        let options = Options::parse_from(format!("lockstep --seeds 9 {flags}").split(' '));
        assert_eq!(options.command_for(7), format!("scripts/lockstep --seed 7 {flags}"));
    }
}
