//! The memory for clients that a request on replicated data holds: for its own copies, and for values and its reply.
//!
//! Not here: how much a reply needs ([`room`]), and how a returned request waits ([`gridkv_net::returns`]).

use std::sync::Arc;

use gridkv_net::budget::{ClientBudget, FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::FrameKind;
use gridkv_net::request::Request;
use gridkv_net::request::packed::discarded;

use crate::data::room;

/// Copies of a request while it is replicated: on this core, and on the links to two other nodes.
const REQUEST_COPIES: usize = 3;
/// Copies of the value of a GET: as it was read, and as the reply.
pub(super) const VALUE_COPIES: usize = 2;
/// A need of up to this size is not reserved: the limit of pending requests bounds their sum.
pub(super) const SHORT_NEED: usize = 1 << 10;

/// The memory that a session must be granted before it sends a request that is replicated.
pub(crate) fn need_of_copies(request: &Request<'_>) -> MemoryNeed {
    let need = match request {
        Request::Set(key, value, _) => MemoryNeed::of_value(key.len() + value.len()),
        Request::Command(_, args, _) => {
            // With very many short arguments, a plain sum is several times faster.
            match args.iter().fold((0, 0), |(sum, longest), arg| (sum + arg.len(), arg.len().max(longest))) {
                (sum, ..=FREE_BYTES) => MemoryNeed::of_value(sum),
                _ => args.iter().fold(MemoryNeed::default(), |need, arg| need.and(MemoryNeed::of_value(arg.len()))),
            }
        }
        _ => MemoryNeed::default(),
    };
    need.with(need.bytes * REQUEST_COPIES)
}

/// What happens to a request that gets no memory. It must not have changed anything.
pub(super) enum MissingRoom {
    /// It goes back to its connection, which sends it again.
    Return,
    /// It cannot wait any more, and gets this error.
    Refuse(String),
}

#[derive(Debug, Default)]
pub(super) struct RequestMemory {
    pub(super) reserved: Reservation,
    /// The part that is for values and the reply.
    pub(super) for_values: usize,
}

impl RequestMemory {
    /// Counts the copies of a client's request. Its session has asked for them.
    #[inline]
    pub(super) fn of_copies(budget: &Arc<ClientBudget>, is_client: bool, bytes: usize) -> RequestMemory {
        let (mut memory, copies) = (RequestMemory::default(), bytes * REQUEST_COPIES);
        if is_client && copies > FREE_BYTES {
            budget.count(&mut memory.reserved, copies);
        }
        memory
    }

    /// Holds `need` for values and the reply. A request that cannot be returned has `promised` bytes, which its
    /// connection holds until the reply comes.
    #[inline]
    pub(super) fn hold(
        &mut self,
        budget: &Arc<ClientBudget>,
        kind: FrameKind,
        promised: Option<usize>,
        need: MemoryNeed,
    ) -> Result<(), MissingRoom> {
        let missing = need.with(need.bytes.saturating_sub(self.for_values));
        if missing.bytes <= SHORT_NEED {
            return Ok(());
        }
        match promised.map(|promised| promised.saturating_sub(self.for_values)) {
            Some(promised) => {
                let more = missing.with(missing.bytes.saturating_sub(promised));
                room::insist(budget, &mut self.reserved, more, (0, 0)).map_err(|text| {
                    MissingRoom::Refuse(if kind == FrameKind::Exec { discarded(&text) } else { text })
                })?;
            }
            None if budget.grant(&mut self.reserved, missing, Urgency::Ahead) => {}
            None => return Err(MissingRoom::Return),
        }
        self.for_values = need.bytes;
        Ok(())
    }
}
