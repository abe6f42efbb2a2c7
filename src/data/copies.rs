//! Asks the store whether the long copies and tables of a request are prepared, in whichever form the request has come.
//!
//! Until they are, a client's request waits in its session, another core's in its lane, and any other with the
//! [cold](crate::data::cold) ones.
//!
//! Not here: which copies a command makes, and the work for them (the engine).

use gridkv_engine::buffer::{ArgumentNeed, LONG, LONG_TABLE};
use gridkv_engine::command::{self, CommandId};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::Store;
use gridkv_net::frame::{Frame, FrameKind};
use gridkv_net::request::Request;

/// Whether the request may run; then run it in this turn. `None` if it makes no long copies.
#[inline]
pub(crate) fn prepare(store: &mut Store, request: &Request<'_>) -> Option<bool> {
    match *request {
        Request::Command(spec, args, _) if spec.may_copy_much(args, store) => spec.prepare_copies(args, store),
        Request::Command(..) | Request::Version(_) | Request::Exec(..) => None,
        Request::Set(_, value, _) if value.len() < LONG && !store.has_long_strings() => None,
        Request::Get(_) | Request::Delete(_) if !store.has_long_strings() => None,
        Request::Get(key) => as_command(store, CommandId::GET, &[b"get", key]),
        Request::Set(key, value, 0) => as_command(store, CommandId::SET, &[b"set", key, value]),
        Request::Set(key, value, _) => as_command(store, CommandId::SET, &[b"set", key, value, b"pxat", b"1"]),
        Request::Delete(key) => as_command(store, CommandId::DEL, &[b"del", key]),
    }
}

#[inline]
pub(crate) fn has_long_table(frame: &Frame<'_>) -> bool {
    frame.kind == FrameKind::Command && frame.head.a as usize >= LONG_TABLE
}

/// Whether the arguments of a frame must not be read yet, because they are very many and their table is not ready.
#[inline]
pub(crate) fn awaits_table(store: &mut Store, frame: &Frame<'_>) -> bool {
    has_long_table(frame) && {
        let need = ArgumentNeed { count: frame.head.a as usize, tables: 1, bytes: frame.payload.len() };
        !store.prepare_arguments(Some(store.keyspace().shard(KeyHash(frame.head.hash))), need)
    }
}

fn as_command(store: &mut Store, id: CommandId, args: &[&[u8]]) -> Option<bool> {
    command::by_id(id)?.prepare_copies(args, store)
}
