//! The loop of an export: a batch of the feed, a step of the sweep, due keys, libraries, a line of progress.
//!
//! There is one way to recover from any fault: drop both connections, and resume from the ledger on the target.

use std::ops::Bound;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use gridkv::FeedState;

use super::FollowOrder;
use super::change::{FedBatch, FedChange};
use super::commands::is_draft;
use super::libraries::ExportedLibraries;
use super::origin::SourceOrigin;
use super::progress::{ExportProgress, ExportStage};
use super::source::ExportSource;
use super::sweep::{TargetSweep, refuse_emptying};
use super::target::ExportTarget;
use super::writes::{TargetWrites, continued};
use crate::client::{ANSWER_PATIENCE, NodeAccess};
use crate::refusal::Refusal;
use crate::server::{DatabaseKey, ServerFault, say};

/// The pause after a fault doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// Time between two looks at libraries and `INFO`.
const CHECKS: Duration = Duration::from_secs(1);
/// A key that expires sooner is copied again instead of edited, as its expiry would end the transaction. The
/// time grows with each transaction that ends so.
const LEAST_TTL_MS: i64 = 100;
/// For so long due keys are read between two batches.
const DUE_TIME: Duration = Duration::from_millis(50);
/// After so long a full sync brings what cannot be read otherwise. It doubles each time.
const STUCK: Duration = Duration::from_secs(30);
/// A round that takes longer leaves it open whether switching is safe.
const SILENCE: Duration = Duration::from_secs(2);
/// After so long without a byte, the export leaves a node for the next one. The time doubles whenever that
/// happens, because the node may only be slow, until the target has caught up.
const FROZEN: Duration = Duration::from_secs(4);

pub(super) struct FollowingExporter<'a> {
    order: &'a FollowOrder,
    /// The addresses of the source, and the one in use. Those behind the first `given` were named by a node.
    nodes: Vec<String>,
    given: usize,
    node: usize,
    /// See [`ExportTarget::claim`].
    number: Option<u64>,
    /// Until the target is claimed, a fault is most likely a mistake of the command line.
    has_begun: bool,
    is_releasing: bool,
    pause: Duration,
    /// See [`FROZEN`].
    node_patience: Duration,
    /// Whether the target was swept ahead of the copy that is under way.
    has_made_room: bool,
    least_ttl_ms: i64,
    /// The due key that was tried last, and when the next may be.
    last_due: Option<DatabaseKey>,
    due_at: Instant,
    /// Since when a due key has been too busy to read, and the next change too long.
    busy: Option<(DatabaseKey, Instant)>,
    too_long: Option<Instant>,
    patience: Duration,
    sweep: TargetSweep,
    progress: ExportProgress,
    watchdog: Sender<bool>,
}

fn check_target(target: &mut ExportTarget) -> Result<(), ServerFault> {
    if target.check()? {
        say("a full sync begins, because a restart, a failover or a RESETSTAT of the target may hide evictions");
    }
    Ok(())
}

