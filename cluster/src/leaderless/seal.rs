//! The last work of this mode: makes the copies of each shard equal, while nothing else changes them.
//!
//! ```text
//!   first replica ── Digest ──▶ each other replica      all equal its own: the shard is done
//!                 ◀─ exchange what differs ──▶          otherwise; then it asks again
//! ```
//!
//! A sealed core takes no write, delivers no hint and purges nothing: the hub sees to that. So a copy only gains
//! entries of other copies, and never gets beyond their union. If each replica has had the same digest at some moment,
//! that is the union's, and none changes again. The age of an answer does not matter.
//!
//! A digest does not tell an expired entry from its tombstone. So the wall clock stands still for a sealed store:
//! [`Sealing::wall`] bounds what it has taken for expired.
//!
//! Not here: when a core is sealed, and what follows (`switch.rs`).

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::digest::Digest;
use gridkv_engine::hash::ShardId;

use crate::ids::NodeNo;
use crate::leaderless::context::Context;
use crate::leaderless::sync::{Bucket, Kind, Progress, Session, Shared, SyncStats, differing};
use crate::leaderless::wire::{Ask, Message};
use crate::outbox::Class;
use crate::planted::Bug;

/// Marks the operation numbers of sealing. The questions for digests have no other bit.
pub(crate) const SEAL: u64 = 3 << 60;

/// When a digest is asked for again. A peer may adopt the map a few milliseconds later.
const AGAIN_MS: Millis = 10;
/// Shards whose digests are asked for at a time, and exchanges at a time.
const ASKED_AT_ONCE: usize = 256;
const EXCHANGES_AT_ONCE: usize = 16;
/// Exchanges for each replica of a shard, after which its copies are left unequal: one has no room, or refuses an entry
/// below its floor.
const EXCHANGES_PER_PEER: usize = 4;

/// A shard whose copies are not known to be equal.
#[derive(Debug)]
struct UnequalShard {
    /// The other replicas, each with its last digest.
    peers: Vec<(NodeNo, Option<Digest>)>,
    ask_at: Millis,
    exchange: Option<Box<Session>>,
    exchanges_left: usize,
}

#[derive(Debug)]
pub(crate) struct Sealing {
    /// The wall clock when the core was sealed.
    pub(crate) wall: Millis,
    /// Whether the store was told to keep expired entries. One that shares no shard may go on serving.
    pub(crate) stops_expiry: bool,
    /// Shards of which this node is the first replica, and that nobody was asked about yet.
    unasked: Vec<ShardId>,
    unequal: BTreeMap<ShardId, UnequalShard>,
    /// Shards that were left unequal.
    given_up: usize,
    exchanges: usize,
    begun: u64,
    bucket: Bucket,
}

impl Sealing {
    /// Begins to compare.
    pub(crate) fn new(cx: &mut Context<'_>) -> Sealing {
        let is_first = |shard: &ShardId| match cx.view.map.placement(*shard).replicas[..] {
            [first, _, ..] => first.node == cx.view.me && !cx.planted.has(Bug::SwitchesUnequal),
            _ => false,
        };
        let is_shared = |shard| cx.view.map.placement(ShardId(shard)).replicas.len() > 1;
        let stops_expiry = cx.view.owned.clone().any(is_shared);
        let mut seal = Sealing {
            wall: cx.now.wall,
            stops_expiry,
            unasked: cx.view.owned.clone().map(ShardId).filter(is_first).collect(),
            unequal: BTreeMap::new(),
            given_up: 0,
            exchanges: 0,
            begun: 0,
            // Clients wait for it, so it has no limit.
            bucket: Bucket::new(1 << 40),
        };
        if stops_expiry {
            cx.store.keep_expired(true);
        }
        seal.ask_further(cx);
        seal
    }

    /// Whether all copies are equal of the shards that this core compares.
    pub(crate) fn is_done(&self) -> bool {
        self.unasked.is_empty() && self.unequal.is_empty() && self.given_up == 0
    }

    fn ask_further(&mut self, cx: &mut Context<'_>) {
        while self.unequal.len() < ASKED_AT_ONCE
            && let Some(shard) = self.unasked.pop()
        {
            let peers: Vec<_> = cx.view.map.placement(shard).replicas[1..].iter().map(|r| (r.node, None)).collect();
            let exchanges_left = EXCHANGES_PER_PEER * peers.len();
            let mut state = UnequalShard { peers, ask_at: 0, exchange: None, exchanges_left };
            state.ask(cx, shard);
            self.unequal.insert(shard, state);
        }
    }

