//! Runs the simulator over many seeds and prints the results. `scripts/sim` calls it.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use clap::{Parser, ValueEnum};
use gridkv_cluster::planted::{Bug, Planted};
use gridkv_simulator::history::Rule;
use gridkv_simulator::options::{Control, Options};
use gridkv_simulator::{self as sim, Run, forged, small};

/// Fewest faults that each seed must have.
const FAULTS: u64 = 12;
/// Fewest operations of each seed that a promise applies to.
const CHECKED: u64 = 5;

/// The bugs of the control plane that worlds with the log look for, besides the log's own. [`Bug::HastyMove`] does no
/// harm there: a move ends on the primary's report, and no other replica reads linearizably without asking it.
/// [`Bug::SameIncarnation`] needs the simulated authority; [`Bug::FillingCounts`] lets a replica without memory count.
const OF_CONTROL: [Bug; 3] = [Bug::JointUnion, Bug::VoterForgets, Bug::NumbersRunOut];

/// `--planted` looks for this bug only if `--bug` names it. A test of the control plane shows it.
const TOO_RARE: Bug = Bug::OldVoterVotes;
/// Few seeds show these, so tests plant them. With `--bug` a run looks for such a seed.
const OF_NAMED_TESTS: [Bug; 2] = [Bug::RetriesLockAll, Bug::EmptyCopyWinsAlone];

/// How the copies of a shard are kept equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    Leaderless,
    Log,
    /// Leaderless at first; an operator switches to the log.
    Switch,
}

/// Whole clusters in one thread, under virtual time, from one seed.
#[derive(Parser, Debug)]
struct Args {
    /// How many seeds to run.
    #[arg(long, default_value_t = 500)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    start: u64,
    /// Run this seed alone, and tell more.
    #[arg(long)]
    seed: Option<u64>,
    /// Simulated seconds of faults in each run [default: 60; 15 under the log, but for weeks; 10 with leases; 30 with a
    /// switch]
    #[arg(long)]
    seconds: Option<u64>,
    /// The replication mode of the clusters [default: log; without any kind of world, most have the default settings]
    #[arg(long, value_enum, conflicts_with = "founding")]
    replication: Option<Mode>,
    /// Under the log: go on after a check inside the replicas has failed, and report what clients notice.
    #[arg(long)]
    patient: bool,
    /// Threads; each run has one.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// In leaderless worlds, who decides on the map: `authority` or `planes`. Each seed draws it otherwise.
    #[arg(long)]
    control: Option<String>,
    /// Ordinary weeks: deploys, restarts, mistakes.
    #[arg(long)]
    week: bool,
    /// Clusters on disk: with several copies of each shard, or with one under `--replication leaderless`.
    #[arg(long, conflicts_with = "week")]
    disks: bool,
    /// Under the log: more nodes than copies, with hot-key caches.
    #[arg(long, conflicts_with_all = ["week", "disks"])]
    cache: bool,
    /// Under the log: most keys have collections, which are longer than a page. Also with `--disks`.
    #[arg(long, conflicts_with = "week")]
    collections: bool,
    /// Under the log: transactions over several shards. Also with `--disks` and `--busy`.
    #[arg(long, conflicts_with_all = ["full", "cache", "rewinds", "week"])]
    transactions: bool,
    /// With `--transactions`: keys move in every seed, not in each third one.
    #[arg(long, requires = "transactions")]
    moves: bool,
    /// With `--transactions`: most of them go to a sequencer. Also with `--leases` and `--disks`.
    #[arg(long, requires = "transactions")]
    sequence: bool,
    /// With `--sequence`: there are more nodes than copies, so the primaries of a generation are on several nodes.
    #[arg(long, requires = "sequence")]
    spread: bool,
    /// Under the log: cores are busy for seconds, or stuck. Also with `--disks` and `--collections`.
    #[arg(long, conflicts_with = "week")]
    busy: bool,
    /// Under the log: zones, distances, and a lasting loss of a zone, broken link or slow node.
    #[arg(long, conflicts_with_all = ["week", "disks", "busy", "full", "cache", "transactions"])]
    network: bool,
    /// With `--disks`: the directories of any nodes go back to any earlier moment.
    #[arg(long, requires = "disks")]
    rewinds: bool,
    /// Under the log: the memory of some nodes is at its limit; with `--disks` their disks are full.
    #[arg(long, conflicts_with_all = ["week", "busy", "rewinds"])]
    full: bool,
    /// Under the log: read leases, and clocks with different rates. Half of the seeds have transactions, and a third
    /// disks. Also with `--busy` and `--collections`.
    #[arg(long, conflicts_with_all = ["week", "rewinds", "full", "cache", "network"])]
    leases: bool,
    /// Instances that start together and found a cluster, instead.
    #[arg(long)]
    founding: bool,
    /// Instead, all schedules of the log's small worlds with at most so many departures from the calm one.
    #[arg(long, value_name = "DEPARTURES")]
    small_worlds: Option<usize>,
    /// Also demand that the history of each key is linearizable. The leaderless mode fails that.
    #[arg(long, conflicts_with_all = ["founding", "planted"])]
    linearizable: bool,
    /// Break this rule on purpose.
    #[arg(long)]
    bug: Option<String>,
    /// Break each rule in turn; each must be noticed.
    #[arg(long)]
    planted: bool,
    /// Seeds that a bug on purpose may take to be found.
    #[arg(long, default_value_t = 2000)]
    most: u64,
    /// Stop at the first seed that fails.
    #[arg(long)]
    first: bool,
    /// Events that a drawing shows.
    #[arg(long, default_value_t = 200)]
    shown: usize,
    /// Draw this shard alone.
    #[arg(long)]
    shard: Option<u16>,
    /// Print the last events of a failing seed even when there are many seeds.
    #[arg(short, long)]
    verbose: bool,
}

