//! Runs requests for the replicated log, on whichever node the log has chosen.
//!
//! A request runs on the core's own store, through [`crate::data::run`]. It is not accounted here, because a read may
//! run twice: its hits and misses travel in its reply. A request of another node is checked first.
//!
//! Not here: its beginning and its end, on the node of its client (`direct`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_cluster::generation::{LentChanges, LentEnd, LentRound, LoanRemarks, PieceEnd};
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::{DiskShortage, ReadName, RequestError, RequestKind, RequestRun, RequestRunner, UsedShards};
use gridkv_cluster::map::Map;
use gridkv_cluster::outbox::Failure;
use gridkv_cluster::planted::Planted;
use gridkv_cluster::spanning::moving::is_below_floor;
use gridkv_cluster::spanning::walks::has_old_lock;
use gridkv_engine::Millis;
use gridkv_engine::command::Flags;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::store::Store;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation};
use gridkv_net::frame::ReplyStatus;
use gridkv_net::request::Request;
use gridkv_net::request::packed::{Transaction, discarded, fields};

use super::direct::DirectRequests;
use super::encoding::{self, LoggedRequest};
use super::ending::RequestEnding;
use super::long_reads::LongRead;
use super::memory::{SHORT_NEED, VALUE_COPIES};
use super::plan::{self, CROSS_SLOT, CommandClass, each_key, sets_expiry};
use super::searches::NO_SEARCH_NOW;
use super::{LONG_ANSWER, MAX_MESSAGE, refusals, runs};
use crate::data::atomic::NO_LOG;
use crate::data::atomic::questions::AnswerShelf;
use crate::data::atomic::{self, AtomicWork, FurtherShards, KeySpan, WorkHalt, WorkReach, WorkResult, WorkTools};
use crate::data::pace::may_take_long;
use crate::data::replies::AppendedReply;
use crate::data::room;
use crate::data::run::{CallSender, Runner, ShardPast, StoreRole};
use crate::data::share::ShareRequest;
use crate::data::terms::ReplyTerms;
use crate::data::whole_reply::{WholeReply, encoder_of};
use crate::data::{copies, feed, flush, scan};
use crate::error::PANIC_REPLY;
use crate::messages::CoreMessages;
use crate::messages::authors::KeyAuthor;
use crate::users::address::OF_CLUSTER;

const TOO_LARGE: &str = "ERR the reply or the changes of this command are too large to be sent to other nodes; \
                         nothing was done: send it in parts";
const NO_KEYS: &str = "ERR a command without keys does not run in the log of a shard";
const WRITING_READ: &str = "ERR another node has sent a write as a read";

/// How long a turn begins further requests. Other nodes have been told by then that the core is busy, so the requests
/// that wait for the next turn lose no time.
pub(super) const LONGEST_TURN: Duration = Duration::from_millis(250);

/// A piece of a sequenced request while it runs; see [`RequestRunner::run_piece`].
struct OpenPiece<'a> {
    used: &'a mut UsedShards,
    limit: u32,
    end: PieceEnd,
}

/// The driver's side of one turn of the log.
pub(super) struct LogRunner<'a> {
    pub(super) requests: &'a mut DirectRequests,
    pub(super) ending: RequestEnding<'a>,
    pub(super) messages: &'a mut CoreMessages,
    pub(super) shelf: &'a mut AnswerShelf,
    pub(super) tools: &'a WorkTools,
    pub(super) map: Arc<Map>,
    /// Whether this node's clock is wrong.
    pub(super) is_quarantined: bool,
    /// The start of [`RequestEnding::since`].
    pub(super) started: Instant,
    /// When the turn should end, counted from then.
    pub(super) until: Duration,
    pub(super) tables: encoding::Tables<'a>,
    /// The read that is running.
    pub(super) read: Option<ReadName>,
    /// See [`RequestRunner::takes_back`].
    pub(super) takes_back: bool,
}

