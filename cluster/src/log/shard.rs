//! The hub of one shard: gives it the role that the map names, and each input to the machine of that role.
//!
//! ```text
//!   Outside ◀──▶ Replica ◀──▶ Promoting ──▶ Primary ──▶ any other, in the next term
//! ```
//!
//! Here is what needs a *turn* of those machines. What the usual request and the usual record need instead is in
//! `usual`.

mod usual;

use std::mem::offset_of;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::ShardRole;

use super::api::{CopyState, RequestRunner};
use super::context::{LogUsage, RETRY_MS, ShardContext, prefetch_start};
use super::copy::ShardCopy;
use super::incoming::IncomingRequests;
use super::links::{CoreLinks, LinkIndex};
use super::origins::OriginTable;
use super::primary::{Primary, record_part, record_upkeep};
use super::promotion::Promotion;
use super::replica::LogReplica;
use super::request::RequestRoute;
use super::request_table::{LISTS, RequestTable};
use super::requests::OwnRequests;
use super::sync::WantedPage;
use super::wire::{LogSection, unpack_versions};
use crate::generation::PartTag;
use crate::ids::{LogPosition, NodeNo};
use crate::map::{Stage, majority};
use crate::outbox::{DoubtReason, PrimaryDoubt};
use crate::planted::{Bug, Planted};
use crate::view::View;

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost each request of a primary a cache miss")]
#[repr(u8)]
enum LogRole {
    /// This node has no copy.
    Outside,
    Replica(LogReplica),
    Promoting(Box<Promotion>),
    Primary(Primary),
}

/// What a shard needs to know of the message that a section has come in.
#[derive(Clone, Copy, Debug)]
pub(super) struct SectionSource {
    pub(super) from: NodeNo,
    pub(super) link: LinkIndex,
    /// Those of its head.
    pub(super) round: u64,
    pub(super) echo_round: u64,
    /// What a promise in it is worth: the gaps of the stream so far. `None` if it is out of order.
    pub(super) gaps: Option<u64>,
}

/// A turn meets too many shards for them to stay in the CPU's caches, so the fields that the usual
/// request needs lie together: from the end of `requests` to the start of `copy`.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub(super) struct LoggedShard {
    /// When this incarnation has adopted the term.
    pub(super) term_began: Millis,
    /// The shard epoch whose next step it has reported as possible.
    pub(super) filled_epoch: u64,
    pub(super) requests: OwnRequests,
    /// What this core has adopted of its placement.
    pub(super) term: u64,
    /// The link to the primary, if that is another node.
    link: Option<LinkIndex>,
    /// Complete replicas in reach.
    pub(super) reachable: usize,
    pub(super) id: ShardId,
    primary: NodeNo,
    /// The slots of its placement.
    pub(super) copies: u8,
    /// Whether the placement has a next step at all.
    is_changing: bool,
    /// It is in the hub's queue for the next turn.
    pub(super) is_due: bool,
    /// It is in the hub's list of primaries with replies that wait for an echo.
    pub(super) is_confirming: bool,
    /// Its part of the core's usage.
    counted: LogUsage,
    incoming: IncomingRequests,
    pub(super) copy: ShardCopy,
    losses: u32,
    role: LogRole,
}

impl LoggedShard {
    pub(super) fn new(id: ShardId) -> LoggedShard {
        LoggedShard {
            id,
            term: 0,
            primary: NodeNo(0),
            losses: 0,
            term_began: 0,
            link: None,
            copies: 0,
            reachable: 0,
            role: LogRole::Outside,
            copy: ShardCopy::default(),
            requests: OwnRequests::default(),
            incoming: IncomingRequests::default(),
            filled_epoch: 0,
            is_changing: false,
            counted: LogUsage::default(),
            is_due: false,
            is_confirming: false,
        }
    }

    #[inline]
    pub(super) fn as_primary(&self) -> Option<&Primary> {
        if let LogRole::Primary(primary) = &self.role { Some(primary) } else { None }
    }

    /// Begins to load the fields that the usual request needs.
    #[inline(always)]
    pub(super) fn prefetch(&self) {
        const FIRST: usize = offset_of!(LoggedShard, requests.early);
        const END: usize = offset_of!(LoggedShard, copy.log.origins) + size_of::<OriginTable>();
        prefetch_start(&self.requests.early, END - FIRST);
        prefetch_start(&self.role, 1);
    }

