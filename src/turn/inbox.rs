//! The step of a turn that serves the inbox: requests of foreign threads, and messages of other cores.
//!
//! Not here: how a thread sends and waits ([`crate::handle`]), and what a request does ([`crate::data::serve`]).

use std::rc::Rc;
use std::time::{Duration, Instant};

use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::KeyStamp;
use gridkv_net::frame::Mark;

use super::{control, peers};
use crate::clock::unix_ms;
use crate::cores::Core;
use crate::cores::inbox::{CoreMessage, Listen};
use crate::data::cold::{self, ReplyWay};
use crate::data::exchange::ReplyTo;
use crate::data::{CoreState, buffers, serve};

/// Most messages served per turn.
const INBOX_PER_TURN: usize = 256;
/// The longest time for which a core that is awake lets callers join an exchange.
const LINGER: Duration = Duration::from_micros(20);
/// Limits for preallocating the replies to a foreign thread: frames, and the expected bytes of each.
const MOST_ROOM: usize = 1024;
const EXPECTED_REPLY: usize = 64;
/// Replies to several callers share a buffer up to this size. So a large value has its buffer nearly for itself.
const JOINT_REPLIES: usize = 8 << 10;

/// A stamp of a key, if it has this value: a later request may have changed or evicted it. A store with values on disk
/// gives none, because it might have to read there.
fn stamp_if_stored(state: &mut CoreState, hash: KeyHash, key: &[u8], value: &[u8]) -> Option<KeyStamp> {
    let stamp = state.store.stamp(hash, key).filter(|_| !state.store.entries().is_tiered())?;
    (state.store.peek_string(hash, key, state.now).ok()??.value == value).then_some(stamp)
}

impl Core {
    /// Whether to serve the inbox in this turn. A message that others may still join waits until its sender calls, or
    /// for [`LINGER`].
    #[inline]
    pub(super) fn is_inbox_due(&self) -> bool {
        self.signal.take_post() || self.signal.has_unhurried() && self.has_lingered()
    }

    fn has_lingered(&self) -> bool {
        let now = Instant::now();
        let since = self.lingers.get().unwrap_or(now);
        self.lingers.set(Some(since));
        now.duration_since(since) >= LINGER.min(self.spin)
    }

    /// Serves the messages that are there now. Later ones have their own signal.
    pub(super) fn serve_inbox(self: &Rc<Self>, has_read_clock: bool) {
        self.signal.take_unhurried();
        self.lingers.set(None);
        self.stopping.set(self.topology.lifecycle.is_stopping());
        if !has_read_clock {
            // A thread asks because its cached value has expired: an old time would bring that value back.
            self.state.borrow_mut().now = unix_ms();
        }
        // A task that was spawned with glommio directly has left them.
        self.met.borrow_mut().clear();
        self.take_shares();
        for work in self.topology.inboxes[self.id.index()].take_blocked() {
            self.state.borrow_mut().blocked.push(work);
        }
        let waiting = self.inbox.len();
        if waiting > INBOX_PER_TURN {
            self.signal.post();
        }
        for _ in 0..waiting.min(INBOX_PER_TURN) {
            let Ok(message) = self.inbox.try_recv() else { break };
            match message {
                CoreMessage::Requests(reply) => self.serve_exchange(reply),
                CoreMessage::CacheHits(hits) => self.on_cache_hits(&hits),
                CoreMessage::Run(f) => {
                    self.visits.set(self.visits.get() + 1);
                    f(self);
                }
                CoreMessage::Listen(listen) => self.listen(*listen),
                CoreMessage::TakeLink(handed) => peers::take_link(self, *handed),
                CoreMessage::News(news) => peers::on_news(self, news),
                CoreMessage::Control(input) => control::on_input(self, *input),
            }
        }
    }

    fn serve_exchange(&self, mut reply: ReplyTo) {
        let state = &mut *self.state.borrow_mut();
        if !state.solo {
            let mut part = self.cluster_part.borrow_mut();
            let part = part.as_mut().expect("a core that is not solo has a part in a cluster");
            let mut now = None;
            let (requests, _) = reply.take_requests(|hash, key| {
                part.log()?.stamp(*now.get_or_insert_with(|| part.now()), &mut state.store, hash, key)
            });
            state.metrics.record_foreign(requests.len());
            return part.begin_group(state, requests, reply);
        }
        let (requests, is_joint) = reply.take_requests(|hash, key| state.store.stamp(hash, key));
        state.metrics.record_foreign(requests.len());
        if state.cold.may_hold(&state.store) && state.cold.must_any_wait(&mut state.store, &requests)
            || !cold::is_prepared(&mut state.store, state.now, &requests)
        {
            return state.cold.keep_all(&mut state.store, requests, ReplyWay::Thread(reply));
        }
        let (mut from, stop_at) = (Mark::default(), if is_joint { JOINT_REPLIES } else { usize::MAX });
        let replies = loop {
            let mut replies = buffers::take();
            replies.reserve(requests.len().min(MOST_ROOM), EXPECTED_REPLY);
            replies.prefetch(requests.len() * EXPECTED_REPLY * 3);
            let Some(rest) = serve::batch(&mut state.serving(None), &requests, from, stop_at, &mut replies) else {
                break replies;
            };
            reply.add(replies);
            from = rest;
        };
        reply.stamp_written(&requests, |hash, key, value| stamp_if_stored(state, hash, key, value));
        buffers::keep(requests);
        if state.gate.may_shut() {
            state.foreign.push((replies, reply));
        } else {
            reply.send(replies);
        }
    }

    /// Starts to listen for clients.
    fn listen(&self, Listen { addresses, done }: Listen) {
        let listened = self.connections.borrow_mut().as_mut().map_or(Ok(()), |all| all.listen(addresses));
        let _ = done.send(listened);
    }
}
