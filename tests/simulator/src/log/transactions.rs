//! The transactions of a world with lists, each as a future that runs the product's coordinator.
//!
//! A future sees the world only through its [`TaskPost`]. Not here: the driver that polls it (`world/log/tasks.rs`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use gridkv_cluster::generation::{PieceReplies, push_piece};
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::{CopyRead, RequestKind};
use gridkv_cluster::map::{HIGHEST_VERSION, Map};
use gridkv_cluster::planted::{Bug, Planted};
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{
    StepError, StepResult, TxnCoordinator, TxnEnd, TxnHost, TxnWork, WantedLocks, WorkVerdict, scope_of,
};
use gridkv_cluster::spanning::reading::{ReadAge, TxnReads, read_without_locks};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, StepReply, TxnStep, TxnTry};
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::together::TogetherRules;
use gridkv_engine::together::layout::LAYOUT_SHARD;

use super::history::LEASED;
use super::layouts::{KnownLayouts, LayoutRequest};
use super::lists::{AnsweredAppend, CellNo, ListAction, ListCells, MOVED, UNSTAMPED};

/// Most times that a transaction names its keys.
const MOST_NAMES: usize = 30;

/// How a request enters the log.
#[derive(Clone, Copy, Debug)]
pub enum RequestForm {
    /// As a step of a transaction.
    Step,
    /// As a release whose client has its reply already.
    OwedStep,
    #[expect(missing_docs)]
    Plain(RequestKind, Level),
}

/// What passes between a task and its driver.
#[derive(Debug, Default)]
pub struct TaskPost {
    /// The node's clocks, in microseconds.
    pub mono_us: u64,
    #[expect(missing_docs)]
    pub wall_us: u64,
    /// The map of its core, and the incarnation there.
    pub view: Option<(Arc<Map>, NodeNo)>,
    /// The name of its coordinator, and the number of that one's last try.
    pub name: (u64, u64),
    /// Requests to begin, each with the place of its result, if anybody waits for that.
    pub requests: Vec<(ShardId, RequestForm, Vec<u8>, Option<usize>)>,
    #[expect(missing_docs)]
    pub results: Vec<Option<StepResult>>,
    /// It wants a pause of up to so many microseconds; the driver takes this when that is over.
    pub pause: Option<u64>,
    /// It wants to read lists from its node's own copies; the driver takes this when it has the verdict.
    pub copy_query: Option<CopyQuery>,
    /// The cells of those lists, if the copies were fit.
    pub copied: Option<Vec<CellNo>>,
    /// Its client's reply, if that leaves before the task ends.
    pub answer: Option<ListsFound>,
    /// If the task's releases are late: those that its coordinator has given up, and that have not left yet.
    pub owed: Option<Vec<(ShardId, Vec<u8>)>>,
    /// The map with which its last try began, and the shards that have since answered a share with no reply.
    pub unanswered: (Option<Arc<Map>>, Vec<ShardId>),
}

/// A read that needs no request.
#[derive(Debug)]
pub struct CopyQuery {
    /// Inner keys.
    pub keys: Vec<Vec<u8>>,
    /// The version of the layout that has named them.
    pub layout: u64,
    /// Set once it has begun.
    pub read: Option<CopyRead>,
    /// Whether it has been put off once after its echo.
    pub has_lagged: bool,
}

/// The [`TxnHost`] of a task.
#[derive(Clone, Debug)]
pub struct TaskHost {
    #[expect(missing_docs)]
    pub post: Rc<RefCell<TaskPost>>,
    /// It makes the age unique.
    pub task: u64,
    #[expect(missing_docs)]
    pub age: Option<u64>,
    /// As [`TxnTry::layout`].
    pub layout: u64,
    #[expect(missing_docs)]
    pub node: usize,
    #[expect(missing_docs)]
    pub cells: Rc<RefCell<ListCells>>,
    #[expect(missing_docs)]
    pub layouts: Rc<RefCell<KnownLayouts>>,
}

impl TaskHost {
    fn incarnation(&self) -> Option<NodeNo> {
        self.post.borrow().view.as_ref().map(|(_, incarnation)| *incarnation)
    }

    pub(super) async fn request(&self, form: RequestForm, requests: Vec<(ShardId, Vec<u8>)>) -> Vec<StepResult> {
        self.request_each(requests.into_iter().map(|(shard, bytes)| (shard, form, bytes)).collect()).await
    }

