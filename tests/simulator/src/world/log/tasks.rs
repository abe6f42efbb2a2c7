//! The driver of transactions over several shards: their clients, their tasks, and the judgement of their lists.
//!
//! Besides the faults of its world, a coordinator now and then stands still for seconds, or ends without a word. A
//! *calm* world has no fault at all. There each transaction must succeed, and none may need another node to finish it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use gridkv_cluster::log::{CopyRead, CopyVerdict, LogRequest, RequestError, RequestKind};
use gridkv_cluster::map::GenerationStage;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{self, StepError};
use gridkv_engine::Millis;
use gridkv_engine::hash::{Keyspace, ShardId};
use gridkv_judge::lists::{ListAccess, ListOutcome, ListTransaction, check_lists_after_loss};

use super::leases::LeaseEvent;
use super::{CoreOutput, LogEvent};
use crate::history::{Rule, Violation};
use crate::log::layouts::KnownLayouts;
use crate::log::lists::{LIST_TOKEN, ListCells};
use crate::log::transactions::{ListQuery, ListWork, ListsFound, RequestForm, TaskHost, TaskPost};
use crate::options::{ListOptions, LogOptions};
use crate::world::{Core, MS, What, World};

/// A calm world has its nodes and its placements by then.
const CALM_FROM: u64 = 8000 * MS;
/// For how long after a counted loss the former primary may serve.
const FORMER_PRIMARY: u64 = 500 * MS;
/// The most by which a read of copies is put off after its echo.
const LONGEST_LAG: u64 = 150 * MS;

/// Something happens to a transaction.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum TaskEvent {
    /// A client begins its next one.
    Begin,
    /// The same in a pipeline: on this node, with the lists of the transaction at this place in the history.
    Follow { node: usize, place: usize },
    /// The nodes look for a move that is due.
    Round,
    /// A node begins an edit of the rules, or the like.
    Errand,
    /// A node begins a transaction on the marks, or evicts them.
    Mark,
    /// A task goes on, perhaps after its pause.
    Poll { task: u64, has_paused: bool },
}

/// The tasks of errands about the layout, some of which have ended.
#[derive(Debug, Default)]
pub(super) struct ErrandTasks {
    /// By node.
    pub(super) movers: BTreeMap<usize, u64>,
    pub(super) others: Vec<u64>,
    /// A power cut that waits for a step: the keys that had moved before, and its delay.
    pub(super) power_cut: Option<(u64, Millis)>,
}

struct Task {
    node: usize,
    boot: u64,
    core: usize,
    post: Rc<RefCell<TaskPost>>,
    future: Pin<Box<dyn Future<Output = ListsFound>>>,
    /// The place of its transaction in the history; `None` if it is no client's.
    place: Option<usize>,
    /// The same, once its client is answered.
    answered: Option<usize>,
    /// Whether its read of copies waits for the journal.
    awaits_disk: bool,
}

/// What a world knows about its transactions.
#[derive(Default)]
pub(super) struct ListWorld {
    pub(super) cells: Rc<RefCell<ListCells>>,
    pub(super) layouts: Rc<RefCell<KnownLayouts>>,
    pub(super) errands: ErrandTasks,
    /// The tasks on marks, some of which have ended.
    pub(super) mark_tasks: Vec<u64>,
    /// By shard: when the map has last counted a loss.
    pub(super) last_losses: BTreeMap<u16, u64>,
    tasks: BTreeMap<u64, Task>,
    begun: u64,
    /// By token: the task that waits for a request, the place of its result, and whether it is sequenced.
    requests: Vec<(u64, Option<usize>, bool)>,
    /// The number of the last try of all coordinators.
    tries: u64,
    history: Vec<ListTransaction>,
    queries: Vec<ListQuery>,
    /// For those that were answered before their releases: when all their shards had their shares.
    settled: BTreeMap<usize, u64>,
}

impl std::fmt::Debug for ListWorld {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ListWorld").field("history", &self.history).finish_non_exhaustive()
    }
}