impl Args {
    fn mode(&self) -> Mode {
        self.replication.unwrap_or(Mode::Log)
    }

    /// Whether a flag asks for a kind of world that only the replicated log has.
    fn needs_log(&self) -> bool {
        let Args { busy, cache, collections, full, leases, network, rewinds, transactions, .. } = *self;
        busy || cache || collections || full || leases || network || rewinds || transactions
    }

    /// Whether each seed draws its kind of world. A planted bug shows only in its own kind.
    fn is_usual(&self) -> bool {
        let is_planted = self.planted || self.bug.is_some();
        !(self.replication.is_some() || self.week || self.disks || self.needs_log() || is_planted || self.linearizable)
    }

    fn usual_seconds(&self) -> u64 {
        match self.mode() {
            Mode::Log if self.full => 20,
            Mode::Log if self.leases => 10,
            Mode::Log if !self.week => 15,
            Mode::Switch => 30,
            _ => 60,
        }
    }

    fn seconds(&self) -> u64 {
        self.seconds.unwrap_or(self.usual_seconds())
    }

    /// Whether enough must happen in a run.
    fn is_full(&self) -> bool {
        !self.week && !self.full && !self.network && self.seconds() >= self.usual_seconds()
    }

    fn bugs(&self) -> Vec<Bug> {
        match self.mode() {
            Mode::Leaderless => Bug::ALL.to_vec(),
            Mode::Switch => Bug::OF_SWITCH.to_vec(),
            Mode::Log if self.spread => Bug::OF_SPREAD_GENERATIONS.to_vec(),
            Mode::Log if self.sequence && self.disks => Bug::OF_SEQUENCE_ON_DISK.to_vec(),
            Mode::Log if self.sequence => {
                Bug::OF_SEQUENCE.into_iter().filter(|bug| self.leases == (*bug == Bug::RelaysPart)).collect()
            }
            Mode::Log if self.leases => Bug::OF_LEASES.to_vec(),
            Mode::Log if self.transactions => {
                let moves = Bug::OF_MOVES.into_iter().filter(|bug| self.disks || *bug != Bug::MoveNotSynced);
                Bug::OF_TRANSACTIONS.into_iter().filter(|_| !self.moves).chain(moves).collect()
            }
            Mode::Log if self.busy => Bug::OF_BUSY.to_vec(),
            Mode::Log if self.network => Bug::OF_NETWORK.to_vec(),
            Mode::Log if self.rewinds => Bug::OF_REWINDS.to_vec(),
            Mode::Log if self.full && self.disks => Bug::OF_FULL_DISKS.to_vec(),
            Mode::Log if self.full => Bug::OF_FULL_MEMORY.to_vec(),
            Mode::Log if self.collections => Bug::OF_COLLECTIONS.to_vec(),
            Mode::Log if self.cache => Bug::OF_CACHE.to_vec(),
            Mode::Log if self.disks => Bug::OF_DISK.to_vec(),
            Mode::Log => [&Bug::OF_LOG[..], &Bug::OF_STATUS, &OF_CONTROL].concat(),
        }
    }