    pub(super) fn state(&self) -> CopyState {
        let ShardCopy { log, applied, .. } = &self.copy;
        let is_serving = self.as_primary().is_some_and(|primary| primary.is_serving(&self.copy));
        CopyState {
            commit: log.committed(),
            sure: self.copy.sure_commit(),
            last: log.last(),
            applied: *applied,
            is_whole: self.copy.is_whole(),
            is_serving,
            is_returning: self.copy.returned.is_some(),
            last_batch: (log.origins.last_batch.generation, log.origins.last_batch.number),
        }
    }

    /// Whether requests wait here, or a promotion does.
    pub(super) fn is_waiting(&self, table: &RequestTable) -> bool {
        table.oldest(self.id) != [0; LISTS] || self.holds_others()
    }

    /// The same, apart from this core's own requests.
    fn holds_others(&self) -> bool {
        !self.incoming.is_empty()
            || matches!(self.role, LogRole::Promoting(_))
            || self
                .as_primary()
                .is_some_and(|it| !it.waiters.is_empty() || !it.admitted.is_empty() || it.ahead.bytes() > 0)
    }

    /// Gives all that waits here so much more time.
    pub(super) fn postpone(&mut self, table: &mut RequestTable, ms: Millis) {
        table.for_each(self.id, |request| request.deadline += ms);
        self.incoming.postpone(ms);
        if let LogRole::Primary(primary) = &mut self.role {
            primary.waiters.postpone(ms);
        }
    }

    /// Some shard has counted a loss, which may end a generation without a cut.
    pub(super) fn on_loss_in_cluster(&mut self, table: &mut RequestTable) {
        table.for_each(self.id, |request| request.on_loss());
        if let LogRole::Primary(primary) = &mut self.role {
            primary.abandon_admitted();
        }
    }

    /// Closes its primary for a [hand-over](crate::hand_over), or opens it again. The store follows in its next turn.
    pub(super) fn set_closed(&mut self, is_closed: bool) {
        if let LogRole::Primary(primary) = &mut self.role {
            primary.is_closed = is_closed;
        }
    }

    pub(super) fn link_to_primary(&self) -> Option<LinkIndex> {
        self.link
    }

    /// The link to the primary, if its echo says that this replica shows all that the primary had.
    #[inline]
    pub(super) fn promising_link(&self, links: &CoreLinks, planted: Planted) -> Option<LinkIndex> {
        let LogRole::Replica(replica) = &self.role else { return None };
        let is_shown = |index: u64| {
            replica.is_following() && (index <= self.copy.applied || planted.has(Bug::EchoReadShowsUnsettled))
        };
        self.link.filter(|&link| replica.promised_index(&links[link], planted).is_some_and(is_shown))
    }

    /// Whether this replica has all records of that node, its primary, up to a position.
    pub(super) fn has_from_primary(&self, node: NodeNo, last: LogPosition) -> bool {
        (node, last.term) == (self.primary, self.term)
            && self.copy.is_whole()
            && matches!(&self.role, LogRole::Replica(replica) if replica.is_at(last.index))
    }

    /// Grants a replica a lease, if this primary may. Returns the record that the replica must have for it.
    pub(super) fn grant(&mut self, cx: &ShardContext<'_>, node: NodeNo, until: Millis) -> Option<LogPosition> {
        let LogRole::Primary(primary) = &mut self.role else { return None };
        (!self.is_changing && primary.grant(cx, &self.copy, node, until)).then(|| self.copy.log.last())
    }

    /// Whether the store will show each change of the shard, soon after its commit.
    pub(super) fn shows_changes(&self, view: &View) -> bool {
        self.primary == view.me || self.copy.is_whole() && view.map.placement(self.id).is_readable(view.me)
    }

    /// Whether this copy confirms no record, because its disk is full.
    pub(super) fn is_left_behind(&self) -> bool {
        self.copy.sync.as_ref().is_some_and(|sync| sync.has_gap())
            || matches!(&self.role, LogRole::Replica(replica) if replica.is_refusing())
    }

    /// Whether enough replicas are in reach for a commit.
    pub(super) fn can_commit(&self, view: &View) -> bool {
        self.reachable >= majority(view.map.placement(self.id).replicas.len())
    }