impl ListWorld {
    pub(super) fn new(keyspace: Keyspace, options: &LogOptions) -> ListWorld {
        let cells = options.lists.as_ref().map(|lists| ListCells::new(keyspace, lists, options.shards[0]));
        ListWorld { cells: Rc::new(RefCell::new(cells.unwrap_or_default())), ..ListWorld::default() }
    }

    /// What the transaction at a place has told its client.
    pub(super) fn accesses(&self, place: usize) -> Vec<ListAccess> {
        if let ListOutcome::Done(_, accesses) = &self.history[place].outcome { accesses.clone() } else { Vec::new() }
    }

    /// Adds a read that has taken no time.
    pub(super) fn note_read(&mut self, time: u64, access: ListAccess) {
        let (id, lists) = (self.history.len() as u32 + 1, vec![(access.key as usize, false)]);
        self.history.push(ListTransaction {
            id: id.into(),
            call: time,
            outcome: ListOutcome::Done(time, vec![access]),
        });
        self.queries.push(ListQuery {
            id,
            lists,
            strays: false,
            watches: false,
            is_quick: false,
            asks_copies: true,
            is_sequenced: false,
            lag: 0,
        });
    }

    pub(super) fn is_running(&self, task: u64) -> bool {
        self.tasks.contains_key(&task)
    }
}

pub(super) fn event(event: TaskEvent) -> What {
    What::Log(LogEvent::Task(event))
}

impl World {
    pub(super) fn list_options(&self) -> Option<&ListOptions> {
        self.options.log.as_ref()?.lists.as_ref()
    }

    pub(super) fn is_calm(&self) -> bool {
        self.list_options().is_some_and(|options| options.is_calm) && self.time > CALM_FROM
    }

    pub(in crate::world) fn start_list_clients(&mut self) {
        (0..self.list_options().map_or(0, |options| options.clients))
            .for_each(|_| self.push(MS, event(TaskEvent::Begin)));
        self.log.lists.cells.borrow_mut().planted = self.planted;
        if self.has_moves() {
            [TaskEvent::Round, TaskEvent::Errand].into_iter().for_each(|what| self.push(MS, event(what)));
        } else if self.list_options().is_some_and(|options| options.clients > 0) {
            self.push(MS, event(TaskEvent::Mark));
        }
    }

    pub(super) fn on_task_event(&mut self, what: TaskEvent) {
        match what {
            TaskEvent::Begin => self.begin_transaction(None),
            TaskEvent::Follow { node, place } => self.begin_transaction(Some((node, place))),
            TaskEvent::Round => self.attend_movers(),
            TaskEvent::Errand => self.draw_errand(),
            TaskEvent::Mark => self.draw_mark_event(),
            TaskEvent::Poll { task, has_paused } => {
                let Some(&Task { node, ref post, .. }) = self.log.lists.tasks.get(&task) else { return };
                let post = post.clone();
                if self.awake(node, || event(what)) {
                    post.borrow_mut().pause.take_if(|_| has_paused);
                    self.poll_task(task);
                }
            }
        }
    }

    pub(super) fn awake_nodes(&self) -> Vec<usize> {
        self.running_nodes().into_iter().filter(|node| self.nodes[*node].paused_until <= self.time).collect()
    }

