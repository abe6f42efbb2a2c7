//! What waits on a core until its log has all earlier changes, apart from the output of connections and lanes.
//!
//! Each queue is sealed with the [gate](super::gate)'s position at the end of a turn, and leaves in its order.

use futures_channel::oneshot;
use gridkv_engine::hash::KeyHash;
use gridkv_net::frame::Batch;

use super::ChangeStamp;
use super::calls::ReplyTo;
use super::gate::GatedQueue;

#[derive(Default)]
pub(crate) struct GatedWork {
    /// Replies to foreign threads.
    pub(crate) replies: GatedQueue<(Batch, ReplyTo)>,
    pub(crate) tasks: GatedQueue<oneshot::Sender<()>>,
    /// Keys that get shared copies then, unless they change again.
    pub(crate) hot_keys: GatedQueue<(KeyHash, Box<[u8]>, ChangeStamp)>,
}