    /// Ends the present role. The copy stays.
    fn end_role(&mut self, cx: &mut ShardContext<'_>, table: &mut RequestTable) {
        let (commit, lasting) = (self.copy.log.commit(), self.as_primary().is_none().then_some(cx.term));
        if let LogRole::Primary(mut primary) = std::mem::replace(&mut self.role, LogRole::Outside) {
            primary.waiters.expire(cx, u64::MAX);
            primary.followers.all.iter_mut().for_each(|follower| follower.end(cx));
            self.copy.step_down(cx);
        }
        self.copy.log.drop_part();
        self.copy.sync.iter_mut().for_each(|sync| sync.abandon_page(cx));
        table.for_each(self.id, |request| request.on_role(lasting, commit));
    }

    /// This node's incarnation has ended, or its copy has left the set.
    pub(super) fn drop_copy(&mut self, cx: &mut ShardContext<'_>, table: &mut RequestTable) {
        self.end_role(cx, table);
        self.copy = ShardCopy::default();
        // What a failing backend keeps is replaced by the next full sync.
        let _ = cx.store.journaled(|store| store.drop_shard(self.id, 0));
        self.copy.note_state(cx.store, cx.core, self.id);
    }

    /// This node's incarnation has ended. On disk its copy waits for the next one.
    pub(super) fn on_incarnation_over(&mut self, cx: &mut ShardContext<'_>, table: &mut RequestTable) {
        if cx.core.disk.is_some() {
            self.end_role(cx, table);
            self.copy.on_incarnation_over(cx.view.me);
        } else {
            self.drop_copy(cx, table);
        }
        self.requests.on_incarnation_over(table, self.id);
    }

    /// An incarnation on disk begins. Call it before [`LoggedShard::on_map`].
    pub(super) fn on_new_incarnation(&mut self, cx: &mut ShardContext<'_>) {
        (self.losses, self.term_began) = (cx.placement().losses, cx.now.mono);
        self.copy.on_new_incarnation(cx);
        self.copy.note_state(cx.store, cx.core, self.id);
    }

    /// Drops a value that cannot be read, and begins the full sync that brings it again.
    #[cold]
    pub(super) fn on_damaged(&mut self, cx: &mut ShardContext<'_>, table: &mut RequestTable, key: &[u8]) {
        cx.core.stats.damaged_values += 1;
        if self.as_primary().is_some() {
            self.end_role(cx, table);
            self.role = LogRole::Promoting(Promotion::new(cx.now.mono, NodeNo(0)));
        }
        self.copy.begin_sync(cx, false);
        cx.store.discard(self.id, key);
    }

