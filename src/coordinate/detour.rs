//! A plain request whose key has moved since it was named. It runs as coordinated work, which finds the key.
//!
//! Not here: what keeps later requests behind it (`data/cold.rs`, `cluster/requests/held.rs`).

use std::panic::AssertUnwindSafe;

use futures_lite::FutureExt;
use gridkv_engine::command;
use gridkv_engine::hlc::Version;
use gridkv_engine::resp::RespToken;
use gridkv_net::frame::ReplyStatus;
use gridkv_net::request::packed::version_bytes;
use gridkv_net::request::{RemoteAnswer, Request};
use gridkv_net::resp::Protocol;

use super::{PlacedWork, WorkRound};
use crate::clients::Caller;
use crate::cores::CoreRc;
use crate::data::atomic::WorkHalt;
use crate::error::PANIC_REPLY;
use crate::users::address::{APPLICATION, ClientLabel};

/// One such request.
pub(crate) struct Detour {
    /// `None` for a `WATCH`.
    work: Option<PlacedWork>,
    /// Whether its sender wants RESP.
    is_encoded: bool,
}

/// Its reply, in the form of one that has run in place.
pub(crate) struct DetourReply {
    status: ReplyStatus,
    aux: i64,
    bytes: Vec<u8>,
    /// Whether the node or its cluster has failed to run it.
    pub(crate) has_failed: bool,
}

impl Detour {
    /// For a request with this level. The memory of a client's is limited.
    pub(crate) fn of(core: &CoreRc, request: Request<'_>, level: u32, is_client: bool) -> Detour {
        let protocol = match request {
            Request::Command(.., protocol) => protocol,
            Request::Exec(_, protocol) => Some(protocol),
            _ => None,
        };
        let client = ClientLabel { id: if is_client { u64::MAX } else { 0 }, ..APPLICATION.clone() };
        let caller = &Caller { protocol: protocol.unwrap_or(Protocol::Resp2), ..Caller::trusted(client, level) };
        let plain = |args: &[&[u8]]| {
            PlacedWork::command(core, caller, command::resolve(args).expect("it is in the table"), args)
        };
        let work = match request {
            Request::Get(key) => Some(plain(&[b"get", key])),
            Request::Set(key, value, 0) => Some(plain(&[b"set", key, value])),
            Request::Set(key, value, at) => Some(plain(&[b"set", key, value, b"pxat", at.to_string().as_bytes()])),
            Request::Delete(key) => Some(plain(&[b"del", key])),
            Request::Command(spec, args, _) => Some(PlacedWork::command(core, caller, spec, args)),
            Request::Exec(packed, _) => Some(PlacedWork::transaction(core, caller, packed)),
            Request::Version(_) => None,
        };
        Detour { work, is_encoded: protocol.is_some() }
    }

    pub(crate) async fn run(self, core: &CoreRc) -> DetourReply {
        let Some(work) = self.work else {
            // No key has this version, so the transaction fails, as it does for any watched key that moves.
            return DetourReply::new(ReplyStatus::Value, 0, &version_bytes(Version::ZERO));
        };
        let results = AssertUnwindSafe(super::run(core, &WorkRound::from([work]))).catch_unwind().await;
        match results.map_or(Err(WorkHalt::refused(PANIC_REPLY)), |mut all| all.swap_remove(0).0) {
            Ok(result) if self.is_encoded => {
                // The replies of a command's parts are merged by this number.
                let first = RespToken::take(&mut &result.reply[..]);
                let aux = if let Ok(RespToken::Integer(number)) = first { number } else { 0 };
                DetourReply { bytes: result.reply, ..DetourReply::new(ReplyStatus::Encoded, aux, b"") }
            }
            Ok(result) => DetourReply::scalar(&result.reply),
            Err(halt) => {
                let has_failed = match &halt {
                    WorkHalt::Error(error) => error.is_outage(),
                    halt => !matches!(halt, WorkHalt::AllShards(_) | WorkHalt::TooLarge),
                };
                let text = halt.into_text();
                DetourReply { has_failed, ..DetourReply::new(ReplyStatus::Error, 0, text.as_bytes()) }
            }
        }
    }
}

impl DetourReply {
    fn new(status: ReplyStatus, aux: i64, bytes: &[u8]) -> DetourReply {
        DetourReply { status, aux, bytes: bytes.to_vec(), has_failed: false }
    }

    /// From one value in RESP2.
    fn scalar(mut reply: &[u8]) -> DetourReply {
        match RespToken::take(&mut reply) {
            Ok(RespToken::Status(_)) => DetourReply::new(ReplyStatus::Done, 0, b""),
            Ok(RespToken::Error(text)) => DetourReply::new(ReplyStatus::Error, 0, text),
            Ok(RespToken::Integer(number)) => DetourReply::new(ReplyStatus::Integer, number, b""),
            Ok(RespToken::Bulk(value)) => DetourReply::new(ReplyStatus::Value, 0, value),
            _ => DetourReply::new(ReplyStatus::Nil, 0, b""),
        }
    }

    pub(crate) fn answer(&self) -> RemoteAnswer<'_> {
        RemoteAnswer { status: self.status, aux: self.aux, bytes: &self.bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_value_in_resp_becomes_its_status_and_bytes() {
        use ReplyStatus::*;
        let replies = ["+OK\r\n", "-ERR no\r\n", ":-7\r\n", "$3\r\na\r\n\r\n", "$0\r\n\r\n", "$-1\r\n"];
        let read = replies.map(|reply| DetourReply::scalar(reply.as_bytes())).map(|it| (it.status, it.aux, it.bytes));
        let wanted =
            [(Done, 0, ""), (Error, 0, "ERR no"), (Integer, -7, ""), (Value, 0, "a\r\n"), (Value, 0, ""), (Nil, 0, "")];
        assert_eq!(read, wanted.map(|(status, aux, bytes)| (status, aux, bytes.as_bytes().to_vec())));
    }
}
