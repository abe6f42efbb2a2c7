//! Carries the steps and reads of a transaction to the cores of this node that own their shards, and their replies
//! back.
//!
//! Each core gets all of its requests in one message, and answers with one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::HIGHEST_VERSION;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{StepError, StepResult, TxnHost};
use gridkv_cluster::spanning::step::{TxnStep, TxnTry};
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_net::budget::Reservation;
use gridkv_net::request::MOST_SPANNING_BYTES;

use super::lines::CoreLines;
use crate::clock::random_seed;
use crate::cluster::requests::{ShareAnswer, ShareKind, ShareReply, ShareTerms, level_of};
use crate::coordinate::work::PlacedWork;
use crate::cores::inbox::CoreMessage;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::atomic::WorkError;
use crate::data::share::MOST_SHARED;
use crate::executor;

type ShardRequests = Vec<(ShardId, Vec<u8>)>;

/// Nothing waits for a `Forget`. So those of this time leave together, and share their packets and wake-ups.
const FORGET_AFTER: Duration = Duration::from_millis(10);

/// A step or a pause that takes longer has waited for a busy core, or for a new primary.
const USUAL_DELAY: Duration = Duration::from_millis(100);
/// At most so many of the longest scripts do not count against the deadline of a transaction.
const EXCUSED_SCRIPTS: u32 = 2;

/// Longer shares are staged, so that no single record holds up its shard and its links.
const MOST_IN_COMMIT: usize = 16 << 20;

/// The [`TxnHost`] of one transaction in a cluster.
pub(in crate::coordinate) struct ShardHost<'a> {
    core: &'a CoreRc,
    level: Level,
    /// As [`TxnTry::layout`].
    layout: u64,
    /// The memory of the replies to its steps, if that is limited.
    memory: Option<Vec<Reservation>>,
    began: Instant,
    /// The log's time with busy peers by then.
    busy_before: Millis,
    /// How much longer than usual its steps and pauses have taken.
    delay: Duration,
    /// The age of the first try.
    age: Option<u64>,
    /// Whether a client waits for the transaction. None waits for a recovery.
    pub(super) has_client: bool,
    /// Steps without a reply that have not left yet.
    told: ShardRequests,
    /// The error for a client about the last step that has not run.
    pub(super) last_error: Option<WorkError>,
}