    /// Adopts the placement; `cx.term` is its term.
    pub(super) fn on_map(&mut self, cx: &mut ShardContext<'_>, table: &mut RequestTable) {
        let (placement, me) = (cx.placement(), cx.view.me);
        (self.copies, cx.copies) = (placement.replicas.len() as u8, placement.replicas.len());
        let former = std::mem::replace(&mut self.primary, placement.primary);
        let is_loss = std::mem::replace(&mut self.losses, placement.losses) != placement.losses;
        let has_waited = is_loss && self.term_began + cx.core.limits.patience_ms <= cx.now.mono;
        let is_new_term = std::mem::replace(&mut self.term, cx.term) != cx.term;
        if is_new_term {
            self.term_began = cx.now.mono;
            self.end_role(cx, table);
            if cx.core.planted.has(Bug::WaitsOnlyForPrimary) {
                cx.core.bonds.break_with(|node| node != former);
            }
            if cx.core.planted.has(Bug::CutsTailEarly) {
                self.copy.log.cut(self.copy.log.commit());
            }
        }
        let confirmed = self.copy.sync.as_ref().map(|sync| sync.claim).unwrap_or_default();
        if is_new_term && [self.copy.log.last(), confirmed].iter().any(|at| cx.view.map.lineage.has_abandoned(at.term))
        {
            // Its terms may be higher than those of the branch that goes on, but it must win no promotion.
            self.copy = ShardCopy::default();
            self.copy.on_loss(cx, false);
            self.copy.note_state(cx.store, cx.core, self.id);
        }
        if is_loss {
            if (cx.core.leases.is_on || cx.core.bonds.was_asked) && !cx.core.planted.has(Bug::LossDoesNotWait) {
                // The promotion may meet no core that a lease has bound.
                cx.core.bonds.add_unknown(cx.now.mono + cx.core.limits.bond_ms());
            }
            if let Some(sync) = &mut self.copy.sync {
                // It counts as it is.
                sync.abandon_page(cx);
                self.copy = ShardCopy::default();
            }
            self.copy.on_loss(cx, has_waited);
            self.copy.note_state(cx.store, cx.core, self.id);
        }
        self.link = cx.core.links.find(self.primary, self.id);
        self.is_changing = placement.stage != Stage::Normal || placement.is_filling(me);
        self.copy.log.origins.prune(&cx.view.map);
        if cx.store.recorder().role(self.id) == ShardRole::Unlogged && !cx.core.is_solo {
            cx.store.set_role(self.id, ShardRole::Closed);
        }
        match &mut self.role {
            _ if me == NodeNo(0) && cx.core.disk.is_some() => {}
            _ if !placement.names(me) => {
                self.copy.returned = None;
                if !self.copy.log.is_void() || cx.store.entries().digest(self.id).count > 0 {
                    self.drop_copy(cx, table);
                }
                self.role = LogRole::Outside;
            }
            LogRole::Outside if self.primary == me => {
                let mut promotion = Promotion::new(cx.now.mono, former);
                promotion.has_waited = has_waited;
                self.role = LogRole::Promoting(promotion);
            }
            LogRole::Outside => self.role = LogRole::Replica(LogReplica::new()),
            LogRole::Primary(primary) => primary.on_map(cx, &mut self.copy),
            // Its link may be a new one, which counts its gaps anew.
            LogRole::Replica(replica) => replica.promise = None,
            LogRole::Promoting(_) => {}
        }
        self.on_alive(cx);
    }

    pub(super) fn on_alive(&mut self, cx: &ShardContext<'_>) {
        let is_there = |node| node == cx.view.me || cx.view.is_alive(node);
        let reachable = cx.placement().replicas.iter().filter(|r| !r.filling && is_there(r.node)).count();
        if reachable < std::mem::replace(&mut self.reachable, reachable) {
            self.requests.on_replica_gone();
        }
    }

