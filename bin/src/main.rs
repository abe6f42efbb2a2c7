//! `gridkv-node`: a process that runs one node, with RESP for clients and a metrics page.
//!
//! The process is a thin shell around the crate `gridkv`: it reads the settings (`settings`), starts the log
//! (`logging`), starts the node and waits for its end. `gridkv-node admin` sends requests to a running node (`admin`),
//! and `gridkv-node import` the data of a file (`import`), both over `client`. `gridkv-node secret` makes the secret of
//! a cluster (`secret`), and `gridkv-node health` asks whether a node is ready (`health`). Other orders are about data
//! on disk (`offline`), or about backups elsewhere (`backup`). SIGHUP makes a node read its keys and users again
//! (`reload`).
//!
//! ```text
//!   exit code 0   after SIGTERM, SIGINT or SHUTDOWN, when every core has ended
//!             1   the start or an order was refused, or a core panicked: `error: …` and `hint: …` say why
//!             2   the command line was invalid
//!       128 + n   signal n came a second time while the node was stopping
//! ```

#![deny(unsafe_code)]

mod admin;
mod allocator;
mod backup;
mod client;
mod compare;
mod export;
mod flag;
mod health;
mod import;
mod logging;
mod manual;
mod offline;
mod progress;
mod refusal;
mod reload;
mod secret;
mod server;
mod settings;
mod settings_file;
mod storage;
mod switch;
mod system;
mod systemd;

use std::cmp::Ordering;
use std::net::Ipv4Addr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use gridkv::config::{Config, TlsMode, format_size};
use gridkv::{Builder, Error, GridKv, StartError};
use refusal::Refusal;
use reload::Hangups;
use settings::{Order, ReadSettings, Settings};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level;

/// An event that the main thread waits for.
enum End {
    /// The node has started with this backend, or failed to start.
    Started(Box<Result<(GridKv, String), Error>>),
    /// The process got this signal.
    Signal(i32),
    /// The node stopped by itself: after `SHUTDOWN` or `admin shutdown`, a panic of a core, or a failure.
    Stopped,
}

fn main() -> ExitCode {
    allocator::start();
    let outcome = match settings::from_process() {
        Ok(Order::Print(text)) => {
            print!("{text}");
            Ok(())
        }
        Ok(Order::Admin(request)) => admin::run(&request).map(|text| print!("{text}")),
        Ok(Order::Health(check)) => health::run(&check).map(|text| print!("{text}")),
        Ok(Order::Export(order)) => export::run(&order).map(|text| print!("{text}")),
        Ok(Order::Follow(order)) => export::follow::run(*order).map(|text| print!("{text}")),
        Ok(Order::Compare(order)) => compare::run(&order).map(|text| print!("{text}")),
        Ok(Order::Import(order)) => import::run(&order).map(|text| print!("{text}")),
        Ok(Order::LiveImport(order)) => import::live::run(*order).map(|text| print!("{text}")),
        Ok(Order::Place(order)) => backup::run(&order).map(|text| print!("{text}")),
        Ok(Order::Directory(order)) => offline::run(&order).map(|text| print!("{text}")),
        Ok(Order::Secret(request)) => secret::run(&request).map(|text| print!("{text}")),
        Ok(Order::Run(settings)) => run(*settings),
        Err(refusal) => Err(refusal),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(refusal) => {
            eprintln!("error: {refusal}");
            if let Some(hint) = refusal.hint {
                eprintln!("hint: {hint}");
            }
            ExitCode::FAILURE
        }
    }
}

