//! The memory that a query takes from the budget of the clients while it runs, and how long its answers may be.
//!
//! The cores of a node share one room in a round, so a refusal tells the client of the whole need.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use gridkv_net::budget::{ClientBudget, MemoryNeed, Reservation, Urgency};
use gridkv_search::{SearchError, SearchRoom};

/// The answers of one node to one question of another. They travel as one message of the log.
const MOST_PEER_BYTES: usize = 64 << 20;

/// All comes back when it is dropped.
#[derive(Debug)]
pub(crate) struct QueryRoom {
    /// `None` for the application that embeds the node, which is no client.
    budget: Option<Arc<ClientBudget>>,
    memory: Mutex<Reservation>,
    /// The bytes of the answers so far, if they go to another node.
    for_peer: Option<AtomicUsize>,
}

impl QueryRoom {
    /// For a query that this node leads.
    pub(crate) fn new(budget: Option<Arc<ClientBudget>>) -> Arc<QueryRoom> {
        Arc::new(QueryRoom { budget, memory: Mutex::default(), for_peer: None })
    }

    /// For the question of another node.
    pub(crate) fn of_peer(budget: Arc<ClientBudget>) -> Arc<QueryRoom> {
        Arc::new(QueryRoom { budget: Some(budget), memory: Mutex::default(), for_peer: Some(0.into()) })
    }
}

/// Refuses answers of so many bytes for another node.
pub(crate) fn check_peer_bytes(bytes: usize) -> Result<(), SearchError> {
    if bytes > MOST_PEER_BYTES {
        return Err(SearchError::new(format!(
            "ERR the part of this query that another node answers has more than {MOST_PEER_BYTES} bytes: \
             lower LIMIT, return less, or narrow the query"
        )));
    }
    Ok(())
}

impl SearchRoom for QueryRoom {
    fn grant(&self, bytes: usize) -> Result<(), SearchError> {
        let Some(budget) = &self.budget else { return Ok(()) };
        let (mut memory, need) = (self.memory.lock().unwrap_or_else(PoisonError::into_inner), MemoryNeed::of(bytes));
        let fits = budget.grant(&mut memory, need, Urgency::Next);
        if fits { Ok(()) } else { Err(SearchError::new(budget.refusal(&memory, need))) }
    }

    fn admit_answer(&self, bytes: usize) -> Result<(), SearchError> {
        self.for_peer.as_ref().map_or(Ok(()), |sum| check_peer_bytes(sum.fetch_add(bytes, Relaxed) + bytes))
    }
}

#[cfg(test)]
mod tests {
    use gridkv_net::errors::NO_ROOM;
    use gridkv_search::SearchMeter;

    use super::*;

    #[test]
    fn the_cores_of_a_round_share_its_budget_and_the_length_of_a_message() {
        let budget = Arc::new(ClientBudget::default());
        budget.set_limit(32 << 20, 0);
        let room = QueryRoom::of_peer(budget.clone());
        let [mut one, mut other] = [(); 2].map(|()| SearchMeter::within(room.clone()));
        assert!(one.hold(10 << 20).and(one.hold(20 << 20)).is_ok());
        assert!(other.hold(5 << 20).is_err_and(|error| error.text().starts_with(NO_ROOM)));
        assert!(room.admit_answer(MOST_PEER_BYTES).is_ok() && room.admit_answer(1).is_err());
        assert!(QueryRoom::new(None).admit_answer(2 * MOST_PEER_BYTES).is_ok());
        assert_eq!(budget.used(), 20 << 20);
        drop((one, other, room));
        assert_eq!(budget.used(), 0);
    }
}