    /// An answer to a question of sealing.
    pub(crate) fn on_answer(&mut self, cx: &mut Context<'_>, from: NodeNo, message: &Message<'_>) {
        let Ask { op, shard, epoch, .. } = message.ask();
        let Some(state) = self.unequal.get_mut(&shard).filter(|_| epoch == cx.view.map.placement(shard).epoch) else {
            return;
        };
        if op != SEAL {
            return self.exchange(cx, shard, |session, cx, shared| session.on_answer(cx, shared, from, message));
        }
        let (Message::Digested(_, digest, _), None) = (message, &state.exchange) else { return };
        let Some((_, known)) = state.peers.iter_mut().find(|(node, _)| *node == from) else { return };
        *known = Some(*digest);
        let own = cx.store.entries().digest(shard);
        let is_equal = state.peers.iter().all(|(_, known)| *known == Some(own));
        if is_equal || *digest != own && state.exchanges_left == 0 {
            self.given_up += usize::from(!is_equal);
            self.unequal.remove(&shard);
            self.ask_further(cx);
        } else if *digest != own && self.exchanges < EXCHANGES_AT_ONCE {
            (self.begun, self.exchanges) = (self.begun + 1, self.exchanges + 1);
            let mut session = Session::new(Kind::Seal, shard, epoch, from, Session::number(SEAL, self.begun));
            session.list(cx, differing(&own, digest));
            (state.exchange, state.exchanges_left) = (Some(Box::new(session)), state.exchanges_left - 1);
            self.exchange(cx, shard, |session, cx, shared| Some(session.go(cx, shared)));
        }
    }

    /// Gives an input to the exchange of a shard, if it has one.
    fn exchange(
        &mut self,
        cx: &mut Context<'_>,
        shard: ShardId,
        input: impl FnOnce(&mut Session, &mut Context<'_>, &mut Shared<'_>) -> Option<Progress>,
    ) {
        let Some(state) = self.unequal.get_mut(&shard) else { return };
        let Some(session) = &mut state.exchange else { return };
        let shared = &mut Shared { bucket: &mut self.bucket, stats: &mut SyncStats::default() };
        if input(session, cx, shared).is_some_and(|progress| progress != Progress::Going) {
            // It may have brought this copy to the digest that the peer had. Only an answer ends a shard.
            state.peers.iter_mut().filter(|(node, _)| *node == session.peer).for_each(|(_, known)| *known = None);
            (state.exchange, self.exchanges) = (None, self.exchanges - 1);
            state.ask(cx, shard);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Millis> {
        self.unequal.values().map(UnequalShard::next_deadline).min()
    }

    pub(crate) fn on_deadline(&mut self, cx: &mut Context<'_>) {
        let due = self.unequal.iter().filter(|(_, state)| state.next_deadline() <= cx.now.mono);
        for shard in due.map(|(shard, _)| *shard).collect::<Vec<_>>() {
            match self.unequal.get_mut(&shard).filter(|state| state.exchange.is_none()) {
                Some(state) => state.ask(cx, shard),
                None => self.exchange(cx, shard, |session, cx, shared| Some(session.on_deadline(cx, shared))),
            }
        }
    }

    pub(crate) fn invariants(&self) {
        let sessions = || self.unequal.values().flat_map(|state| &state.exchange);
        assert_eq!(sessions().count(), self.exchanges);
        assert!(self.exchanges <= EXCHANGES_AT_ONCE && self.unequal.len() <= ASKED_AT_ONCE, "sealing is bounded");
        sessions().for_each(|session| session.invariants());
    }
}

impl UnequalShard {
    /// Asks the replicas that are not known to equal this one.
    fn ask(&mut self, cx: &mut Context<'_>, shard: ShardId) {
        let own = Some(cx.store.entries().digest(shard));
        let to: Vec<NodeNo> = self.peers.iter().filter(|(_, known)| *known != own).map(|(node, _)| *node).collect();
        let ask = Ask { op: SEAL, shard, epoch: cx.view.map.placement(shard).epoch, left_ms: 0 };
        cx.out.send(&to, Class::Background, &Message::Digest(ask));
        self.ask_at = cx.now.mono + AGAIN_MS;
    }

    fn next_deadline(&self) -> Millis {
        self.exchange.as_ref().map_or(self.ask_at, |session| session.next_deadline())
    }
}