impl RequestRunner for LogRunner<'_> {
    fn keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8])) {
        encoding::with_start(request, self.tables, |request| match request {
            Ok(LoggedRequest::Keyed(request, _)) => each_key(&request, each),
            Ok(LoggedRequest::Share(request)) => Self::each_key_of_share(request, each),
            Ok(LoggedRequest::Run(bytes)) => runs::each_key_of_piece(bytes, &mut |_, key| each(key)),
            _ => {}
        });
    }

    fn needed_keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8])) {
        match encoding::unstamped(request).1 {
            [encoding::RUN, bytes @ ..] => runs::each_needed_key(bytes, each),
            _ => self.keys(request, each),
        }
    }

    fn claim_ms(&mut self, request: &[u8]) -> Millis {
        encoding::with_start(request, self.tables, |request| match request {
            Ok(LoggedRequest::Share(ShareRequest::AwaitKeys { claim_ms, .. })) => claim_ms.into(),
            _ => 0,
        })
    }

    fn sees_all_keys(&mut self, store: &mut Store, shard: ShardId, request: &[u8], wall: Millis) -> bool {
        encoding::with_start(request, self.tables, |request| match request {
            // It tells its reader to come back instead.
            Ok(LoggedRequest::Feed(_)) => !has_old_lock(store, shard, wall),
            Ok(LoggedRequest::Scan(question)) => !scan::passes_flush(store, shard, question),
            request => matches!(request, Ok(LoggedRequest::Order(_))),
        })
    }

    #[inline]
    fn run(&mut self, run: RequestRun<'_>, reply: &mut Vec<u8>) {
        self.run_request(run, None, reply);
    }

    #[inline]
    fn takes_back(&mut self) -> bool {
        std::mem::take(&mut self.takes_back)
    }

    fn run_piece(&mut self, run: RequestRun<'_>, limit: u32, used: &mut UsedShards, reply: &mut Vec<u8>) -> PieceEnd {
        let mut piece = OpenPiece { used, limit, end: PieceEnd::DONE };
        // Whatever it is, the changes that it makes in its own shard belong to the batch.
        piece.used.add(run.shard);
        self.run_request(run, Some(&mut piece), reply);
        piece.end
    }

    fn only_reads(&mut self, piece: &[u8]) -> bool {
        encoding::with_start(
            piece,
            None,
            |request| matches!(request, Ok(LoggedRequest::Run(bytes)) if runs::only_reads(bytes)),
        )
    }

    fn needs_remote_reads(&mut self, store: &mut Store, piece: &[u8]) -> bool {
        LogRunner::runs_on_loan(store, piece)
    }

    fn run_lent(&mut self, round: LentRound<'_>) -> LentEnd {
        self.run_round(round)
    }

    fn look_at_loan(&mut self, run: RequestRun<'_>, key: &[u8]) -> LoanRemarks {
        self.remarks_on(run, key)
    }

    fn take_over(&mut self, store: &mut Store, changes: LentChanges, wall: Millis) {
        self.make_changes(store, changes, wall);
    }

    #[inline]
    fn read(&mut self, run: RequestRun<'_>, name: ReadName, reply: &mut Vec<u8>) -> bool {
        if let [encoding::SEARCH, question @ ..] = run.request {
            return self.read_search(name, question, reply);
        }
        if let Some(is_whole) = self.requests.long_reads.take(name, reply) {
            return is_whole;
        }
        if awaits_table(run.store, run.shard, run.request)
            || run.store.has_long_strings() && awaits_copies(run.store, run.request)
        {
            return false;
        }
        self.read = Some(name);
        self.run(run, reply);
        // A read that has left a rest has taken its name along.
        self.read.take().is_some()
    }

    fn take_frozen_index(&mut self) -> Option<u64> {
        self.requests.long_reads.taken_index.take()
    }

    fn has_long_reads(&self) -> bool {
        !self.requests.long_reads.is_empty() || !self.requests.searches.is_empty()
    }

    fn is_prepared(&mut self, store: &mut Store, shard: ShardId, request: &[u8], wall: Millis) -> bool {
        if awaits_table(store, shard, request) {
            return false;
        }
        let (wall, mut is_free) = (encoding::time_of(request, wall), true);
        encoding::with_request(request, self.tables, |request| {
            let work;
            let request = match request {
                Ok(LoggedRequest::Keyed(request, _)) => request,
                // A script that changed such a key would make the computation begin again.
                Ok(LoggedRequest::Work(bytes)) if store.is_preparing() => {
                    work = AtomicWork::read(bytes);
                    let Some(work) = &work else { return };
                    Request::Exec(&work.packed, work.protocol)
                }
                Ok(LoggedRequest::Share(ShareRequest::Works(works))) if store.is_preparing() => {
                    for work in fields(works).into_iter().flatten().filter_map(AtomicWork::read) {
                        let request = Request::Exec(&work.packed, work.protocol);
                        each_key(&request, &mut |key| is_free &= !store.waits_for_prepared(store.locate(key)));
                    }
                    return;
                }
                _ => return,
            };
            if let Request::Command(spec, args, protocol) = request
                && spec.may_be_prepared(args)
                && check(&request, RequestKind::Conditional, shard, store.keyspace()).is_ok()
                && let Some(is_prepared) = spec.is_prepared(args, store, wall, protocol.map(encoder_of))
            {
                is_free = is_prepared;
                return;
            } else if store.is_preparing() {
                each_key(&request, &mut |key| is_free &= !store.waits_for_prepared(store.locate(key)));
            }
            is_free = is_free && copies::prepare(store, &request) != Some(false);
        });
        is_free
    }

    fn may_be_prepared(&mut self, request: &[u8]) -> bool {
        encoding::with_start(request, self.tables, |request| match request {
            Ok(LoggedRequest::Keyed(Request::Command(spec, args, _), _)) => spec.may_be_sliced(args),
            Ok(LoggedRequest::Search) => true,
            _ => false,
        })
    }

    fn may_take_long(&mut self, request: &[u8]) -> bool {
        encoding::with_start(request, self.tables, |request| match request {
            Ok(LoggedRequest::Keyed(Request::Command(spec, args, _), _)) => may_take_long(spec, args),
            Ok(LoggedRequest::Keyed(Request::Exec(..), _) | LoggedRequest::Work(_)) => true,
            Ok(LoggedRequest::Share(ShareRequest::Works(_) | ShareRequest::Distant(_))) => true,
            _ => false,
        })
    }

    #[inline]
    fn has_time(&self) -> bool {
        self.ending.since < self.until
    }

    #[inline]
    fn needs_primary(&self, token: u64) -> bool {
        self.requests.needs_primary(token)
    }

    fn refuse_as_too_large(&mut self, reply: &mut Vec<u8>) {
        encoding::push_error(reply, TOO_LARGE);
    }

    fn refuse_for_disk(&mut self, request: &[u8], shortage: DiskShortage, reply: &mut Vec<u8>) -> bool {
        refusals::refuse_for_disk(&self.map, request, shortage, reply)
    }

    fn name_full_node(&mut self, request: &[u8], memory: NodeNo, disk: NodeNo, reply: &mut Vec<u8>) {
        refusals::name_full_node(&self.map, request, [memory, disk], reply);
    }

    #[inline]
    fn writer(&mut self, token: u64) -> Option<u64> {
        self.requests.writer(token, self.ending.here)
    }

    #[inline]
    fn finish(&mut self, token: u64, request: &[u8], result: Result<&[u8], RequestError>) {
        if let Some(request) = self.requests.on_end(&self.ending, token, request, result.ok()) {
            self.requests.finish(&mut self.ending, token, request, result);
        }
    }

    fn finish_long(&mut self, token: u64, request: &[u8], reply: Vec<u8>) {
        if let Some(request) = self.requests.on_end(&self.ending, token, request, Some(&reply)) {
            self.requests.finish_long(&mut self.ending, token, request, reply);
        }
    }
}

