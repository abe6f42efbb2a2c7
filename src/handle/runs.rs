//! Writes the frames of a run of the application, and keeps it behind the writes that were given up.
//!
//! Not here: where the core sends it ([`crate::coordinate`]), and which calls join one (`pipeline.rs`, `many.rs`).

use gridkv_engine::hash::KeyHash;
use gridkv_net::frame::{Batch, FrameHead, GroupKey, NO_SLOT};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::resp::Protocol;

use super::spec_of;
use crate::GridKv;
use crate::data::LOCAL;

/// Appends a request for an inner key to the frames of a run.
pub(super) fn push_request(frames: &mut Batch, (hash, key): (KeyHash, &[u8]), request: Request<'_>) {
    let head = FrameHead { conn: LOCAL, hash: hash.0, slot: frames.len() as u32, ..FrameHead::default() };
    match request {
        Request::Get(_) => {
            let key = GroupKey { hash: hash.0, index: head.slot, bytes: key };
            frames.push_keys(&FrameHead { hash: 0, slot: NO_SLOT, ..head }, [key].into_iter());
        }
        Request::Delete(_) => {
            let words = [&b"DEL"[..], key];
            Request::Command(spec_of(&words), &words, Some(Protocol::Resp2)).write(head, frames);
        }
        request => request.write(head, frames),
    }
}

impl GridKv {
    /// Lets the calls whose futures were dropped go first: a core takes runs before the calls in its lanes. Returns
    /// false if one still waits, so that a run could pass it.
    pub(super) async fn may_send_run(&self) -> bool {
        let topology = self.topology();
        for (core, inbox) in topology.inboxes.iter().enumerate() {
            if inbox.lanes.has_dropped() && !topology.flushes.is_shared() {
                // If the node has closed, the call that goes instead says so.
                let _ = self.lead_on(CoreId(core as u16), async |_| futures_lite::future::yield_now().await).await;
                if inbox.lanes.has_dropped() {
                    return false;
                }
            }
        }
        true
    }
}
