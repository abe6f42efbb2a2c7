//! One core's table of who listens to what: its own subscribers by name, all others as a count for each neighbour.
//!
//! Invariant: each topic has a subscriber or a count, and each subscriber a topic. So nothing stays of a closed client.
//!
//! Not here: telling the neighbours (`broker`).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use gridkv_engine::command::glob::GlobPattern;

/// What the tables take for a topic besides its name, and for a subscription.
const PER_TOPIC: usize = 192;
pub(super) const PER_SUBSCRIPTION: usize = 64;
const KINDS: usize = 10;

/// A namespace of topics. The numbers travel between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKind {
    Channel = 0,
    Pattern = 1,
    Sharded = 2,
    /// One topic without a name: the keys that change.
    Changes = 3,
    /// One topic without a name: the commands of this node.
    Monitor = 4,
    /// The invalidations that are redirected to a client. Its id is the name.
    Redirect = 5,
    /// A key that clients of this core have read.
    Key = 6,
    /// A beginning of keys that clients of this core track.
    Prefix = 7,
    /// The events of the Sentinel port. Each core publishes them for its own clients.
    SentinelChannel = 8,
    SentinelPattern = 9,
}

impl TopicKind {
    pub(super) const ALL: [TopicKind; KINDS] = {
        use TopicKind::{
            Changes, Channel, Key, Monitor, Pattern, Prefix, Redirect, SentinelChannel, SentinelPattern, Sharded,
        };
        [Channel, Pattern, Sharded, Changes, Monitor, Redirect, Key, Prefix, SentinelChannel, SentinelPattern]
    };
    /// Those of publish and subscribe.
    pub(crate) const OF_CHANNELS: [TopicKind; 3] = [TopicKind::Channel, TopicKind::Pattern, TopicKind::Sharded];

    /// Whether clients publish to topics of this kind.
    pub(super) fn is_published(self) -> bool {
        matches!(self, TopicKind::Channel | TopicKind::Sharded)
    }

    /// The kind that a command of publish and subscribe is about.
    pub(crate) fn of_command(name: &str) -> TopicKind {
        match name {
            "psubscribe" | "punsubscribe" => TopicKind::Pattern,
            "spublish" | "ssubscribe" | "sunsubscribe" | "pubsub|shardchannels" | "pubsub|shardnumsub" => {
                TopicKind::Sharded
            }
            _ => TopicKind::Channel,
        }
    }

    /// What takes its place at the Sentinel port.
    pub(super) fn at_sentinel(self) -> Option<TopicKind> {
        match self {
            TopicKind::Channel => Some(TopicKind::SentinelChannel),
            TopicKind::Pattern => Some(TopicKind::SentinelPattern),
            _ => None,
        }
    }

    pub(super) fn is_pattern(self) -> bool {
        matches!(self, TopicKind::Pattern | TopicKind::SentinelPattern)
    }

    pub(super) fn crosses_nodes(self) -> bool {
        self <= TopicKind::Changes || self == TopicKind::Redirect
    }

    pub(super) fn crosses_cores(self) -> bool {
        self <= TopicKind::Redirect
    }

    /// Bytes that a topic takes on one core.
    pub(super) fn bytes_of(self, name: &[u8]) -> usize {
        let compiled = match self.is_pattern() {
            true if name.contains(&b'?') || name.contains(&b'[') => 64 * name.len() + (8 << 10),
            true => 24 * name.len() + PER_TOPIC,
            false => 0,
        };
        PER_TOPIC + name.len() + compiled
    }
}

/// A receiver on this core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subscriber {
    Connection(u64),
    Stream(u64),
}

/// Another broker: that of a sibling, or of the first core of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Neighbour {
    Core(u16),
    Node(u16),
}

impl Neighbour {
    pub(super) fn is_node(self) -> bool {
        matches!(self, Neighbour::Node(_))
    }

    /// Whether it hears through this core of what comes `from` there; `None` is this core itself.
    pub(super) fn hears(self, from: Option<Neighbour>) -> bool {
        from.is_none_or(|from| from.is_node() != self.is_node())
    }
}

#[derive(Debug, Default)]
pub(super) struct Topic {
    /// Sorted.
    pub(super) subscribers: Vec<Subscriber>,
    /// No count is 0.
    pub(super) counts: Vec<(Neighbour, u32)>,
    glob: Option<Box<GlobPattern>>,
}

impl Topic {
    /// The subscribers here, and those behind the neighbours that are meant.
    pub(super) fn count(&self, is_meant: impl Fn(Neighbour) -> bool) -> usize {
        let others = self.counts.iter().filter(|(behind, _)| is_meant(*behind));
        self.subscribers.len() + others.map(|(_, count)| *count as usize).sum::<usize>()
    }
}

pub(super) type TopicName = Rc<[u8]>;