impl LogRunner<'_> {
    #[cold]
    fn read_search(&mut self, name: ReadName, question: &[u8], reply: &mut Vec<u8>) -> bool {
        match self.requests.searches.read(name, question) {
            Some(Ok(answer)) => push_value(reply, &answer),
            Some(Err(text)) => encoding::push_error(reply, &text),
            None => return false,
        }
        true
    }

    /// A `piece` runs on the sequencer, and may use further shards.
    #[inline]
    fn run_request(&mut self, mut run: RequestRun<'_>, piece: Option<&mut OpenPiece<'_>>, reply: &mut Vec<u8>) {
        run.wall = encoding::time_of(run.request, run.wall);
        let signed = KeyAuthor::split_from(run.request).0.map(|author| (author, run.store.observers().event_mark()));
        encoding::with_request(run.request, self.tables, |request| {
            let floor = run.store.layout_floor(run.shard);
            if floor > 0 && request.is_ok_and(|request| is_below(floor, &run, request)) {
                return encoding::push_moved(reply, floor);
            }
            let ran = match request {
                Ok(LoggedRequest::Keyed(request, is_client)) => self.run_keyed(&mut run, request, is_client, reply),
                Ok(LoggedRequest::Order(_) | LoggedRequest::Work(_)) if run.kind == RequestKind::Read => {
                    Err(WRITING_READ.to_owned())
                }
                Ok(LoggedRequest::Work(bytes)) => {
                    self.run_work(&mut run, bytes, false, None).map(|result| push_value(reply, &result))
                }
                Ok(LoggedRequest::Order(bytes)) => {
                    flush::run_order(run.store, run.shard, bytes, run.wall).map(|next| push_value(reply, &next))
                }
                Ok(LoggedRequest::Scan(bytes)) => {
                    scan::run_order(run.store, run.shard, bytes, run.wall).map(|found| push_value(reply, &found))
                }
                Ok(LoggedRequest::Search) => Err(NO_SEARCH_NOW.to_owned()),
                Ok(LoggedRequest::Feed(bytes)) => {
                    feed::run_order(run.store, run.history.records(), run.shard, bytes, run.wall)
                        .map(|step| push_value(reply, &step))
                }
                Ok(LoggedRequest::Share(ShareRequest::Works(works))) if piece.is_some() => {
                    return self.run_works(&mut run, works, piece.map(|piece| &mut *piece.used), reply);
                }
                Ok(LoggedRequest::Share(request)) => return self.run_share(&mut run, request, reply),
                Ok(LoggedRequest::Run(bytes)) => self.run_pipeline(&mut run, bytes, piece, reply),
                Err(text) => Err(text.to_owned()),
            };
            if let Err(text) = ran {
                encoding::push_error(reply, &text);
            }
        });
        signed.into_iter().for_each(|(author, mark)| author.sign(run.store, mark));
        run.store.keep_arrivals(run.wall);
    }

    /// Appends the reply, or returns why the request must not run.
    #[inline]
    fn run_keyed(
        &mut self,
        run: &mut RequestRun<'_>,
        request: Request<'_>,
        is_client: bool,
        reply: &mut Vec<u8>,
    ) -> Result<(), String> {
        let (hash, sender) = match run.token {
            Some(token) => self.requests.hash_and_sender(token, self.ending.here),
            None => (check(&request, run.kind, run.shard, run.store.keyspace())?, CallSender::Known(&OF_CLUSTER)),
        };
        if run.store.entries().is_tiered() && run.kind != RequestKind::Blind && !bring_values(run, &request) {
            let why = Failure::Unreadable { shard: run.shard.0 }.to_string();
            return Err(if matches!(request, Request::Exec(..)) { discarded(&why) } else { why });
        }
        let (protocol, is_long, need) = match request {
            Request::Command(spec, args, protocol) => {
                (protocol, may_take_long(spec, args), self.admit(run, &request, is_client)?)
            }
            Request::Exec(_, protocol) => {
                (Some(protocol), true, self.admit(run, &request, is_client).map_err(|why| discarded(&why))?)
            }
            _ => (None, false, MemoryNeed::default()),
        };
        let past = self.past_of(run);
        let (start, (hits, misses)) = (reply.len(), run.store.take_reads());
        let mut answer = AppendedReply::new(protocol, reply);
        let (role, accounts) = (StoreRole::Logged(&past), self.ending.accounts.lend());
        let mut runner = Runner { store: run.store, role, now: run.wall, sender, accounts };
        // A write's reply goes into its record. Only the connection of a client here takes that of a read in parts.
        let own_read = run.token.filter(|&token| is_client && past.is_read && self.requests.takes_rest(token));
        let takes_rest = own_read.is_some() || self.read.is_some() && protocol.is_some();
        let mut terms = ReplyTerms::new(is_client.then_some(self.ending.budget), takes_rest).with_promise(need.bytes);
        terms.reserved = own_read.map_or(0, |token| self.requests.reserved_for(token));
        runner.run_for_sender(hash, request, &mut terms, &mut answer);
        let (AppendedReply { status, aux, .. }, reads) = (answer, run.store.take_reads());
        run.store.count_reads(hits, misses);
        if let Some(protocol) = protocol.filter(|_| own_read.is_none())
            && let Some(rest) = terms.rest.take()
            && let Some(name) = self.read.take()
        {
            let reply = WholeReply::new(reply.split_off(start), protocol, rest, is_client);
            let most_bytes = if run.token.is_some() { usize::MAX } else { MAX_MESSAGE };
            self.requests.long_reads.begin(LongRead {
                name,
                shard: run.shard,
                reply,
                index: run.history.index(),
                reads,
                most_bytes,
            });
            return Ok(());
        }
        if let Some((token, rest)) = own_read.zip(terms.rest) {
            self.requests.keep_rest(token, rest);
        }
        let len = reply.len() - start;
        if let (Request::Get(_), Some(token), true) = (request, run.token, len * VALUE_COPIES > SHORT_NEED)
            && !self.requests.hold_value(token, &self.ending, len)
        {
            reply.truncate(start);
            reply.shrink_to_fit();
            encoding::push_dropped_value(reply, len);
            return Ok(());
        }
        encoding::end_reply(reply, start, status, aux, reads);
        if is_long {
            // It may end in this turn.
            self.ending.since = self.started.elapsed();
        }
        Ok(())
    }

    /// Runs a piece of a connection's run, which has these bytes behind its form. Without `piece` it is the whole run,
    /// and stays in its shard.
    fn run_pipeline(
        &mut self,
        run: &mut RequestRun<'_>,
        bytes: &[u8],
        piece: Option<&mut OpenPiece<'_>>,
        reply: &mut Vec<u8>,
    ) -> Result<(), String> {
        if piece.is_none() && run.kind != RequestKind::Conditional {
            return Err(encoding::MALFORMED.to_owned());
        }
        let (past, layout) = (self.past_of(run), encoding::unstamped(run.request).0);
        let (role, accounts) = (StoreRole::Logged(&past), self.ending.accounts.lend());
        let runner = Runner { store: run.store, role, now: run.wall, sender: CallSender::Known(&OF_CLUSTER), accounts };
        let place = runs::SequencerPlace { runner, budget: self.ending.budget, is_quarantined: self.is_quarantined };
        if let Some(OpenPiece { used, limit, end }) = piece {
            *end = place.run((layout, bytes), (*limit, runs::PieceShards::OfBatch(used)), reply)?;
        } else if let PieceEnd { untouched, refused: Some((command, why)) } =
            place.run((layout, bytes), (u32::MAX, runs::PieceShards::Only(run.shard)), reply)?
        {
            self.takes_back = untouched > command;
            runs::note_refusal(reply, (if self.takes_back { 0 } else { command }, why));
        }
        self.ending.since = self.started.elapsed();
        Ok(())
    }

    /// Runs a script, or a transaction with scripts or messages. Returns the bytes of its result.
    pub(super) fn run_work(
        &mut self,
        run: &mut RequestRun<'_>,
        work: &[u8],
        may_span: bool,
        used: Option<&mut UsedShards>,
    ) -> Result<Vec<u8>, String> {
        if self.is_quarantined {
            return Err(wrong_clock(run.shard));
        }
        let work = AtomicWork::read(work).ok_or(encoding::MALFORMED)?;
        let past = ShardPast { is_read: false, ..self.past_of(run) };
        // This core names the keys of scripts.
        let layout = encoding::unstamped(run.request).0.min(run.store.together().version());
        let (role, accounts) = (StoreRole::Logged(&past), self.ending.accounts.lend());
        let runner = Runner { store: run.store, role, now: run.wall, sender: CallSender::Known(&OF_CLUSTER), accounts };
        let own = work.part(runner, self.ending.budget);
        let (span, answers) = (KeySpan::Shard(run.shard, may_span), self.shelf.answers(Instant::now()));
        let mut reach = WorkReach::new(&work, own, span, self.messages, self.tools, answers);
        reach.further = used.map(|used| FurtherShards { used, layout });
        let result = catch_unwind(AssertUnwindSafe(|| atomic::run(reach)));
        self.ending.accounts.metrics.panics += u64::from(result.is_err());
        self.ending.since = self.started.elapsed();
        let mut result = result.map_err(|_| PANIC_REPLY)?;
        if let Ok(result) = &mut result {
            result.take_turn(run.wall, self.messages, false);
        }
        self.result_bytes(result, may_span)
    }

    /// The answer to some work that has ended here, or the text of its error.
    pub(super) fn result_bytes(
        &mut self,
        result: Result<WorkResult, WorkHalt>,
        may_span: bool,
    ) -> Result<Vec<u8>, String> {
        match result {
            Err(WorkHalt::Asks(open)) => {
                self.shelf.on_halt(*open);
                // The work comes again, and then finds the answer.
                Err(NO_LOG.to_owned())
            }
            // Its sender tries again.
            Err(WorkHalt::Locked(_)) if !may_span => Err(NO_LOG.to_owned()),
            result => {
                let shown = result.iter().map(|result| &result.shown).filter(|shown| !shown.are_for_sender);
                shown.for_each(|shown| self.messages.show_script_lines(shown));
                atomic::write_result(result, may_span)
            }
        }
    }

    /// The memory for the reply to a command or a transaction, if it may run here.
    fn admit(&self, run: &mut RequestRun<'_>, request: &Request<'_>, is_client: bool) -> Result<MemoryNeed, String> {
        if self.is_quarantined && sets_expiry(request) {
            return Err(wrong_clock(run.shard));
        }
        let need = room::need_of(run.store, run.wall, KeyHash::MIN, request);
        if need.bytes > MAX_MESSAGE {
            return Err(LONG_ANSWER.to_owned());
        }
        // The log bounds the replies that wait. So only one that could never fit is refused.
        let (budget, nothing) = (self.ending.budget, Reservation::default());
        if is_client && run.token.is_none() && need.bytes > FREE_BYTES && !budget.could_grant(&nothing, need) {
            return Err(budget.refusal(&nothing, need));
        }
        Ok(need)
    }
}