    fn planted(&self) -> Planted {
        let known = [&self.bugs()[..], &OF_NAMED_TESTS].concat();
        self.bug.as_deref().map_or(Planted::default(), |name| Planted::with(bug(name, &known)))
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.disks && args.mode() == Mode::Switch {
        eprintln!("--disks needs --replication leaderless or log");
        return ExitCode::from(2);
    }
    if args.needs_log() && args.mode() != Mode::Log {
        eprintln!(
            "--busy, --cache, --collections, --full, --leases, --network, --rewinds and --transactions need \
             --replication log"
        );
        return ExitCode::from(2);
    }
    if args.control.is_some() && args.mode() != Mode::Leaderless {
        eprintln!("--control needs --replication leaderless");
        return ExitCode::from(2);
    }
    // Panics are caught and reported; their message would only disturb the output.
    std::panic::set_hook(Box::new(|_| {}));
    if let Some(departures) = args.small_worlds {
        return small_worlds(&args, departures);
    }
    if args.founding {
        return founding(&args);
    }
    if let Some(seed) = args.seed {
        return single(seed, &args, args.planted());
    }
    if args.planted {
        return planted(&args);
    }
    let checkers_see = args.mode() != Mode::Leaderless && !args.is_usual() || rejects_forged_histories();
    match many(&args, args.planted()) == 0 && checkers_see {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

fn rejects_forged_histories() -> bool {
    let blind = forged::blind_spots(1000);
    blind.iter().take(5).for_each(|spot| println!("checkers: {spot}"));
    println!("checkers: 1000 wrong histories, {} blind spots", blind.len());
    blind.is_empty()
}

/// With `--planted`, the small worlds must notice the bugs that they are known to show with one departure.
fn small_worlds(args: &Args, departures: usize) -> ExitCode {
    let mut is_well = true;
    for story in &small::STORIES {
        let result = small::explore(story, departures, args.planted());
        is_well &= result.is_ok();
        match result {
            Ok(schedules) => println!("{}: {schedules} schedules", story.name),
            Err(broken) => println!("{}, with {}: {}", story.name, broken.schedule, broken.why),
        }
    }
    for bug in small::NOTICED.into_iter().filter(|_| args.planted) {
        let is_found = small::STORIES.iter().any(|story| small::explore(story, 1, Planted::with(bug)).is_err());
        println!("{bug:?}: {}", if is_found { "found" } else { "NOT FOUND" });
        is_well &= is_found;
    }
    if is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Lets instances found clusters. Each seed runs twice: once without faults, and once with all kinds.
fn founding(args: &Args) -> ExitCode {
    let seeds = args.seed.map_or(args.start..args.start + args.seeds, |seed| seed..seed + 1);
    let (next, runs) = (AtomicU64::new(seeds.start), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..args.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    for calm in [true, false] {
                        let founded = sim::founding::run(seed, calm);
                        let mut runs = runs.lock().expect("no panic");
                        if let Some(violation) = &founded.violation {
                            println!("seed {seed}{}: {violation}", if calm { ", in peace" } else { "" });
                        }
                        if args.seed.is_some() {
                            founded.story.iter().for_each(|line| println!("{line}"));
                        }
                        runs.push((calm, founded));
                    }
                }
            });
        }
    });
    let runs = runs.into_inner().expect("no panic");
    for calm in [true, false] {
        let mut took: Vec<u64> = runs.iter().filter(|(c, _)| *c == calm).map(|(_, founded)| founded.took).collect();
        took.sort_unstable();
        let at = |part: usize| took[took.len() * part / 100];
        let name = if calm { "in peace, all are members after" } else { "after the last fault, all are members after" };
        println!("{name}: half {} ms, 99 % {} ms, at most {} ms", at(50), at(99), took[took.len() - 1]);
    }
    let sum = |of: fn(&sim::founding::Founded) -> usize| runs.iter().map(|(_, founded)| of(founded)).sum::<usize>();
    let failed = sum(|founded| usize::from(founded.violation.is_some()));
    println!("{} runs, {} kills, {} clusters founded", runs.len(), sum(|f| f.kills), sum(|f| f.clusters));
    println!("violations: {failed}");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn draw(seed: u64, args: &Args) -> Options {
    let options = if args.is_usual() { Options::usual(seed, args.seconds()) } else { draw_world(seed, args) };
    let options = if seed % 4 == 3 { options.aged() } else { options };
    let options = if seed % 7 == 6 { options.before_upgrade() } else { options };
    Options { linearizable: args.linearizable, is_patient: args.patient, ..options }
}

