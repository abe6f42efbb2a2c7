//! A fault among cores that rest, at the end of a calm world.
//!
//! The clients stop, and three seconds later the primary of a shard falls silent. It must be replaced as fast as if
//! each link had a heartbeat of its own.

use gridkv_engine::hash::ShardId;

use super::LogEvent;
use crate::history::Rule;
use crate::world::{MS, What, World};

/// The time without clients.
const QUIET: u64 = 3000 * MS;
/// How long a failover may take.
const FAILOVER: u64 = 750 * MS;

/// How a primary falls silent.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum QuietFault {
    Frozen,
    /// Nothing that its node sends arrives.
    Mute,
    /// Nothing that its core sends arrives, but the heartbeats do. One request waits for it, at any node.
    SilentLinks,
}

/// An event of this file.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum QuietEvent {
    Fault,
    /// The shard must have left this term.
    Replaced(ShardId, u64, QuietFault),
}

/// What a world knows about its quiet end.
#[derive(Debug, Default)]
pub(super) struct QuietEnd {
    pub(super) has_begun: bool,
    /// The node and the core whose messages are lost.
    silent: Option<(usize, usize)>,
}

impl World {
    pub(super) fn begin_quiet(&mut self) {
        self.log.quiet.has_begun = true;
        self.push(QUIET, What::Log(LogEvent::Quiet(QuietEvent::Fault)));
    }

    /// Whether a message of a node about a shard is lost, because the links of its core are silent.
    pub(in crate::world) fn is_silenced(&self, node: usize, shard: ShardId) -> bool {
        let is_meant = |(silent, core)| silent == node && self.nodes[node].core_of(shard.0) == Some(core);
        !self.healed && self.log.quiet.silent.is_some_and(is_meant)
    }

    pub(super) fn on_quiet_event(&mut self, event: QuietEvent) {
        match event {
            QuietEvent::Fault => self.silence_a_primary(),
            QuietEvent::Replaced(shard, term, fault) if self.newest.placement(shard).term() == term => {
                self.violate(
                    Rule::Served,
                    format!("shard {} of an idle cluster keeps its primary: {fault:?}", shard.0),
                );
            }
            QuietEvent::Replaced(..) => {}
        }
    }

    fn silence_a_primary(&mut self) {
        self.end_calm();
        let shards = self.log_options().shards.clone();
        let shard = ShardId(*self.random.pick(&shards));
        let placement = self.newest.placement(shard);
        let (term, (node, _)) = (placement.term(), self.incarnations[&placement.primary]);
        let fault = *self.random.pick(&[QuietFault::Frozen, QuietFault::Mute, QuietFault::SilentLinks]);
        match fault {
            QuietFault::Frozen => {
                let state = &mut self.nodes[node];
                (state.paused_until, state.stood_until) = (self.time + 2 * FAILOVER, self.time + 2 * FAILOVER);
            }
            QuietFault::Mute => self.network.cut(&Vec::from_iter((0..self.nodes.len()).map(|to| (node, to)))),
            QuietFault::SilentLinks => {
                self.log.quiet.silent = self.nodes[node].core_of(shard.0).map(|core| (node, core));
                let asked = self.random.below(self.nodes.len() as u64) as usize;
                self.write_once(asked, shard);
            }
        }
        *self.stats.faults.entry("silence at rest").or_default() += 1;
        self.trace.note(self.time, node, None, || format!("falls silent: {fault:?}"));
        self.push(FAILOVER, What::Log(LogEvent::Quiet(QuietEvent::Replaced(shard, term, fault))));
    }
}