/// Whether keys may have left the shard since a request was named. The steps of transactions have their own check.
fn is_below(floor: u64, run: &RequestRun<'_>, request: LoggedRequest<'_>) -> bool {
    let (stamp, is_old) =
        (encoding::unstamped(run.request).0, |version| is_below_floor(version, floor, Planted::default()));
    match request {
        LoggedRequest::Keyed(..) | LoggedRequest::Share(ShareRequest::Collect { .. }) => is_old(stamp),
        LoggedRequest::Share(ShareRequest::Check { .. }) => is_old(stamp) && run.kind == RequestKind::Read,
        // This core names the keys of scripts.
        LoggedRequest::Work(_) | LoggedRequest::Share(ShareRequest::Works(_)) => {
            is_old(stamp.min(run.store.together().version()))
        }
        _ => false,
    }
}

/// Whether a request has to wait for the table of its arguments.
#[inline]
fn awaits_table(store: &mut Store, shard: ShardId, request: &[u8]) -> bool {
    encoding::need_of_arguments(request).is_some_and(|need| !store.prepare_arguments(Some(shard), need))
}

/// Whether a read has to wait for its long copies.
#[cold]
fn awaits_copies(store: &mut Store, request: &[u8]) -> bool {
    encoding::with_start(request, Some(&store.kept_tables().clone()), |request| match request {
        Ok(LoggedRequest::Keyed(request, _)) => copies::prepare(store, &request) == Some(false),
        _ => false,
    })
}