    fn begin_transaction(&mut self, follows: Option<(usize, usize)>) {
        let (awake, has_moves) = (self.awake_nodes(), self.has_moves());
        let sequenced = self.list_options().map_or(0, |options| options.sequenced);
        if self.healed || self.log.quiet.has_begun {
            return;
        } else if awake.is_empty() {
            return self.push(100 * MS, event(TaskEvent::Begin));
        }
        let (r, all) = (&mut self.chooser, self.log.lists.cells.borrow().usual as u64);
        let (node, count, only_reads) = (*r.pick(&awake), *r.pick(&[1, 1, 2, 2, 3]), r.chance(350));
        let follows = follows.filter(|(node, _)| awake.contains(node));
        let (node, mut lists) = (follows.map_or(node, |(node, _)| node), Vec::<(usize, bool)>::new());
        let earlier = follows.iter().flat_map(|(_, place)| self.log.lists.queries[*place].lists.iter().rev());
        lists.extend(earlier.take(count).map(|(list, _)| (*list, !only_reads)));
        while lists.len() < count {
            let (list, appends) = (r.below(all) as usize, !only_reads && (lists.is_empty() || r.chance(700)));
            lists.extend(lists.iter().all(|known| known.0 != list).then_some((list, appends)));
        }
        if has_moves && r.chance(80) {
            let late = self.log.lists.cells.borrow().keys.len() as u64 - all;
            let list = (all + (late * self.time / (self.options.seconds * 1000 * MS)).min(late - 1)) as usize;
            lists[0].0 = if lists.iter().any(|known| known.0 == list) { lists[0].0 } else { list };
        }
        let lag = if has_moves && r.chance(200) { r.within(1, 80) } else { 0 };
        let is_sequenced = sequenced > 0 && r.chance(sequenced);
        let (place, strays) = (self.log.lists.history.len(), !only_reads && !is_sequenced && r.chance(250));
        let appends = lists.iter().filter(|list| list.1).count() + usize::from(strays);
        let (id, core) = (place as u32 + 1, r.below(self.nodes[node].cores.len() as u64) as usize);
        self.log.lists.history.push(ListTransaction {
            id: id.into(),
            call: self.time,
            outcome: ListOutcome::Unknown(appends),
        });
        let (watches, is_quick) = (!strays && !only_reads && id.is_multiple_of(3), !id.is_multiple_of(4));
        let query =
            ListQuery { id, lists, strays, watches, is_quick, asks_copies: !id.is_multiple_of(3), is_sequenced, lag };
        self.log.lists.queries.push(query.clone());
        self.trace.note(self.time, node, None, || format!("begins {query:?}"));
        let (timeout, planted) = (self.options.timeout_ms, self.planted);
        self.spawn(node, core, Some(place), |host| ListWork::run_to_end(host, query, timeout, planted));
    }