fn run(settings: Settings) -> Result<(), Refusal> {
    let deaf = |error| Refusal::new(format!("cannot listen for signals: {error}"));
    let hangups = Hangups::listen().map_err(deaf)?;
    logging::start(&settings.log_level, settings.log_format);
    let fitted = settings.fitted.map(|fitted| format!("; {fitted}")).unwrap_or_default();
    tracing::info!("gridkv-node {} starts; {}{fitted}", env!("BUILD_VERSION"), storage::describe(&settings.config));
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    let (sender, ends) = mpsc::channel();
    // Before the cores start, so that a signal during the start is not lost.
    watch_signals(sender.clone()).map_err(deaf)?;
    let (config, read) = (settings.config, settings.read);
    let has_default_dir = read.has_default_dir();
    let (shards, limit) = (config.shards.get(), config.max_memory);
    allocator::fit_to(limit);
    let (core_ports, unixsocket) = (config.core_ports, config.unixsocket.clone());
    let tls = if config.tls_mode() == TlsMode::Required { " --tls --cacert ca.crt" } else { "" };
    let has_aclfile = config.aclfile.is_some();
    // A node may wait a minute for its cluster. A signal ends the wait; nothing is lost, because the node has no
    // clients yet.
    let starter = sender.clone();
    std::thread::spawn(move || {
        let started = catch_unwind(AssertUnwindSafe(|| start_as_its_cluster(config, read)));
        drop(starter.send(End::Started(Box::new(started.unwrap_or(Err(Error::Panicked))))));
    });
    let (db, backend) = match ends.recv().expect("the thread that watches signals holds a sender for ever") {
        // A service manager would start the node again after a failure.
        End::Started(started) if matches!(*started, Err(Error::Start(StartError::ShutDown))) => {
            tracing::info!("stopped before the node was ready");
            return Ok(());
        }
        End::Started(started) => (*started).map_err(|error| refusal_of_start(error, has_default_dir))?,
        End::Signal(signal) => {
            tracing::info!(signal = name_of(signal), "stopped before the node was ready");
            return Ok(());
        }
        End::Stopped => unreachable!("nobody watches for it yet"),
    };
    announce(&db, &backend, shards, limit, core_ports, unixsocket.as_deref(), tls);
    systemd::tell_when_ready(&db);
    hangups.follow(&db, has_aclfile);

    let watched = db.clone();
    std::thread::spawn(move || {
        block_on(watched.closed());
        // Nobody listens any more if a signal came first.
        let _ = sender.send(End::Stopped);
    });
    match ends.recv().expect("the thread that watches signals holds a sender for ever") {
        End::Signal(signal) => tracing::info!(signal = name_of(signal), "stopping"),
        End::Started(_) => unreachable!("it has started"),
        End::Stopped => tracing::info!("stopping, for the reason that is logged above"),
    }
    block_on(db.close()).map_err(|error| match error {
        Error::Panicked => Refusal::new("a core panicked; the log says where"),
        other => other.into(),
    })?;
    tracing::info!("stopped");
    Ok(())
}

/// Starts the node, and returns its backend, too. A node without a named backend that its cluster refuses starts again
/// with the cluster's.
fn start_as_its_cluster(config: Config, read: ReadSettings) -> Result<(GridKv, String), Error> {
    let backend = config.backend.clone();
    let refusal = match start(config) {
        Err(Error::Start(refusal)) => refusal,
        started => return started,
    };
    let has_default_dir = read.has_default_dir();
    let again = refusal.storage_of_cluster().and_then(|storage| {
        read.for_cluster(storage)
            .inspect_err(|why| tracing::warn!(%why, "this node cannot take its cluster's backend"))
            .ok()
    });
    let Some(again) = again.filter(|again| again.backend != backend) else { return Err(refusal.into()) };
    if has_default_dir && again.data.is_none() {
        // It stays if anything is in it.
        let _ = std::fs::remove_dir(storage::DEFAULT_DIR);
    }
    tracing::info!("this node starts again with the backend of its cluster: {}", storage::describe(&again));
    start(again)
}

/// Why the node has not started. Whoever has named no directory may not know that it has one.
fn refusal_of_start(error: Error, has_default_dir: bool) -> Refusal {
    let is_about_dir = matches!(error, Error::Start(StartError::Directory { .. } | StartError::DirectoryInUse { .. }));
    let mut refusal = Refusal::from(error);
    if let Some(hint) = refusal.hint.as_mut().filter(|_| is_about_dir && has_default_dir) {
        *hint += "; `--dir` names another directory, and with `--backend memory` the node needs none";
    }
    refusal
}

