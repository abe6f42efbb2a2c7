//! What stands in for `search/` in a program that was built without the feature `search`.
//!
//! Such a node still keeps the definitions of its cluster, and passes them on.

use gridkv_engine::command::Spec;
use gridkv_net::budget::Reservation;
use gridkv_net::resp::Writer;

use super::Answered;
use super::inquiries::CursorOrder;
use crate::clients::Caller;
use crate::cores::CoreRc;

const HERE: &str = "ERR this program has no search: turn on the feature `search` of the crate gridkv";
const THERE: &str = "ERR a node with some of the keys has no search: turn on the feature `search` of the crate gridkv";

pub(super) async fn answer(_: &CoreRc, _: &Caller, _: &Spec, _: &[&[u8]], _: &mut Writer<'_>) -> Answered {
    Err(HERE.into())
}

pub(super) async fn answer_peer(_: &CoreRc, _: &[u8], _: &mut Reservation) -> Result<Vec<u8>, String> {
    Err(THERE.to_owned())
}

pub(super) async fn continue_for_peer(_: &CoreRc, _: CursorOrder) -> Result<String, String> {
    Err(THERE.to_owned())
}
