//! The loop of an import from a server: a page of a walk, the keys that events have named, a line of progress.
//!
//! A write that fails is tried again on a new connection to the target. After any other fault the import connects to
//! all servers again, and begins a new walk, because events may have been lost.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use gridkv_net::line::OneLine;
use signal_hook::consts::{SIGINT, SIGTERM};

use super::copier::{KeyCopier, REFUSED};
use super::libraries::ImportedLibraries;
use super::listener::{ALL_CHANNELS, EventListener};
use super::ownership::ImportTally;
use super::source::{ImportSource, SourceMemory};
use super::target::ImportTarget;
use super::walk::KeyWalk;
use super::{LiveImport, event_setting};
use crate::client::NodeAccess;
use crate::refusal::Refusal;
use crate::server::{DatabaseKey, ServerFault, say};

/// Most keys that are read and written together. `WATCH` takes 4,096.
const BATCH_KEYS: usize = 256;
/// The pause after a fault doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// An import that does not follow gives up after so many faults, whose pauses make half a minute.
const MOST_FAULTS: u32 = 36;
/// The least and the longest pause between two rounds of events. A pause is as long as the round before it, so that a
/// large and busy key does not keep the source busy with `DUMP`.
const EVENT_PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// Time between two checks of the source.
const CHECKS: Duration = Duration::from_secs(1);
/// The last comparison begins when no client has written for so long.
const QUIET: Duration = Duration::from_secs(1);
/// Time between two lines of progress that begin with the same word.
const PACE: Duration = Duration::from_secs(5);

/// The connections of an import. A fault drops all of them.
struct ImportLinks {
    source: ImportSource,
    target: ImportTarget,
    /// It has no subscription unless the import follows.
    listener: EventListener,
}

pub(super) struct LiveImporter<'a> {
    order: &'a LiveImport,
    copier: KeyCopier,
    libraries: ImportedLibraries,
    memory: SourceMemory,
    began: Instant,
    /// Until all servers have answered once, a fault is most likely a mistake of the command line.
    has_begun: bool,
    /// The faults since the last complete walk.
    faults: u32,
    /// Raised by the first signal. `None` before the first walk has ended, when a signal ends the process.
    is_finishing: Option<Arc<AtomicBool>>,
    /// The target's count of evicted keys at the start.
    evicted: u64,
    /// The first word of the last line of progress, and when that was printed.
    shown: Option<(&'static str, Instant)>,
}

impl<'a> LiveImporter<'a> {
    pub(super) fn new(order: &'a LiveImport) -> Self {
        LiveImporter {
            order,
            copier: KeyCopier::default(),
            libraries: ImportedLibraries::default(),
            memory: SourceMemory::default(),
            began: Instant::now(),
            has_begun: false,
            faults: 0,
            is_finishing: None,
            evicted: 0,
            shown: None,
        }
    }

    pub(super) fn run(mut self) -> Result<String, Refusal> {
        loop {
            match self.connect().and_then(|mut links| self.copy_and_follow(&mut links)) {
                Ok(mended) => return self.report(mended),
                Err(fault) => {
                    self.faults += 1;
                    self.pause_after(fault, self.faults)?;
                }
            }
        }
    }

    /// Waits after the `nth` fault in a row, unless the import must end.
    fn pause_after(&mut self, fault: ServerFault, nth: u32) -> Result<(), ServerFault> {
        let Refusal { message, hint } = match fault {
            ServerFault::Passing(why) if self.has_begun && (self.order.follows || nth <= MOST_FAULTS) => why,
            fault => return Err(ServerFault::Lasting(fault.into())),
        };
        self.show("waiting", &hint.map_or(message.clone(), |hint| format!("{message} ({hint})")));
        std::thread::sleep(PAUSES.1.min(PAUSES.0 * 2u32.pow(nth.min(16) - 1)));
        Ok(())
    }

    fn show(&mut self, stage: &'static str, text: &str) {
        if self.shown.is_none_or(|(shown, at)| shown != stage || at.elapsed() >= PACE) {
            say(&format!("{stage}: {text}"));
            self.shown = Some((stage, Instant::now()));
        }
    }

    fn connect(&mut self) -> Result<ImportLinks, ServerFault> {
        let (mut target, mut listener) = (ImportTarget::open(&self.order.into)?, EventListener::default());
        let mut source = ImportSource::open(&self.order.from, &mut self.memory)?;
        if source.links[0].is_same_store(&mut target.link)? {
            let message = format!("{} and {} have the same data", self.order.from.node, self.order.into.node);
            return Err(ServerFault::lasting(message, "--from names the old server, and --into a node of GridKV"));
        }
        for (primary, link) in source.links.iter_mut().enumerate().filter(|_| self.order.follows) {
            let access = NodeAccess { node: link.address.clone(), ..self.order.from.clone() };
            let channels = event_setting::channels(link, &access, source.layout.slot_of(primary))?;
            if channels.is_none() && !self.has_begun {
                say(&format!(
                    "warning: {} refuses CONFIG GET and a test write, so it may send no keyspace events; if `following` \
                     counts no changes, add the letters EA to its notify-keyspace-events",
                    link.address
                ));
            }
            listener.subscribe(&access, channels.unwrap_or(ALL_CHANNELS))?;
        }
        listener.catch_up()?;
        self.copier.ownership.slack_ms = source.expiry_slack_ms();
        if !self.has_begun {
            self.prepare(&mut source, &mut target)?;
            self.has_begun = true;
        }
        Ok(ImportLinks { source, target, listener })
    }

