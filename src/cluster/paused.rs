//! The requests that wait while the cluster switches to the replicated log. Pure.
//!
//! They have not begun, so either mode can run them, and their time limit starts when they do. They begin in the order
//! of their arrival: a new request stays behind those that wait.
//!
//! Not here: when the pause ends (`docs/internals/protocols/switch.md`).

use std::collections::VecDeque;

use gridkv_engine::Millis;
use gridkv_net::frame::{Batch, Frame};

use crate::cluster::requests::Origin;

/// How long a request waits. The voters end a pause within three seconds, if this node can reach them.
const PATIENCE_MS: Millis = 5000;
/// Requests that wait, and their bytes, from which on no further one is read.
const MAX_REQUESTS: usize = 8192;
const MAX_BYTES: usize = 32 << 20;

/// The reply to a request that has waited in vain.
pub(crate) const STILL_PAUSED: &str = "CLUSTERDOWN the cluster is switching to the replicated log, and this node has \
    not heard the outcome; nothing was done (what to do: gridkv-node admin status)";

/// A request that waits.
pub(crate) struct PausedRequest {
    /// Its one frame.
    pub(crate) batch: Batch,
    pub(crate) origin: Origin,
    until: Millis,
}

#[derive(Default)]
pub(crate) struct PausedRequests {
    /// Whether the map makes requests wait.
    pub(crate) is_pausing: bool,
    waiting: VecDeque<PausedRequest>,
    bytes: usize,
}

impl PausedRequests {
    /// Whether a new request has to wait.
    #[inline]
    pub(crate) fn holds(&self) -> bool {
        self.is_pausing || !self.waiting.is_empty()
    }

    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.len() < MAX_REQUESTS && self.bytes < MAX_BYTES
    }

    #[cold]
    pub(crate) fn push(&mut self, now: Millis, frame: &Frame<'_>, origin: Origin) {
        let mut batch = Batch::new();
        batch.push(frame.head, frame.kind, &[frame.payload]);
        self.bytes += batch.bytes().len();
        self.waiting.push_back(PausedRequest { batch, origin, until: now + PATIENCE_MS });
    }

    /// The next request to begin; during the pause, the next one that has waited in vain.
    pub(crate) fn pop(&mut self, now: Millis) -> Option<PausedRequest> {
        self.waiting.front().filter(|first| !self.is_pausing || first.until <= now)?;
        self.waiting.pop_front().inspect(|request| self.bytes -= request.batch.bytes().len())
    }
}

#[cfg(test)]
mod tests {
    use gridkv_net::frame::{FrameHead, FrameKind, HEAD_LEN};

    use super::*;

    fn push(paused: &mut PausedRequests, now: Millis, payload: &[u8]) {
        let frame = Frame { kind: FrameKind::Get, head: FrameHead::default(), payload, payload_at: HEAD_LEN };
        paused.push(now, &frame, Origin::Here);
    }

    fn pop(paused: &mut PausedRequests, now: Millis) -> Option<Vec<u8>> {
        paused.pop(now).map(|request| request.batch.frames().next().unwrap().unwrap().payload.to_vec())
    }

    #[test]
    fn requests_keep_their_order_and_wait_within_bounds() {
        let mut paused = PausedRequests { is_pausing: true, ..PausedRequests::default() };
        push(&mut paused, 0, b"first");
        push(&mut paused, 10, b"second");
        push(&mut paused, 10, &vec![0; MAX_BYTES]);
        assert!(!paused.has_room() && pop(&mut paused, PATIENCE_MS - 1).is_none());
        assert_eq!([(); 2].map(|()| pop(&mut paused, PATIENCE_MS)), [Some(b"first".to_vec()), None]);
        paused.is_pausing = false;
        assert_eq!(pop(&mut paused, PATIENCE_MS).unwrap(), b"second");
        assert!(paused.holds(), "a new request must not overtake the last one");
        assert!(pop(&mut paused, PATIENCE_MS).is_some() && !paused.holds() && paused.has_room());
    }
}
