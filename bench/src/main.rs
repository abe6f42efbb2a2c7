//! `gridkv-bench`: puts load on key-value servers, GridKV and others, and prints repeatable figures.
//!
//! | command | measures |
//! |---|---|
//! | `resp` | one server that speaks RESP or memcached's text protocol |
//! | `echo` | nothing: it is a server without a table, the upper limit for sockets on this machine |
//! | `compare` | GridKV and other servers under the same load, in turn, round after round |
//! | `idle` | how long a sleeping node takes for one request; fails if that is too long |
//! | `growth` | pauses while a table grows to ten times its keys |
//! | `stalls` | for how long each long command holds up the nodes of a cluster |
//! | `embed` | the engine inside this process, compared with concurrent maps |
//! | `embed callers` | the same from an application's tokio tasks and threads |
//! | `embed target` | the workloads for which GridKV in Go has published rates |
//! | `scale` | work, hops and waiting for each number of cores, and a projection for more |
//! | `memory` | what an entry costs beyond its key and value |
//! | `storage` | backends that keep data on disk, compared with redis-server and RocksDB |
//! | `hitrate` | the hit rate of a full node, compared with other caches |
//! | `cluster` | quorum operations of a cluster on this machine, through its facade and through RESP |
//! | `requests` | round trips, bytes, packets and CPU time of what applications send to a cluster |
//! | `pipelines` | what ordered pipelines cost a single node: rate, p99 and CPU time beside a reference |
//! | `counts` | messages, batches, wake-ups and allocations per request; what idle nodes cost |
//! | `refill` | how fast an idle cluster fills a node, compared with plain TCP |
//! | `secure` | what TLS, secured links and users' rights cost |
//! | `transports` | TCP and QUIC between nodes: latency with lost packets, CPU time without |
//! | `hostile` | a client's rate while strangers harass a port of its node |
//! | `chaos` | nothing: it causes faults in clusters of real processes, and checks their promises |
//!
//! Each command is a module with its `Args` and a `run`. A new one adds a line to [`Command`] and one to [`main`].
//! A run without a result ends with a [`figures::failure::RunFailure`] on standard error and exit code 1. An
//! interrupted run prints what it has and ends with 130, as shells expect.

#![forbid(unsafe_code)]

mod chaos;
mod figures;
mod load;
mod measure;
mod servers;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::figures::interrupt;
use crate::measure::{
    cluster, compare, counts, echo, growth, hostile, idle, long_commands, pipelines, refill, requests, resp, secure,
    storage, transports,
};
#[cfg(feature = "embedded")]
use crate::measure::{embed, hitrate, memory, scale};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures GridKV and other key-value servers under load.
#[derive(Debug, Parser)]
#[command(name = "gridkv-bench", version = env!("BUILD_VERSION"), max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Resp(resp::RespArgs),
    Echo(echo::EchoArgs),
    Compare(compare::CompareArgs),
    Idle(idle::IdleArgs),
    Growth(growth::GrowthArgs),
    Stalls(long_commands::StallsArgs),
    Cluster(cluster::ClusterArgs),
    Requests(requests::RequestsArgs),
    Pipelines(pipelines::PipelinesArgs),
    Counts(counts::CountsArgs),
    Refill(refill::RefillArgs),
    Storage(storage::StorageArgs),
    #[command(name = refill::SINK, hide = true)]
    RefillSink(refill::SinkArgs),
    Secure(secure::SecureArgs),
    Transports(transports::TransportsArgs),
    Hostile(hostile::HostileArgs),
    Chaos(chaos::ChaosArgs),
    #[cfg(feature = "embedded")]
    Embed(embed::EmbedArgs),
    #[cfg(feature = "embedded")]
    Scale(scale::ScaleArgs),
    #[cfg(feature = "embedded")]
    Memory(memory::MemoryArgs),
    #[cfg(feature = "embedded")]
    Hitrate(hitrate::HitrateArgs),
    #[cfg(feature = "embedded")]
    #[command(name = memory::CHILD, hide = true)]
    MemoryChild(memory::MemoryChildArgs),
    #[cfg(feature = "embedded")]
    #[command(name = servers::door::APPLICATION, hide = true)]
    Application(chaos::application::ApplicationArgs),
}

fn main() -> ExitCode {
    interrupt::install();
    let outcome = match Cli::parse().command {
        Command::Resp(args) => resp::run(args),
        Command::Echo(args) => echo::run(args),
        Command::Compare(args) => compare::run(args),
        Command::Idle(args) => idle::run(args),
        Command::Growth(args) => growth::run(args),
        Command::Stalls(args) => long_commands::run(args),
        Command::Cluster(args) => cluster::run(args),
        Command::Requests(args) => requests::run(args),
        Command::Pipelines(args) => pipelines::run(args),
        Command::Counts(args) => counts::run(args),
        Command::Refill(args) => refill::run(args),
        Command::Storage(args) => storage::run(args),
        Command::RefillSink(args) => refill::run_sink(&args),
        Command::Secure(args) => secure::run(args),
        Command::Transports(args) => transports::run(args),
        Command::Hostile(args) => hostile::run(args),
        Command::Chaos(args) => chaos::run(args),
        #[cfg(feature = "embedded")]
        Command::Embed(args) => embed::run(args),
        #[cfg(feature = "embedded")]
        Command::Scale(args) => scale::run(args),
        #[cfg(feature = "embedded")]
        Command::Memory(args) => memory::run(args),
        #[cfg(feature = "embedded")]
        Command::Hitrate(args) => hitrate::run(args),
        #[cfg(feature = "embedded")]
        Command::MemoryChild(args) => memory::run_child(args),
        #[cfg(feature = "embedded")]
        Command::Application(args) => match chaos::application::run(&args) {
            // A signal is its usual end.
            Ok(()) => return ExitCode::SUCCESS,
            failed => failed,
        },
    };
    match outcome {
        Ok(()) if interrupt::requested() => ExitCode::from(130),
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("gridkv-bench: {failure}");
            ExitCode::FAILURE
        }
    }
}
