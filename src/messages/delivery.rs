//! Gives a message to the subscribers of this core. It is encoded once for each topic that it reaches.

use bytes::Bytes;
use gridkv_engine::reply::Reply;
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::session::Push;

use super::CoreMessages;
use super::stream::ChannelMessage;
use super::topics::{Subscriber, TopicKind};

/// The connections of a core. One that has ended takes nothing.
pub(crate) trait PushSink {
    fn push(&mut self, conn: u64, push: Push<'_>);
    /// Lets the replies behind a slot leave.
    fn confirm(&mut self, conn: u64, slot: u32);
    /// Closes a connection that may have missed a message.
    fn disconnect(&mut self, conn: u64);
}

impl CoreMessages {
    pub(super) fn deliver(
        &self,
        (kind, name, body): (TopicKind, &[u8], &[u8]),
        buffer: &mut Vec<u8>,
        sink: &mut impl PushSink,
    ) {
        for (pattern, topic) in self.topics().matching(kind, name).filter(|(_, topic)| !topic.subscribers.is_empty()) {
            let push = match (kind, pattern) {
                (TopicKind::Monitor, _) => Push::Line(body),
                (TopicKind::Redirect, _) => Push::Invalidation(body),
                (TopicKind::Sharded, _) => message(&[b"smessage", name, body], buffer),
                (_, Some(pattern)) => message(&[b"pmessage", pattern, name, body], buffer),
                (_, None) => message(&[b"message", name, body], buffer),
            };
            let (mut shared, copy) = (None, Bytes::copy_from_slice);
            for subscriber in &topic.subscribers {
                match subscriber {
                    Subscriber::Connection(conn) => sink.push(*conn, push),
                    Subscriber::Stream(id) => {
                        let make =
                            || ChannelMessage { channel: copy(name), pattern: pattern.map(copy), payload: copy(body) };
                        self.streams[id].send(shared.get_or_insert_with(make).clone());
                    }
                }
            }
        }
    }
}

fn message<'a>(words: &[&[u8]], buffer: &'a mut Vec<u8>) -> Push<'a> {
    Push::Message(&array(words, buffer)[1..])
}

/// Replaces the content of `buffer` by an encoded array.
pub(super) fn array<'a>(words: &[&[u8]], buffer: &'a mut Vec<u8>) -> &'a [u8] {
    buffer.clear();
    let mut writer = Writer::new(Protocol::Resp2, buffer);
    writer.array(words.len());
    words.iter().for_each(|word| writer.bulk(word));
    buffer
}