/// Takes `safe to switch` back while the loop waits for a server. It is told in each round whether that was said.
fn start_watchdog() -> Sender<bool> {
    let (sender, rounds) = mpsc::channel();
    std::thread::spawn(move || {
        let mut is_safe = false;
        loop {
            match rounds.recv_timeout(SILENCE) {
                Ok(told) => is_safe = told,
                Err(RecvTimeoutError::Timeout) if std::mem::take(&mut is_safe) => {
                    say("waiting: a server is slow to answer")
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    });
    sender
}

impl<'a> FollowingExporter<'a> {
    pub(super) fn new(order: &'a FollowOrder) -> Self {
        let nodes = Vec::from_iter(order.from.node.split(',').map(|node| node.trim().to_owned()));
        FollowingExporter {
            order,
            given: nodes.len(),
            nodes,
            node: 0,
            number: None,
            has_begun: false,
            is_releasing: false,
            pause: PAUSES.0,
            node_patience: FROZEN,
            has_made_room: false,
            least_ttl_ms: LEAST_TTL_MS,
            last_due: None,
            due_at: Instant::now(),
            busy: None,
            too_long: None,
            patience: STUCK,
            sweep: TargetSweep::default(),
            progress: ExportProgress::new(Instant::now()),
            watchdog: start_watchdog(),
        }
    }

    /// Returns only after `--finish`, or with a fault that lasts.
    pub(super) fn run(&mut self) -> Result<(), Refusal> {
        loop {
            let Refusal { message, hint } = match self.connect_and_follow() {
                Err(ServerFault::Passing(refusal)) if self.has_begun => refusal,
                end => return Ok(end?),
            };
            self.show(&ExportStage::Waiting(hint.map_or(message.clone(), |hint| format!("{message} ({hint})"))));
            std::thread::sleep(self.pause);
            self.pause = PAUSES.1.min(2 * self.pause);
        }
    }

    fn show(&mut self, stage: &ExportStage) {
        self.progress.line(Instant::now(), stage).iter().for_each(|line| say(line));
        self.watchdog.send(self.progress.has_said_safe()).expect("its thread ends only without a sender");
    }

    /// Connects to the first node that answers. It stays with one node, because a copy may begin again at another.
    fn open_source(&mut self) -> Result<ExportSource, ServerFault> {
        let (began, mut first_fault) = (Instant::now(), None);
        for _ in 0..self.nodes.len() {
            let (node, patience) = (self.nodes[self.node].clone(), Some(self.node_patience));
            match ExportSource::open(&NodeAccess { node, patience, ..self.order.from.clone() }) {
                Ok(source) => return Ok(source),
                Err(fault @ ServerFault::Lasting(_)) if self.node < self.given => return Err(fault),
                Err(fault) => _ = first_fault.get_or_insert(self.leave_node(fault.into())),
            }
        }
        if began.elapsed() >= self.node_patience && self.node_patience < ANSWER_PATIENCE {
            self.node_patience = ANSWER_PATIENCE.min(2 * self.node_patience);
            if !self.has_begun {
                return self.open_source();
            }
        }
        Err(first_fault.expect("there is an address"))
    }

    fn learn_nodes(&mut self, source: &ExportSource) {
        let unknown = Vec::from_iter(source.link.facts.other_nodes().filter(|node| !self.nodes.contains(node)));
        self.nodes.extend(unknown);
    }

    fn leave_node(&mut self, why: Refusal) -> ServerFault {
        self.node = (self.node + 1) % self.nodes.len();
        ServerFault::Passing(why)
    }

    fn connect_and_follow(&mut self) -> Result<(), ServerFault> {
        let (mut source, mut target) = (self.open_source()?, ExportTarget::open(self.order)?);
        if self.is_releasing && target.stored.is_none() {
            return Ok(());
        }
        if !self.has_begun {
            // A source without a feed must leave no trace on the target.
            let reply = source.changes(Some("$"), false)?;
            if let Some(error) = reply.error().filter(|error| error.starts_with("ERR") || error.starts_with("NOPERM")) {
                return Err(source.link.refused(error));
            }
            // Nor must a wrong source take over from a running export.
            if let Some(batch) = FedBatch::of(&reply) {
                self.admit_source(&source, &batch.cursor, target.stored.as_ref().and_then(|it| it.origin))?;
            }
        }
        target.claim(self.order, &mut self.number)?;
        if !std::mem::replace(&mut self.has_begun, true) {
            // The node may die before the first check.
            self.learn_nodes(&source);
            let verb = if target.ledger.position.cursor.is_some() { "resuming" } else { "beginning" };
            say(&format!("{verb} the export from {} into {}", source.link.address, target.link.address));
            target.link.clock_warning(&source.link).iter().for_each(|line| say(line));
            if !self.order.finishes {
                say("to switch: stop the writers, run this command with --finish, and then move the clients");
            }
        }
        check_target(&mut target)?;
        self.sweep.on_connection(&target);
        let end = self.follow(&mut source, &mut target);
        if source.link.was_silent {
            self.node_patience = ANSWER_PATIENCE.min(2 * self.node_patience);
            // The node may have frozen at any command.
            if self.nodes[self.node] == source.link.address {
                self.node = (self.node + 1) % self.nodes.len();
            }
        }
        if target.was_overtaken {
            self.least_ttl_ms = self.least_ttl_ms.saturating_mul(16);
        }
        end
    }

    fn follow(&mut self, source: &mut ExportSource, target: &mut ExportTarget) -> Result<(), ServerFault> {
        let (mut libraries, mut check_at, mut state) =
            (ExportedLibraries::default(), Instant::now(), FeedState::Copying);
        loop {
            state = self.batch(source, target, state)?;
            if state != FeedState::Copying {
                self.sweep.step(source, target, &mut self.progress)?;
            }
            if state == FeedState::Current && Instant::now() >= self.due_at {
                self.copy_due_keys(source, target)?;
            }
            let looks_safe = self.stage(state, target, &libraries) == ExportStage::Safe;
            if Instant::now() >= check_at || looks_safe && !self.progress.has_said_safe() {
                source.check()?;
                self.learn_nodes(source);
                check_target(target)?;
                if !self.order.skips_functions && libraries.copy(source.link.libraries()?, target)? {
                    self.progress.on_write(Instant::now());
                }
                source.report(&self.order.into.node, Some(self.progress.lag(Instant::now())))?;
                check_at = Instant::now() + CHECKS;
            }
            (self.pause, self.least_ttl_ms) = (PAUSES.0, LEAST_TTL_MS.max(self.least_ttl_ms / 2));
            let stage = self.stage(state, target, &libraries);
            self.show(&stage);
            if state == FeedState::Current && target.ledger.due.all().is_empty() {
                (self.node_patience, self.has_made_room) = (FROZEN, false);
            }
            self.is_releasing = stage == ExportStage::Safe && self.order.finishes;
            if self.is_releasing {
                _ = source.report(&self.order.into.node, None);
                return target.release();
            }
        }
    }

    fn stage(&self, state: FeedState, target: &ExportTarget, libraries: &ExportedLibraries) -> ExportStage {
        let (position, due) = (&target.ledger.position, target.ledger.due.all());
        match (due.keys().next(), &libraries.refusal) {
            _ if state == FeedState::Copying || position.cursor.is_none() => ExportStage::Copying,
            _ if position.unswept.is_some() => ExportStage::Sweeping,
            (_, Some(why)) => ExportStage::Incomplete(why.clone()),
            (Some(key), _) => ExportStage::Incomplete(format!("{} keys must be copied again, first {key}", due.len())),
            _ if state == FeedState::Current && self.progress.is_quiet() => ExportStage::Safe,
            _ => ExportStage::Following,
        }
    }

    /// Reads and applies one batch. Takes the state of the feed before it, and returns that after it.
    fn batch(
        &mut self,
        source: &mut ExportSource,
        target: &mut ExportTarget,
        before: FeedState,
    ) -> Result<FeedState, ServerFault> {
        let (cursor, asked_at) = (target.ledger.position.cursor.clone(), Instant::now());
        let has_work =
            target.ledger.position.unswept.is_some() || !target.ledger.due.all().is_empty() && asked_at >= self.due_at;
        let reply = source.changes(cursor.as_deref(), !has_work).map_err(|fault| self.leave_node(fault.into()))?;
        if let Some(error) = reply.error() {
            if error.starts_with("OOM") && self.too_long.get_or_insert(asked_at).elapsed() > self.patience {
                self.begin_full_sync("the next change does not fit into a reply", target)?;
            }
            return Err(match source.link.refused(error) {
                ServerFault::Passing(why) => self.leave_node(why),
                lasting => lasting,
            });
        }
        self.too_long = None;
        let batch = FedBatch::of(&reply).ok_or_else(|| source.link.garbled())?;
        if batch.has_reset() {
            // A loss may be its cause.
            source.check()?;
        }
        let (origin, is_other) = self.admit_source(source, &batch.cursor, target.ledger.position.origin)?;
        target.ledger.position.origin = Some(origin);
        if is_other {
            say("the source is another one, or has lost data: the target becomes equal to it");
        }
        let is_again = batch.has_reset() && (cursor.is_some() || target.ledger.position.has_been_whole);
        if is_again && !self.order.allows_emptying {
            refuse_emptying(source, target)?;
        }
        let has_limit = target.link.facts.number("maxmemory").is_some_and(|bytes| bytes > 0);
        if batch.has_reset() && has_limit && !target.is_blank && !self.has_made_room {
            self.make_room(source, target)?;
            // The batch may be old by now, so it is asked for again.
            return Ok(if before == FeedState::Copying { before } else { FeedState::Behind });
        }
        if is_again && (before != FeedState::Copying || self.progress.changes == 0) {
            say("the feed was reset: keys are copied again; if that repeats, raise the source's backlog_size");
        }
        for change in &batch.changes {
            match change {
                FedChange::Key(key, value) => target.admit(key, value)?,
                FedChange::Slots { .. } => self.sweep.begin_again(),
            }
        }
        if target.shows_writer(&batch.changes)? {
            self.progress.on_write(Instant::now());
        }
        if cursor.is_none() {
            target.ledger.position.horizon = source.horizon();
        }
        let found = target.find(&continued(&batch.changes), self.least_ttl_ms)?;
        let mut writes = TargetWrites::new(&mut target.ledger, &target.terms, &found);
        batch.changes.iter().for_each(|change| writes.on_change(change));
        if before == FeedState::Copying && batch.state != FeedState::Copying {
            writes.on_end_of_copy();
        }
        let (commands, position) = (writes.finish(batch.state), &mut target.ledger.position);
        position.cursor = Some(batch.cursor);
        if std::mem::take(&mut target.is_blank) {
            position.unswept = None;
        }
        position.has_been_whole |= batch.state != FeedState::Copying && position.unswept.is_none();
        if batch.state == FeedState::Current && !commands.is_empty() {
            position.horizon = source.horizon();
        }
        if let Some(failure) = target.write(commands, false)? {
            say(&format!("warning: {failure}; the key is copied again"));
        }
        self.progress.changes += batch.changes.len();
        if batch.state == FeedState::Current {
            self.progress.on_current(asked_at);
        }
        Ok(batch.state)
    }

    /// Removes the target's keys that the source lacks before a copy, because both together may not fit.
    fn make_room(&mut self, source: &mut ExportSource, target: &mut ExportTarget) -> Result<(), ServerFault> {
        let mut sweep = TargetSweep::default();
        while sweep.remove_some(source, target, &mut self.progress, |key| !is_draft(key))? {
            self.show(&ExportStage::Sweeping);
        }
        self.has_made_room = true;
        Ok(())
    }

    /// Checks that the source of a cursor may change the target. Returns the origin to store, and whether it is new.
    fn admit_source(
        &mut self,
        source: &ExportSource,
        cursor: &str,
        stored: Option<SourceOrigin>,
    ) -> Result<(SourceOrigin, bool), ServerFault> {
        let origin = SourceOrigin::of(cursor, &source.link.facts).ok_or_else(|| source.link.garbled())?;
        let (address, target) = (&source.link.address, &self.order.into.node);
        // From here, an address that a node has named may lead elsewhere.
        if self.node >= self.given && stored.is_none_or(|stored| stored.cluster != origin.cluster) {
            return Err(self.leave_node(Refusal::new(format!("{address} is of another cluster"))));
        }
        match stored.map_or(Ok(origin), |stored| origin.after(stored)) {
            Ok(origin) => Ok((origin, false)),
            Err(_) if self.order.allows_emptying => Ok((origin, true)),
            Err(why) => Err(ServerFault::lasting(
                format!("{address} {why}, so {target} may have the only copy of newer data, which it keeps"),
                "check --from; if the target is to lose that data, run the export once with --allow-emptying",
            )),
        }
    }

    /// Copies some due keys, in turns. It takes at most half of the time, so that the feed is not lost.
    fn copy_due_keys(&mut self, source: &mut ExportSource, target: &mut ExportTarget) -> Result<(), ServerFault> {
        let (began, mut values) = (Instant::now(), Vec::new());
        self.busy.take_if(|(key, _)| !target.ledger.due.all().contains_key(key));
        let start = self.last_due.take().map_or(Bound::Unbounded, Bound::Excluded);
        for (key, ()) in target.ledger.due.all().range((start, Bound::Unbounded)) {
            match source.value(key)? {
                Some(value) => values.push((key.clone(), value)),
                None => _ = self.busy.get_or_insert((key.clone(), began)),
            }
            if began.elapsed() > DUE_TIME {
                self.last_due = Some(key.clone());
                break;
            }
        }
        if !values.is_empty() {
            source.confirm_reads()?;
            let changes = Vec::from_iter(values.iter().map(|(key, value)| (key, value.as_change())));
            changes.iter().try_for_each(|(key, value)| target.admit(key, value))?;
            let mut writes = TargetWrites::new(&mut target.ledger, &target.terms, &[]);
            changes.iter().for_each(|(key, value)| writes.on_value(key, value));
            let commands = writes.finish(FeedState::Behind);
            if let Some(failure) = target.write(commands, true)? {
                return Err(ServerFault::lasting(failure, "change or delete that key, and start the export again"));
            }
            self.progress.copied_again += values.len();
            self.busy.take_if(|(key, _)| !target.ledger.due.all().contains_key(key));
        }
        if let Some((key, _)) = self.busy.take_if(|(_, since)| since.elapsed() > self.patience) {
            self.begin_full_sync(&format!("{key} changes too often to be read by itself"), target)?;
        }
        self.due_at = Instant::now() + began.elapsed();
        Ok(())
    }

    fn begin_full_sync(&mut self, why: &str, target: &mut ExportTarget) -> Result<(), ServerFault> {
        say(&format!("a full sync begins, because {why}"));
        (target.ledger.position.cursor, self.patience) = (None, 2 * self.patience);
        target.commit(Vec::new()).map(drop)
    }
}
