//! The cursors of `FT.AGGREGATE`. The first core of a node keeps their rows, in the memory for clients.
//!
//! The id of a cursor names its node as that of a client does, so that any node of a cluster can pass `FT.CURSOR` on.
//! Only the user who has made a cursor can read it.

use std::time::{Duration, Instant};

use data_encoding::BASE64;
use gridkv_cluster::ids::NodeNo;
use gridkv_engine::reply::Reply;
use gridkv_net::budget::{MemoryNeed, Reservation, Urgency};
use gridkv_net::resp::{Protocol, Writer};
use gridkv_search::{AggregateCursor, ReplyValue, SearchMeter};

use super::{NamedIndex, SearchCall, replies};
use crate::clients::id_at_node;
use crate::clock::random_seed;
use crate::commands::inquiries::{CursorOrder, Inquiry, ask_about_clients};
use crate::commands::{Answered, Refused, SYNTAX, integer, word};
use crate::cores::CoreRc;
use crate::cores::gather::{ASK_ANOTHER, on_core};
use crate::cores::indexes::OpenCursor;
use crate::cores::indexes::pacing::SlicedTask;

/// Of one node.
const MOST_CURSORS: usize = 1024;
/// Of a page that goes to another node.
const MOST_PASSED_BYTES: usize = 8 << 20;
/// For so long a cursor keeps its place while a page is made.
const FOR_PAGE: Duration = Duration::from_secs(60);

const BUSY: &str = "TRYAGAIN another connection reads this cursor";
const NOT_FOUND: &str = "Cursor not found";
const SILENT: &str = "UNKNOWN the node of this cursor does not answer, and a page may be lost: aggregate anew";
const TOO_MANY: &str = "ERR this node has 1024 open cursors: read them to their end, or send FT.CURSOR DEL";
const TOO_LONG: &str = "ERR a page of another node's cursor may have 8 MiB, and this one is lost: ask for fewer rows";

/// The first page of an aggregation. Its other rows stay here.
pub(super) async fn open(
    call: SearchCall<'_>,
    index: &NamedIndex,
    rows: AggregateCursor,
    is_resp3: bool,
) -> Result<ReplyValue, Refused> {
    let (core, mut memory) = (call.core, Reservation::default());
    let (budget, need) = (core.state.borrow().mesh.budget().clone(), MemoryNeed::of(rows.memory_bytes()));
    if !budget.grant(&mut memory, need, Urgency::Next) {
        return Err(budget.refusal(&memory, need).into());
    }
    let id = id_at_node(core.replicated_log().map_or(NodeNo(0), |log| log.view().me), random_seed());
    let owner = (index.id, call.caller.user_name().to_owned());
    let order = CursorOrder { cursor: id, is_resp3, ..CursorOrder::default() };
    let place = OpenCursor { rows: None, owner, idle_until: Instant::now() + FOR_PAGE };
    let take_place = move |core: &CoreRc| {
        let mut cursors = core.indexes.cursors.borrow_mut();
        (cursors.len() < MOST_CURSORS).then(|| drop(cursors.insert(id, place))).is_some()
    };
    let has_place = on_core(core, 0, take_place).await.ok_or(ASK_ANOTHER)?;
    let (page, is_done) = turn_page(core, (rows, memory), &order).await?;
    if has_place || is_done { Ok(page) } else { Err(TOO_MANY.into()) }
}

/// Makes the next page, and tells whether it is the last. The other rows go back to their place, unless that was
/// deleted meanwhile.
async fn turn_page(
    core: &CoreRc,
    (mut rows, memory): (AggregateCursor, Reservation),
    order: &CursorOrder,
) -> Result<(ReplyValue, bool), Refused> {
    let (id, mut meter) = (order.cursor, SearchMeter::default());
    let page = SlicedTask::new(core).run(rows.next_page(order.count, id, order.is_resp3, &mut meter)).await;
    let (is_done, idle_until) = (rows.is_done(), Instant::now() + Duration::from_millis(rows.max_idle_ms()));
    let put_back = move |core: &CoreRc| {
        let mut cursors = core.indexes.cursors.borrow_mut();
        match cursors.get_mut(&id) {
            Some(cursor) if !is_done => (cursor.rows, cursor.idle_until) = (Some((rows, memory)), idle_until),
            _ => drop(cursors.remove(&id)),
        }
    };
    on_core(core, 0, put_back).await.ok_or(ASK_ANOTHER)?;
    Ok((page, is_done))
}