    /// Takes a section of that term for the next turn.
    pub(super) fn on_section(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        source: &SectionSource,
        term: u64,
        section: &LogSection<'_>,
    ) {
        let SectionSource { from, link, .. } = *source;
        let is_old_allowed = cx.core.planted.has(Bug::TakesOlderTerm) && matches!(section, LogSection::Append(_));
        match (&mut self.role, *section) {
            (_, LogSection::Forward(request)) => self.incoming.add(cx, from, term, Ok(request)),
            (_, LogSection::Where) => self.incoming.add(cx, from, term, Err(source.round)),
            (LogRole::Replica(replica), _) if is_old_allowed && term < self.term => {
                let mut old = LogReplica::new();
                old.on_section(cx, &mut self.copy, link, section);
                cx.term = term;
                old.turn(cx, &mut self.copy, Some(link));
                *replica = LogReplica::new();
            }
            _ if term != self.term => {}
            (LogRole::Replica(replica), LogSection::At { round, index, promises }) if from == self.primary => {
                replica.on_promise(index, source.gaps.filter(|_| promises));
                table.for_each(self.id, |request| request.on_at(round, index));
            }
            (LogRole::Replica(replica), _) if from == self.primary => {
                replica.on_section(cx, &mut self.copy, link, section)
            }
            (LogRole::Promoting(promotion), LogSection::Standing(standing)) if cx.placement().names(from) => {
                promotion.on_standing(from, standing);
            }
            (LogRole::Promoting(promotion), LogSection::Append(append)) => {
                promotion.on_append(cx, &mut self.copy, from, &append)
            }
            (LogRole::Primary(primary), LogSection::HasReply { id }) => {
                primary.on_has_reply(cx, &self.copy, (from, id))
            }
            (LogRole::Primary(primary), section) => {
                let Some(follower) = primary.followers.get(from) else { return };
                match section {
                    LogSection::Ack(ack) => follower.on_ack(&ack, self.copy.log.last().index),
                    // A new copy would count in a promotion, and no lease binds it. It is asked again.
                    LogSection::Standing(_)
                        if !follower.counts() && cx.is_bound() && !cx.core.planted.has(Bug::MoveDoesNotWait) => {}
                    LogSection::Standing(standing) => {
                        follower.on_standing(cx, &mut self.copy.log, &standing, source.echo_round);
                        self.copy.on_sure_commit(standing.sure);
                    }
                    LogSection::PieceWanted { page, offset, len } => {
                        follower.transfer.on_wanted(cx, follower.link, (page, offset), len)
                    }
                    LogSection::PageWanted { number, disputes, only_kept, from, until, versions }
                        if cx.view.shard(from) == self.id =>
                    {
                        let (range, versions) = ((from, until), unpack_versions(versions));
                        follower.page = Some(Box::new(WantedPage { number, disputes, only_kept, range, versions }));
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }

    /// Takes an `Advance` of that term. No turn need follow.
    pub(super) fn on_advance(&mut self, cx: &mut ShardContext<'_>, (from, term): (NodeNo, u64), advance: (u64, &[u8])) {
        let is_following = matches!(&self.role, LogRole::Replica(replica) if replica.is_following());
        if is_following && (from, term) == (self.primary, self.term) {
            self.copy.on_advance(cx, advance);
        }
    }

    /// Takes a `Forward` or a `Reply` whose bytes have come in parts, for the next turn.
    #[cold]
    pub(super) fn on_long_section(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        (from, term, section): (NodeNo, u64, &LogSection<'_>),
        bytes: Vec<u8>,
    ) {
        match *section {
            LogSection::Forward(request) => self.incoming.add_owned(cx, (from, term), Ok(request), Some(bytes)),
            LogSection::Reply { id, index, kind, .. } => {
                if let Some(request) = table.get_mut(id).filter(|request| cx.view.shard(request.hash) == self.id) {
                    self.requests.on_reply(request, (LogPosition { term, index }, term == self.term), kind, bytes);
                }
            }
            _ => {}
        }
    }

    /// Writes that were not prepared may be now.
    pub(super) fn on_prepared(&mut self) {
        if let LogRole::Primary(primary) = &mut self.role {
            primary.unprepared.clear();
        }
    }

    /// Makes a record of what expiry and eviction have changed.
    pub(super) fn on_upkeep(&mut self, cx: &mut ShardContext<'_>) {
        assert!(self.as_primary().is_some(), "only a primary opens its shard");
        record_upkeep(cx, &mut self.copy);
    }

    /// Makes a part of what a batch has changed here. With a reply it is the record of the oldest admitted request.
    #[inline]
    pub(super) fn on_part(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        tag: PartTag,
        reply: Option<(u64, Vec<u8>)>,
        runner: &mut impl RequestRunner,
    ) {
        let LogRole::Primary(primary) = &mut self.role else { unreachable!("only a primary that serves is sealed") };
        match reply {
            Some(reply) => primary.record_admitted(cx, (&mut self.copy, table), tag, reply, runner),
            None => record_part(cx, &mut self.copy, tag),
        }
        if cx.store.recorder().role(self.id) == ShardRole::Closed {
            primary.choose_role(cx, &self.copy);
        }
    }

    /// The watermark is at the cut. Commits what is held up to there, and sends the replies that have waited for it.
    pub(super) fn on_cut(&mut self, cx: &mut ShardContext<'_>, table: &mut RequestTable) {
        match &mut self.role {
            _ if self.copy.log.open_parts().is_empty() => {}
            LogRole::Primary(primary) => {
                primary.commit(cx, &mut self.copy, None);
                self.release(cx, table);
            }
            LogRole::Replica(replica) => replica.on_watermark(cx, &mut self.copy),
            LogRole::Outside | LogRole::Promoting(_) => {}
        }
    }

    /// Takes back what a batch has changed here.
    pub(super) fn on_batch_undone(&mut self, cx: &mut ShardContext<'_>) {
        if let LogRole::Primary(primary) = &self.role {
            if !cx.store.recorder().untaken_changes(self.id).is_empty() {
                self.copy.undo_request(cx);
            }
            primary.choose_role(cx, &self.copy);
        }
    }

    /// Goes as far with its role as it can without running a request.
    #[inline]
    pub(super) fn settle(&mut self, cx: &mut ShardContext<'_>, table: &mut RequestTable) {
        if let LogRole::Promoting(promotion) = &mut self.role {
            self.copy.apply_slice(cx, u64::MAX);
            let is_hasty = [Bug::PromotionDoesNotWait, Bug::NewPrimaryDoesNotWait].map(|bug| cx.core.planted.has(bug));
            if (!cx.is_bound() || is_hasty.contains(&true)) && promotion.turn(cx, &mut self.copy) {
                self.role = LogRole::Primary(Primary::new(cx, &mut self.copy, &promotion.answers));
            }
        }
        match &mut self.role {
            LogRole::Replica(replica) => replica.turn(cx, &mut self.copy, self.link),
            LogRole::Primary(primary) => {
                primary.commit(cx, &mut self.copy, None);
                if !primary.admitted.is_empty() {
                    primary.refuse_outlived(cx, &mut self.copy, table);
                }
            }
            LogRole::Outside | LogRole::Promoting(_) => {}
        }
        if !matches!(self.role, LogRole::Outside) {
            self.copy.settle_return(cx);
        }
        if self.as_primary().is_some() && !self.copy.is_whole() {
            // Its store has failed. The promotion finds a better replica.
            self.end_role(cx, table);
            self.role = LogRole::Promoting(Promotion::new(cx.now.mono, NodeNo(0)));
        }
    }

    /// What the shard is on this core, and its requests.
    #[inline]
    fn route(&mut self, cx: &ShardContext<'_>) -> (RequestRoute<'_>, &mut OwnRequests) {
        let (copy, link, reachable) = (&mut self.copy, self.link, self.reachable);
        let (primary, follows, promised) = match &mut self.role {
            LogRole::Primary(primary) => (Some(primary), false, None),
            LogRole::Replica(replica) => (
                None,
                replica.is_following(),
                link.and_then(|link| replica.promised_index(&cx.core.links[link], cx.core.planted)),
            ),
            LogRole::Outside | LogRole::Promoting(_) => (None, false, None),
        };
        (RequestRoute { copy, primary, link, follows, promised, reachable }, &mut self.requests)
    }

    /// Delivers the replies of a primary whose wait is over. Returns whether one was for this core.
    #[inline]
    fn release(&mut self, cx: &mut ShardContext<'_>, table: &mut RequestTable) -> bool {
        let LogRole::Primary(Primary { waiters, followers, .. }) = &mut self.role else { return false };
        let (term, mut has_own) = (self.term, false);
        waiters.release(cx, followers, self.copy.log.commit(), &mut |id, index, kind, reply| {
            if let Some(request) = table.get_mut(id) {
                self.requests.on_reply(request, (LogPosition { term, index }, true), kind, reply);
                has_own = true;
            }
        });
        has_own
    }

    #[inline(always)]
    fn settle_early_writes(&mut self, cx: &mut ShardContext<'_>) {
        if !self.requests.early.is_empty() {
            let (log, epoch) = (self.copy.current_log(), cx.view.map.epoch);
            self.requests.early.on_commit(cx.now.mono, log, &mut cx.core.undone, epoch);
        }
    }

    /// Does all that can be done now.
    pub(super) fn turn(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        runner: &mut impl RequestRunner,
    ) {
        cx.core.stats.shard_turns += 1;
        cx.core.locks.before_turn(self.id);
        // Replies that need no other replica are ready after one pass, and a `Clear` may then let more requests run.
        for pass in 0.. {
            let before = (self.copy.log.commit(), self.copy.applied);
            self.settle(cx, table);
            if !self.release(cx, table) && pass > 0 && before == (self.copy.log.commit(), self.copy.applied) {
                break;
            }
            let has_requests = !self.incoming.is_empty() || table.oldest(self.id) != [0; LISTS];
            let primary = if let LogRole::Primary(primary) = &mut self.role { Some(primary) } else { None };
            let is_primary = primary.is_some();
            self.incoming.turn(cx, &mut self.copy, primary, runner);
            let (mut route, requests) = self.route(cx);
            requests.turn(cx, table, &mut route, runner);
            if !runner.has_time() {
                cx.core.unfinished.push(self.id);
                break;
            }
            if !is_primary || !has_requests {
                break;
            }
        }
        if runner.has_time() {
            cx.core.locks.after_turn(self.id);
        }
        if let LogRole::Primary(primary) = &mut self.role {
            primary.send(cx, &self.copy);
        }
        self.copy.note_tail(cx);
        self.settle_early_writes(cx);
        cx.core.wants_sync |= std::mem::take(&mut self.copy.log.wants_sync);
        if self.is_changing && self.filled_epoch != cx.placement().epoch && self.is_filled(cx) {
            self.filled_epoch = cx.placement().epoch;
            cx.out.filled(self.id, self.filled_epoch);
        }
    }

    /// Whether this copy has done what the next step of its placement needs from it.
    #[inline]
    fn is_filled(&self, cx: &ShardContext<'_>) -> bool {
        let (placement, me) = (cx.placement(), cx.view.me);
        if placement.stage == Stage::ReadNew {
            return (!cx.is_bound() || cx.core.planted.has(Bug::MoveDoesNotWait))
                && self.as_primary().is_some_and(|primary| primary.followers.held_by_new_set() >= primary.epoch_start);
        }
        (placement.is_filling(me) || placement.is_merging(me))
            && (self.copy.is_whole() && self.copy.log.epoch == placement.epoch
                || cx.core.planted.has(Bug::FilledTooSoon))
    }

    /// Returns whether the shard needs a turn.
    pub(super) fn on_tick(&mut self, cx: &mut ShardContext<'_>, table: &RequestTable) -> bool {
        let is_due = match &mut self.role {
            LogRole::Primary(primary) => primary.on_tick(cx, &mut self.copy),
            _ => self.copy.sync.is_some(),
        };
        self.requests.on_tick(table, self.id) || is_due || self.holds_others()
    }

    /// Why the shard needs another primary, if this replica thinks so.
    pub(super) fn doubt(&self, cx: &ShardContext<'_>) -> Option<PrimaryDoubt> {
        let reason = match &self.role {
            LogRole::Promoting(promotion) if promotion.is_hopeless => DoubtReason::Hopeless,
            LogRole::Primary(primary) if primary.needs_counted_loss() => DoubtReason::Hopeless,
            LogRole::Promoting(promotion) => DoubtReason::Behind { best: promotion.behind? },
            LogRole::Replica(_) if cx.core.links[self.link?].is_doubted(cx.now.mono) => {
                cx.placement().replicas.iter().find(|r| r.node == cx.view.me && !r.filling)?;
                DoubtReason::Silent { last: self.copy.sync.is_none().then(|| self.copy.log.last()) }
            }
            _ => return None,
        };
        Some(PrimaryDoubt { shard: self.id, term: self.term, reason })
    }

    /// Whether origins may soon repeat the requests of its last records, because its primary fails or has just failed.
    pub(super) fn awaits_repetitions(&self, links: &CoreLinks, now: Millis) -> bool {
        match self.role {
            LogRole::Replica(_) => self.link.is_some_and(|link| links[link].is_asked() || !links[link].is_alive),
            LogRole::Promoting(_) => true,
            LogRole::Primary(_) => now < self.term_began + 4 * RETRY_MS,
            LogRole::Outside => false,
        }
    }

    /// Drops committed records up to an index, and takes them out of the core's `usage`.
    pub(super) fn trim(&mut self, index: u64, usage: &mut LogUsage) {
        self.copy.log.trim(index);
        let counted = LogUsage { backlog_bytes: self.copy.log.bytes(), ..self.counted };
        usage.replace(std::mem::replace(&mut self.counted, counted), counted);
    }

    /// Brings the core's usage up to date.
    #[inline]
    pub(super) fn recount(&mut self, cx: &mut ShardContext<'_>) {
        let mut usage = LogUsage {
            backlog_bytes: self.copy.log.bytes(),
            tail_bytes: 0,
            incoming_bytes: self.incoming.bytes(),
            syncs: usize::from(self.copy.sync.as_ref().is_some_and(|sync| sync.is_running())),
        };
        if let LogRole::Primary(primary) = &mut self.role {
            primary.counted_tail = primary.tail_bytes(cx, &self.copy);
            usage.tail_bytes = primary.counted_tail;
        }
        cx.core.usage.replace(std::mem::replace(&mut self.counted, usage), usage);
    }

    pub(super) fn invariants(&self) {
        self.copy.invariants();
        assert!(
            self.as_primary().is_some() || self.copy.applied <= self.copy.log.commit(),
            "only a primary runs ahead"
        );
    }
}