/// The arrays go by [`TopicKind`].
#[derive(Debug, Default)]
pub(crate) struct Topics {
    by_name: [BTreeMap<TopicName, Topic>; KINDS],
    by_subscriber: [BTreeMap<Subscriber, BTreeSet<TopicName>>; KINDS],
    bytes: [usize; KINDS],
}

impl Topics {
    pub(super) fn of_kind(&self, kind: TopicKind) -> &BTreeMap<TopicName, Topic> {
        &self.by_name[kind as usize]
    }

    pub(crate) fn names(&self, kind: TopicKind) -> impl ExactSizeIterator<Item = &[u8]> {
        self.of_kind(kind).keys().map(|name| &**name)
    }

    /// The subscribers of exactly this topic, wherever they are.
    pub(crate) fn count(&self, kind: TopicKind, name: &[u8]) -> usize {
        self.of_kind(kind).get(name).map_or(0, |topic| topic.count(|_| true))
    }

    /// The topics of one subscriber.
    pub(crate) fn of(&self, subscriber: Subscriber, kind: TopicKind) -> impl ExactSizeIterator<Item = &Rc<[u8]>> {
        self.by_subscriber[kind as usize].get(&subscriber).map(BTreeSet::iter).unwrap_or_default()
    }

    pub(super) fn subscribers(&self, kind: TopicKind) -> impl Iterator<Item = Subscriber> {
        self.by_subscriber[kind as usize].keys().copied()
    }

    /// The topics that a message reaches, each with its pattern if it is one.
    pub(super) fn matching(&self, kind: TopicKind, name: &[u8]) -> impl Iterator<Item = (Option<&[u8]>, &Topic)> {
        let patterns = match kind {
            TopicKind::Channel => self.of_kind(TopicKind::Pattern).iter(),
            TopicKind::SentinelChannel => self.of_kind(TopicKind::SentinelPattern).iter(),
            _ => Default::default(),
        };
        let patterns = patterns.filter(move |(_, topic)| topic.glob.as_ref().is_some_and(|glob| glob.matches(name)));
        let exact = self.of_kind(kind).get(name).map(|topic| (None, topic));
        exact.into_iter().chain(patterns.map(|(pattern, topic)| (Some(&**pattern), topic)))
    }

    /// Bytes of the tracked keys, which can be dropped at any time.
    pub(super) fn key_bytes(&self) -> usize {
        self.bytes[TopicKind::Key as usize]
    }

    /// Bytes of all other topics.
    pub(crate) fn subscription_bytes(&self) -> usize {
        self.bytes.iter().sum::<usize>() - self.key_bytes()
    }

    /// Those of them that belong to the Sentinel port.
    pub(super) fn sentinel_bytes(&self) -> usize {
        self.bytes[TopicKind::SentinelChannel as usize..].iter().sum()
    }

    /// Adds or removes a subscription. Returns whether that is a change.
    pub(super) fn set(&mut self, subscriber: Subscriber, kind: TopicKind, name: &[u8], is_on: bool) -> bool {
        let name = self.edit(kind, name, |topic| match topic.subscribers.binary_search(&subscriber) {
            Err(at) if is_on => topic.subscribers.insert(at, subscriber),
            Ok(at) if !is_on => _ = topic.subscribers.remove(at),
            _ => {}
        });
        let own = self.by_subscriber[kind as usize].entry(subscriber).or_default();
        let is_changed = if is_on { own.insert(name) } else { own.remove(&name) };
        if own.is_empty() {
            self.by_subscriber[kind as usize].remove(&subscriber);
        }
        is_changed
    }

    pub(super) fn set_count(&mut self, behind: Neighbour, kind: TopicKind, name: &[u8], count: u32) {
        self.edit(kind, name, |topic| {
            topic.counts.retain(|(known, _)| *known != behind);
            topic.counts.extend((count > 0).then_some((behind, count)));
        });
    }

    /// Changes a topic, which is made and removed as needed. Returns the table's copy of its name.
    fn edit(&mut self, kind: TopicKind, name: &[u8], change: impl FnOnce(&mut Topic)) -> TopicName {
        let (topics, bytes) = (&mut self.by_name[kind as usize], &mut self.bytes[kind as usize]);
        let shared = topics.get_key_value(name).map_or_else(|| name.into(), |(known, _)| known.clone());
        let topic = topics.entry(Rc::clone(&shared)).or_insert_with(|| {
            *bytes += kind.bytes_of(name);
            Topic::default()
        });
        *bytes -= topic.subscribers.len() * PER_SUBSCRIPTION;
        change(topic);
        *bytes += topic.subscribers.len() * PER_SUBSCRIPTION;
        topic.subscribers.shrink_to(2 * topic.subscribers.len());
        if topic.subscribers.is_empty() && topic.counts.is_empty() {
            *bytes -= kind.bytes_of(name);
            topics.remove(name);
        } else if kind.is_pattern() {
            topic.glob.get_or_insert_with(|| Box::new(GlobPattern::new(name)));
        }
        shared
    }
}
