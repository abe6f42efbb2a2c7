//! Sends requests again that their cores have returned for lack of memory ([`gridkv_net::returns`]): one reply at a
//! time, when the client has read the ones before.

use gridkv_engine::command::Flags;
use gridkv_net::budget::FREE_BYTES;
use gridkv_net::frame::Frame;
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::returns::ReturnedRequest;
use gridkv_net::ring::ConnId;
use gridkv_net::session::MemoryVerdict;

use super::limits::settle;
use super::{ClientConnection, ConnectionKind, ConnectionTable, FEW_REPLIES, live, mark};
use crate::clients::CoreParts;
use crate::cluster;

impl ConnectionTable {
    /// Takes a request that has come back.
    #[cold]
    pub(super) fn on_returned(&mut self, core: &CoreParts<'_>, id: ConnId, frame: &Frame<'_>) {
        let returned = ReturnedRequest::read(frame).expect("batches inside a node are whole");
        let Some(conn) = live(&mut self.conns, id) else { return abandon(core, &returned) };
        if let ConnectionKind::Resp(session) = &mut conn.kind {
            session.drain();
        }
        conn.returned_bytes += returned.bytes();
        conn.returned.push(returned);
        settle(&mut self.held, conn);
        mark(&mut self.marked, conn);
    }
}

/// Sends the returned requests for the connection's next reply, if there is room for it or no hope of any.
#[cold]
pub(super) fn send_again(core: &CoreParts<'_>, conn: &mut ClientConnection) {
    let is_ahead = conn.has_output();
    let ConnectionKind::Resp(session) = &mut conn.kind else { return };
    while let Some(at) = conn.returned.iter().position(|returned| Some(returned.slot) == session.first_open()) {
        let need = conn.returned[at].need;
        let reserved = if need.bytes <= FREE_BYTES && conn.out.len() <= FEW_REPLIES {
            0
        } else {
            match conn.memory.reserve(need, is_ahead, core.state.borrow().now) {
                MemoryVerdict::Granted => need.bytes,
                // The owner refuses it, unless its reply has become shorter.
                MemoryVerdict::Refused(_) => 0,
                _ => return,
            }
        };
        session.promise(reserved);
        let returned = conn.returned.remove(at);
        conn.returned_bytes -= returned.bytes();
        send(core, CoreId(returned.owner), &returned.again(reserved), |request| request);
    }
}

/// Ends a returned request whose connection is gone. A write is done like any other that was under way. Of a read,
/// the owner only has to learn that it came again.
#[cold]
pub(super) fn abandon(core: &CoreParts<'_>, returned: &ReturnedRequest) {
    send(core, CoreId(returned.owner), &returned.again(0), |request| match request {
        Request::Get(key) => Request::Version(key),
        Request::Command(spec, args, _) if !spec.flags.contains(Flags::WRITE) && spec.first_key != 0 => {
            Request::Version(spec.keys(args).next().map_or(b"", |at| args[at]))
        }
        other => other,
    });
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