    async fn request_each(&self, requests: Vec<(ShardId, RequestForm, Vec<u8>)>) -> Vec<StepResult> {
        self.post.borrow_mut().results = vec![None; requests.len()];
        let placed = requests.into_iter().enumerate().map(|(at, (shard, form, bytes))| (shard, form, bytes, Some(at)));
        self.post.borrow_mut().requests.extend(placed);
        std::future::poll_fn(|_| {
            self.post.borrow().results.iter().cloned().collect::<Option<_>>().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl TxnHost for TaskHost {
    fn now(&self) -> Millis {
        self.post.borrow().mono_us / 1000
    }

    /// One task in four stages its shares, in a few pieces each.
    fn stages_beyond(&self) -> Option<usize> {
        let knows_stages = self.post.borrow().view.as_ref().is_some_and(|(map, _)| map.version >= HIGHEST_VERSION);
        (knows_stages && self.task % 4 == 3 && self.layout != TxnTry::CHANGES_LAYOUT).then_some(16)
    }

    fn new_try(&mut self, anchor: ShardId, patience_ms: u32) -> Option<TxnTry> {
        let post = &mut *self.post.borrow_mut();
        let (map, incarnation) = post.view.as_ref().filter(|(_, incarnation)| *incarnation != NodeNo(0))?;
        let (age, term) =
            (*self.age.get_or_insert((post.wall_us << 12) | (self.task % 4096)), map.placement(anchor).term());
        (post.name.1, post.unanswered.0) = (post.name.1 + 1, Some(map.clone()));
        Some(TxnTry {
            coordinator: post.name.0,
            number: post.name.1,
            age,
            term,
            layout: self.layout,
            patience_ms,
            incarnation: *incarnation,
            anchor,
        })
    }

    async fn ask(&mut self, steps: Vec<(ShardId, Vec<u8>)>) -> Vec<StepResult> {
        let is_plain_release =
            |step: &[u8]| matches!(TxnStep::read(step), Some((_, TxnStep::Release(ShardShare::Run(_)))));
        if let Some(owed) = &mut self.post.borrow_mut().owed
            && steps.iter().all(|(_, step)| is_plain_release(step))
        {
            owed.extend_from_slice(&steps);
            return vec![Err(StepError::Unknown); steps.len()];
        }
        let is_share = |step: &[u8]| TxnStep::try_of_share(step).is_some();
        let shares = Vec::from_iter(steps.iter().map(|(shard, step)| is_share(step).then_some(*shard)));
        let (results, absent) = (self.request(RequestForm::Step, steps).await, Ok(StepReply::Absent.to_bytes()));
        let unanswered = shares.into_iter().zip(&results).filter_map(|(shard, it)| shard.filter(|_| *it == absent));
        self.post.borrow_mut().unanswered.1.extend(unanswered);
        results
    }

    fn tell(&mut self, steps: Vec<(ShardId, Vec<u8>)>) {
        self.post
            .borrow_mut()
            .requests
            .extend(steps.into_iter().map(|(shard, bytes)| (shard, RequestForm::Step, bytes, None)));
    }

    async fn pause(&mut self, micros: u64) {
        self.post.borrow_mut().pause = Some(micros);
        std::future::poll_fn(|_| if self.post.borrow().pause.is_some() { Poll::Pending } else { Poll::Ready(()) })
            .await;
    }
}

/// What a client asks for.
#[derive(Clone, Debug)]
pub struct ListQuery {
    /// The id that it appends.
    pub id: u32,
    /// Different lists, each with whether it appends to it.
    pub lists: Vec<(usize, bool)>,
    /// Whether it is like a script: its values travel, and it appends to one more list, which follows from the first.
    pub strays: bool,
    /// Whether it reads its lists first, and commits only if they are unchanged, if they are in several shards.
    pub watches: bool,
    /// Whether it is answered before its releases; or, if it only reads in one shard, whether it does so like a scan.
    pub is_quick: bool,
    /// Whether it first asks the copies on its node, if it only reads.
    pub asks_copies: bool,
    /// Whether it first asks the sequencer, if it uses several shards.
    pub is_sequenced: bool,
    /// Its keys were first named by the layout of so many versions ago, as if it had waited since.
    pub lag: u64,
}

impl ListQuery {
    /// That of its linearizable reads. No write rests on a lease.
    pub fn level(&self) -> Level {
        if self.id.is_multiple_of(5) || self.lists.iter().any(|list| list.1) { Level::All } else { LEASED }
    }
}

/// The lists that it has found, each with whether it has appended; or why it does not know.
pub type ListsFound = Result<Vec<(usize, CellNo, bool)>, StepError>;

/// Why work has no result under its present names.
#[derive(Clone, Copy, Debug)]
pub enum ListFailure {
    /// Nothing was done, because a shard has a higher floor.
    Moved,
    #[expect(missing_docs)]
    Step(StepError),
}

/// One transaction.
pub struct ListWork {
    host: TaskHost,
    query: ListQuery,
    /// They name its keys.
    rules: TogetherRules,
    /// The lists of the present try, and what it has read of them.
    found: Vec<(usize, CellNo, bool)>,
    anchor: ShardId,
    /// The cells that the locks of the present try have told.
    told: BTreeMap<ShardId, Vec<u8>>,
}

impl ListWork {
    /// Runs a transaction. After a refusal it learns a newer layout, and names its keys again.
    pub async fn run_to_end(host: TaskHost, query: ListQuery, timeout_ms: Millis, planted: Planted) -> ListsFound {
        let (call, known) = (host.post.borrow().mono_us, host.layouts.borrow().of(host.node));
        let older = host.layouts.borrow().by_version.get(&known.version().saturating_sub(query.lag)).cloned();
        let rules = if query.lag == 0 { known } else { older.unwrap_or(TogetherRules::NONE) };
        let mut work = ListWork { host, query, rules, found: Vec::new(), anchor: ShardId(0), told: BTreeMap::new() };
        for _ in 0..MOST_NAMES {
            work.host.layout = work.rules.version();
            match work.run_as_named(timeout_ms, planted).await {
                Err(ListFailure::Moved) => work.catch_up().await.map_err(|_| StepError::NotDone)?,
                Err(ListFailure::Step(error)) => return Err(error),
                Ok(()) => {
                    let (cells, time) = (&mut *work.host.cells.borrow_mut(), call..work.host.post.borrow().mono_us);
                    // A script is answered although a shard has yet to get its share.
                    for &(list, ..) in work.found.iter().filter(|found| found.2 && !work.query.strays) {
                        cells.appends.push(AnsweredAppend { list, id: work.query.id, time: time.clone() });
                        cells.existing.insert(list);
                    }
                    return Ok(work.found);
                }
            }
        }
        Err(StepError::NotDone)
    }

    /// The shard that has refused it may be any of its own. That of the layout soon knows what each of them does.
    async fn catch_up(&mut self) -> Result<(), StepError> {
        let known = |host: &TaskHost| host.layouts.borrow().of(host.node);
        for shard in [self.name_of(0).0, LAYOUT_SHARD] {
            if known(&self.host).version() == self.rules.version() {
                self.host.read_copy(shard, Level::All, LayoutRequest::Copy).await?;
            }
        }
        if known(&self.host).version() == self.rules.version() {
            self.host.pause(10_000).await;
        }
        self.rules = known(&self.host);
        Ok(())
    }

    /// Runs it as the product does: within one shard as a plain request, and otherwise through a coordinator.
    async fn run_as_named(&mut self, timeout_ms: Millis, planted: Planted) -> Result<(), ListFailure> {
        self.found = self.query.lists.iter().map(|&(list, appends)| (list, 0, appends)).collect();
        let only_reads = self.query.lists.iter().all(|(_, appends)| !appends);
        if only_reads && self.query.asks_copies && self.read_copies().await {
            return Ok(());
        }
        if !self.query.strays && (self.by_shard().len() == 1 || planted.has(Bug::RunsInParts)) {
            let form = if only_reads {
                (RequestKind::Read, self.query.level())
            } else {
                (RequestKind::Conditional, Level::Quorum)
            };
            let is_whole = self.by_shard().len() == 1;
            let ran = self.run_plain(form, self.host.layout, true).await;
            // A scan promises each key what was answered before it, but no moment for several keys.
            if self.walks() {
                self.found.truncate(1);
            }
            return ran.map_err(|it| if is_whole { it } else { ListFailure::Step(StepError::Unknown) });
        }
        if self.query.is_sequenced && self.run_sequenced().await? {
            return Ok(());
        }
        if only_reads && !self.query.strays && read_without_locks(self, planted).await? {
            return Ok(());
        }
        if self.query.watches {
            let unsent = |failure| {
                if let ListFailure::Step(_) = failure { ListFailure::Step(StepError::NotDone) } else { failure }
            };
            self.collect(&self.shards(), ReadAge::Present).await.map_err(unsent)?;
        }
        let mut coordinator = TxnCoordinator::new(self.host.clone(), 2 * timeout_ms, planted);
        self.host.post.borrow_mut().owed = self.query.is_quick.then(Vec::new);
        let end = coordinator.run(self).await;
        let owed = self.host.post.borrow_mut().owed.take().filter(|owed| !owed.is_empty());
        if let (Some(owed), TxnEnd::Committed(replies)) = (owed, &end) {
            if !self.query.strays && !self.query.watches {
                self.told.extend(replies.clone());
                let replies = self.shards().iter().map(|shard| Ok(self.told[shard].clone())).collect();
                self.take(&self.shards(), replies)?;
            }
            return self.answer_and_release(owed).await;
        }
        match end {
            // What it has watched counts as what it has found.
            TxnEnd::Committed(replies) if self.query.watches && replies.len() == self.by_shard().len() => Ok(()),
            TxnEnd::Refused(_) => {
                self.found.clear();
                Ok(())
            }
            TxnEnd::Committed(_) if self.query.strays => Ok(()),
            TxnEnd::Committed(mut replies) => {
                let replies = self.by_shard().into_keys().map(|shard| replies.remove(&shard).ok_or(StepError::Unknown));
                self.take(&self.shards(), replies.collect())
            }
            TxnEnd::Moved => Err(ListFailure::Moved),
            TxnEnd::Unknown | TxnEnd::Incomplete(_) => Err(ListFailure::Step(StepError::Unknown)),
            _ => Err(ListFailure::Step(StepError::NotDone)),
        }
    }

    /// Runs it as one request: with a piece for each shard, or on lent keys. Returns false if nothing was done.
    async fn run_sequenced(&mut self) -> Result<bool, ListFailure> {
        let (mut request, mut places) = (Vec::new(), BTreeMap::<ShardId, Vec<usize>>::new());
        let is_lent = self.query.id % 5 < 2;
        let place_of = |at| self.name_of(if is_lent { 0 } else { at }).0;
        (0..self.found.len()).for_each(|at| places.entry(place_of(at)).or_default().push(at));
        let action = |at: &usize| {
            (self.name_of(*at).1, if self.found[*at].2 { ListAction::Append(self.query.id) } else { ListAction::Read })
        };
        for (shard, places) in &places {
            let actions = is_lent.then_some((0, ListAction::Pass)).into_iter().chain(places.iter().map(action));
            let piece = ListCells::request(self.host.layout, Vec::from_iter(actions));
            push_piece(&mut request, *shard, |out| out.extend(piece));
        }
        let (home, form) = (self.name_of(0).0, RequestForm::Plain(RequestKind::Sequenced, Level::Quorum));
        let reply = self.host.request(form, vec![(home, request)]).await.swap_remove(0).map_err(ListFailure::Step)?;
        let replies = PieceReplies::read(&reply).expect("the log has written it");
        if replies.refused.is_some() {
            return Ok(false);
        }
        for (places, reply) in places.values().zip(replies) {
            places.iter().zip(ListCells::found(reply)).for_each(|(at, cell)| self.found[*at].1 = cell);
        }
        self.host.cells.borrow_mut().sequenced += 1;
        Ok(true)
    }

    /// Returns false if the copies on its node were not fit.
    async fn read_copies(&mut self) -> bool {
        let names = Vec::from_iter((0..self.found.len()).map(|at| self.name_of(at).1));
        let keys = names.into_iter().map(|name| self.host.cells.borrow().names[name].1.clone()).collect();
        let post = &self.host.post;
        post.borrow_mut().copy_query =
            Some(CopyQuery { keys, layout: self.host.layout, read: None, has_lagged: false });
        std::future::poll_fn(|_| if post.borrow().copy_query.is_some() { Poll::Pending } else { Poll::Ready(()) })
            .await;
        let Some(cells) = post.borrow_mut().copied.take() else { return false };
        self.found.iter_mut().zip(cells).for_each(|(found, cell)| found.1 = cell);
        true
    }

    /// Answers the client, whose next requests are reads that may be old. They must show its appends.
    async fn answer_and_release(&mut self, owed: Vec<(ShardId, Vec<u8>)>) -> Result<(), ListFailure> {
        let (txn, _) = TxnStep::read(&owed[0].1).expect("the coordinator has written it");
        self.host.post.borrow_mut().answer = Some(Ok(self.found.clone()));
        let (steps, before, incarnation) = (owed.len(), self.found.clone(), self.host.incarnation());
        let reads = self.requests(self.host.layout, false).into_iter();
        let reads = reads.map(|(shard, bytes)| (shard, RequestForm::Plain(RequestKind::Read, Level::One), bytes));
        let releases = owed.into_iter().map(|(shard, step)| (shard, RequestForm::OwedStep, step));
        let mut results = self.host.request_each(releases.chain(reads).collect()).await;
        let mut read = self.take(&self.shards(), results.split_off(steps));
        let has_share = |reply: &[u8]| matches!(StepReply::read(reply), Some(StepReply::Done(_) | StepReply::Absent));
        let is_settled = results.iter().all(|result| result.as_deref().is_ok_and(has_share));
        if is_settled {
            self.host.tell(vec![(txn.anchor, TxnStep::Forget.to_bytes(&txn))]);
        }
        if read.is_err() && !is_settled && self.host.incarnation() == incarnation {
            read = self.run_plain((RequestKind::Read, Level::One), self.host.layout, false).await;
        }
        let (cells, found) = (&mut *self.host.cells.borrow_mut(), std::mem::replace(&mut self.found, before));
        let lacks = |it: &&(usize, CellNo, bool)| it.2 && !cells.list_of(it.1).contains(&self.query.id.into());
        if let Some((list, ..)) = found.iter().filter(|_| read.is_ok()).find(lacks) {
            cells
                .missed
                .get_or_insert(format!("the node of transaction {} has read list {list} without it", self.query.id));
        }
        if is_settled { Ok(()) } else { Err(ListFailure::Step(StepError::Unknown)) }
    }

    /// The shard of a place in `found`, and the number of its name.
    fn name_of(&self, at: usize) -> (ShardId, usize) {
        let cells = &mut *self.host.cells.borrow_mut();
        let name = cells.name_of(self.found[at].0, &self.rules);
        (cells.names[name].0, name)
    }

    /// The places in `found`, by shard.
    fn by_shard(&self) -> BTreeMap<ShardId, Vec<usize>> {
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        (0..self.found.len()).for_each(|at| by_shard.entry(self.name_of(at).0).or_default().push(at));
        by_shard
    }

    /// Whether it reads like a scan.
    fn walks(&self) -> bool {
        self.query.is_quick && self.by_shard().len() == 1 && self.found.iter().all(|found| !found.2)
    }

    /// A request for each shard, which appends only if it `writes`.
    fn requests(&self, stamp: u64, writes: bool) -> Vec<(ShardId, Vec<u8>)> {
        let walks = self.walks();
        let action = |at: usize| {
            let read = if walks { ListAction::Walk } else { ListAction::Read };
            (self.name_of(at).1, if self.found[at].2 && writes { ListAction::Append(self.query.id) } else { read })
        };
        self.by_shard()
            .into_iter()
            .map(|(shard, places)| (shard, ListCells::request(stamp, places.into_iter().map(action))))
            .collect()
    }

    /// Notes the replies to those of these shards.
    fn take(&mut self, shards: &[ShardId], replies: Vec<StepResult>) -> Result<(), ListFailure> {
        for ((_, places), reply) in self.by_shard().into_iter().filter(|(it, _)| shards.contains(it)).zip(replies) {
            let reply = Some(reply.map_err(ListFailure::Step)?).filter(|it| it != MOVED).ok_or(ListFailure::Moved)?;
            places.into_iter().zip(ListCells::found(&reply)).for_each(|(at, cell)| self.found[at].1 = cell);
        }
        Ok(())
    }

    async fn run_plain(&mut self, form: (RequestKind, Level), stamp: u64, writes: bool) -> Result<(), ListFailure> {
        let replies = self.host.request(RequestForm::Plain(form.0, form.1), self.requests(stamp, writes)).await;
        self.take(&self.shards(), replies)
    }

    fn locks(&self, is_wanted: impl Fn(ShardId, usize) -> bool) -> WantedLocks {
        let inner = |at: usize| {
            let (_, name) = self.name_of(at);
            self.host.cells.borrow().names[name].1.clone()
        };
        let scope = |(shard, places): (ShardId, Vec<usize>)| {
            let expected = places.iter().map(|at| (self.name_of(*at).1, ListAction::Expect(self.found[*at].1)));
            let read = places.iter().map(|at| (self.name_of(*at).1, ListAction::Read));
            let check = match self.query {
                ListQuery { watches: true, .. } => ListCells::request(UNSTAMPED, expected),
                ListQuery { is_quick: true, strays: false, .. } => ListCells::request(
                    UNSTAMPED,
                    [(self.name_of(places[0]).1, ListAction::Pass)].into_iter().chain(read),
                ),
                _ => Vec::new(),
            };
            (shard, scope_of(places.into_iter().filter(|at| is_wanted(shard, *at)).map(inner), check))
        };
        self.by_shard().into_iter().map(scope).filter(|(_, scope)| !scope.keys.is_empty()).collect()
    }

    async fn run_on_values(&mut self) -> WorkVerdict {
        if self.run_plain((RequestKind::Read, Level::One), UNSTAMPED, false).await.is_err() {
            return WorkVerdict::Again;
        }
        let named = self.query.lists.len();
        if self.found.len() == named {
            let (cells, is_new) =
                (self.host.cells.borrow(), |list: &usize| self.found.iter().all(|found| found.0 != *list));
            let from = 5 * cells.end_of(self.found[0].1).0 + self.query.id as usize;
            let stray = (from..).map(|list| list % cells.usual).find(is_new).expect("there are more lists");
            drop(cells);
            self.found.push((stray, 0, true));
            return WorkVerdict::More(self.locks(|_, at| at == named));
        }
        let share = |(shard, places): (ShardId, Vec<usize>)| {
            let append = |at: usize| self.host.cells.borrow_mut().append(self.found[at].1, self.query.id);
            let changed = places.into_iter().filter(|at| self.found[*at].2);
            let puts: Vec<_> = changed.map(|at| (self.name_of(at).1, ListAction::Put(append(at)))).collect();
            (
                shard,
                if puts.is_empty() {
                    ShardShare::Nothing
                } else {
                    ShardShare::Run(ListCells::request(UNSTAMPED, puts).into())
                },
            )
        };
        WorkVerdict::Ready { scope: LockScope::default(), shares: self.by_shard().into_iter().map(share).collect() }
    }
}

impl TxnWork for ListWork {
    fn plan(&mut self, busy: Option<ShardId>) -> (ShardId, WantedLocks) {
        self.found.truncate(self.query.lists.len());
        self.anchor = busy.filter(|_| !self.query.strays).unwrap_or(self.name_of(0).0);
        (self.anchor, self.locks(|shard, _| self.query.strays || shard != self.anchor))
    }

    async fn run(&mut self, _: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        if self.query.strays {
            return self.run_on_values().await;
        }
        self.told = granted.into_iter().filter_map(|(shard, reply)| Some((shard, reply.get(4..)?.to_vec()))).collect();
        let scope = self.locks(|shard, _| shard == self.anchor).remove(&self.anchor).unwrap_or_default();
        let shares =
            self.requests(UNSTAMPED, true).into_iter().map(|(shard, bytes)| (shard, ShardShare::Run(bytes.into())));
        WorkVerdict::Ready { scope, shares: shares.collect() }
    }
}

impl TxnReads for ListWork {
    type Error = ListFailure;

    fn shards(&self) -> Vec<ShardId> {
        self.by_shard().into_keys().collect()
    }

    async fn collect(&mut self, shards: &[ShardId], age: ReadAge) -> Result<(), ListFailure> {
        let mut requests = self.requests(self.host.layout, false);
        requests.retain(|(shard, _)| shards.contains(shard));
        let level = if age == ReadAge::Present { self.query.level() } else { Level::One };
        let replies = self.host.request(RequestForm::Plain(RequestKind::Read, level), requests).await;
        self.take(shards, replies)
    }

    async fn changed(&mut self, shards: &[ShardId]) -> Result<Vec<ShardId>, ListFailure> {
        let collected = self.found.clone();
        self.collect(shards, ReadAge::Present).await?;
        let present = std::mem::replace(&mut self.found, collected);
        let mut by_shard = self.by_shard();
        by_shard.retain(|_, places| places.iter().any(|at| present[*at] != self.found[*at]));
        Ok(by_shard.into_keys().collect())
    }
}
