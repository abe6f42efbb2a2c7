//! The searches that other nodes have asked this core for, as reads of one of its shards.
//!
//! ```text
//!   the log asks ─▶ the question waits here ─▶ a task asks this node's cores ─▶ the log fetches the answer
//! ```
//!
//! The log only carries them: it finds the primary, repeats a lost request, and gives up in time.
//!
//! Not here: the questions and their tasks (`commands/search/`).

use gridkv_cluster::log::ReadName;
use gridkv_engine::Millis;
use gridkv_net::budget::Reservation;

use super::OrderReply;

const MOST_SEARCHES: usize = 16;
/// An answer is dropped if the log has not asked for it in this time. Its request was given up, or has another term.
const KEPT_MS: Millis = 2000;

pub(super) const NO_SEARCH_NOW: &str = "TRYAGAIN a node of the cluster cannot take a further search now";

enum SearchStage {
    Asked(Vec<u8>),
    Running,
    /// With its memory, and since when it is known to wait.
    Answered(OrderReply, Reservation, Option<Millis>),
}

#[derive(Default)]
pub(crate) struct PeerSearches(Vec<(ReadName, SearchStage)>);

impl PeerSearches {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The answer to a read, once it has one.
    pub(super) fn read(&mut self, name: ReadName, question: &[u8]) -> Option<OrderReply> {
        match self.0.iter().position(|(known, _)| *known == name) {
            Some(at) if matches!(self.0[at].1, SearchStage::Answered(..)) => {
                let SearchStage::Answered(answer, _memory, _) = self.0.swap_remove(at).1 else { return None };
                return Some(answer);
            }
            Some(_) => {}
            None if self.0.len() == MOST_SEARCHES => return Some(Err(NO_SEARCH_NOW.to_owned())),
            None => self.0.push((name, SearchStage::Asked(question.to_vec()))),
        }
        None
    }

    /// A question that needs a task. That must end in [`PeerSearches::on_answer`].
    pub(crate) fn take_question(&mut self) -> Option<(ReadName, Vec<u8>)> {
        let (name, stage) = self.0.iter_mut().find(|(_, stage)| matches!(stage, SearchStage::Asked(_)))?;
        let SearchStage::Asked(question) = std::mem::replace(stage, SearchStage::Running) else { return None };
        Some((*name, question))
    }

    pub(crate) fn on_answer(&mut self, name: ReadName, answer: OrderReply, memory: Reservation) {
        if let Some((_, stage)) = self.0.iter_mut().find(|(known, _)| *known == name) {
            *stage = SearchStage::Answered(answer, memory, None);
        }
    }

    /// Drops the answers that nobody wants.
    pub(super) fn expire(&mut self, now: Millis) {
        self.0.retain_mut(|(_, stage)| match stage {
            SearchStage::Answered(.., since) => now < *since.get_or_insert(now) + KEPT_MS,
            _ => true,
        });
    }
}