impl<'a> ShardHost<'a> {
    pub(in crate::coordinate) fn new(core: &'a CoreRc, level: Level, layout: u64) -> ShardHost<'a> {
        let (memory, delay, age, has_client, told, last_error) = Default::default();
        let (began, busy_before) = (Instant::now(), busy_ms(core));
        ShardHost { core, level, layout, memory, began, busy_before, delay, age, has_client, told, last_error }
    }

    /// For the work of a client: a reply is lost if the clients' memory has no room for it.
    pub(super) fn of(core: &'a CoreRc, placed: &PlacedWork) -> ShardHost<'a> {
        ShardHost {
            memory: placed.work.is_limited.then(Vec::new),
            ..ShardHost::new(core, level_of(placed.level), placed.layout)
        }
    }

    pub(super) fn at(self, level: Level) -> ShardHost<'a> {
        ShardHost { level, ..self }
    }

    /// Runs requests of one kind in their shards. Returns the replies in the same order.
    pub(in crate::coordinate) async fn request(&self, kind: ShareKind, requests: ShardRequests) -> Vec<ShareReply> {
        let mut replies: Vec<ShareReply> = requests.iter().map(|_| Err(WorkError::core_lost())).collect();
        let (mut begun, mut own, has_client) = (Vec::new(), None, self.has_client);
        // The memory for the replies of prepared shares is taken before the commit.
        let is_limited = self.memory.is_some() && kind != ShareKind::Step;
        let terms = ShareTerms { kind, level: self.level, is_limited, layout: self.layout };
        for (owner, (places, requests)) in self.by_owner(requests) {
            if owner == self.core.id.index() {
                own = Some((places, begin(self.core, terms, requests, has_client)));
                continue;
            }
            let ((tell, told), from) = (oneshot::channel(), self.core.id.index());
            let answer = move |core: &CoreRc| {
                let replies = begin(core, terms, requests, has_client);
                // An executor notices a message in its inbox sooner than a wake-up from another thread.
                drop(spawn_counted(core, async move |core| {
                    let replies = replies.await;
                    core.topology.inboxes[from].send(CoreMessage::Run(Box::new(move |_| _ = tell.send(replies)))).await;
                }));
            };
            self.core.topology.inboxes[owner].send(CoreMessage::Run(Box::new(answer))).await;
            begun.push((places, told));
        }
        let mut fill = |places: Vec<usize>, got: Vec<ShareReply>| {
            places.into_iter().zip(got).for_each(|(at, it)| replies[at] = it)
        };
        if let Some((places, own)) = own {
            fill(places, own.await);
        }
        for (places, told) in begun {
            fill(places, told.await.unwrap_or_default());
        }
        replies
    }

    /// Sends the steps that were only told. Call it at the end.
    pub(super) async fn send_told(&mut self) {
        let told = std::mem::take(&mut self.told);
        for (owner, (_, steps)) in self.by_owner(told) {
            let terms = ShareTerms { kind: ShareKind::Step, level: Level::One, is_limited: false, layout: 0 };
            let start = move |core: &CoreRc| drop(begin(core, terms, steps, false));
            match owner == self.core.id.index() {
                true => start(self.core),
                false => _ = self.core.topology.inboxes[owner].send(CoreMessage::Run(Box::new(start))).await,
            }
        }
    }

    fn by_owner(&self, requests: ShardRequests) -> BTreeMap<usize, (Vec<usize>, ShardRequests)> {
        let (owners, mut by_owner) = (&self.core.topology.owners, BTreeMap::<_, (Vec<_>, Vec<_>)>::new());
        // The shard of an overdue transaction comes from another node.
        for (at, request) in requests.into_iter().enumerate().filter(|(_, it)| it.0.0 < owners.keyspace().shards.get())
        {
            let (places, requests) = by_owner.entry(owners.owner(request.0).index()).or_default();
            places.push(at);
            requests.push(request);
        }
        by_owner
    }
}

/// Begins a request for a shard of this core.
fn begin_one(core: &CoreRc, terms: ShareTerms, (shard, request): &(ShardId, Vec<u8>)) -> oneshot::Receiver<ShareReply> {
    let (tell, told) = oneshot::channel();
    if let Some(part) = &mut *core.cluster_part.borrow_mut() {
        part.begin_share(&mut core.state.borrow_mut(), *shard, terms, request, tell);
    }
    core.kick();
    told
}

/// Begins several. They go on if the future is dropped.
///
/// If a client has waited in vain for the release of a committed share, that release stays under way, so that the
/// client's later reads wait for it. These are few: a shard that takes no release gives no further lock either.
fn begin(
    core: &CoreRc,
    terms: ShareTerms,
    requests: ShardRequests,
    has_client: bool,
) -> impl Future<Output = Vec<ShareReply>> + use<> {
    let is_awaited = |step: &[u8]| has_client && terms.kind == ShareKind::Step && TxnStep::try_of_share(step).is_some();
    let begun =
        Vec::from_iter(requests.into_iter().map(|it| (begin_one(core, terms, &it), is_awaited(&it.1).then_some(it))));
    let core = core.clone();
    async move {
        let mut replies = Vec::with_capacity(begun.len());
        for (told, release) in begun {
            let reply = told.await.unwrap_or(Err(WorkError::NoLog));
            if let Some(release) = release.filter(|_| reply.is_err()) {
                drop(begin_one(&core, ShareTerms { kind: ShareKind::OwedStep, level: Level::One, ..terms }, &release));
            }
            replies.push(reply);
        }
        // A commit may count this core's own copy, which its disk must have before anything follows from it.
        let is_safe = matches!(terms.kind, ShareKind::Read | ShareKind::PrimaryRead) || core.logged().await;
        if is_safe { replies } else { Vec::new() }
    }
}

/// Whether the primaries of the cluster know staged shares.
fn stages(core: &CoreRc) -> bool {
    core.replicated_log().is_some_and(|log| log.view().map.version >= HIGHEST_VERSION)
}

/// Most bytes of all shares of a transaction in this cluster.
pub(super) fn most_shared(core: &CoreRc) -> usize {
    if stages(core) { MOST_SPANNING_BYTES } else { MOST_SHARED }
}

fn busy_ms(core: &CoreRc) -> Millis {
    core.replicated_log().map_or(0, |log| log.busy_ms())
}

fn forget_later(core: &CoreRc, step: (ShardId, Vec<u8>)) {
    CoreLines::of(core).forgets().push(step);
    if CoreLines::of(core).forgets().len() == 1 {
        drop(spawn_counted(core, async |core| {
            executor::sleep(FORGET_AFTER).await;
            let told = std::mem::take(&mut *CoreLines::of(core).forgets());
            ShardHost { told, ..ShardHost::new(core, Level::One, 0) }.send_told().await;
        }));
    }
}

impl TxnHost for ShardHost<'_> {
    fn now(&self) -> Millis {
        self.began.elapsed().as_millis() as Millis
    }

