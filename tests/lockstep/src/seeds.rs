//! Runs the seeds of a command line, one on each CPU, and prints their failures and a summary.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Instant;
use std::{fs, io, thread};

use clap::Parser;

use crate::judges::Violation;
use crate::model::time::{MILLI, SECOND};
use crate::options::{Options, Workload};
use crate::run::{RunReport, run};
use crate::scenario::Scenario;
use crate::test_program::run_test;
use crate::trace::{TracedProgram, current_cpu, reaping_orphans, stay_on_cpu};

const SKIPPED: u8 = 77;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    reaping_orphans(|| run_seeds(Options::parse()))
}

fn run_seeds(options: Options) -> ExitCode {
    // Under the filter, a child could not report that its program does not start.
    let programs = [options.old_program.as_deref(), Some(&options.program), options.test.first().map(Path::new)];
    if let Some((path, error)) = programs.into_iter().flatten().find_map(|it| Some((it, try_start(it).err()?))) {
        eprintln!("error: there is no executable program at {}: {error}", path.display());
        return ExitCode::from(2);
    }
    if options.old_program.is_some() && options.nodes.is_some_and(|nodes| nodes < 3) {
        eprintln!("error: only a cluster of three or more nodes runs --old-program; raise --nodes");
        return ExitCode::from(2);
    }
    if options.old_program.is_some() && options.workloads.contains(&Workload::Searches) {
        eprintln!("error: a cluster with nodes of the last release has no indexes; leave out the workload `searches`");
        return ExitCode::from(2);
    }
    // The trial uses this program, so that a broken node cannot pass for a machine without `ptrace`.
    if let Err(error) = TracedProgram::start(Command::new("/proc/self/exe"), 0) {
        if !matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported | ErrorKind::InvalidInput) {
            eprintln!("error: the trial of ptrace has failed: {error}");
            return ExitCode::from(2);
        }
        println!("skipped: this machine cannot trace a program with ptrace and seccomp: {error}");
        return ExitCode::from(SKIPPED);
    }
    if let Some(seed) = options.seed.filter(|_| options.test.is_empty()) {
        println!("{:?}", Scenario::draw(seed, &options));
    }

    let (first, count) = options.seed.map_or((options.start, options.seeds), |seed| (seed, 1));
    let jobs = options.jobs.or(thread::available_parallelism().ok()).map_or(1, usize::from).min(count as usize);
    let (taken, (sender, reports), began) = (AtomicU64::new(0), mpsc::channel(), Instant::now());
    let (mut summary, cpu) = (Summary::default(), current_cpu());
    thread::scope(|scope| {
        for (job, sender) in vec![sender; jobs].into_iter().enumerate() {
            let (taken, options) = (&taken, &options);
            scope.spawn(move || {
                stay_on_cpu(cpu, job);
                let offsets = std::iter::repeat_with(|| taken.fetch_add(1, Ordering::Relaxed));
                let mut seeds = offsets.take_while(|offset| *offset < count).map(|offset| first.wrapping_add(offset));
                seeds.all(|seed| {
                    let report = run_as_asked(seed, options);
                    if report.history.violations.iter().any(|it| Some(it.rule) == options.expect.as_deref()) {
                        taken.store(count, Ordering::Relaxed);
                    }
                    sender.send((seed, report)).is_ok()
                })
            });
        }
        reports.into_iter().for_each(|(seed, report)| summary.add(seed, &report, &options));
    });
    let counts = Vec::from_iter(summary.counts.iter().map(|(kind, count)| format!("{kind} {count}")));
    if !counts.is_empty() {
        println!("Requests and events: {}", counts.join(", "));
    }
    summary.failures.iter().for_each(|(rule, seeds)| println!("The rule `{rule}` is broken in the seeds {seeds:?}"));
    if let Some(rule) = options.expect.as_deref() {
        let is_broken = summary.failures.contains_key(rule);
        println!("The rule `{rule}` was expected to break, and {}", if is_broken { "did" } else { "did NOT" });
        if !is_broken {
            println!("Check its spelling in docs/internals/TESTING.md, or try more seeds.");
        }
        return ExitCode::from(u8::from(!is_broken));
    }
    let (passed, virtual_seconds, seconds) = (summary.passed, summary.virtual_seconds, began.elapsed().as_secs());
    println!("{passed} of {count} seeds have passed: {virtual_seconds} virtual seconds in {seconds} s");
    ExitCode::from(u8::from(passed < count))
}

fn try_start(program: &Path) -> io::Result<()> {
    let mut command = Command::new(program.canonicalize()?);
    let mut child = command.arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    child.kill().and_then(|()| child.wait()).map(drop)
}

fn run_as_asked(seed: u64, options: &Options) -> RunReport {
    let once = || match options.test.split_first() {
        Some((test, arguments)) => run_test(seed, &options.program, Path::new(test), arguments),
        None => run(seed, options),
    };
    let (mut report, second) = (once(), options.twice.then(once));
    if second.as_ref().is_some_and(|second| second.fingerprint != report.fingerprint) {
        report.history.violations.push(Violation::new("repeat", "the second run differs from the first", []));
    }
    if let Some(folder) = &options.keep {
        let runs = [&report].into_iter().chain(&second);
        let kept = runs.zip(["", "second"]).try_for_each(|(report, name)| keep(report, &folder.join(name)));
        if let Err(error) = kept {
            let text = format!("the history cannot be written to {}: {error}", folder.display());
            report.history.violations.push(Violation::new("keep", text, []));
        }
    }
    report
}

fn keep(report: &RunReport, folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    fs::write(folder.join("history"), report.history.whole())?;
    report.logs.iter().enumerate().try_for_each(|(node, log)| fs::write(folder.join(format!("node-{node}.log")), log))
}

#[derive(Default)]
struct Summary {
    passed: u64,
    virtual_seconds: u64,
    counts: BTreeMap<String, u64>,
    /// The seeds that break each rule.
    failures: BTreeMap<&'static str, Vec<u64>>,
}

impl Summary {
    fn add(&mut self, seed: u64, report: &RunReport, options: &Options) {
        let RunReport { history, fingerprint, turns, virtual_time, .. } = report;
        let (has_passed, seconds) = (history.violations.is_empty(), virtual_time / SECOND);
        let verdict = if has_passed { "ok" } else { "FAILED" };
        println!("seed {seed}: {verdict}, {seconds} virtual seconds, {turns} turns, fingerprint {fingerprint:016x}");
        if report.spinning_time >= 100 * MILLI {
            println!("  note: threads have spun for {} ms without sending or writing", report.spinning_time / MILLI);
        }
        for violation in &history.violations {
            print!("  {}: {}\n{}", violation.rule, violation.text, history.excerpt(violation));
            self.failures.entry(violation.rule).or_default().push(seed);
        }
        if !has_passed {
            println!("  again: {}", options.command_for(seed));
        }
        self.passed += u64::from(has_passed);
        self.virtual_seconds += seconds;
        history.counts.iter().for_each(|(kind, count)| *self.counts.entry(kind.clone()).or_default() += count);
    }
}
