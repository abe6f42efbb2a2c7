//! Transactions on lists that the sequencer's lead runs on lent keys.
//!
//! Such a request begins with [`ListAction::Pass`]. Each round finds only the next two names of a request, so a long
//! one borrows several times, as a script does.

use std::collections::BTreeSet;

use gridkv_cluster::generation::{KeyWish, LentChanges, LentEnd, LentRound, PieceRefusal};
use gridkv_cluster::spanning::moving::is_below_floor;
use gridkv_engine::backend::Registry;
use gridkv_engine::store::{Store, StoreConfig};

use super::lists::{ListAction, ListCells};

/// Further requests of a batch are postponed.
const MOST_REQUESTS: usize = 3;

/// Whether a piece is such a request.
pub fn needs_remote_reads(piece: &[u8]) -> bool {
    ListCells::actions(piece).is_some_and(|(_, mut all)| matches!(all.next(), Some((_, ListAction::Pass))))
}

impl ListCells {
    /// Runs a round of such requests.
    pub fn run_lent(&mut self, LentRound { wall, number, pieces, keys, .. }: LentRound<'_>) -> LentEnd {
        let read = |piece| ListCells::actions(piece).map(|(stamp, all)| (stamp, Vec::from_iter(all.skip(1))));
        let requests = Vec::from_iter(pieces.into_iter().take(MOST_REQUESTS).flat_map(read));
        let missing = requests.iter().flat_map(|(_, actions)| {
            actions.iter().map(|(name, _)| &self.names[*name].1).filter(|key| !keys.contains_key(*key)).take(2)
        });
        let missing = BTreeSet::from_iter(missing.cloned());
        if number == 0 || !missing.is_empty() {
            return LentEnd::Wants(missing.into_iter().map(|key| KeyWish { key, check: Vec::new() }).collect());
        }
        let (keyspace, mut replies) = (self.keyspace, Vec::new());
        let config = StoreConfig { keyspace, owned: 0..keyspace.shards.get(), ..StoreConfig::default() };
        let backend = Registry::default().make("memory-single", &config.backend()).expect("it is built in");
        let lent = keys.values().filter_map(|key| key.entry.clone().ok()).collect();
        let entries = Store::new(config, backend).run_on_lent(lent, wall, |store| {
            for (stamp, actions) in requests {
                let mut own = actions.iter().map(|(name, _)| &keys[&self.names[*name].1]);
                let is_refused = own.any(|key| key.entry.is_err() || is_below_floor(stamp, key.floor, self.planted));
                let mut reply = Vec::new();
                if !is_refused {
                    self.act(store, wall, actions.into_iter(), &mut reply);
                    reply.extend([0; 4]);
                }
                replies.push((reply, is_refused.then_some((0, PieceRefusal::Contended))));
            }
        });
        LentEnd::Done(replies, LentChanges { entries, publishers: Vec::new() })
    }
}