pub(super) fn wrong_clock(ShardId(shard): ShardId) -> String {
    format!(
        "CLOCK the clock of the primary of shard {shard} is too far from those of the others, so it sets no expiry; \
         nothing was written: try again, and correct its clock (NTP)"
    )
}

/// Appends the whole reply to an order.
fn push_value(reply: &mut Vec<u8>, value: &[u8]) {
    let start = reply.len();
    reply.extend_from_slice(value);
    encoding::end_reply(reply, start, ReplyStatus::Value, 0, (0, 0));
}

/// Whether all values of a request are in memory. The log has waited for them, so only a damaged one is not.
fn bring_values(run: &mut RequestRun<'_>, request: &Request<'_>) -> bool {
    let mut are_readable = true;
    each_key(request, &mut |key| are_readable &= run.store.bring(run.store.locate(key), key).is_ok());
    are_readable
}

/// Checks a request of another node. Returns the hash of one of its keys.
#[inline]
fn check(request: &Request<'_>, kind: RequestKind, shard: ShardId, keyspace: Keyspace) -> Result<KeyHash, String> {
    let (mut hash, mut is_apart) = (None, false);
    let writes = match *request {
        Request::Get(_) | Request::Version(_) => false,
        Request::Set(..) | Request::Delete(_) => true,
        Request::Command(spec, args, _) => {
            plan::fits(spec, args)?;
            spec.flags.contains(Flags::WRITE)
        }
        Request::Exec(packed, _) => {
            let transaction = Transaction::read(packed)?;
            is_apart = transaction.watched().any(|watched| watched.hash != keyspace.locate(watched.key));
            if transaction.any(|spec, _| spec.first_key == 0) {
                return Err(NO_KEYS.to_owned());
            }
            plan::transaction(packed)?.0 == CommandClass::Ordered
        }
    };
    each_key(request, &mut |key| is_apart |= keyspace.shard(*hash.insert(keyspace.locate(key))) != shard);
    match hash {
        _ if writes && kind == RequestKind::Read => Err(WRITING_READ.to_owned()),
        _ if is_apart => Err(CROSS_SLOT.to_owned()),
        Some(hash) => Ok(hash),
        None => Err(NO_KEYS.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::command;
    use gridkv_net::request::packed::packed;
    use gridkv_net::resp::Protocol;

    use super::*;

    fn words(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(str::as_bytes).collect()
    }

    /// The result of checking a request that names the shard of the key `a`.
    fn verdict(request: Request<'_>, kind: RequestKind) -> Result<(), String> {
        let keyspace = Keyspace { by_slots: true, ..Keyspace::default() };
        check(&request, kind, keyspace.shard(keyspace.locate(b"a")), keyspace).map(drop)
    }

    /// The same for a command, and for a transaction of it behind a read.
    fn verdicts(line: &str, kind: RequestKind) -> [Result<(), String>; 2] {
        let (args, read) = (words(line), words("GET a"));
        let [spec, get] = [&args, &read].map(|args| command::resolve(args).unwrap());
        let packed = packed(&[(get, &read), (spec, &args)]);
        [Request::Command(spec, &args, None), Request::Exec(&packed, Protocol::Resp2)].map(|it| verdict(it, kind))
    }

    #[test]
    fn a_peer_reaches_only_the_shard_that_it_names_and_never_writes_with_a_read() {
        use RequestKind::{Blind, Conditional, Read};
        let cases = [
            ("INCR a", Conditional, Ok(())),
            ("MGET a {a}1", Read, Ok(())),
            ("INCR a", Read, Err(WRITING_READ)),
            ("GETEX a", Read, Err(WRITING_READ)),
            ("INCR b", Conditional, Err(CROSS_SLOT)),
            ("MSET a 1 b 2", Blind, Err(CROSS_SLOT)),
            ("FLUSHALL", Conditional, Err(NO_KEYS)),
            ("KEYS *", Read, Err(NO_KEYS)),
        ];
        for (line, kind, expected) in cases {
            assert_eq!(verdicts(line, kind), [expected; 2].map(|it| it.map_err(str::to_owned)), "{line}");
        }
        assert_eq!(verdict(Request::Set(b"a", b"1", 0), Read), Err(WRITING_READ.to_owned()));
        assert_eq!(verdict(Request::Delete(b"a"), Read), Err(WRITING_READ.to_owned()));
        assert_eq!(verdict(Request::Get(b"b"), Read), Err(CROSS_SLOT.to_owned()));
        assert!(verdict(Request::Exec(b"\0\0\x01", Protocol::Resp2), Conditional).is_err());
    }

    #[test]
    fn commands_that_need_a_right_clock_are_known() {
        let needs = |line: &str| command::resolve(&words(line)).unwrap().sets_expiry(&words(line));
        assert!(
            needs("HEXPIRE k 1 FIELDS 1 f") && needs("HGETEX k px 1 FIELDS 1 f") && !needs("HSETEX k FIELDS 1 ex 1")
        );
        assert!(needs("SET k v IFEQ fields EX 10"));
        let with =
            ["SET k v NX ex 5", "SETEX k 5 v", "PEXPIREAT k 5", "GETEX k PX 5", "MSETEX 1 k v EX 5", "RESTORE k 5 v"];
        let without = ["SET k ex", "SET k v KEEPTTL", "GETEX k PERSIST", "PERSIST k", "INCR k", "RESTORE k 0 v"];
        assert_eq!((with.map(needs), without.map(needs)), ([true; 6], [false; 6]));
    }
}
