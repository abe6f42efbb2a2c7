//! This node's present incarnation: its entry for the map, its cluster, its number, and the newest map that it knows.
//!
//! Every message names these, so all parts of the control plane send through [`OwnIncarnation`]. Only `joining` and the
//! hub change it.

use std::net::SocketAddr;
use std::sync::Arc;

use gridkv_engine::Millis;
use xxhash_rust::xxh3::xxh3_64;

use super::events::ControlOutput;
use super::message::{Body, Envelope, Sender, Ticket};
use crate::ids::{NodeNo, Now};
use crate::map::{Candidate, Map, NodeStorage, Standing};

/// How long a cluster or its voters must be silent before this node takes them for gone.
pub(super) const SILENT_MS: Millis = 10_000;

#[derive(Debug)]
pub(super) struct OwnIncarnation {
    about: Candidate,
    /// This node's number of shards.
    shards: u16,
    /// 0 while it knows no cluster.
    cluster: u64,
    /// This incarnation's number; 0 before it is admitted.
    me: NodeNo,
    map: Option<Arc<Map>>,
    /// Differs between processes.
    seed: u64,
}

/// The boot of an incarnation that follows another one in the same process. It is not stored on disk, so the next
/// process may count from an earlier incarnation. It must not arrive at the same number: others would take it for this
/// incarnation, whose data it does not have.
fn following(boot: u64, seed: u64) -> u64 {
    boot.saturating_add(2 + (seed & 0xf_ffff))
}

impl OwnIncarnation {
    /// An incarnation that is not admitted yet. `map` is the last one that a former incarnation adopted.
    pub(super) fn new(about: Candidate, shards: u16, cluster: u64, map: Option<Map>, seed: u64) -> OwnIncarnation {
        OwnIncarnation { about, shards, cluster, me: NodeNo(0), map: map.map(Arc::new), seed }
    }

    pub(super) fn about(&self) -> &Candidate {
        &self.about
    }

    pub(super) fn shards(&self) -> u16 {
        self.shards
    }

    pub(super) fn cluster(&self) -> u64 {
        self.cluster
    }

    pub(super) fn me(&self) -> NodeNo {
        self.me
    }

    pub(super) fn is_member(&self) -> bool {
        self.me != NodeNo(0)
    }

    pub(super) fn map(&self) -> Option<&Arc<Map>> {
        self.map.as_ref()
    }

    /// The map, if it names this incarnation.
    pub(super) fn map_as_member(&self) -> Option<&Arc<Map>> {
        self.map().filter(|_| self.is_member())
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    pub(super) fn epoch(&self) -> u64 {
        self.map.as_ref().map_or(0, |map| map.epoch)
    }

    /// This node's seat, if it was ever admitted.
    pub(super) fn seat(&self) -> Option<NodeNo> {
        self.map.as_ref()?.seat_of(self.about.id)
    }

    /// The peer address of an incarnation in the map.
    pub(super) fn address_of(&self, no: NodeNo) -> Option<SocketAddr> {
        self.map.as_ref()?.member(no).map(|member| member.about.peer)
    }

    /// Whether this node knows a cluster that has no other active member.
    pub(super) fn is_alone(&self) -> bool {
        self.map.as_ref().is_some_and(|map| map.members.iter().all(|m| m.no == self.me || m.standing == Standing::Lost))
    }

    /// A number that no other incarnation has: see [`crate::register::Ballot::incarnation`].
    pub(super) fn ballot_incarnation(&self) -> u64 {
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(&self.about.id.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.about.boot.to_le_bytes());
        bytes[24..].copy_from_slice(&self.seed.to_le_bytes());
        xxh3_64(&bytes)
    }

    pub(super) fn envelope(&self, body: Body) -> Vec<u8> {
        let Candidate { id, boot, peer, .. } = self.about;
        let (cluster, shards) = (self.cluster, self.shards);
        let sender = Sender { cluster, shards, id, boot, no: self.me, peer, epoch: self.epoch() };
        Envelope { sender, body }.encode()
    }

    pub(super) fn send(&self, to: SocketAddr, body: Body, out: &mut ControlOutput) {
        out.messages.push((to, self.envelope(body)));
    }

    /// Sends a new ticket to the incarnation `boot` at that address.
    pub(super) fn send_ticket(&self, now: Now, to: SocketAddr, boot: u64, out: &mut ControlOutput) {
        let ticket = Ticket { boot: self.about.boot, at: now.mono };
        self.send(to, Body::JoinAgain { boot, ticket }, out);
    }

    /// Checks whether a sender may belong to our cluster.
    pub(super) fn fits(&self, sender: &Sender) -> Result<(), String> {
        if sender.cluster != 0 && self.cluster != 0 && sender.cluster != self.cluster {
            return Err(format!(
                "this node belongs to cluster {:016x}, not {:016x}: correct the seeds, or move the directory of one of them away",
                self.cluster, sender.cluster
            ));
        }
        if sender.shards != self.shards {
            return Err(format!(
                "the cluster has {} shards and the node {}: start it with --shards {0}",
                self.shards, sender.shards
            ));
        }
        Ok(())
    }

    /// Sets the cluster that this incarnation wants to join or found; 0 for none.
    pub(super) fn set_cluster(&mut self, cluster: u64) {
        self.cluster = cluster;
    }

    /// Takes a later boot if that map would never admit the present one. Returns whether it did.
    pub(super) fn outlive(&mut self, map: &Map) -> bool {
        let Candidate { id, boot, peer, .. } = self.about;
        let last = map.last_life_of(id).filter(|last| !self.is_member() && last.about.peer == peer);
        // Its former incarnation began when the clock was ahead, or this one was given up before the node heard of it.
        let last = last.filter(|last| last.about.boot > boot || last.about.boot == boot && last.is_over());
        if let Some(last) = last {
            self.about.boot = following(last.about.boot, self.seed);
        }
        last.is_some()
    }

    /// This incarnation's number in that map.
    pub(super) fn number_in(&self, map: &Map) -> Option<NodeNo> {
        map.life_of(self.about.id).filter(|m| m.about.boot == self.about.boot).map(|m| m.no)
    }

    /// Takes a chosen map, and the number that it gives this incarnation. Returns the map before.
    pub(super) fn on_map(&mut self, map: Arc<Map>) -> Option<Arc<Map>> {
        self.cluster = map.cluster;
        self.me = self.number_in(&map).unwrap_or(NodeNo(0));
        self.map.replace(map)
    }

    /// Gossip says that the cluster has given up this incarnation, before a map does. The cores stop serving.
    pub(super) fn on_expelled(&mut self, out: &mut ControlOutput) {
        self.me = NodeNo(0);
        if let Some(map) = &self.map {
            out.adopt = Some((map.clone(), NodeNo(0)));
        }
    }

    /// Becomes the next incarnation of the same process. Its boot is also above `former`, that of an incarnation which
    /// gossip names.
    pub(super) fn rejoin(&mut self, now: Now, former: u64) {
        self.about.boot = now.wall.max(following(self.about.boot.max(former), self.seed));
        if self.about.storage.lasts() {
            self.about.storage = NodeStorage::UsedDisk;
        }
    }

    pub(super) fn invariants(&self) {
        assert!(self.me == NodeNo(0) || self.map.as_ref().is_some_and(|map| map.member(self.me).is_some()));
    }
}
