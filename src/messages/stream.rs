//! The subscriptions of an embedding application: a bounded queue between a core and any thread.
//!
//! A full queue drops its oldest messages and counts them, so the core never waits for the reader.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_lite::Stream;
use gridkv_net::budget::{ClientBudget, Reservation};

use super::CoreMessages;
use super::broker_message::BrokerMessage;
use super::post::{Parcel, PostOffice};
use super::topics::{Subscriber, TopicKind};

/// What a queue may hold.
const MOST_BACKLOG: usize = 8 << 20;
/// The same while the clients' memory is tight.
const TIGHT_BACKLOG: usize = 64 << 10;

/// A message that was published to a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChannelMessage {
    /// The channel.
    pub channel: Bytes,
    /// The pattern that matched the channel, if the subscription has patterns.
    pub pattern: Option<Bytes>,
    /// What was published.
    pub payload: Bytes,
}

impl ChannelMessage {
    fn bytes(&self) -> usize {
        2 * size_of::<Self>() + self.channel.len() + self.pattern.as_ref().map_or(0, Bytes::len) + self.payload.len()
    }
}

/// So many messages were dropped, because the [`Subscription`] was read too slowly. After a failure between nodes it is
/// an estimate of the messages that were lost. The subscription goes on with later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} messages were dropped: read the subscription faster, or check the links between the nodes")]
pub struct Lagged(pub u64);

#[derive(Default)]
struct StreamQueue {
    messages: VecDeque<ChannelMessage>,
    budget: Arc<ClientBudget>,
    /// The bytes of `messages`.
    counted: Reservation,
    dropped: u64,
    is_closed: bool,
    reader: Option<Waker>,
}

impl StreamQueue {
    fn pop(&mut self) -> Option<ChannelMessage> {
        let message = self.messages.pop_front()?;
        let bytes = self.counted.bytes() - message.bytes();
        self.budget.count(&mut self.counted, bytes);
        Some(message)
    }
}

fn lock(queue: &Mutex<StreamQueue>) -> MutexGuard<'_, StreamQueue> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The core's end of a subscription.
pub(super) struct StreamSender(Arc<Mutex<StreamQueue>>);

impl StreamSender {
    pub(super) fn send(&self, message: ChannelMessage) {
        self.change(|queue| {
            let most = if queue.budget.ease() == 0 { TIGHT_BACKLOG } else { MOST_BACKLOG };
            while queue.counted.bytes() > most && queue.pop().is_some() {
                queue.dropped = queue.dropped.saturating_add(1);
            }
            let bytes = queue.counted.bytes() + message.bytes();
            queue.budget.count(&mut queue.counted, bytes);
            queue.messages.push_back(message);
        });
    }

    /// So many messages may not have reached this node.
    pub(super) fn miss(&self, messages: u64) {
        self.change(|queue| queue.dropped = queue.dropped.saturating_add(messages));
    }

    fn change(&self, change: impl FnOnce(&mut StreamQueue)) {
        let mut queue = lock(&self.0);
        change(&mut queue);
        let reader = queue.reader.take();
        drop(queue);
        reader.into_iter().for_each(Waker::wake);
    }
}

impl Drop for StreamSender {
    fn drop(&mut self) {
        self.change(|queue| queue.is_closed = true);
    }
}

/// The messages of some channels or patterns; made by [`GridKv::subscribe`](crate::GridKv::subscribe).
///
/// A stream for any runtime. It keeps 8 MiB of unread messages; [`Lagged`] stands for older ones. Dropping it
/// unsubscribes. It ends when the node stops.
#[must_use = "dropping a subscription ends it"]
pub struct Subscription {
    queue: Arc<Mutex<StreamQueue>>,
    post: Arc<PostOffice>,
    core: u16,
    id: u64,
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription").field("unread", &lock(&self.queue).messages.len()).finish_non_exhaustive()
    }
}

impl Stream for Subscription {
    type Item = Result<ChannelMessage, Lagged>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut queue = lock(&self.queue);
        if queue.dropped > 0 {
            return Poll::Ready(Some(Err(Lagged(std::mem::take(&mut queue.dropped)))));
        }
        if queue.messages.is_empty() && !queue.is_closed {
            queue.messages.shrink_to(16);
            queue.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(queue.pop().map(Ok))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut broker_messages = Vec::new();
        BrokerMessage::EndStream(self.id).write(&mut broker_messages);
        self.post.send(self.core, Parcel { from: None, broker_messages, _counted: Reservation::default() });
    }
}

impl CoreMessages {
    /// Subscribes for the application.
    ///
    /// # Errors
    /// As for `SUBSCRIBE`.
    pub(crate) fn open_stream(&mut self, kind: TopicKind, names: &[Vec<u8>]) -> Result<Subscription, String> {
        self.check(kind, names)?;
        self.last_stream += 1;
        let id = self.last_stream;
        let queue = Arc::new(Mutex::new(StreamQueue { budget: self.budget.clone(), ..StreamQueue::default() }));
        self.streams.insert(id, StreamSender(queue.clone()));
        names.iter().for_each(|name| self.join(Subscriber::Stream(id), kind, name));
        Ok(Subscription { queue, post: self.post.clone(), core: self.here, id })
    }
}