fn start(config: Config) -> Result<(GridKv, String), Error> {
    let config = Config {
        allocator: "mimalloc",
        give_memory_back: allocator::give_back,
        pages_with_holes: allocator::pages_with_holes,
        count_allocations: allocator::allocations,
        build_commit: env!("BUILD_COMMIT"),
        is_whole_process: true,
        log_filter: Some(logging::CHANGEABLE),
        ..config
    };
    let backend = config.backend.clone();
    Ok((Builder::from_config(config).read_cache(0).start()?, backend))
}

/// Two signals within this time are one order: `timeout` signals the process, and then its whole group.
const ONE_ORDER: Duration = Duration::from_millis(300);

/// Sends the first signal to the channel. A second order ends the process at once, even if something hangs.
fn watch_signals(sender: mpsc::Sender<End>) -> std::io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        let mut first: Option<Instant> = None;
        for signal in signals.forever() {
            match first {
                None => {
                    first = Some(Instant::now());
                    let _ = sender.send(End::Signal(signal));
                }
                Some(at) if at.elapsed() < ONE_ORDER => {}
                Some(_) => end_at_once(signal),
            }
        }
    })?;
    Ok(())
}

fn end_at_once(signal: i32) -> ! {
    // Writing the log may be what hangs.
    let (logged, is_logged) = mpsc::channel();
    let _ = std::thread::Builder::new().spawn(move || {
        let signal = name_of(signal);
        tracing::error!(signal, "a second signal ends this node at once: what only it has in memory is lost");
        logged.send(())
    });
    let _ = is_logged.recv_timeout(Duration::from_millis(100));
    low_level::exit(128 + signal)
}

fn name_of(signal: i32) -> &'static str {
    if signal == SIGINT { "SIGINT" } else { "SIGTERM" }
}

/// Logs the node's resources, its addresses, and a command to try, which ends with `tls`.
fn announce(
    db: &GridKv,
    backend: &str,
    shards: u16,
    limit: u64,
    core_ports: u16,
    unixsocket: Option<&Path>,
    tls: &str,
) {
    let cores = db.cores();
    let cpus = std::thread::available_parallelism().map_or(cores, |cpus| cpus.get());
    let place = match cores.cmp(&cpus) {
        Ordering::Less => format!("{cores} of {cpus} CPUs (all: --cores all)"),
        Ordering::Equal => format!("{cores} of {cpus} CPUs"),
        // The quota of its control group, which a warning names, or the setting `oversubscribe`.
        Ordering::Greater => format!("{cores} cores on {cpus} CPUs"),
    };
    let memory = match limit {
        0 => "no memory limit (set one: --maxmemory 4gb)".to_owned(),
        limit => format!("at most {} of data", format_size(limit)),
    };
    let version = env!("CARGO_PKG_VERSION");
    tracing::info!(shards, backend, "gridkv-node {version} runs on {place}, {memory}");

    let address = |addr: Option<std::net::SocketAddr>| addr.map_or("none".to_owned(), |addr| addr.to_string());
    let ready = match db.resp_addr() {
        // `redis-cli` connects to 127.0.0.1 by itself.
        Some(addr) if addr.ip() == Ipv4Addr::LOCALHOST || addr.ip().is_unspecified() => {
            format!("ready: redis-cli -p {}{tls}", addr.port())
        }
        Some(addr) => format!("ready: redis-cli -h {} -p {}{tls}", addr.ip(), addr.port()),
        None => match unixsocket {
            Some(path) => format!("ready: redis-cli -s {path:?}"),
            None => "ready, without a port for Redis clients".to_owned(),
        },
    };
    tracing::info!(
        listen = address(db.resp_addr()),
        core_ports = (core_ports > 0).then(|| format!("{core_ports}-{}", usize::from(core_ports) + cores - 1)),
        unixsocket = unixsocket.map(tracing::field::debug),
        sentinel = db.sentinel_addr().map(|addr| addr.to_string()),
        http = address(db.http_addr()),
        peers = address(db.peer_addr()),
        "{ready}"
    );
}
