//! What a session needs from its core for runs of plain commands.
//!
//! Not here: how runs are sent and run ([`crate::data::sequenced`], and in a cluster `cluster/requests/runs`).

use gridkv_engine::command::Spec;
use gridkv_engine::database::Database;
use gridkv_engine::primary_cores::PrimaryCores;
use gridkv_engine::reply::LongReply;
use gridkv_net::frame::{Batch, FrameHead};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::ShardSharing;
use gridkv_net::sequence::{ClusterSequencer, RunTerms};
use gridkv_net::session::{CoreFacts, Dispatch, SequencedRuns};

use super::backplane::CoreBackplane;
use super::connections::UnfinishedReply;
use crate::cluster::ClusterPart;
use crate::data::sequenced::costs;

impl SequencedRuns for CoreBackplane<'_> {
    #[inline]
    fn may_hold(&self) -> bool {
        self.state.may_hold_requests()
    }

    #[inline]
    fn sequencer(&self) -> ClusterSequencer {
        match &*self.core.cluster_part.borrow() {
            Some(part) if self.sharing() == ShardSharing::Logged && self.core.owners.spans() => {
                part.sequencer(self.level)
            }
            _ => ClusterSequencer::Missing,
        }
    }

    #[inline]
    fn primary_cores(&self) -> PrimaryCores {
        self.core.cluster_part.borrow().as_ref().map(ClusterPart::primary_cores).unwrap_or_default()
    }

    fn is_ahead_of_copies(&self) -> bool {
        self.client.writes.get().is_some_and(|writes| writes.is_ahead_of_copies())
    }

    fn begin_run(&mut self) -> Option<FrameHead> {
        if self.sharing() == ShardSharing::Logged && !self.has_room(self.core.id) {
            return None;
        }
        let head = FrameHead { conn: self.conn.to_bits(), level: self.level, ..FrameHead::default() };
        self.state.sequence.drafts.begin_run(self.state.mesh.budget(), self.core.owners.cores()).then_some(head)
    }

    #[inline]
    fn sequenced_part(&mut self, to: CoreId, writes: bool) -> &mut Batch {
        self.affinity.note(to, self.core.id);
        self.state.sequence.drafts.part(to, writes)
    }

    #[inline]
    fn remote_part(&mut self, owner: CoreId) -> &mut Batch {
        self.affinity.note(owner, self.core.id);
        &mut self.state.sequence.drafts.remote
    }

    fn send_run(&mut self, terms: &RunTerms) {
        if !terms.is_remote() {
            return self.state.add_run(terms, self.core.owners);
        }
        self.writes().on_sequenced();
        let mut frames = std::mem::take(&mut self.state.sequence.drafts.remote);
        frames.frames().flatten().take_while(|_| terms.firm > 0).for_each(|frame| self.note_frame(&frame));
        let mut part = self.core.cluster_part.borrow_mut();
        part.as_mut().expect("it has named a sequencer").begin_run(self.state, terms, &mut frames);
        self.state.sequence.drafts.remote = frames;
    }

    fn finish_long(&mut self, slot: u32, reply: (Vec<u8>, LongReply)) {
        self.unfinished.push_back(UnfinishedReply::behind(self.conn, slot, reply, self.state.mesh.budget()));
    }

    fn has_time_in_run(&mut self, database: Option<Database>, spec: &'static Spec, args: &[&[u8]]) -> bool {
        self.pace.allows_overtime(costs::overtime_of(&mut self.state.store, self.state.now, (spec, args), database))
    }

    fn log_position(&mut self) -> u64 {
        if self.core.owners.cores() > 1 { self.state.log_position() } else { 0 }
    }

    fn is_logged(&self, position: u64) -> bool {
        self.state.gate.passes(position)
    }
}