/// The reply to an order; `None` if this node has no such cursor.
async fn follow(core: &CoreRc, order: &CursorOrder) -> Result<Option<ReplyValue>, Refused> {
    let (id, owner, deletes) = (order.cursor, order.owner.clone(), order.deletes);
    let take = move |core: &CoreRc| {
        let mut cursors = core.indexes.cursors.borrow_mut();
        let cursor = cursors.get_mut(&id).filter(|it| it.owner == owner && Instant::now() < it.idle_until)?;
        cursor.idle_until = Instant::now() + FOR_PAGE;
        Some(if deletes { cursors.remove(&id)?.rows } else { cursor.rows.take() })
    };
    match on_core(core, 0, take).await.ok_or(ASK_ANOTHER)? {
        None => Ok(None),
        Some(_) if deletes => Ok(Some(ReplyValue::Simple("OK"))),
        Some(None) => Err(BUSY.into()),
        Some(Some(rows)) => Ok(Some(turn_page(core, rows, order).await?.0)),
    }
}

/// `FT.CURSOR READ index id [COUNT rows]`, and `FT.CURSOR DEL index id`.
pub(super) async fn answer(call: SearchCall<'_>, out: &mut Writer<'_>) -> Answered {
    let (core, args, deletes) = (call.core, call.args, word(call.args[1], "del"));
    let count = match &args[4..] {
        _ if !deletes && !word(args[1], "read") => return Err("ERR FT.CURSOR has only READ and DEL".into()),
        [] => None,
        [option, count] if !deletes && word(option, "count") => {
            Some(usize::try_from(integer(count)?).map_err(|_| "ERR COUNT must not be negative")?)
        }
        _ => return Err(SYNTAX.into()),
    };
    let owner = (call.index(args[2])?.id, call.caller.user_name().to_owned());
    let cursor = u64::try_from(integer(args[3])?).map_err(|_| NOT_FOUND)?;
    let order = CursorOrder { cursor, owner, deletes, count, is_resp3: out.is_resp3() };
    if let Some(reply) = follow(core, &order).await? {
        SlicedTask::new(core).run(replies::write(reply, out)).await;
        return Ok(());
    }
    let ask = |order| ask_about_clients::<Result<String, String>>(core, [cursor], Inquiry::Cursor(order));
    let Ok(answers) = ask(order.clone()).await else {
        // Its reader must not go on behind a page that was lost on the way.
        let _ = ask(CursorOrder { deletes: true, ..order }).await;
        return Err(SILENT.into());
    };
    let answer = answers.into_iter().find_map(read_answer);
    let missing = if deletes { "Cursor does not exist" } else { NOT_FOUND };
    let reply = BASE64.decode(answer.ok_or(missing)??.as_bytes()).map_err(|_| super::wire::UNREADABLE)?;
    out.encoded(&reply);
    Ok(())
}

/// What a node has answered to [`Inquiry::Cursor`]; `None` if it lacks the cursor. Between nodes an error is a text.
fn read_answer(answer: Result<String, String>) -> Option<Result<String, String>> {
    (answer.as_ref().err().map(String::as_str) != Some(NOT_FOUND)).then_some(answer)
}

/// See [`Inquiry::Cursor`].
pub(in crate::commands) async fn continue_for_peer(core: &CoreRc, order: CursorOrder) -> Result<String, String> {
    let reply = follow(core, &order).await.map_err(|why| why.to_string())?.ok_or(NOT_FOUND)?;
    let (protocol, mut bytes) = (if order.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 }, Vec::new());
    SlicedTask::new(core).run(replies::write(reply, &mut Writer::new(protocol, &mut bytes))).await;
    if bytes.len() > MOST_PASSED_BYTES {
        // Its reader must not go on behind the rows that it has missed.
        core.indexes.cursors.borrow_mut().remove(&order.cursor);
        return Err(TOO_LONG.to_owned());
    }
    Ok(BASE64.encode(&bytes))
}