    /// Returns the number of the task.
    pub(super) fn spawn<F: Future<Output = ListsFound> + 'static>(
        &mut self,
        node: usize,
        core: usize,
        place: Option<usize>,
        make: impl FnOnce(TaskHost) -> F,
    ) -> u64 {
        let (lists, post) = (&mut self.log.lists, Rc::<RefCell<TaskPost>>::default());
        lists.begun += 1;
        let (task, boot) = (lists.begun, self.nodes[node].boot);
        let (cells, layouts) = (lists.cells.clone(), lists.layouts.clone());
        let future = Box::pin(make(TaskHost { post: post.clone(), task, age: None, layout: 0, node, cells, layouts }));
        lists.tasks.insert(task, Task { node, boot, core, post, future, place, answered: None, awaits_disk: false });
        self.push(1, event(TaskEvent::Poll { task, has_paused: false }));
        task
    }

    /// Takes what a core's log has for the tasks: layouts, the ends of their requests, and overdue transactions.
    pub(super) fn attend_tasks(&mut self, node: usize, core: usize) {
        if let Some(state) = self.nodes[node].cores.get_mut(core).filter(|it| it.store.entries().has_layout_news()) {
            self.log.lists.layouts.borrow_mut().adopt_copies(node, &mut state.store);
        }
        let ended = std::mem::take(&mut self.log.lists.cells.borrow_mut().ended);
        ended.into_iter().for_each(|(token, result)| self.emit(node, core, CoreOutput::EndOfList(token, result)));
        let log = self.nodes[node].cores.get_mut(core).and_then(|core| core.shards.log_mut());
        for overdue in log.filter(|log| log.has_overdue()).map(|log| log.take_overdue()).unwrap_or_default() {
            if self.is_calm() {
                return self.violate(Rule::Liveness, format!("without a fault, {overdue:?} is overdue"));
            }
            let planted = self.planted;
            self.trace.note(self.time, node, Some(overdue.shard.0), || format!("finishes {:?}", overdue.txn));
            self.spawn(node, core, None, async move |mut host| {
                coordinator::finish(&mut host, overdue, planted).await;
                Ok(Vec::new())
            });
        }
    }

    pub(super) fn end_list_request(&mut self, node: usize, token: u64, result: Result<Vec<u8>, RequestError>) {
        let (task, place, is_sequenced) = self.log.lists.requests[(token & !LIST_TOKEN) as usize];
        result.iter().filter(|_| is_sequenced).for_each(|reply| self.on_sequenced_reply(node, reply));
        let Some((post, place)) = self.log.lists.tasks.get(&task).map(|task| &task.post).zip(place) else { return };
        let is_certain = |error| matches!(error, RequestError::Failed(_));
        let mut post = post.borrow_mut();
        post.results[place] =
            Some(result.map_err(|it| if is_certain(it) { StepError::NotDone } else { StepError::Unknown }));
        if post.results.iter().all(Option::is_some) {
            drop(post);
            // A coordinator that stands still is a fault: its locks may outlast the timeouts of others.
            let may_stall = !self.healed && self.log.busy.calm.is_none();
            let stalls = self.list_options().filter(|_| may_stall).map_or(0, |options| options.stalls);
            let longest = if self.chooser.chance(stalls) { 2500 * MS } else { 200 };
            let after = self.chooser.within(1, longest);
            match self.chooser.chance(stalls / 4) {
                true => self.end_task(task, Err(StepError::Unknown)),
                false => self.push(after, event(TaskEvent::Poll { task, has_paused: false })),
            }
        }
    }

    /// Judges the read that a task wants of its node's copies. Returns false if it has to wait.
    fn judge_copies(&mut self, task: u64) -> bool {
        let Some(Task { node, post, place, .. }) = self.log.lists.tasks.get(&task) else { return true };
        let (node, post) = (*node, post.clone());
        let Some(mut query) = post.borrow_mut().copy_query.take() else { return true };
        let level = place.map_or(Level::All, |place| self.log.lists.queries[place].level());
        (0..self.nodes[node].cores.len()).for_each(|core| self.tell_lease_clock(node, core, false));
        let may_lag = self.list_options().is_some_and(|it| it.has_lagging_reads) && !self.healed && !query.has_lagged;
        let (state, keyspace) = (&mut self.nodes[node], self.log.lists.cells.borrow().keyspace);
        let (now, first) = (state.now(self.time), keyspace.shard(keyspace.locate(&query.keys[0])));
        let core = state.core_of(first.0).expect("it runs");
        let Core { shards, store, .. } = &mut state.cores[core];
        let Some(log) = shards.log_mut() else { return true };
        let read = query.read.get_or_insert_with(|| CopyRead::new(log.read_ticket(now, level)));
        let keys = query.keys.iter().map(|key| (keyspace.locate(key), &key[..]));
        let is_leased = log.shows_present((now, store), (level, query.layout), keys.clone());
        self.stats.leased[0] += u64::from(is_leased);
        match if is_leased { CopyVerdict::Ready } else { log.judge_copies((now, store), read, query.layout, keys) } {
            // The task is late, and meanwhile its node gets the records of all primaries but one.
            CopyVerdict::Ready if may_lag && !is_leased && query.keys.len() > 1 => {
                let (primary, lag) = (log.view().map.placement(first).primary, self.chooser.within(MS, LONGEST_LAG));
                if let Some(&(from, _)) = self.incarnations.get(&primary) {
                    self.network.clog(from, node, self.time + lag + 1);
                }
                query.has_lagged = true;
                post.borrow_mut().copy_query = Some(query);
                self.push(lag, event(TaskEvent::Poll { task, has_paused: false }));
                return false;
            }
            CopyVerdict::Ready => {
                let cells = self.log.lists.cells.borrow();
                post.borrow_mut().copied = Some(query.keys.iter().map(|key| cells.cell_in(store, key)).collect());
                drop(cells);
                // A lone copy commits before its sync, so this waits for the disk like any reply.
                self.emit(node, core, CoreOutput::Copied(task));
                let awaits_disk = !self.nodes[node].cores[core].driver.disk.held.is_empty();
                self.log.lists.tasks.entry(task).and_modify(|task| task.awaits_disk = awaits_disk);
                return !awaits_disk;
            }
            CopyVerdict::Unfit => {}
            CopyVerdict::AwaitsEcho => {
                post.borrow_mut().copy_query = Some(query);
                // Records may come between the echo and the next look.
                let longest = *self.chooser.pick(&[MS, MS, 40 * MS]);
                let after = self.chooser.within(1, longest);
                self.push(after, event(TaskEvent::Poll { task, has_paused: false }));
                self.drain(node, core);
                return false;
            }
        }
        true
    }

    pub(super) fn release_copies(&mut self, task: u64) {
        if self.log.lists.tasks.get_mut(&task).is_some_and(|task| std::mem::take(&mut task.awaits_disk)) {
            self.push(1, event(TaskEvent::Poll { task, has_paused: false }));
        }
    }

    fn poll_task(&mut self, number: u64) {
        if !self.judge_copies(number) {
            return;
        }
        let lists = &mut self.log.lists;
        let Some(Task { node, boot, core, post, future, .. }) = lists.tasks.get_mut(&number) else { return };
        let (node, post, state) = (*node, post.clone(), &self.nodes[*node]);
        let (view, now) = (state.cores[*core].shards.view(), state.now(self.time));
        let name = (*boot << 16 | (node as u64) << 8 | *core as u64, lists.tries);
        let (mono_us, wall_us, view) =
            (self.time, now.wall * 1000 + self.time % 1000, Some((view.map.clone(), view.me)));
        post.replace_with(|post| TaskPost { mono_us, wall_us, view, name, ..std::mem::take(post) });
        let polled = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let (requests, pause) = {
            let post = &mut *post.borrow_mut();
            lists.tries = post.name.1;
            (std::mem::take(&mut post.requests), post.pause)
        };
        self.judge_replies(number, &post);
        let mut cores = Vec::new();
        for (shard, form, bytes, place) in requests {
            let (core, token) = (
                self.nodes[node].core_of(shard.0).expect("it runs"),
                LIST_TOKEN | self.log.lists.requests.len() as u64,
            );
            let is_sequenced = matches!(form, RequestForm::Plain(RequestKind::Sequenced, _));
            self.log.lists.requests.push((number, place, is_sequenced));
            let state = &mut self.nodes[node].cores[core];
            let hash = state.store.keyspace().first_hash(shard);
            match (state.shards.log_mut(), form) {
                (Some(log), RequestForm::Step) => {
                    log.begin_step(now, &mut state.store, token, (hash, Level::One), &bytes)
                }
                (Some(log), RequestForm::OwedStep) => {
                    log.begin_owed_step(now, &mut state.store, token, (hash, Level::One), &bytes)
                }
                (Some(log), RequestForm::Plain(kind, level)) => {
                    log.begin(now, LogRequest { token, hash, kind, level, bytes: &[&bytes] })
                }
                (None, _) => self.end_list_request(node, token, Err(RequestError::Unknown)),
            }
            cores.push(core);
        }
        self.cut_power_after_step();
        let answer = post.borrow_mut().answer.take();
        if let Some((found, task)) = answer.zip(self.log.lists.tasks.get_mut(&number)) {
            task.answered = task.place.take();
            let place = task.answered.expect("only a client is answered, and once");
            self.log.lists.settled.insert(place, u64::MAX);
            self.answer_client(node, place, found);
        }
        if let Poll::Ready(found) = polled {
            self.end_task(number, found);
        } else if post.borrow().copy_query.is_some() {
            self.push(1, event(TaskEvent::Poll { task: number, has_paused: false }));
        } else if let Some(micros) = pause {
            let after = self.chooser.within(micros / 2, micros);
            self.push(after, event(TaskEvent::Poll { task: number, has_paused: true }));
        }
        cores.into_iter().for_each(|core| self.drain(node, core));
    }

    /// A client must get the reply of its share from a primary that has served since the try began.
    fn judge_replies(&mut self, task: u64, post: &RefCell<TaskPost>) {
        let shards = std::mem::take(&mut post.borrow_mut().unanswered.1);
        let map = post.borrow().unanswered.0.clone();
        let (Some(map), Some(place)) = (map, self.log.lists.tasks[&task].place) else { return };
        if let Some(shard) = shards.iter().find(|it| map.placement(**it).term() == self.newest.placement(**it).term()) {
            self.violate(Rule::KeptReply, format!("transaction {} has lost the reply of shard {}", place + 1, shard.0));
        }
    }

    fn end_task(&mut self, number: u64, found: ListsFound) {
        match self.log.lists.tasks.remove(&number) {
            Some(Task { node, place: Some(place), .. }) => self.answer_client(node, place, found),
            Some(Task { answered: Some(place), .. }) if found.is_ok() => {
                _ = self.log.lists.settled.insert(place, self.time)
            }
            _ => {}
        }
    }

    fn answer_client(&mut self, node: usize, place: usize, found: ListsFound) {
        self.trace.hash(&[9, self.time, place as u64]);
        self.trace.note(self.time, node, None, || format!("transaction {} ends: {found:?}", place + 1));
        if self.is_calm() && found.is_err() && self.log.lists.history[place].call > CALM_FROM {
            self.violate(Rule::Liveness, format!("without a fault, transaction {} ends with {found:?}", place + 1));
        }
        self.push_lease_event(1, LeaseEvent::ListAnswer(place));
        let may_be_wrong = self.stops_clocks() && self.log.lists.queries[place].level() != Level::All;
        let (cells, outcome) = (self.log.lists.cells.borrow(), &mut self.log.lists.history[place].outcome);
        let access = |&(list, cell, appends): &(usize, _, bool)| {
            let (len, last) = cells.end_of(cell);
            ListAccess { key: list as u64, len, last, appends }
        };
        match &found {
            Ok(_) if may_be_wrong => *outcome = ListOutcome::Failed,
            Ok(found) => *outcome = ListOutcome::Done(self.time, found.iter().map(access).collect()),
            Err(StepError::NotDone) => *outcome = ListOutcome::Failed,
            Err(StepError::Unknown) => {}
        }
        drop(cells);
        self.stats.transactions
            [found.as_ref().map_or_else(|error| 1 + usize::from(*error == StepError::Unknown), |_| 0)] += 1;
        let mean = self.list_options().map_or(0, |options| options.think_ms) * MS;
        let think = 1 + self.chooser.exponential(mean) + u64::from(found.is_err()) * 30 * MS;
        // With leases, another node is more likely to be wrong.
        let node =
            if self.options.leases().is_some() { self.chooser.below(self.nodes.len() as u64) as usize } else { node };
        match found.is_ok() && self.chooser.chance(250) {
            true => self.push(1, event(TaskEvent::Follow { node, place })),
            false => self.push(think, event(TaskEvent::Begin)),
        }
    }

    /// The tasks of a process end with it.
    pub(super) fn abandon_tasks(&mut self, node: usize) {
        self.log.lists.layouts.borrow_mut().by_node.remove(&node);
        let tasks = self.log.lists.tasks.iter().filter(|(_, task)| task.node == node).map(|(number, _)| *number);
        tasks.collect::<Vec<_>>().into_iter().for_each(|task| self.end_task(task, Err(StepError::Unknown)));
    }

    /// Why the transactions are not at rest.
    pub(super) fn list_unrest(&self) -> Option<String> {
        let cores = self.nodes.iter().flat_map(|node| &node.cores);
        let mut shards =
            cores.flat_map(|core| core.store.owned().filter(|shard| core.store.entries().has_ledger(ShardId(*shard))));
        let open = self.log.lists.tasks.keys().next().map(|task| format!("task {task} has not ended"));
        open.or_else(|| shards.next().map(|shard| format!("shard {shard} has a lock or an outcome")))
            .or_else(|| self.newest.sequence.is_ending().then(|| format!("{:?} does not end", self.newest.sequence)))
            .or_else(|| self.newest.left_out.first().map(|it| format!("{it:?} does not return")))
            .or_else(|| self.move_unrest())
    }

    /// Whether a counted loss may have taken a part of the transaction with this place in the history, or what it saw.
    fn is_excused(&self, place: usize) -> bool {
        let (lists, cells) = (&self.log.lists, self.log.lists.cells.borrow());
        let (query, transaction) = (&lists.queries[place], &lists.history[place]);
        // A script is answered although a shard has yet to get its share.
        let end = match transaction.outcome {
            ListOutcome::Done(end, _) if !query.strays => lists.settled.get(&place).copied().unwrap_or(end),
            _ => u64::MAX,
        };
        let shard_of = |(list, _): &(usize, bool)| cells.keyspace.shard(cells.keyspace.locate(&cells.keys[*list])).0;
        // A loss may end a generation without a cut, so any batch that was open may lack a part.
        let is_used = |shard: u16| {
            self.has_moves() || query.strays || query.is_sequenced || query.lists.iter().any(|it| shard_of(it) == shard)
        };
        // A move takes all earlier appends along. A former primary may serve until it hears of the loss.
        let (began, end) =
            (transaction.call.saturating_sub(FORMER_PRIMARY), if self.has_moves() { u64::MAX } else { end });
        let is_before_count = || lists.last_losses.iter().any(|(shard, at)| is_used(*shard) && began <= *at);
        let is_open = query.is_sequenced && !matches!(transaction.outcome, ListOutcome::Done(..));
        match self.options.disks() {
            Some(_) if is_open && self.log.flaws.last_without_cut.is_some_and(|at| began <= at) => true,
            Some(_) => self.log.flaws.may_take_back_in(is_used, began..if is_open { u64::MAX } else { end }),
            None => is_before_count(),
        }
    }

    /// Judges the lists of a world at rest. After a counted loss, a transaction that it may concern may be half
    /// applied. All others must be whole, and all appends in one order.
    pub(super) fn judge_lists(&mut self) -> Option<Violation> {
        self.stats.moves = self.log.lists.layouts.borrow().counts;
        let generations = |is_meant: fn(GenerationStage) -> bool| {
            let sequences = self.maps.values().map(|map| map.sequence).filter(|it| is_meant(it.stage));
            BTreeSet::from_iter(sequences.map(|it| it.generation)).len() as u64
        };
        let left_out = self.maps.values().flat_map(|map| &map.left_out);
        self.stats.generations_without_shards = BTreeSet::from_iter(left_out.map(|it| it.generation)).len() as u64;
        let done = self.log.lists.cells.borrow().sequenced;
        self.stats.sequenced = [
            done,
            generations(|it| it == GenerationStage::Open),
            generations(|it| matches!(it, GenerationStage::Cut(_))),
        ];
        self.list_options().filter(|_| self.log.rests)?;
        let entries = self.list_entries()?;
        let misplaced = if self.has_moves() { self.judge_moves(&entries) } else { self.judge_marks() };
        if misplaced.is_some() {
            return misplaced;
        }
        if let Some(what) = self.log.lists.cells.borrow().missed.clone().filter(|_| !self.may_have_lost()) {
            return Some(Violation { rule: Rule::OwnWrites, what, at: self.time, key: None });
        }
        for (name, cell) in entries.iter().flatten() {
            self.log.lists.cells.borrow_mut().note_use(name, *cell, *cell);
        }
        // A move is a transaction, too. If a loss takes a part of it, a list lives on under two names.
        let (cells, has_lost) = (self.log.lists.cells.borrow(), self.may_have_lost());
        let is_split = |list: usize| has_lost && (cells.split.contains(&list) || entries[list].len() > 1);
        let (whole, split): (Vec<_>, Vec<_>) = (0..entries.len()).partition(|list| !is_split(*list));
        let list_of = |list: usize| Some((list as u64, cells.list_of(entries[list].first()?.1)));
        let lists = whole.into_iter().filter_map(list_of).collect();
        let may_use = |query: &ListQuery, list| query.strays || query.lists.iter().any(|(used, _)| used == list);
        let is_excused = |id: u64| {
            let place = id as usize - 1;
            self.is_excused(place) || split.iter().any(|list| may_use(&self.log.lists.queries[place], list))
        };
        let what = check_lists_after_loss(&self.log.lists.history, &lists, is_excused).err()?.to_string();
        Some(Violation { rule: Rule::Serializable, what, at: self.time, key: None })
    }
}