fn draw_world(seed: u64, args: &Args) -> Options {
    let options = draw_world_of_strings(seed, args);
    let options = if args.busy { options.with_busy_cores() } else { options };
    let options = if args.network { options.on_a_network() } else { options };
    let options = if args.rewinds { options.with_rewinds() } else { options };
    let options = if args.collections { options.with_collections() } else { options };
    let options = if args.full { options.with_full_nodes() } else { options };
    let options =
        if args.transactions || args.leases && seed / 8 % 2 == 1 { options.with_transactions() } else { options };
    let options = if args.moves { options.with_moves() } else { options };
    let options = match (args.sequence, args.spread) {
        (true, true) => options.with_spread_sequence(),
        (true, false) => options.with_sequence(),
        (false, _) => options,
    };
    if args.leases { options.with_leases() } else { options }
}

fn draw_world_of_strings(seed: u64, args: &Args) -> Options {
    if args.cache {
        return Options::of_log_with_cache(seed, args.seconds());
    }
    if args.mode() == Mode::Log && args.disks || args.leases && seed / 16 % 3 == 2 {
        return Options::of_log_on_disk(seed, args.seconds());
    }
    if args.mode() == Mode::Log {
        return if args.week {
            Options::week_of_log(seed, args.seconds())
        } else {
            Options::of_log(seed, args.seconds())
        };
    }
    if args.mode() == Mode::Switch {
        return Options::of_switch(seed, args.seconds());
    }
    if args.week {
        return Options::week(seed, args.seconds());
    }
    if args.disks {
        return Options::on_disk(seed, args.seconds());
    }
    let options = Options::draw(seed, args.seconds());
    match args.control.as_deref() {
        None => options,
        Some("planes") if options.control == Control::Authority => options.with_planes(),
        Some("authority") if options.control == Control::Planes => options.with_authority(),
        Some("planes" | "authority") => options,
        Some(name) => {
            eprintln!("--control is authority or planes, not {name}");
            std::process::exit(2)
        }
    }
}

fn bug(name: &str, bugs: &[Bug]) -> Bug {
    let found = bugs.iter().copied().find(|bug| format!("{bug:?}").eq_ignore_ascii_case(name));
    found.unwrap_or_else(|| {
        eprintln!("there is no bug {name}; there are {bugs:?}");
        std::process::exit(2)
    })
}

fn single(seed: u64, args: &Args, planted: Planted) -> ExitCode {
    let options = draw(seed, args);
    show(&options);
    let run = sim::run(&options, planted);
    println!("{:#?}\nrun {:016x}", run.stats, run.hash);
    if run.violation.is_none() {
        println!("seed {seed}: no violation");
        return ExitCode::SUCCESS;
    }
    explain(args, &options, planted, &run);
    ExitCode::FAILURE
}

fn show(options: &Options) {
    println!("{:?}", Options { faults: Vec::new(), ..options.clone() });
    options.faults.iter().for_each(|fault| println!("  {:>6} ms  {:?}", fault.at, fault.kind));
}

/// Shrinks a failure and draws it.
fn explain(args: &Args, options: &Options, planted: Planted, run: &Run) {
    let Some(violation) = &run.violation else { return };
    println!("seed {}: {violation}", options.seed);
    let (small, runs) = sim::shrink(options, planted, violation.rule, 150);
    let again = sim::run(&small, planted);
    println!("after {runs} runs: {} of {} faults are needed", small.faults.len(), options.faults.len());
    show(&small);
    println!("{}", sim::draw(&small, planted, &again, args.shard, args.shown));
    if let Some(violation) = &again.violation {
        println!("{violation}");
    }
}

