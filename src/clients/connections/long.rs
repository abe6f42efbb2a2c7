//! Long replies: the client's core computes and encodes them from frozen views, in slices, as the socket drains.
//!
//! The slot of such a reply stays open until its end, and its session begins nothing new meanwhile.
//!
//! A computation begins when the memory for clients has room for its result. A view costs nothing at first, but keeps
//! what later writes replace. So it counts as its client's memory once it has waited [`FREE_LOOKS`] times for that
//! client, which is closed if there is no room. Either counts for a quarter of that memory at most, so that a
//! collection of any size can be read. The store counts what the view really keeps, and a client that has waited so
//! long is also closed if a full store needs that memory.
//!
//! A computed reply without room for its first piece becomes an error. Any other has begun, so its client is closed.
//!
//! A long reply of the replicated log is encoded already. It only goes in pieces, and counts wholly from the start.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use gridkv_engine::Millis;
use gridkv_engine::buffer::LONG;
use gridkv_engine::reply::LongReply;
use gridkv_net::budget::{ClientBudget, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::Frame;
use gridkv_net::resp::Writer;
use gridkv_net::ring::ConnId;
use gridkv_net::session::Session;

use super::limits::settle;
use super::{ClientConnection, ConnectionKind, Connections, live, mark};
use crate::clients::CoreParts;
use crate::data::pace::LONG_WORK_SLICE;
use crate::data::replies::error_reply;
use crate::data::terms::{PIECE, ReplyTerms};
use crate::error::PANIC_REPLY;

/// Looks of the background task, which takes ten in a second.
const FREE_LOOKS: u8 = 10;

/// A reply that is not written to its end.
pub(crate) struct UnfinishedReply {
    pub(super) conn: ConnId,
    pub(super) slot: u32,
    /// What the owner of the key has written of it.
    head: Vec<u8>,
    rest: LongReply,
    reserved: Reservation,
    /// Whether `reserved` covers the bytes that it has yet to write.
    is_counted: bool,
    /// Whether a part of it may have gone to its client, so that no error can take its place.
    has_begun: bool,
    /// How often its client was seen with unread output.
    looks: u8,
}

impl UnfinishedReply {
    pub(crate) fn new(conn: ConnId, slot: u32, rest: LongReply) -> UnfinishedReply {
        let (reserved, is_counted, has_begun) = (Reservation::default(), rest.is_encoded(), !rest.is_computed());
        UnfinishedReply { conn, slot, head: Vec::new(), rest, reserved, is_counted, has_begun, looks: 0 }
    }

    /// One of which the owner of its key has written `head`.
    pub(crate) fn behind(
        conn: ConnId,
        slot: u32,
        (head, rest): (Vec<u8>, LongReply),
        budget: &Arc<ClientBudget>,
    ) -> Self {
        let mut reply = UnfinishedReply { head, ..UnfinishedReply::new(conn, slot, rest) };
        if reply.rest.is_encoded() {
            budget.count(&mut reply.reserved, reply.rest.held_bytes());
        }
        reply
    }

    /// The memory that it has not reserved.
    fn need(&self, budget: &ClientBudget) -> Option<MemoryNeed> {
        (self.reserved.bytes() == 0).then(|| MemoryNeed::of(self.rest.held_bytes().min(budget.limit() / 4)))
    }

    fn can_go_on(&self, conn: &ClientConnection, budget: &ClientBudget) -> bool {
        let has_room = |need| !self.rest.is_computed() || budget.has_room(&self.reserved, need, Urgency::Next);
        matches!(&conn.kind, ConnectionKind::Resp(session) if session.first_open() == Some(self.slot))
            && conn.out.len() < PIECE
            && self.need(budget).is_none_or(has_room)
    }
}

impl Connections {
    /// Takes the answer of a key's owner, of which the frame has the beginning.
    pub(crate) fn answer_long(&mut self, core: &CoreParts<'_>, frame: &Frame<'_>, rest: LongReply) {
        let id = ConnId::from_bits(frame.head.conn);
        match live(&mut self.table.conns, id).and_then(|conn| conn.session()).is_some_and(Session::is_sequenced) {
            true => self.table.answer_run(core, id, (frame, Some(rest))),
            false => self.answer_in_part(frame.head.conn, frame.head.slot, frame.payload, rest),
        }
    }

    /// As [`Connections::made`], but a long reply is copied in parts. So its session cannot look into it.
    pub(crate) fn made_for_parts(&mut self, id: ConnId, slot: u32, bytes: Vec<u8>) {
        if bytes.len() >= LONG && live(&mut self.table.conns, id).is_some_and(|conn| conn.session().is_some()) {
            self.answer_in_part(id.to_bits(), slot, &[], LongReply::whole(bytes));
        } else {
            self.made(id, slot, bytes.into());
        }
    }

    /// As [`Connections::answer_long`] for one that belongs to no run, of which `head` is written.
    pub(super) fn answer_in_part(&mut self, conn: u64, slot: u32, head: &[u8], rest: LongReply) {
        let id = ConnId::from_bits(conn);
        let Some(conn) = live(&mut self.table.conns, id) else { return };
        let ConnectionKind::Resp(session) = &mut conn.kind else { return };
        session.drain();
        let reply = UnfinishedReply::behind(id, slot, (head.to_vec(), rest), &self.table.budget);
        if reply.rest.is_encoded() {
            // Counted twice, a few such replies would leave no room for small requests.
            session.redeem(slot, reply.reserved.bytes());
            settle(&mut self.table.held, conn);
        }
        self.table.unfinished.push_back(reply);
    }

    pub(super) fn can_continue_replies(&mut self) -> bool {
        let table = &mut self.table;
        table
            .unfinished
            .iter()
            .any(|it| live(&mut table.conns, it.conn).is_none_or(|conn| it.can_go_on(conn, &table.budget)))
    }

    /// Works on the long replies in turn, for one slice. Returns whether any got further.
    #[inline(never)]
    pub(super) fn continue_replies(&mut self, core: &CoreParts<'_>) -> bool {
        let Connections { ring, table, .. } = self;
        let (until, mut any) = (Instant::now() + LONG_WORK_SLICE, false);
        for _ in 0..table.unfinished.len() {
            let Some(mut reply) = table.unfinished.pop_front() else { break };
            let Some(conn) = live(&mut table.conns, reply.conn) else { continue };
            conn.has_long_reply = true;
            let need = reply.need(&table.budget).filter(|_| reply.rest.is_computed());
            if !reply.can_go_on(conn, &table.budget)
                || need.is_some_and(|need| !table.budget.grant(&mut reply.reserved, need, Urgency::Next))
            {
                table.unfinished.push_back(reply);
                continue;
            }
            let (mut terms, start) = (ReplyTerms::for_stream(&table.budget), conn.out.len());
            let written = catch_unwind(AssertUnwindSafe(|| write_slice(&mut reply, conn, &mut terms, until)));
            let mut written = written.unwrap_or_else(|_| {
                core.state.borrow_mut().metrics.panics += 1;
                Err(PANIC_REPLY.to_owned())
            });
            let mut error = Vec::new();
            if let (Err(why), false) = (&written, reply.has_begun) {
                conn.out.truncate(start);
                (error, written) = (error_reply(why), Ok(false));
            }
            reply.has_begun |= conn.out.len() > start;
            if terms.string_in_parts > reply.reserved.bytes() {
                table.budget.count(&mut reply.reserved, terms.string_in_parts);
            }
            reply.is_counted |= terms.string_in_parts > 0;
            (any, conn.client.last_active) = (true, core.state.borrow().now);
            settle(&mut table.held, conn);
            mark(&mut table.marked, conn);
            match written {
                Ok(true) => table.unfinished.push_back(reply),
                Ok(false) => {
                    (conn.has_long_reply, conn.long_reply_bytes) = (false, 0);
                    table.on_made(core, reply.conn, reply.slot, error.into());
                }
                Err(why) => {
                    if let Some(left_out) = table.greedy.due(conn.client.last_active) {
                        tracing::warn!(client = %conn.client.label.addr, why, left_out, "closed a client within a long reply");
                    }
                    ring.port().close(reply.conn);
                }
            }
            if Instant::now() >= until {
                break;
            }
        }
        any
    }

    /// Charges slow clients for their views. Returns whether a turn may have work.
    pub(crate) fn close_slow_readers(&mut self, now: Millis) -> bool {
        let Connections { ring, table, .. } = self;
        for reply in &table.unfinished {
            live(&mut table.conns, reply.conn).into_iter().for_each(|conn| conn.long_reply_bytes = 0);
        }
        for reply in &mut table.unfinished {
            let Some(conn) = live(&mut table.conns, reply.conn).filter(|conn| conn.sending > 0) else { continue };
            conn.long_reply_bytes += reply.reserved.bytes();
            reply.looks = reply.looks.saturating_add(u8::from(conn.out.len() >= PIECE));
            // Its client may have more to write before it reads.
            mark(&mut table.marked, conn);
            if reply.looks < FREE_LOOKS {
                continue;
            }
            let (need, is_burden) = (reply.need(&table.budget), reply.rest.is_burden());
            if is_burden || need.is_some_and(|need| !table.budget.grant(&mut reply.reserved, need, Urgency::Next)) {
                if let Some(left_out) = table.greedy.due(now) {
                    let client = &conn.client.label.addr;
                    let setting = if is_burden { "maxmemory" } else { "maxmemory_clients" };
                    tracing::warn!(%client, setting, left_out, "closed a client that reads a large collection slowly");
                }
                ring.port().close(reply.conn);
            }
        }
        !table.unfinished.is_empty()
    }
}

/// Returns whether there is more, or why the reply cannot be ended.
fn write_slice(
    reply: &mut UnfinishedReply,
    conn: &mut ClientConnection,
    terms: &mut ReplyTerms<'_>,
    until: Instant,
) -> Result<bool, String> {
    let ConnectionKind::Resp(session) = &conn.kind else { return Ok(false) };
    let Some(protocol) = session.first_heard() else { return Ok(false) };
    conn.out.extend_from_slice(&std::mem::take(&mut reply.head));
    // A reply that has its memory already may be what has used up the budget.
    let may_fail = !reply.is_counted;
    while terms.write(&mut Writer::new(protocol, &mut conn.out), may_fail, |out| reply.rest.write_next(out))? {
        if conn.out.len() >= PIECE || Instant::now() >= until {
            return Ok(true);
        }
    }
    Ok(false)
}