    fn excused_ms(&self) -> Millis {
        let of_peers = Duration::from_millis(busy_ms(self.core).saturating_sub(self.busy_before));
        let most = self.core.state.borrow().settings.script_time().saturating_mul(EXCUSED_SCRIPTS);
        (self.delay + of_peers).min(most).as_millis() as Millis
    }

    fn stages_beyond(&self) -> Option<usize> {
        stages(self.core).then_some(MOST_IN_COMMIT)
    }

    fn new_try(&mut self, anchor: ShardId, patience_ms: u32) -> Option<TxnTry> {
        let log = self.core.replicated_log().filter(|log| log.view().me != NodeNo(0))?;
        let (incarnation, term) = (log.view().me, log.view().map.placement(anchor).term());
        let (coordinator, number) = CoreLines::of(self.core).next_try();
        let age = *self.age.get_or_insert_with(|| CoreLines::of(self.core).next_age());
        Some(TxnTry { coordinator, number, age, term, layout: self.layout, patience_ms, incarnation, anchor })
    }

    async fn ask(&mut self, steps: ShardRequests) -> Vec<StepResult> {
        self.send_told().await;
        let (began, replies) = (Instant::now(), self.request(ShareKind::Step, steps).await);
        if replies.iter().all(Result::is_ok) {
            self.delay += began.elapsed().saturating_sub(USUAL_DELAY);
        }
        let mut result = |reply: ShareReply| match reply {
            Ok(ShareAnswer { bytes, memory, .. }) => {
                if let Some((all, memory)) = self.memory.as_mut().zip(memory).filter(|(_, it)| it.bytes() > 0) {
                    all.push(memory);
                }
                Ok(bytes)
            }
            // The reply of a step that has run may be dropped, and a core that stops may have begun the step.
            Err(WorkError::NoRoom(_) | WorkError::Unknown(_) | WorkError::NoLog) => Err(StepError::Unknown),
            Err(error) => {
                self.last_error = Some(error);
                Err(StepError::NotDone)
            }
        };
        replies.into_iter().map(&mut result).collect()
    }

    fn tell(&mut self, steps: ShardRequests) {
        for step in steps {
            match TxnStep::read(&step.1) {
                Some((_, TxnStep::Forget)) => forget_later(self.core, step),
                _ => self.told.push(step),
            }
        }
    }

    async fn pause(&mut self, micros: u64) {
        self.send_told().await;
        let began = Instant::now();
        executor::sleep(Duration::from_micros(micros - random_seed() % (micros / 2 + 1))).await;
        self.delay += began.elapsed().saturating_sub(USUAL_DELAY);
    }
}