    /// Looks at both sides before anything is written.
    fn prepare(&mut self, source: &mut ImportSource, target: &mut ImportTarget) -> Result<(), ServerFault> {
        source.links.iter().filter_map(|link| target.link.clock_warning(link)).take(1).for_each(|line| say(&line));
        self.evicted = target.link.facts.number("evicted_keys").unwrap_or(0);
        if !self.order.skips_functions {
            // A missing right must show now, and not after the copy.
            let (_, present) = (source.links[0].libraries()?, target.link.libraries()?);
            self.libraries.own.extend(present.into_iter().filter(|_| self.order.replaces));
        }
        let mut keys = 0;
        for database in target.link.facts.databases() {
            if self.order.replaces {
                self.copier.adopt(target, database)?;
            } else if target.link.has_database(database)? {
                keys += target.link.ask(&[&"DBSIZE"])?.number::<u64>().unwrap_or(0);
            }
        }
        if keys > 0 && !self.order.keeps_existing {
            let node = &self.order.into.node;
            say(&format!("warning: {node} has {keys} keys, which stay as they are; --replace would overwrite them"));
        }
        Ok(())
    }

    /// Returns at the end of the import, with the number of keys that the last comparison has mended.
    fn copy_and_follow(&mut self, links: &mut ImportLinks) -> Result<u64, ServerFault> {
        let (mut has_gap, mut check_at) = (true, Instant::now());
        loop {
            while has_gap {
                has_gap = self.walk(links, false)?;
            }
            if !self.order.follows {
                return Ok(0);
            }
            let (now, is_finishing) = (Instant::now(), self.is_finishing()?);
            if now >= check_at {
                check_at = self.check(links)?;
            }
            let written_at = links.listener.written_at();
            if is_finishing && written_at.is_none_or(|at| at + QUIET <= now) {
                let before = self.copier.written;
                has_gap = self.walk(links, true)?;
                links.listener.catch_up()?;
                if !has_gap && links.listener.written_at() == written_at {
                    return Ok(self.copier.written - before);
                }
                self.copier.begin_walk(false);
                continue;
            }
            let lag;
            (has_gap, lag) = self.copy_changed_keys(links)?;
            match is_finishing {
                true => self.show("finishing", "the comparison begins when clients no longer write to the source"),
                false => {
                    let text = format!("{} keys written, lag {:.1} s", self.copier.written, lag.as_secs_f64());
                    self.show("following", &text);
                }
            }
            std::thread::sleep(now.elapsed().clamp(EVENT_PAUSES.0, EVENT_PAUSES.1));
        }
    }