#[derive(Default)]
struct Sum {
    runs: u64,
    time: u64,
    events: u64,
    messages: u64,
    changes: u64,
    checked: u64,
    ended: [u64; 3],
    transactions: [u64; 3],
    sequenced: [u64; 3],
    generations_without_shards: u64,
    moves: [u64; 3],
    leased: [u64; 2],
    losses: [u64; 2],
    faults: BTreeMap<&'static str, u64>,
    failures: BTreeMap<&'static str, u64>,
    fewest: Option<(u64, u64)>,
    lost: u64,
    duplicated: u64,
    planes: u64,
    repeated: u64,
    settled: Vec<u64>,
    failed: Vec<(u64, String)>,
}

fn many(args: &Args, planted: Planted) -> usize {
    let begun = Instant::now();
    let (next, sum) = (AtomicU64::new(args.start), Mutex::new(Sum::default()));
    let end = args.start + args.seeds;
    std::thread::scope(|scope| {
        for _ in 0..args.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || args.first && !sum.lock().expect("no panic").failed.is_empty() {
                        return;
                    }
                    let options = draw(seed, args);
                    let run = sim::run(&options, planted);
                    // One seed in twenty runs twice, to check that runs are deterministic.
                    let differs = seed.is_multiple_of(20) && sim::run(&options, planted).hash != run.hash;
                    let mut sum = sum.lock().expect("no panic");
                    sum.planes += u64::from(options.control == Control::Planes);
                    add(&mut sum, seed, &run, differs, args.is_full() && !options.switches && options.log.is_none());
                    if let (Some(violation), true) = (&run.violation, true) {
                        println!("seed {seed}: {violation}");
                        if args.verbose {
                            explain(args, &options, planted, &run);
                        }
                    }
                }
            });
        }
    });
    let mut sum = sum.into_inner().expect("no panic");
    sum.settled.sort_unstable();
    let hours = sum.time as f64 / 3.6e9;
    println!("{} seeds, {hours:.1} simulated hours, {:.1} s", sum.runs, begun.elapsed().as_secs_f64());
    println!("events {}, messages {}, map changes {}", sum.events, sum.messages, sum.changes);
    let [done, failed, unknown] = sum.ended;
    println!("operations: {done} done, {failed} failed, {unknown} unknown; {} checked", sum.checked);
    if let [done @ (1..), failed, unknown] = sum.transactions {
        println!("transactions: {done} done, {failed} failed, {unknown} unknown");
    }
    if let [done @ (1..), generations, cuts] = sum.sequenced {
        println!(
            "sequence: {done} transactions done, {generations} generations, {cuts} cuts, {} of them without some shard",
            sum.generations_without_shards
        );
    }
    if let [keys @ (1..), moves, walks] = sum.moves {
        println!("moves: {moves} ended, {keys} keys moved, {walks} walks checked");
    }
    if let [on_cores @ (1..), cached] = sum.leased {
        println!("under leases: {on_cores} reads on cores, {cached} in the caches of threads");
    }
    println!("failed because: {:?}", sum.failures);
    let (fewest, seed) = sum.fewest.unwrap_or_default();
    println!("faults: {:?}, at least {fewest} in a run (seed {seed})", sum.faults);
    println!(
        "messages lost {}, delivered twice {}; with control planes {} seeds",
        sum.lost, sum.duplicated, sum.planes
    );
    let at = |part: usize| sum.settled.get(sum.settled.len() * part / 100).copied().unwrap_or(0) as f64 / 1e6;
    println!("from healing to rest: half {:.1} s, 99 % {:.1} s", at(50), at(99));
    if args.mode() == Mode::Log && args.disks {
        let [possible, real] = sum.losses;
        println!("counted losses of shards: {possible} that must not be real, {real} that may be");
    }
    println!("run twice and equal: {}", sum.repeated);
    // A seed of the log is short, and may lose its data early. So only the average counts.
    let is_idle = sum.faults.values().sum::<u64>() < FAULTS * sum.runs
        || done < failed + unknown
        || args.leases && sum.leased.contains(&0)
        || (args.sequence || args.is_usual()) && sum.sequenced.contains(&0);
    if args.mode() == Mode::Log && args.is_full() && sum.runs >= 50 && is_idle {
        println!("too few faults happened, or too few requests were served");
        sum.failed.push((args.start, "too little happened".into()));
    }
    println!("violations: {}", sum.failed.len());
    sum.failed.len()
}

