//! Sends requests again that their cores have returned for lack of memory ([`gridkv_net::returns`]): one reply at a
//! time, when the client has read the ones before. Each is admitted again.

use gridkv_engine::command::Flags;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed};
use gridkv_net::frame::Frame;
use gridkv_net::mesh::CoreId;
use gridkv_net::request::packed::Transaction;
use gridkv_net::request::{Request, StartObstacle};
use gridkv_net::returns::{self, ReturnedRequest};
use gridkv_net::ring::ConnId;
use gridkv_net::session::{MemoryVerdict, Session};

use super::limits::settle;
use super::{ClientConnection, ConnectionKind, ConnectionTable, FEW_REPLIES, live, mark};
use crate::clients::CoreParts;
use crate::cluster;

impl ConnectionTable {
    /// Takes a request that has come back.
    #[cold]
    pub(super) fn on_returned(&mut self, core: &CoreParts<'_>, id: ConnId, frame: &Frame<'_>) {
        let returned = ReturnedRequest::read(frame).expect("batches inside a node are whole");
        let Some(conn) = live(&mut self.conns, id) else {
            let may_write = core.state.borrow().blocked.pause.is_none();
            return abandon(core, &returned, may_write);
        };
        if let ConnectionKind::Resp(session) = &mut conn.kind {
            session.drain();
        }
        conn.returned_bytes += returned.bytes();
        conn.returned.push(returned);
        settle(&mut self.held, conn);
        mark(&mut self.marked, conn);
    }

    /// Sends the returned requests for the connection's next reply, if there is room for it or no hope of any. Returns
    /// whether they wait for the end of a pause.
    #[cold]
    pub(super) fn send_again(&mut self, core: &CoreParts<'_>, id: ConnId) -> bool {
        while let Some(conn) = live(&mut self.conns, id)
            && let Some(first) = conn.session().and_then(Session::first_open)
            && let Some(at) = conn.returned.iter().position(|returned| returned.slot == first)
        {
            let returned = conn.returned.remove(at);
            let obstacle = self.admit_returned(core, id, &returned);
            let conn = live(&mut self.conns, id).expect("it is seen above");
            let reserved = match obstacle {
                None => conn.reserve_for(core, returned.need),
                Some(StartObstacle::Refused(_)) => Some(0),
                Some(StartObstacle::Paused) => None,
            };
            let (Some(reserved), ConnectionKind::Resp(session)) = (reserved, &mut conn.kind) else {
                conn.returned.insert(at, returned);
                return obstacle.is_some();
            };
            session.promise(reserved);
            conn.returned_bytes -= returned.bytes();
            send(core, CoreId(returned.owner), &returned.again(reserved), |request| {
                if obstacle.is_none() { request } else { stand_in(request) }
            });
        }
        false
    }

    /// Ends the returned requests of a connection that is gone.
    pub(super) fn abandon_returned(&mut self, core: &CoreParts<'_>, id: ConnId) {
        for returned in live(&mut self.conns, id).map(|conn| std::mem::take(&mut conn.returned)).unwrap_or_default() {
            abandon(core, &returned, self.admit_returned(core, id, &returned).is_none());
        }
    }

    /// Why a returned request may not start now, if so. Its session keeps the error of one that is refused.
    #[cold]
    fn admit_returned(
        &mut self,
        core: &CoreParts<'_>,
        id: ConnId,
        returned: &ReturnedRequest,
    ) -> Option<StartObstacle> {
        let (frame, mut args) = (returned.again(0), Vec::new());
        let request = Request::read(&frame, &mut args).expect("a session has written it");
        let shared = (&mut self.questions, &mut self.unfinished, &*self.clients, &self.limits.usual);
        let (conn, state) = (live(&mut self.conns, id)?, &mut *core.state.borrow_mut());
        conn.with_session(core, state, shared, &mut self.times, |session, backplane, _| {
            let obstacle = session.admit_again(request, backplane).err();
            if let Some(StartObstacle::Refused(refusal)) = obstacle.clone() {
                session.withdraw((returned.slot, returns::index_of(&frame.head)), request, refusal, backplane);
            }
            obstacle
        })?
    }
}

impl ClientConnection {
    /// The bytes that it has reserved for the reply to a returned request; `None` if that must wait for them.
    fn reserve_for(&mut self, core: &CoreParts<'_>, need: MemoryNeed) -> Option<usize> {
        if need.bytes <= FREE_BYTES && self.out.len() <= FEW_REPLIES {
            return Some(0);
        }
        match self.memory.reserve(need, self.has_output(), core.state.borrow().now) {
            MemoryVerdict::Granted => Some(need.bytes),
            // The owner refuses it, unless its reply has become shorter.
            MemoryVerdict::Refused(_) => Some(0),
            _ => None,
        }
    }
}

/// Ends a returned request whose connection is gone. If it `may_write`, it is done like any other that was under way.
#[cold]
fn abandon(core: &CoreParts<'_>, returned: &ReturnedRequest, may_write: bool) {
    send(core, CoreId(returned.owner), &returned.again(0), |request| match request {
        Request::Command(spec, ..) if may_write && spec.flags.contains(Flags::WRITE) => request,
        Request::Set(..) | Request::Exec(..) if may_write => request,
        _ => stand_in(request),
    });
}

/// A request without an effect, by which the owner learns that a returned one has come again.
fn stand_in(request: Request<'_>) -> Request<'_> {
    Request::Version(match request {
        // It only reads, and has no shard.
        Request::Command(spec, ..) if spec.first_key == 0 => return request,
        Request::Command(spec, args, _) => spec.keys(args).next().map_or(b"", |at| args[at]),
        Request::Get(key) | Request::Set(key, ..) | Request::Delete(key) | Request::Version(key) => key,
        Request::Exec(packed, _) => {
            let mut first = None;
            Transaction::each_command(packed, |spec, args| first = first.or(spec.keys(args).next().map(|at| args[at])));
            first.unwrap_or_default()
        }
    })
}

fn send(core: &CoreParts<'_>, to: CoreId, frame: &Frame<'_>, instead: impl Fn(Request<'_>) -> Request<'_>) {
    let (state, mut args) = (&mut *core.state.borrow_mut(), Vec::new());
    let request = instead(Request::read(frame, &mut args).expect("a session has written it"));
    if to == core.id {
        cluster::begin_here(core.cluster_part, state, frame.head, request);
    } else {
        state.mesh.request_beyond(to, frame.head, request);
    }
}