    /// Whether a signal has come since the first call. A second signal ends the process.
    fn is_finishing(&mut self) -> Result<bool, ServerFault> {
        if let Some(flag) = &self.is_finishing {
            return Ok(flag.load(Ordering::Relaxed));
        }
        let flag = self.is_finishing.insert(Arc::default());
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register_conditional_shutdown(signal, 128 + signal, flag.clone())
                .and_then(|_| signal_hook::flag::register(signal, flag.clone()))
                .map_err(|error| ServerFault::Lasting(Refusal::new(format!("cannot listen for signals: {error}"))))?;
        }
        say("to switch: stop the writers, press Ctrl-C, wait for the comparison, and then move the clients");
        Ok(false)
    }

    /// Returns when the next check is due. The checks of a large cluster take at most a tenth of the time.
    fn check(&mut self, links: &mut ImportLinks) -> Result<Instant, ServerFault> {
        let began = Instant::now();
        links.source.check(&mut self.memory)?;
        links.listener.catch_up()?;
        Ok(Instant::now() + CHECKS.max(10 * began.elapsed()))
    }

    /// Copies all keys and libraries, and follows the events for half of the time. Returns whether some were dropped.
    fn walk(&mut self, links: &mut ImportLinks, compares: bool) -> Result<bool, ServerFault> {
        let (mut check_at, mut events_at, mut has_gap) = (self.check(links)?, Instant::now(), false);
        let mut walk = KeyWalk::new(&links.source, &links.target);
        self.copier.begin_walk(compares);
        while let Some(keys) = walk.step(&mut links.source, &mut links.target, &self.copier.ownership)? {
            self.copy_keys(keys, links)?;
            let text = format!("{} keys read, {} written", walk.keys, self.copier.written);
            self.show(if compares { "comparing" } else { "copying" }, &text);
            let now = Instant::now();
            if now >= check_at {
                check_at = self.check(links)?;
            }
            if now >= events_at {
                has_gap |= self.copy_changed_keys(links)?.0;
                events_at = Instant::now() + now.elapsed().max(EVENT_PAUSES.0);
            }
        }
        // A slot that has moved meanwhile may have escaped the scans.
        self.check(links)?;
        self.copier.ownership.end_walk();
        if !self.order.skips_functions {
            self.libraries.copy(&links.source.links[0].libraries()?, &mut links.target, &self.order.into)?;
        }
        links.target.link.read_facts()?;
        let evicted = links.target.link.facts.number("evicted_keys").unwrap_or(0);
        if let count @ 1.. = evicted.saturating_sub(std::mem::replace(&mut self.evicted, evicted)) {
            say(&format!("warning: the node has evicted {count} keys; to keep all, raise maxmemory and import again"));
        }
        self.faults = 0;
        Ok(has_gap)
    }

    /// Returns whether events were dropped, and how long ago the oldest of the others came.
    fn copy_changed_keys(&mut self, links: &mut ImportLinks) -> Result<(bool, Duration), ServerFault> {
        let changed = links.listener.take()?;
        if changed.has_gap {
            say("more keys have changed than the import can note, so it reads all keys again");
        }
        self.copy_keys(changed.keys, links)?;
        Ok((changed.has_gap, changed.since.map_or(Duration::ZERO, |since| since.elapsed())))
    }

    fn copy_keys(&mut self, keys: BTreeSet<DatabaseKey>, links: &mut ImportLinks) -> Result<(), ServerFault> {
        let ImportLinks { source, target, .. } = links;
        let mut keys = Vec::from_iter(keys);
        let place = |key: &DatabaseKey| (key.database, source.layout.primary_of(&key.name));
        keys.sort_by_cached_key(place);
        for mut rest in Vec::from_iter(keys.chunk_by(|one, other| place(one) == place(other))) {
            // The batches grow while the values are small.
            let mut most = BATCH_KEYS / 8;
            while !rest.is_empty() {
                let dumped = source.dump(&rest[..rest.len().min(most)], target.now())?;
                most = if dumped.len() < most { dumped.len() } else { BATCH_KEYS.min(2 * most) };
                rest = &rest[dumped.len()..];
                let wanted = self.copier.admit(dumped, target);
                let (mut attempt, mut faults) = (self.copier.copy(&wanted, target), 0);
                while let Err(fault) = attempt {
                    faults += 1;
                    self.pause_after(fault, faults)?;
                    attempt = ImportTarget::open(&self.order.into).and_then(|new| {
                        *target = new;
                        self.copier.copy(&wanted, target)
                    });
                }
            }
        }
        Ok(())
    }

    fn report(self, mended: u64) -> Result<String, Refusal> {
        let (LiveImport { from, into, .. }, libraries) = (self.order, self.libraries);
        let ImportTally { mut counts, different, missing } = self.copier.ownership.tally();
        let refused = counts.left_out.get(REFUSED).copied().unwrap_or(0);
        (counts.libraries, counts.named) = (libraries.counts.libraries, libraries.counts.named);
        counts.left_out.extend(libraries.counts.left_out);
        let others = [
            ("keys that another client has written on the node", different),
            ("keys that the node has deleted or lost", missing),
        ];
        counts.left_out.extend(others.into_iter().filter(|it| it.1 > 0).map(|(what, count)| (what.to_owned(), count)));
        let seconds = self.began.elapsed().as_secs_f64();
        say(&format!("{} were imported from {} in {seconds:.1} s", counts.keys(), from.node));
        if self.order.follows {
            say(&format!("the comparison has mended {mended} keys"));
        }
        if !counts.left_out.is_empty() {
            say(&format!("left out: {counts}"));
        }
        let failure = |what: String, hint: &str| Err(Refusal::new(format!("{} {what}", into.node)).with_hint(hint));
        match libraries.refused.first() {
            _ if refused > 0 => {
                failure(format!("has refused {refused} keys"), "remove the cause, and import again with --replace")
            }
            Some((name, error)) => failure(
                format!("has refused the function library {name}: {}", OneLine(error)),
                crate::import::libraries::hint(error).unwrap_or("remove the cause, and send it with FUNCTION LOAD"),
            ),
            None if missing > 0 => failure(
                format!("lacks {missing} keys that it had got"),
                "if no client was meant to delete them, check the node's memory and log, and import again with --replace",
            ),
            None if different + libraries.kept > 0 && !self.order.keeps_existing => failure(
                format!("differs from the source in {} keys and libraries, which it keeps", different + libraries.kept),
                "import again with --replace to overwrite them; --keep-existing accepts them",
            ),
            None if self.order.follows => Ok(format!("finished: give the clients the address {}\n", into.node)),
            None => Ok(String::new()),
        }
    }
}