fn add(sum: &mut Sum, seed: u64, run: &Run, differs: bool, is_full: bool) {
    sum.runs += 1;
    sum.time += run.stats.time;
    sum.events += run.stats.events;
    sum.messages += run.stats.messages;
    sum.changes += run.stats.changes;
    sum.checked += run.stats.checked;
    sum.ended.iter_mut().zip(run.stats.ended).for_each(|(sum, n)| *sum += n);
    sum.transactions.iter_mut().zip(run.stats.transactions).for_each(|(sum, n)| *sum += n);
    sum.generations_without_shards += run.stats.generations_without_shards;
    sum.sequenced.iter_mut().zip(run.stats.sequenced).for_each(|(sum, n)| *sum += n);
    sum.moves.iter_mut().zip(run.stats.moves).for_each(|(sum, n)| *sum += n);
    sum.leased.iter_mut().zip(run.stats.leased).for_each(|(sum, n)| *sum += n);
    sum.losses.iter_mut().zip(run.stats.losses).for_each(|(sum, n)| *sum += n);
    run.stats.failures.iter().for_each(|(name, count)| *sum.failures.entry(name).or_default() += count);
    let mut faults = 0;
    for (name, count) in &run.stats.faults {
        *sum.faults.entry(name).or_default() += count;
        faults += count;
    }
    if run.violation.is_none() {
        sum.fewest = Some(sum.fewest.map_or((faults, seed), |fewest| fewest.min((faults, seed))));
    }
    sum.lost += run.stats.lost;
    sum.duplicated += run.stats.duplicated;
    sum.settled.push(run.stats.settled);
    if let Some(violation) = &run.violation {
        sum.failed.push((seed, violation.to_string()));
    }
    // A run in which little happened proves nothing.
    if run.violation.is_none() && is_full && (faults < FAULTS || run.stats.checked < CHECKED) {
        println!("seed {seed}: only {faults} faults and {} checked operations", run.stats.checked);
        sum.failed.push((seed, "too little happened".into()));
    }
    if differs {
        println!("seed {seed}: two runs differ");
        sum.failed.push((seed, "two runs differ".into()));
    }
    sum.repeated += u64::from(seed.is_multiple_of(20) && !differs);
}

fn planted(args: &Args) -> ExitCode {
    let mut missed = 0;
    let is_wanted = |&bug: &Bug| if args.bug.is_some() { args.planted().has(bug) } else { bug != TOO_RARE };
    for bug in args.bugs().into_iter().filter(is_wanted) {
        let begun = Instant::now();
        let next = AtomicU64::new(args.start);
        let found: Mutex<Option<(u64, String)>> = Mutex::new(None);
        std::thread::scope(|scope| {
            for _ in 0..args.threads.max(1) {
                scope.spawn(|| {
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= args.start + args.most || found.lock().expect("no panic").is_some() {
                            return;
                        }
                        // This bug shows where control planes adopt maps at their own pace, and reads find nothing.
                        let options = match bug {
                            _ if Bug::OF_MOVES.contains(&bug) => draw(seed, args).with_moves(),
                            _ if args.mode() == Mode::Log => draw(seed, args),
                            Bug::HastyMove if args.control.is_none() => draw(seed, args).with_planes().with_new_keys(),
                            _ => draw(seed, args),
                        };
                        // With fewer copies a replica commits what it gets, and has no tail.
                        if matches!(bug, Bug::TailNotNoted | Bug::TailLostWithOldLog) && options.quorums.n < 4 {
                            continue;
                        }
                        let run = sim::run(&options, Planted::with(bug));
                        if let Some(violation) = run.violation.filter(|v| Rule::broken_by(bug).contains(&v.rule)) {
                            let mut found = found.lock().expect("no panic");
                            if found.as_ref().is_none_or(|(known, _)| seed < *known) {
                                *found = Some((seed, violation.to_string()));
                            }
                        }
                    }
                });
            }
        });
        let name = format!("{bug:?}");
        let seconds = begun.elapsed().as_secs_f64();
        match found.into_inner().expect("no panic") {
            Some((seed, what)) => {
                let what: String = what.chars().take(90).collect();
                println!("{name:<20} found by seed {seed} in {seconds:.1} s: {what}");
            }
            None => {
                missed += 1;
                println!("{name:<20} NOT FOUND in {} seeds, {seconds:.1} s", args.most);
            }
        }
    }
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
