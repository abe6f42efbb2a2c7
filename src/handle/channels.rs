//! Publish and subscribe for the application.
//!
//! Not here: the stream, and how messages travel (`messages/`).

use futures_lite::StreamExt;

use super::blocking::{Blocking, block_on};
use crate::commands::messages;
use crate::messages::topics::TopicKind;
use crate::{ChannelMessage, Error, GridKv, Lagged, Subscription, clock};

impl GridKv {
    /// Sends a message to the subscribers of a channel on all nodes, Redis clients included. Returns their number.
    ///
    /// Each gets it at most once, and after the messages whose calls on this node have returned before.
    ///
    /// # Errors
    /// [`Error::Reply`] if the message is too long; [`Error::Closed`].
    pub async fn publish(&self, channel: impl AsRef<[u8]>, payload: impl AsRef<[u8]>) -> Result<usize, Error> {
        let (channel, payload) = (channel.as_ref().to_vec(), payload.as_ref().to_vec());
        // One core for all calls keeps their order.
        let sent = self.task_on(0, move |handle| async move {
            messages::publish(handle.core(), TopicKind::Channel, &channel, &payload).await
        });
        sent.await?.map_err(|why| Error::from_reply(why.as_bytes()))
    }

    /// Subscribes to channels. Returns when all nodes in reach know of it. `docs/MESSAGES.md` has the guarantees.
    ///
    /// ```
    /// # futures_lite::future::block_on(async {
    /// use futures_lite::StreamExt;
    ///
    /// # let db = gridkv::GridKv::builder().start_async().await?;
    /// let mut news = db.subscribe(["news"]).await?;
    /// db.publish("news", "hello").await?;
    /// match news.next().await {
    ///     Some(Ok(message)) => assert_eq!(message.payload, "hello"),
    ///     Some(Err(gridkv::Lagged(missed))) => eprintln!("{missed} messages were dropped"),
    ///     None => eprintln!("the node has stopped"),
    /// }
    /// # db.close().await
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// A name is too long, or the memory for clients has no room; [`Error::Closed`].
    pub async fn subscribe(&self, channels: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<Subscription, Error> {
        self.open_stream(TopicKind::Channel, copies(channels)).await
    }

    /// As [`GridKv::subscribe`], for all channels that match patterns such as `news.*`. A message comes once for each
    /// pattern that matches.
    ///
    /// # Errors
    /// The same.
    pub async fn subscribe_patterns(
        &self,
        patterns: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Subscription, Error> {
        self.open_stream(TopicKind::Pattern, copies(patterns)).await
    }

    async fn open_stream(&self, kind: TopicKind, names: Vec<Vec<u8>>) -> Result<Subscription, Error> {
        let opened = self.task_on(clock::random_seed() as usize % self.cores(), move |handle| async move {
            let stream = handle.core().state.borrow_mut().messages.open_stream(kind, &names);
            messages::confirmed(handle.core()).await;
            stream
        });
        opened.await?.map_err(|why| Error::from_reply(why.as_bytes()))
    }
}

fn copies(names: impl IntoIterator<Item: AsRef<[u8]>>) -> Vec<Vec<u8>> {
    names.into_iter().map(|name| name.as_ref().to_vec()).collect()
}

impl Blocking {
    /// See [`GridKv::publish`].
    ///
    /// # Errors
    /// The same.
    pub fn publish(&self, channel: impl AsRef<[u8]>, payload: impl AsRef<[u8]>) -> Result<usize, Error> {
        block_on(self.db.publish(channel, payload))
    }

    /// See [`GridKv::subscribe`].
    ///
    /// # Errors
    /// The same.
    pub fn subscribe(&self, channels: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<BlockingSubscription, Error> {
        block_on(self.db.subscribe(channels)).map(BlockingSubscription)
    }

    /// See [`GridKv::subscribe_patterns`].
    ///
    /// # Errors
    /// The same.
    pub fn subscribe_patterns(
        &self,
        patterns: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<BlockingSubscription, Error> {
        block_on(self.db.subscribe_patterns(patterns)).map(BlockingSubscription)
    }
}

/// A [`Subscription`] as an iterator, which waits for each message.
#[derive(Debug)]
#[must_use = "dropping a subscription ends it"]
pub struct BlockingSubscription(Subscription);

impl Iterator for BlockingSubscription {
    type Item = Result<ChannelMessage, Lagged>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.0.next())
    }
}
