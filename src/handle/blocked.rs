//! A blocking command of the application. Dropping its future ends the wait, and undoes a pop that nobody has seen.
//!
//! Not here: calls for threads that may block (`blocking`).

use std::sync::Arc;

use futures_channel::oneshot;
use gridkv_engine::command::Spec;
use gridkv_net::budget::Reservation;
use gridkv_net::resp::Protocol;

use crate::cores::CoreRc;
use crate::cores::inbox::CoreInbox;
use crate::data::blocked::BlockedWork;
use crate::data::blocked::call::{BlockedCall, CallTerms, Interruption};
use crate::data::blocked::callers::CallRecipient;
use crate::data::blocked::reply::AttemptReply;
use crate::{Error, GridKv};

struct AwaitedReply<'a> {
    call: Arc<BlockedCall>,
    home: &'a CoreInbox,
    reply: oneshot::Receiver<AttemptReply>,
}

impl Drop for AwaitedReply<'_> {
    fn drop(&mut self) {
        // From here on the home keeps a reply, and undoes it itself.
        self.reply.close();
        if let Ok(Some(unseen)) = self.reply.try_recv() {
            self.home.send_blocked(BlockedWork::Undo(self.call.clone(), unseen));
        } else if self.call.interrupt(Interruption::Gone) {
            self.home.send_blocked(BlockedWork::Done(self.call.clone(), None));
        }
    }
}

impl GridKv {
    /// Runs a command with the flag `blocking` and inner keys. Returns its reply as RESP2.
    pub(super) async fn block(&self, spec: &'static Spec, args: &[&[u8]], level: u32) -> Result<Vec<u8>, Error> {
        let (home, ..) = self.locate(args[spec.keys(args).next().unwrap_or(0)]);
        let terms = CallTerms { home, client: None, protocol: Protocol::Resp2, level };
        let call = BlockedCall::new((spec, args), self.topology().owners.keyspace(), terms, Reservation::default());
        let (call, (sender, reply)) = (call.map_err(Error::Reply)?, oneshot::channel());
        let mut awaited = AwaitedReply { call: call.clone(), home: &self.topology().inboxes[home.index()], reply };
        let begin =
            move |core: &CoreRc| core.state.borrow_mut().blocked.begin(call, CallRecipient::Application(sender));
        self.tell(home.index(), begin).await?;
        (&mut awaited.reply).await.map(|reply| reply.bytes).map_err(|_| Error::Closed)
    }
}
