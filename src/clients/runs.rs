//! What a session needs from its core for runs of plain commands.
//!
//! Not here: how runs are sent and run ([`crate::data::sequenced`]).

use gridkv_engine::command::Spec;
use gridkv_engine::database::Database;
use gridkv_engine::reply::LongReply;
use gridkv_net::frame::{Batch, FrameHead};
use gridkv_net::mesh::CoreId;
use gridkv_net::sequence::RunTerms;
use gridkv_net::session::SequencedRuns;

use super::backplane::CoreBackplane;
use super::connections::UnfinishedReply;
use crate::data::sequenced::costs;

impl SequencedRuns for CoreBackplane<'_> {
    #[inline]
    fn may_hold(&self) -> bool {
        self.state.may_hold_requests()
    }

    fn begin_run(&mut self) -> Option<FrameHead> {
        let head = FrameHead { conn: self.conn.to_bits(), level: self.level, ..FrameHead::default() };
        self.state.sequence.drafts.begin_run(self.state.mesh.budget(), self.core.owners.cores()).then_some(head)
    }

    #[inline]
    fn sequenced_part(&mut self, to: CoreId, writes: bool) -> &mut Batch {
        self.affinity.note(to, self.core.id);
        self.state.sequence.drafts.part(to, writes)
    }

    fn send_run(&mut self, terms: &RunTerms) {
        self.state.add_run(terms, self.core.owners);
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
